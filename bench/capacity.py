"""The most that StreamIt and Kafka can take: `run.py --rows capacity`. In the synced loads, Kafka syncs too.

With a real client on the same cores, the client is the limit. loads/replay.c instead sends both systems the same
encoded requests again and again, so that it needs only a small part of a core. It checks each response, and reads all
records back.
"""

import contextlib
import dataclasses
import functools
import glob
import itertools

import measure
from measure import harness
from table import Group, Limit, Row

PLAYERS = ("wire", "kafka")
ROUNDS, SECONDS = 3, 2
WARM_UP_BYTES = 50e6  # of each load, in each turn of the warm-up
REQUEST_BATCHES = 4


@dataclasses.dataclass(frozen=True)
class Replay:
    name: str
    title: str
    batch_records: int = 1
    size: int = 200
    partitions: int = 96
    in_flight: int = 5
    synced: bool = False
    bytes_max: float = 300e6  # of the values on all nodes together; this ends a load before its time
    warm_up_s: float = 0.3  # in each turn
    request_batches: int = REQUEST_BATCHES


SMALL = Replay("small", "batches of 200 B", warm_up_s=2)  # a JVM compiles what it has called many times
LARGE = Replay("large", "batches of 64 KB", batch_records=64, size=1000, bytes_max=2e9)
SYNCED = Replay("synced", "batches of 200 B, synced", synced=True, bytes_max=100e6)
SINGLE = Replay("synced-single", "one record at a time, synced", partitions=1, in_flight=1, synced=True, bytes_max=20e6)
LOADS = (SMALL, LARGE, SYNCED, SINGLE)
_topics = itertools.count()


@contextlib.contextmanager
def new_topic(servers, load):
    """After the block its files are gone, so that the disk does not write them during the next load."""
    with servers.topic(f"replay{next(_topics)}", load.partitions, servers.SYNC_CONFIG if load.synced else None) as name:
        yield name
    harness.until(f"{name} is deleted", lambda: not glob.glob(f"{servers.folder}/{servers.LOG_FOLDERS}/{name}-*"))


def command(servers, topic, load, seconds, bytes_max):
    """A connection has a partition for each batch of a request. They have the same leader."""
    rows, connections = servers.partitions(topic), []
    for node, address in servers.addresses.items():
        led = sorted(row["partition_index"] for row in rows if row["leader_id"] == node)
        for first in range(0, len(led), load.request_batches):
            connections.append(f"{address}:{','.join(map(str, led[first : first + load.request_batches]))}")

    limits = [load.in_flight, int(seconds * 1000), int(bytes_max / len(servers.addresses))]
    return [measure.program("raw_replay"), topic, load.batch_records, load.size, *limits, *connections]


def replay(bench, player, servers, topic, load, seconds=SECONDS):
    """Measure one load. The first requests and the reading are not part of it."""
    seconds, bytes_max = (0.1, 5e6) if bench.plan.quick else (seconds, load.bytes_max)
    args = command(servers, topic, load, seconds, bytes_max)

    with measure.conversation(args) as client:
        measure.next_line(client)
        bench.prepare(int(bytes_max))
        with bench.watch(player), bench.profiled(player, servers.pids()[1]):
            before = servers.cpu_s()
            result = measure.ask(client)
            cpu_s = servers.cpu_s() - before

    rate = result["records"] / result["seconds"]
    bench.put(player, rate=rate, mb=rate * load.size / 1e6, cpu_us=cpu_s / result["records"] * 1e6)
    bench.put(player, cores=cpu_s / result["seconds"], client_pct=result["cpu_s"] / (result["cpu_s"] + cpu_s) * 100)


@functools.cache
def warm_up(bench, servers, loads=LOADS):
    """Once for each server, with all these loads."""
    with contextlib.ExitStack() as stack:
        commands = [
            command(servers, stack.enter_context(new_topic(servers, load)), load, load.warm_up_s, WARM_UP_BYTES)
            for load in loads
        ]
        servers.warm_up(lambda: [measure.run(args) for args in commands])


def one_round(nodes, load, bench):
    def servers_of(player):
        return bench.kafka(nodes, warm=False) if player == "kafka" else bench.streamit(nodes)

    def play(player):
        servers = servers_of(player)

        # Large batches would fill the disk. The others keep their topic, because a new one takes seconds.
        make = functools.partial(new_topic, servers, load)
        with make() if load is LARGE else contextlib.nullcontext(bench.keep(player, make)) as topic:
            replay(bench, player, servers, topic, load)

    if not bench.plan.quick:
        bench.in_turns(PLAYERS, lambda player: warm_up(bench, servers_of(player)))
    bench.in_turns(PLAYERS, play)


# ---- the rows

SETTINGS = {
    SMALL: f"loads/replay.c for {SECONDS} s, acks=all, no idempotence. Each of 24 connections has 5 requests in flight, "
    f"with a batch for each of its {REQUEST_BATCHES} partitions. A batch has one record",
    LARGE: "the same with 64 records of 1 KB in a batch; it ends when the nodes have 2 GB",
    SYNCED: "as replay-small, but Kafka has flush.messages=1",
    SINGLE: "the same with one partition, and one request in flight",
}
FIGURES = {
    "rate": ("rate", "records/s"),
    "mb": ("values", "MB/s"),
    "cpu_us": ("CPU per record", "us"),
    "client_pct": ("client's share of the CPU time", "%"),
}


def group(nodes, load):
    """The first row has the name of the load."""
    name, title = f"replay-{load.name}", f"{'one node' if nodes == 1 else 'three nodes'}, {load.title}"
    rows = tuple(
        Row(title if metric == "rate" else what, unit, f"wire.{metric}", (Limit("Kafka", f"kafka.{metric}"),))
        for metric, (what, unit) in FIGURES.items()
        if metric != "mb" or not load.synced
    )
    settings = SETTINGS[load] if nodes == 1 else f"as {name}, with 3 replicas"
    return Group(
        name if nodes == 1 else f"three-{name}", functools.partial(one_round, nodes, load), ROUNDS, settings, rows
    )


GROUPS = tuple(group(nodes, load) for nodes in (1, 3) for load in LOADS)
