#!/usr/bin/env tests/python
"""transport_tcp with the protocol of the template: TLS, users, quotas, reloads, failovers and floods."""

import concurrent.futures
import contextlib
import itertools
import os
import re
import shutil
import signal
import socket
import ssl
import threading
import time

import cluster
import harness
import kafka_wire
from protocol_case import TEMPLATE, ProtocolCase, listener, protocol
from secured_node import PASSWORD, rule


class Node(ProtocolCase):
    def reload(self, node, *instances, status=0, base=harness.CONFIG):
        """Returns the action for each instance that changes."""
        self.configure(*instances, base=base)
        since = len(node.logs())
        out = self.cli(node, "reload", status=status).out
        node.wait_log("reloaded_in_part" if status else "reloaded", since)
        return dict(re.findall(r"^(\w+) +(added|removed|replaced|restart)\b", out, re.M))

    def test_a_session(self):
        node = self.node(config=self.configure()).start()
        self.cli(node, "topic", "create", "t", "--partitions", 1)
        reader, writer = self.connect(node, "LOGIN", "SUB t"), self.connect(node)
        values = ["one", "x" * 300000, ""]
        writer.send("LOGIN", "PUB b@d x", *(f"PUB t {value}" for value in values))
        writer.socket.shutdown(socket.SHUT_WR)
        self.assertRegex(writer.file.read(), r"^OK User:anonymous\nNACK .*\nACK 0 0\nACK 0 1\nACK 0 2\n$")

        self.kafka_produce(node, "t", [b"kafka"])
        for value in (*values, "kafka"):
            self.assertEqual(reader.read(), f"MSG t {len(value)} {value}")
        self.assertEqual(self.connect(node).ask("PUB t x"), "ERR INVALID_ARGUMENT expected LOGIN")
        for result, count in ("published", 3), ("failed", 1), ("delivered", 4):
            self.assertEqual(node.metric(f'streamit_tcp_records_total{{result="{result}"}}'), count)
        self.assertEqual(node.metric('streamit_tcp_connections_closed_total{reason="protocol"}'), 1)

        self.assertEqual(node.stop(), 0)
        self.assertRegex(reader.file.read(), r"^ERR UNAVAILABLE .*\n$")

    def test_an_incomplete_last_message_is_logged(self):
        node = self.node(config=self.configure()).start()
        self.cli(node, "topic", "create", "t", "--partitions", 1)
        client = self.connect(node, "LOGIN")
        client.socket.sendall(b"PUB t whole\nPUB t without a line break")
        client.socket.shutdown(socket.SHUT_WR)
        self.assertEqual(client.file.read(), "ACK 0 0\n")
        self.assertIn("inside a message", node.wait_log("connection_closed", principal="User:anonymous")["reason"])

    def test_an_open_port_is_reported(self):
        node = self.node(config=self.configure(protocol(), listener(host="0.0.0.0"))).start()
        self.assertIn("(tcp)", node.wait_log("no_authentication")["addresses"])

    def test_anonymous_clients_make_room_for_another_port(self):
        self.allow_files(1024)
        node = self.node(config=self.configure())
        node.prefix = ["prlimit", "--nofile=512"]  # 384 connections, of which each listener may always have 24
        self.cli(node.start(), "topic", "create", "t")
        for _ in range(380):
            self.connect(node, "LOGIN", "SUB t")

        with contextlib.ExitStack() as stack:
            wires = []
            for count in range(1, 101):
                wires.append(stack.enter_context(kafka_wire.Connection(node.kafka)))
                wires[-1].call("ApiVersions", 0)
                if count % 20 == 0:
                    harness.until("there is room", lambda: node.metric("streamit_client_connections") <= 384)
            self.assertEqual({wire.call("ApiVersions", 0)["error_code"] for wire in wires}, {0})

    def test_certificates(self):
        tls = self.ca.sets("tcp", client_certificate="accept")
        node, _, _ = self.populated(*tls, base=self.configure())
        app = self.connect(node, tls=self.ca.context(self.ca.client("app")))
        self.assertEqual(app.ask("LOGIN"), "OK Cert:app")
        self.assertRegex(app.ask("PUB own " + "x" * 100000), "^ACK")
        self.assertRegex(app.ask("PUB secret x"), "^NACK PERMISSION_DENIED")
        for login in ("LOGIN", "LOGIN eve wrong"):
            self.assertRegex(self.connect(node, tls=self.ca.context()).ask(login), "^ERR UNAUTHENTICATED")
        with contextlib.suppress(ConnectionResetError):
            self.assertEqual(self.connect(node).ask(f"LOGIN eve {PASSWORD}"), "")

        self.ca.node(1)
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded")
        renewed = self.connect(node, f"LOGIN eve {PASSWORD}", tls=self.ca.context())
        self.assertNotEqual(renewed.socket.getpeercert(True), app.socket.getpeercert(True))
        self.assertRegex(app.ask("SUB secret"), "^ERR PERMISSION_DENIED")

    def test_a_protocol_changes_with_its_listeners(self):
        listeners, other = listener() + listener("second"), protocol("other") + listener("third", of="other")
        node = self.node(config=self.configure(protocol(), listeners, other)).start()
        self.cli(node, "topic", "create", "t")
        old, bystander = self.connect(node, "LOGIN"), self.connect(node, "LOGIN", instance="third")
        self.assertRegex(old.ask("PUB t early"), "^ACK")

        for file in (TEMPLATE, shutil.copy(TEMPLATE, self.path("newer.so"))):
            changed = protocol(options="from_start = true;", file=file)
            actions = self.reload(node, changed, listeners, other)
            self.assertEqual(actions, dict.fromkeys(("lines", "tcp", "second"), "replaced"))
            self.assertRegex(old.read(), "^ERR UNAVAILABLE")
            old = self.connect(node, "LOGIN", "SUB t")
            self.assertEqual(old.read(), "MSG t 5 early")

        self.configure(listeners, other)
        self.assertIn("no instance 'lines' provides streamit.protocol", self.cli(node, "reload", status=1).err)
        self.assertEqual(self.reload(node, other), dict.fromkeys(("lines", "tcp", "second"), "removed"))
        self.assertEqual(self.reload(node, other, listener(), protocol()), {"lines": "added", "tcp": "added"})
        self.assertRegex(bystander.ask("PUB t late"), "^ACK")
        self.assertEqual(node.events("plugin_not_stopped"), [])

    def test_a_protocol_waits_for_a_restart_with_its_listener(self):
        shipped = os.path.join(harness.BUILD, "lib", "streamit", "transport_tcp.so")
        file = shutil.copy(shipped, self.folder)
        node = self.node(config=self.configure(protocol(), listener(file=file))).start()
        self.cli(node, "topic", "create", "t")
        client = self.connect(node, "LOGIN")
        changed = protocol(options="from_start = true;") + listener(file=file)

        with_auth = self.write("standalone.cfg", harness.read(self.config("allow_plaintext = true;")).decode())
        actions = self.reload(node, changed, status=1, base=with_auth)
        self.assertEqual((actions["lines"], actions["tcp"]), ("restart", "restart"))

        os.replace(shutil.copy(shipped, self.path("upgrade")), file)
        self.assertEqual(self.reload(node, changed, status=1), {"lines": "restart", "tcp": "restart"})
        self.assertEqual(client.ask("SUB t"), "OK")


class Hang(ProtocolCase):
    def test_it_is_named_and_can_be_replaced(self):
        hangs = protocol(file=os.path.join(os.path.dirname(TEMPLATE), "protocol_hangs.so"))
        node = self.node(config=self.configure(hangs, listener()), sets=["node.drain_timeout_ms=2000"]).start()
        self.connect(node).send("x")
        node.wait_log("plugin_stalled", instance="lines")
        self.assertIn("a call of lines", node.get("/ready")[1])

        # The old protocol must outlive the thread that is still inside it.
        self.configure()
        self.cli(node, "reload")
        node.wait_log("reloaded")
        self.assertEqual({line["instance"] for line in node.events("plugin_not_stopped")}, {"lines", "tcp"})
        self.connect(node, "LOGIN")
        self.assertNotIn("plugin_stalled", node.get("/ready")[1])
        node.kill()


class Memory(ProtocolCase):
    def test_idle_connections(self):
        def resident():
            return int(re.search(rb"VmRSS:\s*(\d+)", harness.read(f"/proc/{node.process.pid}/status"))[1]) << 10

        self.allow_files(8192)
        node = self.node(config=self.configure(), sets=["node.memory_bytes_max=1G"]).start()
        self.cli(node, "topic", "create", "t", "--partitions", 1)
        before = resident()
        for _ in range(5000):
            self.assertRegex(self.connect(node, "LOGIN").ask("PUB t x"), "^ACK")
        self.assertEqual(node.metric("streamit_tcp_connections"), 5000)
        print(f"5,000 idle connections: {(resident() - before) >> 20} MiB")
        self.assertLess(resident() - before, 50 << 20)


class Cluster(ProtocolCase, cluster.ClusterCase):
    def install(self, node, options=""):
        instances = protocol(options=options) + listener(host=node.host)
        node.config = self.configure(instances, base=node.base)

    def secured_cluster(self):
        """Three nodes with TLS, and a topic `t` for the user eve. Returns them and the superuser's client."""
        nodes = self.cluster()
        for node in self.nodes:
            node.base = shutil.copy(self.config(base=node.config), self.path(f"{node.id}.cfg"))
            node.sets += self.ca.sets("transport_grpc", "peer_grpc", "tcp", pair=self.ca.node(node.id, node.host))
            self.install(node)
        admin = self.caller(nodes.start()[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        admin.login("admin").call("CreateUser", name="eve", password=PASSWORD)
        nodes.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        nodes.wait_formed()
        nodes.wait_voters()
        admin.call("AddAcls", acls=[rule("User:eve", operation, "topic", "t") for operation in ("read", "write")])
        admin.call("CreateTopic", name="t", partitions=1, replication=3)
        for node in self.nodes:
            caller = self.caller(node)
            caller.token = admin.token
            harness.until("the node knows the topic", lambda: caller.code("DescribeTopic", name="t") == "OK")
        nodes.wait_in_sync("t")
        return nodes, admin

    def eve(self, node, *commands):
        return self.connect(node, f"LOGIN eve {PASSWORD}", *commands, tls=self.ca.context())

    def publish(self, node, acknowledged, stop):
        """Notes the value of each acknowledged offset, and connects again when it is told to."""
        numbers = itertools.count()
        while not stop.is_set():
            client, response = self.eve(node), "ACK"
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                while "ACK" in response and not stop.is_set():
                    values = list(itertools.islice(numbers, 20))
                    client.send(*(f"PUB t {value}" for value in values))
                    for value in values:
                        response = client.read()
                        if response.startswith("ACK"):
                            acknowledged.append((int(response.split()[2]), str(value)))

    def test_a_killed_leader_and_a_reload_lose_nothing(self):
        nodes, _ = self.secured_cluster()
        leader = nodes.leader("t", 0)
        writes, reads = (node for node in self.nodes if node is not leader)
        reader, acknowledged, stop = self.eve(reads, "SUB t"), [], threading.Event()

        def wait_for_more():
            count = len(acknowledged)
            harness.until("records are acknowledged", lambda: len(acknowledged) > count + 100 or writer.done())

        with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(stop.set)
            writer = pool.submit(self.publish, writes, acknowledged, stop)
            wait_for_more()
            self.install(writes, "from_start = true;")
            writes.process.send_signal(signal.SIGHUP)
            writes.wait_log("plugin_replaced", instance="tcp")
            writes.wait_log("reloaded")
            wait_for_more()
            leader.kill()
            wait_for_more()
        writer.result()

        delivered = [reader.read().split()[3] for _ in range(max(acknowledged)[0] + 1)]
        self.assertEqual([(offset, value) for offset, value in acknowledged if delivered[offset] != value], [])

    def test_a_quota_and_a_revoked_user(self):
        nodes, admin = self.secured_cluster()
        clients = [self.eve(node) for node in self.nodes]
        client = clients[nodes.leader("t", 0).id % 3]  # of a follower
        admin.call("AlterQuota", name="User:eve", producer_byte_rate=100000)

        # The quota allows a burst, and a busy machine is slow without it. So only the log proves a delay.
        def is_throttled():
            client.send(*["PUB t " + "x" * 10000] * 10)
            self.assertEqual({client.read()[:3] for _ in range(10)}, {"ACK"})
            return any(node.events("limit_reached") for node in self.nodes)

        harness.until("the quota acts", is_throttled)
        began = time.monotonic()
        for _ in range(4):
            is_throttled()
        self.assertGreater(time.monotonic() - began, 1)

        admin.call("DeleteUser", name="eve")
        for client in clients:
            self.assertRegex(client.read(), "^ERR UNAUTHENTICATED")

    def test_floods_do_not_harm_kafka_clients(self):
        self.allow_files(4096)
        nodes = self.cluster(sets=["plugins.tcp.stall_timeout_ms=0"])
        for node in self.nodes:
            node.base, node.prefix = node.config, ["prlimit", "--nofile=1024"]
            self.install(node)
        nodes.start().wait_formed()
        self.cli(
            nodes.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3, "--config", "segment.bytes=1M"
        )
        nodes.wait_in_sync("t")
        leader = nodes.leader("t", 0)
        deaf = [self.connect(node, "LOGIN", "SUB t") for node in self.nodes]

        # Each append needs a new connection, and every second one a new segment.
        for greeting in ((), ("LOGIN",)):
            for _ in range(1100):
                with contextlib.suppress(ConnectionError):
                    client = self.connect(leader)
                    for line in greeting:
                        client.ask(line)
            for _ in range(20):
                self.kafka_produce(leader, "t", [b"x" * 100000] * 5)
            self.assertLessEqual(leader.metric("streamit_tcp_connections"), 800)
        self.assertGreater(leader.metric('streamit_tcp_connections_closed_total{reason="evicted"}'), 1000)

        for node, client in zip(self.nodes, deaf):
            self.assertLess(node.metric('streamit_tcp_records_total{result="delivered"}'), 150)
            self.assertEqual({len(client.read()) for _ in range(200)}, {len("MSG t 100000 ") + 100000})


if __name__ == "__main__":
    harness.main()
