#!/usr/bin/env tests/python
"""Consumer groups of one node: who reads what when members come, go, crash and hang, and what their commits are
worth."""

import sys
import time

import grpc_client
import harness
from client_driver import Driver
from grpc_client import pb
from group_member import SESSION_MS, Caller, Member, Refused, Worker, wait_settled, wrong


class GroupCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=[harness.fixed_port(), f"broker.group_session_timeout_ms={SESSION_MS}"]).start()
        self.api = grpc_client.Client(self.server)
        self.addCleanup(self.api.close)
        self.members = []

    def member(self, *args, kind=Member, **kwargs):
        member = kind(self.server, *args, **kwargs)
        self.members.append(member)
        self.addCleanup(member.crash)
        return member

    def group(self, count, partitions=12, **kwargs):
        """A topic `t`, and a group `g` that has settled."""
        self.api.create("t", partitions)
        members = [self.member("g", ["t"], **kwargs) for _ in range(count)]
        wait_settled(members, partitions)
        return members

    def ask(self, method, request):
        call = Caller(self.server)
        try:
            return call(method, request)
        finally:
            call.close()

    def offsets(self, group, topic, partitions):
        """Committed offsets; None: there is none."""
        request = pb.FetchOffsetsRequest(group=group)
        for partition in range(partitions):
            request.partitions.add(topic=topic, partition=partition)
        rows = self.ask("FetchOffsets", request).partitions
        self.assertEqual([row.error.message for row in rows if row.HasField("error")], [])
        return [row.offset if row.HasField("offset") else None for row in rows]

    def describe(self, group="g"):
        return self.ask("DescribeGroup", pb.DescribeGroupRequest(group=group))

    def refused(self, code, method, request):
        with self.assertRaises(Refused) as caught:
            self.ask(method, request)
        self.assertEqual(caught.exception.code, code, caught.exception)

    def settled(self, members, partitions=12):
        wait_settled(members, partitions)
        self.assertEqual(wrong(self.members), [])

    @staticmethod
    def reading(members):
        """What each of them reads now, and since when."""
        return {member: [span for span in member.spans if span.end is None] for member in members}

    def unmoved(self, members, before):
        """These members read all that they read before, without an interruption."""
        for member in members:
            self.assertEqual([span.key for span in before[member] if span.end is not None], [])


class Members(GroupCase):
    def test_members_come_and_go(self):
        """Equal shares; when one leaves, only its own partitions move."""
        members = self.group(3)
        self.assertEqual({len(m.rows) for m in members}, {4})
        members.append(self.member("g", ["t"]))
        self.settled(members)
        before = self.reading(members)
        members.pop().leave()
        self.settled(members)
        self.unmoved(members, before)

    def test_crash(self):
        """The connection closes: others take over long before the session would end."""
        members = self.group(3)
        before = self.reading(members)
        members.pop().crash()
        seconds = wait_settled(members, 12)
        print(f"kill -9 of a member: reassigned after {seconds * 1000:.0f} ms", file=sys.stderr)
        if harness.FULL:
            self.assertLess(seconds, 11.5)
        self.unmoved(members, before)

    def test_hang(self):
        """A member that stands still loses its partitions, cannot commit any more, and joins again."""
        members = self.group(2)
        hung = self.member("g", ["t"], session_ms=harness.EXPIRY_MS)
        wait_settled([*members, hung], 12)
        key = min(hung.rows)
        self.assertEqual(hung.commit({key: 5}), ["OK"])
        old = {"member_id": hung.id, "member_epoch": hung.epoch}
        hung.hang()
        seconds = wait_settled(members, 12)
        print(
            f"a member hangs: reassigned after {seconds * 1000:.0f} ms, with a session of {harness.EXPIRY_MS} ms",
            file=sys.stderr,
        )
        if harness.FULL:
            self.assertLess(seconds, 12.5)
        owner = next(m for m in members if key in m.rows)
        self.assertEqual(owner.assigned[key], 5)
        owner.assigned[key] = 9
        self.assertEqual(set(owner.commit()), {"OK"})
        self.assertIn(hung.commit({key: 7}, **old)[0], ("FENCED", "UNKNOWN_MEMBER"))
        self.assertEqual(self.offsets("g", *key[:1], 12)[key[1]], 9)
        hung.resume()
        hung.wait("it is told", lambda m: m.lost)
        self.settled([*members, hung])

    def test_partitions_are_handed_over(self):
        """A partition moves when its member has given it back, and begins where that has committed."""
        first = self.group(1, auto=False)[0]
        second = self.member("g", ["t"])
        first.wait("six are taken away", lambda m: len(m.rows) == 6)
        second.wait("it has joined", lambda m: m.id)
        self.assertEqual(set(first.commit({key: 3 for key in first.kept})), {"OK"})
        self.assertEqual({row.member_id for row in self.describe().partitions}, {first.id})
        self.assertEqual(second.rows, {})
        first.give_back()
        second.wait_assigned(6)
        self.assertEqual(set(second.assigned.values()), {3})
        self.assertEqual(first.commit({key: 4 for key in second.rows}), ["FENCED"] * 6)
        self.settled([first, second])

    def test_a_member_that_gives_nothing_back(self):
        """After the rebalance timeout it is removed, though it calls."""
        first = self.group(1, auto=False, rebalance_ms=1000)[0]
        second = self.member("g", ["t"])
        first.wait("it is removed", lambda m: m.lost)
        second.wait("it has a share", lambda m: len(m.rows) >= 6)
        self.settled([first, second])

    def test_static_members(self):
        """Within its session a static member can restart, and nothing moves. A second one with its id takes its
        place."""
        self.api.create("t", 12)
        members = [self.member("g", ["t"], instance=f"i{i}") for i in range(3)]
        wait_settled(members, 12)
        before = self.reading(members)
        old = members.pop()
        witness = self.member("other", ["t"]).wait_assigned(12)
        epoch = self.describe().epoch
        old.crash()
        witness.crash()
        harness.until(
            "a member that is not static, and crashed later, is removed",
            lambda: self.describe("other").state == pb.GROUP_EMPTY,
        )
        self.assertEqual(self.describe().epoch, epoch)
        new = self.member("g", ["t"], instance="i2")
        new.wait_assigned(4)
        self.assertEqual(set(new.rows), {span.key for span in before[old]})
        self.unmoved(members, before)
        third = self.member("g", ["t"], instance="i2")
        third.wait_assigned(4)
        self.assertEqual(set(third.rows), {span.key for span in before[old]})
        with new.changed:
            self.assertTrue(new.changed.wait_for(lambda: new.error, harness.WAIT_S))
        self.assertEqual(new.error.code, "FENCED")
        self.unmoved(members, before)

    def test_many(self):
        """100 members and 1,000 partitions: start, a rolling restart, and an end."""
        self.api.create("t", 1000)
        begin = time.monotonic()
        members = [self.member("g", ["t"]) for _ in range(100)]
        wait_settled(members, 1000)
        print(
            f"100 members, 1,000 partitions: all assigned after {(time.monotonic() - begin) * 1000:.0f} ms",
            file=sys.stderr,
        )
        before = self.reading(members)
        members.pop(50).leave()
        wait_settled(members, 1000)
        self.unmoved(members, before)
        for i in range(0, 99, 10):
            members[i].leave()
            members[i] = self.member("g", ["t"])
        self.settled(members, 1000)
        for member in members:
            member.leave()
        self.assertEqual(self.describe().state, pb.GROUP_EMPTY)


class Topics(GroupCase):
    def test_patterns_and_new_partitions(self):
        """Topics that match later are found, and new partitions are read from their beginning."""
        self.api.create("a-1", 2)
        self.api.create("b", 2)
        member = self.member("g", ["a-*"], start=-1)
        member.wait_assigned(2)
        self.api.create("a-2", 2)
        member.wait_assigned(4)
        self.api.api.AlterTopic(pb.AlterTopicRequest(name="a-1", partitions=5))
        self.cli(self.server, "produce", "--topic", "a-1", "--partition", 4, data=b"early\n")
        member.wait_assigned(7)
        self.assertEqual({topic for topic, _ in member.rows}, {"a-1", "a-2"})
        self.assertEqual(member.assigned["a-1", 4], 0)

    def test_a_consumer_changes_its_topics(self):
        """Subscribing again replaces the topics. What stays in the list is not interrupted."""
        for name in "abc":
            self.api.create(name, 2)
        driver = Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("subscribe", "a,b")
        driver.poll_until(lambda d: len(d.of("assigned")) == 4, "both topics")
        driver.ok("subscribe", "b,c")
        driver.poll_until(lambda d: len(d.of("assigned")) == 6, "the new topic")
        self.assertEqual({topic for topic, *_ in driver.of("assigned")[4:]}, {"c"})
        self.assertEqual(sorted(topic for topic, *_ in driver.of("revoked")), ["a", "a"])
        driver.end()

    def test_start(self):
        """Where the group begins is committed at once, and does not change with a later member."""
        self.api.create("t", 1)
        self.cli(self.server, "produce", "--topic", "t", data=b"1\n2\n3\n")
        for group, start, offset in (("end", -1, 3), ("beginning", 0, 0), ("start", -2, 0)):
            first = self.member(group, ["t"], start=start).wait_assigned(1)
            self.assertEqual(first.assigned, {("t", 0): offset})
            self.assertEqual(self.offsets(group, "t", 1), [offset])
            first.leave()
            if group == "end":
                self.cli(self.server, "produce", "--topic", "t", data=b"4\n")
            second = self.member(group, ["t"], start=-1).wait_assigned(1)
            self.assertEqual(second.assigned, {("t", 0): offset})

    def test_topic_made_again(self):
        """Its offsets go with it, and a commit for the old topic is refused."""
        self.api.create("t", 1)
        self.cli(self.server, "produce", "--topic", "t", data=b"1\n2\n3\n")
        member = self.member("g", ["t"]).wait_assigned(1)
        self.assertEqual(len(member.read()), 3)
        self.assertEqual(member.commit(), ["OK"])
        old = self.ask("FetchOffsets", self.row(pb.FetchOffsetsRequest(group="g"))).partitions[0]
        self.api.api.DeleteTopic(pb.DeleteTopicRequest(name="t"))
        member.wait_assigned(0)
        self.api.create("t", 1)
        member.wait_assigned(1)
        self.assertEqual(member.assigned, {("t", 0): 0})
        request = pb.CommitOffsetsRequest(group="g", member_id=member.id, member_epoch=member.epoch)
        request.partitions.add(topic="t", partition=0, topic_id=old.topic_id, offset=3)
        row = self.ask("CommitOffsets", request).partitions[0]
        self.assertEqual(row.error.code, pb.UNKNOWN_TOPIC)
        self.assertIn(self.offsets("g", "t", 1), ([0], [None]))

    @staticmethod
    def row(request):
        request.partitions.add(topic="t", partition=0)
        return request


class Offsets(GroupCase):
    def test_restart(self):
        """kill -9 of the node: offsets stay, members go on, and nothing moves."""
        members = self.group(3)
        for member in members:
            self.assertEqual(set(member.commit({key: 7 for key in member.rows})), {"OK"})
        before = self.reading(members)
        epoch = self.describe().epoch
        self.server.kill()
        self.server.start()
        self.assertEqual(self.offsets("g", "t", 12), [7] * 12)
        for member in members:
            self.assertEqual(set(member.commit({key: 8 for key in member.rows})), {"OK"})
        self.assertEqual(self.describe().epoch, epoch)
        self.api.api.AlterTopic(pb.AlterTopicRequest(name="t", partitions=15), wait_for_ready=True)
        wait_settled(members, 15)  # each member has got an assignment from the restarted node
        self.assertEqual([m.lost for m in members], [[], [], []])
        self.unmoved(members, before)

    def test_without_members(self):
        """Offsets of a group without members can be committed, reset and deleted; of one with members they cannot."""
        self.api.create("t", 2)
        self.cli(self.server, "produce", "--topic", "t", "--partition", 1, data=b"1\n2\n3\n")
        self.assertEqual(self.offsets("g", "t", 2), [None, None])
        commit = pb.CommitOffsetsRequest(group="g")
        commit.partitions.add(topic="t", partition=1, offset=2, metadata="note")
        self.assertFalse(self.ask("CommitOffsets", commit).partitions[0].HasField("error"))
        self.assertEqual(self.offsets("g", "t", 2), [None, 2])
        reset = pb.ResetOffsetsRequest(group="g", topic="t", timestamp_ms=-1, validate_only=True)
        self.assertEqual([r.offset for r in self.ask("ResetOffsets", reset).partitions], [0, 3])
        self.assertEqual(self.offsets("g", "t", 2), [None, 2])
        member = self.member("g", ["t"]).wait_assigned(2)
        reset.validate_only = False
        self.refused("PRECONDITION", "ResetOffsets", reset)
        self.refused("PRECONDITION", "DeleteGroup", pb.DeleteGroupRequest(group="g"))
        member.leave()
        self.ask("ResetOffsets", reset)
        self.assertEqual(self.offsets("g", "t", 2), [0, 3])
        self.ask("DeleteGroup", pb.DeleteGroupRequest(group="g"))
        self.assertEqual(self.offsets("g", "t", 2), [None, None])
        self.refused("NOT_FOUND", "DescribeGroup", pb.DescribeGroupRequest(group="g"))

    def test_lag(self):
        """In records and in time; 0 when everything is committed."""
        self.api.create("t", 1)
        member = self.member("g", ["t"]).wait_assigned(1)
        self.cli(self.server, "produce", "--topic", "t", data=b"1\n2\n3\n")

        def row():
            return self.describe().partitions[0]

        harness.until("the end is seen", lambda: row().end == 3 and row().lag_ms > 0)
        self.assertEqual((row().committed.offset, row().member_id), (0, member.id))
        member.read()
        member.commit()
        harness.until("no lag", lambda: row().committed.offset == row().end == 3 and row().lag_ms == 0)
        member.crash()
        harness.until("nobody reads it", lambda: self.describe().state == pb.GROUP_EMPTY and row().member_id == "")
        groups = self.ask("ListGroups", pb.ListGroupsRequest()).groups
        self.assertEqual([(g.group, g.state, g.members) for g in groups], [("g", pb.GROUP_EMPTY, 0)])

    def test_everything_is_processed(self):
        """Members crash, hang, leave and join while records come: none is missed, and offsets never move back."""
        self.api.create("t", 6)
        workers = [self.member("g", ["t"], kind=Worker, session_ms=1500) for _ in range(3)]
        for step in range(12):
            self.cli(
                self.server,
                "produce",
                "--topic",
                "t",
                data=b"".join(b"%d\n" % i for i in range(step * 500, step * 500 + 500)),
            )
            worker = workers.pop(0)
            if step % 4 == 3:
                worker.hang()
                harness.until(
                    "it is removed",
                    lambda w=worker: w.id not in [member.member_id for member in self.describe().members],
                )
                worker.resume()
                workers.append(worker)
                continue
            getattr(worker, ("crash", "leave", "crash")[step % 4])()
            workers.append(self.member("g", ["t"], kind=Worker, session_ms=1500))
        wait_settled(workers, 6)
        ends = [self.api.end("t", partition) for partition in range(6)]
        harness.until("everything is committed", lambda: self.offsets("g", "t", 6) == ends)
        seen = {value for member in self.members for *_, value in member.seen}
        self.assertEqual(seen, {b"%d" % i for i in range(6000)})
        self.assertEqual(wrong(self.members), [])


if __name__ == "__main__":
    harness.main()
