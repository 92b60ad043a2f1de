#!/usr/bin/env tests/python
"""A rule or a quota applies to the clients that it names, on each port. Otherwise it is refused, or gets a warning."""

import re
import subprocess

import harness
import kafka_wire
from kafka_wire import Error
from protocol_case import ProtocolCase, listener, protocol
from secured_node import DENIED, PASSWORD, rule

VALUE = b"x" * 2000
TOPIC, WRITE, LITERAL, DENY, ALLOW = 2, 4, 3, 2, 3
ANONYMOUS_ALLOWED = 'anonymous = "allow";'


class Kafka:
    """A client on one port. Its calls return False if they are denied, and True also if they are throttled."""

    def __init__(self, case, user=None, certificate=None):
        tls = case.ca.context(certificate and case.ca.client(certificate))
        self.wire = case.enterContext(kafka_wire.Connection(case.host.kafka, tls=tls))
        if user:
            self.wire.call("SaslHandshake", 1, mechanism="PLAIN")
            self.wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{PASSWORD}".encode())

    def write(self):
        rows = [{"name": "in", "partition_data": [{"records": kafka_wire.batch([VALUE])}]}]
        answer = self.wire.call("Produce", 9, acks=1, timeout_ms=600000, topic_data=rows)
        return answer["responses"][0]["partition_responses"][0]["error_code"] == Error.NONE

    def read(self):
        rows = [{"topic": "out", "partitions": [{"partition_max_bytes": 10000}]}]
        answer = self.wire.call("Fetch", 11, replica_id=-1, topics=rows)
        return answer["responses"][0]["partitions"][0]["error_code"] == Error.NONE

    def add(self, principal, permission=ALLOW, host="*"):
        """Create a rule about writing to the topic `in`, and return the error code."""
        names = {"resource_type": TOPIC, "resource_name": "in", "resource_pattern_type": LITERAL}
        row = {**names, "principal": principal, "host": host, "operation": WRITE, "permission_type": permission}
        return self.wire.call("CreateAcls", 1, creations=[row])["results"][0]["error_code"]

    def limit(self, entity, key="producer_byte_rate", value=None):
        """Set a rate, or remove it, and return the error code."""
        entity = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
        entry = {"entity": entity, "ops": [{"key": key, "value": value or 0, "remove": value is None}]}
        return self.wire.call("AlterClientQuotas", 0, entries=[entry])["entries"][0]["error_code"]


class Grpc:
    def __init__(self, case, user=None, certificate=None):
        self.caller = case.caller(case.host, certificate)
        if user:
            self.caller.login(user)

    def write(self):
        code = self.caller.code("Produce", partitions=[{"topic": "in", "records": [{"value": VALUE}]}])
        assert code in ("OK", "THROTTLED", DENIED), code
        return code != DENIED

    def read(self):
        code = self.caller.code("Fetch", partitions=[{"topic": "out"}])
        assert code in ("OK", "THROTTLED", DENIED), code
        return code != DENIED


class Gateway:
    def __init__(self, case, user=None, certificate=None):
        tls = case.ca.context(certificate and case.ca.client(certificate))
        self.connect = lambda: case.connect(case.host, f"LOGIN {user} {PASSWORD}" if user else "LOGIN", tls=tls)

    def write(self):
        with self.connect() as client:
            return client.ask(f"PUB in {VALUE.decode()}").startswith("ACK")

    def read(self):
        with self.connect() as client:
            return client.ask("SUB out") == "OK" and client.read().startswith("MSG")


class RuleEffectCase(ProtocolCase):
    def begin(self, options=ANONYMOUS_ALLOWED):
        self.base = self.configure(protocol(options="from_start = true;"), listener())
        tls = self.ca.sets("transport_kafka", "tcp", tls="accept", client_certificate="accept")
        self.host = self.secured(
            *tls, "broker.quota_window_ms=1", options=f"password_iterations = 4096; {options}", base=self.base
        ).start()

        self.admin, self.kafka_admin = self.caller(self.host).login("admin"), Kafka(self, "admin")
        self.admin.call("CreateUser", name="eve", password=PASSWORD)
        for topic in "in", "out":
            self.admin.call("CreateTopic", name=topic)
        self.admin.call("Produce", partitions=[{"topic": "out", "records": [{"value": VALUE}]}])

    def own(self, line, *args, **options):
        login = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        return self.cli(self.host, *line.split(), *args, options=login, **options)

    def findings(self, kind, run=None):
        rows = (run or self.own)("doctor", "--json", status=None).json["findings"]
        return sorted(row["what"] for row in rows if row["name"].startswith(f"{kind}_without_effect"))


class Applied(RuleEffectCase):
    PORTS = Kafka, Grpc, Gateway
    CLIENTS = {"User:eve": {"user": "eve"}, "Cert:app": {"certificate": "app"}, "User:anonymous": {}}

    def open_to_all(self, options=ANONYMOUS_ALLOWED):
        self.begin(options)
        self.admin.call("AddAcls", acls=[rule(name, "all", "topic", "*") for name in self.CLIENTS])

    def check_denials(self, options, names):
        self.open_to_all(options)
        for name, named in names.items():
            acls = [rule(name, "write", "topic", "in", deny=True), rule(name, "read", "topic", "o*", deny=True)]
            self.admin.call("AddAcls", acls=acls)
            for principal, login in self.CLIENTS.items():
                clients = [port(self, **login) for port in self.PORTS]
                results = [(client.write(), client.read()) for client in clients]
                self.assertEqual(results, [(principal != named,) * 2] * 3, (name, principal))
            self.admin.call("RemoveAcls", acls=acls)

    def test_deny_rules(self):
        subject = "User:" + self.subject()
        names = {"User:*": "User:eve", "Cert:*": "Cert:app", subject: "Cert:app", "User:eve\t10.0.0.1": None}
        names.update({f"{name}\t127.0.0.0/8": name for name in self.CLIENTS})
        self.check_denials('anonymous = "rules";', names)

    def test_deny_rules_while_anonymous_clients_are_allowed(self):
        self.check_denials(ANONYMOUS_ALLOWED, {"User:anonymous": "User:anonymous", "User:eve": "User:eve"})
        self.assertEqual(self.kafka_admin.add("User:ANONYMOUS", DENY), Error.NONE)
        self.assertEqual([port(self).write() for port in self.PORTS], [False] * 3)
        self.assertEqual(self.findings("rule"), [])

    def subject(self):
        command = ["openssl", "x509", "-noout", "-subject", "-nameopt", "RFC2253", "-in"]
        output = subprocess.check_output([*command, self.ca.client("app").certificate], text=True)
        return output.strip().removeprefix("subject=")

    def throttled(self, quota):
        metrics = self.get(self.host, "/metrics", token=self.admin.token)[1]
        return sum(map(int, re.findall(rf'\nstreamit_quota_throttled_total{{quota="{quota}".*}} (\d+)', metrics)))

    def check_quota(self, entity, login, key, value, quota):
        self.assertEqual(self.kafka_admin.limit(entity, key, value), Error.NONE)
        for port in self.PORTS:
            client, before = port(self, **login), self.throttled(quota)
            call = client.read if key == "consumer_byte_rate" else client.write

            def is_throttled():
                self.assertEqual([call(), call()], [True, True])
                return self.throttled(quota) > before

            harness.until(f"{key} of {entity} slows {port.__name__}", is_throttled)
        self.assertEqual(self.kafka_admin.limit(entity, key), Error.NONE)

    def test_each_rate(self):
        self.open_to_all()
        for rate in ("consumer_byte_rate", 20000, "fetch_bytes_per_s"), ("request_percentage", 1, "request_percentage"):
            self.check_quota({"user": "eve"}, {"user": "eve"}, *rate)

    def test_each_entity(self):
        self.open_to_all()
        for entity, login in [
            ({"user": "eve"}, {"user": "eve"}),
            ({"user": "Cert:app"}, {"certificate": "app"}),
            ({"user": "anonymous"}, {}),
            ({"user": "ANONYMOUS"}, {}),
            ({"user": "ANONYMOUS", "client-id": None}, {}),
            ({"user": None}, {"certificate": "app"}),
            ({"client-id": None}, {}),
        ]:
            self.check_quota(entity, login, "producer_byte_rate", 20000, "produce_bytes_per_s")


class NotApplied(RuleEffectCase):
    def test_mistakes_in_rules_are_refused(self):
        self.begin('anonymous = "rules";')
        for principal, host, reason in [
            ("User:ANONYMOUS", "*", "lower case"),
            ("User:CN=app, O=Shop", "*", "RFC 2253"),
            ("User:cn=app", "*", "RFC 2253"),
            ("User:EMAILADDRESS=a@b,CN=app", "*", "RFC 2253"),
            ("User:CN=app,", "*", "RFC 2253"),
            ("Cert:CN=app", "*", "common name"),
            ("eve", "0.0.0.0", "no client has this address"),
            ("eve", "::", "no client has this address"),
        ]:
            result = self.own("acl add --deny write --topic in", "--principal", principal, "--host", host, status=1)
            self.assertIn(reason, result.err)
        self.assertEqual(self.kafka_admin.add("User:ANONYMOUS"), Error.INVALID_REQUEST)
        self.assertEqual(len(self.admin.call("ListAcls").acls), 0)

        names = r"User:1.2.3=#16,CN=a\, b+UID=c,O=d e", "User:eve\t0.0.0.0/0", "User:anonymous", "Cert:*"
        self.assertEqual(
            self.admin.call("AddAcls", acls=[rule(name, "read", "topic", "t") for name in names]).warning, ""
        )

        # The same name is right for a user with a password.
        self.admin.call("CreateUser", name="ANONYMOUS", password=PASSWORD)
        self.assertEqual(self.kafka_admin.add("User:ANONYMOUS"), Error.NONE)
        self.assertEqual((Kafka(self, "ANONYMOUS").write(), Kafka(self).write()), (True, False))
        self.assertEqual(self.findings("rule"), [])

        # Without the user, this is the rule that an older version has stored.
        for mechanism in 1, 2:
            self.kafka_admin.wire.call(
                "AlterUserScramCredentials", 0, deletions=[{"name": "ANONYMOUS", "mechanism": mechanism}]
            )
        self.assertFalse(Kafka(self).write())
        self.assertRegex("".join(self.findings("rule")), '^the rule "allow User:ANONYMOUS write topic in" .*lower case')

    def test_other_rules_get_a_warning(self):
        self.begin("")
        for line, reason in [
            ("--principal admin --deny write --topic in", "superuser"),
            ("--principal anonymous --allow write --topic in", '"refuse"'),
            ("--principal Oidc:app --allow write --topic in", "identity provider"),
            ("--principal eve --allow cluster_action --cluster", "no request needs"),
        ]:
            self.assertRegex(self.own(f"acl add {line}").err, f"^warning: the rule .* has no effect: .*{reason}")
            self.assertRegex("".join(self.findings("rule")), reason)
            self.assertEqual(self.own(f"acl remove {line}").err, "")
        self.assertEqual(self.own("acl add --principal anonymous --deny write --topic in").err, "")
        self.assertEqual(self.findings("rule"), [])

        long_name = [rule("User:admin", "read", "group", "g" + "\u00e4" * 100, deny=True)]  # it is cut in a character
        self.assertIn("superuser", self.admin.call("AddAcls", acls=long_name).warning)
        self.admin.call("RemoveAcls", acls=long_name)

        self.own("acl add --principal anonymous --allow alter --cluster --full")
        for mode, count in ("allow", 1), ("rules", 0), ("refuse", 1):
            self.config(f'password_iterations = 4096; anonymous = "{mode}";', base=self.base)
            self.own("reload")
            self.assertEqual(len(self.findings("rule")), count, mode)

    def test_doctor_names_what_kafkas_api_has_stored(self):
        self.begin()
        rules = ("User:bob", ALLOW), ("User:bob", DENY), ("User:eve", DENY, "alpha"), ("User:eve", ALLOW)
        self.assertEqual({self.kafka_admin.add(*each) for each in rules}, {Error.NONE})
        self.assertEqual(self.kafka_admin.add("User:*"), Error.NONE)
        for text in "User:bob", "alpha", "without a password":
            harness.until(text, lambda: any(text in line["message"] for line in self.host.events("no_effect")))

        missing, host = self.findings("rule")
        self.assertRegex(missing, 'User:bob write topic in" and 1 more have no effect: the user does not exist')
        self.assertRegex(host, "deny User:eve from alpha .* not an IP address")
        self.admin.call("CreateUser", name="bob", password=PASSWORD)
        self.assertEqual(self.findings("rule"), [host])

        for i in range(9):
            self.kafka_admin.add(f"User:u{i}")
        self.assertEqual(len(self.findings("rule")), 10)
        self.kafka_admin.add("User:u9")
        self.assertEqual(self.findings("rule")[0], "1 more have no effect")

    def test_quotas(self):
        self.begin()
        names = "CN=app", "Cert:CN=app", "Cert:*", "ev*", "User:eve", "Ldap:eve", "\u00e4"
        for entity in [*({"user": name} for name in names), {"client-id": "\u00e4"}]:
            for whole in entity, {"user": None, "client-id": "c", **entity}:
                self.assertEqual(self.kafka_admin.limit(whole, value=1000), Error.INVALID_REQUEST, whole)
                self.assertEqual(self.kafka_admin.limit(whole), Error.NONE)  # an older version may have stored it
        self.assertIn("Cert:app", self.own("quota set --principal CN=app producer_byte_rate=1", status=1).err)
        self.assertIn("superuser", self.own("quota set --principal admin request_percentage=1", status=1).err)

        for name in "eve", "admin", "Cert:app", "ANONYMOUS", "*":
            self.assertEqual(self.own(f"quota set --principal {name} producer_byte_rate=1M").err, "")
        self.assertEqual(self.findings("quota"), [])

        for name, reason in ("bob", "does not exist"), ("Oidc:app", "identity provider"):
            self.assertRegex(
                self.own(f"quota set --principal {name} producer_byte_rate=1M").err, f"^warning: .*{reason}"
            )
        self.assertEqual(self.own("quota remove --principal Oidc:app").err, "")
        self.assertEqual(self.findings("quota"), ["the quota of User:bob has no effect: the user does not exist"])
        self.admin.call("CreateUser", name="bob", password=PASSWORD)
        self.admin.call("DeleteUser", name="eve")
        self.assertEqual(self.findings("quota"), [])
        self.assertNotIn("eve", self.own("quota list").out)

    def test_quotas_without_authentication(self):
        rows = '{ principal = "User:CN=app"; requests_per_s = 1; }, { principal = "User:admin"; }'
        text = harness.read(harness.CONFIG).decode().replace("broker: {", f"broker: {{ quotas: ({rows});", 1)
        node = self.node(config=self.write("node.cfg", text)).start()
        self.assertRegex(node.wait_log("no_effect")["message"], "^broker.quotas: .*User:CN=app")

        def run(*args, **options):
            return self.cli(node, *args, **options)

        self.assertIn("auth plugin", run("quota", "set", "--principal", "eve", "producer_byte_rate=1").err)
        configured, stored = self.findings("quota", run)
        self.assertRegex(configured + stored, "User:CN=app .*User:eve ")


if __name__ == "__main__":
    harness.main()
