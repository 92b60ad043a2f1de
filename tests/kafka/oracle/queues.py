"""Scenarios for share groups, and for the settings of groups."""

import harness
import kafka_queue
import kafka_wire
from kafka_queue import ACCEPT, GAP, GROUP, REJECT, RELEASE, RENEW, Session
from kafka_wire import Error
from record_batch import Record

from .admin import configs, own
from .groups import commit, consumer, heartbeat_fields, join_fields, without_epochs
from .peer import UNKNOWN_ID, scenario

RENEWING = {"is_renew_ack": True, "min_bytes": 0, "max_bytes": 0, "max_records": 0}


def worker(peer, group, topic, **fields):
    """Join, and wait for the partitions. @return the fields that name the member in later requests"""
    member = {"group_id": group, "member_id": "worker", "member_epoch": 0}

    def beat():
        answer = peer.call("ShareGroupHeartbeat", 1, subscribed_topic_names=[topic], **member, **fields)
        assert answer["error_code"] == Error.NONE, answer
        member["member_epoch"] = answer["member_epoch"]
        return answer["assignment"] and answer["assignment"]["topic_partitions"]

    harness.until("the partitions are assigned", beat)
    return member


def leave(peer, member):
    peer.call("ShareGroupHeartbeat", 1, **{**member, "member_epoch": -1})


class Queue:
    """A group with a member, and a topic of one partition with three batches of ten records. `session` has locked the
    first batch."""

    def __init__(self, peer, version=2):
        self.group = peer.group()
        assert kafka_queue.set_settings(peer.address, self.group, {"share.auto.offset.reset": "earliest"}) == Error.NONE
        kafka_queue.set_settings(peer.address, self.group, {"share.retry.backoff.ms": "0"})  # Kafka refuses this key
        self.topic, topic_id = peer.topic(partitions=1)
        self.key = topic_id, 0
        for _ in range(3):
            peer.produce(self.topic, kafka_wire.batch([Record(b"v", None, [], 1000)] * 10))
        self.member = worker(peer, self.group, self.topic, rack_id="rack")
        self.session = Session(peer.connect(), self.group, "worker", version)
        self.first = self.fetch(max_records=3)

    def fetch(self, **fields):
        """The first answer with records."""

        def attempt():
            answer = self.session.fetch({self.key: []}, max_wait_ms=500, **fields)
            return any(row["acquired_records"] for row in kafka_queue.rows_of(answer).values()) and answer

        return harness.until("records are delivered", attempt)


def show_offsets(peer, case, group):
    peer.ask(case, "DescribeShareGroupOffsets", 1, groups=[{"group_id": group, "topics": None}])


@scenario("ShareGroupHeartbeat")
def share_group_heartbeat(peer, _):
    (topic, _), group = peer.topic(), peer.group()
    commit(peer, peer.group("offsets"), topic)
    for case, fields in {
        "empty name": {"group_id": ""},
        "no member ID": {"member_id": ""},
        "long member ID": {"member_id": "m" * 37},
        "empty rack": {"rack_id": ""},
        "no subscription": {"subscribed_topic_names": None},
        "no topics": {"subscribed_topic_names": []},
        "epoch -2": {"member_epoch": -2},
        "unknown group": {"member_epoch": 1},
        "group with offsets": {"group_id": peer.name("offsets")},
        "consumer group": {"group_id": consumer(peer, peer.group("consumer"), topic)["group_id"]},
        "unknown topic": {"group_id": peer.name("waits"), "subscribed_topic_names": [peer.name("none")]},
        "join": {"group_id": peer.name("new")},
    }.items():
        peer.ask(case, **{"group_id": group, "member_id": "m", "subscribed_topic_names": [topic], **fields})
    member = worker(peer, group, topic)
    for case, fields in {
        "nothing changes": {},
        "everything repeated": {"subscribed_topic_names": [topic]},
        "unknown member": {"member_id": "m"},
        "future epoch": {"member_epoch": 99},
        "leave": {"member_epoch": -1},
        "leave again": {"member_epoch": -1},
    }.items():
        peer.ask(case, **{**member, **fields})
    without_epochs(list(peer.answers.values()))


@scenario("ShareGroupDescribe")
def share_group_describe(peer, _):
    queue = Queue(peer)
    commit(peer, peer.group("offsets"), queue.topic)
    without_epochs(peer.ask("each kind", group_ids=[queue.group, peer.name("offsets"), peer.name("none")]))
    leave(peer, queue.member)
    without_epochs(peer.ask("empty, with operations", group_ids=[queue.group], include_authorized_operations=True))
    peer.ask("empty name", group_ids=[""])


@scenario(None)
def consumer_requests_about_a_queue(peer, _):
    queue = Queue(peer)
    group, rows = queue.group, [{"name": queue.topic, "partitions": [{}]}]
    member = {"group_id": group, "member_id": "worker"}
    for api, fields in {
        "OffsetCommit": {"group_id": group, "topics": rows},
        "OffsetFetch": {"groups": [{"group_id": group, "topics": None}]},
        "OffsetDelete": {"group_id": group, "topics": rows},
        "JoinGroup": join_fields(group),
        "Heartbeat": member,
        "SyncGroup": {**member, "protocol_type": "test", "protocol_name": "range"},
        "LeaveGroup": {"group_id": group, "members": [{"member_id": "worker"}]},
        "DescribeGroups": {"groups": [group]},
        "ConsumerGroupHeartbeat": heartbeat_fields(group, queue.topic),
        "ConsumerGroupDescribe": {"group_ids": [group]},
        "DeleteGroups": {"groups_names": [group]},
    }.items():
        peer.ask("queue group", api, kafka_wire.versions(api)[-1], **fields)
    for kind in "Share", "consumer":
        own(peer, peer.ask(f"queue group as {kind}", "ListGroups", 5, types_filter=[kind]), "groups", "group_id")
    leave(peer, queue.member)
    peer.ask("empty queue group", "DeleteGroups", 2, groups_names=[group])


def acknowledgements(peer, queue, call):
    """What both requests of a session have in common. It leaves the offsets 8 and 9 locked."""
    for case, fields in {
        "no group": {"group_id": None},
        "no member": {"member_id": None},
        "long member ID": {"member_id": "m" * 37},
        "other member": {"member_id": "m"},
        "other group": {"group_id": peer.name("other")},
        "wrong epoch": {"share_session_epoch": 999},
        "epoch -2": {"share_session_epoch": -2},
        "epoch 0": {"share_session_epoch": 0},
    }.items():
        peer.record(case, call({queue.key: [(0, 0, ACCEPT)]}, **fields))
    for case, acks in {
        "no types": [(0, 0)],
        "too few types": [(0, 2, ACCEPT, ACCEPT)],
        "unknown type": [(0, 0, 5)],
        "negative type": [(0, 0, -1)],
        "reversed": [(1, 0, ACCEPT)],
        "descending": [(4, 5, ACCEPT), (0, 1, ACCEPT)],
        "negative offset": [(-5, 0, ACCEPT)],
        "renewal without the flag": [(0, 0, RENEW)],
        "not delivered": [(100, 100, ACCEPT)],
        "accept": [(1, 2, ACCEPT)],
        "accept again": [(1, 2, ACCEPT)],
        "release an accepted record": [(0, 1, RELEASE)],
        "each type": [(0, 0, ACCEPT), (3, 7, GAP, REJECT, ACCEPT, RELEASE, RELEASE)],
        "accept a released record": [(6, 6, ACCEPT)],
    }.items():
        peer.record(case, call({queue.key: acks}))


@scenario("ShareFetch")
def share_fetch(peer, version):
    queue = Queue(peer, version)
    session, key = queue.session, queue.key
    peer.record("whole batch", queue.first)
    if version >= 2:
        peer.record("record limit", queue.fetch(max_records=3, share_acquire_mode=1))
        peer.record("renewal that fetches", session.fetch({key: [(0, 0, RENEW)]}, is_renew_ack=True))
        peer.record("renewal", session.fetch({key: [(0, 0, RENEW)]}, **RENEWING))
    peer.record("batch size", queue.fetch(batch_size=5))
    peer.record("no records", session.fetch())
    acknowledgements(peer, queue, lambda rows, **fields: session.fetch(rows, max_records=0, **fields))
    peer.record("second delivery", queue.fetch())
    peer.record("close", session.fetch({key: [(8, 8, ACCEPT)]}, share_session_epoch=-1))
    peer.record("closed", session.fetch())
    for case, rows in {
        "no partitions": {},
        "unknown topic": {(UNKNOWN_ID, 0): []},
        "unknown partition": {(key[0], 1): [], (key[0], -1): []},
    }.items():
        peer.record(case, Session(peer.connect(), queue.group, case, version).fetch(rows))


@scenario("ShareAcknowledge")
def share_acknowledge(peer, version):
    queue = Queue(peer, version)
    session, key, other = queue.session, queue.key, Session(peer.connect(), queue.group, "other", version)
    acknowledgements(peer, queue, session.acknowledge)
    peer.record("renewal", session.acknowledge({key: [(8, 8, RENEW)]}, is_renew_ack=True))
    peer.record("no acknowledgements", session.acknowledge({key: []}))
    peer.record("unknown partition", session.acknowledge({(key[0], 1): [(0, 0, ACCEPT)]}))
    other.fetch()
    peer.record("lock of another", other.acknowledge({key: [(8, 8, ACCEPT)]}))
    peer.record(
        "other connection",
        Session(peer.connect(), queue.group, "other", version).acknowledge(share_session_epoch=other.epoch),
    )
    peer.record("unknown topic", session.acknowledge({(UNKNOWN_ID, 0): [(0, 0, ACCEPT)]}))
    peer.record("close", session.acknowledge({key: [(8, 8, ACCEPT)]}, share_session_epoch=-1))
    peer.record("closed", session.acknowledge(share_session_epoch=-1))


@scenario("DescribeShareGroupOffsets")
def describe_share_group_offsets(peer, _):
    queue, (other, _) = Queue(peer), peer.topic("other")
    commit(peer, peer.group("offsets"), queue.topic)
    for ack in (0, 1, ACCEPT), (5, 7, ACCEPT):
        queue.session.acknowledge({queue.key: [ack]})
    for case, (group, topic) in {
        "all": (queue.group, None),
        "some": (queue.group, queue.topic),
        "other topic": (queue.group, other),
        "unknown topic": (queue.group, peer.name("none")),
        "unknown group": (peer.name("none"), None),
        "consumer group": (peer.name("offsets"), None),
    }.items():
        peer.ask(case, groups=[{"group_id": group, "topics": topic and [{"topic_name": topic, "partitions": [0]}]}])
    peer.ask("no topics", groups=[{"group_id": queue.group, "topics": []}])


@scenario("AlterShareGroupOffsets")
def alter_share_group_offsets(peer, _):
    queue = Queue(peer)
    commit(peer, peer.group("offsets"), queue.topic)

    def ask(case, group=queue.group, topic=queue.topic, **row):
        peer.ask(case, group_id=group, topics=[{"topic_name": topic, "partitions": [{"start_offset": 12, **row}]}])

    ask("with a member")
    leave(peer, queue.member)
    ask("empty group")
    show_offsets(peer, "after a change", queue.group)
    ask("unknown topic", topic=peer.name("none"))
    ask("unknown partition", partition_index=1)
    ask("new group", peer.name("new"))
    ask("consumer group", peer.name("offsets"))
    ask("empty name", "")


@scenario("DeleteShareGroupOffsets")
def delete_share_group_offsets(peer, _):
    queue, (other, _) = Queue(peer), peer.topic("other")
    commit(peer, peer.group("offsets"), queue.topic)

    def ask(case, group=queue.group, topic=queue.topic):
        peer.ask(case, group_id=group, topics=[{"topic_name": topic}])

    ask("with a member")
    leave(peer, queue.member)
    ask("unknown topic", topic=peer.name("none"))
    ask("other topic", topic=other)
    ask("empty group")
    show_offsets(peer, "after a deletion", queue.group)
    ask("unknown group", peer.name("none"))
    ask("consumer group", peer.name("offsets"))
    ask("empty name", "")


@scenario(None)
def group_settings(peer, _):
    resource, limit = {"resource_type": GROUP, "resource_name": peer.name("g")}, "share.delivery.count.limit"

    def show(case, keys):
        peer.settle()
        peer.ask(case, "DescribeConfigs", 4, resources=[{**resource, "configuration_keys": keys}])

    show("group defaults", None)
    for case, rows in {
        "unknown key": configs({"x": "1"}),
        "no number": configs({limit: "x"}),
        "out of range": configs({limit: "0"}),
        "no value": configs({limit: None}),
        "twice": configs({limit: "3"}) * 2,
        "append": [{"name": limit, "config_operation": 2, "value": "3"}],
        "uncommitted": configs({"share.isolation.level": "read_uncommitted"}),
        "valid": configs({limit: "3", "share.auto.offset.reset": "by_duration:PT1H"}),
    }.items():
        peer.ask(f"group, {case}", "IncrementalAlterConfigs", 1, resources=[{**resource, "configs": rows}])
    peer.ask(
        "group, validate",
        "IncrementalAlterConfigs",
        1,
        resources=[{**resource, "configs": configs({limit: "4"})}],
        validate_only=True,
    )
    show("group, changed", [limit, "share.auto.offset.reset"])
    own(peer, peer.ask("groups", "ListConfigResources", 1, resource_types=[GROUP]), "config_resources", "resource_name")
    peer.ask("group", "AlterConfigs", 2, resources=[{**resource, "configs": configs({limit: "6"})}])
    show("group, replaced", [limit, "share.auto.offset.reset"])
    for api in "IncrementalAlterConfigs", "DescribeConfigs":
        peer.ask("group without a name", api, 1, resources=[{**resource, "resource_name": ""}])
