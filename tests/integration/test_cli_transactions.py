#!/usr/bin/env tests/python
"""Transactions on the command line: produce, consume, copy, and what an operator sees."""

import glob
import json
import os
import signal
import subprocess

import harness

COPY = ["copy", "--topic", "t", "--to-topic", "u", "--group", "g", "--until-end", "--keep-partitions"]


class Transactions(harness.TestCase):
    def start(self, node, partitions=1):
        self.server = node.start()
        self.cli(node, "topic", "create", "t", "--partitions", partitions)

    def ask(self, *args):
        return self.cli(self.server, *args, options=["--json"]).json

    def read(self, *args, topic="t"):
        return self.cli(self.server, "consume", topic, "--from", "beginning", "--until-end", *args).out.splitlines()

    def in_console(self, node, args="", what="records"):
        """The offsets that the console shows. On a busy machine it takes several steps."""
        offsets, answer = [], {"next": 0, "end": 1}
        while answer["next"] < answer["end"]:
            answer = json.loads(node.get(f"/console/{what}?topic=t&from={answer['next']}&{args}")[1])
            offsets += [row[0] for row in answer["records"]]
            if what == "record":
                break

        if not args:
            self.assertEqual(self.in_console(node, "decode=1"), offsets)
        return offsets

    def begin(self, line):
        """A producer whose transaction stays open, with one record in partition 0."""

        def end():
            return self.ask("topic", "describe", "t")["partitions"][0]["high_watermark"]

        before = end()
        producer = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "produce",
                "t",
                "--partition",
                "0",
                "--transactional-id",
                "pay",
                "--transaction-timeout",
                "1h",
            ],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
        producer.stdin.write(line)
        harness.until("the record is stored", lambda: end() > before)
        return producer

    def test_an_operator_finds_and_aborts_a_transaction(self):
        clock, node = self.path("clock"), self.node()

        def jump(to):
            with open(clock + ".new", "w", encoding="ascii") as file:
                file.write(to)
            os.rename(clock + ".new", clock)

        jump("+0")
        if not harness.SANITIZED:
            node.prefix = [
                "env",
                f"LD_PRELOAD={glob.glob('/usr/lib/*/faketime/libfaketimeMT.so.1')[0]}",
                f"FAKETIME_TIMESTAMP_FILE={clock}",
                "FAKETIME_NO_CACHE=1",
                "FAKETIME_DONT_FAKE_MONOTONIC=1",
            ]
        self.start(node)
        self.assertEqual(
            self.cli(node, "produce", "t", "--transactional-id", "pay", data=b"a\nb\n").summary()["records"], 2
        )
        producer = self.begin(b"open\n")
        self.cli(node, "produce", "t", data=b"later\n")
        self.assertEqual(
            (self.read(), self.read("--isolation", "uncommitted")), (["a", "b"], ["a", "b", "open", "later"])
        )
        self.assertEqual(
            (self.ask("topic", "describe", "t")["partitions"][0]["last_stable"], self.read("--from", 4)), (3, [])
        )
        self.assertIn(
            "t-0: --until-end stops before an open transaction", self.cli(node, "consume", "t", "--until-end").err
        )
        found = self.ask("transaction", "describe", "--id", "pay")
        self.assertEqual(list(found), ["id", "state", "producer_id", "epoch", "age_s", "timeout_s", "partitions"])
        self.assertEqual(
            (found["state"], found["timeout_s"], found["partitions"]),
            ("open", 3600, [{"topic": "t", "partition": 0, "first_offset": 3}]),
        )
        self.assertRegex(self.cli(node, "transaction", "list", "--topic", "t").out, r"\npay +open ")
        self.assertEqual(self.ask("transaction", "list", "--older-than", "1h"), {"transactions": []})
        self.assertEqual(
            (self.in_console(node), self.in_console(node, "text=open"), self.in_console(node, "offset=3", "record")),
            ([0, 1], [], []),
        )

        jump("+10m")
        node.wait_metric("streamit_transactions_open", 1)
        report = self.cli(node, "doctor", options=["--json"], status=None).json
        self.assertEqual(report["oldest_transaction"]["id"], "pay")
        if not harness.SANITIZED:
            self.assertGreaterEqual(node.metric("streamit_transactions_oldest_seconds"), 600)
            self.assertIn("transaction of pay", {f["name"]: f["what"] for f in report["findings"]}["old_transaction"])

        self.cli(node, "transaction", "abort", "--id", "pay")
        self.assertEqual(self.read(), ["a", "b", "later"])
        self.assertNotIn("warning", self.cli(node, "consume", "t", "--until-end").err)
        self.assertEqual(
            (self.in_console(node), self.in_console(node, "text=open"), self.in_console(node, "offset=3", "record")),
            ([0, 1, 4], [], []),
        )
        self.assertIn(b"error: MUST_ABORT", producer.communicate(timeout=harness.WAIT_S)[1])
        self.assertEqual(producer.returncode, 1)
        self.assertEqual(
            [(t["state"], t["age_s"]) for t in self.ask("transaction", "list", "--all")["transactions"]],
            [("idle", None)],
        )
        self.error(self.cli(node, "transaction", "abort", "pay", status=1), "NO_TRANSACTION")
        self.error(self.cli(node, "transaction", "describe", "nobody", status=1), "NOT_FOUND")
        self.assertEqual(
            [node.metric(f'streamit_transactions_total{{outcome="{word}"}}') for word in ("commit", "abort")], [1, 1]
        )

    def test_a_copy_has_exactly_the_committed_records(self):
        self.start(self.node(), partitions=2)
        records = [
            {"partition": 0, "timestamp": 1700000000000, "key": "k", "value": "two\nlines"},
            {"partition": 0, "key": "k", "value": None},
            {
                "partition": 1,
                "value_base64": "/wA=",
                "headers": [{"name": "h", "value": "1"}, {"name": "n", "value": None}],
            },
        ]
        lines = "".join(json.dumps(record) + "\n" for record in records).encode()
        send = ["produce", "t", "--format", "json", "--keep-partitions", "--transactional-id", "pay"]
        self.cli(self.server, *send, data=lines)
        self.assertEqual(self.cli(self.server, *send, data=lines + b"malformed\n", status=1).summary()["records"], 0)
        producer = self.begin(b"interrupted\n")
        producer.send_signal(signal.SIGINT)
        self.assertEqual(producer.wait(harness.WAIT_S), 130)
        producer.communicate()

        def content(topic):
            rows = [json.loads(line) for line in self.read("--format", "json", topic=topic)]
            return [{**row, "topic": 0, "offset": 0} for row in sorted(rows, key=lambda row: row["partition"])]

        self.cli(self.server, "topic", "create", "u")
        self.error(self.cli(self.server, *COPY, status=1), "UNKNOWN_PARTITION")
        self.cli(self.server, "topic", "alter", "u", "--partitions", 2)
        self.assertEqual([self.ask(*COPY)["records"] for _ in range(2)], [3, 0])

        self.cli(self.server, "topic", "alter", "u", "--config", "max.message.bytes=1k")
        self.cli(self.server, "produce", "t", "--partition", 0, data=b"small\n" + b"x" * 2000)
        self.error(self.cli(self.server, *COPY, status=1), "MESSAGE_TOO_LARGE")
        self.cli(self.server, *COPY, "--compression", "lz4")
        self.assertEqual(content("u"), content("t"))

    def test_wrong_usage(self):
        for args, text in (
            ("copy t --group g", "--to-topic is missing"),
            ("copy t --to-topic t --group g", "must differ"),
            ("produce t --transaction-timeout 1s", "needs --transactional-id"),
            ("produce t --transactional-id a --acks leader", "needs --acks quorum"),
            ("acl add --principal a --allow read --transactional-id a", "applies to --transactional-id"),
        ):
            self.assertIn(text, self.cli(None, *args.split(), status=2).err)


if __name__ == "__main__":
    harness.main()
