#!/usr/bin/env tests/python
"""Every panel and every alert against a load of known size on three nodes.

The nodes are scraped before and after each situation. Prometheus gets a history in which that change repeats every
minute, so rates do not depend on the speed of the machine. Each situation is a cluster of its own in one Prometheus,
and all have the same instance names, as Helm releases in several namespaces do."""

import contextlib
import json
import math
import os
import re
import subprocess
import time
import unittest

import cluster
import grpc_client
import harness
import prometheus
import queue_states
import record_batch
from alert_rules import alerts
from group_member import Caller

NOW = 1700000000
MINUTES = 12  # of history
BATCH_RECORDS = 2000
BATCHES = (1, 2, 3)  # for each partition
PODS = ("pod1", "pod2", "pod3")
SELECTOR = re.compile(r"\b(up|ALERTS|(?:streamit|process)_\w+)\b({.*?})?")

# The situations in which the condition of each alert holds, with its value. alerts.yml has the other failures.
ALERTS = {
    "StreamItNodeDown": {"node_down": 0},
    "StreamItNodeFenced": {"node_down": 1, "pod_gone": 1},
    "StreamItClusterGone": {"all_gone": 1},
    "StreamItNodeImpaired": {"two_gone": 1},
    "StreamItNoController": {"two_gone": 0},
    "StreamItPartitionsOffline": {"node_down": 1, "pod_gone": 1, "two_gone": 1},
    "StreamItPartitionsUnderReplicated": dict.fromkeys(("node_down", "pod_gone", "two_gone"), (4, math.inf)),
    "StreamItFollowerSlow": {},
    "StreamItDiskFullSoon": {},
    "StreamItDiskLow": {},
    "StreamItDiskFailed": {},
    "StreamItLagGrowing": {},
    "StreamItLagUnknown": {},
    "StreamItTransactionOpenTooLong": {},
    "StreamItDamageFound": {},
    "StreamItUploadsFailing": {},
    "StreamItRemoteDataDamaged": {},
    "StreamItAuditLogFailing": {},
    "StreamItCertificateExpiresSoon": {},
    "StreamItLimitNearlyUsed": {},
    "StreamItDeadLettersFailing": {},
    "StreamItMirrorBehind": {},
    "StreamItCentreAway": {},
    "StreamItForwarderStopped": {},
    "StreamItForwarderLostRecords": {},
    "StreamItForwarderDeadLetters": {},
}


def total(pages, prefix):
    return sum(value for page in pages.values() for series, value in page.items() if series.startswith(prefix))


def history(situation, before, after, used):
    """Lines of OpenMetrics: gauges are constant, and counters grow by their difference every minute."""
    end = NOW - 600 if situation == "all_gone" else NOW
    for pod, page in after.items():
        for series, value in page.items():
            name, _, labels = series.rstrip("}").partition("{")
            if name not in used:
                continue

            labels = f'job="streamit",cluster="{situation}",instance="{pod}",{labels}'.rstrip(",")
            is_counter = name.endswith(("_total", "_bucket", "_sum", "_count"))
            growth = value - before[pod].get(series, 0) if is_counter else 0
            for minute in range(MINUTES + 1):
                yield f"{name}{{{labels}}} {value + growth * minute} {end - 60 * (MINUTES - minute)}\n"


class Queries(unittest.TestCase):
    def test_each_selector_of_the_dashboard_names_one_cluster(self):
        variable = json.loads(harness.read(prometheus.DASHBOARD))["templating"]["list"][1]
        self.assertFalse(variable["includeAll"] or variable["multi"], "a healthy cluster would hide a failed one")
        for title, query, _ in prometheus.dashboard("x"):
            for name, labels in SELECTOR.findall(query):
                self.assertIn('cluster=~"x"', labels, f"{title}: {name}")

    def test_each_alert_keeps_the_cluster(self):
        for alert in alerts():
            self.assertNotRegex(alert["expr"], r"\b(sum|min|max|avg|count|group) ?\(")
            for labels in re.findall(r"\b(?:by|on) \(([^)]+)\)", alert["expr"]):
                self.assertIn("cluster", labels, alert["alert"])


@unittest.skipUnless(prometheus.INSTALLED, prometheus.MISSING)
class KnownLoad(cluster.ClusterCase):
    def scrape(self, **sums):
        """The metrics by pod, once each streamit_KEY has this sum over the nodes, or a sum that a function accepts."""
        wrong = {}

        def settled():
            pages = {f"pod{node.id}": {**node.metrics(), "up": 1} for node in self.brokers.running}
            wrong.clear()
            for name, wanted in {"controller_active": 1, "node_impaired": 0, **sums}.items():
                found = total(pages, f"streamit_{name}")
                if not (wanted(found) if callable(wanted) else found == wanted):
                    wrong[name] = found
            return not wrong and pages

        return harness.until(lambda: f"these metrics settle: {wrong}", settled)

    def scrape_healthy(self, **sums):
        return self.scrape(
            cluster_partitions_under_replicated=0,
            cluster_partitions_leaderless=0,
            replication_lag_records=0,
            queue_dead_letters_waiting=0,
            **sums,
        )

    def create(self, topic, partitions, replicas, *options):
        self.cli(
            self.brokers.servers,
            "topic",
            "create",
            topic,
            "--partitions",
            partitions,
            "--replication",
            replicas,
            *options,
        )
        self.brokers.wait_in_sync(topic)

    def run_load(self):
        """Each batch is written once, and read twice. The group g reads nothing."""
        self.create("orders", 3, 3, "--config=flush.policy=commit", "--config=remote.storage.enable=true")
        offsets = [{"topic": "orders", "partition": partition, "offset": 0} for partition in range(3)]
        with contextlib.closing(Caller(self.brokers)) as call:
            call("CommitOffsets", grpc_client.pb.CommitOffsetsRequest(group="g", partitions=offsets))

        # The load is not retried, so each leader must have opened its partition.
        harness.until(
            "all leaders serve",
            lambda: all(entry["high_watermark"] == 0 for entry in self.brokers.partitions("orders")),
        )
        before = self.scrape_healthy()

        written_ms = int(time.time() * 1000) - 3600 * 1000
        batch = record_batch.encode([record_batch.Record(value=b"x" * 50, timestamp=written_ms)] * BATCH_RECORDS)
        self.bytes = len(batch) * sum(BATCHES)
        self.records = dict.fromkeys(PODS, 0)
        for partition, count in enumerate(BATCHES):
            leader = self.brokers.leader("orders", partition)
            self.records[f"pod{leader.id}"] += count * BATCH_RECORDS
            with grpc_client.Client(leader) as client:
                for _ in range(count):
                    result = client.produce("orders", partition, batch, grpc_client.pb.ACKS_QUORUM)
                    self.assertFalse(result.HasField("error"), result)
                for _ in range(2):
                    client.fetch("orders", partition, 0)
                client.produce("absent", 0, [b"x"])
                client.fetch("absent", 0, 0)

        self.cli(self.brokers.servers, "topic", "describe", "absent", status=1)
        self.cli(self.brokers.servers, "topic", "alter", "orders", "--config=remote.upload.ms=0")
        return before, self.scrape_healthy(
            remote_uploaded_bytes=lambda found: found >= self.bytes,
            remote_upload_lag_seconds=0,
            replication_fetched_bytes=lambda found: found >= 2 * self.bytes,
            group_lag_seconds=lambda found: found > 0,
            **{'topic_log_bytes{topic="orders"': lambda found: found >= 3 * self.bytes},
            **{'group_lag_records{group="g"': sum(BATCHES) * BATCH_RECORDS},
        )

    def run_queue(self):
        self.create("jobs", 1, 3)
        before = self.scrape_healthy()
        queue_states.half_done(self, self.brokers.servers, self.brokers.kafka, "q", "jobs")
        return before, self.scrape_healthy(queue_failed_records=1)

    def record(self):
        """@return situation -> the scrapes before and after it"""
        situations = {"load": self.run_load(), "queue": self.run_queue()}

        self.create("single", 1, 1)
        victim = self.victim = self.brokers.leader("single", 0)
        self.partitions = max(node.metric("streamit_cluster_leaders") for node in self.brokers.running)
        healthy = self.scrape_healthy(cluster_leaders=3 * self.partitions)
        victim.kill()
        failed = self.scrape(
            cluster_leaders=2 * (self.partitions - 1), cluster_partitions_leaderless=2, cluster_node_fenced=2
        )
        situations["pod_gone"] = healthy, failed
        situations["node_down"] = healthy, {**failed, f"pod{victim.id}": {"up": 0}}
        situations["all_gone"] = healthy, healthy

        self.brokers.running[0].kill()
        situations["two_gone"] = failed, self.scrape(controller_active=0, node_impaired=1)
        return situations

    def serve(self, situations):
        queries = [query for _, query, _ in prometheus.dashboard()] + [alert["expr"] for alert in alerts()]
        used = {name for name, _ in SELECTOR.findall(" ".join(queries))}
        with open(self.path("history"), "w", encoding="utf-8") as file:
            for situation, (before, after) in situations.items():
                file.writelines(history(situation, before, after, used))
            file.write(f'ALERTS{{alertname="StreamItNodeDown",alertstate="firing",cluster="node_down"}} 1 {NOW}\n')
            file.write("# EOF\n")

        command = ["promtool", "tsdb", "create-blocks-from", "openmetrics", self.path("history"), self.path("tsdb")]
        subprocess.run(command, stdout=subprocess.DEVNULL, timeout=harness.WAIT_S, check=True)
        self.server = prometheus.Prometheus(self.folder, [])
        self.addCleanup(self.server.close)

    def values(self, query, legend):
        """The result of a query, by the text of its legend."""
        found = {}
        for series in self.server.get("query", query=query, time=NOW)["result"]:
            text = legend.replace("{{", "{").replace("}}", "}").format(**series["metric"])
            self.assertNotIn(text, found, query)
            found[text] = float(series["value"][1])
        return found

    def panel(self, situation, title):
        found = {}
        for name, query, legend in prometheus.dashboard(situation, "4m"):
            if name == title:
                found.update(self.values(query, legend))
        return found

    def compare(self, found, expected):
        """A value is a range, or a number that may be 1 % off. Series that are not named must be 0 or empty."""
        for legend in found.keys() | expected.keys():
            # Internal topics, and calls that the command line repeats, are not part of the load.
            if legend not in expected and legend.startswith(("__", "gRPC call")):
                continue

            wanted = expected.get(legend, 0)
            low, high = wanted if isinstance(wanted, tuple) else (0.99 * wanted, 1.01 * wanted)
            if not isinstance(wanted, tuple):
                self.assertIn(legend, found)
            value = found.get(legend, 0)
            self.assertTrue(low <= (0 if math.isnan(value) else value) <= high, f"{legend}: not {wanted} in {found}")

    def expected_panels(self, situations, seconds):
        """title -> situation -> legend -> value. What depends on the machine has a range."""
        rate = self.bytes / 60
        duration, maybe = (1e-7, 2 * seconds), (0, 2 * seconds)  # a quantile can be wrong by a factor of two
        disk = os.statvfs(self.folder)
        healthy, failed = situations["pod_gone"]
        led = healthy[f"pod{self.victim.id}"][f'streamit_cluster_leaders{{node="{self.victim.id}"}}']
        terms = max(page["streamit_metadata_term"] for page in failed.values())
        replicated = self.partitions - 1
        others = [f"node {node_id}" for node_id in self.brokers.nodes if node_id != self.victim.id]

        def tile(**values):
            return {situation: {"": value} for situation, value in values.items()}

        def each_pod(value):
            return {"load": dict.fromkeys(PODS, value)}

        return {
            "Alerts": {"load": {"none": 0}, "node_down": {"StreamItNodeDown": 1}},
            "Nodes down": tile(load=0, node_down=1, pod_gone=1, two_gone=2),
            "Controller": tile(load=1, pod_gone=1, two_gone=0),
            "Partitions offline": tile(load=0, pod_gone=1),
            "Under-replicated": tile(load=0, pod_gone=replicated),
            "Least free disk": tile(load=(1e-6, 1)),
            "Partitions that need attention": {
                "load": {"moving": 0, "below min.insync.replicas": 0, "failed write or damage": 0},
                "pod_gone": {"without a leader": 1, "under-replicated": replicated},
            },
            "Leaders by node": {"pod_gone": dict.fromkeys(others, (1, replicated - 1))},
            "Elections per minute": {"pod_gone": {"partition leaders": led - 1, "controller": (0, terms)}},
            "Free disk space": each_pod((1 << 20, disk.f_blocks * disk.f_frsize)),
            "Consumer groups: lag in seconds": {"load": {"g: orders": (3599, 3601 + seconds)}},
            "Consumer groups: lag in records": {"load": {"g: orders": sum(self.records.values())}},
            "Replicas: lag in records": each_pod(0),
            "Throughput": {"load": {"produced": rate, "consumed": 2 * rate, "replicated": 2 * rate}},
            "Records produced per second": {"load": {pod: count / 60 for pod, count in self.records.items()}},
            "Requests throttled per second": {"load": {"over quota": 0, "disk space is low": 0}},
            "Produce latency": {"load": {"99 %": duration, "50 %": duration}},
            "Produce latency by stage": {
                "load": {
                    "append": duration,
                    **dict.fromkeys(("receive", "admit", "queue", "sync", "ack", "answer"), maybe),
                }
            },
            "Fetch latency by stage": {"load": {"receive": maybe, "read": duration}},
            "Disk sync, 99 %": each_pod(duration),
            "Wait for a thread, 99 %": each_pod(maybe),
            "CPU cores used": each_pod((0, os.cpu_count() * seconds / 60)),
            "Failed requests by code": {
                "load": {
                    "produce: UNKNOWN_TOPIC": 3 / 60,
                    "fetch: UNKNOWN_TOPIC": 3 / 60,
                    "gRPC call: UNKNOWN_TOPIC": (0.5 / 60, 1),
                }
            },
            "Memory": each_pod((1 << 20, 4 << 30)),
            "Topics: bytes in": {"load": {"orders": rate}},
            "Topics: bytes out": {"load": {"orders": 2 * rate}},
            "Topics: size": {"load": {"orders": 3 * self.bytes}},
            "Object store: upload lag": each_pod(0),
            "Object store: throughput": {"load": {"uploaded": rate, "downloaded": (0, rate / 10)}},
            "Queue groups: deliveries": {
                "queue": {"delivered": 6 / 60, "accepted": 3 / 60, "released": 2 / 60, "lock expired": 0}
            },
            "Queue groups: failed records": {"queue": {"q: kept for a retry": 1 / 60, "q: dead letters": 0}},
        }

    def test_every_panel_and_alert(self):
        start = time.monotonic()
        self.brokers = self.cluster(sets=["broker.leader_rebalance_interval_ms=0"])
        for node in self.nodes:
            node.config = harness.with_store(self.folder, node.config)
        self.brokers.start()
        self.brokers.wait_voters()
        situations = self.record()
        panels = self.expected_panels(situations, time.monotonic() - start)
        self.serve(situations)

        self.assertEqual(set(panels), {title for title, _, _ in prometheus.dashboard()}, "each needs an expectation")
        for title, expectations in panels.items():
            for situation, expected in expectations.items():
                with self.subTest(panel=title, situation=situation):
                    self.compare(self.panel(situation, title), expected)
        self.assertEqual(sum(self.panel("pod_gone", "Leaders by node").values()), self.partitions - 1)

        self.assertEqual(set(ALERTS), {alert["alert"] for alert in alerts()}, "each needs an expectation")
        for alert in alerts():
            with self.subTest(alert=alert["alert"]):
                found = self.values(alert["expr"], "{{cluster}}")
                self.assertEqual(found.keys(), ALERTS[alert["alert"]].keys())
                self.compare(found, ALERTS[alert["alert"]])


class Watch(cluster.ClusterCase):
    def test_a_partition_that_returns_has_no_new_records(self):
        brokers = self.cluster()
        brokers.start()
        brokers.wait_voters()
        self.cli(brokers.servers, "topic", "create", "t", "--partitions", 1, "--replication", 1)
        self.cli(brokers.servers, "produce", "t", "--size", 100, "--count", 1000)
        leader = brokers.leader("t", 0)
        other = next(node for node in brokers.running if node is not leader)

        with open(self.path("samples"), "wb") as file:
            command = [harness.CLI, "--server", other.server, "--json", "watch", "--topic=t", "--interval-ms=50"]
            watch = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=file, stderr=subprocess.DEVNULL)

        def samples():
            return [json.loads(line)["total"] for line in harness.read(self.path("samples")).split(b"\n")[:-1]]

        try:
            harness.until("a first sample", samples)
            leader.stop()
            harness.until("the partition is missing", lambda: samples()[-1]["records"] == 0)
            leader.start()
            harness.until("the partition is back", lambda: samples()[-1]["records"] == 1000)
        finally:
            watch.kill()
            watch.wait()

        self.assertEqual({(sample["records_per_s"], sample["bytes_per_s"]) for sample in samples()}, {(0, 0)})


if __name__ == "__main__":
    harness.main()
