#!/usr/bin/env tests/python
"""Stored sessions and delivery with QoS 1 on one node: what the standards of MQTT ask for, and what follows from a
session being a position in the log."""

import shutil
import time

import harness
import kafka_transactions
import kafka_wire
import record_batch
from mqtt_case import instances
from mqtt_device import HOUR_S, MESSAGE_EXPIRY, PACKET_MAX, RECEIVE_MAX, SESSION_EXPIRY, SUBSCRIPTION_ID, WILL_DELAY
from mqtt_device import numeric
from mqtt_session_case import PLUGIN, SESSIONS_TOPIC, SessionCase
from mqtt_wire import DISCONNECT, DUP, PUBCOMP, PUBREC, PUBREL, QOS_2, RETAIN, listed, packet, puback, publish

VERSIONS = {"3.1.1": {}, "5": {"expiry_s": HOUR_S}}
V5 = VERSIONS["5"]
NO_LOCAL = 4  # an option of a filter


def disconnect(expiry_s):
    return packet(DISCONNECT[0], b"\0", listed(numeric(SESSION_EXPIRY, expiry_s)))


class OneNode(SessionCase):
    def setUp(self):
        super().setUp()
        self.begin()

    def versions(self):
        """For each version of MQTT: a name to use as client ID and as filter, and the options of a device."""
        return [(f"t/{version}", options) for version, options in VERSIONS.items()]

    def produce(self, topic, key, *values, partition=0):
        data = "".join(f"{value}\n" for value in values).encode()
        self.cli(self.broker, "produce", topic, "--key", key, "--partition", partition, data=data)

    def exchange_2(self, device, value, flags=0, packet_id=7):
        """The first half of an exchange with QoS 2."""
        request = publish("t/a", value.encode(), packet_id, QOS_2 | flags, device.no_properties)
        self.assertEqual(device.ask(request, PUBREC).number(), packet_id)

    def release(self, device, packet_id=7):
        """The second half. Returns the reason code."""
        fields = device.ask(puback(packet_id, PUBREL), PUBCOMP)
        self.assertEqual(fields.number(), packet_id)
        return fields.rest[0] if fields.rest else 0


class Delivery(OneNode):
    def test_at_most_qos_1_is_granted(self):
        for name, options in self.versions():
            device = self.device(name, **options)
            self.assertEqual([device.subscribe(f"t/{qos}", options=qos) for qos in range(3)], [[0], [1], [1]])

    def test_a_message_has_the_lower_qos_of_its_publisher_and_its_filter(self):
        low, high, writer = self.device("low"), self.device("high", "t/a"), self.device("writer")
        low.subscribe("t/a", options=0)

        writer.connection.socket.sendall(publish("t/a", b"0"))
        writer.publish("t/a", 1)
        self.exchange_2(writer, "2")
        self.release(writer)
        self.assertEqual([low.take()[1:3] for _ in range(3)], [("0", 0), ("1", 0), ("2", 0)])
        self.assertEqual([high.take()[1:3] for _ in range(3)], [("0", 0), ("1", 1), ("2", 1)])

    def test_overlapping_filters_give_one_message_with_their_highest_qos_and_all_their_ids(self):
        device = self.device("a", **V5)
        for number, (topic_filter, qos) in enumerate([("t/#", 0), ("t/+", 1), ("#", 0), ("t/other", 1)], 1):
            device.subscribe(topic_filter, options=qos, properties=numeric(SUBSCRIPTION_ID, number))

        for is_away in False, True:
            if is_away:
                device.leave()
            self.send("t/a", "first", "second")
            device = self.resumed("a", **V5) if is_away else device
            for value in "first", "second":
                message = device.take()
                self.assertEqual((message.value, message.qos), (value, 1))
                self.assertCountEqual(message.properties[SUBSCRIPTION_ID], [1, 2, 3])

        self.send("t/a/b", "third")
        self.assertEqual(device.take()[1:3], ("third", 0))

    def test_messages_in_flight_have_different_ids(self):
        device = self.device("a", "t/a")
        self.send("t/a", *range(10))
        self.assertEqual(len({device.receive().id for _ in range(10)}), 10)

    def test_receive_maximum_bounds_the_messages_in_flight(self):
        device = self.device("a", "t/a", properties=numeric(RECEIVE_MAX, 2), **V5)
        witness = self.device("witness", "t/a")
        self.send("t/a", *range(6))
        self.gets(witness, *range(6))

        in_flight = [device.receive(), device.receive()]
        for value in "23":
            device.ping()
            self.assertFalse(device.inbox)
            device.acknowledge(in_flight.pop(0))
            in_flight.append(device.receive())
            self.assertEqual(in_flight[-1].value, value)

        # The limit belongs to the connection, and also bounds what is sent again.
        device.leave()
        device = self.resumed("a", properties=numeric(RECEIVE_MAX, 1), **V5)
        for value in "2345":
            message = device.receive()
            device.ping()
            self.assertEqual((message.value, list(device.inbox)), (value, []))
            device.acknowledge(message)

    def test_a_puback_with_an_error_also_ends_the_delivery(self):
        device = self.device("a", "t/a", properties=numeric(RECEIVE_MAX, 1), **V5)
        self.send("t/a", 1, 2)
        device.connection.socket.sendall(packet(0x40, device.receive().id.to_bytes(2, "big"), b"\x80\0"))
        self.assertEqual(device.receive().value, "2")
        device.leave()
        self.gets(self.resumed("a", **V5), 2)

    def test_a_puback_for_no_message_passes_none(self):
        device = self.device("a", "t/a")
        self.send("t/a", 1)
        device.leave(puback(device.receive().id % 65535 + 1) + DISCONNECT)
        self.gets(self.resumed("a"), 1)

    def test_a_message_that_is_too_large_does_not_stop_a_session(self):
        small = {"properties": numeric(PACKET_MAX, 100) + numeric(RECEIVE_MAX, 1), **V5}
        self.device("a", "t/a", **small).leave()
        self.send("t/a", "x" * 100, "small")
        self.gets(self.resumed("a", **small), "small")


class Sessions(OneNode):
    def test_a_device_gets_in_order_what_was_sent_while_it_was_away(self):
        for name, options in self.versions():
            self.send(name, "before")
            self.device(name, name, **options).leave()
            self.send(name, *range(50))
            self.send("t/other", "other")

            device = self.resumed(name, **options)
            self.send(name, "live")
            self.gets(device, *range(50), "live")

            # What it has acknowledged does not come again.
            device.leave()
            self.send(name, "next")
            self.gets(self.resumed(name, **options), "next")

    def test_a_subscribe_after_the_return_loses_and_repeats_nothing(self):
        self.device("a", "t/a").leave()
        self.send("t/a", *range(50))

        device = self.resumed("a")
        self.assertEqual(device.subscribe("t/a"), [1])
        self.send("t/a", "live")
        self.gets(device, *range(50), "live")

    def test_what_was_not_acknowledged_comes_again(self):
        for name, options in self.versions():
            device = self.device(name, name, **options)
            self.send(name, 1, 2, 3)
            self.gets(device, 1)
            device.receive(), device.receive(), device.ping(), device.vanish()
            self.gets(self.resumed(name, **options), 2, 3)

    def test_a_repeated_message_has_its_first_id_and_the_flag_dup(self):
        device = self.device("a", "t/a")
        self.send("t/a", 1, 2, 3)
        self.gets(device, 1)
        unanswered = [device.receive(), device.receive()]
        self.assertEqual([each.dup for each in unanswered], [False, False])
        device.leave()

        device = self.resumed("a")
        self.assertEqual([device.take(), device.take()], [each._replace(dup=True) for each in unanswered])

    def test_a_later_acknowledgement_does_not_pass_an_earlier_message(self):
        device = self.device("a", "t/a")
        self.send("t/a", 1, 2)
        device.acknowledge([device.receive(), device.receive()][1])
        device.leave()
        self.gets(self.resumed("a"), 1)

    def test_a_clean_start_ends_the_session(self):
        for name, options in self.versions():
            self.device(name, name, **options).leave()
            self.send(name, "old")

            device = self.device(name, name + "/new", clean=True, **options)
            self.send(name, "old filter")
            self.send(name + "/new", "new")
            self.gets(device, "new")
            device.leave()

            # In MQTT 5 the new session is stored, since it has an expiry.
            self.assertEqual(self.connect(name, **options).present, options == V5)

    def test_changes_of_the_filters_are_stored(self):
        device = self.device("a", "t/gone", "t/kept", "t/own", **V5)
        device.unsubscribe("t/gone")
        device.subscribe("t/own", options=1 | NO_LOCAL)
        device.leave()

        self.send("t/gone", "gone")
        device = self.resumed("a", **V5)
        device.publish("t/own", "own")
        self.send("t/kept", "kept")
        self.gets(device, "kept")

    def test_no_local_also_holds_for_an_earlier_connection(self):
        options = {"properties": numeric(RECEIVE_MAX, 1), **V5}
        device = self.device("a", **options)
        device.subscribe("t/a", options=1 | NO_LOCAL)
        self.send("t/a", "unanswered")
        device.publish("t/a", "own")
        device.leave()

        self.send("t/a", "other")
        self.gets(self.resumed("a", **options), "unanswered", "other")

    def test_a_return_does_not_repeat_retained_messages(self):
        self.send("t/a", "state", flags=RETAIN)
        device = self.device("a", "t/a")
        self.assertTrue(device.take().retain)
        device.leave()

        device = self.resumed("a")
        self.send("t/a", "live")
        self.gets(device, "live")

    def test_a_newer_connection_takes_the_session_with_its_messages_in_flight(self):
        old = self.device("a", "t/a", **V5)
        self.send("t/a", 1)
        old.receive()

        new = self.resumed("a", **V5)
        old.wait_closed()
        self.send("t/a", 2)
        self.gets(new, 1, 2)

    def test_a_session_without_an_expiry_ends_with_its_connection(self):
        self.device("zero", "t/a", expiry_s=0).leave()
        self.device("ended", "t/a", **V5).leave(disconnect(0))
        self.device("lowered", "t/a", **V5).leave()
        self.resumed("lowered", expiry_s=0).leave()
        for name in "zero", "ended", "lowered":
            self.assertFalse(self.connect(name, **V5).present, name)

    def test_qos_2_stores_a_message_once_across_connections(self):
        reader = self.device("reader", "t/a")
        for name, options in self.versions():
            device = self.device(name, **options)
            self.exchange_2(device, "first")
            device.vanish()

            device = self.resumed(name, **options)
            self.exchange_2(device, "first", DUP)
            self.assertEqual(self.release(device), 0)
            device.vanish()

            # After its release, the ID stands for a new message.
            device = self.connect(name, **options)
            self.exchange_2(device, "second")
            self.release(device)
            self.gets(reader, "first", "second")

    def test_a_clean_start_forgets_the_ids_of_qos_2(self):
        reader, device = self.device("reader", "t/a"), self.device("a")
        self.exchange_2(device, "first")
        device.vanish()

        device = self.device("a", clean=True)
        self.exchange_2(device, "second")
        self.release(device)
        self.assertEqual(reader.values_until("second")[-1:], ["first"])


class Times(OneNode):
    """Each test lets a second or two pass. A will with a delay tells it when."""

    def wait_s(self, seconds):
        reader = self.device("clock reader", "t/clock", clean=True)
        self.with_will("clock", seconds).vanish()
        self.gets(reader, "clock")

    def with_will(self, name, delay_s, expiry_s=HOUR_S, **options):
        will = {"will": (f"t/{name}", name, False), "will_properties": numeric(WILL_DELAY, delay_s)}
        return self.connect(name, expiry_s=expiry_s, **will, **options)

    def test_sessions_and_messages_expire(self):
        self.device("short", "t/a", expiry_s=1).leave()
        self.device("shortened", "t/a", **V5).leave(disconnect(1))
        self.device("extended", "t/a", expiry_s=1).leave(disconnect(HOUR_S))
        connected = self.device("connected", "t/b", expiry_s=1)
        self.send("t/a", "stale", properties=numeric(MESSAGE_EXPIRY, 1))
        self.send("t/a", "fresh", properties=numeric(MESSAGE_EXPIRY, HOUR_S))
        self.wait_s(3)

        for name in "short", "shortened":
            self.assertFalse(self.connect(name, **V5).present, name)
        message = self.resumed("extended", **V5).take()
        self.assertEqual(message.value, "fresh")
        self.assertIn(message.properties[MESSAGE_EXPIRY][0], range(HOUR_S - harness.WAIT_S, HOUR_S - 1))

        # The time counts only from the end of the connection.
        self.send("t/b", "still there")
        self.gets(connected, "still there")
        self.resumed("connected", **V5)

    def test_a_will_waits_for_its_delay_or_for_the_end_of_its_session(self):
        reader = self.device("reader", "t/#")
        self.with_will("back", harness.EXPIRY_MS // 1000).vanish()
        self.connect("back", **V5)

        began = time.monotonic()
        self.with_will("delayed", harness.EXPIRY_MS // 1000 + 1).vanish()
        self.with_will("expired", HOUR_S, expiry_s=1).vanish()
        self.gets_in_any_order(reader, "expired", "delayed")
        self.assertGreater(time.monotonic() - began, harness.EXPIRY_MS // 1000)

        self.send("t/end", "end")
        self.gets(reader, "end")


class Positions(OneNode):
    def test_a_record_of_another_producer_has_qos_1(self):
        device = self.device("a", "t/a")
        self.produce("t", "a", "command")
        self.assertEqual(device.take()[:3], ("t/a", "command", 1))

    def test_a_new_filter_of_a_lagging_device_starts_now(self):
        options = {"properties": numeric(RECEIVE_MAX, 1), **V5}
        device = self.device("a", "t/a", **options)
        self.send("t/a", 1, 2)
        self.send("t/b", "last week")
        self.send("t/a", 3)
        self.assertEqual(device.subscribe("t/b", "t/#"), [1, 1])
        self.send("t/b", "today")

        # The start of each filter is stored.
        self.crash()
        self.gets(self.resumed("a", **options), 1, 2, 3, "today")

    def test_a_filter_that_is_removed_and_added_again_starts_now(self):
        device = self.device("a", "t/a", "t/b", properties=numeric(RECEIVE_MAX, 1), **V5)
        self.send("t/a", 1)
        device.unsubscribe("t/b")
        self.send("t/b", "not subscribed")
        device.subscribe("t/b")
        self.send("t/b", 2)
        self.gets(device, 1, 2)

    def test_later_topics_and_partitions_are_read_from_their_beginning(self):
        filters = {"named": ("t/a", "later/a"), "wide": ("+/a",)}
        connected = [self.device(f"{name} and connected", *each) for name, each in filters.items()]
        for name, each in filters.items():
            self.device(name, *each).leave()

        self.create("later")
        self.produce("later", "a", "new topic")
        self.cli(self.broker, "topic", "alter", "t", "--partitions", 3, "--yes")
        self.produce("t", "a", "new partition", partition=2)
        for device in *connected, *map(self.resumed, filters):
            self.gets_in_any_order(device, "new topic", "new partition")

    def test_a_dry_run_counts_the_backlog_of_sessions(self):
        def backlog(*words):
            rows = self.cli(self.broker, "topic", *words, "--dry-run", "--json").json["losses"]
            return [row["text"].split(": ")[1] for row in rows if row["reader"] == "mqtt"]

        self.produce("t", "a", "before")
        for name in "first", "second":
            self.device(name, "t/a", "later/a").leave()
            self.produce("t", "a", 1, 2)
        self.create("later")
        self.produce("later", "a", 1)

        text = "this takes up to {} from the backlog of {} of the plugin mqtt"
        self.assertEqual(backlog("delete", "t"), [text.format("4 records", "2 sessions")])
        self.assertEqual(backlog("delete-records", "t", "--before", 2), [text.format("1 record", "1 session")])
        self.assertEqual(backlog("delete-records", "t", "--before", 1), [])
        self.assertEqual(backlog("delete", "later"), [text.format("1 record", "2 sessions")])

    def test_each_partition_has_its_own_position(self):
        self.cli(self.broker, "topic", "create", "wide", "--partitions", 3)
        for partition in range(3):
            self.produce("wide", "a", *["old"] * (1 + 5 * partition), partition=partition)
        self.device("a", "wide/#").leave()
        for partition in range(3):
            self.produce("wide", partition, *range(40), partition=partition)

        device, values = self.resumed("a"), {f"wide/{partition}": [] for partition in range(3)}
        for _ in range(3):
            for _ in range(40):
                message = device.take()
                values[message.name].append(int(message.value))
            device.leave()
            device = self.resumed("a")
        self.assertEqual(list(values.values()), [list(range(40))] * 3)

    def test_a_topic_that_is_created_again_is_read_from_its_beginning(self):
        connected, away = self.device("connected", "t/a"), self.device("away", "t/a")
        self.send("t/a", *range(5))
        for device in connected, away:
            self.gets(device, *range(5))
        away.leave()
        self.send("t/a", "former customer")
        self.gets(connected, "former customer")

        self.cli(self.broker, "topic", "delete", "t")
        self.create("t")
        self.send("t/a", *range(100, 110))
        for device in connected, self.resumed("away"):
            self.gets(device, *range(100, 110))

    def test_only_committed_records_are_delivered(self):
        connected = self.device("connected", "t")
        self.device("away", "t").leave()
        wire = self.enterContext(kafka_wire.Connection(self.broker.kafka))
        producer = kafka_transactions.Producer(wire, "tx", new=True).start()

        producer.write("t", 0, b"aborted")
        self.send("t", "between")
        during = self.device("during", "t")
        producer.end(commit=False)
        producer.write("t", 0, b"committed")
        producer.end(commit=True)
        self.send("t", "last")

        for device in connected, self.resumed("away"):
            self.gets(device, "between", "committed", "last")
        self.assertIn(during.values_until("last"), (["committed"], ["between", "committed"]))

    def test_a_session_continues_behind_the_gaps_of_deleted_records(self):
        self.device("a", "t/a").leave()
        self.send("t/a", *range(10))
        self.cli(self.broker, "topic", "delete-records", "t", "--before", 7)
        self.gets(self.resumed("a"), 7, 8, 9)

    def test_empty_sessions_are_not_stored(self):
        for name, options in self.versions():
            device = self.device(name, **options)
            device.publish("t/a", 1)
            device.leave()
        self.device("clean", "t/a", clean=True).leave()
        self.broker.restart()
        self.assertNotIn(SESSIONS_TOPIC, self.cli(self.broker, "topic", "list").out)

    def test_the_topic_of_the_sessions_is_compacted_and_protected(self):
        device = self.device("a", "t/a")
        self.assertRegex(self.cli(self.broker, "topic", "describe", SESSIONS_TOPIC).out, "cleanup.policy.*compact")
        self.assertEqual(device.subscribe(SESSIONS_TOPIC + "/#"), [0x80])
        self.cli(self.broker, "produce", SESSIONS_TOPIC, "--key", "a", data=b"1\n", status=1)
        self.cli(self.broker, "topic", "delete", SESSIONS_TOPIC, status=1)


class Restarts(OneNode):
    def test_a_subscription_is_stored_before_its_suback(self):
        self.send("t/a", "before")
        self.device("a", "t/a")
        self.crash()
        self.send("t/a", "after")
        self.gets(self.resumed("a"), "after")

    def test_an_unsubscribe_and_a_clean_start_are_stored_before_their_responses(self):
        self.device("cleaned", "t/a")
        self.device("a", "t/a", "t/b").unsubscribe("t/a")
        self.device("cleaned", clean=True)
        self.crash()

        self.assertFalse(self.connect("cleaned").present)
        self.send("t/a", "a")
        self.send("t/b", "b")
        self.gets(self.resumed("a"), "b")

    def test_a_crash_loses_no_message_that_was_not_acknowledged(self):
        device = self.device("a", "t/a")
        self.send("t/a", *range(10))
        self.gets(device, *range(5))
        device.receive(), device.ping()
        self.crash()
        self.gets_after_repeats(self.resumed("a"), range(5), *range(5, 10))

    def test_a_stop_and_a_reload_repeat_nothing(self):
        def replace_plugin():
            newer = shutil.copy(PLUGIN, self.path("newer.so"))
            harness.with_plugins(self.folder, instances(f'file = "{newer}";'))
            self.reload(self.broker)

        def change_options():
            harness.with_plugins(self.folder, instances('fallback_topic = "other";'))
            self.reload(self.broker)

        device = self.device("connected", "t/a")
        self.device("away", "t/a").leave()
        for turn, interrupt in enumerate([self.broker.restart, replace_plugin, change_options]):
            self.send("t/a", f"done {turn}", f"open {turn}")
            self.gets(device, f"done {turn}")
            device.receive(), device.ping()
            interrupt()

            device = self.resumed("connected")
            self.gets(device, f"open {turn}")
        self.gets(self.resumed("away"), *(f"{state} {turn}" for turn in range(3) for state in ("done", "open")))

    def test_the_ids_of_qos_2_are_stored_before_pubrec_and_released_before_pubcomp(self):
        self.exchange_2(self.device("a"), "first")
        self.crash()

        device = self.resumed("a")
        self.exchange_2(device, "first", DUP)
        self.release(device)
        self.crash()

        self.exchange_2(self.connect("a"), "second")
        self.assertEqual(self.stored(form="%v"), ["first", "second"])

    def test_a_position_goes_back_where_the_log_has_diverged(self):
        """The log loses its end, and gets other records at the offsets that the device has."""
        self.cli(self.broker, "topic", "alter", "t", "--config", "flush.policy=onroll")
        device = self.device("a", "t/a")
        for value in "kept", "lost", "lost":
            self.send("t/a", value)
            self.gets(device, value)
        device.leave()
        self.resumed("a").leave()  # its CONNACK follows the write of the position
        self.broker.kill()
        record_batch.cut_segment(self.broker.segments("t", 0)[-1], 1)

        self.broker.start()
        self.send("t/a", *range(5))
        self.gets(self.resumed("a"), *range(5))

    def test_a_position_goes_back_to_the_end_of_an_older_copy(self):
        device, folder = self.device("a", "t/a"), self.broker.partition_dir("t", 0)
        self.send("t/a", "kept")
        self.gets(device, "kept")
        device.leave()
        self.broker.stop()
        shutil.copytree(folder, self.path("older"))

        self.broker.start()
        device = self.resumed("a")
        self.send("t/a", *["lost"] * 1000)
        self.gets(device, *["lost"] * 1000)
        device.leave()
        self.broker.stop()
        shutil.rmtree(folder)
        shutil.copytree(self.path("older"), folder)

        self.broker.start()
        device = self.resumed("a")

        def arrives():
            """The epoch is the same, so only the shorter log shows the loss, and the node must first read there."""
            self.send("t/a", "new")
            device.ping()
            return device.inbox

        harness.until("a message arrives before the log has its old length", arrives)
        self.gets(device, "new")


class Changes(SessionCase):
    """What happens to the mapping while a device is offline."""

    def remap(self, options):
        self.broker.stop()
        self.broker.config = harness.with_plugins(self.folder, instances(options))
        self.broker.start()

    def gets_in_any_order(self, device, *values):
        self.assertCountEqual([device.take().value for _ in values], values)

    def test_a_new_topic_takes_no_backlog_from_the_fallback_topic(self):
        self.begin('fallback_topic = "t";')
        self.device("a", "garden/#").leave()
        self.send("garden/pump", "before")
        self.create("garden")
        self.send("garden/pump", "after")
        self.resumed("a").vanish()
        self.gets_in_any_order(self.resumed("a"), "before", "after")

    def test_the_fallback_topic_takes_over_from_a_deleted_topic(self):
        self.begin('fallback_topic = "t";')
        self.send("garden/pump", "older than the session")
        self.create("garden")
        self.device("a", "garden/#").leave()
        self.resumed("a").leave()
        self.cli(self.broker, "topic", "delete", "garden")
        self.send("garden/pump", "after")
        self.gets(self.resumed("a"), "after")

    def test_a_new_rule_loses_no_command(self):
        self.begin()
        self.create("commands")
        self.device("a", "t/a").leave()
        self.send("t/a", "before")
        self.remap('rules = ({ filter = "t/#"; topic = "commands"; });')
        self.send("t/a", "after")
        self.gets_in_any_order(self.resumed("a"), "before", "after")

    def test_without_a_change_no_key_passes_for_a_name_of_another_topic(self):
        self.begin('fallback_topic = "t";')
        self.create("garden")
        self.device("a", "garden/#", "other/#").leave()
        self.cli(self.broker, "produce", "t", "--key", "garden/pump", data=b"forged\n")
        self.send("other/a", "true")
        self.gets(self.resumed("a"), "true")

    def test_a_misspelled_fallback_topic_is_reported(self):
        self.begin('fallback_topic = "sensor";')
        text = "map MQTT names to topic sensor, which does not exist"
        harness.until(text, lambda: text in " ".join(self.cli(self.broker, "doctor", status=None).out.split()))

    def test_a_retained_message_comes_again_until_it_is_acknowledged(self):
        self.begin()
        self.send("t/a", "configuration", flags=RETAIN)
        device = self.device("a", "t/a")
        self.assertEqual(device.receive().value, "configuration")
        device.vanish()

        device = self.resumed("a")
        self.gets(device, "configuration")
        device.leave()
        self.send("t/a", "next")
        self.gets(self.resumed("a"), "next")

    def test_a_large_session_is_stored_whatever_the_default_size_of_a_message_is(self):
        self.begin(sets=["broker.max_message_bytes=65536"])
        self.device("a", *[f"t/{i}/{'x' * 900}" for i in range(100)]).leave()
        self.resumed("a")


class Backlogs(OneNode):
    def test_a_device_that_does_not_read_stops_no_other(self):
        """The messages are more than the buffers of a connection hold."""
        values = [str(i).ljust(4000) for i in range(3000)]
        silent, stalled = self.device("no acknowledgements", "t/a"), self.device("stalled", clean=True)
        stalled.subscribe("t/a", options=0)
        quick = self.device("quick", "t/a")

        self.produce("t", "a", *values)
        self.gets(quick, *values)
        self.send("t/a", "live")
        self.gets(quick, "live")
        for device in silent, stalled:
            self.gets(device, *values, "live")

    def test_devices_that_return_under_load_join_the_others_without_a_gap(self):
        names, writer = [f"d{i}" for i in range(8)], self.device("writer")
        for name in names:
            self.device(name, "t/a").leave()
        self.produce("t", "a", *range(500))

        # Each device returns at another time, and reads faster than the writer writes.
        devices, taken, end = [], [], 500
        while not devices or min(taken) < end:
            if len(devices) < len(names):
                devices.append(self.resumed(names[len(devices)]))
                taken.append(0)
            writer.publish("t/a", *range(end, end + 10))
            end += 10
            for i, device in enumerate(devices):
                self.gets(device, *range(taken[i], min(taken[i] + 100, end)))
                taken[i] = min(taken[i] + 100, end)

    def test_packet_ids_wrap_around(self):
        device = self.device("a", "t/a")
        self.produce("t", "a", *range(66000))
        self.gets(device, *range(66000))


class Tiered(SessionCase):
    def test_a_session_reads_from_the_object_store(self):
        self.begin(base=harness.with_store(self.folder), sets=["broker.retention_check_interval_ms=100"])
        settings = "remote.storage.enable=true", "segment.bytes=64k", "local.retention.bytes=1"
        self.create("t", *(f"--config={each}" for each in settings))
        self.device("a", "t/a").leave()

        values = [str(i).ljust(1000) for i in range(300)]
        self.send("t/a", *values)
        self.cli(self.broker, "topic", "upload", "t")
        harness.until(
            "the first records are only in the store",
            lambda: self.cli(self.broker, "--json", "topic", "describe", "t").json["partitions"][0]["local_start"] > 0,
        )

        device = self.resumed("a")
        self.send("t/a", "live")
        self.gets(device, *values, "live")


if __name__ == "__main__":
    harness.main()
