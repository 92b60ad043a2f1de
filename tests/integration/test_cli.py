#!/usr/bin/env tests/python
"""The contract of the command line: exit statuses, error texts, JSON, summaries, help."""

import json
import re
import select
import signal
import socket
import subprocess
import time
import os

import harness
from fake_server import FakeCluster
from grpc_client import pb

SUMMARY = {"records", "bytes", "seconds", "records_per_s", "mb_per_s", "errors", "latency_ms"}
COMMANDS = ["topic create", "topic describe", "topic list", "topic delete", "produce", "consume"]


class WithoutServer(harness.TestCase):
    def test_help_lists_the_commands_and_each_has_an_example(self):
        listing = self.cli(None, "--help").out
        for command in COMMANDS:
            self.assertIn(command, listing)
            text = self.cli(None, *command.split(), "--help").out
            self.assertRegex(text.lower(), r"example")
            self.assertIn(f"streamit {command}", text)

    def test_help_promises_no_more_than_works(self):
        for word in re.findall(r"^  ([a-z-]+(?: [a-z]+)?) {2,}", self.cli(None, "--help").out, re.M):
            out = self.cli(None, *word.split(), "--help", status=None)
            self.assertEqual(out.status, 0, f"'{word}' stands in the help: {out!r}")

    def test_wrong_usage_is_2_and_says_what(self):
        cases = [
            ([], "streamit"),
            (["no-such-command"], "no-such-command"),
            (["topic", "create"], "name"),
            (["topic", "create", "--name"], "name"),
            (["topic", "create", "--name", "t", "--colour", "red"], "colour"),
            (["topic", "create", "--colour", "red"], "unknown option --colour"),
            (["group", "describe", "g", "--colour", "red"], "unknown option --colour"),
            (["topic", "create", "--name", "t", "--partitions", "many"], "partitions"),
            (["topic", "create", "--name", "t", "--config", "novalue"], "config"),
            (["produce"], "topic"),
            (["produce", "--topic", "t", "--compression", "rar"], "compression"),
            (["produce", "--topic", "t", "--acks", "all-of-them"], "acks"),
            (["consume", "--topic", "t", "--from", "yesterday"], "from"),
            (["consume", "--topic", "t", "--count", "-1"], "count"),
            (["cluster", "3"], "3"),
            (["node", "drain"], "id of a node"),
            (["node", "drain", "two"], "NODE: expected a whole number"),
            (["node", "undrain", "2", "3"], "3"),
            (["topic", "elect-leaders", "--allow-data-loss"], "--topic"),
            (["produce", "--topci", "t", "--acks", "leader"], "unknown option --topci\nDid you mean --topic?"),
            (["topic", "list", "--verbose", "--json"], "unknown option --verbose\n"),
            (["consume", "t", "--from-beginning"], "unknown option --from-beginning\nDid you mean --from beginning?"),
            (["--bootstrap-server", "a:1", "topic", "list"], "Did you mean --server HOST:PORT?"),
            (["consume", "--par", "1"], "Did you mean --partition or --parallel?"),
            (["produce", "t", "--key-sep", ":"], "unknown option --key-sep\nDid you mean --key-separator?"),
            (["produce", "t", "--key-sep=:"], "unknown option --key-sep\n"),
            (["produce", "t", "--key-sep"], "unknown option --key-sep\n"),
            (["topic", "alter", "t", "--partition", "9"], "Did you mean --partitions?"),
            (["topic", "elect-leaders", "t", "--allow-data"], "Did you mean --allow-data-loss?"),
            (["consume", "--quiet=1", "t"], "--quiet takes no value"),
            (["consume", "--topic", "--from", "end"], "--topic needs a value, found the option --from"),
            (["consume", "-x", "t"], "unknown option -x"),
            (["consume", "t", "--last", "1", "--from", "end"], "--from or --last"),
            (["consume", "t", "--delimiter", r"\q"], "--delimiter: expected"),
            (["consume", "t", "--format", "%v %q"], "unknown %q"),
            (["consume", "t", "--from", "-1y"], "2026-12-18T10:00:00Z"),
            (["consum", "t"], "Did you mean `streamit consume`?"),
            (["produce", "t", "--linger-ms", "1M"], "500ms, 30s"),
            (["group", "delete", "--group", "g", "t"], 'unexpected argument "t"'),
            (["topic", "delete-records", "t"], "--before"),
            (["topic", "reassign"], "--balance"),
            (["topic", "reassign", "--balance", "--cancel"], "one of"),
            (["topic", "reassign", "--replication", "3"], "--topic"),
            (["topic", "reassign", "--topic", "t", "--replicas", "1,,3"], "replicas"),
            (["topic", "reassign", "--topic", "t", "--replication", "3", "--partition", "1"], "--replicas"),
        ]
        for args, word in cases:
            with self.subTest(args=args):
                out = self.cli("127.0.0.1:1", *args, status=2)
                self.assertIn(word, out.err)
                self.assertEqual(out.out, "")

    @staticmethod
    def catches(process, number):
        """Has the program got as far as that it handles this signal?"""
        with open(f"/proc/{process.pid}/status", encoding="ascii") as file:
            caught = next(int(line.split()[1], 16) for line in file if line.startswith("SigCgt:"))
        return caught >> (number - 1) & 1

    def test_an_interrupt_ends_a_search_through_a_large_file_and_a_wait(self):
        os.mkdir(self.path("t-0"))
        with open(self.path("t-0", "00000000000000000000.log"), "wb") as file:
            file.truncate(1 << 42)
        mute = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(mute.close)
        for args in (
            ["dump", "--verify", self.path("t-0")],
            ["--server", "127.0.0.1:%d" % mute.getsockname()[1], "topic", "list"],
        ):
            process = harness.spawn([harness.CLI, *args], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
            with process.stderr:
                harness.until("it handles the signal", lambda process=process: self.catches(process, signal.SIGINT))
                process.send_signal(signal.SIGINT)
                self.assertEqual(process.wait(harness.WAIT_S), 130, args)
                self.assertNotIn(b"unfinished", process.stderr.read(), args)

    def test_what_cannot_be_written_is_a_failure(self):
        open(self.path("00000000000000000000.log"), "wb").close()
        with open("/dev/full", "wb") as full:
            result = subprocess.run(
                [harness.CLI, "dump", self.path("00000000000000000000.log")],
                stdout=full,
                stderr=subprocess.PIPE,
                check=False,
                timeout=harness.WAIT_S,
            )
        self.assertEqual(result.returncode, 1, result)
        self.assertIn(b"error: IO: standard output", result.stderr)

    def test_a_trace_id_that_no_header_can_bear_is_usage(self):
        for bad in ("a\nb", "\u00fc"):
            result = self.cli("localhost:1", "--trace-id", bad, "topic", "list", status=2)
            self.assertIn("--trace-id", result.err)

    def test_a_pipe_is_no_plugin(self):
        os.mkfifo(self.path("pipe.so"), 0o600)
        result = self.cli(None, "plugin", "check", self.path("pipe.so"), status=1)
        self.assertIn("PLUGIN_REFUSED", result.err)

    def test_no_server(self):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            address = "127.0.0.1:%d" % probe.getsockname()[1]
            for command in (
                ["topic", "list"],
                ["produce", "--topic", "t"],
                ["consume", "--topic", "t"],
                ["consume", "--topic", "t", "--group", "g"],
                ["group", "describe", "--name", "g"],
                ["cluster", "describe"],
                ["bench", "produce", "--topic", "t", "--size", "10", "--count", "1"],
            ):
                out = self.cli(address, *command, options=["--timeout-ms", "1h"], status=1)
                self.assertIn(f"error: UNAVAILABLE: {address}: connection refused", out.err)
                self.assertNotIn("STREAMIT_SERVER", out.err, "that hint is for the default server")
            probe.listen()
            err = self.cli(
                address, "topic", "list", options=["--timeout-ms", str(harness.EXPIRY_MS)], status=1
            ).err.splitlines()
            self.assertEqual(
                err[0],
                f"warning: {address}: connected, but the server does not respond; trying for {harness.EXPIRY_MS / 1000} s in all",
            )
            self.assertTrue(err[1].startswith("error: UNAVAILABLE: "), err)

    def test_a_silent_server_does_not_blame_the_next_one(self):
        node = self.node().start()
        with socket.create_server(("127.0.0.1", 0)) as silent:
            err = self.cli(f"127.0.0.1:{silent.getsockname()[1]},{node.server}", "topic", "list").err

        self.assertIn(f"{node.server}: not tried yet", err)

    def test_missing_file_is_named(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        out = self.cli(node, "produce", "--topic", "t", "--file", self.path("absent.txt"), status=None)
        self.assertIn(out.status, (1, 2))
        self.assertIn("absent.txt", out.err)


class WithServer(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()

    def test_topics_from_creation_to_deletion(self):
        self.cli(self.host, "topic", "create", "--name", "b", "--partitions", "3")
        self.cli(self.host, "topic", "create", "--name", "a", "--replication", "1")
        self.assertEqual(re.findall(r"^([ab])\b", self.cli(self.host, "topic", "list").out, re.M), ["a", "b"])
        listing = self.cli(self.host, "topic", "list", options=["--json"]).json
        text = json.dumps(listing)
        self.assertIn('"a"', text)
        self.assertIn('"b"', text)
        described = self.cli(self.host, "topic", "describe", "--name", "b", options=["--json"]).json
        self.assertIn("partitions", json.dumps(described))
        self.assertEqual(len(find(described, "partitions")), 3)
        self.assertEqual(find(described, "partitions")[2]["partition"], 2)
        self.cli(self.host, "topic", "describe", "--name", "b")
        self.error(self.cli(self.host, "topic", "create", "--name", "a", status=1), "ALREADY_EXISTS")
        self.cli(self.host, "topic", "delete", "--name", "a")
        self.assertIn(
            "a", self.error(self.cli(self.host, "topic", "describe", "--name", "a", status=1), "UNKNOWN_TOPIC")
        )
        self.error(self.cli(self.host, "topic", "delete", "--name", "a", status=1), "UNKNOWN_TOPIC")
        self.host.kill()
        self.host.start()
        self.assertEqual(re.findall(r"^([ab])\b", self.cli(self.host, "topic", "list").out, re.M), ["b"])

    def test_a_topic_created_again_is_empty(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        self.cli(self.host, "produce", "--topic", "t", data=b"old\n")
        first = self.cli(self.host, "topic", "describe", "--name", "t", options=["--json"]).json
        self.cli(self.host, "topic", "delete", "--name", "t")
        self.cli(self.host, "topic", "create", "--name", "t")
        second = self.cli(self.host, "topic", "describe", "--name", "t", options=["--json"]).json
        self.assertNotEqual(find(first, "topic_id"), find(second, "topic_id"), "another topic, another UUID")
        self.assertEqual(self.cli(self.host, "consume", "--topic", "t", "--from", "beginning", "--until-end").out, "")
        self.cli(self.host, "produce", "--topic", "t", data=b"new\n")
        self.host.kill()
        self.host.start()
        self.assertEqual(
            self.cli(self.host, "consume", "--topic", "t", "--from", "beginning", "--until-end").out, "new\n"
        )

    def test_names_are_checked(self):
        for name in ("", "a b", "ä", "x" * 250, ".", "..", "a/b"):
            with self.subTest(name=name):
                out = self.cli(self.host, "topic", "create", "--name", name, status=None)
                self.assertIn(out.status, (1, 2))
                if out.status == 1:
                    self.error(out, "INVALID_ARGUMENT")
        self.cli(self.host, "topic", "create", "--name", "x" * 249)

    def test_unknown_topic_and_partition(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        self.error(self.cli(self.host, "produce", "--topic", "nope", data=b"x\n", status=1), "UNKNOWN_TOPIC")
        self.error(self.cli(self.host, "consume", "--topic", "nope", "--until-end", status=1), "UNKNOWN_TOPIC")
        self.error(
            self.cli(self.host, "produce", "--topic", "t", "--partition", "7", data=b"x\n", status=1),
            "UNKNOWN_PARTITION",
        )

    def test_a_record_that_is_too_large_ends_with_its_code(self):
        self.cli(self.host, "topic", "create", "--name", "t", "--config", "max.message.bytes=10000")
        out = self.cli(self.host, "produce", "--topic", "t", data=b"small\n" + b"x" * 20000 + b"\n", status=1)
        self.error(out, "MESSAGE_TOO_LARGE")

    def test_summaries(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        for options in ([], ["--json"]):
            done = self.cli(self.host, "produce", "--topic", "t", "--size", "100", "--count", "5000", options=options)
            summary = done.json_lines[-1] if options else done.summary()
            self.assertLessEqual(SUMMARY, set(summary))
            self.assertEqual((summary["records"], summary["bytes"], summary["errors"]), (5000, 500000, 0))
            self.assertEqual(set(summary["latency_ms"]), {"p50", "p95", "p99", "p999", "max"})
            self.assertAlmostEqual(
                summary["records_per_s"], 5000 / summary["seconds"], delta=0.05 * summary["records_per_s"] + 1
            )
        done = self.cli(self.host, "consume", "--topic", "t", "--from", "beginning", "--until-end", "--quiet")
        self.assertEqual(done.out, "")
        self.assertEqual(done.summary()["records"], 10000)
        self.assertEqual(done.summary()["bytes"], 1000000)

    def test_rate_and_duration(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        summary = self.cli(
            self.host, "produce", "--topic", "t", "--size", "10", "--rate", "500", "--duration-s", "1"
        ).summary()
        self.assertLessEqual(summary["records"], 500)
        self.assertGreater(summary["records"], 350 if harness.FULL else 0)

    def test_count_from_and_formats(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        self.cli(
            self.host,
            "produce",
            "--topic",
            "t",
            "--key-separator",
            ":",
            data=b"".join(b"k%d:v%d\n" % (i, i) for i in range(10)),
        )
        read = lambda *a, **k: self.cli(self.host, "consume", "--topic", "t", *a, **k).out
        self.assertEqual(read("--from", "beginning", "--count", "2"), "v0\nv1\n")
        self.assertEqual(read("--from", "8", "--until-end"), "v8\nv9\n")
        self.assertEqual(read("--from", "8", "--count", "1", "--format", "%t %p %o %k %v"), "t 0 8 k8 v8\n")
        row = json.loads(read("--from", "3", "--count", "1", "--format", "json"))
        self.assertEqual(
            (row["topic"], row["partition"], row["offset"], row["key"], row["value"]), ("t", 0, 3, "k3", "v3")
        )
        self.assertEqual(read("--from", "@0", "--count", "1"), "v0\n")
        seconds = self.cli(self.host, "consume", "--topic", "t", "--from", f"@{int(time.time())}", "--count", "1")
        self.assertIn("milliseconds, not seconds", seconds.err)
        self.error(
            self.cli(self.host, "consume", "--topic", "t", "--from", "99", "--until-end", status=1),
            "OFFSET_OUT_OF_RANGE",
        )

    def test_the_topic_is_an_option_with_two_names_or_the_first_argument(self):
        self.cli(self.host, "topic", "create", "a", "--partitions", "2")
        self.cli(self.host, "topic", "create", "--topic", "b")
        self.cli(self.host, "produce", "a", "--partition", "1", data=b"x\n")
        for args in (["a"], ["--topic", "a"], ["--name=a"], ["--partition", "1", "a"]):
            self.assertEqual(
                self.cli(self.host, "consume", "--from", "beginning", "--until-end", *args).out, "x\n", args
            )
        self.cli(self.host, "topic", "alter", "--topic", "a", "--config", "retention.ms=2h")
        self.assertIn("7200000 (2h)", self.cli(self.host, "topic", "describe", "a").out)
        self.assertIn('unexpected argument "c"', self.cli(self.host, "topic", "describe", "a", "c", status=2).err)
        self.cli(self.host, "topic", "delete", "b")

    def test_the_last_records_and_delimiters(self):
        self.cli(self.host, "topic", "create", "t", "--partitions", "2")
        for partition in (0, 1):
            self.cli(
                self.host,
                "produce",
                "t",
                "--partition",
                partition,
                data=b"".join(b"%d%d\n" % (partition, i) for i in range(5)),
            )
        read = lambda *a: self.cli(self.host, "consume", "t", "--until-end", *a).out
        self.assertEqual(sorted(read("--last", "2").split()), ["03", "04", "13", "14"])
        self.assertEqual(len(read("--last", "99").split()), 10)
        self.assertEqual(read("--last", "0"), "")
        self.assertEqual(read("--last", "2", "--partition", "0", "--delimiter", ""), "0304")
        self.assertEqual(read("--last", "2", "--partition", "0", "--delimiter", r"\0\x7C"), "03\0|04\0|")
        self.assertEqual(read("--last", "1", "--partition", "1", "--format", r"%p\t%o%%", "--delimiter", ";"), "1\t4%;")
        self.assertEqual(len(read("--from", "-1h").split()), 10)
        self.assertEqual(read("--from", "2100-01-01T00:00:00+01:00"), "")

    def test_delete_records(self):
        self.cli(self.host, "topic", "create", "t", "--partitions", "2")
        begin = int(time.time() * 1000)
        for i in range(4):
            self.cli(self.host, "produce", "t", "--partition", "0", data=b"%d\n" % i)
        read = lambda: self.cli(self.host, "consume", "t", "--from", "beginning", "--until-end").out
        out = self.cli(
            self.host, "topic", "delete-records", "t", "--partition", "0", "--before", "2", options=["--json"]
        ).json
        self.assertEqual(out, {"topic": "t", "partitions": [{"partition": 0, "log_start": 2}]})
        self.assertEqual(read(), "2\n3\n")
        self.error(
            self.cli(self.host, "topic", "delete-records", "t", "--partition", "0", "--before", "5", status=1),
            "OFFSET_OUT_OF_RANGE",
        )
        refused = self.cli(self.host, "topic", "delete-records", "t", "--before", "3", status=1)
        self.error(refused, "OFFSET_OUT_OF_RANGE")
        self.assertEqual(read(), "2\n3\n", "partition 1 is too short, so partition 0 keeps its records")
        self.cli(self.host, "topic", "delete-records", "--topic", "t", "--before", f"@{begin}")
        self.cli(self.host, "topic", "delete-records", "--topic", "t", "--before", "beginning")
        self.assertEqual(read(), "2\n3\n", "nothing is older than the first record")
        self.host.kill()
        self.host.start()
        self.assertEqual(read(), "2\n3\n")
        self.assertIn(
            "t-0 begins at offset 4", self.cli(self.host, "topic", "delete-records", "t", "--before", "end").out
        )
        self.assertEqual(read(), "")
        self.cli(self.host, "produce", "t", "--partition", "0", data=b"new\n")
        self.assertEqual(read(), "new\n")

    def test_consume_waits_for_new_records_and_an_interrupt_is_130(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        reader = harness.spawn(
            [harness.CLI, "--server", self.host.server, "consume", "--topic", "t", "--from", "beginning"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            stdin=subprocess.DEVNULL,
        )
        self.cli(self.host, "produce", "--topic", "t", data=b"live\n")
        self.assertEqual(reader.stdout.readline(), b"live\n")
        reader.send_signal(signal.SIGINT)
        _, err = reader.communicate(timeout=harness.WAIT_S)
        self.assertEqual(reader.returncode, 130, err)

    def test_server_from_the_environment_and_a_list_of_servers(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        env = dict(os.environ, STREAMIT_SERVER=self.host.server)
        self.assertIn("t", self.cli(None, "topic", "list", env=env).out)
        self.assertIn("t", self.cli(f"127.0.0.1:1,{self.host.server}", "topic", "list").out)

    def test_watch_tells_rates_and_the_busiest_first(self):
        self.cli(self.host, "topic", "create", "--name", "a-idle", "--partitions", "2")
        self.cli(self.host, "topic", "create", "--name", "busy")
        producer = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.host.server,
                "produce",
                "--topic",
                "busy",
                "--size",
                "100",
                "--rate",
                "2000",
                "--duration-s",
                "600",
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:

            def flowing():
                ticks = self.cli(
                    self.host, "watch", "--interval-ms", "300", "--count", "2", options=["--json"]
                ).json_lines
                return all(tick["total"]["records_per_s"] > 0 for tick in ticks) and ticks

            ticks = harness.until("the records flow", flowing)
            self.assertEqual(len(ticks), 2)
            self.assertEqual([row["name"] for row in ticks[1]["topics"]], ["busy", "a-idle"])
            busy, idle = ticks[1]["topics"]
            self.assertGreater(busy["records_per_s"], 0)
            self.assertEqual(
                (idle["records_per_s"], idle["bytes_per_s"], idle["partitions"], idle["offline"]), (0, 0, 2, 0)
            )
            self.assertEqual(ticks[1]["total"]["partitions"], 3)
            text = self.cli(self.host, "watch", "--topic", "a-idle", "--interval-ms", "10", "--count", "1").out
            self.assertRegex(text, r"(?m)^TOPIC +PARTITIONS")
            self.assertNotIn("busy", text)
            self.assertNotIn("\033", text, "no terminal, no control characters")
        finally:
            producer.kill()
            producer.wait(harness.WAIT_S)
        self.error(self.cli(self.host, "watch", "--topic", "nope", "--count", "1", status=1), "UNKNOWN_TOPIC")

    def test_watch_on_a_terminal_replaces_its_table_and_ends_at_an_interrupt(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        leader, follower = harness.terminal()
        watch = harness.spawn(
            [harness.CLI, "--server", self.host.server, "watch", "--interval-ms", "50"],
            stdin=subprocess.DEVNULL,
            stdout=follower,
            stderr=subprocess.DEVNULL,
        )
        os.close(follower)
        seen = b""
        while seen.count(b"\033[H\033[J") < 3:
            self.assertTrue(select.select([leader], [], [], harness.WAIT_S)[0], seen)
            seen += os.read(leader, 4096)
        watch.send_signal(signal.SIGINT)
        self.assertEqual(watch.wait(harness.WAIT_S), 130)
        os.close(leader)
        self.assertIn(b"1 topic ", seen)

    def test_find_leader(self):
        self.cli(self.host, "topic", "create", "--name", "t")
        out = self.cli(self.host, "topic", "find-leader", "--topic", "t", "--partition", "0", status=None)
        if out.status == 2:
            self.skipTest("find-leader is not offered yet")
        self.assertIn(self.host.server.rpartition(":")[2], out.out)
        self.error(
            self.cli(self.host, "topic", "find-leader", "--topic", "t", "--partition", "9", status=1),
            "UNKNOWN_PARTITION",
        )


class PluginCheck(harness.TestCase):
    def test_plugin_check_says_what_the_kernel_would(self):
        folder = os.path.join(harness.BUILD, "lib", "streamit")
        for name in sorted(os.listdir(folder)):
            if name.endswith(".so"):
                self.assertIn(
                    name[:-3].replace("http2", "grpc"),
                    self.cli(None, "plugin", "check", os.path.join(folder, name)).out,
                )
        with open(self.path("no.so"), "wb") as file:
            file.write(b"no shared object")
        out = self.cli(None, "plugin", "check", self.path("no.so"), status=1)
        self.assertIn("no.so", out.err)


def find(document, key):
    """The value of the first such key anywhere in a JSON document."""
    if isinstance(document, dict):
        if key in document:
            return document[key]
        document = list(document.values())
    if isinstance(document, list):
        for item in document:
            got = find(item, key)
            if got is not None:
                return got
    return None


class Cluster(harness.TestCase):
    """Against nodes that only say what they were asked."""

    def setUp(self):
        super().setUp()
        self.fake = FakeCluster(partitions=3)
        self.addCleanup(self.fake.stop)
        self.server = self.fake.nodes[2].address

    def test_records_written_during_a_deletion_stay(self):
        """Also if nothing is as young as the time that is given."""
        changes = []

        def search(_):
            self.cli(self.server, "produce", "t", "--partition", "0", data=b"new\n")
            return -1

        self.cli(self.server, "produce", "t", "--partition", "0", data=b"1\n2\n3\n")
        for node in self.fake.nodes.values():
            node.on_time, node.changes = search, changes
        self.cli(self.server, "topic", "delete-records", "t", "--partition", "0", "--before", "-1h")
        self.cli(self.server, "topic", "delete-records", "t", "--partition", "0", "--before", "end")
        self.assertEqual([request.partitions[0].before_offset for request in changes], [3, 4])

    def test_cluster(self):
        document = self.cli(self.server, "cluster", "describe", options=["--json"]).json
        self.assertEqual((document["cluster_id"], document["controller"]), ("c1", 1))
        self.assertEqual([node["state"] for node in document["nodes"]], ["up", "fenced", "draining"])
        node = {key: document["nodes"][1][key] for key in ("id", "address", "rack", "version")}
        self.assertEqual(node, {"id": 2, "address": self.server, "rack": "r2", "version": "0.1.0"})
        self.assertEqual(
            document["partitions"],
            {"total": 3, "offline": 0, "under_replicated": 1, "below_min_insync": 0, "moving": 1},
        )
        text = self.cli(self.server, "cluster", "describe").out
        self.assertRegex(text, rf"(?m)^ +2 +down +{self.server} ")
        self.assertIn("3 partitions: 0 offline, 1 under-replicated", text)
        self.assertEqual(
            (document["feature_level"], [node["feature_level"] for node in document["nodes"]]), (6, [7, 7, 7])
        )
        self.assertIn("controller 1, feature level 6\n", text)
        self.assertIn("Every node supports feature level 7: `streamit cluster finalize-upgrade` enables", text)

    def test_changes(self):
        """What each command asks for."""
        ask = pb.ChangeClusterRequest
        cases = [
            (["node", "drain", "2"], ask(operation=pb.CLUSTER_DRAIN, node_id=2)),
            (["node", "undrain", "2"], ask(operation=pb.CLUSTER_UNDRAIN, node_id=2)),
            (["node", "remove", "3", "--dry-run"], ask(operation=pb.CLUSTER_REMOVE, node_id=3, validate_only=True)),
            (["topic", "elect-leaders"], ask(operation=pb.CLUSTER_ELECT)),
            (
                ["topic", "elect-leaders", "--topic", "t", "--allow-data-loss"],
                ask(operation=pb.CLUSTER_ELECT, topic="t", accept_loss=True),
            ),
            (
                ["topic", "reassign", "--topic", "t", "--replication", "3"],
                ask(operation=pb.CLUSTER_MOVE, topic="t", replication=3),
            ),
            (
                ["topic", "reassign", "--topic", "t", "--replicas", "3,1"],
                ask(operation=pb.CLUSTER_MOVE, topic="t", replicas=[3, 1]),
            ),
            (
                ["topic", "reassign", "--topic", "t", "--replicas", "3", "--partition", "0"],
                ask(operation=pb.CLUSTER_MOVE, topic="t", replicas=[3], partition=0),
            ),
            (["topic", "reassign", "--balance", "--dry-run"], ask(operation=pb.CLUSTER_MOVE, validate_only=True)),
            (["topic", "reassign", "--cancel", "--topic", "t"], ask(operation=pb.CLUSTER_CANCEL, topic="t")),
        ]
        for args, expected in cases:
            with self.subTest(args=args):
                out = (
                    "^node 2 may lead partitions again\n$"
                    if args[1] == "undrain"
                    else "^partitions that (would )?[a-z ]+: 7\n$"
                )
                self.assertRegex(self.cli(self.server, *args).out, out)
                request = self.fake.nodes[2].changes.pop()
                request.timeout_ms = 0
                self.assertEqual(request, expected)
        self.assertEqual(
            self.cli(self.server, "cluster", "finalize-upgrade", options=["--json"]).json, {"feature_level": 7}
        )
        self.assertEqual(self.fake.nodes[2].changes.pop().operation, pb.CLUSTER_FINALIZE)
        unknown = self.cli("127.0.0.1:1", "cluster", "finalize-upgrade", options=["--timeout-ms=100"], status=1)
        self.assertIn("may still rise", unknown.err)
        out = self.cli(self.server, "node", "drain", "2", "--dry-run", options=["--json"]).json
        self.assertEqual(out, {"changed": 7, "dry_run": True})
        rows = [{"topic": "t", "partition": 1, "replicas": [1, 2, 3], "target": [1, 3], "isr": [1, 2, 3], "bytes": 0}]
        self.assertEqual(
            self.cli(self.server, "topic", "reassign", "--status", options=["--json"]).json,
            {"moving": 1, "partitions": rows},
        )
        self.assertRegex(self.cli(self.server, "topic", "reassign", "--status").out, r"(?m)^t +1 +1,3 +1,2,3 +0 +-$")

    def test_any_server_describes_all_partitions(self):
        for partition in (0, 1, 2):
            self.fake.elect(partition + 1, partition)
            self.cli(self.server, "produce", "--topic", "t", "--partition", partition, data=b"x\n" * (partition + 1))
        rows = self.cli(self.server, "topic", "describe", "--name", "t", options=["--json"]).json["partitions"]
        self.assertEqual([(row["leader"], row["high_watermark"]) for row in rows], [(1, 1), (2, 2), (3, 3)])
        self.fake.nodes[3].stop()
        rows = self.cli(self.server, "topic", "describe", "--name", "t", options=["--json"]).json["partitions"]
        self.assertEqual([(row["leader"], row["high_watermark"]) for row in rows], [(1, 1), (2, 2), (3, -1)])


if __name__ == "__main__":
    harness.main()
