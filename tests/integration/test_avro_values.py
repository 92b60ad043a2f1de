#!/usr/bin/env tests/python
"""The command line reads and writes the Avro schemas that the registry accepts, as Apache's library does."""

import io
import json

import avro.io
import avro.schema
import harness
import random_avro


def without_logical_types(schema):
    text = json.dumps(schema).replace('"logicalType"', '"ignored"')
    return avro.schema.parse(text)


class Apache(random_avro.Values):
    def test_random_schemas_and_values(self):
        for schema, sample, data in self.round_trip(30):
            stream = io.BytesIO(data)
            value = avro.io.DatumReader(without_logical_types(schema)).read(avro.io.BinaryDecoder(stream))
            self.assertEqual((value, stream.read()), (sample.plain, b""), schema)


if __name__ == "__main__":
    harness.main()
