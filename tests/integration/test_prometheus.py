#!/usr/bin/env tests/python
"""A real Prometheus scrapes a node and answers what an operator asks; promtool finds nothing to complain about."""

import json
import os
import subprocess
import time
import unittest

import harness
import prometheus


@unittest.skipUnless(prometheus.INSTALLED, prometheus.MISSING)
class Prometheus(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()

    def query(self, text):
        """The value of the first series, or None."""
        result = self.prometheus.query(text)
        return float(result[0]["value"][1]) if result else None

    def wait_query(self, text, expected):
        harness.until(
            lambda: f"{text} is {self.query(text)}", lambda: (value := self.query(text)) is not None and expected(value)
        )

    def test_it_scrapes_and_answers(self):
        self.prometheus = prometheus.Prometheus(self.folder, [self.host.http])
        self.addCleanup(self.prometheus.close)
        self.wait_query("up", lambda v: v == 1)
        self.cli(self.host, "topic", "create", "--name", "t")
        for round_ in (1, 2, 3):  # rates need several samples
            self.cli(self.host, "produce", "--topic", "t", "--size", "100", "--count", "1000")
            self.wait_query("sum(streamit_produce_records_total)", lambda v, count=1000 * round_: v == count)
        self.cli(self.host, "consume", "--topic", "t", "--from", "beginning", "--until-end", "--quiet")
        self.wait_query("sum(rate(streamit_produce_records_total[10m]))", lambda v: v > 0)
        self.wait_query('streamit_topic_fetched_bytes_total{topic="t"}', lambda v: v > 300000)
        self.wait_query(
            "histogram_quantile(0.99, sum by (le) (rate(streamit_produce_seconds_bucket[10m])))", lambda v: 0 < v < 60
        )
        self.wait_query(
            'histogram_quantile(0.5, rate(streamit_produce_stage_seconds_bucket{stage="append"}[10m]))',
            lambda v: 0 <= v < 60,
        )
        self.wait_query('sum(streamit_grpc_requests_total{code="OK"})', lambda v: v >= 4)
        self.wait_query("process_start_time_seconds", lambda v: abs(v - time.time()) < 600)
        harness.until(
            "a scrape without an error",
            lambda: [t["lastError"] for t in self.prometheus.get("targets")["activeTargets"]] == [""],
        )

    def test_every_alert_of_the_document_is_a_query(self):
        with open(os.path.join(harness.ROOT, "docs", "reference", "METRICS.md"), encoding="utf-8") as file:
            rows = file.read().partition("## What to alert on")[2].partition("\n## ")[0]
        alerts = [line.split("`")[1] for line in rows.splitlines() if line.startswith("| ") and "`" in line]
        self.assertGreater(len(alerts), 8)
        rules = {
            "groups": [
                {"name": "streamit", "rules": [{"alert": f"Alert{i}", "expr": expr} for i, expr in enumerate(alerts)]}
            ]
        }
        path = self.path("rules.yml")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(rules, file)  # JSON is YAML
        done = subprocess.run(
            ["promtool", "check", "rules", path], capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_promtool_finds_nothing(self):
        self.cli(self.host, "topic", "create", "--name", "t", "--partitions", "3")
        self.cli(self.host, "produce", "--topic", "t", data=b"x\n")
        metrics = self.host.get("/metrics")[1]
        done = subprocess.run(
            ["promtool", "check", "metrics"], input=metrics, capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual((done.returncode, done.stdout + done.stderr), (0, ""))


if __name__ == "__main__":
    harness.main()
