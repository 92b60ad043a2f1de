#!/usr/bin/env tests/python
"""One user keeps many partitions busy with valid writes, while another user writes to one. README.md describes the
loads."""

import concurrent.futures
import itertools
import re
import statistics
import threading
import time

import cluster
import flood
import harness
import record_batch
from flood_case import MEASURE, ONLY, Other, OtherUser
from grpc_client import pb
from secured_node import PASSWORD, SecuredNodeCase, rule

WIDE = 1000 if MEASURE else 64  # partitions
SETS = ["plugins.auth_acl.password_iterations=4096", "broker.offsets_partitions=1"]
COMMIT = [{"key": "flush.policy", "value": "commit"}]
BATCH = record_batch.encode([b"v" * 100])
LARGE_BATCH = record_batch.encode([bytes(900000)])
ROWS_FIELD = pb.ProduceRequest.DESCRIPTOR.fields_by_name["partitions"].number
QUIET_S, SETTLE_S, MEASURE_S = 0.3, 0.3, 0.7


def setUpModule():
    global OTHER
    OTHER = Other()


def tearDownModule():
    OTHER.pipe.send(None)
    OTHER.process.join()


def encode_rows(rows):
    return b"".join(flood.encode(ROWS_FIELD, pb.ProducePartition(**row).SerializeToString()) for row in rows)


def produce(caller, request):
    """The request is encoded already, so that a flood takes little time of the machine."""
    answer = pb.ProduceResponse.FromString(
        caller.channel.unary_unary("/streamit.v1.StreamIt/Produce")(request, **caller.options)
    )
    assert not answer.partitions[0].HasField("error"), f"Produce: {answer.partitions[0].error}"


def writes(caller, topic, partitions, acks="ACKS_QUORUM", batch=BATCH):
    """Returns a function that writes once to each of these partitions."""
    request = pb.ProduceRequest(acks=acks).SerializeToString()
    request += encode_rows({"topic": topic, "partition": index, "batch": batch} for index in partitions)
    return lambda: produce(caller, request)


def transactions(caller, name, places):
    """Returns a function that commits a transaction with one record for each topic and partition in `places`."""
    harness.until("transactions work", lambda: caller.code("InitProducer", transactional_id=name) == "OK")
    producer = caller.call("InitProducer", transactional_id=name)
    rows = encode_rows({"topic": topic, "partition": index, "records": [{"value": b"v"}]} for topic, index in places)

    def commit():
        nonlocal producer
        transaction = {"id": name, "producer_id": producer.producer_id, "epoch": producer.producer_epoch}
        produce(caller, pb.ProduceRequest(transaction=transaction).SerializeToString() + rows)
        producer = caller.call("EndTransaction", transaction=transaction, commit=True)

    return commit


class Writer(OtherUser):
    def work(self, records):
        produce(self.caller, encode_rows([{"topic": "shop", "batch": records}]))


class Committer(OtherUser):
    commit = None

    def work(self, records):
        self.commit = self.commit or transactions(self.caller, "shop", [("shop", 0)])
        self.commit()


class Flood:
    """Repeats each function on its own thread."""

    def __init__(self, functions):
        self.rounds, self.ended = [0] * len(functions), threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(len(functions))
        self.futures = [self.pool.submit(self.repeat, *row) for row in enumerate(functions)]

    def repeat(self, index, function):
        while not self.ended.is_set():
            function()
            self.rounds[index] += 1

    def rates(self):
        """Rounds per second of the other user and of the flood."""
        time.sleep(SETTLE_S)
        first, begin = sum(self.rounds), time.monotonic()
        return OTHER.rate(MEASURE_S), (sum(self.rounds) - first) / (time.monotonic() - begin)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.ended.set()
        self.pool.shutdown()
        for future in self.futures:
            future.result()


class Backlog(SecuredNodeCase, cluster.ClusterCase):
    def users(self, node):
        """Returns callers for eve and shop. Each may use the names that begin with its own."""
        admin = self.caller(node)
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        admin.login("admin")
        for user in ("eve", "shop"):
            harness.until(
                "the user is created",
                lambda: admin.code("CreateUser", name=user, password=PASSWORD, replace=True) == "OK",
            )
            acls = [rule(f"User:{user}", "all", kind, user + "*") for kind in ("topic", "group", "transactional_id")]
            harness.until("the rules are added", lambda: admin.code("AddAcls", acls=acls) == "OK")
        return [self.caller(node).login(user) for user in ("eve", "shop")]

    def measure(self, job, functions):
        """Returns the part of its rate that the other user keeps, its rate alone, and the part that the flood keeps."""
        OTHER.start(job)
        OTHER.wait_rounds(10)
        quiet = OTHER.rate(QUIET_S)
        with Flood(functions) as running:
            other, shared = running.rates()
            self.assertEqual(OTHER.stop(), [])
            alone = running.rates()[1]
        return other / quiet, quiet, shared / alone, alone

    def check(self, name, other, node, shop, functions):
        job = other, node.server, harness.read(self.ca.file), shop.token
        if not re.search(ONLY, name):
            return
        if MEASURE:
            rows = zip(*(self.measure(job, functions) for _ in range(3)))
            print(
                "\n{:36} other user {:4.0%} of {:5.0f}/s, flood {:4.0%} of {:5.0f}/s".format(
                    name, *map(statistics.median, rows)
                ),
                flush=True,
            )
            return
        OTHER.start(job)
        with Flood(functions) as running:
            harness.until(
                "the flood goes on",
                lambda: min(running.rounds) >= 5 or any(future.done() for future in running.futures),
            )
            OTHER.wait_rounds(50)
            self.assertEqual(OTHER.stop(), [])

    def test_syncs(self):
        node = self.secured(*SETS).start()
        eve, shop = self.users(node)
        eve.call("CreateTopic", name="eve", partitions=WIDE, config=COMMIT)
        shop.call("CreateTopic", name="shop", partitions=1, config=COMMIT)
        harness.until(
            "groups work",
            lambda: shop.code("CommitOffsets", group="shop", partitions=[{"topic": "shop", "offset": 0}]) == "OK",
        )
        writes(eve, "eve", range(WIDE))()
        self.check(
            "syncs of many partitions", OtherUser, node, shop, [writes(eve, "eve", range(i, WIDE, 8)) for i in range(8)]
        )
        self.check(
            "syncs of 16 partitions", OtherUser, node, shop, [writes(eve, "eve", range(i, 16, 2)) for i in range(2)]
        )

    def test_transactions(self):
        node = self.secured(*SETS).start()
        eve, shop = self.users(node)
        topics = [f"eve-{i}" for i in range(WIDE // 4)]
        for caller, topic in [(shop, "shop"), *zip(itertools.repeat(eve), topics)]:
            caller.call("CreateTopic", name=topic, partitions=1)
        wide = [transactions(eve, f"eve-{i}", [(topic, 0) for topic in topics[i::8]]) for i in range(8)]
        self.check("wide transactions", Committer, node, shop, wide)
        small = [transactions(eve, topic, [(topic, 0)]) for topic in topics[:16]]
        self.check("small transactions", Committer, node, shop, small)
        small = [transactions(eve, topic, [("eve-0", 0)]) for topic in topics[:16]]
        self.check("small transactions in one partition", Committer, node, shop, small)

    def test_replication(self):
        nodes = self.cluster()
        config = self.config(base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
            node.sets += [
                *SETS,
                *self.ca.sets("transport_grpc", "metrics_prom", "peer_grpc", pair=self.ca.node(node.id, node.host)),
            ]
        nodes.start()
        nodes.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        eve, shop = self.users(nodes[1])
        nodes.wait_formed()
        eve.call("CreateTopic", name="eve", partitions=WIDE, replication=3)
        shop.call("CreateTopic", name="shop", partitions=1, replication=3)
        leaders = [row["leader"] for row in nodes.wait_in_sync("eve")]
        nodes.wait_in_sync("shop")
        places = []
        for node in nodes.running:
            caller = self.caller(node)
            caller.token = eve.token
            led = [index for index, leader in enumerate(leaders) if leader == node.id]
            places += [(caller, "eve", led[i::2]) for i in range(2)]
            writes(caller, "eve", led)()
        for acks in ("QUORUM", "LEADER"):
            functions = [writes(*place, acks=f"ACKS_{acks}") for place in places]
            self.check(f"replication with acks={acks.lower()}", Writer, nodes.leader("shop", 0), shop, functions)
        eve.call(
            "AlterTopic",
            name="eve",
            config=[{"key": "flush.policy", "value": "interval"}, {"key": "flush.interval.ms", "value": "1"}],
        )
        self.check("replication with syncs", Writer, nodes.leader("shop", 0), shop, functions)
        eve.call("AlterTopic", name="eve", config=[{"key": "flush.policy", "reset": True}])
        caller, topic, led = places[0]
        large = writes(caller, topic, led[:1], "ACKS_LEADER", LARGE_BATCH)
        self.check("large batches in one partition", Writer, nodes.leader("shop", 0), shop, [large] * 2)


if __name__ == "__main__":
    harness.main()
