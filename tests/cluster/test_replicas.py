#!/usr/bin/env tests/python
"""Replicas that move to other nodes, or whose files are damaged or gone."""

import os
import re
import select
import shutil
import subprocess
import time

import harness
from cluster_load import LoadCase
from grpc_client import Client, pb


class Replicas(LoadCase):
    def move(self, cluster, *nodes):
        """All partitions go to these nodes. Others have no files of them afterwards."""
        self.assertIsNotNone(cluster.ask("topic", "reassign", "--topic", "t", "--replicas", ",".join(map(str, nodes))))
        harness.until(
            f"partitions are on {nodes}",
            lambda: all(
                row["replicas"] == list(nodes) and len(row["isr"]) == len(nodes) for row in cluster.partitions("t")
            ),
        )
        for node in cluster.running:
            harness.until(
                f"node {node.id} has files of its replicas only",
                lambda node=node: all(
                    os.path.isdir(node.partition_dir("t", p)) == (node.id in nodes) for p in range(3)
                ),
            )

    def test_moved(self):
        """No error reaches the application, and nothing is lost."""
        cluster, load = self.loaded()
        self.move(cluster, 1)
        self.move(cluster, 2, 3)
        self.move(cluster, 3)
        self.move(cluster, 3, 1, 2)
        self.settle(cluster, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))

    def test_rate(self):
        """A move keeps to the rate of the cluster, and to a new one at once. Defaults of all topics come from there
        too."""
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "--name", "old", "--replication", 1)
        self.cli(cluster.servers, "produce", "--topic", "old", "--size", 1000, "--count", 30000)
        self.cli(cluster[2].server, "topic", "alter", "--defaults", "--config", "max.message.bytes=1500000")
        self.assertEqual(
            cluster.ask("topic", "describe", "--name", "old")["config"]["max.message.bytes"],
            {"value": "1500000", "source": "cluster"},
        )
        target = cluster.leader("old", 0).id % 3 + 1
        self.cli(cluster.servers, "topic", "reassign", "--topic", "old", "--replicas", target, "--rate", 1000)
        time.sleep(3)
        self.assertEqual(len(cluster.partitions("old")[0]["replicas"]), 2)
        self.cli(cluster.servers, "topic", "reassign", "--rate", 0)
        harness.until(
            "the replica has moved", lambda: [row["replicas"] for row in cluster.partitions("old")] == [[target]]
        )

    def test_the_rate_of_moves_does_not_slow_a_restart(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "old", "--replication", 3)
        self.cli(cluster.servers, "topic", "reassign", "--rate", 1)
        follower = cluster[cluster.leader("old", 0).id % 3 + 1]
        follower.kill()
        self.cli(cluster.servers, "produce", "old", "--size", 1000, "--count", 5000, "--batch-bytes", 50000)
        follower.start()
        cluster.wait_in_sync("old")

    def limited_replacement(self):
        """Returns a cluster, and a follower that fills a new data folder at a very low rate."""
        cluster = self.cluster().start()
        cluster.wait_formed()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "old", "--replication", 3)
        self.cli(cluster.servers, "produce", "old", "--size", 1000, "--count", 30000)
        self.cli(cluster.servers, "topic", "reassign", "--rate", 1000)

        follower = cluster[cluster.leader("old", 0).id % 3 + 1]
        follower.kill()
        follower.wipe()
        follower.start()
        harness.until("the copy has begun", lambda: os.path.isdir(follower.partition_dir("old", 0)))
        time.sleep(2)
        self.assertNotIn(follower.id, cluster.partitions("old")[0]["isr"])
        return cluster, follower

    def test_the_rate_of_moves_limits_a_replaced_node(self):
        cluster, _ = self.limited_replacement()
        self.cli(cluster.servers, "topic", "reassign", "--rate", 0)
        cluster.wait_in_sync("old")

    def test_the_rate_of_moves_does_not_prolong_an_outage(self):
        cluster, follower = self.limited_replacement()
        cluster.wait_voters()
        cluster[follower.id % 3 + 1].kill()
        harness.until("the copy is in sync", lambda: follower.id in cluster.partitions("old")[0]["isr"])
        self.cli(cluster.servers, "produce", "old", data=b"after\n")

    def test_a_move_shows_its_progress_and_pauses(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "old", "--replication", 1)
        self.cli(cluster.servers, "produce", "old", "--size", 1000, "--count", 30000)
        target = cluster[cluster.leader("old", 0).id % 3 + 1]
        move = ["topic", "reassign", "old", "--replicas", target.id]
        self.assertRegex(self.cli(cluster.servers, *move, "--dry-run").out, rf"(?m)^ *{target.id} +0\.0 +30\.\d ")

        self.cli(cluster.servers, *move, "--rate", 100000)
        harness.until(
            "the status has the time left",
            lambda: re.search(
                r"of 30.. MB copied, [\d:]+ left", self.cli(cluster.servers, "topic", "reassign", "--status").out
            ),
        )

        # With these options, every disk is low.
        target.kill()
        target.sets += ["broker.disk_throttle_percent=100", f"broker.disk_throttle_bytes={1 << 60}"]
        target.start()
        self.cli(cluster.servers, "topic", "reassign", "--rate", 0)
        self.visible(target, "a replica moves to a disk that is nearly full")

        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        self.addCleanup(os.close, follower)
        waiting = harness.spawn(
            [harness.CLI, "--server", cluster.leader("old", 0).server, "topic", "reassign", "--wait"],
            stdout=subprocess.DEVNULL,
            stderr=follower,
        )
        shown = bytearray()

        def shows_pause():
            if select.select([leader], [], [], 0)[0]:
                shown.extend(os.read(leader, 4096))
            return re.search(rb"\[#*\.+\] +\d+% .* copied, paused", shown)

        harness.until(lambda: f"the bar shows the pause: {shown}", shows_pause)
        self.assertIn(b"Copies to node %d are paused" % target.id, shown)

        target.kill()
        down = f"Copies to node {target.id} wait, because it is down"
        harness.until("--wait names the node", lambda: shows_pause() and down.encode() in shown)
        harness.until(
            "--status names it", lambda: down in self.cli(cluster.servers, "topic", "reassign", "--status").out
        )

        del target.sets[-2:]
        target.start()
        self.assertEqual(waiting.wait(harness.WAIT_S), 0)
        harness.until("the replica has moved", lambda: cluster.partitions("old")[0]["replicas"] == [target.id])

    def test_in_sync_waits_a_limited_time_for_an_offline_partition(self):
        cluster = self.cluster(sets=["broker.session_timeout_ms=1s"]).start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "t", "--replication", 2)
        cluster.wait_in_sync("t")
        leader = cluster.leader("t", 0)
        (follower,) = (cluster[i] for i in cluster.partitions("t")[0]["replicas"] if i != leader.id)

        follower.stop()
        self.cli(cluster.servers, "produce", "t", data=b"x\n")
        leader.kill()
        began = time.monotonic()
        follower.start()
        harness.until("the wait has ended", lambda: follower.get("/in-sync")[0] == 200)
        self.assertGreater(time.monotonic() - began, 5)

    def test_a_declaration_holds_on_nodes_with_another_file(self):
        cluster = self.cluster()
        for node, retention in (cluster[1], "1h"), (cluster[2], "-1"):
            text = harness.read(node.config).decode()
            node.config = self.path(f"{node.name}.cfg")
            with open(node.config, "w", encoding="utf-8") as file:
                file.write(f'{text}\ntopics: ( {{ name = "t"; config = [ "retention.ms={retention}" ]; }} );')

        def keeps_everything():
            described = cluster.ask("topic", "describe", "t", server=cluster[3].server)
            return described and described["config"]["retention.ms"]["value"] == "-1"

        cluster.start()
        harness.until("the longest retention is stored", keeps_everything)
        since = len(cluster[2].logs())
        self.cli(cluster[3], "topic", "alter", "t", "--config", "retention.ms=2h")
        cluster[2].wait_log("topic_declared_kept", since)
        harness.until("the declaration is restored", keeps_everything)

    def test_in_sync_waits_for_a_restarted_node(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "old", "--replication", 3)
        follower = cluster[cluster.leader("old", 0).id % 3 + 1]
        follower.kill()
        self.cli(cluster.servers, "produce", "old", "--size", 1000, "--count", 3000, "--batch-bytes", 50000)
        follower.sets.append("plugins.replication_isr.catch_up_bytes_per_s=1")
        follower.start()
        self.visible(follower, "a restarted node has not caught up yet")
        self.assertEqual(follower.get("/in-sync")[0], 503)
        findings = self.cli(follower, "doctor", options=["--json"], status=1).json["findings"]
        self.assertIn("reassign --rate", {each["name"]: each["remedy"] for each in findings}["catching_up"])
        follower.kill()
        follower.sets.pop()
        follower.start()
        harness.until("the node is in sync", lambda: follower.get("/in-sync")[0] == 200)
        self.assertEqual(
            len(cluster.ask("topic", "describe", "old", server=follower.server)["partitions"][0]["isr"]), 3
        )

    def test_batches_that_cannot_be_replicated_are_refused(self):
        """The smallest message_bytes_max counts. Smaller batches reach that node in smaller responses."""
        cluster = self.cluster()
        cluster[3].sets.append("plugins.peer_grpc.message_bytes_max=256k")
        cluster.start()
        cluster.wait_formed()
        refused = self.cli(cluster.servers, "topic", "create", "big", "--config", "max.message.bytes=48M", status=1)
        self.assertIn("message_bytes_max", self.error(refused, "INVALID_ARGUMENT"))
        self.cli(cluster.servers, "topic", "create", "big", "--replication", 1)
        self.cli(cluster.servers, "topic", "reassign", "big", "--replicas", 1)
        harness.until("the replica has moved", lambda: cluster.partitions("big")[0]["replicas"] == [1])
        self.cli(cluster.servers, "produce", "big", "--size", 1000, "--count", 1000, "--batch-bytes", 50000)
        self.cli(cluster.servers, "topic", "reassign", "big", "--replicas", "1,3")
        harness.until("node 3 has the records", lambda: len(cluster.partitions("big")[0]["isr"]) == 2)

        # The CLI reads the limit from the description of the topic. A client that does not is refused by the leader.
        refused = self.cli(cluster[1], "produce", "big", "--whole-file", data=os.urandom(300000), status=1)
        self.assertIn("longer than the largest message, 192512 bytes", refused.err)
        row = pb.ProducePartition(topic="big", records=[pb.Record(value=os.urandom(300000))])
        with Client(cluster[1]) as client:
            response = client.api.Produce(pb.ProduceRequest(partitions=[row]), timeout=harness.WAIT_S)
        self.assertIn("the limit is 192512: raise message_bytes_max", response.partitions[0].error.message)

    def test_every_node_accepts_a_record_beyond_the_share_of_its_client(self):
        cluster = self.cluster()
        nodes = [cluster[i] for i in (1, 2, 3)]
        for node in nodes:
            node.sets.append("node.memory_bytes_max=32M")
        cluster.start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "big", "--partitions", 1, "--config", "max.message.bytes=8M")
        self.cli(cluster.servers, "produce", "big", data=b"first\n")

        def is_free():
            used = 'streamit_resource_used{transport_grpc,resource="call_bytes"}'
            return all(node.metric(used) < 1 << 19 for node in nodes)

        for node in nodes:
            for by_key in False, True:
                harness.until("the last request is freed", is_free)
                row = pb.ProducePartition(topic="big", by_key=by_key, records=[pb.Record(value=bytes(5 << 20))])
                with Client(node) as client:
                    response = client.api.Produce(pb.ProduceRequest(partitions=[row]), timeout=harness.WAIT_S)
                self.assertFalse(response.partitions[0].HasField("error"), response)

    def test_a_batch_above_a_lowered_limit_is_copied(self):
        cluster = self.cluster()
        cluster.start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "big", "--replication", 1)
        self.cli(cluster.servers, "topic", "reassign", "big", "--replicas", 1)
        harness.until("the replica has moved", lambda: cluster.partitions("big")[0]["replicas"] == [1])
        records = [b"first", os.urandom(500000).hex().encode(), os.urandom(200000).hex().encode(), b"last"]
        for record in records:
            self.cli(cluster.servers, "produce", "big", "--whole-file", data=record)
        self.assertEqual(cluster[3].stop(), 0)
        cluster[3].sets.append("plugins.peer_grpc.message_bytes_max=256k")
        cluster[3].start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "reassign", "big", "--replicas", 3)
        harness.until("only node 3 has the records", lambda: cluster.partitions("big")[0]["replicas"] == [3])
        found = self.cli(cluster.servers, "consume", "big", "--from", "beginning", "--until-end").out_bytes
        self.assertTrue(found.splitlines() == records)

    def spoil(self, spoil, failure=None, config=()):
        """The files of a replica are changed while its node is down. What is missing is copied again."""
        cluster, load = self.loaded(*config)
        node = cluster.leader("t", 0)
        node.kill()
        spoil(node)
        node.start()
        if failure:
            self.visible(node, failure)
        self.settle(cluster, load)

    def flip(self, node):
        path = node.segments("t", 0)[-1]
        with open(path, "r+b") as file:
            file.seek(os.path.getsize(path) // 2)
            data = file.read(100)
            file.seek(-len(data), os.SEEK_CUR)
            file.write(bytes(byte ^ 0xFF for byte in data))

    def test_damaged(self):
        self.spoil(self.flip, "the newest segment of a replica was damaged", ["--config", "flush.policy=onroll"])

    def test_damaged_where_the_journal_may_have_a_copy(self):
        self.spoil(self.flip)

    def test_missing(self):
        self.spoil(lambda node: shutil.rmtree(node.partition_dir("t", 0)))


if __name__ == "__main__":
    harness.main()
