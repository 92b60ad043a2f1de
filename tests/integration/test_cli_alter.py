#!/usr/bin/env tests/python
"""`topic alter` deletes no records without a unit, --yes or an answer on the terminal."""

import json
import os
import select
import shlex
import subprocess
import time

import harness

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

    def answer(self, line, text):
        """Run a command on a terminal, and type a line. Returns its exit status, and what it has shown."""
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        command = [harness.CLI, "--server", self.server.server, *shlex.split(line)]
        process = harness.spawn(command, stdin=follower, stdout=subprocess.DEVNULL, stderr=follower)
        os.close(follower)

        seen = b""
        while b"[y/N]" not in seen:
            self.assertTrue(select.select([leader], [], [], harness.WAIT_S)[0], seen)
            seen += os.read(leader, 4096)
        os.write(leader, text)
        return process.wait(harness.WAIT_S), seen.decode()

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
        self.refused("--defaults", "-c retention.ms=", "topic own", "not known")

    def test_compaction_of_records_without_a_key(self):
        self.fill("t", "--partitions 2", key="k")
        self.silent("t -c cleanup.policy=compact")
        self.silent("t -c cleanup.policy=delete")

        self.do("produce t --partition 0 --transactional-id x", data=b"a\nb\n")
        self.do("produce t --partition 1", data=b"c\n")
        shown = self.refused("t", "-c cleanup.policy=compact,delete -c retention.ms=1d", "up to 3 without a key")
        self.assertNotIn("unit", shown)
        self.do("topic alter t -c cleanup.policy=compact -y")


if __name__ == "__main__":
    harness.main()
