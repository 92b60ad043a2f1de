"""A scripted HTTP server on loopback, which receives the requests of forwarder_http.

    receiver = Receiver(lambda request: 400 if b"bad" in request.body else 200)

A script returns a status; (status, headers) or (status, headers, body); HANG or DROP; or an iterator of bytes, which
are sent as they are. `receiver.script` may be replaced at any time.
"""

import base64
import hmac
import http.server
import json
import socket
import ssl
import threading
import time
import urllib.parse

import harness

HANG = "hang"  # no response, until the client or the receiver closes the connection
DROP = "drop"  # the connection is closed without a response


def plugin(url, topics="orders", name="forwarder_http", **options):
    """The instance in a configuration file."""
    options = {
        **({} if name == "forwarder_http" else {"file": "forwarder_http.so"}),
        "url": url,
        "topics": topics,
        **options,
    }
    return name + ": { " + "".join(f"{key} = {json.dumps(value)}; " for key, value in options.items()) + "};"


class Request:
    """`status` is that of the response; None while there is none, or if the script has not returned one.
    `socket` is its connection."""

    def __init__(self, path, headers, body):
        self.path, self.headers, self.body = path, headers, body
        self.time, self.status, self.socket = time.monotonic(), None, None
        self.id, self.topic = headers["webhook-id"], headers["streamit-topic"]
        self.partition, self.offset = int(headers["streamit-partition"]), int(headers["streamit-offset"])

    @property
    def key(self):
        key = self.headers["streamit-key"]
        return key and urllib.parse.unquote_to_bytes(key)

    @property
    def values(self):
        """The records of the body, parsed as JSON."""
        if "streamit-records" not in self.headers:
            return [json.loads(self.body)]
        if self.headers["content-type"] == "application/json":
            return json.loads(self.body)
        return [json.loads(line) for line in self.body.splitlines()]

    def is_signed_with(self, secret):
        content = f"{self.id}.{self.headers['webhook-timestamp']}.".encode() + self.body
        digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), content, "sha256")
        return "v1," + base64.b64encode(digest).decode() in self.headers["webhook-signature"].split(" ")


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        receiver = self.server.receiver
        length = int(self.headers["content-length"])
        request = Request(self.path, self.headers, self.rfile.read(length))
        if len(request.body) < length:
            self.close_connection = True
            return

        request.socket = self.connection
        receiver.requests.append(request)
        answer = receiver.script(request)
        if isinstance(answer, (int, tuple)):
            self._respond(request, *(answer if isinstance(answer, tuple) else (answer,)))
            return

        self.close_connection = True
        if answer == HANG:
            self.rfile.read(1)
        elif answer != DROP:
            for piece in answer:
                self.wfile.write(piece)

    def _respond(self, request, status, headers=None, body=b""):
        request.status = status
        lines = [f"HTTP/1.1 {status} Scripted", f"Content-Length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in (headers or {}).items()]
        self.wfile.write("\r\n".join([*lines, "", ""]).encode() + body)


class _Server(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def finish_request(self, request, client_address):
        if self.receiver.context:
            request = self.receiver.context.wrap_socket(request, server_side=True, do_handshake_on_connect=False)
        self.connections.add(request)
        try:
            if self.is_open:
                super().finish_request(request, client_address)
        except OSError:
            pass  # the client has gone, or does not trust the certificate
        finally:
            self.connections.discard(request)
            if self.receiver.context:
                request.close()


class Receiver:
    """With `pair`, a certificate and its key, it uses TLS. It listens at once; `close` and `open` keep the port."""

    def __init__(self, script=lambda request: 200, pair=None):
        self.script, self.requests, self.port = script, [], harness.reserve_port()
        self.url = f"{'https' if pair else 'http'}://127.0.0.1:{self.port}/hook"
        self.context = pair and ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if pair:
            self.context.load_cert_chain(*pair)
        self._server = None
        self.open()

    def open(self):
        server = self._server = _Server(("127.0.0.1", self.port), _Handler)
        server.receiver, server.connections, server.is_open = self, set(), True
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self):
        """Refuse new connections, and break those that exist."""
        server, self._server = self._server, None
        if server is None:
            return
        server.is_open = False
        server.shutdown()
        server.server_close()
        for connection in list(server.connections):
            try:
                socket.socket.shutdown(connection, socket.SHUT_RDWR)
            except OSError:
                pass  # it has ended meanwhile

    def accepted(self):
        """The requests that got a 2xx, in the order of their arrival."""
        return [request for request in list(self.requests) if request.status and request.status // 100 == 2]

    def values(self, partition=None):
        """The values of those requests, with duplicates."""
        return [v for request in self.accepted() if partition in (None, request.partition) for v in request.values]

    def wait_values(self, count):
        harness.until(lambda: f"{count} values, not {len(self.values())}", lambda: len(self.values()) >= count)
        return self.values()

    def wait_requests(self, count):
        harness.until(lambda: f"{count} requests, not {len(self.requests)}", lambda: len(self.requests) >= count)
        return list(self.requests)
