"""The figures of transactions: `run.py --rows transactions`. Each function measures one round of a group.

loads/transactions.c has the loads of libstreamit. Java's client 4 uses Kafka's new protocol for transactions, and 3.9
the old one.
"""

import contextlib
import functools
import os

import measure
import peers
from loads import Load
from measure import Skipped, harness
from table import Group, Limit, Row

OLD_CLIENT = "org.apache.kafka:kafka-clients:3.9.1"
REQUESTS = {"new": 2, "old": 3}  # of a transaction: Produce and EndTxn; AddPartitionsToTxn before them
WARMING_PRODUCERS = 8
ID, STATE_TOPIC = "bench", "__transaction_state"


def command(servers, mode, topic, name, n):
    return [measure.program("raw_transactions"), mode, servers.grpc, topic, name, n]


def run(bench, player, servers, *args):
    """Run a load of raw_transactions, and record its result."""
    with bench.watch(player):
        result = bench.run(player, command(servers, *args), servers.pids()[1])
    bench.put(player, **result, mb=result["per_s"] * Load.size / 1e6)


def topic_of(bench, nodes=1):
    """A context that gives a new topic of StreamIt, with a partition for each node."""
    return bench.place("native", Load(0, nodes=nodes, partitions=nodes))


def in_new_topics(bench, loads, n, size):
    """`loads`: {player: (mode, transactional id)}. The order rotates with the rounds."""
    players = list(loads)
    first = bench.number % len(players)
    for player in players[first:] + players[:first]:
        mode, name = loads[player]
        with topic_of(bench) as topic:
            bench.prepare(size)
            run(bench, player, bench.streamit(), mode, topic, name, n)


def loop(bench):
    loads = {"native": ("loop", ID), "plain": ("loop", "-")}
    in_new_topics(bench, loads, bench.plan.transactions_ms // 2, 16 * measure.MIB)


def bulk(bench):
    loads = {"native": ("bulk", ID), "plain": ("stream", "-"), "flushing": ("bulk", "-")}
    in_new_topics(bench, loads, bench.plan.large, bench.plan.large * Load.size)


def read(bench):
    servers, count = bench.streamit(), bench.plan.large

    @contextlib.contextmanager
    def filled():
        with topic_of(bench) as topic:
            yield topic, measure.run_json(command(servers, "fill", topic, ID, count))["count"]

    topic, committed = bench.keep("topic", filled)
    for player, isolation, n in (("native", "committed", committed), ("plain", "uncommitted", count))[
        :: -1 if bench.number % 2 else 1
    ]:
        bench.put(player, cached_pct=measure.cache(servers.segments(topic)))
        run(bench, player, servers, "read", topic, isolation, n)


def visible(bench, nodes):
    with topic_of(bench, nodes) as topic:
        os.sync()
        run(bench, "native", bench.streamit(nodes), "visible", topic, ID, bench.plan.transactions_ms)


def silent(bench):
    with topic_of(bench) as topic:
        run(bench, "native", bench.streamit(), "silent", topic, ID, bench.plan.transactions_ms)


def failover(bench):
    servers = bench.streamit(3)
    with topic_of(bench, 3) as topic:
        leader = next(row["leader_id"] for row in servers.partitions(topic) if row["partition_index"] == 0)
        with bench.watch("native"), measure.background(
            [command(servers, "held", topic, ID, bench.plan.transactions_ms // 2)]
        ) as results:
            harness.until(
                "the warm-up is over", lambda: servers.end_offset(topic, leader) > 20
            )  # 10 records and their markers
            coordinator = servers.call("FindCoordinator", 1, key=ID, key_type=1)["node_id"]
            servers.kill(coordinator)
        servers.start(coordinator)
        servers.partitions(STATE_TOPIC, coordinator)
    bench.put("native", **results[0], committed=results[0]["count"] - results[0]["aborted"])


def java(bench, nodes):
    """Both protocols on both servers. Kafka and the clients are warmed up with transactions, by several producers at
    once."""
    plan = bench.plan

    @contextlib.contextmanager
    def prepared(protocol, owner):
        if bench.no_kafka:
            raise Skipped(bench.no_kafka)
        client = bench.keep(
            protocol, lambda: contextlib.closing(peers.Java(bench.folder, OLD_CLIENT if protocol == "old" else None))
        )
        servers = bench.kafka(nodes, warm=False) if owner else bench.streamit(nodes)
        with servers.topic(f"java-{protocol}", nodes) as topic:
            client.transactions(servers, topic, plan.transactions_ms * (4 if owner else 1), WARMING_PRODUCERS)
            yield functools.partial(client.transactions, servers, topic, plan.transactions_ms, 1)

    def play(player):
        if player == "native":
            run(
                bench,
                player,
                bench.streamit(nodes),
                "loop",
                bench.keep(player, lambda: topic_of(bench, nodes)),
                ID,
                plan.transactions_ms // 2,
            )
            return
        protocol, _, owner = player.partition("_")
        load = bench.keep((protocol, owner), lambda: prepared(protocol, owner))
        bench.prepare(measure.MIB)
        with bench.watch(player):
            bench.put(player, **load(), least=REQUESTS[protocol])

    bench.in_turns(("new", "new_kafka", "old", "old_kafka", "native"), play)


# ---- the rows


def java_group(name, title, nodes):
    rows = [
        row
        for protocol in REQUESTS
        for row in (
            Row(
                f"transactions, {title}: Java, {protocol} protocol",
                "per s",
                f"{protocol}.per_s",
                (Limit("Kafka", f"{protocol}_kafka.per_s"),),
            ),
            Row("the same: p50", "ms", f"{protocol}.p50_ms", (Limit("Kafka", f"{protocol}_kafka.p50_ms"),)),
            Row(
                "the same: requests",
                "each",
                f"{protocol}.requests",
                (
                    Limit("without CONCURRENT_TRANSACTIONS", f"{protocol}.least"),
                    Limit("Kafka", f"{protocol}_kafka.requests"),
                ),
            ),
        )
    ]
    return Group(
        name,
        functools.partial(java, nodes=nodes),
        3,
        "one producer, one record of 1 KB in each transaction, for 1 s; a partition for each node. Kafka syncs nothing. "
        "It still compiles after its 8 s of warm-up"
        + (", and three JVMs share the cores: do not quote these ratios" if nodes > 1 else ""),
        (
            *rows,
            Row(
                f"transactions, {title}: libstreamit",
                "per s",
                "native.per_s",
                (Limit("Kafka, Java, new protocol", "new_kafka.per_s"),),
            ),
        ),
    )


def visible_group(name, title, nodes):
    return Group(
        name,
        functools.partial(visible, nodes=nodes),
        5,
        "transactions of one record for 1 s, each after the consumer has the one before",
        (
            Row(f"from a commit to a waiting consumer, {title}: p99", "ms", "native.p99_ms"),
            Row("the same: p50", "ms", "native.p50_ms"),
        ),
    )


GROUPS = (
    Group(
        "tx-loop",
        loop,
        5,
        "one record of 1 KB at a time for 0.5 s, one node. The producer without transactions is idempotent",
        (
            Row(
                "a transaction of one record: p50",
                "ms",
                "native.p50_ms",
                (Limit("one record", "plain.p50_ms"),),
            ),
        ),
    ),
    Group(
        "tx-bulk",
        bulk,
        9,
        "500,000 records of 1 KB at an unlimited rate, one node, 1 partition",
        (
            Row(
                "a commit every 100 ms",
                "MB/s",
                "native.mb",
                (
                    Limit("idempotent", "plain.mb"),
                    Limit("the same with a flush every 100 ms", "flushing.mb"),
                ),
            ),
            Row("the same: a commit, p50", "ms", "native.p50_ms", (Limit("a flush", "flushing.p50_ms"),)),
        ),
    ),
    Group(
        "tx-read",
        read,
        9,
        "500,000 records of 1 KB in transactions of 250, from the page cache. Only delivered records count",
        (Row("read_committed with 1 % aborts", "MB/s", "native.mb", (Limit("read_uncommitted", "plain.mb"),)),),
    ),
    visible_group("tx-visible", "one node", 1),
    Group(
        "tx-silent",
        silent,
        3,
        "a timeout of 1 s; from the send of the record until a consumer has another producer's record behind it",
        (Row("a silent producer holds the last stable offset", "ms", "native.max_ms"),),
    ),
    java_group("tx-java", "one node", 1),
    java_group("tx-three-java", "three nodes", 3),
    visible_group("tx-three-visible", "three nodes", 3),
    Group(
        "tx-failover",
        failover,
        10,
        "three nodes, 3 partitions; each transaction stays open for 10 ms. One kill in each round",
        (
            Row("kill -9 of the coordinator: the longest transaction", "ms", "native.max_ms"),
            Row("the same: committed", "transactions", "native.committed", (Limit("begun", "native.count"),)),
        ),
    ),
)
