"""What the jobs of interfaces.py work with: the servers, the inputs, and a stopwatch."""

import contextlib
import dataclasses
import http.client
import itertools
import json
import random
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import measure  # first: it sets the path

import harness
import peers
from registry_case import Api, record

PARTITIONS = 12
DOCUMENT_BYTES = 500_000
T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Size:
    name: str
    records: int
    objects: int  # topics, groups, schemas, retained messages or transactions
    documents: int  # records of DOCUMENT_BYTES


def page_view(rng: random.Random, number: int) -> dict[str, object]:
    """About 330 bytes."""
    words = "news", "sport", "küche", "travel", "archive", "search", "account", "help"
    return {
        "view": number,
        "visitor": f"{rng.getrandbits(64):016x}",
        "url": "https://example.com/"
        + "/".join(rng.choices(words, k=rng.randint(1, 5)))
        + f"?id={rng.getrandbits(20)}",
        "agent": f"Mozilla/5.0 (X11; Linux x86_64; rv:{rng.randint(100, 150)}.0) Gecko/20100101",
        "status": rng.choices([200, 304, 404, 500], [900, 70, 29, 1])[0],
        "seconds": round(rng.expovariate(4), 4),
        "screen": {"width": rng.randint(320, 3840), "height": rng.randint(480, 2160)},
        "tags": rng.sample(words, rng.randint(0, 4)),
        "referrer": rng.choice([None, f"https://search.example/?q={rng.choice(words)}"]),
    }


SCHEMA = record(
    "PageView",
    view="long",
    visitor="string",
    url="string",
    agent="string",
    status="int",
    seconds="double",
    screen=json.loads(record("Screen", width="int", height="int")),
    tags={"type": "array", "items": "string"},
    referrer=["null", "string"],
)


class Input:
    """Lines, in memory and as a file."""

    def __init__(self, path: Path, lines: Iterable[str]) -> None:
        self.path, self.lines = path, [line.encode() for line in lines]
        path.write_bytes(b"\n".join(self.lines) + b"\n")

    def pieces(self, bytes_max: int, lines_max: int) -> Iterator[list[bytes]]:
        count = max(1, min(lines_max, bytes_max // max(map(len, self.lines))))
        return (self.lines[first : first + count] for first in range(0, len(self.lines), count))


def timed(work: Callable[[], object]) -> float:
    begin = time.perf_counter()
    work()
    return time.perf_counter() - begin


def expect(found: int, due: int) -> None:
    if found != due:
        raise measure.Failure(f"a job has given {found:,} results instead of {due:,}")


class Http:
    """One connection. Any status but 200 is a failure."""

    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=measure.RUN_S)

    def close(self) -> None:
        self.connection.close()

    def open(self, path: str, body: bytes | None = None, **headers: str) -> http.client.HTTPResponse:
        """With a body, it is a POST."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self.connection.request("GET" if body is None else "POST", path, body, named)
        response = self.connection.getresponse()
        if response.status != 200:
            raise measure.Failure(f"{path}: {response.status} {response.read()[:300]!r}")
        return response

    def call(self, path: str, body: bytes | None = None, **headers: str) -> bytes:
        return self.open(path, body, **headers).read()

    def act(self, path: str, body: bytes = b"") -> bytes:
        """An action of the console."""
        return self.call(f"/console/{path}", body, StreamIt_Action="1")


@dataclasses.dataclass(frozen=True)
class Stage:
    """A job runs on `servers`. The other addresses are those of the programs beside it."""

    folder: Path
    size: Size
    servers: Any  # peers.StreamIt or peers.Kafka
    kafka: Callable[[], peers.Kafka]
    mosquitto: str
    bare_http: str
    made: dict[object, Any] = dataclasses.field(default_factory=dict)
    numbers: Iterator[int] = dataclasses.field(default_factory=itertools.count)

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    def once(self, key: object, make: Callable[[], T]) -> T:
        """What is prepared for all jobs of this size."""
        if (key, self.size) not in self.made:
            self.made[key, self.size] = make()
        made: T = self.made[key, self.size]
        return made

    # ---- inputs

    def views(self) -> Input:
        rng = random.Random(7)
        values = (page_view(rng, number) for number in range(self.size.records))
        lines = (json.dumps(value, separators=(",", ":"), ensure_ascii=False) for value in values)
        return self.once("views", lambda: Input(self.folder / f"views-{self.size.name}", lines))

    def documents(self) -> Input:
        rng = random.Random(7)
        lines = (json.dumps({"scan": rng.randbytes(DOCUMENT_BYTES // 2).hex()}) for _ in range(self.size.documents))
        return self.once("documents", lambda: Input(self.folder / f"documents-{self.size.name}", lines))

    # ---- topics

    @property
    def node(self) -> harness.Node:
        node: harness.Node = self.servers.nodes[1]
        return node

    def create(self, prefix: str, schema: bool = False, config: dict[str, object] | None = None) -> str:
        topic = self.name(prefix)
        self.servers.create(topic, PARTITIONS, config)
        if schema:
            with Api(self.node) as api:
                api.register(f"{topic}-value", SCHEMA)
        return topic

    @contextlib.contextmanager
    def empty_topic(self, due: int, schema: bool = False, config: dict[str, object] | None = None) -> Iterator[str]:
        """The block must store `due` records. Markers of transactions may be added to them."""
        topic = self.create("empty", schema, config)
        yield topic

        partitions = [{"partition_index": number, "timestamp": -1} for number in range(PARTITIONS)]
        ends = self.servers.call("ListOffsets", 1, replica_id=-1, topics=[{"name": topic, "partitions": partitions}])
        expect(min(due, sum(max(0, row["offset"]) for row in ends["topics"][0]["partitions"])), due)
        self.servers.call("DeleteTopics", 3, topic_names=[topic], timeout_ms=60000)

    def full_topic(self, schema: bool = False) -> str:
        """It has the page views."""

        def make() -> str:
            topic = self.create("full", schema)
            if schema:
                self.cli("produce", topic, "--file", self.views().path)
            else:
                self.kcat("-P", "-t", topic, "-l", self.views().path)
            return topic

        return self.once((self.servers, "full", schema), make)

    # ---- clients

    def run(self, *words: object) -> bytes:
        """Run a program. Its output goes to a file, so that this script does not slow it down."""
        path = self.folder / "output"
        with path.open("wb") as output:
            process = harness.spawn(words, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE)
            measure.finish(process, words)
        return path.read_bytes()

    def cli(self, *words: object) -> bytes:
        return self.run(harness.CLI, "--server", self.servers.grpc, *words)

    def kcat(self, *words: object) -> bytes:
        return self.run("kcat", "-q", "-b", self.servers.bootstrap, *words)

    def http(self, listener: str) -> contextlib.closing[Http]:
        return contextlib.closing(Http(self.node.listeners[listener].split(",")[0]))

    @property
    def mqtt(self) -> str:
        return str(self.node.listeners["transport_tcp"].split(",")[0])


Side = Callable[[Stage], float]  # does a job, and returns its seconds


@dataclasses.dataclass(frozen=True)
class Job:
    feature: str
    interface: str
    ours: Side
    beside: str
    theirs: Side
    syncs: bool = False  # it is also timed with the slow disk


def on_kafka(side: Side) -> Side:
    return lambda stage: side(dataclasses.replace(stage, servers=stage.kafka()))


def beside_kafka(feature: str, interface: str, ours: Side, theirs: Side | None = None, syncs: bool = False) -> Job:
    return Job(feature, interface, ours, "Kafka", on_kafka(theirs or ours), syncs)
