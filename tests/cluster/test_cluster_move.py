#!/usr/bin/env tests/python
"""The nodes of a cluster move their replicas to another storage instance, each by itself."""

import os
import shutil

import grpc_client
import harness
import moves
from cluster_load import LoadCase
from grpc_client import pb


def log_of(node, partition):
    folder = node.partition_dir("t", partition, "disk2")
    return b"".join(
        harness.read(os.path.join(folder, name)) for name in sorted(os.listdir(folder)) if name.endswith(".log")
    )


class Moves(LoadCase, moves.MoveCase):
    def test_under_load_with_a_node_that_lacks_the_instance(self):
        cluster = self.cluster()
        for node in self.nodes:
            moves.add_disk(node, node.id != 3)
        load = self.load(cluster.start(), "--config", "segment.bytes=65536")
        self.server = cluster[1]
        roles = [(row["leader_epoch"], row["isr"]) for row in cluster.partitions("t")]
        self.move("disk2")
        self.wait_moved("disk2", [cluster[1], cluster[2]])
        self.assertIn("no such storage instance", cluster[3].wait_log("move_blocked", code="NOT_FOUND")["message"])
        load.wait_acked()
        self.assertEqual([(row["leader_epoch"], row["isr"]) for row in cluster.partitions("t")], roles)
        self.assertEqual(
            [(r["storage"], r["bytes_to_move"] > 0) for r in self.replicas() if r["node"] == 3],
            [("storage_mmap", True)] * 3,
        )
        cluster[3].restart()  # it finds its replicas, although the topic names an instance that it lacks
        cluster.wait_in_sync("t")
        self.cli(moves.add_disk(cluster[3]), "reload")
        self.wait_moved("disk2")
        load.wait_acked()
        cluster.wait_in_sync("t")
        self.assertEqual(load.finish(), [])
        for node in self.nodes:
            self.assertEqual(node.stop(), 0)
        for partition in range(3):
            self.assertEqual(len({log_of(node, partition) for node in self.nodes}), 1)
        self.assertEqual(
            [
                line
                for node in self.nodes
                for event in ("partition_offline", "replica_replaced")
                for line in node.events(event)
            ],
            [],
        )

    def test_a_truncation_below_the_copy_begins_it_again(self):
        cluster = self.cluster(patient=False)
        for node in self.nodes:
            moves.add_disk(node)
        cluster.start().wait_voters()
        self.server = cluster.servers
        self.ask("topic", "create", "t", "--replication=2", "--config=unclean.leader.election.enable=true")
        row = cluster.wait_in_sync("t")[0]
        first, second = (cluster[node] for node in sorted(row["replicas"], key=lambda node: node != row["leader"]))

        def write(node, value):
            with grpc_client.Client(node) as client:
                harness.until(f"node {node.id} leads", lambda: client.list_offset("t", 0, -1).error.code == pb.OK)
                self.assertEqual(
                    [client.produce("t", 0, [value], pb.ACKS_QUORUM).base_offset for _ in range(3)], [0, 1, 2]
                )

        self.assertEqual(second.stop(), 0)
        write(first, b"lost")
        self.begin_slowly(first, "disk2")
        first.pause()
        write(second.start(), b"kept")
        first.resume()
        cluster.wait_in_sync("t")
        self.rate("")
        self.wait_moved("disk2")
        self.assertEqual(len(first.events("replica_moving")), 1)
        self.assertEqual((log_of(first, 0).count(b"kept"), log_of(first, 0).count(b"lost")), (3, 0))

    def test_an_older_backup_of_one_disk_loses_nothing(self):
        """Its node has stopped last and starts first, and the rest of its data folder is current."""
        cluster = self.cluster()
        for node in self.nodes:
            moves.add_disk(node)
        cluster.start().wait_voters()
        self.server = cluster.servers
        self.ask("topic", "create", "t", "--replication=3", "--config=storage=disk2")
        leader = cluster[cluster.wait_in_sync("t")[0]["leader"]]
        others = [node for node in self.nodes if node is not leader]
        disk = os.path.join(leader.data_dir, "disk2")
        self.cli(self.server, "produce", "t", data=b"old\n")
        leader.pause()
        shutil.copytree(disk, self.path("backup"))
        leader.resume()
        self.cli(self.server, "produce", "t", data=b"new\n")
        for node in *others, leader:
            self.assertEqual(node.stop(), 0)
        shutil.rmtree(disk)
        shutil.move(self.path("backup"), disk)
        cluster.start(leader.id, *(node.id for node in others))
        cluster.wait_in_sync("t")
        self.cli(self.server, "produce", "t", data=b"last\n")
        self.assertEqual(
            self.cli(self.server, "consume", "t", "--from", "beginning", "--until-end").out, "old\nnew\nlast\n"
        )
        self.assertEqual([log_of(node, 0).count(b"new") for node in self.nodes], [1] * 3)


if __name__ == "__main__":
    harness.main()
