#!/usr/bin/env tests/python
"""The login page of the web console, and its users, rules and quotas."""

import json
import os
import unittest

import browser
import harness
from console_actions import ALLOW, BrowserCase, Keyboard, act, basic
from console_case import AUTH, rows
from secured_node import PASSWORD, SecuredNodeCase

NAV = "[...$('nav').children].filter(a => a.checkVisibility()).map(a => a.innerText)"
STORED = "[{...sessionStorage}, {...localStorage}, document.cookie]"


def secret(user, password=PASSWORD):
    return f"{user}\0{password}".encode()


class Requests(SecuredNodeCase):
    def plain(self, *sets):
        node = self.node(config=self.config("allow_plaintext = true;"), sets=sets).start()
        self.options = ["--user", "admin", "--password-file", self.password_file, "--allow-plaintext"]
        self.cli(node, "user", "create", "eve", "--new-password-file", self.password_file, options=self.options)
        return node

    def add_rule(self, node, principal, *words):
        self.cli(node, "acl", "add", "--principal", principal, *words, options=self.options)

    def ask(self, node, what, headers, **args):
        status, text = act(node, what, args, headers, method="GET")
        return json.loads(text) if status == 200 else status

    def test_only_a_password_in_the_body_gives_a_token(self):
        node = self.plain()
        status, text = act(node, "login", {}, {**basic("admin"), "Host": "any.example"}, secret("eve"))
        issued = json.loads(text)
        self.assertEqual((status, issued["user"], issued["expires_in_ms"]), (200, "User:eve", 3600000))

        bearer = {"Authorization": f"Bearer {issued['token']}"}
        self.assertEqual(self.ask(node, "session", bearer), {"user": "User:eve", "auth": True, "rights": []})

        for name, status, headers, body in (
            ("a wrong password", 401, basic("admin"), secret("admin", "a guess")),
            ("an empty password", 401, {}, secret("admin", "")),
            ("a renewal", 401, bearer, secret("eve", issued["token"])),
            ("the login of a proxy", 400, basic("admin"), b""),
            ("no zero byte", 400, basic("admin"), b"admin"),
            ("a large body", 400, {"Content-Length": "20000"}, b""),
            ("a form", 403, {"StreamIt-Action": None}, secret("admin")),
            ("another site", 403, {"Sec-Fetch-Site": "cross-site"}, secret("admin")),
        ):
            result = act(node, "login", {}, headers, body)
            self.assertEqual(result[0], status, (name, result))
            self.assertNotIn("~", result[1], name)

        self.assertTrue(self.audit(node, action="login", listener="metrics_prom", name="admin", result="denied"))
        self.assertNotIn(issued["token"].encode(), harness.read(os.path.join(node.data_dir, "audit.log")))

    def test_a_password_needs_tls(self):
        node = self.secured("plugins.metrics_prom.tls=off").start()
        status, text = act(node, "login", {}, body=secret("admin"))
        self.assertEqual(status, 401)
        self.assertIn("without TLS", text)
        self.assertEqual(node.stop(), 0)

        node = self.secured().start()
        self.assertEqual(act(node, "login", {}, body=secret("admin"), tls=node.https)[0], 200)

    def test_asking_for_rights_is_no_refusal(self):
        node = self.plain()
        self.add_rule(node, "eve", "--allow", "read", "--topic", "t", "--group", "g")
        self.assertEqual(self.ask(node, "session", basic("eve"))["rights"], [])

        self.add_rule(node, "eve", "--allow", "create", "--topic", "team.*")
        self.assertEqual(self.ask(node, "session", basic("eve"))["rights"], ["create topic"])
        self.assertEqual(
            self.ask(node, "session", basic("eve"), topic="t", group="other")["rights"],
            ["read topic", "describe topic", "describe_configs topic"],
        )
        self.assertEqual(self.audit(node, result="denied"), [])

    def test_the_rule_that_decides(self):
        node = self.plain()
        self.add_rule(node, "User:*", "--allow", "read", "--topic", "o*")
        self.add_rule(node, "eve", "--allow", "write", "--topic", "orders", "--host", "2001:db8::/32")
        self.add_rule(node, "eve", "--allow", "create", "--cluster")
        self.add_rule(node, "eve", "--deny", "read", "--topic", "old")

        for principal, topic, host, operation, expected in (
            ("eve", "orders", "", "read", [True, "rule: allow User:* read topic o*"]),
            ("eve", "orders", "", "describe", [True, "rule: allow User:* read topic o*"]),
            ("eve", "old", "", "read", [False, "rule: deny User:eve read topic old"]),
            ("eve", "orders", "10.0.0.1", "write", [False, "no rule allows it"]),
            (
                "eve",
                "orders",
                "2001:db8::7",
                "write",
                [True, "rule: allow User:eve from 2001:db8::/32 write topic orders"],
            ),
            ("eve", "new", "", "create", [True, "rule: allow User:eve create cluster"]),
            ("admin", "old", "", "delete", [True, "it is a superuser"]),
            ("nobody", "orders", "", "read", [False, "no such user exists"]),
            ("anonymous", "orders", "", "read", [False, "anonymous clients are refused"]),
        ):
            with self.subTest(principal=principal, topic=topic, host=host, operation=operation):
                shown = self.ask(node, "rights", basic("admin"), principal=f"User:{principal}", topic=topic, host=host)
                self.assertIn([operation, *expected], shown["rows"])

        words = ["acl", "check", "--principal", "eve", "--topic", "old", "--host", "2001:db8::7", "--json"]
        decisions = self.cli(node, *words, options=self.options).json["decisions"]
        shown = self.ask(node, "rights", basic("admin"), principal="User:eve", topic="old", host="2001:db8::7")
        self.assertEqual([[row["operation"], row["allowed"], row["reason"]] for row in decisions], shown["rows"])

        question = {"principal": "User:eve", "topic": "t"}
        self.assertEqual(self.ask(node, "rights", basic("eve"), **question), 403)
        too_long = {"principal": "U:" + "x" * 300}, {"topic": "x" * 300}
        for change in {"principal": "User:*"}, {"topic": ""}, {"host": "10.0.0.0/8"}, *too_long:
            self.assertEqual(self.ask(node, "rights", basic("admin"), **{**question, **change}), 400, change)

    def test_bad_arguments_change_nothing(self):
        node = self.plain(ALLOW)
        valid = {"name": "User:eve", "rule.0": "allow,read,topic,t"}
        for what, args, body, status, text in (
            ("user_create", {"name": "bob"}, b"short", 400, "password must have"),
            ("user_create", {"name": "bob"}, b"long enough\0more", 400, "zero byte"),
            ("user_create", {"name": "bob", "password": PASSWORD}, b"", 400, "unknown argument"),
            ("user_create", {"name": "eve"}, b"another password", 409, "exists"),
            ("user_delete", {"name": "eve", "confirm": "bob"}, b"", 400, "confirm"),
            ("acl_add", {"name": "User:eve"}, b"", 400, "1 to 1000 rules"),
            ("acl_add", {**valid, "rule.1": "permit,read,topic,t"}, b"", 400, "rule.1: expected"),
            ("acl_add", {**valid, "rule.1": "allow,read,user,admin"}, b"", 400, "needs a resource"),
            ("acl_remove", valid, b"", 404, "no rule allows"),
            ("quota_set", {"name": "User:eve", "producer_byte_rate": "fast"}, b"", 400, "producer_byte_rate"),
            ("quota_set", {"name": "User:eve", "request_percentage": "nan"}, b"", 400, "request_percentage"),
        ):
            result = act(node, what, args, basic("admin"), body)
            self.assertEqual(result[0], status, (args, result))
            self.assertIn(text, result[1])
        self.assertEqual(
            [self.ask(node, what, basic("admin"))["found"] for what in ("users", "acls", "quotas")], [2, 0, 0]
        )


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class InBrowser(BrowserCase):
    def at_login(self, keys, node, at=""):
        keys.page.call("Page.navigate", url="about:blank")
        keys.page.open(f"http://{node.http}/#{at}")
        keys.page.wait("document.querySelector('.login')")

    def submit_login(self, keys, **fields):
        page = keys.page
        for name, text in fields.items():
            keys.tab_to(f".login [name={name}]")
            page.call("Input.dispatchKeyEvent", type="keyDown", commands=["selectAll", "deleteBackward"])
            page.call("Input.insertText", text=text)
        page.press("Enter")

    def enter(self, keys, **fields):
        """Fill in the login page by keyboard, and submit it. @return the error, or "" after the login"""
        page = keys.page
        self.submit_login(keys, **fields)
        page.wait(
            "document.querySelector('.login:not([aria-busy]) .problem')"
            " || typeof state === 'object' && state.page?.loaded && session.hasAuth && !document.querySelector('.locked')"
        )
        return page.run("document.querySelector('.login .problem')?.innerText ?? ''")

    def press(self, keys, selector, text):
        keys.tab_to(selector, text)
        keys.page.press("Enter")

    def expect_login(self, keys, reason):
        keys.page.wait(f"document.querySelector('.login [role=alert]')?.textContent.includes({json.dumps(reason)})")
        self.assertEqual(keys.page.run(STORED), [{}, {}, ""])
        keys.page.wait("!document.querySelector('dialog')")
        self.assertNotIn("Topic", keys.page.run("document.body.innerText"))

    def secured_cluster(self):
        keys = self.start(secured=True)
        self.populate("g")
        self.streamit("user", "create", "eve", "--new-password-file", self.password_file)
        self.grant("--allow", "read", "--topic", "t")
        return keys

    def test_a_login_from_beginning_to_end(self):
        keys = self.secured_cluster()
        page = keys.page

        self.at_login(keys, self.first, "topic=t")
        self.assertEqual(page.run("document.body.innerText").split("\n")[:2], ["StreamIt", "Log in"])
        self.assertNotRegex(page.run("document.body.innerText"), "Critical|problem|Loading")
        self.assertIn("Wrong user name or password", self.enter(keys, user="eve", password="a guess"))
        self.assertEqual(self.enter(keys, password=PASSWORD), "")

        # The shared address has survived, and she is offered only what she may do.
        self.assertEqual(page.run("[$('user').innerText, state.page.title]"), ["eve", "t"])
        self.assertEqual(page.run(NAV), ["Overview", "Topics", "Schemas", "Groups", "Transactions"])
        self.assertEqual(keys.offered(), [])
        self.grant("--allow", "write", "--topic", "t")
        harness.until("the new right has its button", lambda: keys.offered() == ["Send a record"])
        self.assertIn("Sent", keys.do("Send", value="x"))

        stored, *others = page.run(STORED)
        self.assertEqual((list(stored), others), (["token"], [{}, ""]))
        self.assertNotIn(PASSWORD, stored["token"])
        headers = [event["response"]["headers"] for event in page.events("Network.responseReceived")]
        self.assertFalse([one for one in headers if "WWW-Authenticate" in one or "Set-Cookie" in one])

        # The token outlasts a reload and a restart.
        self.assertEqual(self.first.stop(), 0)
        self.assertEqual(self.audit(self.first, principal="User:eve", result="denied"), [])
        page.wait("$('problems').innerText.includes('does not answer')")
        self.first.start()
        keys.open(self.first, "topics")
        self.assertEqual(page.run("$('user').innerText"), "eve")

        # Another node accepts it too, although its console is read-only.
        self.at_login(keys, self.all[2])
        self.press(keys, ".login button", "Use a token")
        self.assertIn("not valid", self.enter(keys, token="eve~1~" + "0" * 32))
        self.assertEqual(self.enter(keys, token=stored["token"]), "")
        self.press(keys, "#login", "Log out")
        self.expect_login(keys, "")

        # That has revoked the token on the first node too.
        self.at_login(keys, self.first, "topic=t")
        self.expect_login(keys, "revoked by a logout")
        self.assertEqual(self.enter(keys, user="eve", password=PASSWORD), "")

        # A new password, and a deletion, end the login of an open page.
        keys.open(self.first, "topic=t")
        keys.begin("Send")
        self.streamit("user", "create", "eve", "--replace", "--new-password-file", self.write("new", "a new password"))
        self.expect_login(keys, "not valid")
        self.assertEqual(self.enter(keys, password="a new password"), "")
        self.streamit("user", "delete", "eve")
        self.expect_login(keys, "not valid")
        self.assertEqual(page.events("Runtime.exceptionThrown"), [])

    def alone(self, config=harness.CONFIG):
        node = self.node(config=config, sets=[ALLOW]).start()
        self.browser = browser.Browser(self.folder)
        self.addCleanup(self.browser.close)
        return node, Keyboard(self.browser.page())

    def test_a_token_expires_where_anonymous_clients_are_allowed(self):
        node, keys = self.alone(self.config('allow_plaintext = true; anonymous = "rules"; token_lifetime_ms = 1000;'))
        keys.open(node, "topics")
        self.press(keys, "#login", "Log in")
        self.submit_login(keys, user="admin", password=PASSWORD)

        self.expect_login(keys, "has expired")
        self.assertEqual(keys.page.run("document.activeElement.name"), "password")

    def test_a_secret_that_never_expires_is_not_stored(self):
        plugin = f'auth_list: {{ file = "{AUTH}"; users: ( {{ token = "secret"; principal = "User:root"; }} ); }};'
        text = harness.read(harness.CONFIG).decode().replace("plugins: {", f"plugins: {{ {plugin}", 1)
        node, keys = self.alone(self.write("list.cfg", text.replace("broker: {", 'broker: { auth = "auth_list";', 1)))

        keys.open(node, "topics")
        self.press(keys, "#login", "Log in")
        self.assertEqual(self.enter(keys, user="anybody", password="secret"), "")
        self.assertEqual(keys.page.run(f"[$('login').innerText, {STORED}]"), ["Log out", [{}, {}, ""]])

    def test_a_node_without_users(self):
        node, keys = self.alone()
        keys.open(node, "users")
        self.assertEqual(
            keys.page.run("[$('no-users').innerText, $('account').hidden]"), ["This node has no users.", True]
        )
        self.assertEqual(keys.offered(), ["Set a quota"])
        self.assertEqual(keys.do("Set a quota", client_id="app", consumer_byte_rate="500k"), "Set the quota.")
        self.listed(keys, "quotas", 4, [["", "app", "", "500 KiB/s"]])

    # ---- users, rules and quotas ----

    def listed(self, keys, table, columns, expected):
        cells = f"{rows('#' + table)}.filter(row => row.length > 1).map(row => row.slice(0, {columns}))"
        keys.page.wait(f"JSON.stringify({cells}) === JSON.stringify({json.dumps(expected)})")

    def in_row(self, keys, table, number, label, **fields):
        self.press(keys, f"#{table} tr:nth-child({number}) button", label)
        keys.page.wait("document.querySelector('dialog [type=submit]:enabled')")
        keys.fill(**fields)

    def tick(self, keys, *operations):
        for operation in operations:
            keys.tab_to(f"dialog [name={operation}]")
            for kind in "keyDown", "keyUp":
                keys.page.call("Input.dispatchKeyEvent", type=kind, key=" ", text=" ", windowsVirtualKeyCode=32)

    def stored(self):
        """Users, rules and quotas, as another node has them."""
        return [
            json.loads(act(self.all[3], what, {}, basic("admin"), method="GET")[1])["rows"]
            for what in ("users", "acls", "quotas")
        ]

    def test_users_rules_and_quotas(self):
        keys = self.secured_cluster()
        self.at_login(keys, self.first, "users")
        self.assertEqual(self.enter(keys, user="admin", password=PASSWORD), "")

        self.check_creation(keys)
        before = self.stored()
        self.check_without_the_right()
        self.attack(keys.page)
        self.assertEqual(self.stored(), before)

        keys.open(self.first, "users")
        self.check_removal(keys)
        self.assertEqual(keys.page.events("Runtime.exceptionThrown"), [])

        lines = self.audit(self.first, listener="metrics_prom")
        changes = {
            ("create", "bob"),
            ("alter", "bob"),
            ("delete", "bob"),
            ("alter_configs", "quota principal User:bob"),
        }
        changes |= {(action, "allow User:bob read group g") for action in ("create", "delete")}
        for principal, result in ("User:admin", "done"), ("User:eve", "denied"):
            found = {
                (line["action"], line.get("name"))
                for line in lines
                if (line.get("principal"), line["result"]) == (principal, result)
            }
            self.assertLessEqual(changes, found, result)

    def check_creation(self, keys):
        self.assertEqual(keys.do("Create a user", user="bob", password="bob's password", again="a typo"), "")
        keys.fill(again="bob's password")
        self.assertEqual(keys.submit(), "Created the user bob.")
        self.listed(keys, "users", 1, [["admin"], ["bob"], ["eve"]])
        self.assertEqual(act(self.all[2], "login", {}, body=secret("bob", "bob's password"))[0], 200)

        self.in_row(keys, "users", 2, "Password", password=PASSWORD, again=PASSWORD)
        self.assertEqual(keys.submit(), "Changed the password of bob.")
        self.assertEqual(keys.page.run("document.activeElement.innerText"), "Password")
        self.assertEqual(act(self.all[2], "login", {}, body=secret("bob"))[0], 200)

        self.in_row(keys, "users", 2, "Add rules", group="g")
        self.tick(keys, "read", "write")
        self.assertIn('No rule results for "write"', keys.submit())
        keys.fill(topic="t*")
        self.assertEqual((len(keys.preview()), keys.submit()), (3, "Added 3 rules."))

        self.in_row(keys, "users", 2, "Rights", topic="t")
        self.assertEqual(keys.submit(), "")
        self.assertIn(["write", "allowed", "rule: allow User:bob write topic t*"], keys.preview())
        self.assertIn(["delete", "denied", "no rule allows it"], keys.preview())
        keys.cancel()

        self.assertEqual(
            keys.do("Set a quota", principal="bob", producer_byte_rate="10 MiB/s", request_percentage="50"),
            "Set the quota.",
        )
        self.listed(keys, "quotas", 5, [["User:bob", "", "10 MiB/s", "", "50%"]])
        self.in_row(keys, "quotas", 1, "Change", consumer_byte_rate="1k", request_percentage="")
        self.assertEqual(keys.submit(), "Set the quota.")
        self.assertEqual(self.stored()[2], [["User:bob", False, 10 << 20, 1024, 0, 0]])

    def check_without_the_right(self):
        """Eve may see all three lists, but change none."""
        self.grant("--allow", "describe", "--cluster", "--full")
        self.grant("--allow", "describe_configs", "--cluster")
        keys = Keyboard(self.browser.page())
        self.at_login(keys, self.first, "users")
        self.assertEqual(self.enter(keys, user="eve", password=PASSWORD), "")
        self.assertEqual(set(keys.offered()), {"Rights", "Check rights"})

        keys.show_forbidden()
        self.assertIn("may not", keys.do("Create a user", user="bob", password=PASSWORD, again=PASSWORD))
        keys.cancel()
        for table, number, label, fields in (
            ("users", 2, "Password", {"password": "her own choice", "again": "her own choice"}),
            ("users", 2, "Delete", {"confirm": "bob"}),
            ("users", 2, "Add rules", {"group": "g"}),
            ("acls", 1, "Remove", {}),
            ("quotas", 1, "Change", {"producer_byte_rate": "1"}),
            ("quotas", 1, "Remove", {}),
        ):
            self.in_row(keys, table, number, label, **fields)
            if label == "Add rules":
                self.tick(keys, "read")
            self.assertIn("User:eve may not", keys.submit(), label)
            keys.cancel()

        self.streamit("acl", "remove", "--principal", "eve", "--allow", "describe,describe_configs", "--cluster")
        keys.page.call("Page.navigate", url="about:blank")

    def check_removal(self, keys):
        self.in_row(keys, "acls", 1, "Remove")
        self.assertEqual(
            (keys.preview(), keys.submit()), ([["User:bob", "allow", "read", "group g"]], "Removed the rule.")
        )
        self.in_row(keys, "quotas", 1, "Remove")
        self.assertEqual(keys.submit(), "Removed the quota.")

        self.in_row(keys, "users", 2, "Delete", confirm="bob")
        self.assertEqual((len(keys.preview()), keys.submit()), (2, "Deleted the user bob."))
        self.assertEqual(
            self.stored(), [[["admin", True], ["eve", False]], [["User:eve", "allow", "read", "topic", "t"]], []]
        )


if __name__ == "__main__":
    harness.main()
