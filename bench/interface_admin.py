"""The jobs of interfaces.py that manage topics, groups and schemas. Kafka's side is librdkafka's admin client."""

import contextlib
import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import confluent_kafka
import harness
import kafka_wire
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]
from grpc_client import Client, pb  # type: ignore[attr-defined]
from interface_stage import PARTITIONS, SCHEMA, Http, Job, Stage, beside_kafka, expect, timed
from registry_case import CONTENT_TYPE

NEW_SHARE = 20  # of the objects of a size, only this share is created and deleted in each round
TOPIC_PARTITIONS = 3
Change = Callable[[Stage, list[str]], None]


def admin(stage: Stage) -> Any:
    def connect() -> Any:
        client = AdminClient({"bootstrap.servers": stage.servers.bootstrap, "log_level": 0})
        client.list_topics()
        return client

    return stage.once((stage.servers, "admin"), connect)


@contextlib.contextmanager
def grpc_api(stage: Stage) -> Iterator[Any]:
    with Client(stage.node) as client:
        client.api.DescribeCluster(pb.DescribeClusterRequest())  # connects
        yield client.api


# ---- topics


def kafka_create(stage: Stage, names: list[str]) -> None:
    for future in admin(stage).create_topics([NewTopic(name, TOPIC_PARTITIONS, 1) for name in names]).values():
        future.result()


def kafka_delete(stage: Stage, names: list[str]) -> None:
    for future in admin(stage).delete_topics(names, operation_timeout=60).values():
        future.result()


def one_by_one(change: Change, stage: Stage, names: list[str]) -> None:
    for name in names:
        change(stage, [name])


def grpc_create(stage: Stage, names: list[str]) -> None:
    with grpc_api(stage) as api:
        for name in names:
            api.CreateTopic(pb.CreateTopicRequest(name=name, partitions=TOPIC_PARTITIONS))


def grpc_delete(stage: Stage, names: list[str]) -> None:
    with grpc_api(stage) as api:
        for name in names:
            api.DeleteTopic(pb.DeleteTopicRequest(name=name))


def command_create(stage: Stage, names: list[str]) -> None:
    for name in names:
        stage.cli("topic", "create", name, "--partitions", TOPIC_PARTITIONS)


def command_delete(stage: Stage, names: list[str]) -> None:
    stage.cli("topic", "delete", names[0].rpartition("-")[0] + "-*", "--yes")


def console_create(stage: Stage, names: list[str]) -> None:
    with stage.http("metrics_prom") as client:
        for name in names:
            client.act(f"topic_create?name={name}&partitions={TOPIC_PARTITIONS}")


def console_delete(stage: Stage, names: list[str]) -> None:
    with stage.http("metrics_prom") as client:
        for name in names:
            client.act(f"topic_delete?name={name}&confirm={name}")


def new_names(stage: Stage, count: int) -> list[str]:
    prefix = stage.name("topic")
    return [f"{prefix}-{number}" for number in range(max(1, count))]


def create(change: Change, stage: Stage) -> float:
    names = new_names(stage, stage.size.objects // NEW_SHARE)
    admin(stage)
    seconds = timed(lambda: change(stage, names))
    kafka_delete(stage, names)
    return seconds


def delete(change: Change, stage: Stage) -> float:
    names = new_names(stage, stage.size.objects // NEW_SHARE)
    kafka_create(stage, names)
    return timed(lambda: change(stage, names))


def with_topics(stage: Stage) -> Stage:
    stage.once((stage.servers, "topics"), lambda: kafka_create(stage, new_names(stage, stage.size.objects)))
    return stage


# ---- groups and schemas


def with_groups(stage: Stage) -> Stage:
    """Each has an offset in every partition of one topic."""

    def commit() -> None:
        partitions = [{"partition_index": number, "committed_offset": 0} for number in range(PARTITIONS)]
        topics = [{"name": stage.full_topic(), "partitions": partitions}]

        def is_stored(group: str) -> bool:
            wire.call("FindCoordinator", 1, key=group)
            fields = {"group_id": group, "generation_id_or_member_epoch": -1, "topics": topics}
            return not wire.call("OffsetCommit", 5, **fields)["topics"][0]["partitions"][0]["error_code"]

        with kafka_wire.Connection(stage.servers.bootstrap) as wire:
            for number in range(stage.size.objects):
                harness.until("a group is stored", partial(is_stored, f"{stage.size.name}-{number}"))

    stage.once((stage.servers, "groups"), commit)
    return stage


def kafka_lag(stage: Stage) -> float:
    """The offsets of one group, and the ends of its partitions."""
    topic = with_groups(stage).full_topic()
    options = {"bootstrap.servers": stage.servers.bootstrap, "group.id": f"{stage.size.name}-0", "log_level": 0}
    ends = [confluent_kafka.TopicPartition(topic, number, confluent_kafka.OFFSET_END) for number in range(PARTITIONS)]

    with contextlib.closing(confluent_kafka.Consumer(options)) as consumer:

        def ask() -> None:
            expect(len(consumer.committed(ends) + consumer.offsets_for_times(ends)), 2 * PARTITIONS)

        ask()  # connects
        return timed(ask)


def register(client: Http, stage: Stage) -> float:
    names = new_names(stage, stage.size.objects)
    bodies = {name: json.dumps({"schema": SCHEMA.replace("PageView", name.replace("-", "_"))}) for name in names}
    calls = (client.call(f"/subjects/{n}/versions", b.encode(), Content_Type=CONTENT_TYPE) for n, b in bodies.items())
    return timed(lambda: list(calls))


def http_register(stage: Stage) -> float:
    with stage.http("registry_http") as client:
        return register(client, stage)


def bare_register(stage: Stage) -> float:
    with contextlib.closing(Http(stage.bare_http)) as client:
        return register(client, stage)


def with_schemas(stage: Stage) -> Stage:
    stage.once((stage.servers, "schemas"), lambda: http_register(stage))
    return stage


# ---- one question

Prepare = Callable[[Stage], Stage]


def ask_kafka(prepare: Prepare, method: str, stage: Stage) -> float:
    return timed(getattr(admin(prepare(stage)), method))


def ask_grpc(prepare: Prepare, method: str, stage: Stage, of_group: bool = False) -> float:
    request = getattr(pb, f"{method}Request")(**({"group": f"{stage.size.name}-0"} if of_group else {}))
    with grpc_api(prepare(stage)) as api:
        return timed(lambda: getattr(api, method)(request))


def ask_http(prepare: Prepare, listener: str, path: str, stage: Stage) -> float:
    with prepare(stage).http(listener) as client:
        return timed(lambda: client.call(path.format(group=f"{stage.size.name}-0")))


def ask_command(prepare: Prepare, words: str, stage: Stage) -> float:
    prepare(stage)
    return timed(lambda: stage.cli(*words.format(group=f"{stage.size.name}-0").split()))


def curl_schemas(stage: Stage) -> float:
    address = with_schemas(stage).node.listeners["registry_http"].split(",")[0]
    return timed(lambda: stage.run("curl", "-sf", f"http://{address}/schemas"))


def kcat_topics(stage: Stage) -> float:
    return timed(partial(with_topics(stage).kcat, "-L"))


def change_jobs(feature: str, job: Callable[[Change, Stage], float], **changes: Change) -> list[Job]:
    """Only Kafka's protocol names many topics in one request. For the others, Kafka gets them one by one too."""
    single = partial(job, partial(one_by_one, changes["Kafka"]))
    return [
        beside_kafka(feature, name, partial(job, change), None if name == "Kafka" else single, syncs=True)
        for name, change in changes.items()
    ]


TOPICS, GROUPS = partial(ask_kafka, with_topics, "list_topics"), partial(ask_kafka, with_groups, "list_groups")
SUBJECTS = partial(ask_http, with_schemas, "registry_http", "/subjects")
CONSOLE = "metrics_prom"
JOBS = [
    *change_jobs(
        "create topics", create, Kafka=kafka_create, gRPC=grpc_create, command=command_create, console=console_create
    ),
    *change_jobs(
        "delete topics", delete, Kafka=kafka_delete, gRPC=grpc_delete, command=command_delete, console=console_delete
    ),
    beside_kafka("list topics", "Kafka", TOPICS),
    beside_kafka("list topics", "gRPC", partial(ask_grpc, with_topics, "ListTopics"), TOPICS),
    beside_kafka("list topics", "HTTP", partial(ask_http, with_topics, "transport_http", "/topics"), TOPICS),
    beside_kafka("list topics", "command", partial(ask_command, with_topics, "topic list"), kcat_topics),
    beside_kafka("list topics", "console", partial(ask_http, with_topics, CONSOLE, "/console/topics?sizes=1"), TOPICS),
    beside_kafka("list groups", "Kafka", GROUPS),
    beside_kafka("list groups", "gRPC", partial(ask_grpc, with_groups, "ListGroups"), GROUPS),
    beside_kafka("list groups", "command", partial(ask_command, with_groups, "group list"), GROUPS),
    beside_kafka("list groups", "console", partial(ask_http, with_groups, CONSOLE, "/console/groups"), GROUPS),
    beside_kafka("lag of a group", "Kafka", kafka_lag),
    beside_kafka("lag of a group", "gRPC", partial(ask_grpc, with_groups, "DescribeGroup", of_group=True), kafka_lag),
    beside_kafka("lag of a group", "command", partial(ask_command, with_groups, "group describe {group}"), kafka_lag),
    beside_kafka(
        "lag of a group", "console", partial(ask_http, with_groups, CONSOLE, "/console/group?name={group}"), kafka_lag
    ),
    Job("list schemas", "command", partial(ask_command, with_schemas, "schema list"), "curl /schemas", curl_schemas),
    Job(
        "list schemas",
        "console",
        partial(ask_http, with_schemas, CONSOLE, "/console/subjects"),
        "GET /subjects",
        SUBJECTS,
    ),
    Job("register schemas", "HTTP", http_register, "a bare server", bare_register, syncs=True),
]
