#!/usr/bin/env tests/python
"""The plugin serde and its worker, through the queries of the console."""

import base64
import concurrent.futures
import contextlib
import glob
import json
import os
import signal
import urllib.parse
import uuid

import harness
from console_case import ConsoleRequests, produce
from grpc_client import pb
from registry_case import Api, instances, record
from schema_registry import Registry, framed
from secured_node import SecuredNodeCase, rule
from serde_workers import workers

ORDER = record("Order", id="long", note="string")


def long(number):
    bits, out = number << 1 ^ number >> 63, b""
    while bits > 127:
        bits, out = bits >> 7, out + bytes([bits & 127 | 128])
    return out + bytes([bits])


def order(schema_id, number, note=b""):
    return framed(schema_id, long(number) + long(len(note)) + note)


class SerdeCase(ConsoleRequests, harness.TestCase):
    def begin(self, *sets, plugins=None):
        sets += ("plugins.metrics_prom.timeout_ms=600000",)
        self.host = self.node(config=harness.with_plugins(self.folder, plugins or instances()), sets=sets).start()
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)

    def register(self, schema, subject="t-value", **more):
        with Api(self.host) as api:
            return api.register(subject, schema, **more)

    def store(self, *values):
        produce(self.host, "t", 0, [pb.Record(value=value) for value in values])

    def step(self, start=0, **args):
        return self.get(self.host, "records", topic="t", **{"from": start}, **args)

    def steps(self, **args):
        """The results of all steps. It repeats what a slow machine has made fail."""

        def attempt():
            status, result = self.step(results[-1]["next"] if results else 0, **args)
            self.assertIn(status, (200, 503), result)
            return status == 200 and result

        results = []
        while not results or results[-1]["next"] < results[-1]["end"]:
            results.append(harness.until("the step succeeds", attempt))
        return results

    def lines(self, **args):
        return [json.loads(line) for result in self.steps(lines=1, **args) for line in result["records"]]

    def values(self, **args):
        return [line.get("value") for line in self.lines(**args)]


class Worker(SerdeCase):
    def test_it_starts_on_first_use_and_ends_when_idle(self):
        self.begin("plugins.serde.idle_ms=0")
        self.store(order(self.register(ORDER), 2**63 - 1))

        self.assertTrue(self.step()[1]["has_schemas"])
        self.assertEqual(self.host.metric("streamit_serde_starts_total"), 0)
        for starts in 1, 2:
            self.assertEqual(self.values(), [{"id": 2**63 - 1, "note": ""}])
            harness.until("the worker has ended", lambda: not workers(self.host))
            self.assertGreaterEqual(self.host.metric("streamit_serde_starts_total"), starts)
        self.assertEqual(self.host.metric("streamit_serde_failures_total"), 0)

    def test_one_that_hangs_or_is_killed_costs_one_call(self):
        self.begin("plugins.serde.timeout_ms=1500")
        self.store(order(self.register(ORDER), 7))
        expected = self.values()

        os.kill(*workers(self.host), signal.SIGSTOP)
        status, result = self.step(lines=1)
        self.assertEqual((status, "timed out" in result["error"]), (503, True))
        self.assertEqual(self.values(), expected)

        # The signal may also arrive between two calls, and then it costs none.
        for how in signal.SIGKILL, signal.SIGSEGV:
            (pid,) = workers(self.host)
            os.kill(pid, signal.SIGSTOP)
            with concurrent.futures.ThreadPoolExecutor() as pool:
                call = pool.submit(self.step, lines=1)
                self.assertEqual(self.host.get("/ready")[0], 200)
                os.kill(pid, signal.SIGKILL if harness.SANITIZED else how)
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

                status, result = call.result()
                self.assertTrue(status == 503 or "value_error" not in result["records"][0], result)
            self.assertEqual(self.values(), expected)

        pids = workers(self.host)
        self.assertEqual(self.host.stop(), 0)
        self.assertFalse(os.path.exists(f"/proc/{pids[0]}"))

    def test_a_record_that_needs_too_much_memory_stays_bytes(self):
        self.begin(f"plugins.serde.memory_bytes_max={96 << 20}")
        schema_id = self.register(record(pad="bytes", nulls={"type": "array", "items": "null"}))
        good = framed(schema_id, long(0) + long(1) + long(0))
        bad = framed(schema_id, long(200_000) + b"\xff" * 200_000 + long(5_500_000) + long(0))
        self.store(good, bad, good)

        first, guilty, last = self.lines()
        self.assertEqual([first["value"], last["value"]], [{"pad": "", "nulls": [None]}] * 2)
        self.assertIn("the decoder needs" if harness.SANITIZED else "needs more than 96 MiB", guilty["value_error"])
        self.assertEqual(base64.b64decode(guilty["value_base64"]), bad)

    def test_a_record_that_needs_too_much_time_is_reported(self):
        self.begin("plugins.serde.timeout_ms=600000")
        self.cli(self.host, "topic", "alter", "t", "--config", "max.message.bytes=4000000")
        slow = json.dumps({"a": [0] * 1_500_000}, separators=(",", ":")).encode()
        self.store(b'{"a":1}', slow, b'{"a":1}')

        results = self.steps(filter="a=1 or " * 1200 + "a=1")
        self.assertEqual([row[0] for result in results for row in result["records"]], [0, 2])
        (problem,) = [result["problem"] for result in results if "problem" in result]
        self.assertEqual((problem[0], "too much CPU time" in problem[1]), (1, True))

    def test_without_the_plugin_text_and_bytes_work(self):
        os.mkdir(self.path("plugins"), 0o755)
        for path in glob.glob(os.path.join(harness.BUILD, "lib", "streamit", "*.so")):
            if not path.endswith("/serde.so"):
                os.symlink(path, self.path("plugins", os.path.basename(path)))
        self.begin(f"node.plugin_dir={self.path('plugins')}")
        self.store(b"one", b"two")

        self.assertEqual([row[3] for row in self.step(text="tw")[1]["records"]], [[3, "two"]])
        status, result = self.step(filter="tw")
        self.assertEqual((status, "install the plugin serde" in result["error"]), (501, True))

    def begin_with_quota(self):
        config = harness.read(harness.CONFIG).decode()
        quota = 'broker: { quotas: ( { client_id = "console"; request_percentage = 1; } );'
        with open(self.path("quota.cfg"), "w", encoding="utf-8") as file:
            file.write(config.replace("broker: {", quota, 1))
        self.host = self.node(config=self.path("quota.cfg")).start()
        self.cli(self.host, "topic", "create", "t", "--partitions", 1)

    def test_a_search_advances_under_the_smallest_quota(self):
        self.begin_with_quota()
        for _ in range(3):  # each needs a fetch of its own
            self.store(*[json.dumps({"a": [0] * 1000}).encode()] * 200)

        self.assertGreater(harness.until("a step succeeds", lambda: self.step(filter="a = 1")[1].get("next")), 0)

    def test_its_time_counts_against_a_quota(self):
        self.begin_with_quota()
        self.store(json.dumps({"a": [0] * 25_000}).encode())

        def is_refused():
            status, result = self.step(filter="a=1||" * 20 + "a=1")
            return status == 503 and "quota" in result["error"]

        harness.until("the quota refuses the search", is_refused)


class Schemas(SerdeCase):
    def test_a_filter_reports_what_it_cannot_decode(self):
        self.begin()
        schema_id = self.register(ORDER)
        self.store(
            order(schema_id, 1), *[framed(70), framed(71)] * 500, framed(schema_id, b"\xff"), order(schema_id, 9)
        )

        results = self.steps(filter="id > 5")
        self.assertEqual([row[0] for result in results for row in result["records"]], [1002])
        self.assertLess(len(results), 100, "an unknown id is looked up once in a call")
        problem = next(result["problem"] for result in results if "problem" in result)
        self.assertEqual((problem[0], "not registered" in problem[1]), (1, True))

    def test_a_filter_also_reports_text_and_what_a_negation_matches(self):
        self.begin()
        self.store(b'{"n": NaN}', framed(70))

        for start, text, offsets, reason in (0, "n = 1", [], "not JSON"), (1, "n != 1", [1], "not registered"):
            result = harness.until("the step succeeds", lambda: (r := self.step(start, filter=text))[0] == 200 and r[1])
            self.assertLessEqual({row[0] for row in result["records"]}, set(offsets))
            self.assertEqual((result["problem"][0], reason in result["problem"][1]), (start, True))

    def store_lookalikes(self, known):
        """Binary values that begin like a GUID, between two records that do name a schema by it."""
        in_header = pb.Record(value=long(2) + long(0))
        in_header.headers.add(key="__value_schema_id", value=b"\1" + uuid.UUID(known[1]).bytes)
        in_prefix = b"\1" + uuid.UUID(known[0]).bytes + long(1) + long(0)
        values = [in_prefix, *(b"\1" + b"%-40d" % i for i in range(20)), in_prefix]
        produce(self.host, "t", 0, [*(pb.Record(value=value) for value in values), in_header])

    def test_binary_values_are_not_each_looked_up_outside(self):
        registry = self.enterContext(Registry())
        self.begin(plugins=f'validator_schema_id: {{ url = "{registry.url}"; }};')
        known = [str(uuid.UUID(int=i)) for i in (1, 2)]
        registry.guids = {guid: [registry.register("t-value", {"schema": ORDER})] for guid in known}
        self.store_lookalikes(known)

        lines = harness.until("a call has skipped", lambda: "not looked up" in str(found := self.lines()) and found)
        self.assertEqual([line["offset"] for line in lines if "value_error" not in line], [0, 21, 22])

    def test_binary_values_hide_no_guid_of_the_own_registry(self):
        self.begin()
        self.register(ORDER)
        with Api(self.host) as api:
            guid = api.ok("GET", "/subjects/t-value/versions/1")["guid"]
        self.store_lookalikes([guid, guid])
        self.assertEqual([line["offset"] for line in self.lines(filter="id > 0")], [0, 21, 22])

    def test_more_schemas_than_the_cache_holds(self):
        self.begin()
        with Api(self.host) as api:
            ids = [api.register(f"s{i}", record(**{f"f{i}": "long"})) for i in range(140)]
        self.store(*(framed(schema_id, long(i)) for i, schema_id in [*enumerate(ids)] * 2))
        self.assertEqual(self.values(), [{f"f{i}": i} for i in range(140)] * 2)

    def test_references_that_share_a_type_and_an_id_in_a_header(self):
        self.begin()
        b, c = ({"name": name, "subject": name, "version": 1} for name in "BC")
        self.register(record("B", n="long"), "B")
        self.register(record("C", b="B"), "C", references=[b])
        schema_id = self.register(record("A", b="B", c="C"), references=[b, c])
        self.store(framed(schema_id, long(1) + long(2)))

        in_header = pb.Record(value=long(1) + long(2))
        in_header.headers.add(key="__value_schema_id", value=framed(schema_id, b""))
        produce(self.host, "t", 0, [in_header])
        self.assertTrue(self.step(1)[1]["has_schemas"])
        self.assertEqual(self.values(filter="c.b.n = 2"), [{"b": {"n": 1}, "c": {"b": {"n": 2}}}] * 2)

    def test_a_registry_that_is_away_is_an_error_to_retry(self):
        registry = self.enterContext(Registry())
        self.begin(plugins=f'validator_schema_id: {{ url = "{registry.url}"; }};')
        self.store(b'{"id": 1}', order(registry.register("t-value", {"schema": ORDER}), 1))

        registry.outage = 502
        self.assertEqual(harness.until("the text is found", lambda: self.step(filter="id = 1")[1].get("next")), 1)
        self.assertEqual(self.step(1, filter="id = 1")[0], 503)

        registry.outage = None
        self.assertEqual(self.values(filter="id = 1"), ['{"id": 1}', {"id": 1, "note": ""}])

    def test_an_outside_registry_is_asked_once_for_a_schema(self):
        registry = self.enterContext(Registry())
        self.begin(plugins=f'validator_schema_id: {{ url = "{registry.url}"; }};')
        ids = [registry.register("t-value", {"schema": ORDER}) for _ in range(9)]  # a client has 8 downloads at a time
        self.store(*(order(schema_id, 1) for schema_id in ids * 100))

        self.assertEqual(len(self.values()), 900)
        self.assertEqual(registry.lookups, sorted(ids * 2))  # its subjects, and its text

    def test_wrong_arguments(self):
        self.begin()
        self.store(b"a")
        for args in {"filter": "a b"}, {"filter": "a\0"}, {"filter": "a", "key": "k"}, {"whole": 1}:
            self.assertEqual(self.step(**args)[0], 400, args)
        self.assertEqual(self.get(self.host, "filter", topic="t", filter="é b")[1]["position"], 3)


class Rights(SecuredNodeCase):
    def test_each_call_checks_the_rights_on_a_cached_schema(self):
        node, admin, _ = self.populated(
            *self.ca.sets("registry_http"), base=harness.with_plugins(self.folder, instances())
        )
        login = ("--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file)
        self.cli(node, *login, "schema", "create", "secret-value", "--file", self.write("r.avsc", record(pin="int")))
        self.cli(node, *login, "produce", "own", "--value-schema", "secret-value", data=b'{"pin": 7}\n')

        def body(user, what="records", **args):
            def attempt():
                status, text = self.get(
                    node, f"/console/{what}?{urllib.parse.urlencode({'topic': 'own', **args})}", user
                )
                return status != 503 and text

            return harness.until("the query has a result", attempt)

        right = [rule("User:eve", "describe", "topic", "secret")]
        self.assertIn("pin", body("admin", lines=1))
        for change, may_see in (None, False), ("AddAcls", True), ("RemoveAcls", False):
            if change:
                admin.call(change, acls=right)
            for text in body("eve", lines=1), body("eve", "outline", id=1):
                self.assertEqual(("pin" in text, "that you may see" in text), (may_see, not may_see), text)
            self.assertEqual(len(json.loads(body("eve", filter="pin = 7"))["records"]), may_see)

        self.assertIn("error", json.loads(body("eve", "record", offset=0, decode=1, schemas_of="secret")))


if __name__ == "__main__":
    harness.main()
