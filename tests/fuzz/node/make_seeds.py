#!/usr/bin/env tests/python
"""Write the seeds of the fuzzers that start a node. node.h describes their format. It needs no build.

Each seed is a short session of a client. Its steps must succeed, unless they have other flags.
"""

import os
import struct

HERE = os.path.dirname(os.path.abspath(__file__))

import kafka_wire
import record_batch

CLUSTER, AUTH = 1, 2
EXTRA, SLEEP, SECOND, NO_WAIT, SUCCEEDS = 1, 2, 4, 8, 16
MAY_FAIL = 0
LATEST = -2  # the value in the latest response
NOW_MS = 1_700_000_000_000
T = b"id of the topict"
TOPIC, BROKER, GROUP = 2, 4, 32  # types of resources

# The value of each field with such a name, unless a step gives another one. An array of structs gets one item.
USUAL = {
    **dict.fromkeys(["name", "topic", "topic_name", "resource_name"], "t"),
    **dict.fromkeys(["partitions", "partition_indexes"], [0]),
    **dict.fromkeys(["timeout_ms", "session_timeout_ms", "rebalance_timeout_ms", "transaction_timeout_ms"], 10000),
    **dict.fromkeys(["producer_id", "producer_epoch", "generation_id", "member_epoch"], LATEST),
    **dict.fromkeys(["include_authorized_operations", "include_topic_authorized_operations", "include_synonyms"], True),
    **dict.fromkeys(["forgotten_topics_data", "acknowledgement_batches", "configs"], []),
    "topic_id": T,
    "group_id": "g",
    "member_id": "$",
    "transactional_id": "x",
    "resource_type": TOPIC,
    "replica_id": -1,
    "partition_max_bytes": 10000,
    "committed_offset": 1,
}

used_apis = set()


def step(flags, body):
    return struct.pack(">BH", flags, len(body)) + body


def sleep(ms):
    return step(SLEEP, bytes([int(ms**0.5) + 1]))


def fill(fields, given):
    out = {}
    for field in fields:
        name = field.name.removeprefix("v3_and_below_")
        has_structs = field.kind == "ARRAY" and field.inner.kind == "STRUCT"
        if name in given:
            out[field.name] = given[name]
        elif has_structs and USUAL.get(name) != []:
            out[field.name] = [fill(field.inner.inner, given)]
        elif name in USUAL:
            out[field.name] = USUAL[name]
    return out


def kafka(api, version=None, flags=SUCCEEDS, /, **given):
    """A request, by default in the newest version. `given` applies to the fields at any depth."""
    used_apis.add(api)
    version = kafka_wire.versions(api)[-1] if version is None else version
    fields = fill(kafka_wire.APIS[api].request, given)
    return step(flags, kafka_wire.encode_request(api, version, fields, kafka_wire.APIS[api].key, "c")[4:])


def seed(corpus, name, flags, *steps):
    folder = os.path.join(HERE, "..", "corpus", corpus)
    os.makedirs(folder, exist_ok=True)
    with open(os.path.join(folder, f"seed-{name}"), "wb") as file:
        file.write(bytes([flags]) + b"".join(steps))


# ---- steps that several seeds use


def configs(settings):
    return [{"name": name, "value": value} for name, value in settings.items()]


def create(name="t", settings=None):
    return kafka(
        "CreateTopics",
        name=name,
        num_partitions=2,
        replication_factor=1,
        assignments=[],
        configs=configs(settings or {}),
    )


def batch(**options):
    pairs = [(b"k", b"text"), (b"\0\0\0\7", b"\xff\0"), (b"k", None)]
    records = [record_batch.Record(value, key, [(b"h", value)], NOW_MS) for key, value in pairs]
    return record_batch.encode(records, crc=0, **options)


def produce(version=None, **options):
    return kafka("Produce", version, transactional_id=None, acks=-1, records=batch(**options))


def produce_in_transaction(version=None):
    records = batch(attributes=16, producer_id=LATEST, producer_epoch=LATEST, base_sequence=0)
    return kafka("Produce", version, acks=-1, records=records)


def init_producer(transactional_id="x"):
    return kafka("InitProducerId", transactional_id=transactional_id, producer_id=-1, producer_epoch=-1)


def coordinator(key_type=0):
    """The first request creates the coordinator's topic."""
    return kafka("FindCoordinator", None, MAY_FAIL, key_type=key_type, coordinator_keys=["g"]) + sleep(200)


def join(version, flags=SUCCEEDS, **given):
    protocols = [{"name": "range", "metadata": b"\0\0\0\0\0\1\0\1t\0\0\0\0"}]
    return kafka("JoinGroup", version, flags, protocol_type="consumer", protocols=protocols, **given)


def sync(**given):
    return kafka(
        "SyncGroup",
        protocol_type="consumer",
        protocol_name="range",
        assignment=b"\0\0\0\0\0\1\0\1t\0\0\0\1" + bytes(8),
        **given,
    )


def queue():
    """The queue group "q", with a worker and a topic for dead letters."""
    settings = {
        "share.auto.offset.reset": "earliest",
        "share.delivery.count.limit": "2",
        "share.retry.backoff.ms": "100",
        "errors.deadletterqueue.topic.name": "d",
        "errors.deadletterqueue.copy.record.enable": "true",
    }
    steps = [
        create(),
        create("d", {"errors.deadletterqueue.group.enable": "true"}),
        produce(),
        coordinator(),
        kafka("IncrementalAlterConfigs", resource_type=GROUP, resource_name="q", configs=configs(settings)),
        kafka("ShareGroupHeartbeat", group_id="q", member_id="w", member_epoch=0, subscribed_topic_names=["t"]),
        sleep(200),
    ]
    return b"".join(steps)


def share(api, epoch, types=(), flags=SUCCEEDS, **given):
    acknowledged = [{"first_offset": 0, "last_offset": len(types) - 1, "acknowledge_types": types}] if types else []
    given |= {"group_id": "q", "member_id": "w", "max_wait_ms": 300, "min_bytes": 1, "max_records": 9, "batch_size": 9}
    return kafka(api, None, flags, share_session_epoch=epoch, acknowledgement_batches=acknowledged, **given)


def login():
    return kafka("SaslHandshake", mechanism="PLAIN") + kafka(
        "SaslAuthenticate", auth_bytes=b"\0admin\0password-of-admin"
    )


def allow_reading():
    return kafka("CreateAcls", principal="User:anonymous", host="*", operation=3, permission_type=3)


# ---- the seeds


def kafka_handlers():
    def session(name, *steps, flags=0):
        seed("kafka_handlers", name, flags, *steps)

    session(
        "records",
        create(),
        produce(),
        produce(7, codec=3),
        kafka("Fetch", 4),
        kafka("ListOffsets", timestamp=NOW_MS),
        kafka("ListOffsets", timestamp=-3),
        kafka("OffsetForLeaderEpoch"),
        kafka("DeleteRecords", offset=2),
    )
    session(
        "fetch-session",
        create(),
        kafka("Fetch", session_epoch=0),
        kafka("Fetch", session_id=LATEST, session_epoch=1, partition=1),
        kafka("Fetch", 12, SUCCEEDS | SECOND | NO_WAIT, max_wait_ms=500, min_bytes=1, last_fetched_epoch=0),
        produce(),
        kafka("Fetch", session_id=LATEST, session_epoch=2, forgotten_topics_data=[{"topic_id": T, "partitions": [1]}]),
    )
    idempotent = {"producer_id": LATEST, "producer_epoch": LATEST}
    session(
        "idempotence",
        create(),
        init_producer(None),
        produce(base_sequence=0, **idempotent),
        produce(base_sequence=3, **idempotent),
        produce(base_sequence=0, **idempotent),
        kafka("DescribeProducers"),
    )
    session(
        "cluster",
        kafka("ApiVersions", client_software_name="a", client_software_version="1"),
        create(),
        kafka("Metadata"),
        kafka("DescribeCluster"),
        kafka("DescribeQuorum", topic_name="__cluster_metadata"),
        kafka("DescribeLogDirs"),
        kafka("AlterReplicaLogDirs", None, MAY_FAIL),
        kafka("ElectLeaders", None, MAY_FAIL),
        kafka("AlterPartitionReassignments", replicas=[1]),
        kafka("ListPartitionReassignments"),
        flags=CLUSTER,
    )
    session(
        "topics",
        kafka("CreateTopics", num_partitions=-1, replication_factor=-1, broker_ids=[1]),
        kafka("CreatePartitions", count=2, broker_ids=[1]),
        kafka("Metadata", 4, MAY_FAIL, name="d"),
        kafka("Metadata", topics=None),
        kafka("DescribeTopicPartitions", cursor={"topic_name": "t", "partition_index": 1}),
        kafka("DeleteTopics", name=None),
        kafka("DeleteTopics", 5, topic_names=["d"]),
    )
    limits = dict.fromkeys(
        [
            "retention.ms",
            "retention.bytes",
            "segment.ms",
            "delete.retention.ms",
            "max.compaction.lag.ms",
            "max.message.bytes",
        ],
        "60000",
    )
    session(
        "configs",
        create(),
        kafka("AlterConfigs", configs=configs(limits)),
        kafka(
            "IncrementalAlterConfigs", configs=[{"name": "cleanup.policy", "config_operation": 2, "value": "compact"}]
        ),
        produce(),
        kafka("DescribeConfigs", configuration_keys=None),
        kafka("DescribeConfigs", resource_type=BROKER, resource_name="1", configuration_keys=["num.partitions"]),
        kafka("ListConfigResources", resource_types=[TOPIC, BROKER, GROUP]),
        sleep(16000),
    )
    session(
        "offsets",
        create(),
        coordinator(),
        kafka("FindCoordinator", 3, key="g"),
        kafka("OffsetCommit", 4, member_id=""),
        kafka("OffsetFetch", 7),
        kafka("OffsetFetch", 8, topics=None),
        kafka("OffsetDelete", partition_index=1),
        kafka("DeleteGroups", groups_names=["g"]),
    )
    session(
        "classic-group",
        create(),
        coordinator(),
        join(9, MAY_FAIL, member_id=""),
        join(9),
        sync(),
        kafka("Heartbeat"),
        kafka("OffsetCommit", generation_id_or_member_epoch=LATEST),
        kafka("DescribeGroups", groups=["g"]),
        join(5, SUCCEEDS | SECOND | NO_WAIT, member_id="", group_instance_id="i"),
        kafka("ListGroups", states_filter=["Stable"], types_filter=["classic"]),
        kafka("LeaveGroup"),
        sleep(500),
    )
    joining = {"member_epoch": 0, "topic_partitions": []}
    session(
        "consumer-group",
        create(),
        coordinator(),
        kafka("ConsumerGroupHeartbeat", member_id="m", subscribed_topic_names=["t"], **joining),
        sleep(500),
        kafka("ConsumerGroupHeartbeat"),
        kafka("OffsetFetch"),
        kafka("ConsumerGroupHeartbeat", member_id="n", instance_id="i", subscribed_topic_regex="t.*", **joining),
        kafka("ConsumerGroupDescribe", group_ids=["g"]),
        kafka("ConsumerGroupHeartbeat", member_id="m", member_epoch=-1),
    )
    session(
        "queue",
        queue(),
        share("ShareFetch", 0),
        share("ShareAcknowledge", 1, [4], is_renew_ack=True),
        share("ShareFetch", 2, [2, 1, 3]),
        share("ShareAcknowledge", -1, [2]),
    )
    session(
        "queue-admin",
        queue(),
        kafka("ShareGroupDescribe", group_ids=["q"]),
        kafka("DescribeShareGroupOffsets", group_id="q"),
        kafka("DescribeConfigs", resource_type=GROUP, resource_name="q", configuration_keys=None),
        kafka("ShareGroupHeartbeat", group_id="q", member_epoch=-1),
        kafka("AlterShareGroupOffsets", group_id="q", start_offset=1),
        kafka("DeleteShareGroupOffsets", group_id="q"),
    )
    session(
        "transaction",
        create(),
        coordinator(),
        coordinator(1),
        init_producer(),
        kafka("AddPartitionsToTxn"),
        produce_in_transaction(9),
        kafka("AddOffsetsToTxn"),
        kafka("TxnOffsetCommit", 3, MAY_FAIL, member_id=""),  # the first one of a connection must be repeated
        sleep(1),
        kafka("TxnOffsetCommit", 3, member_id=""),
        kafka("EndTxn", 3, committed=True),
        kafka("InitProducerId"),
    )
    session(
        "transaction-abort",
        create(),
        coordinator(1),
        init_producer(),
        produce_in_transaction(),
        kafka("DescribeTransactions", transactional_ids=["x"]),
        kafka("ListTransactions", state_filters=["Ongoing"], producer_id_filters=[0], transactional_id_pattern="x.*"),
        kafka("WriteTxnMarkers", None, MAY_FAIL),
        kafka("EndTxn", None, MAY_FAIL),
        kafka("Fetch", isolation_level=1),
    )
    session(
        "quotas",
        create(),
        *(
            kafka("AlterClientQuotas", entity_type="client-id", entity_name="c", key=key, value=1000.0)
            for key in ("producer_byte_rate", "consumer_byte_rate", "request_percentage")
        ),
        kafka("DescribeClientQuotas", entity_type="client-id", match="c"),
        produce(),
        kafka("Fetch"),
    )
    rules = {
        "resource_type_filter": TOPIC,
        "resource_name_filter": "t",
        "principal_filter": "User:anonymous",
        "host_filter": "*",
        "operation": 1,
        "permission_type": 1,
    }
    session(
        "acls",
        login(),
        create(),
        allow_reading(),
        kafka("Fetch", None, SUCCEEDS | SECOND),
        kafka("DescribeAcls", **rules),
        kafka("DeleteAcls", **rules),
        flags=AUTH,
    )
    user = {"name": "u", "mechanism": 1, "iterations": 4096, "salt": bytes(16), "salted_password": bytes(32)}
    session(
        "users",
        login(),
        kafka("AlterUserScramCredentials", deletions=[], **user),
        kafka("DescribeUserScramCredentials", name="u"),
        kafka("SaslHandshake", None, SUCCEEDS | SECOND, mechanism="SCRAM-SHA-256"),
        kafka("SaslAuthenticate", None, SUCCEEDS | SECOND, auth_bytes=b"n,,n=u,r=nonce"),
        kafka("AlterUserScramCredentials", upsertions=[], **user),
        flags=AUTH,
    )
    session(
        "tokens",
        *(kafka(verb + "DelegationToken", None, MAY_FAIL) for verb in ("Create", "Renew", "Expire", "Describe")),
    )

    assert used_apis == set(kafka_wire.APIS), f"no seed has {set(kafka_wire.APIS) - used_apis}"


def queues():
    def message(method, body):
        return step(EXTRA | SUCCEEDS, bytes([method]) + body)

    # A QueueStoreRequest without `loads` and `state`. broker/groups/state/queue.h describes the state.
    request = b"\x0a\1q\x12\x10" + T + b"\x18\0\x32\6User:a\x3a\1c"
    load = message(0, request + b"\x20\1version:" + bytes(6))
    write = message(0, request + b"version:" + bytes([0, 1, 3, 1, 0, 2, 0, 0, 1 * 4, 1, 0, 1 * 4 + 1]))
    resume = message(1, request)
    change = message(2, b"\x0a\1q\x10\1")
    describe = kafka("DescribeShareGroupOffsets", group_id="q")

    seed(
        "queues",
        "store",
        CLUSTER,
        queue(),
        load,
        write,
        describe,
        share("ShareFetch", 0),
        share("ShareAcknowledge", 1, [3]),
        load,
    )
    seed("queues", "resume", CLUSTER, queue(), load, write, resume, sleep(500), describe)
    seed("queues", "change", CLUSTER, queue(), share("ShareFetch", 0), change, share("ShareFetch", 1, [1], MAY_FAIL))

    # broker/gateway/forward.c describes the request.
    def forwarded(operation, offset=0, rest=b""):
        client = b"\0\6User:a\0\1c\0\7[::1]:1\0\1l"
        return message(3, T + bytes(4) + client + struct.pack(">QBqi", 1, operation, offset, -1) + rest)

    appends = [forwarded(operation, rest=b"batch:" + batch()) for operation in (0, 1)]
    seed("queues", "gateway", CLUSTER, create(), *appends, forwarded(2, 1), forwarded(3), forwarded(4), forwarded(4, 6))

    # broker/gateway/group_call.c describes the request. The id of a member is random, so only a join succeeds.
    def member(call, member_id=b"", topics=b"", rows=b""):
        head = struct.pack(">iiBQII", call, 0, 0, 1, bool(topics), bool(rows))
        return step(EXTRA, b"\4" + head + b"\0g\0" + member_id + b"\0node-2\0Plugin:p\0p\0\0p\0" + topics + rows)

    row = b"t\0" + T + struct.pack(">iqii", 0, 1, 0, 0)
    calls = [member(1, rows=row), member(0, topics=b"t\0"), member(0, b"m", b"t\0", row), member(2, b"m")]
    seed("queues", "member", CLUSTER, create(), coordinator(0), *calls)


def console():
    def queries(*texts, caller=1):
        return b"".join(step(EXTRA | SUCCEEDS, bytes([caller]) + text.encode()) for text in texts)

    seed(
        "console",
        "cluster",
        CLUSTER,
        create(),
        produce(),
        queries(
            "cluster",
            "topics&find=t&limit=5&internal=0&sizes=1",
            "topics&match=[s-u]*&sizes=1",
            "topic&name=t&from=1",
            "settings&name=t",
            "settings",
            "node&node=1&after=0&since=0&options=1",
            "access",
        ),
        step(EXTRA, b"\1plugins"),
        step(EXTRA, b"\1moves"),
        step(EXTRA, b"\1clients"),
    )
    seed(
        "console",
        "records",
        0,
        create(),
        produce(),
        produce(codec=3),
        queries(
            "records&topic=t&partition=0&from=1&to=5&limit=2&text=ex",
            f"records&topic=t&time={NOW_MS}&key=k&last=1",
            "records&topic=t&key=7&keys=int",
            "record&topic=t&partition=0&offset=1&pos=1",
            "schema&topic=t&id=1",
        ),
    )
    seed(
        "console",
        "group",
        0,
        create(),
        produce(),
        coordinator(),
        join(3, member_id=""),
        sync(),
        kafka("OffsetCommit", generation_id_or_member_epoch=LATEST),
        queries("groups&topic=t", "groups&match=?", "group&name=g"),
    )
    actions = (
        "topic_create&name=t&partitions=2&replication=1&set.retention.ms=1d",
        "topic_alter&name=t&partitions=3&reset.retention.ms=1&set.max.message.bytes=1M",
        "produce&name=t&partition=0&key_len=1&value_len=2\0kvv\2h\2x\2n\1",
        "group_reset&name=g&topics=t&to=time&at=5&preview=1",
        "group_reset&name=g&topics=t&partition=0&to=offset&at=1",
        "group_delete&name=g&confirm=g",
        "topic_purge&name=t&confirm=t&partition=0&before=1",
        "topic_delete&name=t&confirm=t",
    )
    seed("console", "actions", 0, coordinator(), queries(*actions, caller=16 | 1))
    seed("console", "actions-of-a-user", AUTH, login(), coordinator(), queries(*actions, caller=16 | 4))
    seed("console", "queue", 0, queue(), share("ShareFetch", 0), queries("groups", "group&name=q"))
    seed(
        "console",
        "transactions",
        0,
        create(),
        coordinator(1),
        init_producer(),
        produce_in_transaction(),
        queries("transactions", "topic&name=t"),
        kafka("EndTxn"),
        queries("records&topic=t&from=0"),
    )
    changes = (
        "user_create&name=eve\0a long password",
        "user_create&name=eve&replace=1\0another password",
        "acl_add&name=User:eve\t10.0.0.0/8&rule.0=allow,read,topic,t*&rule.1=deny,write,transactional id,x",
        "rights&principal=User:eve&topic=t&host=10.0.0.1",
        "acl_remove&name=User:eve\t10.0.0.0/8&rule.0=allow,read,topic,t*",
        "quota_set&name=app&of_client_id=1&producer_byte_rate=1M&consumer_byte_rate=0&request_percentage=0.5",
        "quotas&find=a",
        "user_delete&name=eve&confirm=eve",
    )
    seed("console", "changes-of-users", AUTH, login(), queries(*changes, caller=16 | 4))
    seed("console", "users", AUTH, login(), allow_reading(), queries("login", "users&find=a", "acls&find=t", caller=4))
    seed(
        "console",
        "login",
        AUTH,
        login(),
        queries("session&topic=t&group=g", "session", caller=4),
        queries("login\0admin\0password-of-admin", caller=0),
    )


if __name__ == "__main__":
    kafka_handlers()
    queues()
    console()
