#!/usr/bin/env tests/python
"""Mosquitto's bridge and Paho use the plugin mqtt with their default settings."""

import functools
import os
import queue
import shutil
import subprocess
import unittest

import paho.mqtt.client as paho

import harness
from mqtt_case import MqttCase

MOSQUITTO = shutil.which("mosquitto", path=f"{os.environ['PATH']}:/usr/sbin")
STATE = "$SYS/broker/connection/+/state"
paho_client = functools.partial(paho.Client, paho.CallbackAPIVersion.VERSION2)


@unittest.skipUnless(MOSQUITTO and shutil.which("mosquitto_pub"), "needs mosquitto and mosquitto-clients")
class Bridge(MqttCase):
    def start_mosquitto(self, *settings):
        """A broker with a bridge to the node. With another user, it would not end with this process."""
        self.socket = self.path("mosquitto.socket")
        lines = ["user root", f"listener 0 {self.socket}", "allow_anonymous true", "log_dest none"]
        lines += ["persistence true", f"persistence_location {self.folder}/"]
        lines += ["connection up", f"address {self.broker.listeners['transport_tcp']}", *settings]
        self.write("mosquitto.conf", "\n".join(lines) + "\n")

        process = self.enterContext(harness.spawn([MOSQUITTO, "-c", self.path("mosquitto.conf")]))
        self.addCleanup(process.kill)
        harness.until("the bridge is up", lambda: self.local("sub", "-t", STATE, "-C", 1, "-W", 1).stdout == "1\n")
        return process

    def command(self, program, *args):
        return [f"mosquitto_{program}", "--unix", self.socket, "-q", "1", *map(str, args)]

    def local(self, program, *args, data=""):
        command = self.command(program, *args)
        return subprocess.run(command, input=data, capture_output=True, text=True, timeout=harness.WAIT_S, check=False)

    def send_readings(self, count):
        readings = [str(i) for i in range(count)]
        self.local("pub", "-t", "t/press", "-l", data="\n".join(readings) + "\n").check_returncode()
        harness.until("the readings are stored", lambda: self.stored(form="%v") == readings)
        return readings

    def received_before(self, last):
        """What the persistent subscriber of Mosquitto gets before the value `last`."""
        command = ["stdbuf", "-oL", *self.command("sub", "-t", "t/#", "-c", "-i", "panel", "-W", harness.WAIT_S)]
        with harness.spawn(command, stdout=subprocess.PIPE, text=True) as process:
            values = []
            while (line := process.stdout.readline()) not in ("", f"{last}\n"):
                values.append(line.strip())
            process.kill()
        self.assertEqual(line, f"{last}\n")
        return values

    def test_an_address_and_a_topic_are_enough(self):
        self.begin()
        self.start_mosquitto("topic t/#")
        self.send_readings(20)

    def test_the_state_of_a_bridge_is_in_the_fallback_topic(self):
        self.begin('fallback_topic = "other";')
        self.create("other")
        mosquitto = self.start_mosquitto("topic t/#")
        harness.until("it is up", lambda: list(self.retained(STATE).values()) == [b"1"])
        mosquitto.kill()
        harness.until("it is down", lambda: list(self.retained(STATE).values()) == [b"0"])

    def both_directions(self, version):
        self.begin()
        settings = "topic t/# both 1", f"bridge_protocol_version {version}"
        mosquitto = self.start_mosquitto(*settings)
        self.local("sub", "-t", "t/#", "-c", "-i", "panel", "-E").check_returncode()

        # No reading comes back, and a command keeps its flag RETAIN.
        readings = self.send_readings(50)
        self.client_publishes("t/mode", "automatic", "-r")
        self.assertEqual(self.received_before("automatic"), readings)
        self.assertEqual(self.local("sub", "-t", "t/mode", "-C", 1, "--retained-only").stdout, "automatic\n")

        # With MQTT 5, Mosquitto 2.0 asks for a session that ends with its connection.
        if version == "mqttv50":
            return

        # Commands wait for a bridge that is away. It gets the retained message again.
        mosquitto.terminate()
        mosquitto.wait()
        self.cli(self.broker, "produce", "t", data=b"open\nclose\nlast\n")
        self.start_mosquitto(*settings)
        self.assertEqual([each for each in self.received_before("last") if each[0] in "oc"], ["open", "close"])

    def client_publishes(self, name, value, *args):
        host, _, port = self.broker.listeners["transport_tcp"].rpartition(":")
        command = ["mosquitto_pub", "-h", host, "-p", port, "-q", "1", "-t", name, "-m", value, *args]
        subprocess.run(command, timeout=harness.WAIT_S, check=True)

    def test_both_directions_with_3_1(self):
        self.both_directions("mqttv31")

    def test_both_directions_with_3_1_1(self):
        self.both_directions("mqttv311")

    def test_both_directions_with_5(self):
        self.both_directions("mqttv50")


class Paho(MqttCase):
    def connect(self, client):
        host, _, port = self.broker.listeners["transport_tcp"].rpartition(":")
        client.connect(host, int(port))
        client.loop_start()
        self.addCleanup(self.disconnect, client)
        harness.until("it is connected", client.is_connected)
        return client

    def disconnect(self, client):
        client.disconnect()
        client.loop_stop()

    def test_a_full_store_stops_no_device(self):
        self.begin('retained_bytes_max = "4K";')
        door = self.connect(paho_client())
        sent = [door.publish(f"t/{i}", "open", qos=1 + i % 2, retain=i % 3 > 0) for i in range(100)]
        harness.until("all are acknowledged", lambda: all(each.is_published() for each in sent))
        self.assertEqual(self.stored(form="%k"), [str(i) for i in range(100)])

    def test_a_long_list_of_devices_with_each_version(self):
        self.begin()
        for version in paho.MQTTv31, paho.MQTTv311, paho.MQTTv5:
            devices = bytes([version]) * 1_200_000
            gateway = self.connect(paho_client(protocol=version))
            harness.until("it is acknowledged", gateway.publish("t/devices", devices, qos=1, retain=True).is_published)

            messages = queue.SimpleQueue()
            gateway.on_message = lambda _, __, each, put=messages.put: put(each.payload)
            gateway.subscribe("t/devices")
            self.assertTrue(messages.get(timeout=harness.WAIT_S) == devices)
            self.disconnect(gateway)

    def test_a_goodbye_without_waiting_sends_no_will(self):
        self.begin()
        for i in range(10):
            sensor = paho_client("sensor")
            sensor.will_set("t/will", "offline")
            self.connect(sensor).publish("t/state", "asleep", qos=1, retain=True)
            sensor.publish("t/reading", i, qos=1)
            self.disconnect(sensor)
            harness.until("the reading is stored", lambda: f"reading={i}" in self.stored())

        self.connect(paho_client("sensor"))
        self.assertNotIn("will=offline", self.stored())

    def test_a_persistent_session_outlasts_a_restart(self):
        self.begin()
        events = queue.SimpleQueue()

        def device():
            client = paho_client("valve", clean_session=False)
            client.on_subscribe = lambda _, __, ___, granted, ____: events.put(tuple(code.value for code in granted))
            client.on_message = lambda _, __, each: events.put(each.payload)
            return self.connect(client)

        valve = device()
        valve.subscribe("t/valve", qos=2)
        self.assertEqual(events.get(timeout=harness.WAIT_S), (1,))
        self.disconnect(valve)

        self.cli(self.broker, "produce", "t", "--key-separator", "=", data=b"valve=open\npump=on\nvalve=close\n")
        self.broker.restart()
        device()
        self.assertEqual([events.get(timeout=harness.WAIT_S) for _ in range(2)], [b"open", b"close"])


if __name__ == "__main__":
    harness.main()
