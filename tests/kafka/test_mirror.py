#!/usr/bin/env tests/python
"""streamit-mirror from StreamIt to StreamIt (decisions/kafka.md#the-mirror)."""

import contextlib
import glob
import os
import shutil
import signal
import threading
import time
import urllib.request

import confluent_kafka

import balancer
import certificates
import grpc_client
import harness
import kafka_queue
import kafka_transactions
import kafka_wire
import mirrors
import queue_states
import racks
import record_batch
from mirror_case import MirrorCommandCase
from mirrors import commit, committed, create, offset, produce, read
from record_batch import Record


class Move(MirrorCommandCase):
    def test_records_settings_and_groups(self):
        self.start()
        create(self.old, "t", 2, {"segment.ms": 123456, "local.retention.ms": 5000})
        create(self.old, "other-t")
        mirrors.fill(self.old, "t")
        for group, at, metadata in ("g-end", 23, "AgAAAZ=="), ("g-middle", 7, "\x01"), ("other", 7, ""):
            commit(self.old, group, "t", at, metadata)
        result = self.mirror("--until-end").end()
        self.assertLessEqual({"records": 15, "lag": 0, "partitions": 2}.items(), result.json_lines[-1].items())
        self.assertIn("t: local.retention.ms=5000 is left out", result.err)
        self.assert_same(self.old, self.new, "t", 2)
        self.assertEqual((offset(self.new, "t", 0, -2), offset(self.new, "t")), (2, 23))
        self.assertEqual(
            [committed(self.new, group, "t") for group in ("g-end", "g-middle", "other")],
            [(23, -1, "AgAAAZ=="), (7, -1, ""), (-1, -1, "")],
        )
        self.assertIn("group g-middle: the metadata of t-0 is left out", result.err)
        self.assertLessEqual(
            {"retention.ms": str(400 * 86400000), "segment.ms": "123456"}.items(), self.settings("t").items()
        )
        self.assertNotIn("other-t", self.cli(self.target, "topic", "list").out)
        self.assertIn(
            "--finish", self.error(self.cli(self.target, "produce", "t", data=b"early", status=1), "INVALID_ARGUMENT")
        )

        produce(self.old, "t", [b"last"])
        commit(self.old, "g-end", "t", 23, "später")
        self.assertEqual(self.mirror("--finish", "--idle-ms", 1).end().json_lines[-1]["records"], 1)
        self.assertEqual(committed(self.new, "g-end", "t"), (23, -1, "später"))
        produce(self.new, "t", [b"first"])
        self.assertEqual([(row[0], row[3]) for row in read(self.new, "t")[-3:-1]], [(23, b"last"), (24, b"first")])
        self.assertIn("t: skipped, because it is open for producers", self.mirror("--finish", "--idle-ms", 1).end().err)

    def test_queue_groups_are_named_and_fail_the_finish(self):
        self.start()
        create(self.old, "t")
        create(self.new, "jobs")
        queue_states.half_done(self, self.source, self.old, "g-source", "t")
        queue_states.half_done(self, self.target, self.new, "g-target", "jobs")
        commit(self.old, "g-target", "t", 7)
        result = self.mirror("--finish", "--idle-ms", 1).end(1)
        self.assertIn("group g-source is not copied: it is a queue group (share group)", result.err)
        self.assertIn("group g-target is not copied: it is a queue group in the target", result.err)
        self.assertIn("--exclude-groups", self.error(result, "PRECONDITION"))
        self.assertEqual(self.settings("t")["append.mode"], "mirror")

        self.assertNotIn(
            "not copied", self.mirror("--finish", "--idle-ms", 1, "--exclude-groups", "g-(source|target)").end().err
        )
        self.assertNotIn("g-source", self.cli(self.target, "group", "list").out)
        self.assertEqual(
            len(queue_states.wait_for(self, self.target, "g-target", topic="jobs", lag=6)["partitions"]), 1
        )


class Follow(MirrorCommandCase):
    def test_the_topics_of_plugins_are_left_out_and_named(self):
        self.start()
        for topic in "__plugin.mqtt.retained", "__plugin.mine.state", "__plugin.known.state", "__mine":
            create(self.old, topic)

        err = self.mirror("--topics", "__.*", "--exclude-topics", ".*known.*", "--until-end").end().err
        self.assertEqual(err.count("warning: __plugin.mqtt.retained is not copied: retained MQTT messages"), 1)
        self.assertIn("warning: __plugin.mine.state is not copied", err)
        self.assertNotIn("known", err)
        topics = self.cli(self.target, "--json", "topic", "list").out
        self.assertIn("__mine", topics)
        self.assertNotIn("__plugin", topics)

    def test_new_topics_partitions_and_commits(self):
        self.start()
        create(self.old, "t", 1, {"message.timestamp.type": "LogAppendTime"})
        produce(self.old, "t", [b"a", b"b", b"c"])
        for group in "g-classic", "g-grpc", "g-stays":
            commit(self.old, group, "t", 1)
        mirror = self.mirror()
        mirror.shows(records=3, lag=0)
        self.cli(self.source, "topic", "alter", "t", "--partitions", 2, "--config", "retention.ms=-1")
        create(self.old, "t-new")
        produce(self.old, "t", [b"d"], 1)
        produce(self.old, "t-new", [bytes(5 << 20)], codec=4)
        mirror.shows(records=5, lag=0, partitions=3)
        self.assertEqual(self.settings("t")["retention.ms"], "-1")
        self.assert_same(self.old, self.new, "t", 2)
        self.assert_same(self.old, self.new, "t-new")

        mirror.until(
            "the groups",
            lambda: all(committed(self.new, group, "t")[0] == 1 for group in ("g-classic", "g-grpc", "g-stays")),
        )
        self.assertEqual(self.cli(self.target, "consume", "t", "--group", "g-grpc", "--count", 2).out, "b\nc\n")
        consumer = confluent_kafka.Consumer({"bootstrap.servers": self.new, "group.id": "g-classic"})
        consumer.subscribe(["t"])
        self.assertEqual([consumer.poll(harness.WAIT_S).value() for _ in range(2)], [b"b", b"c"])
        consumer.close()
        mirror.kill()
        self.target.restart()
        commit(self.old, "g-stays", "t", 2)
        self.assertIn("group g-classic keeps its higher offsets", self.mirror("--until-end").end().err)
        self.assertEqual(
            [committed(self.new, group, "t")[0] for group in ("g-classic", "g-grpc", "g-stays")], [3, 3, 2]
        )

    def test_high_offsets_and_compaction(self):
        self.start("broker.compaction_interval_ms=100")
        start, now = 3 << 31, int(time.time() * 1000)
        with grpc_client.Client(self.source) as client:
            for topic, policy in ("t", "delete"), ("t-keys", "compact"):
                create(
                    self.old,
                    topic,
                    1,
                    {
                        "append.mode": "mirror",
                        "cleanup.policy": policy,
                        "segment.bytes": 16384,
                        "min.cleanable.dirty.ratio": 0,
                    },
                )
                gaps = [
                    {
                        "topic": topic,
                        "batch": record_batch.encode([], last_offset_delta=2**31 - 1, max_timestamp=now),
                        "keep_offsets": True,
                        "expected_offset": at,
                    }
                    for at in range(0, start, 2**31)
                ]
                client.api.Produce(grpc_client.pb.ProduceRequest(partitions=gaps))
                self.cli(self.source, "topic", "alter", topic, "--config", "append.mode=any")
        mirrors.delete_records(self.old, "t", start)
        produce(self.old, "t", [b"high"])

        def write(*keys):
            produce(self.old, "t-keys", [Record(os.urandom(9000), key, timestamp=now) for key in keys])

        def offsets(server):
            return [row[0] - start for row in read(server, "t-keys")[:-1]]

        write(b"a", b"b", b"a", b"c", b"a")
        write(b"d", b"e")
        harness.until("the source is compacted", lambda: offsets(self.old) == [1, 3, 4, 5, 6])
        self.mirror("--until-end").end()
        self.assert_same(self.old, self.new, "t-keys")
        write(b"e", b"b")
        write(b"f", b"g")
        harness.until("the source lacks the last copied record", lambda: 6 not in offsets(self.old))
        self.mirror("--until-end").end()
        write(b"h", b"i")
        self.mirror("--until-end").end()
        harness.until("the target is compacted too", lambda: read(self.new, "t-keys") == read(self.old, "t-keys"))
        self.target.kill()
        self.target.start()
        self.assertEqual(offset(self.new, "t", 0, -2), start)
        self.assert_same(self.old, self.new, "t")

    def test_librdkafka_tails_a_copy_that_often_ends_with_a_gap(self):
        node = self.one_node("target")
        create(node.kafka, "t", 1, {"append.mode": "mirror"})
        consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": node.kafka,
                "group.id": "g",
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "check.crcs": True,
                "fetch.wait.max.ms": 10,
            }
        )
        self.addCleanup(consumer.close)
        consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
        gap = {
            "topic": "t",
            "batch": record_batch.encode([], last_offset_delta=2, max_timestamp=-1),
            "keep_offsets": True,
        }
        with grpc_client.Client(node) as client:
            for end in range(0, 45, 3):
                event = consumer.poll(harness.WAIT_S)
                self.assertEqual((event.error().name(), event.offset()), ("_PARTITION_EOF", end))
                client.api.Produce(grpc_client.pb.ProduceRequest(partitions=[{**gap, "expected_offset": end}]))

    def test_finish_waits_for_an_open_transaction(self):
        self.start()
        create(self.old, "t")
        with kafka_wire.Connection(self.old) as wire:
            producer = kafka_transactions.Producer(wire, "a", new=True).start()
            producer.write("t", 0, b"open")
            mirror = self.mirror("--finish", "--idle-ms", 1)
            mirror.shows(records=0, lag=1, waiting=0)
            mirror.says("waiting for t-0: the source has an open transaction")
            producer.end(True)
        mirror.end()
        self.assert_same(self.old, self.new, "t")

    def test_tls_and_logins_on_both_sides(self):
        ca, password, config, properties = (
            certificates.Authority(self.path("ca")),
            self.path("password"),
            self.path("node.cfg"),
            self.path("from"),
        )
        plugin = f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{password}"; password_iterations = 4096; }};'
        for path, text in (
            (password, "a-long-secret"),
            (config, harness.read(harness.CONFIG).decode().replace("plugins: {", "plugins: { " + plugin, 1)),
            (
                properties,
                f"\ufeff# the source\n\nsecurity.protocol = sasl_ssl\r\nssl.ca.location={ca.file}\nsasl.mechanism=PLAIN\n"
                "ssl.endpoint.identification.algorithm=none\nsasl.username=admin\nsasl.password=a-long-secret",
            ),
        ):
            with open(path, "w", encoding="utf-8") as file:
                file.write(text)
        sets = ["broker.auth=auth_acl", *ca.sets("transport_grpc", "transport_kafka")]
        source, self.target = (self.one_node(name, *sets, config=config) for name in ("source", "target"))
        self.old, login = source.kafka, ["--tls-ca", ca.file, "--user", "admin", "--password-file", password]
        self.cli(source, "topic", "create", "t", options=login)
        self.cli(source, "produce", "t", data=b"secret", options=login)
        self.mirror("--until-end", "--from-config", properties, *login).end()
        self.assertEqual(
            self.cli(self.target, "consume", "t", "--from", "beginning", "--until-end", options=login).out, "secret\n"
        )


class Stops(MirrorCommandCase):
    def setUp(self):
        super().setUp()
        self.start()
        create(self.old, "t")
        self.records = [Record(value, timestamp=int(time.time() * 1000)) for value in (b"a", b"b", b"c")]
        produce(self.old, "t", self.records)

    def stops(self, code, text, *args):
        self.assertIn(text, self.error(self.mirror("--until-end", *args).end(1), code))

    def test_a_source_that_was_created_again(self):
        self.mirror("--until-end").end()
        self.cli(self.source, "topic", "delete", "t")
        create(self.old, "t")
        produce(self.old, "t", self.records[:2])
        self.stops("DATA_LOSS", "t-0: the source ends at offset 2, but the target at 3")
        produce(self.old, "t", [b"z", b"more"])
        self.stops("DATA_LOSS", "t-0: the records differ at offset 2")
        self.assertEqual(offset(self.new, "t"), 3)

    def test_finish_refuses_a_copy_whose_older_records_are_from_another_topic(self):
        self.mirror("--until-end").end()
        self.cli(self.source, "topic", "delete", "t")
        create(self.old, "t")
        produce(self.old, "t", [b"x", b"y", self.records[2]])
        self.stops("DATA_LOSS", "t-0: the records differ at offset 0", "--finish", "--idle-ms", 1)
        self.assertEqual(self.settings("t")["append.mode"], "mirror")

    def test_a_source_that_comes_back_with_other_records(self):
        other = self.one_node("other")
        create(other.kafka, "t")
        produce(other.kafka, "t", [*self.records[:2], b"x", b"y"])
        other.stop()
        mirror = self.mirror()
        mirror.shows(records=3)
        self.source.kill()
        other.kafka_options = self.source.kafka_options
        other.start()
        mirror.says("topic t is stopped: t-0: the records differ at offset 2")
        self.assertEqual(offset(self.new, "t"), 3)

    def test_topics_that_are_deleted_while_it_runs(self):
        mirror = self.mirror()
        mirror.shows(records=3)
        self.cli(self.target, "topic", "delete", "t")
        produce(self.old, "t", [b"d"])
        mirror.shows(records=7)
        self.assert_same(self.old, self.new, "t")
        self.cli(self.source, "topic", "delete", "t")
        mirror.shows(partitions=0)
        create(self.old, "t")
        produce(self.old, "t", [b"x"] * 5)
        mirror.says("The source was created again or has lost records, so the target may have their only copy")
        self.assertEqual(offset(self.new, "t"), 4)

    def test_deleted_records(self):
        self.mirror("--until-end").end()
        produce(self.old, "t", [b"d", b"e", b"f"])
        mirrors.delete_records(self.old, "t", 5)
        self.stops("DATA_LOSS", "deleted the offsets 3 to 4 before they were copied: use --allow-gaps")
        self.assertIn("deleted the offsets 3 to 4", self.mirror("--until-end", "--allow-gaps").end().err)
        self.assertEqual([row[0] for row in read(self.new, "t")[:-1]], [5])

    def test_no_part_of_a_refused_property_is_printed(self):
        for line in (
            "sasl.password hunter2==",
            "hunter2==",
            "security.protocol: SASL_SSL sasl.password=hunter2",
            "debug=all,hunter2",
            "sasl.mechanisms=PLAIN sasl.password=hunter2",
            "ssl.key.location=hunter2",
        ):
            with open(self.path("properties"), "w", encoding="utf-8") as file:
                file.write(f"sasl.password: hunter2==\n{line}\n")
            error = self.error(self.mirror("--until-end", "--from-config", file.name).end(1), "CONFIG")
            self.assertIn("properties:2: ", error)
            self.assertNotIn("hunter2", error)

    def test_wrong_arguments(self):
        nobody = f"127.0.0.1:{harness.reserve_port()}"
        self.stops("NOT_FOUND", "no topic of the source matches", "--topics", "x")
        self.stops("CONFIG", ":2: expected KEY=VALUE", "--from-config", __file__)
        self.stops("UNAVAILABLE", f"source: {nobody}", "--from", nobody, "--timeout-ms", 100)
        self.stops("UNSUPPORTED", "--replication 3", "--replication", 3)
        create(self.new, "t")
        self.stops("ALREADY_EXISTS", "does not have append.mode=mirror")
        for args in (
            ["--topics", "("],
            ["--compression", "zip"],
            ["--idle-ms", "soon"],
            ["--password", "x"],
            ["--metrics", "9091"],
            ["--nothing"],
            ["extra"],
        ):
            self.assertIn("try: streamit-mirror --help", self.mirror(*args).end(2).err)


class Unattended(MirrorCommandCase):
    def test_an_error_stops_only_its_topic_until_the_cause_is_gone(self):
        self.start()
        for topic in "t", "t-taken", "t-excluded":
            create(self.old, topic)
            produce(self.old, topic, [b"a"])
        create(self.new, "t-taken")
        address, exclude = f"127.0.0.1:{harness.reserve_port()}", ["--exclude-topics", ".*-excluded"]

        def metric(name, topic):
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=harness.WAIT_S) as response:
                values = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines())
            return int(values[f'streamit_mirror_{name}{{topic="{topic}"}}'])

        self.assertIn("t-taken", self.error(self.mirror("--finish", "--idle-ms", 1, *exclude).end(1), "ALREADY_EXISTS"))
        self.assertEqual((offset(self.new, "t"), self.settings("t")["append.mode"]), (1, "mirror"))

        mirror = self.mirror("--metrics", address, *exclude)
        mirror.says("topic t-taken is stopped")
        produce(self.old, "t", [b"b"])
        mirror.shows(records=1, stopped=1, partitions=2)
        self.assertEqual(
            [metric(name, topic) for topic in ("t", "t-taken") for name in ("topic_stopped", "lag_records")],
            [0, 0, 1, 1],
        )
        mirror.until(
            "only the stopped topic ages", lambda: metric("lag_seconds", "t-taken") > metric("lag_seconds", "t") + 1
        )

        self.cli(self.target, "topic", "delete", "t-taken")
        mirror.shows(records=2, stopped=0, lag=0)

    def test_a_group_that_is_not_copied_shows_in_the_metrics(self):
        self.start()
        create(self.old, "t")
        produce(self.old, "t", [b"a"])
        with kafka_queue.Worker(self.old, "g", ["t"]) as worker:
            harness.until("the worker has joined", lambda: worker.poll() or worker.assigned)
        port = harness.reserve_port()
        address = f"[::1]:{port}" if harness.has_ipv6() else f"127.0.0.1:{port}"

        def has_count(count):
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=harness.WAIT_S) as response:
                return f"streamit_mirror_groups_not_copied {count}" in response.read().decode().splitlines()

        mirror = self.mirror("--metrics", f"0.0.0.0:{port}")
        mirror.says("group g is not copied")
        mirror.until("the group is counted", lambda: has_count(1))
        self.cli(self.source, "group", "delete", "g")
        mirror.until("no group is counted", lambda: has_count(0))

    def test_an_opened_topic_is_reported_when_its_source_gets_records(self):
        self.start()
        for topic in "t", "t-longer":
            create(self.old, topic)
            produce(self.old, topic, [b"a"])
        self.mirror("--finish", "--idle-ms", 1).end()
        produce(self.new, "t-longer", [b"own", b"records"])

        mirror = self.mirror()
        for topic in "t", "t-longer":
            mirror.says(f"{topic}: skipped")
            produce(self.old, topic, [b"late"])
            mirror.says(f"topic {topic} is stopped")
        mirror.shows(stopped=2)

        self.cli(self.target, "topic", "alter", "t", "--config", "append.mode=mirror")
        self.cli(self.target, "topic", "delete", "t-longer")
        mirror.shows(records=3, stopped=0, lag=0)
        for topic in "t", "t-longer":
            self.assert_same(self.old, self.new, topic)

    def test_a_topic_that_its_application_purges(self):
        self.start()
        create(self.old, "t", 1, {"retention.ms": -1})
        produce(self.old, "t", [b"a", b"b"])
        mirror = self.mirror()
        mirror.shows(records=2)
        mirrors.delete_records(self.old, "t", 2)
        mirror.until("the log start follows", lambda: offset(self.new, "t", 0, -2) == 2)
        mirror.kill()

        produce(self.old, "t", [b"c", b"d"])
        mirrors.delete_records(self.old, "t", 3)
        self.assertIn("deleted the offsets 2 to 2", self.mirror("--until-end").end().err)
        self.assert_same(self.old, self.new, "t")

    def test_large_records(self):
        self.source = self.one_node("source", "broker.max_message_bytes=50000000")
        self.target = self.one_node("target", "plugins.transport_grpc.max_message_bytes=1M")
        self.old, self.new = self.source.kafka, self.target.kafka
        create(self.old, "t")
        produce(self.old, "t", [bytes(3 << 20)], codec=4)
        result = self.mirror("--until-end", "--compression", "none").end(1)
        self.assertEqual(self.settings("t")["max.message.bytes"], "50000000")
        self.assertIn("raise plugins.transport_grpc.max_message_bytes", self.error(result, "MESSAGE_TOO_LARGE"))

    def test_whatever_the_topic_allows_is_copied_without_an_option(self):
        self.source = self.one_node("source", "broker.max_message_bytes=50000000")
        self.target = self.one_node("target", "node.memory_bytes_max=1G")
        self.old, self.new = self.source.kafka, self.target.kafka
        create(self.old, "t")
        headers = [(b"a\0b", b"1"), (b"\0", None), (b"", b"")]
        produce(self.old, "t", [Record(b"small", headers=headers, timestamp=1 << 40)])
        produce(self.old, "t", [os.urandom(20_000_000)])
        self.assertEqual(self.mirror("--until-end", "--compression", "none").end().json_lines[-1]["records"], 2)
        self.mirror("--until-end").end()  # it compares the last record

        with open(self.target.segments("t", 0)[0], "rb") as file:
            self.assertEqual(record_batch.decode_one(file.read(1000), 0).records[0].headers, headers)

    def test_a_lost_partition_of_the_target_delays_no_other_record(self):
        target = self.cluster(["broker.offsets_partitions=1"])
        self.nodes = list(self.nodes)
        target.start().wait_voters()
        old, self.new = self.one_node("source").kafka, target.kafka
        create(old, "t", 3, {"max.message.bytes": 50000000})
        for partition in range(3):
            produce(old, "t", [b"a"], partition)
        mirror = self.mirror_with("--from", old, "--server", target.servers, "--topics", "t", "--timeout-ms", "1h")
        mirror.shows(records=3, waiting=0)
        mirror.until(
            "the highest limit that fits", lambda: 16 << 20 < int(self.settings("t")["max.message.bytes"]) <= 32 << 20
        )
        mirror.says("raise message_bytes_max")

        partitions = mirrors.call(self.new, "Metadata", 4, topics=[{"name": "t"}])["topics"][0]["partitions"]
        leaders = {partition["partition_index"]: partition["leader_id"] for partition in partitions}
        self.assertNotEqual(leaders[0], leaders[1])
        target[leaders[0]].kill()
        for end in range(2, 6):
            produce(old, "t", [b"waits"], 0)
            produce(old, "t", [b"arrives"], 1)
            mirror.until("the next record", lambda: offset(target[leaders[1]].kafka, "t", 1) == end)


class Checks(MirrorCommandCase):
    def test_opened_topics_stay_under_watch(self):
        self.start()
        for topic in "t", "t-late", "t-drill":
            create(self.old, topic)
            produce(self.old, topic, [b"a"])
        self.mirror("--finish", "--idle-ms", 1).end()
        mirror = self.mirror()
        mirror.until("all topics are skipped", lambda: mirror.result().err.count(": skipped") == 3)

        produce(self.old, "t-late", [b"only in the source"])
        self.cli(self.target, "topic", "delete", "t-drill")
        mirror.shows(records=1, stopped=1, partitions=2)
        mirror.says("topic t-late is stopped")
        self.assert_same(self.old, self.new, "t-drill")
        self.assertEqual(mirror.result().err.count(": skipped"), 3)

    def test_topics_that_are_created_again_between_two_fetches(self):
        self.start()
        for topic in "t", "t-equal", "t-longer":
            create(self.old, topic, 2)
            produce(self.old, topic, [b"old"] * 2)
        mirror = self.mirror()
        mirror.shows(records=6)

        mirror.process.send_signal(signal.SIGSTOP)
        time.sleep(0.3)  # a fetch that still waits would reveal the deletion; the test passes either way
        for topic, count in ("t-equal", 2), ("t-longer", 3):
            self.cli(self.source, "topic", "delete", topic)
            create(self.old, topic, 2)
            produce(self.old, topic, [b"new"] * count)
        mirror.process.send_signal(signal.SIGCONT)
        mirror.shows(stopped=2)

        for topic in "t-equal", "t-longer":
            self.cli(self.target, "topic", "delete", topic)
        mirror.shows(stopped=0, lag=0, waiting=0, partitions=6)
        for topic in "t", "t-equal", "t-longer":
            self.assert_same(self.old, self.new, topic)

    def test_deleted_topics_are_forgotten(self):
        self.start()
        deleted = [f"t-{number}" for number in range(100)]
        for topic in "t", *deleted:
            create(self.old, topic)
            produce(self.old, topic, [b"before"])
        mirror = self.mirror()
        mirror.shows(partitions=101, lag=0, waiting=0)

        def clients():
            """The main threads of librdkafka's clients."""
            threads = set()
            for path in glob.glob(f"/proc/{mirror.process.pid}/task/*/comm"):
                with contextlib.suppress(OSError):
                    if harness.read(path).startswith(b"rdk:main"):
                        threads.add(path)
            return threads

        old_clients = clients()
        mirrors.call(self.old, "DeleteTopics", 3, topic_names=deleted, timeout_ms=60000)

        def writes_until_replaced():
            produce(self.old, "t", [b"meanwhile"])
            return len(old_clients - clients()) >= 2

        mirror.until("the consumer and the verifier are destroyed", writes_until_replaced)
        mirror.says("to forget 100 deleted topics")

        mirrors.fill(self.old, "t")  # the new consumer must skip aborted records too
        for timestamp in -1, -2:
            mirror.until("the copy", lambda: offset(self.new, "t", 0, timestamp) == offset(self.old, "t", 0, timestamp))
        self.assert_same(self.old, self.new, "t")

    def test_a_topic_that_is_created_again_with_fewer_partitions(self):
        self.start()
        create(self.old, "t", 2)
        mirror = self.mirror()
        mirror.shows(partitions=2, waiting=0)
        self.cli(self.source, "topic", "delete", "t")
        create(self.old, "t")
        produce(self.old, "t", [b"new"])
        mirror.says("2 partitions in the target, but only 1 in the source")

        self.cli(self.target, "topic", "delete", "t")
        mirror.shows(stopped=0, lag=0, waiting=0, partitions=1)
        mirror.until("the new copy", lambda: offset(self.new, "t") == 1)


class Coordinators(MirrorCommandCase):
    def test_groups_are_copied_after_their_coordinator_has_moved_or_died(self):
        source = self.cluster(["broker.offsets_partitions=1"])
        self.nodes = list(self.nodes)
        source.start().wait_voters()
        self.old, self.target = source.kafka, self.one_node("target")
        create(self.old, "t", replication=3)
        produce(self.old, "t", [b"a", b"b", b"c"])
        mirror = self.mirror("--replication", 1)

        def is_copied(at):
            commit(",".join(node.kafka for node in source.running), "g", "t", at)
            mirror.until(f"the commit {at}", lambda: committed(self.target.kafka, "g", "t")[0] == at)

        def coordinator():
            source.wait_in_sync("__consumer_offsets")
            return source.leader("__consumer_offsets", 0)

        is_copied(1)
        first = coordinator()
        self.cli(source.servers, "node", "drain", first.id)
        harness.until("another coordinator", lambda: coordinator() is not first)
        is_copied(2)

        coordinator().kill()
        is_copied(3)


class Connections(MirrorCommandCase):
    def test_an_unreachable_leader_delays_no_other_partition(self):
        source = self.cluster()
        self.nodes = list(self.nodes)
        with contextlib.closing(balancer.Balancer([source[3].kafka])) as proxy:
            host, port = proxy.server.split(":")
            source[3].kafka_options.update(advertised_host=host, advertised_port=port)
            source.start().wait_voters()
            self.old, self.target = source[1].kafka, self.one_node("target")
            create(source.kafka, "t", 3)
            for partition in range(3):
                produce(source.kafka, "t", [b"a", b"b"], partition)
            mirror = self.mirror()
            mirror.shows(records=6, waiting=0)

        # Node 3 stays a leader, as it would in the outdated metadata of a node that is cut off.
        proxy.disconnect()
        mirror.says("Connection refused")

        healthy = [row["leader"] for row in source.partitions("t")].index(1)
        produce(self.old, "t", [b"c"], healthy)
        mirror.until("the next record", lambda: offset(self.target.kafka, "t", healthy) == 3)
        self.assertEqual(read(self.target.kafka, "t", healthy), read(self.old, "t", healthy))

    def test_a_partition_that_librdkafka_keeps_on_a_dead_follower(self):
        # Two quick changes of the leader can leave librdkafka in the same state, but only by chance.
        source = self.cluster(patient=False)
        self.nodes = list(self.nodes)
        leader, follower, _ = racks.start(source)
        self.old, self.target = leader.kafka, self.one_node("target")
        with open(self.path("properties"), "w") as file:
            file.write(f"client.rack={racks.rack(follower)}\n")
        mirror = self.mirror("--replication", 1, "--from-config", file.name)
        mirror.shows(partitions=1, waiting=0)

        def copy_a_record():
            produce(self.old, "t", [b"a"])
            end = offset(self.old, "t")
            mirror.until("the next record", lambda: offset(self.target.kafka, "t") == end)

        mirror.until("the follower serves", lambda: copy_a_record() or follower.metric(racks.FOLLOWER_BYTES))
        follower.kill()
        copy_a_record()
        self.assert_same(self.old, self.target.kafka, "t")

    def test_a_source_that_comes_back_without_its_last_record(self):
        self.start()
        create(self.old, "t")
        produce(self.old, "t", [b"a"])
        self.source.stop()
        shutil.copytree(self.source.data_dir, self.path("backup"))
        self.source.start()
        produce(self.old, "t", [b"b"])
        mirror = self.mirror()
        mirror.shows(records=2, waiting=0)

        self.source.kill()
        shutil.rmtree(self.source.data_dir)
        os.rename(self.path("backup"), self.source.data_dir)
        self.source.start()
        mirror.says("the source ends at offset 1, but the target at 2")


class Crashes(MirrorCommandCase):
    def test_groups_are_copied_while_a_node_of_the_source_stays_down(self):
        source = self.cluster(["broker.offsets_partitions=1"], patient=False)
        self.nodes = list(self.nodes)
        source.start().wait_voters()
        self.old, self.target = source.kafka, self.one_node("target")
        create(self.old, "t", 3, replication=3)
        produce(self.old, "t", [b"a", b"b"])
        commit(self.old, "g", "t", 1)
        mirror = self.mirror("--replication", 1)
        mirror.until("the first commit", lambda: committed(self.target.kafka, "g", "t")[0] == 1)
        source[2].kill()
        for at in 2, 0:
            commit(",".join(node.kafka for node in source.running), "g", "t", at)
            mirror.until("a later commit", lambda: committed(self.target.kafka, "g", "t")[0] == at)

    def test_two_mirrors_and_kill_9_of_every_side(self):
        target = self.cluster()
        self.nodes = list(self.nodes)
        target.start().wait_voters()
        source, stopped = self.one_node("source"), threading.Event()
        old = source.kafka
        create(old, "t", 3)

        def load():
            producer = confluent_kafka.Producer({"bootstrap.servers": old, "enable.idempotence": True, "log_level": 0})
            while not stopped.wait(0.01):
                for partition in range(3):
                    producer.produce("t", os.urandom(100), partition=partition)
                producer.poll(0)
            producer.flush(harness.WAIT_S)

        def catch_up():
            for partition in range(3):
                end = offset(old, "t", partition)
                for mirror in both:
                    mirror.until(
                        "newer records arrive",
                        lambda: offset(",".join(node.kafka for node in target.running), "t", partition) > end,
                    )

        writer = threading.Thread(target=load)
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(stopped.set)
        args = "--from", old, "--server", target.servers, "--topics", "t", "--replication", 3
        both = [self.mirror_with(*args) for _ in range(2)]
        for number, node in enumerate([target[1], source, target[2]]):
            catch_up()
            node.kill()
            node.start()
            catch_up()
            both[number % 2].kill()
            both[number % 2] = self.mirror_with(*args)
            target.wait_in_sync("t")
        stopped.set()
        writer.join()
        self.mirror_with(*args, "--finish", "--idle-ms", 1).end()
        self.assert_same(old, target.kafka, "t", 3)


if __name__ == "__main__":
    harness.main()
