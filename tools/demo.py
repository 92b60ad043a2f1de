#!/usr/bin/env python3
"""Three nodes are one log, and four consumers read it as a group. A consumer and a leader are killed under load, and
nothing is lost. Takes less than two minutes.

    tools/demo.py [--rate N] [--seconds N]      STREAMIT_BUILD: the build folder; default: build

Uses a folder and addresses of its own, so it disturbs no other daemon; removes everything at the end. Exit status 0
with "demo: PASSED", or 1 with "demo: FAILED: why".
"""

import argparse
import array
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))

import harness
from cluster import Cluster

TOPIC, PARTITIONS, CONSUMERS, RECORD = "orders", 6, 4, 1000
GROUP = "g1"
PROBE = b"probe"


class Consumer:
    """A process of the group, and the offsets that it has processed."""

    def __init__(self, demo, name):
        self.name = name
        self.offsets = [array.array("q") for _ in range(PARTITIONS)]
        self.process = demo.client(
            "consume",
            "--topic",
            TOPIC,
            "--group",
            GROUP,
            "--from",
            "beginning",
            "--format",
            "%p %o %v",
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=1 << 20,
        )
        self.thread = threading.Thread(target=self.follow, args=(demo.seen,), daemon=True)
        self.thread.start()

    def follow(self, seen):
        for line in self.process.stdout:
            if not line.endswith(b"\n"):
                break  # it was killed in the middle of a line
            partition, offset, value = line.split(b" ", 3)[:3]
            self.offsets[int(partition)].append(int(offset))
            if value.strip() != PROBE:
                seen[int(value)] = 1

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.thread.join()


class Demo:
    def __init__(self, folder, rate, seconds):
        self.started = time.monotonic()
        self.cluster = Cluster(folder)
        self.rate, self.seconds = rate, seconds
        self.seen = bytearray(rate * seconds)  # by the number of a record: was it processed?
        self.consumers = []

    def say(self, text):
        print(f"{time.monotonic() - self.started:6.1f} s  {text}", flush=True)

    def client(self, *words, **kwargs):
        return harness.spawn([harness.CLI, "--server", self.cluster.servers, *map(str, words)], **kwargs)

    def feed(self, stream):
        """The producer's input: numbered lines of 1 KB. `streamit produce --rate` takes them as they are due."""
        padding = b" " + b"x" * (RECORD - 11) + b"\n"
        for start in range(0, len(self.seen), 100):
            stream.write(b"".join(b"%010d" % i + padding for i in range(start, min(start + 100, len(self.seen)))))
        stream.close()

    def show(self):
        for row in self.cluster.partitions(TOPIC):
            print(f"            partition {row['partition']}: leader {row['leader']}, in sync {row['isr']}")

    def group(self):
        """committed offset and lag of each partition, as `streamit group describe` shows them"""
        rows = harness.until("group describe answers", lambda: self.cluster.ask("group", "describe", "--name", GROUP))[
            "partitions"
        ]
        return [row["committed"] or 0 for row in rows], sum(row["lag"] or 0 for row in rows)

    def kill_a_consumer(self):
        """Its partitions wait until others have them."""
        victim = self.consumers[0]
        committed, before = self.group()
        victim.kill()
        began, most = time.monotonic(), before
        self.say(f"kill -9 consumer {victim.name}; lag of the group: {before} records")
        while True:
            lag = self.group()[1]
            most = max(lag, most)
            if lag <= max(before, self.rate // 10) and time.monotonic() > began + 2:
                break
            assert time.monotonic() < began + 30, f"the lag does not shrink: {lag} records"
            time.sleep(0.05)
        self.say(f"others read its partitions; the lag grew to {most} records, and is {lag} again")
        return victim, committed

    def kill_a_leader(self):
        """While a second producer sends a record to one of its partitions every 5 ms, and measures how long each
        takes."""
        victim = self.cluster.leader(TOPIC, 0)
        led = [row["partition"] for row in self.cluster.partitions(TOPIC) if row["leader"] == victim.id]
        probe = self.client(
            "--json",
            "produce",
            "--topic",
            TOPIC,
            "--partition",
            0,
            "--rate",
            200,
            "--file",
            "-",
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        probe.stdin.write((PROBE + b"\n") * 600)
        probe.stdin.close()
        time.sleep(1)
        victim.kill()
        self.say(f"kill -9 node {victim.id}, which led partitions {', '.join(map(str, led))}")
        summary = json.loads(probe.stdout.read().splitlines()[-1])
        assert probe.wait() == 0, "a producer failed when its leader was killed"
        self.say(f"failover: other nodes lead them, {summary['latency_ms']['max']:.0f} ms later")
        self.show()
        return victim

    def run(self):
        cluster = self.cluster
        cluster.start(3, 1, 2)
        state = cluster.wait_formed()
        self.say(
            f"nodes 3, 1 and 2 have formed cluster {state['cluster_id']}; the controller is node {state['controller']}"
        )
        assert cluster.ask(
            "topic", "create", "--name", TOPIC, "--partitions", PARTITIONS, "--replication", 3
        ), "topic create failed"
        cluster.wait_in_sync(TOPIC)
        self.say(f"created {TOPIC}: {PARTITIONS} partitions, 3 replicas of each")
        self.show()
        self.consumers = [Consumer(self, name) for name in "ABCDEFGH"[:CONSUMERS]]
        producer = self.client(
            "--json",
            "produce",
            "--topic",
            TOPIC,
            "--rate",
            self.rate,
            "--acks",
            "quorum",
            "--file",
            "-",
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=1 << 20,
        )
        threading.Thread(target=self.feed, args=(producer.stdin,), daemon=True).start()
        self.say(f"{CONSUMERS} consumers as group {GROUP}, and a producer: {self.rate} records/s of 1 KB, acks=quorum")
        time.sleep(self.seconds / 4)
        dead, committed = self.kill_a_consumer()
        victim = self.kill_a_leader()
        time.sleep(self.seconds / 6)
        self.say(f"start node {victim.id} again")
        restarted = time.monotonic()
        victim.start()
        cluster.wait_in_sync(TOPIC)
        self.say(f"all replicas are in sync again, {time.monotonic() - restarted:.1f} s after the start")
        self.finish(producer)
        self.check(dead, committed)

    def finish(self, producer):
        out, err = producer.stdout.read(), producer.stderr.read()
        assert producer.wait() == 0, f"the producer failed: {err.decode()}"
        summary = json.loads(out.splitlines()[-1])
        latency = summary["latency_ms"]
        self.say(
            f"{summary['records']} records acknowledged; latency p50 {latency['p50']:.1f} ms, p99 {latency['p99']:.1f} ms"
        )
        self.say(f"no record waited longer than {latency['max']:.0f} ms for its acknowledgement")
        assert summary["records"] == len(self.seen), "the producer has not sent everything"
        harness.until(
            "every record is processed, and the lag is 0", lambda: 0 not in self.seen and self.group()[1] == 0
        )
        self.say("the lag of the group is 0: every record was processed")

    def check(self, dead, committed):
        """Nothing was processed twice but the end of what the dead consumer had read, after the offsets that it had
        committed."""
        again = 0
        for consumer in self.consumers[1:]:
            consumer.kill()
        for partition in range(PARTITIONS):
            offsets = [offset for consumer in self.consumers for offset in consumer.offsets[partition]]
            assert set(offsets) == set(range(len(set(offsets)))), f"partition {partition}: an offset was left out"
            lost = {offset for offset in dead.offsets[partition] if offset >= committed[partition]}
            twice = len(offsets) - len(set(offsets))
            assert twice <= len(
                lost
            ), f"partition {partition}: {twice} records were processed twice, {len(lost)} were not committed"
            others = [offset for consumer in self.consumers[1:] for offset in consumer.offsets[partition]]
            assert len(others) == len(
                set(others)
            ), f"partition {partition}: two living consumers processed the same record"
            again += twice
        self.say(
            f"{again} records were processed twice: consumer {dead.name} had not committed them when it was killed"
        )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--rate", type=int, default=20000, help="records per second (default: 20000)")
    parser.add_argument("--seconds", type=int, default=24, help="duration of the load (default: 24)")
    args = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="streamit-demo-")
    demo = Demo(folder, args.rate, args.seconds)
    try:
        demo.run()
        print("demo: PASSED")
        return 0
    except AssertionError as error:
        print(f"demo: FAILED: {error}")
        for node in demo.cluster.nodes.values():
            print(f"---- log of node {node.id}\n{node.log_text()[-3000:]}")
        return 1
    finally:
        demo.cluster.close()
        shutil.rmtree(folder)


if __name__ == "__main__":
    sys.exit(main())
