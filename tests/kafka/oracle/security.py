"""Scenarios for logins, rules, users and quotas, and for a user without rights."""

import base64
import copy
import functools
import hashlib
import hmac

import kafka_wire
from kafka_transactions import Producer

from .admin import TOPIC, own
from .groups import commit, heartbeat_fields, join_fields
from .peer import PASSWORDS, scenario

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
ACL_TOPIC, ACL_GROUP, ACL_CLUSTER, ACL_TRANSACTIONAL_ID = 2, 3, 4, 5
READ, WRITE, DESCRIBE = 3, 4, 8
DENY, ALLOW = 2, 3
OPERATIONS = {"read": READ, "write": WRITE, "create": 5, "delete": 6, "describe": DESCRIBE}
CODES = ("error_code", "topic_authorized_operations")
ANY_RULE = {
    "resource_type_filter": ANY,
    "resource_name_filter": None,
    "pattern_type_filter": ANY,
    "principal_filter": None,
    "host_filter": None,
    "operation": ANY,
    "permission_type": ANY,
}


def credential(name, mechanism=1, iterations=4096, password="password"):
    salted = hashlib.pbkdf2_hmac("sha512" if mechanism == 2 else "sha256", password.encode(), b"salt", iterations)
    return {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": b"salt", "salted_password": salted}


@scenario("SaslHandshake", secured=True)
def sasl_handshake(peer, version):
    for mechanism in ("PLAIN", "SCRAM-SHA-512", "GSSAPI", "plain"):
        peer.wire = peer.connect(None)
        peer.ask(mechanism, mechanism=mechanism)
    peer.wire = peer.connect(None)
    peer.ask("before the login", "Metadata", 1, topics=[])


@scenario("SaslAuthenticate", secured=True)
def sasl_authenticate(peer, version):
    def start(mechanism):
        peer.wire = peer.connect(None)
        peer.call("SaslHandshake", 1, mechanism=mechanism)

    user = peer.name("user")
    peer.call("AlterUserScramCredentials", 0, upsertions=[credential(user)])
    peer.settle()
    peer.ask("after the login", auth_bytes=b"again")
    password = PASSWORDS["alice"]
    for case, token in {
        "right": f"\0alice\0{password}",
        "for herself": f"alice\0alice\0{password}",
        "wrong": "\0alice\0x",
        "for another user": f"admin\0alice\0{password}",
        "unknown user": "\0nobody\0x",
        "malformed": "x",
    }.items():
        start("PLAIN")
        peer.ask(case, auth_bytes=token.encode())
    for case, salted in (("SCRAM", credential(user)["salted_password"]), ("SCRAM, wrong", bytes(32))):
        start("SCRAM-SHA-256")
        first = f"n={user},r=nonce"
        challenge = peer.call("SaslAuthenticate", version, auth_bytes=f"n,,{first}".encode())["auth_bytes"].decode()
        final = f"c=biws,{challenge.split(',')[0]}"
        text, key = f"{first},{challenge},{final}".encode(), hmac.digest(salted, b"Client Key", "sha256")
        proof = bytes(a ^ b for a, b in zip(key, hmac.digest(hashlib.sha256(key).digest(), text, "sha256")))
        peer.alias(
            b"v=" + base64.b64encode(hmac.digest(hmac.digest(salted, b"Server Key", "sha256"), text, "sha256")),
            "signature",
        )
        peer.ask(case, auth_bytes=f"{final},p=".encode() + base64.b64encode(proof))
    peer.wire = peer.connect(None)
    peer.ask("without a handshake", auth_bytes=b"x")


def rule(peer, suffix="t", **fields):
    return {
        "resource_type": ACL_TOPIC,
        "resource_name": peer.name(suffix),
        "resource_pattern_type": LITERAL,
        "principal": "User:" + peer.name("user"),
        "host": "*",
        "operation": READ,
        "permission_type": ALLOW,
        **fields,
    }


def filters(peer):
    """Create some rules. @return filters for them, by case"""
    peer.call(
        "CreateAcls",
        1,
        creations=[
            rule(peer),
            rule(peer, "", resource_pattern_type=PREFIXED, operation=WRITE),
            rule(peer, resource_name="*", operation=DESCRIBE, permission_type=DENY),
            rule(peer, "g", resource_type=ACL_GROUP, operation=2),
        ],
    )
    peer.settle()
    everything = {**ANY_RULE, "principal_filter": "User:" + peer.name("user")}
    return {
        case: {**everything, **fields}
        for case, fields in {
            "other host": {"host_filter": "10.0.0.1"},
            "unknown type": {"resource_type_filter": 0},
            "unknown operation": {"operation": 99},
            "literal": {"resource_name_filter": peer.name("t"), "pattern_type_filter": LITERAL},
            "operation": {"operation": READ},
            "denied": {"permission_type": DENY},
            "match": {"resource_name_filter": peer.name("t"), "pattern_type_filter": MATCH},
            "all": {},
        }.items()
    }


@scenario("CreateAcls", secured=True)
def create_acls(peer, version):
    cluster = {"resource_type": ACL_CLUSTER, "resource_name": "kafka-cluster"}
    for case, fields in {
        "new": {},
        "again": {},
        "cluster": {**cluster, "operation": 12},
        "other cluster": {**cluster, "resource_name": "x"},
        "transactional ID": {"resource_type": ACL_TRANSACTIONAL_ID, "operation": WRITE},
        "host": {"host": "10.0.0.1"},
        "empty name": {"resource_name": ""},
        "any type": {"resource_type": ANY},
        "any operation": {"operation": ANY},
        "any permission": {"permission_type": ANY},
        "match": {"resource_pattern_type": MATCH},
        "unknown operation": {"operation": 0},
        "principal without a type": {"principal": "x"},
    }.items():
        peer.ask(case, creations=[rule(peer, **fields)])
    peer.ask("no rules")


@scenario("DescribeAcls", secured=True)
def describe_acls(peer, version):
    for case, fields in filters(peer).items():
        peer.ask(case, **fields)


@scenario("DeleteAcls", secured=True)
def delete_acls(peer, version):
    for case, fields in filters(peer).items():
        peer.ask(case, filters=[fields])
    peer.ask("no filters")


@scenario("AlterUserScramCredentials", secured=True)
def alter_user_scram_credentials(peer, version):
    user = peer.name("user")
    for case, upsertions in {
        "new": [credential(user)],
        "second mechanism": [credential(user, 2)],
        "repeated": [credential(user)] * 2,
        "both mechanisms": [credential(user), credential(user, 2)],
        "empty name": [credential("")],
        "unknown mechanism": [credential(user, 9)],
        "few iterations": [credential(user, 1, 100)],
        "many iterations": [credential(user, 1, 20000)],
        "nothing": [],
    }.items():
        peer.ask(case, upsertions=upsertions)
    peer.ask("set and delete", upsertions=[credential(user)], deletions=[{"name": user, "mechanism": 2}])
    for case, name, mechanism in (
        ("delete", user, 1),
        ("delete again", user, 1),
        ("delete the last", user, 2),
        ("delete an unknown user", peer.name("none"), 1),
    ):
        peer.ask(case, deletions=[{"name": name, "mechanism": mechanism}])


@scenario("DescribeUserScramCredentials", secured=True)
def describe_user_scram_credentials(peer, version):
    user = peer.name("user")
    for mechanism in (1, 2):
        peer.call("AlterUserScramCredentials", 0, upsertions=[credential(user, mechanism, 4096 * mechanism)])
    peer.settle()
    own(peer, peer.ask("all", users=None), "results", "user")
    own(peer, peer.ask("empty list", users=[]), "results", "user")
    peer.ask("some", users=[{"name": user}, {"name": peer.name("none")}])
    peer.ask("repeated", users=[{"name": user}] * 2)


def quota(entity, key="producer_byte_rate", value=1e6, remove=False):
    return {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()],
        "ops": [{"key": key, "value": value, "remove": remove}],
    }


@scenario("AlterClientQuotas", secured=True)
def alter_client_quotas(peer, version):
    user, client = {"user": peer.name("user")}, {"client-id": peer.name("client")}
    for case, entry in {
        "user": quota(user),
        "client": quota(client, "consumer_byte_rate"),
        "pair": quota({**user, **client}),
        "request percentage": quota(user, "request_percentage", 50),
        "unknown key": quota(user, "x"),
        "zero": quota(user, value=0),
        "negative": quota(user, value=-1),
        "fraction": quota(user, value=1000.5),
        "unknown entity": quota({"x": "y"}),
        "no entity": quota({}),
        "remove": quota(user, remove=True),
        "remove again": quota(user, remove=True),
    }.items():
        peer.ask(case, entries=[entry])
    peer.ask("validate the default", entries=[quota({"user": None})], validate_only=True)


@scenario("DescribeClientQuotas", secured=True)
def describe_client_quotas(peer, version):
    user = peer.name("user")
    peer.call(
        "AlterClientQuotas",
        0,
        entries=[quota({"user": user}), quota({"client-id": peer.name("client")}, "consumer_byte_rate")],
    )
    peer.settle()
    for case, rows in {
        "all": [],
        "one": [("user", 0, user)],
        "default": [("user", 1, None)],
        "any": [("client-id", 2, None)],
        "unknown": [("user", 0, peer.name("none"))],
        "unknown entity": [("x", 2, None)],
        "repeated": [("user", 2, None)] * 2,
        "no name": [("user", 0, None)],
        "unknown match": [("user", 9, None)],
    }.items():
        for strict in (False, True):
            answer = peer.ask(
                case + ", strict" * strict,
                strict=strict,
                components=[
                    {"entity_type": kind, "match_type": match_type, "match": name} for kind, match_type, name in rows
                ],
            )
            if answer and answer["entries"]:
                answer["entries"] = sorted(
                    (entry for entry in answer["entries"] if peer.prefix + "." in str(entry)), key=str
                )


@scenario("CreateDelegationToken", secured=True)
@scenario("RenewDelegationToken", secured=True)
@scenario("ExpireDelegationToken", secured=True)
@scenario("DescribeDelegationToken", secured=True)
def delegation_tokens(peer, version):
    peer.record("disabled", {"error_code": peer.call(peer.api, version)["error_code"]})


def denied_requests(peer):
    """A valid request of each API that needs a right."""
    (topic, topic_id), group = peer.topic(), peer.group()
    commit(peer, group, topic)
    queue = peer.name("queue")
    peer.call("AlterShareGroupOffsets", 0, group_id=queue, topics=[{"topic_name": topic, "partitions": [{}]}])
    worker, of_group = {"group_id": peer.name("workers"), "member_id": "m"}, {
        "resource_type": 32,
        "resource_name": queue,
    }
    named = {"name": topic, "topic_id": topic_id}
    rows, resource = [{"name": topic, "partitions": [{}]}], {"resource_type": TOPIC, "resource_name": topic}
    offsets = {"group_id": group, "topics": [{"name": topic, "partition_indexes": [0]}]}
    return {
        "Produce": {"acks": 1, "topic_data": [{**named, "partition_data": [{"records": kafka_wire.batch([b"x"])}]}]},
        "Fetch": {"topics": [{"topic": topic, "topic_id": topic_id, "partitions": [{}]}]},
        "ListOffsets": {"replica_id": -1, "topics": rows},
        "DeleteRecords": {"topics": rows},
        "InitProducerId": {"transactional_id": None},
        "OffsetForLeaderEpoch": {"replica_id": -1, "topics": [{"topic": topic, "partitions": [{}]}]},
        "Metadata": {
            "topics": [{"name": topic}, {"name": peer.name("none")}],
            "include_cluster_authorized_operations": True,
        },
        "DescribeCluster": {"include_cluster_authorized_operations": True},
        "DescribeLogDirs": {"topics": None},
        "ElectLeaders": {"topic_partitions": [{"topic": topic, "partitions": [0]}]},
        "AlterPartitionReassignments": {"topics": rows},
        "ListPartitionReassignments": {},
        "ListConfigResources": {},
        "DescribeQuorum": {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{}]}]},
        "DescribeTopicPartitions": {"topics": [{"name": topic}, {"name": peer.name("none")}]},
        "AlterReplicaLogDirs": {"dirs": [{"path": "/none", "topics": [{"name": topic, "partitions": [0]}]}]},
        "CreateTopics": {
            "timeout_ms": 60000,
            "topics": [{"name": peer.name("new"), "num_partitions": 1, "replication_factor": 1}],
        },
        "DeleteTopics": {"timeout_ms": 60000, "topic_names": [topic], "topics": [{"name": topic}]},
        "CreatePartitions": {"timeout_ms": 60000, "topics": [{"name": topic, "count": 3, "assignments": None}]},
        "DescribeConfigs": {"resources": [resource, of_group, {"resource_type": 4, "resource_name": "1"}]},
        "AlterConfigs": {"resources": [resource]},
        "IncrementalAlterConfigs": {"resources": [resource, of_group]},
        "FindCoordinator": {"key": group, "coordinator_keys": [group]},
        "OffsetCommit": {"group_id": group, "topics": rows},
        "OffsetFetch": {**offsets, "groups": [offsets]},
        "OffsetDelete": {"group_id": group, "topics": rows},
        "JoinGroup": join_fields(group),
        "Heartbeat": {"group_id": group},
        "LeaveGroup": {"group_id": group, "members": [{}]},
        "SyncGroup": {"group_id": group, "protocol_type": "test", "protocol_name": "range"},
        "DescribeGroups": {"groups": [group]},
        "ListGroups": {},
        "DeleteGroups": {"groups_names": [group]},
        "ConsumerGroupHeartbeat": heartbeat_fields(group, topic),
        "ConsumerGroupDescribe": {"group_ids": [group]},
        "ShareGroupHeartbeat": {**worker, "subscribed_topic_names": [topic]},
        "ShareGroupDescribe": {"group_ids": [queue]},
        "ShareFetch": worker,
        "ShareAcknowledge": {**worker, "share_session_epoch": 1},
        "DescribeShareGroupOffsets": {
            "groups": [{"group_id": queue, "topics": [{"topic_name": topic, "partitions": [0]}]}]
        },
        "DeleteShareGroupOffsets": {"group_id": queue, "topics": [{"topic_name": topic}]},
        "AlterShareGroupOffsets": {"group_id": queue, "topics": [{"topic_name": topic, "partitions": [{}]}]},
        "DescribeAcls": ANY_RULE,
        "CreateAcls": {"creations": [rule(peer)]},
        "DeleteAcls": {"filters": [ANY_RULE]},
        "DescribeUserScramCredentials": {"users": [{"name": "admin"}]},
        "AlterUserScramCredentials": {"upsertions": [credential("x")]},
        "DescribeClientQuotas": {},
        "AlterClientQuotas": {"entries": [quota({"user": "x"})]},
    }


@scenario(None, secured=True)
def no_rights(peer, _):
    requests = denied_requests(peer)
    peer.wire = peer.connect("alice")
    for api, fields in requests.items():
        for version in kafka_wire.versions(api):
            answer = peer.ask(f"no rights, version {version}", api, version, **fields)
            if api == "InitProducerId":
                answer["producer_id"] = min(answer["producer_id"], 0)


@scenario(None, secured=True)
def rights_of_transactions(peer, _):
    """alice gets one more rule in each step."""
    (topic, _), group = peer.topic(), peer.group()
    owner = Producer(peer.wire, peer.name("id"), False).start()
    owner.write(topic, 0, b"v")
    owner.add_group(group)
    alice, partitions = copy.copy(owner), [{"name": topic, "partition_indexes": [0]}]
    alice.wire = peer.connect("alice")
    calls = {
        "FindCoordinator": alice.find,
        "AddPartitionsToTxn": lambda: alice.add((topic, 0)),
        "AddOffsetsToTxn": lambda: alice.add_group(group),
        "Produce": lambda: alice.produce(topic, 0, b"v"),
        "TxnOffsetCommit": lambda: alice.commit_offsets(group, (topic, 0, 1)),
        "InitProducerId": lambda: alice.init(transaction_timeout_ms=0),
        "EndTxn": lambda: alice.call("EndTxn", transactional_id=alice.id, producer_id=-1),
    }
    for api, fields in {
        "DescribeTransactions": {"transactional_ids": [alice.id]},
        "ListTransactions": {},
        "DescribeProducers": {"topics": partitions},
        "WriteTxnMarkers": {"markers": [{"producer_id": owner.producer_id, "topics": partitions}]},
    }.items():
        calls[api] = functools.partial(alice.call, api, **fields)
    for operation, resource in (
        (None, None),
        ("describe", ACL_TRANSACTIONAL_ID),
        ("write", ACL_TRANSACTIONAL_ID),
        ("read", ACL_GROUP),
        ("read", ACL_TOPIC),
        ("write", ACL_TOPIC),
    ):
        if operation:
            peer.call(
                "CreateAcls",
                1,
                creations=[
                    rule(
                        peer,
                        "",
                        principal="User:alice",
                        resource_pattern_type=PREFIXED,
                        operation=OPERATIONS[operation],
                        resource_type=resource,
                    )
                ],
            )
            peer.settle()
        for api, call in calls.items():
            call()
            peer.record(f"rule {operation} {resource}", alice.answer, api)
    peer.call("DeleteAcls", 1, filters=[{**ANY_RULE, "principal_filter": "User:alice"}])
    peer.settle()


@scenario(None, secured=True)
def some_rights(peer, _):
    """Each operation on the group, on the topic or on both allows some requests. Only the newest versions are sent."""
    prefix = peer.prefix
    for operation, resources in (
        ("describe", "topic group"),
        ("read", "topic"),
        ("read", "group"),
        ("read", "topic group"),
        ("write", "topic"),
        ("create", "topic"),
        ("delete", "topic group"),
    ):
        peer.prefix = f"{prefix}.{operation}-{resources.replace(' ', '-')}"
        peer.wire = peer.connect()
        requests = denied_requests(peer)
        requests["Metadata"]["include_topic_authorized_operations"] = True
        requests["DeleteTopics"] = requests.pop("DeleteTopics")  # last
        del requests["InitProducerId"], requests["DescribeUserScramCredentials"]  # they differ for every user
        del requests["JoinGroup"], requests["ConsumerGroupHeartbeat"]  # the group stays empty
        peer.call(
            "CreateAcls",
            1,
            creations=[
                rule(
                    peer,
                    "",
                    principal="User:alice",
                    resource_pattern_type=PREFIXED,
                    operation=OPERATIONS[operation],
                    resource_type={"topic": ACL_TOPIC, "group": ACL_GROUP}[resource],
                )
                for resource in resources.split()
            ],
        )
        peer.settle()
        admin, peer.wire = peer.wire, peer.connect("alice")
        for api, fields in requests.items():
            answer = peer.wire.call(api, kafka_wire.versions(api)[-1], **fields)
            peer.record(
                f"{operation} {resources}",
                {path: value for path, value in peer.flatten(answer) if path.endswith(CODES)},
                api,
            )
        admin.call("DeleteAcls", 1, filters=[{**ANY_RULE, "principal_filter": "User:alice"}])
    peer.wire = admin
    peer.settle()
