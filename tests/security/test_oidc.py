#!/usr/bin/env tests/python
"""Logins with JWTs on all ports: forged tokens, the end of a token, and a provider that rotates its keys or fails."""

import glob
import json
import os
import time

import cluster
import harness
import kafka_wire
import oidc
import secured_node
from grpc_client import pb
from kafka_wire import Error
from oidc_case import ACCEPTED, PLAIN, REFUSED, RETRY, SASL_FAILED, OidcCase, Wire
from secured_node import DENIED, PASSWORD, STRANGER, outcome, rule


class Tokens(OidcCase):
    def test_valid_and_forged(self):
        self.provider.publish(*map(oidc.jwk, ("ec", "rsa", "oct", "short")), oidc.jwk("encrypts", use="enc"))
        self.provider.documents["/evil"] = {"keys": [oidc.jwk("evil", kid="ec")]}
        node, token, evil = self.started(), self.token, f"{self.provider.issuer}/evil"
        valid = [
            token(),
            token("rsa", "RS256"),
            token("rsa", "PS256"),
            token(header={}),
            token(aud=["other", oidc.AUDIENCE]),
            token(nbf=time.time() + 20),
            token(groups="g" * 10000),
            token(sub="x" * 250),
        ]
        for text in valid:
            self.assertEqual(self.results(node, text), ACCEPTED, text)
        self.assertIn(f"\nstreamit_oidc_verifications_total {len(valid) + 1}\n", self.metrics(node))
        signed, _, signature = token().rpartition(".")
        forged = [
            ("(aud)", token(aud="other")),
            ("(aud)", token(aud=None)),
            ("(aud)", token(aud=[])),
            ("(iss)", token(iss=evil)),
            ("(iss)", token(iss=None)),
            ("(exp)", token(exp=None)),
            ("(exp)", token(exp=time.time() - 60)),
            ("(nbf)", token(nbf=time.time() + 86400)),
            ("(alg)", token("oct", "HS256")),
            ("(alg)", token("oct", "HS256", {"kid": "rsa"})),
            ("(alg)", token(None, "none")),
            ("(alg)", token("rsa", "RS512")),
            ("(crit)", token(header={"kid": "ec", "crit": ["x"]})),
            (
                "signature",
                token("evil", header={"kid": "ec", "jku": evil, "x5u": evil, "jwk": oidc.jwk("evil", kid="ec")}),
            ),
            ("signature", f"{token(sub='root').rpartition('.')[0]}.{signature}"),
            ("signature", f"{signed}.{'A' * 86}"),
            ("signature", f"{signed}."),
            ("signature", valid[1].rpartition(".")[0] + "."),
            ("not a JWT", "a.b.c"),
            *(("(sub)", token(sub=name)) for name in (None, "", "*", "r\u043eot", "a\tb", "x" * 251, 7)),
        ]
        for reason, text in forged:
            with self.subTest(reason=reason, token=text), Wire(node.kafka) as wire:
                self.assertEqual(wire.login(text), SASL_FAILED)
                self.assertIn(reason, wire.answer["error_message"])
                self.assertEqual(self.results(node, text), REFUSED)
        self.assertEqual(self.wire(node).login(token(groups="g" * 13000)), SASL_FAILED)
        self.assertEqual([self.wire(node).login(token(), name) for name in ("app", "root")], [Error.NONE, SASL_FAILED])
        for text in token("short", "RS256"), token("encrypts"), token("evil", header={"jwk": oidc.jwk("evil")}):
            self.assertEqual(self.bearer(node, text).code("ListTopics"), "UNAVAILABLE")
            self.command(node, token(sub="root"), "reload")
            harness.until("a later fetch lacks the key", lambda: self.results(node, text) == REFUSED)
        self.assertNotIn("/evil", self.provider.requests)
        logged = json.dumps(self.audit(node)) + node.log_text()
        self.assertIn("(aud)", logged)
        self.assertNotIn("eyJ", logged)

    def test_the_tokens_of_common_providers(self):
        """Each has its options, the principal, the claims of a service's token, and changes that make it invalid."""
        uuid, kid = "0b1c7a52-6f0e-4d3a-9c55-2e8d41f7a9b3", "k+9/Zw="
        other_scopes = [
            {"scope": scope, "aud": "streamit"}
            for scope in (None, "", " ", "mail", "streamit2 xstreamit", "stream it", 7)
        ]
        shapes = {
            "Cognito": (
                'audience_claim = "scope";',
                "4hq1",
                {"sub": "4hq1", "aud": None, "scope": "streamit2 streamit mail/send"},
                other_scopes,
            ),
            "Okta": (
                'audience_claim = "scp";',
                "0oa1",
                {"sub": "0oa1", "aud": "api://default", "scp": ["mail", "streamit"]},
                [{"scp": ["a streamit"]}],
            ),
            "Entra ID": (
                "",
                uuid,
                {"sub": uuid, "roles": ["use"], "nbf": int(time.time()) - 300, "ver": "2.0"},
                [{"aud": "not streamit"}],
            ),
            "Auth0": (
                "",
                "Xy7@clients",
                {"sub": "Xy7@clients", "aud": ["streamit", "https://shop.example/userinfo"]},
                [{"aud": []}],
            ),
            "Google": (
                "",
                "104729000000000000001",
                {"sub": "104729000000000000001", "email_verified": True},
                [{"aud": "other"}],
            ),
            "Keycloak": (
                'principal_claim = "client_id";',
                "billing",
                {"sub": uuid, "aud": ["streamit", "account"], "azp": "billing", "client_id": "billing"},
                [{"client_id": None}],
            ),
        }
        issuer = self.provider.issuer = self.provider.documents[oidc.DISCOVERY]["issuer"] = self.provider.issuer + "/"
        self.provider.publish(
            oidc.jwk("rsa", kid="other", use="enc", alg="RSA-OAEP"),
            oidc.jwk("rsa", kid=kid, use="sig", x5t="t", x5c=["MIIC"]),
        )

        def token(claims):
            return oidc.token(issuer, "rsa", "RS256", {"kid": kid, "typ": "at+jwt", "x5t": "t"}, **claims)

        for provider, (options, name, claims, changes) in shapes.items():
            with self.subTest(provider):
                node = self.started(superusers=f'"Oidc:{name}"', source=f'ca_file = "{self.ca.file}"; {options}')
                self.assertEqual(self.results(node, token(claims)), ACCEPTED)
                self.assertEqual(
                    self.bearer(node, token(claims)).code("AddAcls", acls=[rule(f"Oidc:{name}", "read", "topic", "t")]),
                    "OK",
                )
                for change in changes:
                    self.assertEqual(self.results(node, token(claims | change)), REFUSED, change)
                self.assertEqual(node.stop(), 0)

    def test_principals(self):
        node = self.started(superusers='"admin", "Oidc:root"')
        root, app, impostor = (self.bearer(node, self.token(sub=name)) for name in ("root", "app", "admin"))
        admin = self.caller(node, tls=False).login("admin")
        self.assertEqual([caller.code("ListUsers") for caller in (root, admin, impostor)], ["OK", "OK", DENIED])
        topics = {"own": "Oidc:app", "all": "Oidc:*", "users": "User:*", "admins": "User:admin"}
        for topic, principal in topics.items():
            root.call("CreateTopic", name=topic)
            root.call("AddAcls", acls=[rule(principal, "write", "topic", topic)])
        self.assertEqual([app.code("DescribeTopic", name=topic) for topic in topics], ["OK", "OK", DENIED, DENIED])
        self.assertEqual(
            [impostor.code("DescribeTopic", name=topic) for topic in topics], [DENIED, "OK", DENIED, DENIED]
        )
        self.command(node, self.token(groups="g" * 10000), "produce", "own", data=b"x\n")

        by_password, by_token = self.wire(node), self.wire(node)
        self.assertIn("OAUTHBEARER", by_password.call("SaslHandshake", 1, mechanism="PLAIN")["mechanisms"])
        by_password.call("SaslAuthenticate", 1, auth_bytes=f"\0admin\0{PASSWORD}".encode())
        by_password.call(
            "AlterClientQuotas",
            0,
            entries=[
                {
                    "entity": [{"entity_type": "user", "entity_name": "Oidc:app"}],
                    "ops": [{"key": "producer_byte_rate", "value": 1000}],
                }
            ],
        )
        self.assertEqual(by_token.login(app.token), Error.NONE)
        rows = [{"name": "own", "partition_data": [{"index": 0, "records": kafka_wire.batch([bytes(200000)])}]}]
        self.assertGreater(
            by_token.call("Produce", 9, acks=1, timeout_ms=600000, topic_data=rows)["throttle_time_ms"], 0
        )
        self.assertTrue(self.audit(node, action="login", principal="Oidc:app"))

    def test_a_token_needs_tls(self):
        node = self.secured(options="").start()
        node.wait_log("oidc_keys_fetched")
        caller = self.caller(node)
        caller.token = self.token()
        self.assertEqual(caller.code("ListTopics"), "OK")
        self.assertEqual(
            (self.bearer(node, caller.token).code("ListTopics"), self.wire(node).login(caller.token)),
            (STRANGER, SASL_FAILED),
        )

    def test_a_login_ends_with_its_token(self):
        node, lasting = self.started(), self.token(sub="root")
        self.bearer(node, lasting).call("CreateTopic", name="t")
        self.assertEqual(self.bearer(node, lasting).code("Produce", partitions=secured_node.records("t")), "OK")

        def begin(token):
            wires, caller = [self.wire(node) for _ in range(5)], self.bearer(node, token)
            codes = [wire.login(token) for wire in wires]
            stream = caller.api.FetchStream(pb.FetchRequest(partitions=[{"topic": "t"}]), **caller.options)
            if codes == [Error.NONE] * len(wires):
                wires[0].send(
                    "Fetch",
                    4,
                    replica_id=-1,
                    max_wait_ms=600000,
                    min_bytes=1,
                    max_bytes=1000,
                    topics=[
                        {"topic": "t", "partitions": [{"partition": 0, "fetch_offset": 1, "partition_max_bytes": 1000}]}
                    ],
                )
                codes = [wires[1].login(lasting), outcome(lambda: next(stream))]
            return token, wires, stream, codes

        token, (waiting, renewed, idle, late, other), stream, codes = self.short_lived(begin)
        self.assertEqual(codes, [Error.NONE, "OK"])
        self.assertTrue(
            0 < idle.answer["session_lifetime_ms"] < 80_000_000 < renewed.answer["session_lifetime_ms"] <= 86_400_000
        )
        self.assertEqual(outcome(lambda: list(stream)), STRANGER)
        self.assertFalse(idle.is_served())
        self.assertTrue(waiting.is_closed() or waiting.is_closed())  # the fetch may get an empty response first
        self.assertEqual((late.login(lasting), late.is_served(), renewed.is_served()), (Error.NONE, True, True))
        self.assertEqual(other.login(self.token()), SASL_FAILED)
        self.assertEqual(self.results(node, token)[1:], REFUSED[1:])


class Keys(OidcCase):
    def test_rotation(self):
        node, old, new = self.started(), self.token(), self.token("next")
        wire = self.wire(node)
        self.assertEqual(wire.login(old), Error.NONE)
        self.provider.answering.clear()
        self.provider.publish(oidc.jwk("next"))
        self.assertEqual((self.results(node, new), self.results(node, old)), (RETRY, ACCEPTED))
        self.provider.answering.set()
        harness.until("the keys are fetched again", lambda: len(node.events("oidc_keys_fetched")) > 1)
        self.assertEqual((self.results(node, new), wire.is_served()), (ACCEPTED, False))
        self.assertEqual(self.bearer(node, old).code("ListTopics"), "UNAVAILABLE")

    def test_stored_keys(self):
        node = self.started()
        self.assertEqual(node.stop(), 0)
        (path,) = glob.glob(os.path.join(node.data_dir, "*", "keys.json"))
        stored = json.loads(harness.read(path))
        self.write(path, json.dumps({**stored, "fetched_ms": stored["fetched_ms"] - 70_000_000}))
        self.provider.documents["/keys"] = 503
        node.start().wait_log("oidc_fetch_failed")
        self.assertEqual(self.results(node, self.token()), ACCEPTED)
        self.assertRegex(self.metrics(node), r"\nstreamit_oidc_keys_age_seconds 7\d{4}\n")
        self.assertRegex(
            self.command(node, self.token(sub="root"), "doctor", status=None).out, r"are\s+7\d{4}\s+s\s+old"
        )
        self.assertEqual(node.stop(), 0)

        self.write(path, json.dumps({**stored, "issuer": "https://former.example"}))
        self.provider.answering.clear()
        self.assertEqual(self.results(node.start(), self.token()), RETRY)
        self.assertEqual(node.stop(), 0)  # during the fetch

    def test_the_last_key_can_be_removed(self):
        node, token = self.started(), self.token(sub="root")
        wire = self.wire(node)
        self.assertEqual(wire.login(token), Error.NONE)
        self.provider.publish()
        self.assertEqual(self.results(node, self.token("next")), RETRY)
        node.wait_log("oidc_fetch_failed")
        self.assertEqual((self.results(node, token), wire.is_served()), (RETRY, False))
        self.assertEqual(node.stop(), 0)
        self.provider.documents["/keys"] = 503
        self.assertEqual(self.results(node.start(), token), RETRY)

    def test_bad_providers(self):
        good = dict(self.provider.documents)
        for text, source, documents in [
            ("certificate", "", {}),
            ("another issuer", None, {oidc.DISCOVERY: {**good[oidc.DISCOVERY], "issuer": "https://other.example"}}),
            ("must be an https", None, {oidc.DISCOVERY: {**good[oidc.DISCOVERY], "jwks_uri": "file:///etc/passwd"}}),
            (
                "must be an https",
                None,
                {oidc.DISCOVERY: {**good[oidc.DISCOVERY], "jwks_uri": "http://localhost:1/keys"}},
            ),
            ("redirects", None, {"/keys": 302}),
            ("larger than", None, {"/keys": "x" * (1 << 20)}),
            ("no key for", None, {"/keys": {"keys": [oidc.jwk("oct"), oidc.jwk("ec", x="A" * 43), 1]}}),
        ]:
            self.provider.documents = {**good, **documents}
            node = self.started("oidc_fetch_failed", source=source)
            self.assertIn(text, node.events("oidc_fetch_failed")[0]["message"])
            self.assertIn("oidc_keys", node.get("/ready")[1])
            self.assertEqual(node.stop(), 0)

    def test_reload(self):
        path = self.write("keys", "")
        with open(path, "w", encoding="utf-8-sig") as file:  # as Windows saves it
            json.dump({"keys": [oidc.jwk("ec"), oidc.jwk("next")]}, file)
        node, root = self.started(source=f'jwks_file = "{path}";'), self.token(sub="root")
        caller = self.bearer(node, self.token("next"))
        self.write("keys", "{")
        self.assertIn("jwks_file", self.command(node, root, "reload", status=1).err)
        self.assertEqual((caller.code("ListTopics"), self.provider.requests), ("OK", []))
        self.config(source=f'jwks_url = "{self.provider.issuer}/keys"; ca_file = "{self.ca.file}";')
        self.command(node, root, "reload")
        harness.until("the key is removed", lambda: caller.code("ListTopics") != "OK")
        self.assertEqual(set(self.provider.requests), {"/keys"})

    def test_the_secrets_of_a_url_are_not_logged(self):
        url = f"https://app:hunter2@127.0.0.1:{harness.reserve_port()}/keys?key=hunter2"
        node = self.node(config=self.config(source=f'jwks_url = "{url}";')).start()
        harness.until("the fetch has failed", lambda: "/keys" in node.log_text())
        self.assertNotIn("hunter2", node.log_text())

    def test_broker_auth_may_name_the_identity_provider(self):
        text = harness.read(self.config(source=f'ca_file = "{self.ca.file}";')).decode()
        node = self.node(config=self.write("node.cfg", text.replace('auth = "auth_acl"', 'auth = "auth_oidc"'))).start()
        node.wait_log("oidc_keys_fetched")
        self.assertNotIn("restart", self.command(node, self.token(sub="root"), "reload").out)
        self.assertEqual(self.results(node, self.token()), ACCEPTED)
        self.assertEqual(self.bearer(node, None).code("ListTopics"), STRANGER)

    def test_bad_options(self):
        for text, options in [
            ("must be an https", {"source": 'jwks_url = "http://localhost@example.com/keys";'}),
            ("tokens need TLS", {"options": ""}),
        ]:
            self.assertIn(text, self.daemon("--config", self.config(**options), "--check").err)
        without = secured_node.SecuredNodeCase.config(self, PLAIN, '"Oidc:root"')
        self.assertIn("needs the plugin auth_oidc", self.daemon("--config", without, "--check").err)


class Cluster(OidcCase, cluster.ClusterCase):
    def test_a_forwarded_call_has_the_rights_and_the_end_of_its_token(self):
        nodes = self.cluster()
        config = self.config(base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
        root, app = self.bearer(nodes.start()[1], self.token(sub="root")), self.bearer(nodes[1], self.token())
        harness.until(
            "the rule is added", lambda: root.code("AddAcls", acls=[rule("Oidc:app", "read", "topic", "t")]) == "OK"
        )
        harness.until(
            "three nodes are up", lambda: sum(node.state == 0 for node in root.call("DescribeCluster").nodes) == 3
        )
        root.call("CreateTopic", name="t", partitions=3, replication=1)
        (far,) = (
            {"topic": "t", "partition": row.partition}
            for row in root.call("DescribeTopic", name="t").topic.partitions
            if row.leader == 2
        )
        write = [{**far, "records": [{"value": b"x"}]}]
        self.assertEqual(
            [
                root.code("Produce", partitions=write),
                app.code("Produce", partitions=write),
                app.code("Fetch", partitions=[far]),
            ],
            ["OK", DENIED, "OK"],
        )

        def begin(token):
            caller = self.bearer(nodes[1], token)
            waiting = caller.api.Fetch.future(
                pb.FetchRequest(max_wait_ms=600000, partitions=[{**far, "offset": 1}]), **caller.options
            )
            stream = caller.api.FetchStream(pb.FetchRequest(partitions=[far]), **caller.options)
            return waiting, stream, outcome(lambda: next(stream))

        waiting, stream, first = self.short_lived(begin)
        self.assertEqual([first, outcome(lambda: list(stream)), outcome(waiting.result)], ["OK", STRANGER, STRANGER])


if __name__ == "__main__":
    harness.main()
