#!/usr/bin/env tests/python
"""The plugin schema_registry on one node, in about 40 seconds:

    ninja -C build programs && bench/schemas.py [SECONDS [VERSIONS [URL]]] [--write]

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
import time
import urllib.request

import measure  # first: it sets the path

import grpc_client
import harness
import report
from record_batch import Record
from registry_case import CONTENT_TYPE, Api, instances, record

SUBJECTS, CONNECTIONS, STARTS = 1000, 50, 5
SETTINGS = f"One node, and Avro records with ten fields. wrk has {CONNECTIONS} connections."


def schema(number, count=10):
    return record(f"R{number}", **{f"field{i}": (["null", "string"], None) for i in range(count)})


@contextlib.contextmanager
def running(folder, name, config):
    node = harness.Node(folder, name, config=config).start()
    try:
        yield node
    finally:
        node.stop()


def unused(figures, folder, config):
    for name, each in ("without the registry", harness.CONFIG), ("with it, unused", config):
        rows = []
        for _ in range(STARTS):
            began = time.monotonic()
            with running(folder, "unused", each) as node:
                rows.append((time.monotonic() - began, measure.memory_mb(node.process.pid, "VmRSS")))
        seconds, memory = map(statistics.median, zip(*rows))
        figures.add(f"{name}: ready", seconds * 1000, "ms")
        figures.add("its memory", memory, "MB")


def load(figures, folder, config, count):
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
        figures.add("time", seconds, "s")
        figures.add("CPU time", cpu_s, "s")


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
        output = measure.run(["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", *words]).decode()
        assert "Non-2xx" not in output, output
        found[name] = float(re.search(r"Requests/sec: *(\S+)", output)[1])
        assert found[name] > 0, f"{url} has sent no response in {seconds} s: give it more time"
    return found


def in_use(figures, folder, config, seconds, other_url):
    with running(folder, "used", config) as node, Api(node) as api:
        for number in range(SUBJECTS):
            api.register(f"s{number}-value", schema(number))
            api.get(f"/schemas/ids/{api.register(f's{number}-value', schema(number, 11))}")
        figures.add("memory", measure.memory_mb(node.process.pid, "VmRSS"), "MB")
        ours = rates(folder, f"http://{api.connection.host}:{api.connection.port}", seconds)

    theirs = rates(folder, other_url, seconds) if other_url else {}
    for name, rate in ours.items():
        figures.add(name, rate, "requests/s")
        if theirs:
            figures.add("ratio to the other registry", rate / theirs[name])


def main():
    parser = report.parser(__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=3, metavar="SECONDS")
    parser.add_argument("versions", nargs="?", type=int, default=50000, metavar="VERSIONS")
    parser.add_argument("url", nargs="?", metavar="URL")
    options = parser.parse_args()
    if not shutil.which("wrk"):
        sys.exit("wrk is missing: run tools/install-deps.sh bench")

    with measure.workplace(options.dir) as folder:
        figures = report.Report("schemas", "The schema registry", SETTINGS, folder, options.write)
        config = harness.with_plugins(folder, instances())

        with figures.part("unused", f"the median of {STARTS} starts"):
            unused(figures, folder, config)
        with figures.part("loading", f"loading {options.versions:,} versions"):
            load(figures, folder, config, options.versions)
        with figures.part("in use", f"{SUBJECTS:,} subjects with two versions each; {options.seconds} s for a rate"):
            in_use(figures, folder, config, options.seconds, options.url)


if __name__ == "__main__":
    main()
