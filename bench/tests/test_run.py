#!/usr/bin/env tests/python
"""The benchmark's own test: its arithmetic, its limit programs with small numbers, and, with --round, one quick
round."""

import contextlib
import io
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import xml.dom.minidom
import zlib
from unittest import mock

BENCH = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

import capacity
import durable
import figures
import loads
import measure
import page
import peers
import report
import run
import storage
import table

MIB = 1 << 20
FACTS = [("machine", "any")]
RUN = [sys.executable, os.path.join(BENCH, "run.py"), measure.harness.BUILD]


class Arithmetic(unittest.TestCase):
    def test_numbers_have_three_digits(self):
        self.assertEqual(
            [table.number(n) for n in (0.0125, 0.125, 12.34, 123.4, 1234567)],
            ["0.013", "0.12", "12.3", "123", "1,234,567"],
        )

    def test_ratios_are_taken_round_by_round(self):
        row = table.Row("rate", "MB/s", "native.mb", (figures.peer("kafka", "mb"),))
        rounds = [{"native.mb": ours, "kafka.mb": theirs} for ours, theirs in ((2, 1), (10, 5), (3, 6))]
        self.assertEqual(
            table.lines(row, rounds, {}),
            [["rate", "3.00 MB/s", "2.00 .. 10.0", "Kafka, librdkafka", "5.00", "2.00 (0.50 .. 2.00)", ""]],
        )

    def test_the_best_peer_is_the_fastest_or_has_the_shortest_time(self):
        rounds = [{"native.x": 4, "nats.x": 2, "redis.x": 8}]
        for unit, name, ratio in (("ms", "NATS JetStream", "2.00"), ("MB/s", "Redis streams", "0.50")):
            (line,) = table.lines(
                table.Row("", unit, "native.x", (figures.best("best", ("kafka", "nats", "redis"), "x"),)), rounds, {}
            )
            self.assertEqual((line[3], line[5].split()[0]), (f"best: {name}", ratio))

    def test_what_was_not_measured_has_no_ratio(self):
        row = table.Row("", "ms", "native.p99", (figures.peer("nats", "p99"),))
        self.assertEqual(
            table.lines(row, [{"native.p99": 1}], {"nats": "none here"})[0][4:], ["skipped: none here", "", ""]
        )
        self.assertEqual(table.lines(row, [{}], {}), [["", "not measured", "", "", "", "", ""]])

    def test_a_figure_without_a_limit_has_all_columns(self):
        (line,) = table.lines(table.Row("", "ms", "native.p99"), [{"native.p99": 1, "native.steal_pct": 9}], {})
        self.assertEqual((len(line), line[-1]), (len(table.HEAD), "1"))

    def test_disturbed_rounds_are_marked(self):
        row = table.Row("", "MB/s", "native.mb", (figures.peer("kafka", "mb"),))
        seen = (
            {"native.steal_pct": 1, "native.read_mb": 500, "nats.steal_pct": 9},
            {"native.steal_pct": 9},
            {"kafka.late_pct": 9},
            {"native.cached_pct": 75},
            {"native.cached_pct": 100, "native.read_mb": 500},
            {"native.cached_pct": 100},
        )
        self.assertEqual(
            table.lines(row, [{"native.mb": 1, "kafka.mb": 1, **one} for one in seen], {})[0][6], "2, 3, 4, 5"
        )

    def test_only_appends_count_for_the_time_outside_of_writes(self):
        enter, leave, write = "raw_syscalls:sys_enter:", "raw_syscalls:sys_exit:", "syscalls:sys_enter_pwritev:"
        events = (
            "1 1.0: b:append:",
            f"2 1.5: {enter}",
            f"2 1.75: {leave}",
            f"1 2.0: {enter}",
            f"1 2.0: {write}",
            f"1 5.0: {leave}",
            f"1 5.5: {enter}",
            f"1 7.0: {leave}",
            "1 7.5: b:append__return:",
            f"1 8.0: {enter}",
            f"1 9.0: {leave}",
        )
        self.assertEqual(figures.outside_of_writes("\n".join(events)), (1.5, 8))

    def test_a_repeated_group_replaces_only_itself_in_the_documents(self):
        def result(**values):
            return {"facts": {**dict(measure.machine(".")), "seconds": "1"}, "rounds": [values], "skipped": {}}

        with tempfile.TemporaryDirectory() as folder:
            path = os.path.join(folder, "results.json")
            run.merge(path, {"produce": result(**{"native.mb": 111}), "fetch": result(**{"native.mb": 222})})
            results = run.merge(path, {"produce": result(**{"native.mb": 333})})
        for text in (run.section(results), page.text(results), page.chart(results)):
            self.assertEqual([bool(re.search(rf"[ >]{n}[ <]", text)) for n in (111, 222, 333)], [False, True, True])
        xml.dom.minidom.parseString(page.chart(results))

    def test_the_chart_of_partitions_marks_a_kafka_that_compiles(self):
        chart = page.applications_chart(
            {
                "3x100": {
                    "streamit": [{"p50": 111, "cores": 333, "compiler_cores": 0}],
                    "kafka": [{"p50": 222, "cores": 444, "compiler_cores": 0.5}],
                }
            }
        )
        xml.dom.minidom.parseString(chart)
        self.assertEqual(re.findall(r">(\d+\*?)<", chart), ["111", "222*", "333", "444*"])

    def test_the_page_marks_a_figure_without_an_undisturbed_round(self):
        rounds = [
            {"native.mb": 111, "native.steal_pct": steal, "kafka.mb": 222, "kafka.compiler_cores": 1}
            for steal in (0, 50)
        ]
        results = {"produce": {"facts": dict(measure.machine(".")), "rounds": rounds}}
        self.assertIn(r"| 111 |  |  |  | 222\* |", page.text(results))
        self.assertEqual(re.findall(r">(\d+\*?)<", page.chart(results)), ["111", "222*"])

    def test_kafkas_tools_are_shown_without_their_disturbed_rounds(self):
        def text(*rounds):
            return page.text({"tools-end-to-end": {"facts": dict(measure.machine(".")), "rounds": rounds}})

        quiet = {"wire.mean": 111, "wire_slow.mean": 555, "kafka.mean": 222}
        busy = {"wire.mean": 333, "wire_slow.mean": 666, "kafka.mean": 444}
        busy["kafka.other_cores"] = 1
        self.assertIn("| 111 | 555 | 222 | 2 of 3 |", text(busy, quiet, busy))
        self.assertIn(r"| 333\* | 666\* | 444\* | 1 of 1 |", text(busy))
        self.assertNotIn("Kafka's own tools", text({"wire.mean": 111}))

    def test_the_page_shows_a_capacity_only_beside_kafka(self):
        def text(values):
            return page.text({"replay-large": {"facts": dict(measure.machine(".")), "rounds": [values]}})

        ours, theirs = {"wire.rate": 111, "wire.cpu_us": 333}, {"kafka.rate": 222, "kafka.cpu_us": 444}
        self.assertIn("| one node, batches of 64 KB | 111 | 222 | 333 | 444 |", text({**ours, **theirs}))
        self.assertNotIn("Full speed", text(ours))

    def test_the_page_shows_the_default_in_syncs_and_without_the_other_build(self):
        values = {"slow.p50_ms": 12, "slow.sync_ms": 2, "other_slow.p50_ms": 777}
        text = page.text({"durable-tx": {"facts": dict(measure.machine(".")), "rounds": [values]}})
        self.assertIn("| a transaction: p50, slow disk | 12.0 ms | one sync: 2.00 | 6.00 (6.00 .. 6.00) |", text)
        self.assertNotIn("777", text)

    def test_the_interfaces_of_a_feature_stand_together_with_the_ratios_of_both_disks(self):
        fast, both = {"ours_ms": 111, "ours_ratio": 0.5}, {"ours_ms": 222, "ours_ratio": 2, "slow_ratio": 3}
        rows = [
            {"feature": feature, "interface": interface, "beside": "Kafka", "small": fast, "large": both}
            for feature, interface in (("write", "HTTP"), ("read", "HTTP"), ("write", "gRPC"))
        ]
        lines, _ = page.interfaces_table(rows)
        self.assertEqual([line[:2] for line in lines], [["write", "HTTP"], ["", "gRPC"], ["read", "HTTP"]])
        self.assertEqual(lines[0][3:], ["111", "0.50", "222", "2.00 / 3.00"])

    def test_a_part_of_a_report_replaces_only_itself(self):
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            results, document = pathlib.Path(folder, "results.json"), pathlib.Path(folder, "RESULTS.md")
            results.write_text('{"another": 555}')
            document.write_text("666")
            stack.enter_context(mock.patch.object(run, "RESULTS", results))
            stack.enter_context(mock.patch.object(measure.harness, "BUILD", folder))
            stack.enter_context(mock.patch.object(page, "write"))
            stack.enter_context(contextlib.redirect_stdout(io.StringIO()))

            for part, value, write in ("a", 111, True), ("b", 222, True), ("a", 333, True), ("b", 444, False):
                one = report.Report("name", "Title", "Settings.", folder, write)
                with one.part(part, "load"):
                    one.add("figure", value, "MB")

            self.assertEqual(re.findall(r"^666|\d+ MB", document.read_text()), ["666", "333 MB", "222 MB"])
            self.assertEqual(json.loads(results.read_text())["another"], 555)

    def test_the_page_is_that_of_the_stored_results(self):
        results = json.loads(pathlib.Path(run.RESULTS).read_text())
        self.assertEqual(pathlib.Path(measure.ROOT, "docs", "PERFORMANCE.md").read_text(), page.text(results))

    def test_each_load_that_lasts_has_its_own_commit_and_mark(self):
        facts = {load: {"when": "Monday", "commit": commit, "machine": "m"} for load, commit in zip("abc", "211")}
        text = page.lasting_text(facts, {"a": {"Kafka": {"other_cores": 1}}, "b": {"Kafka": {"steal_pct": 1}}})
        self.assertEqual(re.findall(r"(yes|no) \|", text), ["yes", "no"])
        self.assertIn('"a": measured on Monday, at commit 2 (m).\nThe rest was measured on Monday, at commit 1', text)

    def test_other_programs_exclude_our_descendants_and_the_kernel(self):
        # Parent, flags, and the ticks of the process and of its ended children.
        processes = {
            1: (0, 0, 1, 2),
            2: (0, measure.PF_KTHREAD, 4, 0),
            3: (1, 0, 8, 16),
            4: (3, 0, 32, 0),
            5: (4, 0, 64, 0),
            6: (1, 0, 128, 0),
        }
        files = {
            f"/proc/{pid}/stat": b"%d (a) b) S %d 0 0 0 0 %d 0 0 0 0 %d 0 %d 0 20" % (pid, *fields)
            for pid, fields in processes.items()
        }
        with mock.patch.multiple(os, getpid=lambda: 3, listdir=lambda _: ["self", *map(str, processes)]):
            with mock.patch.object(measure.harness, "read", files.get):
                self.assertEqual(measure.other_programs_s(), (1 + 2 + 128) / measure.TICKS)

    def test_percentiles_of_a_histogram(self):
        histogram = {"count": 10000, "max": 50000, "buckets": [[100, 101, 9985], [49152, 50175, 15]]}
        self.assertEqual([measure.percentile_ms(histogram, q) for q in (0.5, 0.99, 0.999)], [0.101, 0.101, 50.0])

    def test_a_disk_that_is_too_small_is_refused_before(self):
        with tempfile.TemporaryDirectory() as folder, self.assertRaises(measure.Failure) as caught:
            measure.need_disk(folder, 1e18)
        self.assertIn("GB free", str(caught.exception))


class Storage(unittest.TestCase):
    def rounds(self):
        names = {row[1] for row in storage.ROWS} | {row[3][0] for row in storage.ROWS if row[3] is not None}
        return [dict.fromkeys(names, float(n)) for n in (1, 5, 3)]

    def test_a_figure_is_compared_with_the_limit_of_the_same_round(self):
        rounds = self.rounds()
        for one, bare in zip(rounds, (2.0, 10.0, 6.0)):
            one["append_bare_mb"] = bare
            one["commit1_bare_us"] = one["commit1_us"] - 61
        by_title = {row[0]: row for row in storage.figures(rounds)}
        self.assertEqual(by_title["append 1 MiB batches"][4:], ["6.00", "0.50"])
        self.assertEqual(by_title["commit, 1 KiB alone, median"][5:], ["+61 us"])
        self.assertEqual(by_title["commit, 16 waiters"][5:], ["1.00"])
        self.assertEqual(by_title["open of 5,000 segments"][1:], ["3.00 ms", "1.00 .. 5.00", "", "", ""])

    def test_a_section_replaces_its_own_and_nothing_else(self):
        first = storage.section(self.rounds(), FACTS)
        text = table.put("# Benchmarks\n\nours\n", first)
        self.assertTrue(text.startswith("# Benchmarks\n\nours\n\n" + storage.BEGIN))
        other = "<!-- another -->\nkept\n"
        again = table.put(text + "\n" + other, first.replace("append", "APPEND"))
        self.assertEqual(again.count(storage.BEGIN), 1)
        self.assertIn("APPEND", again)
        self.assertTrue(again.endswith("\n" + other))


class Limits(unittest.TestCase):
    def setUp(self):
        self.folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.folder)
        self.file = os.path.join(self.folder, "data")
        with open(self.file, "wb") as file:
            file.write(os.urandom(3 * MIB + 5))

    def test_the_wire_moves_every_byte_in_each_direction(self):
        for args in (
            ("sink", 5 * MIB + 1, MIB),
            ("sink", 5 * MIB + 1, MIB, 4),
            ("source", 5 * MIB + 1, MIB, 4),
            ("sendfile", 5 * MIB + 1, MIB, 4, self.file),
        ):
            with self.subTest(args=args):
                got = measure.raw("raw_tcp", *args)
                self.assertEqual(got["bytes"], 6 * MIB)
                self.assertGreater(got["mb_per_s"], 0)
        self.assertGreater(measure.raw("raw_tcp", "sink", 1600, 16)["round_trips_per_s"], 0)
        self.assertGreater(measure.raw("raw_cpu", 100)["crc32c_mb_per_s"], 0)

    def test_files_are_written_and_none_stays(self):
        os.unlink(self.file)
        self.assertEqual(measure.raw("raw_write", self.folder, 3 * MIB)["bytes"], 3 * MIB)
        self.assertEqual(measure.raw("raw_write", self.folder, 5 * MIB, 2 * MIB)["bytes"], 5 * MIB)
        self.assertEqual(measure.raw("raw_replicas", self.folder, 5 * MIB, "leader")["bytes"], 6 * MIB)
        self.assertEqual(measure.raw("raw_replicas", self.folder, 3 * MIB, "keep", 1)["bytes"], 4 * MIB)
        self.assertEqual(
            measure.raw("raw_replicas", self.folder, 5 * MIB, "keep", 3, "lock", "records", "packed", "queue", "file")[
                "bytes"
            ],
            6 * MIB,
        )
        for options in ((), ("grpc", "loop", "padded", "two", "app")):
            self.assertGreater(measure.raw("raw_ack", self.folder, 20000, 100, *options)["requests"], 0)
        sync = measure.raw("raw_disk", "sync", self.folder, 20, 1024)
        self.assertGreaterEqual(sync["write_sync_p50_us"], sync["sync_p50_us"])
        self.assertEqual(measure.raw("raw_paced", "commit", self.folder, 20000, 100)["ack_us"]["count"], 100)
        self.assertIn("ack_us", measure.raw("raw_paced", "onroll", self.folder, 20000, 100, 2000))
        self.assertIn("cpu_cores", measure.raw("raw_paced", "relay", self.folder, 20000, 100, 2000))
        self.assertEqual(os.listdir(self.folder), [])

    def test_the_slow_disk_delays_each_sync(self):
        bench = loads.Bench(self.folder, loads.Plan(quick=True))
        self.assertGreaterEqual(durable.bare_syncs(bench, "slow", 5, 1024)["sync_p50_us"], 2000)

    def test_a_cold_read_reads_all_of_it_and_says_what_was_cached(self):
        got = measure.raw("raw_disk", "read", self.file, self.file)
        self.assertEqual(got["bytes"], 2 * (3 * MIB + 5))
        self.assertEqual(measure.raw("raw_disk", "drop", self.file)["bytes"], 3 * MIB + 5)

    def test_zstd_of_a_log_that_is_none_is_refused(self):
        ended = subprocess.run(
            [os.path.join(measure.harness.BUILD, "bench", "raw_zstd"), self.file], capture_output=True, check=False
        )
        self.assertEqual(ended.returncode, 1)
        self.assertIn(b"position 0: no whole batch", ended.stderr)

    def test_wrong_usage_is_refused(self):
        for args in (
            ["raw_tcp", "sink", "0", "1"],
            ["raw_tcp", "sink", "x", "1"],
            ["raw_tcp", "sink", "1"],
            ["raw_write", "."],
            ["raw_tcp", "sendfile", "1", "1", "1"],
            ["raw_tcp", "flood", "1", "1"],
            ["raw_cpu", "-1"],
            ["raw_call", "localhost:1", "t"],
            ["raw_disk", "read"],
            ["raw_disk", "sync", ".", "1"],
            ["raw_zstd"],
            ["raw_peer", "redis", "1", "2", "3"],
            ["raw_peer", "kafka", "1", "2", "3", "4"],
            ["raw_kafka", "produce"],
            ["raw_paced", "relay", ".", "1", "1"],
            ["raw_sleep", "1"],
            ["raw_delay", "localhost", "1", "2", "3"],
            ["raw_replay", "t", "1", "1", "1", "1", "1", "127.0.0.1:1"],
            ["raw_ack", ".", "1", "1", "udp"],
            ["raw_s3", "get", "url"],
            ["raw_s3", "put", "url", "0"],
            ["raw_grpc", "1"],
            ["raw_produce", "udp", "1", "t", "1"],
            ["fill", "localhost:1", "1", "1", "remove"],
        ):
            ended = subprocess.run(
                [os.path.join(measure.harness.BUILD, "bench", args[0]), *args[1:]],
                capture_output=True,
                stdin=subprocess.DEVNULL,
                timeout=20,
                check=False,
            )
            self.assertEqual(ended.returncode, 2, args)
            self.assertIn(b"usage: ", ended.stderr)

    def test_a_missing_folder_is_named(self):
        with self.assertRaises(measure.Failure) as caught:
            measure.raw("raw_write", "/nowhere/at/all", MIB)
        self.assertIn("/nowhere/at/all", str(caught.exception))

    def test_peers_that_are_not_there_are_skipped_with_the_reason(self):
        with mock.patch.object(shutil, "which", return_value=None), self.assertRaises(measure.Skipped) as caught:
            peers.redis_server(self.folder)
        self.assertIn("redis-tools", str(caught.exception))
        with mock.patch.object(shutil, "which", return_value=None), self.assertRaises(measure.Skipped) as caught:
            with peers.nats(self.folder):
                pass
        self.assertIn("nats-server", str(caught.exception))

    def test_unknown_rows_are_refused(self):
        ended = subprocess.run([*RUN, "--rows", "nothing"], capture_output=True, text=True, timeout=20, check=False)
        self.assertEqual(ended.returncode, 1)
        self.assertIn("no group 'nothing'; there are figures, ", ended.stderr)


class Server(threading.Thread):
    """Speaks as much of a peer's protocol as raw_peer needs, to one client. It stands still once, after `stall_after`
    records."""

    ACKS = {"redis": b"$15\r\n1526919030474-0\r\n", "nats": b'MSG _INBOX.raw 1 27\r\n{"stream":"bench","seq":12}\r\n'}
    HEADS = {
        "redis": b"*5\r\n$4\r\nXADD\r\n$5\r\nbench\r\n$1\r\n*\r\n$1\r\nv\r\n$%d\r\n",
        "nats": b"PUB bench INBOX %d\r\n",
    }

    def __init__(self, kind, size, stall_after=0, stall_s=0, answer=None):
        super().__init__(daemon=True)
        self.kind, self.size, self.stall_after, self.stall_s = kind, size, stall_after, stall_s
        self.answer = answer or self.ACKS[kind]
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.values = []
        self.start()

    def run(self):
        head = self.HEADS[self.kind] % self.size
        with self.listener, self.listener.accept()[0] as client, client.makefile("rb") as stream:
            if self.kind == "nats":
                for mark, answer in ((b"PING", b"PONG\r\n"), (b"{", self.ACKS["nats"])):
                    while not (line := stream.readline()).startswith(mark):
                        if line.startswith(b"SUB "):
                            head = head.replace(b"INBOX", line.split()[1])
                    client.sendall(answer)
            while stream.read(len(head)) == head:
                self.values.append(stream.read(self.size + 2)[:-2])
                if len(self.values) == self.stall_after:
                    time.sleep(self.stall_s)
                client.sendall(self.answer)


class Peers(unittest.TestCase):
    def load(self, server, *args):
        return measure.raw("raw_peer", server.kind, server.port, server.size, *args)

    def test_both_get_values_that_do_not_compress_and_every_ack_counts(self):
        for kind in peers.SERVERS:
            for window in (1, 7, 4096):
                with self.subTest(kind=kind, window=window):
                    server = Server(kind, 1000)
                    got = self.load(server, 500, window)
                    server.join(measure.harness.WAIT_S)
                    self.assertEqual((got["records"], got["ack_us"]["count"], len(server.values)), (500, 500, 500))
                    self.assertGreater(len(zlib.compress(b"".join(server.values))), 500_000)

    def test_a_server_that_stalls_shows_in_every_record_that_was_due(self):
        for kind in peers.SERVERS:
            with self.subTest(kind=kind):
                server = Server(kind, 100, stall_after=600, stall_s=0.5)
                got = self.load(server, 1000, loads.OPEN_LOOP, 1000, 100)
                server.join(measure.harness.WAIT_S)
                self.assertEqual(
                    (len(server.values), got["ack_us"]["count"], got["late_us"]["count"]), (1100, 1000, 1000)
                )
                self.assertGreaterEqual(got["ack_us"]["max"], 490_000)
                self.assertGreater(
                    measure.percentile_ms(got["ack_us"], 0.7), 100
                )  # a closed loop would have one slow record

    def test_a_refused_record_ends_it_with_the_reason(self):
        for kind, answer in (
            ("redis", b"-OOM out of memory\r\n"),
            ("nats", b'MSG _INBOX.raw 1 25\r\n{"error":"out of memory"}\r\n'),
        ):
            with self.subTest(kind=kind), self.assertRaises(measure.Failure) as caught:
                self.load(Server(kind, 100, answer=answer), 10, 1)
            self.assertIn("out of memory", str(caught.exception))


class Replay(unittest.TestCase):
    def setUp(self):
        self.servers = peers.StreamIt(tempfile.mkdtemp(), 1)
        self.addCleanup(self.servers.close)
        self.servers.create("t", 1)
        self.command = capacity.command(self.servers, "t", capacity.LARGE, 60, 10 * 64000)

    def test_it_counts_what_was_stored(self):
        _, load, reading = map(json.loads, measure.run(self.command).splitlines())
        self.assertEqual((load["records"], reading["read"], self.servers.end_offset("t")), (640, 704, 704))

    def test_it_notices_records_of_others(self):
        for steps, complaint in (0, "acknowledged with the wrong offset"), (1, "the log ends at the wrong offset"):
            with self.assertRaisesRegex(measure.Failure, complaint), measure.conversation(self.command) as client:
                measure.next_line(client)
                for _ in range(steps):
                    measure.ask(client)
                measure.run(self.command)


class Whole(unittest.TestCase):
    def setUp(self):
        self.folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.folder)

    def start(self, *args):
        return measure.harness.spawn(
            [*RUN, "--quick", "--no-kafka", "--dir", self.folder, *args],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def left(self):
        """Programs that work in our folder."""
        out = subprocess.run(["pgrep", "-f", self.folder], capture_output=True, text=True, check=False).stdout.split()
        return [pid for pid in out if int(pid) != os.getpid()]

    def test_a_quick_round(self):
        values = os.path.join(self.folder, "values.json")
        process = self.start("--json", values)
        out, err = process.communicate(timeout=200)
        self.assertEqual(process.returncode, 0, err)
        self.assertIn("no figure here means anything", out)
        with open(values, encoding="utf-8") as file:
            found = json.load(file)
        for group in run.GROUPS:
            (first,), skipped = found[group.name]["rounds"], found[group.name]["skipped"]
            names = [
                name
                for row in group.rows
                for name in (row.name, *(one for limit in row.limits for one in limit.choices or [limit.name]))
            ]
            self.assertEqual(
                [name for name in names if name not in first and table.load_of(name) not in skipped], [], group.name
            )
            self.assertTrue(table.machine_lines(group.name, [first]) or "native" in skipped, group.name)
        self.assertEqual(os.listdir(self.folder), ["values.json"])

    def test_a_quick_round_of_the_storage_engine(self):
        with tempfile.TemporaryDirectory() as folder:
            one = storage.one_round(os.environ["STREAMIT_BUILD"], folder, (16, 16, 20), ())
            self.assertEqual(os.listdir(folder), [])
        for _, name, *_ in storage.ROWS:
            self.assertIn(name, one)
        self.assertEqual(one["idle_open_files"], 0)
        self.assertEqual(one["open_segments"], 5000)

    def test_two_builds_are_compared_with_a_delay_between_the_nodes(self):
        build = measure.harness.BUILD
        options = ["--rows", "idle,3xone,dev", "--rounds", 1, "--seconds", 0.2, "--delay-us", 500, "--dir", self.folder]
        out = measure.run([os.path.join(BENCH, "replication.py"), build, build, *options], 200).decode()

        self.assertGreater(float(re.search(r"one record at a time: p50 +([\d.]+) ms", out)[1]), 1)
        self.assertRegex(out, r"(?s)idle nodes: wake-ups +[1-9].*`streamit dev`: ready +[1-9]")
        self.assertEqual((os.listdir(self.folder), self.left()), ([], []))

    def test_an_interrupt_leaves_nothing(self):
        process = self.start("--rows", "latency", "--rounds", "1000")
        while "latency" not in process.stderr.readline():
            pass
        time.sleep(1)
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
        self.assertEqual(process.returncode, 130)
        self.assertEqual((os.listdir(self.folder), self.left()), ([], []))

    def test_a_node_that_dies_ends_it_with_an_error(self):
        process = self.start("--rows", "latency", "--rounds", "1000")
        while "round 2" not in process.stderr.readline():
            self.assertIsNone(process.poll())
        found = subprocess.check_output(["pgrep", "-f", f"^{measure.harness.DAEMON}.*{self.folder}"]).split()
        os.kill(int(found[0]), signal.SIGKILL)
        _, err = process.communicate(timeout=60)
        self.assertEqual(process.returncode, 1, err)
        self.assertIn("bench: ", err)
        self.assertEqual((os.listdir(self.folder), self.left()), ([], []))


if __name__ == "__main__":
    whole = "--round" in sys.argv
    sys.argv = [a for a in sys.argv if a != "--round"]
    unittest.main(
        verbosity=2, defaultTest=["Whole"] if whole else ["Arithmetic", "Storage", "Limits", "Peers", "Replay"]
    )
