#!/usr/bin/env tests/python
"""Validators on one node: settings, reloads, both wires, validator_json and validator_schema_id
(decisions/plugins.md#validators)."""

import base64
import os
import subprocess
import uuid
from pathlib import Path

import certificates
import grpc_client
import harness
import kafka_wire
from client_driver import Driver
from grpc_client import pb
from kafka_wire import Error
from record_batch import ZSTD, Record
from schema_registry import Registry, framed

JSON = 'file = "validator_json.so";'
GATE = f'file = "{os.path.join(harness.BUILD, "tests", "plugins", "validator_gate.so")}";'


class ValidatorCase(harness.TestCase):
    def configure(self, options):
        """Write the node's file, with these options for the instance v, or without that instance."""
        return harness.with_plugins(self.folder, f"v: {{ {options} }};" if options else "")

    def begin(self, options, config=""):
        self.host = self.node(config=self.configure(options)).start()
        self.cli(self.host, "topic", "create", "t", "--config", "validator=v", "--config", f"validator.config={config}")
        self.connect()

    def connect(self):
        self.wire = self.enterContext(kafka_wire.Connection(self.host.kafka))
        self.client = self.enterContext(grpc_client.Client(self.host))

    def alter(self, *settings, status=0):
        return self.cli(
            self.host,
            "topic",
            "alter",
            "t",
            *(word for setting in settings for word in ("--config", setting)),
            status=status,
        )

    def send(self, *values, timeout_ms=60000, **options):
        rows = [{"index": 0, "records": kafka_wire.batch(values, **options)}]
        self.wire.send("Produce", 9, acks=-1, timeout_ms=timeout_ms, topic_data=[{"name": "t", "partition_data": rows}])

    def result(self):
        return self.wire.receive()["responses"][0]["partition_responses"][0]

    def produce(self, *values, **options):
        self.send(*values, **options)
        return self.result()

    def accepted(self, *values, **options):
        row = self.produce(*values, **options)
        self.assertEqual(row["error_code"], Error.NONE, row)
        return row["base_offset"]

    def refused(self, reason, *values, **options):
        """The last record is refused."""
        row = self.produce(*values, **options)
        self.assertEqual(
            (row["error_code"], [error["batch_index"] for error in row["record_errors"]]),
            (Error.INVALID_RECORD, [len(values) - 1]),
            row,
        )
        self.assertIn(reason, row["record_errors"][0]["batch_index_error_message"])

    def grpc(self, *values, **fields):
        request = pb.ProduceRequest(
            partitions=[{"topic": "t", "records": [{"value": value} for value in values], **fields}]
        )
        return self.client.api.Produce(request, timeout=harness.WAIT_S).partitions[0]

    def stored(self):
        return [record.value for record in self.client.read("t", 0)]

    def wait_doctor(self, text, shown):
        harness.until(
            f"doctor shows {text}: {shown}",
            lambda: (text in self.cli(self.host, "doctor", options=["--json"], status=None).out) == shown,
        )


class Broker(ValidatorCase):
    def test_a_refusal_names_the_record(self):
        self.begin(JSON)
        self.refused("t-0: record 2: the value is not JSON", b"1", b"2", b"s3cr3t", codec=ZSTD)
        row = self.grpc(b"1", b"s3cr3t", b"2")
        self.assertEqual((row.error.code, row.error.retriable, row.refused_record), (pb.INVALID_ARGUMENT, False, 1))
        self.assertEqual(self.accepted(b"3"), 0)
        self.assertEqual(self.host.metric('streamit_topic_refused_batches_total{topic="t"}'), 2)
        self.assertIn(
            "is not JSON",
            self.host.wait_log("record_refused", topic="t", client="127.0.0.1", client_id="test")["reason"],
        )
        self.assertNotIn("s3cr3t", self.host.log_text())

        row = self.produce(b"1", b"no", b"2", b"no", b"no")
        self.assertEqual([error["batch_index"] for error in row["record_errors"]], [1, 3, 4])

    def test_settings(self):
        self.begin(JSON, "fields=id")
        self.assertIn("has no such instance", self.error(self.alter("validator=storage_mmap", status=1), "NOT_FOUND"))
        for text in (
            "field=a",
            "fields=",
            "fields=a,",
            "fields=a fields=b",
            "fields=é",
            "fields=" + "a" * 256,
            "fields=" + "a," * 600 + "a",
        ):
            self.error(self.alter(f"validator.config={text}", status=1), "INVALID_ARGUMENT")
        self.assertIn(
            "needs the setting validator",
            self.cli(self.host, "topic", "create", "u", "--config", "validator.config=a", status=1).err,
        )
        self.assertIn(
            "for a single topic",
            self.cli(self.host, "topic", "alter", "--defaults", "--config", "validator=v", status=1).err,
        )
        self.assertIn("fields=id", self.cli(self.host, "topic", "describe", "t").out)
        self.refused("no field", b"{}")
        self.alter("validator=")
        self.accepted(b"anything")

    def test_a_mirror_is_not_checked(self):
        self.begin(JSON)
        self.alter("append.mode=mirror")
        row = self.grpc(batch=kafka_wire.batch([b"no JSON"]), expected_offset=0, keep_offsets=True)
        self.assertEqual((row.error.code, self.stored()), (pb.OK, [b"no JSON"]))

    def test_an_instance_that_a_topic_needs(self):
        self.begin(JSON, "fields=id")
        for options, reason in ('file = "validator_schema_id.so"; url = "http://a";', "does not fit the topic t"), (
            None,
            "the topic t uses it",
        ):
            self.configure(options)
            self.assertIn(reason, self.cli(self.host, "reload", status=1).err)
            self.refused("no field", b"{}")
        self.assertEqual(self.host.stop(), 0)
        self.host.start()
        self.connect()
        self.wait_doctor("topic t needs the validator v", True)
        error = self.grpc(b'{"id":1}').error
        self.assertEqual(
            (error.code, error.retriable, "no such instance" in error.message), (pb.UNAVAILABLE, True, True)
        )
        self.configure(JSON)
        self.cli(self.host, "reload")
        self.assertEqual(self.accepted(b'{"id":1}'), 0)
        self.wait_doctor("needs the validator", False)
        self.alter("validator=")
        self.configure(None)
        self.assertRegex(self.cli(self.host, "reload").out, r"\nv +removed")

    def test_a_blocked_validator_does_not_stop_other_topics(self):
        gate = Path(self.path("gate"))
        gate.touch()
        self.begin(GATE + "}; json: {" + JSON, gate)
        wires = [
            self.enterContext(kafka_wire.Connection(self.host.kafka)) for _ in os.sched_getaffinity(0)
        ]  # all turns of a client
        for self.wire in wires:
            self.send(b"1", codec=ZSTD)
        self.host.wait_log("gate_closed")
        self.cli(self.host, "topic", "create", "plain")
        self.cli(self.host, "produce", "plain", "--compression", "zstd", data=b"a" * 1000)
        self.cli(self.host, "topic", "create", "checked", "--config", "validator=json")
        self.cli(self.host, "produce", "checked", data=b"1")
        gate.unlink()
        for self.wire in wires:
            self.assertEqual(self.result()["error_code"], Error.NONE)
        self.host.wait_log("validator_slow", instance="v", topic="t")

    def test_libstreamit_names_the_record_and_continues(self):
        self.begin(JSON)
        driver = Driver(self.host.server)
        self.addCleanup(driver.kill)
        driver.ok("producer", linger_ms=10000)
        driver.ok("topic", "t")
        for batch in ["1"], ["2", "x", "3"], ["4"]:
            for prefix in batch:
                driver.ok("send", 1, 0, prefix)
            driver("flush", 60000)
        driver.end()
        self.assertEqual((driver.of("refused"), [value[:1] for value in self.stored()]), ([["2"]], [b"1", b"4"]))

    def test_the_command_skips_refused_records(self):
        self.begin(JSON)
        lines = [b"%d" % number if number % 7 else b"bad" for number in range(1, 101)]
        for more in [], ["--no-idempotence", "--compression", "zstd", "--linger-ms", 100]:
            done = self.cli(self.host, "produce", "t", "--skip-refused", *more, data=b"\n".join(lines))
            self.assertEqual(
                (done.summary()["errors"], done.err.count("is not JSON"), "input record 98: " in done.err),
                (14, 14, True),
            )
        self.assertEqual(self.stored(), [line for line in lines if line != b"bad"] * 2)


class Json(ValidatorCase):
    def test_values(self):
        self.begin(JSON)
        self.accepted(
            b"null", b' {"a": [1.5e3, "\\u0000\xc3\xa9"]}\n', b"1" * 30, b"[" * 2048 + b"]" * 2048, Record(None)
        )
        for value in b"", b"{", b"{}x", b"1 2", b"[1,]", b"NaN", b"01", b'"\xc0\x80"', b'"\n"', b"1\0", b"{'a':1}":
            self.refused("is not JSON", value)
        self.refused("nested too deeply", b"[" * 99999)
        for value in b"[" + b"{}," * 50000 + b"1]", b'"' + b"a" * (5 << 20) + b'"':
            self.refused("has more than", value, codec=ZSTD)

    def test_fields_and_headers(self):
        self.begin(JSON, "headers=h,source fields=id,sum")
        headers = [(b"source", b""), (b"h", None)]
        good = Record(b'{"sum":null,"i\\u0064":1}', headers=headers)
        self.accepted(good, Record(None, headers=headers))
        self.refused('header "source" is missing', good, Record(good.value, headers=[(b"h", b""), (b"sour", b"")]))
        self.refused('no field "sum"', good, Record(b'{"id":{"sum":1}}', headers=headers))
        self.refused('no field "id"', Record(b'["id","sum"]', headers=headers))

    def test_a_validator_gets_no_large_batch(self):
        self.begin(JSON)
        result = self.produce(*[b"1".ljust(1 << 20)] * 17, codec=ZSTD)
        self.assertEqual(result["error_code"], Error.MESSAGE_TOO_LARGE)
        self.assertIn("has a validator", result["error_message"])

    def test_the_time_does_not_grow_with_the_required_names(self):
        names = [a + b for a in "abcdefghijklmnopqr" for b in "abcdefghijklmnopqr"]
        records = [Record(None, headers=[(b"", b"")] * 4000 + [(name.encode(), b"") for name in names])] * 100

        def cpu_ticks():
            return sum(map(int, harness.read(f"/proc/{self.host.process.pid}/stat").split()[13:15]))

        def cost(required):
            self.alter("validator.config=headers=" + ",".join(required))
            before = cpu_ticks()
            self.accepted(*records)
            return cpu_ticks() - before

        self.begin(JSON)
        self.assertLess(cost(names), 10 * (cost(names[:1]) + 2))


class SchemaIds(ValidatorCase):
    def with_registry(self, options="", **more):
        self.registry = self.enterContext(Registry(**more))
        self.begin(f'file = "validator_schema_id.so"; url = "{self.registry.url}"; timeout_ms = 600000; {options}')
        return framed(self.registry.register("t-value"))

    def test_ids_and_subjects_with_tls_and_a_password(self):
        authority = certificates.Authority(self.path("ca"))
        Path(self.path("password")).write_text("me:secret\n")
        value = self.with_registry(
            f'ca_file = "{authority.file}"; credentials = "file:{self.path("password")}";',
            pair=authority.node(),
            authorization="Basic " + base64.b64encode(b"me:secret").decode(),
        )
        key = framed(self.registry.register("t-key"))
        self.accepted(value, Record(None), Record(value, key=b"any"))
        for wrong in b"", value[:4], b"\1" + value[1:], framed(1 << 31):
            self.refused("the value does not begin with", value, wrong)
        self.refused("schema id 2 is not registered under the subject t-value", value, key)
        self.refused("schema id 9 is not registered", framed(9))
        self.assertEqual(self.registry.lookups, [1, 2, 9])
        self.alter("validator.config=key=topic value=none")
        self.accepted(Record(b"any", key=key))
        self.refused("under the subject t-key", Record(value, key=value))
        self.alter("validator.config=key=record", status=1)

    def test_a_header_names_the_schema(self):
        value = self.with_registry()
        known, foreign, unknown = (uuid.uuid4() for _ in range(3))
        other = self.registry.register("other-value")
        self.registry.guids.update({str(known): [other, 1], str(foreign): [other]})

        def named(header):
            return Record(b"bare", headers=[(b"__value_schema_id", header)])

        self.accepted(named(b"\1" + known.bytes), named(value[:5]), named(b"\1" + known.bytes))
        for guid in foreign, unknown:
            self.refused(f"schema id {guid} is not registered", value, named(b"\1" + guid.bytes))
        self.refused("the header __value_schema_id has neither", named(b"\2"))

    def test_the_image_loads_libcurl_only_on_request(self):
        for name, enabled in ("dev.cfg", False), ("streamit.cfg", False), ("streamit.cfg", True):
            text = Path(harness.ROOT, "deploy", "docker", name).read_text()
            Path(self.path(name)).write_text(
                text.replace("# validator_schema_id:", "validator_schema_id:") if enabled else text
            )
            done = subprocess.run(
                [harness.DAEMON, "--config", self.path(name), "--check", f"--set=node.data_dir={self.path('data')}"],
                env={**os.environ, "LD_DEBUG": "files"},
                capture_output=True,
                check=True,
            )
            self.assertEqual(b"libcurl" in done.stderr, enabled, name)

    def test_register_and_produce_at_once(self):
        self.with_registry("unknown_ids_per_s = 1000000; cache_entries_max = 100;")
        for offset in range(1000):
            if offset % 4 == 0:
                self.refused("not registered", framed(offset + 2))
            self.assertEqual(self.accepted(framed(self.registry.register("t-value"))), offset)

    def test_a_waiting_batch_keeps_its_place(self):
        known = self.with_registry()
        self.accepted(known)
        self.registry.answering.clear()
        new = framed(self.registry.register("t-value"))
        self.assertIn("has not answered yet", self.produce(new, timeout_ms=100)["error_message"])
        self.send(new)
        self.send(known)
        self.assertEqual(self.grpc(known).base_offset, 1, "another connection does not wait")
        self.registry.answering.set()
        self.assertEqual([self.result()["base_offset"] for _ in range(2)], [2, 3])
        self.assertEqual(self.registry.lookups, [1, 2])
        self.registry.answering.clear()
        self.send(framed(7))
        harness.until("the lookup has begun", lambda: 7 in self.registry.lookups)
        self.assertEqual(self.host.stop(), 0)

    def test_the_limit_on_lookups_does_not_hide_an_outage(self):
        value = self.with_registry("unknown_ids_per_s = 1;")
        self.registry.outage = 503
        harness.until(
            "the limit is reached",
            lambda: "registry have failed or found nothing" in self.produce(value, timeout_ms=100)["error_message"],
        )

    def test_a_registry_that_is_loading_refuses_nothing(self):
        known = self.with_registry("refresh_ms = 1; loading_ms = 3600000; unknown_ids_per_s = 1000;")
        self.accepted(known)

        # The first restart is not noticed. The second begins with a failure.
        for self.registry.loading in (
            (200, []),
            (503, ""),
            (404, {"error_code": 40403}),
            (200, [{"subject": "another"}]),
        ):
            new = framed(self.registry.register("t-value"))
            self.assertEqual(self.grpc(new).error.code, pb.UNAVAILABLE)
            refreshes = self.registry.lookups.count(1)
            harness.until(
                "a refresh has ended", lambda: self.accepted(known) and self.registry.lookups.count(1) > refreshes + 1
            )

        self.registry.loading = None
        self.accepted(known, new)

    def test_an_outage_and_a_deleted_schema(self):
        known = self.with_registry("refresh_ms = 1; loading_ms = 1;")
        self.accepted(known)
        for self.registry.outage in 503, 404:
            for _ in range(3):
                self.assertEqual(self.grpc(framed(9)).error.code, pb.UNAVAILABLE)
                self.accepted(known)
        self.assertGreater(self.host.metric("streamit_schema_registry_failures_total"), 6)
        self.wait_doctor("schema registry has failed", True)
        self.registry.outage = None
        self.wait_doctor("schema registry has failed", False)
        self.registry.subjects.clear()
        harness.until("the id is refused", lambda: self.produce(known)["error_code"] == Error.INVALID_RECORD)


if __name__ == "__main__":
    harness.main()
