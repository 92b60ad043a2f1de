#!/usr/bin/env tests/python
"""What `streamit cluster init` and `cluster recover` do with the data folders of stopped nodes."""

import errno
import os
import shutil
import unittest

import cluster
import faultfs
import harness


class Recover(cluster.ClusterCase):
    def consume(self, nodes, topic):
        out = self.cli(nodes.running[0], "consume", "--topic", topic, "--from", "beginning", "--until-end")
        return sorted(out.out.split())

    def offline(self, node, *words, status=0, prefix=()):
        """A command on the data folder of a node that does not run."""
        config = self.path("offline.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(f'node: {{ node_id = {getattr(node, "id", 1)}; data_dir = "{node.data_dir}"; }};\n')
        out = self.cli(node, "cluster", *words, "--config", config, status=status, prefix=prefix)
        return out.out + out.err

    def rejoin(self, nodes, *ids):
        """Start nodes, and wait until they have registered. `wait_formed` is not enough: recovered metadata can list
        their former processes as up."""
        before = {i: len(nodes[i].events("node_joined")) for i in ids}
        nodes.start(*ids)
        harness.until(
            f"nodes {ids} have joined", lambda: all(len(nodes[i].events("node_joined")) > before[i] for i in ids)
        )
        nodes.wait_formed()

    def test_a_standalone_node_becomes_a_cluster(self):
        alone = self.node().start()
        self.cli(alone, "topic", "create", "--name", "t", "--partitions", "2")
        self.cli(alone, "produce", "--topic", "t", data=b"a\nb\nc\n")
        self.assertIn("in use by process", self.offline(alone, "init", "--from-standalone", status=1))
        self.assertEqual(alone.stop(), 0)
        nodes = self.cluster()
        os.rename(alone.data_dir, nodes[1].data_dir)
        self.offline(nodes[1], "init", "--from-standalone")
        self.assertIn("moving the folder metadata_local", self.offline(nodes[1], "init", "--from-standalone", status=1))
        nodes.start()
        nodes.wait_formed()
        self.assertEqual(self.consume(nodes, "t"), ["a", "b", "c"])
        self.cli(nodes[2], "topic", "create", "--name", "new", "--replication", "3")
        nodes.wait_in_sync("new")

    @unittest.skipUnless(faultfs.available(), "this build has no fault layer")
    def test_a_command_fails_unless_its_folders_are_synced(self):
        running = self.node("running").start()
        layer = faultfs.Layer(self.folder, root=self.folder)
        self.addCleanup(layer.close)

        for name, folder, words in (
            ("source", ".", ["init", "--from-standalone"]),
            ("target", "metadata_raft", ["init", "--from-standalone"]),
            ("join", "metadata_raft", ["recover", "--join", running.server]),
        ):
            with self.subTest(name):
                node = self.node(name).start()
                self.assertEqual(node.stop(), 0)

                path = os.path.relpath(os.path.join(node.data_dir, folder), self.folder)
                layer.rule("sync", path=path, error=errno.EIO)
                out = self.offline(node, *words, status=1, prefix=layer.prefix())
                self.assertIn(os.strerror(errno.EIO), out)

    @unittest.skipIf(os.geteuid() != 0, "this needs root")
    def test_root_leaves_no_files_of_its_own(self):
        alone = self.node().start()
        self.assertEqual(alone.stop(), 0)
        os.chmod(self.folder, 0o711)
        for path in [
            alone.data_dir,
            *(os.path.join(at, name) for at, folders, files in os.walk(alone.data_dir) for name in folders + files),
        ]:
            os.chown(path, 65534, 65534)
        self.offline(alone, "init", "--from-standalone")
        made = os.stat(os.path.join(alone.data_dir, "metadata_raft"))
        self.assertEqual((made.st_uid, made.st_gid), (65534, 65534))

    def test_a_lost_majority(self):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes[1], "topic", "create", "--name", "t", "--partitions", "3", "--replication", "3")
        nodes.wait_in_sync("t")
        self.cli(nodes[1], "produce", "--topic", "t", "--acks", "quorum", data=b"a\nb\nc\nd\n")
        for node in list(nodes.running):
            node.kill()
        nodes[3].wipe()
        self.offline(nodes[1], "recover")
        self.offline(nodes[1], "recover")  # again: the same cluster
        nodes.start(1)
        harness.until(
            "t waits for its other replicas", lambda: [row["leader"] for row in nodes.partitions("t")] == [-1] * 3
        )
        self.offline(nodes[2], "recover", "--join", nodes[1].server)
        nodes.start(2, 3)  # one with its old partitions, one with a new disk
        nodes.wait_formed()
        for row in nodes.wait_in_sync("t"):
            self.assertGreater(row["leader_epoch"], 100000)
        self.assertEqual(self.consume(nodes, "t"), ["a", "b", "c", "d"])

    def keeps_the_longest_log(self, *accept_loss):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes[1], "topic", "create", "--name", "t", "--partitions", "3", "--replication", "3")
        self.assertEqual({row["replicas"][0] for row in nodes.wait_in_sync("t")}, {1, 2, 3})
        for partition in range(3):
            self.cli(
                nodes[1],
                "produce",
                "--topic",
                "t",
                "--partition",
                partition,
                "--acks",
                "quorum",
                data=b"%d\n" % partition,
            )
        harness.until("all nodes vote", lambda: all(node["voter"] for node in nodes.wait_formed()["nodes"]))
        self.assertEqual(nodes[1].stop(), 0)  # it is no longer in sync
        for node in list(nodes.running):
            node.kill()
            node.wipe()
        self.offline(nodes[1], "recover")
        nodes.start(1)
        harness.until("t is offline", lambda: [row["leader"] for row in nodes.partitions("t")] == [-1] * 3)
        self.rejoin(nodes, 2, 3)
        self.cli(nodes[2], *accept_loss)
        nodes.wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), ["0", "1", "2"])

    def test_an_accepted_loss_keeps_the_longest_log(self):
        self.keeps_the_longest_log("topic", "elect-leaders", "--topic", "t", "--allow-data-loss")

    def test_an_unclean_election_keeps_the_longest_log(self):
        self.keeps_the_longest_log("topic", "alter", "t", "--config", "unclean.leader.election.enable=true")

    def test_a_replica_names_the_records_that_an_unclean_election_has_lost(self):
        nodes = self.cluster(sets=["broker.retention_check_interval_ms=100"]).start()
        harness.until("all nodes vote", lambda: all(node["voter"] for node in nodes.wait_formed()["nodes"]))
        self.cli(
            nodes[1], "topic", "create", "t", "--replication", "2", "--config", "unclean.leader.election.enable=true"
        )
        ahead, behind = (nodes[i] for i in nodes.wait_in_sync("t")[0]["replicas"])
        self.cli(ahead, "produce", "t", data=b"a\n")
        self.assertEqual(behind.stop(), 0)
        self.cli(ahead, "produce", "t", data=b"b\nc\n")
        ahead.kill()
        behind.start()
        harness.until(
            "the other replica leads", lambda: [row["leader"] for row in nodes.partitions("t")] == [behind.id]
        )
        line = ahead.start().wait_log("records_discarded")
        self.assertEqual([line[key] for key in ("topic", "partition", "offset", "end_offset")], ["t", 0, 1, 3])
        nodes.wait_in_sync("t")
        self.visible(ahead, "a leader was elected that lacks records of this replica")
        self.assertEqual(self.consume(nodes, "t"), ["a"])

    def with_a_record(self):
        nodes = self.cluster().start()
        harness.until("all nodes vote", lambda: [node["voter"] for node in nodes.wait_formed()["nodes"]] == [True] * 3)
        self.cli(nodes[1], "topic", "create", "t", "--partitions", "3", "--replication", "3")
        nodes.wait_in_sync("t")
        self.produce(nodes, "a")
        return nodes

    def produce(self, nodes, value):
        for partition in range(3):
            self.cli(nodes.servers, "produce", "t", "--partition", partition, data=f"{value}\n".encode())

    def restore(self, nodes, *ids):
        """All nodes die, and some get their backups."""
        for node in nodes.running:
            node.pause()
        for node in nodes.running:
            node.kill()
        for node_id in ids:
            nodes[node_id].restore()

    def test_a_snapshot_of_one_node(self):
        nodes = self.with_a_record()
        nodes[2].back_up()
        self.produce(nodes, "b")
        self.restore(nodes, 2)
        nodes.start(1, 3, 2).wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), list("aaabbb"))

    def test_the_last_node_to_stop_loses_records(self):
        """Only node 3 is in sync, but node 2 has the same records, except in the topic `alone`."""
        nodes = self.cluster().start()
        harness.until("all nodes vote", lambda: [node["voter"] for node in nodes.wait_formed()["nodes"]] == [True] * 3)
        kept = ["cut", "gone", "older"]
        topics = [*kept, "alone"]

        def leader(topic):
            return [row["leader"] for row in nodes.partitions(topic)]

        for topic in topics:
            self.cli(nodes[1], "topic", "create", topic, "--replication", "2")
            self.cli(nodes[1], "topic", "reassign", topic, "--replicas", "3,2")
            harness.until(
                "the replicas have moved",
                lambda topic=topic: [(row["replicas"], len(row["isr"])) for row in nodes.partitions(topic)]
                == [([3, 2], 2)],
            )
            self.cli(nodes.servers, "produce", topic, data=b"a\n")
        self.assertEqual(nodes[3].stop(), 0)  # so the next records have another epoch
        shutil.copytree(nodes[3].partition_dir("older", 0), self.path("older"))
        nodes[3].start()
        for topic in topics:
            nodes.wait_in_sync(topic)
            self.cli(nodes.servers, "produce", topic, data=b"b\n")
        self.assertEqual(nodes[2].stop(), 0)
        harness.until(
            "node 3 is alone", lambda: all([row["isr"] for row in nodes.partitions(topic)] == [[3]] for topic in topics)
        )
        self.cli(nodes[3], "produce", "alone", data=b"c\n")
        self.assertEqual(nodes[3].stop(), 0)

        segment = nodes[3].segments("cut", 0)[-1]
        os.truncate(segment, os.path.getsize(segment) - 10)
        for topic in ("gone", "older", "alone"):
            shutil.rmtree(nodes[3].partition_dir(topic, 0))
        shutil.copytree(self.path("older"), nodes[3].partition_dir("older", 0))
        nodes[3].start()
        harness.until("all topics wait for node 2", lambda: all(leader(topic) == [-1] for topic in topics))
        nodes[2].start()
        for topic in kept:
            nodes.wait_in_sync(topic)
            self.assertEqual(self.consume(nodes, topic), ["a", "b"], topic)
        self.assertEqual(leader("alone"), [-1])
        self.cli(nodes[2], "topic", "elect-leaders", "--topic", "alone", "--allow-data-loss")
        nodes.wait_in_sync("alone")
        self.assertEqual(self.consume(nodes, "alone"), ["a", "b"])

    def test_a_restarted_replica_names_the_committed_records_that_it_discards(self):
        """The only in-sync replica cannot notice its loss, because its stored high watermarks are gone too."""
        nodes = self.cluster().start()
        harness.until("all nodes vote", lambda: [node["voter"] for node in nodes.wait_formed()["nodes"]] == [True] * 3)
        self.cli(nodes[1], "topic", "create", "t", "--replication", "2")
        last, first = (nodes[i] for i in nodes.wait_in_sync("t")[0]["replicas"])
        self.cli(nodes.servers, "produce", "t", data=b"a\n")
        self.assertEqual(last.stop(), 0)
        shutil.copytree(last.partition_dir("t", 0), self.path("older"))
        self.cli(first, "produce", "t", data=b"b\n")
        last.start()
        nodes.wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), ["a", "b"])
        self.assertEqual(first.stop(), 0)
        harness.until("one replica is alone", lambda: [row["isr"] for row in nodes.partitions("t")] == [[last.id]])
        self.assertEqual(last.stop(), 0)
        shutil.rmtree(last.partition_dir("t", 0))
        shutil.copytree(self.path("older"), last.partition_dir("t", 0))
        os.unlink(os.path.join(last.data_dir, "metadata_raft", "note-watermarks"))
        last.start()
        line = first.start().wait_log("records_discarded")
        self.assertEqual([line[key] for key in ("offset", "end_offset")], [1, 2])

    def test_a_backup_of_the_stopped_cluster(self):
        nodes = self.with_a_record()
        for node in nodes.running:
            node.stop()
            node.back_up()
        nodes.start().wait_in_sync("t")
        self.produce(nodes, "b")
        used = max(row["leader_epoch"] for row in nodes.partitions("t"))
        self.restore(nodes, 1, 2, 3)
        nodes.start().wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), list("aaa"))
        lowest = min(row["leader_epoch"] for row in nodes.partitions("t"))
        self.assertGreater(lowest, used + 1000, "a reader of the lost records would skip new ones")

    def test_backups_of_different_times(self):
        """The newest records are kept, also if the cluster continues with the oldest backup."""
        nodes = self.with_a_record()
        for node, value in zip(nodes.running, "bcd"):
            node.stop()
            node.back_up()
            node.start()
            nodes.wait_in_sync("t")
            self.produce(nodes, value)
        self.restore(nodes, 1, 2, 3)
        self.offline(nodes[1], "recover")
        nodes.start(1)
        for node_id in (2, 3):
            self.offline(nodes[node_id], "recover", "--join", nodes[1].server)
        nodes.start(2, 3).wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), list("aaabbbccc"))

    def test_a_deletion_between_the_backups(self):
        """All logs end with the same records. The one that has deleted most leads."""
        nodes = self.with_a_record()
        self.produce(nodes, "b")
        for node in nodes.running:
            if node.id == 3:
                self.cli(node, "topic", "delete-records", "t", "--before", 1)
                self.cli(node, "topic", "delete-records", "t", "--partition", 0, "--before", "end")
            node.stop()
            node.back_up()
            node.start()
            nodes.wait_in_sync("t")
        self.restore(nodes, 1, 2, 3)
        self.offline(nodes[3], "recover")
        nodes.start(3)
        for node_id in (1, 2):
            self.offline(nodes[node_id], "recover", "--join", nodes[3].server)
        nodes.start(1, 2).wait_in_sync("t")
        self.assertEqual(self.consume(nodes, "t"), ["b", "b"])
        nodes.wait_voters()
        nodes[3].kill()
        self.assertEqual(self.consume(nodes, "t"), ["b", "b"])

    def test_a_backup_of_the_metadata(self):
        nodes = self.cluster().start()
        harness.until("all nodes vote", lambda: all(node["voter"] for node in nodes.wait_formed()["nodes"]))
        self.cli(nodes[1], "topic", "create", "--name", "t", "--replication", "3")
        nodes.wait_in_sync("t")
        self.cli(nodes[1], "produce", "--topic", "t", "--acks", "quorum", data=b"a\n")
        self.assertEqual(nodes[1].stop(), 0)
        shutil.copytree(nodes[1].data_dir, self.path("backup"), ignore=shutil.ignore_patterns("storage_*"))
        self.cli(nodes[2], "produce", "--topic", "t", "--acks", "quorum", data=b"b\n")  # node 1 does not have it
        for node in nodes.running:
            node.kill()
        for node in nodes.nodes.values():
            shutil.rmtree(os.path.join(node.data_dir, "metadata_raft"))
        shutil.copytree(self.path("backup"), nodes[1].data_dir, dirs_exist_ok=True)
        self.offline(nodes[1], "recover")
        nodes.start(1)
        harness.until("t is offline", lambda: [row["leader"] for row in nodes.partitions("t")] == [-1])
        for node_id in (2, 3):
            self.offline(nodes[node_id], "recover", "--join", nodes[1].server)
        self.rejoin(nodes, 2, 3)
        self.cli(nodes[1], "topic", "elect-leaders", "--topic", "t", "--allow-data-loss")
        self.assertGreater(nodes.wait_in_sync("t")[0]["leader_epoch"], 100000)
        self.assertEqual(self.consume(nodes, "t"), ["a", "b"])


if __name__ == "__main__":
    harness.main()
