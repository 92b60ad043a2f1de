#!/usr/bin/env tests/python
"""The plugin forwarder_http on one node, with a scripted receiver."""

import base64
import itertools
import json
import os
import re
import shlex
import socket
import struct
import threading
from pathlib import Path

import certificates
import harness
from console_case import produce
from forwarder_case import conditions
from grpc_client import pb
from receiver import DROP, HANG, Receiver, plugin
from registry_case import Api, instances, record
from schema_registry import Registry, framed
from secured_node import SecuredNodeCase
from uplink import Uplink

GROUP = "streamit.forwarder.forwarder_http"
SECRET, OTHER_SECRET = ("whsec_" + base64.b64encode(bytes(range(first, first + 32))).decode() for first in (0, 100))
ORDER = record("Order", id="long")


def order(schema_id, number):
    """Avro for a number below 64."""
    return framed(schema_id, bytes([2 * number]))


def headers(**values):
    return [pb.Header(key=name, value=value) for name, value in values.items()]


def refusing(*bad, status=400):
    """A script that refuses each request with one of these values."""
    return lambda request: status if any(value in bad for value in request.values) else 200


class ReceiverCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.receiver = Receiver()
        self.addCleanup(lambda: self.receiver.close())

    def configure(self, plugins="", **options):
        return harness.with_plugins(self.folder, plugins + plugin(**{"url": self.receiver.url, **options}))

    def begin(self, partitions=1, prefix=(), sets=(), **options):
        self.host = self.node(config=self.configure(**options), sets=list(sets))
        self.host.prefix = list(prefix)
        self.host.start()
        self.create("orders", partitions)

    def create(self, topic, partitions=1, *settings):
        self.cli(self.host, "topic", "create", topic, "--partitions", partitions, *settings)

    def reload(self, **options):
        self.configure(**options)
        self.cli(self.host, "reload")

    def store(self, *values, partition=0, topic="orders"):
        """Numbers become JSON."""
        values = [b"%d" % value if isinstance(value, int) else value for value in values]
        produce(self.host, topic, partition, [v if isinstance(v, pb.Record) else pb.Record(value=v) for v in values])

    def lags(self):
        result = self.cli(self.host, "group", "describe", GROUP, "--json", status=None)
        rows = result.json["partitions"] if result.status == 0 else []
        return [row["lag"] for row in rows if row["topic"] == "orders"]

    def wait_lags(self, *lags):
        harness.until(lambda: f"the lags {self.lags()} are {lags}", lambda: tuple(self.lags()) == lags)

    def wait_condition(self, name, pattern=""):
        return harness.until(
            lambda: f"{name} with {pattern}: {conditions(self.host)}",
            lambda: name in (found := conditions(self.host)) and re.search(pattern, found[name]),
        )

    def wait_healthy(self):
        harness.until(lambda: f"no condition: {conditions(self.host)}", lambda: not conditions(self.host))

    def dead_letters(self, count, topic="dead"):
        harness.until(
            f"{count} dead letters", lambda: self.host.metric("streamit_forwarder_dead_letters_total", 0) >= count
        )
        letters = self.cli(self.host, "consume", topic, "--until-end", "--format", "json")
        return [{**row, "headers": {h["name"]: h["value"] for h in row["headers"]}} for row in letters.json_lines]


class Requests(ReceiverCase):
    def test_a_record_is_whole_and_signed_and_cannot_add_a_header(self):
        self.begin(secret=f"{SECRET} {OTHER_SECRET}", credentials="shop:pass:word", headers="X-A: 1\r\n\nce-source: us")
        key = b"k\r\nX-Evil: 1\r\n\x00\xff%"
        event = headers(ce_type=b"a b\r\nX-Evil: 2", ce_source=b"them", traceparent=b"00-ab", Authorization=b"x")
        event += headers(Host=b"x", url=self.receiver.url.encode() + b"/other")
        evil = {"content-type": b"a/b\r\nX-Evil: 3", "ce_a: b\r\nX-Evil": b"4", "tracestate": b"\nX-Evil: 5"}
        self.store(
            pb.Record(key=key, value=b'{"id":\n1}', timestamp_ms=1234, headers=event + headers(**evil)),
            pb.Record(key=b""),
            pb.Record(value=b"\x02\x00\xff"),
            pb.Record(value=b"", headers=headers(**{"content-type": b"text/csv"})),
        )

        first, null, binary, empty = requests = self.receiver.wait_requests(4)
        self.assertEqual((first.path, first.body, first.key), ("/hook", b'{"id":\n1}', key))
        self.assertEqual(
            {name: value for name, value in first.headers.items() if not name.startswith(("webhook-", "streamit-key"))},
            {
                "Host": f"127.0.0.1:{self.receiver.port}",
                "User-Agent": "StreamIt",
                "Accept": "*/*",
                "Content-Length": "9",
                "Content-Type": "application/json",
                "Authorization": "Basic " + base64.b64encode(b"shop:pass:word").decode(),
                "X-A": "1",
                "streamit-topic": "orders",
                "streamit-partition": "0",
                "streamit-offset": "0",
                "streamit-timestamp": "1234",
                "ce-type": "a%20b%0D%0AX-Evil:%202",
                "ce-source": "us",
                "traceparent": "00-ab",
            },
        )
        self.assertEqual([len(first.headers.get_all(name)) for name in ("ce-source", "Authorization")], [1, 1])
        self.assertEqual((null.body, null.key, null.headers["streamit-tombstone"]), (b"", "", "true"))
        self.assertEqual((binary.body, binary.key), (b"\x02\x00\xff", None))
        self.assertEqual(binary.headers["content-type"], "application/octet-stream")
        self.assertEqual((empty.headers["content-type"], empty.headers["streamit-tombstone"]), ("text/csv", None))
        self.assertTrue(all(r.is_signed_with(SECRET) and r.is_signed_with(OTHER_SECRET) for r in requests))
        self.assertRegex(first.id, r"^[0-9a-f]{32}_0_\d+_0$")

        # A topic that is created again has the same offsets, but its records are no repeats.
        self.cli(self.host, "topic", "delete", "orders", "--yes")
        self.create("orders")
        self.store(1)
        self.assertEqual(len({request.id for request in self.receiver.wait_requests(5)}), 5)

    def test_no_value_changes_its_neighbours_in_a_batch(self):
        self.begin(batch="lines", dead_letter_topic="dead", secret=SECRET)
        self.create("dead")
        good, bad = [b'{"a":\r\n[1,\n2]}\n', None, b"12345678901234567890.10"], [b'{"a":"', b"1\n2", b"1,2", b""]
        for batch in "lines", "array":
            self.reload(batch=batch, dead_letter_topic="dead", secret=SECRET)
            self.receiver.requests.clear()
            self.store(*good, *bad, 7)
            self.assertEqual(self.receiver.wait_values(3), [{"a": [1, 2]}, 12345678901234567890.10, 7])
            first = self.receiver.requests[0]
            self.assertIn(good[2], first.body)
            self.assertEqual(first.headers["streamit-records"], "2")
            self.assertEqual(first.body[:1], b"[" if batch == "array" else b"{")
            self.assertTrue(first.is_signed_with(SECRET))
            self.wait_lags(0)
        self.assertEqual([row["value"].encode() for row in self.dead_letters(8)], 2 * bad)

        self.reload(batch="lines", content_type="text/csv", dead_letter_topic="dead")
        self.receiver.requests.clear()
        self.store(b"a,1", b"b,2\n", None, b"c,3\r\n", b"d\ne")
        self.assertEqual(self.receiver.wait_requests(1)[0].body, b"a,1\nb,2\nc,3\n")
        self.assertIn("line break", self.dead_letters(9)[-1]["headers"]["__dlq.errors.message"])

        # Tombstones alone make no request. Each instance reports them once.
        self.store(None, None)
        self.wait_lags(0)
        self.assertEqual((len(self.receiver.requests), len(self.host.events("forwarder_tombstones_left_out"))), (1, 3))

    def test_listed_record_headers_and_the_type_of_a_cloud_event(self):
        self.begin(record_headers=["Event-Kind", "x-sum", "x-name", "x-empty", "traceparent"])
        listed = {"event-kind": b"paid", "x-sum": b'v1="a b" 5%', "x-name": "é\r\nX-Evil: 1".encode(), "x-empty": b""}
        own_type = headers(**{"content-type": b"text/csv"})
        event_type = headers(ce_datacontenttype=b"text/xml; charset=utf-8")
        self.store(
            pb.Record(value=b"1", headers=headers(**listed, traceparent=b"00-ab", other=b"x")),
            *(
                pb.Record(value=b"1", headers=each)
                for each in (event_type, own_type + event_type, event_type + own_type)
            ),
        )

        first, *events = self.receiver.wait_requests(4)
        self.assertEqual(
            [first.headers.get_all(name) for name in (*listed, "traceparent", "other", "x-evil")],
            [["paid"], ['v1="a b" 5%'], ["%C3%A9%0D%0AX-Evil:%201"], [""], ["00-ab"], None, None],
        )
        self.assertEqual(
            [(event.headers["content-type"], event.headers["ce-datacontenttype"]) for event in events],
            [("text/xml; charset=utf-8", None), ("text/csv", None), ("text/csv", None)],
        )

    def test_many_partitions_share_few_requests_in_order(self):
        lock, running, most = threading.Lock(), [], []

        def script(request):
            with lock:
                running.append(request.partition)
                most.append(list(running))
            threading.Event().wait(0.002)
            running.remove(request.partition)
            return 500 if len(most) % 17 == 0 else 200

        self.receiver.script = script
        self.begin(partitions=20, batch="array", batch_bytes_max=1024, requests_max=3)
        for partition in range(20):
            self.store(*range(1000), partition=partition)
        self.store(b'"%s"' % (b"x" * 500000))

        self.receiver.wait_values(20001)
        for partition in range(20):
            self.assertEqual(self.receiver.values(partition)[:1000], list(range(1000)))
        self.assertTrue(all(len(set(at_once)) == len(at_once) <= 3 for at_once in most))
        self.assertEqual([len(r.values) for r in self.receiver.accepted() if len(r.body) > 1024], [1])


class Failures(ReceiverCase):
    def test_nothing_but_a_2xx_counts_and_a_retry_is_the_same_request(self):
        elsewhere = Receiver()
        self.addCleanup(elsewhere.close)
        endless = lambda head, piece: itertools.chain([head], itertools.repeat(piece * 1000))  # noqa: E731
        answers = [
            *(408, 429, 500, 503, 401, 403, 404, 405, 410, 600),
            (307, {"Location": elsewhere.url}),
            DROP,
            HANG,
            [b"\x00\xffnot HTTP"],
            [b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\ncut"],
            [b"HTTP/1.1 200 OK\r\nX-Cut: in the hea"],
            [b"HTTP/1.1 100 Continue\r\n\r\n"],
            [b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nX-Cut: in the hea"],
            endless(b"HTTP/1.1 200 OK\r\n", b"X-A: b\r\n"),
            endless(b"", b"HTTP/1.1 100 Continue\r\n\r\n"),
            endless(b"HTTP/1.1 500 Error\r\n\r\n", b"body"),
        ]
        seen = set()

        def script(request):
            if request.partition in seen:
                return 204
            seen.add(request.partition)
            self.store(2, partition=request.partition)  # this must not join the retry
            return answers[request.partition]

        self.receiver.script = script
        proxy = [f"{name}={elsewhere.url}" for name in ("http_proxy", "ALL_PROXY")] + ["no_proxy=", "NO_PROXY="]
        self.begin(len(answers), ["env", *proxy], batch="lines", timeout_ms=harness.EXPIRY_MS, dead_letter_topic="dead")
        self.create("dead")
        for partition in range(len(answers)):
            self.store(0, 1, partition=partition)

        for partition, answer in enumerate(answers):
            harness.until(f"the record after {answer}", lambda index=partition: 2 in self.receiver.values(index))
            first, *retries = [r for r in self.receiver.requests if r.partition == partition and r.body != b"2\n"]
            self.assertEqual({(r.id, r.body) for r in retries}, {(first.id, b"0\n1\n")}, answer)
        self.wait_lags(*[0] * len(answers))
        self.assertEqual((elsewhere.requests, self.dead_letters(0)), ([], []))

        # The status of a response counts although its body never ends.
        self.receiver.script = lambda request: endless(b"HTTP/1.1 200 OK\r\n\r\n", b"body")
        self.store(3)
        self.wait_lags(*[0] * len(answers))

    def test_a_response_with_trailers_and_no_body_counts(self):
        self.receiver.script = lambda request: [
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n"
        ]
        self.begin()
        self.store(1)
        self.wait_lags(0)
        self.assertEqual(len(self.receiver.requests), 1)

    def test_retry_after_holds_all_partitions_whatever_the_clocks_say(self):
        old = {"Date": "Sun, 06 Nov 1994 08:49:37 GMT", "Retry-After": "Sun, 06 Nov 1994 08:49:38 GMT"}
        self.begin(partitions=2)
        for count, fields in enumerate(({"Retry-After": 1}, old), 1):
            self.receiver.requests.clear()
            self.receiver.script = lambda request: (429, fields) if len(self.receiver.requests) == 1 else 200
            self.store(1)
            harness.until("it has failed", lambda: len(self.host.events("forwarder_request_failed")) == count)
            self.store(2, partition=1)
            first, *others = self.receiver.wait_requests(3)
            self.assertGreaterEqual(min(request.time for request in others) - first.time, 1)
            self.wait_lags(0, 0)

    def test_a_wrong_url_or_login_is_reported_and_makes_no_dead_letter(self):
        self.begin(dead_letter_topic="dead")
        self.create("dead")
        for status in 301, 401, 403, 404, 405:
            self.receiver.script = lambda request, answer=status: answer
            self.store(status)
            self.wait_condition("forwarder_topic_refused", rf"orders-0 \(HTTP status {status}\): check the options url")
            self.receiver.script = lambda request: 200
            self.wait_lags(0)
        self.assertEqual((self.receiver.values(), self.dead_letters(0)), ([301, 401, 403, 404, 405], []))

    def test_a_partition_that_fails_or_hangs_delays_no_other(self):
        self.receiver.script = lambda request: [HANG, 500, 200][request.partition]
        self.begin(partitions=3, requests_max=2, timeout_ms=3600000)
        self.store(0, partition=0)
        self.store(1, partition=1)
        self.receiver.wait_requests(3)
        self.store(*range(50), partition=2)
        self.assertEqual(self.receiver.wait_values(50), list(range(50)))

        self.wait_condition("forwarder_record_refused", r"offset 0 of orders-1.*HTTP status 500.*has taken others")
        self.assertNotIn("forwarder_away", conditions(self.host))
        self.wait_lags(1, 1, 0)


class Receivers(ReceiverCase):
    def test_an_error_behind_a_200_is_retried_and_makes_no_dead_letter(self):
        answers = [
            (200, {"X-ClickHouse-Exception-Code": 209}),
            (200, {}, b'{"took":3,"errors":true,"items":[' + b'{"index":{"status":429}},' * 9000),
            (200, {}, b'{"ok":false}'),
            (200, {}, b'{"took":3,"errors":false}'),
        ]
        self.receiver.script = lambda request: answers[len(self.receiver.requests) - 1]
        self.begin(batch="lines", failure_text='"ok":false', dead_letter_topic="dead")
        self.create("dead")
        self.store(1)
        self.wait_lags(0)
        self.assertEqual(([r.body for r in self.receiver.requests], self.dead_letters(0)), ([b"1\n"] * 4, []))
        self.assertIn("200 with X-ClickHouse", self.host.wait_log("forwarder_request_failed")["message"])

    def test_a_listed_status_counts_as_delivered(self):
        self.receiver.script = lambda request: [409, (200, {}, b'{"errors":true}'), 201][request.offset]
        self.begin()
        self.store(0, 1, 2)
        self.wait_condition("forwarder_record_refused", "offset 0 .*409.*success_statuses")
        self.reload(success_statuses=["409", "200"])
        self.wait_lags(0)

    def test_a_body_without_a_length_may_end_in_any_way(self):
        def reset(request):
            yield b"HTTP/1.1 200 OK\r\n\r\nthanks"
            request.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            os.close(request.socket.detach())

        self.receiver.script = reset
        self.begin()
        self.store(1, 2)
        self.wait_lags(0)
        self.assertEqual([request.body for request in self.receiver.requests], [b"1", b"2"])

    def test_no_connection_outlasts_a_failure(self):
        self.begin()
        self.store(1)
        (first,) = self.receiver.wait_requests(1)
        self.wait_lags(0)
        self.receiver.script = lambda request: 503 if request.socket is first.socket else 200
        self.store(2, 3)
        harness.until("they arrive before a connection's life ends", lambda: 3 in self.receiver.values(), 40)
        self.assertEqual([request.status for request in self.receiver.requests[:2]], [200, 503])

    def test_renewed_files_are_used_and_an_old_token_makes_no_dead_letter(self):
        token, secret = Path(self.path("token")), Path(self.path("secret"))
        token.write_text("Authorization: Bearer monday\n")
        secret.write_text(SECRET)

        def script(request):
            if request.headers["Authorization"] == "Bearer tuesday" or request.offset == 0:
                return 200
            token.write_text("Authorization: Bearer tuesday\n")
            secret.write_text(OTHER_SECRET)
            return 400, {}, b"monday is over"

        self.receiver.script = script
        self.begin(headers=f"file:{token}", secret=f"file:{secret}", dead_letter_topic="dead")
        self.create("dead")
        self.store(0, 1)
        self.assertEqual((self.receiver.wait_values(2), self.dead_letters(0)), ([0, 1], []))
        self.assertTrue(self.receiver.requests[-1].is_signed_with(OTHER_SECRET))

        # It looks at the files without a failure too, and keeps the last valid content.
        token.write_text("Bearer wednesday")
        harness.until("a warning", lambda: self.store(2) or self.host.events("forwarder_secret_invalid"))
        self.wait_lags(0)
        self.assertEqual({r.headers["Authorization"] for r in self.receiver.requests[2:]}, {"Bearer tuesday"})
        self.assertNotRegex(self.host.log_text(), "monday|tuesday|wednesday")


class Outages(ReceiverCase):
    def test_a_receiver_that_is_away_gets_few_requests_and_then_all_records(self):
        self.receiver.script = lambda request: 503
        self.begin(partitions=40)
        for partition in range(40):
            self.store(1, 2, partition=partition)
        self.wait_condition("forwarder_away", rf"127.0.0.1:{self.receiver.port} .*HTTP status 503")
        self.assertLess(len(self.receiver.requests), 2 * 40)

        self.receiver.script = lambda request: 200
        self.receiver.wait_values(80)
        self.assertEqual([self.receiver.values(partition) for partition in range(40)], [[1, 2]] * 40)
        self.wait_healthy()

    def test_records_that_are_deleted_in_flight_are_reported(self):
        release = threading.Event()
        self.receiver.script = lambda request: 200 if request.offset >= 6 else release.wait(harness.WAIT_S) and 500
        self.begin()
        self.store(*range(10))
        self.receiver.wait_requests(1)
        self.cli(self.host, "topic", "delete-records", "orders", "--partition", 0, "--before", 6)
        release.set()
        self.assertEqual(self.receiver.wait_values(4), [6, 7, 8, 9])
        self.host.wait_metric("streamit_forwarder_lost_records_total", 6)
        self.wait_condition("forwarder_records_lost", "delete-records")

    def test_a_backlog_that_is_deleted_with_its_topic_is_reported(self):
        self.receiver.script = lambda request: 200 if request.offset == 0 else 503
        self.begin(partitions=2)
        self.store(0)
        self.wait_lags(0, 0)
        self.store(1, 2, 3)
        self.host.wait_metric("streamit_forwarder_waiting_records", 3)
        self.cli(self.host, "topic", "delete", "orders")
        self.wait_condition("forwarder_records_lost", "deletion of a topic has deleted 3 records")
        self.assertEqual(self.host.metric("streamit_forwarder_lost_records_total"), 3)

    def test_a_backlog_that_compaction_takes_is_reported(self):
        self.receiver.script = lambda request: 503
        self.begin(sets=["broker.compaction_interval_ms=50"])
        self.store(*(pb.Record(key=b"%d" % (n % 10), value=b"1") for n in range(100)))
        self.host.wait_metric("streamit_forwarder_waiting_records", 100)
        settings = "-c cleanup.policy=compact -c segment.ms=1s -c max.compaction.lag.ms=1s"
        self.cli(self.host, "topic", "alter", "orders", *settings.split(), "-y")
        self.host.wait_metric("streamit_group_records_skipped_total", 100)
        self.assertIn("up to 100 undelivered records", self.cli(self.host, "doctor", status=None).out)

    def test_the_alarm_ends_when_all_waiting_records_are_deleted(self):
        self.receiver.script = lambda request: 503
        self.begin(partitions=8)
        for partition in range(8):
            self.store(1, partition=partition)
        self.wait_condition("forwarder_away")

        for partition in range(8):
            self.cli(self.host, "topic", "delete-records", "orders", "--partition", partition, "--before", 1)
        harness.until("the alarm ends", lambda: "forwarder_away" not in conditions(self.host))
        self.host.wait_metric("streamit_forwarder_lost_records_total", 8)

    def test_partitions_whose_records_are_deleted_delay_no_other(self):
        self.receiver.script = lambda request: 200 if request.topic == "other" else HANG
        self.begin(partitions=30, topics="orders|other", requests_max=1, timeout_ms=3600000)
        self.create("other")
        for partition in range(30):
            self.store(1, partition=partition)
        self.receiver.wait_requests(1)
        self.host.wait_metric("streamit_forwarder_waiting_records", 30)

        for partition in range(30):
            self.cli(self.host, "topic", "delete-records", "orders", "--partition", partition, "--before", 1)
        self.host.wait_metric("streamit_forwarder_lost_records_total", 29)
        self.store(2, topic="other")
        self.receiver.close()
        self.receiver.open()
        self.assertEqual(self.receiver.wait_values(1), [2])

    def test_a_batch_passes_a_link_that_is_too_narrow_for_the_timeout(self):
        link = Uplink(bytes_per_s=100000)
        self.addCleanup(link.close)
        link.target = f"127.0.0.1:{self.receiver.port}"
        self.begin(url=f"http://{link.address}/", batch="lines", batch_wait_ms=2000, timeout_ms=200)
        self.store(*range(10000))
        self.assertIn("timed out", self.host.wait_log("forwarder_request_failed")["message"])
        self.wait_lags(0)
        self.assertEqual(self.receiver.requests[-1].values, list(range(10000)))
        self.assertEqual(len({request.id for request in self.receiver.requests}), 1)


class Refusals(ReceiverCase):
    def test_a_refused_record_stops_its_partition_until_it_is_skipped(self):
        self.receiver.script = refusing(13, status=422)
        self.begin(partitions=2, batch="lines")
        self.store(*range(40))
        command = self.wait_condition("forwarder_record_refused", r"offset 13 .*`streamit (.*)`.*status 422")[1]
        self.store(100, partition=1)
        self.wait_lags(27, 0)
        self.assertEqual(self.receiver.values(0), list(range(13)))

        self.cli(self.host, *shlex.split(command))
        self.wait_lags(0, 0)
        self.assertEqual(self.receiver.values(0), [number for number in range(40) if number != 13])
        self.assertEqual(*(len({key(r) for r in self.receiver.requests}) for key in (lambda r: r.id, lambda r: r.body)))
        self.wait_healthy()

    def test_records_that_always_get_a_500_are_found_and_named(self):
        self.receiver.script = refusing(13, status=500)
        self.begin(partitions=3, batch="lines", dead_letter_topic="dead")
        self.create("dead")
        for partition in range(3):
            self.store(*range(partition, 20), partition=partition)
        places = [rf"(?=.*offset {13 - partition} of orders-{partition})" for partition in range(3)]
        self.wait_condition("forwarder_record_refused", "".join(places))
        self.assertNotIn("credentials", self.cli(self.host, "doctor", status=None).out)

        command = self.wait_condition("forwarder_record_refused", r"`streamit (.* --partition (\d) .*)`.*status 500")
        self.cli(self.host, *shlex.split(command[1]))
        skipped = int(command[2])
        self.wait_lags(*(0 if partition == skipped else 7 for partition in range(3)))
        self.assertEqual(self.receiver.values(skipped), [number for number in range(skipped, 20) if number != 13])
        self.assertEqual(self.dead_letters(0), [])

    def test_a_refusal_counts_although_its_body_breaks_off(self):
        cut = [b"HTTP/1.1 413 Too Large\r\nContent-Length: 10\r\n\r\ncut"]
        self.receiver.script = lambda request: cut if request.offset == 0 else 200
        self.begin(dead_letter_topic="dead")
        self.create("dead")
        self.store(1, 2)
        self.assertEqual(self.receiver.wait_values(1), [2])
        self.assertEqual(self.dead_letters(1)[0]["headers"]["__dlq.errors.message"], "HTTP status 413: cut")

    def test_dead_letters_and_their_guards(self):
        self.receiver.script = lambda request: (400, {}, b"no\nthanks") if -1 in request.values else 200
        self.begin(topics=".*", batch="array", dead_letter_topic="dead", dead_letters_max=2)
        forged = {"own": b"h", "__dlq.errors.topic": b"forged"}
        self.store(1, pb.Record(key=b"k", value=b"-1", headers=headers(**forged)), 2)

        # No commit passes a dead letter that is not stored.
        self.wait_condition("forwarder_record_refused", "offset 1 .*no dead letter is stored")
        self.wait_lags(2)
        self.create("dead")
        (letter,) = self.dead_letters(1)
        self.assertEqual((letter["key"], letter["value"]), ("k", "-1"))
        details = {"topic": "orders", "partition": "0", "offset": "1", "group": GROUP, "delivery.count": "1"}
        details["message"] = "HTTP status 400: no thanks"
        self.assertEqual(letter["headers"], {"own": "h", **{f"__dlq.errors.{k}": v for k, v in details.items()}})

        self.store(-1, -1, 3, -1, -1, -1, 4)
        self.wait_condition("forwarder_record_refused", "offset 8 .*in a row")
        self.wait_lags(2)
        self.assertEqual((self.receiver.values(), len(self.dead_letters(5))), ([1, 2, 3], 5))
        self.assertEqual({request.topic for request in self.receiver.requests}, {"orders"})

        self.receiver.script = lambda request: 200
        self.assertEqual(self.receiver.wait_values(5), [1, 2, 3, -1, 4])

    def test_two_forwarders_do_not_pass_a_dead_letter_back_and_forth_for_ever(self):
        self.receiver.script = lambda request: 400
        second = plugin(self.receiver.url, ".*", "second", dead_letter_topic="orders")
        self.begin(plugins=second, topics=".*", dead_letter_topic="dead", dead_letters_max=100)
        self.create("dead")
        self.store(1)
        self.wait_condition("forwarder_record_refused", "has been a dead letter 5 times")

    def test_a_key_that_fits_no_header_is_a_dead_letter(self):
        self.begin(dead_letter_topic="dead")
        self.create("dead")
        many = headers(**{f"ce_{number}": b"" for number in range(100)})
        self.store(pb.Record(key=b"k" * 40000, value=b"1"), pb.Record(value=b"2", headers=many), 3)
        self.assertEqual(self.receiver.wait_values(1), [3])
        self.assertEqual([row["value"] for row in self.dead_letters(2)], ["1", "2"])


class Schemas(ReceiverCase):
    def test_records_are_decoded_and_filtered_and_none_is_left_out_in_silence(self):
        options = {"plugins": instances(), "dead_letter_topic": "dead"}
        self.begin(**options)
        self.create("dead")
        with Api(self.host) as api:
            schema = api.register("orders-value", ORDER)
            api.register("orders-key", ORDER)
        broken = [framed(schema, b"\xff"), framed(schema, b"\x02\x02")]

        integer_key = pb.Record(key=(123456).to_bytes(4, "big") + b"abcd", value=b"3")
        self.store(1, pb.Record(key=order(schema, 9), value=order(schema, 2)), *broken, integer_key)
        self.assertEqual(self.receiver.wait_values(3), [1, {"id": 2}, 3])
        self.assertEqual([r.key for r in self.receiver.requests], [None, b'{"id":9}', integer_key.key])
        self.wait_lags(0)

        self.reload(**options, filter="id > 60", batch="lines")
        self.receiver.requests.clear()
        self.store(*(order(schema, number) for number in range(62)), *broken, b"text", b'{"id": 70}', order(schema, 1))
        self.wait_lags(0)
        self.assertEqual(self.receiver.values(), [{"id": 61}, {"id": 70}])
        messages = [row["headers"]["__dlq.errors.message"] for row in self.dead_letters(5)]
        expected = ["its value cannot be decoded"] * 2 + ["the filter cannot read its "] * 3
        self.assertEqual([message[:27] for message in messages], expected)

        self.reload(**options, filter="idd > 60")
        self.store(order(schema, 63))
        harness.until("advice", lambda: "idd" in self.cli(self.host, "doctor", status=None).out)

        self.reload(**options, decode=False)
        self.receiver.requests.clear()
        self.store(*broken)
        self.assertEqual([request.body for request in self.receiver.wait_requests(2)], broken)

    def test_a_record_that_the_filter_cannot_read_is_refused(self):
        unread = [b'\xef\xbb\xbf{"total": 500}', b'{"total": 500, "by": "\xe9"}', b'{"total": 500, "tax": NaN}']
        self.begin(filter="total > 490", dead_letter_topic="dead")
        self.create("dead")
        self.store(*unread, None, b'{"total": 1}', b'{"total": 491}')
        self.assertEqual(self.receiver.wait_values(1), [{"total": 491}])
        self.assertEqual(self.host.metric("streamit_forwarder_dead_letters_total", 0), 3)
        self.assertEqual([row["headers"]["__dlq.errors.offset"] for row in self.dead_letters(3)], ["0", "1", "2"])
        self.wait_lags(0)

        # A negation does not make the verdict known.
        self.reload(filter="not total > 490")
        self.store(unread[0])
        self.wait_condition("forwarder_record_refused", "offset 6 .*the filter cannot read its value: it is not JSON")
        self.wait_lags(1)

    def test_a_record_that_cannot_be_decoded_stops_its_partition_until_it_is_skipped(self):
        self.begin(plugins=instances())
        with Api(self.host) as api:
            schema = api.register("orders-value", ORDER)
        self.store(order(schema, 1), framed(schema, b"\xff"), order(schema, 3))
        command = self.wait_condition("forwarder_record_refused", r"offset 1 .*`streamit (.*)`.*cannot be decoded")[1]
        self.wait_lags(2)
        self.assertEqual(self.receiver.values(), [{"id": 1}])

        self.cli(self.host, *shlex.split(command))
        self.assertEqual(self.receiver.wait_values(2), [{"id": 1}, {"id": 3}])

    def test_a_header_that_names_a_missing_schema_refuses_its_record(self):
        self.begin(plugins=instances())
        self.store(pb.Record(value=b"\x04", headers=headers(**{"__value_schema_id": framed(7, b"")})))
        self.wait_condition("forwarder_record_refused", "decode = false")
        self.assertNotIn("accept", self.cli(self.host, "doctor", status=None).out)

    def test_records_that_grow_by_decoding_are_all_sent_in_batches_of_the_limit(self):
        self.begin(plugins=instances(), batch="array", batch_bytes_max=1024)
        with Api(self.host) as api:
            schema = api.register("orders-value", record("Wide", **{"n" * 100: "long"}))
        self.store(*(order(schema, number % 64) for number in range(300)))
        self.assertEqual(self.receiver.wait_values(300), [{"n" * 100: number % 64} for number in range(300)])
        self.assertLessEqual(max(len(request.body) for request in self.receiver.requests), 1024)

    def test_a_batch_that_is_too_large_for_the_decoder_is_divided(self):
        serde = 'serde: { memory_bytes_max = "96M"; };'  # it takes a quarter of that at once
        self.begin(plugins=serde, topics="none")
        for number in range(30):
            self.store(b'{"n":%d,"pad":"%s"}' % (number, b"x" * 900000))
        self.reload(plugins=serde, filter="n > 27", batch="lines", batch_bytes_max="32M", batch_wait_ms=2000)
        self.assertEqual([value["n"] for value in self.receiver.wait_values(2)], [28, 29])
        self.wait_lags(0)

    def test_a_registry_that_is_away_makes_no_dead_letters(self):
        registry = self.enterContext(Registry())
        schema = registry.register("orders-value", {"schema": ORDER})
        registry.outage = 503
        self.begin(plugins=f'validator_schema_id: {{ url = "{registry.url}"; }};', dead_letter_topic="dead")
        self.create("dead")
        self.store(1, order(schema, 2))
        self.wait_condition("forwarder_schema_waits", "orders-0")
        self.assertEqual(self.receiver.values(), [1])

        registry.outage = None
        self.assertEqual((self.receiver.wait_values(2), self.dead_letters(0)), ([1, {"id": 2}], []))
        self.wait_healthy()


class Rights(SecuredNodeCase):
    def test_it_decodes_and_writes_dead_letters_without_a_rule(self):
        receiver = Receiver(refusing({"id": 1}))
        self.addCleanup(receiver.close)
        plugins = instances() + plugin(receiver.url, "own", filter="id > 0", dead_letter_topic="secret")
        node, _, _ = self.populated(*self.ca.sets("registry_http"), base=harness.with_plugins(self.folder, plugins))
        login = ("--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file)
        self.cli(node, *login, "schema", "create", "own-value", "--file", self.write("order.avsc", ORDER))
        self.cli(node, *login, "produce", "own", "--key", "k", data=b'{"id": 0}\n{"id": 1}\n{"id": 2}\n')
        self.assertEqual(receiver.wait_values(1), [{"id": 2}])


class Operation(ReceiverCase):
    def test_a_reload_and_a_restart_repeat_nothing_and_a_kill_loses_nothing(self):
        self.receiver.script = lambda request: threading.Event().wait(0.005) or 200
        with open(self.path("secret"), "w", encoding="utf-8") as file:
            file.write(SECRET + "\n")
        self.begin(secret="file:" + self.path("secret"))
        self.store(*range(400))

        self.receiver.wait_requests(20)
        with open(self.path("secret"), "w", encoding="utf-8") as file:
            file.write(OTHER_SECRET)
        self.cli(self.host, "reload")
        self.store(*range(400, 600))
        harness.until("the new secret", lambda: self.receiver.requests[-1].is_signed_with(OTHER_SECRET))
        self.host.restart()
        self.assertEqual(self.receiver.wait_values(600), list(range(600)))

        self.receiver.script = lambda request: HANG if request.offset == 600 else 200
        self.store(600, 601)
        hanging = self.receiver.wait_requests(601)[-1]
        self.host.kill()
        self.receiver.script = lambda request: 200
        self.host.start()
        harness.until("the last record", lambda: 601 in self.receiver.values())
        self.assertEqual([request.id for request in self.receiver.accepted() if request.offset == 600], [hanging.id])

    def test_the_line_of_the_guide_begins_with_the_oldest_record(self):
        self.host = self.node(config=harness.with_plugins(self.folder, "")).start()
        self.create("orders")
        self.store(b'{"total": 495}', b'{"total": 490}', b'{"total": 491}')

        guide = harness.read(f"{harness.ROOT}/docs/guides/forwarding.md").decode()
        (line,) = re.findall(r"^forwarder_http: .*", guide, re.M)
        harness.with_plugins(self.folder, re.sub(r'http://[^"]*', self.receiver.url, line))
        self.cli(self.host, "reload")
        self.assertEqual(self.receiver.wait_values(2), [{"total": 495}, {"total": 491}])

    def test_tls_is_verified(self):
        ca, other = certificates.Authority(self.path("ca")), certificates.Authority(self.path("other"))
        self.receiver.close()
        self.receiver = Receiver(pair=ca.node(hosts="127.0.0.1"))
        self.begin()
        self.store(1)
        self.host.wait_log("forwarder_request_failed")
        for options in {"ca_file": other.file}, {"ca_file": ca.file, "url": f"https://localhost:{self.receiver.port}"}:
            since = len(self.host.logs())
            self.reload(**options)
            self.assertIn("certificate", self.host.wait_log("forwarder_request_failed", since)["message"])
        self.assertEqual(self.receiver.requests, [])

        self.reload(ca_file=ca.file)
        self.assertEqual(self.receiver.wait_values(1), [1])

    def test_no_secret_is_printed_although_the_receiver_repeats_it(self):
        def script(request):
            fields = f"{request.path} {request.headers['X-Key']} {request.headers['Authorization']} hush4"
            return [400, 401][request.partition], {}, f"Cannot POST {fields}".encode()

        self.receiver.script = script
        options = {"headers": "X-Key: hush3", "credentials": "me:hush4", "secret": SECRET, "dead_letter_topic": "dead"}
        self.begin(partitions=2, url=self.receiver.url + "/hush1?token=hush2", **options)
        self.create("dead")
        self.store(1)
        self.store(2, partition=1)
        self.wait_condition("forwarder_topic_refused", "401")

        shown = json.dumps(self.dead_letters(1)) + self.host.get("/ready")[1] + self.host.get("/metrics")[1]
        self.configure(url=self.receiver.url + "/hush5", **options)
        for command in ["doctor"], ["reload", "--dry-run"], ["reload"], ["plugin", "list"]:
            shown += repr(self.cli(self.host, *command, status=None))
        shown += repr(self.daemon("--config", self.host.config, "--check")) + json.dumps(self.host.logs())
        self.assertIn("Cannot POST **", shown)
        self.assertNotRegex(shown, f"hush|{SECRET[6:20]}|{base64.b64encode(b'me:hush4').decode()}")

    def test_ordinary_words_of_an_error_are_not_taken_for_secrets(self):
        error = "Cannot parse JSON string in the query for orders, as JSONEachRow"
        answers = [error, "no user with letmein or opensesame", "bad key a1b2c3...", "x" * 154 + " opensesame"]
        self.receiver.script = lambda request: (400, {}, answers[request.offset].encode())
        query = "?query=INSERT+INTO+orders+FORMAT+JSONEachRow&password=letmein&key=a1b2c3d4e5"
        self.begin(url=self.receiver.url + query, headers="Authorization: Bearer opensesame", dead_letter_topic="dead")
        self.create("dead")
        self.store(*range(4))
        self.assertEqual(
            [row["headers"]["__dlq.errors.message"].partition(": ")[2] for row in self.dead_letters(4)],
            [error, "no user with ******* or **********", "bad key ******...", "x" * 154 + " *****"],
        )

    def test_a_wrong_option_is_refused_with_its_name(self):
        self.begin()
        at = f"127.0.0.1:{self.receiver.port}"
        urls = [f"{at}/hush", f"ftp://{at}/hush", f"http:///{at}/hush", f"http://{at}99999/hush", f"http://{at}/#hush"]
        urls += [f"http://me:hush@{at}/", f"http://127.0.0.1:hush/x@{at}/", f"http://{at}/hush hush"]
        wrong = [("url", url) for url in urls]
        wrong += [("secret", text) for text in ("hush", "whsec_hush", SECRET[:-2], SECRET + "hush", " ")]
        wrong += [("headers", line) for line in ("hush", "A:", "A: hush\rB: c", "Content-Length: 1", "webhook-id: a")]
        wrong += [("credentials", "hush"), ("ca_file", harness.CONFIG), ("content_type", "a/b\nC: d")]
        wrong += [("topics", "a,b"), ("dead_letter_topic", "orders"), ("dead_letter_topic", "a b"), ("filter", "a >")]
        wrong += [("batch_wait_ms", 5), ("dead_letters_max", 9)]
        wrong += [("record_headers", [name]) for name in ("a b", "Host", "content-length", "webhook-id")]
        wrong += [("success_statuses", [status]) for status in ("503", "40", "409x")]
        for option, value in wrong:
            with self.subTest(option=option, value=value):
                self.configure(**{option: value})
                result = self.cli(self.host, "reload", status=None)
                self.assertNotEqual(result.status, 0)
                self.assertRegex(result.out + result.err, rf"\b{option}: ")
                self.assertNotIn("hush", result.out + result.err + self.host.log_text())

        self.store(1)
        self.assertEqual(self.receiver.wait_values(1), [1])


if __name__ == "__main__":
    harness.main()
