#!/usr/bin/env tests/python
"""No change loses records, keys or unfinished work without a unit, --yes or an answer on the terminal."""

import json
import os
import select
import shlex
import subprocess
import time

import harness
import kafka_queue
from queue_states import fail_all

DAY_MS = 86400000


class Alter(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node().start()

    def do(self, line, **options):
        return self.cli(self.server, *shlex.split(line), **options)

    def fill(self, topic, options="", days=(0,) * 5, key=None):
        """Create a topic with a record of each age."""
        self.do(f"topic create {topic} {options}")
        records = [{"key": key, "value": "x" * 100, "timestamp": int(time.time() * 1000) - n * DAY_MS} for n in days]
        self.do(f"produce {topic} --format json", data="\n".join(map(json.dumps, records)).encode())

    def settings(self, target):
        return self.do(f"topic describe {target} --json").json["config"]

    def refused(self, target, options, *expected):
        before = self.settings(target)
        result = self.do(f"topic alter {target} {options}", status=1)
        for text in "error: PRECONDITION", "--yes", *expected:
            self.assertIn(text, result.err)
        self.assertEqual(self.settings(target), before)
        return result.err

    def silent(self, line):
        self.assertNotIn("deletes", self.do(f"topic alter {line}").err)

    def answer(self, line, *answers):
        """Run a command on a terminal, and type a line for each question. A function runs before the next line.

        Returns the exit status, and what the command has shown.
        """
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        command = [harness.CLI, "--server", self.server.server, *shlex.split(line)]
        process = harness.spawn(command, stdin=follower, stdout=subprocess.DEVNULL, stderr=follower)
        os.close(follower)

        seen, answered = b"", 0
        for text in answers:
            while seen.count(b"[y/N]") <= answered:
                self.assertTrue(select.select([leader], [], [], harness.WAIT_S)[0], seen)
                seen += os.read(leader, 4096)
            if callable(text):
                text()
            else:
                os.write(leader, text)
                answered += 1
        return process.wait(harness.WAIT_S), seen.decode()

    def losses(self, line):
        rows = self.do(f"{line} --dry-run --json").json["losses"]
        return [(row["kind"].removeprefix("LOSS_KIND_"), row["reader"], row["count"]) for row in rows]

    def test_a_shorter_retention(self):
        self.fill("t", days=(5, 3, 0, 4))
        self.refused("t", "-c retention.ms=30", "up to 4 of 4 records", "kept for 30ms", "only a unit")
        self.refused("t", "-c retention.ms=0", "up to 4 of 4")
        self.refused("t", f"-c retention.ms={2 * DAY_MS}", "up to 2 of 4", "kept for 2d")
        self.refused("t", "-c retention.bytes=10", "up to 4 of 4", "newest 10 bytes")
        self.refused("t", "-c retention.ms=1d -c retention.bytes=10")
        self.assertIn("INVALID_ARGUMENT", self.do("topic alter t -c retention.ms=1 -c segment.ms=x", status=1).err)

        for harmless in f"retention.ms={6 * DAY_MS}", "retention.ms=-1", "retention.ms=", "retention.bytes=1000000":
            self.silent(f"t -c {harmless}")

        # A person is asked also if there is a unit.
        status, shown = self.answer("topic alter t -c retention.ms=4d", b"\n")
        self.assertEqual((status, self.settings("t")["retention.ms"]["source"]), (1, "default"))
        self.assertIn("up to 1 of 4", shown)
        self.assertEqual(self.answer("topic alter t -c retention.ms=4d", b"y\n")[0], 0)

        self.assertIn("up to 2 of 4", self.do("topic alter t -c retention.ms=2d").err)
        self.do("topic alter t -c retention.ms=30 --yes")
        self.assertEqual(self.settings("t")["retention.ms"]["value"], "30")

    def test_a_short_retention_without_a_unit_is_pointed_out_before_there_are_records(self):
        self.assertIn("kept for 7ms", self.do("topic create t -c retention.ms=7").err)
        self.assertIn("kept for 604800ms", self.do("topic alter t -c retention.ms=604800").err)
        for meant in "7ms", "7d", "-1", "", DAY_MS:
            self.assertEqual(self.do(f"topic alter t -c retention.ms={meant}").err, "")

    def test_timestamps_begin_to_count_alone(self):
        self.fill("t", days=(30, 20, 0))
        self.refused("t", "-c retention.basis=timestamp", "up to 2 of 3 records")
        self.refused("t", "-c retention.basis=timestamp -c retention.ms=10d", "up to 2 of 3 records")
        self.silent("t -c retention.basis=arrival")

    def test_a_retention_that_begins_to_apply(self):
        self.fill("own", "-c retention.ms=-1", days=(9, 0))
        self.fill("table", "-c cleanup.policy=compact", days=(9, 8, 0), key="k")
        self.fill("plain", days=(2, 0))

        self.refused("own", "-c retention.ms=", "up to 1 of 2", "kept for 7d")
        self.silent("table -c retention.ms=8d")
        for policy in "delete", "compact,delete", "":
            self.refused("table", f"-c cleanup.policy={policy}", "up to 2 of 3")

        shown = self.refused("--defaults", f"-c retention.ms={DAY_MS}", "topic plain: this deletes up to 1 of 2")
        self.assertEqual(shown.count("this deletes"), 1)
        self.silent("--defaults -c retention.ms=")
        self.silent("--defaults -c retention.ms=30d")
        self.silent("own -c retention.ms=")
        self.refused("--defaults", "-c retention.ms=", "topic own", "kept for 7d")

    def test_compaction(self):
        self.fill("t", "--partitions 2", days=(0,), key="k")
        self.silent("t -c cleanup.policy=compact -c min.compaction.lag.ms=1d")
        self.do("produce t --key-separator :", data=b"k:2\nk:3\nother:1\n")
        self.refused("t", "-c min.compaction.lag.ms=1h", "up to 2 older values")
        self.silent("t -c cleanup.policy=delete")
        self.refused("t", "-c cleanup.policy=compact,delete", "deletes 2 older values")

        self.do("produce t --partition 0 --transactional-id x", data=b"a\nb\n")
        self.do("produce t --partition 1", data=b"c\n")
        shown = self.refused(
            "t", "-c cleanup.policy=compact,delete -c retention.ms=1d", "up to 3 records without a key"
        )
        self.assertNotIn("unit", shown)
        self.do("topic alter t -c cleanup.policy=compact -y")

    def test_null_values_go_with_compaction(self):
        self.do("topic create t")
        self.do("produce t --format json", data=b'{"key": "a", "value": null}\n{"key": "b", "value": "1"}\n')
        self.refused("t", "-c cleanup.policy=compact", "up to 1 record with a null value")
        self.do("topic alter t -c cleanup.policy=compact -y")
        self.refused("t", "-c delete.retention.ms=30", "up to 1 record with a null value", "needs only a unit")
        self.silent("t -c delete.retention.ms=30d")
        self.do("topic alter t -c delete.retention.ms=2d")

    def test_a_timestamp_in_the_future_hides_no_loss(self):
        self.fill("t", "-c message.timestamp.after.max.ms=400d", days=(-300, 0, 0))
        self.refused("t", "-c retention.ms=30", "up to 3 of 3")

    def test_a_reset_that_is_declined_changes_no_topic(self):
        self.do("group alter q -c share.delivery.count.limit=1")
        for topic in "a", "b":
            self.do(f"topic create {topic}")
            self.do(f"produce {topic}", data=b"job\n")
            with kafka_queue.Worker(self.server.kafka, "q", [topic]) as worker:
                worker.acknowledge(worker.take(1), kafka_queue.RELEASE)

        line, both = "group reset q --to beginning", [("FAILED_JOBS", "q", 1)] * 2
        harness.until("both jobs have failed", lambda: self.losses(line) == both)
        self.assertEqual(self.answer(line, b"y\n", b"n\n")[0], 1)
        self.assertEqual(self.losses(line), both)

    def test_new_partitions_move_the_keys_of_a_compacted_topic(self):
        self.fill("log", key="k")
        self.assertEqual(self.do("topic alter log --partitions 2").err, "")

        self.do("topic create table -c cleanup.policy=compact")
        self.assertEqual(self.do("topic alter table --partitions 2").err, "")
        self.do("produce table --key-separator :", data=b"anna:1\nbernd:1\nanna:2\n")
        self.refused("table", "--partitions 4", "moves up to 2 keys")
        self.assertEqual(len(self.do("topic describe table --json").json["partitions"]), 2)

    def test_only_what_was_confirmed_is_applied(self):
        self.fill("t")
        before = self.settings("t")

        def grow():
            self.do("produce t --count 20 --size 1")

        def replace():
            self.do("topic delete t")
            self.fill("t", days=(0,))

        status, shown = self.answer("topic alter t -c retention.ms=1s", grow, b"y\n", replace, b"y\n", b"n\n")
        self.assertRegex(shown, "(?s)up to 5 of 5.*has changed.*up to 25 of 25.*has changed.*up to 1 of 1")
        self.assertEqual((status, self.settings("t")), (1, before))

    def test_unfinished_work(self):
        self.do("topic create t")
        fail_all(self, self.server, self.server.kafka, [b"a", b"b", b"c"])
        self.do("produce t --count 17 --size 1")
        for group, offset in ("streamit.forwarder.hook", 15), ("plain", 1):
            self.do(f"group reset {group} --topic t --to {offset}")

        failed, jobs = ("FAILED_JOBS", "q", 3), ("BACKLOG", "q", 17)
        everything = [("RECORDS", "", 20), jobs, failed, ("BACKLOG", "streamit.forwarder.hook", 5)]
        for line, expected in (
            ("topic delete t", everything),
            ("topic alter t -c retention.bytes=1", everything),
            ("topic delete-records t --before 2", [("RECORDS", "", 2), ("FAILED_JOBS", "q", 2)]),
            ("topic delete-records t --before 5", [("RECORDS", "", 5), ("BACKLOG", "q", 2), failed]),
            ("group delete plain", [("BACKLOG", "plain", 19)]),
            ("group reset plain --to 4 --topic t", [("BACKLOG", "plain", 3)]),
            ("group reset q --to beginning", [failed]),
        ):
            self.assertEqual(self.losses(line), expected, line)

        # A person is asked, and only about what the command does not say.
        status, shown = self.answer("topic delete t", b"\n")
        self.assertEqual(status, 1)
        self.assertIn("the forwarder streamit.forwarder.hook loses up to 5 records that it has not sent", shown)
        self.assertEqual(self.answer("group delete plain")[0], 0)
        for group in "q", "streamit.forwarder.hook":
            status, shown = self.answer(f"group reset {group} --to end", b"n\n")
            self.assertEqual((status, "skips up to" in shown), (1, True))

        # A record that arrives after the question stays.
        line = "topic delete-records t --before end"
        self.do("group delete streamit.forwarder.hook")
        self.assertEqual(self.answer(line, lambda: self.do("produce t", data=b"late\n"), b"y\n")[0], 0)
        self.assertEqual(self.do("consume t --until-end").out, "late\n")
        self.do("topic delete t")

    def test_an_existing_topic_with_other_settings(self):
        same = "--partitions 2 -c retention.ms=1d -c cleanup.policy=compact,delete -c min.cleanable.dirty.ratio=0.20"
        self.do(f"topic create t {same}")
        self.assertEqual(self.do(f"topic create t --if-not-exists {same} --replication 1").err, "")

        other = self.do("topic create t --if-not-exists --partitions 3 -c retention.ms=30d")
        self.assertRegex(other.err, "(?s)with partitions 2, not 3.*with retention.ms=86400000, not 30d")


if __name__ == "__main__":
    harness.main()
