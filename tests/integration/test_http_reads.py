#!/usr/bin/env tests/python
"""The plugin http_records reads whole topics on one node: as pages with a cursor, and as server-sent events."""

import concurrent.futures
import contextlib
import http.client
import json
import os
import re
import socket

import grpc_client
import harness
import http_records
import kafka_transactions
import kafka_wire
import record_batch
import registry_case
from record_batch import Record
from schema_registry import Registry, framed
from secured_node import PASSWORD, SecuredNodeCase, rule

HOUR_MS = 3600000
EVENTS = {"accept": "text/event-stream"}
ORDER = registry_case.record("Order", item="string", cents="int")


def values(records):
    return [record["value"] for record in records]


def places(records):
    """The offsets of each partition, in the order in which they were read."""
    found = {}
    for record in records:
        found.setdefault(record["partition"], []).append(record["offset"])
    return found


class ReadCase(harness.TestCase):
    def start(self, partitions=3, options="", more="", sets=()):
        plugins = http_records.instances(f"wait_ms_max = {HOUR_MS}; {options}", "stall_timeout_ms = 0;") + more
        config = harness.with_plugins(self.folder, plugins)
        self.server = self.node(config=config, sets=["plugins.serde.timeout_ms=600000", *sets]).start()
        self.grpc = self.enterContext(grpc_client.Client(self.server))
        self.grpc.create("t", partitions)
        self.http = self.connect()

    def connect(self):
        client = http_records.Client(self.server)
        self.addCleanup(client.close)
        return client

    def stream(self, last_id=None, topic="t", client=None, **query):
        """A stream that has its first cursor."""
        stream = (client or self.connect()).stream(topic, last_id, **query)
        self.addCleanup(stream.response.close)
        first = stream.block()
        self.assertTrue(first.kind == "cursor" and first.id, first)
        return stream

    def produce(self, partition, *records, topic="t"):
        records = [each if isinstance(each, Record) else Record(str(each).encode()) for each in records]
        self.assertFalse(self.grpc.produce(topic, partition, records).HasField("error"))

    def printed(self):
        return self.cli(self.server, "consume", "t", "--from=beginning", "--until-end", "--format=json").json_lines

    def assert_error(self, response, status, cause, code=None):
        self.assertEqual((response.status, response.json.get("error_code")), (status, code or status), response)
        self.assertIn(cause, response.json["message"])


class Topics(ReadCase):
    def test_the_list_and_the_descriptions(self):
        self.start(2)
        self.grpc.create("short", config={"retention.ms": "86400000"})
        self.assertCountEqual(self.http.get("/topics").json, ["short", "t"])
        self.assertEqual(self.http.get("/topics/short").json["configs"]["retention.ms"], "86400000")

        topic = self.http.get("/topics/t").json
        node = topic["partitions"][0]["leader"]
        replicas = [{"broker": node, "leader": True, "in_sync": True}]
        partitions = [{"partition": i, "leader": node, "replicas": replicas} for i in range(2)]
        self.assertEqual((topic["name"], topic["partitions"]), ("t", partitions))
        self.assertEqual(self.http.get("/topics/t/partitions").json, partitions)
        self.assertEqual(self.http.get("/topics/t/partitions/1").json, partitions[1])

        self.assert_error(self.http.get("/topics/none"), 404, "none", 40401)
        self.assert_error(self.http.get("/topics/t/partitions/2"), 404, "partition 2", 40402)
        self.assert_error(self.http.get("/topics?limit=1"), 400, "limit")
        self.assert_error(self.http.get("/topics", accept="text/html"), 406, "Accept")


class Pages(ReadCase):
    def test_a_cursor_gives_each_record_once_and_no_partition_waits_for_the_others(self):
        self.start(options="response_bytes_max = 2000;")
        empty = self.http.page("t").json
        self.assertEqual((empty["records"], empty["at_end"]), ([], True))
        for partition in range(3):
            self.produce(partition, *range(50))

        for limit in 7, 1000:
            records, end = self.http.pages("t", cursor=empty["cursor"], limit=limit)
            self.assertEqual(places(records), {partition: list(range(50)) for partition in range(3)})
        self.assertLessEqual(len(self.http.page("t").body), 2000)
        self.assertEqual(set(places(self.http.pages("t", limit=1)[0][:3])), {0, 1, 2})

        self.cli(self.server, "topic", "alter", "t", "--partitions", 4)
        self.produce(3, "added")
        self.assertEqual(values(self.http.pages("t", cursor=end)[0]), ["added"])

    def test_records_have_their_headers_and_timestamps(self):
        self.start(1)
        self.produce(0, Record(b"line\nbreak\r\n\nid: x", b"\xff", [(b"a", b"1"), (b"null", None)], 1799000000123))
        self.produce(0, Record())

        printed = self.printed()
        self.assertEqual((printed[0]["timestamp"], len(printed[0]["headers"])), (1799000000123, 2))
        self.assertEqual(self.http.pages("t")[0], printed)
        self.assertEqual(self.stream(start="beginning").records(2), printed)

    def test_where_a_read_starts(self):
        self.start(2)
        for partition in range(2):
            self.produce(partition, *(Record(b"x", timestamp=1798761600000 + i * 60000) for i in range(4)))

        for query, first in (
            ({"start": "beginning"}, 0),
            ({"start": "2027-01-01T00:01:30Z"}, 2),
            ({"start": "2100-01-01T00:00:00Z"}, 4),
            ({"start": "end"}, 4),
            ({"last": 1}, 3),
            ({"last": 100}, 0),
        ):
            with self.subTest(query=query):
                expected = {partition: list(range(first, 4)) for partition in range(2) if first < 4}
                self.assertEqual(places(self.http.pages("t", **query)[0]), expected)

    def test_a_long_poll_waits_for_a_match_and_the_cursor_passes_the_rest(self):
        self.start()
        self.produce(0, *(json.dumps({"total": i}) for i in range(3000)))
        self.assertEqual(places(self.http.pages("t", filter="total >= 2990", limit=3)[0]), {0: list(range(2990, 3000))})

        records, cursor = self.http.pages("t", filter="total > 5000")
        self.assertEqual((records, self.http.pages("t", cursor=cursor)[0]), ([], []))
        self.assertEqual(self.http.page("t", cursor=cursor, wait_ms=10).json["records"], [])

        waiting = self.connect().begin_page("t", cursor=cursor, filter="total > 5000", wait_ms=HOUR_MS)
        self.produce(1, '{"total":1}')
        self.produce(2, '{"total":5001}')
        self.assertEqual(values(waiting.receive().json["records"]), ['{"total":5001}'])

    def test_only_committed_records_are_read(self):
        self.start(1)
        stream = self.stream()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        producer = kafka_transactions.Producer(wire, "id", False).start()

        producer.write("t", 0, b"aborted")
        self.produce(0, "behind")
        records, cursor = self.http.pages("t")
        self.assertEqual(records, [])
        producer.end(False)
        producer.write("t", 0, b"committed")
        producer.end(True)

        self.assertEqual(stream.values(2), ["behind", "committed"])
        for query in {}, {"filter": "not nothing"}:
            self.assertEqual(values(self.http.pages("t", cursor=cursor, **query)[0]), ["behind", "committed"])

    def test_last_counts_no_markers_and_no_aborted_records(self):
        self.start(2)
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        producer = kafka_transactions.Producer(wire, "id", False).start()
        stored = [f"{number} " + "x" * 30000 for number in range(12)]  # more than one read
        self.produce(0, *stored[:8])
        self.produce(0, *stored[8:])
        for number, commits in enumerate((True, False, False, True, True, False, False, False)):
            producer.write("t", 0, b"%d" % number)
            if commits:
                stored.append(str(number))
            else:
                producer.write("t", 1, b"aborted")
            producer.end(commits)
        producer.wait_ended()

        for first in 0, 3:
            self.cli(self.server, "topic", "delete-records", "t", "--partition", 0, "--before", first)
            for last in range(1, 35):
                self.assertTrue(values(self.http.pages("t", last=last)[0]) == stored[first:][-last:], (first, last))
        self.assertEqual(self.stream(last=2).values(2), ["3", "4"])

    def test_the_most_partitions(self):
        self.start(1)
        self.grpc.create("wide", 1024)
        self.produce(1023, "first", topic="wide")
        records, cursor = self.http.pages("wide")
        self.assertEqual(values(records), ["first"])

        self.produce(1023, "second", topic="wide")
        self.assertEqual(self.stream(cursor, "wide").values(1), ["second"])
        self.cli(self.server, "topic", "alter", "wide", "--partitions", 1025)
        self.assert_error(self.http.page("wide", cursor=cursor), 422, "more than 1024 partitions")

    def test_a_large_record_passes_the_filter_alone(self):
        self.start(1)
        large = "\x01" * 900000 + "wanted"
        self.produce(0, "wanted", large, "other", "also wanted")
        self.assertTrue(values(self.http.pages("t", filter="wanted")[0]) == ["wanted", large, "also wanted"])
        self.assertTrue(self.stream(last=3, filter="wanted").values(2) == [large, "also wanted"])

    def test_bad_requests_get_their_reason(self):
        self.start()
        self.grpc.create("other", 3)
        cursor = self.http.pages("t")[1]
        changed = cursor[:25] + ("A" if cursor[25] != "A" else "B") + cursor[26:]

        for query, cause in (
            *(({"cursor": text}, "not a cursor") for text in ("", "x", changed, cursor[:-1], cursor + "A", b"\xff\0")),
            ({"cursor": self.http.pages("other")[1]}, "not a cursor of topic t"),
            ({"cursor": cursor, "start": "end"}, "only one of"),
            ({"start": "yesterday"}, "from: "),
            ({"last": -1}, "last: "),
            ({"filter": "total > (1"}, "filter: "),
            ({"filter": ""}, "filter: "),
            ({"filter": "a\0b"}, "filter: "),
            ({"access_token": "x"}, "unknown query parameter"),
        ):
            for headers in {}, EVENTS:
                with self.subTest(query=query, headers=headers):
                    self.assert_error(self.http.page("t", headers, **query), 400, cause)

        self.assert_error(self.http.page("t", EVENTS | {"last_event_id": "7"}), 400, "Last-Event-ID")
        self.assert_error(self.http.page("t", EVENTS, limit=1), 400, "limit")
        self.assert_error(self.http.get("/topics/t/partitions/0/records", **EVENTS), 406, "text/event-stream")
        for headers in {}, EVENTS:
            self.assert_error(self.http.page("none", headers), 404, "none", 40401)
        self.assertNotIn("none", self.http.get("/topics").json)


class Gaps(ReadCase):
    def test_deleted_records_give_one_error_with_a_cursor_after_all_gaps(self):
        self.start()
        cursor = self.http.pages("t")[1]
        for partition in range(3):
            self.produce(partition, *range(4))
        for partition in 1, 2:
            self.cli(self.server, "topic", "delete-records", "t", "--partition", partition, "--before", partition)
        rest = {partition: list(range(partition, 4)) for partition in range(3)}
        self.assertEqual(places(self.http.pages("t")[0]), rest)

        # Records before the gap are good, and a client that ignores the error gets it again.
        stream = self.stream(cursor)
        *before, gone = stream
        self.assertEqual((gone.kind, gone.json["error_code"], gone.id), ("gone", 410, None))
        self.assertEqual([event.kind for event in self.stream(stream.last_id)][-1], "gone")
        self.assertEqual(places([event.json for event in before] + self.follow(gone.json["cursor"])[0]), rest)

        for query in {}, {"filter": "not nothing"}:
            records, errors = self.follow(cursor, **query)
            self.assertEqual(places(records), rest)
            self.assertRegex(errors[0], "the offsets 0 to (0 of t-1|1 of t-2) were deleted")

    def follow(self, cursor, **query):
        """The records up to the end, and the messages of the gaps. An overloaded node may report each by itself."""
        records, errors = [], []
        while True:
            response = self.http.page("t", cursor=cursor, **query)
            self.assertIn(response.status, (200, 410), response)
            cursor = response.json["cursor"]
            records += response.json.get("records", [])
            errors += [response.json["message"]] if response.status == 410 else []
            self.assertLessEqual(len(errors), 2)
            if response.json.get("at_end"):
                return records, errors

    def test_retention(self):
        self.start(1, sets=["broker.retention_check_interval_ms=100"])
        cursor = self.http.pages("t")[1]
        self.produce(0, "old")
        self.cli(self.server, "topic", "alter", "t", "--config", "retention.ms=1", "--yes")
        harness.until("the record is deleted", lambda: self.http.values("t") == ([], 1))

        self.assert_error(self.http.page("t", cursor=cursor), 410, "the offsets 0 to 0 of t-0 were deleted")
        self.assert_error(self.http.read("t", "offset=0"), 410, "next_offset")

    def test_compaction_is_no_gap(self):
        self.start(1, sets=["broker.compaction_interval_ms=20"])
        settings = {"cleanup.policy": "compact", "segment.bytes": "16384", "min.cleanable.dirty.ratio": "0.01"}
        self.grpc.create("state", config=settings)
        cursor = self.http.pages("state")[1]
        for _ in range(20):
            self.produce(0, Record(b"x" * 5000, b"key"), topic="state")
        harness.until("old values are removed", lambda: self.http.pages("state")[0][0]["offset"] > 10)

        for query in {}, {"filter": "xxx"}:
            self.assertEqual(self.http.pages("state", cursor=cursor, **query)[0][-1]["offset"], 19)
        self.assertEqual(self.http.values("state", "offset=0")[1], 20)

    def test_a_topic_that_is_created_again(self):
        self.start()
        self.produce(0, "old")
        cursor, stream = self.http.pages("t")[1], self.stream()

        self.cli(self.server, "topic", "delete", "t")
        self.assertEqual([(event.kind, event.json["error_code"]) for event in stream], [("failure", 40401)])
        self.assert_error(self.http.page("t", cursor=cursor), 404, "UNKNOWN_TOPIC", 40401)

        self.grpc.create("t", 2)
        self.produce(0, "first", "second")
        gone = self.http.page("t", cursor=cursor)
        self.assert_error(gone, 410, "one with the same name was created")
        self.assertEqual(list(self.connect().stream("t", cursor)), [("gone", gone.json, None)])
        self.assertEqual(values(self.http.pages("t", cursor=gone.json["cursor"])[0]), ["first", "second"])


class Streams(ReadCase):
    def test_a_stream_continues_after_any_event_and_after_a_restart(self):
        self.start()
        self.produce(0, "before")
        stream = self.stream()
        start = stream.last_id
        for partition in range(3):
            self.produce(partition, f"a{partition}", f"b{partition}")
        events = [stream.event() for _ in range(6)]
        seen = [event.json["value"] for event in events]
        self.assertCountEqual(seen, ["a0", "b0", "a1", "b1", "a2", "b2"])

        self.assertEqual(self.server.stop(), 0)
        self.assertEqual(list(stream), [])
        self.server.start()

        # The header overrides the URL, which a browser repeats.
        for count, last_id in enumerate([start] + [event.id for event in events]):
            self.assertCountEqual(self.stream(last_id, start="beginning").values(6 - count), seen[count:])
            self.assertCountEqual(values(self.connect().pages("t", cursor=last_id)[0]), seen[count:])

    def test_the_id_passes_what_a_filter_drops_and_new_partitions_are_read(self):
        self.start(1)
        stream = self.stream(filter="wanted")
        self.produce(0, "other")
        self.assertEqual(stream.block().kind, "cursor")
        self.assertEqual(self.http.pages("t", cursor=stream.last_id)[0], [])

        self.cli(self.server, "topic", "alter", "t", "--partitions", 2)
        self.produce(1, "other", "wanted")
        self.assertEqual(places(stream.records(1)), {1: [1]})

    def test_a_reload_ends_a_busy_stream_and_its_id_continues(self):
        self.start(1)
        for _ in range(10):
            self.produce(0, *["x" * 1000] * 500)
        stream = self.stream(start="beginning", filter="xxx")
        records = stream.records(1)

        harness.with_plugins(self.folder, http_records.instances("records_max = 7;", "stall_timeout_ms = 0;"))
        self.assertRegex(self.cli(self.server, "reload").out, r"(?m)^http_records +replaced")
        with contextlib.suppress(http.client.IncompleteRead, ConnectionError):
            for event in stream:
                records += [event.json] if event.kind == "message" else []

        self.server.listeners["transport_http"] = self.server.events("listening", handler="http_records")[-1]["address"]
        records += self.stream(stream.last_id, filter="xxx").records(5000 - len(records))
        self.assertEqual(places(records), {0: list(range(5000))})

    def test_a_slow_reader_misses_nothing(self):
        self.start(2)
        slow = [self.stream(), self.stream(filter="xxx")]
        fast = self.stream(filter="xxx")
        for turn in range(24):
            self.produce(turn % 2, *["x" * 10000] * 50)
            self.assertEqual(places(fast.records(50)), {turn % 2: list(range(turn // 2 * 50, turn // 2 * 50 + 50))})

        for stream in slow:
            self.assertEqual(places(stream.records(1200)), {0: list(range(600)), 1: list(range(600))})

    def test_stalled_streams_stay_within_the_memory_of_their_listener(self):
        self.start(1, sets=["plugins.transport_http.memory_bytes_max=4M"])
        clients = [self.connect() for _ in range(16)]
        for client in clients:
            client.connection.sock = narrow = socket.socket()
            narrow.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)  # so the node's socket takes little
            narrow.settimeout(harness.WAIT_S)
            narrow.connect((client.connection.host, client.connection.port))
        streams = [self.stream(client=client) for client in clients]
        self.produce(0, "x" * 1000000)

        def metric(name):
            return sum(value for series, value in self.server.metrics().items() if re.match(name, series))

        harness.until("each has met the limit", lambda: metric("streamit_limit.*transport_http") >= len(streams))
        self.assertLess(metric('streamit_resource_used.*"transport_http".*"call_bytes"'), 4 << 20)
        with concurrent.futures.ThreadPoolExecutor(len(streams)) as threads:
            self.assertEqual(set(threads.map(lambda stream: len(stream.values(1)[0]), streams)), {1000000})

    def test_streams_need_no_threads(self):
        self.start()
        first = self.stream(filter="news")
        self.produce(0, "news")
        self.assertEqual(first.values(1), ["news"])

        tasks = f"/proc/{self.server.process.pid}/task"
        before = len(os.listdir(tasks))
        streams = [first] + [self.stream(**query) for query in [{}, {"filter": "news"}] * 50]
        self.produce(1, "more news")
        self.assertEqual([stream.values(1) for stream in streams], [["more news"]] * len(streams))
        self.assertLess(len(os.listdir(tasks)) - before, len(streams) / 2)


class Schemas(ReadCase):
    def register(self, subject, schema, **more):
        with registry_case.Api(self.server) as api:
            return api.register(subject, schema, **more)

    def test_records_are_decoded_as_by_the_command_line(self):
        self.start(1, more=registry_case.instances())
        stream = self.stream()
        order_id = self.register("t-value", ORDER)
        tea, rye = Record(framed(order_id, b"\x06tea\x08")), Record(framed(order_id, b"\x06rye\x0a"))
        self.produce(0, "text", tea, Record(framed(order_id, b"\x7f")), Record(b"\xff"), rye)

        printed = self.printed()
        self.assertEqual(printed[1]["value"], {"item": "tea", "cents": 4})
        self.assertIn("value_error", printed[2])
        self.assertEqual(stream.records(5), printed)
        for limit in 1, 1000:
            self.assertEqual(self.http.pages("t", limit=limit)[0], printed)

        # A record that cannot be decoded may match, so it is not dropped.
        page = self.http.page("t", filter="cents > 4").json
        self.assertEqual(page["records"], [printed[2] | {"undecided": True}, printed[4]])
        self.assertIn("could not read all records", page["warning"])
        self.assertEqual(self.stream(start="beginning", filter="cents > 4").event().kind, "warning")

    def test_a_registry_that_is_away_fails_the_read_and_loses_nothing(self):
        registry = self.enterContext(Registry())
        order_id, registry.outage = registry.register("t-value", {"schema": ORDER}), 502
        self.start(1, more=f'validator_schema_id: {{ url = "{registry.url}"; }};')
        stream = self.stream()
        self.produce(0, "text", Record(framed(order_id, b"\x06tea\x08")))

        page = self.http.page("t").json
        self.assertEqual((values(page["records"]), page["at_end"]), (["text"], False))
        self.assertEqual(stream.values(1), ["text"])
        self.assertEqual([(event.kind, event.json["error_code"]) for event in stream], [("failure", 503)])
        for cursor in page["cursor"], stream.last_id:
            self.assert_error(self.http.page("t", cursor=cursor), 503, "UNAVAILABLE")

        registry.outage = None
        records = harness.until("a read succeeds", lambda: self.http.page("t", cursor=cursor).json.get("records"))
        self.assertEqual(values(records), [{"item": "tea", "cents": 4}])

    def test_one_partition_is_decoded_only_in_the_formats_of_the_rest_proxy(self):
        self.start(1, more=registry_case.instances())
        for name, kind, schema in (
            ("avro", "AVRO", ORDER),
            ("jsonschema", "JSON", '{"type":"object"}'),
            ("protobuf", "PROTOBUF", 'syntax = "proto3"; message Order { string item = 1; int32 cents = 2; }'),
        ):
            with self.subTest(name=name):
                self.grpc.create(name)
                self.register(f"{name}-value", schema, schemaType=kind)
                self.cli(self.server, "produce", name, data=b'{"item":"tea","cents":4}\n')

                media_type = f"application/vnd.kafka.{name}.v2+json"
                response = self.http.get(f"/topics/{name}/partitions/0/records", accept=media_type)
                self.assertEqual(response.headers["Content-Type"], media_type)
                self.assertEqual(values(response.json["records"]), [{"item": "tea", "cents": 4}])

                stored = record_batch.decode_all(self.grpc.fetch(name, 0, 0).batches)[0].records[0].value
                self.assertEqual(self.http.values(name), ([stored.decode()], 1))


class Rights(SecuredNodeCase, ReadCase):
    def secure(self):
        base = harness.with_plugins(self.folder, http_records.instances() + registry_case.instances())
        self.server, self.admin, _ = self.populated(
            "plugins.serde.timeout_ms=600000", base=base, options="allow_plaintext = true;"
        )
        self.root, self.eve = self.login("admin"), self.login("eve")

    def login(self, user):
        client = http_records.Client(self.server, login=(user, PASSWORD))
        self.addCleanup(client.close)
        return client

    def test_a_cursor_gives_no_rights_and_errors_reveal_nothing(self):
        self.secure()
        cursor = self.root.pages("secret")[1]
        self.assertEqual(self.eve.get("/topics").json, ["own"])
        self.assertEqual(self.connect().get("/topics").status, 401)
        self.assertEqual(self.connect().page("own", EVENTS).status, 401)

        for method in None, "DeleteTopic", "CreateTopic":
            if method:
                self.admin.call(method, name="secret")
            self.assert_error(self.eve.get("/topics/secret"), 403, "PERMISSION_DENIED", 40301)
            for headers in {}, EVENTS:
                for query in {}, {"cursor": cursor}, {"filter": "x"}, {"start": "no time"}:
                    self.assert_error(self.eve.page("secret", headers, **query), 403, "PERMISSION_DENIED", 40301)

    def test_a_stream_ends_with_its_right_or_its_login(self):
        self.secure()
        right = [rule("User:eve", "read", "topic", "secret")]
        self.admin.call("AddAcls", acls=right)
        own, secret, idle = (self.stream(topic=name, client=self.login("eve")) for name in ("own", "secret", "secret"))
        other = self.stream(topic="secret", client=self.login("admin"))

        self.admin.call("RemoveAcls", acls=right)
        self.assertEqual([(event.kind, event.json["error_code"]) for event in idle], [("failure", 40301)])
        for topic in "own", "secret":
            self.root.post(topic, b"later")
        self.assertEqual([event.kind for event in secret], ["failure"])
        self.assertEqual(own.values(1) + other.values(1), ["later"] * 2)

        self.admin.call("DeleteUser", name="eve")
        self.assertNotIn("message", [event.kind for event in own])

    def test_streams_share_no_schema_that_one_of_them_may_not_read(self):
        self.secure()
        with registry_case.Api(self.server, "admin", PASSWORD) as api:
            schema_id = api.register("secret-value", registry_case.record(pin="int"))
        root, eve = (self.stream(topic="own", client=self.login(user)) for user in ("admin", "eve"))

        for _ in range(5):
            self.root.post("own", framed(schema_id, b"\x0e"))
            self.assertEqual(root.values(1), [{"pin": 7}])
            record = eve.records(1)[0]
            self.assertIn("value_error", record)
            self.assertNotIn("pin", json.dumps(record))

    def test_a_quota_fails_a_page_and_slows_a_stream(self):
        self.secure()
        self.admin.call("AlterQuota", name="User:eve", consumer_byte_rate=1000)
        self.root.post("own", b"x" * 500000)
        response = harness.until("the quota acts", lambda: (page := self.eve.page("own")).status != 200 and page)
        self.assert_error(response, 429, "THROTTLED")
        self.assertIn("Retry-After", response.headers)

        stream = self.stream(topic="own", client=self.login("eve"), cursor=self.root.pages("own")[1])
        self.root.post("own", b"later")
        self.admin.call("AlterQuota", name="User:eve", consumer_byte_rate=-1)
        self.assertEqual(stream.values(1), ["later"])


if __name__ == "__main__":
    harness.main()
