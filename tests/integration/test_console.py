#!/usr/bin/python3
"""The web console: its data over HTTP, and its page in a browser."""

import base64
import json
import os
import sys
import unittest
import urllib.error
import urllib.parse
import urllib.request

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import browser  # noqa: E402
import harness  # noqa: E402
import record_batch  # noqa: E402
from cluster import ClusterCase  # noqa: E402
from grpc_client import Client, pb  # noqa: E402

AUTH = os.path.join(harness.BUILD, "tests", "plugins", "auth_list.so")
LIST = """plugins: {
  auth_list: {
    file = "%s";
    users: ( { token = "secret"; principal = "User:root"; } );
    rights: ( { principal = "User:root"; operation = "all"; }, { principal = "User:anonymous"; operation = "describe"; topic = "open"; } );
  };"""
HOSTILE = '<img src=x onerror="document.title=1"><script>document.title=1</script>\'"`${1}&amp;\u202e'
SHOWN = HOSTILE.replace("\u202e", "\\u202e")
TEXT_LIMIT, PAGE_LIMIT, PAINT_LIMIT_MS = 1024, 150_000, 1000


def rows(selector):
    """An expression for the texts of the cells of a table."""
    return f"Array.from(document.querySelectorAll('{selector} tr'), row => Array.from(row.cells, cell => cell.innerText))"


class Data(harness.TestCase):
    def get(self, server, what, headers=None, **args):
        """Status and answer."""
        url = f"http://{server.http}/console/{what}?{urllib.parse.urlencode(args)}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, headers=headers or {}), timeout=30) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            return error.code, {**json.load(error), "asks": error.headers.get("WWW-Authenticate")}

    def test_answers(self):
        node = self.node().start()
        self.cli(node, "create-topic", "--name", "orders", "--partitions", "2")
        self.cli(node, "produce", "--topic", "orders", "--partition", "1", "--key-separator", ":", data=b"a:1\nb:\xff\x00\n:3\n")
        self.cli(node, "consume", "--topic", "orders", "--group", "g", "--from", "beginning", "--until-end")
        self.cli(node, "produce", "--topic", "orders", "--partition", "1", data=b"4\n")
        status, cluster = self.get(node, "cluster")
        self.assertEqual((status, cluster["node"], cluster["leaderless"], cluster["records"]), (200, 1, 0, True))
        self.assertEqual([(n["id"], n["state"]) for n in cluster["nodes"]], [(1, "up")])
        self.assertIn(["orders", 2, 1, 0, 0], self.get(node, "topics")[1]["topics"])
        self.assertEqual(self.get(node, "topics", find="ORD", limit=5)[1], {"count": 2, "found": 1, "topics": [["orders", 2, 1, 0, 0]]})
        partitions = self.get(node, "topic", name="orders")[1]["partitions"]
        self.assertEqual([(p["id"], p["leader"], p["isr"], p["start"], p["end"]) for p in partitions], [(0, 1, [1], 0, 0), (1, 1, [1], 0, 4)])
        answer = self.get(node, "node")[1]
        self.assertEqual(answer["metrics"]["streamit_produce_records_total"] >= 4, True)
        self.assertIn("ready", [line["event"] for _, line in answer["events"]])
        last = answer["events"][-1][0]
        self.assertEqual([event for event in self.get(node, "node", after=last)[1]["events"] if event[0] <= last], [])
        self.assertEqual(self.get(node, "groups")[1]["groups"], [["g", "empty", 0]])
        self.assertIn(["orders", 1, 3, 4], [row[:4] for row in self.get(node, "group", name="g")[1]["partitions"]])
        records = self.get(node, "records", topic="orders", partition=1)[1]
        self.assertEqual((records["start"], records["end"]), (0, 4))
        self.assertEqual([(offset, key, value) for offset, _, key, value, _ in records["records"]],
                         [(0, [1, "a"], [1, "1"]), (1, [1, "b"], [2, None, "ff00"]), (2, [0, ""], [1, "3"]), (3, None, [1, "4"])])
        self.assertEqual([row[0] for row in self.get(node, "records", topic="orders", partition=1, before=2)[1]["records"]], [0, 1])
        for number in (-1 << 63, -1, 0, (1 << 63) - 1, 1 << 64, "x", ""):  # out of range, or no number at all
            for what, name in (("records", "before"), ("records", "partition"), ("topic", "from"), ("topics", "limit"), ("node", "after")):
                self.assertIn(self.get(node, what, **{"topic": "orders", "name": "orders", name: number})[0], (200, 404), (what, name, number))
        for what, args, expected in (("nothing", {}, 404), ("topic", {"name": "none"}, 404), ("topic", {}, 400), ("group", {"name": "none"}, 404),
                                     ("records", {"topic": "orders", "partition": 2}, 404), ("node", {"node": 7}, 404)):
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
        self.cli(node, "create-topic", "--name", "t")
        self.cli(node, "produce", "--topic", "t", data=b"secret\n")
        self.assertEqual(self.get(node, "records", topic="t")[0], 200)
        for headers in ({"Host": "evil.example"}, {"Host": "127.0.0.1.evil.example:9090"}, {"X-Forwarded-For": "10.0.0.1"}):
            with self.subTest(headers=headers):
                status, answer = self.get(node, "records", headers, topic="t")
                self.assertEqual(status, 403)
                self.assertNotIn("secret", str(answer))
                self.assertFalse(answer["login"], "nobody can log in")
                self.assertFalse(self.get(node, "cluster", headers)[1].get("records"))

    def test_a_foreign_web_page_reads_nothing(self):
        node = self.node(sets=["plugins.metrics_prom.host_names=ops.example"]).start()
        for what in ("cluster", "topics", "topic", "node", "groups", "group", "records"):
            status, answer = self.get(node, what, {"Host": "page.example"})
            self.assertEqual(status, 403, what)
            self.assertIn("host_names", answer["error"])
        self.assertEqual(self.get(node, "topics", {"Host": "ops.example:9090"})[0], 200)

    def test_the_newest_records_are_there_however_large(self):
        node = self.node().start()
        with Client(node) as client:
            client.api.CreateTopic(pb.CreateTopicRequest(name="t", partitions=1), timeout=30)
            for records, size in [(10, 90_000)] * 6 + [(2, 450_000)]:  # one batch fills a fetch
                request = pb.ProduceRequest(acks=pb.ACKS_LEADER)
                request.partitions.add(topic="t", batch=record_batch.encode([b"x" * size] * records))
                self.assertFalse(client.api.Produce(request, timeout=30).partitions[0].HasField("error"))
        before, expected = {}, [range(60, 62), range(50, 60), range(40, 50)]
        for offsets in expected:
            answer = self.get(node, "records", topic="t", **before)[1]
            self.assertEqual([row[0] for row in answer["records"]], list(offsets))
            self.assertEqual(answer["records"][-1][3][1], "x" * TEXT_LIMIT)
            before = {"before": answer["from"]}

    def test_a_huge_compressed_batch_is_not_decompressed(self):
        node = self.node(sets=["broker.max_message_bytes=20M", "plugins.transport_grpc.max_message_bytes=20M"]).start()
        with Client(node) as client:
            client.api.CreateTopic(pb.CreateTopicRequest(name="t", partitions=1), timeout=30)
            request = pb.ProduceRequest(acks=pb.ACKS_LEADER)
            request.partitions.add(topic="t", compression=pb.COMPRESSION_LZ4, records=[pb.Record(value=os.urandom(17 << 20))])
            self.assertFalse(client.api.Produce(request, timeout=60).partitions[0].HasField("error"))
        self.assertIn("compressed batches of more than 16 MiB", self.get(node, "records", topic="t")[1]["error"])

    def test_rights(self):
        text = harness.read(harness.CONFIG).decode().replace("plugins: {", LIST % AUTH, 1).replace("broker: {", 'broker: { auth = "auth_list";', 1)
        config = self.path("node.cfg")
        with open(config, "w", encoding="utf-8") as file:
            file.write(text + '\ntopics: ( { name = "open"; }, { name = "closed"; } );\n')
        node = self.node(config=config).start()
        self.assertEqual([row[0] for row in self.get(node, "topics")[1]["topics"]], ["open"])
        self.assertEqual(self.get(node, "records", topic="open")[0], 403)
        for what, headers in (("node", None), ("topics", {"Host": "page.example"})):
            status, answer = self.get(node, what, headers)
            self.assertEqual((status, answer["login"]), (403, True))
        for credentials in ("Bearer secret", "Basic " + base64.b64encode(b"anybody:secret").decode()):
            # A user who is known may come from anywhere.
            headers = {"Authorization": credentials, "Host": "streamit.example"}
            self.assertEqual({row[0] for row in self.get(node, "topics", headers)[1]["topics"]}, {"open", "closed"})
            self.assertEqual(self.get(node, "records", headers, topic="closed")[0], 200)
        for credentials in ("Bearer wrong", "Basic " + base64.b64encode(b"anybody:wrong").decode(), "Basic", "Digest x"):
            status, answer = self.get(node, "topics", {"Authorization": credentials})
            self.assertEqual((status, answer["login"], answer["asks"]), (401, True, None), credentials)
        # Only who wants to log in is asked for a password.
        status, answer = self.get(node, "login")
        self.assertEqual((status, answer["asks"][:5]), (401, "Basic"))
        request = urllib.request.Request(f"http://{node.http}/console/login", headers={"Authorization": "Bearer secret"})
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


class InBrowser:
    """For test cases that open pages."""

    def page(self, node, **kwargs):
        if not hasattr(self, "browser"):
            self.browser = browser.Browser(self.folder)
            self.addCleanup(self.browser.close)
        page = self.browser.page(**kwargs)
        page.open(f"http://{node.http}/")
        page.wait("document.querySelectorAll('#nodes tr').length > 0")
        return page


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Page(InBrowser, harness.TestCase):
    def test_hostile_texts_are_texts(self):
        node = self.node().start()
        names = ["constructor", "__proto__", "..."]
        for name in names:
            self.cli(node, "create-topic", "--name", name)
        self.cli(node, "produce", "--topic", "__proto__", "--key-separator", "|", data=f"{HOSTILE}|{HOSTILE}\n".encode())
        self.cli(node, "consume", "--topic", "__proto__", "--group", HOSTILE, "--from", "beginning", "--until-end")
        page = self.page(node)
        page.wait(f"{rows('#groups')}.some(row => row[0] === {json.dumps(SHOWN)})")
        self.assertLessEqual(set(names), {row[0] for row in page.run(rows("#topics"))})
        page.run("document.querySelector('#groups a').click()")
        page.wait(f"document.querySelector('#detail[open] h2')?.innerText === {json.dumps('Group ' + SHOWN)}")
        page.run("location.hash = new URLSearchParams({topic: '__proto__', partition: 0})")
        page.wait(f"{rows('#detail tbody')}.some(row => row[2] === {json.dumps(SHOWN)} && row[3] === {json.dumps(SHOWN)})")
        self.assertEqual(page.run("document.querySelectorAll('img, main script, dialog script').length"), 0)
        self.assertIn("StreamIt", page.run("document.title"))
        # Names that are not UTF-8 can have the same key. Their rows must not pile up.
        self.assertEqual(page.run("""(body => [1, 2, 3].map(() => (fill(body, [['a?', ['1']], ['a?', ['2']]], ''), body.rows.length)))
                                     (document.createElement('tbody'))"""), [2, 2, 2])
        # What an injected script could do is forbidden anyhow.
        page.run("document.body.append(Object.assign(document.createElement('script'), {textContent: 'document.title = 1'}))")
        self.assertIn("StreamIt", page.run("document.title"))
        self.assertEqual(len(page.complaints()), 1, page.complaints())

    def test_a_thousand_topics(self):
        node = self.node().start()
        with Client(node) as client:  # together, so that they share the writes to the disk
            calls = [client.api.CreateTopic.future(pb.CreateTopicRequest(name=f"topic-{i:04}", partitions=1), timeout=120) for i in range(1000)]
            for call in calls:
                call.result()
        page = self.page(node)
        page.wait("document.querySelectorAll('#topics tr').length === 100 && !document.querySelector('#more').hidden")
        page.run("document.querySelector('#more').click()")
        page.wait("document.querySelectorAll('#topics tr').length === 1000")
        self.assertLess(page.received(), PAGE_LIMIT)
        paint = page.run("performance.getEntriesByName('first-contentful-paint')[0].startTime")
        print(f"first paint after {paint:.0f} ms, {page.received()} bytes", file=sys.stderr)
        if harness.FULL:
            self.assertLess(paint, 5 * PAINT_LIMIT_MS)
        page.run("Object.assign(document.querySelector('#find'), {value: '0042'}).dispatchEvent(new Event('input'))")
        page.wait("document.querySelectorAll('#topics tr').length === 1")
        self.assertEqual(page.complaints(), [])

    def test_by_keyboard(self):
        node = self.node().start()
        self.cli(node, "create-topic", "--name", "orders")
        self.cli(node, "produce", "--topic", "orders", data=b"hello\n")
        page = self.page(node)
        page.wait("document.querySelector('#topics a')")

        def go_to(text):
            for _ in range(20):
                page.press("Tab")
                if page.run("document.activeElement.innerText") == text:
                    return page.press("Enter")
            return self.fail(f"no way to {text}")

        go_to("orders")
        page.wait("document.querySelector('#detail[open] h2')?.innerText === 'Topic orders'")
        go_to("0")
        page.wait(f"{rows('#detail tbody')}.some(row => row[3] === 'hello')")
        page.press("Escape")
        page.wait("!document.querySelector('#detail').open && location.hash === ''")
        self.assertEqual(page.complaints(), [])


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class OfACluster(InBrowser, ClusterCase):
    def test_a_node_dies(self):
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster.servers, "create-topic", "--name", "orders", "--partitions", "6", "--replication", "3")
        self.cli(cluster.servers, "create-topic", "--name", "single", "--partitions", "6", "--replication", "1")
        for partition in range(6):
            self.cli(cluster.servers, "produce", "--topic", "orders", "--partition", partition, data=b"p%d\n" % partition)
        for group in ("a", "b", "c", "d"):
            self.cli(cluster.servers, "consume", "--topic", "orders", "--group", group, "--from", "beginning", "--until-end")
        page = self.page(cluster[1])
        page.wait(f"{rows('#groups')}.length === 4 && {rows('#nodes')}.filter(row => row[1] === 'up').length === 3")
        page.wait("document.querySelector('#state').innerText === 'healthy'")
        page.run("location.hash = 'topic=orders'")
        page.wait(f"{rows('#detail tbody')}.filter(row => row[4] === '1').length === 6")
        for partition in range(6):  # its leader may be any node
            page.run(f"location.hash = 'topic=orders'; location.hash = document.querySelectorAll('#detail tbody a')[{partition}]?.hash")
            page.wait(f"{rows('#detail tbody')}.some(row => row[3] === 'p{partition}')")
            page.run("location.hash = 'topic=orders'")
            page.wait("document.querySelector('#detail h2').innerText === 'Topic orders'")
        for group in ("a", "b", "c", "d"):  # its owner may be any node
            page.run(f"location.hash = 'group={group}'")
            page.wait(f"document.querySelector('#detail h2').innerText === 'Group {group}' && {rows('#detail tbody')}.some(row => row[0] === 'orders')")
        page.run("location.hash = ''")
        cluster[3].kill()
        page.wait("document.querySelector('#problems').innerText.includes('Node 3 is down.')")
        page.wait(f"{rows('#nodes')}.some(row => row[0] === '3' && row[1] === 'down')")
        page.wait("document.querySelector('#topics a').innerText === 'single'")  # without a leader: the worst comes first
        cluster[3].start()
        page.wait("document.querySelector('#state').innerText === 'healthy'")
        # The page may ask for the dead node before the cluster has noticed.
        self.assertEqual([c for c in page.complaints() if not ("status of 503" in c.get("text", "") and "node=3" in c.get("url", ""))], [])


if __name__ == "__main__":
    harness.main()
