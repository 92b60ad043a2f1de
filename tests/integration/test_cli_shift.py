#!/usr/bin/env tests/python
"""`streamit group reset --shift-by` and `--skip` move a group from where it is."""

import signal
import subprocess

import harness
import queue_states


class Shift(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=["broker.compaction_interval_ms=20"]).start()

    def do(self, line, **more):
        return self.cli(self.server, *line.split(), **more)

    def committed(self):
        rows = self.do("group describe g --json").json["partitions"]
        return {f"{row['topic']}-{row['partition']}": row["committed"] for row in rows if row["committed"] is not None}

    def populate(self):
        """Ten records in t-0, t-1 and u-0. The group is at offset 5, and has no offset in t-2."""
        self.do("topic create t --partitions 3")
        self.do("topic create u")
        for topic, partition in ("t", 0), ("t", 1), ("u", 0):
            self.do(f"produce {topic} --partition {partition}", data=b"".join(b"%d\n" % i for i in range(10)))
            self.do(f"group reset g --topic {topic} --partition {partition} --to 5")

    def test_a_shift_stays_within_the_log(self):
        self.populate()
        self.do("topic delete-records t --partition 1 --before 4")

        self.assertEqual(
            self.do("group reset g --shift-by -3 --dry-run").out.splitlines()[:4],
            [
                "t-0: would continue at offset 2 (old offset 5), repeating offsets 2 to 4",
                "t-1: would continue at offset 4 (old offset 5), repeating offset 4; limited to the beginning of the log",
                "t-2: unchanged, because it has no committed offset",
                "u-0: would continue at offset 2 (old offset 5), repeating offsets 2 to 4",
            ],
        )
        self.assertEqual(self.committed(), {"t-0": 5, "t-1": 5, "u-0": 5})

        self.do("group reset g --shift-by -3")
        self.assertIn("skipping offsets 2 to 3", self.do("group reset g --topic t --partition 0 --shift-by 2").out)
        (row,) = self.do(f"group reset g --topic u --shift-by {(1 << 63) - 1} --json").json["partitions"]
        self.assertEqual(list(row.values()), ["u", 0, 10, 2, 8, 0, "end"])
        self.assertEqual(self.committed(), {"t-0": 4, "t-1": 4, "u-0": 10})

        # Records that retention has deleted are not skipped by the shift.
        self.do("topic delete-records t --partition 0 --before 8")
        self.assertIn("skipping offset 8\n", self.do("group reset g --topic t --partition 0 --shift-by 5").out)

    def test_an_interrupt_leaves_no_half_shift(self):
        self.do("topic create t --partitions 100")
        self.do("produce t --key-separator :", data=b"".join(b"%d:\n" % i for i in range(2000)))
        self.do("group reset g --topic t --to beginning")

        words = "group reset g --shift-by 1".split()
        shift = harness.spawn([harness.CLI, "--server", self.server.server, *words], stdout=subprocess.PIPE)
        harness.until("the shift has begun", lambda: any(self.committed().values()))
        shift.send_signal(signal.SIGINT)

        self.assertEqual(len(shift.communicate(timeout=harness.WAIT_S)[0].splitlines()), 100)
        self.assertEqual(set(self.committed().values()), {1})

    def test_only_the_previewed_offsets_are_applied(self):
        self.populate()
        for move, offset in ("--shift-by 2", 7), ("--skip", 8):
            command = f"group reset g --topic u {move}"
            expect = self.do(f"{command} --dry-run").out.split()[-1]
            self.assertEqual(self.do(f"{command} --dry-run --json").json["expect"], expect)

            self.do(f"{command} --expect {expect}")
            self.error(self.do(f"{command} --expect {expect}", status=1), "PRECONDITION")
            self.assertEqual(self.committed()["u-0"], offset)

    def test_refusals_change_nothing(self):
        self.populate()
        for line, code, text in (
            ("g --skip", "INVALID_ARGUMENT", "4 partitions are selected"),
            ("g --topic t --partition 2 --skip", "NOT_FOUND", "no committed offset"),
            ("g --topic t --partition 2 --shift-by 1", "NOT_FOUND", "no committed offset"),
            ("g --topic t --partition 3 --shift-by 1", "UNKNOWN_PARTITION", "3"),
            ("other --topic u --shift-by 1", "NOT_FOUND", "other"),
        ):
            self.assertIn(text, self.error(self.do(f"group reset {line}", status=1), code))
        for line in "--skip --shift-by 1", "--skip --to end", "--to end --expect 1", "--shift-by x", "--skip -p 0":
            self.do(f"group reset g {line}", status=2)
        self.assertEqual(self.committed(), {"t-0": 5, "t-1": 5, "u-0": 5})

        command = [harness.CLI, "--server", self.server.server, "consume", "u", "--group", "g"]
        member = harness.spawn(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(member.wait)
        self.addCleanup(member.kill)
        harness.until("the member has joined", lambda: self.do("group describe g --json").json["members"])
        for move in "--skip", "--shift-by 1", "--skip --dry-run":
            refusal = self.do(f"group reset g --topic t --partition 0 {move}", status=1)
            self.assertIn("stop its consumers first", self.error(refusal, "PRECONDITION"))
        self.assertEqual(self.committed()["t-0"], 5)

    def test_a_skip_passes_markers_and_aborted_records(self):
        self.do("topic create t")
        send = "produce t --transactional-id x --key-separator : --rate 50"
        self.do(send, data=b"k:first\n")
        self.do(send, data=b"k:aborted\nk:aborted\nno separator\n", status=1)
        self.do(send, data=b"k:bad\x1b\nk:last\n")
        self.do("group reset g --topic t --to 1")
        _, bad, last = self.do("consume t --from beginning --until-end --format json").json_lines

        self.assertEqual(
            self.do("group reset g --skip").out.splitlines(),
            [
                f"t-0: continues at offset {last['offset']} (old offset 1), skipping the record at offset {bad['offset']}",
                "  key:   k",
                "  value: bad\\u001b",
            ],
        )
        self.assertEqual(self.do("group reset g --skip --json").json["partitions"][0]["record"]["value"], "last")

        # Only a marker is left.
        self.assertIn("nothing to skip", self.error(self.do("group reset g --skip", status=1), "NOT_FOUND"))
        self.assertEqual(self.committed(), {"t-0": last["offset"] + 1})

    def test_a_skip_passes_what_compaction_has_removed(self):
        settings = "cleanup.policy=compact", "segment.bytes=16384", "min.cleanable.dirty.ratio=0.01"
        self.do("topic create t " + " ".join(f"--config {setting}" for setting in settings))
        lines = [b"a:old", b"a:older", b"a:bad"] + [b"%d:%s" % (i, b"x" * 9000) for i in range(4)]
        self.do("produce t --key-separator : --batch-bytes 1", data=b"\n".join(lines))
        self.do("group reset g --topic t --to 0")
        harness.until("it is compacted", lambda: self.do("consume t --from beginning --count 1").out == "bad\n")

        self.assertIn("skipping the record at offset 2", self.do("group reset g --skip").out)
        self.assertEqual(self.committed(), {"t-0": 3})

    def test_a_queue_group_is_warned_of_what_it_repeats(self):
        self.do("topic create t")
        queue_states.half_done(self, self.server, self.server.kafka, "g", "t")
        queue_states.wait_for(self, self.server, "g", committed=1)

        self.assertIn("also those that it has finished", self.do("group reset g --skip").err)
        self.assertEqual(self.committed(), {"t-0": 2})


if __name__ == "__main__":
    harness.main()
