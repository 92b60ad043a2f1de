#!/usr/bin/env tests/python
"""Any node answers any call: forwarding, records by key, retries of plain records, and Consume
(decisions/requests.md#forwarding)."""

import os
import queue
import shutil
import threading

import cluster
import grpc_client
import harness
import record_batch
from balancer import Balancer
from grpc_client import grpc, pb
from harness import WAIT_S

DIRECT = [("x-routing", "client")]
CORE = "plugins.transport_grpc.file=transport_grpc_core.so"


def codes(rows):
    return [pb.ErrorCode.Name(row.error.code) for row in rows]


def plain(topic, partition, *values, **fields):
    return {"topic": topic, "partition": partition, "records": [{"value": value} for value in values], **fields}


def keyed(topic, keys, **fields):
    return {"topic": topic, "by_key": True, "records": [{"key": key, "value": key} for key in keys], **fields}


class Client(grpc_client.Client):
    def __init__(self, node, metadata=()):
        super().__init__(node, grpc_client.OWN_CONNECTION)
        self.metadata = list(metadata)

    def __call__(self, method, metadata=(), timeout=WAIT_S, **fields):
        return getattr(self.api, method)(
            getattr(pb, f"{method}Request")(**fields), timeout=timeout, metadata=[*self.metadata, *metadata]
        )

    def send(self, *rows, **fields):
        return self("Produce", partitions=rows, **fields).partitions

    def values(self, topic, partition):
        return [
            r.value
            for r in self("Fetch", decode=True, partitions=[{"topic": topic, "partition": partition}])
            .partitions[0]
            .records
        ]

    def committed(self, group):
        return {row.committed.partition: row.committed.offset for row in self("DescribeGroup", group=group).partitions}


class Stream:
    """A call with a stream of requests. Its responses arrive in a queue, and then None or the error."""

    def __init__(self, client, method, **first):
        self.type, self.requests, self.responses = (
            getattr(pb, f"{method}Request"),
            queue.SimpleQueue(),
            queue.SimpleQueue(),
        )
        self.put(**first)
        self.call = getattr(client.api, method)(iter(self.requests.get, None), metadata=client.metadata)
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        try:
            for response in self.call:
                self.responses.put(response)
            self.responses.put(None)
        except grpc.RpcError as error:
            self.responses.put(error)
        self.requests.put(None)

    def put(self, **fields):
        self.requests.put(self.type(**fields))

    def get(self):
        return self.responses.get(timeout=WAIT_S)

    def take(self, count):
        """Confirm responses of Consume until they had `count` records. Returns their values."""
        values = []
        while len(values) < count:
            response = self.get()
            assert isinstance(response, pb.ConsumeResponse), response
            values += [record.value for record in response.records]
            self.put(processed=response.id)
        return values

    def end(self):
        """The name of the status, after all responses."""
        while (last := self.get()) is not None and not isinstance(last, grpc.RpcError):
            pass
        return "OK" if last is None else grpc_client.status_error(last)[0]

    def close(self):
        self.requests.put(None)
        return self.end()


class ForwardingCase(harness.TestCase):
    def client(self, node, metadata=()):
        client = Client(node, metadata)
        self.addCleanup(client.close)
        return client

    def cluster(self, *sets, third=(), patient=True, proxied=False):
        """Three nodes that are not started yet. `third` has more options for one of them."""
        nodes = cluster.Cluster(self.folder, sets=[*(cluster.PATIENT if patient else []), *sets], proxied=proxied)
        nodes[3].sets += third
        self.nodes += nodes.nodes.values()
        return nodes

    def spread(self, nodes, client, topic, replication=1):
        """Create a topic of three partitions. Returns the partition that each node leads."""
        client("CreateTopic", name=topic, partitions=3, replication=replication)
        for node in nodes.running:
            harness.until(
                "every node knows the topic",
                lambda node=node: nodes.ask("topic", "describe", "--name", topic, server=node.server),
            )
        led = {row["leader"]: row["partition"] for row in nodes.partitions(topic)}
        self.assertEqual(sorted(led), [1, 2, 3])
        return led

    @staticmethod
    def attempt(client, method, **fields):
        try:
            return client(method, **fields)
        except grpc.RpcError:
            return None

    def refused(self, call, *args, **fields):
        with self.assertRaises(grpc.RpcError) as caught:
            call(*args, **fields)
        return grpc_client.status_error(caught.exception)


class OneNode(ForwardingCase):
    def start(self, *sets):
        self.server = self.node(sets=sets).start()
        client = self.client(self.server)
        client.create("t", 6)
        return client

    def test_keys_get_the_partitions_of_libstreamit(self):
        client = self.start()
        keys = [b"", *(b"k" * i for i in range(1, 40)), b"long" * 50000]
        rows = client.send(plain("t", 5, b"first"), keyed("t", keys, compression=pb.COMPRESSION_ZSTD))
        self.assertEqual(
            (codes(rows), rows[0].partition, sorted(row.partition for row in rows[1:])),
            (["OK"] * 7, 5, [0, 1, 2, 3, 4, 5]),
        )
        self.cli(
            self.server,
            "produce",
            "--topic",
            "t",
            "--key-separator",
            ":",
            data=b"".join(b"%s:%s\n" % (k, k) for k in keys),
        )
        for partition in range(6):
            values = client.values("t", partition)[partition == 5 :]
            self.assertEqual(values[: len(values) // 2], values[len(values) // 2 :])
        keyless = [client.send({**plain("t", 0, b"a", b"b"), "by_key": True}) for _ in range(6)]
        self.assertEqual(sorted(row.partition for (row,) in keyless), [0, 1, 2, 3, 4, 5])
        stream = Stream(client, "ProduceStream", id=1, partitions=[keyed("t", keys)])
        self.assertEqual(codes(stream.get().results[0].partitions), ["OK"] * 6)
        self.assertEqual(stream.close(), "OK")

    def test_bad_rows_by_key_are_named(self):
        client = self.start("plugins.transport_grpc.partitions_per_call_max=3")
        (row,) = client.send(keyed("missing", [b"a", b"b"]))
        self.assertEqual((codes([row]), row.partition), (["UNKNOWN_TOPIC"], -1))
        (row,) = client.send(keyed("t", [b"%d" % i for i in range(50)], partition_count=7))
        self.assertEqual((codes([row]), row.partition), (["UNKNOWN_PARTITION"], -1))
        for row, code, text in (
            (keyed("t", [b"%d" % i for i in range(50)]), "RESOURCE_EXHAUSTED", "partitions_per_call_max"),
            ({"topic": "t", "by_key": True, "batch": record_batch.encode([b"x"])}, "INVALID_ARGUMENT", "by_key"),
            (plain("t", 0, b"x", producer={"producer_id": -1}), "INVALID_ARGUMENT", "its id"),
            (plain("t", 0, b"x", producer={"producer_epoch": 1 << 15}), "INVALID_ARGUMENT", "its epoch"),
            (plain("t", 0, b"x", producer={}, sequence=-1), "INVALID_ARGUMENT", "sequence"),
            (keyed("t", [b"a"], producer={}), "INVALID_ARGUMENT", "partition_count"),
            (keyed("t", [b"a"], partition_count=-1), "INVALID_ARGUMENT", "partition_count"),
        ):
            name, sentence, _ = self.refused(client.send, row)
            self.assertEqual(name, code)
            self.assertIn(text, sentence)
        self.assertIn(
            "two rows", self.refused(client.send, *[keyed("t", [b"a"], producer={}, partition_count=6)] * 2)[1]
        )

    def test_a_retry_of_plain_records_is_stored_once(self):
        client = self.start()
        producer = client("InitProducer")
        first = plain("t", 0, b"a", b"b", producer=producer)
        self.assertEqual(
            [(codes(rows), rows[0].base_offset) for rows in (client.send(first), client.send(first))], [(["OK"], 0)] * 2
        )
        self.assertEqual(
            codes(client.send(plain("t", 0, b"gap", producer=producer, sequence=3))), ["OUT_OF_ORDER_SEQUENCE"]
        )
        client.create("u", 6)
        sequence, sent = (1 << 31) - 20, []
        for number in range(12):
            row = keyed(
                "u",
                [b"%d-%d" % (number, i) for i in range(4)],
                producer=producer,
                sequence=sequence,
                partition_count=6 + number,
            )
            row["records"].append({"value": b"keyless %d" % number})
            answers = [[(r.partition, r.base_offset, r.error.code) for r in client.send(row)]]
            client("AlterTopic", name="u", partitions=7 + number)
            answers.append([(r.partition, r.base_offset, r.error.code) for r in client.send(row)])
            self.assertEqual(answers[0], answers[1])
            sent, sequence = [*sent, row], (sequence + 5) % (1 << 31)
        self.assertIn("OUT_OF_ORDER_SEQUENCE", codes(client.send(sent[0])), "a late copy of an old request")
        self.assertEqual(
            sorted(v for p in range(18) for v in client.values("u", p)),
            sorted(r["value"] for row in sent for r in row["records"]),
        )

    def test_consume_commits_only_what_is_confirmed(self):
        for sets in (), (CORE,):
            client = self.start(*sets)
            client.send(plain("t", 0, b"a"), plain("t", 1, b"b"))
            stream = Stream(client, "Consume", group="g", topics=["t"])
            first, second = stream.get(), stream.get()
            stream.put(processed=first.id)
            self.assertEqual(stream.close(), "OK")
            self.assertEqual([client.committed("g")[r.partition] for r in (first, second)], [1, 0])
            self.assertEqual(len(client("DescribeGroup", group="g").members), 0)
            stream = Stream(client, "Consume", group="g", topics=["t"])
            self.assertEqual(stream.take(1), [second.records[0].value])
            client.send(plain("t", 2, b"c"))
            self.assertEqual(stream.take(1), [b"c"])
            harness.until("the offsets are committed", lambda client=client: sum(client.committed("g").values()) == 3)
            self.assertEqual(self.server.stop(), 0)
            self.assertEqual(stream.end(), "UNAVAILABLE")
            shutil.rmtree(self.server.data_dir)

    def test_a_client_that_confirms_nothing_gets_little_and_loses_its_partitions(self):
        client = self.start()
        client.send(*(plain("t", p, *[b"x" * 1000] * 300) for p in range(6)))
        silent = Stream(client, "Consume", group="g", topics=["t"], max_poll_interval_ms=300)
        self.assertEqual(
            harness.until("the stream ends", lambda: silent.call.done() and silent.call.code()),
            grpc.StatusCode.DEADLINE_EXCEEDED,
        )
        got = 0
        while isinstance(response := silent.get(), pb.ConsumeResponse):
            got += len(response.records)
        self.assertIn(got, range(1, 65))
        self.assertEqual(len(Stream(client, "Consume", group="g", topics=["t"]).take(1800)), 1800)

    def test_partitions_with_a_backlog_take_turns(self):
        client = self.start()
        client.send(*(plain("t", p, *[b"%d" % p * 1000] * 50) for p in range(6)))
        stream = Stream(client, "Consume", group="g", topics=["t"], max_bytes=2000)
        self.assertEqual(len(set(stream.take(40))), 6)

    def test_a_partition_moves_only_after_its_records_are_confirmed(self):
        client = self.start()
        slow = Stream(client, "Consume", group="g", topics=["t"])
        client.send(*(plain("t", p, b"old") for p in range(6)))
        held = [slow.get() for _ in range(6)]
        other = Stream(client, "Consume", group="g", topics=["t"])
        harness.until("both are members", lambda: len(client("DescribeGroup", group="g").members) == 2)
        self.assertEqual(client("DescribeGroup", group="g").state, pb.GROUP_REBALANCING)
        slow.put(processed=held[-1].id)
        harness.until("the group is stable", lambda: client("DescribeGroup", group="g").state == pb.GROUP_STABLE)
        client.send(*(plain("t", p, b"new") for p in range(6)))
        self.assertEqual(slow.take(3) + other.take(3), [b"new"] * 6)
        harness.until("the offsets are committed", lambda: sum(client.committed("g").values()) == 12)
        slow.call.cancel()
        client.send(*(plain("t", p, b"last") for p in range(6)))
        harness.until("one has left", lambda: len(client("DescribeGroup", group="g").members) == 1)
        self.assertEqual(other.take(6), [b"last"] * 6)

    def test_consume_passes_deleted_records_and_aborted_transactions(self):
        client = self.start()
        client.send(plain("t", 0, b"a", b"b", b"c"))
        harness.until(
            "the coordinator is loaded",
            lambda: self.attempt(client, "CommitOffsets", group="g", partitions=[{"topic": "t", "offset": 0}]),
        )
        client("DeleteRecords", partitions=[{"topic": "t", "before_offset": 2}])
        given = harness.until(
            "the coordinator is loaded", lambda: self.attempt(client, "InitProducer", transactional_id="x")
        )
        transaction = {"id": "x", "producer_id": given.producer_id, "epoch": given.producer_epoch}
        self.assertEqual(codes(client.send(plain("t", 0, b"aborted"), transaction=transaction)), ["OK"])
        client("EndTransaction", transaction=transaction, commit=False)
        stream = Stream(client, "Consume", group="g", topics=["t"], read_committed=True)
        self.assertEqual(stream.get().gap.code, pb.OFFSET_OUT_OF_RANGE)
        self.assertEqual(stream.take(1), [b"c"])
        harness.until("the marker is committed", lambda: client.committed("g")[0] == 5)
        client("DeleteTopic", name="t")
        client.create("t", 1)
        client.send(plain("t", 0, b"again"))
        self.assertEqual(stream.take(1), [b"again"])

    def test_bad_consume_requests_are_refused(self):
        client = self.start()
        self.assertEqual(Stream(client, "Consume", topics=["t"]).end(), "INVALID_ARGUMENT")
        self.assertEqual(Stream(client, "Consume", group="g" * 300, topics=["t"]).end(), "INVALID_ARGUMENT")
        stream = Stream(client, "Consume", group="g", topics=["t"])
        stream.put(processed=7)
        self.assertEqual(stream.end(), "INVALID_ARGUMENT")
        self.assertEqual(list(client.api.Consume(iter([]), timeout=WAIT_S)), [])


class ThreeNodes(ForwardingCase):
    def test_any_node_answers_any_call(self):
        nodes = self.cluster(third=[CORE]).start()
        nodes.wait_formed()
        clients = [self.client(node) for node in nodes.running]
        led = self.spread(nodes, clients[0], "t")
        for i in range(6):  # another node may not know a new topic yet
            clients[i % 3]("CreateTopic", name=f"new{i}", partitions=1, replication=1)
            self.assertEqual(
                codes(clients[(i + 1) % 3].send(plain(f"new{i}", 0, b"x") if i % 2 else keyed(f"new{i}", [b"x"]))),
                ["OK"],
            )
        self.check_records(clients, led)
        self.check_waiting_fetches(nodes, clients[0], led)
        self.check_streams(clients[2])
        self.check_stream_behind_unknown_topic(clients[0])
        self.check_groups(clients)
        self.check_transactions(clients)

    def check_records(self, clients, led):
        every = [{"topic": "t", "partition": p} for p in (2, 0, 1)]
        large = record_batch.encode([os.urandom(900000)])
        for i, client in enumerate(clients):
            rows = client.send(
                plain("t", 2, b"a"),
                plain("missing", 0, b"x"),
                plain("t", 0, b"a"),
                plain("t", 2, b"b"),
                plain("t", 9, b"x"),
                {"topic": "t", "partition": 1, "batch": large},
            )
            self.assertEqual(codes(rows), ["OK", "UNKNOWN_TOPIC", "OK", "OK", "UNKNOWN_PARTITION", "OK"])
            self.assertEqual([row.base_offset for row in rows], [2 * i, -1, i, 2 * i + 1, -1, i])
            ends = client("ListOffsets", partitions=[{**row, "timestamp_ms": -1} for row in every]).partitions
            self.assertEqual([row.offset for row in ends], [2 * i + 2, i + 1, i + 1])
            fetched = client("Fetch", max_wait_ms=60000, partitions=every).partitions
            self.assertEqual(
                [(row.partition, len(row.batches) > 0) for row in fetched], [(2, True), (0, True), (1, True)]
            )
            self.assertEqual(fetched[2].batches[61 : len(large)], large[61:])
            self.assertEqual(self.refused(client, "Fetch", partitions=[every[0]] * 2)[0], "INVALID_ARGUMENT")
            self.assertEqual(self.refused(client, "Fetch")[0], "INVALID_ARGUMENT")
        self.check_fetch_limit(clients[0], large)
        rows = clients[0]("Produce", DIRECT, partitions=[plain("t", led[2], b"x")]).partitions
        self.assertEqual(codes(rows), ["NOT_LEADER"])
        deleted = clients[1]("DeleteRecords", partitions=[{**row, "before_offset": -1} for row in every]).partitions
        self.assertEqual([row.offset for row in deleted], [6, 3, 3])

    def check_fetch_limit(self, client, large):
        """Each leader returns its first batch whole, but only one of them may exceed max_bytes."""
        client("CreateTopic", name="wide", partitions=3, replication=1)
        self.assertEqual(
            codes(client.send(*({"topic": "wide", "partition": p, "batch": large} for p in range(3)))), ["OK"] * 3
        )
        rows = client(
            "Fetch", max_bytes=1000000, partitions=[{"topic": "wide", "partition": p} for p in range(3)]
        ).partitions
        self.assertEqual(
            [(len(row.batches), row.next_offset, row.high_watermark) for row in rows],
            [(len(large), 1, 1), (0, 0, 1), (0, 0, 1)],
        )

    def check_waiting_fetches(self, nodes, client, led):
        """A fetch waits at all leaders. A record at one of them ends it at the others, and so does a cancellation."""

        def parked(count):
            harness.until(
                f"{count} fetches wait",
                lambda: sum(node.metric("streamit_fetch_parked") for node in nodes.running) == count,
            )

        request = pb.FetchRequest(
            max_wait_ms=600000,
            decode=True,
            partitions=[{"topic": "t", "partition": p, "offset": (3, 3, 6)[p]} for p in range(3)],
        )
        cancelled = client.api.Fetch.future(request)
        parked(3)
        cancelled.cancel()
        parked(0)
        waiting = client.api.Fetch.future(request)
        parked(3)
        client.send(plain("t", led[3], b"news"))
        rows = waiting.result(WAIT_S).partitions
        self.assertEqual(
            [(codes([row]), len(row.records)) for row in rows], [(["OK"], int(p == led[3])) for p in range(3)]
        )
        parked(0)

    def check_streams(self, client):
        client("CreateTopic", name="s", partitions=3, replication=1)
        reading = client.api.FetchStream(
            pb.FetchRequest(decode=True, partitions=[{"topic": "s", "partition": p} for p in range(4)]), timeout=WAIT_S
        )
        stream = Stream(
            client,
            "ProduceStream",
            id=1,
            partitions=[
                {"topic": "s", "partition": 0, "batch": b"junk"},
                plain("s", 1, b"0"),
                plain("s", 0, b"1"),
                plain("s", 1, b"1"),
            ],
        )
        stream.put(id=2, partitions=[plain("s", p, b"2") for p in range(3)])
        self.assertEqual(
            [codes(stream.get().results[0].partitions) for _ in range(2)],
            [["CORRUPT_BATCH", "OK", "PRECONDITION", "OK"], ["PRECONDITION", "OK", "OK"]],
        )
        for number in range(3, 30):
            stream.put(id=number, answered=2, partitions=[plain("s", p, b"%d" % number) for p in range(3)])
        self.assertEqual(stream.close(), "OK")
        got, errors = {p: [] for p in range(4)}, []
        while sum(map(len, got.values())) < 85 or not errors:
            for row in next(reading).partitions:
                got[row.partition] += [int(record.value) for record in row.records]
                errors += codes([row]) if row.HasField("error") else []
        reading.cancel()
        self.assertEqual(
            (got, errors), ({0: [*range(3, 30)], 1: [*range(30)], 2: [*range(2, 30)], 3: []}, ["UNKNOWN_PARTITION"])
        )
        idle = client.api.FetchStream(
            pb.FetchRequest(max_wait_ms=20, partitions=[{"topic": "s", "offset": 27}]), timeout=WAIT_S
        )
        self.assertEqual(len(next(idle).partitions), 0)
        idle.cancel()

    def check_stream_behind_unknown_topic(self, client):
        """A request that could not be divided stops the later ones, but not its own retry."""
        stream = Stream(client, "ProduceStream", id=1, partitions=[keyed("late", [b"1"])])
        results = [codes(stream.get().results[0].partitions)]
        client("CreateTopic", name="late", partitions=1, replication=1)
        for number, answered, key in (2, 0, b"2"), (3, 1, b"1"), (4, 2, b"2"):
            stream.put(id=number, answered=answered, partitions=[keyed("late", [key])])
            results.append(codes(stream.get().results[0].partitions))
        self.assertEqual((results, stream.close()), ([["UNKNOWN_TOPIC"], ["PRECONDITION"], ["OK"], ["OK"]], "OK"))

    def check_groups(self, clients):
        groups = [f"g{i}" for i in range(9)]
        for i, group in enumerate(groups):
            one, two, three = (clients[(i + n) % 3] for n in range(3))
            self.assertEqual(
                codes(one("CommitOffsets", group=group, partitions=[{"topic": "s", "offset": i}]).partitions), ["OK"]
            )
            self.assertEqual(two("FetchOffsets", group=group, partitions=[{"topic": "s"}]).partitions[0].offset, i)
            self.assertEqual(three.committed(group), {0: i})
        for client in clients:
            listed = client("ListGroups")
            self.assertEqual((sorted(row.group for row in listed.groups), listed.next_node), (groups, ""))
            self.assertEqual(self.refused(client, "DescribeGroup", group="nobody")[0], "NOT_FOUND")
            member = client("PollAssignment", group="g0", topics=["s"])
            client("LeaveGroup", group="g0", member_id=member.member_id)
        self.assertLess(len(clients[0]("ListGroups", DIRECT).groups), len(groups))
        for client in clients:
            stream = Stream(client, "Consume", group="g8", topics=["s"])
            self.assertEqual(len(stream.take(77)), 77)
            self.assertEqual(stream.close(), "OK")
            self.assertEqual(client.committed("g8"), {0: 27, 1: 30, 2: 28})
            client("ResetOffsets", group="g8", topic="s", offset=0)
            client("CommitOffsets", group="g8", partitions=[{"topic": "s", "offset": 8}])

    def check_transactions(self, clients):
        for i, client in enumerate(clients):
            given = client("InitProducer", transactional_id="x")
            transaction = {"id": "x", "producer_id": given.producer_id, "epoch": given.producer_epoch}
            rows = client.send(
                keyed("s", [b"%d" % key for key in range(20)], partition_count=3), transaction=transaction
            )
            self.assertEqual(codes(rows), ["OK"] * 3)
            self.assertEqual(len(client("DescribeTransaction", id="x").transaction.partitions), 3)
            self.assertEqual([row.transaction.id for row in client("ListTransactions").transactions], ["x"])
            self.assertEqual(len(client("DescribeProducers", topic="s", partition=(i + 1) % 3).producers), 1)
            client("EndTransaction", transaction=transaction, commit=True)

    def test_a_hung_leader_stores_nothing_twice(self):
        nodes = self.cluster(patient=False).start()
        nodes.wait_voters()
        client = self.client(nodes[1])
        led = self.spread(nodes, client, "t", 3)
        nodes.wait_in_sync("t")
        producer, consumer = client("InitProducer"), Stream(client, "Consume", group="g", topics=["t"])
        self.assertEqual(codes(client.send(plain("t", led[2], b"before"))), ["OK"])
        self.assertEqual(consumer.take(1), [b"before"])
        nodes[2].pause()
        rows = client.send(
            plain("t", led[2], b"once", producer=producer),
            plain("t", led[2], b"in doubt"),
            plain("t", led[3], b"elsewhere"),
        )
        self.assertEqual(codes(rows), ["OK", "TIMED_OUT", "OK"])
        self.assertTrue(rows[1].error.outcome_unknown)
        self.assertEqual(sorted(consumer.take(2)), [b"elsewhere", b"once"])
        nodes[2].resume()
        self.assertEqual(consumer.close(), "OK")
        self.assertEqual(client.values("t", led[2]), [b"before", b"once"])

    def test_consume_joins_again_if_its_member_is_lost_before_it_has_partitions(self):
        nodes = self.cluster("broker.session_timeout_ms=60000").start()
        nodes.wait_voters()
        clients = {node: self.client(node) for node in nodes.running}
        self.spread(nodes, clients[nodes[1]], "t")
        clients[nodes[1]].send(plain("t", 0, b"record"))
        clients[nodes[1]]("CommitOffsets", group="g", partitions=[{"topic": "t", "offset": 0}])
        (client,) = [one for one in clients.values() if self.attempt(one, "DescribeGroup", metadata=DIRECT, group="g")]
        followers = [node for node in clients if clients[node] is not client]

        # Without its followers, the coordinator cannot store the member, and assigns nothing.
        for node in followers:
            node.pause()
        consumer = Stream(client, "Consume", group="g", topics=["t"])

        def members():
            return {member.member_id for member in client("DescribeGroup", group="g").members}

        (first,) = harness.until("the member joins", members)
        leaving = client.api.LeaveGroup.future(pb.LeaveGroupRequest(group="g", member_id=first))
        harness.until("the member is removed", lambda: first not in members())

        for node in followers:
            node.resume()
        leaving.result(WAIT_S)
        self.assertEqual(consumer.take(1), [b"record"])
        self.assertEqual(consumer.close(), "OK")

    def test_a_partition_without_a_leader_fails_before_the_deadline(self):
        """The client is connected to a node without partitions, which has no plugin for groups either."""
        nodes = self.cluster()
        self.nodes.append(nodes.add(4, "controller1.cfg"))
        nodes.start().wait_formed()
        harness.until("three nodes vote", lambda: sum(node["voter"] for node in nodes.wait_formed()["nodes"]) >= 3)
        client = self.client(nodes[4])
        led = self.spread(nodes, client, "t")
        client.send(plain("t", 0, b"first"))
        stream = Stream(client, "Consume", group="g", topics=["t"])
        self.assertEqual((stream.take(1), stream.close()), ([b"first"], "OK"))
        nodes[2].kill()
        harness.until("the partition is offline", lambda: client("DescribeCluster").partitions.offline > 0)
        rows = client.send(plain("t", led[2], b"x"), plain("t", led[3], b"x"), timeout_ms=100)
        self.assertEqual((codes(rows), rows[0].error.outcome_unknown), (["UNAVAILABLE", "OK"], False))
        waiting = client.api.Produce.future(
            pb.ProduceRequest(partitions=[plain("t", led[2], b"waits")], timeout_ms=1000 * WAIT_S)
        )
        nodes[2].start()
        self.assertEqual(codes(waiting.result(WAIT_S).partitions), ["OK"])

    def test_a_fetch_stream_keeps_a_partition_that_has_no_leader_for_a_while(self):
        nodes = self.cluster().start()
        nodes.wait_voters()
        client = self.client(nodes[1])
        led = self.spread(nodes, client, "t")
        other = self.spread(nodes, client, "u")
        nodes[2].kill()
        nodes[3].stop()
        rows = [{"topic": "t", "partition": led[2]}, {"topic": "u", "partition": other[3]}]
        reading = client.api.FetchStream(pb.FetchRequest(decode=True, partitions=rows), timeout=WAIT_S)
        self.addCleanup(reading.cancel)
        for node, row in (nodes[3], rows[1]), (nodes[2], rows[0]):
            node.start()
            self.assertEqual(codes(client.send({**row, "records": [{"value": b"back"}]})), ["OK"])
            update = next(response.partitions for response in reading if response.partitions)
            self.assertEqual((codes(update), update[0].topic, len(update[0].records)), (["OK"], row["topic"], 1))

    def test_a_client_leaves_a_node_that_is_cut_off(self):
        nodes = self.cluster(patient=False, proxied=True).start()
        self.addCleanup(nodes.network.close)
        nodes.wait_voters()
        balancer = Balancer([nodes[1].server])
        self.addCleanup(balancer.close)
        client = self.client(balancer.server)
        led = self.spread(nodes, client, "t")
        nodes.cut(1)
        balancer.servers = [(nodes[2].host, cluster.CLIENTS)]
        harness.until(
            "a call reaches another node",
            lambda: OneNode.attempt(client, "ListOffsets", timeout=1, partitions=[{"topic": "t", "partition": led[3]}])
            and nodes[2].metric('streamit_grpc_requests_total{method="ListOffsets"}', 0) > 0,
        )
        self.assertEqual(codes(client.send(plain("t", led[3], b"x"))), ["OK"])

    def test_libstreamit_falls_back_to_forwarding(self):
        nodes = self.cluster("plugins.transport_grpc.advertised_port=1").start()
        harness.until("the nodes are up", lambda: all(node.events("node_joined") for node in nodes.running))
        server, lines = nodes[1].server, [b"%d:%d" % (i, i) for i in range(300)]
        self.cli(server, "topic", "create", "--name", "t", "--partitions", 3, "--replication", 1)
        produced = self.cli(server, "produce", "--topic", "t", "--key-separator", ":", data=b"\n".join(lines))
        self.assertEqual(produced.err.count("forwards its calls"), 1, produced)
        read = self.cli(
            server,
            "consume",
            "--topic",
            "t",
            "--group",
            "g",
            "--from",
            "beginning",
            "--count",
            len(lines),
            "--format",
            "%k:%v",
        )
        self.assertEqual(sorted(read.out.encode().split()), sorted(lines))
        self.assertEqual(
            sum(
                row["high_watermark"] for row in self.cli(server, "topic", "describe", "t", "--json").json["partitions"]
            ),
            300,
        )
        self.assertEqual(self.cli(server, "group", "list").out.count("\ng "), 1)


if __name__ == "__main__":
    harness.main()
