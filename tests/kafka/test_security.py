#!/usr/bin/env tests/python
"""SASL, ACL rules, SCRAM credentials and client quotas on the Kafka protocol."""

import contextlib
import itertools
import json
import os
import subprocess
import urllib.error
import urllib.request

import kafka

import certificates
import cluster
import harness
import kafka_wire
from kafka_security import (
    ALL,
    ALTER,
    ALTER_CONFIGS,
    ANY,
    CLUSTER,
    CLUSTER_ACTION,
    CREATE,
    DELETE,
    DENY,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    FETCH_RATE,
    GROUP,
    IDEMPOTENT_WRITE,
    LITERAL,
    MATCH,
    MECHANISMS,
    PASSWORD,
    PREFIXED,
    PRODUCE_RATE,
    READ,
    SHA_256,
    SHA_512,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
    KafkaSecurityCase,
    Refused,
    Wire,
    acl_filter,
    credential,
    rule,
)
from kafka_transactions import Producer, codes
from kafka_wire import Error


class Sasl(KafkaSecurityCase):
    def test_every_mechanism_in_every_version(self):
        self.start()
        for mechanism in MECHANISMS:
            for handshake, version in [(0, 0), (1, 0), (1, 1), (1, 2)]:
                wire = self.connect()
                wire.version = version
                self.assertEqual(wire.login("admin", mechanism=mechanism, handshake=handshake).rules(), [])
                self.assertEqual(wire.lifetime_ms, 0 if version > 0 else None)
        self.assertEqual(wire.handshake("PLAIN"), Error.ILLEGAL_SASL_STATE)
        self.assertTrue(wire.is_served())
        self.assertTrue(self.connect().login("admin", mechanism=SHA_256, nonce=lambda both: "nonce" + both).is_served())

    def test_no_login_without_a_verified_identity(self):
        self.start()
        self.assertFalse(self.connect().is_served())
        wire = self.connect()
        self.assertEqual(
            wire.call("SaslHandshake", 1, mechanism="GSSAPI"),
            {"error_code": Error.UNSUPPORTED_SASL_MECHANISM, "mechanisms": MECHANISMS},
        )
        self.assertTrue(wire.is_closed())
        self.assertEqual(
            self.refusal(lambda wire: wire.token(b"\0admin\0" + PASSWORD.encode()))[0], Error.ILLEGAL_SASL_STATE
        )
        for mechanism in MECHANISMS:
            for user, password in [("admin", "wrong"), ("nobody", PASSWORD)]:
                self.assertEqual(
                    self.refusal(lambda wire: wire.login(user, password, mechanism)),
                    (Error.SASL_AUTHENTICATION_FAILED, "wrong user name or password"),
                )
            with self.assertRaises(kafka_wire.Closed):
                self.connect().login("admin", "wrong", mechanism, handshake=0)
            for message in [
                b"",
                b"admin",
                b"n,,",
                b"n,a=eve,n=admin,r=x",
                b"p=tls-unique,,n=admin,r=x",
                b"n,,n=admin,r=" + b"x" * 5000,
                b"eve\0admin\0" + PASSWORD.encode(),
                b"\0admin\0" + PASSWORD.encode() + b"\0",
            ]:
                self.assertEqual(
                    self.refusal(lambda wire: wire.handshake(mechanism) or wire.token(message))[0],
                    Error.SASL_AUTHENTICATION_FAILED,
                )
        self.assertEqual(
            self.refusal(lambda wire: wire.login("admin", mechanism=SHA_256, nonce=lambda both: both + "x"))[0],
            Error.SASL_AUTHENTICATION_FAILED,
        )
        wire = self.connect()
        wire.handshake(SHA_512)
        wire.token(b"n,,n=admin,r=x")
        self.assertFalse(wire.is_served())
        self.host.stop()
        audit = [json.loads(line) for line in harness.read(os.path.join(self.host.data_dir, "audit.log")).splitlines()]
        self.assertEqual({line.get("principal") for line in audit if line.get("action") == "login"}, {None})

    def test_anonymous_listeners(self):
        def reload(names, anonymous="rules", status=0):
            self.config(
                options=f'anonymous = "{anonymous}"; anonymous_listeners = {json.dumps(names)};',
                plugins=f'inner: {{ file = "transport_kafka.so"; host = "127.0.0.1"; port = {port}; }};',
            )
            return self.own("reload", status=status)

        def admitted():
            return [
                self.enterContext(Wire(f"127.0.0.1:{port}")).is_served(),
                self.connect().is_served(),
                self.host.get("/metrics")[0],
            ]

        port = harness.reserve_port()
        self.start()
        self.own("acl", "add", "--principal", "User:anonymous", "--allow", "describe", "--cluster")
        for anonymous in ("rules", "allow"):
            reload(["inner"], anonymous)
            self.assertEqual(admitted(), [True, False, 401])
            self.assertIn("UNAUTHENTICATED", self.cli(self.host, "cluster", "describe", status=1).err)
        self.assertRegex(reload(["missing"], status=1).err, "anonymous_listeners: .*missing.* is not a listener")
        inner = self.enterContext(Wire(f"127.0.0.1:{port}"))
        self.assertTrue(inner.is_served() and self.admin().is_served())
        reload(["transport_grpc", "metrics_prom"])
        self.assertEqual([inner.is_served(), *admitted()], [False, False, False, 200])
        self.cli(self.host, "cluster", "describe")
        reload(["inner"], "refuse")
        self.assertEqual(admitted(), [False, False, 401])

    def test_an_unknown_user_keeps_its_false_salt(self):
        def challenge(user):
            wire = self.connect()
            wire.handshake(SHA_256)
            return wire.token(f"n,,n={user},r=x".encode()).split(b",", 1)[1]

        self.start()
        before = challenge("nobody")
        self.assertEqual(len(before), len(challenge("admin")))
        self.assertNotEqual(before, challenge("somebody"))
        self.assertEqual(self.admin().set_user("aaron"), Error.NONE)
        self.host.stop()
        self.host.start()
        self.assertEqual(challenge("nobody"), before)

    def test_reauthentication_keeps_the_principal(self):
        self.start("plugins.transport_kafka.reauthentication_ms=3600000")
        wire = self.admin()
        self.assertEqual((wire.lifetime_ms, wire.set_user("eve")), (3600000, Error.NONE))
        self.assertTrue(wire.login("admin", mechanism=SHA_512).is_served())
        self.assertEqual(
            self.refusal(lambda wire: wire.login("eve").login("admin"))[0], Error.SASL_AUTHENTICATION_FAILED
        )

    def test_a_second_login_has_small_messages_too(self):
        self.start("plugins.transport_kafka.reauthentication_ms=3600000", "plugins.transport_kafka.stall_timeout_ms=0")
        wire = self.admin()
        self.assertEqual(wire.handshake("PLAIN"), Error.NONE)
        wire.socket.sendall((1 << 20).to_bytes(4, "big"))
        self.assertTrue(wire.is_closed())

    def test_a_session_ends_without_reauthentication(self):
        self.start("plugins.transport_kafka.reauthentication_ms=1")
        wire = self.admin()
        harness.until("the end of the session", lambda: not wire.is_served())

    def test_tls_and_real_clients(self):
        ca = certificates.Authority(self.path("ca"))
        self.start(*ca.sets("transport_kafka", tls="accept", client_certificate="accept"), plaintext="false")
        for mechanism in MECHANISMS:
            self.assertIn("without TLS", self.refusal(lambda wire: wire.login("admin", mechanism=mechanism))[1])
        admin = self.connect(tls=ca.context()).login("admin")
        self.assertEqual(admin.create(rule(CLUSTER, "kafka-cluster", DESCRIBE, principal="Cert:app")), [Error.NONE])
        self.assertEqual(len(self.connect(tls=ca.context(ca.client("app"))).rules()), 1)
        for mechanism in MECHANISMS:
            options = {
                "security.protocol": "sasl_ssl",
                "ssl.ca.location": ca.file,
                "sasl.mechanism": mechanism,
                "sasl.username": "admin",
                "sasl.password": PASSWORD,
            }
            subprocess.run(
                [
                    "kcat",
                    "-b",
                    self.host.kafka,
                    "-L",
                    "-m",
                    str(int(harness.WAIT_S)),
                    *(f"-X{key}={value}" for key, value in options.items()),
                ],
                check=True,
                stdout=subprocess.DEVNULL,
            )
        consumer = kafka.KafkaConsumer(
            bootstrap_servers=self.host.kafka,
            api_version=(2, 4),
            security_protocol="SASL_SSL",
            ssl_cafile=ca.file,
            sasl_mechanism=SHA_512,
            sasl_plain_username="admin",
            sasl_plain_password=PASSWORD,
        )
        self.addCleanup(consumer.close)
        self.assertIsInstance(consumer.topics(), set)


class Credentials(KafkaSecurityCase):
    def test_a_change_closes_the_connections_of_the_user(self):
        self.start()
        admin = self.admin()
        self.assertEqual(admin.create(rule(TOPIC, "t", READ)), [Error.NONE])
        self.assertEqual(admin.set_user("eve", 2, salt=bytes(512), iterations=8192), Error.NONE)
        self.assertEqual(
            self.refusal(lambda wire: wire.login("eve", mechanism=SHA_256))[0], Error.SASL_AUTHENTICATION_FAILED
        )
        wires = [self.connect().login("eve", mechanism=mechanism) for mechanism in ["PLAIN", SHA_512]]
        self.assertEqual(
            (wires[0].users(), wires[0].set_user("admin")),
            (Error.CLUSTER_AUTHORIZATION_FAILED, Error.CLUSTER_AUTHORIZATION_FAILED),
        )
        self.assertEqual(admin.set_user("eve", 1, "new password"), Error.NONE)
        self.assertEqual([wire.is_served() for wire in wires], [False, False])
        self.assertEqual(admin.users(), {"admin": [(1, 4096), (2, 4096)], "eve": [(1, 4096), (2, 8192)]})
        self.assertEqual(
            admin.users(["eve", "admin", "nobody", "eve"]),
            {"admin": [(1, 4096), (2, 4096)], "eve": Error.DUPLICATE_RESOURCE, "nobody": Error.RESOURCE_NOT_FOUND},
        )
        self.assertTrue(self.connect().login("eve", "new password").is_served())
        self.assertEqual(
            [admin.alter_users(deletions=[{"name": "eve", "mechanism": 1}])["eve"] for _ in range(2)], [0, 91]
        )
        wire = self.connect().login("eve", mechanism=SHA_512)
        self.assertEqual(admin.alter_users(deletions=[{"name": "eve", "mechanism": 2}]), {"eve": Error.NONE})
        self.assertEqual(
            (wire.is_served(), list(admin.users()), admin.rules()), (False, ["admin"], [rule(TOPIC, "t", READ)])
        )
        wrong = [
            credential("a", 3),
            credential("b", iterations=4095),
            credential("c", iterations=16385),
            credential("d", salt=b""),
            credential(""),
            {**credential("e"), "mechanism": 2},
            credential("f"),
            credential("g"),
        ]
        self.assertEqual(
            admin.alter_users(upsertions=wrong, deletions=[{"name": "f", "mechanism": 2}]),
            {
                "a": Error.UNSUPPORTED_SASL_MECHANISM,
                "b": Error.UNACCEPTABLE_CREDENTIAL,
                "c": Error.UNACCEPTABLE_CREDENTIAL,
                "d": Error.UNACCEPTABLE_CREDENTIAL,
                "": Error.UNACCEPTABLE_CREDENTIAL,
                "e": Error.UNACCEPTABLE_CREDENTIAL,
                "f": Error.DUPLICATE_RESOURCE,
                "g": Error.NONE,
            },
        )
        self.assertEqual(admin.alter_users(deletions=[{"name": "admin", "mechanism": 1}]), {"admin": Error.NONE})
        self.assertEqual(
            self.admin().alter_users(deletions=[{"name": "admin", "mechanism": 2}]), {"admin": Error.INVALID_REQUEST}
        )

    def test_a_change_ends_what_the_old_password_has_begun(self):
        self.start("plugins.transport_kafka.stall_timeout_ms=0")
        admin = self.admin()
        admin.call(
            "CreateTopics", 5, topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )
        self.assertEqual([admin.set_user("eve"), *admin.create(rule(TOPIC, "t", READ))], [Error.NONE, Error.NONE])
        sending, fetching, idle = [self.connect().login("eve") for _ in range(3)]
        sending.socket.sendall((1 << 20).to_bytes(4, "big"))
        fetching.send("Fetch", 12, max_wait_ms=600000, min_bytes=1, topics=[{"topic": "t", "partitions": [{}]}])
        self.assertEqual((admin.set_user("eve", password="new password"), admin.produce()[0]), (Error.NONE, Error.NONE))
        idle.send("ApiVersions", 0)
        with contextlib.suppress(kafka_wire.Closed):
            self.assertFalse(fetching.receive()["responses"][0]["partitions"][0]["records"])
        self.assertEqual([wire.is_closed() for wire in (sending, fetching, idle)], [True] * 3)

    def test_the_same_settings_again_close_no_connection(self):
        self.start()
        admin = self.admin()
        self.assertEqual(admin.set_user("eve", 2), Error.NONE)
        eve = self.connect().login("eve", mechanism=SHA_512)
        for _ in range(2):
            self.assertEqual(
                [
                    admin.set_user("eve", 2),
                    *admin.create(rule(TOPIC, "t", READ)),
                    admin.set_quota({"user": "eve"}, producer_byte_rate=9),
                ],
                [Error.NONE] * 3,
            )
            self.own(
                "user", "create", "eve", "--replace", "--new-password-file", self.path("password")
            )  # the first one adds SHA-256
            self.assertTrue(eve.is_served())
        self.assertTrue(self.connect().login("eve", mechanism=SHA_256).is_served())

    def test_a_user_with_two_passwords(self):
        self.start()
        admin = self.admin()
        self.assertEqual(
            [admin.set_user("eve", 1, "other password"), admin.set_user("eve", 2)], [Error.NONE, Error.NONE]
        )
        eve = self.connect().login("eve")
        self.assertEqual(
            [admin.set_user("eve", 2), admin.set_user("eve", 1, "other password")], [Error.NONE, Error.NONE]
        )
        self.assertTrue(eve.is_served() and self.connect().login("eve").is_served())
        self.own("user", "create", "eve", "--replace", "--new-password-file", self.path("password"))
        self.assertFalse(eve.is_served())
        self.assertEqual(
            self.refusal(lambda wire: wire.login("eve", "other password", SHA_256))[0], Error.SASL_AUTHENTICATION_FAILED
        )


class Acls(KafkaSecurityCase):
    RULES = [
        rule(TOPIC, "orders", READ),
        rule(TOPIC, "orders", DESCRIBE_CONFIGS),
        rule(TOPIC, "ord", WRITE, PREFIXED),
        rule(TOPIC, "*", ALTER_CONFIGS, principal="User:*", permission=DENY),
        rule(GROUP, "orders", ALL),
        *(rule(CLUSTER, "kafka-cluster", operation) for operation in [CREATE, CLUSTER_ACTION, IDEMPOTENT_WRITE]),
    ]

    def test_a_fetch_session_notices_a_deleted_rule(self):
        self.start()
        admin = self.admin()
        admin.call(
            "CreateTopics", 5, topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )
        self.assertEqual(
            [admin.set_user("eve"), *admin.create(rule(TOPIC, "t", READ, principal="User:eve"))],
            [Error.NONE, Error.NONE],
        )
        eve, epochs = self.connect().login("eve", mechanism=SHA_256), itertools.count(1)
        first = eve.call("Fetch", 12, session_epoch=0, topics=[{"topic": "t", "partitions": [{}]}])
        self.assertEqual(first["responses"][0]["partitions"][0]["error_code"], Error.NONE)
        admin.delete(acl_filter())
        topics = harness.until(
            "the row is reported",
            lambda: eve.call("Fetch", 12, session_id=first["session_id"], session_epoch=next(epochs))["responses"],
        )
        self.assertEqual(topics[0]["partitions"][0]["error_code"], Error.TOPIC_AUTHORIZATION_FAILED)

    def test_rules_are_listed_as_they_were_created(self):
        self.start()
        admin = self.admin()
        for version in kafka_wire.versions("CreateAcls"):
            self.assertEqual(admin.create(*self.RULES, version=version), [Error.NONE] * len(self.RULES))
            self.assertEqual(admin.rules(version), sorted(self.RULES))
            self.assertEqual(
                admin.delete(acl_filter(GROUP), acl_filter(pattern=0), acl_filter(), version=version),
                [[self.RULES[4]], Error.INVALID_REQUEST, sorted(self.RULES)],
            )
            self.assertEqual(admin.rules(version), [])
        wrong = [
            *(rule(TOPIC, "t", READ, host=host) for host in ["", "10.*", "10.0.0.0/33", "a/8", "a\tb", "a" * 65]),
            rule(TOPIC, "t", READ, principal="User:eve\t10.0.0.1"),
            rule(TOPIC, "t*", READ),
            rule(TOPIC, "", READ, PREFIXED),
            rule(TOPIC, "*", READ, PREFIXED),
            rule(CLUSTER, "other", ALL),
            rule(6, "t", DESCRIBE),
            rule(TOPIC, "t", ANY),
            rule(TOPIC, "t", -1),
            rule(TOPIC, "t", READ, MATCH),
            rule(TOPIC, "t", READ, principal="eve"),
        ]
        self.assertEqual(
            admin.create(*wrong, *self.RULES), [Error.INVALID_REQUEST] * len(wrong) + [Error.NONE] * len(self.RULES)
        )
        for fields, rows in [
            ({"name": "orders"}, [0, 1, 4]),
            ({"name": "ord"}, [2]),
            ({"name": "ord*"}, []),
            ({"name": "*", "pattern": LITERAL}, [3]),
            ({"resource": TOPIC, "name": "orders", "pattern": MATCH}, [0, 1, 2, 3]),
            ({"name": "or", "pattern": MATCH}, [3]),
            ({"pattern": PREFIXED}, [2]),
            ({"name": "kafka-cluster", "pattern": LITERAL}, [5, 6, 7]),
            ({"operation": ALL}, [4]),
            ({"permission": DENY}, [3]),
            ({"principal": "User:*", "host": "*"}, [3]),
            ({"host": "a"}, []),
            ({"resource": 5}, []),
        ]:
            self.assertEqual(admin.rules(**fields), sorted(self.RULES[row] for row in rows), fields)
        many = [rule(TOPIC, f"t{i}", READ, principal="User:many") for i in range(1100)]
        self.assertEqual(admin.create(*many), [Error.NONE] * len(many))
        self.assertEqual(admin.delete(acl_filter(principal="User:many")), [sorted(many)])
        self.assertEqual((admin.create(), admin.delete(), admin.rules()), ([], [], sorted(self.RULES)))

    def test_rights(self):
        self.start()
        admin = self.admin()
        self.assertEqual(admin.create(*self.RULES) + [admin.set_user("eve")], [Error.NONE] * (len(self.RULES) + 1))
        eve = self.connect().login("eve")
        self.assertEqual(
            (eve.rules(), eve.quotas(), eve.produce("other")[0]),
            (Error.CLUSTER_AUTHORIZATION_FAILED, Error.CLUSTER_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED),
        )
        admin.create(rule(CLUSTER, "kafka-cluster", DESCRIBE_CONFIGS))
        self.assertEqual(
            (eve.rules(), eve.quotas(), eve.set_quota({"user": "eve"}, producer_byte_rate=None)),
            (Error.CLUSTER_AUTHORIZATION_FAILED, {}, Error.CLUSTER_AUTHORIZATION_FAILED),
        )
        self.own("acl", "add", "--principal", "eve", "--allow", "all", "--cluster")
        self.assertEqual(
            (eve.rules(), eve.set_quota({"user": "eve"}, producer_byte_rate=None)), (admin.rules(), Error.NONE)
        )
        self.assertEqual(
            (eve.create(rule(TOPIC, "*", ALL)), eve.delete(acl_filter())),
            ([Error.CLUSTER_AUTHORIZATION_FAILED], [Error.CLUSTER_AUTHORIZATION_FAILED]),
        )

    def test_rights_of_transactions(self):
        self.start()
        admin, pay = self.admin(), rule(TRANSACTIONAL_ID, "pay", WRITE, PREFIXED)
        admin.call(
            "CreateTopics",
            5,
            topics=[{"name": name, "num_partitions": 1, "replication_factor": 1} for name in ("t", "secret")],
        )
        self.assertEqual(
            admin.create(rule(TOPIC, "t", ALL), rule(GROUP, "g", READ)) + [admin.set_user("eve")],
            [Error.NONE, Error.NONE, Error.NONE],
        )
        theirs, producer = Producer(admin, "theirs", True).start(), Producer(
            self.connect().login("eve"), "pay-1", False
        )
        self.assertEqual(
            producer.find() + producer.init() + producer.add(("t", 0)) + producer.end(True),
            [Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED] * 4,
        )
        self.assertEqual((admin.create(pay), admin.rules(resource=TRANSACTIONAL_ID)), ([Error.NONE], [pay]))
        producer.start()
        self.assertEqual(
            producer.add(("t", 0), ("secret", 0)) + producer.produce("secret", 0, b"x"),
            [Error.OPERATION_NOT_ATTEMPTED, Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED],
        )
        self.assertEqual(
            producer.add_group("theirs") + producer.commit_offsets("theirs", ("t", 0, 1)),
            [Error.GROUP_AUTHORIZATION_FAILED, Error.GROUP_AUTHORIZATION_FAILED],
        )
        self.assertEqual(
            producer.add_group("g") + producer.commit_offsets("g", ("t", 0, 1), ("secret", 0, 1)),
            [Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED],
        )
        self.assertEqual(
            (
                producer.call("ListTransactions"),
                [row["transactional_id"] for row in producer.answer["transaction_states"]],
            ),
            ([Error.NONE], ["pay-1"]),
        )
        topics = [{"name": "secret", "partition_indexes": [0]}]
        self.assertEqual(
            producer.call("DescribeProducers", topics=topics)
            + producer.call("WriteTxnMarkers", markers=[{"topics": topics}]),
            [Error.TOPIC_AUTHORIZATION_FAILED, Error.CLUSTER_AUTHORIZATION_FAILED],
        )
        theirs.wire = producer.wire
        self.assertEqual(
            theirs.produce("t", 0, b"x") + theirs.commit_offsets("g", ("t", 0, 1)) + codes(theirs.state()),
            [Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED] * 3,
        )
        theirs.id = producer.id  # their producer id under eve's name
        self.assertEqual(theirs.produce("t", 0, b"x"), [Error.INVALID_PRODUCER_ID_MAPPING])

    def test_a_denial_hides_settings_from_grpc_too(self):
        self.start()
        admin = self.admin()
        self.assertEqual(admin.create(rule(TOPIC, "t", ALL)) + [admin.set_user("eve")], [Error.NONE, Error.NONE])
        options = ["--allow-plaintext", "--user", "eve", "--password-file", self.path("password"), "--json"]
        self.cli(self.host, "topic", "create", "t", options=options)
        self.assertIn("retention.ms", str(self.cli(self.host, "topic", "describe", "t", options=options).json))
        self.assertEqual(admin.create(rule(TOPIC, "t", DESCRIBE_CONFIGS, permission=DENY)), [Error.NONE])
        self.assertNotIn("retention.ms", str(self.cli(self.host, "topic", "describe", "t", options=options).json))


class KafkasMeaning(KafkaSecurityCase):
    """A rule from CreateAcls allows no more than in Kafka."""

    @staticmethod
    def operations(wire, topic):
        (row,) = wire.call(
            "Metadata",
            9,
            topics=[{"name": topic}],
            allow_auto_topic_creation=False,
            include_topic_authorized_operations=True,
        )["topics"]
        return (
            {bit for bit in range(13) if row["topic_authorized_operations"] >> bit & 1}
            if row["error_code"] != Error.TOPIC_AUTHORIZATION_FAILED
            else set()
        )

    @staticmethod
    def settings(wire, kind, name):
        """The errors of reading and of changing the settings of a topic (2), or those of the cluster (4)."""
        resource = {"resource_type": kind, "resource_name": name}
        change = {
            **resource,
            "configs": [
                {"name": "retention.ms" if name else "log.retention.ms", "config_operation": 0, "value": "86400000"}
            ],
        }
        return [
            wire.call("DescribeConfigs", 4, resources=[resource])["results"][0]["error_code"],
            wire.call("IncrementalAlterConfigs", 1, resources=[change])["responses"][0]["error_code"],
        ]

    def test_each_operation(self):
        self.start()
        admin = self.admin()
        admin.call(
            "CreateTopics", 5, topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )
        self.assertEqual(admin.set_user("eve"), Error.NONE)
        eve = self.connect().login("eve")

        def only(*fields):
            admin.delete(acl_filter())
            self.assertEqual(admin.create(rule(*fields)), [Error.NONE])

        for operation, settings in [
            (READ, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
            (WRITE, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
            (CREATE, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
            (DELETE, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
            (DESCRIBE, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
            (DESCRIBE_CONFIGS, [Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED]),
            (ALTER_CONFIGS, [Error.NONE, Error.NONE]),
            (ALTER, [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED]),
        ]:
            only(TOPIC, "t", operation)
            visible = set() if operation in (CREATE, DESCRIBE_CONFIGS, ALTER_CONFIGS) else {operation, DESCRIBE}
            self.assertEqual((self.operations(eve, "t"), self.settings(eve, 2, "t")), (visible, settings), operation)
        grown = eve.call(
            "CreatePartitions", 3, topics=[{"name": "t", "count": 2, "assignments": None}], timeout_ms=600000
        )
        self.assertEqual(grown["results"][0]["error_code"], Error.NONE)
        only(TOPIC, "new", CREATE)
        (created,) = eve.call(
            "CreateTopics", 5, topics=[{"name": "new", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )["topics"]
        self.assertEqual(
            (created["error_code"], created["topic_config_error_code"]), (Error.NONE, Error.TOPIC_AUTHORIZATION_FAILED)
        )
        for operation, settings in [
            (DESCRIBE, [Error.CLUSTER_AUTHORIZATION_FAILED, Error.CLUSTER_AUTHORIZATION_FAILED]),
            (ALTER, [Error.CLUSTER_AUTHORIZATION_FAILED, Error.CLUSTER_AUTHORIZATION_FAILED]),
            (DESCRIBE_CONFIGS, [Error.NONE, Error.CLUSTER_AUTHORIZATION_FAILED]),
            (ALTER_CONFIGS, [Error.NONE, Error.NONE]),
        ]:
            only(CLUSTER, "kafka-cluster", operation)
            self.assertEqual(self.settings(eve, 4, ""), settings, operation)
        for operation in (DESCRIBE_CONFIGS, ALTER_CONFIGS):
            only(GROUP, "g", operation)
            self.assertEqual(
                eve.call("DescribeGroups", 5, groups=["g"])["groups"][0]["error_code"], Error.GROUP_AUTHORIZATION_FAILED
            )
            only(TRANSACTIONAL_ID, "pay", operation)
            self.assertEqual(Producer(eve, "pay", False).find(), [Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED])

    def test_other_rules_keep_their_meaning(self):
        self.start()
        admin, stored, new = self.admin(), rule(TOPIC, "stored", ALTER), rule(TOPIC, "new", ALTER)
        self.assertEqual(admin.set_user("eve"), Error.NONE)
        self.own("acl", "add", "--principal", "eve", "--allow", "alter", "--topic", "stored")
        eve = self.connect().login("eve")
        self.assertEqual(admin.create(stored, new), [Error.NONE, Error.NONE])
        wide = {ALTER, DESCRIBE, ALTER_CONFIGS, DESCRIBE_CONFIGS}
        self.assertEqual([self.operations(eve, name) for name in ("stored", "new")], [wide, {ALTER, DESCRIBE}])
        self.own("acl", "add", "--principal", "eve", "--allow", "alter", "--topic", "new")
        self.assertEqual((self.operations(eve, "new"), admin.rules(name="new")), (wide, [new]))
        self.own("acl", "remove", "--principal", "eve", "--allow", "alter", "--topic", "new")
        self.assertEqual((self.operations(eve, "new"), admin.rules(name="new")), (set(), []))

    def test_a_denial_for_all_users_covers_every_client(self):
        ca = certificates.Authority(self.path("ca"))
        self.start(
            *ca.sets("transport_kafka", tls="accept", client_certificate="accept"), "plugins.auth_acl.anonymous=rules"
        )
        admin, clients = self.admin(), [self.connect(tls=ca.context(ca.client("app"))), self.connect()]
        self.assertEqual(
            admin.create(
                *(rule(TOPIC, "*", DESCRIBE, principal=name) for name in ("Cert:app", "User:anonymous")),
                rule(TOPIC, "all", ALL, principal="User:*", permission=DENY),
                rule(TOPIC, "anonymous", ALL, principal="User:ANONYMOUS", permission=DENY),
            ),
            [Error.NONE] * 4,
        )
        self.own("acl", "add", "--principal", "User:*", "--deny", "all", "--topic", "own")
        self.assertEqual(
            [[name for name in ("all", "anonymous", "own") if self.operations(wire, name)] for wire in clients],
            [["anonymous", "own"], ["own"]],
        )

    def test_a_rule_names_the_subject_of_a_certificate(self):
        self.check_subjects()

    def test_the_subject_with_grpcs_core(self):
        self.check_subjects("plugins.transport_grpc.file=transport_grpc_core.so", "plugins.transport_grpc.tls=require")

    def check_subjects(self, *sets):
        def statuses(pair):
            """Whether the Kafka, gRPC and HTTP ports let it describe the cluster."""
            options = ["--tls-ca", ca.file, "--tls-certificate", pair.certificate, "--tls-key", pair.key]
            try:
                with urllib.request.urlopen(
                    f"https://localhost:{self.host.http.rsplit(':', 1)[1]}/version", context=ca.context(pair)
                ):
                    http = True
            except urllib.error.HTTPError as error:
                http = error.close()
            return [
                self.connect(tls=ca.context(pair)).rules() != Error.CLUSTER_AUTHORIZATION_FAILED,
                self.cli(self.host, "cluster", "describe", options=options, status=None).status == 0,
                bool(http),
            ]

        ca = certificates.Authority(self.path("ca"))
        self.start(
            *ca.sets("transport_kafka", "transport_grpc", tls="accept", client_certificate="accept"),
            *ca.sets("metrics_prom", client_certificate="accept"),
            *sets,
        )
        ours, theirs = (
            ca.custom(file, subject)
            for file, subject in [("ours", "/C=DE/O=Shop, Inc./CN=app/emailAddress=a@b"), ("theirs", "/O=Other/CN=app")]
        )
        subject = r"User:1.2.840.113549.1.9.1=#1603614062,CN=app,O=Shop\, Inc.,C=DE"
        admin, before = self.admin(), self.connect(tls=ca.context(ours))
        admin.call(
            "CreateTopics", 5, topics=[{"name": "t", "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )
        self.assertEqual(
            admin.create(rule(TOPIC, "t", WRITE, principal="Cert:app"))
            + [admin.set_quota({"user": "Cert:app"}, producer_byte_rate=1000)],
            [Error.NONE, Error.NONE],
        )
        producer_id = harness.until(
            "an ID", lambda: max(before.call("InitProducerId", 4, transactional_id=None)["producer_id"], 0)
        )
        self.assertEqual(
            admin.create(
                *(
                    rule(CLUSTER, "kafka-cluster", DESCRIBE, principal=name)
                    for name in (subject, "User:CN=app", "User:CN=*", "User:O=\u00e4")
                )
            ),
            [Error.NONE, Error.NONE, Error.INVALID_REQUEST, Error.INVALID_REQUEST],
        )
        self.assertEqual((statuses(ours), statuses(theirs), before.is_served()), ([True] * 3, [False] * 3, False))
        partition = {
            "index": 0,
            "records": kafka_wire.batch([bytes(100000)], producer_id=producer_id, producer_epoch=0, base_sequence=0),
        }
        answer = self.connect(tls=ca.context(ours)).call(
            "Produce", 9, acks=-1, timeout_ms=600000, topic_data=[{"name": "t", "partition_data": [partition]}]
        )
        self.assertEqual(
            (answer["responses"][0]["partition_responses"][0]["error_code"], answer["throttle_time_ms"] > 0),
            (Error.NONE, True),
            "it keeps the rules, producer IDs and quota of Cert:app",
        )
        admin.delete(acl_filter(principal=subject))
        denial = rule(TOPIC, "t", ALL, principal=subject, host="127.0.0.1", permission=DENY)
        self.assertEqual(admin.create(denial), [Error.NONE])
        self.assertEqual(
            [self.operations(self.connect(tls=ca.context(pair)), "t") for pair in (ours, theirs)],
            [set(), {WRITE, DESCRIBE}],
        )


class Cluster(KafkaSecurityCase, cluster.ClusterCase):
    def test_all_nodes_agree(self):
        def logs_in(node, user):
            try:
                with Wire(node.kafka) as wire:
                    return wire.login(user, mechanism=SHA_512).is_served()
            except (Refused, kafka_wire.Closed):
                return False

        nodes = self.cluster()
        config = self.config(nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
        nodes.start()
        for node in nodes.running:
            harness.until("the superuser's second verifier", lambda: logs_in(node, "admin"))
        admins = [self.enterContext(Wire(node.kafka)).login("admin") for node in nodes.running]
        harness.until("the user is created", lambda: admins[0].set_user("eve", 2) == Error.NONE)
        harness.until(
            "the quota is stored", lambda: admins[1].set_quota({"user": "eve"}, consumer_byte_rate=5) == Error.NONE
        )
        harness.until("another node has the quota", lambda: admins[2].quotas() == {("user", "eve"): {FETCH_RATE: 5}})
        eve = self.enterContext(Wire(nodes[3].kafka)).login("eve", mechanism=SHA_512)
        harness.until(
            "the user is deleted",
            lambda: admins[1].alter_users(deletions=[{"name": "eve", "mechanism": 2}])["eve"] in (0, 91),
        )
        harness.until("another node closes the connection", lambda: not eve.is_served())


class OpenNode(KafkaSecurityCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()

    def test_security_is_disabled(self):
        wire = self.connect()
        self.assertEqual(
            (wire.handshake("PLAIN"), wire.rules(), wire.create(rule(TOPIC, "t", READ)), wire.delete(acl_filter())),
            (Error.ILLEGAL_SASL_STATE, Error.SECURITY_DISABLED, [Error.SECURITY_DISABLED], [Error.SECURITY_DISABLED]),
        )
        self.assertEqual(
            (wire.users(), wire.users(["eve"]), wire.set_user("eve")),
            ({}, {"eve": Error.RESOURCE_NOT_FOUND}, Error.SECURITY_DISABLED),
        )
        self.host.wait_log("sasl_refused")

    def test_quotas_of_time_and_of_topic_changes(self):
        wire = self.connect()
        self.assertEqual(
            wire.set_quota({"client-id": "busy"}, request_percentage=0.5, controller_mutation_rate=None), Error.NONE
        )
        self.assertEqual(wire.set_quota({"client-id": "maker"}, controller_mutation_rate=0.001), Error.NONE)
        self.assertEqual(wire.set_quota({"client-id": "maker"}, producer_byte_rate=7), Error.NONE)
        self.assertEqual(
            wire.quotas(),
            {
                ("client-id", "busy"): {"request_percentage": 0.5},
                ("client-id", "maker"): {"controller_mutation_rate": 0.001, PRODUCE_RATE: 7},
            },
        )
        for name, code in [("a", Error.NONE), ("b", Error.THROTTLING_QUOTA_EXCEEDED)]:
            answer = self.connect(client_id="maker").call(
                "CreateTopics", 6, topics=[{"name": name, "num_partitions": 1, "replication_factor": 1}]
            )
            self.assertEqual(
                (answer["topics"][0]["error_code"], answer["throttle_time_ms"] > 0), (code, code != Error.NONE)
            )
        busy = self.connect(client_id="busy")
        self.assertTrue(any(busy.call("Metadata", 4, topics=[])["throttle_time_ms"] > 0 for _ in range(100000)))
        harness.until(
            "the log",
            lambda: {(line["client_id"], line["quota"]) for line in self.host.events("quota_exceeded")}
            == {("maker", "controller_mutation_rate"), ("busy", "request_percentage")},
        )

    def test_quotas_are_stored_and_applied(self):
        wire = self.connect()
        self.cli(self.host, "topic", "create", "--name", "t")
        for version, entity in enumerate([{"user": "eve"}, {"user": None}]):
            self.assertEqual(
                wire.set_quota(entity, version, producer_byte_rate=2.0**63, consumer_byte_rate=1e9), Error.NONE
            )
        self.assertEqual(wire.set_quota({"user": "eve"}, producer_byte_rate=None), Error.NONE)
        self.assertEqual(wire.set_quota({"client-id": "slow"}, producer_byte_rate=1), Error.NONE)
        self.assertEqual(wire.set_quota({"client-id": None}, validate_only=True, producer_byte_rate=1), Error.NONE)
        for entity in [
            {},
            {"user": "a\tb"},
            {"user": "a", "client-id": "b" * 256},
            {"ip": "127.0.0.1"},
            {"user": ""},
            {"client-id": "*"},
            {"client-id": "a\tb"},
        ]:
            self.assertEqual(wire.set_quota(entity, producer_byte_rate=1), Error.INVALID_REQUEST, entity)
        for rates in [
            {"connection_creation_rate": 1},
            {"request_percentage": -1},
            *({PRODUCE_RATE: value} for value in [0, -1, 1.5, 1e30, float("nan")]),
        ]:
            self.assertEqual(wire.set_quota({"user": "a"}, **rates), Error.INVALID_REQUEST, rates)
        self.host.stop()
        self.host.start()
        wire = self.connect()
        eve, slow = {("user", "eve"): {FETCH_RATE: 1e9}}, {("client-id", "slow"): {PRODUCE_RATE: 1}}
        default = {("user", None): {PRODUCE_RATE: 2.0**63, FETCH_RATE: 1e9}}
        self.assertEqual(wire.quotas(version=1), {**eve, **slow, **default})
        self.assertEqual(
            [wire.quotas(("user", *match)) for match in [(0, "eve"), (1, None), (2, None), (0, None)]],
            [eve, default, {**eve, **default}, Error.INVALID_REQUEST],
        )
        self.assertEqual(
            [
                wire.quotas(strict=True),
                wire.quotas(("user", 2, None), ("client-id", 2, None)),
                wire.quotas(("x", 2, None)),
            ],
            [{}, {}, Error.UNSUPPORTED_VERSION],
        )
        self.assertEqual(wire.set_quota({"user": None}, producer_byte_rate=None), Error.NONE)  # it comes first
        harness.until("the partition", lambda: wire.produce() == (Error.NONE, 0))
        code, delay_ms = self.connect(client_id="slow").produce(size=100000)
        self.assertEqual((code, delay_ms > 0), (Error.NONE, True))
        self.assertEqual(wire.set_quota({"client-id": "slow"}, producer_byte_rate=None), Error.NONE)
        self.assertEqual(self.connect(client_id="slow").produce(size=100000), (Error.NONE, 0))
        self.assertEqual(self.host.events("users_ignored"), [])


if __name__ == "__main__":
    harness.main()
