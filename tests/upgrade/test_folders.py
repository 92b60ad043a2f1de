#!/usr/bin/env tests/python
"""Every version opens the data folders of all releases before it, finds everything in them, and writes on.

    test_folders.py              check each archive in folders/
    test_folders.py --write      add the archives of this version: before its release, and never again

An archive has the data folder of a node and written.json: what was written into it, and what a reader got.
"""

import os
import shutil
import sys

import harness
import plugin_data
from data_folders import FOLDERS, SETS, SNAPSHOTS, Folders


def archives(kind):
    return sorted(os.path.join(FOLDERS, name) for name in os.listdir(FOLDERS) if name.endswith(f"-{kind}.tar.xz"))


def add_plugins(folder, node, more=""):
    node.config = harness.with_plugins(folder, plugin_data.INSTANCES + more, node.config)


class Open(Folders):
    def check(self, servers, leader, written):
        super().check(servers, leader, written)
        if "plugins" in written:
            plugin_data.check(self, leader("mixed"), written["plugins"])

    def write_on(self, servers, leader, written):
        super().write_on(servers, leader, written)
        if "plugins" in written:
            plugin_data.write_on(self, leader("mixed"), written["plugins"])

    def check_level(self, node, written):
        """Data keeps its level. Older data gets that of 0.7.0 by itself: a higher one would close the way back."""
        self.assertEqual(self.level(node), max(written.get("level", 0), 8))

    def test_standalone(self):
        """The folder of a node that was stopped."""
        for path in archives("standalone"):
            with self.subTest(path=path):
                node = self.node(os.path.basename(path), sets=SETS)
                written = self.extract(path, node)
                if "plugins" in written:
                    centre, forwarder = plugin_data.start_centre(self)
                    add_plugins(self.folder, node, forwarder)
                    plugin_data.forward(self, node.start(), centre, "new")
                else:
                    node.start()

                self.check_level(node, written)
                self.check(node, lambda _, node=node: node, written)
                self.write_on(node, lambda _, node=node: node, written)
                node.restart()
                self.check(node, lambda _, node=node: node, written)
                self.assertEqual(node.stop(), 0)

    def test_journal(self):
        """The folder of a node after a power failure: only its journal has the newest records."""
        self.assertTrue(archives("journal"))
        for path in archives("journal"):
            with self.subTest(path=path):
                node = self.node(os.path.basename(path))
                records = self.extract(path, node)["records"]["synced"]
                node.start().wait_log("journal_replayed")
                self.assertEqual(self.everything(node, "synced"), records)

                self.cli(node, "produce", "synced", "--partition", "2", data=b"new\n")
                node.kill()
                found = self.everything(node.start(), "synced")
                self.assertEqual((found[:-1], found[-1]["value"]), (records, "new"))
                self.assertEqual(node.stop(), 0)

    def test_missing_journal(self):
        node = self.node()
        self.extract(archives("journal")[0], node)
        os.unlink(os.path.join(node.data_dir, "storage_mmap", "journal"))
        self.assertEqual(node.start().wait_log("journal_missing")["partitions"], 3)

    def test_cluster(self):
        """The folder of a node of three that were killed: it goes on alone, and then with two new ones."""
        for path in archives("cluster"):
            with self.subTest(path=path):
                self.folder_of_a_node(path)

    def led_by_force(self, nodes, topic):
        """Node 1 was killed, so another replica may have newer records: it does not lead those partitions by itself."""
        rows = nodes.partitions(topic)
        if any(row["leader"] <= 0 for row in rows):
            self.cli(nodes.servers, "topic", "elect-leaders", "--topic", topic, "--allow-data-loss")
        return rows and all(row["leader"] == 1 for row in rows)

    def folder_of_a_node(self, path):
        nodes = self.cluster(sets=SETS)
        written = self.extract(path, nodes[1])
        topics = list(written["settings"])
        if "plugins" in written:
            topics += plugin_data.TOPICS
            for node in nodes.nodes.values():
                add_plugins(self.folder, node)

        config = self.path("recover.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(f'node: {{ node_id = 1; data_dir = "{nodes[1].data_dir}"; }};\n')
        self.cli(None, "cluster", "recover", "--config", config)
        nodes.start(1)
        nodes.wait_formed()
        self.check_level(nodes[1], written)
        for topic in [*topics, "__consumer_offsets"]:
            harness.until(f"node 1 leads {topic}", lambda topic=topic: self.led_by_force(nodes, topic))
        nodes.start(2, 3)
        nodes.wait_formed()
        for topic in topics:
            nodes.wait_in_sync(topic)

        def leader(topic):
            return nodes.leader(topic, 0)

        self.check(nodes.servers, leader, written)
        self.write_on(nodes.servers, leader, written)
        nodes[1].restart()
        for topic in topics:
            nodes.wait_in_sync(topic)
        self.check(nodes.servers, leader, written)
        nodes.close()
        for node in nodes.nodes.values():  # the next archive uses the same paths
            shutil.rmtree(node.data_dir)


class Write(Folders):
    """Runs only with --write."""

    def test_standalone(self):
        node = self.node(sets=SETS + SNAPSHOTS[0])
        centre, forwarder = plugin_data.start_centre(self)
        add_plugins(self.folder, node, forwarder)

        written = self.write(node.start(), lambda _: node, 1, node.restart)
        written["plugins"], written["level"] = plugin_data.write(self, node), self.level(node)
        plugin_data.forward(self, node, centre, "old")
        self.assertEqual(node.stop(), 0)
        self.archive("standalone", node, written)

    def test_cluster(self):
        nodes = self.cluster(sets=SETS + SNAPSHOTS[1])
        for node in nodes.nodes.values():
            add_plugins(self.folder, node)
        nodes.start().wait_formed()

        def restart():
            for node in nodes.nodes.values():
                node.restart()
                nodes.wait_in_sync("mixed")

        written = self.write(nodes.servers, lambda topic: nodes.leader(topic, 0), 3, restart)
        written["plugins"], written["level"] = plugin_data.write(self, nodes[1]), self.level(nodes[1])
        for topic in *written["settings"], *plugin_data.TOPICS:
            nodes.wait_in_sync(topic)
        nodes.close()
        self.archive("cluster", nodes[1], written)


if __name__ == "__main__":
    sys.argv[1:] = ["Write"] if sys.argv[1:] == ["--write"] else sys.argv[1:] or ["Open"]
    harness.main()
