"""What the tests of floods share: the shapes of requests, the node under a flood, and the other user."""

import collections
import functools
import itertools
import math
import multiprocessing
import os
import re
import shutil
import sys
import time

import flood
import grpc_client
import harness
import http2
import record_batch
from grpc_client import grpc, pb
from secured_node import DENIED, PASSWORD, Caller, SecuredNodeCase, rule

MEASURE = os.environ.get("STREAMIT_FLOOD_MEASURE") == "1"
ONLY = os.environ.get("STREAMIT_FLOOD_ONLY", "")
MB = 1 << 20

# The limits on the node's memory.
LIMITS = {
    "plugins.transport_grpc.memory_bytes_max": 32 * MB,
    "broker.group_bytes_max": MB,
    "broker.group_query_bytes_max": 2 * MB,
    "broker.producer_state_bytes_max": MB,
    "broker.transaction_bytes_max": MB,
    "broker.retained_bytes_max": 2 * MB,
    "broker.fetch_copy_bytes_max": MB,
}
GROWTH_MAX = 1.25 * sum(LIMITS.values())
SETTINGS = {
    **LIMITS,
    "node.client_share_percent": 25,
    "plugins.transport_grpc.unread_bytes_per_client_max": 8 * MB,
    "plugins.transport_grpc.max_message_bytes": MB,
    "plugins.auth_acl.password_iterations": 4096,
    "plugins.auth_acl.entries_max": 5000,  # stored rules are outside of LIMITS
    "broker.topics_per_client_max": 32,
    "broker.offsets_partitions": 1,
}
CONNECTIONS = 4
# The calls of a flood would hold this much if the node kept them all. A row counts as ROW_BYTES, and a call as at least
# CALL_BYTES.
FLOOD_BYTES = int(GROWTH_MAX * (0.2 if harness.SANITIZED else 1.5))
ROW_BYTES, CALL_BYTES = 512, 512 << 10
PARTITIONS = 4  # of the flooder's topics
QUIET_S, MEASURE_S = 0.2, 0.4  # how long a rate is measured without a flood, and with one
TOO_MUCH = ("INVALID_ARGUMENT", "MESSAGE_TOO_LARGE", "RESOURCE_EXHAUSTED")


def batch(count, size):
    return record_batch.encode([b"v" * size] * count)


# Values that make a request valid, by "Message.field" or "field". A function gets the number of the row. A field
# without a value is omitted. Rows of partitions that exist are large, and the others small.
STORED_BATCH, LARGE_BATCH, SMALL_BATCH = batch(500, 1000), batch(16, 1000), batch(1, 0)
VALUES = {
    "topic": "eve",
    "ProducePartition.topic": "eve-sink",
    "name": "eve",
    "group": "eve",
    "partition": lambda row: row,
    "topics": lambda row: f"eve-{row}" if row else "eve",
    "partitions": 1,
    "acls": 1,
    "ListOffsetsPartition.timestamp_ms": 1,
    "GroupPartition.offset": 0,
    "batch": lambda row: LARGE_BATCH if row < PARTITIONS else SMALL_BATCH,
    "GroupPartition.metadata": lambda row: "m" * 4096 if row < PARTITIONS else None,
    "AlterTopicRequest.partitions": None,
    "ConfigEntry.key": "retention.ms",
    "ConfigEntry.value": "86400000",
    "ChangeClusterRequest.operation": pb.CLUSTER_MOVE,
    "ChangeClusterRequest.replicas": None,
    "PreviewChangeRequest.change": pb.CHANGE_KIND_ALTER_TOPIC,
    "PreviewChangeRequest.partitions": None,
    "LeaveGroupRequest.member_id": "m",
    "user": "eve",
    "password": PASSWORD,
    "Acl.principal": lambda row: f"User:u{row}",
    "Acl.resource": pb.RESOURCE_TOPIC,
    "Acl.operation": pb.ACL_READ,
    "list_services": "*",
    "EndTransactionRequest.transaction": 1,
    **{f"{name}.id": "eve" for name in ("Transaction", "DescribeTransactionRequest", "AbortTransactionRequest")},
}
# Fields that differ in each request of a flood, so that it leaves state behind. The function gets the number of the
# request.
SERIAL = {
    "streamit.v1.ProduceStreamRequest.id": lambda n: n + 1,
    **{
        f"streamit.v1.{call}Request.group": "eve-{}".format
        for call in ("PollAssignment", "CommitOffsets", "ResetOffsets", "Consume")
    },
    **{
        f"streamit.v1.{call}Request.name": "eve-{}".format
        for call in ("CreateTopic", "DeleteTopic", "CreateUser", "DeleteUser")
    },
}


@functools.cache
def lookup(field):
    return VALUES.get(f"{field.containing_type.name}.{field.name}", VALUES.get(field.name))


def value_of(field, row, path):
    if path and path[0].name == "records" and field.name == "batch":  # they exclude each other
        return None
    value = lookup(field)
    return value(row) if callable(value) else value


def waiting_value_of(field, row, path):
    return {"topic": "eve-empty", "max_wait_ms": 300000}.get(field.name) or value_of(field, row, path)


REQUESTS, WAITING = flood.Requests(value_of), flood.Requests(waiting_value_of)
# `path` is the field that is grown; None grows nothing, and () an unknown field. `more` is appended to the request; a
# function gets the number of the request.
Shape = collections.namedtuple("Shape", "name path more waits", defaults=(b"", False))
Plan = collections.namedtuple("Plan", "user size count")


@functools.cache
def inflating_batch():
    return record_batch.encode([bytes(MB // 2)] * 2, record_batch.GZIP)


class OtherUser:
    errors = (AssertionError, grpc.RpcError)

    def __init__(self, server, ca, token):
        self.caller = Caller(server, grpc_client.OWN_CONNECTION, grpc.ssl_channel_credentials(ca))
        self.caller.token, self.close = token, self.caller.close

    def work(self, records):
        row = self.caller.call("Produce", partitions=[{"topic": "shop", "batch": records}]).partitions[0]
        assert not row.HasField("error"), f"Produce: {row.error}"
        offset = row.base_offset
        row = self.caller.call("Fetch", partitions=[{"topic": "shop", "offset": offset}]).partitions[0]
        assert len(row.batches) == len(records), f"Fetch: {row.error}"
        row = self.caller.call(
            "CommitOffsets", group="shop", partitions=[{"topic": "shop", "offset": row.next_offset}]
        ).partitions[0]
        assert not row.HasField("error"), f"CommitOffsets: {row.error}"


def other_user(pipe, parents_pipe, rounds, slowest):
    """The process of the other user. A job from the pipe is a class like OtherUser, and its arguments. It works until
    the next message."""
    parents_pipe.close()
    small = batch(10, 100)
    users = {}
    while job := pipe.recv():
        if job not in users:
            for user in users.values():
                user.close()
            users = {job: job[0](*job[1:])}
        errors = []
        last, slowest.value = False, 0
        while not last:
            last = pipe.poll(0 if MEASURE else 0.005)
            begin = time.monotonic()
            try:
                users[job].work(STORED_BATCH if last else small)
            except users[job].errors as error:
                errors.append(error.details() if isinstance(error, grpc.RpcError) else str(error))
            slowest.value = max(slowest.value, time.monotonic() - begin)
            rounds.value += 1
        pipe.recv()
        pipe.send(errors[:1])
    for user in users.values():
        user.close()


class Other:
    """The other user has its own process, so that it does not wait for the interpreter of the flood."""

    def __init__(self):
        context = multiprocessing.get_context("fork")  # before gRPC has threads
        self.counter, self.slowest = context.RawValue("q"), context.RawValue("d")
        self.pipe, theirs = context.Pipe()
        self.process = context.Process(
            target=other_user, args=(theirs, self.pipe, self.counter, self.slowest), daemon=True
        )
        self.process.start()
        theirs.close()

    @property
    def rounds(self):
        return self.counter.value

    def start(self, job):
        self.pipe.send(job)

    def wait_rounds(self, count):
        goal = self.rounds + count
        harness.until("the other user goes on", lambda: self.rounds >= goal)

    def rate(self, seconds, connections=()):
        """Rounds per second, while these connections flood."""
        first, begin = self.rounds, time.monotonic()
        while time.monotonic() < begin + seconds:
            if not any([c.step() for c in connections]):
                flood.wait([c for c in connections if not c.closed], 0.01)
        return (self.rounds - first) / (time.monotonic() - begin)

    def stop(self):
        """Ends with a round of a large batch. Returns a list with the first error, if there was one."""
        self.pipe.send("stop")
        return self.pipe.recv()


def setUpModule():
    global OTHER
    OTHER = Other()


def tearDownModule():
    OTHER.pipe.send(None)
    OTHER.process.join()


class Flood(collections.namedtuple("Flood", "method shape role reading")):
    def __str__(self):
        return f"{self.method.name} {self.shape.name} {self.role} {self.reading}"


def body_of(method, shape, size):
    return (WAITING if shape.waits else REQUESTS).message(method.input, shape.path or (), size) + (
        b"" if callable(shape.more) else shape.more
    )


class Target:
    """A new node with its users and topics. A subclass for another protocol replaces `settings`, `other_job`, `body`,
    `plan`, `calls` and `connect`."""

    def __init__(self, test):
        self.serial = itertools.count()
        self.node = test.secured(
            *(f"{key}={value}" for key, value in self.settings().items()), base=harness.with_store(test.folder)
        ).start()
        self.tls = test.ca.context()
        self.tls.set_alpn_protocols(["h2"])
        self.admin = admin = test.caller(self.node).login("admin")
        self.tokens = {"admin": admin.token, "stranger": None}
        for user in ("eve", "guest", "shop"):
            admin.call("CreateUser", name=user, password=PASSWORD)
            self.tokens[user] = admin.call("Login", user=user, password=PASSWORD).token
        admin.call(
            "AddAcls",
            acls=[
                rule(f"User:{user}", "all", kind, user + "*")
                for user in ("eve", "shop")
                for kind in ("topic", "group", "transactional_id")
            ],
        )
        for topic, partitions in (("eve", PARTITIONS), ("eve-sink", PARTITIONS), ("eve-empty", 1), ("shop", 1)):
            admin.call("CreateTopic", name=topic, partitions=partitions)
        admin.call("Produce", partitions=[{"topic": "eve", "batch": STORED_BATCH}])
        harness.until(
            "groups work",
            lambda: admin.code("CommitOffsets", group="eve", partitions=[{"topic": "eve", "offset": 0}]) == "OK",
        )
        harness.until("transactions work", lambda: admin.code("InitProducer", transactional_id="eve") == "OK")
        self.job = self.other_job(test)
        OTHER.start(self.job)
        OTHER.wait_rounds(10)
        test.assertEqual(OTHER.stop(), [])
        self.memory_before = self.memory()

    def settings(self):
        return SETTINGS

    def other_job(self, test):
        return OtherUser, self.node.server, harness.read(test.ca.file), self.tokens["shop"]

    body = staticmethod(body_of)

    def close(self):
        self.admin.close()
        status = self.node.stop()
        shutil.rmtree(self.node.data_dir)
        return status

    def memory(self):
        return (
            int(re.search(rb"RssAnon:\s+(\d+)", harness.read(f"/proc/{self.node.process.pid}/status")).group(1)) << 10
        )

    def metadata(self, user):
        return [("authorization", f"Bearer {self.tokens[user]}")] if self.tokens[user] else []

    def tail(self, method, shape):
        """The SERIAL fields of the next request. The last value of a field counts."""
        n = next(self.serial)
        more = shape.more(n) if callable(shape.more) else b""
        return more + b"".join(
            flood.encode(field.number, SERIAL[field.full_name](n))
            for field in method.input.fields
            if field.full_name in SERIAL and shape.path != (field,)
        )

    def probe(self, user, method, shape, size):
        """Make one call. Returns the name of its error or of the error of its first row, and the size of its first
        response."""
        request = body_of(method, shape._replace(waits=False), size) + self.tail(method, shape)
        answers = self.admin.channel.stream_stream(method.path)(
            iter([request]), timeout=harness.WAIT_S, metadata=self.metadata(user)
        )
        try:
            answer = next(answers, None)
        except grpc.RpcError as error:
            word = error.details().partition(":")[0]
            return word if word in pb.ErrorCode.keys() else error.code().name, 0
        answers.cancel()
        if answer is None and method.name == "Consume":  # it ends when the client has closed its side
            return "OK", 0
        assert answer is not None, f"{method.name} {shape.name} of size {size} ends with OK, but without a response"
        message = method.output.FromString(answer)
        rows = getattr(message.results[0] if getattr(message, "results", None) else message, "partitions", None)
        error = getattr(rows[0], "error", None) if hasattr(rows, "add") and rows else None
        return pb.ErrorCode.Name(error.code if error else pb.OK), len(answer)

    def plan(self, method, shape, role):
        """The user of a flood, the largest size that the node does not refuse as too large or invalid, and the number
        of requests."""
        code, answer = self.probe("eve", method, Shape("plain", None), 0)
        assert code != "INVALID_ARGUMENT", f"the plain request of {method.name} is invalid: it needs a row in VALUES"
        user = {"allowed": "admin" if code == DENIED else "eve", "denied": "guest", "stranger": "stranger"}[role]
        has_rows = bool(shape.path) and flood.is_repeated(shape.path[-1])
        most = 0 if shape.path is None else 2 * MB // len(REQUESTS.row(shape.path[-1], PARTITIONS)) if has_rows else MB
        size = flood.largest(most, lambda size: self.probe(user, method, shape, size)[0] not in TOO_MUCH)
        weight = max(len(body_of(method, shape, size)), answer, size * ROW_BYTES * has_rows, CALL_BYTES)
        return Plan(user, size, max(FLOOD_BYTES // weight, 2 * CONNECTIONS))

    def calls(self, method, shape, user, size, count):
        """`count` requests. A stream of requests gets four. Consume gets one, and stays open."""
        headers, body = http2.request(method.path, self.metadata(user)), body_of(method, shape, size)
        each, end = (1, [None]) if method.name == "Consume" else (4 if method.client_streaming else 1, [])
        for _ in range(0, count, each):
            tails = [self.tail(method, shape) for _ in range(each)]
            yield headers, [
                piece for tail in tails for piece in (http2.message(b"", len(body) + len(tail)), body, tail)
            ] + end

    def connect(self, calls, reading):
        return [
            flood.Connection(self.node.server, self.tls, calls, reading, harness.WAIT_S) for _ in range(CONNECTIONS)
        ]

    def finish(self, connections):
        """Returns the growth of the node since its start, the other user's errors, and the number of calls that were
        begun."""
        errors = OTHER.stop()  # the calls are still open
        growth = self.memory() - self.memory_before
        for connection in connections:
            connection.close()
        return growth, errors, sum(c.begun for c in connections)

    def measure(self, calls, reading):
        """Flood three times, each after a time without a flood. Returns the median of the other user's rate as a part
        of its rate before, and the results of `finish` for all three."""
        rounds = []
        for _ in range(3):
            OTHER.start(self.job)
            quiet_rate = OTHER.rate(QUIET_S)
            connections = self.connect(calls, reading)
            rounds.append((OTHER.rate(MEASURE_S, connections) / quiet_rate, *self.finish(connections)))
        parts, growths, errors, begun = zip(*rounds)
        return sorted(parts)[1], max(growths), sum(errors, []), sum(begun)

    def flood(self, calls, reading):
        """Send the calls, until all have ended or the node no longer takes, sends or grows. A slow machine can only
        make the flood weaker. Returns the results of `finish`, with the largest growth."""
        connections = self.connect(calls, reading)
        OTHER.start(self.job)
        most, moved_at, rounds = 0, time.monotonic(), OTHER.rounds
        while busy := [c for c in connections if not c.done]:
            before, most = most, max(most, self.memory())
            if any([c.step() for c in busy]) or most > before:
                moved_at, rounds = time.monotonic(), OTHER.rounds
            elif OTHER.rounds >= rounds + 3 and time.monotonic() > moved_at + 0.03:
                break
            else:
                assert OTHER.process.is_alive()
                flood.wait(busy, 0.01)
        growth, errors, begun = self.finish(connections)
        return max(growth, most - self.memory_before), errors, begun


class FloodCase(SecuredNodeCase):
    target_class = Target
    sent_bytes_max = math.inf  # a flood that sends more is left out, and named in the table

    def run_on_one_node(self, floods):
        """Print a row for each flood. Returns what was wrong."""
        target, wrong, reported = self.target_class(self), [], GROWTH_MAX
        plans = {
            key: target.plan(*key) for key in dict.fromkeys(row[:3] for row in floods)
        }  # first: a flood can change the answers
        for row in floods:
            plan = plans[row[:3]]
            if plan.count * len(target.body(row.method, row.shape, plan.size)) > self.sent_bytes_max:
                print(f"{row!s:72} {plan.size:8} left out")
                continue
            calls = target.calls(row.method, row.shape, *(plan._replace(count=sys.maxsize) if MEASURE else plan))
            part, growth, errors, begun = (
                target.measure(calls, row.reading) if MEASURE else (None, *target.flood(calls, row.reading))
            )
            faults = [f"the other user got {error}" for error in errors]
            if growth > reported and not harness.SANITIZED:
                reported = growth + MB  # the node keeps freed memory, so later floods are not to blame for it
                faults.append(f"the node has grown by {growth / MB:.1f} MB, over {GROWTH_MAX / MB:.1f} MB")
            rate = [f"{part:6.0%}"] if MEASURE else []
            print(
                f"{row!s:72} {plan.size:8} {begun:6} {growth / MB:7.1f} {OTHER.slowest.value * 1000:6.0f}",
                *rate,
                *faults,
                flush=True,
            )
            wrong += [f"{row}: {fault}" for fault in faults]
        self.assertEqual(target.close(), 0)
        return wrong

    def check(self, floods, node_of=lambda row: row.method.name):
        print(f"\n{'flood':72} {'size':>8} {'calls':>6} {'MB':>7} {'ms':>6}" + "   rate" * MEASURE)
        floods = [row for row in floods if re.search(ONLY, str(row))]
        wrong = [line for _, rows in itertools.groupby(floods, node_of) for line in self.run_on_one_node(list(rows))]
        if wrong:
            self.fail("\n" + "\n".join(wrong))
