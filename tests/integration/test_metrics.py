#!/usr/bin/env tests/python
"""What a node tells of itself: the list of metrics, slow requests, levels of logs, metrics_log, and scrapes under
pressure.

    tests/integration/test_metrics.py --write      rewrites the table of docs/reference/METRICS.md
"""

import contextlib
import glob
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import unittest

import certificates
import faultfs
import grpc_client
import harness
import kafka_wire
from group_member import Caller

DOC = os.path.join(harness.ROOT, "docs", "reference", "METRICS.md")
BEGIN, END = "<!-- table of metrics: begin -->\n", "<!-- table of metrics: end -->\n"
# A metric that none of these files names, nor the text of DOC, is listed as internal.
OPERATOR_FILES = (
    "README.md",
    "programs/cli/advice.c",
    "deploy/grafana/dashboards/*.json",
    "deploy/prometheus/*.yml",
    "docs/guides/*.md",
    "docs/reference/*.md",
    "etc/reference.cfg",
    "plugins/metrics_prom/console/*.c",
    "plugins/metrics_prom/console/page/*.js",
)
INTERNAL = """
## Internal, may change

These metrics show how the implementation works. No guide, alert, dashboard or console page uses them, and a later
release may change them. The `# HELP` lines of `/metrics` describe them.

"""
SERIES = re.compile(r"^([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)$")
LABEL = re.compile(r'([a-zA-Z_][a-zA-Z0-9_]*)="((?:[^"\\]|\\.)*)"')


def families(text):
    """name -> (type, label names, help)"""
    types, helps, labels = {}, {}, {}
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, types[name] = line.split(" ")
        elif line.startswith("# HELP "):
            name, _, helps[name] = line[7:].partition(" ")
        elif line:
            name, rest, _ = SERIES.match(line).groups()
            base = re.sub(r"_(bucket|sum|count)$", "", name)
            name = base if types.get(base) == "histogram" else name
            labels.setdefault(name, set()).update(k for k, _ in LABEL.findall(rest or "") if k != "le")
    return {name: (kind, sorted(labels.get(name, ())), helps.get(name, "")) for name, kind in types.items()}


def commit(node):
    """An offset of a group, so that there is a lag. At first the node has to create a topic for that."""
    request = grpc_client.pb.CommitOffsetsRequest(group="g", partitions=[{"topic": "t", "offset": 0}])
    with contextlib.closing(Caller(node)) as call:
        call("CommitOffsets", request)
    harness.until("the group has a lag", lambda: node.metric("streamit_group_lag_records", -1) >= 0)


def table(found):
    lines = ["| metric | type | labels | what |\n", "| --- | --- | --- | --- |\n"]
    for name in sorted(found):
        kind, labels, text = found[name]
        lines.append(f"| `{name}` | {kind} | {', '.join(labels)} | {text.rstrip('.')} |\n")
    return "".join(lines)


def watched_names():
    """The metrics that operators are told to watch."""
    names = set()
    for pattern in OPERATOR_FILES:
        for path in glob.glob(os.path.join(glob.escape(harness.ROOT), pattern)):
            text = harness.read(path).decode().partition(BEGIN)[0]
            names.update(re.findall(r"\bstreamit_\w+", text))
    return names | {re.sub(r"_(bucket|sum|count)$", "", name) for name in names}


def tables(found):
    """The metrics for operators, which include the standard ones of a process, and the names of the others."""
    watched = watched_names()
    internal = {name: found[name] for name in found if name.startswith("streamit_") and name not in watched}
    public = {name: found[name] for name in found if name not in internal}
    return table(public) + INTERNAL + ",\n".join(f"`{name}`" for name in sorted(internal)) + "\n"


class MetricsCase(harness.TestCase):
    def config(self, extra):
        """The standalone configuration with one more group of plugins, or other lines."""
        with open(harness.CONFIG, encoding="utf-8") as file:
            text = file.read()
        path = self.path("node.cfg")
        with open(path, "w", encoding="utf-8") as file:
            file.write(text.replace("plugins: {\n", "plugins: {\n" + extra, 1))
        return path


def live_families(case):
    away = f"127.0.0.1:{harness.reserve_port()}"
    config = case.config(
        "  metrics_log: { };\n  peer_sim: { };\n  metadata_raft: { };\n  replication_isr: { };\n"
        f'  lines: {{ file = "{harness.BUILD}/tests/plugins/template_protocol.so"; }};\n'
        '  transport_tcp: { protocol = "lines"; port = 0; };\n'
        f'  forwarder_kafka: {{ to = "{away}"; site = "s"; topics = "none"; }};\n'
        f'  forwarder_http: {{ url = "http://{away}"; topics = "none"; dead_letter_topic = "dead"; }};\n'
        f'  api: {{ file = "{harness.BUILD}/tests/plugins/template_http.so"; }};\n'
        '  api_http: { file = "transport_http.so"; handler = "api"; port = 0; };\n'
        f'  validator_schema_id: {{ url = "http://{away}"; }};\n'
        "  schema_registry: { };\n  mqtt: { };\n"
        '  auth_acl: { superusers = [ "Cert:admin" ]; anonymous = "allow"; };\n'
        f'  auth_oidc: {{ issuer = "http://127.0.0.1:{harness.reserve_port()}"; audience = "a"; }};\n'
    )
    tls = certificates.Authority(case.path("ca")).sets("transport_grpc", tls="accept", client_certificate="accept") + [
        "broker.auth=auth_acl"
    ]
    node = case.node(
        sets=[
            "broker.replication=replication_none",
            "broker.metadata=metadata_local",
            *tls,
            "plugins.transport_kafka.connections_per_address_max=1",
        ],
        config=harness.with_store(case.folder, config),
    ).start()
    case.cli(node, "topic", "create", "--name", "t")
    case.cli(node, "produce", "--topic", "t", data=b"x\n")
    case.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end")
    commit(node)
    with kafka_wire.Connection(node.kafka), kafka_wire.Connection(node.kafka):
        node.wait_log("limit_reached")
    return families(node.get("/metrics")[1])


class Doc(MetricsCase):
    def test_the_list_is_what_a_node_tells(self):
        with open(DOC, encoding="utf-8") as file:
            listed = file.read().partition(BEGIN)[2].partition(END)[0]
        self.maxDiff = None
        self.assertEqual(
            tables(live_families(self)),
            listed,
            "docs/reference/METRICS.md: build, then run tests/integration/test_metrics.py --write",
        )

    def test_a_method_has_series_only_after_its_first_call(self):
        node = self.node().start()
        self.assertEqual([series for series in node.metrics() if "method=" in series], [])
        self.assertLess(len(node.metrics()), 2000)

        self.cli(node, "topic", "create", "t")
        node.wait_metric('streamit_grpc_request_duration_seconds_count{method="CreateTopic"}', 1)

    def test_names_follow_the_conventions(self):
        for name, (kind, labels, text) in live_families(self).items():
            self.assertTrue(text, f"{name}: no help")
            self.assertEqual(kind == "counter", name.endswith("_total"), name)
            self.assertNotRegex(name, r"_(ms|us|ns|kb|mb|microseconds|milliseconds|minutes)(_|$)", "base units")
            for label in labels:
                self.assertRegex(label, r"^[a-z][a-z_]*$", name)

    def test_what_the_guides_name_exists(self):
        """A metric that the documents tell an operator to watch is one of the list."""
        with open(DOC, encoding="utf-8") as file:
            listed = set(
                re.findall(r"^\| `(\w+)` \|", file.read().partition("### On a node without partitions")[2], re.M)
            )
        listed |= {f"{name}_{part}" for name in listed for part in ("sum", "count", "bucket")}
        for path in (
            "reference/METRICS.md",
            "reference/OPERATIONS.md",
            "reference/DURABILITY.md",
            "guides/operators.md",
        ):
            with open(os.path.join(harness.ROOT, "docs", path), encoding="utf-8") as file:
                for name in re.findall(r"\bstreamit_[a-z0-9_]+\b", file.read().partition(BEGIN)[0]):
                    if not name.endswith("_"):
                        self.assertIn(name, listed, path)


class Topics(MetricsCase):
    def test_series_are_bounded(self):
        node = self.node(sets=["broker.metrics_topics_max=3"]).start()
        with grpc_client.Client(node) as client:
            for number in range(30):
                client.create(f"topic.{number}-with_all.KINDS", partitions=2)
                client.produce(f"topic.{number}-with_all.KINDS", number % 2, [b"x"])
        text = node.get("/metrics")[1]
        rows = re.findall(r'^streamit_topic_produced_records_total\{topic="([^"]*)"\} (\d+)$', text, re.M)
        self.assertEqual(len(rows), 4, rows)
        self.assertEqual(dict(rows)["*"], "27")
        self.assertEqual(sum(int(count) for _, count in rows), 30)
        self.assertLess(len(text), 410_000)  # each gRPC method has about 6 KB

    def test_names_that_would_need_escaping_are_no_topics(self):
        node = self.node().start()
        with grpc_client.Client(node) as client:
            for name in ('a"b', "a\\b", "a\nb", "a{b", "a}b", "a,b", "a=b", "*", "é", ""):
                with self.assertRaises(grpc_client.grpc.RpcError):
                    client.create(name)
        for line in node.get("/metrics")[1].splitlines():
            self.assertTrue(line.startswith("# ") or SERIES.match(line), line)

    def test_a_full_registry_is_told_and_stops_nothing(self):
        node = self.node(sets=["node.metrics_max=100"]).start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "produce", "--topic", "t", data=b"x\n")
        self.assertGreater(node.metric("streamit_metrics_refused_total"), 0)
        self.assertEqual(node.metric("streamit_metrics_values"), 100)
        self.assertEqual(self.cli(node, "consume", "--topic", "t", "--from", "beginning", "--until-end").out, "x\n")


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class SlowRequests(MetricsCase):
    STAGES = ("receive_ms", "admit_ms", "queue_ms", "append_ms", "sync_ms", "ack_ms", "answer_ms")

    def slow_node(self, limit_ms=200):
        node = self.node(sets=[f"broker.slow_request_ms={limit_ms}"])
        os.makedirs(node.data_dir)
        self.layer = faultfs.Layer(self.folder, node.data_dir)
        self.addCleanup(self.layer.close)
        node.prefix = self.layer.prefix()
        return node.start()

    def test_a_slow_sync_is_found_by_the_trace_id(self):
        node = self.slow_node()
        self.cli(node, "topic", "create", "--name", "t", "--config", "flush.policy=commit")
        self.cli(node, "produce", "--topic", "t", data=b"quick\n")
        rule = self.layer.rule("sync", path="storage_mmap/journal.?", delay_us=400000)
        self.cli(node, "produce", "--topic", "t", data=b"slow\n", options=["--trace-id", "req-4711"])
        rule.clear()
        line = node.wait_log("slow_request", trace_id="req-4711")
        self.assertEqual((line["component"], line["level"], line["call"]), ("broker", "warn", "produce"))
        self.assertEqual((line["topic"], line["partition"], line["status"]), ("t", 0, "OK"))
        self.assertGreater(line["bytes"], 0)
        self.assertTrue(line["peer"] and line["listener"] and line["principal"], line)
        self.assertGreaterEqual(line["sync_ms"] + line["append_ms"], 390, line)
        self.assertAlmostEqual(sum(line[s] for s in self.STAGES), line["total_ms"], delta=5)
        self.assertIn(
            node.metric('streamit_slow_requests_total{call="produce"}'),
            (1, 2),
            "the first one is slow on a busy machine",
        )

    def test_a_slow_read(self):
        node = self.slow_node()
        self.cli(node, "topic", "create", "--name", "t", "--config", "segment.bytes=16384")
        self.cli(node, "produce", "--topic", "t", "--size", "1000", "--count", "100", "--batch-bytes", "4096")
        node.restart()
        rule = self.layer.rule("read", "open", path="storage_mmap/t-0/*.log", delay_us=400000, times=2)
        self.cli(node, "consume", "--topic", "t", "--from", "50", "--count", "1", options=["--trace-id", "read-1"])
        rule.clear()
        line = node.wait_log("slow_request", trace_id="read-1")
        self.assertEqual((line["call"], line["topic"], line["partition"]), ("fetch", "t", 0))
        self.assertGreaterEqual(line["read_ms"], 390, line)
        self.assertGreaterEqual(node.metric('streamit_slow_requests_total{call="fetch"}'), 1)

    def test_waiting_for_records_is_not_slow(self):
        node = self.slow_node(harness.EXPIRY_MS)
        with grpc_client.Client(node) as client:
            client.create("t")
            stream = client.api.FetchStream(
                grpc_client.pb.FetchRequest(partitions=[{"topic": "t"}]), timeout=harness.WAIT_S
            )
            node.wait_metric("streamit_fetch_parked", 1)
            client.fetch("t", 0, 0, max_wait_ms=harness.EXPIRY_MS + 100)
            for value in (b"a", b"b", b"c"):  # nor is a message of a stream that is older than the limit
                client.produce("t", 0, [value])
                while not next(stream).partitions[0].batches:
                    pass
            stream.cancel()
        self.assertEqual(node.metric('streamit_slow_requests_total{call="fetch"}'), 0)


class Logs(MetricsCase):
    def test_levels_of_components_and_their_reload(self):
        path = self.config("")
        node = self.node(config=path, sets=['node.log_levels=["kernel=error"]'])
        node.start(wait=False)  # nobody hears of ready
        harness.until("the node has started", lambda: os.path.exists(os.path.join(node.data_dir, "identity")))
        node.stop()
        self.assertEqual([line for line in node.logs() if line["component"] == "kernel"], [])
        wrong = self.daemon("--config", path, "--set", 'node.log_levels=["nobody=info"]', "--check")
        self.assertEqual(wrong.status, 2)
        self.assertIn('node.log_levels: there is no component "nobody"', wrong.err)
        wrong = self.daemon("--config", path, "--set", 'node.log_levels=["broker=loud"]', "--check")
        self.assertIn('expected debug, info, warn or error, found "loud"', wrong.err)

    def test_a_reload_changes_levels(self):
        path = self.config("")
        node = self.node(config=path).start()
        with open(path, encoding="utf-8") as file:
            text = file.read()
        with open(path, "w", encoding="utf-8") as file:
            file.write(text.replace("node: {\n", 'node: {\n  log_levels = [ "kernel=warn" ]; executor_threads = 3;\n'))
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reload_waits")  # a warning about the threads
        self.assertEqual(node.stop(), 0)
        self.assertEqual(
            node.events("reloaded") + node.events("stopped"),
            [],
            "lines of the kernel below the level that it was given",
        )

    def test_metrics_as_log_lines(self):
        node = self.node(
            config=self.config('  metrics_log: { interval_ms = 100; match = [ "streamit_produce_*" ]; };\n')
        )
        node.start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "produce", "--topic", "t", "--size", "10", "--count", "100")
        self.cli(node, "produce", "--topic", "t", "--size", "10", "--count", "23")
        self.assertEqual(node.stop(), 0)
        lines = [line for line in node.logs() if line["event"] == "metrics"]
        self.assertTrue(all(line["component"] == "metrics_log" for line in lines))
        grown = [line["streamit_produce_records_total"] for line in lines if "streamit_produce_records_total" in line]
        self.assertEqual(sum(grown), 123, "what the lines say adds up")
        names = {key for line in lines for key in line} - {
            "time",
            "level",
            "component",
            "event",
            "message",
            "interval_s",
            "part",
        }
        self.assertTrue(all(name.startswith(("streamit_produce_", "suppressed")) for name in names), names)

    def test_a_log_that_cannot_be_written_stops_nothing(self):
        """A full disk, and a pipe that nobody reads any more."""
        for target in ("/dev/full", "pipe"):
            with self.subTest(target):
                data = self.path(f"data-{target.strip('/').replace('/', '-')}")
                args = [
                    harness.DAEMON,
                    "--config",
                    harness.CONFIG,
                    "--set",
                    f"node.data_dir={data}",
                    "--set",
                    "plugins.transport_grpc.port=0",
                    "--set",
                    "plugins.transport_kafka.port=0",
                    "--set",
                    f"plugins.metrics_prom.port={harness.reserve_port()}",
                ]
                if target == "pipe":
                    process = harness.spawn(args, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL)
                    process.stderr.close()
                else:
                    with open(target, "wb") as full:
                        process = harness.spawn(args, stderr=full, stdin=subprocess.DEVNULL)
                silent = harness.Node(self.folder)
                silent.listeners["metrics_prom"] = f"127.0.0.1:{args[-1].rpartition('=')[2]}"

                def ready(silent=silent):
                    with contextlib.suppress(OSError):
                        return silent.get("/ready")[0] == 200

                harness.until("the node is ready", ready)
                harness.until(
                    "lines are dropped", lambda silent=silent: silent.metric("streamit_log_lines_dropped_total")
                )
                process.terminate()
                self.assertEqual(process.wait(30), 0)
                harness._running.pop(process.pid, None)


class Pressure(MetricsCase):
    def test_scrapes_beside_each_other_under_load_and_at_the_stop(self):
        node = self.node(
            sets=[
                "plugins.metrics_prom.connections_max=200",
                "plugins.metrics_prom.connections_per_address_max=200",
                "plugins.metrics_prom.timeout_ms=10m",
                "plugins.metrics_prom.response_bytes_max=192M",
            ]
        )  # 100 pages exceed the default share
        node.start()
        self.cli(node, "topic", "create", "--name", "t", "--partitions", "8")
        loader = harness.spawn(
            [
                harness.CLI,
                "--server",
                node.server,
                "produce",
                "--topic",
                "t",
                "--size",
                "100",
                "--duration-s",
                "60",
                "--rate",
                "20000",
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        good, bad, stop = [], [], threading.Event()
        address = node.http

        def reader():
            while not stop.is_set():
                try:
                    connection = http.client.HTTPConnection(address, timeout=harness.WAIT_S)
                    connection.request("GET", "/metrics")
                    answer = connection.getresponse()
                    body = answer.read()
                    whole = body.endswith(b"\n") and b"process_start_time_seconds" in body
                    (good if answer.status == 200 and whole else bad).append(answer.status)
                    connection.close()
                except (OSError, http.client.HTTPException):
                    if not stopping.is_set():
                        bad.append("refused")
                    return

        stopping = threading.Event()
        threads = [threading.Thread(target=reader) for _ in range(100)]
        for thread in threads:
            thread.start()
        try:
            harness.until("120 scrapes", lambda: len(good) >= 120 or bad)
        finally:
            stopping.set()
        status = node.stop()
        stop.set()
        for thread in threads:
            thread.join(40)
        loader.kill()
        loader.wait()
        harness._running.pop(loader.pid, None)
        self.assertEqual(bad, [], "each answer is whole")
        self.assertGreaterEqual(len(good), 120)
        self.assertEqual(status, 0, node.log_text())

    def test_who_does_not_read_costs_only_itself(self):
        node = self.node(sets=[f"plugins.metrics_prom.timeout_ms={harness.EXPIRY_MS}"]).start()
        host, _, port = node.http.rpartition(":")
        lazy = []
        for _ in range(20):
            connection = socket.create_connection((host, int(port)), 5)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
            connection.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 20)
            lazy.append(connection)
        for _ in range(5):
            self.assertEqual(node.get("/metrics")[0], 200)
        for connection in lazy:
            connection.close()
        self.assertEqual(node.get("/ready")[0], 200)

    def test_head_unknown_paths_and_methods(self):
        node = self.node().start()
        for method, path, status in (
            ("HEAD", "/metrics", 200),
            ("HEAD", "/ready", 200),
            ("GET", "/nothing", 404),
            ("HEAD", "/nothing", 404),
            ("POST", "/metrics", 405),
            ("PUT", "/live", 405),
            ("GET", "/metrics/", 404),
            ("GET", "/version", 200),
        ):
            connection = http.client.HTTPConnection(node.http, timeout=harness.WAIT_S)
            connection.request(method, path)
            answer = connection.getresponse()
            body = answer.read()
            self.assertEqual(answer.status, status, (method, path))
            self.assertEqual(len(body) == 0, method == "HEAD", (method, path))
            connection.close()
        host, _, port = node.http.rpartition(":")
        with socket.create_connection((host, int(port)), 10) as idle:
            idle.sendall(b"GET /live HTTP/1.1\r\nHost: x\r\n\r\n")
            self.assertTrue(idle.recv(100))
            self.assertGreaterEqual(node.metric("streamit_http_connections"), 2, "this one and the scrape")
        version = json.loads(node.get("/version")[1])
        self.assertEqual(set(version), {"name", "version", "commit", "abi", "node_id", "cluster_id", "uptime_seconds"})
        self.assertRegex(version["commit"], r"^([0-9a-f]{12})?$")
        self.assertGreater(version["uptime_seconds"], 0)


def write():
    class Writer(MetricsCase):
        def runTest(self):
            with open(DOC, encoding="utf-8") as file:
                text = file.read()
            head, _, rest = text.partition(BEGIN)
            tail = rest.partition(END)[2]
            listed = tables(live_families(self))  # this reads DOC
            with open(DOC, "w", encoding="utf-8") as file:
                file.write(head + BEGIN + listed + END + tail)

    sys.exit(0 if unittest.TextTestRunner().run(Writer()).wasSuccessful() else 1)


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        write()
    harness.main()
