#!/usr/bin/env tests/python
"""Stored MQTT sessions on three nodes: any node continues a session, and the newest connection owns it."""

import cluster
import grpc_client
import harness
from mqtt_case import REFUSED, instances
from mqtt_device import HOUR_S, WILL_DELAY, numeric
from mqtt_session_case import SESSIONS_TOPIC, SessionCase
from mqtt_wire import DUP, PING, PONG, PUBCOMP, PUBREC, PUBREL, QOS_2, connect, puback, publish

V5 = {"expiry_s": HOUR_S}
TAKEN_OVER = 0x8E


def answers(connection):
    """Whether the server still serves this connection."""
    try:
        each = connection.next(PING)
        while each and each[0] != PONG[0]:
            each = connection.next()
    except ConnectionError:
        return False
    return each is not None


class ThreeNodes(SessionCase, cluster.ClusterCase):
    patient = True

    def setUp(self):
        super().setUp()
        self.brokers = self.cluster(patient=self.patient)
        for node in self.nodes:
            node.config = harness.with_plugins(self.folder, instances(host=node.host), node.config)
        self.brokers.start().wait_voters()

        self.broker, self.second, self.third = self.nodes
        self.create("t", "--replication", 3)
        for node in self.nodes:
            harness.until("the node has the topic", lambda: node.metric("streamit_topics") >= 1)

    def wait_in_sync(self):
        for topic in "t", SESSIONS_TOPIC:
            self.brokers.wait_in_sync(topic)

    def with_will(self, name, delay_s, **options):
        will = {"will": ("t/will", name, False), "will_properties": numeric(WILL_DELAY, delay_s)}
        return self.device(name, "t/a", **will, **V5, **options)


class Moves(ThreeNodes):
    def test_any_node_continues_a_session_at_once(self):
        """The first turn also finds a topic of which its node has not heard before."""
        device = self.device("pump", "t/0")
        for turn, node in enumerate([self.second, self.third, self.broker] * 4):
            self.send(f"t/{turn}", f"open {turn}")
            self.assertEqual(device.subscribe(f"t/{turn + 1}"), [1])
            (device.leave if turn % 2 else device.vanish)()

            device = self.resumed("pump", node=node)
            self.gets_after_repeats(device, [f"open {each}" for each in range(turn)], f"open {turn}")

        # Each owner has removed the records of the one before it.
        def keys():
            with grpc_client.Client(self.brokers.leader(SESSIONS_TOPIC, 0)) as client:
                newest = {record.key: record.value for record in client.read(SESSIONS_TOPIC, 0)}
            return [key for key, value in newest.items() if value is not None and b"pump" in key]

        harness.until(lambda: f"one key is left: {keys()}", lambda: len(keys()) == 1)

    def test_the_newest_connection_ends_the_older_one_without_its_will(self):
        reader, old = self.device("reader", "t/will", clean=True), self.with_will("a", 0)
        self.send("t/a", 1)
        old.receive()

        new = self.resumed("a", node=self.second, **V5)
        self.assertEqual(old.wait_closed(), TAKEN_OVER)
        self.send("t/a", 2)
        self.gets(new, 1, 2)
        self.send("t/will", "end")
        self.gets(reader, "end")

        # A clean start ends the connection and the session on all nodes.
        self.device("a", node=self.third, clean=True).leave()
        self.assertEqual(new.wait_closed(), TAKEN_OVER)
        for node in self.nodes:
            self.assertFalse(self.connect("a", node).present)

    def test_at_most_one_of_several_connections_at_the_same_time_stays(self):
        """None of them is the newest, so each may yield to another."""
        self.device("a", "t/a").leave()
        for _ in range(5):
            connections = [self.open(node) for node in self.nodes]
            for connection in connections:
                connection.socket.sendall(connect(flags=0, client_id="a"))

            harness.until("two connections are closed", lambda: sum(map(answers, connections)) <= 1)

        self.send("t/a", 1)
        self.gets(self.resumed("a"), 1)

    def test_the_will_of_a_device_that_does_not_return_is_published(self):
        reader = self.device("reader", "t/will", node=self.second, clean=True)
        self.with_will("gone", 0).vanish()
        self.gets(reader, "gone")

    def test_qos_2_stores_a_message_once_across_nodes(self):
        def send(device, value, flags=0):
            device.ask(publish("t/a", value, 7, QOS_2 | flags), PUBREC)

        send(self.device("a"), b"first")
        device = self.resumed("a", node=self.second)
        send(device, b"first", DUP)
        device.ask(puback(7, PUBREL), PUBCOMP)

        send(self.connect("a", self.third), b"second")
        self.assertEqual(self.stored(form="%v"), ["first", "second"])


class Failures(ThreeNodes):
    patient = False

    def test_a_return_on_another_node_cancels_a_delayed_will(self):
        reader, delay_s = self.device("reader", "t/will", clean=True), harness.EXPIRY_MS // 1000
        self.with_will("back", delay_s).vanish()
        self.resumed("back", node=self.second, **V5)
        self.with_will("gone", delay_s + 1).vanish()
        self.gets(reader, "gone")

    def test_a_former_owner_that_wakes_up_changes_nothing(self):
        """Its last acknowledgement and the end of its connection wait in the socket of the paused node."""
        reader, old = self.device("reader", "t/will", node=self.second, clean=True), self.with_will("a", 0)
        self.send("t/a", 1)
        message = old.receive()
        self.wait_in_sync()
        self.broker.pause()
        old.acknowledge(message)
        old.connection.close()

        def has_moved():
            rows = [
                self.brokers.ask("topic", "describe", each, server=self.second.server, timeout_ms=2000)
                for each in ("t", SESSIONS_TOPIC)
            ]
            return all(each and self.broker.id not in each["partitions"][0]["isr"] for each in rows)

        harness.until("the paused node is out of sync", has_moved)
        new = self.resumed("a", node=self.second, **V5)
        self.gets(new, 1)
        self.assertEqual((new.subscribe("t/b"), new.unsubscribe("t/a")), ([1], [0]))

        self.broker.resume()
        self.wait_in_sync()
        self.send("t/a", "old filter")
        self.send("t/b", 2)
        self.gets(new, 2)
        new.leave()

        self.send("t/b", 3)
        self.gets(self.resumed("a", **V5), 3)
        self.send("t/will", "end")
        self.gets(reader, "end")

    def test_while_the_topic_is_away_only_new_subscriptions_are_refused(self):
        connected = self.device("connected", "t/a")
        self.device("away", "t/a").leave()
        self.send("t/a", 1)
        self.gets(connected, 1)
        self.wait_in_sync()
        self.second.kill()
        self.third.kill()

        away = self.resumed("away")
        self.assertEqual(away.subscribe("t/a"), [1])
        self.assertEqual(self.connect("new").subscribe("t/a"), [REFUSED])
        harness.until("it is reported", lambda: '"mqtt_sessions"' in self.broker.get("/ready")[1])
        connected.ping()

        self.brokers.start(2, 3)
        self.wait_in_sync()
        self.send("t/a", 2)
        self.gets(connected, 2)
        self.gets(away, 1, 2)
        harness.until("the report ends", lambda: '"mqtt_sessions"' not in self.broker.get("/ready")[1])
        self.device("newer", "t/a")


if __name__ == "__main__":
    harness.main()
