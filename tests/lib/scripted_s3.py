"""An S3 server whose responses a test scripts, and the fixture that connects the plugin to it."""

import base64
import hashlib
import threading

import crc32c

import http_proxy
import object_driver
import s3
from http_proxy import response

SECRET, TOKEN = "the/secret+key", "the-session-token=="
CHECKSUMS = {
    "x-amz-checksum-crc32c": lambda data: base64.b64encode(crc32c.crc32c(data).to_bytes(4, "big")).decode(),
    "x-amz-content-sha256": lambda data: hashlib.sha256(data).hexdigest(),
    "Content-MD5": lambda data: base64.b64encode(hashlib.md5(data).digest()).decode(),
}


def error(status, code, more="", headers=()):
    return response(status, f"<?xml version='1.0'?><Error><Code>{code}</Code>{more}</Error>".encode(), headers)


def key_of(request):
    return request.headers["Authorization"].partition("Credential=")[2].partition("/")[0]


def verifying(*names):
    """A script of a server that verifies these checksums, and ignores the others."""

    def script(request):
        wrong = [
            name
            for name in names
            if request.headers.get(name) not in (None, "UNSIGNED-PAYLOAD", CHECKSUMS[name](request.body))
        ]
        return error(400, "BadDigest") if wrong else response(200 if request.method == "PUT" else 204)

    return script


class Scripted(http_proxy.Proxy):
    """Answers with script(request). `seen` has the requests."""

    def __init__(self, tls=None):
        self.script, self.seen, self.keeps_open = None, [], True
        super().__init__(None, tls)

    def handle(self, request, send):
        self.seen.append(request)
        keeps_open, data = self.keeps_open, self.script(request)
        send(data)
        return keeps_open and bool(data)


class ScriptedS3Case(object_driver.ObjectStoreCase):
    def setUp(self):
        super().setUp()
        self.server, self.released = Scripted(), threading.Event()
        self.addCleanup(self.server.down)
        self.addCleanup(self.released.set)
        self.credentials = s3.write_credentials(self.path("credentials"), "KEY", SECRET, TOKEN)

    def start(self, env=(), starts=True, **more):
        options = {
            "endpoint": self.server.endpoint,
            "bucket": "bucket",
            "prefix": "p",
            "credentials_file": self.credentials,
            **more,
        }
        return self.store("objects_s3", options, env, starts)

    def fails(self, result, text, status="UNAVAILABLE"):
        super().fails(result, text, status)
        self.assertNotIn(SECRET, result.message)
        self.assertNotIn(TOKEN, result.message)

    def answer(self, *responses):
        queue = list(responses)
        self.server.script = lambda request: queue.pop(0)

    def hang(self, request):
        self.released.wait()
        return b""
