#!/usr/bin/env tests/python
"""Random Avro values have the same bytes as fastavro writes, with its conversions of logical types."""

import importlib
import io
import sys

import harness
import random_avro
from packages import install


class Fastavro(random_avro.Values):
    def test_random_schemas_and_values(self):
        pip = [sys.executable, "-m", "pip", "install", "--no-compile", "--target", ".", "fastavro==1.12.2"]
        sys.path.insert(0, str(install("fastavro", pip)))
        fastavro = importlib.import_module("fastavro")

        for schema, sample, data in self.round_trip(300):
            expected = io.BytesIO()
            fastavro.schemaless_writer(expected, schema, sample.rich)
            self.assertEqual(data, expected.getvalue(), (schema, sample.shown))


if __name__ == "__main__":
    harness.main()
