#!/usr/bin/env tests/python
"""Alerts and dashboard: promtool's tests of each alert, and a real Prometheus that asks a cluster everything that they
ask."""

import json
import os
import re
import subprocess
import unittest

import yaml

import certificates
import cluster
import grpc_client
import harness
import prometheus
import queue_states
from alert_rules import RULES, alerts, load

TESTS = os.path.join(harness.ROOT, "tests", "deploy", "alerts.yml")


def panels():
    with open(os.path.join(harness.ROOT, "deploy", "grafana", "dashboards", "streamit.json"), encoding="utf-8") as file:
        return json.load(file)["panels"]


class Dashboard(unittest.TestCase):
    def test_tiles_show_the_present_and_are_red_without_data(self):
        tiles = [panel for panel in panels() if panel["type"] == "stat"]
        self.assertEqual(len(tiles), 6)
        for tile in tiles:
            self.assertEqual([(target["instant"], target["range"]) for target in tile["targets"]], [(True, False)])
            missing = tile["fieldConfig"]["defaults"]["mappings"][0]["options"]
            self.assertEqual(
                (missing["match"], missing["result"]["text"], missing["result"]["color"]),
                ("null+nan", "no data", "red"),
            )

    def test_panels_fill_the_grid_without_overlap(self):
        places = [panel["gridPos"] for panel in panels()]
        cells = [
            (y, x)
            for at in places
            for y in range(at["y"], at["y"] + at["h"])
            for x in range(at["x"], at["x"] + at["w"])
        ]
        self.assertEqual(sorted(cells), [(y, x) for y in range(max(cells)[0] + 1) for x in range(24)])
        self.assertEqual(len({panel["id"] for panel in panels()}), len(places))


@unittest.skipUnless(prometheus.INSTALLED, prometheus.MISSING)
class Rules(unittest.TestCase):
    def promtool(self, *words):
        done = subprocess.run(["promtool", *words], capture_output=True, text=True, timeout=300, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_the_files_are_valid(self):
        self.promtool("check", "config", os.path.join(os.path.dirname(RULES), "prometheus.yml"))
        self.assertIn(
            os.path.basename(RULES), load(os.path.join(os.path.dirname(RULES), "prometheus.yml"))["rule_files"]
        )

    def test_each_fires_in_its_failure_and_not_in_a_rolling_restart(self):
        self.promtool("test", "rules", TESTS)
        restart, *failures = load(TESTS)["tests"]
        shown = {name for series in restart["input_series"] for name in re.findall(r"^\w+", series["series"])}
        for alert in alerts():
            self.assertLessEqual(
                set(re.findall(r"\b(?:up|streamit_\w+)\b", alert["expr"])),
                shown,
                "the restart lacks a metric of the alert",
            )
        fired = [test["name"] for test in failures if any(row["exp_alerts"] for row in test["alert_rule_test"])]
        self.assertEqual(fired, [alert["alert"] for alert in alerts()])

    def test_each_has_a_severity_and_a_section(self):
        with open(os.path.join(harness.ROOT, "docs", "reference", "OPERATIONS.md"), encoding="utf-8") as file:
            headings = re.findall(r"^### (\w+)$", file.read(), re.M)
        self.assertEqual([alert["alert"] for alert in alerts()], headings)
        for alert in alerts():
            self.assertIn(alert["labels"]["severity"], ("critical", "warning"))
            self.assertRegex(alert["for"], r"^[1-9]\d*m$")
            self.assertEqual(
                alert["annotations"]["runbook_url"], "{{ $externalURL }}/user/OPERATIONS.md#" + alert["alert"].lower()
            )


@unittest.skipUnless(prometheus.INSTALLED, prometheus.MISSING)
class Live(cluster.ClusterCase):
    def firing(self):
        return {row["metric"]["alertname"] for row in self.server.query('ALERTS{alertstate="firing"}')}

    def setUp(self):
        super().setUp()
        forwarder = 'forwarder_kafka: { to = "127.0.0.1:1"; site = "s"; topics = "none"; };'
        forwarder += 'forwarder_http: { url = "http://127.0.0.1:1"; topics = "none"; dead_letter_topic = "dead"; };'
        self.brokers = self.cluster(sets=certificates.Authority(self.path("ca")).sets("transport_grpc", tls="accept"))
        for node in self.nodes:
            node.config = harness.with_plugins(self.folder, forwarder, node.config)
            node.config = harness.with_store(self.folder, node.config)
        self.brokers.start()
        self.brokers.wait_formed()
        rules = load(RULES)
        for alert in rules["groups"][0]["rules"]:
            alert["for"] = "1s"
        with open(self.path("alerts.yml"), "w", encoding="utf-8") as file:
            yaml.safe_dump(rules, file)
        self.server = prometheus.Prometheus(
            self.folder, [node.http for node in self.brokers.running], rule_files=["alerts.yml"]
        )
        self.addCleanup(self.server.close)
        harness.until("all nodes are scraped", lambda: len(self.server.query("up == 1")) == 3)
        self.cli(self.brokers.servers, "topic", "create", "--name", "orders", "--partitions", "6", "--replication", "3")
        queue_states.half_done(
            self, self.brokers.servers, self.brokers.kafka, "q", "orders", f"{queue_states.DEAD_LETTER_TOPIC}=absent"
        )

    def traffic(self):
        self.cli(self.brokers.servers, "produce", "--topic", "orders", "--size", "100", "--count", "1000")
        self.cli(
            self.brokers.servers,
            "consume",
            "--topic",
            "orders",
            "--group",
            "g",
            "--from",
            "beginning",
            "--until-end",
            "--quiet",
        )
        self.cli(self.brokers.servers, "topic", "describe", "--name", "absent", status=1)
        with grpc_client.Client(self.brokers[1]) as client:
            client.produce("absent", 0, [b"x"])
            client.fetch("absent", 0, 0)

    def test_queries_have_data_and_a_dead_node_is_reported(self):
        for title, query, legend in prometheus.dashboard():
            series = harness.until(f"{title}: {query}", lambda text=query: self.server.query(text) or self.traffic())
            for label in re.findall(r"{{(\w+)}}", legend):
                self.assertIn(label, series[0]["metric"], title)
        for alert in alerts():
            if alert["alert"] == "StreamItMirrorBehind":  # no node has its metric; tests/kafka/test_mirror.py reads it
                continue
            for selector in re.findall(r"\b(?:up|streamit_\w+)\b(?:{.*?})?", alert["expr"]):
                harness.until(f"{alert['alert']}: {selector}", lambda text=selector: self.server.query(text))
        harness.until(
            "the missing dead-letter topic is reported", lambda: "StreamItDeadLettersFailing" in self.firing()
        )
        down = {"StreamItNodeDown", "StreamItPartitionsUnderReplicated"}
        harness.until("no alert fires", lambda: not self.firing() & down)
        self.brokers[2].kill()
        harness.until("the alerts fire", lambda: down <= self.firing())
        for alert in self.server.get("alerts")["alerts"]:
            self.assertRegex(alert["annotations"]["runbook_url"], r"^http://[^/]+/user/OPERATIONS\.md#streamit\w+$")
        self.brokers[2].start()
        harness.until("the alerts end", lambda: not self.firing() & down)
        for node in self.brokers.running:
            node.kill()
        queries = {title: query for title, query, _ in prometheus.dashboard()}
        tiles = [
            queries[title]
            for title in ("Nodes down", "Controller", "Partitions offline", "Under-replicated", "Least free disk")
        ]
        harness.until(
            "without nodes, no tile looks healthy",
            lambda: [[row["value"][1] for row in self.server.query(query)] for query in tiles]
            == [["3"], [], [], [], []],
        )


if __name__ == "__main__":
    harness.main()
