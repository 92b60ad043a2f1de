#!/usr/bin/env tests/python
"""CSV into and out of topics, and which schema `produce` uses. programs/cli/tests has the forms of files."""

import csv
import gzip
import io
import json
import shlex
import shutil
import subprocess

import harness
from registry_case import Api, instances, record


class CsvCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(config=harness.with_plugins(self.folder, instances())).start()
        self.cli(self.server, "topic", "create", "t")

    def register(self, subject, schema, **more):
        with Api(self.server) as api:
            return api.register(subject, schema, **more)

    def produce(self, data, *args, topic="t", **options):
        return self.cli(self.server, "produce", topic, *args, data=data, **options)

    def consume(self, *args, topic="t", **options):
        return self.cli(self.server, "consume", topic, "--until-end", *args, **options)

    def records(self, topic="t"):
        return [(row["key"], row["value"]) for row in self.consume("--format", "json", topic=topic).json_lines]

    def table(self, columns, *args, **options):
        return self.consume("--format", "csv", "--columns", columns, *args, **options)


class Loading(CsvCase):
    def test_the_schemas_of_the_topic_give_the_types(self):
        self.register("t-key", '"long"')
        self.register(
            "t-value",
            'syntax = "proto3"; import "google/protobuf/wrappers.proto"; message M { int32 id = 1; string zip_code = 2;'
            " bool paid = 3; google.protobuf.BoolValue vip = 4; repeated int32 tags = 5; }",
            schemaType="PROTOBUF",
        )
        data = b"id;zip_code;paid;vip;tags\r\n7;01067;TRUE;false;[1,2]\r\n8;;;;\r\n"
        self.produce(data, "--format", "csv", "--key-field", "id")
        self.assertEqual(
            self.records(),
            [
                (7, {"id": 7, "zipCode": "01067", "paid": True, "vip": False, "tags": [1, 2]}),
                (8, {"id": 8, "zipCode": "", "paid": False}),
            ],
        )

    def test_unknown_columns_and_empty_rows_get_one_warning_each(self):
        self.register("t-value", '{"properties":{"id":{"type":"integer"}}}', schemaType="JSON")
        err = self.produce(b"id,a,b\n1,x,y\n,,\n\n2,,\n,,\n", "--format", "csv").err
        self.assertEqual(err.count('the schema lacks the column "a" and 1 more'), 1)
        self.assertIn("skipped 2 rows", err)
        self.assertEqual(self.records(), [(None, {"id": 1, "a": "x", "b": "y"}), (None, {"id": 2})])

    def test_a_refused_file_stores_nothing_and_its_advice_works(self):
        files = {"a.gz": gzip.compress(b'{"n":1}\n'), "b.json": json.dumps([{"n": 2}], indent=2).encode()}
        for name, data in files.items():
            path = self.path("long" * 30 + name)
            with open(path, "wb") as file:
                file.write(data)

            advice = self.produce(None, "--file", path, status=1).err.split("`")[1]
            command = advice.replace("FILE", path).replace("streamit produce TOPIC", "cat")
            if name.endswith(".gz") or shutil.which("jq"):
                self.assertEqual(subprocess.check_output(command, shell=True)[:5], b'{"n":')
        self.assertEqual(self.records(), [])

    def test_options_that_would_have_no_effect_are_refused(self):
        for words, text in (
            ("produce t --columns a", "need --format csv"),
            ("produce t --format csv --delimiter ';'", "--csv-separator separates cells"),
            ("produce t --format csv --csv-separator ab", "expected one character"),
            ("produce t --format csv --whole-file", "cannot be used"),
            ("produce t --format json --key-field a", "leave it out"),
            ("produce t --key k --key-field a", "cannot be used"),
            ("consume t --format csv", "needs --columns"),
            ("consume t --columns a", "need --format csv"),
            ("consume t --format csv --columns a,,b", "expected a field"),
        ):
            self.assertIn(text, self.cli(self.server, *shlex.split(words), status=2).err)

    def test_text_needs_a_choice_if_only_the_records_have_a_schema(self):
        number = self.register("com.shop.Order", record("Order", id="int"))
        self.produce(b'{"id":1}\n', "--value-schema", "com.shop.Order", "--transactional-id", "x")

        for data, args in (b'{"id":2}\n', []), (b"id\n2\n", ["--format", "csv"]):
            self.assertIn(f"--value-schema {number},", self.produce(data, *args, status=1).err)

        self.produce(b"id\n3\n", "--format", "csv", "--value-schema", number, "--key", "k")
        line = json.dumps({"value": '{"id":4}', "value_schema_id": number})
        self.produce(line.encode(), "--format", "json")
        self.produce(b"raw\n", "--schema-registry", "")
        self.assertEqual(self.records(), [(None, {"id": 1}), ("k", {"id": 3}), (None, {"id": 4}), (None, "raw")])


class Exporting(CsvCase):
    def test_text_stays_text_and_comes_back(self):
        marked = ["=1+1", "+49 30", "-a", "@x", "\t=1", " =1", "'=1", "007", "12e4", "1234567890123456789"]
        marked += ["1.10", "007-1", "1-2", "3/4", "SEPT2", "00:12", ".5", "1,000", "(5)", "10%", "TRUE", "1 pm", "$5"]
        marked += ["2026-12-18", "4006381333931", "'1-2"]
        plain = [
            "-5.5",
            "12",
            "A-17",
            "May",
            "5 pipes",
            "2026-12-18T10:00:00Z",
            "0.5",
            "'tis",
            "",
            " a ",
            'a,"b";c\r\nd',
            "Zoë",
        ]
        values = [json.dumps({"text": text}, separators=(",", ":"), ensure_ascii=False) for text in marked + plain]
        self.produce("\n".join(values).encode())

        def cells(data):
            return [row[0] for row in csv.reader(io.StringIO(data.decode(), newline=""))]

        data = self.table("text").out_bytes
        self.assertEqual(cells(data), ["text", *("'" + text for text in marked), *plain])
        self.assertEqual(cells(self.table("text", "--csv-verbatim").out_bytes), ["text", *marked, *plain])

        self.cli(self.server, "topic", "create", "back")
        self.produce(data, "--format", "csv", topic="back")
        self.assertEqual(self.records("back"), self.records())

    def test_a_number_is_marked_only_if_it_would_lose_digits(self):
        money = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
        self.register("t-value", record("R", id="long", total=money))
        self.produce(b'{"id":4111111111111111123,"total":"1.10"}')

        data = self.table("id,total").out_bytes
        self.assertEqual(data, b'id,total\n"\'4111111111111111123",1.10\n')
        self.produce(data, "--format", "csv")
        self.assertEqual(*self.records())
        self.assertNotIn("'", self.table("%T").out)

    def test_an_empty_column_is_explained(self):
        schema = 'syntax = "proto3"; message M { string first_name = 1; repeated M items = 2; int32 price = 3; }'
        self.register("t-value", schema, schemaType="PROTOBUF")
        self.produce(b'{"first_name":"A","items":[{"price":1}]}')
        self.assertIn("such as firstName", self.table("first_name").err)
        self.assertIn("needs an index", self.table("items.price").err)

    def test_a_filter_without_its_field_says_how_to_undo_the_commit(self):
        self.produce(b'{"n":1}\n{"n":2}\n{"n":3}\n')
        group = "--group", "g", "--from", "beginning"
        self.assertNotIn("group reset", self.consume(*group, "--count", 1, "--filter", "n > 0").err)

        command = self.consume(*group, "--filter", "typo > 5").err.split("`")[1]
        self.cli(self.server, *command.split()[1:])
        self.assertEqual(self.consume(*group).out, '{"n":2}\n{"n":3}\n')

    def test_columns(self):
        self.assertEqual(self.table("a").out, "a\n")
        self.produce(
            b'k:{"n":-1.50,"c":{"l":[true,null]}}\nl:-\n', "--key-separator=:", "--null-value=-", "--header=h=="
        )

        result = self.table("%t,%o,key,n,c.l.0,c.l.1,value.c,header.h,typo", "--csv-separator", ";")
        self.assertEqual(
            result.out.splitlines(),
            [
                "topic;offset;key;n;c.l.0;c.l.1;value.c;header.h;typo",
                't;0;k;-1.50;true;;"{""l"":[true,null]}";"\'=";',
                't;1;l;;;;;"\'=";',
            ],
        )
        self.assertEqual(result.err.count("no record has the field"), 1)

    def test_a_record_without_fields_is_not_passed_over(self):
        self.produce(b'{"n":1}\ntext\n{"n":3}\n')
        group = "--group", "g", "--from", "beginning"

        result = self.table("n", *group, status=1)
        self.assertEqual(result.out, "n\n1\n")
        self.assertIn("offset 1 of t-0: the value has no fields", result.err)

        result = self.table("n,value", *group, "--exec", "cat", "--batch-records", 1)
        self.assertEqual(result.out, 'n,value\n,text\nn,value\n3,"{""n"":3}"\n')

    def test_a_file_has_a_byte_order_mark_and_one_header(self):
        self.produce(b'{"n":1}\n')
        appending = ["sh", "-c", f'"$@" >> {self.path("out.csv")}', "sh"]
        for _ in range(2):
            self.table("n", prefix=appending)
        self.assertEqual(harness.read(self.path("out.csv")), b"\xef\xbb\xbfn\n1\n1\n")


if __name__ == "__main__":
    harness.main()
