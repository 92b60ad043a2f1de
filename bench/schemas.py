#!/usr/bin/python3
"""The plugin schema_registry on one node, in about 40 seconds:

    ninja -C build programs && bench/schemas.py [SECONDS [VERSIONS [URL]]]

It measures a node with and without an unused registry, the memory with 1,000 subjects in use, and the time to load
VERSIONS (default 50,000). wrk then looks up an id, and registers a schema that exists, over 50 connections for SECONDS
(default 3) each. With the URL of another registry, such as Karapace, that gets the same load.
"""

import contextlib
import json
import os
import re
import shutil
import statistics
import sys
import tempfile
import time
import urllib.request

import measure  # first: it sets the path

import grpc_client
import harness
from record_batch import Record
from registry_case import CONTENT_TYPE, Api, instances, record

SUBJECTS, CONNECTIONS, STARTS = 1000, 50, 5


def schema(number, count=10):
    return record(f"R{number}", **{f"field{i}": (["null", "string"], None) for i in range(count)})


@contextlib.contextmanager
def running(folder, name, config):
    node = harness.Node(folder, name, config=config).start()
    try:
        yield node
    finally:
        node.stop()


def unused(folder, config):
    for name, each in ("without the registry", harness.CONFIG), ("with it, unused", config):
        rows = []
        for _ in range(STARTS):
            began = time.monotonic()
            with running(folder, "unused", each) as node:
                rows.append((time.monotonic() - began, measure.memory_mb(node.process.pid, "VmRSS")))
        seconds, memory = map(statistics.median, zip(*rows))
        print(f"{name}: ready in {seconds * 1000:.0f} ms, {memory:.1f} MB")


def load(folder, config, count):
    with running(folder, "load", config) as node, grpc_client.Client(node) as client, Api(node) as api:
        client.create("_schemas", config={"cleanup.policy": "compact"})
        for number in range(0, count, 10):
            batch = []
            for i in range(number, min(number + 10, count)):
                place = {"subject": f"s{i % 4999}-value", "version": i // 4999 + 1}
                key, value = {"keytype": "SCHEMA", **place, "magic": 1}, {**place, "id": i + 1, "schema": schema(i)}
                batch.append(Record(key=json.dumps(key).encode(), value=json.dumps(value).encode()))
            client.produce("_schemas", 0, batch)

        began, cpu_s = time.monotonic(), measure.cpu_s(node.process.pid)
        api.get(f"/schemas/ids/{count}")
        seconds, cpu_s = time.monotonic() - began, measure.cpu_s(node.process.pid) - cpu_s
        print(f"{count:,} versions load in {seconds:.2f} s, with {cpu_s:.2f} s of CPU time")


def rates(folder, url, seconds):
    """Requests per second, by their kind."""
    path, body = "/subjects/bench-value/versions", json.dumps({"schema": schema(0)})
    request = urllib.request.Request(url + path, body.encode(), {"Content-Type": CONTENT_TYPE})
    with urllib.request.urlopen(request) as response:
        schema_id = json.load(response)["id"]

    script = os.path.join(folder, "post.lua")
    with open(script, "w", encoding="utf-8") as file:
        file.write(f'wrk.method = "POST"; wrk.body = [==[{body}]==]; wrk.headers["Content-Type"] = "{CONTENT_TYPE}"')

    found = {}
    for name, words in ("lookup by id", [f"{url}/schemas/ids/{schema_id}"]), (
        "registration",
        ["-s", script, url + path],
    ):
        report = measure.run(["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", *words]).decode()
        assert "Non-2xx" not in report, report
        found[name] = float(re.search(r"Requests/sec: *(\S+)", report)[1])
        assert found[name] > 0, f"{url} has sent no response in {seconds} s: give it more time"
    return found


def in_use(folder, config, seconds, other_url):
    with running(folder, "used", config) as node, Api(node) as api:
        for number in range(SUBJECTS):
            api.register(f"s{number}-value", schema(number))
            api.get(f"/schemas/ids/{api.register(f's{number}-value', schema(number, 11))}")
        print(f"{SUBJECTS:,} subjects with two versions each: {measure.memory_mb(node.process.pid, 'VmRSS'):.1f} MB")
        ours = rates(folder, f"http://{api.connection.host}:{api.connection.port}", seconds)

    theirs = rates(folder, other_url, seconds) if other_url else {}
    for name, rate in ours.items():
        print(f"{name}: {rate:,.0f} requests/s" + (f", {rate / theirs[name]:.1f} times the other's" if theirs else ""))


def main():
    seconds, count, other_url = (sys.argv[1:] + ["3", "50000", None][len(sys.argv) - 1 :])[:3]
    if not shutil.which("wrk"):
        sys.exit("wrk is missing: run tools/install-deps.sh bench")

    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder:
        config = harness.with_plugins(folder, instances())
        unused(folder, config)
        load(folder, config, int(count))
        in_use(folder, config, int(seconds), other_url)


if __name__ == "__main__":
    main()
