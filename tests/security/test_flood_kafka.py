#!/usr/bin/env tests/python
"""The floods of test_flood.py on the Kafka protocol. The requests and their shapes come from the tables of the
codec."""

import collections
import functools
import itertools
import socket

import flood_case
import harness
import kafka_flood
import kafka_queue
import kafka_transactions
import kafka_wire
from flood_case import LARGE_BATCH, MB, PARTITIONS, SMALL_BATCH, Flood, Plan
from kafka_wire import Error
from secured_node import PASSWORD

setUpModule, tearDownModule = flood_case.setUpModule, flood_case.tearDownModule

INVALID, DENIED = {Error.INVALID_REQUEST}, {
    Error.TOPIC_AUTHORIZATION_FAILED,
    Error.GROUP_AUTHORIZATION_FAILED,
    Error.CLUSTER_AUTHORIZATION_FAILED,
    Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}  # error codes
LOCKS = 2000  # of one worker
ALWAYS_INVALID = {"AlterReplicaLogDirs"}
ITEMS_MAX = 100000 - 8  # in all arrays of a request, of which the other arrays need some
SOME = 500  # rows: few enough for the broker's own limits
STRANGER_BYTES_MAX = 64 << 10
PROBE_S = 0.2  # a request that is neither answered nor refused in this time counts as legal
SERIAL = kafka_flood.SERIAL


def first(value, others):
    """A value for the first row, and a template for the names in the other rows."""
    return lambda row: others.format(kafka_flood.text_of(row)) if row else value


TOPIC, NUMBER = first("eve", "eve-{}"), lambda row: row
NEW_NAME, NEW_USER = (first(f"{prefix}-{SERIAL}", f"{prefix}-{SERIAL}-{{}}") for prefix in ("eve", "user"))
# Values that make a request valid, by "Api.field", "parent.field" or "field". A function gets the number of the row.
# SERIAL becomes the number of the request, so that a flood leaves state behind. Other fields have their defaults, and
# other arrays have one row.
VALUES = {
    "name": TOPIC,
    "topic": TOPIC,
    "resource_name": TOPIC,
    "subscribed_topic_names": TOPIC,
    "Produce.name": first("eve-sink", "eve-{}"),
    "group_id": NEW_NAME,
    "OffsetFetch.group_id": TOPIC,
    "OffsetDelete.group_id": "eve",
    "key": "eve",
    **dict.fromkeys(["groups", "group_ids", "coordinator_keys"], TOPIC),
    **dict.fromkeys(["CreateTopics.name", "DeleteTopics.name", "topic_names", "groups_names"], NEW_NAME),
    **dict.fromkeys(["index", "partition", "partitions", "partition_index", "partition_indexes"], NUMBER),
    "timeout_ms": 30000,
    "client_software_name": "flood",
    "client_software_version": "1",
    "mechanism": "PLAIN",
    "auth_bytes": b"\0eve\0a wrong password",
    "acks": 1,
    "records": lambda row: LARGE_BATCH if row < PARTITIONS else SMALL_BATCH,
    "Produce.transactional_id": None,
    **dict.fromkeys(["transactional_id", "v3_and_below_transactional_id"], NEW_NAME),
    "transactional_ids": TOPIC,
    "transaction_timeout_ms": 30000,
    "state_filters": "Empty",
    "partition_max_bytes": MB,
    "forgotten_topics_data": [],
    "replica_id": -1,
    "timestamp": 1,
    "Metadata.topic_id": kafka_wire.NO_UUID,
    "committed_metadata": lambda row: "m" * 4096 if row < PARTITIONS else None,
    "session_timeout_ms": 30000,
    "rebalance_timeout_ms": 30000,
    "protocol_type": "consumer",
    "protocols.metadata": bytes(100),
    "ConsumerGroupHeartbeat.member_id": "m",
    "ConsumerGroupHeartbeat.topic_partitions": [],
    "members.member_id": first("m", "m{}"),
    **dict.fromkeys(["ShareGroupHeartbeat.member_id", "ShareFetch.member_id", "ShareAcknowledge.member_id"], "m"),
    **dict.fromkeys(
        ["ShareFetch.group_id", "ShareAcknowledge.group_id", "DescribeShareGroupOffsets.group_id"], "eve-queue"
    ),
    "ShareFetch.acknowledgement_batches": [],
    "acknowledge_types": 1,
    "max_records": 500,
    "topic_name": TOPIC,
    "ShareAcknowledge.share_session_epoch": 1,
    "first_offset": NUMBER,
    "last_offset": NUMBER,
    "DescribeQuorum.topic_name": "__cluster_metadata",
    "resource_types": 2,
    "states_filter": "Empty",
    "types_filter": "classic",
    "num_partitions": 1,
    "replication_factor": 1,
    "CreateTopics.assignments": [],
    "CreatePartitions.assignments": None,
    "count": PARTITIONS,
    "DeleteTopics.topic_id": kafka_wire.NO_UUID,
    "broker_ids": 1,
    "replicas": 1,
    "resource_type": 2,
    "configs.name": first("retention.ms", "key{}"),
    "configs.value": "86400000",
    "configuration_keys": None,
    "resource_type_filter": 1,
    "resource_name_filter": None,
    "pattern_type_filter": 1,
    "host_filter": None,
    "resource_pattern_type": 3,
    "host": "*",
    "operation": 3,
    "permission_type": 3,
    **dict.fromkeys(["principal", "principal_filter"], lambda row: "User:" + NEW_USER(row)),
    "users.name": NEW_USER,
    "deletions.name": first("nobody", "nobody{}"),
    "upsertions.name": NEW_USER,
    "AlterUserScramCredentials.mechanism": 1,
    "iterations": 4096,
    "salt": b"salt",
    "salted_password": bytes(32),
    "entity_type": "user",
    "entity_name": NEW_USER,
    "match_type": 2,
    "match": None,
    "ops.key": "producer_byte_rate",
    "ops.value": 1e9,
}
# `path` is the field that is grown, to at most `most` rows; None grows nothing, and () an unknown tag. `values`
# override VALUES.
Shape = collections.namedtuple("Shape", "name version path values most", defaults=(None, (), ITEMS_MAX))
Method = collections.namedtuple("Method", "name")


def shapes(api):
    newest = api.versions[-1]
    out = [Shape("plain", newest), Shape("oldest", api.versions[0]), Shape("padded", newest, ())]
    for path in kafka_flood.paths(api.request):
        name, field, version = ".".join(field.name for field in path), path[-1], kafka_flood.newest_version(api, path)
        if field.kind == "ARRAY":
            out += [Shape(f"many {name}", version, path), Shape(f"some {name}", version, path, most=SOME)]
        elif field.kind in kafka_flood.TEXTS:
            out.append(Shape(f"long {name}", version, path))
        elif field.kind == "BOOL":
            out.append(Shape(name, version, values=((field.name, not field.default),)))
        if field.kind == "ARRAY" and version >= field.nullable_from:
            out.append(Shape(f"null {name}", version, values=((f"{api.name}.{field.name}", None),)))
    if api.name in ("Fetch", "ShareFetch"):
        waits = (("min_bytes", 2**31 - 1), ("max_wait_ms", 300000))
        out += [
            shape._replace(name=shape.name + ", waits", values=waits)
            for shape in out
            if shape.name.startswith(("plain", "padded", "some"))
        ]
    if api.name == "ShareFetch":
        out.append(Shape("many groups", newest, values=(("ShareFetch.group_id", NEW_NAME),)))
    if api.name == "IncrementalAlterConfigs":
        values = (
            ("resource_type", kafka_queue.GROUP),
            ("resource_name", NEW_NAME),
            ("configs.name", "share.delivery.count.limit"),
            ("configs.value", "3"),
        )
        out.append(Shape("many groups", newest, (api.request[0],), values, kafka_flood.ROWS_ENCODED))
    if api.name == "Produce":
        out += [
            Shape("inflating", newest, values=(("Produce.records", flood_case.inflating_batch()),)),
            Shape("no acks", newest, values=(("acks", 0),)),
        ]
    if api.name == "InitProducerId":
        out.append(Shape("idempotent", newest, values=(("transactional_id", None),)))
    if api.name == "FindCoordinator":
        out += [
            shape._replace(name=shape.name + ", transaction", values=(("key_type", 1),))
            for shape in out
            if shape.name.startswith("some")
        ]
    if api.name == "ListTransactions":
        out.append(Shape("slow pattern", newest, values=(("transactional_id_pattern", "(.*.*.*.*)*[xy]"),)))
    return out


def all_floods():
    """Strangers are tried only with the plain and the padded request, and long texts only without reading."""
    return [
        Flood(Method(api.name), shape, role, reading)
        for api in kafka_wire.APIS.values()
        for shape in shapes(api)
        for role in ("allowed", "denied", "stranger")
        if role != "stranger" or shape.name in ("plain", "padded")
        for reading in ("unread", "read")
        if reading == "unread" or not shape.name.startswith("long")
    ]


def error_codes(answer):
    return set(kafka_transactions.codes(answer))


def connect(address, user):
    """Strangers have their own address, so that their failed logins do not slow down those of the users."""
    wire = kafka_wire.Connection(
        address, timeout=harness.WAIT_S, source_address=("127.0.0.2", 0) if user == "stranger" else None
    )
    if user != "stranger":
        wire.call("SaslHandshake", 1, mechanism="PLAIN")
        answer = wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{PASSWORD}".encode())
        assert answer["error_code"] == Error.NONE, answer
    return wire


class OtherUser:
    errors = (AssertionError, OSError)

    def __init__(self, address, topic_id):
        self.wire = connect(address, "shop")
        self.close = self.wire.close
        self.queue, self.key = kafka_queue.Session(self.wire, "shop-queue"), (topic_id, 0)

    def work(self, records):
        answer = self.wire.call(
            "Produce", 9, acks=-1, topic_data=[{"name": "shop", "partition_data": [{"records": records}]}]
        )
        row = answer["responses"][0]["partition_responses"][0]
        assert row["error_code"] == Error.NONE, f"Produce: {row}"
        offset = row["base_offset"]
        answer = self.wire.call(
            "Fetch", 12, topics=[{"topic": "shop", "partitions": [{"fetch_offset": offset, "partition_max_bytes": MB}]}]
        )
        row = answer["responses"][0]["partitions"][0]
        assert len(row["records"]) == len(records), f"Fetch: error {row['error_code']}, {len(row['records'])} bytes"
        answer = self.wire.call(
            "OffsetCommit", 8, group_id="shop", topics=[{"name": "shop", "partitions": [{"committed_offset": offset}]}]
        )
        assert error_codes(answer) == {Error.NONE}, f"OffsetCommit: {answer}"
        answer = self.queue.fetch({self.key: []}, max_wait_ms=300000)
        locks = (
            kafka_queue.locks_of(kafka_queue.rows_of(answer)[self.key]) if error_codes(answer) == {Error.NONE} else {}
        )
        assert locks, f"ShareFetch: no records, errors {error_codes(answer)}"
        answer = self.queue.acknowledge({self.key: [(min(locks), max(locks), kafka_queue.ACCEPT)]})
        assert error_codes(answer) == {Error.NONE}, f"ShareAcknowledge: {answer}"


class Target(flood_case.Target):
    """Only Produce requests overlap on a connection, so a flood needs more connections than on gRPC."""

    connections, rows_max, flood_bytes = 12, ITEMS_MAX, flood_case.FLOOD_BYTES

    def settings(self):
        sets = {key.replace("transport_grpc", "transport_kafka"): value for key, value in super().settings().items()}
        return {
            **sets,
            "plugins.auth_acl.allow_plaintext": "true",
            "broker.group_initial_rebalance_delay_ms": 0,
            "broker.auto_create_topics": "false",
        }

    def other_job(self, test):
        with connect(self.node.kafka, "admin") as wire:
            self.topic_ids = {row["name"]: row["topic_id"] for row in wire.call("Metadata", 12, topics=None)["topics"]}
            for topic in "eve", "shop":
                answer = wire.call(
                    "AlterShareGroupOffsets",
                    0,
                    group_id=f"{topic}-queue",
                    topics=[{"topic_name": topic, "partitions": [{}]}],
                )
                assert error_codes(answer) == {Error.NONE}, answer
        self.frames, self.allowed_user = {}, functools.cache(self.find_allowed_user)
        return OtherUser, self.node.kafka, self.topic_ids["shop"]

    def requests(self, method, shape):
        topic_id = self.topic_ids["eve-sink" if method.name == "Produce" else "eve"]
        values = {**VALUES, "topic_id": lambda row: row.to_bytes(16, "big") if row else topic_id, **dict(shape.values)}
        return kafka_flood.Requests(kafka_wire.APIS[method.name], shape.version, values)

    def body(self, method, shape, size):
        if (key := (method, shape.name, size)) not in self.frames:
            self.frames = {key: self.requests(method, shape).frame(shape.path, size)}
        return self.frames[key]

    def numbered(self, frame):
        return frame.replace(SERIAL.encode(), b"%0*d" % (len(SERIAL), next(self.serial)))

    def is_legal(self, user, frame):
        """The protocol refuses a request that is too large by closing the connection."""
        with connect(self.node.kafka, user) as wire:
            try:
                wire.socket.sendall(self.numbered(frame))
                wire.socket.settimeout(PROBE_S)
                return wire.socket.recv(1) != b""
            except OSError as error:
                return isinstance(error, socket.timeout)

    def find_allowed_user(self, method):
        shape = Shape("plain", kafka_wire.versions(method.name)[-1])
        for user in ("eve", "admin"):
            with connect(self.node.kafka, user) as wire:
                wire.socket.sendall(self.numbered(self.body(method, shape, 0)))
                codes = error_codes(kafka_wire.decode_response(method.name, shape.version, wire.receive_frame())[1])
            assert (
                not codes & INVALID or method.name in ALWAYS_INVALID
            ), f"the plain request of {method.name} is invalid: it needs a row in VALUES"
            if not codes & DENIED:
                break
        return user

    def plan(self, method, shape, role):
        user = self.allowed_user(method) if role == "allowed" else {"denied": "guest", "stranger": "stranger"}[role]
        has_rows = bool(shape.path) and shape.path[-1].kind == "ARRAY"
        frame_bytes = STRANGER_BYTES_MAX if role == "stranger" else MB
        size = self.requests(method, shape).largest(shape.path, min(shape.most, self.rows_max), frame_bytes)
        while has_rows and size > SOME and not self.is_legal(user, self.body(method, shape, size)):
            size = size * 2 // 3
        weight = max(len(self.body(method, shape, size)), size * flood_case.ROW_BYTES * has_rows, flood_case.CALL_BYTES)
        return Plan(user, size, max(self.flood_bytes // weight, self.connections))

    def calls(self, method, shape, user, size, count):
        frame = self.body(method, shape, size)
        if (user, method.name) == ("stranger", "SaslAuthenticate"):
            frame = kafka_wire.encode_request("SaslHandshake", 1, {"mechanism": "PLAIN"}) + frame
        if method.name == "ShareAcknowledge":  # it needs a session
            frame = self.requests(Method("ShareFetch"), Shape("plain", shape.version)).frame(None, 0) + frame
        return user, map(self.numbered, itertools.repeat(frame, count))

    def connect(self, calls, reading):
        user, frames = calls
        return [
            kafka_flood.Connection(
                lambda: connect(self.node.kafka, user), frames, reading, reconnects=user == "stranger"
            )
            for _ in range(self.connections)
        ]


class SmallTarget(Target):
    """Its arrays are far below the limit, which makes the floods short."""

    connections, rows_max, flood_bytes = 3, SOME, 3 * MB


class Quick(flood_case.FloodCase):
    target_class = SmallTarget

    def test_unread_requests_hurt_nobody(self):
        def is_quick(row):
            has_array = any(
                path[-1].kind == "ARRAY" for path in kafka_flood.paths(kafka_wire.APIS[row.method.name].request)
            )
            return (row.role, row.reading) == ("allowed", "unread") and row.shape.name.startswith(
                "many" if has_array else "padded"
            )

        self.check(filter(is_quick, all_floods()), node_of=lambda row: 0)

    def test_share_sessions_and_locks_end_at_the_share_of_their_client(self):
        target = Target(self)
        key = target.topic_ids["eve"], 0
        target.admin.call("Produce", partitions=[{"topic": "eve", "batch": kafka_wire.batch([b""] * LOCKS)}])

        def session(number):
            return kafka_queue.Session(self.enterContext(connect(target.node.kafka, "eve")), f"eve-{number}")

        def at_limit():
            return target.node.events(
                "limit_reached", client="User:eve", option="node.client_share_percent of broker.group_bytes_max"
            )

        def fragment(number):
            """Leave every second record of a new group locked. A client without room for a lock gets an empty
            answer."""
            worker, locks = session(number), []
            answer = worker.wire.call(
                "AlterShareGroupOffsets", 0, group_id=worker.group, topics=[{"topic_name": "eve", "partitions": [{}]}]
            )

            def fetch():
                for row in kafka_queue.rows_of(worker.fetch({key: []}, max_records=LOCKS, max_wait_ms=100)).values():
                    locks.extend(kafka_queue.locks_of(row))
                return locks

            harness.until(f"locks, or the limit, after {answer}", lambda: at_limit() or fetch())
            if locks:
                worker.acknowledge({key: [(offset, offset, kafka_queue.ACCEPT) for offset in locks[::2]]})
            return at_limit()

        flood_case.OTHER.start(target.job)
        self.assertTrue(any(map(fragment, range(20))), "the locks have no limit")
        partitions = {(key[0], number): [] for number in range(SOME)}
        self.assertIn(
            Error.SHARE_SESSION_LIMIT_REACHED,
            (session(number).fetch(partitions, max_records=0)["error_code"] for number in range(20)),
        )
        flood_case.OTHER.wait_rounds(3)
        self.assertEqual(flood_case.OTHER.stop(), [])


class Complete(flood_case.FloodCase):
    target_class = Target

    def test_no_flood_hurts_another_user(self):
        self.check(all_floods())


if __name__ == "__main__":
    harness.main()
