#!/usr/bin/env tests/python
"""The CPU time of the plugin http_records for a read of 1,000 records, in about half a minute:

    ninja -C build programs && bench/http_reads.py [READS] [--beside OLD_BUILD] [--write]

It reads the same orders READS times (default 100) in each round: from one partition, from a whole topic of 12
partitions, and from that topic with a filter that all of them match. With --beside, the ratios are to the other build's
read of one partition, in the same round. Only the filter needs the process of the plugin serde, whose time is included.
STREAMIT_BUILD selects another build.
"""

import contextlib
import glob
import json
import statistics

import measure  # first: it sets the path

import harness
import http_posts
import http_records
import report

RECORDS, PARTITIONS, ROUNDS = 1000, 12, 7
SETTINGS = f"The orders have about 100 bytes of JSON, and a key. Medians of {ROUNDS} rounds."
ONE = "/topics/bench/partitions/0/records?offset=0"
PATHS = {"one partition": ONE, "a whole topic": "/topics/wide/records", "a filter": "/topics/wide/records?filter=item"}


def start(stack: contextlib.ExitStack, folder: str, name: str, build: str) -> harness.Node:
    node: harness.Node = http_posts.start_streamit(stack, folder, name, build)
    measure.run([harness.CLI, "--server", node.server, "topic", "create", "wide", "--partitions", PARTITIONS])

    with contextlib.closing(http_records.Client(node)) as client:
        for topic in "bench", "wide":
            response = client.post(topic, json.dumps({"records": http_posts.orders()}), content_type=http_records.JSON)
            assert response.status == 200, response
    return node


def cpu_s(node: harness.Node) -> float:
    """The CPU time of a node and its running children."""
    assert node.process
    pid = node.process.pid
    children = [
        int(child) for path in glob.glob(f"/proc/{pid}/task/*/children") for child in harness.read(path).split()
    ]
    return float(sum(map(measure.cpu_s, [pid, *children])))


def read_cpu_us(node: harness.Node, path: str, reads: int) -> float:
    with contextlib.closing(http_records.Client(node)) as client:
        assert len(client.get(path).json["records"]) == RECORDS, "records are missing"

        before = cpu_s(node)
        for _ in range(reads):
            body = client.send("GET", path).connection.getresponse().read()
            assert body.count(b'"offset":') == RECORDS, "records are missing"
        return (cpu_s(node) - before) / reads * 1e6


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("reads", nargs="?", type=int, default=100, metavar="READS")
    parser.add_argument("--beside", metavar="OLD_BUILD")
    options = parser.parse_args()

    with measure.workplace(options.dir) as folder, contextlib.ExitStack() as stack:
        node = start(stack, folder, "new", harness.BUILD)
        loads = {name: (node, path) for name, path in PATHS.items()}
        if options.beside:
            loads["the other build"] = start(stack, folder, "old", options.beside), ONE

        figures = report.Report("http_reads", "Reads over HTTP", SETTINGS, folder, options.write)
        with figures.part("many", f"a read of {RECORDS:,} records"):
            rounds = [{name: read_cpu_us(*load, options.reads) for name, load in loads.items()} for _ in range(ROUNDS)]
            for name in loads:
                figures.add(f"CPU, {name}", statistics.median(each[name] for each in rounds), "us")
                if options.beside and name in PATHS:
                    ratios = [each[name] / each["the other build"] for each in rounds]
                    figures.add("ratio to the other build", statistics.median(ratios))


if __name__ == "__main__":
    main()
