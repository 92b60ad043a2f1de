#!/usr/bin/env tests/python
"""The plugin schema_registry on one node: its API, its topic, rights and limits."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import grpc_client
import harness
import kafka_wire
from kafka_wire import Error
from registry_case import CONTENT_TYPE, Api, guid_of, instances, record
from registry_node import OUR_SETTINGS, RegistryCase, link, schema_record
from schema_registry import framed
from secured_node import DENIED, PASSWORD, SecuredNodeCase, records, rule
from small_disks import DiskTest, on_real_disks

V1 = record(a="int")
V2 = record(a="int", b=("string", ""))
OTHER = record(a="string")
PROTO = 'syntax = "proto3"; package shop; message Order { int32 id = 1; }'


class Schemas(RegistryCase):
    def test_versions_ids_and_lists(self):
        api = self.begin()
        self.assertNotIn("_schemas", self.topics())
        self.assertEqual(api.get("/associations/resources/-/t?resourceType=topic&associationType=value"), [])
        self.assertNotIn("_schemas", self.topics())
        self.assertEqual(api.get("/subjects"), [])
        self.assertIn("_schemas", self.topics())

        self.assertEqual([api.register("t-value", text) for text in (V1, V2, V1, " " + V2)], [1, 2, 1, 2])
        self.assertEqual(api.register("a%2Fb", V2), 2)
        self.assertEqual(api.register("t-key", '{"type": "string"}'), 3)

        for api in (api, None):
            api = api or self.restart()
            self.assertEqual(api.get("/subjects"), ["a/b", "t-key", "t-value"])
            self.assertEqual(api.get("/subjects?subjectPrefix=t-&offset=1&limit=5"), ["t-value"])
            self.assertEqual(api.get("/subjects?subjectPrefix=:*:&limit=1"), ["a/b"])
            self.assertEqual(api.get(f"/subjects/t-value/versions?limit={1 - 2**63}"), [1, 2])
            self.assertEqual(api.get("/schemas/ids/3"), {"schema": '"string"', "guid": guid_of(b'"string"')})
            self.assertEqual(api.get("/schemas/ids/2/schema"), json.loads(V2))
            self.assertEqual(api.get("/subjects/t-value/versions/1/schema"), json.loads(V1))
            self.assertEqual(api.get("/schemas/ids/2/subjects"), ["a/b", "t-value"])
            self.assertEqual(api.get("/schemas/ids/2/versions?offset=1"), [{"subject": "t-value", "version": 2}])
            self.assertEqual([row["id"] for row in api.get("/schemas")], [2, 3, 1, 2])
            self.assertEqual([row["id"] for row in api.get("/schemas?latestOnly=true")], [2, 3, 2])

            latest = api.get("/subjects/t-value/versions/latest")
            self.assertEqual((latest["subject"], latest["version"], latest["id"]), ("t-value", 2, 2))
            self.assertEqual(api.get("/subjects/t-value/versions/-1"), latest)
            self.assertEqual(api.ok("POST", "/subjects/t-value", {"schema": V2}), latest)

        # The second time, neither needs the parser.
        parses = self.host.metric("streamit_schemas_parses_total")
        self.assertEqual(api.register("t-value", V2), 2)
        self.assertEqual(self.host.metric("streamit_schemas_parses_total"), parses)
        self.assertEqual(len(self.stored()), 4)

    def test_bad_requests(self):
        api = self.begin()
        api.register("s", V1)
        rules = {"domainRules": [{"name": "encrypt", "type": "ENCRYPT"}]}

        for code, method, path, body in [
            (40401, "GET", "/subjects/x/versions", None),
            (40401, "GET", "/subjects/x/versions/1", None),
            (40401, "POST", "/subjects/x", {"schema": V1}),
            (40401, "DELETE", "/subjects/x", None),
            (40402, "GET", "/subjects/s/versions/2", None),
            (40402, "POST", "/compatibility/subjects/s/versions/2", {"schema": V1}),
            (40403, "GET", "/schemas/ids/2", None),
            (40403, "GET", "/schemas/ids/99999999999/versions", None),
            (40403, "POST", "/subjects/s", {"schema": V2}),
            (42202, "GET", "/subjects/s/versions/0", None),
            (42202, "DELETE", "/subjects/s/versions/first", None),
            (42201, "POST", "/subjects/s/versions", {"schema": "{"}),
            (42201, "POST", "/subjects/s/versions", {"schema": 5}),
            (42201, "POST", "/subjects/s/versions", {"schema": V1 + "\0"}),
            (42201, "POST", "/subjects/s/versions", {"schema": V1, "schemaType": "XML"}),
            (42201, "POST", "/subjects/s/versions", {"schema": V2, "references": link("x")}),
            (42201, "POST", "/subjects/s/versions", {"schema": V2, "references": [7]}),
            (42201, "POST", "/subjects/s/versions", {"schema": V2, "version": 5}),
            (42201, "POST", "/subjects/s/versions", {"schema": V2, "ruleSet": rules}),
            (42201, "POST", "/subjects/s/versions", {"schema": V2, "metadata": {"properties": {"a": []}, "tags": 5}}),
            (422, "POST", "/subjects/s/versions", {"schema": V2, "guid": "abc"}),
            (40403, "GET", "/schemas/guids/abc", None),
            (42203, "PUT", "/config", {"compatibilityPolicy": "LOOSE"}),
            (42205, "POST", "/subjects/s/versions", {"schema": V2, "id": 7}),
            (42208, "POST", "/subjects/:.other:s/versions", {"schema": V1}),
            (42208, "POST", "/subjects/a%01/versions", {"schema": V1}),
            (42208, "PUT", "/config/%ff", {"compatibility": "FULL"}),
            (42209, "POST", "/subjects/s/versions", {"schema": V1 + " " * (1 << 20)}),
            (42203, "PUT", "/config", {"compatibility": "SIDEWAYS"}),
            (42204, "PUT", "/mode", {"mode": "FAST"}),
            (422, "PUT", "/config", {"compatibility": "FULL", "defaultRuleSet": rules}),
            (400, "POST", "/subjects/s/versions", b"{"),
            (400, "POST", "/subjects/s/versions", b'{"a":[' + b"[]," * 500000 + b"1]}"),
            (400, "GET", "/subjects?limit=many", None),
            (405, "PUT", "/subjects/s", {}),
        ]:
            with self.subTest(method=method, path=path, body=str(body)[:80]):
                self.assertEqual(api.code(method, path, body), code)
        self.assertEqual(len(self.stored()), 1)

        # The tests of confluent-kafka and KafkaJS match these words.
        for pattern, method, path, body in [
            ("^Schema not found$", "POST", "/subjects/s", {"schema": V2}),
            ("^Subject 'x' not found.$", "GET", "/subjects/x/versions/latest", None),
            ("^Schema being registered is incompatible with an", "POST", "/subjects/s/versions", {"schema": OTHER}),
            ("^The specified version 'a' is not a valid version id", "GET", "/subjects/s/versions/a", None),
            ("^Invalid compatibility level", "PUT", "/config", {"compatibility": "SIDEWAYS"}),
        ]:
            self.assertRegex(api.error(method, path, body)["message"], pattern)

        empty = {"id": -1, "version": 0, "ruleSet": {"domainRules": []}, "metadata": None, "references": None}
        for kind in ("application/json", CONTENT_TYPE, "application/octet-stream"):
            response, data = api.raw("POST", "/subjects/s/versions", {"schema": V2, **empty}, {"Content-Type": kind})
            self.assertEqual((response.getheader("Content-Type"), json.loads(data)["id"]), (CONTENT_TYPE, 2))

    def test_each_level(self):
        api = self.begin()
        history = [record(a="int"), record(a=("int", 0))]
        candidates = {
            "adds a required field": (record(a="int", b="int"), {"FORWARD", "FORWARD_TRANSITIVE"}),
            "promotes the field": (record(a="long"), {"BACKWARD", "BACKWARD_TRANSITIVE"}),
            "drops the field": (record(), {"BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FULL"}),
            "changes the type": (record(a="string"), set()),
        }
        levels = ["NONE", *(name + end for name in ("BACKWARD", "FORWARD", "FULL") for end in ("", "_TRANSITIVE"))]

        for level in levels:
            for number, (what, (text, passes)) in enumerate(candidates.items()):
                with self.subTest(level=level, what=what):
                    subject = f"{level}{number}"
                    self.assertEqual(
                        api.ok("PUT", f"/config/{subject}", {"compatibility": level})["compatibility"], level
                    )
                    for old in history:
                        api.register(subject, old)

                    expected = level == "NONE" or level in passes
                    verdict = api.ok(
                        "POST", f"/compatibility/subjects/{subject}/versions?verbose=true", {"schema": text}
                    )
                    self.assertEqual((verdict["is_compatible"], not verdict["messages"]), (expected, expected))
                    status, reply = api.call("POST", f"/subjects/{subject}/versions", {"schema": text})
                    self.assertEqual(status, 200 if expected else 409, reply)

        api.register("s", record(a="int", b="int"))
        api.register("s", record(a="int"))
        text = {"schema": record(a="int", b=("string", ""))}
        self.assertEqual(api.ok("POST", "/compatibility/subjects/s/versions/latest", text), {"is_compatible": True})
        self.assertEqual(api.ok("POST", "/compatibility/subjects/s/versions/1", text), {"is_compatible": False})
        self.assertEqual(api.ok("POST", "/compatibility/subjects/new/versions/latest", text), {"is_compatible": True})
        api.ok("PUT", "/config", {"compatibility": "backward_transitive"})
        self.assertRegex(api.refusal("s", text["schema"])["message"], r"BACKWARD_TRANSITIVE.*\bb\b.*version 1")
        self.assertIn("schemaType", api.refusal("s", "{}", schemaType="JSON")["message"])

    def test_settings_and_modes(self):
        api = self.begin()
        self.assertEqual(api.get("/config"), {"compatibilityLevel": "BACKWARD"})
        self.assertEqual((api.code("GET", "/config/s"), api.code("GET", "/mode/s")), (40408, 40409))
        api.ok("PUT", "/config", {"compatibility": "FULL"})
        self.assertEqual(api.get("/config/s?defaultToGlobal=true"), {"compatibilityLevel": "FULL"})
        api.ok("PUT", "/config/s", {"compatibility": "NONE"})
        api.ok("PUT", "/config/s", {"normalize": True})
        self.assertEqual(api.ok("DELETE", "/config/s"), {"compatibilityLevel": "NONE", "normalize": True})
        self.assertEqual(api.code("DELETE", "/config/s"), 40401)
        self.assertEqual(api.ok("DELETE", "/config"), {"compatibilityLevel": "FULL"})

        first, second = ('{"type": "string", %s}' % keys for keys in ('"a": 1, "b": 2', '"b": 2, "a": 1'))
        api.ok("POST", "/subjects/n/versions?normalize=true", {"schema": second})
        self.assertEqual(api.ok("POST", "/subjects/n?normalize=true", {"schema": first})["version"], 1)
        api.ok("PUT", "/config/n", {"normalize": True})
        self.assertEqual(api.register("n", second), 1)

        api.register("s", V1)
        self.assertEqual(api.ok("PUT", "/mode", {"mode": "READONLY"}), {"mode": "READONLY"})
        self.assertEqual(api.register("s", V1), 2)
        self.assertEqual(api.refusal("s", V2)["error_code"], 42205)
        self.assertEqual(api.code("DELETE", "/subjects/s"), 42205)
        self.assertEqual(api.code("PUT", "/config/s", {"compatibility": "NONE"}), 42205)

        self.assertEqual(api.code("PUT", "/mode/s", {"mode": "IMPORT"}), 42205)
        api.ok("PUT", "/mode/s?force=true", {"mode": "IMPORT"})
        for _ in range(2):
            self.assertEqual(api.register("s", OTHER, id=100, version=7), 100)
        self.assertEqual(api.register("s", V2, id=50), 50)
        self.assertEqual(api.get("/subjects/s/versions"), [1, 7, 8])
        for more in ({}, {"id": 100}, {"id": 101, "version": 7}):
            self.assertEqual(api.refusal("s", record(z="int"), **more)["error_code"], 42205)

        self.assertEqual(api.ok("DELETE", "/mode/s"), {"mode": "IMPORT"})
        api.ok("DELETE", "/mode")
        self.assertEqual(self.restart().register("new", record(z="int")), 101)

    def test_deletions_and_references(self):
        api = self.begin()
        api.register("item", record("Item", a="int"))
        order = record("Order", item="Item")
        self.assertEqual(api.register("order", order, references=link("item", -1)), 2)
        self.assertEqual(api.get("/schemas/ids/2")["references"], link("item"))
        self.assertEqual(api.register("cart", record("Cart", order="Order"), references=link("order", name="Order")), 3)
        self.assertEqual(api.get("/subjects/item/versions/1/referencedby"), [2])
        self.assertEqual(api.purge("cart"), [1])

        for path in ("/subjects/item", "/subjects/item/versions/1"):
            self.assertEqual(api.code("DELETE", path), 42206)
        self.assertEqual(api.code("DELETE", "/subjects/order?permanent=true"), 40405)
        self.assertEqual(api.code("DELETE", "/subjects/order/versions/1?permanent=true"), 40407)
        api.ok("PUT", "/config/order", {"compatibility": "NONE"})
        self.assertEqual(api.ok("DELETE", "/subjects/order/versions/latest"), 1)
        self.assertEqual(api.code("DELETE", "/subjects/order/versions/1"), 40406)
        self.assertEqual(api.code("DELETE", "/subjects/order"), 40404)
        self.assertEqual(api.code("GET", "/config/order"), 40408)

        # The id 2 is still served, so it keeps its reference.
        self.assertEqual(api.ok("DELETE", "/subjects/item"), [1])
        self.assertEqual(api.code("DELETE", "/subjects/item?permanent=true"), 42206)
        api = self.restart()
        self.assertEqual((api.get("/subjects"), api.get("/subjects?deletedOnly=true")), ([], ["item", "order"]))
        self.assertIn("Order", api.get("/schemas/ids/2")["schema"])
        self.assertEqual(api.get("/subjects/item/versions/1?deleted=true")["id"], 1)
        self.assertEqual(api.refusal("order", order, references=link("item"))["error_code"], 42201)

        self.assertEqual(api.register("item", record("Item", a="int")), 1)
        self.assertEqual(api.get("/subjects/item/versions?deleted=true"), [1, 2])
        self.assertEqual(api.ok("DELETE", "/subjects/order/versions/1?permanent=true"), 1)
        self.assertEqual(api.purge("item"), [1, 2])
        self.assertEqual(api.code("GET", "/schemas/ids/1"), 40403)

        last = {json.dumps(key): value for key, value in self.stored()}
        left = [(value["highestId"], value["deletedId"]) for value in last.values() if value]
        self.assertEqual(left, [(3, 3), (3, 2), (3, 1)])
        self.assertEqual(api.register("item", V1), 4)

        # An import can restore a deleted id, but not change its schema, nor what that references.
        api = self.restart()
        api.ok("PUT", "/mode?force=true", {"mode": "IMPORT"})
        self.assertIn("meant another schema", api.refusal("back", V2, id=1)["message"])
        self.assertEqual(api.register("back", record("Item", a="int"), id=1), 1)
        api.register("other", record("Item", a="long"), id=5000)
        self.assertIn("meant another", api.refusal("order", order, id=2, references=link("other"))["message"])
        self.assertEqual(api.register("order", order, id=2, references=link("back")), 2)

        # The ids 5000 and 904 share a slot.
        api.purge("other")
        self.assertEqual(api.register("unused", V2, id=903), 903)
        self.assertIn("force=true", api.refusal("unsure", V2, id=904)["message"])
        self.assertEqual(api.ok("POST", "/subjects/unsure/versions?force=true", {"schema": V2, "id": 904})["id"], 904)

    def test_protobuf_in_both_forms_and_the_console(self):
        api = self.begin()
        self.cli(self.host, "topic", "create", "t")
        api.register("order.proto", PROTO, schemaType="PROTOBUF")
        text = 'syntax = "proto3"; import "order.proto"; message Cart { shop.Order order = 1; }'
        more = {"schemaType": "PROTOBUF", "references": link("order.proto", name="order.proto")}
        self.assertEqual(api.register("t-value", text, **more), 2)

        api = self.restart()

        def console(schema_id):
            reply = json.loads(self.host.get(f"/console/schema?topic=t&id={schema_id}")[1])
            return not reply.get("retry") and reply

        shown = harness.until("the console has the schema", lambda: console(2))
        self.assertIn("not registered", harness.until("the console has a result", lambda: console(3))["reason"])
        forms = [api.get(f"/schemas/ids/{number}?format=serialized")["schema"] for number in (2, 1)]
        self.assertEqual(shown, {"type": "PROTOBUF", "schemas": forms})

        self.assertIn("message Cart", api.get("/schemas/ids/2")["schema"])
        self.assertEqual(api.register("t-value", forms[0], **more), 2)
        found = api.ok("POST", "/subjects/t-value?format=serialized", {"schema": text, **more})
        self.assertEqual((found["schema"], found["schemaType"]), (forms[0], "PROTOBUF"))

    def test_the_validator(self):
        config = self.configure()
        with open(config, "a", encoding="utf-8") as file:
            file.write('topics: ( { name = "t"; config = [ "validator=schema_registry" ]; } );')
        self.host = self.node(config=config).start()
        api = self.connect()
        wire = self.enterContext(kafka_wire.Connection(self.host.kafka))

        def produce(value):
            rows = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([value])}]}]
            reply = wire.call("Produce", 9, acks=-1, timeout_ms=60000, topic_data=rows)
            return reply["responses"][0]["partition_responses"][0]["error_code"]

        self.assertEqual(produce(framed(1)), Error.INVALID_RECORD)
        self.assertNotIn("_schemas", self.topics())
        api.register("t-value", V1)
        api.register("t-key", V2)
        results = [produce(value) for value in (framed(1), framed(2), b"plain")]
        self.assertEqual(results, [Error.NONE, Error.INVALID_RECORD, Error.INVALID_RECORD])

        self.cli(self.host, "topic", "alter", "t", "--config", "validator.config=value=none")
        self.assertEqual(produce(b"plain"), Error.NONE)
        self.cli(self.host, "topic", "alter", "t", "--config", "validator.config=value=all", status=1)

    def test_memory_limits_and_reloads(self):
        api = self.begin("memory_bytes_max = 100000;")

        def fill(client, name):
            for number in range(100):
                body = {"schema": record("R", f"{name}{number}" + "x" * 9000)}
                status, reply = client.call("POST", f"/subjects/{name}{number}/versions", body)
                if status != 200:
                    return number, reply["message"]
            self.fail("the limit has not acted")

        count, message = fill(api, "a")
        self.assertEqual(count, 5)
        self.assertIn("share", message)
        api = self.restart()
        self.assertEqual(fill(api, "b")[0], 0)
        self.assertEqual(fill(self.enterContext(Api(self.host, source="127.0.0.2")), "b")[0], 5)
        self.assertIn("the registry would", fill(self.enterContext(Api(self.host, source="127.0.0.3")), "c")[1])
        self.assertIn("memory_bytes_max", self.cli(self.host, "doctor", status=None).out)
        api.purge("a0")
        self.assertEqual(fill(api, "d")[0], 1)

        # A lower limit loads everything, and a new instance serves it.
        self.configure("memory_bytes_max = 1000; timeout_ms = 20000;")
        self.assertRegex(self.cli(self.host, "reload").out, "schema_registry +replaced")
        api = self.connect()
        self.assertEqual(len(api.get("/subjects")), 10)
        self.assertEqual(fill(api, "e")[0], 0)

        self.configure("memory_bytes_max = 0; cache_bytes_max = 0; timeout_ms = 20000;")
        self.assertGreater(self.host.metric("streamit_schemas_cache_bytes"), 0)
        self.cli(self.host, "reload")
        api.register("f", V1)
        self.host.wait_metric("streamit_schemas_cache_bytes", 0)

    def test_many_clients_at_once(self):
        self.begin()

        def work(number):
            with Api(self.host) as api:
                return [api.register("s", record("R", f"{(number + i) % 24}")) for i in range(12)]

        with ThreadPoolExecutor(12) as pool:
            ids = {schema_id for some in pool.map(work, range(0, 24, 2)) for schema_id in some}
        self.assertEqual(ids, set(range(1, 25)))
        self.assertEqual(self.api.get("/subjects/s/versions"), list(range(1, 25)))


def other_record(keytype, subject, value):
    return (
        json.dumps({"keytype": keytype, "subject": subject, "magic": 0}).encode(),
        value and json.dumps(value).encode(),
    )


class Topic(RegistryCase):
    def doctor(self):
        return self.cli(self.host, "doctor", status=None).out

    def remove_topic(self):
        self.cli(self.host, "topic", "release", "_schemas")
        self.cli(self.host, "topic", "delete", "_schemas")
        self.host.wait_metric("streamit_schemas_versions", 0)

    def refused(self, verb, *words):
        return self.cli(self.host, "topic", verb, "_schemas", *words, status=1).err

    def test_no_command_takes_the_schemas_away(self):
        self.begin(sets=["broker.auto_create_topics=true"])
        wire = self.enterContext(kafka_wire.Connection(self.host.kafka))

        def metadata():
            return wire.call("Metadata", 9, topics=[{"name": "_schemas"}], allow_auto_topic_creation=True)["topics"][0]

        self.assertEqual(metadata()["error_code"], Error.UNKNOWN_TOPIC_OR_PARTITION)
        self.assertEqual(self.api.register("s", V1), 1)
        self.assertTrue(metadata()["is_internal"])

        # The older request resets all settings that it does not name.
        setting = {"name": "min.insync.replicas", "value": "1"}
        resources = [{"resource_type": 2, "resource_name": "_schemas", "configs": [setting]}]
        self.assertEqual(
            wire.call("AlterConfigs", 1, resources=resources)["responses"][0]["error_code"], Error.INVALID_CONFIG
        )

        self.cli(self.host, "topic", "alter", "--defaults", "--config", "unclean.leader.election.enable=true")
        self.assertRegex(
            self.cli(self.host, "topic", "describe", "_schemas").out, "unclean.leader.election.enable +false"
        )

        # The claim outlasts the plugin.
        self.host.stop()
        self.host.config = harness.CONFIG
        self.host.start()
        for words in [
            ("delete",),
            ("delete-records", "--before", "end"),
            ("alter", "--partitions", 2),
            ("alter", "--config", "cleanup.policy=compact,delete"),
            ("alter", "--config", "flush.policy="),
            ("alter", "--config", "append.mode=any"),
            ("alter", "--config", "append.mode=mirror"),
        ]:
            self.assertRegex(self.refused(*words), "plugin schema_registry.*`streamit topic release _schemas`")

        self.cli(self.host, "topic", "release", "_schemas")
        self.cli(self.host, "topic", "delete", "_schemas")
        self.cli(self.host, "topic", "create", "_schemas")
        self.assertIn("no plugin has claimed", self.refused("release"))

    def test_the_mode_mirror_does_not_open_the_topic(self):
        api = self.begin()
        self.assertEqual(api.get("/subjects"), [])
        self.cli(self.host, "topic", "alter", "_schemas", "--config", "append.mode=mirror")
        for mode in "any", "":
            self.assertIn("topic release", self.refused("alter", "--config", f"append.mode={mode}"))

        self.cli(self.host, "topic", "alter", "_schemas", "--config", "append.mode=conditional")
        self.assertEqual(api.register("s", V1), 1)
        self.assertIn("topic release", self.refused("alter", "--config", "append.mode=mirror"))

    def test_after_the_deletion_of_the_topic_an_operator_names_the_next_id(self):
        self.assertEqual(self.begin().register("s", V1), 1)

        for next_id in 100, 200:
            self.remove_topic()
            for _ in range(2):  # the second start finds the new topic
                self.assertIn("PUT /next-id", self.restart().refusal("t", OTHER)["message"])
            self.api.ok("PUT", "/next-id", {"id": next_id})
            self.assertEqual(self.restart().register("t", OTHER), next_id)

    def test_after_a_loss_an_operator_names_the_next_id(self):
        api = self.begin()
        self.assertEqual([api.register("s", V1), api.register("t", OTHER)], [1, 2])

        def lose_all():
            self.cli(self.host, "topic", "release", "_schemas")
            self.cli(self.host, "topic", "alter", "_schemas", "--config", "cleanup.policy=delete")
            self.cli(self.host, "topic", "delete-records", "_schemas", "--before", "end")
            self.cli(self.host, "topic", "alter", "_schemas", "--config", "cleanup.policy=compact")
            self.assertIn("PUT /next-id", self.restart().refusal("u", V2)["message"])
            self.assertRegex(self.doctor(), "(?s)records of the topic _schemas were deleted.*next-id")

        lose_all()
        self.assertEqual(self.api.code("PUT", "/next-id", {"id": "3"}), 422)
        self.api.ok("PUT", "/next-id", {"id": 100})
        self.assertEqual(self.restart().register("u", V2), 100)
        self.assertEqual(self.api.code("PUT", "/next-id", {"id": 100}), 42205)
        self.assertNotIn("were deleted", self.doctor())
        lose_all()

    def test_the_refusal_says_how_to_mend_a_topic_with_default_settings(self):
        api = self.begin()
        for partitions, verb, schema_id in (3, "delete", 1), (1, "alter", 2):
            self.cli(self.host, "topic", "create", "_schemas", "--partitions", partitions)
            has_lost_ids = schema_id > 1  # the first round has deleted a schema
            refusal = api.call("PUT", "/next-id", {"id": schema_id})[1] if has_lost_ids else api.refusal(verb, V1)
            command = refusal["message"].split("`")[1]
            self.assertIn(f"streamit topic {verb} _schemas", command)
            self.assertIn("streamit topic alter _schemas --config cleanup.policy=compact", self.doctor())

            self.cli(self.host, *command.split()[1:])
            if has_lost_ids:
                api.ok("PUT", "/next-id", {"id": schema_id})
            self.assertEqual(api.register(verb, V1), schema_id)
            self.remove_topic()

    def test_the_topic_of_another_registry(self):
        api = self.begin()
        rules = {"domainRules": [{"name": "encrypt", "type": "ENCRYPT"}]}
        self.foreign(
            [
                other_record("NOOP", None, None),
                schema_record("s", 1, 11, V1, guid="abc", ts=1),
                schema_record("gone", 1, 12, V2),
                other_record("DELETE_SUBJECT", "gone", {"subject": "gone", "version": 1}),
                schema_record("cleared", 1, 13, V2, deleted=True),
                other_record("CLEAR_SUBJECT", "cleared", {"subject": "cleared"}),
                schema_record(":.other:s", 1, 11, OTHER),
                schema_record("broken", 1, 14, "{not a schema", huge=1 << 70),
                schema_record("xml", 1, 15, "<a/>", schemaType="XML"),
                schema_record("ruled", 1, 16, OTHER, ruleSet=rules),
                schema_record("loop", 1, 17, "x", schemaType="PROTOBUF", references=link("loop")),
                other_record("CONFIG", None, {"compatibilityLevel": "FULL"}),
                other_record("MODE", "frozen", {"mode": "READONLY_OVERRIDE"}),
                other_record("ASSOCIATION", "s", {"a": 1}),
                (b"\xff", b"1"),
                (b"[" * 5000, None),
                (schema_record("s", 1, 11, V1)[0], b"{"),
                schema_record("s", -1, 5, V1),
                schema_record("s", 2, "18", V1),
            ]
        )

        self.assertEqual(api.get("/subjects"), ["broken", "loop", "ruled", "s", "xml"])
        self.assertEqual(api.get("/subjects?deletedOnly=true"), ["gone"])
        self.assertEqual(api.get("/schemas/ids/11"), {"schema": V1, "guid": guid_of(V1.encode())})
        self.assertEqual(api.get("/schemas/ids/14")["schema"], "{not a schema")
        self.assertEqual(api.get("/schemas/ids/16")["ruleSet"], rules)
        self.assertEqual(api.get("/schemas/ids/17?format=serialized")["schema"], "x")
        self.assertEqual(
            (api.get("/config"), api.get("/mode/frozen")), ({"compatibilityLevel": "FULL"}, {"mode": "READONLY"})
        )
        self.assertEqual(self.host.metric("streamit_schemas_skipped_records_total"), 5)
        self.host.wait_log("schemas_record_skipped", offset=14)
        self.visible(self.host, "the schema registry has skipped a record of `_schemas`")

        self.assertEqual(api.register("s", V1.replace(" ", "  ")), 11)
        refusal = api.refusal("s", V2)
        self.assertEqual(refusal["error_code"], 42205)
        self.assertIn("read-only", refusal["message"])
        self.assertRegex(self.doctor(), "read-only.*(flush.policy|append.mode)")

        self.cli(self.host, "topic", "alter", "_schemas", *OUR_SETTINGS)
        first = api.register("s", record(a="int", c=("int", 1)))
        self.assertGreater(first, 1017)  # the other registry may have given out more
        self.assertNotIn("read-only", self.doctor())
        self.assertIn("cannot be parsed", api.refusal("broken", V1)["message"])
        self.assertIn("ruleSet", api.refusal("ruled", record("R", "new", a="string"))["message"])
        self.assertEqual(api.register("plain", OTHER), first + 1)

        # A tombstone must have the key of the record that it removes, byte for byte.
        api.ok("DELETE", "/subjects/gone?permanent=true")
        with grpc_client.Client(self.host) as client:
            tombstones = [row.key for row in client.read("_schemas", 0, offset=19) if row.value is None]
        self.assertEqual(tombstones, [schema_record("gone", 1, 0, "")[0], other_record("DELETE_SUBJECT", "gone", 0)[0]])

        self.cli(self.host, "topic", "release", "_schemas")
        self.cli(self.host, "topic", "alter", "_schemas", "--config", "append.mode=any")
        self.assertEqual(api.refusal("late", V1)["error_code"], 42205)

    def test_a_deleted_topic_is_forgotten(self):
        api = self.begin()
        api.register("s", V1)
        self.remove_topic()

        self.foreign([schema_record("moved", version, 5 + version, V2) for version in (1, 2)])
        self.assertEqual(api.get("/subjects"), ["moved"])

    def test_a_large_topic_is_not_parsed(self):
        api = self.begin()
        count = 50000 if harness.FULL else 3000
        self.foreign(
            [schema_record(f"s{i % 997}", i // 997 + 1, i + 1, record("R", str(i), a="int")) for i in range(count)]
        )

        self.assertEqual(len(api.get("/schemas")), count)
        self.assertEqual(self.host.metric("streamit_schemas_parses_total"), 0)


class Rights(SecuredNodeCase):
    def test_a_subject_has_the_rights_of_its_topic(self):
        base = harness.with_plugins(self.folder, instances())
        node, caller, _ = self.populated(base=base, options="allow_plaintext = true;")
        admin, eve = (self.enterContext(Api(node, name, PASSWORD)) for name in ("admin", "eve"))
        self.assertEqual(self.enterContext(Api(node, "eve", "wrong")).call("GET", "/subjects")[0], 401)

        self.assertEqual(admin.register("secret-value", record("Item", a="int")), 1)
        self.assertEqual([eve.register(subject, V1) for subject in ("own-value", "own-key", "own")], [2, 2, 2])
        self.assertEqual(admin.register("secret-key", V1), 2)
        self.assertEqual(eve.get("/subjects"), ["own", "own-key", "own-value"])
        self.assertEqual(eve.get("/schemas/ids/2/subjects"), ["own", "own-key", "own-value"])
        self.assertEqual({row["id"] for row in eve.get("/schemas")}, {2})
        self.assertEqual(eve.get("/config"), {"compatibilityLevel": "BACKWARD"})
        self.assertNotIn("secret", eve.error("GET", "/schemas/ids/1")["message"])

        level = {"compatibility": "NONE"}
        for method, path, body in [
            ("GET", "/schemas/ids/1", None),
            ("GET", "/schemas/ids/1/versions", None),
            ("GET", "/subjects/secret-value/versions/1", None),
            ("GET", "/subjects/missing-value/versions", None),
            ("GET", "/config/secret-value", None),
            ("POST", "/subjects/secret-value", {"schema": V1}),
            ("POST", "/subjects/secret-value/versions", {"schema": V1}),
            ("POST", "/compatibility/subjects/secret-value/versions", {"schema": V1}),
            ("POST", "/subjects/own-value/versions", {"schema": V2, "references": link("secret-value")}),
            ("DELETE", "/subjects/own-value", None),
            ("PUT", "/config/own-value", level),
            ("PUT", "/config", level),
            ("PUT", "/config/:.:", level),
            ("DELETE", "/mode", None),
            ("PUT", "/next-id", {"id": 100}),
        ]:
            with self.subTest(method=method, path=path):
                self.assertEqual(eve.code(method, path, body), 40301)

        caller.call("AddAcls", acls=[rule("User:eve", what, "topic", "own") for what in ("delete", "alter_configs")])
        eve.ok("PUT", "/config/own-value", level)
        eve.ok("DELETE", "/subjects/own-key")
        self.assertEqual(eve.code("PUT", "/mode/own-key", {"mode": "IMPORT"}), 40301)
        admin.ok("PUT", "/mode/own-key", {"mode": "IMPORT"})
        self.assertEqual(eve.refusal("own-key", V2, id=9)["error_code"], 40301)

        # The registry reads its topic as a principal of its own, which a rule can stop.
        caller.call("AddAcls", acls=[rule("Plugin:schema_registry", "read", "topic", "_schemas", deny=True)])
        harness.until("the registry cannot read", lambda: admin.call("GET", "/subjects")[0] == 503)
        self.assertIn("schemas_unreadable", self.get(node, "/ready")[1])
        self.assertIn("schema", eve.get("/schemas/ids/2"))

        self.assertEqual(len(node.events("schemas_changed", principal="User:eve")), 5)
        for action in ("register schema", "set compatibility", "delete subject"):
            self.assertTrue(self.audit(node, principal="User:eve", action=action, name="own", result="done"), action)

    def test_a_rule_for_all_gives_no_right_to_the_state_of_a_plugin(self):
        base = harness.with_plugins(self.folder, instances())
        node, admin, eve = self.populated(base=base, options="allow_plaintext = true;")
        admin.call("AddAcls", acls=[rule("User:eve", "all", resource, "*") for resource in ("topic", "group")])
        self.enterContext(Api(node, "eve", PASSWORD)).register("s", V1)

        for method, fields in [
            ("AlterTopic", {"name": "_schemas", "config": [{"key": "claim"}]}),
            ("AlterTopic", {"name": "_schemas", "config": [{"key": "segment.ms", "value": "1d"}]}),
            ("DeleteTopic", {"name": "_schemas"}),
            ("Produce", {"partitions": records("_schemas")}),
            ("CreateTopic", {"name": "__plugin.mqtt.retained"}),
        ]:
            self.assertEqual(eve.code(method, **fields), DENIED, method)
        self.assertEqual(eve.code("Fetch", partitions=[{"topic": "_schemas"}]), "OK", "a mirror reads it")

        def commit(group):
            return eve.code("CommitOffsets", group=group, partitions=[{"topic": "own", "offset": 0}])

        self.assertEqual(commit("streamit.forwarder.centre"), DENIED)
        admin.call("AddAcls", acls=[rule("User:eve", "read", "group", "streamit.forwarder.*")])
        harness.until("a rule that names it allows it", lambda: commit("streamit.forwarder.centre") == "OK")


class FullDisk(DiskTest):
    def test_a_full_disk_refuses_changes_and_serves_the_rest(self):
        self.make_disk(self.kind, 64)
        node = self.node(config=harness.with_plugins(self.folder, instances()))
        node.data_dir = os.path.join(self.mount, "data")
        api = self.enterContext(Api(node.start()))
        ids = {api.register("s", V1)}

        def refused():
            status, reply = api.call("POST", "/subjects/t/versions", {"schema": record("R", f"{len(ids)}" * 50000)})
            ids.update([reply["id"]] if status == 200 else [])
            return status != 200 and reply

        self.fill("ballast", leave=1 << 18)
        refusal = harness.until("the disk is full", refused)
        self.assertEqual(refusal["error_code"], 50001, refusal)
        self.assertEqual(api.register("s", V1), 1)
        self.assertEqual({row["id"] for row in api.get("/schemas")}, ids)

        self.unfill("ballast")
        harness.until("there is room again", lambda: not refused())
        self.assertEqual(ids, set(range(1, len(ids) + 1)))


FullDiskExt4, FullDiskXfs, FullDiskBtrfs = on_real_disks(FullDisk)


if __name__ == "__main__":
    harness.main(mounts=True)
