#!/usr/bin/env tests/python
"""objects_s3 with bad options, and with a scripted server that misbehaves. test_s3_servers.py uses real servers."""

import os
from unittest import mock

import harness
import s3
from http_proxy import response
from scripted_s3 import CHECKSUMS, SECRET, TOKEN, ScriptedS3Case, error, key_of, verifying


def part(body, content_range):
    return response(206, body, {"Content-Range": content_range})


def page(keys=(), token=None, end=None):
    if end is None:
        end = (
            f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"
            if token
            else "<IsTruncated>false</IsTruncated>"
        )
    entries = "".join(f"<Contents><Key>{key}</Key><Size>7</Size></Contents>" for key in keys)
    return response(200, f"<ListBucketResult>{entries}{end}</ListBucketResult>".encode())


class Options(ScriptedS3Case):
    def test_bad_options(self):
        for more, text in (
            ({"endpoint": "host:9000"}, "endpoint: expected https://"),
            ({"endpoint": "ftp://host"}, "endpoint: expected"),
            ({"endpoint": "http://host/bucket"}, "without the bucket"),
            ({"endpoint": "http://host:99999"}, "endpoint: expected"),
            ({"endpoint": "http://"}, "endpoint: expected"),
            ({"endpoint": f"http://a:{SECRET}@host"}, "must not contain a user"),
            ({"bucket": "a/b"}, "bucket: expected"),
            ({"region": "a:b"}, "region: expected"),
            ({"prefix": "/a"}, "prefix: expected"),
            ({"path_style": False}, "path_style: it must be true"),
            ({"tls_ca": self.credentials}, "tls_ca: it needs an endpoint with https"),
            ({"endpoint": "https://host", "tls_ca": self.credentials}, "tls_ca: .* no certificate"),
            ({"endpoint": "https://host", "tls_ca": "/missing"}, "tls_ca: /missing: No such file"),
            ({"credentials_file": "/missing"}, "credentials_file: /missing: No such file"),
        ):
            with self.subTest(more):
                self.fails(self.start(starts=False, **more).started, text, "CONFIG")

    def test_bad_credentials(self):
        key = "aws_access_key_id = K\n"
        for content, text in (
            ("", "aws_access_key_id is missing"),
            (f"{key}{SECRET}", "line 2: expected NAME = VALUE"),
            (f"{key}[other]\naws_secret_access_key = {SECRET}", "aws_secret_access_key is missing"),
            (f"{key}aws_secret_access_key = {SECRET}\rX: 1", "line 2: the value has"),
            (f"{key}aws_secret_access_key = {SECRET * 99}", "too long"),
            ("#" * 70000, "at most 64 KiB"),
        ):
            with self.subTest(text), open(self.credentials, "w", encoding="ascii") as file:
                print(content, file=file, flush=True)
                self.fails(self.start(starts=False).started, text, "CONFIG")

    def test_request(self):
        """The file of the AWS tools works through a link, the environment's proxy is not used, and the connection is
        reused."""
        with open(self.credentials, "w", encoding="utf-8-sig") as file:
            file.write(
                f"# comment\n[default]\r\naws_access_key_id=KEY\r\nregion = x\naws_secret_access_key = {SECRET}\naws_session_token = {TOKEN}\n"
                "[other]\naws_access_key_id = OTHER\n"
            )
        os.symlink(self.credentials, self.path("link"))
        store = self.start(
            {"http_proxy": "http://127.0.0.1:1", "no_proxy": "", "NO_PROXY": ""},
            credentials_file=self.path("link"),
            region="here",
            path_style=False,
            endpoint=f"http://localhost:{self.server.port}/",
        )
        self.answer(*[response(204)] * 3)
        for _ in range(3):
            self.ok(store.call("remove", "a/b"))
        seen = self.server.seen[0]
        self.assertEqual(
            (seen.headers["Host"], seen.path, seen.headers["x-amz-security-token"]),
            (f"bucket.localhost:{self.server.port}", "/p/a/b", TOKEN),
        )
        self.assertRegex(seen.headers["Authorization"], r"Credential=KEY/\d+/here/s3/.*x-amz-security-token")
        self.assertEqual(self.server.connections, 1)

    def test_new_credentials(self):
        store, valid = self.start(), {"KEY", "SECOND"}

        def keys_of_a_call(status):
            self.server.seen.clear()
            self.assertEqual(store.call("remove", "a").status, status)
            return list(map(key_of, self.server.seen))

        self.server.script = lambda request: response(204) if key_of(request) in valid else refusal
        self.assertEqual(keys_of_a_call("OK"), ["KEY"])
        s3.write_credentials(self.credentials, "SECOND", SECRET)
        self.ok(store.call("reload"))
        self.assertEqual(keys_of_a_call("OK"), ["SECOND"])
        for old, new, refusal in (
            ("SECOND", "THIRD", error(403, "InvalidAccessKeyId")),
            ("THIRD", "FOURTH", error(400, "ExpiredToken")),
        ):
            valid = {new}
            self.assertEqual(keys_of_a_call("UNAVAILABLE"), [old], "the same credentials are not tried twice")
            s3.write_credentials(self.credentials, new, SECRET)
            self.assertEqual(keys_of_a_call("OK"), [old, new])
        os.remove(self.credentials)
        self.fails(store.call("reload"), "credentials_file: .* No such file", "CONFIG")
        self.assertEqual(keys_of_a_call("OK"), ["FOURTH"])
        self.assertNotIn(SECRET, store.log())


class Responses(ScriptedS3Case):
    def refuses(self, store, cases, *call, **more):
        self.server.keeps_open = False
        for data, text in cases:
            with self.subTest(data[:150]):
                self.answer(data)
                self.fails(store.call(*call, **more), f"^{self.server.endpoint}/bucket/p: .*{text}")

    def test_ranges(self):
        store = self.start()
        unsized = b"HTTP/1.1 206 X\r\nContent-Range: bytes 2-5/10\r\n\r\n"
        self.refuses(
            store,
            [
                (response(200, b"0123456789"), "ignores the header Range"),
                (response(206, b"2345"), "ignores the header Range"),
                (response(200), "ignores the header Range"),
                (response(204), "unexpected response"),
                *(
                    (part(b"2345", text), "another range")
                    for text in (
                        "bytes 0-3/10",
                        "bytes 2-4/10",
                        "bytes 2-6/10",
                        "bytes 2-5/4",
                        "bytes 2-1/2",
                        "bytes 2-5/*",
                        "bytes 2-5/" + "9" * 30,
                        "bytes -2-5/10",
                        "bytes 2-5/10 x",
                        "x",
                    )
                ),
                (part(b"23456", "bytes 2-5/10"), "more bytes than the range"),
                (unsized + b"2" * 100000, "more bytes than the range"),
                (part(b"23", "bytes 2-5/10"), "ended after 2 of 4"),
                (unsized + b"23", "ended after 2 of 4"),
                (unsized, "ended after 0 of 4"),
                (part(b"2345", "bytes 2-5/10")[:-1], "connection broke"),
                (b"SSH-2.0-server\r\n", "`endpoint` is wrong"),
                (b"", "connection broke"),
            ],
            "get",
            "a",
            pos=2,
            length=4,
        )
        self.answer(
            response(200, b"0123"), response(200, b"23", {"Content-Range": "bytes 2-3/4"}), response(200, b"01234")
        )
        self.assertEqual(store.call("get", "a", length=4)[2:], (b"0123", 4))
        self.assertEqual(store.call("get", "a", pos=2, length=4)[2:], (b"23", 4))
        self.fails(store.call("get", "a", length=4), "ignores the header Range")

    def test_errors(self):
        store = self.start()
        self.refuses(
            store,
            [
                (response(404), "not from S3; check `endpoint`"),
                (response(404, b"<html><Code>NoSuchKey</Code></html>"), "not from S3"),
                (error(404, "NoSuchKey")[:-3], "not from S3"),
                (error(404, "NoSuchKey", " " * 100000), "not from S3"),
                (error(500, "NoSuchKey"), "HTTP 500"),
                (error(404, "NoSuchBucket"), "bucket does not exist"),
                (error(403, "SignatureDoesNotMatch"), "secret key in `credentials_file`"),
                (error(403, "AccessDenied"), "access denied"),
                (error(403, "RequestTimeTooSkewed"), "clocks"),
                (error(400, "ExpiredToken"), "session token"),
                (
                    error(400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>"),
                    "`region` is wrong; the server's region is eu-west-1",
                ),
                (
                    error(301, "PermanentRedirect", headers={"Location": "/x", "x-amz-bucket-region": "eu-west-2"}),
                    "redirects are not followed.*eu-west-2",
                ),
                (error(503, "SlowDown", "<Message>a\nb</Message>"), r"a\\nb \(HTTP 503 SlowDown\)"),
                (error(400, "Odd", f"<Message>bad {TOKEN}</Message>"), "refused the request"),
                (error(500, "C" * 9000, f"<Message>{'m' * 9000}</Message>"), "mmm"),
            ],
            "get",
            "a",
        )
        self.refuses(
            store,
            [(response(404), "not from S3"), (error(404, "NoSuchBucket"), "bucket does not exist")],
            "remove",
            "a",
        )
        self.answer(*[error(404, "NoSuchKey")] * 3)
        self.fails(store.call("get", "a"), "no such object", "NOT_FOUND")
        self.ok(store.call("remove", "a"))
        self.fails(store.call("list"), "HTTP 404")

    def test_listings(self):
        store = self.start()
        self.answer(
            page(
                [
                    "p/f/a",
                    "p%2Ff%2Fb",
                    "p/g/a",
                    "q/f/a",
                    "p/f/",
                    "p/f/a%00b",
                    "p/f/a+b",
                    "p/f/../x",
                    "p/f/" + "k/" * 9000,
                ],
                "a/b=&amp;",
            ),
            page([], "2"),
            page(["p/f/c"]),
        )
        self.assertEqual(self.listed(store, "f/"), [("f/a", 7), ("f/b", 7), ("f/c", 7)])
        self.assertEqual(
            self.server.seen[1].path,
            "/bucket?continuation-token=a%2Fb%3D%26&encoding-type=url&list-type=2&max-keys=1000&prefix=p%2Ff%2F",
        )
        self.answer(page([], "1"), page([], "1"), page([], "1"), error(503, "SlowDown"))
        self.fails(store.call("list"), "repeats the page")
        self.fails(store.call("list"), "HTTP 503")
        self.refuses(
            store,
            [
                (response(200), "not valid"),
                (response(200, b"<html/>"), "another kind of document"),
                (page(["p/a"])[:-9], "connection broke"),
                (response(200, b"<ListBucketResult><IsTruncated>false</IsTruncated>"), "not valid"),
                (page(end=""), "whether it is complete"),
                (page(end="<IsTruncated>true</IsTruncated>"), "no usable continuation token"),
                (page(token="t" * 9000), "no usable continuation token"),
                (response(200, b'<!DOCTYPE a [<!ENTITY b "c">]><ListBucketResult/>'), "DOCTYPE"),
                (page(end="<a>" * 100000), "nested too deeply"),
                (page(end="<Contents><Key>p/a</Key><Size>-1</Size></Contents>"), "no key or no size"),
                (page(end=" " * (9 << 20)), "larger than"),
            ],
            "list",
        )


class Puts(ScriptedS3Case):
    def test_cheapest_checksum_that_is_verified(self):
        names, data = list(CHECKSUMS), bytes(range(256)) * 3000
        for first, name in enumerate(names):
            with self.subTest(name):
                self.server.seen.clear()
                self.server.script = verifying(*names[first:])
                store = self.start()
                for call in [store.begin("put", key, data) for key in "ab"]:
                    self.ok(store.wait(call))
                *probes, one, other = self.server.seen
                self.assertEqual([request.method for request in probes], ["PUT", "PUT"] * (first + 1) + ["DELETE"])
                self.assertEqual(len({request.path for request in probes}), 1)
                self.assertRegex(probes[0].path, "^/bucket/p/probe/[0-9a-f]{32}$")
                for request in (one, other):
                    self.assertEqual((request.body, request.headers[name]), (data, CHECKSUMS[name](data)))

    def test_probe_that_fails(self):
        store = self.start()
        for script, text in (
            (verifying(), "verifies no checksum"),
            (lambda request: error(503, "SlowDown"), "HTTP 503"),
            (lambda request: error(400, "AuthorizationHeaderMalformed"), "`region` is wrong"),
        ):
            self.server.script = script
            self.fails(store.call("put", "a", b"1"), text)
        self.assertNotIn("/bucket/p/a", [request.path for request in self.server.seen])
        self.server.script = (
            lambda request: error(501, "NotImplemented")
            if "x-amz-checksum-crc32c" in request.headers
            else verifying("Content-MD5")(request)
        )
        self.ok(store.call("put", "a", b"1"))
        self.assertIn("Content-MD5", self.server.seen[-1].headers)

    def test_reused_connection_is_closed(self):
        store, data = self.start(), bytes(range(256)) * 3000
        self.server.script = verifying(*CHECKSUMS)
        self.ok(store.call("put", "a", b"1"))
        self.answer(b"", response(200))
        with mock.patch(
            "http_proxy._Handler.handle_expect_100", return_value=True
        ):  # libcurl repeats only a request without any response
            self.ok(store.call("put", "b", data))
        self.assertEqual([request.body for request in self.server.seen[-2:]], [data, data])

    def test_server_that_hangs(self):
        """Gets pass the puts that hang. A timeout, a cancellation and the stop end those."""
        store = self.start(calls_max=1, stall_timeout_ms=3600000)
        self.server.script = verifying(*CHECKSUMS)
        self.ok(store.call("put", "a", b"1"))
        self.server.script = (
            lambda request: self.hang(request) if request.method != "GET" else part(b"1", "bytes 0-0/1")
        )

        def arrives(key):
            harness.until(f"the request for {key}", lambda: self.server.seen[-1].path == f"/bucket/p/{key}")

        first, _ = store.begin("put", "b", b"1"), store.begin("put", "c", b"1")
        arrives("b")
        self.assertEqual(self.ok(store.call("get", "a")), b"1")
        self.fails(store.call("put", "d", b"1", timeout_ms=50), "timed out after 50 ms", "TIMED_OUT")
        store.cancel(first)
        self.fails(store.wait(first), "cancelled", "CANCELLED")
        arrives("c")
        self.fails(store.call("remove", "a", timeout_ms=50), "timed out", "TIMED_OUT")

    def test_stall_and_outage(self):
        store = self.start(stall_timeout_ms=1000)
        self.server.script = self.hang
        for call in [store.begin("get", "a"), store.begin("put", "a", b"1")]:
            self.fails(store.wait(call), "no progress within `stall_timeout_ms`")
        self.released.set()
        self.server.down()
        self.fails(store.call("get", "a"), "the server is down, or `endpoint` is wrong")


if __name__ == "__main__":
    harness.main()
