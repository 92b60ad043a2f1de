#!/usr/bin/env tests/python
"""A cluster of the previous release is upgraded node by node under load, and then goes back in the same way.
It begins at the feature level before that of its release, as if its last upgrade had not been finalized.

The previous release is built from the history of this clone in BUILD-previous, which stays for the next run.
STREAMIT_OLD_BUILD names another build with fault points instead. The nodes keep the configuration of the previous
release.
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

PREVIOUS_VERSION, PREVIOUS_COMMIT = "0.7.0", "92539b8ba"


def build_previous():
    """Returns the build folder."""
    archive = subprocess.run(["git", "-C", harness.ROOT, "archive", PREVIOUS_COMMIT], capture_output=True, check=False)
    if archive.returncode != 0:
        raise unittest.SkipTest(f"this needs a clone whose history has commit {PREVIOUS_COMMIT}")

    source = os.path.join(harness.BUILD + "-previous", PREVIOUS_COMMIT)
    os.makedirs(source, exist_ok=True)
    subprocess.run(["tar", "--extract", "--no-same-owner", "-C", source], input=archive.stdout, check=True)

    build = os.path.join(source, "build")
    options = "-G", "Ninja", "--log-level=WARNING", "-DSTREAMIT_FAULTS=ON"  # for STREAMIT_FEATURE_LEVEL
    subprocess.run(["cmake", "-S", source, "-B", build, *options], check=True)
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

    def levels(self, nodes):
        return {nodes.ask("cluster", "describe", server=node.server)["feature_level"] for node in nodes.running}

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

        ids = {"first": connect(nodes[1]).register("first", record(first="int"))}
        nodes.wait_in_sync("_schemas")
        self.assertEqual(nodes[2].stop(), 0)
        nodes[2].daemon = daemon
        nodes[2].start()
        nodes.wait_in_sync("_schemas")

        old, new = connect(nodes[1]), connect(nodes[2])
        for name, api in zip("abcd", (new, old, new, old)):
            ids[name] = api.register(name, record(**{name: "int"}))
        self.assertEqual(len(set(ids.values())), len(ids))
        for api in old, new:
            self.assertEqual({name: api.register(name, record(**{name: "int"})) for name in ids}, ids)

    def test_upgrade_and_back(self):
        old, new = self.use_previous()

        def leader(topic):
            return nodes.leader(topic, 0)

        with mock.patch.dict(os.environ, STREAMIT_FEATURE_LEVEL="7"):
            nodes, load = self.loaded(sets=data_folders.SETS + data_folders.SNAPSHOTS[1])
        self.roll(nodes, load, old, [])
        self.assertEqual(self.levels(nodes), {7})
        self.assertEqual(self.versions(nodes), {PREVIOUS_VERSION})
        written = self.write(nodes.servers, leader, 3, restart=lambda: None)

        self.roll(nodes, load, new, written["settings"])
        for node in nodes.running:  # until a release, both programs report the same version
            self.assertTrue(os.path.samefile(f"/proc/{node.process.pid}/exe", new))
        self.assertEqual(self.levels(nodes), {8})
        self.check(nodes.servers, leader, written)
        self.write_on(nodes.servers, leader, written)

        self.roll(nodes, load, old, written["settings"])
        self.assertEqual(self.versions(nodes), {PREVIOUS_VERSION})
        self.check(nodes.servers, leader, written)
        self.assertEqual([row["value"] for row in self.read(nodes.servers, "stamped", "--group", "readers")], ["new"])

        self.roll(nodes, load, new, written["settings"])
        self.settle(nodes, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))


if __name__ == "__main__":
    harness.main()
