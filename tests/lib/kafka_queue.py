"""Workers of queue groups on the raw wire.

`addresses` is HOST:PORT, or several with commas. `connect` makes a kafka_wire.Connection from an address, and may log
in.
"""

import collections
import contextlib
import time
import uuid

import harness
import kafka_wire
from kafka_wire import Error

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP = 32  # the type of a resource with settings
NO_COORDINATOR, NO_MEMBER, NO_SESSION = (
    (Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR),
    (Error.UNKNOWN_MEMBER_ID, Error.FENCED_MEMBER_EPOCH),
    (Error.SHARE_SESSION_NOT_FOUND, Error.INVALID_SHARE_SESSION_EPOCH, Error.SHARE_SESSION_LIMIT_REACHED),
)
FETCH_AGAIN = (
    Error.UNKNOWN_TOPIC_OR_PARTITION,
    Error.NOT_LEADER_OR_FOLLOWER,
    Error.STORAGE_ERROR,
    Error.UNKNOWN_TOPIC_ID,
)  # for other errors of a partition, Kafka's clients raise an exception
NOT_ACKNOWLEDGED = (
    Error.UNKNOWN_TOPIC_OR_PARTITION,
    Error.NOT_LEADER_OR_FOLLOWER,
    Error.REQUEST_TIMED_OUT,
    Error.UNKNOWN_TOPIC_ID,
    Error.INVALID_RECORD_STATE,
)


class Delivery(collections.namedtuple("Delivery", "topic partition offset count record")):
    @property
    def value(self):
        return self.record.value


def ask_any(addresses, connect, api, version, /, **fields):
    """The answer of the first node that gives one, or None."""
    for address in addresses.split(","):
        with contextlib.suppress(OSError), connect(address) as wire:
            return wire.call(api, version, **fields)
    return None


def set_settings(addresses, group, settings, connect=kafka_wire.Connection):
    """The value None restores a default. Returns Kafka's error code."""
    configs = [
        {"name": key, "config_operation": int(value is None), "value": None if value is None else str(value)}
        for key, value in settings.items()
    ]
    resources = [{"resource_type": GROUP, "resource_name": group, "configs": configs}]

    def final_response():
        """While another node is stalled, the response asks the client to try again."""
        response = ask_any(addresses, connect, "IncrementalAlterConfigs", 1, resources=resources)["responses"][0]
        return "has not confirmed" not in (response["error_message"] or "") and response

    return harness.until("all nodes have confirmed the settings", final_response)["error_code"]


def rows_of(answer):
    """The partitions of an answer, by (topic id, partition)."""
    rows = [
        ((topic["topic_id"], row["partition_index"]), row)
        for topic in answer["responses"]
        for row in topic["partitions"]
    ]
    assert len(dict(rows)) == len(rows), f"a partition is listed twice: {answer}"
    return dict(rows)


def keys_of(assignment):
    """{(topic id, partition), ...}"""
    return {
        (topic["topic_id"], partition) for topic in assignment["topic_partitions"] for partition in topic["partitions"]
    }


def locks_of(row):
    """{offset: delivery count}"""
    return {
        offset: lock["delivery_count"]
        for lock in row["acquired_records"]
        for offset in range(lock["first_offset"], lock["last_offset"] + 1)
    }


class Session:
    """One share session. `rows` is {(topic id, partition): [(first offset, last offset, type, ...), ...]}."""

    def __init__(self, wire, group, member=None, version=2):
        self.wire, self.group, self.member, self.version, self.epoch = (
            wire,
            group,
            member or str(uuid.uuid4()),
            version,
            0,
        )

    def send(self, api, rows=None, **fields):
        topics = collections.defaultdict(list)
        for (topic_id, partition), acks in (rows or {}).items():
            batches = [
                {"first_offset": first, "last_offset": last, "acknowledge_types": types} for first, last, *types in acks
            ]
            topics[topic_id].append({"partition_index": partition, "acknowledgement_batches": batches})
        defaults = {
            "group_id": self.group,
            "member_id": self.member,
            "share_session_epoch": self.epoch,
            "topics": [{"topic_id": topic_id, "partitions": partitions} for topic_id, partitions in topics.items()],
        }
        if api == "ShareFetch":
            defaults.update(min_bytes=1, max_records=500, batch_size=500)
        self.wire.send(api, self.version, **{**defaults, **fields})

    def receive(self):
        answer = self.wire.receive()
        self.epoch += answer["error_code"] == Error.NONE
        return answer

    def fetch(self, rows=None, **fields):
        self.send("ShareFetch", rows, **fields)
        return self.receive()

    def acknowledge(self, rows=None, **fields):
        self.send("ShareAcknowledge", rows, **fields)
        return self.receive()


class Worker:
    """A member with a session at each leader. It fails on any error that Kafka's clients would raise to their
    application."""

    def __init__(self, addresses, group, topics, connect=kafka_wire.Connection):
        self.addresses, self.group, self.topics, self.connect = addresses, group, list(topics), connect
        self.member, self.epoch, self.coordinator, self.heartbeat_at = str(uuid.uuid4()), 0, None, 0
        self.ids, self.leaders, self.stale = {}, {}, True  # by topic; addresses by (topic id, partition)
        self.sessions, self.sources, self.turn = (
            {},
            {},
            0,
        )  # by address; the address that has delivered a partition last
        self.assigned = set()  # (topic id, partition); it also fetches the others, which leaders allow
        harness.until(f"a worker has joined {group}", self.heartbeat)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def heartbeat(self):
        """True if the coordinator has accepted it."""
        try:
            if self.coordinator is None:
                found = ask_any(self.addresses, self.connect, "FindCoordinator", 3, key=self.group)
                if found is None or found["error_code"] in NO_COORDINATOR:
                    return False
                assert found["error_code"] == Error.NONE, found
                self.coordinator = self.connect(f"{found['host']}:{found['port']}")
            answer = self.coordinator.call(
                "ShareGroupHeartbeat",
                1,
                group_id=self.group,
                member_id=self.member,
                member_epoch=self.epoch,
                subscribed_topic_names=None if self.epoch else self.topics,
            )
        except OSError:
            answer = {"error_code": NO_COORDINATOR[0]}
        if answer["error_code"] in NO_COORDINATOR:
            self._drop_coordinator()
        elif answer["error_code"] in NO_MEMBER:
            self.epoch = 0
        else:
            assert answer["error_code"] == Error.NONE, answer
            self.epoch, self.heartbeat_at = (
                answer["member_epoch"],
                time.monotonic() + answer["heartbeat_interval_ms"] / 1000,
            )
            if answer["assignment"] is not None:
                self.assigned = keys_of(answer["assignment"])
                self.stale = True
        return answer["error_code"] == Error.NONE

    def _drop_coordinator(self):
        if self.coordinator is not None:
            self.coordinator.close()
            self.coordinator = None

    def _refresh(self):
        answer = ask_any(
            self.addresses,
            self.connect,
            "Metadata",
            12,
            topics=[{"name": name} for name in self.topics],
            allow_auto_topic_creation=False,
        )
        if answer is not None:
            nodes = {node["node_id"]: f"{node['host']}:{node['port']}" for node in answer["brokers"]}
            self.ids = {topic["name"]: topic["topic_id"] for topic in answer["topics"]}
            self.leaders = {
                (topic["topic_id"], row["partition_index"]): nodes.get(row["leader_id"])
                for topic in answer["topics"]
                for row in topic["partitions"]
            }
            self.stale = None in self.leaders.values() or any(topic["error_code"] for topic in answer["topics"])

    def _call(self, address, method, rows, **fields):
        """The partitions of the answer; none if the session has ended."""
        with contextlib.suppress(OSError):
            if address not in self.sessions:
                self.sessions[address] = Session(self.connect(address), self.group, self.member)
            answer = method(self.sessions[address], rows, **fields)
            if answer["error_code"] not in NO_SESSION:
                assert answer["error_code"] == Error.NONE, answer
                return rows_of(answer)
        if address in self.sessions:
            self.sessions.pop(address).wire.close()
        self.stale = True
        return {}

    def _fetch(self, address, max_records, wait_ms):
        own = {key: [] for key, leader in self.leaders.items() if leader == address}
        others = [{"topic_id": key[0], "partitions": [key[1]]} for key in self.leaders if key not in own]
        names, out = {topic_id: name for name, topic_id in self.ids.items()}, []
        for key, row in self._call(
            address,
            Session.fetch,
            own,
            forgotten_topics_data=others,
            max_records=max_records,
            max_wait_ms=wait_ms,
            share_acquire_mode=1,
        ).items():
            assert row["error_code"] in (Error.NONE, *FETCH_AGAIN), row
            self.stale |= row["error_code"] != Error.NONE
            records = {record.offset: record for record in kafka_wire.records_of(row["records"])}
            for offset, count in locks_of(row).items():
                self.sources[key] = address
                out.append(Delivery(names[key[0]], key[1], offset, count, records.get(offset)))
        self.acknowledge([delivery for delivery in out if delivery.record is None], GAP)
        return [delivery for delivery in out if delivery.record is not None]

    def poll(self, max_records=500, wait_ms=100):
        """Ask the leaders in turn, until one delivers records."""
        if time.monotonic() >= self.heartbeat_at:
            self.heartbeat()
        if self.stale:
            self._refresh()
        addresses = sorted(set(self.leaders.values()) - {None})
        for _ in addresses:
            self.turn += 1
            if deliveries := self._fetch(addresses[self.turn % len(addresses)], max_records, wait_ms // len(addresses)):
                return deliveries
        if self.stale:
            time.sleep(0.05)
        return []

    def take(self, count):
        """Poll until exactly `count` records are delivered."""
        out = []
        harness.until(
            lambda: f"{count} deliveries, not {len(out)}",
            lambda: out.extend(self.poll(count - len(out))) or len(out) == count,
        )
        return out

    def acknowledge(self, deliveries, kind=ACCEPT):
        """Returns the deliveries whose acknowledgement was confirmed."""
        partitions, confirmed = collections.defaultdict(list), set()
        for delivery in deliveries:
            partitions[self.ids[delivery.topic], delivery.partition].append((delivery.offset, delivery.offset, kind))
        for key, acks in partitions.items():
            for row in self._call(
                self.sources[key], Session.acknowledge, {key: sorted(set(acks))}, is_renew_ack=kind == RENEW
            ).values():
                if row["error_code"] not in NOT_ACKNOWLEDGED:
                    assert row["error_code"] == Error.NONE, row
                    confirmed.add(key)
        return [delivery for delivery in deliveries if (self.ids[delivery.topic], delivery.partition) in confirmed]

    def close(self):
        """End the sessions, and leave the group."""
        for address in list(self.sessions):
            self._call(address, Session.acknowledge, {}, share_session_epoch=-1)
        if self.epoch > 0:
            self.epoch = -1
            self.heartbeat()
        self.crash()

    def crash(self):
        """Only close the connections."""
        self.epoch = 0
        self._drop_coordinator()
        while self.sessions:
            self.sessions.popitem()[1].wire.close()
