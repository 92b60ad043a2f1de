#!/usr/bin/env tests/python
"""The commands for a standby in docs/guides/moving-from-kafka.md, and what the mirror does with groups that need care."""

import os
import re
import shlex
import time

import confluent_kafka

import harness
import kafka_queue
import mirror_case
import queue_states
import receiver
from mirrors import commit, committed, create, offset, produce, read
from record_batch import Record

FORWARDER = "streamit.forwarder.forwarder_http"


class StandbyCase(mirror_case.MirrorCommandCase):
    def member(self, node, group, topic):
        """A consumer with the default auto.offset.reset, which skips all records if its group has no offset."""
        consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": node.kafka,
                "group.id": group,
                "enable.auto.commit": False,
                "fetch.wait.max.ms": 10,
                "log_level": 0,
            }
        )
        self.addCleanup(consumer.close)
        consumer.subscribe([topic])
        return consumer

    def wait_empty(self, node, group):
        harness.until(
            f"{group} has no members", lambda: not self.cli(node, "group", "describe", group, "--json").json["members"]
        )


class Guide(StandbyCase):
    def commands(self, heading):
        """The commands of a section, with the addresses of this test."""
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "moving-from-kafka.md")).decode()
        text = guide.split(f"\n### {heading}\n")[1].split("\n##")[0]
        for name, node in ("first", self.source), ("standby", self.target):
            text = text.replace(f"{name}:9092", node.kafka).replace(f"{name}:8080", node.server)
        return [shlex.split(line) for line in re.findall(r"^streamit\S* (.*)", text, re.M)]

    def run_all(self, commands):
        for *args, option, server in commands:
            self.assertEqual(option, "--server")
            self.cli(server, *args)

    def applications(self, node, order, jobs):
        """The consumer gets the offset `order` first, and the worker gets the offsets `jobs`."""
        consumer = self.member(node, "shop", "orders")
        message = consumer.poll(harness.WAIT_S)
        self.assertEqual(message.offset(), order)
        consumer.commit(message, asynchronous=False)
        consumer.close()
        self.wait_empty(node, "shop")

        with kafka_queue.Worker(node.kafka, "workers", ["jobs"]) as worker:
            deliveries = worker.take(len(jobs))
            self.assertEqual([int(delivery.value) for delivery in deliveries], jobs)
            self.assertEqual(len(worker.acknowledge(deliveries)), len(jobs))
        self.wait_empty(node, "workers")

    def test_drill_failover_and_return(self):
        self.start()
        for topic in "orders", "jobs":
            create(self.old, topic)
            produce(self.old, topic, [b"0", b"1", b"2"])
        commit(self.old, "shop", "orders", 0)
        self.cli(self.source, "group", "alter", "workers", "--config", "share.auto.offset.reset=earliest")
        self.applications(self.source, 0, [0])
        prepare, copy = self.commands("Set up")
        self.run_all([prepare])

        def fail_over():
            # With --until-end, no request of the mirror is in flight when the next step begins.
            self.assertNotIn("not copied", self.mirror_with(*copy, "--until-end").end().err)
            self.run_all(self.commands("Failover"))
            self.applications(self.target, 1, [0, 1])
            produce(self.new, "orders", [b"in the standby"])
            self.assertEqual(offset(self.new, "orders"), 4)

        fail_over()
        self.run_all(self.commands("Drill"))

        fail_over()
        produce(self.old, "orders", [b"never copied"] * 5)
        commit(self.old, "shop", "orders", 8)

        *deletions, finish, describe, reset = self.commands("Return")
        self.run_all(deletions)
        self.mirror_with(*finish, "--idle-ms", 1).end()
        queue_states.wait_for(self, self.target, "workers", lag=1)
        self.run_all([describe, [word.replace("OFFSET", "2") for word in reset]])
        self.assert_same(self.new, self.old, "orders")
        self.applications(self.source, 2, [2])
        produce(self.old, "orders", [b"back"])


class Groups(StandbyCase):
    def setUp(self):
        super().setUp()
        self.start()
        create(self.old, "t")
        produce(self.old, "t", [b"a", b"b", b"c"])

    def test_a_member_in_the_target_fails_the_finish_until_it_leaves(self):
        commit(self.old, "g", "t", 1)
        self.mirror("--until-end").end()
        consumer = self.member(self.target, "g", "t")
        self.assertEqual(consumer.poll(harness.WAIT_S).offset(), 1)
        commit(self.old, "g", "t", 2)
        self.assertIn(
            "group g is not copied: it has members in the target", self.mirror("--finish", "--idle-ms", 1).end(1).err
        )

        consumer.close()
        self.wait_empty(self.target, "g")
        self.mirror("--finish", "--idle-ms", 1).end()
        self.assertEqual(committed(self.new, "g", "t")[0], 2)

    def test_more_groups_than_requests_in_flight(self):
        offsets = {f"g{number}": number % 4 for number in range(260)}
        for group, at in offsets.items():
            commit(self.old, group, "t", at)
        self.mirror("--until-end", "--exclude-groups", "g1").end()
        self.assertEqual({group: committed(self.new, group, "t")[0] for group in offsets}, {**offsets, "g1": -1})


class ExpiredGroups(StandbyCase):
    def test_a_mirror_that_starts_later_copies_them(self):
        self.start("broker.offsets_retention_ms=1s")
        create(self.old, "t")
        produce(self.old, "t", [b"a", b"b", b"c"])
        commit(self.old, "g", "t", 1)
        harness.until("g has expired", lambda: not self.cli(self.source, "group", "list", "--json").json["groups"])
        self.assertIn("would delete group g (expired)", self.cli(self.source, "group", "delete", "g", "--dry-run").out)

        self.mirror("--finish", "--idle-ms", 1).end()
        self.assertEqual(committed(self.new, "g", "t")[0], 1)


class Forwarders(StandbyCase):
    """Both clusters post the topics `t` and `t-*` to one receiver."""

    def start_both(self, **target_options):
        self.receiver = receiver.Receiver()
        self.addCleanup(self.receiver.close)

        def start(name, **options):
            plugin = receiver.plugin(f"{self.receiver.url}?{name}", "t|t-.*", **options)
            os.makedirs(self.path(f"{name}-config"))
            return self.one_node(name, config=harness.with_plugins(self.path(f"{name}-config"), plugin))

        self.source, self.target = start("source"), start("target", **target_options)
        self.old, self.new = self.source.kafka, self.target.kafka
        create(self.old, "t")

    def delivered(self, name):
        taken = [request for request in self.receiver.requests if request.status == 200]
        return [request.values[0] for request in taken if request.path.endswith(name)]

    def wait_delivered(self, name, values):
        harness.until(
            lambda: f"{name} has sent {values}: {self.delivered(name)}", lambda: self.delivered(name) == values
        )

    def wait_committed(self, servers, at):
        harness.until(f"the forwarder is at {at}", lambda: committed(servers, FORWARDER, "t")[0] == at)

    def test_a_failover_and_the_way_back_send_each_record_once(self):
        self.start_both()
        create(self.new, "t-own")  # so the standby's forwarder is a member of its group
        produce(self.new, "t-own", [b"100"])
        produce(self.old, "t", [b"0", b"1"])
        self.wait_delivered("target", [100])
        self.wait_committed(self.old, 2)

        self.receiver.script = lambda request: 503 if request.path.endswith("source") else 200
        produce(self.old, "t", [b"2"])
        self.assertNotIn("not copied", self.mirror("--until-end").end().err)
        harness.until("the log explains the wait", lambda: self.target.events("forwarder_waits"))

        self.source.kill()
        self.cli(self.target, "topic", "alter", "t", "--config", "append.mode=any")
        self.wait_delivered("target", [100, 2])

        # --finish waits for the backlog of the forwarder that it replaces.
        self.receiver.script = lambda request: 503
        produce(self.new, "t", [b"3"])
        self.source.start()
        self.cli(self.source, "topic", "delete", "t")
        back = ["--from", self.new, "--server", self.source.server, "--topics", "t", "--groups", "none"]
        mirror = self.mirror_with(*back, "--finish", "--idle-ms", 1)
        mirror.says(f"{FORWARDER} has not sent all of t-0 in the source")
        self.receiver.script = lambda request: 200
        mirror.end()

        produce(self.old, "t", [b"4"])
        self.wait_delivered("source", [0, 1, 4])
        self.assertEqual(self.delivered("target"), [100, 2, 3])

    def test_a_permanent_copy_is_forwarded_on_request_and_keeps_its_own_offsets(self):
        self.start_both(forward_copies=True)
        produce(self.old, "t", [b"0", b"1"])
        self.mirror("--until-end", "--exclude-groups", "streamit.*").end()
        self.wait_delivered("target", [0, 1])

        self.receiver.script = lambda request: 503 if request.path.endswith("target") else 200
        produce(self.old, "t", [b"2"])
        self.wait_committed(self.old, 3)
        self.assertIn("its plugin has read the copy t itself", self.mirror("--until-end").end().err)
        self.receiver.script = lambda request: 200
        self.wait_delivered("target", [0, 1, 2])


class Compaction(StandbyCase):
    CONFIG = {"cleanup.policy": "compact", "segment.bytes": 16384, "min.cleanable.dirty.ratio": 0}

    def write(self, topic, *keys, value=bytes(9000)):
        now = int(time.time() * 1000)
        produce(self.old, topic, [Record(value, key, timestamp=now) for key in keys])

    def test_a_pause_stops_only_a_copy_that_has_missed_a_tombstone(self):
        self.start("broker.compaction_interval_ms=100")
        for topic in "t", "t-whole":
            create(self.old, topic, 1, {**self.CONFIG, "delete.retention.ms": 1})
            self.write(topic, b"a", b"b")
        self.mirror("--until-end").end()

        # Offset 2 becomes a gap in both topics. Only one has deleted a key that the copy has.
        for topic, key in ("t", b"a"), ("t-whole", b"never written"):
            self.write(topic, key, value=None)
            self.write(topic, b"b", b"c")
            self.write(topic, b"d", b"e")
        for topic in "t", "t-whole":
            harness.until("no tombstone is left", lambda t=topic: 2 not in [row[0] for row in read(self.old, t)[:-1]])

        for _ in range(2):  # the first refusal leaves the evidence
            err = self.mirror("--until-end").end(1).err
            self.assertIn(
                "t-0: the copy has missed tombstones, and keeps deleted keys (1, such as that of offset 0)", err
            )
            self.assertEqual((offset(self.new, "t"), offset(self.new, "t-whole")), (2, 7))

        self.assertIn(
            "warning: t-0: the copy has missed tombstones", self.mirror("--until-end", "--allow-gaps").end().err
        )
        self.assertEqual(offset(self.new, "t"), 7)

    def test_a_copy_gets_only_the_defaults_that_its_policy_uses(self):
        def findings():
            return [row["name"] for row in self.cli(self.target, "doctor", "--json", status=None).json["findings"]]

        self.start()
        create(self.old, "t")
        create(self.old, "t-keys", 1, {"cleanup.policy": "compact"})
        self.mirror("--until-end").end()
        self.assertNotIn("setting_without_effect", findings())

        self.cli(self.source, "topic", "alter", "t-keys", "--config", "cleanup.policy=compact,delete")
        self.cli(self.target, "topic", "alter", "t", "--config", "delete.retention.ms=1d")
        self.mirror("--until-end").end()
        self.assertEqual(self.settings("t-keys")["retention.ms"], str(400 * 86400000))
        self.assertNotIn("setting_without_effect", findings())


if __name__ == "__main__":
    harness.main()
