#!/usr/bin/env tests/python
"""The second disk of a node fails, hangs or is missing. The first one keeps working."""

import concurrent.futures
import errno
import os
import shutil
import subprocess
import time
import unittest

import faultfs
import grpc_client
import harness
import kafka_wire
import moves
from cluster import ClusterCase
from kafka_wire import Error

FOREVER_US = 3600 * 10**6


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Disks(ClusterCase):
    def begin(self, *sets, patient=True):
        """The topic `quiet` is on the second disk, and `healthy` on the first. Node 3 leads a partition of each."""
        self.brokers = self.cluster(patient=patient, sets=["broker.reopen_min_ms=100", *sets])
        for node_id in 1, 2, 3:
            self.disk = os.path.join(self.folder, f"disk-{node_id}")
            os.mkdir(self.disk)
            self.victim = moves.add_disk(self.brokers[node_id])
            self.victim.sets = [*self.victim.sets, f"plugins.disk2.folder={self.disk}"]

        self.layer = faultfs.Layer(self.folder, self.disk)
        self.addCleanup(self.layer.close)
        self.victim.prefix = self.layer.prefix()
        self.brokers.start().wait_formed()

        self.create("quiet", 3, "disk2")
        self.create("healthy", 3, "storage_mmap")
        self.write("quiet")

    def create(self, topic, partitions, storage):
        self.cli(
            self.brokers.servers,
            "topic",
            "create",
            topic,
            "--partitions",
            partitions,
            "--replication=3",
            f"--config=storage={storage}",
            "--config=flush.policy=commit",
        )
        self.brokers.wait_in_sync(topic)

    def write(self, topic):
        for partition in range(3):
            self.cli(self.brokers[1], "produce", topic, "--partition", partition, data=b"x\n")

    def write_in_background(self, topic, partition):
        client = subprocess.Popen(
            [
                harness.CLI,
                "--server",
                self.brokers[1].server,
                "produce",
                topic,
                f"--partition={partition}",
                "--size=10",
                "--count=1",
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(client.wait)
        self.addCleanup(client.kill)

    def count(self, topic):
        return len(self.cli(self.brokers[1], "consume", topic, "--from", "beginning", "--until-end").out.split())

    def wait_given_up(self, topic):
        def given_up():
            partitions = self.brokers.partitions(topic)
            return partitions and all(sorted(p["isr"]) == [1, 2] and p["leader"] in (1, 2) for p in partitions)

        harness.until(f"node 3 has given up {topic}", given_up)

    def only_the_second_disk_is_given_up(self):
        self.wait_given_up("quiet")
        self.assertEqual(self.count("quiet"), 3)
        self.visible(self.victim, "one of the disks of a node fails, hangs or is missing")

        self.write("healthy")
        self.brokers.wait_in_sync("healthy")
        self.create("new", 3, "storage_mmap")
        self.write("new")

    def test_an_idle_disk_fails(self):
        self.begin()
        rule = self.layer.rule("open", "read", "write", "sync", error=errno.EIO)
        self.only_the_second_disk_is_given_up()

        rule.clear()
        self.brokers.wait_in_sync("quiet")

    def test_a_topic_is_created_again_while_its_disk_is_down(self):
        self.begin()
        rule = self.layer.rule("open", "read", "write", "sync", error=errno.EIO)
        self.wait_given_up("quiet")

        self.cli(self.victim, "topic", "delete", "quiet")
        self.cli(self.victim, "topic", "create", "quiet", "--partitions=2", "--replication=3", "--config=storage=disk2")
        self.wait_given_up("quiet")
        self.cli(self.brokers[1], "produce", "quiet", data=b"x\n")

        # Two old folders are in the way of the new topic, and the third one is not.
        rule.clear()
        self.brokers.wait_in_sync("quiet")
        harness.until(
            "only the new topic has folders",
            lambda: sorted(name for name in os.listdir(self.disk) if name.startswith("quiet"))
            == ["quiet-0", "quiet-1"],
        )
        self.assertEqual(self.count("quiet"), 1)

    def test_the_folders_of_a_running_node_are_deleted(self):
        def delete(folder):
            """The node may create a file meanwhile."""
            harness.until(folder, lambda: shutil.rmtree(folder, ignore_errors=True) or not os.path.exists(folder))

        self.begin()
        self.addCleanup(self.victim.kill)
        delete(self.disk)
        self.only_the_second_disk_is_given_up()

        delete(os.path.join(self.victim.data_dir, "storage_mmap"))
        harness.until("the report", lambda: self.victim.metric('streamit_disk_failed{storage="storage_mmap"}') == 1)
        self.wait_given_up("healthy")
        self.assertEqual(self.count("healthy"), 3)

    def test_a_disk_hangs_under_more_partitions_than_threads(self):
        self.begin("node.executor_threads=4", patient=False)
        self.create("busy", 12, "disk2")
        waiting, idle = (self.enterContext(kafka_wire.Connection(self.victim.kafka)) for _ in range(2))
        idle.call("ApiVersions", 0)

        writes = self.layer.rule("write", path="*.log", delay_us=FOREVER_US)
        self.addCleanup(self.victim.kill)
        rows = [{"index": partition, "records": kafka_wire.batch([b"x"])} for partition in range(12)]
        waiting.send("Produce", 9, acks=-1, timeout_ms=3600000, topic_data=[{"name": "busy", "partition_data": rows}])
        harness.until("a write hangs", lambda: writes.hits > 0)

        self.layer.rule("open", "write", "sync", delay_us=FOREVER_US)
        for partition in range(12):
            self.write_in_background("busy", partition)

        self.wait_given_up("busy")
        self.write("busy")
        self.only_the_second_disk_is_given_up()
        self.assertTrue(waiting.is_closed())
        self.assertEqual(idle.call("ApiVersions", 0)["error_code"], Error.NONE)

    def test_the_whole_node_stalls_if_its_reports_have_no_effect(self):
        self.begin(patient=False)
        harness.until("node 3 leads", lambda: any(p["leader"] == 3 for p in self.brokers.partitions("quiet")))
        led = [p["leader"] for p in self.brokers.partitions("quiet")].index(3)
        writes = self.layer.rule("write", path="*.log", delay_us=FOREVER_US)
        self.addCleanup(self.victim.kill)
        self.write_in_background("quiet", led)
        harness.until("the write hangs", lambda: writes.hits > 0)

        for node_id in 1, 2:
            self.brokers[node_id].kill()
        self.victim.wait_log("disk_hangs")

        for node_id in 1, 2:
            self.brokers[node_id].start()
        self.wait_given_up("quiet")

    def test_an_idle_disk_hangs(self):
        self.begin(patient=False)
        self.layer.rule("open", "read", "write", "sync", delay_us=FOREVER_US)
        self.addCleanup(self.victim.kill)
        self.only_the_second_disk_is_given_up()

    def test_a_node_starts_without_its_disk(self):
        self.begin()
        self.victim.kill()
        os.rename(self.disk, self.disk + ".away")
        os.mkdir(self.disk)
        self.victim.start()
        self.only_the_second_disk_is_given_up()

        def report():
            out = self.cli(self.victim, "doctor", options=["--json"], status=1).out
            return "node_unreachable" not in out and out

        self.assertIn("disk_failed", harness.until("doctor reaches all nodes", report))

        self.victim.stop()
        self.assertEqual(os.listdir(self.disk), [], "nothing is written to the mount point")
        os.rename(self.disk + ".away", self.disk)
        self.victim.start()
        self.brokers.wait_in_sync("quiet")

    def test_a_leader_cannot_read_its_log(self):
        self.begin("plugins.disk2.idle_close_ms=10")
        harness.until(
            "the segments are closed",
            lambda: self.victim.metric('streamit_storage_open_segments{storage="disk2"}') == 0,
        )
        rule = self.layer.rule("open", "read", path="*.log", error=errno.EIO)
        self.assertEqual(self.count("quiet"), 3)
        self.assertGreater(rule.hits, 0)
        rule.clear()
        self.brokers.wait_in_sync("quiet")

    def test_a_producer_waits_for_the_successor_of_a_leader_that_cannot_write(self):
        self.begin("broker.reopen_min_ms=60000", "broker.reopen_max_ms=60000")
        [partition] = [row["partition"] for row in self.brokers.partitions("quiet") if row["leader"] == 3]
        client = grpc_client.Client(self.victim)
        self.addCleanup(client.close)

        # Without the other nodes there is no election, so node 3 still leads when the producer comes.
        others = self.brokers[1], self.brokers[2]
        for node in others:
            node.pause()
            self.addCleanup(node.resume)
        self.layer.rule("write", error=errno.EIO)
        self.assertEqual(client.produce("quiet", partition, [b"fails"]).error.code, grpc_client.pb.IO)

        refusals = 'streamit_produce_partitions_total{code="POISONED"}'
        command = "produce", "quiet", "--partition", partition, "--no-idempotence"
        with concurrent.futures.ThreadPoolExecutor() as pool:
            producer = pool.submit(self.cli, self.victim, *command, data=b"x\n")
            harness.until("node 3 refuses the record", lambda: self.victim.metric(refusals, absent=0))
            for node in others:
                node.resume()
            producer.result()
        self.assertEqual(self.count("quiet"), 4)
        self.victim.kill()

    def test_the_journal_is_missing(self):
        self.begin("plugins.disk2.idle_close_ms=1h")
        journal = os.path.join(self.disk, "journal.a")
        harness.until("the journal is used", lambda: self.write("quiet") or os.path.exists(journal))
        self.write("quiet")
        count = self.count("quiet")
        for node in self.brokers.running:
            node.kill()

        os.unlink(journal)
        self.brokers.start().wait_formed()
        self.victim.wait_log("journal_missing")
        self.victim.wait_log("records_may_be_lost")
        self.brokers.wait_in_sync("quiet")
        self.assertEqual(self.count("quiet"), count)
        self.assertFalse(self.brokers[1].events("journal_missing"))


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Standalone(harness.TestCase):
    def begin(self, instance, *sets):
        """Start a node whose storage `instance` is on a separate disk, with the topic `far` on it."""
        disk = os.path.join(self.folder, "disk")
        os.mkdir(disk)
        self.layer = faultfs.Layer(self.folder, disk)
        self.addCleanup(self.layer.close)

        node = moves.add_disk(self.node(sets=[f"plugins.{instance}.folder={disk}", *sets]), instance == "disk2")
        node.prefix = self.layer.prefix()
        node.start()
        self.fill(node, "far", instance)
        return node

    def fill(self, node, topic, storage):
        self.cli(node, "topic", "create", topic, "--partitions=3", f"--config=storage={storage}")
        self.cli(node, "produce", topic, "--partition=0", data=b"x\n")

    def starts_without_the_disk(self, **fault):
        node = self.begin("disk2")
        node.stop()
        self.layer.rule("open", "read", "write", "sync", **fault)

        node.start()
        node.wait_log("disk_failed")
        self.fill(node, "healthy", "storage_mmap")
        self.assertEqual(node.stop(), 0)

    def test_a_start_with_a_dead_disk(self):
        self.starts_without_the_disk(error=errno.EIO)

    def test_a_start_with_a_hung_disk(self):
        self.starts_without_the_disk(delay_us=FOREVER_US)

    def test_hung_opens_give_up_their_slots(self):
        node = self.begin("disk2", "broker.opening_parallel=1", "broker.session_timeout_ms=1000")
        node.stop()
        opens = self.layer.rule("open", path="*far-*", delay_us=FOREVER_US)
        node.start()
        self.addCleanup(node.kill)
        harness.until("an open hangs", lambda: opens.hits > 0)

        node.wait_log("disk_failed")
        harness.until("the queued opens have failed", lambda: len(node.events("partition_offline")) >= 2)
        self.fill(node, "healthy", "storage_mmap")

    def test_a_stop_with_a_hung_disk(self):
        node = self.begin("disk2", "node.drain_timeout_ms=4000")
        self.fill(node, "healthy", "storage_mmap")
        self.layer.rule("open", "write", "sync", delay_us=FOREVER_US)

        self.assertEqual(node.stop(), 1)
        self.assertIn("disk2", [event["storage"] for event in node.events("stop_waits_for_disk")])

        self.layer.clear()
        self.layer.rule("open", error=errno.EIO)
        node.start()
        recovery = node.wait_log("recovery_done", node.first_line)
        self.assertEqual(recovery["bytes"], 0, "the first disk needs no recovery")

    def test_a_pause_during_a_stop_is_not_a_hung_disk(self):
        node = self.begin("disk2", "node.drain_timeout_ms=4000")
        syncs = self.layer.rule("sync", path="far-*", delay_us=200000)
        node.process.terminate()
        harness.until("a partition is being closed", lambda: syncs.hits > 0)

        node.pause()
        time.sleep(4.5)
        node.resume()
        node.process.wait(harness.WAIT_S)
        self.assertEqual(node.stop(), 0)

    def test_the_only_disk_has_inline_appends(self):
        node = self.begin("storage_mmap")
        for _ in range(20):
            self.cli(node, "produce", "far", "--partition=0", data=b"x\n")
        self.assertGreater(node.metric("streamit_produce_appends_inline_total"), 0)


if __name__ == "__main__":
    harness.main()
