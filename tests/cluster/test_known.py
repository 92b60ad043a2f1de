#!/usr/bin/env tests/python
"""Histories in which other systems have lost acknowledged records, played with three nodes under load.

They come from public tests and bug reports. Cases with transactions are left out, and some are repeated in other files:

  Kafka 0.8: the last in-sync replica continues alone, then dies; the others do not have what it acknowledged
      test_a_leader_dies_that_was_alone
      test_failover.py: Failover.test_too_few_replicas
  Kafka: the last in-sync replica restarts with fewer records than before, and becomes the leader
      test_the_last_replica_loses_power
  Kafka, Redpanda: one node loses what it had not synced, and the loss spreads to all
      test_an_unsynced_end_is_lost
  NATS: all nodes lose power at once
      test_all_lose_power
  NATS: one node loses power while another one is paused
      test_one_loses_power_while_another_is_paused
  NATS: bits flip in the files of a minority
      test_refetch.py: Refetch.test_flipped_bits
      test_replicas.py: Replicas.test_damaged
      test_damage.py: Log.test_a_reader_finds_damage
  NATS: a node with corrupt metadata deletes topics on all nodes
      test_refetch.py: Metadata.test_damaged_log
      test_the_metadata_of_one_node_is_gone
  NATS: a topic is forgotten after many kills
      test_kill_points.py: KillPoints.test_every_point_and_random_moments
      test_what_was_answered_about_topics_stays
  NATS: nodes are added and removed while others crash or lose their network
      test_members_change_while_others_fail
  Redpanda: a retry is stored twice
      test_lost_acks.py: LostAcknowledgements.test_each_record_is_stored_once_in_order
      test_idempotence.py: Retries.test_every_batch_again_after_a_kill
  Redpanda: one offset has different records on different nodes, or at different times
      test_cluster.py: Chaos.test_seed
  Redpanda: an acknowledged record is only in the memory of a node that is replaced
      test_what_was_answered_about_topics_stays
  Bufstream: acknowledged records are lost although nothing fails
      test_nothing_fails
  Redis-Raft: an election without traffic, two in a row, and one while a snapshot is sent
      test_a_snapshot_during_an_election
      test_leaders_die_in_a_row
  NATS: a restart during recovery
      test_crash.c: in_recovery_at_every_point
      test_cluster.py: Chaos.test_seed
  Iggy: the node has forgotten a producer, and stores its retry as new
      test_idempotence.py: Retries.test_errors
  Kafka: logs remain different after two quick elections
      test_leaders_die_in_a_row
  Kafka: a follower deletes its log because its position no longer exists on the leader
      test_replication_isr.c: test_behind_the_start
  Redpanda: a failed write or sync later counts as successful
      test_io_errors.py: Poison.test_a_failed_sync_is_never_called_success_later
  Iggy: an index is trusted more than the log
      test_corruption.c: test_indexes
      test_damage.py: Beside.test_indexes_and_small_files
"""

import os
import random
import shutil
import time
import unittest

import faultfs
import faults
import harness
import moves
import record_batch
from cluster_load import LoadCase

SESSION_S = 3  # and a little more
POWER = unittest.skipUnless(faultfs.available(), "no fault layer in this build")


class Known(LoadCase):
    def begin(self, policy="onroll", prepare=lambda node: None, **kwargs):
        """A cluster whose machines can be harmed, under load, with all replicas in sync. A policy of None is the
        default."""
        self.rng = random.Random(harness.seed())
        cluster = self.cluster(patient=False, proxied=True, **kwargs)
        faults.machines(self, cluster)
        for node in cluster.nodes.values():
            prepare(node)
        cluster.start(1, 2, 3)

        # The elections do not rely on the default for a topic that is older than the feature level.
        def is_finalized():
            state = cluster.wait_formed()
            return all(node["feature_level"] == state["feature_level"] for node in state["nodes"])

        harness.until("the feature level is finalized", is_finalized)
        load = self.load(cluster, *([f"--config=flush.policy={policy}"] if policy else []))
        player = faults.Faults(cluster, policy, self.rng)
        player.whole()
        return cluster, load, player

    def cut_power(self, *nodes):
        for node in nodes:
            node.kill()
        for node in nodes:
            node.machine.lose_power(self.rng)

    def end(self, cluster, load):
        cluster.wait_in_sync("t")
        self.settle(cluster, load)

    def test_nothing_fails(self):
        """No record is late, refused or of unknown outcome, and nobody is elected."""
        cluster, load, _ = self.begin()
        epochs = [row["leader_epoch"] for row in cluster.partitions("t")]
        time.sleep(5)
        self.assertEqual([row["leader_epoch"] for row in cluster.partitions("t")], epochs)
        self.end(cluster, load)
        self.assertEqual((load.history.refused, load.history.unknown), ({}, {}))

    def test_a_leader_dies_that_was_alone(self):
        """Its last records, which nobody else has, were never acknowledged."""
        cluster, load, _ = self.begin()
        leader = cluster.leader("t", 0)
        cluster.cut(leader.id)
        time.sleep(SESSION_S)
        leader.kill()
        cluster.heal()
        leader.start()
        self.end(cluster, load)

    @POWER
    def test_the_last_replica_loses_power(self):
        """It had more than the others, which died before it, and may have less than them now."""
        cluster, load, _ = self.begin()
        last = cluster.leader("t", 0)
        first, second = (node for node in cluster.running if node is not last)
        first.kill()
        harness.until("the first has left", lambda: all(first.id not in row["isr"] for row in cluster.partitions("t")))
        time.sleep(1)
        second.kill()
        self.cut_power(last)
        for node in (last, first, second):
            node.start(wait=False)
            time.sleep(1)
        self.end(cluster, load)

    @POWER
    def test_an_unsynced_end_is_lost(self):
        """Of each node in turn, while it leads; it must not lead again before it has copied what it lacks."""
        cluster, load, player = self.begin()
        for partition in range(3):
            leader = cluster.leader("t", partition)
            self.cut_power(leader)
            leader.start(wait=False)
            player.whole()
        self.end(cluster, load)

    @POWER
    def test_all_lose_power(self):
        """With the defaults, everything that was acknowledged is on their disks."""
        cluster, load, _ = self.begin(None)
        nodes = cluster.running
        for _ in range(2):
            self.cut_power(*nodes)
            for node in nodes:
                node.start(wait=False)
            cluster.wait_in_sync("t")
            time.sleep(1)
        self.end(cluster, load)

    @POWER
    def test_all_lose_power_and_only_two_return(self):
        """With the defaults, the elections know that each replica has synced what was acknowledged."""
        cluster, load, _ = self.begin(None)
        cluster.wait_voters()
        *first, last = self.rng.sample(cluster.running, 3)
        self.cut_power(*cluster.running)
        for node in first:
            node.start(wait=False)
        load.wait_progress()
        self.assertEqual([node.id for node in first if "doubtful_leaders_elected" in node.log_text()], [])
        last.start(wait=False)
        self.end(cluster, load)

    @POWER
    def test_all_lose_power_after_a_change_of_storage(self):
        """After an election that accepts a loss, leaders abort open transactions, also those that are committed."""
        cluster, load, _ = self.begin(None, prepare=moves.add_disk)
        nodes = cluster.running
        self.assertIsNotNone(cluster.ask("topic", "alter", "t", "--config=storage=disk2"))
        self.cut_power(*nodes)
        for node in nodes:
            node.start(wait=False)
        cluster.wait_in_sync("t")
        self.assertEqual(load.finish(), [])
        self.assertEqual([node.id for node in nodes if "doubtful_leaders_elected" in node.log_text()], [])

    @POWER
    def test_all_lose_power_during_a_failover(self):
        cluster, load, _ = self.begin(None)
        cluster.wait_voters()
        nodes, leader = cluster.running, cluster.leader("t", 0)
        leader.kill()
        harness.until(
            "another node leads",
            lambda: any(row["partition"] == 0 and row["leader"] != leader.id for row in cluster.partitions("t")),
        )
        self.cut_power(*cluster.running)
        leader.machine.lose_power(self.rng)
        for node in nodes:
            node.start(wait=False)
        self.end(cluster, load)

    @POWER
    def test_all_lose_power_and_one_node_does_not_sync(self):
        """Leaders do not wait for the syncs of that node, and the elections rely on no single log."""
        self.rng = random.Random(harness.seed())
        cluster = self.cluster(patient=False, proxied=True)
        cluster[3].sets += ["broker.flush_policy=onroll"]
        faults.machines(self, cluster)
        load = self.load(cluster.start(1, 2, 3))
        load.wait_progress()

        # That node acknowledges unsynced records as a leader. The next leader syncs them.
        self.assertIsNotNone(cluster.ask("node", "drain", 3))
        harness.until("it leads nothing", lambda: all(row["leader"] in (1, 2) for row in cluster.partitions("t")))
        load.wait_progress()
        nodes = cluster.running
        self.cut_power(*nodes)
        for node in nodes:
            node.start(wait=False)
        self.end(cluster, load)
        self.assertIn("doubtful_leaders_elected", "".join(node.log_text() for node in nodes))

    @POWER
    def test_a_group_continues_where_all_have_lost_records(self):
        cluster = self.cluster(patient=False, proxied=True, sets=["broker.flush_policy=onroll"])
        faults.machines(self, cluster)
        cluster.start(1, 2, 3)
        self.assertTrue(cluster.ask("topic", "create", "t", "--replication", 3, "--partitions", 3))
        cluster.wait_in_sync("t")

        def produce(count):
            for partition in range(3):
                self.cli(cluster[1], "produce", "t", "--partition", partition, data=b"x\n" * count)

        produce(10)
        produce(2)
        self.cli(cluster[1], "group", "reset", "g", "--topic", "t", "--to", "end")

        # Each disk keeps the commit, and lacks the last batches. Two partitions have another leader than the group.
        nodes = cluster.running
        for node in nodes:
            node.kill()
        for node in nodes:
            shutil.copytree(node.data_dir + "/storage_mmap", self.path(f"logs{node.id}"))
            node.machine.lose_power(random.Random(1))
            shutil.copytree(self.path(f"logs{node.id}"), node.data_dir + "/storage_mmap", dirs_exist_ok=True)
            for partition in range(3):
                record_batch.cut_segment(node.segments("t", partition)[-1], 10)
            node.start(wait=False)
        cluster.wait_in_sync("t")
        produce(5)

        def committed():
            group = cluster.ask("group", "describe", "g")
            rows = group and [(row["committed"], row["lag"]) for row in group["partitions"]]
            return rows and all(lag is not None for _, lag in rows) and rows

        self.assertEqual(harness.until("the group is described", committed), [(10, 5)] * 3)

    @POWER
    def test_one_loses_power_while_another_is_paused(self):
        cluster, load, _ = self.begin()
        paused, dark, _ = self.rng.sample(cluster.running, 3)
        paused.pause()
        self.cut_power(dark)
        time.sleep(SESSION_S)
        paused.resume()
        dark.start()
        self.end(cluster, load)

    def test_the_metadata_of_one_node_is_gone(self):
        """It learns them from the others. Nobody takes what they do not name for garbage."""
        cluster, load, _ = self.begin()
        node = self.rng.choice(cluster.running)
        node.kill()
        shutil.rmtree(os.path.join(node.data_dir, "metadata_raft"))
        node.start(wait=False)
        self.end(cluster, load)

    def test_what_was_answered_about_topics_stays(self):
        """Topics are created and deleted while one controller after the other dies."""
        cluster, load, _ = self.begin()
        there, gone = set(), set()
        for number in range(12):
            name = f"topic{number}"
            if number % 3 == 2:
                node = cluster[cluster.wait_formed()["controller"]]
                node.kill()
                node.start(wait=False)
            if cluster.ask("topic", "create", "--name", name, "--replication", 3):
                there.add(name)
                if number % 2 and cluster.ask("topic", "delete", "--name", name):
                    there.remove(name)
                    gone.add(name)
        self.assertGreater(len(there), 3)
        cluster.wait_formed()
        for node in cluster.running:
            names = {topic["name"] for topic in cluster.ask("topic", "list", server=node.server)["topics"]}
            self.assertEqual((there - names, gone & names), (set(), set()), f"node {node.id}")
        self.end(cluster, load)

    def test_members_change_while_others_fail(self):
        cluster, load, player = self.begin()
        for _ in range(2):
            player.replace_node()
            player.kill_while_cut()
        self.end(cluster, load)

    def test_a_snapshot_during_an_election(self):
        """A node that comes back needs a snapshot of the metadata, and the controller that sends it dies. There is no
        other traffic."""
        cluster = self.cluster(sets=["plugins.metadata_raft.snapshot_log_entries=16"]).start()
        controller = cluster.wait_formed()["controller"]
        late = next(node for node in cluster.running if node.id != controller)
        for round_ in range(2):
            late.kill()
            names = {f"topic{round_}.{i}" for i in range(30)}
            for name in names:
                self.assertIsNotNone(cluster.ask("topic", "create", "--name", name, "--replication", 1))
            late.start(wait=False)
            node = cluster[cluster.wait_formed()["controller"]]
            node.kill()
            node.start(wait=False)
            cluster.wait_formed()
            harness.until(
                "the node that was late has every topic",
                lambda: names
                <= {  # pylint: disable=cell-var-from-loop
                    topic["name"]
                    for topic in (cluster.ask("topic", "list", server=late.server) or {"topics": []})["topics"]
                },
            )

    def test_leaders_die_in_a_row(self):
        cluster, load, player = self.begin()
        player.kill_every_leader()
        player.kill_every_leader()
        self.end(cluster, load)


if __name__ == "__main__":
    harness.main(mounts=True)
