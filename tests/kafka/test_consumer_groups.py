#!/usr/bin/env tests/python
"""ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848)."""

from offsets_case import OffsetsCase, harness, kafka_wire, settled

import cluster  # offsets_case has set the path
from kafka_wire import Error

JOIN = {"member_epoch": 0, "rebalance_timeout_ms": 600000, "topic_partitions": []}


class Member:
    """Sends only the fields that a test names, and remembers its epoch and assignment."""

    def __init__(self, case, name, version=1, **fixed):
        self.case, self.id, self.version, self.fixed = case, name, version, {"group_id": "g", **fixed}
        self.epoch, self.assigned, self.answer = 0, [], None

    def beat(self, **fields):
        fields = {"member_id": self.id, "member_epoch": self.epoch, **self.fixed, **fields}
        self.answer = answer = settled(lambda: self.case.wire.call("ConsumerGroupHeartbeat", self.version, **fields))
        if answer["error_code"] == Error.NONE:
            self.id, self.epoch = answer["member_id"], answer["member_epoch"]
            self.assigned = self.assigned if answer["assignment"] is None else answer["assignment"]["topic_partitions"]
        return answer["error_code"]

    def join(self, *topics, **fields):
        return self.beat(**{**JOIN, "subscribed_topic_names": list(topics) or None, **fields})

    def partitions(self):
        return [number for topic in self.assigned for number in topic["partitions"]]

    def wait(self, count, acknowledge=True):
        harness.until(
            f"{count} partitions",
            lambda: self.case.assertEqual(self.beat(), Error.NONE) or len(self.partitions()) == count,
        )
        if acknowledge:
            self.case.assertEqual(self.beat(topic_partitions=self.assigned), Error.NONE)


class ConsumerGroups(OffsetsCase):
    def describe(self, group="g", version=1):
        return settled(
            lambda: self.wire.call(
                "ConsumerGroupDescribe", version, group_ids=[group], include_authorized_operations=True
            )["groups"][0]
        )

    def owners(self, field="assignment"):
        return {
            m["member_id"]: {t["topic_name"]: t["partitions"] for t in m[field]["topic_partitions"]}
            for m in self.describe()["members"]
        }

    def test_a_partition_moves_only_when_it_was_released(self):
        self.start(t=4, u=1)
        a, b = Member(self, "a", version=0, rack_id="r1"), Member(self, "b")
        self.assertEqual(a.join("t"), Error.NONE)
        a.wait(4)
        self.assertEqual((a.answer["assignment"], a.answer["heartbeat_interval_ms"]), (None, 1000))
        self.assertEqual(self.offsets(), {}, "the member chooses its start offsets")
        old, everything = a.epoch, a.assigned
        self.assertEqual(b.join("t"), Error.NONE)
        a.wait(2, acknowledge=False)
        self.assertEqual(
            (a.beat(), a.beat(topic_partitions=everything), b.beat()), (Error.NONE, Error.NONE, Error.NONE)
        )
        self.assertEqual(
            (b.partitions(), b.answer["heartbeat_interval_ms"], self.describe()["group_state"]),
            ([], 100, "Reconciling"),
        )
        self.assertEqual([len(self.owners(field)[a.id]["t"]) for field in ("assignment", "target_assignment")], [4, 2])
        a.wait(2)
        b.wait(2)
        mine, theirs = ("t", a.partitions()[0], 1), ("t", b.partitions()[0], 1)
        self.assertEqual(
            self.commit(mine, theirs, ("u", 0, 1), member=a.id, epoch=a.epoch), [Error.NONE, Error.NONE, Error.NONE]
        )
        self.assertEqual(self.commit(mine, theirs, member=a.id, epoch=old), [Error.NONE, Error.STALE_MEMBER_EPOCH])
        self.assertEqual(
            self.commit(mine, member=a.id, epoch=a.epoch + 1)
            + self.commit(mine)
            + self.commit(mine, member="x", epoch=1),
            [Error.STALE_MEMBER_EPOCH, Error.UNKNOWN_MEMBER_ID, Error.UNKNOWN_MEMBER_ID],
        )
        self.assertEqual(
            [
                self.fetch(member_id=m, member_epoch=e)["error_code"]
                for m, e in ((a.id, a.epoch), (a.id, old), ("x", 1))
            ],
            [Error.NONE, Error.STALE_MEMBER_EPOCH, Error.UNKNOWN_MEMBER_ID],
        )
        self.assertEqual(self.delete(t=[0], u=[0]), [Error.GROUP_SUBSCRIBED_TO_TOPIC, Error.NONE])

        self.restart()
        self.assertEqual(
            (a.beat(), a.answer["assignment"], b.beat(), b.answer["assignment"]), (Error.NONE, None, Error.NONE, None)
        )
        for version in kafka_wire.versions("ConsumerGroupDescribe"):
            group = self.describe(version=version)
            self.assertEqual(
                (group["group_state"], group["assignor_name"], group["authorized_operations"]),
                ("Stable", "uniform", 3400),
            )
            self.assertEqual(
                {
                    (m["member_id"], m["member_epoch"], m["rack_id"], m["client_host"], *m["subscribed_topic_names"])
                    for m in group["members"]
                },
                {(a.id, a.epoch, "r1", "/127.0.0.1", "t"), ("b", b.epoch, None, "/127.0.0.1", "t")},
            )
        self.assertEqual(
            (b.beat(member_epoch=b.epoch + 1), b.join("t"), len(b.partitions())),
            (Error.FENCED_MEMBER_EPOCH, Error.NONE, 2),
        )
        self.assertEqual(
            (b.beat(member_epoch=-1), b.epoch, b.beat(member_epoch=1)), (Error.NONE, -1, Error.UNKNOWN_MEMBER_ID)
        )
        a.wait(4)
        self.assertEqual(a.beat(subscribed_topic_names=[]), Error.NONE)
        self.assertEqual(self.delete(t=[mine[1]]), [Error.NONE])
        a.wait(0)
        self.assertEqual((a.beat(member_epoch=-1), self.describe()["group_state"]), (Error.NONE, "Empty"))

    def test_a_member_gets_nothing_until_it_has_released(self):
        self.start(a=1, b=2, c=4)
        member, other = Member(self, "member"), Member(self, "other")
        self.assertEqual(member.join("b", "c"), Error.NONE)
        member.wait(6)

        def change(topics, kept, finally_assigned):
            before = member.assigned
            self.assertEqual(member.beat(subscribed_topic_names=topics), Error.NONE)
            harness.until(
                "another assignment", lambda: member.assigned != before or self.assertEqual(member.beat(), Error.NONE)
            )
            self.assertEqual(
                (len(member.partitions()), member.beat(), len(member.partitions())), (kept, Error.NONE, kept)
            )
            member.wait(kept)
            member.wait(finally_assigned)

        change(["a", "b"], 2, 3)

        # A partition that was assigned between two heartbeats waits too.
        self.assertEqual(other.join("b"), Error.NONE)
        harness.until("a revocation", lambda: member.beat() == Error.NONE and len(member.partitions()) < 3)
        count = len(member.partitions())
        member.wait(count)
        self.assertEqual(other.beat(member_epoch=-1), Error.NONE)
        harness.until("the partitions are back", lambda: self.owners()["member"].get("b") == [0, 1])
        change(["b"], count - 1, 2)

    def test_tools_remove_members_with_leave_group(self):
        self.start(t=3)
        static, other, last = Member(self, "static", instance_id="i"), Member(self, "other"), Member(self, "last")
        self.assertEqual([member.join("t") for member in (static, other, last)], [Error.NONE, Error.NONE, Error.NONE])
        rows = [
            {"member_id": m, "group_instance_id": i}
            for m, i in (("wrong", "i"), ("", "i"), ("", "i"), ("other", None), ("", None))
        ]
        answer = self.wire.call("LeaveGroup", 5, group_id="g", members=rows)
        self.assertEqual(
            [row["error_code"] for row in answer["members"]],
            [Error.FENCED_INSTANCE_ID, Error.NONE, Error.UNKNOWN_MEMBER_ID, Error.NONE, Error.UNKNOWN_MEMBER_ID],
        )
        self.assertEqual((static.beat(), other.beat()), (Error.UNKNOWN_MEMBER_ID, Error.UNKNOWN_MEMBER_ID))
        last.wait(3)

    def test_static_members_assignors_and_refusals(self):
        self.start(t=3, u=3)
        old, new, other = (
            Member(self, "old", instance_id="i"),
            Member(self, "new", instance_id="i"),
            Member(self, "other"),
        )
        self.assertEqual(
            (old.join("t", "u", server_assignor="range"), other.join("t", "u"), new.join("t", "u")),
            (Error.NONE, Error.NONE, Error.UNRELEASED_INSTANCE_ID),
        )
        old.wait(4)
        other.wait(2)
        self.assertEqual(
            (old.beat(member_epoch=-2), old.epoch, old.beat(member_epoch=1)),
            (Error.NONE, -2, Error.FENCED_MEMBER_EPOCH),
        )
        self.restart()
        self.assertEqual(
            (new.join("t", "u", server_assignor="range"), new.assigned, old.beat(member_epoch=1)),
            (Error.NONE, old.assigned, Error.FENCED_INSTANCE_ID),
        )
        self.assertEqual((self.describe()["assignor_name"], self.owners()["other"]), ("range", {"t": [2], "u": [2]}))

        m = Member(self, "m")
        self.assertEqual(m.join("t", server_assignor="other"), Error.UNSUPPORTED_ASSIGNOR)
        for wrong in (
            {"member_id": ""},
            {"group_id": ""},
            {"instance_id": ""},
            {"rebalance_timeout_ms": -1},
            {"topic_partitions": None},
            {"subscribed_topic_names": None},
            {"member_epoch": -2},
            {"member_epoch": -3},
            {"member_id": "x" * 256},
        ):
            self.assertEqual(m.join("t", **wrong), Error.INVALID_REQUEST, wrong)
        self.assertEqual(
            (m.beat(member_epoch=1), m.beat(member_epoch=1, group_id="missing")),
            (Error.UNKNOWN_MEMBER_ID, Error.GROUP_ID_NOT_FOUND),
        )
        self.assertEqual(self.commit(("t", 0, 1), group="offsets"), [Error.NONE])
        self.assertEqual(
            [self.describe(name)["error_code"] for name in ("missing", "offsets", "")],
            [Error.GROUP_ID_NOT_FOUND, Error.GROUP_ID_NOT_FOUND, Error.INVALID_GROUP_ID],
        )
        self.assertEqual(self.describe("missing")["error_message"], "Group missing not found.")
        self.assertEqual((m.join("*", group_id="offsets"), m.partitions()), (Error.NONE, []))
        nameless = Member(self, "", version=0, group_id="old")
        self.assertEqual((nameless.join("t"), len(nameless.id), nameless.beat()), (Error.NONE, 32, Error.NONE))

    def miss_a_deletion(self, restart):
        self.start(t=1)
        m = Member(self, "m")
        self.assertEqual(m.join("t"), Error.NONE)
        m.wait(1)
        self.cli_admin("topic", "delete", "t")
        self.create("t", 2)
        harness.until("the new topic", lambda: self.owners()["m"] == {"t": [0, 1]})
        if restart:
            self.assertEqual(self.commit(("t", 0, 0), group="other"), [Error.NONE])  # it is stored after the assignment
            self.restart()
        self.assertEqual(self.commit(("t", 0, 7), member="m", epoch=m.epoch), [Error.UNKNOWN_TOPIC_OR_PARTITION])
        self.assertEqual((m.beat(), m.join("t")), (Error.FENCED_MEMBER_EPOCH, Error.NONE))
        m.wait(2)
        if restart:
            self.restart()
        self.assertEqual((m.beat(), self.commit(("t", 0, 1), member="m", epoch=m.epoch)), (Error.NONE, [Error.NONE]))

    def test_a_member_that_has_missed_the_deletion_of_its_topic_is_fenced(self):
        self.miss_a_deletion(restart=False)

    def test_a_new_coordinator_fences_that_member_too(self):
        self.miss_a_deletion(restart=True)

    def test_a_member_that_still_revokes_a_deleted_topic_cannot_commit_to_its_successor(self):
        self.start(t=1)
        m = Member(self, "m")
        self.assertEqual(m.join("t"), Error.NONE)
        m.wait(1)
        self.assertEqual(self.commit(("t", 0, 7), version=8, member="m", epoch=m.epoch), [Error.UNSUPPORTED_VERSION])
        self.cli_admin("topic", "delete", "t")
        m.wait(0, acknowledge=False)
        self.assertEqual(m.beat(), Error.NONE)
        self.create("t", 1)
        self.assertEqual(self.commit(("t", 0, 7), member="m", epoch=m.epoch), [Error.UNKNOWN_TOPIC_OR_PARTITION])

    def test_regular_expressions(self):
        self.start(a1=1, a1x=1, xa1=1, b=1, **{"a" * 60: 1})
        m = Member(self, "m")
        # These backtrack little, but do much in between.
        slow = ["(?:.|.){1,12}" + item + "[!#]" for item in ("[^" + r"\pZ" * 1300 + "]*", "(?:" + "|" * 4000 + ")")]
        for wrong in ("(", r"(a)\1", "a" * 4097, "(a|){0,1500}[xy]", *slow):
            self.assertEqual(m.join(subscribed_topic_regex=wrong), Error.INVALID_REGULAR_EXPRESSION, wrong)
        regex = r"(?:a|a1|z)\d|" + "y" * 1000
        self.assertEqual(m.join(subscribed_topic_regex=regex), Error.NONE)
        m.wait(1)
        self.assertEqual(m.beat(subscribed_topic_names=["b"]), Error.NONE)
        m.wait(2)
        self.restart()
        self.create("z7", 1)
        m.wait(3)
        self.assertEqual(
            (set(self.owners()["m"]), self.describe()["members"][0]["subscribed_topic_regex"]),
            ({"a1", "b", "z7"}, regex),
        )
        self.assertEqual(m.beat(subscribed_topic_regex=""), Error.NONE)
        m.wait(1)
        self.assertEqual(set(self.owners()["m"]), {"b"})
        self.assertEqual(m.beat(subscribed_topic_regex="__.*"), Error.NONE)
        m.wait(2)
        self.assertEqual(set(self.owners()["m"]), {"b", "__consumer_offsets"})

    def test_a_regular_expression_has_only_the_syntax_of_re2(self):
        self.start(t=1)
        m = Member(self, "m")
        beyond = r"""a(?R)? (a)(?1) (a)(?-1) (?+1)(a) (?<n>a)(?&n) (?P<n>a)(?P>n) (a)\g<1> (a)\g1 (?<n>a)\k<n> (?P<n>a)(?P=n) (a)(?(1)b)
            (?=a) (?!a) (?<=a) (?<!a) (?<*a) (?*a) (?>a) a*+ a++ a?+ a{2}+ a+\Q\E+ (*ACCEPT) (*atomic:a) (?C1) (?|a) (?#a) (?x)a (?'n'a)
            \K \R \X \G [[:<:]] \c[(?R)?] []](?R)? [^]](?R)? [\]](?R)? [[:word:]](?R)? \Q[\E(?R)?] \Q\\E(?R)? \\(?R)? [\E](]a) [a""".split()
        for wrong in (*beyond, "(a)" * 11 + r"\11", "a\\"):
            self.assertEqual(m.join(subscribed_topic_regex=wrong), Error.INVALID_REGULAR_EXPRESSION, wrong)
        for right in r"""^t\.\-\_.*?$ (?i)T(?-i:a|b){1,2}? (?P<a>t)(?<b>u)+ [](?R*+]+ [^[:^alpha:](?=\]]+ \Q(?R)++\E+ \Q(?R \(?R\)\++
                \A\d\w+\b\z \pL\p{Lu}+\x{74}+\x74\164""".split():
            self.assertEqual(m.join(subscribed_topic_regex=right), Error.NONE, right)

    def test_the_session_timeout_of_a_group_is_shown_with_its_sources(self):
        key = "consumer.session.timeout.ms"
        self.start()
        self.cli_admin("group", "alter", "g", "--config", f"{key}=700000")

        group = {"resource_type": 32, "resource_name": "g", "configuration_keys": [key]}
        (result,) = self.wire.call("DescribeConfigs", 4, resources=[group], include_synonyms=True)["results"]
        self.assertEqual(
            [(row["name"], row["value"]) for row in result["configs"][0]["synonyms"]],
            [(key, "700000"), (f"group.{key}", "600000"), (f"group.{key}", "45000")],
        )

    def test_rights(self):
        self.start_secured(("read", "group", "g"), ("describe", "topic", "t"), t=1, secret=1)
        m = Member(self, "m")
        self.assertEqual(
            (m.join("t", group_id="theirs"), m.join("t", "secret"), m.join("t", server_assignor="other")),
            (Error.GROUP_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED, Error.UNSUPPORTED_ASSIGNOR),
        )

        invalid = Member(self, "")
        self.assertEqual(invalid.join("t", group_id="theirs"), Error.GROUP_AUTHORIZATION_FAILED)
        self.assertEqual(invalid.join("t", "secret"), Error.TOPIC_AUTHORIZATION_FAILED)
        self.assertEqual(invalid.join("t"), Error.INVALID_REQUEST)

        self.assertEqual(m.join(subscribed_topic_regex=".*"), Error.NONE)
        m.wait(1)
        self.assertEqual(
            (self.describe()["authorized_operations"], self.describe("theirs")["error_code"]),
            (1288, Error.GROUP_AUTHORIZATION_FAILED),
        )
        self.assertNotIn("secret", self.cli_admin("group", "describe", "g").out)
        self.allow(("describe", "topic", "secret"))
        self.assertEqual(m.beat(subscribed_topic_names=["secret", "t"]), Error.NONE)
        self.cli_admin("acl", "add", "--principal", "User:anonymous", "--deny", "describe", "--topic", "secret")

        def is_removed():
            """The coordinator removes the member at its next check of the rules. Until then, no description names the
            topic."""
            self.assertNotIn("secret", repr(self.wire.call("DescribeGroups", 5, groups=["g"])))
            names = [member["subscribed_topic_names"] for member in self.describe()["members"]]
            self.assertIn(names, ([["t"]], []))
            return not names

        harness.until("the member is removed", is_removed)


class ThreeNodes(OffsetsCase, cluster.ClusterCase):
    def coordinator(self, node):
        with kafka_wire.Connection(node.kafka) as wire:
            return settled(lambda: wire.call("FindCoordinator", 3, key="g"))

    def test_a_new_coordinator_keeps_members_and_offsets(self):
        nodes = self.cluster(sets=["broker.offsets_partitions=1"])
        nodes.start()
        nodes.wait_voters()
        self.cli(nodes.servers, "topic", "create", "t", "--partitions", 2)
        found = self.coordinator(nodes[1])
        self.host = nodes[found["node_id"]]
        other = nodes[found["node_id"] % 3 + 1]
        self.assertEqual("{host}:{port}".format(**self.coordinator(other)), self.host.kafka)
        nodes.wait_in_sync("__consumer_offsets")
        self.connect()
        m = Member(self, "m")
        self.assertEqual(m.join(subscribed_topic_regex="t|u"), Error.NONE)
        m.wait(2)
        self.assertEqual(self.commit(("t", 1, 5), member="m", epoch=m.epoch), [Error.NONE])
        with kafka_wire.Connection(other.kafka) as wire:
            harness.until(
                "NOT_COORDINATOR",
                lambda: wire.call("OffsetFetch", 7, group_id="g", topics=None)["error_code"] == Error.NOT_COORDINATOR,
            )
        self.host.kill()
        harness.until("a new coordinator", lambda: self.coordinator(other)["node_id"] != found["node_id"])
        self.host = nodes[self.coordinator(other)["node_id"]]
        self.connect()
        self.assertEqual((m.beat(), m.answer["assignment"], self.offsets()), (Error.NONE, None, {("t", 1): 5}))


if __name__ == "__main__":
    harness.main()
