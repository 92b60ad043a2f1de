#!/usr/bin/env tests/python
"""The web console: its data over HTTP, and its page in a browser."""

import base64
import json
import os
import re
import struct
import subprocess
import sys
import unittest
import urllib.error
import urllib.parse
import urllib.request

import browser
import harness
import kafka_wire
import queue_states
from cluster import ClusterCase
from console_actions import ALLOW, act
from console_case import AUTH, BLOCKS, HOSTILE, RECORDS, ConsoleRequests, InBrowser, produce, rows
from grpc_client import Client, pb

LIST = """plugins: {
  auth_list: {
    file = "%s";
    users: ( { token = "secret"; principal = "User:root"; } );
    rights: ( { principal = "User:root"; operation = "all"; }, { principal = "User:anonymous"; operation = "describe"; topic = "open"; } );
  };"""
SHOWN = HOSTILE.replace("\u202e", "\\u202e")
TEXT_LIMIT, PAGE_LIMIT, PAINT_LIMIT_MS = 256, 260_000, 1000

EVENTS = "Array.from(document.querySelectorAll('#events summary > :last-child'), line => line.innerText)"


class Data(ConsoleRequests, harness.TestCase):
    def test_a_change_of_one_rate_keeps_the_others(self):
        node = self.node(sets=[ALLOW]).start()
        rates = {
            "producer_byte_rate": 1000,
            "consumer_byte_rate": 2000,
            "request_percentage": 30,
            "controller_mutation_rate": 4,
        }

        for change in dict(rates), *({key: 2 * rate} for key, rate in rates.items()):
            self.assertEqual(act(node, "quota_set", {"name": "app", "of_client_id": 1, **change})[0], 200)
            rates |= change
            stored = json.loads(act(node, "quotas", {}, method="GET")[1])["rows"]
            self.assertEqual(stored, [["app", True, *rates.values()]])

    def test_answers(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "orders", "--partitions", "2")
        self.cli(
            node,
            "produce",
            "--topic",
            "orders",
            "--partition",
            "1",
            "--key-separator",
            ":",
            data=b"a:1\nb:\xff\x00\n:3\n",
        )
        self.cli(node, "consume", "--topic", "orders", "--group", "g", "--from", "beginning", "--until-end")
        self.cli(node, "produce", "--topic", "orders", "--partition", "1", data=b"4\n")
        status, cluster = self.get(node, "cluster")
        self.assertEqual((status, cluster["node"], cluster["leaderless"], cluster["records"]), (200, 1, 0, True))
        self.assertEqual(
            [(n["id"], n["state"], str(n["port"])) for n in cluster["nodes"]], [(1, "up", node.server.split(":")[-1])]
        )
        self.assertIn(["orders", 2, 1, 0, 0], self.get(node, "topics")[1]["topics"])
        self.assertEqual(
            self.get(node, "topics", find="ORD", limit=5)[1],
            {"count": 2, "found": 1, "topics": [["orders", 2, 1, 0, 0]]},
        )
        (row,) = self.get(node, "topics", internal=0, sizes=1)[1]["topics"]
        self.assertEqual((row[0], row[5], row[6], row[7] > 0, row[8]), ("orders", 2, 4, True, 4))
        partitions = self.get(node, "topic", name="orders")[1]["partitions"]
        self.assertEqual(
            [(p["id"], p["leader"], p["isr"], p["start"], p["end"]) for p in partitions],
            [(0, 1, [1], 0, 0), (1, 1, [1], 0, 4)],
        )
        answer = self.get(node, "node")[1]
        self.assertTrue(any(name.startswith("streamit_disk_free_bytes") for name in answer["metrics"]))
        self.assertIn("ready", [line["event"] for _, line in answer["events"]])
        last = answer["events"][-1][0]
        self.assertEqual([event for event in self.get(node, "node", after=last)[1]["events"] if event[0] <= last], [])
        self.assertEqual(self.get(node, "groups")[1]["groups"], [["g", "empty", 0]])
        self.assertEqual([self.get(node, "groups", find=text)[1]["count"] for text in "Gx"], [1, 0])
        self.assertIn(["orders", 1, 3, 4], [row[:4] for row in self.get(node, "group", name="g")[1]["partitions"]])
        steps = self.search(node, topic="orders", partition=1)
        self.assertEqual((steps[0]["start"], steps[0]["end"]), (0, 4))
        self.assertEqual(
            [(offset, key, value) for step in steps for offset, _, key, value in step["records"]],
            [(0, [1, "a"], [1, "1"]), (1, [1, "b"], [2, None, "ff00"]), (2, [0, ""], [1, "3"]), (3, None, [1, "4"])],
        )
        self.assertEqual(
            [row[0] for row in self.get(node, "records", topic="orders", partition=1, to=2)[1]["records"]], [0, 1]
        )
        for number in (-1 << 63, -1, 0, (1 << 63) - 1, 1 << 64, "x", ""):  # out of range, or no number at all
            for what, name in (
                *(("records", name) for name in ("from", "to", "time", "limit", "partition")),
                ("record", "offset"),
                ("record", "pos"),
                ("topic", "from"),
                ("topics", "limit"),
                ("node", "after"),
                ("node", "since"),
            ):
                self.assertIn(
                    self.get(
                        node, what, **{"topic": "orders", "name": "orders", "partition": 1, "offset": 1, name: number}
                    )[0],
                    (200, 404),
                    (what, name, number),
                )
        for what, args, expected in (
            ("nothing", {}, 404),
            ("topic", {"name": "none"}, 404),
            ("topic", {}, 400),
            ("group", {"name": "none"}, 404),
            ("records", {"topic": "orders", "partition": 2}, 404),
            ("node", {"node": 7}, 404),
            ("users", {}, 501),
            ("records", {"topic": "orders", "text": "x" * 257}, 400),
        ):
            with self.subTest(what=what, args=args):
                status, answer = self.get(node, what, **args)
                self.assertEqual(status, expected, answer)
                self.assertTrue(answer["error"])
        with self.assertRaises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(f"http://{node.http}/console/topics", data=b"x", timeout=30)
        self.assertEqual(caught.exception.code, 405)
        self.assertEqual(node.stop(), 0)

    def test_records_are_shown_on_this_machine_only(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "produce", "--topic", "t", data=b"secret\n")
        self.assertEqual(self.get(node, "records", topic="t")[0], 200)
        for headers in (
            {"Host": "evil.example"},
            {"Host": "127.0.0.1.evil.example:9090"},
            {"X-Forwarded-For": "10.0.0.1"},
        ):
            with self.subTest(headers=headers):
                self.assertEqual(self.get(node, "record", headers, topic="t", offset=0)[0], 403)
                status, answer = self.get(node, "records", headers, topic="t")
                self.assertEqual(status, 403)
                self.assertNotIn("secret", str(answer))
                self.assertFalse(answer["login"], "nobody can log in")
                self.assertFalse(self.get(node, "cluster", headers)[1].get("records"))

    def test_remote_records_need_a_name_of_the_node(self):
        node = self.node(sets=["plugins.metrics_prom.host=0.0.0.0", "plugins.metrics_prom.remote_records=true"]).start()
        self.cli(node, "topic", "create", "--name", "t")
        for host, status in ("localhost:9090", 200), ("192.0.2.1", 200), ("page.example", 403), ("page.local", 403):
            self.assertEqual(
                self.get(node, "records", {"Host": host, "X-Forwarded-For": "192.0.2.2"}, topic="t")[0], status, host
            )

    def test_a_foreign_web_page_reads_nothing(self):
        node = self.node(sets=["plugins.metrics_prom.host_names=ops.example"]).start()
        for what in (
            "cluster",
            "topics",
            "topic",
            "node",
            "groups",
            "group",
            "records",
            "record",
            "transactions",
            "plugins",
            "moves",
            "clients",
            "users",
            "acls",
            "quotas",
            "rights",
            "session",
        ):
            status, answer = self.get(node, what, {"Host": "page.example"})
            self.assertEqual(status, 403, what)
            self.assertIn("host_names", answer["error"])
        self.assertEqual(self.get(node, "topics", {"Host": "ops.example:9090"})[0], 200)

    def test_other_sites_can_only_link_to_the_console(self):
        def status(path, site, mode):
            request = urllib.request.Request(
                f"http://{node.http}{path}", headers={"Sec-Fetch-Site": site, "Sec-Fetch-Mode": mode}
            )
            try:
                with urllib.request.urlopen(request, timeout=harness.WAIT_S) as answer:
                    return answer.status
            except urllib.error.HTTPError as error:
                with error:
                    return error.code

        node = self.node().start()
        for site, mode, expected in (
            ("same-origin", "cors", [200, 200, 200]),
            ("none", "navigate", [200, 200, 200]),
            ("cross-site", "navigate", [200, 200, 403]),
            ("cross-site", "no-cors", [200, 403, 403]),
            ("same-site", "no-cors", [200, 403, 403]),
        ):
            self.assertEqual(
                [status(path, site, mode) for path in ("/", "/metrics", "/console/topics")], expected, (site, mode)
            )

    def search(self, node, **args):
        """The steps of a search in the topic t, from its start to its end."""
        steps = [self.get(node, "records", **{"topic": "t", "from": 0, **args})[1]]
        args.pop("time", None)
        while steps[-1]["next"] < steps[-1]["end"]:
            steps.append(self.get(node, "records", **{"topic": "t", **args, "from": steps[-1]["next"]})[1])
            self.assertGreater(steps[-1]["next"], steps[-2]["next"])
        return steps

    def found(self, node, **args):
        return [row[0] for step in self.search(node, **args) for row in step["records"]]

    def test_filters(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        records = [
            pb.Record(key=b"k%d" % i, value=b"\xff value %d." % i, timestamp_ms=10**12 + i) for i in range(300)
        ]
        records[7].headers.add(key="origin", value=b"shop")
        produce(node, "t", 0, records[:100])
        produce(node, "t", 0, records[100:200], records[200:], compression=pb.COMPRESSION_LZ4)
        for args, expected in (
            ({}, range(300)),
            ({"key": "k12"}, [12]),
            ({"text": "k12"}, [12, *range(120, 130)]),
            ({"text": "e 250."}, [250]),
            ({"text": "shop"}, [7]),
            ({"key": "k12", "text": "shop"}, []),
            ({"key": "K12"}, []),
            ({"filter": '"E 250."'}, [250]),
            ({"filter": "SHOP"}, [7]),
            ({"time": 10**12 + 295}, range(295, 300)),
            ({"time": 10**13}, []),
            ({"from": 298, "limit": 1}, [298, 299]),
        ):
            self.assertEqual(self.found(node, **args), list(expected), args)
        self.assertEqual(len(self.search(node)[0]["records"]), 50)
        last = self.get(node, "records", **{"topic": "t", "from": 100, "to": 190, "last": 1, "limit": 3})[1]
        self.assertEqual(([row[0] for row in last["records"]], last["next"]), ([187, 188, 189], 190))

    def test_a_step_is_bounded(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        produce(node, "t", 0, *[[pb.Record(value=b"x" * (1 << 20))]] * 10, [pb.Record(value=b"x" * 1000 + b"needle")])
        steps = self.search(node, text="needle")
        self.assertLessEqual(max(step["next"] - step["from"] for step in steps), 8)
        self.assertEqual(
            [(row[0], row[3]) for step in steps for row in step["records"]], [(10, [1006, "x" * TEXT_LIMIT])]
        )

    def test_a_huge_compressed_batch_is_not_decompressed(self):
        node = self.node(sets=["broker.max_message_bytes=20M", "plugins.transport_grpc.max_message_bytes=20M"]).start()
        self.cli(node, "topic", "create", "--name", "t")
        produce(
            node,
            "t",
            0,
            *([pb.Record(value=value)] for value in (os.urandom(17 << 20), bytes(17 << 20), b"small")),
            compression=pb.COMPRESSION_LZ4,
        )
        self.assertEqual(sum(step["skipped"] for step in self.search(node)), 2)
        self.assertEqual(self.found(node), [2])

    def test_rights(self):
        text = (
            harness.read(harness.CONFIG)
            .decode()
            .replace("plugins: {", LIST % AUTH, 1)
            .replace("broker: {", 'broker: { auth = "auth_list";', 1)
        )
        config = self.path("node.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(text + '\ntopics: ( { name = "open"; }, { name = "closed"; } );\n')
        node = self.node(config=config).start()
        self.assertEqual([row[0] for row in self.get(node, "topics")[1]["topics"]], ["open"])
        for what, args in ("records", {}), ("records", {"key": "k", "time": 0}), ("record", {"offset": 0}):
            self.assertEqual(self.get(node, what, topic="open", **args)[0], 403, args)
        for what, headers in (("node", None), ("moves", None), ("clients", None), ("topics", {"Host": "page.example"})):
            status, answer = self.get(node, what, headers)
            self.assertEqual((status, answer["login"]), (403, True))
        for credentials in ("Bearer secret", "Basic " + base64.b64encode(b"anybody:secret").decode()):
            # A user who is known may come from anywhere.
            headers = {"Authorization": credentials, "Host": "streamit.example"}
            self.assertEqual({row[0] for row in self.get(node, "topics", headers)[1]["topics"]}, {"open", "closed"})
            self.assertEqual(self.get(node, "records", headers, topic="closed")[0], 200)
        for credentials in (
            "Bearer wrong",
            "Basic " + base64.b64encode(b"anybody:wrong").decode(),
            "Basic",
            "Digest x",
        ):
            status, answer = self.get(node, "topics", {"Authorization": credentials})
            self.assertEqual((status, answer["login"], answer["asks"]), (401, True, None), credentials)
        # Only who wants to log in is asked for a password.
        status, answer = self.get(node, "login")
        self.assertEqual((status, answer["asks"][:5]), (401, "Basic"))
        request = urllib.request.Request(
            f"http://{node.http}/console/login", headers={"Authorization": "Bearer secret"}
        )
        with urllib.request.urlopen(request, timeout=30) as answer:
            self.assertEqual(answer.url, f"http://{node.http}/")

    def test_rights_hold_beyond_a_quota(self):
        text = harness.read(harness.CONFIG).decode().replace("plugins: {", LIST % AUTH, 1)
        quota = 'broker: { auth = "auth_list"; quotas: ( { client_id = "console"; requests_per_s = 1; } );'
        config = self.path("node.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(text.replace("broker: {", quota, 1))
        node = self.node(config=config).start()
        self.assertEqual({self.get(node, "node")[0] for _ in range(10)}, {403})

    def test_a_length_of_nothing(self):
        """Some clients send it with each request."""
        node = self.node().start()
        self.assertEqual(self.get(node, "cluster", {"Content-Length": "0"})[0], 200)

    def test_it_can_be_turned_off(self):
        node = self.node(sets=["plugins.metrics_prom.console=false"]).start()
        for path in ("/", "/console.js", "/console/topics"):
            self.assertEqual(node.get(path)[0], 404)


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Page(InBrowser, harness.TestCase):
    def test_a_tiered_topic(self):
        node = self.node(config=harness.with_store(self.folder)).start()
        self.cli(node, "topic", "create", "old", "--config", "remote.storage.enable=true")
        self.cli(node, "produce", "old", data=b"one\ntwo\n")
        self.cli(node, "topic", "upload", "old")
        self.cli(node, "topic", "restore", "old", "--as", "t")  # its records are only in the store
        page = self.page(node, "topic=t&tab=partitions")
        page.wait(
            f"{rows('#tiers')}[0].slice(0, 3).join() === '0,2,2' && $('tiers').offsetParent && $('page').innerText.includes('in the object store')"
        )
        self.go(page, topic="t", text="tw")
        self.assertEqual(self.shown(page, "Searched"), ["two"])

    def test_a_queue_group(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        queue_states.half_done(self, node, node.kafka, "q", "t")
        page = self.page(node)
        page.wait(f"{rows('#groups')}[0][0] === 'q queue'")
        self.go(page, group="q")
        page.wait(f"{rows('#partitions')}.some(row => row.filter((_, i) => i !== 5).join() === 't,0,1,10,6,2,0,1')")
        self.assertIn(
            ["share.auto.offset.reset", "earliest", "group"], [row[:3] for row in page.run(rows("#settings"))]
        )
        self.assertEqual(page.complaints(), [])

    def test_hostile_texts_are_texts(self):
        node = self.node().start()
        names = ["constructor", "__proto__", "..."]
        for name in names:
            self.cli(node, "topic", "create", "--name", name)
        self.cli(
            node, "produce", "--topic", "__proto__", "--key-separator", "|", data=f"{HOSTILE}|{HOSTILE}\n".encode()
        )
        self.cli(node, "consume", "--topic", "__proto__", "--group", HOSTILE, "--from", "beginning", "--until-end")
        page = self.page(node)
        page.wait(f"{rows('#groups')}.some(row => row[0] === {json.dumps(SHOWN)}) && {rows('#topics')}.length === 3")
        self.assertEqual(set(names), {row[0] for row in page.run(rows("#topics"))})
        self.go(page, topics=1)
        page.run("$('internal').click()")
        page.wait(f"{rows('#topics')}.some(row => row[0] === '__consumer_offsets')")
        self.go(page, groups=1, find=HOSTILE)
        self.listed(page, "#groups", [SHOWN])
        page.run("document.querySelector('#groups a').click()")
        page.wait(f"document.querySelector('h1')?.innerText === {json.dumps('Group ' + SHOWN)}")
        self.assertIn(b"__proto__", self.command(page, "Reset offsets"))
        self.command(page, "Delete the group")
        self.go(page, topic="__proto__", partition=0, offset=0, open=1, text=HOSTILE)
        page.wait(f"{RECORDS}.some(row => row[3] === {json.dumps(SHOWN)} && row[4] === {json.dumps(SHOWN)})")
        page.wait(f"{BLOCKS}[1] === {json.dumps(SHOWN)}")
        self.assertEqual(page.run("document.querySelectorAll('img, main script').length"), 0)
        self.assertIn("StreamIt", page.run("document.title"))
        # Names that are not UTF-8 can have the same key. Their rows must not pile up.
        self.assertEqual(
            page.run(
                """(body => [1, 2, 3].map(() => (fill(body, [['a?', ['1']], ['a?', ['2']]], ''), body.rows.length)))
                                     (document.createElement('tbody'))"""
            ),
            [2, 2, 2],
        )
        # What an injected script could do is forbidden anyhow.
        page.run(
            "document.body.append(Object.assign(document.createElement('script'), {textContent: 'document.title = 1'}))"
        )
        self.assertIn("StreamIt", page.run("document.title"))
        self.assertEqual(
            len([c for c in page.complaints() if "console/group?" not in c.get("url", "")]), 1, page.complaints()
        )

    def test_a_thousand_topics(self):
        node = self.node().start()
        with Client(node) as client:  # together, so that they share the writes to the disk
            calls = [
                client.api.CreateTopic.future(pb.CreateTopicRequest(name=f"topic-{i:04}", partitions=1), timeout=120)
                for i in range(1000)
            ]
            for call in calls:
                call.result()
        page = self.page(node)
        page.wait("document.querySelectorAll('#topics tr').length === 5")
        self.assertLessEqual(page.run("document.documentElement.scrollHeight"), 900)
        self.assertLess(page.received(), PAGE_LIMIT)
        paint = page.run("performance.getEntriesByName('first-contentful-paint')[0].startTime")
        print(f"first paint after {paint:.0f} ms, {page.received()} bytes", file=sys.stderr)
        if harness.FULL:
            self.assertLess(paint, 5 * PAINT_LIMIT_MS)

        self.go(page, topics=1, sort="-topic")
        self.listed(page, "#topics", [f"topic-{i:04}" for i in range(999, 974, -1)])
        self.tab_to(page, "Next")
        self.listed(page, "#topics", [f"topic-{i:04}" for i in range(974, 949, -1)])
        self.assertEqual(page.run("location.hash"), "#topics=1&sort=-topic&page=2")

        # One more topic does not fit into a response, but a search finds it.
        self.cli(node, "topic", "create", "z")
        page.wait("$('page').innerText.includes('Search to find the other 1.')")
        listed = {row[0] for row in page.run("ask('topics', {internal: 0})")["topics"]}
        (missing,) = {"z", *(f"topic-{i:04}" for i in range(1000))} - listed
        self.go(page, topics=1, find=missing)
        self.listed(page, "#topics", [missing])
        self.assertEqual(page.complaints(), [])

    def test_by_keyboard(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "orders")
        self.cli(node, "produce", "--topic", "orders", data=b"hello\n")
        self.cli(node, "topic", "create", "order-state", "--config", "cleanup.policy=compact")
        self.cli(node, "topic", "create", "other")
        page = self.page(node)

        self.tab_to(page, "Topics")
        self.listed(page, "#topics", ["order-state", "orders", "other"])
        self.assertEqual([row[2:4] for row in page.run(rows("#topics"))[:2]], [["1", "compact"], ["1", "delete"]])
        self.find(page, "ORD")
        self.tab_to(page, "Size")
        self.listed(page, "#topics", ["orders", "order-state"])

        self.tab_to(page, "orders")
        self.assertEqual(self.shown(page, "1 record."), ["hello"])
        self.tab_to(page, "\n".join(page.run(RECORDS)[0]))
        page.wait(f"{BLOCKS}[0] === 'hello'")

        # Back restores the search, the order and the focus, also if a poll is due while the list is loading.
        page.run(
            """window.askAtOnce = ask;
            ask = (what, ...rest) => sleep(what === 'topics' ? 1.5 * TICK_MS : 0).then(() => askAtOnce(what, ...rest));
            history.back()"""
        )
        self.listed(page, "#topics", ["orders", "order-state"])
        page.run("ask = askAtOnce")
        self.assertEqual(page.run("[location.hash, $('find').value]"), ["#topics&find=ORD&sort=-size", "ORD"])
        page.wait("document.activeElement.innerText === 'orders'")

        # A row keeps the focus when a refresh moves it.
        page.press("Tab")
        produce(node, "order-state", 0, [pb.Record(key=b"k", value=bytes(1000))])
        self.listed(page, "#topics", ["order-state", "orders"])
        self.assertEqual(page.run("document.activeElement.innerText"), "order-state")
        self.assertEqual(page.complaints(), [])

    def test_a_lag_that_lacks_partitions_says_so(self):
        node = self.node(sets=["broker.group_initial_rebalance_delay_ms=0"]).start()
        self.cli(node, "topic", "create", "t", "--partitions", 3)
        for partition in 0, 1:
            produce(node, "t", partition, [pb.Record(value=b"x")] * 5)
        for group, partition in ("slow", 0), ("stopped", 0), ("whole", 0), ("whole", 1):
            self.cli(node, "group", "reset", group, "--topic", "t", "--partition", partition, "--to", 3)

        wire = self.enterContext(kafka_wire.Connection(node.kafka))
        offer = [{"name": "range", "metadata": struct.pack(">hih1si", 0, 1, 1, b"t", -1)}]
        for group in "slow", "stuck", "whole":
            join = {"group_id": group, "session_timeout_ms": 600000, "protocol_type": "consumer", "protocols": offer}
            member = harness.until("the join", lambda: wire.call("JoinGroup", 0, **join)["member_id"])
            wire.call("SyncGroup", 0, group_id=group, member_id=member, generation_id=1, assignments=[])

        listed = self.cli(node, "group", "list", "--json").json["groups"]
        self.assertEqual(
            {row["group"]: (row["lag"], row.get("incomplete")) for row in listed},
            {
                "slow": (2, "1 of 3 partitions without an offset"),
                "stopped": (2, "2 of 3 partitions without an offset"),
                "stuck": (None, "2 of 3 partitions without an offset"),
                "whole": (4, None),
            },
        )

        page = self.page(node, "groups")
        lags = {"slow": "at least 2", "stopped": "at least 2", "stuck": "not known", "whole": "4"}
        # Until the groups have arrived, the table has a row with fewer cells.
        harness.until("the list", lambda: {row[0]: row[3] for row in page.run(rows("#groups")) if row[3:]} == lags)
        for group, lag in lags.items():
            self.go(page, group=group)
            page.wait(f"document.title.includes('{group}') && document.body.innerText.includes('· lag {lag}')")
            self.assertEqual(page.run("$('trend').hidden"), group != "whole")

    def test_groups_and_clients(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        for group in "slow", "-fast":
            self.cli(node, "produce", "t", data=b"x\n", options=["--client-id", "<b>shop"])
            self.cli(node, "consume", "t", "--group", group, "--from", "beginning", "--until-end")

        page = self.page(node, "clients&find=shop")
        self.listed(page, "#clients", ["<b>shop"])

        def lag_rises():
            produce(node, "t", 0, [pb.Record(value=b"x")])
            return {row[0]: row[-1] for row in page.run(rows("#groups"))} == {"slow": "rising", "-fast": "rising"}

        self.go(page, groups=1)
        harness.until("both groups fall behind", lag_rises)
        for lags, word in ([9, 7, 4, 0], "falling"), ([1, 9, 2, 8], "steady"), ([1, 9], "behind"):
            self.assertEqual(page.run(f"trendCell({lags}.map((lag, i) => [6 * i, lag]), true).text"), word)

        self.find(page, "fa")
        self.listed(page, "#groups", ["-fast"])
        self.tab_to(page, "-fast")
        page.wait("document.querySelector('#trend path.a')?.getAttribute('d')?.split('L').length > 3")
        self.command(page, "Change a setting")
        self.listed(page, "#settings", ["consumer.session.timeout.ms"])
        self.assertEqual(page.complaints(), [])

    def test_records(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t", "--partitions", "4")
        for partition, numbers in enumerate((range(0, 400, 2), range(1, 100, 2), range(101, 400, 2))):
            produce(
                node,
                "t",
                partition,
                [pb.Record(key=b"k%d" % (i % 100), value=b"%d" % i, timestamp_ms=10**12 + 1000 * i) for i in numbers],
            )
        page = self.page(node, "topic=t")

        def check(status, numbers):
            self.assertEqual(self.shown(page, status), [str(i) for i in numbers])

        check("50 records, newest first", range(399, 349, -1))
        page.run("$('more').click()")
        check("100 records, newest first", range(399, 299, -1))
        self.find(page, "key=k7")
        page.press("Enter")
        check("4 records found, newest first. Searched 400 of 400", [307, 207, 107, 7])
        self.assertEqual(page.run("[location.hash, $('more').hidden]"), ["#topic=t&filter=key%3Dk7", True])
        self.go(page, topic="t", start="oldest")
        check("50 records, oldest first", range(50))
        self.go(page, topic="t", partition=1, offset=47)
        check("3 records", [95, 97, 99])
        page.run(
            f"$('start').value = 'time'; $('start').onchange(); $('time').value = localTime({10**12 + 396_000}); $('partition').value = ''; $('search').click()"
        )
        check("4 records", range(396, 400))
        # The search starts and is cancelled before an answer can arrive.
        page.run(
            """new MutationObserver((_, observer) => $('cancel').hidden || (observer.disconnect(), $('cancel').click()))
                    .observe($('page'), {subtree: true, attributes: true}); go({topic: 't', text: '33'})"""
        )
        check("Stopped. 0 records found. Searched 0 of 400", [])
        page.run("$('more').click()")
        check("Searched 400 of 400", [i for i in range(399, -1, -1) if "33" in str(i)])
        page.run("$('follow').click()")
        page.wait(f"{RECORDS}.length === 13")
        produce(node, "t", 3, [pb.Record(value=b"new 33"), pb.Record(value=b"other")])
        page.wait(f"{RECORDS}.length === 14 && {RECORDS}[0][4] === 'new 33'")
        self.assertEqual(page.complaints(), [])

    def test_whole_values_settings_and_commands(self):
        node = self.node().start()
        for topic in "a", "t":
            self.cli(node, "topic", "create", "--name", topic)
        long = "\u20ac" * 100_000 + "end"
        records = [
            pb.Record(key=b"\xff\x00", value=b'{"id":12345678901234567890,"tags":["a,b",{}]}'),
            pb.Record(value=long.encode()),
        ]
        records[0].headers.add(key="origin", value=b"x" * 300)
        produce(node, "t", 0, records)
        self.cli(node, "consume", "--topic", "t", "--group", "g", "--from", "beginning", "--until-end")
        page = self.page(node, "topic=t&partition=0&offset=0&open=1")
        page.wait(f"{BLOCKS}.length === 4")
        key, value, headers, _ = page.run(BLOCKS)
        self.assertEqual((key.split(), headers), (["000000", "ff", "00", ".."], "origin: " + "x" * 300))
        self.assertEqual(value, json.dumps(json.loads(records[0].value), indent=2))
        self.assertIn(b'"offset":0', self.command(page, "Print it"))
        self.go(page, topic="t", partition=0, offset=1, open=1)
        page.wait(f"{BLOCKS}[0] === {json.dumps(long)}")
        self.command(page, "Send a record")
        self.go(page, topic="t", tab="settings")
        page.wait(
            f"{rows('#settings')}.some(row => row[0] === 'retention.ms' && row[1] === '7 days' && row[2] === 'default')"
        )
        self.go(page, topic="t", tab="groups")
        page.wait(f"{rows('#groups')}.some(row => row[0] === 'g')")
        self.go(page, topics=1)
        page.wait(f"{rows('#topics')}.length === 2")
        page.run("[...document.querySelectorAll('th button')].find(button => button.innerText === 'Size').click()")
        self.assertEqual(
            [(row[0], row[4], row[5]) for row in page.run(rows("#topics"))], [("t", "3", "301 kB"), ("a", "0", "0 B")]
        )
        self.assertEqual(page.complaints(), [])

    def secured(self):
        """A node with the superuser admin, and the file with its password."""
        password = self.path("password")
        with open(password, "w", encoding="utf-8") as file:
            file.write("a long password\n")
        plugin = f'plugins: {{ auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{password}"; allow_plaintext = true; }};'
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(
                harness.read(harness.CONFIG)
                .decode()
                .replace("plugins: {", plugin, 1)
                .replace("broker: {", 'broker: { auth = "auth_acl";', 1)
            )
        return self.node(config=self.path("node.cfg")).start(), password

    def test_causes_of_lag_respect_rights(self):
        node, password = self.secured()
        login = ["--password-file", password, "--allow-plaintext", "--user"]
        admin, eve = (
            {"Authorization": "Basic " + base64.b64encode(b"%s:a long password" % name).decode()}
            for name in (b"admin", b"eve")
        )

        def run(*words, user="admin"):
            return self.cli(node, *words, data=b"first\n", options=[*login, user]).out

        run("user", "create", "eve", "--new-password-file", password)
        run("acl", "add", "--principal", "eve", "--allow", "describe", "--group", "g")
        run("topic", "create", "t")
        run("produce", "t")
        producer = harness.spawn(
            [
                harness.CLI,
                "--server",
                node.server,
                *login,
                "admin",
                "produce",
                "t",
                "--transactional-id",
                "<b>pay",
                "--transaction-timeout",
                "1h",
            ],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
        producer.stdin.write(b"open\n")
        page = self.page(node, "", admin)
        for _ in range(5):
            run("consume", "t", "--group", "g", "--from", "beginning", "--until-end")
        page.wait("$('causes').innerText.includes('Group g rebalances again and again')")
        page.wait("$('causes').innerText.includes('Group g waits for the open transaction <b>pay')")
        self.go(page, transactions=1)
        page.wait(f"{rows('#transactions')}.some(row => row[0] === '<b>pay' && row[1] === 'open' && row[4] === 't-0')")
        self.go(page, topic="t")
        self.assertEqual(self.shown(page, "1 record."), ["first"])
        page.wait("!$('uncommitted').hidden && $('uncommitted').innerText.includes('up to 1 in partition 0')")
        self.go(page, node=1)
        page.wait(f"{rows('#plugins')}.some(row => row[0] === 'transport_kafka' && row[3] === '{node.kafka}')")
        self.assertEqual(page.complaints(), [])

        self.assertNotIn("transaction", run("group", "describe", "g", user="eve"), "she may not describe the topic")
        run("acl", "add", "--principal", "eve", "--allow", "describe", "--topic", "t")
        self.assertIn("waits for an open transaction, which", run("group", "describe", "g", user="eve"))
        page = self.page(node, "group=g", eve)
        page.wait("$('causes').innerText.includes('waits for an open transaction, which')")
        self.assertEqual(page.run("ask('transactions')"), {"found": 0, "rows": [], "next_node": 1})
        self.assertEqual(page.run("ask('plugins').catch(error => error.status)"), 403)
        producer.communicate(timeout=harness.WAIT_S)
        page.wait("!$('causes').innerText.includes('transaction')")

    def test_users_and_rules(self):
        node, password = self.secured()
        for words in (
            ["user", "create", "eve", "--new-password-file", password],
            ["topic", "create", "own"],
            ["topic", "create", "secret"],
            ["produce", "own"],
            ["acl", "add", "--principal", "eve", "--allow", "read", "--topic", "own"],
        ):
            self.cli(
                node,
                *words,
                data=b"hello\n",
                options=["--user", "admin", "--password-file", password, "--allow-plaintext"],
            )
        admin, eve = (
            {"Authorization": "Basic " + base64.b64encode(b"%s:a long password" % name).decode()}
            for name in (b"admin", b"eve")
        )
        page = self.page(node, "users", admin)
        page.wait(f"{rows('#users')}.length === 2")
        self.assertEqual([row[:2] for row in page.run(rows("#users"))], [["admin", "superuser"], ["eve", "user"]])
        page.wait(f"{rows('#acls')}[0].join() === 'User:eve,allow,read,topic own,'")
        page = self.page(node, "users", eve)
        page.wait("$('no-users')?.innerText === 'You may not list users and rules.'")
        self.go(page)
        page.wait(f"{rows('#topics')}[0][0] === 'own'")
        self.assertEqual(page.run(f"[{rows('#topics')}.length, $('problems').innerText]"), [1, ""])
        self.go(page, topic="own", text="ell")
        self.assertEqual(self.shown(page, "Searched"), ["hello"])


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class OfACluster(InBrowser, ClusterCase):
    def test_a_move(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "t", "--replication", "1")
        self.cli(cluster.servers, "produce", "t", "--size", "100000", "--count", "200")
        target = cluster.partitions("t")[0]["leader"] % 3 + 1
        self.cli(cluster.servers, "topic", "reassign", "t", "--replicas", target, "--rate", "10k")

        page = self.page(cluster[1], "nodes", width=390)
        page.wait(f"{rows('#moves')}.some(row => row[0] === 't-0' && row[1] === 'Node {target}' && row[3] === '20 MB')")
        self.assertEqual(page.run("document.documentElement.scrollWidth"), 390)
        self.go(page, node=target)
        self.listed(page, "#moves", ["t-0"])

        self.go(page, nodes=1)
        self.command(page, "Cancel all moves")
        self.listed(page, "#moves", ["No replicas are being copied."])
        self.assertEqual(page.complaints(), [])

    def test_a_node_dies(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "--name", "orders", "--partitions", "6", "--replication", "3")
        self.cli(cluster.servers, "topic", "create", "--name", "single", "--partitions", "6", "--replication", "1")
        for partition in range(6):
            self.cli(
                cluster.servers, "produce", "--topic", "orders", "--partition", partition, data=b"p%d\n" % partition
            )
        for group in ("a", "b", "c", "d"):
            self.cli(
                cluster.servers, "consume", "--topic", "orders", "--group", group, "--from", "beginning", "--until-end"
            )
        page = self.page(cluster[1])
        page.wait(f"{rows('#groups')}.length === 4 && {rows('#nodes')}.filter(row => row[1] === 'up').length === 3")
        page.wait("document.querySelector('#state').innerText === 'healthy'")
        self.assertEqual(page.run("askCoordinators({}).then(answers => sum(answers, answer => answer.count))"), 4)
        self.go(page, nodes=1)
        self.assertEqual([row[3] for row in page.run(rows("#nodes"))], [node.server for node in cluster.running])
        page.wait(f"{rows('#nodes')}.map(row => row[4]).join() === '{cluster.kafka}'")
        harness.until("all nodes list transactions", lambda: len(page.run("askAll('transactions', {})")) == 3)
        self.go(page, topics=1)
        page.wait(f"{rows('#topics')}.some(row => row[0] === 'orders' && row[4] === '6' && row[6] === '0')")
        self.go(page, topic="orders", tab="partitions")
        page.wait(f"{rows('#partitions')}.filter(row => row[4] === '1').length === 6")
        self.go(page, topic="orders", text="p")  # the leaders are on all nodes
        self.assertEqual(sorted(self.shown(page, "Searched 6 of 6")), [f"p{partition}" for partition in range(6)])
        for group in ("a", "b", "c", "d"):  # its owner may be any node
            self.go(page, group=group)
            page.wait(f"{rows('#partitions')}.some(row => row[0] === 'orders')")
        # A page that opens later has the load of the past.
        has_load = "[...state.nodes.values()].every(node => [...node.samples.values()].some(sample => sample.in > 0))"
        page.wait(has_load)
        page.call("Page.close")
        page = self.page(cluster[1])
        page.wait(f"{has_load} && document.querySelector('path.a').getAttribute('d')")
        led = [row["partition"] for row in cluster.partitions("orders") if row["leader"] == 3]
        cluster[3].kill()
        page.wait("document.querySelector('#problems').innerText.includes('Node 3 is down.')")
        page.wait(f"{rows('#nodes')}.some(row => row[0] === 'Node 3' && row[1] === 'down')")
        page.wait(
            "document.querySelector('#topics a').innerText === 'single'"
        )  # without a leader: the worst comes first
        self.assertRegex(
            page.run("$('problems').innerText"), r"(?s)^Critical\s2 partitions have no leader.*Critical\sNode 3 is down"
        )
        self.assertLessEqual(page.run("document.documentElement.scrollHeight"), 1000)
        self.go(page, events=1)
        page.run("$('all-problems').click()")
        self.assertRegex(
            page.run("$('problems').innerText"), r"(?s)is down.*Warning\s\d+ partitions have a replica that"
        )
        page.wait(f"{EVENTS}.some(line => line.startsWith('Node 3 went down'))")
        events = page.run(EVENTS)
        (incident,) = [line for line in events if "went down" in line]
        self.assertRegex(incident, rf"got a new leader: orders-{led[0]}\s→\s[12].* 2 partitions had no leader: single-")
        self.assertEqual([line for line in events if "connect" in line], [])
        self.assertLessEqual(
            {"#node=3", "#topic=single&tab=partitions"},
            set(page.run("Array.from(document.querySelectorAll('#problems a'), a => a.hash)")),
        )
        self.go(page, topic="single", key="k")
        page.wait("$('gaps').innerText.includes('could not be read: no leader')")
        self.go(page, node=3)
        page.wait(
            f"document.querySelector('h1').innerText === 'Node 3' && {EVENTS}.some(line => line.startsWith('Node 3 went down'))"
        )
        cluster[3].start()
        page.wait("document.querySelector('#state').innerText === 'healthy'")
        # The page asks for the dead node until it learns of the death. It gets 503 until the cluster has noticed, and
        # 404 if the cluster notices between the page's list of the nodes and that request.
        self.assertEqual(
            [
                c
                for c in page.complaints()
                if not (re.search("status of (503|404)", c.get("text", "")) and "node=3" in c.get("url", ""))
            ],
            [],
        )


if __name__ == "__main__":
    harness.main()
