#!/usr/bin/env tests/python
"""The streamed responses of transport_http: their bytes, slow and lost clients, logins and reloads."""

import http.client
import shutil
import socket

import harness
from http_case import PLUGINS, HttpCase, basic

STREAMER = f"{PLUGINS}/http_streamer.so"
ENDLESS = "/count/1000000000000"


def instances(options="", file=STREAMER):
    """One handler with two listeners. What `probes` gets is written to the streams of `api` by a foreign thread."""
    listener = f'file = "transport_http.so"; handler = "streamer"; host = "127.0.0.1"; port = 0; {options}'
    return f'streamer: {{ file = "{file}"; }}; api: {{ {listener} }}; probes: {{ {listener} }};'


class StreamCase(HttpCase):
    def start(self, options="", sets=()):
        self.server = self.node(config=self.configure(instances(options)), sets=sets).start()
        return self.server

    def port(self, path):
        name = "probes" if path.startswith(("/say", "/wake", "/end")) else "api"
        return int(self.server.listeners[name].rpartition(":")[2])

    def stream(self, path, **kwargs):
        response = self.send(path, **kwargs).getresponse()
        self.addCleanup(response.close)
        self.assertEqual((response.status, response.readline()), (200, b"open\n"))
        return response

    def api_metric(self, name):
        return self.server.metric(f'streamit_http_api_{name}{{listener="api"}}')

    def memory_used(self):
        return self.server.metric('streamit_resource_used{plugin="api",resource="call_bytes"}')


class Bytes(StreamCase):
    def check_a_conversation(self, tls):
        stream = self.stream("/listen", tls=tls)
        self.assertEqual(
            [stream.getheader(name) for name in ("Content-Type", "Cache-Control", "X-Accel-Buffering")],
            ["text/plain", "no-store", "no"],
        )
        for path, line in ("/say/one", b"one\n"), ("/wake", b"woken\n"), ("/say/two", b"two\n"):
            self.call(path, tls=tls)
            self.assertEqual(stream.readline(), line)
        self.call("/say/last", tls=tls)
        self.call("/end", tls=tls)
        self.assertEqual(stream.read(), b"last\n")

        self.assertEqual(self.stream("/count/1", tls=tls).read(), b"0\n")
        self.stream("/late", tls=tls).close()

        # This is more than the sockets hold, and the other stream is read first.
        numbers = "".join(f"{number}\n" for number in range(1000000)).encode()
        for stream in reversed([self.stream("/count/1000000", tls=tls) for _ in range(2)]):
            self.assertTrue(stream.read() == numbers)

        for path in "/fail", "/twice":
            self.assertRaises(http.client.IncompleteRead, self.stream(path, tls=tls).read)
        self.assertIn("for a stream", self.server.wait_log("http_handler_failed", path="/twice")["rule"])
        self.wait_connections("api", 0)
        self.assertEqual(self.memory_used(), 0)

    def test_plain(self):
        self.start()
        self.check_a_conversation(None)

    def test_tls(self):
        self.start(sets=self.ca.sets("api", "probes"))
        self.check_a_conversation(self.ca.context())

    def test_head_and_old_clients(self):
        self.start()
        for request, body in (
            (b"HEAD /listen HTTP/1.1\r\nHost: localhost", b""),
            (b"HEAD /late HTTP/1.1\r\nHost: localhost", b""),
            (b"GET /count/2 HTTP/1.0", b"open\n0\n1\n"),
            (b"GET /count/2 HTTP/1.1\r\nHost: localhost", b"9\r\nopen\n0\n1\n\r\n0\r\n\r\n"),
        ):
            with self.raw(request + b"\r\n\r\n").makefile("rb") as file:
                head, _, rest = file.read().partition(b"\r\n\r\n")
            self.assertEqual((head[9:12], rest), (b"200", body))
            self.assertIn(b"Content-Type: text/plain", head)
            self.assertNotIn(b"Content-Length", head)


class Clients(StreamCase):
    def test_a_client_that_reads_nothing_holds_little_and_is_cut(self):
        self.start("stall_timeout_ms = 1000; connection_idle_ms = 100;")
        quiet, deaf = self.stream("/listen"), self.stream(ENDLESS)

        def is_cut():
            self.assertLess(self.memory_used(), 100000)
            return self.api_metric("connections") == 1

        harness.until("the stream is cut", is_cut)
        self.assertRaises((http.client.IncompleteRead, ConnectionError), deaf.read)

        # A stream without news has no timeout.
        self.call("/say/late")
        self.assertEqual(quiet.readline(), b"late\n")

    def test_the_records_of_a_slow_reader_wait_in_the_log(self):
        node = self.start()
        self.cli(node, "topic", "create", "t", "--partitions", 1)
        values = [b"%d" % number + b"x" * 10000 for number in range(1500)]
        slow, fast = self.stream("/topic/t"), self.stream("/topic/t")
        for first in range(0, len(values), 50):
            self.kafka_produce(node, "t", values[first : first + 50])
            self.assertTrue(all(fast.readline() == value + b"\n" for value in values[first : first + 50]))

        self.assertLess(self.memory_used(), 200000)
        self.assertTrue(all(slow.readline() == value + b"\n" for value in values))

    def test_clients_that_leave_are_noticed_without_a_write(self):
        self.start("stall_timeout_ms = 0;")
        for path in "/listen", ENDLESS:
            closed, ended = (self.raw(f"GET {path} HTTP/1.0\r\n\r\n".encode()) for _ in range(2))
            self.assertEqual((closed.recv(4), ended.recv(4)), (b"HTTP", b"HTTP"))
            closed.close()
            ended.shutdown(socket.SHUT_WR)
            self.wait_connections("api", 0)
        self.assertEqual(self.memory_used(), 0)

    def test_a_thousand_streams_with_the_defaults(self):
        self.allow_files(4096)
        self.start()
        streams = [self.stream("/listen") for _ in range(1000)]
        self.call("/say/news")
        self.call("/end")
        self.assertEqual({stream.read() for stream in streams}, {b"news\n"})

    def test_a_reload_and_a_stop_end_streams_at_once(self):
        # A listener that waited for its streams would outlast the test.
        node = self.start("stall_timeout_ms = 0;", sets=["node.drain_timeout_ms=600000"])
        quiet, deaf = self.stream("/listen"), self.stream(ENDLESS)
        self.configure(instances("stall_timeout_ms = 0;", shutil.copy(STREAMER, self.folder)))
        self.assertRegex(self.cli(node, "reload").out, r"(?m)^api +replaced")
        self.assertEqual(quiet.read(), b"")
        deaf.close()

        quiet, deaf = self.stream("/listen"), self.stream(ENDLESS)
        self.assertEqual(node.stop(), 0)
        self.assertEqual(quiet.read(), b"")


class Refusals(HttpCase):
    def test_an_event_source_gets_a_passing_refusal_as_an_event(self):
        node = self.start(sets=["node.drain_timeout_ms=4000"])
        events = {"Accept": "text/event-stream"}
        self.assert_refused(self.call("/hold", headers=events | {"Origin": "https://app.example"}), 403, "origins")

        source = self.send("/hold", headers=events)
        others = [self.send("/hold", "a body", events), self.send("/hold", headers={"Accept": "*/*"})]
        harness.until("the requests are held", lambda: len(node.events("probe_held")) == 3)
        self.assertEqual(node.stop(), 0)

        response = self.read(source)
        self.assertEqual((response.status, response.getheader("Content-Type")), (200, "text/event-stream"))
        self.assertRegex(response.text, r'^retry: 1000\nevent: failure\ndata: {"error_code":503,.*stopping"}\n\n\Z')
        for other in others:
            self.assert_refused(self.read(other), 503, "stopping")


class Logins(StreamCase):
    def secure(self, options=""):
        base = self.configure(instances())
        self.server, admin, eve = self.populated(base=base, options=f"allow_plaintext = true; {options}")
        return admin, eve

    def test_a_stream_ends_with_its_login(self):
        admin, eve = self.secure()
        by_token = self.stream("/listen", headers={"Authorization": f"Bearer {eve.token}"})
        by_password = self.stream("/listen", headers=basic("eve"))
        other = self.stream("/listen", headers=basic("admin"))

        eve.call("Logout")
        self.assertEqual(by_token.read(), b"")
        self.call("/say/one", headers=basic("admin"))
        self.assertEqual(by_password.readline(), b"one\n")

        admin.call("DeleteUser", name="eve")
        self.assertEqual(by_password.read(), b"")
        self.call("/say/two", headers=basic("admin"))
        self.assertEqual([other.readline(), other.readline()], [b"one\n", b"two\n"])
        self.assertEqual(self.call("/listen", headers=basic("eve")).status, 401)

    def test_a_stream_ends_when_its_token_expires(self):
        base = self.configure(instances())
        self.server = self.secured(base=base, options="allow_plaintext = true; token_lifetime_ms = 2000;").start()

        def opened():
            headers = {"Authorization": f"Bearer {self.caller(self.server).login('admin').token}"}
            response = self.send("/listen", headers=headers).getresponse()
            return response.status == 200 and response

        self.assertEqual(harness.until("a token is used in time", opened).read(), b"open\n")

    def test_a_client_of_the_gateway_has_the_rights_of_its_request(self):
        self.secure()
        own = self.stream("/client/own", headers=basic("eve"))
        self.assertEqual(own.readline(), b"User:eve\n")
        self.assertEqual(self.stream("/client/secret", headers=basic("eve")).read(), b"User:eve\nPERMISSION_DENIED\n")


if __name__ == "__main__":
    harness.main()
