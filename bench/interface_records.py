"""The jobs of interfaces.py that write and read records. A job fails if records are missing."""

import contextlib
import json
import urllib.parse
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import measure  # first: it sets the path

import confluent_kafka
import kafka_queue
import mqtt_wire
import peers
from interface_stage import PARTITIONS, Http, Input, Job, Stage, beside_kafka, expect, on_kafka, timed

FILTER, MATCH = "status = 500", b'"status":500'
POST_BYTES, POST_LINES = 1_000_000, 10_000
MQTT_WINDOW = 1000
CONSOLE_REQUESTS = 4  # at a time, as in the page
Source = Callable[[Stage], Input]

# ---- writes


def kafka_write(source: Source, stage: Stage, codec: str = "none") -> float:
    path = source(stage).path
    with stage.empty_topic(len(source(stage).lines)) as topic:
        return timed(lambda: stage.kcat("-P", "-t", topic, "-z", codec, "-l", path))


def command_write(source: Source, stage: Stage, codec: str = "none", schema: bool = False) -> float:
    path = source(stage).path
    with stage.empty_topic(len(source(stage).lines), schema) as topic:
        return timed(lambda: stage.cli("produce", topic, "--compression", codec, "--file", path))


def library_write(stage: Stage) -> float:
    with stage.empty_topic(stage.size.records) as topic:
        load = "--count", stage.size.records, "--size", 330, "--producers", PARTITIONS
        return timed(lambda: stage.cli("bench", "produce", topic, *load))


def librdkafka_write(stage: Stage) -> float:
    with stage.empty_topic(stage.size.records) as topic:
        load = topic, PARTITIONS, stage.size.records, 330, "all"
        return timed(lambda: measure.raw("raw_kafka", "produce", stage.servers.bootstrap, *load))


def post(client: Http, topic: str, source: Input) -> tuple[float, int]:
    """The seconds, and the number of stored records."""
    bodies, responses = [b"\n".join(lines) for lines in source.pieces(POST_BYTES, POST_LINES)], list[bytes]()
    posts = (client.call(f"/topics/{topic}", body, Content_Type="application/x-ndjson") for body in bodies)
    return timed(lambda: responses.extend(posts)), sum(each.count(b'"error":null') for each in responses)


def http_write(source: Source, stage: Stage, schema: bool = False) -> float:
    with stage.empty_topic(len(source(stage).lines), schema) as topic, stage.http("transport_http") as client:
        seconds, stored = post(client, topic, source(stage))
    expect(stored, len(source(stage).lines))
    return seconds


def bare_http_write(source: Source, stage: Stage) -> float:
    with contextlib.closing(Http(stage.bare_http)) as client:
        return post(client, "none", source(stage))[0]


def publish(address: str, topic: str, source: Input, flags: int = 0) -> float:
    """With QoS 1, and a name of its own for each message of a window."""
    windows = [
        (
            b"".join(mqtt_wire.publish(f"{topic}/{i}", line, i, flags) for i, line in enumerate(lines, 1)),
            b"".join(mqtt_wire.puback(i) for i, _ in enumerate(lines, 1)),
        )
        for lines in source.pieces(POST_BYTES, MQTT_WINDOW)
    ]
    with contextlib.closing(mqtt_wire.Connection(address)) as connection:
        connection.next(mqtt_wire.connect())
        return timed(lambda: expect(sum(connection.ask(each, len(due)) == due for each, due in windows), len(windows)))


def mqtt_write(source: Source, stage: Stage) -> float:
    with stage.empty_topic(len(source(stage).lines)) as topic:
        return publish(stage.mqtt, topic, source(stage))


def mosquitto_write(source: Source, stage: Stage) -> float:
    return publish(stage.mosquitto, "none", source(stage))


def console_write(stage: Stage) -> float:
    lines = stage.documents().lines
    with stage.empty_topic(len(lines)) as topic, stage.http("metrics_prom") as client:
        return timed(lambda: [client.act(f"produce?name={topic}&value_len={len(line)}", line) for line in lines])


# ---- reads


def timed_lines(work: Callable[[], bytes], due: int) -> float:
    output: list[bytes] = []
    seconds = timed(lambda: output.append(work()))
    expect(output[0].count(b"\n"), due)
    return seconds


def matches(stage: Stage) -> int:
    return sum(MATCH in line for line in stage.views().lines)


def kafka_read(stage: Stage) -> float:
    topic, count = stage.full_topic(), stage.size.records
    return timed_lines(lambda: stage.kcat("-C", "-t", topic, "-c", count), count)


def kafka_group_read(stage: Stage) -> float:
    topic, count = stage.full_topic(), stage.size.records
    words = "-G", stage.name("group"), "-X", "auto.offset.reset=earliest", "-c", count, topic
    return timed_lines(lambda: stage.kcat(*words), count)


def library_read(stage: Stage) -> float:
    topic = stage.full_topic()
    words = "--json", "bench", "consume", topic
    return timed(lambda: expect(json.loads(stage.cli(*words))["records"], stage.size.records))


def librdkafka_read(stage: Stage) -> float:
    topic = stage.full_topic()
    return timed(
        lambda: measure.raw("raw_kafka", "consume", stage.servers.bootstrap, topic, PARTITIONS, stage.size.records)
    )


def command_read(stage: Stage, *options: str, schema: bool = False) -> float:
    topic, due = stage.full_topic(schema), matches(stage) if FILTER in options else stage.size.records
    return timed_lines(lambda: stage.cli("consume", topic, "--from", "beginning", "--until-end", *options), due)


def command_json(stage: Stage, schema: bool = False) -> float:
    return command_read(stage, "--format", "json", schema=schema)


def command_search(stage: Stage) -> float:
    return command_read(stage, "--filter", FILTER)


def command_group_read(stage: Stage) -> float:
    return command_read(stage, "--group", stage.name("group"))


def jq_search(stage: Stage) -> float:
    path = stage.views().path
    return timed_lines(lambda: stage.run("jq", "-c", "select(.status == 500)", path), matches(stage))


def http_read(stage: Stage, schema: bool = False, search: bool = False) -> float:
    topic, found = stage.full_topic(schema), list[int]()

    def read_pages() -> None:
        query = {"filter": FILTER} if search else {}
        while True:
            body = client.call(f"/topics/{topic}/records?{urllib.parse.urlencode(query)}")
            found.append(body.count(b'"offset":'))
            end = json.loads(b"{" + body[body.rindex(b'"cursor":') :])
            if end["at_end"]:
                return
            query["cursor"] = end["cursor"]

    with stage.http("transport_http") as client:
        seconds = timed(read_pages)
    expect(sum(found), matches(stage) if search else stage.size.records)
    return seconds


def http_stream(stage: Stage) -> float:
    topic, mark = stage.full_topic(), b'\ndata: {"topic"'

    def read_events() -> None:
        response = client.open(f"/topics/{topic}/records?from=beginning", Accept="text/event-stream")
        count, tail = 0, b"\n"
        while count < stage.size.records and (data := response.read1(1 << 20)):
            count += (tail + data).count(mark)
            tail = (tail + data[-len(mark) :])[1 - len(mark) :]
        expect(count, stage.size.records)

    with stage.http("transport_http") as client:
        return timed(read_events)


def console_read(stage: Stage, schema: bool = False, search: bool = False) -> float:
    """The requests of an export, or of a search."""
    query = urllib.parse.urlencode(
        {"topic": stage.full_topic(schema), **({"filter": FILTER} if search else {"lines": "1"})}
    )

    def read_partition(partition: int) -> int:
        count, offset = 0, 0
        with stage.http("metrics_prom") as client:
            while True:
                step = json.loads(client.call(f"/console/records?{query}&decode=1&partition={partition}&from={offset}"))
                count, offset = count + len(step["records"]), step["next"]
                if offset >= step["end"]:
                    return count

    with ThreadPoolExecutor(CONSOLE_REQUESTS) as pool:
        due = matches(stage) if search else stage.size.records
        return timed(lambda: expect(sum(pool.map(read_partition, range(PARTITIONS))), due))


def subscriber(stage: Stage, address: str, topic: str, *options: object) -> bytes:
    host, _, port = address.rpartition(":")
    return stage.run("mosquitto_sub", "-h", host, "-p", port, "-q", 1, "-t", f"{topic}/#", *options)


def session_read(stage: Stage, address: str, topic: str) -> float:
    """A persistent session gets what was published while it was away."""
    session, count = ("-c", "-i", stage.name("device")), stage.size.records
    subscriber(stage, address, topic, *session, "-E")
    publish(address, topic, stage.views())
    seconds = timed_lines(lambda: subscriber(stage, address, topic, *session, "-C", count), count)
    subscriber(stage, address, topic, *session[1:], "-E")  # a clean start ends the session
    return seconds


def retained_read(stage: Stage, address: str, topic: str) -> float:
    count = stage.size.objects
    publish(address, topic, Input(stage.folder / "states", map(str, range(count))), mqtt_wire.RETAIN)
    return timed_lines(lambda: subscriber(stage, address, topic, "-C", count), count)


def mqtt_job(feature: str, job: Callable[[Stage, str, str], float]) -> Job:
    def ours(stage: Stage) -> float:
        with stage.empty_topic(min(stage.size.records, stage.size.objects)) as topic:
            return job(stage, stage.mqtt, topic)

    return Job(feature, "MQTT", ours, "Mosquitto", lambda stage: job(stage, stage.mosquitto, stage.name("topic")))


# ---- the newest records, and those from a time on


def latest_ms(stage: Stage) -> int:
    """The timestamp of the newest records."""
    words = "-C", "-t", stage.full_topic(), "-c", stage.size.records, "-f", "%T\n"
    return stage.once((stage.servers, "latest"), lambda: max(map(int, stage.kcat(*words).split())))


def kafka_seek(stage: Stage) -> float:
    words = "-C", "-t", stage.full_topic(), "-o", f"s@{latest_ms(stage)}", "-c", 1, "-X", "fetch.wait.max.ms=1"
    return timed_lines(lambda: stage.kcat(*words), 1)


def command_seek(stage: Stage) -> float:
    words = "consume", stage.full_topic(), "--from", f"@{latest_ms(stage)}", "--count", 1
    return timed_lines(lambda: stage.cli(*words), 1)


def http_seek(stage: Stage) -> float:
    path = f"/topics/{stage.full_topic()}/records?from=@{latest_ms(stage)}&limit=1"
    with stage.http("transport_http") as client:
        return timed(lambda: expect(client.call(path).count(b'"offset":'), 1))


def console_seek(stage: Stage) -> float:
    path = f"/console/records?topic={stage.full_topic()}&time={latest_ms(stage)}&limit=1&partition="
    with stage.http("metrics_prom") as client:
        steps = (json.loads(client.call(f"{path}{partition}")) for partition in range(PARTITIONS))
        return timed(lambda: expect(max(len(step["records"]) for step in steps), 1))


# ---- transactions, queues and the object store


def kafka_transactions(stage: Stage) -> float:
    """Each has a record for every partition."""

    def commit_all() -> None:
        for _ in range(count):
            producer.begin_transaction()
            for partition in range(PARTITIONS):
                producer.produce(topic, value, partition=partition)
            producer.commit_transaction()

    value, count = stage.views().lines[0], stage.size.objects // 10
    with stage.empty_topic(count * PARTITIONS) as topic:
        options = {"bootstrap.servers": stage.servers.bootstrap, "transactional.id": topic, "log_level": 0}
        producer = confluent_kafka.Producer(options)
        producer.list_topics(topic)
        producer.init_transactions()
        return timed(commit_all)


def command_copy(stage: Stage) -> float:
    source = stage.full_topic()
    with stage.empty_topic(stage.size.records) as target:
        return timed(lambda: stage.cli("copy", source, "--to-topic", target, "--group", target, "--until-end"))


def kcat_copy(stage: Stage) -> float:
    """In one transaction, and without offsets."""
    script = 'kcat -q -b "$1" -C -t "$2" -c "$4" | kcat -q -b "$1" -P -t "$3" -X transactional.id="$3"'
    source = stage.full_topic()
    with stage.empty_topic(stage.size.records) as target:
        return timed(
            lambda: stage.run("sh", "-c", script, "sh", stage.servers.bootstrap, source, target, stage.size.records)
        )


def queue_work(stage: Stage) -> float:
    """One worker with Kafka's Java client. The time to join does not count, because Kafka needs seconds for it."""
    servers, topic, group = stage.servers.bootstrap, stage.full_topic(), stage.name("queue")
    java = stage.once("java", lambda: peers.Java(stage.folder, source="loads/QueueLoad.java"))
    settings = {"share.auto.offset.reset": "earliest", "share.heartbeat.interval.ms": 500}
    kafka_queue.set_settings(servers, group, settings if isinstance(stage.servers, peers.Kafka) else {})

    java.ask("join", servers, topic, group, 1, min(500, stage.size.records // 10), "record_limit")
    seconds = timed(lambda: java.ask("take", servers, topic, group, stage.size.records))
    java.ask("leave", servers, topic, group)
    return seconds


def command_upload(stage: Stage) -> float:
    with stage.empty_topic(stage.size.records, config={"remote.storage.enable": "true"}) as topic:
        stage.cli("produce", topic, "--file", stage.views().path)
        seconds = timed(lambda: stage.cli("topic", "upload", topic))
        stage.cli("topic", "verify-remote", topic)
        return seconds


def bare_upload(stage: Stage) -> float:
    path = stage.views().path
    return timed(lambda: stage.run("dd", f"if={path}", f"of={stage.folder}/copy", "bs=1M", "conv=fsync"))


def write_jobs(feature: str, source: Source) -> list[Job]:
    kafka = partial(kafka_write, source)
    return [
        beside_kafka(feature, "Kafka", kafka, syncs=True),
        Job(feature, "HTTP", partial(http_write, source), "a bare server", partial(bare_http_write, source), True),
        Job(feature, "MQTT", partial(mqtt_write, source), "Mosquitto", partial(mosquitto_write, source), True),
        beside_kafka(feature, "command", partial(command_write, source), kafka, syncs=True),
    ]


def avro(side: Callable[..., float]) -> Callable[[Stage], float]:
    return partial(side, schema=True)


COMMAND = "the command"
AVRO = avro(partial(command_write, Stage.views))
ZSTD = partial(kafka_write, Stage.views, codec="zstd")
JOBS = [
    *write_jobs("write", Stage.views),
    beside_kafka("write", "gRPC", library_write, librdkafka_write, syncs=True),
    *write_jobs("write documents", Stage.documents),
    Job("write documents", "console", console_write, "a bare server", partial(bare_http_write, Stage.documents), True),
    beside_kafka("write with zstd", "Kafka", ZSTD, syncs=True),
    beside_kafka("write with zstd", "command", partial(command_write, Stage.views, codec="zstd"), ZSTD, syncs=True),
    Job("write as Avro", "command", AVRO, "Kafka, as bytes", on_kafka(partial(kafka_write, Stage.views)), True),
    Job(
        "write as Avro",
        "HTTP",
        avro(partial(http_write, Stage.views)),
        COMMAND,
        AVRO,
        True,
    ),
    beside_kafka("read", "Kafka", kafka_read),
    beside_kafka("read", "gRPC", library_read, librdkafka_read),
    beside_kafka("read", "command", command_read, kafka_read),
    Job("read", "HTTP", http_read, COMMAND, command_json),
    Job("read", "HTTP stream", http_stream, COMMAND, command_json),
    Job("read", "console", console_read, COMMAND, command_json),
    Job("read Avro", "command", avro(command_json), "Kafka, as bytes", on_kafka(kafka_read)),
    Job("read Avro", "HTTP", avro(http_read), COMMAND, avro(command_json)),
    Job("read Avro", "console", avro(console_read), COMMAND, avro(command_json)),
    Job("filter", "command", command_search, "jq", jq_search),
    Job("filter", "HTTP", partial(http_read, search=True), COMMAND, command_search),
    Job("filter", "console", partial(console_read, search=True), COMMAND, command_search),
    beside_kafka("seek by time", "Kafka", kafka_seek),
    beside_kafka("seek by time", "HTTP", http_seek, kafka_seek),
    beside_kafka("seek by time", "command", command_seek, kafka_seek),
    beside_kafka("seek by time", "console", console_seek, kafka_seek),
    beside_kafka("read in a group", "Kafka", kafka_group_read, syncs=True),
    beside_kafka("read in a group", "command", command_group_read, kafka_group_read, syncs=True),
    mqtt_job("read in a session", session_read),
    mqtt_job("read retained messages", retained_read),
    beside_kafka("queue", "Kafka", queue_work, syncs=True),
    beside_kafka("transactions", "Kafka", kafka_transactions, syncs=True),
    beside_kafka("copy in transactions", "command", command_copy, kcat_copy, syncs=True),
    Job("upload to an object folder", "command", command_upload, "dd", bare_upload, True),
]
