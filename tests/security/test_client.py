#!/usr/bin/env tests/python
"""libstreamit and the command line against nodes with TLS and auth_acl: logins, expiring tokens, users and rules."""

import os
import re
import select
import subprocess
import sys
import termios
import time

import harness
from client_driver import Driver
from login_case import PASSWORD, LoginCase

EXPIRING = "plugins.auth_acl.token_lifetime_ms=1s"


class Commands(LoginCase):
    def test_the_largest_holder_is_named(self):
        node = self.start("broker.partitions_per_client_max=5")
        self.cli(node, "user", "create", "eve", "--new-password-file", self.password_file)
        self.cli(node, "acl", "add", "--principal", "eve", "--topic", "t*", "--allow", "create")
        self.cli(node, "--user", "eve", "topic", "create", "t1", "--partitions", "4")
        self.assertIn(
            "User:eve would exceed its share of partitions",
            self.refused("RESOURCE_EXHAUSTED", node, "--user", "eve", "topic", "create", "t2", "--partitions", "2"),
        )
        report = self.cli(node, "doctor", "--json", status=None).json
        self.assertIn(
            {"node": 1, "resource": "topics", "what": "topics in use: 1, of which User:eve holds 1"}, report["holders"]
        )
        self.assertRegex(
            " ".join(h["what"] for h in report["holders"] if h["resource"] == "calls"),
            r"calls in flight in use: \d+, of which \S+ holds \d",
        )
        self.assertEqual(
            [f["what"] for f in report["findings"] if f["name"] == "share_nearly_used:partitions"],
            ["User:eve holds 4 of the 4 partitions in use (broker.partitions_per_client_max = 5)"],
        )
        self.assertNotIn("topics in use", self.cli(node, "doctor", status=None).out)
        self.assertNotIn("User:", node.get("/ready")[1])

    def test_a_secret_is_never_an_argument(self):
        for args in (
            ["--password", PASSWORD, "topic", "list"],
            ["topic", "list", f"--password={PASSWORD}"],
            ["produce", "--pass", PASSWORD],
            ["topic", "list", "--token", PASSWORD],
            ["user", "create", "alice", "--new-password", PASSWORD],
            ["user", "create", "alice", PASSWORD],
            ["login", PASSWORD],
            ["topic", "list", "--user", f"--password={PASSWORD}"],
        ):
            self.assertNotIn(PASSWORD, self.cli("127.0.0.1:1", *args, status=2).err)

    def test_credentials_that_cannot_be_used(self):
        for env, args, why in [
            ({"STREAMIT_PASSWORD": ""}, [], "password is missing"),
            ({"STREAMIT_TOKEN": "a\nb"}, [], "printable"),
            ({}, ["--password-file", "/dev/zero"], "larger than"),
            ({}, ["--token-file", self.path("no")], "No such file"),
            ({"STREAMIT_USER": ""}, ["--password-file", self.password_file], "needs --user"),
            ({}, ["--password-file", PASSWORD], "named by --password-file"),
            ({"STREAMIT_PASSWORD_FILE": self.password_file}, [], "both $STREAMIT_PASSWORD and"),
            ({"STREAMIT_TLS": "maybe"}, [], "$STREAMIT_TLS"),
        ]:
            self.assertIn(
                why, self.refused("INVALID_ARGUMENT", "127.0.0.1:1", "topic", "list", *args, env={**os.environ, **env})
            )

    def test_a_certificate_option_overrides_the_environment(self):
        node, app = self.start(client_certificate="accept"), self.ca.client("app")
        command = ["user", "list", "--tls-certificate", app.certificate, "--tls-key", app.key]
        for env in {}, {"STREAMIT_TOKEN": self.cli(node, "login").out.strip()}:
            self.refused("PERMISSION_DENIED", node, *command, env={**os.environ, **env})
        self.cli(node, *command, "--user", "admin")

    def test_an_open_peer_port_is_reported_also_on_loopback(self):
        cluster = self.cluster()
        for node, tls in zip(cluster.nodes.values(), ("accept", "require", "require")):
            self.secure(node, pair=self.ca.node(node.id, hosts=node.host))
            node.sets += self.ca.sets("peer_grpc", node_id=node.id, tls=tls)
        cluster.start().wait_formed()
        self.assertRegex(cluster[1].wait_log("no_authentication")["addresses"], r"^127\S+ \(peer_grpc\)$")
        findings = self.cli(cluster[1], "doctor", "--json", status=None).json["findings"]
        self.assertEqual([f["node"] for f in findings if f["name"] == "no_authentication"], [1])

    def test_plain_text_must_be_allowed(self):
        node = self.start("plugins.auth_acl.allow_plaintext=true", tls="accept")
        del os.environ["STREAMIT_TLS_CA"]
        for env in {}, {"STREAMIT_TOKEN": "x"}, {"STREAMIT_USER": ""}, {"STREAMIT_ALLOW_PLAINTEXT": "0"}:
            env = dict(os.environ, STREAMIT_NEW_PASSWORD=PASSWORD, **env)
            self.assertIn(
                "--allow-plaintext", self.refused("INVALID_ARGUMENT", node, "user", "create", "alice", env=env)
            )
        self.cli(node, "user", "create", "alice", "--allow-plaintext", env=env)
        self.cli(node, "user", "delete", "alice", env=dict(env, STREAMIT_ALLOW_PLAINTEXT="1"))

    def test_users_and_their_tokens(self):
        node, create = self.start(), ["user", "create", "alice", "--new-password-file", "-"]
        self.cli(node, *create, data=PASSWORD.encode())
        self.assertIn("--replace", self.refused("ALREADY_EXISTS", node, *create, data=PASSWORD.encode()))
        self.assertEqual(
            self.cli(node, "user", "list", "--json").json,
            {"users": [{"name": "admin", "superuser": True}, {"name": "alice", "superuser": False}]},
        )
        self.assertEqual(self.cli(node, "login", "--user", "alice", "--json").json["principal"], "User:alice")
        token = ["--token-file", self.file("token", self.cli(node, "login", "--user", "alice").out)]
        self.cli(node, "topic", "list", *token)
        self.refused("PERMISSION_DENIED", node, "user", "list", *token)
        self.cli(node, *create, "--replace", data=b"another password\n")
        for identity in token, ["--user", "alice"], ["--user", "nobody"], ["--user", ""]:
            for command in ["group", "list"], ["produce", "t"], ["consume", "t", "--group", "g"]:
                self.refused("UNAUTHENTICATED", node, *command, *identity)
        self.cli(node, "login", "--user", "alice", "--password-file", "-", data=b"another password")
        self.cli(node, "user", "delete", "alice")
        self.refused("NOT_FOUND", node, "user", "delete", "alice")

    def test_the_prompt_does_not_echo(self):
        node = self.start()
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        self.addCleanup(os.close, follower)
        for answers, status in ([None], 130), ([PASSWORD, "a typing error"], 1), ([PASSWORD, PASSWORD], 0):
            process = harness.spawn(
                [harness.CLI, "--server", node.server, "user", "create", "alice"],
                stdin=follower,
                stdout=follower,
                stderr=follower,
            )
            shown = b""
            for count, answer in enumerate(answers):
                while shown.count(b"for alice: ") <= count:
                    self.assertTrue(select.select([leader], [], [], 30)[0], shown)
                    shown += os.read(leader, 4096)
                if answer is None:
                    process.terminate()
                else:
                    os.write(leader, answer.encode() + b"\n")
            self.assertEqual(process.wait(30), status)
            self.assertNotIn(PASSWORD.encode(), shown)
            self.assertTrue(termios.tcgetattr(follower)[3] & termios.ECHO)
        self.cli(node, "login", "--user", "alice")

    def test_each_resource_gets_the_operations_that_it_has(self):
        node = self.start()
        rule = "--principal Cert:app --deny read,write,alter --topic a* --topic a* --group g --transactional-id p* --cluster".split()
        self.cli(node, "acl", "add", "--principal", "*", "--allow", "all", "--topic", "public")
        added = self.cli(node, "acl", "add", *rule, "--json").json["acls"]
        self.assertCountEqual(
            [f"{a['permission']} {a['operation']} {a['resource']} {a['name']}" for a in added],
            [
                "deny read topic a*",
                "deny write topic a*",
                "deny alter topic a*",
                "deny read group g",
                "deny alter cluster ",
                "deny write transactional-id p*",
            ],
        )
        self.assertCountEqual(self.cli(node, "acl", "list", "--principal", "Cert:app", "--json").json["acls"], added)
        self.cli(node, "acl", "remove", *rule)
        self.refused("NOT_FOUND", node, "acl", "remove", *rule)
        self.assertEqual(self.cli(node, "acl", "list").out.split()[5:], ["User:*", "allow", "all", "topic", "public"])

    def test_the_rights_of_a_copy(self):
        node = self.start()
        self.prepare(node)
        self.cli(node, "topic", "create", "u")
        self.cli(node, "produce", "t", data=b"x\n")
        copy = "--user reader copy t --to-topic u --group g --until-end".split()
        self.cli(node, "acl", "add", "--principal", "reader", "--allow", "write", "--topic", "u")
        self.assertIn("copy-g-", self.refused("PERMISSION_DENIED", node, *copy))
        self.cli(node, "acl", "add", "--principal", "reader", "--allow", "write", "--transactional-id", "copy-g-*")
        self.assertEqual(self.cli(node, *copy).summary()["records"], 1)

    def test_wrong_rules_are_usage_errors(self):
        for text, why in [
            ("--allow read", "--topic"),
            ("--topic t", "--allow"),
            ("--allow read --deny write --topic t", "either"),
            ("--allow write --topic t --group g", "--group"),
            ("--allow read,write --group g", "write applies to none"),
            ("--allow read,,write --topic t", "expected one of"),
            ("--principal bob", "only once"),
            ("--allow read,write" + "".join(f" --topic t{i}" for i in range(501)), "more than 1000"),
        ]:
            self.assertIn(
                why, self.cli("127.0.0.1:1", "acl", "add", "--principal", "alice", *text.split(), status=2).err
            )

    def test_commands_with_several_clients_read_the_password_once(self):
        node, piped = self.start(), ["--password-file", "-"]
        self.cli(node, "topic", "create", "t")
        self.cli(
            node,
            "bench",
            "produce",
            "t",
            "--producers",
            2,
            "--clients",
            2,
            "--count",
            100,
            *piped,
            data=PASSWORD.encode(),
        )
        self.cli(node, "watch", "--interval-ms", 20, "--count", 1)
        doctor = self.cli(
            node, "doctor", "--json", *piped, data=PASSWORD.encode(), status=None
        )  # it may dislike this machine
        self.assertNotIn("node_unreachable", str(doctor.json))

    def test_the_examples_of_the_help_and_the_guide(self):
        node = self.start()
        self.file("alice.password", PASSWORD)
        os.symlink(self.ca.file, self.path("ca.pem"))
        script = "".join(
            self.cli(None, *name.split(), "--help").out.split("Example:\n")[1].split("\n\n")[0] + "\n"
            for name in (
                "login",
                "user create",
                "user list",
                "acl add",
                "acl list",
                "acl check",
                "acl remove",
                "user delete",
            )
        )
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "applications.md")).decode()
        self.file("app.py", re.search(r"## TLS and login.*?```python\n(.*?)```", guide, re.S)[1])
        script += f"""streamit topic create greetings
            {sys.executable} -m grpc_tools.protoc -I "$PROTO" --python_out=. --grpc_python_out=. streamit/v1/streamit.proto
            {sys.executable} app.py {node.server}"""
        env = dict(
            os.environ,
            PATH=os.path.dirname(harness.CLI),
            STREAMIT_SERVER=node.server,
            PROTO=os.path.join(harness.ROOT, "proto"),
        )
        done = subprocess.run(
            ["/bin/sh", "-ec", script],
            cwd=self.folder,
            env=env,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        self.assertIn("appended at offset 0", done.stdout, done.stderr)


class Applications(LoginCase):
    def producer(self, server, **options):
        driver = self.driver(server, user="writer")
        driver.ok("producer", **options)
        driver.ok("topic", "t")
        return driver

    def member(self, server, **options):
        driver = self.driver(server, user="reader")
        driver.ok("consumer", **options)
        driver.ok("subscribe", "t", start=1, commit_interval_ms=50)
        return driver

    def test_tokens_expire_every_second_under_load(self):
        node = self.start(EXPIRING)
        self.prepare(node, "--partitions", 3)
        kinds = [{}, {"idempotence": 2}, {"acks": 1, "max_in_flight": 50}]
        producers = [self.producer(node.server, batch_bytes=100, window_records=200, **kind) for kind in kinds]
        member, sent, end = (
            self.member(node.server, timeout_ms=harness.EXPIRY_MS),
            [],
            time.monotonic() + harness.EXPIRY_MS / 1000 + 2,
        )
        while time.monotonic() < end:
            for partition, producer in enumerate(producers):
                producer.start("send", 500, partition, f"{len(sent)}.")
            member.ok("drain", 30000, 1500)
            self.assertEqual([producer.answer()[0] for producer in producers], ["ok"] * 3)
            sent += [f"{len(sent)}.{i}" for i in range(500)]
        for partition, producer in enumerate(producers):
            producer.ok("flush", 30000)
            self.assertEqual(
                {(code, offset - number) for number, (code, _, offset, _) in producer.reports().items()}, {("OK", 0)}
            )
            self.assertTrue(member.values(partition) == sent, f"partition {partition}")
        member.ok("commit")
        self.assertEqual(member.of("revoked") + member.of("removed"), [])

    def test_large_batches_are_stored_once_without_idempotence(self):
        node = self.start(EXPIRING)
        self.prepare(node, "--config", "segment.bytes=16M", "--config", "flush.policy=commit")
        sent = self.cli(
            node,
            "produce",
            "t",
            "--user",
            "writer",
            "--no-idempotence",
            "--size",
            "100k",
            "--rate",
            500,
            "--count",
            1600,
        ).summary()
        self.assertEqual((sent["records"], sent["errors"]), (1600, 0))
        self.assertEqual(
            self.cli(node, "topic", "describe", "t", "--json").json["partitions"][0]["high_watermark"], 1600
        )

    def test_a_fixed_token_ends_when_it_expires(self):
        node = self.start(EXPIRING)
        self.cli(node, "topic", "create", "t")
        for command in ["produce", "--size", 10, "--rate", 100], ["consume"]:
            self.refused(
                "UNAUTHENTICATED",
                node,
                *command,
                "t",
                env=dict(os.environ, STREAMIT_TOKEN=self.cli(node, "login").out.strip()),
            )

    def test_the_clients_of_a_deleted_user_stop_until_it_is_back(self):
        node = self.start()
        self.prepare(node)
        producer, member = self.producer(node.server, delivery_timeout_ms=600000), self.member(
            node.server, timeout_ms=600000
        )
        producer.ok("send", 1, 0, "before")
        member.poll_until(Driver.values, "the first record")
        for user in "writer", "reader":
            self.cli(node, "user", "delete", user)
        producer.ok("send", 10, 0, "after")
        producer.ok("flush", 30000)
        self.assertEqual(
            [report[:2] for _, report in sorted(producer.reports().items())],
            [("OK", 0)] + [("UNAUTHENTICATED", 0)] * 10,
        )
        refusal = member("poll", 30000)
        if (
            refusal == "PERMISSION_DENIED"
        ):  # the end of the call that the coordinator held; the next call replaces this report
            refusal = member("poll", 30000)
        self.assertEqual(refusal, "UNAUTHENTICATED")
        self.cli(node, "user", "create", "reader", "--new-password-file", self.password_file)
        self.cli(node, "acl", "add", "--principal", "reader", "--topic", "t", "--allow", "read", "--group", "g*")
        self.cli(node, "produce", "t", data=b"again\n")
        harness.until("the member reads again", lambda: member("poll", 50) and "again" in member.values())

    def test_a_missing_right_is_reported_at_once(self):
        node = self.start()
        self.prepare(node)
        for user, *command in [
            ("reader", "produce", "t"),
            ("reader", "produce", "t", "--no-idempotence"),
            ("writer", "consume", "t"),
            ("reader", "consume", "t", "--group", "other"),
            ("writer", "cluster", "describe"),
        ]:
            self.refused("PERMISSION_DENIED", node, "--user", user, *command, data=b"x\n")

    def test_failover_needs_no_right_on_the_cluster(self):
        cluster = self.cluster(sets=[EXPIRING])
        for node in cluster.nodes.values():
            self.secure(node, pair=self.ca.node(node.id, hosts=node.host))
        cluster.start().wait_formed()
        self.prepare(cluster.servers, "--partitions", 3, "--replication", 3)
        cluster.wait_in_sync("t")
        for node in cluster.running:
            harness.until(
                "the last rule is known",
                lambda node=node: cluster.ask("topic", "describe", "t", "--user", "reader", server=node.server),
            )
        groups = ["g", *(f"g{i}" for i in range(6))]
        for group in *groups[1:], "hidden":
            self.cli(cluster.servers, "group", "reset", "--group", group, "--topic", "t", "--to", "end")
        first = cluster.leader("t", 0)
        producer, member = self.producer(first.server, acks=0, idempotence=1), self.member(first.server)  # 0: quorum
        for count, prefix in (1, "a"), (2, "b"):
            producer.ok("send", 100, 0, prefix)
            member.poll_until(lambda d, count=count: len(set(d.values())) == 100 * count, "all records")
            member.ok("commit")
            for node in cluster.running:
                self.assertEqual(
                    [g["group"] for g in self.cli(node, "group", "list", "--user", "reader", "--json").json["groups"]],
                    groups,
                )
            if first.process:
                first.kill()
        self.assertEqual(member.values(), [f"{prefix}{i}" for prefix in "ab" for i in range(100)])
        for command in (
            ["topic", "list"],
            ["topic", "describe", "t"],
            ["group", "describe", "g"],
            ["watch", "--interval-ms", 20, "--count", 1],
        ):
            self.assertRegex(self.cli(cluster.servers, *command, "--user", "reader").out, r"\bt\b")


if __name__ == "__main__":
    harness.main()
