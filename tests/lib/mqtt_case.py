"""The fixture for tests of the plugin mqtt with raw packets."""

import signal

import harness
import mqtt_wire
from mqtt_wire import ACCEPTED, CONNACK, PING, PONG, PUBLISH, RETAIN, connect, suback, subscribe
from secured_node import SecuredNodeCase

GRANTED, REFUSED = 0, 0x80  # the result of one filter in a SUBACK of 3.1.1, if it asks for QoS 0
RETAINED_TOPIC = "__plugin.mqtt.retained"


def instances(options="", host="127.0.0.1", listener=""):
    """The configuration of the plugin and of its listener."""
    return (
        f"mqtt: {{ {options} }};"
        f' transport_tcp: {{ protocol = "mqtt"; host = "{host}"; port = 0; poller_threads = 2; {listener} }};'
    )


class MqttCase(SecuredNodeCase):
    """Methods use the node `self.broker` unless they get another one."""

    def begin(self, options="", more="", sets=(), base=harness.CONFIG, listener=""):
        """Start a node with the topic `t`, unless it has users."""
        config = harness.with_plugins(self.folder, instances(options, listener=listener) + more, base)
        self.broker = self.node(config=config, sets=sets).start()
        if base == harness.CONFIG:
            self.create("t")

    def create(self, topic, *args):
        self.cli(self.broker, "topic", "create", topic, "--partitions", 1, *args)

    def stored(self, topic="t", form="%k=%v"):
        return self.cli(
            self.broker, "consume", topic, "--from", "beginning", "--until-end", "--format", form
        ).out.split()

    def reload(self, node):
        since = len(node.logs())
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded", since)

    def open(self, node=None, tls=None):
        client = mqtt_wire.Connection((node or self.broker).listeners["transport_tcp"], tls)
        self.addCleanup(client.close)
        return client

    def exchange(self, client, request, response):
        """Send `request`, and assert that `response` arrives next."""
        self.assertEqual(client.ask(request, len(response)), response)

    def receives(self, client, packets):
        self.exchange(client, b"", packets)

    def connected(self, *login, node=None, tls=None, **options):
        client = self.open(node, tls)
        self.exchange(client, connect(*login, **options), ACCEPTED)
        return client

    def connected_5(self, *login, properties=b"", **options):
        client = self.open()
        kind, body = client.next(connect(*login, properties=properties, **options))
        self.assertEqual((kind, body[:2]), (CONNACK, b"\0\0"))
        return client

    def subscriber(self, topic_filter, *login, **options):
        client = self.connected(*login, **options)
        self.exchange(client, subscribe(topic_filter), suback(GRANTED))
        return client

    def retained(self, topic_filter, *login, **options):
        """What a new subscriber gets at once, by name. The messages must fit into the listener's output."""
        client, found = self.subscriber(topic_filter, *login, **options), {}
        client.socket.sendall(PING)
        while (each := client.next())[0] != PONG[0]:
            end = 2 + int.from_bytes(each[1][:2], "big")
            if each[0] == PUBLISH | RETAIN:
                found[each[1][2:end].decode()] = each[1][end:]
        client.close()
        return found
