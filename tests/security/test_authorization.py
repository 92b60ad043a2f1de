#!/usr/bin/env tests/python
"""Users, rules and the audit log of one node, from the side of an attacker."""

import json
import os
import queue
import re
import shutil
import signal
import socket
import time

import grpc_client
import harness
import http2
from grpc_client import grpc, pb
from secured_node import (
    ACLS,
    CALLS,
    DENIED,
    FOR_ALL,
    PASSWORD,
    ROW,
    SERVICE,
    STRANGER,
    SecuredNodeCase,
    outcome,
    records,
    rule,
)


class Wire(SecuredNodeCase):
    def test_the_settings_of_a_group_have_their_own_rights(self):
        node, admin, eve = self.populated()
        self.cli(
            node,
            "acl",
            "add",
            "--principal",
            "eve",
            "--allow",
            "alter_configs",
            "--group",
            "own",
            "--tls-ca",
            self.ca.file,
            "--user",
            "admin",
            "--password-file",
            self.password_file,
        )
        eve.call("AlterGroup", **CALLS["AlterGroup"][0])
        harness.until("the group exists", lambda: eve.code("ResetOffsets", group="own", topic="own", offset=0) == "OK")
        self.assertTrue(eve.call("DescribeGroup", group="own").config)
        admin.call("AddAcls", acls=[rule("User:eve", "describe_configs", "group", "own", deny=True)])
        group = eve.call("DescribeGroup", group="own")
        self.assertEqual((group.type, len(group.partitions), len(group.config)), (pb.GROUP_QUEUE, 1, 0))

    def test_every_call_is_denied_and_audited(self):
        self.assertEqual(
            {*CALLS, *FOR_ALL, "Login", "Logout"}, set(SERVICE.methods_by_name), "a new call needs a row here"
        )
        node, admin, eve = self.populated()
        self.with_groups(admin)
        nobody, forger = self.caller(node), self.caller(node, "app")
        forger.token = eve.token.replace("eve", "admin")
        for method in [*CALLS, *FOR_ALL]:
            for caller in (nobody, forger):
                self.assertEqual(caller.code(method, **CALLS.get(method, [{}])[0]), STRANGER, method)
        callers = {"User:eve": eve, "Cert:app": self.caller(node, "app")}
        for caller in callers.values():
            self.assertEqual(
                {method: caller.code(method, **row[0]) for method, row in CALLS.items()}, dict.fromkeys(CALLS, DENIED)
            )
            self.assertEqual(caller.code("Produce", partitions=records("own")), "OK")
        self.assertEqual(self.caller(node, "admin").code("ListUsers"), DENIED)  # a certificate is no user
        writer = self.caller(node, "writer")
        admin.call("AddAcls", acls=[rule("Cert:writer", "all", kind, "own") for kind in ("topic", "group")])
        theirs = {"id": "theirs", "producer_id": 1 << 52}
        self.assertEqual(
            [
                writer.code("InitProducer", transactional_id="theirs"),
                writer.code("Produce", transaction=theirs, partitions=records("own")),
                writer.code("ProduceStream", id=1, transaction=theirs, partitions=records("own")),
                writer.code(
                    "CommitOffsets", group="own", transaction=theirs, partitions=[{"topic": "own", "offset": 0}]
                ),
            ],
            [DENIED] * 4,
        )
        for principal in callers:
            lines = self.audit(node, result="denied", principal=principal, address="127.0.0.1")
            self.assertCountEqual(
                [(line["action"], line.get("name")) for line in lines for _ in range(line["count"])],
                [row[1:] for row in CALLS.values()],
            )
            self.assertTrue(self.audit(node, result="allowed", principal=principal, action="write", name="own"))
        self.assertCountEqual(
            [line["name"] for line in self.audit(node, action="authenticate")], [*CALLS, *FOR_ALL] * 2
        )

    def streams(self, caller):
        """A producing stream with its input, a fetching stream and a fetch, all waiting."""
        requests = queue.SimpleQueue()
        self.addCleanup(requests.put, None)
        producing = caller.api.ProduceStream(iter(requests.get, None), **caller.options)
        requests.put(pb.ProduceStreamRequest(id=1, partitions=records("own")))
        self.assertEqual(outcome(lambda: next(producing)), "OK")
        waiting = caller.api.Fetch.future(
            pb.FetchRequest(max_wait_ms=300000, partitions=[{"topic": "own", "offset": 1}]), **caller.options
        )
        fetching = caller.api.FetchStream(
            pb.FetchRequest(max_wait_ms=300000, partitions=[{"topic": "own"}]), **caller.options
        )
        self.assertTrue(next(fetching).partitions[0].batches)
        return requests, lambda: [outcome(run) for run in (producing.__next__, fetching.__next__, waiting.result)]

    def test_the_progress_of_moves_needs_only_describe(self):
        _, admin, eve = self.populated()
        self.assertEqual(eve.code("ChangeCluster", operation=pb.CLUSTER_PROGRESS), DENIED)

        # A standalone node has no moves, and says so after the authorization.
        admin.call("AddAcls", acls=[rule("User:eve", "describe", "cluster")])
        self.assertEqual(eve.code("ChangeCluster", operation=pb.CLUSTER_PROGRESS), "PRECONDITION")
        self.assertEqual(eve.code("ChangeCluster", operation=pb.CLUSTER_CANCEL), DENIED)

    def test_rules_for_a_host(self):
        node, admin, eve = self.populated()

        def answers():
            return eve.code("DescribeCluster"), self.get(node, "/console/topic?name=secret", "eve")[0]

        for host, deny, expected in [
            ("127.0.0.2", False, (DENIED, 403)),
            ("127.0.0.0/30", False, ("OK", 200)),
            ("127.0.0.2", True, ("OK", 200)),
            ("127.0.0.1", True, (DENIED, 403)),
        ]:
            resources = ("cluster", ""), ("topic", "secret")
            admin.call("AddAcls", acls=[rule(f"User:eve\t{host}", "describe", *what, deny) for what in resources])
            self.assertEqual(answers(), expected, host)
        self.assertTrue(self.audit(node, result="done", name="deny User:eve from 127.0.0.1 describe topic secret"))

    def test_idle_streams_of_a_deleted_user_end(self):
        _, admin, eve = self.populated()
        _, ends = self.streams(eve)
        admin.call("DeleteUser", name="eve")
        self.assertEqual(ends(), [STRANGER] * 3)

    def test_no_record_passes_after_a_new_password(self):
        _, admin, eve = self.populated()
        late = queue.SimpleQueue()  # the message of a call that is opened before
        opened = eve.channel.stream_unary(f"/{SERVICE.full_name}/Produce").future(iter(late.get, None), **eve.options)
        requests, ends = self.streams(eve)
        admin.call("CreateUser", name="eve", password="another password", replace=True)
        requests.put(pb.ProduceStreamRequest(id=2, partitions=records("own")))
        late.put(pb.ProduceRequest(partitions=records("own")).SerializeToString())
        late.put(None)
        admin.call("Produce", partitions=records("own"))
        self.assertEqual([*ends(), outcome(opened.result)], [STRANGER] * 4)
        self.assertEqual(admin.call("Fetch", partitions=[{"topic": "own"}]).partitions[0].high_watermark, 2)

    def test_no_record_passes_after_a_new_rule(self):
        node, admin, _ = self.populated()
        requests, ends = self.streams(self.caller(node, "app"))
        admin.call("AddAcls", acls=[rule("Cert:app", "all", "topic", "*", deny=True)])
        requests.put(pb.ProduceStreamRequest(id=2, partitions=records("own")))
        admin.call("Produce", partitions=records("own"))
        self.assertEqual(ends(), [DENIED] * 3)


class WireOfGrpcCore(Wire):
    transport = ["plugins.transport_grpc.file=transport_grpc_core.so", "plugins.transport_grpc.tls=require"]


class Rights(SecuredNodeCase):
    def test_members_end_with_their_right(self):
        """Also after a restart, and long before their sessions end."""
        node, admin, eve = self.populated()
        self.with_groups(admin)
        for who in (admin, eve, self.caller(node, "app")):
            who.call(
                "PollAssignment", group="own", topics=["own"], instance_id=str(id(who)), session_timeout_ms=1_800_000
            )
        node.stop()
        admin = self.caller(node.start()).login("admin")
        harness.until(
            "the groups are loaded", lambda: {admin.code("FetchOffsets", group=chr(c)) for c in range(65, 91)} == {"OK"}
        )
        self.assertEqual(len(admin.call("DescribeGroup", group="own").members), 3)
        admin.call("DeleteUser", name="eve")
        self.assertEqual(len(admin.call("DescribeGroup", group="own").members), 2)
        admin.call("RemoveAcls", acls=[rule("Cert:app", "read", "group", "own")])
        harness.until(
            "the timer removes the member",
            lambda: [g.members for g in admin.call("ListGroups").groups if g.group == "own"] == [1],
        )

    def test_names_of_others_stay_hidden(self):
        _, admin, eve = self.populated()
        self.with_groups(admin)
        for method, fields in (("ListTopics", {}), ("ListGroups", {}), ("DescribeGroup", {"group": "own"})):
            self.assertRegex(str(admin.call(method, **fields)), "secret|theirs")
            self.assertIn('"own"', str(eve.call(method, **fields)))
            self.assertNotRegex(str(eve.call(method, **fields)), "secret|theirs|__")
        for pattern in ("*", "s?cret", "own*"):
            self.assertEqual(eve.code("PollAssignment", group="own", topics=[pattern]), DENIED)
        admin.call("AddAcls", acls=[rule("User:eve", "delete", "group", "own")])
        self.assertEqual(
            [eve.code("DeleteOffsets", group="own", topic=topic) for topic in ("secret", "missing", "own")],
            [DENIED, DENIED, "OK"],
        )
        secret_id = admin.call("DescribeTopic", name="secret").topic.topic_id
        self.assertEqual(eve.code("Fetch", partitions=[{"topic": "own", "topic_id": secret_id}]), "UNKNOWN_TOPIC")
        admin.call("AddAcls", acls=[rule("User:eve", "all", "topic", "*"), rule("User:eve", "all", "cluster")])
        self.assertEqual(eve.code("PollAssignment", group="own", topics=["*"]), "OK")
        self.assertEqual(eve.code("Fetch", partitions=[{"topic": "__consumer_offsets"}]), DENIED)
        self.assertEqual(eve.code("AddAcls", acls=ACLS), DENIED)

    def test_a_refusal_does_not_name_the_owner_of_a_transactional_id(self):
        _, admin, eve = self.populated("node.client_share_percent=10", "broker.transaction_bytes_max=10000")
        admin.call("AddAcls", acls=[rule("User:eve", "write", "transactional_id", "shared")])
        self.with_groups(admin)
        harness.until("the id is initialized", lambda: admin.code("InitProducer", transactional_id="shared") == "OK")
        transaction = eve.call("DescribeTransaction", id="shared").transaction.transaction
        for caller, text in ((admin, "User:admin would exceed"), (eve, "the owner of the transactional id")):
            with self.assertRaises(grpc.RpcError) as caught:
                caller.call(
                    "CommitOffsets", group="own", transaction=transaction, partitions=[{"topic": "own", "offset": 0}]
                )
            self.assertIn(text, caught.exception.details())

    def test_http(self):
        node, admin, eve = self.populated()
        app = self.ca.client("app")
        for path in (
            "/metrics",
            "/version",
            "/%6detrics?node=2",
            "/console/node",
            "/console/cluster",
            "/console/topic?name=secret",
            "/console/records?topic=secret",
            "/console/group?name=theirs",
            "/console/record?topic=secret&offset=0",
            "/console/users",
            "/console/acls",
        ):
            for wrong in ({}, {"token": "x"}, {"user": "admin", "password": "wrong"}):
                self.assertEqual(self.get(node, path, **wrong)[0], 401, (path, wrong))
            for few in ({"user": "eve"}, {"token": eve.token}, {"certificate": app}):
                self.assertEqual(self.get(node, path, **few)[0], 403, (path, few))
        self.assertEqual(self.get(node, "/metrics", data=b"x")[0], 400)
        self.assertEqual([self.get(node, path)[0] for path in ("/live", "/ready", "/")], [200] * 3)
        self.assertEqual([row[0] for row in json.loads(self.get(node, "/console/topics", "eve")[1])["topics"]], ["own"])
        admin.call("AddAcls", acls=[rule("Cert:app", "describe", "cluster")])
        for right in ({"user": "admin"}, {"token": admin.token}, {"certificate": app}):
            self.assertIn("streamit_auth_users 2", self.get(node, "/metrics", **right)[1])
        self.assertEqual(
            sum(line["count"] for line in self.audit(node, result="denied", listener="metrics_prom")), 11 * 6
        )

    def test_plain_http_refuses_credentials(self):
        node = self.secured("plugins.metrics_prom.tls=accept").start()
        for credentials in ({"user": "admin"}, {"token": self.caller(node).login("admin").token}):
            self.assertEqual(
                [self.get(node, path, scheme="http", **credentials)[0] for path in ("/metrics", "/console/node")],
                [401, 401],
            )

    def test_the_console_has_the_lag_of_all_groups_in_permitted_topics(self):
        node, admin, eve = self.populated("broker.metrics_topics_max=1")
        for topic, count in ("own", 1), ("secret", 2):
            admin.call(
                "Produce",
                acks=grpc_client.pb.ACKS_LEADER,
                partitions=[{"topic": topic, "partition": 0, "records": [{"value": b"x"}] * count}],
            )
        self.with_groups(admin)

        def lag(caller, query=""):
            answer = json.loads(self.get(node, f"/console/groups{query}", token=caller.token)[1])
            return {name: answer["lag"][name] and answer["lag"][name][0] for name, *_ in answer["groups"]}

        harness.until("all four pairs are measured", lambda: lag(admin) == {"own": 3, "theirs": 3})
        self.assertEqual([lag(admin, "?topic=secret"), lag(admin, "?topic=none")], [{"own": 2, "theirs": 2}, {}])
        self.assertEqual([lag(eve), lag(eve, "?topic=secret")], [{"own": 1}, {}])

    def test_metrics_without_the_console(self):
        node = self.secured("plugins.metrics_prom.console=false").start()
        self.assertEqual(
            [self.get(node, *ask)[0] for ask in (["/metrics"], ["/metrics", "admin"], ["/console/node", "admin"])],
            [401, 200, 404],
        )

    def reload(self, node, condition, **kwargs):
        self.config(**kwargs)
        node.process.send_signal(signal.SIGHUP)
        harness.until("the reload takes effect", condition)

    def test_secrets_need_tls(self):
        node, admin, _ = self.populated("node.log_level=debug")
        plain = self.caller(node, tls=False)
        plain.token = admin.token
        self.assertEqual(
            (plain.code("Login", user="admin", password=PASSWORD), plain.code("ListUsers")), (STRANGER, STRANGER)
        )
        self.reload(node, lambda: plain.code("ListUsers") == "OK", options="allow_plaintext = true;")
        self.assertEqual(node.stop(), 0)
        for path in [
            node.log_file,
            *(os.path.join(at, name) for at, _, names in os.walk(node.data_dir) for name in names),
        ]:
            self.assertNotRegex(harness.read(path), f"{PASSWORD}|{admin.token[-32:]}".encode(), path)

    def test_tokens_expire(self):
        node = self.secured(options="token_lifetime_ms = 500;").start()
        admin = self.caller(node).login("admin")
        harness.until("the token expires", lambda: admin.code("ListUsers") == STRANGER)
        self.assertTrue(self.audit(node, reason="the token of admin has expired: log in again"))

    def test_anonymous(self):
        node, admin, _ = self.populated(options='anonymous = "allow";')
        nobody = self.caller(node, tls=False)
        node.wait_log("anonymous_allowed")
        self.assertEqual((nobody.code("Fetch", partitions=ROW), nobody.code("AddAcls", acls=ACLS)), ("OK", DENIED))
        admin.call(
            "AddAcls", acls=[rule("User:anonymous", "describe", "cluster"), rule("User:*", "read", "topic", "*")]
        )
        self.reload(node, lambda: nobody.code("Fetch", partitions=ROW) == DENIED, options='anonymous = "rules";')
        self.assertEqual(self.get(node, "/metrics")[0], 200)
        self.reload(node, lambda: nobody.code("DescribeCluster") == STRANGER)

    def test_guessing_delays_only_the_guesser(self):
        node = self.secured("broker.logins_waiting_max=40", options="password_iterations = 100000;").start()
        attacker, admin = self.caller(node), self.caller(node).login("admin")
        guesses = [
            attacker.api.Login.future(pb.LoginRequest(user="admin" if i >= 40 else f"u{i}", password="guess"))
            for i in range(90)
        ]
        harness.until("50 guesses are answered", lambda: sum(guess.done() for guess in guesses) >= 50)
        self.assertEqual(admin.login("admin").code("ListUsers"), "OK")
        self.assertGreater(sum(not guess.done() for guess in guesses), 5)
        self.assertIn("THROTTLED", [outcome(guess.result) for guess in guesses if guess.done()])
        node.kill()

    def test_strangers_cannot_take_all_calls(self):
        node, _, eve = self.populated("plugins.transport_grpc.calls_in_flight_max=200")
        for _ in range(5):
            stranger = self.caller(node)
            for _ in range(50):
                watch = stranger.health.Watch(grpc_client.health.HealthCheckRequest())
                self.addCleanup(watch.cancel)
                next(watch)
        self.assertEqual(eve.login("eve").code("Produce", partitions=records("own")), "OK")

    def raw_call(self, node, path, token=None, certificate=None):
        """A connection that has sent the headers of a call, as stream 1."""
        wire = self.enterContext(http2.Wire(node.server, timeout=harness.WAIT_S, tls=self.ca.context(certificate)))
        wire.begin()
        wire.headers(1, http2.request(path, [("authorization", f"Bearer {token}")] if token else []))
        return wire

    def test_a_slow_call_ends_with_its_token(self):
        node, admin, eve = self.populated("plugins.transport_grpc.stall_timeout_ms=300")
        wire = self.raw_call(node, f"/{SERVICE.full_name}/Produce", eve.token)
        wire.data(1, http2.message(b"", length=1 << 20))
        wire.ping()
        admin.call("CreateUser", name="eve", password="another password", replace=True)

        def has_ended():
            wire.data(1, b"x")
            return re.search(
                r"(?m)^streamit_grpc_calls_in_flight\S* 0$", self.get(node, "/metrics", token=admin.token)[1]
            )

        harness.until("the call ends", has_ended)

    def test_a_certificate_cannot_take_all_connections(self):
        node = self.secured(
            "plugins.transport_grpc.connections_max=8", "plugins.transport_grpc.poller_threads=1"
        ).start()
        idle = self.raw_call(node, f"/{SERVICE.full_name}/ListTopics", certificate=self.ca.client("bob"))
        idle.data(1, http2.message(b""), end=True)
        idle.ping()
        app = self.ca.client("app")
        for _ in range(12):
            wire = self.raw_call(node, "/grpc.health.v1.Health/Check", certificate=app)
            wire.data(1, http2.message(b""), end=True)
            wire.ping()
        self.assertTrue(idle.ping())

    def test_strangers_cannot_take_memory(self):
        node = self.secured().start()
        for path in ("/grpc.health.v1.Health/Watch", f"/{SERVICE.full_name}/Login"):
            unknown_fields = self.caller(node).channel.unary_stream(path)(b"\x78\1" * 1000, timeout=30)
            self.assertNotEqual(outcome(unknown_fields.__next__), "OK")
            with http2.Wire(node.server, timeout=harness.WAIT_S) as wire:  # refused for the length that it announces
                wire.send(
                    http2.PREFACE
                    + http2.settings()
                    + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.request(path))
                    + http2.frame(http2.DATA, 0, 1, http2.message(b"x", length=5000))
                )
                with wire.socket.makefile("rb") as frames:
                    while (head := frames.read(9))[3] != http2.HEADERS:
                        frames.read(int.from_bytes(head[:3], "big"))
                self.assertTrue(head[4] & http2.END_STREAM)

    def test_guessing_does_not_block_metrics(self):
        node = self.secured(
            "plugins.metrics_prom.connections_max=200",
            "plugins.metrics_prom.tls=off",
            options="allow_plaintext = true; password_iterations = 100000;",
        ).start()
        token = self.caller(node).login("admin").token
        for i in range(96):
            guess = self.enterContext(
                socket.create_connection(node.http.split(":"), source_address=(f"127.0.1.{1 + i % 12}", 0))
            )
            guess.sendall(b"GET /metrics HTTP/1.1\r\nHost: a\r\nAuthorization: Basic YTpi\r\n\r\n")
            time.sleep(0.005)
        self.assertEqual(self.get(node, "/metrics", token=token, scheme="http")[0], 200)

    def test_changes_and_attempts_are_not_hidden(self):
        node, admin, eve = self.populated()
        eve.call("ListOffsets", partitions=[{"topic": f"junk{i}"} for i in range(1000)])
        self.assertEqual(eve.code("DeleteTopic", name="secret"), DENIED)
        self.assertEqual(eve.code("DescribeGroup", group="a" + "é" * 100), DENIED)  # its message is cut in a character
        self.assertEqual(eve.code("Login", user=admin.token, password="x"), STRANGER)
        self.assertEqual(admin.code("DeleteUser", name="admin"), "PRECONDITION")
        admin.call("DeleteUser", name="eve")
        admin.call("CreateUser", name="eve", password=PASSWORD)
        path = os.path.join(node.data_dir, "audit.log")
        harness.until(
            "three changes are audited",
            lambda: sum(
                json.loads(line)["count"]
                for line in harness.read(path).split(b"\n")[:-1]
                if b'"done"' in line and b'"user"' in line
            )
            == 3,
        )
        node.kill()
        self.assertEqual({line["name"] for line in self.audit(node, result="done", resource="user")}, {"eve"})
        self.assertTrue(self.audit(node, result="denied", action="delete", name="secret"))
        self.assertTrue(self.audit(node, action="create", name="admin", reason="superuser_password_file"))
        self.assertTrue(self.audit(node, result="denied", principal="User:eve", action="describe", name="*"))
        self.assertNotIn(admin.token.encode(), harness.read(path))

    def test_a_node_that_ignores_its_users_warns(self):
        node = self.populated()[0]
        node.stop()
        node.config = harness.CONFIG
        shutil.rmtree(os.path.join(node.data_dir, "auth_acl"), ignore_errors=True)
        self.assertIn("no auth plugin", node.start().wait_log("users_ignored")["message"])

    def test_limit_of_entries(self):
        _, admin, _ = self.populated(options="entries_max = 8;")
        self.assertEqual(admin.code("AddAcls", acls=ACLS), "RESOURCE_EXHAUSTED")
        self.assertEqual(admin.code("CreateUser", name="more", password=PASSWORD), "RESOURCE_EXHAUSTED")
        self.assertEqual(admin.code("CreateUser", name="eve", password=PASSWORD, replace=True), "OK")

    def test_the_audit_log_cannot_be_written(self):
        link = self.path("audit")
        os.symlink("/dev/full", link)
        node = self.secured(
            f"node.audit_log={link}", "node.audit_entries_max=1000", options='anonymous = "allow";'
        ).start()
        self.caller(node).code("DescribeTopic", name="first")
        self.visible(node, "the audit log cannot be written")
        self.assertNotIn("written", self.get(node, "/ready")[1])  # no details for strangers
        rows = self.caller(node).call("ListOffsets", partitions=[{"topic": f"t{i}"} for i in range(600)]).partitions
        self.assertEqual({row.error.code for row in rows}, {pb.UNKNOWN_TOPIC, pb.THROTTLED})
        os.unlink(link)
        self.assertEqual(node.stop(), 0)
        named = {json.loads(line).get("name") for line in harness.read(link).splitlines()}
        self.assertEqual(
            named, {"admin", "first", "*", None, *(row.topic for row in rows if row.error.code != pb.THROTTLED)}
        )


class Superuser(SecuredNodeCase):
    def refused(self, node, text):
        result = self.daemon(*node.args()[1:])
        self.assertEqual(result.status, 2, result)
        self.assertIn(text, result.err)

    def test_no_start_without_one(self):
        self.refused(self.secured(superusers=""), "superusers is empty")
        self.refused(self.secured(superusers='"User:*"'), "superusers[0]")
        self.refused(
            self.secured("plugins.transport_grpc.tls_client_certificate=off", superusers='"Cert:a"'),
            "all need a certificate",
        )
        self.write("password", "short")
        self.refused(self.secured(), "8 to 1024 bytes")
        os.unlink(self.password_file)
        self.refused(self.secured(), "superuser_password_file: No such file")
        self.write("password", PASSWORD)
        self.refused(self.node(config=self.config()), "passwords need TLS")

    def test_check_reports_passwords_without_tls(self):
        for node, status, text in [
            (lambda: self.node(config=self.config()), 2, "passwords need TLS"),
            (lambda: self.node(config=self.config("allow_plaintext = true;")), 0, "accepted without TLS"),
            (
                lambda: self.secured("plugins.transport_grpc.tls_client_certificate=off", superusers='"Cert:a"'),
                2,
                "all need a certificate",
            ),
            (self.secured, 0, ""),
        ]:
            result = self.daemon(*node().args()[1:], "--check")
            self.assertEqual((result.status, text in result.err), (status, True), result)
        self.assertNotIn("without TLS", result.err)

    def test_users_outlive_a_crash_and_the_password_file(self):
        node, admin, eve = self.populated("plugins.metadata_local.snapshot_log_commands=4")
        self.assertEqual(admin.code("DeleteUser", name="admin"), "PRECONDITION")
        admin.call("CreateUser", name="admin", password="another password", replace=True)
        for _ in range(2):
            node.kill()
            again = self.caller(node.start())
            again.token = eve.token
            self.assertEqual([again.code("DescribeTopic", name=name) for name in ("own", "secret")], ["OK", DENIED])
            self.assertEqual(again.login("admin", "another password").code("ListUsers"), "OK")
            self.write("password", "")

    def test_a_lost_password(self):
        node = self.populated()[0]
        self.config(superusers='"rescue", "admin"')
        rescue = self.caller(node.restart()).login("rescue")
        self.assertEqual(
            [(user.name, user.superuser) for user in rescue.call("ListUsers").users],
            [("admin", True), ("eve", False), ("rescue", True)],
        )


if __name__ == "__main__":
    harness.main()
