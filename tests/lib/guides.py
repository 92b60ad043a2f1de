"""The programs in the guides, and what they must do."""

import os
import re
import subprocess

import cluster
import harness
from balancer import Balancer


def block(page, language, index=0):
    with open(os.path.join(harness.ROOT, "docs", "guides", page), encoding="utf-8") as file:
        return re.findall(rf"^```{language}\n(.*?)^```", file.read(), re.M | re.S)[index]


def check_capitals(test, node, command, **options):
    """A program of transactions.md copies each word once, also if an instance has committed before it."""
    words = []
    for topic in ("words", "capitals"):
        test.cli(node, "topic", "create", "--name", topic, "--partitions", 2)

    def copies():
        return sorted(
            test.cli(node, "consume", "--topic", "capitals", "--from", "beginning", "--until-end").out.split()
        )

    for run in "ab":
        more = [f"{run}{i}" for i in range(20)]
        test.cli(
            node,
            "produce",
            "--topic",
            "words",
            "--key-separator",
            ":",
            data="".join(f"{w}:{w}\n" for w in more).encode(),
        )
        words += more
        program = harness.spawn([*command, "capitals-1"], **options)
        harness.until(
            "the words are copied", lambda: program.poll() is not None or {w.upper() for w in words} <= set(copies())
        )
        program.terminate()
        test.assertEqual(program.wait(harness.WAIT_S), 0)
    test.assertEqual(copies(), sorted(word.upper() for word in words))


def check_producer_and_members(test, producer, member, faults=("kill",), **options):
    """The programs of applications.md have the address of a load balancer, while the nodes behind it fail one after the
    other.

    A hung node is not behind the balancer, because a client needs 20 s to notice that its own node hangs."""
    nodes = cluster.Cluster(test.folder, sets=["broker.group_session_timeout_ms=3000"])
    test.nodes += nodes.nodes.values()
    nodes.start().wait_voters()
    balancer = Balancer([nodes[1].server, nodes[2].server])
    test.addCleanup(balancer.close)
    test.cli(nodes.servers, "topic", "create", "--name", "t", "--partitions", 6, "--replication", 3)
    nodes.wait_in_sync("t")
    members = []
    for name in "ab":
        with open(test.path(name), "wb") as out:
            members.append(harness.spawn([*member, balancer.server, "g", "t"], stdout=out, **options))
            test.addCleanup(members[-1].kill)
    writer = harness.spawn([*producer, balancer.server, "t"], stdin=subprocess.PIPE, **options)
    test.addCleanup(writer.kill)
    sent = 0

    def send(count):
        nonlocal sent
        writer.stdin.write(b"".join(b"key%d:%d\n" % (i % 50, i) for i in range(sent, sent + count)))
        writer.stdin.flush()
        sent += count

    def wait_printed(count):
        def printed():
            test.assertEqual([program.poll() for program in (writer, *members)], [None] * 3, "a program has ended")
            return {line for name in "ab" for line in harness.read(test.path(name)).split(b"\n")[:-1]}

        harness.until(lambda: f"{count} records are printed, not {len(printed())}", lambda: len(printed()) >= count)

    for number, fault in enumerate(faults):
        send(600)
        wait_printed(sent - 500)
        node = nodes[3 if fault == "hang" else number % 2 + 1]
        node.pause() if fault == "hang" else node.kill()
        send(100)
        wait_printed(sent)
        node.resume() if fault == "hang" else node.start()
        nodes.wait_formed()
        nodes.wait_in_sync("t")
    writer.stdin.close()
    test.assertEqual(writer.wait(harness.WAIT_S), 0)
    stored = test.cli(nodes.servers, "consume", "--topic", "t", "--from", "beginning", "--until-end").out
    test.assertEqual(sorted(map(int, stored.split())), list(range(sent)), "each record is stored once")
    for program in members:
        program.kill()
        program.wait()
