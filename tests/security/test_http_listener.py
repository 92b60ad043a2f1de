#!/usr/bin/env tests/python
"""transport_http with the handler of the template and a probe: clients, logins, limits, reloads and web pages."""

import concurrent.futures
import http.client
import json
import os
import re
import shutil
import socket
import threading
import time
import unittest

import browser
import harness
from http_case import PLUGINS, HttpCase, basic, instances
from web_site import Site

CHROME = {"User-Agent": "Mozilla/5.0 (X11) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/120.0"}


class Requests(HttpCase):
    def test_the_ways_of_ordinary_clients(self):
        self.start()
        poll = self.send("/topics/t")
        self.assertEqual(json.loads(self.call("/topics/t", "one").text), {"partition": 0, "offset": 0})
        self.assertEqual(self.read(poll).text, "one\n")
        self.assertEqual(self.call("/topics/t", iter([b"tw", b"o"])).status, 200)

        old = self.raw(b"POST /topics/t HTTP/1.0\r\nContent-Length: 5\r\n\r\nthree", "/topics")
        self.assertEqual(self.response_of(old).status, 200)
        head = b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n"
        polite = self.raw(head, "/topics")
        self.assertRegex(polite.recv(100), b"^HTTP/1.1 100 ")
        polite.sendall(b"four")
        self.assertEqual(self.response_of(polite).status, 200)

        self.assertEqual(self.call("/topics/t").text.split(), ["one", "two", "three", "four"])
        proxied = self.raw(b"GET http://localhost:1/topics/t HTTP/1.1\r\nHost: localhost:1\r\n\r\n", "/topics")
        self.assertEqual(self.response_of(proxied).text.split(), ["one", "two", "three", "four"])
        self.assertEqual(self.call("/topics/t", method="HEAD").getheader("Content-Length"), "19")
        self.assertEqual(self.call("/topics/t", method="PUT").getheader("Allow"), "GET, POST")
        self.assert_refused(self.call("/topics/none"), 404, "none")
        self.assert_refused(self.call("/topics/%22%FF%0A", "x"), 422, "")
        echo = self.call("/echo/a%2Fb/c+d/?k=1+%2B%00&&bare", "x" * 3000000).text
        self.assertEqual(echo.split("\n"), ["User:anonymous", "a/b", "c+d", "1 +\0", "", "3000000"])
        if harness.has_ipv6():
            self.assertEqual(self.call("/echo", host="::1").status, 200)
        self.assertIn("HTTP", self.cli(self.server, "client", "list").out)

    def test_bad_requests(self):
        self.start("max_message_bytes = 100000; stall_timeout_ms = 1000;")
        post = b"POST /topics/t HTTP/1.1\r\nHost: localhost\r\n"
        late = [self.raw(post + rest, "/topics") for rest in (b"Content-Le", b"Content-Length: 9\r\n\r\nhalf")]
        silent = self.raw(b"", "/topics")

        self.assert_refused(self.call("/topics/t", b"x" * 20000000), 413, "plugins.api.max_message_bytes")
        self.assert_refused(self.call("/topics/t", iter([b"x" * 60000] * 2)), 413, "100000 bytes")
        self.assert_refused(self.call("/topics/t%0", "x"), 400, "hexadecimal")
        self.assert_refused(self.call("/topics/t%00x", "x"), 400, "%00")
        self.assert_refused(self.call("/topics/t", "x", {"Authorization": "Digest x"}), 401, "Basic")
        for rest, status, cause in (
            (b"Content-Length: 999999999999\r\n\r\n", 413, "larger"),
            (b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400, "either"),
            (b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nxy", 400, "either"),
            (b"Host: other\r\n\r\n", 400, "repeated"),
        ):
            self.assert_refused(self.response_of(self.raw(post + rest, "/topics")), status, cause)

        for client in late:
            self.assert_refused(self.response_of(client), 408, "stall_timeout_ms")
        self.assertEqual(silent.recv(1), b"")
        self.assertEqual(self.stored(), [])

    def test_input_that_ends_together_with_its_last_bytes(self):
        self.start("stall_timeout_ms = 0; connection_idle_ms = 0;")
        post = b"POST /many/t/1 HTTP/1.1\r\nContent-Length: 4\r\n\r\n"
        half, whole = self.raw(b""), self.raw(b"")
        for client, data in (half, post + b"ha"), (whole, post + b"full"):
            client.send(data, socket.MSG_MORE)
            client.shutdown(socket.SHUT_WR)

        self.assert_refused(self.response_of(half), 400, "middle")
        self.assertEqual((self.response_of(whole).status, whole.recv(1)), (200, b""))

    def test_threads_and_mistakes_of_a_handler(self):
        node = self.start(wait_ms=1)
        self.assertEqual(self.call("/topics/t").text, "")
        waiting, leaving = self.send("/hold"), self.send("/hold")
        harness.until("both are held", lambda: len(node.events("probe_held")) == 2)
        leaving.close()
        self.wait_connections("probes", 1)
        self.assertEqual(self.call("/release").status, 204)
        self.assertEqual(self.read(waiting).text, "released")

        self.assert_refused(self.call("/silent"), 500, "log")
        self.assertIn("waits for nothing", node.wait_log("http_handler_failed", path="/silent")["rule"])
        self.assertIsNone(self.call("/split").getheader("Set-Cookie"))

        # These are more than the gateway takes at once.
        self.assertEqual(self.call("/many/t/5000", "").text, "5000")
        self.assertEqual(self.call("/many/b@d/3000", "").text, "0")
        self.assertEqual(self.stored(), [str(number) for number in range(5000)])

    def test_the_headers_of_browsers_and_programs(self):
        self.start('origins = ["https://app.example"];', host="0.0.0.0")
        node_js = {"Accept-Language": "*", "Sec-Fetch-Mode": "cors", "Host": "streamit:8081"}
        typed = {**CHROME, "Sec-Fetch-Site": "none"}
        for headers in (
            {"Host": "streamit:8081"},
            {"Host": "streamit.shop.svc.cluster.local"},
            {"User-Agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"},
            {**CHROME, "Referer": "https://app.example/page"},
            node_js,
            typed,
        ):
            self.assertEqual(self.call("/echo", None, headers).status, 200, headers)

        for headers in (
            CHROME,
            {"Origin": "null"},
            {"Origin": "https://app.example.evil.example"},
            {"Origin": "https://evil.example", "Referer": "https://app.example/"},
            {"Sec-Fetch-Site": "same-site"},
            {**typed, "Sec-Purpose": "prefetch"},
        ):
            self.assert_refused(self.call("/echo", None, headers), 403, "plugins.probes.origins")
        for headers in ({"Host": "evil.example"}, {**typed, "Host": "evil.example"}):
            self.assert_refused(self.call("/echo", None, headers), 403, "plugins.probes.host_names")

    def test_options_that_cannot_work(self):
        for option, cause in ('origins = ["https://app.example/"];', "not an origin"), ('tls = "accept";', "second"):
            done = self.daemon("--config", self.configure(instances(option)), "--check")
            self.assertNotEqual(done.status, 0)
            self.assertIn(cause, done.err)

    def test_host_names_take_effect_or_are_refused(self):
        for name in "api.example:8082", "http://api.example", "api.example.", "api.*.example":
            done = self.daemon("--config", self.configure(instances(f'host_names = ["{name}"];')), "--check")
            self.assertNotEqual(done.status, 0)
            self.assertIn("not a host name", done.err)

        self.start('host_names = ["api.example", "*.shop.example"];')
        hosts = "api.example:8082", "eu.shop.example", "other.example"
        self.assertEqual([self.call("/echo", None, {"Host": host}).status for host in hosts], [200, 200, 403])


class Logins(HttpCase):
    def test_passwords_certificates_and_quotas(self):
        sets = self.ca.sets("api", "probes", client_certificate="accept")
        self.server, admin, eve = self.populated(*sets, base=self.configure(instances()))
        tls, app = self.ca.context(), self.ca.context(self.ca.client("app"))

        self.assertEqual(self.call("/echo", tls=app).text, "Cert:app\n0")
        self.assertEqual(self.call("/topics/own", "x" * 300000, basic("eve"), tls=tls).status, 200)
        self.assertEqual(len(self.call("/topics/own", tls=app).text), 300001)
        self.assert_refused(self.call("/topics/secret", "x", basic("eve"), tls=tls), 403, "User:eve")
        self.assert_refused(self.call("/topics/secret", None, basic("eve"), tls=tls), 403, "User:eve")
        self.assertEqual(
            self.call("/echo", None, {"Authorization": f"Bearer {eve.token}"}, tls=tls).text, "User:eve\n0"
        )
        self.assert_refused(self.call("/echo"), 400, "https://")

        # A right password that is remembered must not let a wrong one in.
        for headers in ({}, basic("eve", "wrong"), basic("eve", ""), {"Authorization": "Bearer wrong"}):
            refused = self.call("/topics/own", "x" * 3000000, headers, tls=tls)
            self.assert_refused(refused, 401, "")
            self.assertRegex(refused.getheader("WWW-Authenticate"), "^Basic ")

        def throttled():
            response = self.call("/topics/own", "x" * 300000, basic("eve"), tls=tls)
            return response.status == 429 and response

        admin.call("AlterQuota", name="User:eve", producer_byte_rate=10000)
        self.assertGreater(int(harness.until("the quota acts", throttled).getheader("Retry-After")), 1)

    def test_a_page_that_only_a_star_allows_cannot_use_the_login_of_the_browser(self):
        sets = self.ca.sets("api", "probes", client_certificate="accept")
        config = self.configure(instances('origins = ["*", "https://app.example"];'))
        self.server, _, eve = self.populated(*sets, base=config)
        tls, app = self.ca.context(), self.ca.context(self.ca.client("app"))
        any_page, listed = {"Origin": "https://evil.example"}, {"Origin": "https://app.example"}

        # A browser adds a password that it remembers, or its certificate, to the form of any page.
        self.assert_refused(self.call("/topics/own", "x", any_page | basic("eve"), tls=tls), 403, "token")
        self.assert_refused(self.call("/topics/own", "x", any_page, tls=app), 403, "token")

        token = {"Authorization": f"Bearer {eve.token}"}
        self.assertEqual(json.loads(self.call("/topics/own", "x", any_page | token, tls=app).text)["offset"], 0)
        self.assertEqual(self.call("/topics/own", "x", listed | basic("eve"), tls=tls).status, 200)

    def test_a_client_that_ends_its_input_before_its_login(self):
        self.server, _, _ = self.populated(base=self.configure(instances()), options="allow_plaintext = true;")
        head = f"POST /topics/own HTTP/1.0\r\nAuthorization: {basic('eve')['Authorization']}\r\nContent-Length: 1"
        client = self.raw(head.encode() + b"\r\n\r\nx", "/topics")
        client.shutdown(socket.SHUT_WR)
        self.assertEqual(self.response_of(client).status, 200)

    def test_a_revoked_user(self):
        self.server, admin, _ = self.populated(*self.ca.sets("api"), base=self.configure(instances()))
        tls = self.ca.context()
        poll = self.send("/topics/own", None, basic("eve"), tls=tls)
        self.assertEqual(self.call("/topics", None, basic("eve"), tls=tls).status, 404)

        admin.call("DeleteUser", name="eve")
        self.assertIn(self.read(poll).status, (401, 403))
        harness.until("eve is refused", lambda: self.call("/topics", None, basic("eve"), tls=tls).status == 401)


class Load(HttpCase):
    def status_of(self, name):
        return int(re.search(name + r":\s+(\d+)", harness.read(f"/proc/{self.server.process.pid}/status").decode())[1])

    def test_waiting_and_slow_clients_hold_no_thread(self):
        self.allow_files(4096)
        self.start(sets=["node.executor_threads=4"])
        threads, memory_kb = self.status_of("Threads"), self.status_of("VmRSS")
        polls = [self.send("/topics/t") for _ in range(1000)]
        slow = [self.raw(b"POST /echo HTTP/1.1\r\nContent-Length: 8000000\r\n\r\nx") for _ in range(100)]
        self.wait_connections("api", len(polls))
        self.wait_connections("probes", len(slow))
        self.assertEqual(self.call("/topics/none").status, 404)
        self.assertLess(self.status_of("Threads"), threads + 4)  # the executor starts its threads late
        if not harness.SANITIZED:
            self.assertLess(self.status_of("VmRSS") - memory_kb, 50000)

        for poll in polls[500:]:
            poll.close()
        self.wait_connections("api", 500)
        self.kafka_produce(self.server, "t", [b"news"])
        self.assertEqual({self.read(poll).text for poll in polls[:500]}, {"news\n"})

    def test_limits_make_room(self):
        node = self.start("connections_max = 16; memory_bytes_max = 16777216;")
        waiting = self.send("/hold")
        node.wait_log("probe_held")
        idle = [self.raw(b"") for _ in range(40)]
        self.assertEqual(idle[0].recv(1), b"")
        self.assertEqual(self.call("/release").status, 204)
        self.assertEqual(self.read(waiting).text, "released")

        # Responses that nobody reads use up the client's memory. Small requests still work.
        unread = [self.raw(b"GET /bytes/10000000 HTTP/1.0\r\n\r\n") for _ in range(8)]
        self.assertEqual({client.recv(12)[-3:] for client in unread}, {b"200", b"429"})
        self.assert_refused(self.call("/echo", "x" * 7000000), 429, "memory_bytes_max")
        self.assertEqual(self.call("/echo", "x").status, 200)
        for client in unread:
            client.close()
        harness.until("there is room", lambda: self.call("/echo", "x" * 7000000).status == 200)

    def test_records_that_wait_for_memory_do_not_keep_a_thread_busy(self):
        config = self.configure(instances() + f'gate: {{ file = "{PLUGINS}/validator_gate.so"; }};')
        node = self.server = self.node(config=config, sets=["broker.inflight_bytes_max=2M"]).start()
        gate = self.write("gate", "")
        self.cli(node, "topic", "create", "t", "--config", "validator=gate", "--config", f"validator.config={gate}")

        def refusals():
            return node.metric('streamit_limit_reached_total{plugin="broker"}', 0)

        post = self.send("/many/t/3000", "")
        node.wait_log("gate_closed")
        harness.until("the gateway is full", refusals)

        # The gateway asks for another attempt 20 times a second.
        began, before = time.monotonic(), refusals()
        time.sleep(0.3)
        self.assertLess(refusals() - before, 10 + 40 * (time.monotonic() - began))

        os.remove(gate)
        self.assertEqual(self.read(post).text, "3000")

    def test_timeouts_spare_progress_and_waiting_requests(self):
        node = self.start("stall_timeout_ms = 2000; connection_idle_ms = 100;")
        poll, idle = self.send("/topics/t"), self.raw(b"GET /echo HTTP/1.1\r\n\r\n")
        deaf = self.raw(b"GET /bytes/20000000 HTTP/1.0\r\n\r\n")
        steady = self.raw(b"POST /echo HTTP/1.1\r\nContent-Length: 150000\r\n\r\n")
        for _ in range(30):
            steady.sendall(b"x" * 5000)
            time.sleep(0.1)

        self.assertEqual(self.response_of(steady).text, "User:anonymous\n150000")
        self.assertEqual((self.response_of(idle).status, idle.recv(1)), (200, b""))
        self.wait_connections("probes", 0)
        self.assertRaises((http.client.IncompleteRead, ConnectionError), self.response_of, deaf)
        self.kafka_produce(node, "t", [b"late"])
        self.assertEqual(self.read(poll).text, "late\n")

    def test_reloads_and_a_stop_with_open_requests(self):
        node = self.start(sets=["node.drain_timeout_ms=4000"])
        self.cli(node, "topic", "create", "empty")
        acknowledged, done = [], threading.Event()

        def post(name):
            for number in range(1000000):
                self.assertEqual(self.call("/topics/t", f"{name}{number}").status, 200)
                acknowledged.append(f"{name}{number}")
                if done.is_set():
                    return

        poll, held = self.send("/topics/empty"), self.send("/hold")
        node.wait_log("probe_held")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            posts = [pool.submit(post, name) for name in "ab"]
            try:
                harness.until("records are stored", lambda: acknowledged)
                self.configure(instances(wait_ms=500000, probe=shutil.copy(f"{PLUGINS}/http_probe.so", self.folder)))
                self.assertRegex(self.cli(node, "reload").out, r"(?m)^api +replaced")
                self.assertEqual(self.read(poll).status, 200)
                self.assert_refused(self.read(held), 503, "stopping")
            finally:
                done.set()
        for future in posts:
            future.result()
        self.assertEqual(sorted(self.stored()), sorted(acknowledged))

        poll, held = self.send("/topics/empty"), self.send("/hold")
        harness.until("it is held", lambda: len(node.events("probe_held")) == 2)
        self.assertEqual(self.call("/topics/none").status, 404)
        self.assertEqual(node.stop(), 0)
        self.assertEqual((self.read(poll).status, self.read(held).status), (200, 503))


class Hang(HttpCase):
    def test_it_is_named_and_can_be_replaced(self):
        node = self.start(sets=["node.drain_timeout_ms=2000"])
        self.send("/hang")
        node.wait_log("plugin_stalled", instance="probe")
        self.assertIn("a call of probe", node.get("/ready")[1])

        self.configure(instances(probe=shutil.copy(f"{PLUGINS}/http_probe.so", self.folder)))
        self.cli(node, "reload")
        node.wait_log("reloaded")
        self.assertEqual({line["instance"] for line in node.events("plugin_not_stopped")}, {"probe", "probes"})
        self.assertEqual(self.call("/echo").status, 200)
        self.assertNotIn("plugin_stalled", node.get("/ready")[1])
        node.kill()


ATTACKS = """(async url => {
    const loaded = (tag, more) => new Promise(end => document.body.append(
        Object.assign(document.createElement(tag), {onload: end, onerror: end}, more)));
    await Promise.allSettled([
        fetch(url), fetch(url, {mode: 'no-cors'}), fetch(url, {method: 'POST', body: 'plain'}),
        fetch(url, {method: 'POST', body: 'opaque', mode: 'no-cors'}),
        fetch(url, {method: 'POST', body: 'json', headers: {'Content-Type': 'application/json'}}),
    ]);
    for (const tag of ['img', 'script', 'iframe']) await loaded(tag, {src: url + '?' + tag});

    await loaded('iframe', {name: 'sink'});
    const form = Object.assign(document.createElement('form'),
        {action: url, method: 'POST', enctype: 'text/plain', target: 'sink', innerHTML: '<input name=form>'});
    document.body.append(form);
    form.submit();
})"""


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class WebPages(HttpCase):
    def test_only_a_configured_page_writes_and_reads(self):
        site = self.enterContext(Site("<meta name=referrer content=no-referrer><body>"))
        friend = f"http://friend.example:{site.port}"
        node = self.start(f'origins = ["{friend}"];', host="0.0.0.0")
        port = self.port("/topics")
        self.call("/topics/t", "secret")

        def responses(status):
            return node.metric(f'streamit_http_api_responses_total{{listener="api",status="{status}"}}')

        chromium = browser.Browser(self.folder, "--host-resolver-rules=MAP * 127.0.0.1")
        self.addCleanup(chromium.close)

        # Only the first name gets Sec-Fetch-Site.
        for host in ("127.0.0.1", "streamit"):
            url, before = f"http://{host}:{port}/topics/t", responses("4xx")
            page = chromium.page()
            page.open(f"http://evil.example:{site.port}/")
            page.run(f"{ATTACKS}('{url}')")
            harness.until("all attacks are refused", lambda: responses("4xx") >= before + 9)
            page.run(f"location = '{url}'")
            page.wait("document.body?.innerText.includes('origins')")

        # After DNS rebinding, the name of the page leads to the port. The refusal stands in for that page.
        page = chromium.page()
        page.call("Page.setBypassCSP", enabled=True)
        page.open(f"http://evil.example:{port}/")
        self.assertEqual(page.run("origin"), f"http://evil.example:{port}")
        for options in (
            "",
            "method: 'POST', body: 'rebound'",
            "headers: {'User-Agent': 'curl', 'Accept-Language': ''}",
        ):
            attempt = f"fetch('/topics/t', {{referrerPolicy: 'no-referrer', {options}}})"
            self.assertEqual(page.run(attempt + ".then(response => response.status)"), 403)
        self.assertEqual(responses("2xx"), 1)

        page = chromium.page()
        page.open(friend)
        url = f"http://streamit.example:{port}/topics/t"
        post = "{method: 'POST', body: 'hello', credentials: 'include', headers: {'Content-Type': 'application/json'}}"
        self.assertEqual(page.run(f"fetch('{url}', {post}).then(response => response.json())")["offset"], 1)
        self.assertEqual(page.run(f"fetch('{url}').then(response => response.text())"), "secret\nhello\n")

        page = chromium.page()
        page.open(f"http://127.0.0.1:{port}/topics/t")
        self.assertEqual(page.run("document.body.innerText").split(), ["secret", "hello"])


if __name__ == "__main__":
    harness.main()
