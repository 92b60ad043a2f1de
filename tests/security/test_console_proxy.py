#!/usr/bin/env tests/python
"""The console's login over HTTPS and through a reverse proxy, with a password and with an identity provider's token."""

import http.client
import http.server
import ssl
import threading
import unittest

import browser
import harness
from console_actions import ALLOW, Keyboard
from oidc_case import OidcCase
from secured_node import PASSWORD

PREFIX = "/kafka"


class Forwarding(http.server.BaseHTTPRequestHandler):
    """A reverse proxy as the guide describes it. It serves the console below PREFIX."""

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {**self.headers, "X-Forwarded-For": "192.0.2.7"}
        node = http.client.HTTPSConnection(self.server.node.http, timeout=harness.WAIT_S, context=self.server.trust)
        try:
            node.request(self.command, self.path.removeprefix(PREFIX), body, headers)
            response = node.getresponse()
            data = response.read()
        finally:
            node.close()

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value)
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(data)

    do_POST = do_GET


class ReverseProxy(http.server.ThreadingHTTPServer):
    def __init__(self, node, authority):
        super().__init__(("127.0.0.1", 0), Forwarding)
        self.node, self.trust = node, authority.context()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.node(8))
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """The browser closes connections when it leaves a page."""

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Logins(OidcCase):
    def enter(self, page, url, **fields):
        """Log in in a tab without a token. @return the error, or "" after the login"""
        page.call("Page.navigate", url="about:blank")
        page.open(url)
        page.wait("document.querySelector('.login')")
        self.assertNotIn("does not use HTTPS", page.run("$('page').innerText"))

        keys = Keyboard(page)
        if "token" in fields:
            keys.tab_to(".login button", "Use a token")
            page.press("Enter")
        for name, text in fields.items():
            keys.tab_to(f".login [name={name}]")
            page.call("Input.insertText", text=text)
        page.press("Enter")

        page.wait("document.querySelector('.login:not([aria-busy]) .problem') || state.page?.loaded")
        return page.run("document.querySelector('.login .problem')?.innerText ?? ''")

    def test_each_login_on_each_way(self):
        node = self.secured(ALLOW, options="", superusers='"admin", "Oidc:root"').start()
        node.wait_log("oidc_keys_fetched")
        self.caller(node).login("admin").call("CreateTopic", name="t", partitions=1)
        proxy = self.enterContext(ReverseProxy(node, self.ca))

        rules = "--host-resolver-rules=MAP console.example 127.0.0.1"
        chromium = browser.Browser(self.folder, rules, "--no-proxy-server", "--ignore-certificate-errors")
        self.addCleanup(chromium.close)

        for origin in f"https://{node.http}", f"https://console.example:{proxy.server_port}{PREFIX}":
            for user, right, wrong in (
                ("admin", {"user": "admin", "password": PASSWORD}, {"user": "admin", "password": "a wrong guess"}),
                ("Oidc:root", {"token": self.token(sub="root")}, {"token": self.token(sub="root", exp=1)}),
            ):
                with self.subTest(origin=origin, user=user):
                    page, url = chromium.page(), f"{origin}/#topic=t"
                    self.assertNotEqual(self.enter(page, url, **wrong), "")
                    self.assertEqual(self.enter(page, url, **right), "")
                    self.assertEqual(page.run("$('user').innerText"), user)

                    self.assertIn("Sent to t", Keyboard(page).do("Send", value=f"{origin} {user}"))
                    page.wait(f"$('records').innerText.includes('{origin} {user}')")
                    self.assertEqual(page.events("Runtime.exceptionThrown"), [])
                    page.call("Page.navigate", url="about:blank")


if __name__ == "__main__":
    harness.main()
