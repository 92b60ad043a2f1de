#!/usr/bin/env tests/python
"""Slow jobs of queue groups beside Kafka's share groups: bench/workers.py BUILD [--job-ms N] [--lock-ms N] [--no-kafka]

Each scenario has its own group and topic, with six partitions on three nodes. Its workers take one job at a time, and
sleep for it. So all scenarios of a system run at once. An even load has the same number of jobs in each partition; an
uneven one has all in the first. A job is dropped if no accept of it was confirmed. The exit status is 1 if StreamIt
repeats or drops more, or takes over 1.1 times as long.
"""

import argparse
import collections
import contextlib
import itertools
import os
import queue
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time

if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = sys.argv.pop(1)  # what is imported below looks for the programs there

import measure
import peers
from measure import Failure, harness

import kafka_java
import kafka_queue
import kafka_wire

NODES, PARTITIONS, RATIO_MAX = 3, 6, 1.1
SETTLE_S = 3  # three heartbeats, so that each worker has its final partitions
JAVA_MODES = {"java": "batch_optimized", "java-record_limit": "record_limit"}
KAFKA = {
    "share.coordinator.state.topic.num.partitions": 1,
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.min.heartbeat.interval.ms": 1000,
    "group.share.heartbeat.interval.ms": 1000,
}


class Scenario(collections.namedtuple("Scenario", "client workers load")):
    @property
    def name(self):
        return f"{self.client}-{self.workers}-{self.load}"

    @property
    def jobs(self):
        """The partition of each job."""
        return list(range(PARTITIONS)) * self.workers if self.load == "even" else [0] * max(self.workers, PARTITIONS)


SCENARIOS = [
    Scenario(*values) for values in itertools.product([*JAVA_MODES, "librdkafka"], (2, 6, 20), ("even", "uneven"))
]
Run = collections.namedtuple("Run", "job confirmed ended")
Result = collections.namedtuple("Result", "repeats drops seconds")


def start_workers(servers, job_ms, lines):
    """Returns one process for each library. Their output goes to the queue `lines`, and None when one ends."""

    def read(process):
        for line in process.stdout:
            group, job, confirmed = line.split()
            lines.put((group, Run(job, confirmed == "1", time.monotonic())))
        lines.put(None)

    workers = [scenario for scenario in SCENARIOS for _ in range(scenario.workers)]
    java = kafka_java.command(
        os.path.join(measure.HERE, "loads/SlowWorkers.java"),
        servers.bootstrap,
        job_ms,
        *(f"{each.name}:{JAVA_MODES[each.client]}" for each in workers if each.client in JAVA_MODES),
    )
    python = [
        sys.executable,
        os.path.join(measure.HERE, "loads/slow_workers.py"),
        servers.bootstrap,
        str(job_ms),
        *(each.name for each in workers if each.client not in JAVA_MODES),
    ]

    processes = [harness.spawn(["nice", *command], stdout=subprocess.PIPE, text=True) for command in (java, python)]
    for process in processes:
        threading.Thread(target=read, args=(process,), daemon=True).start()
    return processes


def create_group(servers, scenario):
    """So that the workers need not wait for the internal topics."""
    servers.call("FindCoordinator", 3, key=scenario.name)
    servers.partitions("__consumer_offsets")
    with kafka_queue.Worker(servers.bootstrap, scenario.name, [scenario.name]):
        if isinstance(servers, peers.Kafka):
            servers.partitions("__share_group_state")


def wait_assigned(servers, scenario):
    def assigned():
        time.sleep(0.1)
        groups = [
            servers.call("ShareGroupDescribe", 1, node, group_ids=[scenario.name])["groups"][0]
            for node in servers.addresses
        ]
        return (
            sum(bool(member["assignment"]["topic_partitions"]) for group in groups for member in group["members"])
            == scenario.workers
        )

    harness.until(f"{servers.name}: the workers of {scenario.name} have partitions", assigned)


def produce(servers, scenario):
    """Each job is a batch. Returns when the first one was sent."""
    leaders = {each["partition_index"]: each["leader_id"] for each in servers.partitions(scenario.name)}
    with contextlib.ExitStack() as stack:
        wires = {
            node: stack.enter_context(kafka_wire.Connection(address)) for node, address in servers.addresses.items()
        }
        began = time.monotonic()
        for job, partition in enumerate(scenario.jobs):
            data = [
                {
                    "name": scenario.name,
                    "partition_data": [{"index": partition, "records": kafka_wire.batch([b"%d" % job])}],
                }
            ]
            wires[leaders[partition]].send("Produce", 9, acks=1, timeout_ms=30000, topic_data=data)

        for partition in scenario.jobs:
            response = wires[leaders[partition]].receive()["responses"][0]["partition_responses"][0]
            if response["error_code"]:
                raise Failure(f"{servers.name}: {response}")
    return began


def collect(lines, quiet_s):
    """The runs of each group, once no job has ended for `quiet_s`."""
    runs = collections.defaultdict(list)
    with contextlib.suppress(queue.Empty):
        for group, run in iter(lambda: lines.get(timeout=quiet_s), None):
            runs[group].append(run)
        raise Failure("the workers have failed")
    return runs


def measure_system(servers, options):
    settings = {"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": options.lock_ms}
    for scenario in SCENARIOS:
        servers.create(scenario.name, PARTITIONS, {"retention.ms": -1})
        if code := kafka_queue.set_settings(servers.bootstrap, scenario.name, settings):
            raise Failure(f"{servers.name} refuses {settings} with error {code}")
        create_group(servers, scenario)

    lines = queue.Queue()
    processes = start_workers(servers, options.job_ms, lines)
    for scenario in SCENARIOS:
        wait_assigned(servers, scenario)
    time.sleep(SETTLE_S)

    print(time.strftime("%T"), "the workers have joined", file=sys.stderr, flush=True)
    began = {scenario: produce(servers, scenario) for scenario in SCENARIOS}
    runs = collect(lines, (options.lock_ms + options.job_ms) / 1000 + 2)
    for process in processes:
        process.kill()

    results = {}
    for scenario in SCENARIOS:
        own = runs[scenario.name]
        if not own:
            raise Failure(f"{servers.name}: no job of {scenario.name} has run")
        results[scenario] = Result(
            repeats=len(own) - len({run.job for run in own}),
            drops=len(scenario.jobs) - len({run.job for run in own if run.confirmed}),
            seconds=own[-1].ended - began[scenario],
        )
    return results


def report(ours, kafka=None):
    """Returns whether a target was missed."""
    missed = False
    print(f"{'StreamIt / Kafka':28}{'jobs':>5}{'repeats':>14}{'drops':>14}{'seconds':>14}  ratio")
    for scenario, result in ours.items():
        results = [result, kafka[scenario]] if kafka else [result]
        cells = [" / ".join(str(round(value, 1)) for value in values).rjust(14) for values in zip(*results)]
        if kafka:
            other = kafka[scenario]
            ratio = result.seconds / other.seconds
            worse = result.repeats > other.repeats or result.drops > other.drops or ratio > RATIO_MAX
            cells.append(f"{ratio:7.2f}{'  missed' if worse else ''}")
            missed |= worse
        print(f"{scenario.name:28}{len(scenario.jobs):5}", *cells, sep="")
    return missed


def main():
    parser = argparse.ArgumentParser(
        prog="bench/workers.py BUILD", description=__doc__.split("\n\n")[1], allow_abbrev=False
    )
    parser.add_argument("--job-ms", type=int, default=3000, help="how long a job takes (default: 3000)")
    parser.add_argument("--lock-ms", type=int, default=5000, help="share.record.lock.duration.ms (default: 5000)")
    parser.add_argument("--no-kafka", action="store_true", help="skip Apache Kafka")
    options, results = parser.parse_args(), []
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda which, _: sys.exit(128 + which))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    peers.BROKER_JVM = kafka_java.JAVA  # the brokers are almost idle, so a quick start matters more than compiled code
    systems = [(peers.StreamIt, ())] if options.no_kafka else [(peers.StreamIt, ()), (peers.Kafka, KAFKA)]
    with tempfile.TemporaryDirectory(prefix="streamit-bench-") as folder:
        try:
            for system, settings in systems:
                print(time.strftime("%T"), system.name, file=sys.stderr, flush=True)
                with contextlib.closing(system(tempfile.mkdtemp(dir=folder), NODES, settings)) as servers:
                    results.append(measure_system(servers, options))
        finally:
            harness._kill_all()
    sys.exit(report(*results))


if __name__ == "__main__":
    main()
