#!/usr/bin/python3
"""What consumer groups cost: bench/groups.py [--rounds N] [--dir FOLDER]

Members are real clients with a connection each (groups.c) and processes of `streamit consume --group`. A figure is the median of the
rounds; a ratio is taken round by round. STREAMIT_BUILD says which programs are used.
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import harness  # noqa: E402  (needs the path above)
from cluster import Cluster  # noqa: E402
from grpc_client import Client, pb  # noqa: E402
from group_member import Member, wait_settled  # noqa: E402

MEMBERS, PARTITIONS, SIZE = 100, 1000, 1000
SESSION_MS = 10000  # the default, which `streamit consume` has
TICKS = os.sysconf("SC_CLK_TCK")


class Groups:
    """The program groups.c, line by line."""

    def __init__(self, node, topic, partitions, members, groups):
        words = [os.path.join(harness.BUILD, "bench", "groups"), node.server, topic, partitions, members, groups]
        self.process = harness.spawn(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def __call__(self, line):
        self.process.stdin.write(line + "\n")
        answer = self.process.stdout.readline()
        if not answer:
            raise SystemExit("the members have ended")
        return json.loads(answer)

    def end(self):
        self.process.stdin.close()
        self.process.wait()


def anonymous_kb(node):
    with open(f"/proc/{node.process.pid}/status", encoding="ascii") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("RssAnon"))


def cpu_s(node):
    with open(f"/proc/{node.process.pid}/stat", encoding="ascii") as stat:
        return sum(map(int, stat.read().rpartition(")")[2].split()[11:13])) / TICKS


def many(node, figures):
    """100 members and 1,000 partitions: join, be idle, and one leaves."""
    members = Groups(node, "many", PARTITIONS, MEMBERS, 1)
    time.sleep(2)  # all are connected
    before = anonymous_kb(node)
    figures["join"].append(members("join")["ms"])
    time.sleep(2)
    figures["memory"].append((anonymous_kb(node) - before) / MEMBERS)
    begin, used = time.monotonic(), cpu_s(node)
    time.sleep(10)
    figures["idle"].append((cpu_s(node) - used) / (time.monotonic() - begin) * 100)
    figures["moved"].append(members("leave")["moved"])
    members.end()


def commits(node, figures):
    """100 groups commit at once, in turns with calls that do nothing."""
    groups = Groups(node, "one", 1, 100, 100)
    groups("join")
    groups("commits 20")
    figures["commits"].append(groups("commits 200")["per_s"])
    figures["calls"].append(groups("calls 200")["per_s"])
    groups.end()


def lose(node, figures, name, how):
    """A member ends or hangs: until another one has its partitions."""
    words = [harness.CLI, "--server", node.server, "consume", "--topic", "few", "--group", name, "--quiet"]
    observer = Member(node, name, ["few"], session_ms=SESSION_MS).wait_assigned(12)
    with harness.spawn(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        observer.wait_assigned(6)
        time.sleep(1)
        begin = time.monotonic()
        process.send_signal(how)
        observer.wait_assigned(12)
        figures[name].append((time.monotonic() - begin) * 1000)
        process.kill()
    observer.leave()


def read(node, number, records, figures):
    """The same records, with and without a group, in turns."""
    command = [harness.CLI, "--server", node.server, "--json"]
    subprocess.run([*command, "bench", "produce", "--topic", "full", "--size", str(SIZE), "--count", str(records), "--acks", "leader"],
                   check=True, capture_output=True)
    words = [*command, "consume", "--topic", "full", "--from", "beginning", "--count", records, "--quiet"]
    for name, more in (("alone", []), ("group", ["--group", f"read{number}"])):
        done = subprocess.run([*map(str, words), *more], check=True, capture_output=True)
        figures[name].append(json.loads(done.stdout.splitlines()[-1])["records_per_s"])


def owner_killed(folder, figures):
    """How many partitions change hands when the broker dies that owns the group."""
    cluster = Cluster(folder).start()
    try:
        cluster.wait_formed()
        cluster.ask("create-topic", "--name", "t", "--partitions", 12, "--replication", 3)
        cluster.wait_in_sync("t")
        members = [Member(cluster, "g", ["t"], session_ms=20000) for _ in range(4)]
        wait_settled(members, 12)
        before = sum(len(member.spans) for member in members)
        for node in cluster.running:  # one of them is the owner
            cluster.wait_in_sync("__consumer_offsets")
            node.kill()
            time.sleep(3)
            node.start()
        time.sleep(3)
        figures["failover"].append(sum(len(member.spans) for member in members) - before)
        for member in members:
            member.crash()
    finally:
        cluster.close()


def row(name, value):
    print(f"| {name} | {value} |")


def report(figures, assign):
    def ratio(part, whole):
        return 100 * statistics.median(a / b for a, b in zip(figures[part], figures[whole]))
    median = {name: statistics.median(values) for name, values in figures.items() if values}
    print("| what | figure |\n| --- | --- |")
    row("100 members, 1,000 partitions: all assigned", f"{median['join']:.0f} ms")
    row("kill -9 of a member: reassigned", f"{median['killed']:.0f} ms")
    row(f"a member hangs, session {SESSION_MS} ms: reassigned", f"{median['hung']:.0f} ms")
    row("1 of 100 members leaves: partitions of others that move", f"{median['moved']:.0f}")
    row("kill -9 of the broker that owns the group: partitions that move", f"{median['failover']:.0f}")
    worst = max(assign.values())
    row("assignment of 10,000 partitions to 1,000 members", f"{assign['new_ms']:.1f} ms; {worst:.1f} ms if half of the members are new")
    row("reading 1 KB records as a group", f"{ratio('group', 'alone'):.0f} % of {median['alone']:,.0f} records/s")
    row("commits of 100 groups at once", f"{median['commits']:,.0f}/s, {ratio('commits', 'calls'):.0f} % of null calls")
    row("100 idle members: CPU of the broker", f"{median['idle']:.2f} % of a core")
    row("100 idle members: memory of each", f"{median['memory']:.1f} KB")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=1000000, help="to read with and without a group")
    parser.add_argument("--dir", help="where the data lies")
    args = parser.parse_args()
    names = ("join", "memory", "idle", "moved", "commits", "calls", "killed", "hung", "alone", "group", "failover")
    figures = {name: [] for name in names}
    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.dir) as folder:
        for number in range(args.rounds):
            node = harness.Node(folder, f"round{number}").start()
            try:
                with Client(node) as client:
                    for topic, partitions in (("many", PARTITIONS), ("one", 1), ("few", 12), ("full", 1)):
                        client.api.CreateTopic(pb.CreateTopicRequest(name=topic, partitions=partitions), timeout=300)
                many(node, figures)
                commits(node, figures)
                lose(node, figures, "killed", signal.SIGKILL)
                lose(node, figures, "hung", signal.SIGSTOP)
                read(node, number, args.records, figures)
            finally:
                node.kill()
        owner_killed(folder, figures)
    plugin = os.path.join(harness.BUILD, "lib", "streamit", "coordinator_sticky.so")
    assign = subprocess.run([os.path.join(harness.BUILD, "bench", "assign"), plugin, "10000", "1000"], check=True, capture_output=True)
    report(figures, json.loads(assign.stdout))


if __name__ == "__main__":
    main()
