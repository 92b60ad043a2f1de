"""What can go wrong with a cluster under load on the topic `t`, and how each fault ends. Where, when and for how long
is drawn from `rng`.

    cluster = test.cluster(proxied=True, sets=faults.SETS)
    kinds = faults.machines(test, cluster)             before the nodes start: machines that can be harmed
    faults.Faults(cluster, "onroll", rng).kill()
"""

import errno
import time

import harness
from machine import Machine


class Faults:
    """Each method does its harm and ends it. Returning does not mean that the cluster has recovered: faults may
    meet."""

    def __init__(self, cluster, policy, rng, topics=("t",)):
        """`topics` must all survive the faults. A `policy` of None is the default flush.policy."""
        self.cluster, self.policy, self.rng, self.topics = cluster, policy, rng, topics

    def _in_sync(self):
        for topic in self.topics:
            self.cluster.wait_in_sync(topic)

    def _nodes(self):
        """(id, state, has a vote) of every node, as the cluster sees them."""
        return [
            (node["id"], node["state"], node["voter"])
            for node in (self.cluster.ask("cluster", "describe") or {"nodes": []})["nodes"]
        ]

    def whole(self):
        """Wait until all replicas are in sync and all nodes have a vote: only then can the cluster bear the loss of
        what a node has stored, or of two nodes."""
        members = [(node.id, "up", True) for node in self.cluster.running]
        self._in_sync()
        harness.until(f"{members} are up and have votes", lambda: sorted(self._nodes()) == members)

    def _any(self, *but):
        return self.rng.choice([node for node in self.cluster.running if node not in but])

    def _wait(self, most):
        time.sleep(self.rng.uniform(0, most))

    def _start(self, *nodes):
        for node in self.rng.sample(nodes, len(nodes)):
            node.start(wait=False)
            self._wait(0.3)

    def _kill(self, node):
        node.kill()
        self._wait(1)
        self._start(node)

    # ---- processes

    def kill(self):
        node = self._any()
        node.kill()
        self._wait(3)
        self._start(node)

    def kill_all(self):
        nodes = self.cluster.running
        for node in nodes:
            node.kill()
        self._start(*nodes)

    def kill_while_starting(self):
        node = self._any()
        for _ in range(3):
            node.kill()
            node.start(wait=False)
            self._wait(0.3)

    def kill_while_catching_up(self):
        """A node comes back, and dies again before it is in sync; or the leader does that it copies from."""
        node = self._any()
        node.kill()
        self._wait(3)
        node.start(wait=False)
        self._wait(0.5)
        self._kill(self.rng.choice([node, self.cluster.leader("t", 0)]))

    def kill_leader_twice(self):
        """The leader, and then the one that took over."""
        self.whole()
        first = self.cluster.leader("t", 0)
        first.kill()
        second = harness.until(
            "another leader",
            lambda: next(
                (
                    self.cluster[row["leader"]]
                    for row in self.cluster.partitions("t")[:1]
                    if row["leader"] not in (-1, first.id)
                ),
                None,
            ),
        )
        second.kill()
        self._wait(1)
        self._start(first, second)

    def kill_every_leader(self):
        """Whoever leads dies and comes back at once, four times."""
        for _ in range(4):
            leader = self.cluster.leader("t", 0)
            leader.kill()
            leader.start(wait=False)

    def pause(self):
        node = self._any()
        node.pause()
        self._wait(6)
        node.resume()

    # ---- network

    def cut(self):
        self.cluster.cut(self._any().id, self.rng.choice([None, None, "in", "out"]))
        self._wait(8)
        self.cluster.heal()

    def kill_while_cut(self):
        """A node is cut off, and another one dies."""
        node = self._any()
        self.cluster.cut(node.id, self.rng.choice([None, "in", "out"]))
        self._wait(3)
        self._kill(self._any(node))
        self._wait(3)
        self.cluster.heal()

    # ---- disks and power

    def fill_disk(self):
        """Of one node, or of all; a node may die with no byte free."""
        nodes = self.rng.choice([[self._any()], self.cluster.running])
        for node in nodes:
            node.machine.fill()
        self._wait(4)
        if self.rng.random() < 0.5:
            self._kill(self.rng.choice(nodes))
            self._wait(2)
        for node in nodes:
            node.machine.make_room()
        self._restart_ended()

    def slow_disk(self):
        rule = self._any().machine.layer.rule("write", "sync", delay_us=self.rng.choice([1000, 30000, 300000]))
        self._wait(5)
        rule.clear()

    def fail_disk(self):
        """Errors of writes and syncs. A node whose metadata they meet ends, and is started again."""
        rule = self._any().machine.layer.rule(
            *self.rng.choice([["write"], ["sync"], ["write", "sync"]]),
            error=errno.EIO,
            path=self.rng.choice(["", "storage_mmap/*"]),
            after=self.rng.randrange(50),
            times=self.rng.choice([1, 5, 0]),
        )
        self._wait(3)
        rule.clear()
        self._restart_ended()

    def _restart_ended(self):
        """A start that has met the fault may fail only after its end, so wait until each start has succeeded."""

        def started():
            for node in self.cluster.running:
                if node.process.poll() is not None:
                    node._ended()
                    self._start(node)
            return all(node.listeners for node in self.cluster.running)

        harness.until("all nodes have started", started)

    def lose_power(self):
        """One machine; if whatever is acknowledged has been synced, perhaps all of them."""
        if self.policy in ("commit", None) and self.rng.random() < 0.5:
            self.lose_all_power()
        else:
            self.whole()
            self._cut_power([self._any()])

    def lose_all_power(self):
        self._cut_power(self.cluster.running)

    def _cut_power(self, nodes):
        for node in nodes:
            node.kill()
        for node in nodes:
            node.machine.lose_power(self.rng)
        self._wait(1)
        self._start(*nodes)

    def replace_disk(self):
        self.whole()
        node = self._any()
        node.kill()
        node.wipe()
        self._wait(1)
        self._start(node)

    def restore_disk(self):
        """A node is copied while it runs or is stopped, and later starts from that copy; perhaps after all nodes have
        died."""
        self.whole()
        node = self._any()
        if self.rng.random() < 0.3:
            node.stop()
        node.back_up()
        if node.process is None:
            self._start(node)
        self._wait(3)
        self.whole()
        nodes = self.rng.choice([[node], self.cluster.running])
        for other in nodes:
            other.kill()
        node.restore()
        self._start(*nodes)
        self.whole()

    def flip_bit(self):
        """Somewhere in the records that a node has stored. It is found, and others have what was there. Or the
        journal still has the record, and restores it at the start."""
        self.whole()
        node = self._any()
        path = self.rng.choice(node.segments("t", self.rng.randrange(3)))
        node.kill()
        data = bytearray(harness.read(path))
        pos = self.rng.randrange(len(data.rstrip(b"\0")))
        intact = bytes(data[: pos + 1])
        data[pos] ^= 1 << self.rng.randrange(8)
        with open(path, "r+b") as file:
            file.write(data)
        before = len(node.logs())
        self._start(node)

        def is_found_or_restored():
            if any(line["event"] in ("log_damaged", "tail_cut") for line in node.logs()[before:]):
                return True
            try:
                return harness.read(path).startswith(intact)
            except FileNotFoundError:  # the node is replacing the segment, and has logged why
                return False

        harness.until(f"node {node.id} has found the damage in {path}", is_found_or_restored)

    # ---- maintenance

    def rolling_restart(self):
        for node in self.rng.sample(self.cluster.running, 3):
            node.stop()
            node.start()
            self._in_sync()

    def replace_node(self):
        """A new node joins, and one of the others is removed; meanwhile a node may die."""
        self.whole()
        new = next(node for node in self.cluster.nodes.values() if node.process is None)
        old = self._any()
        new.start()
        harness.until(f"node {new.id} is up", lambda: (new.id, "up") in [row[:2] for row in self._nodes()])
        harness.until(f"node {old.id} is being removed", lambda: self.cluster.ask("node", "remove", old.id))
        if self.rng.random() < 0.5:
            self._wait(1)
            self._kill(self._any())
        harness.until(f"node {old.id} has left", lambda: old.id not in [row[0] for row in self._nodes() or [(old.id,)]])
        old.stop()
        old.wipe()


# Only a policy that syncs survives lose_all_power, so it is not drawn like the others.
KINDS = [name for name in vars(Faults) if not name.startswith("_") and name not in ("whole", "lose_all_power")]


# Nodes look for damage soon, and often. What they say to each other passes a proxy in this process, which is late on a
# busy machine: leaders of the metadata must not lose their majority by that, again and again.
SETS = [
    "plugins.storage_mmap.scrub_delay_ms=500",
    "plugins.storage_mmap.scrub_interval_ms=1000",
    "plugins.metadata_raft.election_timeout_ms=1500",
]


def machines(test, cluster):
    """Give each node a machine that can be harmed, and the cluster a spare node.
    @return the kinds of faults that can be played here"""
    cluster.add(4)
    missing = set()
    for node in cluster.nodes.values():
        machine = Machine(node, test.folder)
        test.addCleanup(machine.close)
        missing |= set() if machine.mounted else {"fill_disk"}
        missing |= set() if machine.layer else {"slow_disk", "fail_disk", "lose_power"}
    return [kind for kind in KINDS if kind not in missing]
