#!/usr/bin/env tests/python
"""The plugin http_records on one node without logins, and the examples of its guide."""

import base64
import gzip
import json
import os
import re
import socket
import subprocess
import time

import grpc_client
import guides
import harness
import http_records
import kafka_transactions
import kafka_wire
import record_batch
from http_records import BINARY, JSON
from record_batch import Record

HOUR_MS = 3600000
TIMESTAMP = re.compile(r'"timestamp":\d+')


class RecordsCase(harness.TestCase):
    def start(self, options="", listener="", sets=(), config=harness.CONFIG):
        plugins = http_records.instances(f"wait_ms_max = {HOUR_MS};" * ("wait_ms" not in options) + options, listener)
        config = harness.with_plugins(self.folder, plugins + "validator_json: { };", config)
        self.server = self.node(config=config, sets=sets).start()
        self.grpc = self.enterContext(grpc_client.Client(self.server))
        self.grpc.create("t")
        self.http = self.connect()

    def connect(self):
        client = http_records.Client(self.server)
        self.addCleanup(client.close)
        return client

    def stored(self, topic="t", partition=0):
        batches = record_batch.decode_all(self.grpc.fetch(topic, partition, 0).batches)
        return [record for batch in batches for record in batch.records]

    def produce(self, *values, topic="t"):
        self.assertFalse(self.grpc.produce(topic, 0, [Record(value) for value in values]).HasField("error"))

    def assert_error(self, response, status, cause, code=None):
        self.assertEqual((response.status, response.json.get("error_code")), (status, code or status), response)
        self.assertIn(cause, response.json["message"])


class Writes(RecordsCase):
    def test_the_body_is_one_record(self):
        self.start()
        everything = bytes(range(256))
        self.assertEqual(self.http.post("t", everything).json, {"partition": 0, "offset": 0})
        self.http.post("t?key=a%00%FF&partition=0", b'{"records": []}', content_type="application/json")
        self.http.post("t/partitions/0?key=", b"")
        self.http.post("t", iter([b"in ", b"chunks"]), accept="text/html")

        self.assertEqual(
            [(record.key, record.value, record.headers) for record in self.stored()],
            [
                (None, everything, []),
                (b"a\0\xff", b'{"records": []}', [(b"content-type", b"application/json")]),
                (b"", b"", []),
                (None, b"in chunks", []),
            ],
        )

    def test_the_call_of_the_rest_proxy(self):
        self.start()
        numbers = "[0.10,12345678901234567890123,1E999,-0]"
        body = f"""{{ "value_schema_id": null, "records": [
            {{"key": "k", "value": {{"a b": {numbers.replace(",", " , ")} }} }},
            {{"v\\u0061lue": "\\ud800\\u0000é", "key": null, "partition": 0}},
            {{"key": 1, "value": null}}, {{"key": 2}} ] }}"""
        response = self.http.post("t", body.encode(), content_type=JSON.upper() + "; charset=utf-8")
        self.assertEqual(response.headers["Content-Type"], "application/vnd.kafka.v2+json")
        offsets = [{"partition": 0, "offset": i, "error_code": None, "error": None} for i in range(4)]
        self.assertEqual(response.json, {"offsets": offsets, "key_schema_id": None, "value_schema_id": None})

        binary = rb'{"records":[{"key":"AP8=","value":"\/\/\/\/"},{"value":""}]}'
        self.assertEqual(self.http.post("t/partitions/0", binary, content_type=BINARY).status, 200)
        self.http.post_records("t", [{"value": "YQ=="}], "application/vnd.kafka.v2+json")

        self.assertEqual(
            [(record.key, record.value) for record in self.stored()],
            [
                (b'"k"', f'{{"a b":{numbers}}}'.encode()),
                (None, '"\\ud800\\u0000é"'.encode()),
                (b"1", None),
                (b"2", None),
                (b"\0\xff", b"\xff\xff\xff"),
                (None, b""),
                (None, b"a"),
            ],
        )
        self.assertFalse(any(record.headers for record in self.stored()))

        for accept, chosen in (
            ("*/*", "application/vnd.kafka.v2+json"),
            ("application/vnd.kafka.v2+json; q=0.5, application/json; q=0.9", "application/json"),
            ("text/html, image/gif, *; q=.2, */*; q=.2", "application/vnd.kafka.v2+json"),
            ("application/vnd.kafka.v1+json, application/vnd.kafka+json; q=0.9", "application/vnd.kafka.v1+json"),
        ):
            for records in [{"value": 1}], []:
                self.assertEqual(self.http.post_records("t", records, accept=accept).headers["Content-Type"], chosen)

    def test_headers_and_timestamps_in_an_envelope(self):
        self.start()
        headers = [{"key": "é😀", "value": "bm9ydGg="}, {"name": "a", "value": "YQ"}, {"key": "a", "value": None}]
        then = int(time.time() * 1000) - HOUR_MS
        records = [
            {"value": "YQ", "headers": headers, "timestamp": then},
            {"value": "YWI", "headers": None, "timestamp": None},
            {"value": "", "headers": [{"key": "", "value": ""}]},
        ]
        self.assertEqual(self.http.post_records("t", records, BINARY, traceparent="00-1").status, 200)

        trace, stored = (b"traceparent", b"00-1"), self.stored()
        self.assertEqual(
            [(record.value, record.headers) for record in stored],
            [
                (b"a", [trace, ("é😀".encode(), b"north"), (b"a", b"a"), (b"a", None)]),
                (b"ab", [trace]),
                (b"", [trace, (b"", b"")]),
            ],
        )
        self.assertEqual(stored[0].timestamp, then)
        self.assertGreater(stored[1].timestamp, then + HOUR_MS // 2)

    def test_only_listed_fields_of_a_request_become_headers(self):
        self.start('headers = ["X-Event-Kind"]; parameters = ["shop", "keys"];')
        event = {"CE-Type": "shop.order", "ce-source": "/till%204%20%E2%82%AC%2541%", "ce-id": r'"a \"b\""'}
        others = {"x-event-kind": "deleted", "cookie": "login=secret", "x-forwarded-access-token": "secret"}
        self.assertEqual(self.http.post("t?token=secret&shop=a%00&keys=1&key=k", b"x", **event, **others).status, 200)

        (record,) = self.stored()
        expected = {"ce_type": "shop.order", "ce_source": "/till 4 €%41%", "ce_id": 'a "b"'}
        expected |= {"x-event-kind": "deleted", "shop": "a\0", "keys": "1"}
        self.assertEqual(record.headers, [(name.encode(), value.encode()) for name, value in expected.items()])
        self.assertEqual(record.key, b"k")
        self.assert_error(self.http.post("t", b"x", ce_id="%C0%A0"), 400, "ce-id")

        for name in "Authorization", "x-*", "":
            config = harness.with_plugins(self.folder, http_records.instances(f'headers = ["{name}"];'))
            self.assertIn("headers: ", self.daemon("--config", config, "--check").err)

    def test_an_envelope_gets_the_listed_parameters_and_the_trace(self):
        self.start('parameters = ["shop"];')
        trace = {"traceparent": "00-1", "tracestate": "a=1"}
        self.assertEqual(self.http.post_records("t?shop=a", [{"value": 1}], **trace).status, 200)
        self.assert_error(self.http.post_records("t?shop=a&key=k", [{"value": 2}]), 400, "key")
        expected = [(b"traceparent", b"00-1"), (b"tracestate", b"a=1"), (b"shop", b"a")]
        self.assertEqual([record.headers for record in self.stored()], [expected])

    def test_only_json_loses_its_byte_order_mark(self):
        self.start()
        saved = '\ufeff{"total": 500}\r\n'
        for kind in "application/json", "application/octet-stream":
            self.assertEqual(self.http.post("t", saved.encode(), content_type=kind).status, 200)
        self.assert_error(
            self.http.post("t", saved.encode("utf-16-le"), content_type="application/json"), 400, "UTF-16"
        )
        self.assertEqual([record.value for record in self.stored()], [saved[1:].encode(), saved.encode()])

    def test_a_key_does_not_depend_on_its_spelling(self):
        self.start()
        spellings = {
            '"Zürich 😀"': (r'"Z\u00fcrich \ud83d\ude00"', r'"Z\u00FCrich\u0020\uD83D\uDE00"'),
            '{"R&D":["eu/de"]}': (r'{ "R\u0026D" : [ "eu\/de" ] }',),
            r'"\"\\\n\u001F\u0000"': (r'"\u0022\u005c\u000a\u001f\u0000"',),
            r'"\uD800A\uDC00"': (r'"\ud800\u0041\udc00"',),
        }
        pairs = [(key, other) for key, others in spellings.items() for other in (key, *others)]
        body = '{"records":[%s]}' % ",".join(f'{{"key":{other},"value":1}}' for _, other in pairs)
        self.assertEqual(self.http.post("t", body.encode(), content_type=JSON).status, 200)
        self.assertEqual([record.key.decode() for record in self.stored()], [key for key, _ in pairs])

    def test_json_lines(self):
        self.start("records_max = 100;", "max_message_bytes = 10000;")

        def post(body, path="t", **headers):
            return self.http.post(path, body, content_type="application/x-ndjson", **headers)

        self.assert_error(post(b'1\n\n{"a":\n2}'), 422, "line 3 is not valid JSON")
        self.assert_error(post(b"1 2"), 422, "line 1")
        self.assert_error(post(b" \n"), 422, "empty")
        self.assert_error(post(b"1\n" * 101), 413, "records_max")
        self.assert_error(post(b"1\n" * 100, ce_id="x" * 200), 413, "each record gets")

        response = post(b'\xef\xbb\xbf{"a": 0.10}\r\n\r\n  null \n"b"', "t?key=k")
        self.assertEqual([result["offset"] for result in response.json["offsets"]], [0, 1, 2])
        self.assertEqual(
            [(record.key, record.value) for record in self.stored()],
            [(b"k", b'{"a": 0.10}'), (b"k", b"null"), (b"k", b'"b"')],
        )

    def test_gzip(self):
        self.start(listener="max_message_bytes = 100000;")

        def post(body, **headers):
            return self.http.post("t", body, content_encoding="gzip", **headers)

        whole = gzip.compress(b"hello")
        bomb = gzip.compress(bytes(50000000))
        for body in gzip.compress(bytes(100001)), bomb, bomb[:-4] + bytes(4), gzip.compress(bytes(60000)) * 2:
            self.assert_error(post(body), 413, "plugins.transport_http.max_message_bytes")
        for body in b"", b"hello", whole[:-1], whole + b"x", whole[:-8] + bytes(8):
            self.assert_error(post(body), 400, "gzip")
        self.assert_error(self.http.post("t", gzip.compress(whole), content_encoding="gzip, gzip"), 415, "once")

        post(gzip.compress(bytes(100000)))
        post(gzip.compress(b""))
        post(whole + gzip.compress(b" again"))
        post(gzip.compress(json.dumps({"records": [{"value": i} for i in range(100)]}).encode()), content_type=JSON)
        expected = [bytes(100000), b"", b"hello again", *(b"%d" % i for i in range(100))]
        self.assertEqual([record.value for record in self.stored()], expected)

    def test_a_decompressed_body_is_charged_to_its_client(self):
        self.start(listener='memory_bytes_max = "2M";')
        body = gzip.compress(b'{"records":[{"value":1}]}' + b" " * 4000000)

        def post():
            return self.http.post("t", body, content_type=JSON, content_encoding="gzip")

        def used():
            usage = self.server.metrics()
            return sum(value for name, value in usage.items() if "resource_used" in name and "transport_http" in name)

        # A request that is larger than the memory is served only while a quarter of the memory is free.
        host, _, port = http_records.address(self.server).rpartition(":")
        with socket.create_connection((host, port), harness.WAIT_S) as other:
            other.sendall(b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1999999\r\n\r\n")
            other.sendall(bytes(1900000))
            harness.until("the other body is charged", lambda: used() >= 1900000)
            self.assert_error(post(), 429, "memory_bytes_max")

        harness.until("the memory is free", lambda: used() < 1000)
        self.assertEqual(post().status, 200)
        harness.until("that memory is free too", lambda: used() < 1000)

    def test_a_stored_record_gets_its_response_whatever_the_size_of_the_head(self):
        self.start()
        first = b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\n"

        def status_of(address, request):
            host, _, port = address.rpartition(":")
            with socket.create_connection((host, port), harness.WAIT_S) as client:
                client.sendall(request)
                return int(client.recv(100)[9:12])

        def request(headers):
            return first + headers + b"Content-Length: 2\r\n\r\nhi"

        chunks = first + b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n"
        kinds = (
            (lambda size: request(b"Cookie: login=%s\r\n" % (b"x" * size)), 10000, 17000),
            (lambda size: request(b"X-Token: %s\r\n" % (b"x" * size)), 24000, 33000),
            (lambda size: request(b"Cookie: %s\r\n" % (b"a=1;" * (size // 64))), 9000, 32000),
            (lambda size: request(b"Cookie: a=%s\r\n" % (b"x" * size)) + first + b"X: " + b"x" * 20000, 10000, 17000),
            (lambda size: chunks + b"X: %s\r\n\r\n" % (b"x" * size), 10000, 33000),
        )

        statuses = []
        for make, allowed, most in kinds:
            sizes = [*range(7800, 8100, 40), *range(allowed, most, 97)]
            found = [status_of(http_records.address(self.server), make(size)) for size in sizes]
            self.assertEqual((found, set(found)), (sorted(found), {200, 431}))
            self.assertGreater(sizes[found.index(431)], allowed)
            statuses += found
        self.assertEqual(self.grpc.end("t", 0), statuses.count(200))

        page = b"GET /ready HTTP/1.1\r\nHost: localhost\r\nCookie: a=%s\r\n\r\n"
        self.assertEqual([status_of(self.server.http, page % (b"x" * size)) for size in (10000, 12000)], [200, 431])

    def test_partitions(self):
        self.start()
        self.grpc.create("wide", partitions=4)

        def partitions(path, records):
            return [result["partition"] for result in self.http.post_records(path, records).json["offsets"]]

        self.assertCountEqual([self.http.post("wide", b"x").json["partition"] for _ in range(8)], [0, 1, 2, 3] * 2)
        self.assertCountEqual(partitions("wide", [{"value": 1}] * 8), [0, 1, 2, 3] * 2)
        self.assertEqual(partitions("wide/partitions/3", [{"value": 1}, {"key": 1, "value": 1}]), [3, 3])
        self.assertEqual(partitions("wide", [{"value": 1, "partition": 2}]), [2])

        # A key has the same partition with every client.
        chosen = {f"k{i}": self.http.post(f"wide?key=k{i}", b"x").json["partition"] for i in range(8)}
        self.cli(self.server, "produce", "wide", "--key-separator", ":", data=":y\n".join([*chosen, ""]).encode())
        keyed = {(r.key.decode(), p) for p in range(4) for r in self.stored("wide", p) if r.value == b"y"}
        self.assertEqual(keyed, set(chosen.items()))

    def test_each_record_has_its_result(self):
        self.start()
        rules = {"validator": "validator_json", "validator.config": "fields=id", "max.message.bytes": "2000"}
        self.grpc.create("checked", config=rules)

        good, invalid, large = {"value": {"id": 1}}, {"value": {}}, {"value": {"id": "x" * 3000}}
        response = self.http.post_records("checked", [good, invalid, large, good | {"partition": 7}, good])
        self.assertEqual(response.status, 200)
        self.assertEqual(
            [(r["offset"], r["error_code"], (r["error"] or "").partition(":")[0]) for r in response.json["offsets"]],
            [
                (0, None, ""),
                (None, 1, "INVALID_ARGUMENT"),
                (None, 1, "MESSAGE_TOO_LARGE"),
                (None, 1, "UNKNOWN_PARTITION"),
                (1, None, ""),
            ],
        )

        response = self.http.post_records("checked", [invalid] * 2)
        self.assert_error(response, 422, "id")
        self.assertEqual([result["error_code"] for result in response.json["offsets"]], [1, 1])
        self.assert_error(self.http.post("checked", b"{"), 422, "INVALID_ARGUMENT")
        self.assert_error(self.http.post("checked", json.dumps(large["value"])), 413, "MESSAGE_TOO_LARGE")

        # These requests share batches, and only the bad ones fail.
        clients = [self.connect() for _ in range(20)]
        for i, client in enumerate(clients):
            client.send("POST", "/topics/checked", b"{}" if i % 5 == 0 else b'{"id":2}')
        self.assertEqual([client.receive().status for client in clients], [422, 200, 200, 200, 200] * 4)
        self.assertEqual(self.grpc.end("checked", 0), 2 + 16)

    def test_a_record_that_a_full_disk_refuses_is_retriable(self):
        self.start()
        self.assertEqual(self.server.stop(), 0)
        for level in "refuse", "throttle":
            self.server.sets += [f"broker.disk_{level}_percent=100", f"broker.disk_{level}_bytes={1 << 60}"]
        self.server.start()

        response = self.connect().post_records("t", [{"value": 1}])
        self.assert_error(response, 503, "DISK_FULL")
        self.assertEqual(response.json["offsets"][0]["error_code"], 2)

    def test_the_largest_request(self):
        self.start('response_bytes_max = "2M";')
        response = self.http.post_records("t", [{"value": i} for i in range(10000)])
        self.assertEqual([result["offset"] for result in response.json["offsets"]], list(range(10000)))
        self.assertEqual(self.http.values("t", "limit=20000"), (list(map(str, range(10000))), 10000))

    def test_a_request_with_more_than_the_gateway_takes_at_once(self):
        self.start()
        self.grpc.create("wide", partitions=100)
        records = [{"value": f"{i:0200}", "partition": i % 101} for i in range(5050)]

        # Results keep the order of the records, though those without a partition fail first.
        results = self.http.post_records("wide", records).json["offsets"]
        expected = [(i % 101, i // 101) if i % 101 < 100 else (None, None) for i in range(5050)]
        self.assertEqual([(result["partition"], result["offset"]) for result in results], expected)

    def test_bad_requests_store_nothing(self):
        self.start("records_max = 3;", "max_message_bytes = 100000;", ["broker.auto_create_topics=false"])

        # The bad record follows a good one.
        for record, cause in (
            (b'{"value":01}', "expected ',' or '}' after 35 of 39 bytes"),
            (b'{"value":1.}', "a digit"),
            (b'{"value":NaN}', "a value"),
            (b'{"value":[1,]}', "a value"),
            (b'{"value":1,}', "a name"),
            (b'{"value":"\xff"}', "UTF-8"),
            (b'{"value":"\n"}', "control character"),
            (b'{"value":"\\x"}', "escape"),
            (b'{"value":"\\u12"}', "hexadecimal"),
            (b'{"value":' + b"[" * 50000, "nesting"),
            (b'{"value":1}]} {', "expected the end"),
            (b"5", "records[1]: expected an object"),
            (b"{}", 'records[1]: "value" is missing'),
            (b'{"value":1,"value":2}', "twice"),
            (b'{"value":1,"topic":"t"}', 'unknown member "topic"'),
            (b'{"value":1,"headers":{}}', '"headers" must be an array'),
            (b'{"value":1,"headers":[{"value":""}]}', 'records[1]: headers[0]: a header needs one "key"'),
            (b'{"value":1,"headers":[{"key":"a","name":"b"}]}', 'one "key"'),
            (b'{"value":1,"headers":[{"key":5}]}', "must be a string"),
            (b'{"value":1,"headers":[{"key":"a","value":"a b"}]}', "Base64"),
            *((b'{"value":1,"timestamp":%s}' % t, '"timestamp"') for t in (b"0", b"-1", b"1.5", b'"1"', b"9" * 20)),
            *((b'{"value":1,"partition":%s}' % p, '"partition"') for p in (b"-1", b"0.5", b'"0"', b"4294967296")),
        ):
            with self.subTest(record=record[:40]):
                body = b'{"records":[{"value":""},%s]}' % record
                self.assert_error(self.http.post("t", body, content_type=JSON), 422, cause)

        for text in "!!!!", "Y", "YQ=", "Y Q==", "YQ==YQ==", "====", "-_-_", "é", 5, {}:
            with self.subTest(text=text):
                response = self.http.post_records("t", [{"value": "YQ=="}, {"value": text}], BINARY)
                self.assert_error(response, 422, 'records[1]: "value" is not a string in Base64')

        one = [{"value": 1}]
        for body, cause in (
            ("", "not valid JSON"),
            ("[]", "expected an object"),
            ("{}", '"records"'),
            ('{"records":{}}', '"records"'),
            ('{"records":[]}', "empty"),
            (json.dumps({"records": one, "value_schema_id": 5}), "value_schema_id"),
        ):
            self.assert_error(self.http.post("t", body, content_type=JSON), 422, cause)

        self.assert_error(self.http.post_records("t", one * 4), 413, "records_max is 3")
        self.assert_error(self.http.post_records("t/partitions/0", [{"value": 1, "partition": 1}]), 422, "the path")
        self.assert_error(self.http.post_records("t", one, "application/vnd.kafka.xml.v2+json"), 415, "xml")
        self.assert_error(self.http.post_records("t", one, accept="text/html, */*;q=0"), 406, "Accept")
        self.assert_error(self.http.post_records("t?key=k", one), 400, '"key"')
        self.assert_error(self.http.post_records("none", one), 404, "none", 40401)
        self.assert_error(self.http.post_records("t/partitions/1", one), 404, "partition", 40402)
        self.assert_error(self.http.post("t", b"x", content_encoding="br"), 415, "br")
        self.assert_error(self.connect().post("t", bytes(100001)), 413, "")

        for path, status, cause in (
            ("t?kye=k", 400, '"kye"; this request takes key, partition'),
            ("t?key%20=k", 400, '"key "; this request takes key, partition'),
            ("t?value_schema_id=1", 400, '"value_schema_id"; this request takes key, partition'),
            *((f"t?{name}=1", 400, name) for name in ("Key", "keys", "ky", "prtition", "partitoin", "parxition")),
            ("t?key=a&key=b", 400, "twice"),
            *((f"t?partition={text}", 400, "partition") for text in ("", "-1", "x", "0%00", "2147483648")),
            ("t/partitions/x", 400, "partition"),
            ("t/partitions/0?partition=0", 400, "partition"),
            *((name, 422, "topic name") for name in ("a%20b", "a%2Fb", "%FF", "%2E%2E", "a" * 250)),
            ("t/record", 404, "no such path"),
            ("t/records", 405, "POST"),
            ("t/partitions/0/records", 405, "POST"),
        ):
            with self.subTest(path=path):
                self.assert_error(self.http.post(path, b"x"), status, cause)
        self.assertEqual(self.http.post("__consumer_offsets", b"x").status // 100, 4)

        # Half a request. The node closes the connection when it has seen the end.
        host, _, port = http_records.address(self.server).rpartition(":")
        for rest in b"Content-Length: 10\r\n\r\nhalf", b"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n":
            with socket.create_connection((host, port), harness.WAIT_S) as raw:
                raw.sendall(b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\n" + rest)
                raw.shutdown(socket.SHUT_WR)
                self.assertNotIn(b" 200 ", raw.makefile("rb").read())

        self.assertEqual(self.http.post("t", b"first").json["offset"], 0)


class Reads(RecordsCase):
    def test_records_are_printed_as_by_the_command_line(self):
        self.start()
        text = "".join(map(chr, range(128))) + "é日😀"
        headers = [(b"a", b"1"), (b"", b""), (b"null", None), (b"\xff", b"\xfe")]
        records = [
            Record(text.encode(), b"k", headers),
            Record(bytes(range(256)) * 9, b"\xc0\xaf"),
            Record(),
            Record(b""),
        ]
        self.grpc.produce("t", 0, records)
        self.grpc.produce("t", 0, record_batch.encode(records, codec=4))

        lines = self.cli(self.server, "consume", "t", "--from", "beginning", "--until-end", "--format", "json").out
        response = self.http.read("t")
        self.assertEqual(
            response.body.decode(), '{"records":[%s],"next_offset":8}\n' % ",".join(lines.split("\n")[:-1])
        )
        self.assertEqual(base64.b64decode(response.json["records"][1]["value_base64"]), records[1].value)

    def test_offsets_and_limits(self):
        self.start("records_max = 3; response_bytes_max = 2000; wait_ms_max = 10;")
        self.assertEqual(self.http.values("t"), ([], 0))
        self.produce(*(b"%d" % i for i in range(5)), b"a" * 900, b"b" * 900, b"c" * 5000, b"d")

        self.assertEqual(self.http.values("t", "offset=1&limit=2"), (["1", "2"], 3))
        self.assertEqual(self.http.values("t", "offset=beginning&limit=100"), (["0", "1", "2"], 3))
        self.assertEqual(self.http.values("t", f"offset=end&wait_ms={HOUR_MS}"), ([], 9))
        self.assertEqual(self.http.values("t", "offset=9"), ([], 9))
        for offset, value in enumerate(("a" * 900, "b" * 900, "c" * 5000, "d"), 5):
            self.assertEqual(self.http.values("t", f"offset={offset}"), ([value], offset + 1))

        self.assert_error(self.http.read("t", "offset=10"), 416, "OFFSET_OUT_OF_RANGE")
        self.assert_error(self.http.read("none"), 404, "none", 40401)
        self.assert_error(self.http.read("t", partition=1), 404, "partition", 40402)
        for query in "offset=-1", f"offset={2**63}", "offset=", "limit=0", "limit=1e3", "wait_ms=-1", "timeout=1":
            self.assert_error(self.http.read("t", query), 400, query.partition("=")[0])

        self.cli(self.server, "topic", "delete-records", "t", "--before", 8)
        self.assertEqual(self.http.values("t"), (["d"], 9))
        for offset in 0, 2:
            gone = self.http.read("t", f"offset={offset}&wait_ms=10")
            self.assert_error(gone, 410, f"the offsets {offset} to 7 of t-0 were deleted")
            self.assertEqual(gone.json["next_offset"], 8)
        self.assertEqual(self.http.values("t", "offset=8"), (["d"], 9))

    def test_a_long_poll_ends_with_a_record_a_deletion_or_a_shutdown(self):
        self.start()
        self.grpc.create("idle")
        readers = [self.connect().begin_read("t", f"offset=0&wait_ms={HOUR_MS}") for _ in range(20)]
        idle = self.connect().begin_read("idle", f"wait_ms={HOUR_MS}")
        readers.pop().close()

        self.assertEqual(self.http.values("t", "wait_ms=50"), ([], 0))
        self.produce(b"a", b"b")
        for reader in readers:
            self.assertEqual([record["value"] for record in reader.receive().json["records"]], ["a", "b"])

        readers[0].begin_read("t", f"offset=2&wait_ms={HOUR_MS}")
        self.cli(self.server, "topic", "delete", "t")
        self.assert_error(readers[0].receive(), 404, "UNKNOWN_TOPIC", 40401)

        self.assertEqual(self.server.stop(), 0)
        self.assertEqual(idle.receive().json, {"records": [], "next_offset": 0})

    def test_only_committed_records_are_read(self):
        self.start()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        producer = kafka_transactions.Producer(wire, "id", False).start()

        producer.write("t", 0, b"aborted")
        self.http.post("t", b"behind")
        self.assertEqual(self.http.values("t"), ([], 0))
        producer.end(False)
        producer.write("t", 0, b"committed")
        producer.end(True)

        # The next offset passes both markers.
        harness.until("the commit is read", lambda: self.http.values("t") == (["behind", "committed"], 5))
        self.assertEqual(self.http.values("t", "offset=4"), ([], 5))

    def test_records_in_the_object_store(self):
        self.start(sets=["broker.retention_check_interval_ms=100"], config=harness.with_store(self.folder))
        self.grpc.create("old", config={"remote.storage.enable": "true", "local.retention.ms": "1"})
        self.produce(b"a", b"b", topic="old")
        self.cli(self.server, "topic", "upload", "old")
        self.produce(b"c", topic="old")

        def is_remote():
            return self.cli(self.server, "topic", "describe", "old", "--json").json["partitions"][0]["local_start"] > 0

        harness.until("the local records are deleted", is_remote)
        self.assertEqual(self.http.values("old"), (["a", "b", "c"], 3))


class Guide(harness.TestCase):
    def test_the_examples(self):
        """Each block of commands prints the block of text that follows it, except for timestamps."""
        port = harness.reserve_port()
        start = guides.block("http.md", "sh").split()
        dev = harness.spawn(
            [harness.CLI, *start[1:], "--json", "--kafka-port=0", f"--http-port={port}"], stdout=subprocess.PIPE
        )
        self.enterContext(dev)
        self.addCleanup(dev.terminate)
        environment = {**os.environ, **json.loads(dev.stdout.readline())["environment"], "no_proxy": "*"}
        environment["PATH"] = f"{os.path.dirname(harness.CLI)}:{environment['PATH']}"

        for index in range(2):
            script = guides.block("http.md", "sh", index + 1).replace(":8082", f":{port}")
            printed = subprocess.check_output(["sh", "-ec", script], env=environment, timeout=harness.WAIT_S)
            expected = guides.block("http.md", "text", index)
            self.assertEqual(*(TIMESTAMP.sub("", text) for text in (printed.decode(), expected)))


if __name__ == "__main__":
    harness.main()
