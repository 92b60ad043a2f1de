#!/usr/bin/env tests/python
"""Random Avro values have the same bytes as fastavro writes, with its conversions of logical types."""

import io

import fastavro

import harness
import random_avro


class Fastavro(random_avro.Values):
    def test_random_schemas_and_values(self):
        for schema, sample, data in self.round_trip(300):
            expected = io.BytesIO()
            fastavro.schemaless_writer(expected, schema, sample.rich)
            self.assertEqual(data, expected.getvalue(), (schema, sample.shown))


if __name__ == "__main__":
    harness.main()
