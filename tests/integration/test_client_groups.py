#!/usr/bin/env tests/python
"""libstreamit as a member of a group, against an owner that fails on purpose: what is read, committed and given up."""

import unittest

import harness
from client_driver import Driver
from fake_server import FakeCluster
from grpc_client import pb

HOUR_MS = 3600000  # as a session: nothing waits for a heartbeat
FAST = {"backoff_min_ms": 1, "backoff_max_ms": 50}


class Groups(unittest.TestCase):
    def cluster(self, nodes=1, partitions=4):
        cluster = FakeCluster(nodes, partitions)
        self.addCleanup(cluster.stop)
        return cluster

    def produce(self, cluster, count, partition=0):
        driver = self.driver(cluster)
        driver.ok("producer", linger_ms=3600000)  # one batch
        driver.ok("topic", "t")
        driver.ok("send", count, partition, "v")
        driver.ok("flush", 60000)
        driver.end()

    def driver(self, cluster):
        driver = Driver(cluster.addresses, **FAST)
        self.addCleanup(driver.kill)
        return driver

    def member(self, cluster, timeout_ms=30000, **options):
        """A member that has its partitions."""
        driver = self.driver(cluster)
        driver.ok("consumer", timeout_ms=timeout_ms)
        driver.ok("subscribe", "t", **options)
        return driver

    def reads(self, driver):
        """The partitions that the application was told to read, and was not told to stop."""
        with driver.changed:
            out = set()
            for kind, *rest in driver.lines:
                if kind == "assigned":
                    self.assertNotIn(int(rest[1]), out)
                    out.add(int(rest[1]))
                elif kind in ("revoked", "removed"):
                    out.remove(int(rest[1]))
            return out

    def test_it_reads_and_commits_what_was_processed(self):
        cluster = self.cluster()
        for partition in range(4):
            self.produce(cluster, 10, partition)
        driver = self.member(cluster, commit_interval_ms=50)
        driver.poll_until(lambda d: len(d.values()) == 40, "40 records")
        self.assertEqual(self.reads(driver), {0, 1, 2, 3})
        harness.until("three partitions are committed", lambda: len(cluster.groups.offsets) >= 3)
        stored = {p: offset for p, offset, _ in cluster.groups.commits}
        self.assertEqual(len(stored), 3, "the records of the last poll may not be processed yet")
        driver("poll", 1)
        harness.until("the last commit", lambda: len(cluster.groups.offsets) == 4)
        self.assertEqual(cluster.groups.offsets, {p: (10, 1) for p in range(4)})
        count = len(cluster.groups.commits)
        self.produce(cluster, 1)
        driver.poll_until(lambda _: cluster.groups.offsets[0] == (11, 1), "a later commit")
        self.assertEqual(len(cluster.groups.commits), count + 1, "what has not changed is not committed again")
        driver.end()
        self.assertEqual(len(cluster.groups.left), 1)

    def test_a_close_commits_what_an_earlier_poll_returned(self):
        cluster = self.cluster(partitions=1)
        self.produce(cluster, 3)
        first = self.member(cluster, start=1)
        first.poll_until(lambda d: len(d.values()) == 3, "3 records")
        first.end()
        self.assertEqual(cluster.groups.commits, [])
        second = self.member(cluster)
        second.poll_until(lambda d: len(d.values()) == 3, "the same records")
        second.ok("commit")
        self.assertEqual(cluster.groups.commits, [(0, 3, 1)])
        second.ok("committed", "t", 0)
        self.assertEqual(second.of("position"), [["3"]])
        second.end()
        self.assertEqual(cluster.groups.commits, [(0, 3, 1)])

    def test_a_second_member_takes_a_share(self):
        """What is processed is committed before the other one begins: nobody reads a record twice."""
        cluster = self.cluster()
        for partition in range(4):
            self.produce(cluster, 5, partition)
        first = self.member(cluster, session_timeout_ms=HOUR_MS)
        first.poll_until(lambda d: len(d.values()) == 20, "all records")
        second = self.member(cluster, session_timeout_ms=HOUR_MS)
        first.poll_until(lambda d: len(self.reads(d)) == 2, "two partitions are given up")
        second.poll_until(lambda d: len(self.reads(d)) == 2, "two partitions come")
        self.assertEqual(self.reads(first) | self.reads(second), {0, 1, 2, 3})
        self.assertEqual(
            {p: cluster.groups.offsets[p] for p in self.reads(second)}, {p: (5, 1) for p in self.reads(second)}
        )
        self.assertEqual(second("poll", 300), "WOULD_BLOCK")
        self.assertEqual(second.values(), [])
        second.end()
        first.poll_until(lambda d: len(self.reads(d)) == 4, "they come back")
        self.assertEqual(len(first.values()), 20)
        first.end()

    def test_it_follows_the_owner(self):
        """Other nodes take the group over, one of them without a word: the application notices nothing."""
        cluster = self.cluster(nodes=3, partitions=2)
        driver = self.member(cluster, session_timeout_ms=2 * harness.EXPIRY_MS, commit_interval_ms=20)
        driver.poll_until(lambda d: len(self.reads(d)) == 2, "it has joined")
        for round_, node in enumerate((2, 3, 1), 1):
            cluster.groups.owner = node
            if node == 1:
                cluster.nodes[3].paused = True
            for partition in (0, 1):
                self.produce(cluster, 1, partition)
            driver.poll_until(lambda d, n=round_: len(d.values()) == 2 * n, "new records")
            driver.ok("commit")
            self.assertEqual(cluster.groups.offsets, {0: (round_, 1), 1: (round_, 1)})
        cluster.nodes[3].paused = False
        self.assertEqual(self.reads(driver), {0, 1})
        self.assertEqual(len(driver.of("assigned")), 2)
        driver.end()

    def test_lost_answers(self):
        """What the owner has given away in them is not lost."""
        cluster = self.cluster(partitions=2)
        first = self.member(cluster, session_timeout_ms=HOUR_MS)
        first.poll_until(lambda d: len(self.reads(d)) == 2, "it has joined")
        second = self.member(cluster, session_timeout_ms=HOUR_MS)
        harness.until("another one joins", lambda: len(cluster.groups.members) == 2)
        cluster.groups.lose_answers = 3
        first.poll_until(lambda d: len(self.reads(d)) == 1, "it gives one up")
        second.poll_until(lambda d: len(self.reads(d)) == 1, "the other one gets it")
        second.end()
        cluster.groups.lose_answers = 3
        first.poll_until(lambda d: len(self.reads(d)) == 2, "it comes back")
        first.end()

    def test_it_was_removed(self):
        """Others may have read on: nothing is committed, and it begins again where the group is."""
        cluster = self.cluster(partitions=1)
        self.produce(cluster, 4)
        driver = self.member(cluster)
        driver.poll_until(lambda d: len(d.values()) == 4, "the records")
        cluster.groups.offsets[0] = (2, 1)
        cluster.groups.remove(next(iter(cluster.groups.members)))
        harness.until("it joins again", lambda: len(cluster.groups.members) == 1)
        self.assertEqual(driver("commit", "t", 0, 1), "UNKNOWN_MEMBER")
        driver.poll_until(lambda d: len(d.values()) == 6, "the last two records again")
        self.assertEqual(
            [line[0] for line in driver.lines if line[0] in ("assigned", "removed")],
            ["assigned", "removed", "assigned"],
        )
        self.assertEqual(cluster.groups.commits, [])
        driver.end()

    def test_an_application_that_does_not_poll(self):
        cluster = self.cluster(partitions=1)
        driver = self.member(cluster, session_timeout_ms=HOUR_MS, max_poll_interval_ms=harness.EXPIRY_MS)
        driver.poll_until(self.reads, "it has joined")

        def polls():
            with cluster.groups.lock:
                return cluster.groups.waiting, len(cluster.groups.polls)

        harness.until("it has cancelled its heartbeat", lambda: polls() == (0, 2))
        self.produce(cluster, 1)
        self.assertEqual(polls(), (0, 2), "it does not come back by itself")
        cluster.groups.remove(next(iter(cluster.groups.members)))
        driver.poll_until(lambda d: len(d.of("assigned")) == 2, "it comes back")
        self.assertEqual(len(driver.of("removed")), 1)
        driver.end()

    def test_a_fenced_member_ends(self):
        cluster = self.cluster()
        cluster.groups.on_poll = lambda request: (pb.FENCED, {"message": "group g: replaced"})
        driver = self.member(cluster, timeout_ms=HOUR_MS)
        for _ in range(3):
            driver.start("poll", 30000)
            self.assertEqual(" ".join(driver.answer()), "FENCED group g: replaced")
            cluster.groups.on_poll = None
        driver.end()
        self.assertEqual(cluster.groups.polls, [])

    def test_a_refused_member_goes_on_under_its_id(self):
        cluster = self.cluster()
        driver = self.member(cluster, timeout_ms=HOUR_MS, session_timeout_ms=harness.EXPIRY_MS)
        driver.poll_until(self.reads, "it has joined")
        refused, members = [], set(cluster.groups.members)
        cluster.groups.on_poll = lambda request: refused.append(request) or (
            pb.PERMISSION_DENIED,
            {"message": "not for you"},
        )
        self.assertEqual(driver("poll", 60000), "PERMISSION_DENIED")
        self.assertEqual(self.reads(driver), set())
        driver.poll_until(lambda _: len(refused) >= 3, "more calls, and no more errors")
        cluster.groups.on_poll = None
        driver.poll_until(lambda d: len(self.reads(d)) == 4, "it has its partitions again")
        self.assertEqual(set(cluster.groups.members), members)
        driver.end()

    def test_nobody_answers(self):
        cluster = self.cluster()
        cluster.groups.on_poll = lambda request: (pb.UNAVAILABLE, {"retriable": True, "message": "being loaded"})
        driver = self.member(cluster, timeout_ms=harness.EXPIRY_MS)
        for _ in range(2):
            driver.start("poll", 30000)
            self.assertEqual(" ".join(driver.answer()), "UNAVAILABLE being loaded")
        cluster.groups.on_poll = None
        driver.poll_until(self.reads, "it joins all the same", also="UNAVAILABLE")
        driver.end()

    def test_commits_are_repeated_in_order(self):
        cluster = self.cluster(partitions=1)
        self.produce(cluster, 9)
        driver = self.member(cluster, commit_interval_ms=0)
        driver.poll_until(lambda d: len(d.values()) == 9, "the records")
        fails = iter(
            [(pb.UNAVAILABLE, {"retriable": True}), (pb.TIMED_OUT, {"retriable": True, "outcome_unknown": True})]
        )
        cluster.groups.on_commit = lambda request: next(fails, None)
        for offset in range(1, 8):
            driver.ok("commitstart", "t", 0, offset)
        driver.ok("commit", "t", 0, 8, 2)
        self.assertEqual(cluster.groups.commits, [(0, n, -1) for n in range(1, 8)] + [(0, 8, 1)])
        self.assertEqual(driver.of("committed"), [["OK"]] * 7)
        self.assertEqual(driver("commit", "t", 3, 1), "FENCED")
        self.assertEqual(driver("commit", "t", 0, -1), "INVALID_ARGUMENT")
        cluster.groups.on_commit = lambda request: (pb.PERMISSION_DENIED, {"message": "no"})
        self.assertEqual(driver("commit"), "PERMISSION_DENIED")
        driver.ok("commitstart", "t", 0, 9)
        driver.wait(lambda d: d.of("committed")[-1] == ["PERMISSION_DENIED"], "the failure")
        driver.end()

    def test_pause_seek_and_position(self):
        cluster = self.cluster(partitions=1)
        self.produce(cluster, 5)
        driver = self.member(cluster, commit_interval_ms=0)
        driver.poll_until(lambda d: len(d.values()) == 5, "the records")
        driver.ok("pause", "t", 0)
        driver.ok("seek", "t", 0, 3)
        self.assertEqual(driver("poll", 200), "WOULD_BLOCK")
        driver.ok("resume", "t", 0)
        driver.ok("drain", 30000, 2)
        self.assertEqual(driver.values()[5:], ["v3", "v4"])
        for command in (("assign", "t", 0, 0), ("unassign", "t", 0)):
            self.assertEqual(driver(*command), "PRECONDITION")
        driver.end()

    def test_a_record_is_put_aside(self):
        cluster = self.cluster(partitions=1)
        self.produce(cluster, 3)
        driver = self.member(cluster, commit_interval_ms=0)
        driver.poll_until(lambda d: len(d.values()) == 3, "the records")
        driver.ok("letter", "t", 1)
        self.assertEqual(cluster.groups.commits, [(0, 2, 1)])
        self.assertEqual(cluster.values(), ["v0", "v1", "v2", "v1"])
        cluster.nodes[1].on_row = lambda row: (pb.DISK_FULL, {"message": "the disk is full"})
        self.assertEqual(driver("letter", "t", 2), "DISK_FULL")
        self.assertEqual(cluster.groups.commits, [(0, 2, 1)])
        self.assertEqual(driver("letter", "t", 3), "INVALID_ARGUMENT")
        driver.end()

    def test_the_groups_of_all_nodes(self):
        cluster = self.cluster(nodes=3)
        driver = self.driver(cluster)
        cluster.nodes[2].stop()  # it owns no groups
        driver.ok("groups")
        self.assertEqual(driver.of("group"), [["all", "empty", "0"], ["of1", "stable", "1"], ["of3", "stable", "3"]])
        driver.end()


if __name__ == "__main__":
    harness.main()
