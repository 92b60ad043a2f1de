#!/usr/bin/env tests/python
"""The live page of docs/guides/http.md in Chromium: its login, lost connections, and pages of other origins.

The page runs unchanged. Chromium maps its host names to a site and to a link in front of the node."""

import contextlib
import json
import ssl
import unittest

import browser
import guides
import harness
import http_records
from secured_node import PASSWORD, SecuredNodeCase, rule
from uplink import Uplink
from web_site import Site

SHOP, NODE = "https://shop.example.com", "streamit.example.com:8082"
URL = f"https://{NODE}/topics/orders/records?from=beginning"
PARTITIONS = 12
SHOWN = "[...orders.children].map(item => item.textContent)"

# The ways in which a page can ask for the records, with the browser's stored login. Each gives what the page learns.
READS = """(url => Promise.all([
    new Promise(end => {
        const source = new EventSource(url, {withCredentials: true});
        source.onmessage = event => { source.close(); end(event.data); };
        source.onerror = () => { source.close(); end(''); };
    }),
    ...['cors', 'no-cors'].map(mode => fetch(url, {mode, credentials: 'include'}).then(r => r.text(), () => '')),
    ...['script', 'iframe'].map(tag => new Promise(end => {
        const element = Object.assign(document.createElement(tag), {src: url, onerror: () => end('')});
        element.onload = () => end(element.contentDocument?.body.innerText ?? '');
        document.body.append(element);
    })),
]))"""


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class PageCase(SecuredNodeCase):
    def configure(self, listener):
        return harness.with_plugins(self.folder, http_records.instances(listener=listener))

    def start(self):
        """A node with the topic `orders`, which eve may read, and a browser."""
        self.server, self.admin, _ = self.populated(
            harness.fixed_port(),
            f"plugins.transport_http.port={harness.reserve_port()}",
            *self.ca.sets("transport_http"),
            base=self.configure(f'origins = [ "{SHOP}" ];'),
        )
        self.admin.call("CreateTopic", name="orders", partitions=PARTITIONS)
        self.right = rule("User:eve", "read", "topic", "orders")
        self.admin.call("AddAcls", acls=[self.right])
        self.sent = []

        self.link = Uplink()
        self.addCleanup(self.link.close)
        self.link.target = http_records.address(self.server)

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*self.ca.node(2))
        site = self.enterContext(Site(guides.block("http.md", "html"), tls))
        rules = f"--host-resolver-rules=MAP {NODE} {self.link.address}, MAP * 127.0.0.1:{site.port}"
        self.chromium = browser.Browser(self.folder, rules, "--no-proxy-server", "--ignore-certificate-errors")
        self.addCleanup(self.chromium.close)

    def post(self, *values):
        """Store the values in the partitions, in turn."""
        with contextlib.closing(http_records.Client(self.server, self.ca.context(), ("admin", PASSWORD))) as client:
            for value in values:
                path = f"orders?partition={len(self.sent) % PARTITIONS}"
                self.assertEqual(client.post(path, value.encode(), content_type="text/plain").status, 200)
                self.sent.append(value)

    def post_numbered(self, count):
        self.post(*(f"order {len(self.sent) + number}" for number in range(count)))

    def log_in(self, *logins, notice="Live"):
        """Open the page, and fill in one password dialog with each login. Any later dialog is cancelled."""
        page, logins, answered = self.chromium.page(), list(logins), set()
        page.call("Fetch.enable", handleAuthRequests=True, patterns=[{"urlPattern": f"https://{NODE}/*"}])
        page.open(SHOP)

        def has_notice():
            for number, event in enumerate(page.events("Fetch.requestPaused")):
                if ("request", number) not in answered:
                    answered.add(("request", number))
                    page.call("Fetch.continueRequest", requestId=event["requestId"])

            for number, event in enumerate(page.events("Fetch.authRequired")):
                if ("dialog", number) not in answered:
                    answered.add(("dialog", number))
                    answer = {"response": "CancelAuth"}
                    if logins:
                        answer = dict(zip(("username", "password"), logins.pop(0)), response="ProvideCredentials")
                    page.call("Fetch.continueWithAuth", requestId=event["requestId"], authChallengeResponse=answer)
            return page.run("notice.textContent").startswith(notice)

        harness.until(lambda: f"the page shows {notice}: {page.complaints()}", has_notice)
        self.assertEqual(logins, [])
        page.call("Fetch.disable")
        return page

    def assert_shows_all(self, page):
        """The page has each order once, and those of a partition in their order."""
        page.wait(f"{json.dumps(self.sent[-PARTITIONS:])}.every(value => {SHOWN}.includes(value))")
        shown = page.run(SHOWN)
        self.assertCountEqual(shown, self.sent)
        for partition in range(PARTITIONS):
            wanted = self.sent[partition::PARTITIONS]
            self.assertEqual([value for value in shown if value in wanted], wanted)


class Connections(PageCase):
    def lose(self, page, write):
        """The node sends what `write` stores, but that never arrives. Then the connection breaks."""
        carried = self.link.down.carried
        self.link.cut(self.link.down)
        write()
        harness.until("the node has sent something", lambda: self.link.down.carried > carried)
        self.link.reset()
        page.wait("notice.textContent === 'Reconnecting'")

    def heal(self):
        """A connection that has begun during the cut would wait for a timeout."""
        self.link.heal()
        self.link.reset()

    def test_it_misses_and_repeats_nothing(self):
        self.start()
        page = self.log_in(("eve", "a guess"), ("eve", PASSWORD))

        # It then gets more of each partition than its URL asks for, so only its cursor can be the start.
        self.post_numbered(1)
        self.assert_shows_all(page)
        self.lose(page, lambda: self.post_numbered(11 * PARTITIONS))
        self.heal()
        self.assert_shows_all(page)

        # The connection breaks in the middle of an event.
        self.link.bytes_per_s, carried = 20000, self.link.down.carried
        self.post("x" * 500000)
        harness.until("a part has passed", lambda: self.link.down.carried > carried + 20000)
        self.link.reset()
        self.link.bytes_per_s = float("inf")
        self.post_numbered(PARTITIONS)
        self.assert_shows_all(page)

        self.lose(page, lambda: self.post_numbered(5))
        self.server.kill()
        self.heal()
        self.server.start()
        self.post_numbered(PARTITIONS)
        self.assert_shows_all(page)
        self.assertEqual(page.run("notice.textContent"), "Live")

    def test_records_stay_text_and_a_gap_is_shown(self):
        self.start()
        self.post("<img src=x onerror='window.ran = 1'>", "</li></script><script>window.ran = 1</script>")
        page = self.log_in(("eve", PASSWORD))
        self.post("one\n\nevent: gone\ndata: {}\n\nid: 0\r\rdata: two", "&lt; \u2028 \0 Grüße \U0001f4e6", '{"a": 1}')
        self.assert_shows_all(page)
        self.assertEqual(page.run("[orders.querySelectorAll('li *').length, 'ran' in window]"), [0, False])

        shown = page.run(SHOWN)
        self.lose(page, lambda: self.post("deleted"))
        self.admin.call("DeleteRecords", partitions=[{"topic": "orders", "partition": len(shown), "before_offset": 1}])
        self.heal()
        page.wait("notice.textContent.includes('deleted')")
        self.assertEqual(page.run(SHOWN), shown)


class Access(PageCase):
    def test_it_needs_a_login_and_the_right(self):
        self.start()
        self.post("secret")
        self.assertEqual(self.log_in(notice="Refused").run(SHOWN), [])

        page = self.log_in(("eve", PASSWORD))
        self.assert_shows_all(page)
        self.admin.call("RemoveAcls", acls=[self.right])
        page.wait("notice.textContent.startsWith('Refused')")

        with contextlib.closing(http_records.Client(self.server, self.ca.context())) as client:
            for name in "access_token", "token":
                path = f"/topics/orders/records?{name}={self.admin.token}"
                self.assertEqual(client.send("GET", path, accept="text/event-stream").receive().status, 401)

    def reads_of(self, origin):
        page = self.chromium.page()
        page.open(origin)
        return page.run(f"{READS}('{URL}')")

    def test_other_origins_read_nothing(self):
        self.start()
        self.post("secret")
        self.assert_shows_all(self.log_in(("eve", PASSWORD)))

        # The browser now sends the login by itself, so only the origin makes the difference.
        self.assertEqual(["secret" in text for text in self.reads_of(SHOP)[:2]], [True, True])
        for origin in "https://evil.example", "https://blog.example.com", f"{SHOP}:8443", f"{SHOP}.evil.example":
            self.assertEqual(self.reads_of(origin), [""] * 5, origin)

        # A reload can take the origin away again. By default no page reads, and "*" does not cover a stored login.
        for count, listener in enumerate(("", 'origins = [ "*" ];'), 1):
            self.config(base=self.configure(listener))
            self.admin.call("Reload")
            harness.until("the old listener has stopped", lambda: len(self.server.events("reloaded")) == count)
            self.assertEqual(self.reads_of(SHOP), [""] * 5, listener)


if __name__ == "__main__":
    harness.main()
