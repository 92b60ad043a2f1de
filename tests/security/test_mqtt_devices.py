#!/usr/bin/env tests/python
"""What devices and bridges send to the plugin mqtt with their default settings, as raw packets."""

import harness
from mqtt_case import GRANTED, REFUSED, RETAINED_TOPIC, MqttCase
from mqtt_wire import ACCEPTED, DISCONNECT, DUP, PING, PONG, PUBCOMP, PUBREC, PUBREL, QOS_2, RETAIN
from mqtt_wire import number, packet, puback, publish, suback, subscribe, text

V5 = {"properties": b""}
STATE = "$SYS/broker/connection/hall.up/state"
RECEIVE_MAXIMUM = 1024


class Connections(MqttCase):
    def test_version_3_1_and_the_mark_of_a_bridge(self):
        self.begin()
        for name, level in ("MQIsdp", 3), ("MQIsdp", 0x83), ("MQTT", 0x84):
            request = packet(0x10, text(name), bytes([level, 2]), number(60), text("a"))
            self.exchange(self.open(), request + publish("t/a", packet_id=1), ACCEPTED + puback(1))
        for name, level in ("MQIsdp", 4), ("MQTT", 3):
            request = packet(0x10, text(name), bytes([level, 2]), number(60), text("a"))
            self.assertEqual(self.open().ask(request), b"\x20\2\0\1")

        # In 3.1, a will's QoS needs no will, and each packet that is repeated has the flag DUP.
        client = self.open()
        self.exchange(client, packet(0x10, text("MQIsdp"), b"\3\x0a", number(60), text("a")), ACCEPTED)
        self.exchange(client, publish("t/a", b"x", 7, QOS_2), puback(7, PUBREC))
        self.exchange(client, puback(7, PUBREL | DUP), puback(7, PUBCOMP))

    def test_names_with_a_dollar_go_to_the_fallback_topic(self):
        self.begin('fallback_topic = "t";')
        names = [STATE, "$aws/things/pump/shadow"]
        writer = self.connected(will=(STATE, "0", True))
        for name in names:
            self.exchange(writer, publish(name, packet_id=1, flags=RETAIN), puback(1))
        self.assertEqual(self.stored(form="%k"), names)
        self.assertEqual(list(self.retained("$SYS/broker/connection/+/state")), [STATE])
        self.assertEqual(self.retained("#"), {})

        # No client can pose as the server's statistics, and none waits for them in vain.
        self.exchange(writer, subscribe("$SYS/#", "$aws/#", options=0), suback(REFUSED, GRANTED))
        self.assertIsNone(self.connected().next(publish("$SYS/broker/uptime", packet_id=1)))

    def test_a_bridge_goes_on_if_its_state_has_no_place(self):
        self.begin('rules = ( { filter = "$SYS/broker/connection/other/state"; topic = "missing"; } );')
        for name in STATE, "$SYS/broker/connection/other/state":
            bridge = self.connected(will=(name, "0", True))
            self.exchange(bridge, publish(name, b"1", 1, RETAIN) + publish("t/a", packet_id=2), puback(1) + puback(2))
        self.broker.wait_log("produce_dropped")

    def test_a_reset_loses_nothing_that_was_sent_before_it(self):
        self.begin()
        for i in range(20):
            client = self.connected(client_id="a", will=("t/will", "off", False))
            client.socket.sendall(publish("t/a", b"%d" % i, 1, RETAIN) + PING + publish("t/b", b"%d" % i) + DISCONNECT)
            client.reset()
            harness.until("its last message is stored", lambda: f"b={i}" in self.stored())

        # A connection gets its CONNACK after all records of the earlier one.
        self.connected(client_id="a")
        self.assertNotIn("will=off", self.stored())

    def test_the_largest_message_of_a_topic_passes_the_listener(self):
        self.begin()
        client = self.connected()
        self.exchange(client, publish("t/list", bytes((2 << 20) - 200), 1, RETAIN), puback(1))

        self.assertEqual(client.ask(b"\x30\x80\x80\x80\2"), b"")
        self.broker.wait_log("limit_reached", option="plugins.transport_tcp.max_message_bytes")

    def test_a_name_of_one_level_keeps_its_order_across_connections(self):
        self.begin()
        self.cli(self.broker, "topic", "create", "light", "--partitions", 4)
        for i in range(8):
            self.exchange(self.connected(), publish("light", b"%d" % i, 1), puback(1))
        self.assertEqual(self.stored("light", "%p=%v"), [f"0={i}" for i in range(8)])

    def test_receive_maximum(self):
        self.begin()
        client, ids = self.connected_5(), range(1, RECEIVE_MAXIMUM + 1)

        # With QoS 1, a client that ignores it is only slowed.
        self.exchange(client, b"".join(publish("t", b"", i, **V5) for i in ids) * 3, b"".join(map(puback, ids)) * 3)

        messages = b"".join(publish("t", b"", i, QOS_2, **V5) for i in ids)
        self.exchange(client, messages, b"".join(puback(i, PUBREC) for i in ids))
        self.exchange(client, publish("t", b"", 1, QOS_2 | DUP, **V5) + PING, puback(1, PUBREC) + PONG)
        first, body = client.next(publish("t/over", b"", 2000, QOS_2, **V5))
        self.assertEqual((first, body[0]), (DISCONNECT[0], 0x93))
        self.assertEqual(self.stored(form="%k"), [])


class RetainedMessages(MqttCase):
    def test_they_end_with_their_topic(self):
        self.begin('retained_bytes_max = "4K";')
        self.create("kept")
        client, value = self.connected_5(), bytes(3000)
        self.exchange(client, publish("kept/a", b"1", 1, RETAIN, **V5), puback(1))

        # The second time, the node has not read the messages when their topic is replaced.
        for restarts in False, True:
            self.exchange(self.connected_5(), publish(f"t/{restarts}", value, 1, RETAIN, **V5), puback(1))
            if restarts:
                self.broker.restart()
            self.cli(self.broker, "topic", "delete", "t", "--yes")
            self.create("t")
            self.assertEqual(self.retained("#"), {"kept/a": b"1"})

            # A tombstone gives the room back, and lets compaction remove the copy.
            harness.until("it is cleared", lambda: self.stored(RETAINED_TOPIC, "%k").count(f"t/{restarts}") == 2)
            self.assertEqual(self.retained("#"), {"kept/a": b"1"})

    def test_no_record_waits_for_the_store(self):
        """At a site, each wait would take seconds."""
        self.begin(sets=["plugins.storage_mmap.journal_interval_ms=20"])
        ids = range(1, 501)
        messages = b"".join(publish(f"t/{i}", b"x", i, RETAIN if i % 2 else 0) for i in ids)
        client = self.connected()
        client.socket.sendall(messages)
        self.receives(client, b"".join(map(puback, ids)))
        self.assertEqual(self.stored(form="%k"), list(map(str, ids)))
        self.assertEqual(len(self.retained("t/#")), 250)
        self.assertLess(self.broker.metric("streamit_storage_journal_syncs_total"), 250)  # waits would take 750


if __name__ == "__main__":
    harness.main()
