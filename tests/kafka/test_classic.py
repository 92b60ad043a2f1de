#!/usr/bin/env tests/python
"""Classic groups: JoinGroup, SyncGroup, Heartbeat, LeaveGroup, DescribeGroups, ListGroups and DeleteGroups."""

import struct
import time

import confluent_kafka
import harness
import kafka_wire
from cluster import ClusterCase
from group_member import Member
from kafka_wire import Error
from offsets_case import OffsetsCase, settled

LONG_MS = 600000  # no session ends during a test
NO_DELAY = "broker.group_initial_rebalance_delay_ms=0"
SUBSCRIPTION = struct.pack(">hih1si", 0, 1, 1, b"t", -1)


def offer(topics, user_data=b"", protocols=("range",)):
    """The protocols of a consumer that subscribes to these topics."""
    names = b"".join(struct.pack(">h", len(name)) + name.encode() for name in topics)
    metadata = struct.pack(">hi", 0, len(topics)) + names + struct.pack(">i", len(user_data)) + user_data
    return [{"name": name, "metadata": metadata} for name in protocols]


def assignment(*partitions):
    return struct.pack(f">hih1si{len(partitions)}ii", 0, 1, 1, b"t", len(partitions), *partitions, -1)


class Classic:
    """A member with its own connection. It uses the given version of each API, or the newest one below it."""

    def __init__(self, case, address, group="g", version=9, instance=None, protocols=("range",)):
        self.wire = kafka_wire.Connection(address)
        case.addCleanup(self.wire.close)
        self.group, self.version, self.instance, self.protocols = group, version, instance, protocols
        self.id, self.generation, self.protocol = "", -1, None

    def fields(self, **changes):
        return {
            "group_id": self.group,
            "member_id": self.id,
            "group_instance_id": self.instance,
            "generation_id": self.generation,
            "protocol_type": "consumer",
            "protocol_name": self.protocol,
            "session_timeout_ms": LONG_MS,
            "rebalance_timeout_ms": LONG_MS,
            "protocols": [{"name": name, "metadata": SUBSCRIPTION} for name in self.protocols],
            **changes,
        }

    def send(self, api, newest, names, changes):
        fields = self.fields(**changes)
        self.wire.send(
            api, min(self.version, newest), **{name: fields[name] for name in ["group_id", "member_id", *names.split()]}
        )

    def send_join(self, **changes):
        self.send(
            "JoinGroup", 9, "group_instance_id protocol_type protocols session_timeout_ms rebalance_timeout_ms", changes
        )

    def joined(self):
        answer = self.wire.receive()
        if answer["error_code"] in (Error.NONE, Error.MEMBER_ID_REQUIRED):
            self.id, self.generation, self.protocol = (
                answer["member_id"],
                answer["generation_id"],
                answer["protocol_name"],
            )
        return answer

    def join(self, **changes):
        return settled(lambda: self.send_join(**changes) or self.joined())

    def send_sync(self, assignments=(), **changes):
        rows = [{"member_id": member.id, "assignment": data} for member, data in assignments]
        self.send(
            "SyncGroup",
            5,
            "group_instance_id generation_id protocol_type protocol_name assignments",
            {"assignments": rows, **changes},
        )

    def sync(self, *assignments, **changes):
        self.send_sync(assignments, **changes)
        return self.wire.receive()

    def heartbeat(self, **changes):
        self.send("Heartbeat", 4, "group_instance_id generation_id", changes)
        return self.wire.receive()["error_code"]

    def leave(self):
        self.send("LeaveGroup", 5, "members", {"members": [{"member_id": self.id, "group_instance_id": self.instance}]})
        answer = self.wire.receive()
        return answer["error_code"] or (answer["members"][0]["error_code"] if self.version >= 3 else Error.NONE)

    def lead(self):
        """Join an empty group, and take partition 1."""
        answer = self.join()
        answer = self.join() if answer["error_code"] == Error.MEMBER_ID_REQUIRED else answer
        assert self.sync((self, assignment(1)))["assignment"] == assignment(1)
        return answer


def describe(wire, group="g", version=5, **fields):
    return settled(lambda: wire.call("DescribeGroups", version, groups=[group], **fields)["groups"][0])


class OneNode(OffsetsCase):
    def member(self, *args, **kwargs):
        return Classic(self, self.host.kafka, *args, **kwargs)

    def groups(self, version=5, **filters):
        return {
            row.pop("group_id"): row
            for row in settled(lambda: self.wire.call("ListGroups", version, **filters))["groups"]
        }

    def remove(self, *names, version=2):
        return [
            row["error_code"] for row in self.wire.call("DeleteGroups", version, groups_names=list(names))["results"]
        ]

    def test_a_missing_group_is_an_error_from_version_6_on(self):
        self.start(t=1)
        self.commit(("t", 0, 0))

        for name, version, code, state in [
            ("g", 6, Error.NONE, "Empty"),
            ("missing", 6, Error.GROUP_ID_NOT_FOUND, "Dead"),
            ("", 6, Error.GROUP_ID_NOT_FOUND, "Dead"),
            ("missing", 5, Error.NONE, "Dead"),
        ]:
            group = describe(self.wire, name, version)
            self.assertEqual((group["error_code"], group["group_state"]), (code, state), name)

    def test_an_unreadable_subscription_protects_all_offsets(self):
        self.start(NO_DELAY, t=1)
        member = self.member(version=3)
        member.join(protocols=[{"name": "range", "metadata": b"?"}])
        member.sync()
        self.assertEqual(self.commit(("t", 0, 5), member=member.id, epoch=member.generation), [Error.NONE])

        self.assertEqual(self.delete(t=[0]), [Error.GROUP_SUBSCRIBED_TO_TOPIC])
        member.leave()
        self.assertEqual(self.delete(t=[0]), [Error.NONE])

    def test_an_operator_can_allow_the_longest_session_of_the_protocol(self):
        self.start(NO_DELAY, f"broker.group_session_timeout_max_ms={2**31 - 1}")
        member = self.member(version=3)
        self.assertEqual(member.join(session_timeout_ms=2**31 - 1)["error_code"], Error.NONE)
        member.sync()
        self.assertEqual(member.heartbeat(), Error.NONE)

    def test_every_version_and_the_refusals(self):
        self.start(NO_DELAY, t=2)
        for version in range(10):
            group = f"v{version}"
            member = self.member(group, version)
            answer = member.lead()
            self.assertRegex(member.id, r"^test-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")
            self.assertEqual(
                (answer["generation_id"], answer["leader"], answer["protocol_name"]), (1, member.id, "range")
            )
            self.assertEqual(
                [(row["member_id"], row["metadata"]) for row in answer["members"]], [(member.id, SUBSCRIPTION)]
            )
            self.assertEqual(
                [member.heartbeat(), member.heartbeat(generation_id=2), member.heartbeat(member_id="x")],
                [Error.NONE, Error.ILLEGAL_GENERATION, Error.UNKNOWN_MEMBER_ID],
            )
            info = describe(self.wire, group, min(version, 5))
            self.assertEqual(
                (info["group_state"], info["protocol_type"], info["protocol_data"]), ("Stable", "consumer", "range")
            )
            self.assertEqual(
                [(row["client_host"], row["member_metadata"], row["member_assignment"]) for row in info["members"]],
                [("/127.0.0.1", SUBSCRIPTION, assignment(1))],
            )
            self.assertEqual(self.groups(min(version, 5))[group]["protocol_type"], "consumer")
            self.assertEqual(self.remove(group, version=min(version, 2)), [Error.NON_EMPTY_GROUP])
            self.assertEqual([member.leave(), member.leave()], [Error.NONE, Error.UNKNOWN_MEMBER_ID])
            self.assertEqual(describe(self.wire, group)["group_state"], "Empty")
            self.assertEqual(
                self.remove(group, group, "", version=min(version, 2)),
                [Error.NONE, Error.GROUP_ID_NOT_FOUND, Error.GROUP_ID_NOT_FOUND],
            )
            self.assertEqual(describe(self.wire, group)["group_state"], "Dead")
        leader, other = self.member(), self.member()
        leader.lead()
        for code, changes in [
            (Error.INVALID_GROUP_ID, {"group_id": ""}),
            (Error.INVALID_SESSION_TIMEOUT, {"session_timeout_ms": 1}),
            (Error.INVALID_SESSION_TIMEOUT, {"session_timeout_ms": 2**31 - 1}),
            (Error.UNKNOWN_MEMBER_ID, {"member_id": "x"}),
            (Error.UNKNOWN_MEMBER_ID, {"group_id": "new", "member_id": "x"}),
            (Error.INCONSISTENT_GROUP_PROTOCOL, {"protocol_type": "connect"}),
            (Error.INCONSISTENT_GROUP_PROTOCOL, {"protocols": []}),
            (Error.INCONSISTENT_GROUP_PROTOCOL, {"group_id": "new", "protocol_type": "streamit"}),
            (Error.INCONSISTENT_GROUP_PROTOCOL, {"protocols": [{"name": "x", "metadata": b""}]}),
            (Error.GROUP_MAX_SIZE_REACHED, {"protocols": [{"name": "range", "metadata": bytes(8 << 20)}]}),
        ]:
            answer = other.join(**changes)
            self.assertEqual((answer["error_code"], answer["generation_id"], answer["protocol_name"]), (code, -1, None))
        self.assertEqual(
            [
                leader.sync(**changes)["error_code"]
                for changes in ({"generation_id": 0}, {"protocol_name": "x"}, {"group_id": "new"})
            ],
            [Error.ILLEGAL_GENERATION, Error.INCONSISTENT_GROUP_PROTOCOL, Error.UNKNOWN_MEMBER_ID],
        )

    def test_a_rebalance_a_static_member_and_what_tools_show(self):
        self.start(NO_DELAY, t=2)
        a, b = self.member(instance="a", protocols=("sticky", "range")), self.member()
        self.assertEqual(a.lead()["protocol_name"], "sticky")
        self.assertEqual((a.id[:2], b.join()["error_code"]), ("a-", Error.MEMBER_ID_REQUIRED))
        b.send_join()
        harness.until("the rebalance", lambda: a.heartbeat() == Error.REBALANCE_IN_PROGRESS)
        self.assertEqual(
            self.groups(states_filter=["preparingrebalance"], types_filter=["Classic"])["g"]["group_state"],
            "PreparingRebalance",
        )
        self.assertEqual(self.commit(("t", 0, 0), member=a.id, epoch=1), [Error.NONE])
        self.assertEqual((len(a.join()["members"]), b.joined()["members"], b.protocol), (2, [], "range"))
        self.assertEqual(describe(self.wire)["group_state"], "CompletingRebalance")
        self.assertEqual(
            [self.commit(("t", 0, 0), member=a.id, epoch=epoch)[0] for epoch in (1, 2)],
            [Error.ILLEGAL_GENERATION, Error.REBALANCE_IN_PROGRESS],
        )
        b.send_sync()
        self.assertEqual(a.sync((a, assignment(0)), (b, assignment(1)))["assignment"], assignment(0))
        self.assertEqual(b.wire.receive()["assignment"], assignment(1))
        self.assertEqual(
            (self.commit(("t", 0, 0)), self.delete(t=[0])),
            ([Error.UNKNOWN_MEMBER_ID], [Error.GROUP_SUBSCRIBED_TO_TOPIC]),
        )
        for version in (8, 9):
            again = self.member(version=version, instance="a")
            answer = again.join()
            self.assertEqual(
                (answer["generation_id"], answer["leader"], answer.get("skip_assignment")),
                (2, a.id, None) if version == 8 else (2, again.id, True),
            )
            self.assertEqual(
                (again.sync()["assignment"], a.heartbeat(), a.leave(), b.heartbeat()),
                (assignment(0), Error.FENCED_INSTANCE_ID, Error.FENCED_INSTANCE_ID, Error.NONE),
            )
            a = again
        shown = self.cli(self.host, "--json", "group", "describe", "g").out
        self.assertEqual((shown.count(a.id) >= 2, shown.count(b.id) >= 2), (True, True), shown)
        a.id = ""
        self.assertEqual((a.leave(), b.heartbeat()), (Error.NONE, Error.REBALANCE_IN_PROGRESS))

    def test_a_server_driven_group_is_shown_and_becomes_classic_when_it_is_empty(self):
        self.start(NO_DELAY, t=2)
        polling = Member(self.host, "g", ["t"], session_ms=LONG_MS)
        self.addCleanup(polling.crash)
        polling.wait_assigned(2)
        self.assertEqual(
            [(row["member_metadata"], row["member_assignment"]) for row in describe(self.wire)["members"]],
            [(SUBSCRIPTION, assignment(0, 1))],
        )
        self.assertEqual((self.groups()["g"]["group_type"], self.groups(types_filter=["classic"])), ("consumer", {}))
        member = self.member()
        self.assertEqual(member.join()["error_code"], Error.INCONSISTENT_GROUP_PROTOCOL)
        polling.leave()
        member.lead()
        self.assertEqual((self.groups()["g"]["group_type"], self.offsets()), ("classic", {("t", 0): 0, ("t", 1): 0}))

    def test_a_node_that_does_not_serve_the_group_yet_is_not_its_coordinator(self):
        self.start()
        member = Classic(self, self.host.kafka)
        member.send_join()
        self.assertEqual(member.joined()["error_code"], Error.NOT_COORDINATOR)

    def test_rights(self):
        self.start_secured(("read", "group", "g"))
        allowed, denied = self.member(), self.member("secret")
        allowed.lead()
        self.assertEqual(
            [
                denied.join()["error_code"],
                denied.sync(protocol_name="range")["error_code"],
                denied.heartbeat(),
                denied.leave(),
            ],
            [Error.GROUP_AUTHORIZATION_FAILED] * 4,
        )
        self.assertEqual(
            (describe(self.wire, "secret")["error_code"], self.remove("g")),
            (Error.GROUP_AUTHORIZATION_FAILED, [Error.GROUP_AUTHORIZATION_FAILED]),
        )
        self.assertEqual(
            describe(self.wire, include_authorized_operations=True)["authorized_operations"] & (1 << 3 | 1 << 6), 1 << 3
        )

    def test_a_subscription_does_not_reveal_that_a_topic_exists(self):
        self.start_secured(("read", "group", "g"), t=2)
        member = self.member()
        member.lead()
        delete = ["group", "delete", "g", "--topic", "t"]
        self.assertIn("NOT_FOUND", self.cli(self.host, *delete, options=self.credentials, status=1).err)
        self.allow(("read", "topic", "t"))
        member.lead()
        self.assertIn("stop them first", self.cli(self.host, *delete, options=self.credentials, status=1).err)

    def test_librdkafka_shares_partitions_eagerly_and_cooperatively(self):
        self.start(NO_DELAY, t=2)
        for strategy in ("range", "cooperative-sticky"):
            consumers = []

            def shares(consumers=consumers):
                for consumer in consumers:
                    consumer.poll(0.02)
                return [len(consumer.assignment()) for consumer in consumers]

            for expected in ([2], [1, 1]):
                consumers.append(
                    confluent_kafka.Consumer(
                        {
                            "bootstrap.servers": self.host.kafka,
                            "group.id": strategy,
                            "heartbeat.interval.ms": 50,
                            "partition.assignment.strategy": strategy,
                            "session.timeout.ms": LONG_MS,
                            "max.poll.interval.ms": LONG_MS,
                            "fetch.wait.max.ms": 20,
                        }
                    )
                )
                consumers[-1].subscribe(["t"])
                harness.until("the assignment", lambda expected=expected: shares() == expected)
            consumers.pop().close()
            harness.until("the partition of the member that left", lambda: shares() == [2])
            consumers.pop().close()


class RollingDeployment(OffsetsCase):
    def member(self, *args, **kwargs):
        return Classic(self, self.host.kafka, *args, **kwargs)

    def beat(self, name, epoch=0, group="g", **fields):
        """The error code of a heartbeat of KIP-848."""
        return self.wire.call(
            "ConsumerGroupHeartbeat",
            1,
            group_id=group,
            member_id=name,
            member_epoch=epoch,
            rebalance_timeout_ms=LONG_MS,
            subscribed_topic_names=["t"],
            topic_partitions=[],
            **fields,
        )["error_code"]

    def assert_waits(self, member):
        member.send_join()
        self.assertEqual(member.joined()["error_code"], Error.COORDINATOR_LOAD_IN_PROGRESS)

    def member_types(self):
        group = settled(lambda: self.wire.call("ConsumerGroupDescribe", 1, group_ids=["g"])["groups"][0])
        return {row["member_id"]: row["member_type"] for row in group["members"]}

    def test_members_of_both_protocols_share_a_group(self):
        self.start(NO_DELAY, t=2)
        old = self.member()
        old.lead()
        self.assertEqual((self.beat("new"), old.heartbeat()), (Error.NONE, Error.REBALANCE_IN_PROGRESS))
        self.assertEqual(self.commit(("t", 1, 7), member=old.id, epoch=1), [Error.NONE])
        self.assertEqual((old.join()["leader"], old.sync()["assignment"]), ("", assignment(1)))
        self.assertEqual(self.commit(("t", 1, 6), member=old.id, epoch=1), [Error.ILLEGAL_GENERATION])
        self.assertEqual(self.member_types(), {old.id: 0, "new": 1})
        self.assertEqual(
            {row["member_id"]: row["member_assignment"] for row in describe(self.wire)["members"]},
            {old.id: assignment(1), "new": assignment(0)},
        )
        deleted = self.wire.call("DeleteGroups", 2, groups_names=["g"])["results"][0]
        self.assertEqual(deleted["error_code"], Error.NON_EMPTY_GROUP)

        self.assertEqual((self.beat(old.id, 1), old.heartbeat(member_id="new")), (Error.UNKNOWN_MEMBER_ID,) * 2)
        for wrong in (
            {"protocol_type": "connect"},
            {"protocols": offer("t", protocols=["sticky"])},
            {"protocols": [{"name": "range", "metadata": SUBSCRIPTION[:7]}]},
        ):
            self.assertEqual(self.member(version=3).join(**wrong)["error_code"], Error.INCONSISTENT_GROUP_PROTOCOL)

        self.assertEqual(self.beat("new", -1), Error.NONE)
        self.host.wait_log("group_protocol_changed", protocol="classic")
        self.assertEqual(old.lead()["leader"], old.id)
        self.assertEqual(self.beat("new", 3), Error.UNKNOWN_MEMBER_ID, "a member that was removed joins again")
        self.restart()
        self.assertEqual(self.offsets(), {("t", 1): 7})

    def test_a_classic_member_of_a_mixed_group_subscribes_to_no_hidden_topic(self):
        self.start_secured(("read", "group", "g"), ("read", "topic", "t"), t=2, u=1)
        old = self.member(version=3)
        old.join(protocols=offer("tu"))
        old.sync((old, assignment(1)))
        self.assertEqual(self.beat("new"), Error.NONE)
        self.assertEqual(old.join(protocols=offer("tu*"))["error_code"], Error.NONE)
        self.assertEqual(old.sync()["assignment"], assignment(1))
        delete = ["group", "delete", "g", "--topic", "u"]
        self.assertIn("NOT_FOUND", self.cli(self.host, *delete, options=self.credentials, status=1).err)

    def test_a_group_that_needs_its_own_assignor_stays_classic(self):
        self.start(NO_DELAY, t=2)
        with_user_data = assignment(1)[:-4] + struct.pack(">i1s", 1, b"x")
        for protocol, protocol_type, assigned, expected in (
            ("default", "connect", assignment(1), Error.GROUP_ID_NOT_FOUND),
            ("stream", "consumer", with_user_data, Error.GROUP_ID_NOT_FOUND),
            ("range", "consumer", assignment(1)[:11], Error.GROUP_ID_NOT_FOUND),
            ("cooperative-sticky", "consumer", with_user_data, Error.NONE),
        ):
            old = self.member(protocol, 3, protocols=[protocol])
            old.join(protocol_type=protocol_type)
            old.sync((old, assigned))
            self.assertEqual(self.beat("new", group=protocol), expected, protocol)
            self.assertEqual(old.heartbeat(), Error.NONE if expected else Error.REBALANCE_IN_PROGRESS)

    def test_a_join_during_a_classic_rebalance_is_refused_after_a_pause(self):
        self.start(NO_DELAY, t=2)
        self.member(instance="a").join()
        began = time.monotonic()
        self.assertEqual(self.beat("new"), Error.COORDINATOR_LOAD_IN_PROGRESS)
        self.assertGreater(time.monotonic() - began, 0.09)
        self.assertEqual(self.beat("new", instance_id="a"), Error.NONE, "it does not wait for its own predecessor")

    def test_librdkafka_follows_the_assignments_of_the_server(self):
        self.start(NO_DELAY, t=2)
        for strategy in ("range", "cooperative-sticky"):
            settings = {"heartbeat.interval.ms": 50, "partition.assignment.strategy": strategy, "fetch.wait.max.ms": 20}
            settings |= {"session.timeout.ms": LONG_MS, "max.poll.interval.ms": LONG_MS}
            old = confluent_kafka.Consumer({"bootstrap.servers": self.host.kafka, "group.id": strategy, **settings})
            self.addCleanup(old.close)
            old.subscribe(["t"])
            for epoch, count in (None, 2), (0, 1), (-1, 2):
                if epoch is not None:
                    self.assertEqual(self.beat("new", epoch, strategy), Error.NONE)
                harness.until(f"{count} partitions", lambda: old.poll(0.02) is None and len(old.assignment()) == count)

    def test_a_static_member_starts_a_rebalance_only_with_other_topics_or_another_assignor(self):
        self.start(NO_DELAY)
        for generation, protocols in (
            (1, offer("t")),
            (2, offer("tu")),
            (2, offer("ut", b"state")),
            (3, offer("tv")),
            (4, offer("v")),
            (5, offer("v", protocols=["sticky"])),
        ):
            member = self.member(instance="a")
            self.assertEqual(
                (member.join(protocols=protocols)["generation_id"], member.sync()["error_code"]),
                (generation, Error.NONE),
            )

    def test_a_new_coordinator_asks_the_members_for_their_other_assignors(self):
        self.start(NO_DELAY)
        old = self.member(protocols=("range", "sticky"))
        old.lead()
        self.restart()
        old.wire, new = self.member().wire, self.member(version=3, protocols=("sticky",))
        self.assertEqual(describe(self.wire)["group_state"], "Stable")
        self.assert_waits(new)
        self.assertEqual(old.heartbeat(), Error.REBALANCE_IN_PROGRESS)
        old.lead()
        self.assertEqual(self.member(protocols=("other",)).join()["error_code"], Error.INCONSISTENT_GROUP_PROTOCOL)
        new.send_join()
        harness.until("the rebalance", lambda: old.heartbeat() == Error.REBALANCE_IN_PROGRESS)
        self.assertEqual((old.join()["protocol_name"], new.joined()["error_code"]), ("sticky", Error.NONE))

    def test_a_full_group_has_room_for_its_assignments(self):
        self.start(NO_DELAY)
        large = offer("t", bytes((1 << 20) - 1000), ("range", "sticky"))
        members = [self.member() for _ in range(8)]
        self.assertEqual([member.join()["error_code"] for member in members], [Error.MEMBER_ID_REQUIRED] * 8)
        for member in members:
            member.send_join(protocols=large)
        (leader,) = [member for member in members if member.joined()["members"]]
        self.assertEqual(self.member().join(protocols=large)["error_code"], Error.GROUP_MAX_SIZE_REACHED)
        self.assertEqual(
            [leader.sync(*((member, bytes(size)) for member in members))["error_code"] for size in (600000, 500000)],
            [-1, Error.NONE],
        )
        self.restart()
        self.assertEqual([len(row["member_assignment"]) for row in describe(self.wire)["members"]], [500000] * 8)


class Failover(ClusterCase):
    def start(self):
        """Returns the cluster, and a function that returns the node that coordinates the group g, or None."""
        cluster = self.cluster([NO_DELAY, "broker.offsets_partitions=1"]).start()
        cluster.wait_voters()

        def coordinator():
            for node in cluster.running:
                with kafka_wire.Connection(node.kafka) as wire:
                    if wire.call("DescribeGroups", 5, groups=["g"])["groups"][0]["error_code"] == Error.NONE:
                        return node
            return None

        harness.until("the offsets topic", coordinator)
        cluster.wait_in_sync("__consumer_offsets")
        return cluster, coordinator

    def test_librdkafka_gets_its_offsets_after_the_coordinator_has_moved(self):
        cluster, coordinator = self.start()
        first = harness.until("the coordinator", coordinator)
        self.cli(cluster.servers, "topic", "create", "t")
        self.cli(cluster.servers, "produce", "t", data=b"a\nb\n")
        cluster.wait_in_sync("t")
        consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.kafka, "group.id": "g"})
        self.addCleanup(consumer.close)
        consumer.commit(offsets=[confluent_kafka.TopicPartition("t", 0, 1)], asynchronous=False)

        # The consumer has not joined, so no heartbeat tells it of the move.
        self.cli(cluster.servers, "node", "drain", first.id)
        harness.until("the next coordinator", lambda: coordinator() not in (None, first))
        consumer.assign([confluent_kafka.TopicPartition("t", 0)])

        message = consumer.poll(harness.WAIT_S)
        self.assertIsNotNone(message)
        self.assertIsNone(message.error())
        self.assertEqual(message.value(), b"b")

    def test_killing_the_coordinator_causes_no_rebalance(self):
        _, coordinator = self.start()
        first = harness.until("the coordinator", coordinator)
        member = Classic(self, first.kafka, instance="a")
        member.lead()
        first.kill()
        member.wire = kafka_wire.Connection(harness.until("the next coordinator", coordinator).kafka)
        self.addCleanup(member.wire.close)
        self.assertEqual(
            (member.heartbeat(), member.sync()["assignment"], describe(member.wire)["group_state"]),
            (Error.NONE, assignment(1), "Stable"),
        )


if __name__ == "__main__":
    harness.main()
