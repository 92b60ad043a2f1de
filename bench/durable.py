"""What it costs to sync before each acknowledgement, beside a Kafka that syncs nothing: `run.py --rows durable`.

    wire    StreamIt with flush.policy=commit, its default     other          the same with the build of --beside
    slow    the same on the disk of slow_disk.py               other_slow
    kafka   Kafka with its defaults. It waits for no sync, so its figure counts for both disks.

Each load of StreamIt gets a new node, so that no background sync of an earlier load disturbs it. Kafka keeps running,
and gets a new topic. Each function measures one round of a group.
"""

import contextlib
import dataclasses
import functools
import os
import shutil
import tempfile
import time
from typing import Callable, Iterator, Sequence

import capacity
import franz
import measure
import peers
import slow_disk
import transactions
from loads import Bench, Load
from measure import MIB, Skipped
from table import Group, Limit, Row

OURS = ("wire", "slow")
OTHERS = ("other", "other_slow")
USUAL = (*OURS, "kafka")
PLAYERS = (*USUAL, *OTHERS)
ROUNDS, WARM_UP_S, KAFKA_WARM_UP_S = 3, 1, 2
SYNCS = 200  # that are timed to find out what one sync takes
SETTLE_S, IDLE_S = 45, 15  # a node closes its idle files and empties its journal after 30 s

Servers = peers.StreamIt | peers.Kafka


@dataclasses.dataclass(frozen=True)
class Paced:
    """A load of loads/application.go."""

    name: str
    title: str
    rate: int
    size: int = 200
    partitions: int = 100
    producers: int = franz.PRODUCERS
    latency: str = ""  # the percentile that the rows show
    synced: bool = False  # for capacity.new_topic: the topic has no setting of its own


PACED = (
    Paced("1000", "1,000 records/s", 1000),
    Paced("20000", "20,000 records/s", 20_000, size=1000, latency="p99"),
    Paced("partitions", "1,000 partitions", 5000, partitions=1000),
    Paced("producers", "500 producers", 5000, producers=500, latency="p50"),
)
FULL_SPEED = capacity.Replay("full-speed", "full speed", partitions=1)  # only its topic; librdkafka sends the records
LARGE = capacity.Replay("large", "batches of 1 MB", batch_records=1000, size=1000, partitions=1, bytes_max=600e6)
IDLE = capacity.Replay("idle", "idle node")

# ---- the players


def disk(bench: Bench, player: str) -> slow_disk.Place:
    """A new folder on the disk of this player."""
    if player.endswith("slow"):
        return slow_disk.place(bench.folder)
    return slow_disk.Place(tempfile.mkdtemp(dir=bench.folder))


@contextlib.contextmanager
def running(bench: Bench, player: str) -> Iterator[Servers]:
    if player == "kafka":
        yield bench.kafka(warm=False)
        return

    # The policy is always named, because the other build may have another default.
    sets = ["broker.flush_policy=commit"]
    daemon = os.path.abspath(os.path.join(bench.plan.beside, "bin", "streamitd")) if player not in OURS else None
    place = disk(bench, player)
    servers = peers.StreamIt(place.folder, 1, sets, daemon=daemon, prefix=place.prefix)
    with contextlib.closing(servers):
        yield servers


@contextlib.contextmanager
def with_topic(bench: Bench, player: str, load: Paced | capacity.Replay) -> Iterator[tuple[Servers, str]]:
    with running(bench, player) as servers:
        if player == "kafka":
            with capacity.new_topic(servers, load) as topic:
                yield servers, topic
        else:
            servers.create("t", load.partitions)
            yield servers, "t"


def chosen(bench: Bench, players: Sequence[str]) -> list[str]:
    """Those that the options allow. The table says why the others are missing."""
    for player in players:
        if bench.plan.players and player not in bench.plan.players:
            bench.skipped[player] = "--players"
        elif player.startswith("other") and not bench.plan.beside:
            bench.skipped[player] = "needs --beside"
    return [player for player in players if player not in bench.skipped]


def in_turns(bench: Bench, players: Sequence[str], play: Callable[[str], None]) -> None:
    bench.in_turns(chosen(bench, players), play, OURS)


def bare_syncs(bench: Bench, player: str, count: int, size: int) -> dict[str, float]:
    """Write `size` bytes and sync them, `count` times, on the disk of this player."""
    place = disk(bench, player)
    command = [*place.prefix, measure.program("raw_disk"), "sync", place.folder, count, size]
    figures: dict[str, float] = measure.run_json(command)
    return figures


def time_one_sync(bench: Bench, player: str) -> None:
    if player in ("wire", "slow"):
        bench.put(
            player, sync_ms=bare_syncs(bench, player, 10 if bench.plan.quick else SYNCS, 4096)["sync_p50_us"] / 1e3
        )


# ---- the loads


def paced(load: Paced, bench: Bench) -> None:
    players = PLAYERS if load.latency else USUAL
    if shutil.which("go") is None:
        bench.skipped.update(dict.fromkeys(players, "the client needs Go"))
        raise Skipped("the client needs Go")

    program = bench.keep("client", lambda: contextlib.nullcontext(franz.build_client()))
    if bench.plan.quick:
        load = dataclasses.replace(load, rate=500, partitions=load.partitions // 25, producers=min(load.producers, 10))

    def warm_up(player: str, servers: Servers) -> None:
        if bench.plan.quick:
            return
        if player == "kafka" and bench.number == 0:
            servers.warm_up(lambda: time.sleep(KAFKA_WARM_UP_S))
        else:
            time.sleep(KAFKA_WARM_UP_S if player == "kafka" else WARM_UP_S)

    def play(player: str) -> None:
        with with_topic(bench, player, load) as (servers, topic):
            bench.prepare(int(load.rate * load.size * (WARM_UP_S + bench.plan.seconds)))
            time_one_sync(bench, player)
            with franz.running_client(
                program, servers, topic, load.partitions, load.rate, load.size, load.producers
            ) as client:
                measure.next_line(client)
                warm_up(player, servers)
                with bench.watch(player), bench.profiled(player, servers.pids()[1]):
                    values = franz.one_round(servers, client, bench.plan.seconds)

        # A server that falls behind must not look cheap, so only the records that have arrived count.
        rate = values["records"] / values["seconds"]
        bench.put(player, cpu_us=values["cores"] / rate * 1e6, rate=rate, p50=values["p50"], p99=values["p99"])

    in_turns(bench, players, play)


def full_speed(bench: Bench) -> None:
    load = Load(bench.plan.large, acks="quorum")

    def send_unmeasured() -> None:
        with with_topic(bench, "kafka", FULL_SPEED) as (servers, topic):
            measure.run(bench.command("kafka", servers, topic, load))

    def play(player: str) -> None:
        if player == "kafka" and bench.number == 0 and not bench.plan.quick:
            bench.kafka(warm=False).warm_up(send_unmeasured)

        with with_topic(bench, player, FULL_SPEED) as (servers, topic):
            bench.prepare(load.count * load.size)
            with bench.watch(player):
                before = servers.cpu_s()
                result = bench.run(player, bench.command(player, servers, topic, load), servers.pids()[1])
                cpu_s = servers.cpu_s() - before
        bench.put(player, cpu_us=cpu_s / load.count * 1e6, rate=result["records_per_s"])

    in_turns(bench, USUAL, play)


def replay(bench: Bench, player: str, load: capacity.Replay) -> None:
    with with_topic(bench, player, load) as (servers, topic):
        capacity.replay(bench, player, servers, topic, load, bench.plan.seconds)


def small_batches(bench: Bench) -> None:
    def play(player: str) -> None:
        if player == "kafka" and not bench.plan.quick:
            capacity.warm_up(bench, bench.kafka(warm=False), (capacity.SMALL,))
        replay(bench, player, capacity.SMALL)

    in_turns(bench, USUAL, play)


def large_batches(bench: Bench) -> None:
    batch_bytes = LARGE.batch_records * LARGE.size
    batches = LARGE.in_flight if bench.plan.quick else int(LARGE.bytes_max) // batch_bytes

    def play(player: str) -> None:
        replay(bench, player, LARGE)

        # A node can share a sync among the batches that are in flight, so one bare program does that too.
        for name, shared in ("each_mb", 1), ("shared_mb", LARGE.in_flight):
            bench.prepare(batches * batch_bytes)
            bench.put(player, **{name: bare_syncs(bench, player, batches // shared, shared * batch_bytes)["mb_per_s"]})

    in_turns(bench, OURS, play)


def transaction(bench: Bench) -> None:
    def play(player: str) -> None:
        with with_topic(bench, player, capacity.Replay("", "", partitions=1)) as (servers, topic):
            bench.prepare(16 * MIB)
            time_one_sync(bench, player)
            transactions.run(bench, player, servers, "loop", topic, transactions.ID, int(bench.plan.seconds * 500))

    in_turns(bench, (*OURS, *OTHERS), play)


def idle(bench: Bench) -> None:
    """All nodes wait at the same time, because that takes a minute."""
    settle_s, idle_s = (0, 0.1) if bench.plan.quick else (SETTLE_S, IDLE_S)

    def written_kb(pid: int) -> float:
        return int(measure.field(f"/proc/{pid}/io", "write_bytes:")) / 1e3

    with contextlib.ExitStack() as stack:
        pids = {}
        for player in chosen(bench, ("wire", "other")):
            servers = stack.enter_context(running(bench, player))
            pids[player] = servers.pids()[1]
            bench.put(player, empty_mb=measure.memory_mb(pids[player], "VmRSS"))

            servers.create("t", IDLE.partitions)
            measure.run(capacity.command(servers, "t", IDLE, 1, 1e6))

        time.sleep(settle_s)
        before = {player: written_kb(pid) for player, pid in pids.items()}
        with bench.watch("wire"):
            time.sleep(idle_s)
        for player, pid in pids.items():
            bench.put(player, used_mb=measure.memory_mb(pid, "VmRSS"), written_kb=written_kb(pid) - before[player])


# ---- the rows

BESIDE = {"wire": "other", "slow": "other_slow"}
OTHER_BUILD = "the other build"


def kafka(metric: str) -> Limit:
    return Limit("Kafka", f"kafka.{metric}")


def other(player: str, metric: str) -> Limit:
    return Limit(OTHER_BUILD, f"{BESIDE[player]}.{metric}")


def both_disks(title: str, unit: str, metric: str, limits: Callable[[str], tuple[Limit, ...]]) -> tuple[Row, ...]:
    return (
        Row(title, unit, f"wire.{metric}", limits("wire")),
        Row("slow disk", unit, f"slow.{metric}", limits("slow")),
    )


def beside_kafka(title: str, unit: str, metric: str) -> tuple[Row, ...]:
    return both_disks(title, unit, metric, lambda _: (kafka(metric),))


def in_syncs(title: str, metric: str) -> tuple[Row, ...]:
    """Only the slow disk is compared with its sync. On a fast one, most of a latency is CPU time."""
    one_sync = {"wire": (), "slow": (Limit("one sync", "slow.sync_ms"),)}
    fast, slow = both_disks(title, "ms", metric, lambda player: (*one_sync[player], other(player, metric)))
    return fast, dataclasses.replace(slow, title=f"{title}, slow disk")  # the page lacks the row before it


def paced_group(load: Paced) -> Group:
    rows = beside_kafka(f"{load.title}: CPU per record", "us", "cpu_us")
    if load.latency:
        rows += in_syncs(f"{load.title}: {load.latency}", load.latency)

    settings = f"{load.rate:,} records/s of {load.size:,} B, {load.partitions:,} partitions, {load.producers} producers"
    return Group(f"durable-{load.name}", functools.partial(paced, load), ROUNDS, f"franz-go, {settings}", rows)


def bare_limits(player: str) -> tuple[Limit, ...]:
    return (
        Limit("bare, a sync for each", f"{player}.each_mb"),
        Limit(f"bare, a sync for {LARGE.in_flight}", f"{player}.shared_mb"),
    )


GROUPS = (
    *map(paced_group, PACED),
    Group(
        "durable-full",
        full_speed,
        ROUNDS,
        "librdkafka, 500,000 records of 1 KB, 1 partition",
        beside_kafka("full speed: CPU per record", "us", "cpu_us"),
    ),
    Group(
        "durable-small",
        small_batches,
        ROUNDS,
        "as replay-small",
        beside_kafka("replayed batches of 200 B", "records/s", "rate"),
    ),
    Group(
        "durable-large",
        large_batches,
        ROUNDS,
        f"loads/replay.c, 1 partition, {LARGE.in_flight} requests in flight",
        both_disks("replayed batches of 1 MB", "MB/s", "mb", bare_limits),
    ),
    Group(
        "durable-tx",
        transaction,
        ROUNDS,
        "as tx-loop",
        in_syncs("a transaction: p50", "p50_ms"),
    ),
    Group(
        "durable-idle",
        idle,
        1,
        f"VmRSS; {SETTLE_S} s after a load on {IDLE.partitions} partitions",
        (
            Row("empty node: memory", "MB", "wire.empty_mb", (other("wire", "empty_mb"),)),
            Row("idle node: memory", "MB", "wire.used_mb", (other("wire", "used_mb"),)),
            # Two rows, because zero has no ratio.
            Row(f"idle node: writes in {IDLE_S} s", "KB", "wire.written_kb"),
            Row(OTHER_BUILD, "KB", "other.written_kb"),
        ),
    ),
)
