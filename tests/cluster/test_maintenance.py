#!/usr/bin/env tests/python
"""What an operator does to a cluster under load, and the slower failures."""

import sys
import time

import harness
from client_driver import Driver
from cluster_load import LoadCase


class Maintenance(LoadCase):
    def test_rolling_restart(self):
        """No error reaches the application."""
        cluster, load = self.loaded()
        since = time.monotonic()
        for node_id in sorted(cluster.nodes):
            self.assertEqual(cluster[node_id].stop(), 0)
            cluster[node_id].start()
            cluster.wait_in_sync("t")
        print(f"longest time without an acknowledgement: {load.longest_gap(since) * 1000:.0f} ms", file=sys.stderr)
        self.settle(cluster, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))

    def test_a_consumer_leaves_its_first_server_when_that_is_cut_off(self):
        cluster = self.cluster(patient=False, proxied=True).start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3)
        self.cli(cluster.servers, "produce", "t", data=b"before\n")
        cluster.wait_in_sync("t")
        leader = cluster.leader("t", 0)
        others = ",".join(node.server for node in cluster.running if node is not leader)

        driver = Driver(f"{leader.server},{others}")
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, 0)
        driver.start("drain", harness.WAIT_S * 1000, 2)
        harness.until("the first record", lambda: driver.of("record"))

        cluster.cut(leader.id)
        self.cli(others, "produce", "t", data=b"after\n")
        self.assertEqual(driver.answer()[0], "ok")
        self.assertEqual([record[3] for record in driver.of("record")], ["before", "after"])
        cluster.heal()

    def test_empty_disk(self):
        """A machine with the id of a dead one and an empty disk replaces it without a further command."""
        cluster, load = self.loaded()
        for node_id in sorted(cluster.nodes):
            cluster[node_id].kill()
            cluster[node_id].wipe()
            cluster[node_id].start()
            cluster.wait_in_sync("t")
        self.settle(cluster, load)

    def test_nodes_come_and_go(self):
        """A node is added, gets partitions, and takes the place of one that is removed."""
        cluster, load = self.loaded()
        cluster.add(4).start()
        cluster.wait_formed()
        self.cli(cluster.servers, "node", "remove", 1)
        harness.until(
            "node 1 has left",
            lambda: 1 not in [n["id"] for n in cluster.ask("cluster", "describe", server=cluster[2].server)["nodes"]],
        )
        self.assertEqual({i for row in cluster.wait_in_sync("t") for i in row["replicas"]}, {2, 3, 4})
        self.assertEqual(cluster[1].stop(), 0)
        self.cli(cluster.servers, "node", "drain", 2)
        harness.until("node 2 leads nothing", lambda: 2 not in [row["leader"] for row in cluster.partitions("t")])
        self.cli(cluster.servers, "node", "undrain", 2)
        self.settle(cluster, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))

    def test_deleted_records_stay_deleted_on_a_new_leader(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "d", "--replication", 3)
        self.cli(cluster.servers, "produce", "d", "--size", 10, "--count", 100)
        self.cli(cluster.servers, "topic", "delete-records", "d", "--before", 40)
        cluster.leader("d", 0).kill()
        read = self.cli(
            cluster.servers, "consume", "d", "--from", "beginning", "--until-end", "--format", "%o"
        ).out.split()
        self.assertEqual(read, [str(offset) for offset in range(40, 100)])

    def test_a_new_replica_begins_within_a_batch(self):
        """Records were deleted up to there."""
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "d", "--replication", 1)
        self.cli(cluster.servers, "produce", "d", data=b"x\n" * 100)
        self.cli(cluster.servers, "topic", "delete-records", "d", "--before", 40)
        old = cluster.leader("d", 0).id
        new = old % 3 + 1
        self.cli(cluster.servers, "topic", "reassign", "--topic", "d", "--replicas", new)
        harness.until("the replica has moved", lambda: [row["replicas"] for row in cluster.partitions("d")] == [[new]])
        read = self.cli(
            cluster.servers, "consume", "d", "--from", "beginning", "--until-end", "--format", "%o"
        ).out.split()
        self.assertEqual(read, [str(offset) for offset in range(40, 100)])

    def suspend(self, begin, end, **kwargs):
        """The leader of a partition is there and does not answer; others take over, and it comes back."""
        cluster, load = self.loaded(patient=False, **kwargs)
        leader = cluster.leader("t", 0)
        since = time.monotonic()
        begin(cluster, leader)
        harness.until(
            "another node takes over",
            lambda: [at for at, partition in load.acked() if partition == 0 and at > since + 1],
        )
        print(
            f"longest time without an acknowledgement: {load.longest_gap(since, partition=0) * 1000:.0f} ms",
            file=sys.stderr,
        )
        end(cluster, leader)
        self.settle(cluster, load)

    def test_leader_paused(self):
        self.suspend(lambda _, leader: leader.pause(), lambda _, leader: leader.resume())

    def test_leader_cut_off(self):
        self.suspend(lambda cluster, leader: cluster.cut(leader.id), lambda cluster, _: cluster.heal(), proxied=True)

    def test_leader_not_heard(self):
        """It hears the others, which do not hear it."""
        self.suspend(
            lambda cluster, leader: cluster.cut(leader.id, "out"), lambda cluster, _: cluster.heal(), proxied=True
        )

    def test_leader_hears_nobody(self):
        self.suspend(
            lambda cluster, leader: cluster.cut(leader.id, "in"), lambda cluster, _: cluster.heal(), proxied=True
        )


if __name__ == "__main__":
    harness.main()
