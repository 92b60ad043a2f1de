#!/usr/bin/env tests/python
"""The plugin mqtt on one node, with raw packets. The MQTT name `t/a/b` means the topic `t` and the key `a/b`."""

import itertools
import os
import re
import resource
import socket
import time

import harness
import mqtt_wire
from mqtt_case import GRANTED, REFUSED, RETAINED_TOPIC, MqttCase, instances
from mqtt_wire import ACCEPTED, CONNACK, DISCONNECT, DUP, PING, PONG, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, QOS_2
from mqtt_wire import RETAIN, UNSUBACK, connect, number, packet, puback, publish, suback, subscribe, text, unsubscribe
from mqtt_wire import user_property
from secured_node import DENIED, PASSWORD, records, rule

FILTERS_MAX, FILTER_LEN_MAX, USER_LEN_MAX, PACKET_ID_MAX = 32768, 1024, 255, 65535
BAD_VERSION, BAD_IDENTIFIER, BAD_LOGIN, NOT_AUTHORIZED = 1, 2, 4, 5  # in a CONNACK of 3.1.1
RESERVED, CLEAN_SESSION, WILL_QOS_1 = 1, 2, 8  # the flags of CONNECT
NO_LOCAL, AS_PUBLISHED, IF_NEW, NEVER = 0x04, 0x08, 0x10, 0x20  # the options of a filter
ILLEGAL = "b@d"  # as the name of a topic
V5 = {"properties": b""}
JSON_ONLY = 'rules: { file = "validator_json.so"; };'


def connack(code):
    return packet(CONNACK, bytes([0, code]))


def retain(name, value=b"x", packet_id=1, **options):
    return publish(name, value, packet_id, RETAIN, **options)


def expiry(seconds):
    return b"\x02" + number(seconds, 4)


class Packets(MqttCase):
    def setUp(self):
        super().setUp()
        self.begin()

    def client(self, request=b"", response=b""):
        """A new connection. It sends `request` right behind its CONNECT, without waiting for the CONNACK."""
        client = self.open()
        self.exchange(client, connect() + request, ACCEPTED + response)
        return client

    def assert_closed(self, request, response, reason):
        """A new connection gets only `response` to `request`. Then the node closes it, and logs `reason`."""
        with self.subTest(request=request[:40]):
            since = len(self.broker.logs())
            self.assertEqual(self.open().ask(request), response)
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
            "#": names,
            "+": ["t"],
            "+/a/#": ["t/a", "t/a/b", "t/a/b/c"],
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
        no_topic = ["", "/t", ILLEGAL, RETAINED_TOPIC + "/#"]
        left_out = ["$SYS/#", "$share/group/t"]
        misplaced_wildcards = ["t#", "t/a+", "t/+a", "t/#/a"]
        bad = no_topic + left_out + misplaced_wildcards + ["t/".ljust(FILTER_LEN_MAX + 1, "a")]
        client = self.client(
            subscribe("t/a", *bad, "t/a", "later"), suback(GRANTED, *[REFUSED] * len(bad), GRANTED, GRANTED)
        )

        # A repeated filter is still one subscription.
        self.exchange(client, subscribe("t/a"), suback(GRANTED))
        self.exchange(client, publish("t/a"), publish("t/a"))

        # The filters of a connection may have 512 KiB, and each counts 16 bytes more than its length.
        *fitting, extra = (f"t/{i}/".ljust(1024 - 16, "a") for i in range(512))
        self.exchange(client, subscribe(*fitting, extra), suback(*[GRANTED] * len(fitting), REFUSED))

        # UNSUBSCRIBE makes room for it, and ends the messages of the removed filter.
        request = unsubscribe("t/a", fitting[0], "unknown") + subscribe(extra)
        self.exchange(client, request, suback(kind=UNSUBACK) + suback(GRANTED))
        self.exchange(client, publish("t/a") + publish(extra), publish(extra))

        everything = self.subscriber("#")
        self.create("later")
        self.exchange(client, publish("later"), publish("later"))
        self.receives(everything, publish("later"))

        # Subscribers alone leave no trace.
        self.assertNotIn(RETAINED_TOPIC, self.cli(self.broker, "topic", "list").out)

    def test_refused_first_packets(self):
        first_packets = [
            (PING, b"", "must be CONNECT"),
            (b"GET / HTTP/1.1\r\n", b"", "must be CONNECT"),
            (connect().replace(b"MQTT\4", b"MQTT\6"), connack(BAD_VERSION), "only MQTT 3.1, 3.1.1 and 5"),
            (connect(flags=0), connack(BAD_IDENTIFIER), "needs a client ID"),
            (connect("u" * (USER_LEN_MAX + 1), "p"), connack(BAD_LOGIN), "too long"),
            (connect(will=(ILLEGAL, "x", False)), connack(NOT_AUTHORIZED), "fits no topic"),
            (connect(will=("t/#", "x", False)), b"", "malformed CONNECT"),
            (connect(flags=CLEAN_SESSION | WILL_QOS_1), b"", "malformed CONNECT"),
            (connect(flags=CLEAN_SESSION | RESERVED), b"", "malformed CONNECT"),
            (connect("admin\0x", "p"), b"", "malformed CONNECT"),
        ]
        for request, response, reason in first_packets:
            self.assert_closed(request, response, reason)

    def test_refused_later_packets(self):
        later_packets = [
            (connect(), "unexpected packet"),
            (b"\x30\xff\xff\xff\xff", "malformed packet length"),  # a length has at most four bytes
            (b"\x30\xff\xff\xff\x7f", "max_message_bytes"),
            (b"\x30\3\0\2t", "malformed PUBLISH"),  # the name is longer than the packet
            (packet(PUBLISH | 6, text("t"), number(1)), "malformed PUBLISH"),  # QoS 3
            (publish("t", flags=DUP), "malformed PUBLISH"),
            (publish("t", packet_id=0), "malformed PUBLISH"),
            (publish("t/#"), "malformed PUBLISH"),
            (publish("t\0x"), "malformed PUBLISH"),
            (publish("t" * 250), "fits no topic"),
            (publish("$SYS/x"), "fits no topic"),
            (publish(RETAINED_TOPIC + "/t/a"), "fits no topic"),
            (retain("t/".ljust(1025, "a")), "1,024 bytes"),
            (subscribe(), "malformed SUBSCRIBE"),
            (subscribe("t", options=3), "malformed SUBSCRIBE"),
            (subscribe("t", options=NO_LOCAL), "malformed SUBSCRIBE"),
            (subscribe(*["t"] * (FILTERS_MAX + 1)), "too many filters"),
            (unsubscribe(), "malformed UNSUBSCRIBE"),
        ]
        for request, reason in later_packets:
            self.assert_closed(connect() + request, ACCEPTED, reason)

        self.assertEqual(self.broker.metric('streamit_tcp_records_total{result="published"}'), 0)

    def test_acknowledgements_are_in_order_and_none_follows_a_failure(self):
        self.create("small", "--config", "max.message.bytes=1024")
        for name, flags in itertools.product((ILLEGAL, "small"), (0, RETAIN)):
            failing = publish(name, bytes(2000), 5, flags) + publish("t", packet_id=6, flags=flags)
            good = publish("t", packet_id=1) + retain("t", packet_id=2) + retain("t", packet_id=3)
            good += publish("t", packet_id=4)
            client = self.client()
            self.exchange(client, good + failing, b"".join(map(puback, range(1, 5))))
            self.assertIsNone(client.next())

    def test_qos_2_stores_a_repeated_message_once(self):
        first, again = publish("t/a", b"1", 7, QOS_2), publish("t/a", b"1", 7, QOS_2 | DUP)
        client = self.client(first + again, puback(7, PUBREC) * 2)
        self.exchange(client, again + puback(7, PUBREL), puback(7, PUBREC) + puback(7, PUBCOMP))

        # After the PUBREL, the ID stands for a new message.
        self.exchange(client, publish("t/a", b"2", 7, QOS_2), puback(7, PUBREC))
        self.assertEqual(self.stored(), ["a=1", "a=2"])


class Version5(MqttCase):
    def setUp(self):
        super().setUp()
        self.begin(more=JSON_ONLY, listener="max_message_bytes = 70000;")

    def subscriber_5(self, topic_filter, options=0, properties=b"", **connect_options):
        client = self.connected_5(**connect_options)
        self.exchange(client, subscribe(topic_filter, options=options, properties=properties), suback(GRANTED, **V5))
        return client

    def test_connack_declares_the_limits(self):
        limits = b"\x21" + number(1024) + b"\x27" + number(70000, 4) + b"\x2a\0"
        request = connect(client_id="a", flags=0, properties=b"\x11" + number(3600, 4))
        self.exchange(self.open(), request, packet(CONNACK, b"\0\0", mqtt_wire.listed(limits)))

        assigned = [self.open().next(connect(**V5))[1][3 + len(limits) :] for _ in range(2)]
        self.assertRegex(assigned[0], b"^\x12\0\x10[0-9a-f]{16}$")
        self.assertNotEqual(*assigned)

    def test_properties_are_headers(self):
        properties = b"\x01\1\x03" + text("a/b") + b"\x08" + text("t/reply") + b"\x09" + text(b"\0\xff")
        properties += user_property("unit", "C") + user_property("unit", "") + user_property("é", "2")
        reader, old_reader = self.subscriber_5("t/#", properties=b"\x0b\x81\1"), self.subscriber("t/#")

        self.exchange(self.connected_5(), publish("t/a", b"1", 1, properties=properties), puback(1))
        self.receives(reader, publish("t/a", b"1", properties=b"\x0b\x81\1" + properties))
        self.receives(old_reader, publish("t/a", b"1"))
        record = self.cli(self.broker, "consume", "t", "--from", "beginning", "--until-end", "--format", "json").out
        self.assertRegex(record, "mqtt-content-type.*a/b.*mqtt-response-topic.*unit.*C.*unit")

        # What is not valid in MQTT is left out.
        headers = ["mqtt-expiry=soon", "mqtt-response-topic=#", "bell=\a", "mqtt-content-type=a", "mqtt-content-type=b"]
        self.cli(self.broker, "produce", "t", *(f"--header={each}" for each in headers), data=b"2\n")
        self.receives(reader, publish("t", b"2", properties=b"\x0b\x81\1\x03" + text("a")))

    def test_a_refused_message_has_a_reason_and_the_connection_goes_on(self):
        self.create("json", "--config", "validator=rules")
        client = self.connected_5()
        messages = [
            (publish("json", b"{", 1, **V5), PUBACK, 0x99),
            (publish(ILLEGAL, b"", 2, **V5), PUBACK, 0x90),
            (retain("json", b"{", 3, **V5), PUBACK, 0x99),
            (publish("t", b"", 4, properties=user_property("mqtt-retain", "1")), PUBACK, 0x83),
            (publish("t", b"", 5, properties=user_property("a", "b") * 257), PUBACK, 0x83),
            (publish("json", b"{", 6, QOS_2, **V5), PUBREC, 0x99),
        ]
        client.socket.sendall(b"".join(each[0] for each in messages))
        for packet_id, (_, kind, reason) in enumerate(messages, 1):
            first, body = client.next()
            self.assertEqual((first, body[:3]), (kind, number(packet_id) + bytes([reason])))
            self.assertGreater(len(body), 20)

        self.exchange(client, puback(6, PUBREL), packet(PUBCOMP, number(6), b"\x92\0"))
        self.exchange(client, publish("json", b"{}", 6, QOS_2, **V5), puback(6, PUBREC))
        self.assertEqual(self.stored("json", "%v"), ["{}"])

        # A client may ask for no texts, or have no room for them.
        for properties in b"\x17\0", b"\x27" + number(40, 4):
            client = self.connected_5(properties=properties)
            self.exchange(client, publish(ILLEGAL, b"", 1, **V5), packet(PUBACK, number(1), b"\x90\0"))

    def test_errors_that_end_the_connection(self):
        for properties, reason in (b"\x15" + text("SCRAM"), 0x8C), (b"\x21\0\0", 0x82), (b"\x01\1", 0x81):
            self.assertEqual(self.open().ask(connect(properties=properties)), packet(CONNACK, bytes([0, reason, 0])))

        for request, reason in [
            (publish("", properties=b"\x23\0\1"), 0x94),
            (publish("t", properties=b"\x01\1\x01\1"), 0x82),
            (publish("t", properties=b"\x08" + text("#")), 0x82),
            (publish("t", properties=b"\x0b\1"), 0x81),
            (publish("t", properties=b"\x7f"), 0x81),
            (publish(ILLEGAL, **V5), 0x90),
            (publish("t", bytes(70000), **V5)[:100], 0x95),
            (subscribe("t", properties=b"\x0b\0"), 0x82),
            (subscribe("t", options=IF_NEW | NEVER, **V5), 0x82),
            (packet(0xF0), 0x82),  # AUTH
            (packet(0xE0, b"\0\5\x11" + number(1, 4)), 0x82),  # a DISCONNECT that asks for a session
        ]:
            with self.subTest(request=request[:40]):
                client = self.connected_5()
                self.exchange(client, publish("t", b"", 1, **V5) + request, puback(1))
                first, body = client.next()
                self.assertEqual((first, body[0], client.next()), (DISCONNECT[0], reason, None))

    def test_the_results_of_filters(self):
        client = self.connected_5()
        self.exchange(client, subscribe("t", "$share/g/t", "$SYS/#", "t#", **V5), suback(0, 0x9E, 0x8F, 0x8F, **V5))
        self.exchange(client, unsubscribe("t", "t", **V5), suback(0, 0x11, kind=UNSUBACK, **V5))

    def test_the_options_of_a_filter(self):
        writer = self.connected()
        self.exchange(writer, retain("t/a"), puback(1))
        old, live = publish("t/a", flags=RETAIN, **V5), publish("t/a", b"2", **V5)

        client = self.subscriber_5("t/a", IF_NEW)
        self.receives(client, old)
        self.exchange(client, subscribe("t/a", options=IF_NEW, **V5) + PING, suback(GRANTED, **V5) + PONG)
        self.exchange(client, subscribe("t/a", options=0, **V5), suback(GRANTED, **V5) + old)

        bridge = self.subscriber_5("t/a", NO_LOCAL | AS_PUBLISHED | NEVER)
        self.exchange(bridge, publish("t/a", b"2", 1, **V5), puback(1))
        self.exchange(writer, retain("t/a"), puback(1))
        self.receives(bridge, old)
        self.receives(client, live + publish("t/a", **V5))

    def test_what_is_too_large_or_has_expired_is_not_sent(self):
        reader = self.subscriber_5("t/#")
        small = self.connected_5(properties=b"\x27" + number(len(publish("t", bytes(50), **V5)), 4))
        self.exchange(small, subscribe("t", **V5), suback(GRANTED, **V5))

        writer = self.connected_5()
        self.exchange(writer, retain("t/old", properties=expiry(0)), puback(1))
        self.exchange(writer, retain("t/new", properties=expiry(1000)), puback(1))
        self.exchange(writer, publish("t", bytes(51), **V5) + publish("t", bytes(50), 1, **V5), puback(1))

        self.receives(small, publish("t", bytes(50), **V5))
        self.receives(reader, publish("t/old", properties=expiry(0)))  # it was there in time
        start = text("t/new") + b"\5\2"
        body = reader.next()[1]
        self.assertEqual(body[: len(start)], start)
        self.assertIn(int.from_bytes(body[len(start) : -1], "big"), range(900, 1001))
        self.assertEqual(self.retained("t/#"), {"t/new": b"x"})


class Names(MqttCase):
    RULES = """rules = ( { filter = "tele/+/SENSOR"; topic = "readings"; }, { filter = "/site/#"; topic = "readings"; },
        { filter = "t/secret/#"; topic = "secret"; } ); fallback_topic = "rest";"""

    def test_rules_and_the_fallback_topic(self):
        self.begin(self.RULES)
        for topic in "readings", "secret", "rest":
            self.create(topic)
        names = ["tele/a/SENSOR", "/site", "readings/x", "t/secret/a", "t/a", "tele/a/STATE", ILLEGAL, "/a"]
        readers = {name: self.subscriber(name) for name in names}
        wide = {"#": names, "tele/#": ["tele/a/SENSOR", "tele/a/STATE"], "t/+/a": ["t/secret/a"]}
        wide = [(self.subscriber(topic_filter), matched) for topic_filter, matched in wide.items()]

        # The writer of one topic cannot forge the names of another.
        self.cli(self.broker, "produce", "t", "--key-separator", "=", data=b"secret/a=forged\n")
        writer = self.connected()
        for name in names:
            self.exchange(writer, publish(name, packet_id=1), puback(1))
            self.receives(readers[name], publish(name))
        for reader, matched in wide:
            self.assertCountEqual([reader.next()[1] for _ in matched], [text(name) + b"x" for name in matched])

        keys = {topic: self.stored(topic, "%k") for topic in ("readings", "secret", "t", "rest")}
        self.assertEqual(list(keys.values()), [names[:3], ["t/secret/a"], ["secret/a", "a"], names[5:]])

        own = self.subscriber("rest/#")
        self.cli(self.broker, "produce", "rest", "--key-separator", "=", data=b"t/a=forged\n")
        self.receives(own, publish("rest/t/a", b"forged"))
        self.assertEqual(writer.ask(publish("$SYS/x")), b"")

    def test_bad_options(self):
        for options, message in [
            ('rules = ( { filter = "a/#/b"; topic = "t"; } );', "rules[0]: filter"),
            (f'rules = ( {{ filter = "a"; topic = "{RETAINED_TOPIC}"; }} );', "rules[0]: topic"),
            ('rules = ( { filter = "a/#"; topic = "t"; }, { filter = "a/+"; topic = "u"; } );', "has no effect"),
            (f'fallback_topic = "{ILLEGAL}";', "fallback_topic"),
        ]:
            config = harness.with_plugins(self.folder, instances(options))
            done = self.daemon("--config", config, "--check")
            self.assertNotEqual(done.status, 0)
            self.assertIn(message, done.err)


class Wills(MqttCase):
    def setUp(self):
        super().setUp()
        self.begin()

    def device(self, name, **options):
        return self.connected(client_id=name, will=(f"t/{name}", "off", True), **options)

    def test_each_end_but_a_disconnect_sends_the_will(self):
        reader = self.subscriber("t/#")
        self.assertEqual(self.device("polite").ask(DISCONNECT), b"")

        ends = {
            "closes": lambda client: client.close(),
            "resets": lambda client: client.reset(),
            "errs": lambda client: client.ask(b"\xe0\1\0"),
        }
        for name, end in ends.items():
            end(self.device(name))
            self.receives(reader, publish(f"t/{name}", b"off"))

        # In MQTT 5, a DISCONNECT can ask for the will. Its delay ends with the session, so at once.
        delay = b"\x18" + number(3600, 4)
        self.connected_5(will=("t/asks", "off", False), will_properties=delay).ask(packet(0xE0, b"\4"))
        self.receives(reader, publish("t/asks", b"off"))

        wills = {f"t/{name}": b"off" for name in ends}
        harness.until("the wills are retained", lambda: self.retained("t/#") == wills)

    def test_a_newer_connection_ends_the_older_one_without_its_will(self):
        old, other = self.connected_5(client_id="a", will=("t/a", "off", True)), self.device("b")
        self.exchange(self.device("a"), retain("t/a", b"on"), puback(1))

        first, body = old.next()
        self.assertEqual((first, body[0], old.next()), (DISCONNECT[0], 0x8E, None))
        self.exchange(other, PING, PONG)
        self.assertEqual(self.stored(), ["a=on"])

    def test_an_assigned_client_id_can_be_taken_over(self):
        """Mosquitto's library connects again with the ID that the server has assigned."""
        old = self.open()
        assigned = old.next(connect(will=("t/a", "off", True), **V5))[1][-16:]
        self.exchange(self.connected_5(client_id=assigned), retain("t/a", b"on", **V5), puback(1))

        self.assertEqual(old.next(PING)[0], DISCONNECT[0])
        self.assertEqual(self.stored(), ["a=on"])

    def test_a_will_on_its_way_precedes_the_newer_connection(self):
        request = connect(client_id="a", will=("t/a", "off", True)) + retain("t/a", b"on")
        old = self.device("a")
        for _ in range(30):
            new = self.open()
            old.reset()
            self.exchange(new, request, ACCEPTED + puback(1))
            self.assertEqual(self.retained("t/a"), {"t/a": b"on"})
            old = new
        self.assertEqual(self.stored()[-1], "a=on")

    def test_a_reload_and_a_stop_send_no_will(self):
        device = self.connected_5(will=("t/a", "off", True))
        self.exchange(device, retain("t/a", b"on", **V5), puback(1))

        config = harness.read(self.broker.config).decode()
        self.write(os.path.basename(self.broker.config), config.replace("mqtt: {", 'mqtt: { fallback_topic = "t2";'))
        self.reload(self.broker)
        self.assertEqual(device.next()[1][0], 0x8B)
        self.assertEqual(self.retained("t/#"), {"t/a": b"on"})

        self.device("a")
        self.broker.restart()
        self.assertEqual(self.retained("t/#"), {"t/a": b"on"})
        self.assertEqual(self.stored(), ["a=on"])


class Retained(MqttCase):
    def test_the_newest_message_of_a_name_is_kept_until_it_is_cleared(self):
        self.begin()
        writer, live = self.connected(), self.subscriber("t/a")
        for name, value in ("t/a", b"1"), ("t/a", b"2"), ("t", b"3"), ("t/b/c", b"4"), ("t/ab", b"5"):
            self.exchange(writer, retain(name, value), puback(1))
        self.exchange(writer, publish("t/a", b"6", 1), puback(1))

        self.assertEqual(self.retained("t/a"), {"t/a": b"2"})
        self.assertEqual(self.retained("t/+"), {"t/a": b"2", "t/ab": b"5"})
        self.assertEqual(len(self.retained("t/#")), 4)

        # A client that has closed its own side still gets its acknowledgement.
        writer.socket.sendall(retain("t/a", b""))
        writer.socket.shutdown(socket.SHUT_WR)
        self.assertEqual(writer.file.read(), puback(1))
        self.receives(live, b"".join(publish("t/a", value) for value in (b"1", b"2", b"6", b"")))

        self.broker.kill()
        self.broker.start()
        self.assertEqual(self.retained("#"), {"t": b"3", "t/b/c": b"4", "t/ab": b"5"})

    def test_a_filter_gets_all_its_messages_after_a_long_replay_of_another(self):
        self.begin()
        many = [f"t/z/{i:04}" for i in range(1100)]  # a replay pauses after 1,000
        self.exchange(self.connected(), b"".join(map(retain, ["t/a", *many])), puback(1) * (1 + len(many)))

        client = self.connected()
        self.exchange(client, subscribe("t/z/#", "t/a"), suback(GRANTED, GRANTED))
        self.receives(client, b"".join(publish(name, flags=RETAIN) for name in ["t/a", *many]))

    def test_the_topic_can_be_tuned_and_deleted(self):
        self.begin()
        self.exchange(self.connected(), retain("t/a") + retain("t/b"), puback(1) * 2)
        self.assertRegex(self.cli(self.broker, "topic", "describe", RETAINED_TOPIC).out, "cleanup.policy.*compact")

        # Even without users, a write would go around the validators.
        forged = self.cli(self.broker, "produce", RETAINED_TOPIC, "--key-separator", "=", data=b"t/a=1\n", status=1)
        self.assertIn("belongs to a plugin", forged.err)
        self.assertEqual(self.stored(RETAINED_TOPIC), ["t/a=x", "t/b=x"])

        self.cli(self.broker, "topic", "alter", RETAINED_TOPIC, "--config", "segment.bytes=2000000")
        self.broker.restart()
        self.exchange(self.connected(), retain("t/c"), puback(1))

        self.assertIn("plugin mqtt", self.cli(self.broker, "topic", "delete", RETAINED_TOPIC, status=1).err)
        self.cli(self.broker, "topic", "release", RETAINED_TOPIC)
        self.cli(self.broker, "topic", "delete", RETAINED_TOPIC)
        self.assertEqual(self.retained("#"), {})
        self.exchange(self.connected(), retain("t/d"), puback(1))
        self.assertEqual(self.retained("#"), {"t/d": b"x"})

    def test_a_topic_that_is_not_compacted_is_refused(self):
        self.begin()
        self.create(RETAINED_TOPIC)
        self.assertIn(b"cleanup.policy", self.connected_5().next(retain("t/a", **V5))[1])
        self.exchange(self.connected(), retain("t/a"), puback(1))
        self.visible(self.broker, "retained MQTT messages cannot be written or read")

    def test_a_full_store_refuses_new_names(self):
        self.begin('retained_bytes_max = "4K";')
        client, value = self.connected_5(), bytes(1000)
        results = [client.next(retain(f"t/{i}", value, **V5))[1][2:3] for i in range(5)]
        self.assertEqual(results, [b""] * 3 + [b"\x97"] * 2)
        self.assertIn("retained_bytes_max", str(self.broker.wait_log("limit_reached")))

        # MQTT 3.1.1 has no refusal, and its client would repeat the message for ever after a close.
        self.exchange(self.connected(), retain("t/5", value), puback(1))

        # With QoS 0 the device goes on. Its reading is stored, and an older value does not stay.
        self.exchange(client, publish("t/2", bytes(3000), flags=RETAIN, **V5) + PING, PONG)
        self.assertEqual(list(self.retained("t/#")), ["t/0", "t/1"])
        self.assertEqual(self.stored(form="%k"), list("01252"))

        for name in "t/3", "t/0", "t/0":
            self.exchange(client, retain(name, value, **V5), puback(1))

    def test_they_follow_the_suback_before_the_next_packet_is_handled(self):
        """Now and then the store answers while the SUBSCRIBE is still being handled."""
        self.begin()
        client = self.connected()
        self.exchange(client, retain("t/a", b"1"), puback(1))
        for _ in range(2000):
            self.exchange(client, subscribe("t/a") + PING, suback(GRANTED) + publish("t/a", b"1", flags=RETAIN) + PONG)

    def test_expired_messages_make_room(self):
        self.begin('retained_bytes_max = "4K";')
        client, value = self.connected_5(), bytes(3000)
        self.exchange(client, retain("t/a", value, properties=expiry(1)), puback(1))
        harness.until("the message expires", lambda: not self.retained("t/a"))
        self.exchange(client, retain("t/b", value, **V5), puback(1))

        # Without a tombstone, each new name would stay in the compacted topic for ever.
        self.assertEqual(self.stored(RETAINED_TOPIC, "%k"), ["t/a", "t/a", "t/b"])

    def test_a_refused_message_clears_an_older_one_that_was_sent_with_it(self):
        self.begin('retained_bytes_max = "4K";')
        messages = ("t/a", b"first"), ("t/b", b"old"), ("t/b", bytes(5000))
        self.exchange(self.connected(), b"".join(publish(*each, flags=RETAIN) for each in messages) + PING, PONG)
        self.assertEqual(list(self.retained("t/#")), ["t/a"])

    def test_a_changed_mapping_hides_what_another_topic_has_accepted(self):
        self.begin()
        self.exchange(self.connected(), retain("t/a") + retain("t/b"), puback(1) * 2)

        rules = 'rules = ( { filter = "t/b"; topic = "secret"; } );'
        self.broker.config = harness.with_plugins(self.folder, instances(rules))
        self.broker.restart()
        self.assertEqual(self.retained("t/#"), {"t/a": b"x"})


class WithUsers(MqttCase):
    """The user eve may read and write every topic but `secret`. Only JSON fits into `json`."""

    EVE, ADMIN = ("eve", PASSWORD), ("admin", PASSWORD)

    def setUp(self):
        super().setUp()
        tls = self.ca.sets("transport_grpc", "transport_tcp", "metrics_prom", tls="accept")
        self.begin(more=JSON_ONLY, base=self.config(), sets=[*tls, "plugins.metrics_prom.tls=require"])

        self.admin = self.caller(self.broker).login("admin")
        self.admin.call("CreateUser", name="eve", password=PASSWORD)
        self.admin.call("AddAcls", acls=[rule("User:eve", "all", "topic", "*"), *self.denials("secret")])
        for topic in "t", "secret":
            self.admin.call("CreateTopic", name=topic, partitions=1)
        self.admin.call("CreateTopic", name="json", config=[{"key": "validator", "value": "rules"}])

    def open(self, node=None, tls=None):
        return super().open(node, self.ca.context())

    def records(self, result):
        metrics = self.get(self.broker, "/metrics", token=self.admin.token)[1]
        return int(re.search(rf'^streamit_tcp_records_total.*"{result}".* (\d+)$', metrics, re.M)[1])

    def denials(self, topic, operations=("read", "write")):
        return [rule("User:eve", each, "topic", topic, deny=True) for each in operations]


class Rules(WithUsers):
    def test_a_retained_message_or_a_will_passes_no_rule_or_validator(self):
        self.exchange(self.connected(*self.ADMIN), retain("secret/a", b"1") + retain("json/a", b"1"), puback(1) * 2)

        for name, value in ("secret/a", b"2"), ("secret/a", b""), ("secret/b", b"2"), ("json/a", b"{"):
            self.assertIsNone(self.connected(*self.EVE).next(retain(name, value)))
            since = len(self.broker.logs())
            self.connected(*self.EVE, will=(name, value, True)).reset()
            self.broker.wait_log("produce_dropped", since)

        # The right counts when the will is published, and the login too.
        device = self.connected(*self.EVE, will=("t/a", "off", True))
        self.admin.call("AddAcls", acls=self.denials("t"))
        since = len(self.broker.logs())
        device.close()
        self.broker.wait_log("produce_dropped", since)

        device = self.connected(*self.EVE, will=("json/b", "2", True))
        self.admin.call("DeleteUser", name="eve")
        self.assertIsNone(device.next())
        self.assertEqual(self.retained("#", *self.ADMIN), {"secret/a": b"1", "json/a": b"1"})
        self.assertEqual(self.records("published"), 2)

    def test_a_subscriber_gets_only_what_it_may_read(self):
        reader, writer = self.subscriber("#", *self.EVE), self.connected(*self.ADMIN)
        for name in "secret/a", "json/a", "t/a":
            self.exchange(writer, retain(name, b"1"), puback(1))
        self.assertCountEqual([reader.next()[1] for _ in range(2)], [text("json/a") + b"1", text("t/a") + b"1"])

        self.assertEqual(list(self.retained("+/a", *self.EVE)), ["json/a", "t/a"])
        self.exchange(self.connected_5(*self.EVE), subscribe("secret/#", **V5) + PING, suback(0x87, **V5) + PONG)

        # A filter that was granted before gives nothing after the right is revoked.
        self.admin.call("AddAcls", acls=self.denials("t"))
        self.exchange(reader, subscribe("#") + PING, suback(GRANTED) + publish("json/a", b"1", flags=RETAIN) + PONG)

    def test_no_client_reaches_the_topic_of_the_retained_messages(self):
        self.exchange(self.connected(*self.ADMIN), retain("secret/a"), puback(1))
        eve, row = self.caller(self.broker).login("eve"), [{"topic": RETAINED_TOPIC}]

        self.assertEqual(eve.code("Fetch", partitions=row), DENIED)
        self.assertEqual(self.admin.code("Fetch", partitions=row), "OK")
        for caller in eve, self.admin:
            self.assertEqual(caller.code("Produce", partitions=records(RETAINED_TOPIC)), DENIED)

    def test_subscribers_go_on_while_a_rule_keeps_the_plugin_from_its_retained_messages(self):
        denial = [rule("Plugin:mqtt", "all", "topic", RETAINED_TOPIC, deny=True)]
        self.admin.call("AddAcls", acls=denial)
        self.assertEqual(self.connected_5(*self.EVE).next(retain("t/a", **V5))[1][2], 0x83)

        self.exchange(self.subscriber("t/#", *self.EVE), publish("t/b"), publish("t/b"))
        self.assertIn("Plugin:mqtt", self.broker.wait_log("mqtt_retained_stale")["reason"])

        self.admin.call("RemoveAcls", acls=denial)
        self.exchange(self.connected(*self.EVE), retain("t/c"), puback(1))
        self.assertEqual(self.retained("t/#", *self.EVE), {"t/c": b"x"})

    def test_a_filter_is_refused_while_a_rule_keeps_the_plugin_from_its_topic(self):
        self.admin.call("AddAcls", acls=[rule("Plugin:mqtt", "read", "topic", "t", deny=True)])
        self.exchange(self.connected(*self.EVE), subscribe("t/#"), suback(REFUSED))
        self.subscriber("json/#", *self.EVE)

    def test_another_user_cannot_take_a_client_id_over(self):
        device = self.connected(*self.ADMIN, client_id="a")
        self.connected(*self.EVE, client_id="a")
        self.exchange(device, PING, PONG)


class Slow(WithUsers):
    """What takes time."""

    def test_keep_alive(self):
        reader = self.subscriber("t/#", *self.EVE)
        began = time.monotonic()
        device = self.connected_5(*self.EVE, keep_alive_s=1, will=("t/a", "off", False))

        self.assertEqual(device.next()[1][0], 0x8D)
        self.assertGreater(time.monotonic() - began, 1.4)
        self.receives(reader, publish("t/a", b"off"))

    def test_quotas_slow_writers_and_readers(self):
        """The second message must wait for most of a second, in which the first one is paid for."""
        value = bytes(20000)
        self.admin.call("AlterQuota", name="User:eve", producer_byte_rate=10000, consumer_byte_rate=10000)

        began, device = time.monotonic(), self.connected(*self.EVE, client_id="a", will=("t/b", value, True))
        self.exchange(device, retain("t/a", value), puback(1))
        device.reset()
        harness.until("the will is retained", lambda: self.retained("t/b", *self.ADMIN))
        self.assertGreater(time.monotonic() - began, 0.9)

        began = time.monotonic()
        self.receives(
            self.subscriber("t/#", *self.EVE), publish("t/a", value, flags=RETAIN) + publish("t/b", value, flags=RETAIN)
        )
        self.assertGreater(time.monotonic() - began, 0.9)

    def test_many_retained_messages_wait_for_a_slow_reader(self):
        names, value = [f"t/{i:04}" for i in range(3000)], bytes(2400)
        writer = self.connected(*self.ADMIN)
        self.exchange(writer, b"".join(retain(name, value) for name in names), puback(1) * len(names))

        # The readers read nothing yet. Without back pressure, the listener would hold 7 MB for each.
        readers = [self.subscriber("t/#", *self.EVE) for _ in range(3)]
        self.exchange(writer, publish(names[-1], b"newest", 1), puback(1))
        self.assertLess(self.records("delivered"), 3 * len(names) - 100)

        expected = b"".join(publish(name, value, flags=RETAIN) for name in names) + publish(names[-1], b"newest")
        self.assertTrue(readers[0].file.read(len(expected)) == expected)

        # They continue after each further SUBSCRIBE, also if that wants no retained messages.
        received = []
        for i in range(len(names) + 1):
            readers[2].socket.sendall(subscribe("secret/#") if i % 100 == 50 else b"")
            while (each := readers[2].next())[0] == mqtt_wire.SUBACK:
                pass
            received.append(packet(*each))
        self.assertTrue(b"".join(received) == expected)

        # A right that is revoked meanwhile ends them.
        self.admin.call("AddAcls", acls=self.denials("t"))
        count, request = 0, subscribe("json")
        while readers[1].next(request)[0] != mqtt_wire.SUBACK:
            count, request = count + 1, b""
        self.assertLess(count, len(names) - 100)
        self.exchange(writer, publish("json", b"1", 1), puback(1))
        self.receives(readers[1], publish("json", b"1"))


class Site(MqttCase):
    def counter(self, file, name):
        """The sum over the threads of the node."""
        folder = f"/proc/{self.broker.process.pid}/task"
        lines = (
            line.split()
            for task in os.listdir(folder)
            for line in harness.read(f"{folder}/{task}/{file}").decode().splitlines()
        )
        return sum(int(line[1]) for line in lines if line[0] == name + ":")

    def test_a_thousand_idle_devices_cost_little(self):
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        self.begin()

        for i in range(1000):
            device = self.connected(flags=0, client_id=f"d{i}", keep_alive_s=600, will=(f"t/{i}", "off", True))
            self.exchange(device, subscribe(f"t/commands/{i}/#", options=1), suback(1))
            self.exchange(device, retain(f"t/{i}", b"on"), puback(1))

        status = harness.read(f"/proc/{self.broker.process.pid}/status").decode()
        self.assertLess(int(status.partition("RssAnon:")[2].split()[0]), 32000)  # kB

        def is_idle():
            before = self.counter("status", "voluntary_ctxt_switches"), self.counter("io", "write_bytes")
            time.sleep(3)
            wakeups = (self.counter("status", "voluntary_ctxt_switches") - before[0]) / 3
            return wakeups < 100 and self.counter("io", "write_bytes") == before[1]

        harness.until("the node is idle", is_idle)


if __name__ == "__main__":
    harness.main()
