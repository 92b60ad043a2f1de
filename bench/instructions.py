#!/usr/bin/env tests/python
"""Instructions that a node executes for one batch: bench/instructions.py OLD NEW

OLD and NEW are two build folders or installations. Each node runs under callgrind, and serves 2,000 requests of each
kind, one at a time. A batch has ten records of 100 bytes. The counts hardly depend on other load, so they show a change
of 1 %, which a timing cannot. Only instructions in user space are counted. Needs valgrind.

NEW runs twice. The second time, its partition has had a transaction before the count begins.

The accounting is the cost of the functions in ACCOUNTING, with all that they call. Code that is inlined elsewhere is
not included.
"""

import os
import re
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import grpc_client  # needs the path above
import record_batch

COUNT, RECORDS = 2000, 10
BATCH = record_batch.encode([record_batch.Record(value=b"x" * 100, timestamp=int(time.time() * 1000))] * RECORDS)
ACCOUNTING = re.compile(
    r"pool_|net_(claim|slices|client_key)|net_unread|net_arena_(check|reserve|cover|set_account)|h2_call_set_client|"
    r"rpc_client_|rpc_fetch_charge|response_charge|broker_(budget|admission)_"
)


def produce(client):
    for _ in range(COUNT):
        assert not client.produce("t", 0, BATCH).HasField("error")


def fetch(client):
    for i in range(COUNT):
        assert len(client.fetch("t", 0, i * RECORDS, max_bytes=1).batches) == len(BATCH)


def accounting(dump):
    """The instructions of the calls that enter ACCOUNTING. A function that is called only from there belongs to it."""
    names = dict(re.findall(r"^c?fn=(\(\d+\)) (.*)", dump, re.M))
    calls = [
        (caller, callee, int(cost))
        for caller, body in re.findall(r"^fn=(\(\d+\))(.*?)(?=^fn=|\Z)", dump, re.M | re.S)
        for callee, cost in re.findall(r"^cfn=(\(\d+\)).*\ncalls=.*\n\S+ (\d+)", body, re.M)
    ]
    inside = {key for key, name in names.items() if ACCOUNTING.match(name)}
    while (
        more := {callee for _, callee, _ in calls}
        - {callee for caller, callee, _ in calls if caller not in inside}
        - inside
    ):
        inside |= more
    return sum(cost for caller, callee, cost in calls if caller not in inside and callee in inside)


def instructions(node, folder, work, client):
    """Run `work` between a reset and a dump of callgrind's counters. Returns all instructions of a request, and those
    of the accounting."""
    subprocess.run(["callgrind_control", "--zero", str(node.pid)], check=True, capture_output=True)
    work(client)
    subprocess.run(["callgrind_control", "--dump", str(node.pid)], check=True, capture_output=True)
    dump = max(name for name in os.listdir(folder) if name.startswith("counts."))
    with open(os.path.join(folder, dump), encoding="utf-8") as file:
        text = file.read()
    return int(re.search(r"^summary: (\d+)", text, re.M).group(1)) / COUNT, accounting(text) / COUNT


def config_for(folder):
    """etc/standalone.cfg on free ports."""
    with open(os.path.join(ROOT, "etc", "standalone.cfg"), encoding="utf-8") as file:
        text = re.sub(r"\bport = \d+", "port = 0", file.read())
    with open(os.path.join(folder, "node.cfg"), "w", encoding="utf-8") as file:
        file.write(text)
    return file.name


def measure(build, transaction=False):
    """Instructions for each request, by kind."""
    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder:
        command = [
            "valgrind",
            "-q",
            "--tool=callgrind",
            f"--callgrind-out-file={folder}/counts",
            os.path.join(build, "bin", "streamitd"),
            "--config",
            config_for(folder),
            "--set",
            f"node.data_dir={folder}/data",
        ]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as node:
            try:
                ready = next(line for line in node.stderr if '"event":"ready"' in line)
                server = re.search(r'"transport_grpc":"([^"]+)"', ready).group(1)
                with grpc_client.Client(server) as client:
                    client.create("t")
                    produce(client)  # the first requests open files and register metrics
                    if transaction:
                        subprocess.run(
                            [
                                os.path.join(build, "bin", "streamit"),
                                "--server",
                                server,
                                "produce",
                                "--topic",
                                "t",
                                "--transactional-id",
                                "once",
                            ],
                            input=b"x\n",
                            check=True,
                            capture_output=True,
                        )
                    return {work.__name__: instructions(node, folder, work, client) for work in (produce, fetch)}
            finally:
                node.terminate()


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    old, new, after = measure(sys.argv[1]), measure(sys.argv[2]), measure(sys.argv[2], transaction=True)
    for kind in old:
        (was, was_part), (now, part), (then, _) = old[kind], new[kind], after[kind]
        print(
            f"{kind}: {was:,.0f} -> {now:,.0f} instructions for a batch, ratio {now / was:.3f}; "
            f"after a transaction {then:,.0f}, ratio {then / was:.3f}"
        )
        print(
            f"  accounting: {was_part:,.0f} -> {part:,.0f}, which is {part / now:.1%}; the difference is {(part - was_part) / now:.1%}"
        )


if __name__ == "__main__":
    main()
