#!/usr/bin/python3
"""The plugin http_records beside a bare libmicrohttpd server, in about 40 seconds:

    ninja -C build programs raw_http && bench/http_posts.py [SECONDS]

It measures the memory and the threads for 1,000 reads that wait. Then wrk posts single records of 100 bytes over 50
connections, for SECONDS (default 3) in each round. The bare server runs with one thread and with one for each core, and
the faster one counts. STREAMIT_BUILD selects another build.
"""

import contextlib
import os
import re
import resource
import shutil
import statistics
import sys
import tempfile

import measure  # first: it sets the path

import harness
import http_records

READS, CONNECTIONS, ROUNDS = 1000, 50, 3
WRK_SCRIPT = 'wrk.method = "POST"; wrk.body = string.rep("x", 100); wrk.headers["Content-Type"] = "text/plain"'


def start_streamit(stack, folder):
    node = harness.Node(folder, config=harness.with_plugins(folder, http_records.instances())).start()
    stack.callback(node.kill)
    for topic in "idle", "bench":
        measure.run([harness.CLI, "--server", node.server, "topic", "create", topic, "--partitions", 1])
    return node


def start_bare(stack, threads):
    port = measure.free_port()
    process = harness.spawn([measure.program("raw_http"), port, threads])
    stack.callback(measure.end, process)
    measure.wait_port(port, process)
    return process.pid, f"127.0.0.1:{port}"


def waiting_reads(node, client):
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

    print(f"{READS:,} reads that wait")
    print(f"  {memory - memory_before:.1f} MB more, {memory:.1f} MB in all, {cpu_pct:.1f} % of a core")
    print(f"  {threads_before} threads before, {threads} with them")


def load(pid, address, script, seconds):
    """Requests per second, microseconds of the server's CPU time for each, and their number."""
    before = measure.cpu_s(pid)
    command = ["wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "-s", script, f"http://{address}/topics/bench"]
    report = measure.run(command).decode()
    assert "Non-2xx" not in report and "Socket errors" not in report, report

    count = int(re.search(r"(\d+) requests in", report)[1])
    return float(re.search(r"Requests/sec: *(\S+)", report)[1]), (measure.cpu_s(pid) - before) / count * 1e6, count


def posts(servers, client, script, seconds):
    rounds = [{name: load(*server, script, seconds) for name, server in servers.items()} for _ in range(ROUNDS)]
    stored = client.values("bench", "offset=end")[1]
    assert stored >= sum(each["StreamIt"][2] for each in rounds), "records are missing"

    print(f"{CONNECTIONS} connections that post single records")
    for name in servers:
        rate, cpu_us, _ = map(statistics.median, zip(*(each[name] for each in rounds)))
        print(f"  {name:16} {rate:9,.0f} requests/s; CPU per request: {cpu_us:.1f} us")

    ratios = [each.pop("StreamIt")[0] / max(each.values())[0] for each in rounds]
    print(f"  ratio of the rates: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def main():
    seconds = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    if not shutil.which("wrk"):
        sys.exit("wrk is missing: run tools/install-deps.sh bench")

    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder, contextlib.ExitStack() as stack:
        node = start_streamit(stack, folder)
        client = stack.enter_context(contextlib.closing(http_records.Client(node)))
        waiting_reads(node, client)
        client.close()  # the next request connects again, so that no idle timeout matters

        script = os.path.join(folder, "post.lua")
        with open(script, "w", encoding="utf-8") as file:
            file.write(WRK_SCRIPT)

        servers = {"StreamIt": (node.process.pid, http_records.address(node))}
        servers |= {f"bare, threads: {count}": start_bare(stack, count) for count in {1, os.cpu_count()}}
        posts(servers, client, script, seconds)


if __name__ == "__main__":
    main()
