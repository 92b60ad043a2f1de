"""An HTTP proxy that injects faults, for the tests of object stores.

    proxy = http_proxy.Proxy(server.endpoint)         # give proxy.endpoint to the client
    self.addCleanup(proxy.down)
    proxy.fault("flip_response", method="GET", path=r"\\.log$")
    proxy.fault("status", times=None)                 # every request gets 503, until proxy.clear()

It holds each body in memory, and passes the header Host on, so signatures stay valid.
"""

import collections
import contextlib
import dataclasses
import http.client
import http.server
import re
import socket
import socketserver
import ssl
import threading
import urllib.parse

import harness

KINDS = ("delay", "status", "cut_request", "cut_response", "flip_request", "flip_response")
SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Injected by the test.</Message></Error>"

Request = collections.namedtuple("Request", "method path headers body")


@dataclasses.dataclass
class Fault:
    kind: str
    method: str
    path: str
    times: int
    seconds: float
    status: int
    hits: int = 0
    cleared: threading.Event = dataclasses.field(default_factory=threading.Event)


def response(status, body=b"", headers=()):
    """The bytes of a response. `headers` is a dict, or a list of pairs."""
    fields = {**dict(headers), "Content-Length": len(body)}
    return (
        f"HTTP/1.1 {status} Status\r\n" + "".join(f"{name}: {value}\r\n" for name, value in fields.items()) + "\r\n"
    ).encode("latin-1") + body


def _flip(data):
    middle = len(data) // 2
    return data and data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        length = int(self.headers.get("Content-Length", 0))
        request = Request(self.command, self.path, self.headers, self.rfile.read(length))
        self.close_connection = len(request.body) < length or not self.server.proxy.handle(request, self.wfile.write)

    do_PUT = do_POST = do_DELETE = do_GET


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128

    def process_request(self, request, client_address):
        if self.context:
            request = self.context.wrap_socket(request, server_side=True, do_handshake_on_connect=False)
        self.proxy.connections += 1
        self.sockets.add(request)
        super().process_request(request, client_address)

    def finish_request(self, request, client_address):
        with contextlib.suppress(OSError, http.client.HTTPException):  # either side has closed its connection
            super().finish_request(request, client_address)
        self.sockets.discard(request)


class Proxy:
    """It listens from the beginning. With `tls`, a certificates.Pair for localhost, it ends TLS.

    Counters: `requests` by method, `connections`, and the bytes of the bodies in `bytes_up` and `bytes_down`.
    """

    def __init__(self, target, tls=None):
        self.target, self.port = target, harness.reserve_port()
        self.endpoint = f"https://localhost:{self.port}" if tls else f"http://127.0.0.1:{self.port}"
        self.requests, self.connections, self.bytes_up, self.bytes_down = collections.Counter(), 0, 0, 0
        self._tls, self._faults, self._lock, self._server = tls, [], threading.Lock(), None
        self.up()

    def up(self):
        self._server = _Server(("127.0.0.1", self.port), _Handler)
        self._server.proxy, self._server.sockets, self._server.context = self, set(), None
        if self._tls:
            self._server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self._server.context.load_cert_chain(*self._tls)
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def down(self):
        """Break all connections, refuse new ones, and clear the faults. It is also the clean-up."""
        server, self._server = self._server, None
        if server:
            server.shutdown()
            for connection in list(server.sockets):
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)
            self.clear()
            server.server_close()

    def fault(self, kind, method=None, path="", times=1, seconds=None, status=503):
        """Spoil the next `times` requests (None: all) that have this method, and whose path and query match the regular
        expression.

        delay: wait for `seconds` (None: until clear()), then pass the request on, even if the client has given up.
        status: answer with `status`. cut_request, cut_response: close the connection in the middle of the body; the
        server has done the work of a cut response. flip_request, flip_response: change one bit in the middle of the
        body.

        Returns the fault; its `hits` counts the requests.
        """
        assert kind in KINDS, kind
        with self._lock:
            self._faults.append(Fault(kind, method, path, times, seconds, status))
            return self._faults[-1]

    def clear(self):
        """Remove all faults, and release the delayed requests."""
        with self._lock:
            while self._faults:
                self._faults.pop().cleared.set()

    def handle(self, request, send):
        """Answer one request through send(bytes). Returns False to close the connection."""
        with self._lock:
            self.requests[request.method] += 1
            self.bytes_up += len(request.body)
            faults = {
                fault.kind: fault
                for fault in reversed(self._faults)
                if fault.hits != fault.times
                and fault.method in (None, request.method)
                and re.search(fault.path, request.path)
            }
            for fault in faults.values():
                fault.hits += 1
        if "delay" in faults:
            faults["delay"].cleared.wait(faults["delay"].seconds)
        if "status" in faults:
            send(response(faults["status"].status, SLOW_DOWN))
            return True
        sent = _flip(request.body) if "flip_request" in faults else request.body
        with contextlib.closing(
            http.client.HTTPConnection(urllib.parse.urlsplit(self.target).netloc, timeout=harness.WAIT_S)
        ) as server:
            headers = {name: value for name, value in request.headers.items() if name != "Expect"}
            server.request(
                request.method,
                request.path,
                (sent[: len(sent) // 2] if "cut_request" in faults else sent) or None,
                headers,
            )
            if "cut_request" in faults:
                return False
            answer = server.getresponse()
            body = answer.read()
        with self._lock:
            self.bytes_down += len(body)
        headers = [
            pair
            for pair in answer.getheaders()
            if pair[0].lower() not in ("content-length", "transfer-encoding", "connection")
        ]
        data = response(answer.status, _flip(body) if "flip_response" in faults else body, headers)
        if "cut_response" in faults:
            data = data[: -((len(body) + 1) // 2)] if body else b""
        send(data)
        return "cut_response" not in faults
