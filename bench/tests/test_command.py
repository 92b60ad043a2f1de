#!/usr/bin/env tests/python
"""`streamit bench` against a real node: what it counts, what it refuses, and how it ends when something goes wrong."""

import datetime
import json
import signal
import subprocess
import time

import harness


def percentile(histogram, q):
    """The bucket that a fraction of all values does not pass: what the program has to say too."""
    seen = 0
    for _, high, count in histogram["buckets"]:
        seen += count
        if seen >= q * histogram["count"]:
            return min(high, histogram["max"]) / 1000
    return 0


class Bench(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=[harness.fixed_port()]).start()
        self.cli(self.server, "topic", "create", "--name", "t", "--partitions", "4")

    def bench(self, kind, *args, **kwargs):
        return self.cli(self.server, "bench", kind, "--topic", "t", "--json", *args, **kwargs)

    def stored(self):
        topic = self.cli(self.server, "topic", "describe", "--name", "t", options=["--json"]).json
        return sum(p["high_watermark"] for p in topic["partitions"])

    def test_producers_and_consumers_count_every_record(self):
        made = self.bench("produce", "--producers", "3", "--clients", "2", "--size", "50", "--count", "10001").json
        self.assertEqual((made["records"], made["bytes"], made["errors"]), (10001, 500050, 0))
        self.assertEqual((made["settings"]["producers"], made["settings"]["acks"]), (3, "quorum"))
        self.assertEqual(self.stored(), 10001)
        read = self.bench("consume", "--consumers", "4").json
        self.assertEqual((read["records"], read["bytes"]), (10001, 500050))
        self.assertEqual(self.bench("consume", "--count", "1").json["errors"], 0)

    def test_end_to_end_receives_what_was_acknowledged_behind_the_warm_up(self):
        kept = self.path("histogram.json")
        both = self.bench(
            "end-to-end",
            "--producers",
            "2",
            "--consumers",
            "2",
            "--rate",
            "2000",
            "--count",
            "800",
            "--warm-up-ms",
            "100",
            "--histogram",
            kept,
        ).json
        self.assertEqual((both["records"], both["errors"]), (800, 0))
        self.assertEqual(self.stored(), 800 + 200)
        self.assertGreaterEqual(both["seconds"], 0.39)
        with open(kept, encoding="utf-8") as file:
            found = json.load(file)
        for name in ("ack_us", "late_us", "end_to_end_us"):
            self.assertEqual(found[name]["count"], 800)
            self.assertEqual(sum(count for _, _, count in found[name]["buckets"]), 800)
        for q, name in ((0.5, "p50"), (0.99, "p99"), (0.999, "p999")):
            self.assertAlmostEqual(both["end_to_end_ms"][name], percentile(found["end_to_end_us"], q), places=6)

    def test_one_at_a_time_waits_for_each(self):
        one = self.bench("latency", "--one-at-a-time", "--count", "50", "--acks", "leader").json
        self.assertEqual(one["records"], 50)
        self.assertAlmostEqual(one["latency_ms"]["p50"] * 50 / 1000, one["seconds"], delta=one["seconds"])

    def test_a_stalled_node_shows_in_every_record_that_was_due(self):
        """Coordinated omission: 1,000/s over a stall of a second must give hundreds of slow records, not one. The
        timeline says when."""
        kept, started = self.path("timeline.json"), time.monotonic()
        process = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "--json",
                "bench",
                "latency",
                "--topic",
                "t",
                "--rate",
                "1000",
                "--duration-s",
                "600",
                "--timeline",
                kept,
            ],
            stdout=subprocess.PIPE,
        )
        harness.until("records are sent", self.stored)
        self.server.pause()
        stopped = time.time()
        time.sleep(1)  # the stall
        self.server.resume()
        due = 1000 * (time.monotonic() - started)
        harness.until("all records that were due are stored", lambda: self.stored() >= due)
        process.send_signal(signal.SIGINT)
        out, _ = process.communicate(timeout=harness.WAIT_S)
        result = json.loads(out)
        self.assertEqual((process.returncode, result["records"]), (130, self.stored()))
        self.assertGreater(result["latency_ms"]["max"], 900)
        with open(kept, encoding="utf-8") as file:
            lines = [json.loads(line) for line in file]
        self.assertEqual(sum(line["records"] for line in lines), result["records"])
        self.assertLessEqual(len(lines), result["records"] / 10 + 1)
        self.assertEqual(lines, sorted(lines, key=lambda line: line["time"]))
        self.assertEqual(max(line["max_ms"] for line in lines), result["latency_ms"]["max"])
        during = [
            line
            for line in lines
            if 0.1 < datetime.datetime.strptime(line["time"], "%Y-%m-%dT%H:%M:%S.%f%z").timestamp() - stopped < 0.6
        ]
        self.assertGreater(
            sum(line["records"] for line in during), 400
        )  # a closed loop would have a single slow record
        self.assertGreater(min(line["max_ms"] for line in during), 300)

    def test_what_makes_no_sense_is_refused(self):
        for args, words in (
            (["produce", "--count", "1", "--consumers", "2"], "--consumers does not apply to this command"),
            (["consume", "--rate", "5"], "--rate does not apply to this command"),
            (["produce"], "--count or --duration-s is missing"),
            (["latency", "--count", "1"], "--rate or --one-at-a-time is missing"),
            (["latency", "--count", "1", "--one-at-a-time", "--rate", "1"], "without --rate"),
            (["latency", "--count", "1", "--rate", "1", "--timeline", "t"], "--timeline needs --duration-s"),
            (["consume", "--timeline", "t"], "--timeline does not apply to this command"),
            (["end-to-end", "--count", "1", "--size", "7"], "--size: at least 8 bytes"),
            (["produce", "--count", "0"], "--count: expected"),
            (["produce", "--acks", "some"], "--acks: "),
        ):
            with self.subTest(args=args):
                self.assertIn(words, self.bench(*args, status=2).err)
        self.assertRegex(
            self.cli(None, "bench", status=2).err, "(?s)needs a subcommand.*produce.*consume.*latency.*end-to-end"
        )
        bad = self.bench("produce", "--count", "1", "--histogram", "/nowhere/at/all", status=1)
        self.assertIn("/nowhere/at/all", self.error(bad, "IO"))
        self.assertEqual((bad.out, self.stored()), ("", 0))

    def test_a_failed_setup_prints_no_result(self):
        for code, *args in (
            ("INVALID_ARGUMENT", "consume", "t"),
            ("INVALID_ARGUMENT", "end-to-end", "t", "--count", "1", "--consumers", "5"),
            ("UNKNOWN_TOPIC", "produce", "none", "--count", "1"),
        ):
            for form in ([], ["--json"]):
                failed = self.cli(self.server, "bench", *args, *form, status=1)
                self.error(failed, code)
                self.assertEqual(failed.out, "")

    def test_the_help_is_true(self):
        for kind, note in (
            ("produce", "default: unlimited"),
            ("end-to-end", "default: unlimited"),
            ("latency", "required, or --one-at-a-time"),
        ):
            text = " ".join(self.cli(None, "bench", kind, "--help").out.split())
            self.assertIn(f"--rate N records per second, of all producers ({note})", text)
            self.assertIn("several share one if the topic has fewer than N", text)
        self.bench("produce", "--producers", "5", "--count", "5")
        self.assertEqual(
            [p["high_watermark"] for p in self.cli(self.server, "--json", "topic", "describe", "t").json["partitions"]],
            [2, 1, 1, 1],
        )

    def test_a_node_that_dies_ends_it_with_an_error(self):
        process = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "--timeout-ms",
                harness.EXPIRY_MS,
                "bench",
                "end-to-end",
                "--topic",
                "t",
                "--rate",
                "1000",
                "--duration-s",
                "600",
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        harness.until("records are sent", self.stored)
        self.server.kill()
        _, err = process.communicate(timeout=30)
        self.assertEqual(process.returncode, 1)
        self.assertIn(b"error: ", err)

    def test_an_interrupt_waits_for_what_was_sent_and_reports(self):
        process = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "--json",
                "bench",
                "produce",
                "--topic",
                "t",
                "--rate",
                "1000",
                "--duration-s",
                "600",
            ],
            stdout=subprocess.PIPE,
        )
        harness.until("records are sent", self.stored)
        process.send_signal(signal.SIGINT)
        out, _ = process.communicate(timeout=30)
        self.assertEqual(process.returncode, 130)
        self.assertEqual(json.loads(out)["records"], self.stored())


if __name__ == "__main__":
    harness.main()
