#!/usr/bin/env tests/python
"""sdk/examples/mqtt: its packets on one node, and Mosquitto's clients on three nodes with TLS and users."""

import itertools
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import unittest

import cluster
import harness
import mqtt_wire
from mqtt_wire import ACCEPTED, DISCONNECT, PING, PONG, connect, puback, publish, suback, subscribe, unsubscribe
from secured_node import PASSWORD, SecuredNodeCase, rule

PLUGINS = os.path.join(harness.BUILD, "tests", "plugins")
MQTT = os.path.join(PLUGINS, "mqtt.so")
REFUSED = 0x80


def instances(host="127.0.0.1", file=MQTT):
    return f'mqtt: {{ file = "{file}"; }}; transport_tcp: {{ protocol = "mqtt"; host = "{host}"; port = 0; }};'


class MqttCase(SecuredNodeCase):
    def open(self, node, tls=None):
        client = mqtt_wire.Connection(node.listeners["transport_tcp"], tls)
        self.addCleanup(client.close)
        return client

    def expect(self, client, request, response):
        self.assertEqual(client.ask(request, len(response)), response)
        return client


class Packets(MqttCase):
    def setUp(self):
        super().setUp()
        self.broker = self.node(config=harness.with_plugins(self.folder, instances())).start()
        self.cli(self.broker, "topic", "create", "t", "--partitions", 1)

    def client(self, request=b"", response=b""):
        return self.expect(self.open(self.broker), connect() + request, ACCEPTED + response)

    def test_filters(self):
        names = ["t", "t/", "t/a", "t/ab", "t/a/b", "t//b", "t/é日😀", "t/a/b/c"]
        filters = {
            "t": ["t"],
            "t/": ["t/"],
            "t/a": ["t/a"],
            "t/#": names,
            "t/+": ["t/", "t/a", "t/ab", "t/é日😀"],
            "t/+/b": ["t/a/b", "t//b"],
            "t/a/#": ["t/a", "t/a/b", "t/a/b/c"],
            "t/+/#": names[1:],
        }
        readers = [self.client(subscribe(each), suback(0)) for each in filters]

        # The second round shows that nothing else has matched in the first one.
        self.client(b"".join(map(publish, names * 2)) + DISCONNECT)
        for reader, matched in zip(readers, filters.values()):
            self.expect(reader, b"", b"".join(map(publish, matched * 2)))

    def test_records(self):
        reader, writer = self.client(subscribe("t/#"), suback(0)), self.client(PING, PONG)
        for size in (0, 124, 125, 16380, 16381, 300000):  # around the sizes at which the length gets another byte
            self.expect(writer, publish("t", bytes(size), 65535), puback(65535))
            self.expect(reader, b"", publish("t", bytes(size)))

        keys = [b"+", b"a#", b"\0", b"\x7f", b"\xa1", b"\xc3", b"\xc3a", b"\xc0\xaf", b"\xf8\x90\x80\x80", b"k" * 65534]
        keys += [chr(code).encode(errors="surrogatepass") for code in (0x85, 0xD800, 0xFDD0, 0x1FFFF)]
        for key in keys:
            self.cli(self.broker, "produce", "t", "--key-separator", "=", data=key + b"=x\n")
        self.expect(reader, b"", publish("t") * len(keys))

    def test_subscriptions(self):
        bad = ["", "#", "+/a", "/t", "t#", "t/a+", "t/+a", "t/#/a", "b@d", "t/" + "a" * 254]
        client = self.client(subscribe("t/a", *bad, "t/a", "later"), suback(0, *[REFUSED] * len(bad), 0, 0))
        self.expect(client, subscribe("t/a"), suback(0))
        self.expect(client, publish("t/a"), publish("t/a"))

        self.expect(client, subscribe(*(f"t/{i}" for i in range(15))), suback(*[0] * 14, REFUSED))
        self.expect(client, unsubscribe("t/a", "unknown") + subscribe("t/14"), b"\xb0\2\0\1" + suback(0))
        self.expect(client, publish("t/a") + publish("t/14"), publish("t/14"))

        self.cli(self.broker, "topic", "create", "later")
        self.expect(client, publish("later"), publish("later"))

    def test_refusals(self):
        at_first = [
            (PING, b"", "must be CONNECT"),
            (connect().replace(b"T\4", b"T\5"), b"\x20\2\0\1", "only MQTT 3.1.1"),
            (connect(flags=0), b"\x20\2\0\2", "persistent sessions"),
            (connect("u" * 256, "p"), b"\x20\2\0\4", "too long"),
            (connect(flags=6), b"\x20\2\0\5", "a will"),
            (connect(flags=3), b"", "malformed CONNECT"),
            (connect("admin\0x", "p"), b"", "malformed CONNECT"),
        ]
        later = [
            (connect(), "unexpected packet"),
            (b"\x30\xff\xff\xff\xff", "malformed packet length"),
            (b"\x30\3\0\2t", "malformed PUBLISH"),
            (publish("t", flags=4), "QoS 2"),
            (publish("t", flags=1), "retained"),
            (publish("t", packet_id=0), "malformed PUBLISH"),
            (publish("t/#"), "malformed PUBLISH"),
            (publish("t\0x"), "malformed PUBLISH"),
            (publish("t" * 256), "too long"),
            (subscribe(), "malformed SUBSCRIBE"),
            (subscribe("t", qos=3), "malformed SUBSCRIBE"),
            (subscribe(*["t"] * 17), "too many filters"),
            (unsubscribe(), "malformed UNSUBSCRIBE"),
        ]
        for request, response, reason in at_first + [(connect() + bad, ACCEPTED, why) for bad, why in later]:
            with self.subTest(request=request[:40]):
                since = len(self.broker.logs())
                self.assertEqual(self.open(self.broker).ask(request), response)
                self.assertIn(reason, self.broker.wait_log("connection_closed", since)["reason"])
        self.assertEqual(self.broker.metric('streamit_tcp_records_total{result="published"}'), 0)

    def test_no_acknowledgement_follows_a_failure(self):
        messages = publish("t", packet_id=1) + publish("b@d", packet_id=2) + publish("t", packet_id=3)
        self.assertEqual(self.client().ask(messages), puback(1))

    def test_a_failure_after_disconnect_is_logged(self):
        self.assertEqual(self.client().ask(publish("b@d") + DISCONNECT), b"")
        self.assertIn("topic", self.broker.wait_log("connection_closed")["reason"])

    def test_keep_alive(self):
        began = time.monotonic()
        self.assertEqual(self.open(self.broker).ask(connect(keep_alive_s=1)), ACCEPTED)
        self.assertGreater(time.monotonic() - began, 1.4)


class Publisher(threading.Thread):
    """Keeps 20 messages of a mosquitto_pub in flight, and notes those that are acknowledged."""

    def __init__(self, process):
        super().__init__(daemon=True)
        self.process, self.acknowledged = process, []
        self.start()

    def run(self):
        numbers, in_flight = itertools.count(), {}
        for line in self.process.stdout:
            if found := re.search(r"received PUBACK \(Mid: (\d+)", line):
                self.acknowledged.append(in_flight.pop(int(found[1])))
            for number in itertools.islice(numbers, 20 - len(in_flight)):
                value = in_flight[number % 65535 + 1] = f"{self.process.pid}-{number}"
                try:
                    os.write(self.process.stdin.fileno(), f"{value}\n".encode())
                except BrokenPipeError:
                    return

    def wait_for_more(self):
        count = len(self.acknowledged)
        harness.until("messages are acknowledged", lambda: len(self.acknowledged) > count + 200)


@unittest.skipUnless(shutil.which("mosquitto_pub"), "needs mosquitto-clients")
class Mosquitto(MqttCase, cluster.ClusterCase):
    def setUp(self):
        """Three nodes, and a topic `t` for the local user eve and for alice of an htpasswd file."""
        super().setUp()
        self.users = shutil.copy(os.path.join(harness.ROOT, "sdk", "examples", "htpasswd", "test.users"), self.folder)
        self.brokers = self.cluster()
        for node in self.nodes:
            node.base = shutil.copy(self.config(base=node.config), self.path(f"{node.id}.cfg"))
            ports = ("transport_grpc", "transport_kafka", "transport_tcp", "peer_grpc")
            node.sets += self.ca.sets(*ports, pair=self.ca.node(node.id, node.host))
            self.install(node, MQTT)

        admin = self.admin = self.caller(self.brokers.start()[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        self.brokers.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        self.brokers.wait_voters()

        admin.login("admin").call("CreateUser", name="eve", password=PASSWORD)
        rights = itertools.product(("User:eve", "Htpasswd:alice"), ("read", "write"))
        admin.call("AddAcls", acls=[rule(*right, "topic", "t") for right in rights])
        admin.call("CreateTopic", name="t", partitions=1, replication=3)
        for caller in map(self.caller, self.nodes):
            caller.token = admin.token
            harness.until("the node has the topic", lambda: caller.code("DescribeTopic", name="t") == "OK")
        self.brokers.wait_in_sync("t")

    def install(self, node, file):
        htpasswd = f'htpasswd: {{ file = "{PLUGINS}/htpasswd.so"; path = "{self.users}"; }};'
        node.config = harness.with_plugins(self.folder, instances(node.host, file) + htpasswd, node.base)

    def reload(self, node):
        since = len(node.logs())
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded", since)

    def mosquitto(self, program, node, *args, login=("eve", PASSWORD)):
        port = node.listeners["transport_tcp"].rpartition(":")[2]
        command = ["stdbuf", "-oL", f"mosquitto_{program}", "-h", node.host, "-p", port, "--cafile", self.ca.file]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = harness.spawn([*command, "-u", login[0], "-P", login[1], *args], text=True, **pipes)
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def publish(self, node, name, *args, **login):
        """Returns the exit status, which is the code of a CONNACK that refuses."""
        return self.mosquitto("pub", node, "-t", name, "-q", 1, "-m", "hello", *args, **login).wait(harness.WAIT_S)

    def subscriber(self, node, *args, **login):
        process = self.mosquitto("sub", node, "-t", "t/#", "-t", "secret", "-d", "-W", harness.WAIT_S, *args, **login)
        self.assertIn(f"Subscribed (mid: 1): 0, {REFUSED}\n", process.stdout)
        return process

    def kcat(self, *args, data=""):
        command = ["kcat", "-b", self.brokers.running[0].kafka, "-t", "t", "-m", str(harness.WAIT_S), *args]
        command += ["-Xsecurity.protocol=SASL_SSL", f"-Xssl.ca.location={self.ca.file}", "-Xsasl.mechanism=PLAIN"]
        command += ["-Xsasl.username=eve", f"-Xsasl.password={PASSWORD}"]
        return subprocess.check_output(command, input=data, text=True, timeout=harness.WAIT_S).split()

    def test_to_kafka_and_back_on_any_node(self):
        for node in self.nodes:
            self.assertEqual(self.publish(node, f"t/node/{node.id}"), 0)
        self.assertEqual(self.kcat("-Ceq", "-K="), [f"node/{node.id}=hello" for node in self.nodes])

        readers = [self.subscriber(node, "-v") for node in self.nodes]
        self.kcat("-P", "-K=", data="from/kafka=hello\n")
        for reader in readers:
            self.assertIn("t/from/kafka hello\n", reader.stdout)

    def test_a_reload_and_a_killed_leader_lose_nothing(self):
        leader = self.brokers.leader("t", 0)
        reloaded, other = (node for node in self.nodes if node is not leader)
        reader = self.subscriber(other)
        writers = {node: Publisher(self.mosquitto("pub", node, "-t", "t", "-q", 1, "-l", "-d")) for node in self.nodes}
        for writer in writers.values():
            writer.wait_for_more()

        self.install(reloaded, shutil.copy(MQTT, self.path("newer.so")))
        self.reload(reloaded)
        reloaded.wait_log("plugin_replaced", instance="transport_tcp")
        writers[reloaded].wait_for_more()

        leader.kill()
        for node, writer in writers.items():
            if node is not leader:
                writer.wait_for_more()
            writer.process.kill()
            writer.join()

        missing = {value for writer in writers.values() for value in writer.acknowledged}
        self.assertEqual(missing - set(self.kcat("-Ceq")), set())
        while missing and (line := reader.stdout.readline()):
            missing.discard(line.strip())
        self.assertEqual(missing, set())

    def test_logins_and_revoked_users(self):
        node, alice = self.brokers[2], ("alice", "change-me")
        self.assertEqual(self.publish(node, "t", login=alice), 0)
        self.assertEqual(self.publish(node, "t", login=("alice", "wrong")), 4)
        self.assertNotEqual(self.publish(node, "secret"), 0)
        for args, code in (["-V", "31"], 1), (["-V", "5"], 132), (["-c", "-i", "me"], 2), (["--will-topic", "t"], 5):
            self.assertEqual(self.publish(node, "t", *args), code)

        # A revoked right closes the connection too.
        readers = [self.subscriber(each) for each in self.nodes]
        reader, idle = (self.expect(self.open(node, self.ca.context()), connect(*alice), ACCEPTED) for _ in range(2))
        self.expect(reader, subscribe("t"), suback(0))
        self.admin.call("RemoveAcls", acls=[rule("Htpasswd:alice", "read", "topic", "t")])
        self.assertEqual(reader.file.read(), b"")

        self.write("test.users", "")
        self.reload(node)
        self.assertEqual(idle.file.read(), b"")

        self.admin.call("DeleteUser", name="eve")
        for reader in readers:  # each connects again
            self.assertIn("bad user name or password", reader.stdout.read())


if __name__ == "__main__":
    harness.main()
