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
GRANTED, REFUSED = 0, 0x80  # the result of one filter in a SUBACK; the plugin grants QoS 0
FILTERS_MAX = 16  # of one connection
NAME_MAX = 255  # bytes of a user, a topic name or a filter
PACKET_ID_MAX = 65535

# The codes of a CONNACK that refuses, which are also the exit status of Mosquitto's clients. The last one is of MQTT 5.
BAD_VERSION, BAD_IDENTIFIER, BAD_LOGIN, NOT_AUTHORIZED, BAD_VERSION_5 = 1, 2, 4, 5, 132

# The flags of CONNECT, and those of PUBLISH.
RESERVED, CLEAN_SESSION, WILL = 1, 2, 4
RETAIN, QOS_2 = 1, 4

# A topic name whose first level is no legal name of a StreamIt topic.
ILLEGAL = "b@d"


def connack(code):
    return mqtt_wire.packet(0x20, bytes([0, code]))


def unsuback():
    return mqtt_wire.packet(0xB0, mqtt_wire.number(1))


def instances(host="127.0.0.1", file=MQTT):
    """The configuration of the plugin and of its listener."""
    return f'mqtt: {{ file = "{file}"; }}; transport_tcp: {{ protocol = "mqtt"; host = "{host}"; port = 0; }};'


class MqttCase(SecuredNodeCase):
    def open(self, node, tls=None):
        client = mqtt_wire.Connection(node.listeners["transport_tcp"], tls)
        self.addCleanup(client.close)
        return client

    def exchange(self, client, request, response):
        """Send `request`, and assert that `response` arrives next."""
        self.assertEqual(client.ask(request, len(response)), response)

    def receives(self, client, packets):
        self.exchange(client, b"", packets)

    def connected(self, node, *login, tls=None):
        client = self.open(node, tls)
        self.exchange(client, connect(*login), ACCEPTED)
        return client


class Packets(MqttCase):
    """One node without logins. The MQTT name `t/a/b` means the topic `t` and the key `a/b`."""

    def setUp(self):
        super().setUp()
        self.broker = self.node(config=harness.with_plugins(self.folder, instances())).start()
        self.cli(self.broker, "topic", "create", "t", "--partitions", 1)

    def client(self, request=b"", response=b""):
        """A new connection. It sends `request` right behind its CONNECT, without waiting for the CONNACK."""
        client = self.open(self.broker)
        self.exchange(client, connect() + request, ACCEPTED + response)
        return client

    def subscriber(self, topic_filter):
        return self.client(subscribe(topic_filter), suback(GRANTED))

    def assert_closed(self, request, response, reason):
        """A new connection gets only `response` to `request`. Then the node closes it, and logs `reason`."""
        with self.subTest(request=request[:40]):
            since = len(self.broker.logs())
            self.assertEqual(self.open(self.broker).ask(request), response)
            self.assertIn(reason, self.broker.wait_log("connection_closed", since)["reason"])

    def test_filters(self):
        names = ["t", "t/", "t/a", "t/ab", "t/a/b", "t//b", "t/é日😀", "t/a/b/c"]
        matches = {
            "t": ["t"],
            "t/": ["t/"],
            "t/a": ["t/a"],
            "t/#": names,
            "t/+": ["t/", "t/a", "t/ab", "t/é日😀"],
            "t/+/b": ["t/a/b", "t//b"],
            "t/a/#": ["t/a", "t/a/b", "t/a/b/c"],
            "t/+/#": names[1:],
        }
        readers = [self.subscriber(topic_filter) for topic_filter in matches]

        # The second round shows that nothing else has matched in the first one.
        self.client(b"".join(map(publish, names * 2)) + DISCONNECT)
        for reader, matched in zip(readers, matches.values()):
            self.receives(reader, b"".join(map(publish, matched * 2)))

    def test_records(self):
        reader = self.subscriber("t/#")
        writer = self.client(PING, PONG)
        for size in (0, 124, 125, 16380, 16381, 300000):  # around the sizes at which the length gets another byte
            self.exchange(writer, publish("t", bytes(size), PACKET_ID_MAX), puback(PACKET_ID_MAX))
            self.receives(reader, publish("t", bytes(size)))

        # A record whose key cannot be part of an MQTT name arrives under the name of its topic alone.
        wildcards = [b"+", b"a#"]
        controls = [b"\0", b"\x7f", "\x85".encode()]
        not_utf8 = [b"\xa1", b"\xc3", b"\xc3a", b"\xc0\xaf", b"\xf8\x90\x80\x80"]
        not_characters = [chr(code).encode(errors="surrogatepass") for code in (0xD800, 0xFDD0, 0x1FFFF)]
        too_long = [b"k" * 65534]  # with "t/", one byte more than a name can have
        keys = wildcards + controls + not_utf8 + not_characters + too_long
        for key in keys:
            self.cli(self.broker, "produce", "t", "--key-separator", "=", data=key + b"=x\n")
        self.receives(reader, publish("t") * len(keys))

    def test_subscriptions(self):
        # Each filter has its own result. The topic "later" need not exist yet.
        no_topic = ["", "#", "+/a", "/t", ILLEGAL]
        misplaced_wildcards = ["t#", "t/a+", "t/+a", "t/#/a"]
        too_long = ["t/".ljust(NAME_MAX + 1, "a")]
        bad = no_topic + misplaced_wildcards + too_long
        client = self.client(
            subscribe("t/a", *bad, "t/a", "later"), suback(GRANTED, *[REFUSED] * len(bad), GRANTED, GRANTED)
        )

        # A repeated filter is still one subscription.
        self.exchange(client, subscribe("t/a"), suback(GRANTED))
        self.exchange(client, publish("t/a"), publish("t/a"))

        # The filter behind the limit is refused.
        free = FILTERS_MAX - len(["t/a", "later"])
        fitting, extra = [f"t/{i}" for i in range(free)], "t/extra"
        self.exchange(client, subscribe(*fitting, extra), suback(*[GRANTED] * free, REFUSED))

        # UNSUBSCRIBE makes room for it, and ends the messages of the removed filter.
        self.exchange(client, unsubscribe("t/a", "unknown") + subscribe(extra), unsuback() + suback(GRANTED))
        self.exchange(client, publish("t/a") + publish(extra), publish(extra))

        self.cli(self.broker, "topic", "create", "later")
        self.exchange(client, publish("later"), publish("later"))

    def test_refusals(self):
        first_packets = [
            (PING, b"", "must be CONNECT"),
            (connect().replace(b"MQTT\4", b"MQTT\5"), connack(BAD_VERSION), "only MQTT 3.1.1"),
            (connect(flags=0), connack(BAD_IDENTIFIER), "persistent sessions"),
            (connect("u" * (NAME_MAX + 1), "p"), connack(BAD_LOGIN), "too long"),
            (connect(flags=CLEAN_SESSION | WILL), connack(NOT_AUTHORIZED), "a will"),
            (connect(flags=CLEAN_SESSION | RESERVED), b"", "malformed CONNECT"),
            (connect("admin\0x", "p"), b"", "malformed CONNECT"),
        ]
        for request, response, reason in first_packets:
            self.assert_closed(request, response, reason)

        later_packets = [
            (connect(), "unexpected packet"),
            (b"\x30\xff\xff\xff\xff", "malformed packet length"),  # a length has at most four bytes
            (b"\x30\3\0\2t", "malformed PUBLISH"),  # the name is longer than the packet
            (publish("t", flags=QOS_2), "QoS 2"),
            (publish("t", flags=RETAIN), "retained"),
            (publish("t", packet_id=0), "malformed PUBLISH"),
            (publish("t/#"), "malformed PUBLISH"),
            (publish("t\0x"), "malformed PUBLISH"),
            (publish("t" * (NAME_MAX + 1)), "too long"),
            (subscribe(), "malformed SUBSCRIBE"),
            (subscribe("t", qos=3), "malformed SUBSCRIBE"),
            (subscribe(*["t"] * (FILTERS_MAX + 1)), "too many filters"),
            (unsubscribe(), "malformed UNSUBSCRIBE"),
        ]
        for request, reason in later_packets:
            self.assert_closed(connect() + request, ACCEPTED, reason)

        self.assertEqual(self.broker.metric('streamit_tcp_records_total{result="published"}'), 0)

    def test_no_acknowledgement_follows_a_failure(self):
        messages = publish("t", packet_id=1) + publish(ILLEGAL, packet_id=2) + publish("t", packet_id=3)
        self.assertEqual(self.client().ask(messages), puback(1))

    def test_a_failure_after_disconnect_is_logged(self):
        self.assertEqual(self.client().ask(publish(ILLEGAL) + DISCONNECT), b"")
        self.assertIn("topic", self.broker.wait_log("connection_closed")["reason"])

    def test_keep_alive(self):
        # The node closes a silent connection after one and a half times its keep-alive.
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

            # Each line is one message. mosquitto_pub counts its packet IDs from 1, and wraps around.
            for number in itertools.islice(numbers, 20 - len(in_flight)):
                value = in_flight[number % PACKET_ID_MAX + 1] = f"{self.process.pid}-{number}"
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
        """Configure `file` as the node's MQTT plugin, for its next start or reload."""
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
        """A mosquitto_sub that has subscribed to `t/#`. Its filter for a topic without rights is refused."""
        process = self.mosquitto("sub", node, "-t", "t/#", "-t", "secret", "-d", "-W", harness.WAIT_S, *args, **login)
        self.assertIn(f"Subscribed (mid: 1): {GRANTED}, {REFUSED}\n", process.stdout)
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

        # One node replaces its plugin while its clients stay connected.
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

        # Each acknowledged message is in the log, and reaches the subscriber.
        missing = {value for writer in writers.values() for value in writer.acknowledged}
        self.assertEqual(missing - set(self.kcat("-Ceq")), set())
        while missing and (line := reader.stdout.readline()):
            missing.discard(line.strip())
        self.assertEqual(missing, set())

    def test_logins_and_revoked_users(self):
        node, alice = self.brokers[2], ("alice", "change-me")
        self.assertEqual(self.publish(node, "t", login=alice), 0)
        self.assertEqual(self.publish(node, "t", login=("alice", "wrong")), BAD_LOGIN)
        self.assertNotEqual(self.publish(node, "secret"), 0)
        for args, code in [
            (["-V", "31"], BAD_VERSION),
            (["-V", "5"], BAD_VERSION_5),
            (["--disable-clean-session", "--id", "me"], BAD_IDENTIFIER),
            (["--will-topic", "t"], NOT_AUTHORIZED),
        ]:
            self.assertEqual(self.publish(node, "t", *args), code)

        eves_readers = [self.subscriber(each) for each in self.nodes]
        alices_reader = self.connected(node, *alice, tls=self.ca.context())
        alices_idler = self.connected(node, *alice, tls=self.ca.context())
        self.exchange(alices_reader, subscribe("t"), suback(GRANTED))

        # A revoked right closes the connection that uses it.
        self.admin.call("RemoveAcls", acls=[rule("Htpasswd:alice", "read", "topic", "t")])
        self.assertEqual(alices_reader.file.read(), b"")

        # A user who has left the file loses even an idle connection.
        self.write("test.users", "")
        self.reload(node)
        self.assertEqual(alices_idler.file.read(), b"")

        # A deleted user is disconnected on every node. Each client connects again, and is refused.
        self.admin.call("DeleteUser", name="eve")
        for reader in eves_readers:
            self.assertIn("bad user name or password", reader.stdout.read())


if __name__ == "__main__":
    harness.main()
