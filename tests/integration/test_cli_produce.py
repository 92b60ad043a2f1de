#!/usr/bin/env tests/python
"""`streamit produce`: what goes in comes out, and what is wrong is named with its place."""

import json
import os
import signal
import subprocess

import harness
from grpc_client import Client
from record_batch import Record


class Produce(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node(sets=[harness.fixed_port()]).start()
        self.cli(self.host, "topic", "create", "--name", "t")

    def read(self, topic="t", *args):
        return self.cli(self.host, "consume", "--topic", topic, "--from", "beginning", "--until-end", *args)

    def rows(self, topic="t"):
        return self.read(topic, "--format", "json").json_lines

    def refused(self, code, *args, data=b""):
        """The sentence of the error; the summary counts it."""
        result = self.cli(self.host, "produce", "--topic", "t", *args, data=data, options=["--json"], status=1)
        self.assertGreaterEqual(result.json_lines[-1]["errors"], 1, result)
        return self.error(result, code)


class Copies(Produce):
    def test_json_is_a_lossless_copy(self):
        """Every kind of key, value and header, from four partitions into four."""
        texts = [
            None,
            b"",
            b"text",
            b"two\nlines\r\n",
            '\u20ac \U0001f600 \\ "'.encode(),
            b"\0",
            bytes(range(256)),
            b"\xff",
            b" ",
        ]
        for topic in ("from", "kept", "spread"):
            self.cli(self.host, "topic", "create", "--name", topic, "--partitions", "4")
        with Client(self.host) as client:
            for i, value in enumerate(texts):
                headers = [(b"h", value), (b"h", None), (b"", b"")]
                client.produce(
                    "from",
                    i % 4,
                    [Record(key, value, headers[: n % 4], 1700000000000 + i) for n, key in enumerate(texts)],
                )

            def content(topic):
                return [[(r.key, r.value, r.headers, r.timestamp) for r in client.read(topic, i)] for i in range(4)]

            data = self.read("from", "--format", "json").out_bytes
            for topic, options in (("kept", ["--keep-partitions"]), ("spread", [])):
                self.cli(self.host, "produce", "--topic", topic, "--format", "json", *options, data=data)
            self.assertEqual(content("kept"), content("from"))
            self.assertEqual(sorted(map(repr, sum(content("spread"), []))), sorted(map(repr, sum(content("from"), []))))

    def test_a_document_is_one_record(self):
        for data in (b"<a>\n  <b/>\n</a>", b"<a/>\n\n", b"", os.urandom(300000)):
            with open(self.path("document"), "wb") as file:
                file.write(data)
            before = len(self.rows())
            self.cli(self.host, "produce", "--topic", "t", "--whole-file", "--file", self.path("document"))
            self.cli(self.host, "produce", "--topic", "t", "--whole-file", data=data)
            out = self.read("t", "--format", "json").json_lines
            self.assertEqual(len(out), before + 2)
            self.assertEqual(
                self.cli(self.host, "consume", "--topic", "t", "--from", before, "--until-end").out_bytes,
                2 * (data + b"\n"),
            )

    def test_headers_go_to_every_record(self):
        self.cli(
            self.host,
            "produce",
            "--topic",
            "t",
            "--header",
            "a=1",
            "--header",
            "b=x=y",
            "--header",
            "c=",
            data=b"v\nw\n",
        )
        expected = [{"name": "a", "value": "1"}, {"name": "b", "value": "x=y"}, {"name": "c", "value": ""}]
        self.assertEqual([row["headers"] for row in self.rows()], [expected] * 2)
        self.cli(
            self.host,
            "produce",
            "--topic",
            "t",
            "--format",
            "json",
            "--header",
            "a=1",
            data=b'{"value":null,"headers":[{"name":"z","value":null}]}',
        )
        self.assertEqual(self.rows()[2]["headers"], [{"name": "z", "value": None}, {"name": "a", "value": "1"}])

    def test_words_that_kafka_has(self):
        self.cli(self.host, "produce", "--topic", "t", "--acks", "all", data=b"v\n")
        self.assertEqual(self.cli(self.host, "consume", "--topic", "t", "--from", "earliest", "--until-end").out, "v\n")

        # "latest" is the end, so this range is empty.
        refused = self.cli(self.host, "consume", "--topic", "t", "--from", "latest", "--until-end", status=2)
        self.assertIn("the read would stop where it starts", refused.err)

    def test_the_key_goes_to_every_record(self):
        for key, options, values in (
            ("k", [], ["aka", "b"]),
            ("", ["--whole-file"], ["aka\nb"]),
            (r"a\t", ["--null-value", "b"], ["aka", None]),
            ("k", ["--size", 0, "--count", 1], [""]),
        ):
            self.cli(self.host, "produce", "t", "--key", key, *options, data=b"aka\nb")
            stored = [(row["key"], row["value"]) for row in self.rows()[-len(values) :]]
            self.assertEqual(stored, [(key, value) for value in values])

    def test_separators(self):
        for text, separator in ((r"\t", b"\t"), (r"\x01", b"\1"), (r"\\", b"\\"), ("=>", b"=>"), (r"\0", b"\0")):
            self.cli(
                self.host,
                "produce",
                "--topic",
                "t",
                "--key-separator",
                text,
                data=b"k" + separator + b"v" + separator + b"w\r\n",
            )
            row = self.rows()[-1]
            self.assertEqual((row["key"], row["value"]), ("k", f"v{separator.decode()}w"))

    def test_a_long_line_that_compresses_well(self):
        self.cli(self.host, "topic", "create", "--name", "small", "--config", "max.message.bytes=100000")
        self.cli(self.host, "produce", "--topic", "small", "--compression", "zstd", data=b"x" * 3000000)
        result = self.cli(
            self.host, "produce", "--topic", "small", "--file", "-", data=b"v\n" + b"x" * 3000000, status=1
        )
        self.assertIn("line 2: longer than the largest message, 100000 bytes", self.error(result, "MESSAGE_TOO_LARGE"))
        result = self.cli(
            self.host,
            "produce",
            "--topic",
            "small",
            "--compression",
            "zstd",
            "--whole-file",
            data=os.urandom(300000),
            status=1,
        )
        self.error(result, "MESSAGE_TOO_LARGE")


class Limits(harness.TestCase):
    def test_a_record_that_the_topic_takes_and_the_listener_does_not(self):
        """It is known not to be stored, with idempotence and without."""
        node = self.node(sets=["plugins.transport_grpc.max_message_bytes=65536"]).start()
        self.cli(node, "topic", "create", "--name", "t")
        for options in ([], ["--no-idempotence"]):
            result = self.cli(node, "produce", "--topic", "t", *options, data=b"x" * 200000, status=1)
            self.assertIn("max_message_bytes", self.error(result, "MESSAGE_TOO_LARGE"))


class Mistakes(Produce):
    def test_the_line_is_named_and_what_stood_before_it_is_stored(self):
        cases = [
            (["--key-separator", ":"], b"k:v\nno key\nk:v\n", "line 2: the line does not contain"),
            (["--key-separator", ":"], b"k:v\n\nv\n", "line 3: the line does not contain"),
            (["--format", "json"], b'{"value":"v"}\n{"value":\n', "line 2: expected a JSON object"),
            (["--format", "json", "--keep-partitions"], b'{"value":"v","partition":0}\n{"value":"v"}\n', "line 2: "),
        ]
        unknown = self.refused(
            "UNKNOWN_PARTITION", "--format", "json", "--keep-partitions", data=b'{"value":"v","partition":1}\n'
        )
        self.assertIn("standard input: line 1: topic t has 1 partition;", unknown)
        for stored, (options, data, expected) in enumerate(cases, 1):
            self.assertIn(f"standard input: {expected}", self.refused("INVALID_ARGUMENT", *options, data=data))
            self.assertEqual(len(self.rows()), stored)

    def test_files_that_are_none(self):
        self.assertIn("none", self.refused("NOT_FOUND", "--file", self.path("none")))
        self.assertIn("is a directory", self.refused("INVALID_ARGUMENT", "--file", self.path()))

    def test_a_pipe_is_read_as_it_comes_and_an_interrupt_ends_the_wait_for_it(self):
        os.mkfifo(self.path("pipe"))
        command = [harness.CLI, "--server", self.host.server, "produce", "--topic", "t", "--file", self.path("pipe")]
        process = harness.spawn(command, stderr=subprocess.PIPE)
        with open(self.path("pipe"), "wb", buffering=0) as pipe:
            pipe.write(b"a\nb")
            harness.until("the line is stored", self.rows)
        _, err = process.communicate(timeout=harness.WAIT_S)
        self.assertEqual((process.returncode, json.loads(err)["records"]), (0, 2))
        process = harness.spawn(command, stderr=subprocess.PIPE)
        harness.until(
            "it waits for a writer",
            lambda: harness.read(f"/proc/{process.pid}/wchan") in (b"wait_for_partner", b"fifo_open"),
        )
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=harness.WAIT_S)
        self.assertEqual(process.returncode, 130)
        self.assertNotIn(b"error:", err)

    def test_an_interrupt_ends_the_wait_for_the_next_line(self):
        """Somebody types a line, and then Ctrl-C."""
        process = harness.spawn(
            [harness.CLI, "--server", self.host.server, "produce", "--topic", "t"],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        process.stdin.write(b"a\n")
        process.stdin.flush()
        harness.until("the line is stored", self.rows)
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(harness.WAIT_S), 130, "standard input is still open")
        _, err = process.communicate()
        self.assertEqual(json.loads(err)["records"], 1)

    def test_contradictions_are_usage(self):
        for options, expected in (
            (["--format", "json", "--whole-file"], "--format json"),
            (["--format", "json", "--key-separator", ":"], "--format json"),
            (["--key", "k", "--key-separator", ":"], "--key cannot"),
            (["--key", "k", "--format", "json"], "--key cannot"),
            (["--format", "xml"], "one of lines, json"),
            (["--keep-partitions"], "--keep-partitions"),
            (["--keep-partitions", "--format", "json", "--partition", "0"], "--keep-partitions"),
            (["--size", "1", "--whole-file"], "--size"),
            (["--header", "novalue"], "NAME=VALUE"),
            (["--header", "=v"], "NAME=VALUE"),
            (["--key-separator", r"\q"], r"--key-separator: expected \t"),
            (["--key-separator", ""], "--key-separator"),
        ):
            result = self.cli(self.host, "produce", "--topic", "t", *options, status=2)
            self.assertIn(expected, result.err)


class Time(Produce):
    def test_a_server_that_hangs_or_dies_is_the_reason(self):
        for harm, expected in ((self.host.pause, "does not respond"), (self.host.kill, "connection refused")):
            process = harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    self.host.server,
                    "--timeout-ms",
                    harness.EXPIRY_MS,
                    "produce",
                    "--topic",
                    "t",
                ],
                stdin=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
            process.stdin.write(f"{expected}\n".encode())
            process.stdin.flush()
            harness.until("the line is stored", lambda value=expected: value in [row["value"] for row in self.rows()])
            harm()
            _, err = process.communicate(b"w\n", timeout=harness.WAIT_S)
            self.assertEqual(process.returncode, 1)
            self.assertNotIn(b"CANCELLED", err)
            self.assertRegex(err.decode().splitlines()[0], f"TIMED_OUT|{expected}")
            if harm == self.host.pause:
                self.host.resume()


if __name__ == "__main__":
    harness.main()
