#!/usr/bin/env tests/python
"""The command line at awkward moments: closed streams, readers that leave, interrupts, terminals; its examples
and its manual."""

import fcntl
import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import struct
import subprocess
import termios

import harness
import registry_case
from fake_server import FakeServer

NOBODY = "127.0.0.1:1"


def commands(case):
    """Every command by its help."""
    names = re.findall(r"^  ([a-z][a-z-]*(?: [a-z-]+)?) {2,}", case.cli(None, "--help").out, re.M)
    return {name: case.cli(None, *name.split(), "--help").out for name in names}


class Edge(harness.TestCase):
    def shell(self, script, server="", status=0):
        """Run a line of bash with `streamit` on the path; returns standard output and error."""
        env = {**os.environ, "PATH": f"{os.path.dirname(harness.CLI)}:{os.environ['PATH']}", "STREAMIT_SERVER": server}
        env["STREAMIT_PROFILES_FILE"] = self.path("profiles.json")
        done = subprocess.run(
            ["bash", "-c", script],
            cwd=self.folder,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=harness.WAIT_S,
            check=False,
        )
        self.assertEqual(done.returncode, status, f"{script}\n{done.stdout}{done.stderr}")
        return done.stdout, done.stderr

    def start(self, server, *args, **kwargs):
        kwargs = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **kwargs}
        return harness.spawn([harness.CLI, "--server", server, *args], **kwargs)

    def end(self, process, how=None):
        """Wait for its end; returns status, output, errors."""
        if how is not None:
            process.send_signal(how)
        out, err = process.communicate(timeout=harness.WAIT_S)
        harness._running.pop(process.pid, None)
        return process.returncode, out, err

    def on_terminal(self, *args, columns=80, rows=24, enough=lambda seen: False):
        """Run on a terminal until `enough` or the end; returns what it wrote."""
        leader, follower = harness.terminal()
        fcntl.ioctl(leader, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        process = harness.spawn([harness.CLI, *args], stdin=subprocess.DEVNULL, stdout=follower, stderr=follower)
        os.close(follower)
        seen = b""
        while not enough(seen):
            self.assertTrue(select.select([leader], [], [], harness.WAIT_S)[0], seen)
            try:
                got = os.read(leader, 65536)
            except OSError:  # how a terminal says that nobody has it open any more
                break
            seen += got
        process.send_signal(signal.SIGINT)
        process.wait(harness.WAIT_S)
        harness._running.pop(process.pid, None)
        os.close(leader)
        return seen


class Streams(Edge):
    def test_closed_streams_are_errors_and_never_files_of_somebody_else(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        self.assertIn(
            "error: IO: standard input: Bad file descriptor",
            self.shell("streamit produce --topic t <&-", node.server, 1)[1],
        )
        self.assertIn("error: IO: standard output", self.shell("streamit topic list >&-", node.server, 1)[1])
        self.cli(node, "produce", "--topic", "t", data=b"a\n")
        read = "consume --topic t --from beginning --until-end"
        self.assertIn("error: IO: standard output: Bad file", self.shell(f"streamit {read} >&-", node.server, 1)[1])
        self.assertEqual(self.shell(f"streamit {read} 2>&- <&-", node.server)[0], "a\n")

    def test_a_daemon_without_streams_writes_its_log_into_no_file(self):
        data = self.path("data")
        args = [harness.DAEMON, "--config", harness.CONFIG]
        for setting in (
            f"node.data_dir={data}",
            "plugins.transport_grpc.port=0",
            "plugins.transport_kafka.port=0",
            "plugins.metrics_prom.port=0",
        ):
            args += ["--set", setting]
        process = harness.spawn(["bash", "-c", f"exec {shlex.join(args)} <&- >&- 2>&-"])
        marker = os.path.join(data, "metadata_local", "engine")  # written once the daemon is ready
        harness.until("the daemon is ready", lambda: os.path.exists(marker) or process.poll() is not None)
        self.assertIsNone(process.poll())
        for fd in range(3):
            self.assertEqual(os.readlink(f"/proc/{process.pid}/fd/{fd}"), "/dev/null")
        self.assertEqual(self.end(process, signal.SIGTERM)[0], 0)
        for folder, _, names in os.walk(data):
            for name in names:
                self.assertNotIn(b'"event"', harness.read(os.path.join(folder, name)), name)

    def test_a_reader_that_has_enough_is_no_error(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        self.shell("seq 1 200000 | streamit produce --topic t", node.server)
        for line in (
            "consume --topic t --from beginning --until-end | head -1",
            "--json consume --topic t --from beginning | head -1",
            "topic list | true",
            "--json watch --interval-ms 10 | head -1",
        ):
            _, err = self.shell(f"set -o pipefail; streamit {line}", node.server)
            self.assertNotIn("error", err.replace('"errors":0', ""), line)
        self.cli(node, "topic", "create", "--name", "few")
        self.cli(node, "produce", "--topic", "few", data=b"a\nb\n")
        self.assertEqual(self.shell("streamit consume --topic few --from beginning | head -1", node.server)[0], "a\n")


class Moments(Edge):
    def test_a_record_without_answer_ends_the_command_though_no_line_follows(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        producer = self.start(
            node.server, "--timeout-ms", harness.EXPIRY_MS, "produce", "--topic", "t", stdin=subprocess.PIPE
        )
        producer.stdin.write(b"one\n")
        producer.stdin.flush()
        self.wait_records(node, 1)
        node.pause()
        try:
            producer.stdin.write("zwei\n".encode())
            producer.stdin.flush()
            self.assertEqual(producer.wait(harness.WAIT_S), 1)
        finally:
            node.resume()
        _, _, err = self.end(producer)
        self.assertRegex(err, rb"error: TIMED_OUT: t-0: ")
        summary = json.loads(err.splitlines()[-1])
        # The node may have stopped between storing the first and saying so.
        self.assertIn(
            (summary["records"], summary["bytes"], summary["errors"]),
            [(1, 3, 1), (0, 0, 2)],
            "what was acknowledged, exactly",
        )

    def wait_records(self, node, count):
        harness.until(f"{count} records are stored", lambda: node.metric("streamit_produce_records_total") >= count)

    def test_an_interrupt_before_anything_was_done_ends_at_once_with_a_summary(self):
        cases = [
            [*options, *args]
            for args in (["produce", "--topic", "t", "--size", "1"], ["consume", "--topic", "t"])
            for options in ([], ["--json"])
        ]
        for case in cases:
            with socket.create_server(("127.0.0.1", 0)) as mute:
                mute.settimeout(harness.WAIT_S)
                process = self.start("127.0.0.1:%d" % mute.getsockname()[1], *case)
                self.enterContext(mute.accept()[0])
                status, out, err = self.end(process, signal.SIGINT)
                self.assertEqual(status, 130, err)
                self.assertEqual(json.loads((out if "--json" in case else err).splitlines()[-1])["records"], 0)
        for args in (["produce", "--topic", "t"], ["consume", "--topic", "t"]):
            out = self.cli(NOBODY, *args, options=["--timeout-ms", "300"], status=1)
            self.assertEqual((out.summary()["records"], out.summary()["errors"]), (0, 1))

    def test_an_interrupt_waits_for_what_is_under_way(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        producer = self.start(node.server, "--json", "produce", "--topic", "t", "--size", "1000")
        self.wait_records(node, 1)
        status, out, err = self.end(producer, signal.SIGINT)
        self.assertEqual(status, 130, err)
        summary = json.loads(out)
        self.assertEqual(summary["bytes"], 1000 * summary["records"])
        read = self.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end", "--quiet").summary()
        self.assertEqual(
            (read["records"], summary["errors"]), (summary["records"], 0), "no more and no less than was said"
        )

    def test_a_second_interrupt_ends_at_once(self):
        server = FakeServer()
        self.addCleanup(server.stop)
        server.on_row = lambda row: "drop"
        producer = self.start(
            server.address, "--timeout-ms", "1h", "produce", "--topic", "t", "--size", "1000", "--count", "1"
        )
        harness.until("the record is under way", lambda: server.requests)
        producer.send_signal(signal.SIGINT)
        harness.until(
            "the signal is delivered",
            lambda: re.search(rb"^ShdPnd:\s+0+$", harness.read(f"/proc/{producer.pid}/status"), re.M),
        )
        self.assertIsNone(producer.poll(), "it waits")
        # Two threads may handle two signals at the same moment, and both take theirs for the first.
        harness.until("it ends", lambda: producer.send_signal(signal.SIGINT) or producer.poll() is not None)
        self.assertEqual(self.end(producer), (130, b"", b""))

    def test_no_record_is_due_at_the_end_of_the_duration(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        done = self.cli(node, "produce", "--topic", "t", "--size", "10", "--rate", "2", "--duration-s", "1")
        self.assertIn(
            done.summary()["records"], [2] if harness.FULL else [1, 2]
        )  # a starved process is too late for the second


class Bytes(Edge):
    def test_any_bytes_and_keys_with_long_separators(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        lines = [
            b"k1=>v=>1",
            b"=>no key but an empty one",
            b"k2=>",
            b"=>",
            b"\0\xff\r=>\xfe\0",
            b"x" * 1000000 + b"=>",
            b"=>end",
        ]
        data = b"\n".join(lines)  # no newline behind the last
        done = self.cli(node, "produce", "--topic", "t", "--key-separator", "=>", data=data)
        self.assertEqual(done.summary()["records"], len(lines))
        rows = self.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end", options=["--json"])
        rows = rows.json_lines[:-1]
        self.assertEqual(
            [(row.get("key"), row.get("value")) for row in rows[:4]],
            [("k1", "v=>1"), ("", "no key but an empty one"), ("k2", ""), ("", "")],
        )
        self.assertEqual((rows[4]["key_base64"], rows[4]["value_base64"]), ("AP8N", "/gA="))
        out = self.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end", "--format", "%%%k\\t%v")
        expected = [b"%" + b"\t".join(line.split(b"=>", 1)) for line in lines]
        self.assertEqual(out.out_bytes, b"".join(line + b"\n" for line in expected))
        self.assertEqual(out.summary()["bytes"], done.summary()["bytes"])
        self.assertEqual(done.summary()["bytes"], sum(len(b"".join(line.split(b"=>", 1))) for line in lines))

    def test_no_record_at_all(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        for data, count in ((b"", 0), (b"\n", 1), (b"\n\n", 2)):
            self.assertEqual(
                self.cli(node, "produce", "--topic", "t", "--no-idempotence", data=data).summary()["records"], count
            )


class Terminal(Edge):
    def test_progress_of_produce_is_one_line_and_gone_at_the_end(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        seen = self.on_terminal(
            "--server",
            node.server,
            "produce",
            "--topic",
            "t",
            "--size",
            "100",
            "--rate",
            "1000",
            "--count",
            "1000",
            columns=30,
        )
        self.assertGreaterEqual(seen.count(b"\r\033[Kacknowledged "), 1)
        before, _, summary = seen.rpartition(b"\r\033[K")
        self.assertRegex(summary.decode(), r"^1000 records sent \(100\.0 kB")
        for line in before.split(b"\r\033[K"):
            self.assertLess(len(line), 30, "a line that wraps cannot be replaced")

    def test_summaries_for_people(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        seen = self.on_terminal("--server", node.server, "produce", "t", "--size", "5", "--count", "1").decode()
        self.assertEqual(seen.rpartition("\033[K")[2], "1 record sent (5 bytes)\r\n")
        seen = self.on_terminal(
            "--server", node.server, "consume", "t", "--from", "beginning", "--until-end", "--quiet"
        ).decode()
        self.assertEqual(seen.rpartition("\033[K")[2], "1 record read (5 bytes)\r\n")
        seen = self.on_terminal(
            "--server", node.server, "--json", "produce", "t", "--size", "5", "--count", "1"
        ).decode()
        self.assertEqual(json.loads(seen.rpartition("\033[K")[2])["records"], 1)

    def test_text_of_others_is_escaped(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        value = "a\033]0;x\a\u009b\u202e\tb"
        self.cli(node, "produce", "t", data=value.encode() + b"\n")
        read = ["consume", "t", "--from", "beginning", "--until-end"]
        self.assertEqual(self.cli(node, *read).out, value + "\n")
        for args in (read, [*read, "--format", "%k%v"], [*read, "--format", "json"]):
            self.assertIn(rb"\u0007\u009b\u202e", self.on_terminal("--server", node.server, *args))
        for args in ([], ["--json"]):
            self.assertIn(
                r"\u0007\u009b\u202e", self.cli(node, "dump", "--records", node.segments("t", 0)[0], *args).out
            )
        self.assertIn(r"\u001b]0;x\u0007\u009b", self.cli(node, "topic", "create", value, status=1).err)

    def test_names_are_escaped_in_messages_and_in_the_bundle(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", data=b"a\n")
        name = "g\u009b2J\u202e"
        shutil.copytree(os.path.dirname(node.segments("t", 0)[0]), self.path(name))

        texts = {"reset": self.cli(node, "group", "reset", name, "--topic", "t", "--to", "end").err}
        self.cli(node, "doctor", "--bundle", self.path("bundle.json"))
        texts["bundle"] = harness.read(self.path("bundle.json")).decode()
        texts["usage"] = self.cli(node, "group", "describe", "g", name, status=2).err
        texts["dump"] = self.cli(node, "dump", self.path(name)).out
        texts["delete"] = self.cli(node, "group", "delete", name).out
        for place, text in texts.items():
            with self.subTest(place):
                self.assertNotIn(name, text)
                self.assertIn(r"g\u009b2j\u202e", text.lower())

    def test_the_rate_is_shown_below_the_records(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", data=b"one\n")
        read = ["--server", node.server, "consume", "t", "--from", "beginning"]
        seen = self.on_terminal(
            *read, enough=lambda seen: re.search(rb"\033\[Kread 1 record, .* records/s", seen.partition(b"one")[2])
        )
        self.assertIn(b"\r\033[Kone\r\n\r\033[K", seen, "the records replace the line, which returns below them")
        seen = self.on_terminal(*read, "--until-end", "--delimiter", ",")
        self.assertNotIn(b"\033[K", seen.split(b"one,")[1], "a line of records that has not ended is not erased")

    def test_a_command_that_waits_says_so(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        seen = self.on_terminal("--server", node.server, "consume", "t", enough=lambda seen: b"\n" in seen)
        self.assertIn(b"Waiting for new records. --from beginning reads the existing ones too.\r\n", seen)

    def test_tables_fit_and_names_can_be_told_apart(self):
        node = self.node().start()
        long = "the-orders-of-the-shop-in-a-region-with-a-name-that-is-rather-long"
        names = (
            [f"{long}-{end}" for end in ("a", "b", "bb")]
            + [f"{start}-{long}" for start in ("a", "b")]
            + [f"{long}-{middle}-{long}" for middle in ("eu", "us")]
            + ["short"]
        )
        for name in names:
            self.cli(node, "topic", "create", name)
        self.cli(node, "consume", names[0], "--group", "g" * 100, "--from", "beginning", "--until-end")
        for columns in (80, 50):
            for args in (
                ["topic", "list"],
                ["topic", "describe", "short"],
                ["group", "list"],
                ["group", "describe", "g" * 100],
                ["cluster", "describe"],
            ):
                rows = self.on_terminal("--server", node.server, *args, columns=columns).decode().splitlines()
                wide = [row for row in rows if len(row) > columns and not row.startswith(("group ", "cluster "))]
                self.assertEqual(wide, [], args)
                if args == ["topic", "list"]:
                    self.assertEqual(
                        len({row.split()[0] for row in rows}), len(names) + 2, rows
                    )  # the heading and __consumer_offsets
        listed = self.cli(node, "topic", "list").out
        for name in names:
            self.assertIn(f"{name} ", listed, "nothing is cut in a pipe")

    def test_watch_keeps_to_the_terminal(self):
        node = self.node().start()
        for i in range(10):
            self.cli(node, "topic", "create", "--name", "topic-with-quite-a-long-name-%d" % i)
        for columns, rows in ((80, 24), (20, 7), (40, 3)):
            seen = self.on_terminal(
                "--server",
                node.server,
                "watch",
                "--interval-ms",
                "20",
                columns=columns,
                rows=rows,
                enough=lambda seen: seen.count(b"\033[H\033[J") > 2,
            )
            table = seen.split(b"\033[H\033[J")[1].decode().splitlines()
            self.assertLessEqual(max(map(len, table)), columns)
            self.assertLessEqual(len(table), max(rows, 3))
            self.assertTrue(table[0].startswith("TOPIC") and table[-1].startswith("10 topics"), table)

    def test_watch_lives_through_a_restart_and_a_topic_created_again(self):
        node = self.node(sets=[harness.fixed_port()]).start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "produce", "--topic", "t", "--size", "10", "--count", "1000")
        watch = self.start(
            node.server, "--json", "--timeout-ms", harness.EXPIRY_MS, "watch", "--topic", "t", "--interval-ms", "50"
        )
        try:
            self.assertEqual(json.loads(watch.stdout.readline())["total"]["records"], 1000)
            node.kill()
            self.assertRegex(watch.stderr.readline(), rb"^error: [A-Z_]+: ")
            node.start()
            while json.loads(watch.stdout.readline())["total"]["records"] != 1000:
                pass
            self.cli(node, "topic", "delete", "--name", "t")
            while b"UNKNOWN_TOPIC" not in watch.stderr.readline():
                pass
            self.cli(node, "topic", "create", "--name", "t")
            self.cli(node, "produce", "--topic", "t", "--size", "10", "--count", "7")
            while (row := json.loads(watch.stdout.readline())["total"])["records"] != 7:
                self.assertLess(row["records_per_s"], 1000, "the old topic does not count against the new one")
        finally:
            status = self.end(watch, signal.SIGINT)[0]
        self.assertEqual(status, 130)


class Manual(Edge):
    def test_no_program_accepts_an_abbreviated_option(self):
        for program, status in ("streamit", 2), ("streamitd", 1), ("streamit-conform", 2), ("streamit-mirror", 2):
            with self.subTest(program):
                if not os.path.exists(os.path.join(harness.BUILD, "bin", program)):
                    self.skipTest(f"this build has no {program}")
                for option in "--he", "--hlep":
                    _, err = self.shell(f"{program} {option}", status=status)
                    self.assertIn(f"unknown option {option}\nDid you mean --help?", err)

    def test_every_example_of_the_help_runs_as_written(self):
        node = self.node(config=harness.with_plugins(self.folder, registry_case.instances())).start()
        help_of = commands(self)
        self.assertGreater(len(help_of), 12)
        with open(self.path("orders.txt"), "w", encoding="utf-8") as file:
            file.write("berlin:18.5\nparis:21\n")
        with open(self.path("orders.csv"), "w", encoding="utf-8") as file:
            file.write("id,total\n1,18.5\n")
        os.symlink(harness.BUILD, self.path("build"))
        self.cli(node, "topic", "create", "--name", "t", "--partitions", "4")  # the topic of the examples of bench
        last = {}
        # These need other nodes, or a stopped one; `doctor` may find something wrong with this machine.
        alone = (
            "node drain",
            "node undrain",
            "node remove",
            "topic elect-leaders",
            "topic reassign",
            "cluster init",
            "cluster recover",
            "doctor",
        )
        secured = ("login", "logout", "user ", "acl ")  # the tests in tests/security run these
        # test_cli_remote.py runs these.
        tiered = ("topic upload", "topic list-remote", "topic verify-remote", "topic restore")
        # These need the topic of a removed plugin, or a queue group with failed records.
        prepared = ("topic release", "group failed", "group retry", "group discard")
        for name, text in help_of.items():
            self.assertEqual(text.count("\nExample:\n"), 1, name)
            self.assertLessEqual(max(map(len, text.splitlines())), 80, name)
            example = re.search(r"\nExample:\n((?:  streamit .*\n)+)", text)
            self.assertIsNotNone(example, text)
            for line in example.group(1).splitlines():
                # What takes long, has no end or belongs to an installed node is cut short in that alone.
                line = re.sub(r"--duration-s \d+", "--count 2000", line.strip()).replace(
                    "--count 5000000", "--count 5000"
                )
                line = line.replace("/var/lib/streamit", node.data_dir).replace(
                    "--interval-ms 2000", "--interval-ms 20 --count 1"
                )
                if name == "dev":
                    line += " --kafka-port 0 --interactive < /dev/null"
                if name in alone + tiered + prepared or name.startswith(secured):
                    continue
                if name == "group describe":  # the group of the examples
                    self.cli(
                        node, "consume", "--topic", "orders", "--group", "billing", "--from", "beginning", "--until-end"
                    )
                if name == "schema list":  # the subject of the examples
                    with open(self.path("order.avsc"), "w", encoding="utf-8") as file:
                        file.write(registry_case.record("Order", id="long"))
                    self.cli(node, "schema", "create", "orders-value", "--file", file.name)
                if name == "copy":
                    self.cli(node, "topic", "create", "archive")
                if name == "transaction describe":  # it stays open until the example of `transaction abort`
                    payer = harness.spawn(
                        [
                            harness.CLI,
                            "--server",
                            node.server,
                            "produce",
                            "archive",
                            "--transactional-id",
                            "payments-1",
                            "--transaction-timeout",
                            "1h",
                            "--size",
                            "1",
                            "--rate",
                            "1",
                        ],
                        stderr=subprocess.DEVNULL,
                    )
                    harness.until("it is open", lambda: "payments-1" in self.cli(node, "transaction", "list").out)
                if name == "transaction abort":
                    self.shell(line, node.server)
                    payer.kill()
                    payer.wait()
                elif name in ("topic delete", "group delete"):
                    last[name] = line
                else:
                    self.shell(line, node.server)
        for line in last.values():
            self.shell(line, node.server)

        again = "streamit plugin new --interface storage --if-not-exists --name "
        self.shell(again + "storage_s3")
        self.shell(again + "broker", status=1)

    def test_the_manual_pages_are_the_help(self):
        for program, section in ((harness.CLI, 1), (harness.DAEMON, 8)):
            page = os.path.join(harness.BUILD, "cli", f"{os.path.basename(program)}.{section}")
            texts = (
                commands(self)
                if section == 1
                else {"": subprocess.run([program, "--help"], capture_output=True, text=True, check=True).stdout}
            )
            written = harness.read(page).decode().replace("\\-", "-").replace("\\e", "\\").replace("\\&", "")
            for text in texts.values():
                self.assertIn(text.partition("\nOptions of every command:")[0].strip(), written)
            if shutil.which("groff"):
                done = subprocess.run(
                    ["groff", "-man", "-Tutf8", "-ww", page], capture_output=True, text=True, check=False
                )
                self.assertEqual((done.returncode, done.stderr), (0, ""))


if __name__ == "__main__":
    harness.main()
