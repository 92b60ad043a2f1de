#!/usr/bin/env tests/python
"""The plugin http_records beside a bare libmicrohttpd server, in about a minute:

    ninja -C build programs raw_http && bench/http_posts.py [SECONDS] [--beside OLD_BUILD [--only-many]] [--write]

It measures the memory and the threads for 1,000 reads that wait. Then wrk posts single records of 100 bytes over 50
connections, for SECONDS (default 3) in each round. The bare server runs with one thread and with one for each core, and
the faster one counts. With --beside, it compares the CPU time of two builds for a post of 1,000 records. Each node has
the schema registry with a subject for another topic. STREAMIT_BUILD selects another build.
"""

import contextlib
import json
import os
import re
import shutil
import statistics
import sys

import measure  # first: it sets the path

import harness
import http_records
import registry_case
import report
import slow_disk

READS, CONNECTIONS, ROUNDS = 1000, 50, 3
MANY, MANY_POSTS, MANY_ROUNDS = 1000, 100, 7
SETTINGS = f"wrk posts single records of 100 B. The bare server is baselines/http.c. Medians of {ROUNDS} rounds."
SLOW = "StreamIt, slow disk"
WRK_SCRIPT = 'wrk.method = "POST"; wrk.body = string.rep("x", 100); wrk.headers["Content-Type"] = "text/plain"'


def start_streamit(stack, folder, name="node", build=harness.BUILD, prefix=()):
    config = harness.with_plugins(folder, http_records.instances() + registry_case.instances())
    node = harness.Node(folder, name, config=config)
    node.daemon = os.path.abspath(os.path.join(build, "bin", "streamitd"))
    node.prefix = prefix
    stack.callback(node.start().kill)
    for topic in "idle", "bench":
        measure.run([harness.CLI, "--server", node.server, "topic", "create", topic, "--partitions", 1])
    return node


def start_bare(stack, threads):
    port = measure.free_port()
    process = harness.spawn([measure.program("raw_http"), port, threads])
    stack.callback(measure.end, process)
    measure.wait_port(port, process)
    return process.pid, f"127.0.0.1:{port}"


def waiting_reads(figures, node, client):
    pid = node.process.pid

    def usage():
        return measure.memory_mb(pid, "VmRSS"), len(os.listdir(f"/proc/{pid}/task"))

    assert client.values("idle") == ([], 0)
    memory_before, threads_before = usage()

    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(contextlib.closing(http_records.Client(node))) for _ in range(READS)]
        for reader in readers:
            reader.begin_read("idle", "offset=0&wait_ms=60000")
        assert client.values("idle", "wait_ms=1000") == ([], 0)
        cpu_pct, (memory, threads) = measure.idle_cpu_pct(pid, 2), usage()

        client.post("idle", b"x")
        for reader in readers:
            response = reader.receive()
            assert response.json.get("next_offset") == 1, response

    figures.add("more memory", memory - memory_before, "MB")
    figures.add("more threads", threads - threads_before)
    figures.add("CPU", cpu_pct, "% of a core")


def load(pid, address, script, seconds):
    """Requests per second, microseconds of the server's CPU time for each, and their number."""
    before = measure.cpu_s(pid)
    command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "-s", script, f"http://{address}/topics/bench"]
    output = measure.run(command).decode()
    assert "Non-2xx" not in output and "Socket errors" not in output, output

    count = int(re.search(r"(\d+) requests in", output)[1])
    return float(re.search(r"Requests/sec: *(\S+)", output)[1]), (measure.cpu_s(pid) - before) / count * 1e6, count


def posts(figures, servers, client, script, seconds):
    rounds = [{name: load(*server, script, seconds) for name, server in servers.items()} for _ in range(ROUNDS)]
    stored = client.values("bench", "offset=end")[1]
    assert stored >= sum(each["StreamIt"][2] for each in rounds), "records are missing"

    for name in servers:
        rate, cpu_us, _ = map(statistics.median, zip(*(each[name] for each in rounds)))
        figures.add(name, rate, "requests/s")
        figures.add("its CPU per request", cpu_us, "us")

    for name in "StreamIt", SLOW:
        ratios = [each[name][0] / max(each[bare][0] for bare in each if bare.startswith("bare")) for each in rounds]
        figures.add(f"{name} / bare", statistics.median(ratios))


def many_cpu_us(node: harness.Node, body: str) -> float:
    """Microseconds of the node's CPU time for one post."""
    with contextlib.closing(http_records.Client(node)) as client:
        before = measure.cpu_s(node.process.pid)
        for _ in range(MANY_POSTS):
            text = client.send("POST", "/topics/bench", body, content_type=http_records.JSON).connection.getresponse()
            assert text.read().count(b'"error":null') == MANY, "records are missing"
        return (measure.cpu_s(node.process.pid) - before) / MANY_POSTS * 1e6


def orders() -> list[dict[str, object]]:
    """Records of about 100 bytes, with a key."""
    return [
        {"key": f"user-{i}", "value": {"id": i, "item": f"item-{i % 97}", "total": i / 4, "note": "x" * 48}}
        for i in range(MANY)
    ]


def many(figures: report.Report, nodes: list[harness.Node]) -> None:
    for node in nodes:
        with registry_case.Api(node) as registry:
            registry.register("other-value", '"string"')

    for name, separators in ("compact", (",", ":")), ("with spaces", None):
        body = json.dumps({"records": orders()}, separators=separators)
        rounds = [[many_cpu_us(node, body) for node in nodes] for _ in range(MANY_ROUNDS)]
        figures.add(f"CPU, {name}", statistics.median(new for new, _ in rounds), "us")
        figures.add("ratio to the other build", statistics.median(new / old for new, old in rounds))


def main():
    parser = report.parser(__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=3, metavar="SECONDS")
    parser.add_argument("--beside", metavar="OLD_BUILD")
    parser.add_argument("--only-many", action="store_true", help="leave out the reads and the single records")
    options = parser.parse_args()
    if options.only_many and not options.beside:
        parser.error("--only-many needs --beside")
    if not options.only_many and not shutil.which("wrk"):
        sys.exit("wrk is missing: run tools/install-deps.sh bench")

    with measure.workplace(options.dir) as folder, contextlib.ExitStack() as stack:
        figures = report.Report("http", "Records over HTTP", SETTINGS, folder, options.write)
        if options.beside:
            with contextlib.ExitStack() as pair, figures.part("many", f"a post of {MANY:,} records"):
                builds = {"new": harness.BUILD, "old": options.beside}
                many(figures, [start_streamit(pair, folder, *each) for each in builds.items()])
        if options.only_many:
            return

        node = start_streamit(stack, folder)
        client = stack.enter_context(contextlib.closing(http_records.Client(node)))
        with figures.part("reads", f"{READS:,} reads that wait"):
            waiting_reads(figures, node, client)
        client.close()  # the next request connects again, so that no idle timeout matters

        script = os.path.join(folder, "post.lua")
        with open(script, "w", encoding="utf-8") as file:
            file.write(WRK_SCRIPT)

        slow = slow_disk.place(folder)
        nodes = {"StreamIt": node, SLOW: start_streamit(stack, slow.folder, "slow", prefix=slow.prefix)}
        servers = {name: (each.process.pid, http_records.address(each)) for name, each in nodes.items()}
        servers |= {f"bare, threads: {count}": start_bare(stack, count) for count in {1, os.cpu_count()}}
        with figures.part("posts", f"{CONNECTIONS} connections post for {options.seconds} s"):
            posts(figures, servers, client, script, options.seconds)


if __name__ == "__main__":
    main()
