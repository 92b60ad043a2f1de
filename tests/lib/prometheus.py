"""A real Prometheus, and the queries of the dashboard.

    server = Prometheus(folder, ["127.0.0.1:9090"])
    server.query("sum(up)")                              the series of the answer, [{"metric": {...}, "value": [time,
                                                         "1"]}]
    server.close()
"""

import json
import os
import shutil
import subprocess
import urllib.parse
import urllib.request

import harness

DASHBOARD = os.path.join(harness.ROOT, "deploy/grafana/dashboards/streamit.json")
INSTALLED = shutil.which("prometheus") and shutil.which("promtool")
MISSING = "no Prometheus here: tools/install-deps.sh slow"


def dashboard(cluster=".*", interval="1m"):
    """(title, query, legend) of everything that the dashboard asks, with Grafana's variables replaced."""
    with open(DASHBOARD, encoding="utf-8") as file:
        return [
            (
                panel["title"],
                target["expr"].replace("$cluster", cluster).replace("$__rate_interval", interval),
                target.get("legendFormat", ""),
            )
            for panel in json.load(file)["panels"]
            for target in panel.get("targets", [])
        ]


class Prometheus:
    def __init__(self, folder, targets, **config):
        """@param config further sections of its configuration"""
        self.address = f"127.0.0.1:{harness.reserve_port()}"
        path = os.path.join(folder, "prometheus.yml")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(
                {
                    "global": {"scrape_interval": "500ms", "scrape_timeout": "500ms", "evaluation_interval": "500ms"},
                    "scrape_configs": [{"job_name": "streamit", "static_configs": [{"targets": targets}]}],
                    **config,
                },
                file,
            )  # JSON is YAML
        self.log = os.path.join(folder, "prometheus.log")
        with open(self.log, "wb") as log:
            self.process = harness.spawn(
                [
                    "prometheus",
                    f"--config.file={path}",
                    f"--web.listen-address={self.address}",
                    f"--storage.tsdb.path={os.path.join(folder, 'tsdb')}",
                    "--log.level=warn",
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, "GOMAXPROCS": "1"},
            )
        harness.until(lambda: "Prometheus is ready: " + harness.read(self.log).decode(errors="replace"), self._ready)

    def _ready(self):
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=harness.WAIT_S):
                return True
        except OSError:
            return False

    def close(self):
        self.process.kill()
        self.process.wait()
        harness._running.pop(self.process.pid, None)

    def get(self, path, **parameters):
        """The data of an answer of its HTTP API."""
        with urllib.request.urlopen(
            f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=30
        ) as answer:
            return json.load(answer)["data"]

    def query(self, text):
        return self.get("query", query=text)["result"]
