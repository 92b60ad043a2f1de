#!/usr/bin/env tests/python
"""Identity providers on all ports, with the htpasswd example beside auth_oidc; and SASL with the auth template."""

import json
import os
import subprocess

import kafka
from kafka.net.sasl.oauth import AbstractTokenProvider

import cluster
import harness
import kafka_wire
import oidc
from identity_case import HTPASSWD, PLUGINS, IdentityCase, sasl_plain
from oidc_case import ACCEPTED, REFUSED, SASL_FAILED
from secured_node import DENIED, PASSWORD, STRANGER, rule


class Node(IdentityCase):
    def test_logins_end_with_their_line(self):
        node = self.started()
        for user in "alice", "admin":
            self.assertEqual(self.logins(node, user), ACCEPTED)
        for user, password in ("alice", "wrong"), ("alice", ""), ("nobody", PASSWORD), ("admin", "of the file"):
            self.assertEqual(self.logins(node, user, password), REFUSED)
        self.assertEqual(self.results(node, self.token()), ACCEPTED)
        self.assertEqual(sasl_plain(self.wire(node), "$token", self.token()), 0)

        names = "boss", "alice", "bob"
        callers, wires = [self.caller(node, tls=False).login(name) for name in names], [self.wire(node) for _ in names]
        self.assertEqual([sasl_plain(wire, name, PASSWORD) for wire, name in zip(wires, names)], [0, 0, 0])
        self.write("users", harness.read(self.path("users")).decode()[:50])
        self.assertIn("line 1: the hash has a wrong", self.command(node, callers[0].token, "reload", status=1).err)
        self.write("users", "\ufeff \r\nalice:$apr1$a$b\r\n")
        self.assertIn("line 2: this kind of hash", self.command(node, callers[0].token, "reload", status=1).err)
        self.assertEqual(self.logins(node, "alice"), ACCEPTED)

        self.users(boss=PASSWORD, alice="a new one")
        self.assertRegex(self.command(node, callers[0].token, "reload").out, "staff .* has read its files again")
        self.assertEqual([caller.code("ListTopics") for caller in callers], ["OK", STRANGER, STRANGER])
        self.assertEqual([wire.is_served() for wire in wires], [True, False, False])
        self.assertEqual((self.logins(node, "alice"), self.logins(node, "alice", "a new one")), (REFUSED, ACCEPTED))
        self.assertTrue(self.audit(node, action="login", principal="Staff:alice"))
        self.assertNotIn(PASSWORD, json.dumps(self.audit(node)) + node.log_text())

    def test_rules_and_quotas_name_its_users(self):
        node = self.started()
        boss, alice = (self.caller(node, tls=False).login(name) for name in ("boss", "alice"))
        topics = {"own": "Staff:alice", "all": "Staff:*", "users": "User:*", "jwt": "Oidc:alice"}
        for topic, principal in topics.items():
            boss.call("CreateTopic", name=topic)
            self.command(node, boss.token, "acl", "add", "--principal", principal, "--allow", "write", "--topic", topic)
        self.assertEqual([alice.code("DescribeTopic", name=topic) for topic in topics], ["OK", "OK", DENIED, DENIED])
        self.assertEqual(boss.code("AddAcls", acls=[rule("Stuff:alice", "read", "topic", "t")]), "INVALID_ARGUMENT")
        self.assertEqual(self.bearer(node, self.token(sub="boss")).code("ListUsers"), DENIED)

        admin, producer = self.wire(node), self.wire(node)
        self.assertEqual((sasl_plain(admin, "boss", PASSWORD), sasl_plain(producer, "alice", PASSWORD)), (0, 0))
        entity = {"entity_type": "user", "entity_name": "Staff:alice"}
        rate = {"key": "producer_byte_rate", "value": 1000}
        admin.call("AlterClientQuotas", 0, entries=[{"entity": [entity], "ops": [rate]}])
        rows = [{"name": "own", "partition_data": [{"index": 0, "records": kafka_wire.batch([bytes(200000)])}]}]
        response = producer.call("Produce", 9, acks=1, timeout_ms=600000, topic_data=rows)
        self.assertGreater(response["throttle_time_ms"], 0)

    def test_real_clients_with_tls(self):
        node = self.secured(*self.ca.sets("transport_kafka", tls="accept"), options="").start()
        self.assertEqual(sasl_plain(self.wire(node), "boss", PASSWORD), SASL_FAILED)
        login = ["--tls-ca", self.ca.file, "--user", "boss", "--password-file", self.password_file]
        self.cli(node, "topic", "create", "t", options=login)

        kcat = ["kcat", "-P", "-b", node.kafka, "-t", "t", "-m", str(int(harness.WAIT_S))]
        kcat += ["-Xsecurity.protocol=sasl_ssl", f"-Xssl.ca.location={self.ca.file}", "-Xsasl.mechanism=PLAIN"]
        subprocess.run([*kcat, "-Xsasl.username=boss", f"-Xsasl.password={PASSWORD}"], input=b"x\n", check=True)
        self.assertEqual(self.cli(node, "consume", "t", "--from", "beginning", "--until-end", options=login).out, "x\n")

    def test_bad_configurations(self):
        for text, options in [
            ("cannot be User:NAME", {"instance": "user", "superusers": '"admin"'}),
            ("would both be Oidc:NAME", {"instance": "oidc", "superusers": '"admin"'}),
            ("has the users Staff:NAME", {"instance": "other"}),
        ]:
            self.assertIn(text, self.daemon("--config", self.config(**options), "--check").err)
        alone = oidc.with_plugin(self.write("open.cfg", harness.read(harness.CONFIG).decode()), self.provider.issuer)
        self.assertIn("add the plugin auth_acl", self.daemon("--config", alone, "--check").err)

    def test_an_auth_plugin_without_users_gets_the_secret_of_sasl(self):
        plugin = f'mine: {{ file = "{PLUGINS}/template_auth.so"; token = "the-token"; }};'
        text = harness.read(harness.CONFIG).decode().replace("plugins: {", "plugins: { " + plugin, 1)
        node = self.node(config=self.write("node.cfg", text), sets=["broker.auth=mine"]).start()
        for token, expected in ("the-token", ACCEPTED), ("another", REFUSED):
            self.assertEqual((self.logins(node, "any", token), self.results(node, token)), (expected, expected))

        class Provider(AbstractTokenProvider):
            def token(self):
                return "the-token"

        consumer = kafka.KafkaConsumer(
            bootstrap_servers=node.kafka,
            api_version=(2, 4),
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=Provider(),
        )
        self.addCleanup(consumer.close)
        self.cli(node, "topic", "create", "t")
        self.assertEqual(consumer.topics(), {"t"})

    def test_conformance(self):
        keys = self.write("keys", json.dumps({"keys": [oidc.jwk("ec")]}))
        of_oidc = [f"issuer={self.provider.issuer}", f"audience={oidc.AUDIENCE}", f"jwks_file={keys}"]
        for plugin, sets, login in [
            (HTPASSWD, [f"path={self.users(alice=PASSWORD)}"], f"alice:{PASSWORD}"),
            (os.path.join(harness.BUILD, "lib", "streamit", "auth_oidc.so"), of_oidc, ":" + self.token()),
        ]:
            command = [os.path.join(harness.BUILD, "bin", "streamit-conform"), plugin, "--dir", self.folder]
            command += ["--seed=1", f"--login={login}", *(f"--set={option}" for option in sets)]
            self.assertIn(" 0 failed, 0 skipped", subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout)


class Cluster(IdentityCase, cluster.ClusterCase):
    def test_a_token_is_valid_on_all_nodes_without_any_local_user(self):
        nodes = self.cluster()
        config = self.config(superusers='"Staff:boss"', base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
        first = self.caller(nodes.start()[1], tls=False)

        def is_accepted_everywhere():
            token = first.login("boss").token
            return all(self.bearer(node, token).code("ListUsers") == "OK" for node in nodes.nodes.values())

        harness.until("the node serves", lambda: first.code("Login", user="boss", password=PASSWORD) == "OK")
        harness.until("all nodes have the key", is_accepted_everywhere)
        first.call("CreateUser", name="local", password=PASSWORD)
        self.assertEqual(first.code("ListUsers"), "OK")


if __name__ == "__main__":
    harness.main()
