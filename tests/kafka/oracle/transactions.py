"""Scenarios for transactions, in both protocols."""

import copy

import harness
from kafka_transactions import Producer, codes, settled
from kafka_wire import Error

from .groups import consumer, join, stable, start_rebalance
from .peer import scenario


def started(peer, new=False, suffix="id", **fields):
    return Producer(peer.wire, peer.name(suffix), new).start(**fields)


def note(peer, case, producer, _codes, api=None):
    """Compare the last answer of a producer."""
    peer.record(case, producer.answer, api)


def strangers(producer):
    """Copies of a producer whose calls must be refused, by their cases. It has had an earlier epoch."""
    for case, changes in {
        "old epoch": {"epoch": 0},
        "future epoch": {"epoch": 99},
        "unknown id": {"id": producer.id + ".none"},
        "other producer id": {"producer_id": producer.producer_id + 16000},
    }.items():
        other = copy.copy(producer)
        vars(other).update(changes)
        yield case, other


def restarted(peer, new=False):
    return started(peer, new).start().start()


@scenario("FindCoordinator")
def find_transaction_coordinator(peer, version):
    producer = started(peer)
    if version >= 1:
        note(peer, "transactional ID", producer, producer.find(version))


@scenario("InitProducerId")
def init_transactional(peer, version):
    topic, _ = peer.topic()
    producer = started(peer)
    note(peer, "transactional, again", producer, producer.init(version=version))
    for timeout_ms in (0, -1, 2**31 - 1):
        note(peer, f"timeout {timeout_ms}", producer, producer.init(version=version, transaction_timeout_ms=timeout_ms))
    if version >= 3:
        before = producer.names()
        for case in ("continues", "continues again"):
            note(peer, case, producer, producer.init(version=version, **before))
        for case, other in strangers(producer):
            note(peer, case, other, other.find() + other.init(version=version, **other.names()))
    producer.write(topic, 0, b"open")
    note(peer, "open transaction", producer, producer.init(version=version))


@scenario("AddPartitionsToTxn")
def add_partitions_to_txn(peer, version):
    topic, _ = peer.topic()
    producer = restarted(peer)
    for case, rows in {
        "no partitions": [],
        "first": [(topic, 0)],
        "again": [(topic, 0)],
        "unknown partition": [(topic, 2)],
        "unknown topic": [(topic, 1), (peer.name("none"), 0)],
        "internal topic": [("__transaction_state", 0)],
    }.items():
        note(peer, case, producer, producer.add(*rows, version=version))
    for case, other in strangers(producer):
        note(peer, case, other, other.add((topic, 1), version=version))


@scenario("AddOffsetsToTxn")
def add_offsets_to_txn(peer, version):
    producer = restarted(peer)
    for case, group in {"first": peer.group(), "again": peer.group(), "empty group name": ""}.items():
        note(peer, case, producer, producer.add_group(group, version=version))
    for case, other in strangers(producer):
        note(peer, case, other, other.add_group(peer.group(), version=version))


@scenario("Produce")
def produce_transactional(peer, version):
    if version < 3:
        return
    topic, topic_id = peer.topic()
    producer = restarted(peer, version >= 12)

    def ask(case, sender=producer, partition=0, **fields):
        note(
            peer,
            f"transaction, {case}",
            sender,
            sender.produce(topic, partition, b"v", topic_id, version=version, **fields),
        )

    ask("not added")
    producer.write(topic, 0, b"v")
    ask("second batch")
    ask("without an ID", transactional_id=None)
    for case, other in strangers(producer):
        ask(case, other, 1)
    ask("acks 1", acks=1)


@scenario("EndTxn")
def end_txn(peer, version):
    topic, _ = peer.topic()
    producer = restarted(peer, version >= 5)

    def ask(case, commit, sender=producer):
        note(peer, case, sender, sender.end(commit, version=version))
        producer.wait_ended()

    ask("commit without a transaction", True)
    ask("abort without a transaction", False)
    for name, commit in ("commit", True), ("abort", False):
        producer.write(topic, 0, b"v")
        before = copy.copy(producer)
        ask(name, commit)
        ask(f"{name} again", commit, copy.copy(before))
        ask(f"the opposite of {name}", not commit, before)
    for case, other in strangers(producer):
        ask(case, True, other)


@scenario(None)
def timeout(peer, _):
    topic, _ = peer.topic()
    producers = [started(peer, new, f"id{new}", transaction_timeout_ms=2000) for new in (False, True)]
    for producer in producers:
        producer.write(topic, 0, b"v")
    for producer in producers:
        name = f"{'new' if producer.new else 'old'} protocol, after the timeout"
        producer.wait_ended()
        note(peer, name, producer, producer.produce(topic, 0, b"v"), "Produce")
        for commit in (True, False):
            other = copy.copy(producer)
            note(peer, f"{name}, {'commit' if commit else 'abort'}", other, other.end(commit), "EndTxn")
        note(peer, name, producer, producer.init(**producer.names()), "InitProducerId")


@scenario("TxnOffsetCommit")
def txn_offset_commit(peer, version):
    (topic, _), group = peer.topic(), peer.group()
    producer = restarted(peer, version >= 5)

    def ask(case, *rows, sender=producer, group=group, **fields):
        if not sender.new and case != "not added":
            producer.add_group(group)
        note(peer, case, sender, sender.commit_offsets(group, *(rows or [(topic, 0, 5)]), version=version, **fields))

    def fetch(case):
        for stable_only in (False, True):
            peer.ask(
                f"{case}, require_stable {stable_only}",
                "OffsetFetch",
                7,
                group_id=group,
                require_stable=stable_only,
                topics=[{"name": topic, "partition_indexes": [0, 1]}],
            )

    ask("not added")
    for case, other in strangers(producer):
        ask(case, sender=other, group=peer.group("other"))
    ask("first")
    fetch("pending")
    peer.ask("pending, all topics", "OffsetFetch", 7, group_id=group, require_stable=True, topics=None)
    producer.end(True)
    producer.wait_ended()
    fetch("committed")
    ask("unknown partition", (topic, 2, 5), (peer.name("none"), 0, 5))
    ask("one unknown topic", (topic, 1, 5), (peer.name("none"), 0, 5))
    if version >= 3:
        commit_as_members(peer, topic, ask)


def commit_as_members(peer, topic, ask):
    def member(case, names, **fields):
        epoch = names.get("generation_id", names.get("member_epoch"))
        ask(
            case,
            group=names["group_id"],
            **{"member_id": names["member_id"], "generation_id_or_member_epoch": epoch, **fields},
        )

    member("unknown group", {"group_id": peer.group("none"), "member_id": "m", "generation_id": 1})
    classic = stable(peer, peer.group("classic"), group_instance_id="i")
    for name, names in ("classic", classic), ("KIP-848", consumer(peer, peer.group("consumer"), topic)):
        member(name, names)
        member(f"{name}, future epoch", names, generation_id_or_member_epoch=99)
        member(f"{name}, unknown member", names, member_id="other")
        member(f"{name}, no member", names, member_id="", generation_id_or_member_epoch=-1)
    member("fenced instance", classic, member_id="other", group_instance_id="i")
    start_rebalance(peer, classic)
    member("while members join", classic)
    member("before SyncGroup", join(peer, peer.group("joined"), "joined"))


def mixed_log(peer):
    """Partition 0 has a committed, an aborted and an open transaction. @return the topic, its ID, and the producer"""
    topic, topic_id = peer.topic()
    producer = started(peer, True)
    for commit in (True, False):
        producer.write(topic, 0, b"v")
        producer.end(commit)
        producer.wait_ended()
    producer.write(topic, 0, b"open")
    return topic, topic_id, producer


@scenario("Fetch")
def fetch_transactions(peer, version):
    topic, topic_id, _ = mixed_log(peer)
    for level in (0, 1):
        for offset in (0, 3, 4, 5):
            peer.ask(
                f"transactions, isolation {level}, offset {offset}",
                isolation_level=level,
                topics=[
                    {
                        "topic": topic,
                        "topic_id": topic_id,
                        "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1 << 20}],
                    }
                ],
            )


@scenario("ListOffsets")
def list_stable_offsets(peer, version):
    topic, _, _ = mixed_log(peer)
    for level in (0, 1):
        peer.ask(
            f"transactions, isolation {level}",
            replica_id=-1,
            isolation_level=level,
            topics=[{"name": topic, "partitions": [{"timestamp": -1}]}],
        )


@scenario("DescribeProducers")
def describe_producers(peer, _):
    topic, _, _ = mixed_log(peer)
    peer.ask(
        "topics",
        topics=[{"name": topic, "partition_indexes": [0, 1, 2]}, {"name": peer.name("none"), "partition_indexes": [0]}],
    )
    peer.ask("no topics")


@scenario("DescribeTransactions")
def describe_transactions(peer, _):
    topic, _, producer = mixed_log(peer)
    producer.write(topic, 1, b"open")
    peer.ask(
        "open, idle and unknown", transactional_ids=[producer.id, started(peer, suffix="idle").id, peer.name("none")]
    )
    peer.ask("empty ID", transactional_ids=[""])
    producer.end(True)
    producer.wait_ended()
    peer.ask("committed", transactional_ids=[producer.id])


@scenario("ListTransactions")
def list_transactions(peer, version):
    _, _, producer = mixed_log(peer)
    started(peer, suffix="idle")
    settled(peer.wire, "ListTransactions", 0)
    for case, fields in {
        "all": {},
        "state": {"state_filters": ["Ongoing", "Dead"]},
        "unknown state": {"state_filters": ["ongoing"]},
        "producer": {"producer_id_filters": [1 << 40, producer.producer_id]},
        "duration": {"duration_filter": 3600000},
        "pattern": {"transactional_id_pattern": ".*idle"},
        "part of an ID": {"transactional_id_pattern": "idle"},
        "empty pattern": {"transactional_id_pattern": ""},
        "invalid pattern": {"transactional_id_pattern": "("},
    }.items():
        answer = peer.ask(case, **fields)
        answer["transaction_states"] = sorted(
            (row for row in answer["transaction_states"] if row["transactional_id"].startswith(peer.prefix)), key=str
        )


@scenario("WriteTxnMarkers")
def write_txn_markers(peer, version):
    topic, _, producer = mixed_log(peer)

    def ask(case, **fields):
        return peer.ask(
            case,
            markers=[
                {
                    "producer_id": producer.producer_id,
                    "producer_epoch": producer.epoch,
                    "topics": [{"name": topic, "partition_indexes": [0]}],
                    **fields,
                }
            ],
        )

    def stable_offset():
        answer = peer.call(
            "ListOffsets",
            2,
            replica_id=-1,
            isolation_level=1,
            topics=[{"name": topic, "partitions": [{"timestamp": -1}]}],
        )
        return answer["topics"][0]["partitions"][0]["offset"]

    ask("old epoch", producer_epoch=0)
    assert codes(ask("abort")) == [Error.NONE]
    harness.until("the transaction is aborted", lambda: stable_offset() > 4)
    ask("again")
    ask("commit", transaction_result=True)
    peer.ask("no markers")
