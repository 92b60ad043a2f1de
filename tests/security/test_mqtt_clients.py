#!/usr/bin/env tests/python
"""The plugin mqtt with the clients of Mosquitto and Paho, on three nodes with TLS and users."""

import itertools
import os
import queue
import re
import shutil
import subprocess
import threading
import unittest

import paho.mqtt.client as paho

import cluster
import harness
from mqtt_case import GRANTED, REFUSED, RETAINED_TOPIC, MqttCase, instances
from mqtt_wire import PING, PONG, RETAIN, UNSUBACK, puback, publish, suback, subscribe, unsubscribe
from secured_node import PASSWORD, rule

PLUGINS = os.path.join(harness.BUILD, "tests", "plugins")
MQTT = os.path.join(harness.BUILD, "lib", "streamit", "mqtt.so")
PACKET_ID_MAX = 65535

# The codes of a CONNACK that refuses are also the exit status of Mosquitto's clients.
BAD_LOGIN, BAD_LOGIN_5, NOT_AUTHORIZED_5 = 4, 0x86, 0x87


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
class Clients(MqttCase, cluster.ClusterCase):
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
        node.config = harness.with_plugins(self.folder, instances(f'file = "{file}";', node.host) + htpasswd, node.base)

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

    def mosquitto_sub(self, node, *args, **login):
        """A mosquitto_sub that has subscribed to `t/#`. Its filter for a topic without rights is refused."""
        process = self.mosquitto("sub", node, "-t", "t/#", "-t", "secret", "-d", "-W", harness.WAIT_S, *args, **login)
        refused = NOT_AUTHORIZED_5 if "5" in args else REFUSED
        self.assertIn(f"Subscribed (mid: 1): {GRANTED}, {refused}\n", process.stdout)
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

        readers = [self.mosquitto_sub(node, "-v") for node in self.nodes]
        self.kcat("-P", "-K=", data="from/kafka=hello\n")
        for reader in readers:
            self.assertIn("t/from/kafka hello\n", reader.stdout)

    def test_retained_messages_through_any_node(self):
        secure = {"tls": self.ca.context()}
        writers = [self.connected("eve", PASSWORD, node=node, **secure) for node in self.nodes]
        readers = [self.connected("eve", PASSWORD, node=node, **secure) for node in self.nodes]

        # Each acknowledged value is there at once, also for a node that has found no topic before.
        self.exchange(readers[1], subscribe("t/a") + unsubscribe("t/a"), suback(GRANTED) + suback(kind=UNSUBACK))
        for turn, (writer, reader) in enumerate(list(itertools.product(writers, readers[::-1])) * 3):
            value = str(turn).encode()
            self.exchange(writer, publish("t/a", value, 1, RETAIN), puback(1))
            self.exchange(reader, subscribe("t/a"), suback(GRANTED) + publish("t/a", value, flags=RETAIN))
            self.exchange(reader, unsubscribe("t/a"), suback(kind=UNSUBACK))

        # They outlast their leader.
        self.brokers.wait_in_sync(RETAINED_TOPIC)
        leader = self.brokers.leader(RETAINED_TOPIC, 0)
        first, second = (node for node in self.nodes if node is not leader)
        leader.kill()
        self.assertEqual(self.publish(first, "t/b", "-r"), 0)
        self.assertEqual(self.retained("#", "eve", PASSWORD, node=second, **secure), {"t/a": value, "t/b": b"hello"})

        # A node that is left alone does not keep its subscribers waiting.
        alone = self.subscriber("missing", "admin", PASSWORD, node=second, **secure)
        first.kill()
        harness.until(
            "the store is out of reach",
            lambda: alone.next(subscribe("missing"))[1][-1] == GRANTED and second.events("mqtt_retained_stale"),
        )

    def test_both_versions_of_mosquitto_and_paho(self):
        for version, protocol in ("311", paho.MQTTv311), ("5", paho.MQTTv5):
            with self.subTest(version=version):
                messages, node = queue.SimpleQueue(), self.brokers[1]
                client = paho.Client(paho.CallbackAPIVersion.VERSION2, f"paho-{version}", protocol=protocol)
                client.on_connect = lambda client, *_: client.subscribe(f"+/{version}/#", qos=2)
                client.on_message = lambda _, __, each: messages.put((each.topic, each.payload, each.retain))
                client.tls_set_context(self.ca.context())
                client.username_pw_set("eve", PASSWORD)

                def receives(name, value, retained=False):
                    self.assertEqual(messages.get(timeout=harness.WAIT_S), (f"t/{version}/{name}", value, retained))

                self.assertEqual(self.publish(self.brokers[2], f"t/{version}/state", "-V", version, "-r", "-q", 2), 0)
                client.connect(node.host, int(node.listeners["transport_tcp"].rpartition(":")[2]))
                client.loop_start()
                self.addCleanup(client.socket().close)
                self.addCleanup(client.loop_stop)
                self.addCleanup(client.disconnect)
                receives("state", b"hello", retained=True)

                will = ["--will-topic", f"t/{version}/will", "--will-payload", "gone", "-c", "-i", "device"]
                device = self.mosquitto_sub(self.brokers[3], "-V", version, "-v", *will)
                for qos in range(3):
                    sent = client.publish(f"t/{version}/{qos}", "reading", qos)
                    harness.until("it is acknowledged", sent.is_published)
                    receives(qos, b"reading")
                    self.assertIn(f"t/{version}/{qos} reading\n", device.stdout)

                device.kill()
                receives("will", b"gone")

    def test_a_reload_and_a_killed_leader_lose_nothing(self):
        leader = self.brokers.leader("t", 0)
        reloaded, other = (node for node in self.nodes if node is not leader)
        reader = self.mosquitto_sub(other)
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
        self.assertEqual(self.publish(node, "t", "-V", "5", login=("alice", "wrong")), BAD_LOGIN_5)
        self.assertEqual(self.publish(node, "t", "-V", "31"), 0)

        eves_readers = [self.mosquitto_sub(each) for each in self.nodes]
        alices_reader = self.connected(*alice, node=node, tls=self.ca.context())
        alices_idler = self.connected(*alice, node=node, tls=self.ca.context())
        self.exchange(alices_reader, subscribe("t"), suback(GRANTED))

        # A revoked right ends the messages of its topic.
        self.admin.call("RemoveAcls", acls=[rule("Htpasswd:alice", "read", "topic", "t")])
        harness.until("the node has the change", lambda: alices_reader.next(subscribe("t"))[1][-1] == REFUSED)
        self.assertEqual(self.publish(node, "t"), 0)
        self.assertIn("hello\n", eves_readers[1].stdout)
        self.exchange(alices_reader, PING, PONG)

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
