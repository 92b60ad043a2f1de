#!/usr/bin/env tests/python
"""The commands for a standby in docs/guides/moving-from-kafka.md, and what the mirror does with groups that need care."""

import os
import re
import shlex

import confluent_kafka

import harness
import kafka_queue
import mirror_case
import queue_states
from mirrors import commit, committed, create, offset, produce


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


if __name__ == "__main__":
    harness.main()
