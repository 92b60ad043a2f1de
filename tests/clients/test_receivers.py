#!/usr/bin/env tests/python
"""The files and commands of docs/guides/receivers.md, with Debian's webhook, ClickHouse and PostgreSQL.

Only the ports are replaced. To repeat records, a test rewinds the group. A recipe whose server is missing is skipped.
"""

import base64
import contextlib
import hmac
import json
import os
import shutil
import sqlite3
import time
import urllib.error
import urllib.request
from pathlib import Path

import harness
from recipe_case import RecipeCase
from schema_registry import framed

FORWARDER = "streamit.forwarder.forwarder_http"
FIRST = {"id": 1, "customer": "Ada", "total": 499.5}  # the page's own record
HOSTILE = [
    "'); DROP TABLE orders; --",
    "$(touch hacked) `touch hacked`",
    "\n\\.\n\\! touch hacked\n",
    '\\u0000 \\\\u0000 \\N " \t \x01 \x02 \r \\',
    ":'ON_ERROR_STOP' Chloé 日本 😀",
]
ORDERS = [{"id": n, "customer": HOSTILE[n % len(HOSTILE)], "total": n + 0.25} for n in range(2, 12)]

CLICKHOUSE = "/usr/sbin/clickhouse-server"
CLICKHOUSE_CONFIG = """<yandex>
  <logger><level>warning</level><console>1</console></logger>
  <listen_host>127.0.0.1</listen_host><http_port>%s</http_port>
  <path>./clickhouse-data/</path><mark_cache_size>100000000</mark_cache_size><timezone>UTC</timezone>
  <profiles><default/></profiles><quotas><default/></quotas>
  <users><default>
    <password/><networks><ip>127.0.0.1</ip></networks><profile>default</profile><quota>default</quota>
  </default></users>
</yandex>"""


def post(url, body, headers=None):
    """The status and the body of the response; None if nothing listens."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, headers or {}), timeout=harness.WAIT_S) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return None


class Receivers(RecipeCase):
    page = "receivers.md"
    default_ports = ("9001", "8123")

    def tearDown(self):
        self.assertFalse(os.path.exists(self.path("hacked")))

    def run_block(self, block, status=0):
        program = self.shell("block", block)
        self.assertEqual(program.process.wait(harness.WAIT_S), status, program.tail())
        return harness.read(program.out)

    def streamit(self, *words, **options):
        return self.cli(self.env["STREAMIT_SERVER"], *words, **options)

    def start_node(self, block):
        self.dev = self.start_dev(f"{block.strip()} --data-dir data")

    def create_topics(self):
        (block,) = self.section("Webhooks, ClickHouse")
        self.run_block(block)

    def produce(self, values):
        records = ({"key": str(n), "value_base64": base64.b64encode(value).decode()} for n, value in enumerate(values))
        self.streamit("produce", "orders", "--format", "json", data="\n".join(map(json.dumps, records)).encode())

    def produce_orders(self, orders):
        self.produce(json.dumps(order).encode() for order in orders)

    def lag(self, group):
        """None while it is not known."""
        result = self.streamit("group", "describe", group, "--json", status=None)
        lags = [row["lag"] for row in result.json["partitions"]] if result.status == 0 else []
        return sum(lags) if len(lags) == 3 and None not in lags else None

    def wait_delivered(self, group):
        harness.until(lambda: f"the lag is 0, not {self.lag(group)}", lambda: self.lag(group) == 0)

    def rewind(self, group):
        words = "group", "reset", group, "--topic", "orders", "--to", "beginning"
        harness.until("the group is reset", lambda: self.streamit(*words, status=None).status == 0)
        self.assertGreater(self.lag(group), len(ORDERS))

    def forward_again(self, block):
        self.end(self.dev)
        self.start_node("streamit dev")
        self.rewind(FORWARDER)
        self.end(self.dev)
        self.start_node(block)
        self.wait_delivered(FORWARDER)

    def test_webhook(self):
        if not shutil.which("webhook"):
            self.skipTest("there is no webhook (apt-get install webhook)")
        receive, forward = self.section("A signed webhook")
        url = f"http://127.0.0.1:{self.ports['9001']}/hooks/orders"
        self.shell("webhook", receive).until("it listens", lambda: post(url, b"{}"))

        def stored():
            with contextlib.closing(sqlite3.connect(self.path("orders.db"))) as db:
                return sorted((json.loads(body) for (body,) in db.execute("SELECT body FROM orders")), key=str)

        self.start_node(forward)
        self.create_topics()
        self.produce_orders([*ORDERS, FIRST])  # an equal value is no duplicate
        self.wait_delivered(FORWARDER)
        expected = sorted([FIRST, FIRST, *ORDERS], key=str)
        self.assertEqual(stored(), expected)

        self.forward_again(forward)
        self.assertEqual(stored(), expected)

        def forged(key, age_s=0, body=b"{}", name="new"):
            sent = str(int(time.time()) - age_s)
            signature = base64.b64encode(hmac.digest(key, f"new.{sent}.{{}}".encode(), "sha256")).decode()
            headers = {"webhook-id": name, "webhook-timestamp": sent, "webhook-signature": f"v1,AA v1,{signature}"}
            return post(url, body, {**headers, "content-type": "application/json"})[0]

        key = base64.b64decode(harness.read(self.path("secret")).removeprefix(b"whsec_"))
        refused = [forged(b"wrong"), forged(key, age_s=3600), forged(key, body=b"[]"), forged(key, name="other")]
        self.assertEqual((refused, stored()), ([500] * 4, expected))
        self.assertEqual((forged(key), stored()), (200, [*expected, {}]))

    def test_clickhouse(self):
        if not os.path.exists(CLICKHOUSE):
            self.skipTest("there is no ClickHouse (on Debian 12: apt-get install clickhouse-server)")
        create, forward, select = self.section("ClickHouse")
        url = f"http://127.0.0.1:{self.ports['8123']}"
        Path(self.path("clickhouse.xml")).write_text(CLICKHOUSE_CONFIG % self.ports["8123"], encoding="utf-8")
        server = self.program("clickhouse", [CLICKHOUSE, "--config-file=clickhouse.xml"])
        server.until("it responds", lambda: post(url, b"SELECT 1"))

        def stored():
            return [{**row, "id": int(row["id"])} for row in map(json.loads, self.run_block(select).splitlines())]

        self.run_block(create)
        self.assertEqual(post(url, b"SYSTEM STOP MERGES")[0], 200)  # so that the duplicates can be counted
        self.start_node(forward)
        self.create_topics()
        wrong = {"id": 99, "customer": 5}
        self.streamit("produce", "orders", "--key", "1", "--null-value", "deleted", data=b"deleted\n")
        self.produce_orders([*ORDERS[:5], wrong, *({**order, "unknown": [1]} for order in ORDERS[5:])])
        self.wait_delivered(FORWARDER)
        self.assertEqual(stored(), [FIRST, *ORDERS])
        self.assertEqual(self.streamit("consume", "rejected", "--until-end").json_lines, [wrong])

        self.forward_again(forward)
        self.assertGreater(int(post(url, b"SELECT count() FROM orders")[1]), 1 + len(ORDERS))
        self.assertEqual(stored(), [FIRST, *ORDERS])

    def test_postgresql(self):
        create, consume = self.section("PostgreSQL")
        until_end = f"{consume.strip()} --until-end"
        self.enterContext(self.database(self.create_database()))
        self.env.update(PGHOST=self.path("database"), PGPORT=self.ports["5432"], PGUSER="postgres")

        def stored():
            records = json.loads(self.sql("SELECT coalesce(json_agg(record), '[]') FROM orders"))
            return sorted(r["value"].encode() if "value" in r else base64.b64decode(r["value_base64"]) for r in records)

        self.start_node("streamit dev")
        self.create_topics()
        values = [text.encode() for text in ("\\.", "", *HOSTILE)] + [b"\xff\0", b"x" * 1500000, b"a\0b\\\0"]
        self.produce(values)
        self.produce_orders(ORDERS)
        expected = [*values[:-1], "a\ufffdb\\\ufffd".encode(), *(json.dumps(order).encode() for order in ORDERS)]
        expected.append(first := json.dumps(FIRST, separators=(",", ":")).encode())

        self.run_block(until_end, status=1)  # there is no table yet
        self.assertEqual(self.lag("postgres"), len(expected))

        self.sql(create)
        consumer = self.shell("consume", consume)
        self.wait_delivered("postgres")
        self.end(consumer)
        self.assertEqual(stored(), sorted(expected))

        self.rewind("postgres")
        self.run_block(until_end)
        self.assertEqual((self.lag("postgres"), stored()), (0, sorted(expected)))

        # JSON with a schema keeps its own escapes, and a browser may cut a text in the middle of an emoji.
        texts = {
            r"\ud83d\ude00 \uD83D\uDE00": "😀 😀",
            r"\ud83d\ud83d\ude00\uDE00": "\ufffd😀\ufffd",
            r"\\ud83d\ude00 \ud83d\u0000": "\\ud83d\ufffd \ufffd\ufffd",
        }
        Path(self.path("notes.json")).write_text('{"type": "object"}', encoding="utf-8")
        schema = self.streamit("schema", "create", "orders-value", "--file", self.path("notes.json"), "--json").json
        self.produce(framed(schema["id"], b'{"note":"%s"}' % text.encode()) for text in texts)
        self.run_block(until_end)
        notes = self.sql("SELECT json_agg(record->'value'->'note') FROM orders WHERE record->'value' ? 'note'")
        self.assertCountEqual(json.loads(notes), texts.values())
        self.sql("DELETE FROM orders WHERE record->'value' ? 'note'")
        self.streamit("schema", "delete", "orders-value")

        # The records of a new topic have the same offsets, and are no duplicates.
        self.streamit("topic", "delete", "orders", "rejected")
        self.create_topics()
        self.run_block(until_end)
        self.assertEqual(stored(), sorted([*expected, first]))


if __name__ == "__main__":
    harness.main()
