"""Scenarios for offsets, classic groups, and the groups of KIP-848."""

import struct

import harness
from kafka_wire import Error

from .admin import own
from .peer import scenario

LONG_MS = 600000  # no timeout expires during a scenario


def subscription(topic):
    return struct.pack(f">hih{len(topic)}si", 0, 1, len(topic), topic.encode(), -1)


def join_fields(group, metadata=b"metadata", **fields):
    return {
        "group_id": group,
        "session_timeout_ms": LONG_MS,
        "rebalance_timeout_ms": LONG_MS,
        "protocol_type": "test",
        "protocols": [{"name": "range", "metadata": metadata}],
        **fields,
    }


def join(peer, group, name="first", **fields):
    """Join an empty group. @return the fields that name the member in later requests"""
    answer = peer.call("JoinGroup", 5 if "group_instance_id" in fields else 3, **join_fields(group, **fields))
    assert answer["error_code"] == Error.NONE, answer
    return {
        "group_id": group,
        "member_id": peer.alias(answer["member_id"], name),
        "generation_id": answer["generation_id"],
    }


def stable(peer, group, name="first", **fields):
    member = join(peer, group, name, **fields)
    answer = peer.call(
        "SyncGroup", 1, **member, assignments=[{"member_id": member["member_id"], "assignment": b"assignment"}]
    )
    assert answer["error_code"] == Error.NONE, answer
    return member


def start_rebalance(peer, member, version=3, **fields):
    """A second member joins. @return the connection on which it waits"""
    second = peer.connect()
    second.send("JoinGroup", version, **join_fields(member["group_id"], b"second", **fields))
    harness.until(
        "the group rebalances", lambda: peer.call("Heartbeat", 0, **member)["error_code"] == Error.REBALANCE_IN_PROGRESS
    )
    return second


def commit(peer, group, topic, **row):
    answer = peer.call(
        "OffsetCommit", 7, group_id=group, topics=[{"name": topic, "partitions": [{"committed_offset": 5, **row}]}]
    )
    assert answer["topics"][0]["partitions"][0]["error_code"] == Error.NONE, answer


def heartbeat_fields(group, topic, member="member-1", **fields):
    return {
        "group_id": group,
        "member_id": member,
        "rebalance_timeout_ms": LONG_MS,
        "subscribed_topic_names": [topic],
        "topic_partitions": [],
        **fields,
    }


def consumer(peer, group, topic, **fields):
    """Join with KIP-848, and own all partitions. @return the fields that name the member in later requests"""
    member = {"group_id": group, "member_id": "member-1", "member_epoch": 0}

    def beat(**request):
        answer = peer.call("ConsumerGroupHeartbeat", 1, **{**request, **member})
        assert answer["error_code"] == Error.NONE, answer
        member["member_epoch"] = answer["member_epoch"]
        return answer["assignment"] and answer["assignment"]["topic_partitions"]

    beat(
        topic_partitions=beat(**heartbeat_fields(group, topic, **fields))
        or harness.until("the partitions are assigned", beat)
    )
    return member


@scenario("FindCoordinator")
def find_coordinator(peer, version):
    group = peer.group()
    peer.ask("group", key=group, coordinator_keys=[group, peer.name("other"), group])
    peer.ask("empty name", key="", coordinator_keys=[""])
    peer.ask("no keys", key=group)
    peer.ask("unknown type", key=group, coordinator_keys=[group], key_type=9)


@scenario("OffsetCommit")
def offset_commit(peer, version):
    (topic, _), group = peer.topic(), peer.group()

    def ask(case, *rows, name=topic, group_id=group, generation_id=-1, **fields):
        peer.ask(
            case,
            group_id=group_id,
            generation_id_or_member_epoch=generation_id,
            **fields,
            topics=[{"name": name, "partitions": list(rows or [{"committed_offset": 1}])}],
        )

    def show(case):
        peer.record(case, peer.call("OffsetFetch", 7, group_id=group, topics=None))

    ask("unknown group, with a generation", generation_id=1, member_id="m")
    ask(
        "no member",
        {"committed_offset": 7, "committed_leader_epoch": 0, "committed_metadata": "a\0é"},
        {"partition_index": 1, "committed_offset": -1, "committed_metadata": None},
    )
    show("after a commit")
    ask("repeated partition", {"committed_offset": 8}, {"committed_offset": 9})
    ask("negative offset", {"partition_index": 1, "committed_offset": -5})
    show("after odd commits")
    ask("long metadata", {"committed_metadata": "x" * 4097}, {"partition_index": 1, "committed_metadata": "x" * 4096})
    ask("unknown partition", {"partition_index": 2}, {"partition_index": -1}, {})
    ask("unknown topic", name=peer.name("none"))
    ask("empty group name", group_id="")
    ask("empty group, with a member", generation_id=1, member_id="m")
    peer.ask("no topics", group_id=group)
    member = join(peer, peer.group("classic"))
    ask("before SyncGroup", **member)
    peer.call("SyncGroup", 1, **member)
    ask("member", **member)
    ask("wrong generation", **{**member, "generation_id": 9})
    ask("unknown member", **{**member, "member_id": "m"})
    ask("no member, in a group with members", group_id=member["group_id"])
    start_rebalance(peer, member)
    ask("during a rebalance", **member)
    member = consumer(peer, peer.group("consumer"), topic)
    epoch = member.pop("member_epoch")
    ask("KIP-848", **member, generation_id=epoch)
    ask("KIP-848, future epoch", **member, generation_id=epoch + 5)
    ask("KIP-848, unknown member", **{**member, "member_id": "m"}, generation_id=epoch)
    ask("KIP-848, no member", group_id=member["group_id"])


@scenario("OffsetFetch")
def offset_fetch(peer, version):
    (topic, _), group = peer.topic(), peer.group()
    commit(peer, group, topic, committed_leader_epoch=0, committed_metadata="text")
    some = [{"name": topic, "partition_indexes": [0, 1, 2]}, {"name": peer.name("none"), "partition_indexes": [0]}]

    def ask(case, group_id=group, topics=some, **member):
        peer.ask(
            case,
            group_id=group_id,
            topics=topics,
            require_stable=True,
            groups=[{"group_id": group_id, "topics": topics, **member}],
        )

    ask("some")
    ask("none", topics=[])
    ask("repeated partition", topics=[{"name": topic, "partition_indexes": [0, 0]}])
    ask("unknown group", peer.group("none"))
    if version >= 2:
        ask("all", topics=None)
        ask("all of an unknown group", peer.group("none"), None)
    if version >= 8:
        peer.ask(
            "two groups", groups=[{"group_id": group, "topics": None}, {"group_id": peer.group("none"), "topics": some}]
        )
    if version >= 9:
        member = consumer(peer, peer.group("consumer"), topic)
        ask("member", **member)
        ask("future epoch", **{**member, "member_epoch": 99})
        ask("unknown member", **{**member, "member_id": "m"})
        ask("no member", member["group_id"])


@scenario("OffsetDelete")
def offset_delete(peer, version):
    (topic, _), (other, _), group = peer.topic(), peer.topic("other"), peer.group()

    def ask(case, group_id, *names):
        rows = [{"partition_index": index} for index in range(3)]
        peer.ask(case, group_id=group_id, topics=[{"name": name, "partitions": rows} for name in names])

    ask("unknown group", group, topic)
    ask("empty name", "", topic)
    commit(peer, group, topic)
    commit(peer, group, other)
    ask("empty group", group, topic, peer.name("none"))
    peer.ask("after OffsetDelete", "OffsetFetch", 7, group_id=group, topics=None)
    stable(peer, group, protocol_type="consumer", metadata=subscription(topic))
    ask("subscribed", group, topic, other)
    ask("other protocol", stable(peer, peer.group("test"))["group_id"], topic)
    ask("KIP-848", consumer(peer, peer.group("consumer"), topic)["group_id"], topic, other)


@scenario("JoinGroup")
def join_group(peer, version):
    group = peer.group()

    def ask(case, name=None, group_id=group, **fields):
        answer = peer.ask(case, **join_fields(group_id, **fields))
        return peer.alias(answer["member_id"], name) if name else answer

    ask("empty name", group_id="")
    ask("short session", session_timeout_ms=1)
    ask("long session", session_timeout_ms=1 << 30)
    ask("unknown group, with a member ID", member_id="m")
    ask("no protocols", protocols=[])
    ask("no protocol type", protocol_type="")
    first = ask("first", "first")
    if version >= 4:
        ask("with the new ID", member_id=first)
    ask("again before SyncGroup", member_id=first)
    member = {"group_id": group, "member_id": first, "generation_id": 1}
    peer.call("SyncGroup", 1, **member)
    ask("unknown member", member_id="m")
    ask("other type", protocol_type="other")
    ask("other protocol", protocols=[{"name": "other"}])
    second_id = ask("second", "second") if version >= 4 else ""
    second = start_rebalance(peer, member, version, member_id=second_id)
    ask("leader of two", member_id=first)
    second_id = peer.alias(peer.record("follower", second.receive())["member_id"], "second")
    peer.call("SyncGroup", 1, **{**member, "generation_id": 2})
    ask("follower again", member_id=second_id, metadata=b"second")
    ask("group of KIP-848", group_id=consumer(peer, peer.group("consumer"), peer.topic()[0])["group_id"])
    if version >= 5:
        static = {"group_id": peer.group("static"), "group_instance_id": "instance"}
        old = ask("static", "old", **static)
        peer.call("SyncGroup", 3, **static, member_id=old, generation_id=1)
        ask("static returns", "new", **static)
        ask("static is fenced", **static, member_id=old)


@scenario("SyncGroup")
def sync_group(peer, version):
    member = join(peer, peer.group(), group_instance_id="instance")
    rows = [{"member_id": member["member_id"], "assignment": b"mine"}, {"member_id": "m", "assignment": b"unknown"}]
    for case, fields in {
        "empty name": {"group_id": ""},
        "unknown group": {"group_id": peer.group("none")},
        "unknown member": {"member_id": "m"},
        "wrong generation": {"generation_id": 9},
        "fenced": {"member_id": "m", "group_instance_id": "instance"},
        "leader": {"assignments": rows},
        "again": {},
        "other type": {"protocol_type": "other"},
        "other protocol": {"protocol_name": "other"},
        "no protocol": {"protocol_type": None, "protocol_name": None},
    }.items():
        peer.ask(case, **{**member, "protocol_type": "test", "protocol_name": "range", **fields})
    second = start_rebalance(peer, member)
    member.update(protocol_type="test", protocol_name="range")
    peer.ask("during a rebalance", **member)
    peer.call(
        "JoinGroup", 5, **join_fields(member["group_id"], member_id=member["member_id"], group_instance_id="instance")
    )
    member["generation_id"] = 2
    second.send("SyncGroup", version, **{**member, "member_id": second.receive()["member_id"]})
    peer.ask("leader of two", **member, assignments=rows)
    peer.record("follower without an assignment", second.receive())


@scenario("Heartbeat")
def heartbeat(peer, version):
    member = join(peer, peer.group(), group_instance_id="instance")
    peer.ask("before SyncGroup", **member)
    peer.call("SyncGroup", 1, **member)
    for case, fields in {
        "stable": {},
        "empty name": {"group_id": ""},
        "unknown group": {"group_id": peer.group("none")},
        "unknown member": {"member_id": "m"},
        "wrong generation": {"generation_id": 9},
        "fenced": {"member_id": "m", "group_instance_id": "instance"},
        "unknown instance": {"group_instance_id": "x"},
        "group of KIP-848": {"group_id": consumer(peer, peer.group("consumer"), peer.topic()[0])["group_id"]},
    }.items():
        peer.ask(case, **{**member, **fields})
    start_rebalance(peer, member)
    peer.ask("during a rebalance", **member)


@scenario("LeaveGroup")
def leave_group(peer, version):
    def ask(case, group_id, member_id, instance=None):
        peer.ask(
            case,
            group_id=group_id,
            member_id=member_id,
            members=[{"member_id": member_id, "group_instance_id": instance}],
        )

    member = stable(peer, peer.group())
    ask("empty name", "", "m")
    ask("unknown group", peer.group("none"), "m")
    ask("unknown member", member["group_id"], "m")
    ask("member", member["group_id"], member["member_id"])
    ask("again", member["group_id"], member["member_id"])
    if version >= 3:
        group = stable(peer, peer.group("static"), "static", group_instance_id="instance")["group_id"]
        peer.ask("no members", group_id=group)
        ask("fenced", group, "m", "instance")
        ask("unknown instance", group, "", "x")
        ask("by instance", group, "", "instance")


def groups_of_each_kind(peer):
    topic, _ = peer.topic()
    commit(peer, peer.group("offsets"), topic)
    stable(peer, peer.group("stable"), "stable", group_instance_id="instance")
    join(peer, peer.group("completing"), "completing")
    peer.call(
        "LeaveGroup", 0, group_id=peer.name("left"), member_id=stable(peer, peer.group("left"), "left")["member_id"]
    )
    consumer(peer, peer.group("consumer"), topic, instance_id="instance", rack_id="rack")
    return [peer.group(suffix) for suffix in ("offsets", "stable", "completing", "left", "consumer", "none")]


@scenario("DescribeGroups")
def describe_groups(peer, version):
    groups = groups_of_each_kind(peer)
    peer.ask("each kind", groups=groups)
    peer.ask("operations", groups=[groups[0], groups[-1]], include_authorized_operations=True)
    peer.ask("no groups")


@scenario("ListGroups")
def list_groups(peer, version):
    groups_of_each_kind(peer)
    for case, fields in {
        "all": {},
        "states": {"states_filter": ["stable", "Empty"]},
        "unknown state": {"states_filter": ["x"]},
        "classic": {"types_filter": ["Classic"]},
        "consumer": {"types_filter": ["consumer"]},
    }.items():
        own(peer, peer.ask(case, **fields), "groups", "group_id")


@scenario("DeleteGroups")
def delete_groups(peer, version):
    groups = groups_of_each_kind(peer)
    peer.ask("each kind", groups_names=groups)
    peer.ask("again", groups_names=[groups[0], groups[0]])
    peer.ask("after DeleteGroups", "OffsetFetch", 7, group_id=groups[0], topics=None)


def without_epochs(value):
    """Each server counts epochs in its own way. Only their sign is compared."""
    if isinstance(value, dict):
        value.update({key: min(number, 1) for key, number in value.items() if key.endswith("_epoch")})
    for member in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        without_epochs(member)


@scenario("ConsumerGroupHeartbeat")
def consumer_group_heartbeat(peer, version):
    (topic, topic_id), group = peer.topic(), peer.group()
    for case, fields in {
        "empty name": {"group_id": ""},
        "no rebalance timeout": {"rebalance_timeout_ms": -1},
        "no partitions": {"topic_partitions": None},
        "joins with partitions": {"topic_partitions": [{"topic_id": topic_id, "partitions": [0]}]},
        "no subscription": {"subscribed_topic_names": None},
        "unknown assignor": {"server_assignor": "x"},
        "empty instance": {"instance_id": ""},
        "empty rack": {"rack_id": ""},
        "unknown group": {"member_epoch": 1},
        "epoch -3": {"member_epoch": -3},
        "epoch -2 without an instance": {"member_epoch": -2},
        "classic group": {"group_id": stable(peer, peer.group("classic"))["group_id"]},
        **(
            {"invalid expression": {"subscribed_topic_regex": "("}, "no member ID": {"member_id": ""}}
            if version
            else {}
        ),
    }.items():
        peer.ask(case, **{**heartbeat_fields(group, topic), **fields})
    answer = peer.ask("join", **heartbeat_fields(peer.group("new"), peer.name("none"), "member-1" if version else ""))
    if version == 0:
        peer.alias(answer["member_id"], "new")
    member = consumer(peer, group, topic)
    peer.ask("nothing changes", **member)
    peer.ask(
        "everything repeated",
        **heartbeat_fields(
            group,
            topic,
            member_epoch=member["member_epoch"],
            topic_partitions=[{"topic_id": topic_id, "partitions": [0, 1]}],
        ),
    )
    peer.ask("unknown member", **{**member, "member_id": "m"})
    peer.ask("future epoch", **{**member, "member_epoch": 99})
    peer.ask("leave", **{**member, "member_epoch": -1})
    peer.ask("leave again", **{**member, "member_epoch": -1})
    member = consumer(peer, peer.group("static"), topic, instance_id="instance")
    second = heartbeat_fields(member["group_id"], topic, "member-2", instance_id="instance")
    peer.ask("instance in use", **second)
    peer.ask("static leave", **{**member, "member_epoch": -2}, instance_id="instance")
    peer.ask("static returns", **second)
    peer.ask("static is fenced", **member, instance_id="instance")
    without_epochs(list(peer.answers.values()))


@scenario("ConsumerGroupDescribe")
def consumer_group_describe(peer, version):
    groups = groups_of_each_kind(peer)
    without_epochs(peer.ask("each kind", group_ids=groups))
    peer.call("ConsumerGroupHeartbeat", 1, group_id=peer.name("consumer"), member_id="member-1", member_epoch=-1)
    without_epochs(
        peer.ask("empty, with operations", group_ids=[peer.name("consumer")], include_authorized_operations=True)
    )
    peer.ask("empty name", group_ids=[""])
