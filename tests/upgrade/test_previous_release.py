#!/usr/bin/env tests/python
"""A cluster of the previous release is upgraded node by node under load, and then goes back in the same way.
After a second upgrade it finalizes the feature level.

The previous release is built from the history of this clone in BUILD-previous, which stays for the next run.
STREAMIT_OLD_BUILD names another build folder instead. The nodes keep the configuration of the previous release.
"""

import os
import subprocess
import unittest
from unittest import mock

import cluster
import data_folders
import harness
from cluster_load import LoadCase
from registry_case import Api, instances, record

PREVIOUS_VERSION, PREVIOUS_COMMIT = "0.6.0", "8467d28a7"


def build_previous():
    """Returns the build folder."""
    archive = subprocess.run(["git", "-C", harness.ROOT, "archive", PREVIOUS_COMMIT], capture_output=True, check=False)
    if archive.returncode != 0:
        raise unittest.SkipTest(f"this needs a clone whose history has commit {PREVIOUS_COMMIT}")

    source = os.path.join(harness.BUILD + "-previous", PREVIOUS_COMMIT)
    os.makedirs(source, exist_ok=True)
    subprocess.run(["tar", "--extract", "--no-same-owner", "-C", source], input=archive.stdout, check=True)

    build = os.path.join(source, "build")
    subprocess.run(["cmake", "-S", source, "-B", build, "-G", "Ninja", "--log-level=WARNING"], check=True)
    subprocess.run(["ninja", "--quiet", "-C", build, "node"], check=True)
    return build


class PreviousRelease(data_folders.Folders, LoadCase):
    def roll(self, nodes, load, daemon, topics):
        """Restart one node after the other with this daemon. The clients go on with every mix of versions."""
        for node in nodes.nodes.values():
            self.assertEqual(node.stop(), 0)
            node.daemon = daemon
            node.start()
            for topic in ["t", *topics]:
                nodes.wait_in_sync(topic)
            load.wait_progress()

    def versions(self, nodes):
        return {[line for line in node.logs() if line["event"] == "ready"][-1]["version"] for node in nodes.running}

    def policies(self, nodes):
        """The flush.policy that the nodes give the topic of the load, which has no setting of its own."""
        found = [nodes.ask("topic", "describe", "t", server=node.server) for node in nodes.running]
        return {each["config"]["flush.policy"]["value"] for each in found}

    def use_previous(self):
        """Let new nodes run the previous release. Returns its daemon and the current one."""
        build = os.path.abspath(os.environ.get("STREAMIT_OLD_BUILD") or build_previous())
        old, new = os.path.join(build, "bin", "streamitd"), harness.DAEMON
        self.enterContext(mock.patch.object(harness, "DAEMON", old))
        self.enterContext(mock.patch.object(cluster, "_config", lambda name: os.path.join(build, "..", "etc", name)))
        return old, new

    def test_schemas_in_a_mixed_cluster(self):
        _, daemon = self.use_previous()
        nodes = self.cluster()
        for node in self.nodes:
            listener = f'host = "{node.host}"; port = {harness.reserve_port()};'
            node.config = harness.with_plugins(self.folder, instances(listener=listener), node.config)
        nodes.start().wait_formed()
        nodes.wait_voters()

        def connect(node):
            api = self.enterContext(Api(node))
            harness.until("the registry responds", lambda: api.call("GET", "/subjects")[0] == 200)
            return api

        # The previous release takes these for two schemas.
        texts = '{"type": "int", "a": 1, "b": 2}', '{"type": "int", "b": 2, "a": 1}'
        self.assertEqual([connect(nodes[1]).register("s", text) for text in texts], [1, 2])
        nodes.wait_in_sync("_schemas")
        self.assertEqual(nodes[2].stop(), 0)
        nodes[2].daemon = daemon
        nodes[2].start()
        nodes.wait_in_sync("_schemas")
        old, new = connect(nodes[1]), connect(nodes[2])
        self.assertEqual([new.register("s", text) for text in texts], [1, 2])

        guid, metadata = "0b7e6a52-0000-4f08-9a64-d2c5e8f71b39", {"properties": {"owner": "shop"}}
        new.ok("PUT", "/config/s", {"compatibilityPolicy": "LENIENT"})
        new.ok("PUT", "/mode/in", {"mode": "IMPORT"})
        new.register("in", record(a="int"), id=10, guid=guid, metadata=metadata)
        self.assertEqual(old.register("plain", record(a="int")), 11)
        before = new.get("/schemas?deleted=true")

        # The old node writes these records again, and must keep what it does not know.
        old.ok("PUT", "/config/s", {"compatibility": "FULL"})
        old.ok("DELETE", "/subjects/in/versions/1")
        self.assertEqual(new.get("/config/s"), {"compatibilityLevel": "FULL", "compatibilityPolicy": "LENIENT"})
        self.assertEqual(new.get(f"/schemas/guids/{guid}")["metadata"], metadata)
        self.assertEqual(len({row["guid"] for row in before}), 4)
        for row in before:
            self.assertEqual(new.get(f"/schemas/guids/{row['guid']}/ids"), [{"context": ".", "id": row["id"]}])
            self.assertEqual(old.get(f"/schemas/ids/{row['id']}")["schema"], row["schema"])

    def test_upgrade_and_back(self):
        old, new = self.use_previous()

        def leader(topic):
            return nodes.leader(topic, 0)

        nodes, load = self.loaded(sets=data_folders.SETS + data_folders.SNAPSHOTS[1])
        self.assertEqual(self.versions(nodes), {PREVIOUS_VERSION})
        self.assertEqual(self.policies(nodes), {"onroll"})
        written = self.write(nodes.servers, leader, 3, restart=lambda: None)

        self.roll(nodes, load, new, written["settings"])
        for node in nodes.running:  # until a release, both programs report the same version
            self.assertTrue(os.path.samefile(f"/proc/{node.process.pid}/exe", new))
        self.assertEqual(self.policies(nodes), {"commit"}, "the new default needs no finalization")
        self.check(nodes.servers, leader, written)
        self.write_on(nodes.servers, leader, written)

        self.roll(nodes, load, old, written["settings"])
        self.assertEqual(self.versions(nodes), {PREVIOUS_VERSION})
        self.assertEqual(self.policies(nodes), {"onroll"})
        self.check(nodes.servers, leader, written)
        self.assertEqual([row["value"] for row in self.read(nodes.servers, "stamped", "--group", "readers")], ["new"])

        self.roll(nodes, load, new, written["settings"])
        self.cli(nodes.servers, "cluster", "finalize-upgrade")
        load.wait_progress()
        self.settle(nodes, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))


if __name__ == "__main__":
    harness.main()
