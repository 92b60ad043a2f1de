#!/usr/bin/env tests/python
"""The actions of the web console: their requests, their dialogs, and who cannot cause them."""

import http.client
import json
import random
import unittest
import urllib.parse

import browser
import cluster
import harness
import queue_states
from console_actions import ACTIONS, ALLOW, BrowserCase, act, basic
from secured_node import SecuredNodeCase


class Requests(SecuredNodeCase):
    def with_topic(self, *sets):
        node = self.node(sets=sets).start()
        self.cli(node, "topic", "create", "t")
        return node

    def values(self, node):
        return self.cli(node, "consume", "t", "--from", "beginning", "--until-end").out.splitlines()

    def refused(self, result, status, text=""):
        self.assertEqual(result[0], status, result)
        self.assertIn(text, result[1])

    def test_off_by_default(self):
        node = self.with_topic()
        for what, args in ACTIONS.items():
            self.refused(act(node, what, args), 403, "console_actions")
            self.refused(act(node, what, args, method="GET"), 400, "POST")
        self.assertEqual(self.values(node), [])

    def test_who_may_act(self):
        node = self.with_topic(ALLOW, "plugins.metrics_prom.host_names=ops.example")
        own = f"http://{node.http}"
        cases = {
            "a program": (200, {}),
            "the page": (200, {"Origin": own, "Sec-Fetch-Site": "same-origin"}),
            "a tunnel": (200, {"Host": "localhost:1", "Origin": "http://localhost:1"}),
            "a form": (403, {"StreamIt-Action": None}),
            "another site": (403, {"Origin": "https://evil.example", "Sec-Fetch-Site": "cross-site"}),
            "another port": (403, {"Origin": "http://127.0.0.1:1", "Sec-Fetch-Site": "same-site"}),
            "another port, unmarked": (403, {"Origin": "http://127.0.0.1:1"}),
            "a sandbox": (403, {"Origin": "null"}),
            "rebinding": (403, {"Host": "evil.example", "Origin": "http://evil.example"}),
            "rebinding without an origin": (403, {"Host": "evil.example"}),
            "rebinding to a proxy that sets Host": (403, {"Origin": "http://evil.example"}),
            "a stranger behind a proxy": (403, {"X-Forwarded-For": "192.0.2.1"}),
            "a stranger with a known name": (403, {"Host": "ops.example", "Origin": "http://ops.example"}),
        }
        for name, (status, headers) in cases.items():
            result = act(node, "produce", {"name": "t", "value_len": len(name)}, headers, name.encode())
            self.assertEqual(result[0], status, (name, result))
        for method, status in ("GET", 400), ("HEAD", 400), ("PUT", 405), ("OPTIONS", 405):
            self.refused(act(node, "produce", ACTIONS["produce"], method=method), status)
        self.assertEqual(self.values(node), ["a program", "the page", "a tunnel"])

    def test_behind_a_proxy_that_adds_a_login(self):
        sets = [ALLOW, "plugins.metrics_prom.host_names=ops.example"]
        node = self.node(config=self.config("allow_plaintext = true;"), sets=sets).start()
        proxied = {**basic("admin"), "X-Forwarded-For": "192.0.2.1"}

        for name, status, headers in (
            ("a", 200, {"Origin": "https://any.example", "Sec-Fetch-Site": "same-origin"}),
            ("b", 200, {"Host": "ops.example", "Origin": "http://ops.example"}),
            ("c", 403, {"Host": "evil.example", "Origin": "http://evil.example"}),
            ("d", 403, {"Host": "ops.example", "Origin": "http://ops.example:81"}),
        ):
            self.assertEqual(act(node, "topic_create", {"name": name}, {**proxied, **headers})[0], status, headers)
        self.assertEqual({line["name"] for line in self.audit(node, action="create", resource="topic")}, {"a", "b"})

    def test_bad_arguments_change_nothing(self):
        node = self.with_topic(ALLOW)
        for what, changes, status, text in (
            ("topic_delete", {"confirm": "T"}, 400, "confirm: expected the name"),
            ("topic_delete", {"confirm": ""}, 400, "confirm: missing"),
            ("topic_delete", {"name": "t\0x", "confirm": "t\0x"}, 400, "zero byte"),
            ("topic_delete", {"preview": 1}, 400, "preview: unknown argument"),
            ("topic_purge", {"partition": 1 << 32}, 400, "partition: expected a number"),
            ("topic_purge", {"before": 5}, 409, "5"),
            ("topic_alter", {"set.retention.ms": "soon"}, 400, "retention.ms"),
            ("topic_create", {"name": "t"}, 409, "exists"),
            ("group_reset", {"partition": b"\xff"}, 400, "partition: expected UTF-8"),
            ("group_reset", {"to": "offset"}, 400, "to: expected"),
            ("group_reset", {"topics": "t," * 40}, 400, "topics: more than"),
            ("produce", {"key_len": 1}, 400, "exceed"),
            ("produce", {"partition": 1}, 404, "partition"),
        ):
            with self.subTest(what=what, changes=changes):
                self.refused(act(node, what, {**ACTIONS[what], **changes}), status, text)

        self.refused(act(node, "produce", {"name": "t"}, body=b"\x08h"), 400, "header 1")
        self.refused(act(node, "produce", {"name": "t"}, body=bytes(20002)), 409, "headers")
        self.refused(act(node, "produce", {"name": "t", "value_len": 3 << 20}, body=bytes(3 << 20)), 409, "bytes")
        self.refused(act(node, "produce", {"name": "t"}, {"Content-Length": str(1 << 40)}), 413)
        self.refused(act(node, "produce", {"name": "t"}, {"Transfer-Encoding": "chunked"}), 411)
        self.assertEqual(self.values(node), [])

    def test_unfinished_bodies_have_a_limit(self):
        node = self.with_topic(
            ALLOW, "plugins.metrics_prom.response_bytes_max=8M", "plugins.metrics_prom.timeout_ms=10m"
        )
        held = http.client.HTTPConnection(node.http, timeout=harness.WAIT_S)
        self.addCleanup(held.close)
        large = {"StreamIt-Action": "1", "Content-Length": str(16 << 20), "Expect": "100-continue"}
        held.request("POST", "/console/produce?name=t", headers=large)
        self.assertIn(b" 100 ", held.sock.recv(100))

        self.refused(act(node, "produce", {"name": "t"}, large), 503, "response_bytes_max")
        self.assertEqual([act(node, "produce", ACTIONS["produce"])[0], node.get("/metrics")[0]], [200, 200])
        self.assertEqual(node.stop(), 0)

    def test_every_kind_of_login_over_tls(self):
        node, _, eve = self.populated(ALLOW)
        for headers, certificate in (
            (basic("eve"), None),
            ({"Authorization": f"Bearer {eve.token}"}, None),
            ({}, self.ca.client("app")),
        ):
            for topic, status in ("own", 200), ("secret", 403):
                args = {"name": topic, "value_len": 1 << 20}
                result = act(node, "produce", args, headers, bytes(1 << 20), tls=self.ca.context(certificate))
                self.assertEqual(result[0], status, result)
        self.refused(act(node, "produce", {"name": "own"}, tls=node.https), 401)

        for topic, result in ("own", "allowed"), ("secret", "denied"):
            lines = self.audit(node, listener="metrics_prom", name=topic, result=result)
            self.assertEqual({line["principal"] for line in lines}, {"User:eve", "Cert:app"})

    def test_a_quota_delays_a_record_beyond_the_timeout_of_its_connection(self):
        quota = 'broker: { quotas: ( { client_id = "console"; produce_bytes_per_s = 1024; } );'
        config = self.write("quota.cfg", harness.read(harness.CONFIG).decode().replace("broker: {", quota, 1))
        node = self.node(config=config, sets=[ALLOW]).start()
        self.cli(node, "topic", "create", "t")

        args, body = {"name": "t", "value_len": 1 << 20}, b"x" * (1 << 20)
        self.assertEqual(act(node, "produce", args, body=body)[0], 200)
        self.refused(act(node, "produce", args, body=body), 503, "quota")
        self.assertEqual((len(self.values(node)), node.stop()), (1, 0))


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class InBrowser(BrowserCase):
    def test_an_old_dialog_or_a_forgotten_unit_deletes_nothing(self):
        keys = self.start()
        self.populate()
        keys.open(self.first, "topic=t")
        self.assertIn("such as 7 days", keys.do("Configure", **{"retention.ms": "7"}))

        for label in "Purge", "Delete":
            keys.open(self.first, "topic=t")
            keys.begin(label, confirm="t")
            self.streamit("topic", "delete", "t")
            self.populate()

            self.assertIn("created again", keys.submit())
            self.assertEqual(len(self.records("t", 0)), 2)

    def test_without_logins(self):
        keys = self.start()
        self.populate("g")
        self.attack(keys.page)

        keys.open(self.all[2], "topic=t")
        shown = "[...document.querySelectorAll('.action')].map(button => button.checkVisibility())"
        self.assertEqual(set(keys.page.run(shown)), {False}, "this node is read-only")

        keys.open(self.first, "topic=t")
        self.assertEqual(set(keys.page.run(f"showProblems(), {shown}")), {True}, "a poll does not hide them")

        self.check_topics(keys)
        self.check_sending_again(keys)
        self.check_dead_letters(keys)
        self.check_groups(keys)
        self.assertEqual(keys.page.events("Runtime.exceptionThrown"), [])

    def check_topics(self, keys):
        keys.open(self.first, "topics")
        self.assertIn("exists", keys.do("Create", topic="t", partitions="3", replication="3", **{"retention.ms": "1d"}))
        keys.fill(topic="orders")
        self.assertEqual(keys.submit(), "Created the topic orders.")
        self.assertEqual({row["leader"] for row in self.all.partitions("orders")}, {1, 2, 3})

        self.assertIn("partition 0, offset 0", keys.do("Send", key="k", value="ä\n2", headers="a=b=c", partition="0"))
        self.assertIn("partition 1, offset 0", keys.do("Send", headers="", partition="1", value_format="null"))
        self.assertIn("hex digits", keys.do("Send", key="", partition="2", value_format="hex"))
        keys.fill(value="41 42")
        self.assertIn("partition 2, offset 0", keys.submit())
        (first,), (second,), (third,) = (self.records("orders", partition) for partition in range(3))
        self.assertEqual(
            [(one["key"], one["value"]) for one in (first, second, third)], [("k", "ä\n2"), ("k", None), (None, "AB")]
        )
        self.assertIn('"b=c"', json.dumps(first["headers"]))

        keys.begin("Purge", confirm="order")
        self.assertEqual((keys.preview(), keys.submit()), ([[str(i), "1", "1"] for i in range(3)], ""))
        self.streamit("produce", "orders", "--partition", 1, data=b"after the preview\n")
        keys.fill(confirm="orders")
        self.assertEqual(keys.submit(), "Deleted up to 3 records of orders.")
        self.assertEqual([len(self.records("orders", partition)) for partition in range(3)], [0, 1, 0])

        keys.begin("Configure", partitions="4", **{"retention.ms": "", "max.message.bytes": "4M"})
        self.assertEqual(keys.preview()[:2], [["partitions", "3", "4"], ["retention.ms", "1 day", "7 days (default)"]])
        self.assertIn("Changed", keys.submit())
        self.assertEqual(keys.page.run("document.activeElement.innerText"), "Configure")
        topic = self.get_json("topic", name="orders")
        own = {key: value for key, value, source, _ in topic["settings"] if source == "topic"}
        self.assertEqual((topic["count"], own.get("retention.ms"), own["max.message.bytes"]), (4, None, str(4 << 20)))

        self.assertEqual(keys.do("Delete"), "")
        keys.cancel()
        self.assertEqual(keys.page.run("document.activeElement.innerText"), "Delete")
        self.assertEqual(keys.do("Delete", confirm="orders"), "Deleted the topic orders.")
        self.assertEqual(self.get_json("topic", name="orders"), 404)

    def check_sending_again(self, keys):
        # An empty key, a value of several pieces, and headers that are repeated, null, empty, long and not UTF-8.
        value = b"\xff" + random.Random(1).randbytes(300_000)
        headers = b"\2h\1" + b"\2h\0" + b"\2x\x90\3" + b"\xfe" * 200
        far = next(row["partition"] for row in self.all.partitions("t") if row["leader"] != 1)
        args = {"name": "t", "partition": far, "key_len": 0, "value_len": len(value)}
        self.assertEqual(act(self.first, "produce", args, body=value + headers)[0], 200)

        keys.open(self.first, f"topic=t&partition={far}&offset=2&open=1")
        self.assertEqual(keys.do("Send again"), f"Sent to t: partition {far}, offset 3")
        self.assertEqual(*self.records("t", far)[2:])
        (stored,) = self.get_json("record", topic="t", partition=far, offset=3)["records"]
        self.assertEqual(stored[2:], [[0, ""], [len(value), value[: 1 << 18].hex()], [len(headers), headers.hex()]])

    def check_dead_letters(self, keys):
        self.streamit("topic", "create", "dead")
        for offset, copies in enumerate(("true", "false")):
            topic = f"jobs{offset}"
            self.streamit("topic", "create", topic)
            settings = f"{queue_states.DEAD_LETTER_TOPIC}=dead", f"errors.deadletterqueue.copy.record.enable={copies}"
            queue_states.half_done(self, self.all.servers, self.all.kafka, topic, topic, *settings)
            queue_states.wait_for(self, self.all.servers, topic, dead=1)

            keys.open(self.first, f"topic=dead&partition=0&offset={offset}&open=1")
            self.assertEqual(keys.do("Send again"), f"Sent to {topic}: partition 0, offset 10")
            jobs = self.records(topic, 0)
            self.assertEqual(jobs[10], jobs[2])

        self.streamit("topic", "delete-records", topic, "--before", 5)
        keys.begin("Send again")
        self.assertIn("has no copy", keys.message())

        keys.open(self.first, f"group={topic}")
        self.assertEqual((keys.do("Reset", to="the end"), keys.submit()), ("", f"Reset 1 offset of {topic}."))
        self.assertEqual(self.committed(topic), [11])

    def check_groups(self, keys):
        for group in (f"<b>&a={i}" for i in range(20)):  # until another node is the coordinator
            self.streamit("group", "reset", group, "--topic", "t", "--to", 1)
            if group not in self.get_json("groups")["lag"]:
                break

        keys.open(self.first, urllib.parse.urlencode({"group": group}))
        self.assertEqual(keys.do("Reset"), "")
        self.assertEqual(keys.preview(), [["t", str(i), "1", "0", "reads 1 again"] for i in range(3)])
        keys.fill(partition="1", to="an offset", offset="2")
        self.assertEqual((keys.submit(), keys.preview()), ("", [["t", "1", "1", "2", "skips 1"]]))
        self.assertEqual(self.committed(group), [1, 1, 1])
        self.assertEqual((keys.submit(), self.committed(group)), (f"Reset 1 offset of {group}.", [1, 2, 1]))
        self.assertEqual((keys.do("Reset", to="a time"), keys.submit()), ("", f"Reset 3 offsets of {group}."))
        self.assertEqual(self.committed(group), [0, 0, 0])

        keys.begin("Delete", confirm=group)
        self.assertEqual(len(keys.preview()), 3)
        self.assertEqual(keys.submit(), f"Deleted the group {group}.")
        self.assertEqual(self.get_json("group", name=group), 404)

    def test_with_logins(self):
        keys = self.start(secured=True)
        self.populate("g")
        self.streamit("user", "create", "eve", "--new-password-file", self.password_file)
        self.grant("--allow", "read", "--topic", "t")
        self.grant("--allow", "describe", "--group", "g")
        for host in self.first.http, f"console.example:{cluster.HTTP}":
            self.log_in(keys.page, "eve", host)

        steps = (
            ("topics", "Create", {"topic": "new"}, "Created"),
            ("topic=t&partition=0&offset=0&open=1", "Send again", {}, "Sent"),
            ("group=g", "Reset", {}, "Reset 3"),
            (None, "Delete", {"confirm": "g"}, "Deleted"),
            ("topic=t", "Send", {"partition": "1"}, "Sent"),
            (None, "Purge", {"confirm": "t"}, "Deleted up to 8"),
            (None, "Configure", {"partitions": "4"}, "Changed"),
            (None, "Delete", {"confirm": "t"}, "Deleted"),
        )

        def attempt(at, label, fields, is_forbidden=False):
            if at:
                keys.open(self.first, at)
            if at and is_forbidden:
                self.assertEqual(keys.offered(), [], at)
                keys.show_forbidden()

            # A dialog that begins with a dry run is refused before it has any fields.
            keys.begin(label)
            if is_forbidden and keys.message():
                return keys.message()
            keys.fill(**fields)
            return keys.submit() or keys.submit()

        for *step, _ in steps:
            self.assertIn("User:eve may not", attempt(*step, is_forbidden=True), step)
            keys.cancel()
        self.unchanged()

        # She gets no right on the cluster. Other pages cannot use her login.
        self.grant("--allow", "all", "--topic", "*", "--group", "g")
        self.attack(keys.page)
        for *step, message in steps:
            self.assertRegex(attempt(*step), f"^{message}")

        lines = [
            line for node in self.nodes for line in self.audit(node, principal="User:eve", listener="metrics_prom")
        ]
        expected = {
            ("create", "new"),
            ("write", "t"),
            ("alter", "t"),
            ("delete", "t"),
            ("delete records", "t"),
            ("reset offsets", "g"),
            ("delete", "g"),
        }
        for result in "allowed", "denied":
            self.assertLessEqual(
                expected, {(line["action"], line.get("name")) for line in lines if line["result"] == result}
            )


if __name__ == "__main__":
    harness.main()
