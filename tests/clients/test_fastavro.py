#!/usr/bin/env tests/python
"""Random Avro values have the same bytes as fastavro writes, with its conversions of logical types."""

import os
import pickle
import subprocess
import sys

import harness
import random_avro
from packages import install

WRITER = """
import io, pickle, sys
import fastavro

def write(schema, value):
    out = io.BytesIO()
    fastavro.schemaless_writer(out, schema, value)
    return out.getvalue()

pickle.dump([write(*pair) for pair in pickle.load(sys.stdin.buffer)], sys.stdout.buffer)
"""


class Fastavro(random_avro.Values):
    def test_random_schemas_and_values(self):
        pip = [sys.executable, "-m", "pip", "install", "--no-compile", "--target", ".", "fastavro==1.16.0"]
        env = dict(os.environ, PYTHONPATH=install("fastavro", pip))

        rows = self.round_trip(300)
        pairs = pickle.dumps([(schema, sample.rich) for schema, sample, _ in rows])
        written = pickle.loads(subprocess.check_output([sys.executable, "-c", WRITER], input=pairs, env=env))
        for (schema, sample, data), expected in zip(rows, written, strict=True):
            self.assertEqual(data, expected, (schema, sample.shown))


if __name__ == "__main__":
    harness.main()
