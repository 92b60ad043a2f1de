#!/usr/bin/env tests/python
"""Stored MQTT sessions where they meet users, rights, quotas, the memory and the disk of one node."""

import json
import time

import grpc_client
import harness
from mqtt_case import REFUSED, instances
from mqtt_device import HOUR_S, RECEIVE_MAX, numeric
from mqtt_session_case import SESSIONS_TOPIC, SessionCase
from mqtt_wire import CONNACK, connect
from secured_node import DENIED, PASSWORD, records, rule
from small_disks import DiskTest, on_real_disks

V5 = {"expiry_s": HOUR_S}
EVE, BOB, ADMIN = (("eve", PASSWORD), ("bob", PASSWORD), ("admin", PASSWORD))
NOT_AUTHORIZED, QUOTA_EXCEEDED = 0x87, 0x97
CHECKPOINT_RECORDS = 100000
WAITING, LOST = "streamit_mqtt_waiting_sessions", "streamit_mqtt_lost_records_total"


class WithUsers(SessionCase):
    """The devices belong to eve. She and bob may read and write every topic, until a test denies that."""

    login, sender = EVE, ADMIN

    def start(self, options=""):
        self.begin(options, base=self.config("allow_plaintext = true;"))
        self.admin = self.caller(self.broker, tls=False).login("admin")
        for user in "eve", "bob":
            self.admin.call("CreateUser", name=user, password=PASSWORD)
            self.admin.call("AddAcls", acls=[rule(f"User:{user}", each, "topic", "*") for each in ("read", "write")])
        for topic in "t", "secret":
            self.admin.call("CreateTopic", name=topic, partitions=1)

    def deny(self, call="AddAcls"):
        self.admin.call(call, acls=[rule("User:eve", "read", "topic", "secret", deny=True)])

    def denied_records(self):
        lines = self.get(self.broker, "/metrics", token=self.admin.token, scheme="http")[1].splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith("streamit_mqtt_denied_records_total"))


class Rights(WithUsers):
    def setUp(self):
        super().setUp()
        self.start()

    def test_another_user_with_the_same_client_id_has_another_session(self):
        self.device("a", "t/eve").leave()
        self.send("t/eve", "for eve")

        other = self.device("a", "t/bob", login=BOB)
        self.send("t/bob", "for bob")
        self.gets(other, "for bob")
        self.device("a", login=BOB, clean=True)
        self.gets(self.resumed("a"), "for eve")

    def test_a_user_and_a_client_id_do_not_run_together(self):
        self.admin.call("CreateUser", name="ev", password=PASSWORD)
        self.device("a", "t/a").leave()
        self.assertFalse(self.connect("ea", login=("ev", PASSWORD)).present)

    def test_a_user_who_is_created_again_reads_nothing_through_the_old_session(self):
        device = self.device("a", "secret/a", "t/a")
        self.admin.call("DeleteUser", name="eve")
        device.wait_closed()
        self.send("secret/a", "for the former user")

        self.admin.call("CreateUser", name="eve", password=PASSWORD)
        self.admin.call("AddAcls", acls=[rule("User:eve", "read", "topic", "t")])
        device = self.connect("a")
        self.assertEqual(device.subscribe("t/a"), [1])
        for value in range(3):
            self.send("t/a", value)
            self.gets(device, value)

    def test_each_subscriber_of_the_shared_reader_needs_its_own_right(self):
        self.deny()
        allowed, denied = self.device("a", "+/a", login=BOB), self.device("a", "+/a", **V5)
        self.assertEqual(denied.subscribe("secret/#"), [NOT_AUTHORIZED])

        self.send("secret/a", "secret")
        self.gets(allowed, "secret")
        self.send("t/a", "open")
        self.gets(denied, "open")

    def test_the_first_subscriber_takes_no_right_away_from_the_others(self):
        first, second = self.device("a", "secret/a"), self.device("a", "secret/a", login=BOB)
        self.admin.call("DeleteUser", name="eve")
        first.wait_closed()
        self.send("secret/a", 1)
        self.gets(second, 1)

    def test_records_after_a_revocation_are_counted_and_passed(self):
        connected = self.device("connected", "secret/a")
        self.device("away", "secret/a").leave()
        self.send("secret/a", "before")
        self.gets(connected, "before")

        self.deny()
        self.send("secret/a", "denied")
        away = self.resumed("away")
        harness.until("three deliveries are denied", lambda: self.denied_records() == 3)

        self.deny("RemoveAcls")
        self.send("secret/a", "allowed again")
        for device in connected, away:
            self.gets(device, "allowed again")

    def test_a_revocation_ends_a_backlog_that_is_being_sent(self):
        device = self.device("a", "secret/a", "t/a", properties=numeric(RECEIVE_MAX, 1), **V5)
        self.send("secret/a", *range(10))
        in_flight = device.receive()

        self.deny()
        device.acknowledge(in_flight)
        harness.until("the rest is denied", lambda: self.denied_records() == 9)
        self.send("t/a", "open")
        self.gets(device, "open")

    def test_a_message_in_flight_is_not_sent_again_after_a_revocation(self):
        device = self.device("a", "secret/a", "t/a")
        self.send("secret/a", "secret")
        device.receive()
        self.deny()

        device = self.resumed("a")
        harness.until("it is denied", self.denied_records)
        self.send("t/a", "open")
        self.gets(device, "open")

    def test_a_right_that_is_granted_while_a_device_is_offline_takes_effect(self):
        self.deny()
        self.device("a", "+/a").leave()
        self.deny("RemoveAcls")
        self.send("secret/a", "allowed")
        self.gets(self.resumed("a"), "allowed")

    def test_no_client_reaches_the_topic_of_the_sessions(self):
        everything = self.device("everything", "#", login=ADMIN)
        self.device("a", "t/a").leave()
        self.send("t/a", "first")
        self.gets(everything, "first")

        eve = self.caller(self.broker, tls=False).login("eve")
        self.assertEqual(eve.code("Fetch", partitions=[{"topic": SESSIONS_TOPIC}]), DENIED)
        for caller in eve, self.admin:
            self.assertEqual(caller.code("Produce", partitions=records(SESSIONS_TOPIC)), DENIED)


class Quotas(WithUsers):
    def test_deliveries_count_against_the_quota_of_their_subscriber_alone(self):
        self.start()
        slow, quick = self.device("a", "t/a"), self.device("a", "t/a", login=BOB)
        self.admin.call("AlterQuota", name="User:eve", consumer_byte_rate=10000)
        values = [str(i).ljust(10000) for i in range(4)]

        began = time.monotonic()
        for value in values:
            self.send("t/a", value)
            self.gets(quick, value)
        self.gets(slow, *values)
        self.assertGreater(time.monotonic() - began, 0.9)

    def test_a_backlog_counts_against_the_quota(self):
        self.start()
        self.device("a", "t/a").leave()
        self.admin.call("AlterQuota", name="User:eve", consumer_byte_rate=10000)
        values = [str(i).ljust(10000) for i in range(4)]
        self.send("t/a", *values)

        began = time.monotonic()
        self.gets(self.resumed("a"), *values)
        self.assertGreater(time.monotonic() - began, 0.9)


class Memory(WithUsers):
    def fill(self, **options):
        """Add devices with a long filter until one is refused. Returns the others, and the code of the refusal."""
        devices = []
        for i in range(200):
            device = self.connect(f"random {i}", **V5, **options)
            if (code := device.subscribe(f"t/{i}/".ljust(1000, "x"))[0]) != 1:
                return devices, code
            devices.append(device)
        raise AssertionError("there is no limit")

    def test_random_client_ids_lock_out_no_device_and_no_other_user(self):
        self.start('session_bytes_max = "64K";')
        self.device("known", "t/a").leave()
        devices, code = self.fill()
        self.assertEqual(code, QUOTA_EXCEEDED)
        for device in devices:
            device.leave()

        known, other = self.resumed("known"), self.device("known", "t/a", login=BOB)
        self.assertEqual(known.subscribe("t/a"), [1])
        unstored = self.device("unstored", "t/a", clean=True)
        self.connect("new").publish("t/a", 1)
        for device in known, other, unstored:
            self.gets(device, 1)

        # A session that ends makes room.
        for i in range(2):
            self.connect(f"random {i}", clean=True).leave()
        device = self.connect("new")
        harness.until("there is room", lambda: device.subscribe("t/new/".ljust(1000, "x")) == [1])

    def test_a_lower_limit_keeps_the_stored_sessions(self):
        self.start()
        filters = {f"d{i}": f"t/{i}/".ljust(1000, "x") for i in range(30)}
        for name, topic_filter in filters.items():
            self.device(name, topic_filter).leave()

        harness.with_plugins(self.folder, instances('session_bytes_max = "64K";'), self.path("node.cfg"))
        self.broker.restart()
        self.assertEqual(self.connect("new").subscribe("t/a"), [REFUSED])
        for name, topic_filter in filters.items():
            self.send(topic_filter, name)
            self.gets(self.resumed(name), name)

    def test_subscriptions_have_their_own_bound(self):
        self.start('subscription_bytes_max = "64K";')
        devices, code = self.fill(clean=True)
        self.assertEqual(code, QUOTA_EXCEEDED)

        other = self.device("a", "t/a", login=BOB, clean=True)
        for i, device in enumerate(devices):
            device.publish("t/a", i)
            self.gets(other, i)

        devices[0].unsubscribe("t/0/".ljust(1000, "x"))
        self.assertEqual(devices[0].subscribe("t/a"), [1])


class Reports(SessionCase):
    def conditions(self):
        return {each["condition"]: each for each in json.loads(self.broker.get("/ready")[1])["conditions"]}

    def doctor(self):
        return self.cli(self.broker, "doctor", status=None).out

    def test_waiting_sessions_are_counted(self):
        self.begin()
        self.device("connected", "t/a")
        for name in "a", "b":
            self.device(name, "t/a").leave()
        self.broker.wait_metric(WAITING, 2)
        harness.until(self.doctor, lambda: "2 MQTT sessions wait" in self.doctor())

        self.resumed("a")
        self.broker.wait_metric(WAITING, 1)
        self.crash()
        self.broker.wait_metric(WAITING, 3)

    def test_a_session_that_retention_has_passed_is_reported(self):
        self.begin(sets=["broker.retention_check_interval_ms=100"])
        self.create("short", "--config=segment.bytes=64k", "--config=retention.bytes=100000")
        self.device("pump 7", "short/a").leave()
        values = [str(i).ljust(1000) for i in range(400)]
        self.send("short/a", *values)

        def first_value():
            return int(self.stored("short", "%v")[0])

        harness.until("retention has deleted records", first_value)
        self.cli(self.broker, "topic", "alter", "short", "--config=retention.bytes=-1")
        device = self.resumed("pump 7")
        first = int(device.take().value)
        self.gets(device, *values[first + 1 :])

        self.assertGreater(first, 0)
        self.broker.wait_metric(LOST, first)
        self.assertIn("pump 7", str(self.broker.wait_log("mqtt_records_lost")))
        harness.until(self.doctor, lambda: "pump 7" in self.doctor())

    def test_nothing_is_reported_for_records_that_a_session_has_got(self):
        self.begin()
        device = self.device("a", "t/a")
        self.send("t/a", 1)
        self.send("t/other", *range(10))
        self.send("t/a", 2)
        self.gets(device, 1, 2)
        device.leave()
        self.cli(self.broker, "topic", "delete-records", "t", "--before", "end")

        self.send("t/a", 3)
        self.gets(self.resumed("a"), 3)
        self.assertEqual(self.broker.metric(LOST, 0), 0)

    def test_sessions_of_3_1_1_expire(self):
        self.begin('session_expiry_ms = "1s";')
        self.device("old", "t/a").leave()
        self.device("five", "t/a", **V5).leave()
        self.device("connected", "t/a")
        harness.until("one session waits", lambda: self.broker.metric(WAITING) == 1)

        self.assertFalse(self.connect("old").present)
        self.resumed("five", **V5)
        self.resumed("connected")

    def test_a_topic_that_is_not_compacted_stores_no_session(self):
        self.begin()
        self.create(SESSIONS_TOPIC)
        device = self.connect("a")
        self.assertEqual(device.subscribe("t/a"), [REFUSED])
        device.publish("t/a", 1)
        harness.until("it is reported", lambda: "mqtt_sessions" in self.conditions())

        unstored = self.device("b", "t/a", clean=True)
        self.send("t/a", 2)
        self.gets(unstored, 2)


class Reads(SessionCase):
    DEVICES = 40

    def setUp(self):
        super().setUp()
        self.begin()
        self.devices = [self.device(f"d{i}", f"t/{i}", f"t/{i}/#", "t/all") for i in range(self.DEVICES)]

    def readings(self):
        """Produce 4 MB for nobody, and then a message for all."""
        self.cli(self.broker, "produce", "t", "--key", "other", "--size", 200, "--count", 20000, "--batch-bytes", 10000)
        self.send("t/all", "last")

    def passes(self):
        """How often the node has read the topic."""
        return round(self.broker.metric('streamit_topic_fetched_bytes_total{topic="t"}') / 4.2e6)

    def test_a_node_reads_a_topic_once_for_all_filters(self):
        self.readings()
        for device in self.devices:
            self.gets(device, "last")
        self.assertEqual(self.passes(), 1)

    def test_devices_that_return_together_share_a_pass(self):
        for device in self.devices:
            device.leave()
        self.readings()

        self.broker.pause()
        connections = [self.open() for _ in self.devices]
        for i, connection in enumerate(connections):
            connection.socket.sendall(connect(flags=0, client_id=f"d{i}"))
        self.broker.resume()
        for connection in connections:
            self.assertEqual(connection.next(), (CONNACK, b"\1\0"))
            self.assertTrue(connection.next()[1].endswith(b"last"))
        self.assertLess(self.passes(), self.DEVICES / 4)


class Writes(SessionCase):
    def setUp(self):
        super().setUp()
        self.begin()

    def written(self):
        return self.cli(self.broker, "--json", "topic", "describe", SESSIONS_TOPIC).json["partitions"][0]["log_end"]

    def checkpoint(self):
        """Produce just enough records for a checkpoint, and wait for it. Returns the number of all writes."""
        before = self.written()
        self.cli(self.broker, "produce", "t", "--key", "other", "--size", 1, "--count", CHECKPOINT_RECORDS)
        with grpc_client.Client(self.broker) as client:
            harness.until(
                "the checkpoint, which has no user, is written",
                lambda: any(record.key[0] == 0 for record in client.read(SESSIONS_TOPIC, 0, before)),
            )
        return self.written() - before

    def test_positions_are_written_in_groups(self):
        device, writer = self.device("a", "t/a"), self.connect("", clean=True)
        before, began = self.written(), time.monotonic()
        for value in range(200):
            writer.publish("t/a", value)
            self.gets(device, value)
        self.assertLessEqual(self.written() - before, 3 + time.monotonic() - began)

    def test_an_acknowledged_position_is_stored_without_a_disconnect(self):
        device = self.device("a", "t/a")
        before = self.written()
        self.send("t/a", 1)
        self.gets(device, 1)
        harness.until("the position is written", lambda: self.written() > before)

        self.crash()
        self.send("t/a", 2)
        self.gets(self.resumed("a"), 2)

    def test_one_checkpoint_moves_all_sessions_that_have_caught_up(self):
        """Without it, each of them would find after the crash that records before its position are deleted."""
        names = [f"d{i}" for i in range(20)]
        for name in names:
            self.device(name, f"t/{name}")
        lagging = self.device("lagging", "u/a")
        self.create("u")
        self.send("u/a", "unanswered")
        lagging.receive()

        # The first checkpoint also marks each session as caught up.
        self.cli(self.broker, "produce", "u", "--key", "other", "--size", 1, "--count", 10)
        self.checkpoint()
        self.assertLess(self.checkpoint(), len(names) / 2)

        self.crash()
        self.cli(self.broker, "topic", "delete-records", "t", "--before", 150000)
        for name in names:
            self.send(f"t/{name}", name)
            self.gets(self.resumed(name), name)
        self.gets(self.resumed("lagging"), "unanswered")
        self.assertEqual(self.broker.metric(LOST, 0), 0)

    def test_a_checkpoint_does_not_move_a_session_that_has_left(self):
        self.device("connected", "t/b")
        self.device("away", "t/a").leave()
        self.send("t/a", "waits")
        self.crash()

        self.resumed("connected")
        self.checkpoint()
        self.crash()
        self.gets(self.resumed("away"), "waits")


class FullDisk(SessionCase, DiskTest):
    def test_sessions_continue_and_no_subscription_is_granted_in_vain(self):
        self.make_disk(self.kind, 256)
        self.broker = self.node_on_disk(["broker.disk_check_interval_ms=100"])
        self.broker.config = harness.with_plugins(self.folder, instances())
        self.broker.start()
        self.create("t")
        self.device("known", "t/a").leave()
        self.send("t/a", 1, 2)

        self.fill("ballast")
        harness.until("the disk is full", lambda: self.level(self.broker) == 2)
        known = self.resumed("known")
        self.assertEqual(known.subscribe("t/a"), [1])
        self.gets(known, 1, 2)
        is_granted = self.connect("new").subscribe("t/a") == [1]

        self.broker.kill()
        self.unfill("ballast")
        self.broker.start()
        self.send("t/a", 3)
        self.gets_after_repeats(self.resumed("known"), [1, 2], 3)
        if is_granted:
            self.gets(self.resumed("new"), 3)


FullDiskExt4, FullDiskXfs, FullDiskBtrfs = on_real_disks(FullDisk)


if __name__ == "__main__":
    harness.main(mounts=True)
