"""A node with users and rules, and Kafka's requests for logins, credentials and ACLs."""

import base64
import hashlib
import hmac

import harness
import kafka_wire
from kafka_wire import Error

PASSWORD = "a secret password"
SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"
MECHANISMS = ["PLAIN", SHA_256, SHA_512]
HASHES = {SHA_256: "sha256", SHA_512: "sha512", 1: "sha256", 2: "sha512"}
ANY, TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 1, 2, 3, 4, 5
MATCH, LITERAL, PREFIXED = 2, 3, 4
(
    ALL,
    READ,
    WRITE,
    CREATE,
    DELETE,
    ALTER,
    DESCRIBE,
    CLUSTER_ACTION,
    DESCRIBE_CONFIGS,
    ALTER_CONFIGS,
    IDEMPOTENT_WRITE,
) = range(2, 13)
DENY, ALLOW = 2, 3
PRODUCE_RATE, FETCH_RATE = "producer_byte_rate", "consumer_byte_rate"


class Refused(Exception):
    """The server answered a login with an error code and a message."""


class Wire(kafka_wire.Connection):
    raw = False
    version = 1
    lifetime_ms = None

    def handshake(self, mechanism, version=1):
        self.raw = version == 0
        return self.call("SaslHandshake", version, mechanism=mechanism)["error_code"]

    def token(self, data):
        if self.raw:
            self.send_frame(data)
            return self.receive_frame()
        answer = self.call("SaslAuthenticate", self.version, auth_bytes=data)
        if answer["error_code"] != Error.NONE:
            raise Refused(answer["error_code"], answer["error_message"])
        self.lifetime_ms = answer.get("session_lifetime_ms")
        return answer["auth_bytes"]

    def login(self, user, password=PASSWORD, mechanism="PLAIN", handshake=1, nonce=lambda both: both):
        assert self.handshake(mechanism, handshake) == Error.NONE
        if mechanism == "PLAIN":
            assert self.token(f"\0{user}\0{password}".encode()) == b""
            return self
        name, first = HASHES[mechanism], f"n={user},r=nonce"
        challenge = self.token(f"n,,{first}".encode()).decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(name, password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        final = f"c=biws,r={nonce(fields['r'])}"
        text, key = f"{first},{challenge},{final}".encode(), hmac.digest(salted, b"Client Key", name)
        proof = bytes(a ^ b for a, b in zip(key, hmac.digest(hashlib.new(name, key).digest(), text, name)))
        signature = hmac.digest(hmac.digest(salted, b"Server Key", name), text, name)
        assert self.token(final.encode() + b",p=" + base64.b64encode(proof)) == b"v=" + base64.b64encode(signature)
        return self

    def is_served(self):
        try:
            self.call("DescribeClientQuotas", 0)
        except kafka_wire.Closed:
            return False
        return True

    def set_user(self, name, mechanism=1, password=PASSWORD, salt=b"salt", iterations=4096):
        return self.alter_users(upsertions=[credential(name, mechanism, password, salt, iterations)])[name]

    def alter_users(self, **fields):
        return {
            row["user"]: row["error_code"] for row in self.call("AlterUserScramCredentials", 0, **fields)["results"]
        }

    def users(self, names=None):
        answer = self.call("DescribeUserScramCredentials", 0, users=names and [{"name": name} for name in names])
        return answer["error_code"] or {
            row["user"]: row["error_code"] or sorted(tuple(info.values()) for info in row["credential_infos"])
            for row in answer["results"]
        }

    def create(self, *rules, version=1):
        keys = (
            "resource_type",
            "resource_name",
            "resource_pattern_type",
            "principal",
            "host",
            "operation",
            "permission_type",
        )
        return [
            row["error_code"]
            for row in self.call("CreateAcls", version, creations=[dict(zip(keys, row)) for row in rules])["results"]
        ]

    def rules(self, version=1, **fields):
        answer = self.call("DescribeAcls", version, **acl_filter(**fields))
        return answer["error_code"] or sorted(
            (*list(row.values())[:3], *acl.values()) for row in answer["resources"] for acl in row["acls"]
        )

    def delete(self, *filters, version=1):
        return [
            row["error_code"] or sorted(tuple(acl.values())[2:] for acl in row["matching_acls"])
            for row in self.call("DeleteAcls", version, filters=list(filters))["filter_results"]
        ]

    def set_quota(self, entity, version=0, validate_only=False, **rates):
        entity = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
        ops = [{"key": key, "value": value or 0, "remove": value is None} for key, value in rates.items()]
        (row,) = self.call(
            "AlterClientQuotas", version, entries=[{"entity": entity, "ops": ops}], validate_only=validate_only
        )["entries"]
        assert row["entity"] == entity
        return row["error_code"]

    def quotas(self, *components, version=0, strict=False):
        components = [dict(zip(("entity_type", "match_type", "match"), part)) for part in components]
        answer = self.call("DescribeClientQuotas", version, components=components, strict=strict)
        return answer["error_code"] or {
            tuple(text for part in row["entity"] for text in part.values()): {
                value["key"]: value["value"] for value in row["values"]
            }
            for row in answer["entries"]
        }

    def produce(self, topic="t", size=1):
        """The error code and the throttle time."""
        partition = {"index": 0, "records": kafka_wire.batch([bytes(size)])}
        answer = self.call(
            "Produce", 9, acks=1, timeout_ms=600000, topic_data=[{"name": topic, "partition_data": [partition]}]
        )
        return answer["responses"][0]["partition_responses"][0]["error_code"], answer["throttle_time_ms"]


def credential(name, mechanism=1, password=PASSWORD, salt=b"salt", iterations=4096):
    salted = hashlib.pbkdf2_hmac(HASHES.get(mechanism, "sha256"), password.encode(), salt, iterations)
    return {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": salt, "salted_password": salted}


def rule(resource, name, operation, pattern=LITERAL, principal="User:eve", host="*", permission=ALLOW):
    return (resource, name, pattern, principal, host, operation, permission)


def acl_filter(resource=ANY, name=None, pattern=ANY, principal=None, host=None, operation=ANY, permission=ANY):
    return {
        "resource_type_filter": resource,
        "resource_name_filter": name,
        "pattern_type_filter": pattern,
        "principal_filter": principal,
        "host_filter": host,
        "operation": operation,
        "permission_type": permission,
    }


class KafkaSecurityCase(harness.TestCase):
    def config(self, base=harness.CONFIG, plaintext="true", options="", plugins=""):
        with open(self.path("password"), "w", encoding="ascii") as file:
            file.write(PASSWORD)
        plugin = (
            f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{self.path("password")}"; '
            f"allow_plaintext = {plaintext}; password_iterations = 4096; {options} }}; {plugins}"
        )
        text = harness.read(base).decode().replace("plugins: {", f"plugins: {{ {plugin}", 1)
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text.replace("broker: {", 'broker: { auth = "auth_acl";', 1))
        return self.path("node.cfg")

    def start(self, *sets, plaintext="true"):
        self.host = self.node(config=self.config(plaintext=plaintext), sets=sets)
        self.host.start()

    def connect(self, **options):
        return self.enterContext(Wire(self.host.kafka, **options))

    def admin(self):
        return self.connect().login("admin")

    def own(self, *args, **options):
        return self.cli(
            self.host,
            *args,
            options=["--allow-plaintext", "--user", "admin", "--password-file", self.path("password")],
            **options,
        )

    def refusal(self, run):
        """The code and the message of a failed login, which also closes the connection."""
        wire = self.connect()
        with self.assertRaises(Refused) as caught:
            run(wire)
        self.assertTrue(wire.is_closed())
        return caught.exception.args
