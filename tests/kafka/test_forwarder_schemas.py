#!/usr/bin/env tests/python
"""A forwarded record has the same schema at the centre as at its site, or it waits."""

import os
import uuid

import certificates
import harness
import registry_case
from forwarder_case import ForwarderCase, produce
from registry_case import Api, record
from schema_registry import framed

ROOM = record("Room", number="int")
READING = record("Reading", room="Room", celsius="int")
UNRELATED = record("Order", total="string")


class SchemaCase(ForwarderCase):
    def setUp(self):
        super().setUp()
        os.mkdir(self.path("etc"))
        self.centre_config = harness.with_plugins(self.path("etc"), registry_case.instances())
        self.start_centre(partitions=0, config=self.centre_config)
        self.create(self.centre, "shop.sales", 1)
        self.url = "http://" + self.centre._address("registry_http")
        self.at_centre = self.enterContext(Api(self.centre))

    def configure(self, **options):
        return super().configure(registry_case.instances(), target="{site}.{topic}", **options)

    def reload(self, **options):
        self.configure(**options)
        self.cli(self.site, "reload")


class Schemas(SchemaCase):
    def test_records_wait_until_the_centre_has_their_schemas(self):
        self.start_site(partitions=1)
        with Api(self.site) as api:
            api.register("rooms%2Fa", ROOM)
            references = [{"name": "Room", "subject": "rooms/a", "version": 1}]
            value_id = api.register("sales-value", READING, references=references)
            key_id = api.register("sales-key", '"string"')

        self.at_centre.register("rooms%2Fa", record("Room", "an earlier version", number="int"))
        self.at_centre.register("shop.sales-value", UNRELATED)

        # A number in a key, and bytes with an unknown ID, only look like records with schemas.
        plain = {"key": framed(value_id, b"abc"), "value": framed(77)}
        produce(self.site.kafka, "sales", [plain, {"key": framed(key_id), "value": framed(value_id)}])
        self.wait_condition("forwarder_schema_waits", "sales-0 .* option registry")
        self.site.wait_log("forwarder_stopped")

        self.reload(registry=self.url)
        self.wait_condition("forwarder_schema_waits", "subject shop.sales-value at the centre: HTTP 409.*Order")
        self.at_centre.ok("PUT", "/config/shop.sales-value", {"compatibility": "NONE"})
        self.wait_forwarded()
        self.wait_healthy()

        key, value = (self.at_centre.get(f"/subjects/shop.sales-{field}/versions/latest") for field in ("key", "value"))
        self.assertEqual((key["schema"], value["references"]), ('"string"', [{**references[0], "version": 2}]))
        self.assertIn("celsius", value["schema"])
        self.assertEqual(
            [(each.key, each.value) for each in self.read_centre("shop.sales")],
            [tuple(plain.values()), (framed(key["id"]), framed(value["id"]))],
        )

    def test_ids_and_guids_in_headers_are_replaced(self):
        self.at_centre.register("orders-value", UNRELATED)
        self.start_site(partitions=1, registry=self.url)
        with Api(self.site) as api:
            number = framed(api.register("sales-value", ROOM), b"")
            api.register("sales-key", '"int"')
            guid = b"\1" + uuid.UUID(api.get("/subjects/sales-key/versions/1")["guid"]).bytes

        def row(value_id):
            headers = [("a", b"b"), ("__value_schema_id", value_id + b"\0"), ("__key_schema_id", guid), ("c", b"d")]
            return {"key": b"\2", "value": b"\4", "headers": headers}

        produce(self.site.kafka, "sales", [row(number), {"value": b"\1" * 20}])
        self.wait_acknowledged(2)
        its_id = self.at_centre.get("/subjects/shop.sales-value/versions/1")["id"]
        self.assertEqual(self.at_centre.get("/subjects/shop.sales-key/versions/1")["schema"], '"int"')
        self.assertEqual(
            [each.headers for each in self.read_centre("shop.sales")], [row(framed(its_id, b""))["headers"], []]
        )

    def test_the_id_of_another_topic_is_never_replaced(self):
        self.at_centre.register("orders-value", UNRELATED)
        self.start_site(partitions=1, registry=self.url)
        with Api(self.site) as api:
            other = api.register("rooms-value", ROOM)
            raw = [framed(other, b"\x80\x80\x01"), framed(other, b"\2 and more")]
            produce(self.site.kafka, "sales", [{"value": value} for value in (*raw, framed(other, b"\2"))])
            self.wait_condition("forwarder_schema_waits", 'another subject.* sales-value.*"same"')
            api.register("sales-value", ROOM)

        self.wait_acknowledged(3)
        self.assertEqual([each.value for each in self.read_centre("shop.sales")], [*raw, framed(2, b"\2")])

    def test_a_number_with_the_id_of_a_record_name_is_never_replaced(self):
        at_centre = self.at_centre.register("shop.Order", UNRELATED)
        self.start_site(partitions=1, registry=self.url)
        with Api(self.site) as api:
            point = record("Point", x="int", y="int", z="int")
            named = api.register("shop.Point", point)
            raw = [framed(named, b"\x31\x2d\x80"), framed(at_centre, b"\x31\x2d\x80")]
            longer, number = b"\x80\x01\2\2", b"\x31\x2d\0"
            values = framed(named, longer), *raw, framed(named, number)
            produce(self.site.kafka, "sales", [{"value": value} for value in values])
            self.wait_condition("forwarder_schema_waits", "another subject.* sales-value")
            api.register("sales-value", point)

        self.wait_acknowledged(4)
        self.assertEqual(
            [each.value for each in self.read_centre("shop.sales")], [framed(2, longer), *raw, framed(2, number)]
        )

    def test_a_site_starts_at_a_random_id(self):
        """A producer may remember the IDs of its last disk."""
        self.start_site(partitions=1, registry=self.url)
        with Api(self.site) as api:
            api.ok("PUT", "/config", {"compatibility": "NONE"})
            first = api.register("sales-value", ROOM)
            self.assertGreater(first, 1000)
            self.assertEqual(api.register("sales-value", UNRELATED), first + 1)

    def test_an_id_that_only_the_centre_knows_waits(self):
        """A producer may remember it from the site's last disk."""
        self.at_centre.ok("PUT", "/next-id", {"id": 500000})
        its_id = self.at_centre.register("orders-value", UNRELATED)
        self.start_site(partitions=1, registry=self.url)
        plain = [{"key": framed(its_id), "value": framed(number)} for number in (0, 77, 1 << 30)]
        produce(self.site.kafka, "sales", [*plain, {"value": framed(its_id)}])

        self.wait_condition("forwarder_schema_waits", f"ID {its_id} is not in this site's registry")
        self.wait_acknowledged(3)
        self.assertEqual([{"key": each.key, "value": each.value} for each in self.read_centre("shop.sales")], plain)

    def test_a_key_whose_schema_was_deleted_waits(self):
        self.start_site(partitions=1, registry=self.url)
        self.create(self.site, "_schemas", 1)
        produce(self.site.kafka, "_schemas", [{"key": b"{}", "value": b'{"deletedId": 5}'}])
        produce(self.site.kafka, "sales", [{"key": framed(5), "value": b"text"}])
        self.wait_condition("forwarder_schema_waits", "ID 5 was deleted permanently")

    def test_a_centre_that_has_lost_its_schemas_gets_them_again(self):
        port = harness.reserve_port()
        registry, empty = (
            self.node(name, [f"plugins.registry_http.port={port}"], config=self.centre_config)
            for name in ("old", "new")
        )
        registry.start()
        self.start_site(partitions=1, registry="http://" + registry._address("registry_http"))
        with Api(self.site) as api:
            value = framed(api.register("sales-value", ROOM))
        produce(self.site.kafka, "sales", [{"value": value}])
        self.wait_acknowledged(1)

        registry.stop()
        self.centre.stop()
        with Api(empty.start()) as api:
            api.register("orders-value", UNRELATED)
            self.centre.start()
            produce(self.site.kafka, "sales", [{"value": value}])
            self.wait_acknowledged(2)
            its_id = api.get("/subjects/shop.sales-value/versions/latest")["id"]
        self.assertEqual(self.read_centre("shop.sales")[-1].value, framed(its_id))

    def test_ids_that_the_centre_shares_stay(self):
        self.start_site(partitions=1, registry="same")
        with Api(self.site) as api:
            value = framed(api.register("sales-value", ROOM))
        produce(self.site.kafka, "sales", [{"value": value}])
        self.wait_acknowledged(1)

        self.cli(self.site, "topic", "release", "_schemas")
        self.cli(self.site, "topic", "alter", "_schemas", "--config", "append.mode=mirror")
        self.reload()
        produce(self.site.kafka, "sales", [{"value": value}])
        self.wait_acknowledged(2)
        self.assertEqual([each.value for each in self.read_centre("shop.sales")], [value] * 2)


class Secured(SchemaCase):
    def test_a_registry_with_tls_and_a_password(self):
        with open(self.path("password"), "w", encoding="ascii") as file:
            file.write("root's password")
        auth = f'auth_acl: {{ superusers = [ "root" ]; superuser_password_file = "{self.path("password")}"; }};'
        ca = certificates.Authority(self.path("ca"))
        config = harness.with_plugins(self.folder, auth + registry_case.instances())
        secured = self.node(
            "registry", ["broker.auth=auth_acl", *ca.sets("registry_http"), *ca.sets("transport_grpc")], config=config
        ).start()
        options = {"registry": "https://" + secured._address("registry_http"), "registry_credentials": "root:wrong"}

        self.start_site(partitions=1, **options)
        with Api(self.site) as api:
            api.register("unused", UNRELATED)
            produce(self.site.kafka, "sales", [{"value": framed(api.register("sales-value", ROOM))}])
        self.wait_condition("forwarder_schema_waits", "certificate")

        options["registry_ca_file"] = ca.file
        self.reload(**options)
        self.wait_condition("forwarder_schema_waits", "HTTP 401")

        self.reload(**{**options, "registry_credentials": "root:root's password"})
        self.wait_acknowledged(1)
        self.assertEqual([each.value for each in self.read_centre("shop.sales")], [framed(1)])
        self.assertNotIn("'s password", self.site.log_text())


if __name__ == "__main__":
    harness.main()
