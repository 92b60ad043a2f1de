#!/usr/bin/env tests/python
"""What makes two schemas one in the plugin schema_registry: GUIDs, metadata, and the spellings of Avro."""

import base64
import json
import random
import uuid

import harness
import kafka_wire
from kafka_wire import Error
from record_batch import Record
from registry_case import Api, guid_of, instances, record
from registry_node import OUR_SETTINGS, RegistryCase, link, schema_record
from schema_registry import framed
from secured_node import PASSWORD, SecuredNodeCase, rule

V1, V2 = record(a="int"), record(a="int", b=("string", ""))
IMPORTED = "0b7e6a52-0000-4f08-9a64-d2c5e8f71b39"


def compact(text):
    return json.dumps(json.loads(text), separators=(",", ":")).encode()


def named(name, fields, **more):
    return {"type": "record", "name": name, **more, "fields": [{"name": k, "type": v} for k, v in fields.items()]}


class SchemaIdentityCase(RegistryCase):
    def post(self, subject, schema, **more):
        text = schema if isinstance(schema, str) else json.dumps(schema)
        return self.api.ok("POST", f"/subjects/{subject}/versions", {"schema": text, **more})

    def find(self, subject, schema, **more):
        """The version that a lookup finds, or None."""
        status, reply = self.api.call("POST", f"/subjects/{subject}", {"schema": json.dumps(schema), **more})
        self.assertIn(reply.get("error_code", status), (200, 40403), reply)
        return reply.get("version")


class Guids(SchemaIdentityCase):
    def test_a_guid_is_confluents_and_means_one_schema(self):
        api = self.begin()
        item, order = record("Item", a="int"), record("Order", item="Item")
        first = self.post("item", item)["guid"]
        second = self.post("order", order, references=link("item"))["guid"]
        self.assertEqual([first, second], [guid_of(compact(item)), guid_of(compact(order), b"Itemitem\0\0\0\1")])
        self.assertEqual(api.get(f"/schemas/guids/{second.upper()}"), api.get("/schemas/ids/2"))
        self.assertEqual(api.get(f"/schemas/guids/{second}/ids"), [{"context": ".", "id": 2}])

        # These pairs have the same MD5: another type, and another cut between a name and a subject.
        both = '{"type":"string","a":1}'
        guids = [first, second, self.post("avro", both)["guid"], self.post("json", both, schemaType="JSON")["guid"]]
        self.post("mitem", record("Item", a="string"))
        guids.append(self.post("cut", order, references=link("mitem", name="Ite"))["guid"])
        self.assertEqual(len(set(guids)), 5)

        # So has a schema whose reference was deleted, and now leads to another one.
        api.purge("order"), api.purge("item")
        api = self.restart()
        self.post("item", record("Item", a="long"))
        self.assertNotIn(self.post("order", order, references=link("item"))["guid"], guids)
        self.assertEqual(api.code("GET", f"/schemas/guids/{second}"), 40403)
        self.assertEqual(self.post("back", item)["guid"], first)
        self.assertEqual(api.get(f"/schemas/guids/{guids[3]}")["schemaType"], "JSON")
        self.assertEqual(api.get(f"/schemas/guids/{guids[4]}")["references"][0]["subject"], "mitem")

        api.ok("PUT", "/mode?force=true", {"mode": "IMPORT"})
        for subject in "in", "again":
            self.assertEqual(self.post(subject, V1, id=100, guid=IMPORTED)["guid"], IMPORTED)
        self.assertIn("another schema", api.refusal("other", V2, id=101, guid=IMPORTED)["message"])
        self.assertIn(IMPORTED, api.refusal("other", V1, id=100, guid=str(uuid.uuid4()))["message"])
        api.ok("DELETE", "/subjects/in"), api.purge("again")
        self.assertEqual(self.restart().get(f"/schemas/guids/{IMPORTED}")["schema"].encode(), compact(V1))

    def test_the_guids_of_a_mirrored_topic(self):
        api = self.begin()
        rule_row = {"name": "n", "kind": "TRANSFORM", "mode": "WRITE", "tags": ["T"], "params": {"k": "v"}}
        more = {"metadata": {"properties": {"b": "2", "a": "1"}}, "ruleSet": {"domainRules": [rule_row]}}
        md5 = base64.b64encode(uuid.UUID(IMPORTED).bytes).decode()
        self.foreign([schema_record("ruled", 1, 1, V1, **more), schema_record("secret", 1, 2, V2, md5=md5)])

        guids = [row["guid"] for row in api.get("/schemas")]
        self.assertEqual(guids, [guid_of(V1.encode(), b"\1a1b2\1nTRANSFORMWRITETkv"), IMPORTED])

    def test_the_validator_reads_headers(self):
        self.begin()
        settings = "--config", "validator=schema_registry", "--config", "validator.config=key=topic"
        self.cli(self.host, "topic", "create", "t", *settings)
        wire = self.enterContext(kafka_wire.Connection(self.host.kafka))
        value, key = (b"\1" + uuid.UUID(self.post(*row)["guid"]).bytes for row in (("t-value", V1), ("t-key", V2)))

        def accepts(*values, payload=b"bare", key=None, key_header=None):
            headers = [(b"__value_schema_id", one) for one in values] + [(b"__key_schema_id", key_header)]
            batch = kafka_wire.batch([framed(1), Record(payload, key, headers)])
            rows = [{"name": "t", "partition_data": [{"index": 0, "records": batch}]}]
            reply = wire.call("Produce", 9, acks=-1, timeout_ms=60000, topic_data=rows)
            code = reply["responses"][0]["partition_responses"][0]["error_code"]
            self.assertIn(code, (Error.NONE, Error.INVALID_RECORD))
            return code == Error.NONE

        self.assertTrue(accepts(value) and accepts(value, payload=b"") and accepts(framed(1)) and accepts(key, value))
        self.assertTrue(accepts(None, payload=framed(1)) and accepts(value, key=b"k", key_header=key))
        self.assertFalse(accepts() or accepts(key) or accepts(value, key) or accepts(b"\1" + bytes(16)))
        self.assertFalse(accepts(value[:-1], payload=framed(1)) or accepts(value, key=b"k", key_header=value))


class Metadata(SchemaIdentityCase):
    def test_metadata_is_stored_inherited_and_searched(self):
        api = self.begin()
        owner = {"tags": {"R.a": ["PII", "A", "PII"]}, "properties": {"owner": "shop", "major": 1}, "sensitive": []}
        stored = {"properties": {"major": "1", "owner": "shop"}, "tags": {"R.a": ["A", "PII"]}}

        self.post("s", V1)
        reply = self.post("s", V1, metadata=owner)
        self.assertEqual((reply["id"], reply["version"], reply["metadata"]), (2, 2, stored))
        self.assertEqual(reply["guid"], guid_of(compact(V1), b"\1R.aAPIImajor1ownershop"))
        self.assertEqual(self.post("s", V2)["metadata"], stored)

        only = {"metadata": {"properties": {"major": "2", "confluent:version": "0"}}}
        reply = api.ok("POST", "/subjects/s/versions", only)
        self.assertEqual(
            (reply["schema"].encode(), reply["metadata"]["properties"]["confluent:version"]), (compact(V2), "4")
        )
        self.assertEqual(self.post("s", record("R", "doc"))["metadata"]["properties"]["confluent:version"], "5")
        self.assertNotIn("metadata", self.post("s", record(), metadata={}))
        self.assertEqual(api.code("POST", "/subjects/new/versions", only), 40401)

        def numbered(number):
            return {"schema": V1, "metadata": {"properties": {"confluent:version": str(number)}}}

        self.assertEqual([api.code("POST", "/subjects/n/versions", numbered(n)) for n in (2, 8)], [42201] * 2)
        self.assertEqual([api.ok("POST", "/subjects/n/versions", numbered(1))["version"] for _ in "12"], [1, 1])

        for api in api, None:
            api = api or self.restart()
            ids = [self.post("s", V1, metadata=one)["id"] for one in ({}, owner, stored, None)]
            self.assertEqual(ids, [1, 2, 2, 2])
            self.assertEqual([self.post("t", V1)["id"], self.post("u", V1, metadata=stored)["id"]], [1, 2])
            self.assertEqual(self.find("s", json.loads(V2), metadata={"properties": {"major": "2"}}), 4)
            self.assertIsNone(self.find("s", json.loads(V1), metadata={"properties": {"major": "2"}}))
            self.assertEqual(api.get("/subjects/s/metadata?key=major&key=owner&value=1&value=shop")["version"], 3)
            self.assertEqual(api.code("GET", "/subjects/s/metadata?key=major&value=3"), 40403)

        self.assertEqual(api.code("GET", "/subjects/s/metadata?key=major"), 400)
        for wrong in 5, {"rules": ["a"]}, {"sensitive": [1]}, {"properties": {"a": "b" * 70000}}:
            self.assertIn("metadata", api.refusal("s", V1, metadata=wrong)["message"])

        api.ok("PUT", "/mode/in", {"mode": "IMPORT"})
        self.assertEqual(self.post("in", V1, id=50, version=7, **only)["metadata"], only["metadata"])
        self.assertIn("other metadata", api.refusal("in", V1, id=50, metadata=stored)["message"])


class Spellings(SchemaIdentityCase):
    def test_an_avro_schema_is_found_in_any_order_and_written_out(self):
        self.begin()
        amount = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
        unit = {"type": "enum", "name": "Unit", "symbols": ["EUR", "USD"], "aliases": ["A", "B"]}
        money = named("Money", {"amount": amount, "unit": unit}, namespace="pay")
        line = named("Line", {"price": "pay.Money", "next": ["null", "Line"]}, namespace="shop")
        tax = named("Tax", {"unit": unit | {"namespace": "pay"}}, namespace="shop")
        self.post("money", money), self.post("tax", tax)
        self.post("line", line, references=link("money", name="pay.Money"))

        def order(unit, line, money, tax):
            fields = {"unit": unit, "lines": {"type": "array", "items": line}, "sum": money, "tax": tax}
            return named("Order", fields, namespace="shop")

        references = link("line", name="shop.Line") + link("tax", name="shop.Tax")
        stored = order("pay.Unit", "Line", "pay.Money", "Tax")
        self.post("order", stored, references=references)

        def written_out(amount=amount, unit=unit, **more):
            price = named("pay.Money", {"amount": amount, "unit": "Unit"}, **more)
            inner = named("Line", {"price": price, "next": ["null", "shop.Line"]})
            return order(unit | {"namespace": "pay"}, inner, "pay.Money", named("Tax", {"unit": "pay.Unit"}))

        for same in written_out(), written_out(dict(reversed(amount.items())), unit | {"aliases": ["B", "A"]}):
            self.assertEqual((self.find("order", same), self.post("order", same)["version"]), (1, 1))
        for other in (
            written_out(amount | {"scale": 3}),
            written_out(amount | {"scale": 9, "precision": 2}),
            written_out(unit=unit | {"symbols": ["USD", "EUR"]}),
            written_out(doc="cents"),
            written_out() | {"namespace": "other"},
        ):
            other = json.loads(json.dumps(other).replace("shop.Line", "Line"))
            self.assertIsNone(self.find("order", other), other)

        # The order of fields and branches decides the bytes of a record.
        self.post("pair", named("P", {"a": ["int", "long"], "b": "int"}))
        self.assertIsNone(self.find("pair", named("P", {"b": "int", "a": ["int", "long"]})))
        self.assertIsNone(self.find("pair", named("P", {"a": ["long", "int"], "b": "int"})))

        # Here the name Unit has two meanings, so no schema without references is the same.
        odd = unit | {"symbols": ["GBP"], "namespace": "pay"}
        self.post("odd", named("shop.Tax", {"unit": odd}))
        self.post("clash", stored, references=link("line", name="shop.Line") + link("odd", name="shop.Tax"))
        self.assertEqual([self.find("clash", written_out(unit=one)) for one in (unit, odd)], [None, None])

    def test_random_cuts_into_references(self):
        self.begin()

        for seed in range(400 if harness.FULL else 12):
            rng, types = random.Random(seed), {}
            for number in range(6):
                name = f"{rng.choice(['a', 'a.b', 'c'])}.T{number}"
                kinds = ["int", {"type": "long", "x": 1, "y": [2]}, name, *types, *types]
                types[name] = [(rng.choice(kinds), rng.randrange(3)) for _ in range(rng.randint(1, 3))]

            def write(kind, known):
                """The type, with each named type that is not `known` written out at its first use."""
                if isinstance(kind, dict):
                    return dict(rng.sample(list(kind.items()), len(kind)))
                if kind not in types or kind in known:
                    return kind
                known.add(kind)
                inner = [(write(one, known), wrap) for one, wrap in types[kind]]
                wrapped = [[one, ["null", one], {"type": "map", "values": one}][wrap] for one, wrap in inner]
                return named(kind, {f"f{i}": one for i, one in enumerate(wrapped)})

            # A reference may write out what another one has too.
            references = []
            for other in rng.sample(list(types)[:-1], rng.randint(1, 3)):
                self.post(f"{seed}-{other}", write(other, set()))
                references += link(f"{seed}-{other}", name=other)
            self.post(seed, write(name, {row["name"] for row in references}), references=references)

            used = set()
            self.assertEqual(self.find(seed, write(name, used)), 1, seed)
            types[rng.choice(sorted(used))].append(("int", 0))
            self.assertIsNone(self.find(seed, write(name, set())), seed)

    def test_versions_that_differ_in_their_order_keep_their_ids(self):
        self.begin()
        texts = '{"type":"int","a":1,"b":2}', '{"type":"int","b":2,"a":1}'
        self.foreign([schema_record("s", 1, 1, texts[0]), schema_record("s", 2, 2, texts[1])])
        self.cli(self.host, "topic", "alter", "_schemas", *OUR_SETTINGS)

        for _ in range(2):
            self.assertEqual([self.post("s", json.loads(text))["id"] for text in texts], [1, 2])

    def test_the_policy_lenient(self):
        api = self.begin()
        text, closed = {"type": "string"}, {"additionalProperties": False}

        def shape(more={}, /, **properties):
            return {"type": "object", "properties": properties, **more}

        def passes(old, new):
            subject = f"s{len(api.get('/subjects'))}"
            self.post(subject, old, schemaType="JSON")
            body = {"schema": json.dumps(new), "schemaType": "JSON"}
            verdicts = []
            for policy in None, "STRICT":
                if policy:
                    api.ok("PUT", f"/config/{subject}", {"compatibilityPolicy": policy})
                verdicts.append(api.ok("POST", f"/compatibility/subjects/{subject}/versions", body)["is_compatible"])
            self.assertFalse(verdicts[1], (old, new))
            return verdicts[0]

        api.ok("PUT", "/config", {"compatibilityPolicy": "lenient"})
        api.ok("PUT", "/config", {"compatibility": "BACKWARD"})
        api = self.restart()
        self.assertEqual(api.get("/config"), {"compatibilityLevel": "BACKWARD", "compatibilityPolicy": "LENIENT"})

        self.assertTrue(passes(shape(a=shape()), shape(a=shape(b=text))))
        self.assertTrue(passes(shape(), shape({"required": ["b"]}, b=text | {"default": ""})))
        self.assertTrue(passes(shape(closed, a=text, b=text), shape(closed, a=text)))
        self.assertTrue(passes(shape(), shape(closed)) and passes(shape(), shape({"additionalProperties": text})))
        self.assertFalse(passes(shape(), shape({"required": ["b"]}, b=text)))
        self.assertFalse(passes(shape(a=text), shape(a={"type": "integer"})))
        self.assertFalse(passes(shape({"additionalProperties": text}), shape(a={"type": "integer"})))
        self.assertFalse(passes(shape(a={"type": "integer"}), shape({"additionalProperties": text})))

    def test_an_id_in_a_keyword_without_effect(self):
        self.begin()
        for keyword in "then", "else", "additionalItems", "contentSchema":
            schema = {"properties": {"a": {"$ref": "urn:inner"}}, keyword: {"$id": "urn:inner", "type": "integer"}}
            self.post(keyword, schema, schemaType="JSON")
            schema[keyword]["type"] = "string"
            self.assertEqual(self.api.refusal(keyword, json.dumps(schema), schemaType="JSON")["error_code"], 409)

    def test_a_small_node_parses_less(self):
        api = self.begin(sets=["node.memory_bytes_max=128M"])
        wide = [json.dumps({"properties": {f"f{i}": {} for i in range(count)}}) for count in (5000, 50000)]
        api.register("s", wide[0], schemaType="JSON")
        self.assertIn("node.memory_bytes_max", api.refusal("t", wide[1], schemaType="JSON")["message"])


class Rights(SecuredNodeCase):
    def test_references_show_no_forbidden_subject(self):
        base = harness.with_plugins(self.folder, instances())
        node, caller, _ = self.populated(base=base, options="allow_plaintext = true;")
        admin, eve = (self.enterContext(Api(node, name, PASSWORD)) for name in ("admin", "eve"))
        admin.register("hr%2Fpay.avsc", record("Pay", bonus="long"))
        admin.register("own-value", record("Order", pay="Pay"), references=link("hr/pay.avsc", name="Pay"))

        indirect = {"schema": record("Key", pay="Pay"), "references": link("own-value", name="Order")}
        for path in "/subjects/own-key/versions", "/subjects/own-value", "/compatibility/subjects/own-key/versions":
            self.assertEqual(eve.code("POST", path, indirect), 40301)
        guid = admin.get("/schemas/ids/1")["guid"]
        self.assertEqual([eve.code("GET", f"/schemas/guids/{guid}{end}") for end in ("", "/ids")], [40301, 40301])

        def reasons():
            body = {"schema": record("Order", pay=named("Pay", {}))}
            verdict = eve.ok("POST", "/compatibility/subjects/own-value/versions?verbose=true", body)
            return str(verdict["messages"]), eve.refusal("own-value", body["schema"])["message"]

        admin.ok("PUT", "/config", {"compatibility": "FULL"})
        for text in reasons():
            self.assertTrue("hidden" in text and "bonus" not in text, text)

        caller.call("AddAcls", acls=[rule("User:eve", "describe", "topic", "hr/*")])
        eve.ok("POST", "/subjects/own-key/versions", indirect)
        for text in reasons():
            self.assertIn("bonus", text)

        self.assertEqual(eve.refusal("hr%2Fnew.avsc", V1)["error_code"], 40301)
        caller.call("AddAcls", acls=[rule("User:eve", "write", "topic", "hr/new.avsc")])
        eve.register("hr%2Fnew.avsc", V1)


if __name__ == "__main__":
    harness.main()
