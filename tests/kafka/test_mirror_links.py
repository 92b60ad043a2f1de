#!/usr/bin/env tests/python
"""streamit-mirror with its defaults on links that are narrow, distant or metered. librdkafka has no virtual clock, so
these tests take real time. They compare bytes, because durations depend on the machine."""

import random
import signal
import time

import harness
from mirror_case import MirrorCommandCase
from mirrors import commit, committed, create, offset, produce
from uplink import Uplink

NARROW = 32000  # bytes per second: 256 kbit/s
SHRINKS = "to fetch less at once"


class LinkCase(MirrorCommandCase):
    def start_with_link(self, side, **link):
        """Start both nodes. The mirror reaches the "source" or the "target" through self.link."""
        self.link = Uplink(**link)
        self.addCleanup(self.link.close)
        self.random = random.Random(1)

        grpc = f"plugins.transport_grpc.advertised_port={self.link.port}"
        self.source = self.one_node("source", *[self.link.advertised] * (side == "source"))
        self.target = self.one_node("target", *[grpc] * (side == "target"))
        self.old, self.new = self.source.kafka, self.target.kafka
        self.link.target = self.old if side == "source" else self.target.server
        self.ends = (self.link.address, self.target.server) if side == "source" else (self.old, self.link.address)

    def mirror(self, *args):
        return self.mirror_with("--from", self.ends[0], "--server", self.ends[1], "--topics", "t.*", *args)

    def fill(self, partitions, kilobytes):
        """Write records of 1,000 bytes that cannot be compressed to each partition of t."""
        for partition in range(partitions):
            for _ in range(kilobytes // 10):
                produce(self.old, "t", [self.random.randbytes(1000) for _ in range(10)], partition)

    def copied(self, mirror):
        """The bytes in the latest progress."""
        lines = mirror.result().out.split("\n")[-2:-1]
        return int(lines[0].split('"bytes":')[1].split(",")[0]) if lines else 0

    def assert_link_is_used_well(self, mirror, way):
        """Of the next 1.2 MB on the link, more than half is stored."""
        carried, copied = way.carried, self.copied(mirror)
        mirror.until("the link carries the backlog", lambda: way.carried > carried + 1200000)
        self.assertGreater(self.copied(mirror) - copied, 600000, mirror.result())

    def assert_catches_up(self, mirror, partitions):
        self.link.bytes_per_s, self.link.delay_s = float("inf"), 0
        for partition in range(partitions):
            end = offset(self.old, "t", partition)
            mirror.until("the backlog is copied", lambda: offset(self.new, "t", partition) == end)
        self.assert_same(self.old, self.new, "t", partitions)


class NarrowSource(LinkCase):
    def test_a_link_that_becomes_narrow_breaks_and_becomes_wide_again(self):
        self.start_with_link("source")
        create(self.old, "t", 40)
        self.fill(40, 10)
        mirror = self.mirror()
        mirror.shows(records=400, waiting=0)

        self.link.bytes_per_s, self.link.delay_s = NARROW, 0.3
        self.fill(40, 200)
        self.assert_link_is_used_well(mirror, self.link.down)

        # Most partitions now wait for their turn, and must not be taken for stuck ones.
        self.link.reset()
        self.assert_link_is_used_well(mirror, self.link.down)
        self.assertNotIn("to resume", mirror.result().err)
        self.assertEqual(mirror.result().err.count(SHRINKS), 1)

        self.link.bytes_per_s = 1e6
        mirror.says("to fetch more at once")
        self.assert_catches_up(mirror, 40)

    def test_only_silence_ends_a_fetch_that_outlasts_the_timeout(self):
        self.start_with_link("source", bytes_per_s=NARROW)
        create(self.old, "t")
        produce(self.old, "t", [self.random.randbytes(700000)])
        with open(self.path("properties"), "w") as file:
            file.write("socket.timeout.ms=10000\n")
        mirror = self.mirror("--from-config", file.name)
        mirror.shows(records=1)

        carried = self.link.down.carried
        produce(self.old, "t", [self.random.randbytes(200000)])
        mirror.until("the record is on its way", lambda: self.link.down.carried > carried + 50000)
        self.link.cut()
        mirror.says("to end a fetch that gets no response")
        self.link.heal()
        self.assert_catches_up(mirror, 1)


class NarrowTarget(LinkCase):
    def test_a_backlog_in_many_partitions(self):
        self.start_with_link("target", bytes_per_s=NARROW, delay_s=0.3)
        create(self.old, "t", 12)
        self.fill(12, 500)
        mirror = self.mirror()
        self.assert_link_is_used_well(mirror, self.link.up)
        self.assert_catches_up(mirror, 12)

    def test_a_link_that_becomes_narrow(self):
        self.start_with_link("target")
        create(self.old, "t", 12)
        for partition in range(12):
            produce(self.old, "t", [self.random.randbytes(1000) for _ in range(400)], partition)
        mirror = self.mirror()
        mirror.shows(records=4800)

        self.link.bytes_per_s = 2 * NARROW
        carried = self.link.down.carried
        self.fill(12, 200)
        mirror.shows(records=7200)
        self.assertLess(self.link.down.carried - carried, 400000)  # no batch was read back

    def test_a_record_that_outlasts_the_timeout(self):
        self.start_with_link("target", bytes_per_s=NARROW)
        create(self.old, "t", 1, {"max.message.bytes": 3000000})
        produce(self.old, "t", [self.random.randbytes(2000000)])
        self.mirror().shows(records=1)
        self.assertLess(self.link.up.carried, 2500000)

    def test_a_silent_leader_is_left_when_it_is_replaced(self):
        target = self.cluster(patient=False)
        self.nodes = list(self.nodes)
        target.start().wait_voters()
        old = self.one_node("source").kafka
        create(old, "t")
        produce(old, "t", [b"a"])
        mirror = self.mirror_with("--from", old, "--server", target.servers, "--topics", "t", "--replication", 3)
        mirror.shows(records=1, waiting=0)

        leader = target[target.partitions("t")[0]["leader"]].process
        leader.send_signal(signal.SIGSTOP)
        self.addCleanup(leader.send_signal, signal.SIGCONT)
        produce(old, "t", [b"b"])
        mirror.shows(records=2, lag=0)
        self.assertNotIn("append to", mirror.result().err)  # it was not the keepalive that ended the append


class Idle(LinkCase):
    def test_many_topics_and_groups_cost_little_and_changes_still_arrive(self):
        self.start_with_link("source")
        create(self.old, "t", 12)
        self.fill(12, 20)
        for i in range(30):
            create(self.old, f"t-{i}")
            commit(self.old, f"g{i}", "t", 1)
        mirror = self.mirror("--groups", "g.*")
        mirror.shows(records=240, partitions=42, waiting=0)

        def is_cheap():
            before = self.link.up.carried + self.link.down.carried
            time.sleep(20)
            return self.link.up.carried + self.link.down.carried - before < 20 * 3000  # 260 MB a day

        mirror.until("little traffic", is_cheap)

        produce(self.old, "t", [b"a"])
        create(self.old, "t-new")
        produce(self.old, "t-new", [b"a"])
        commit(self.old, "g0", "t", 21)
        mirror.shows(records=242, partitions=43, waiting=0)
        mirror.until("the commit", lambda: committed(self.new, "g0", "t")[0] == 21)
        self.assertNotIn("reconnecting", mirror.result().err)


if __name__ == "__main__":
    harness.main()
