#!/usr/bin/env tests/python
"""The tables of the codec say the same as the definitions in Kafka's own jar, in every version that they have."""

import json
import re
import unittest
import zipfile

import kafka_java
import kafka_wire


def has(versions, version):
    """Whether "3", "3+", "0-7" or "none" contains the version."""
    numbers = [int(number) for number in re.findall(r"\d+", versions)]
    return bool(numbers) and numbers[0] <= version and (versions.endswith("+") or version <= numbers[-1])


def default_of(field):
    text, kind = str(field.get("default", "")), field["type"]
    if text == "null" or kind == "records":
        return None
    if kind.startswith(("int", "uint", "float")):
        return int(text or "0", 0)
    return (
        []
        if kind.startswith("[]")
        else {"bool": text == "true", "string": text, "bytes": b"", "uuid": bytes(16)}.get(kind)
    )


def defined(fields, common, version):
    """For each field: name, type, whether it may be null, tag, default, and the fields inside."""
    rows = []
    for field in fields:
        if has(field["versions"], version):
            assert "flexibleVersions" not in field, "the codec cannot express this"
            base = field["type"].removeprefix("[]")
            inner = defined(field.get("fields") or common[base], common, version) if base[0].isupper() else None
            rows.append(
                (
                    re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", field["name"]).lower(),
                    field["type"] if inner is None else field["type"].replace(base, "struct"),
                    has(field.get("nullableVersions", "none"), version),
                    field["tag"] if has(field.get("taggedVersions", "none"), version) else None,
                    default_of(field),
                    inner,
                )
            )
    return rows


def tabled(fields, version):
    """The same rows from our tables."""
    rows = []
    for field in fields:
        if version in field.versions:
            item = field.inner if field.kind == "ARRAY" else field
            kind = {"TEXT": "string", "POINTER": "struct"}.get(item.kind, item.kind.lower())
            rows.append(
                (
                    field.name,
                    kind if item is field else "[]" + kind,
                    version >= field.nullable_from,
                    field.tag,
                    None if field.kind == "STRUCT" else field.default,
                    tabled(item.inner, version) if kind == "struct" else None,
                )
            )
    return rows


class Tables(unittest.TestCase):
    maxDiff = None

    def compare(self, api, fields, text):
        message = json.loads(re.sub(r"^\s*//.*", "", text, flags=re.M))
        common = {struct["name"]: struct["fields"] for struct in message.get("commonStructs", [])}
        self.assertEqual(api.key, message["apiKey"])
        self.assertTrue(has(message["validVersions"], api.versions[-1]))
        for version in api.versions:
            with self.subTest(message=message["name"], version=version):
                self.assertEqual(version >= api.flexible_from, has(message["flexibleVersions"], version))
                self.assertEqual(tabled(fields, version), defined(message["fields"], common, version))

    def test_every_field_in_every_version(self):
        self.assertIn("Produce", kafka_wire.APIS)
        with zipfile.ZipFile(kafka_java.jar("kafka-clients")) as jar:
            for name, api in kafka_wire.APIS.items():
                self.compare(api, api.request, jar.read(f"common/message/{name}Request.json").decode())
                self.compare(api, api.response, jar.read(f"common/message/{name}Response.json").decode())


if __name__ == "__main__":
    unittest.main(verbosity=2)
