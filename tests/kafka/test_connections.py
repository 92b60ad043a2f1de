#!/usr/bin/python3
"""Frames, order, limits and TLS of the Kafka listener."""

import os
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import harness
import kafka_wire


class Frames(harness.TestCase):
    def test_a_thousand_requests_in_one_write(self):
        node = self.node().start()
        with kafka_wire.Connection(node.kafka) as connection:
            connection.socket.sendall(b"".join(connection.frame("ApiVersions", i % 3) for i in range(1000)))
            self.assertEqual({connection.receive()["error_code"] for _ in range(1000)}, {0})
            self.assertEqual(node.stop(), 0)


if __name__ == "__main__":
    harness.main()
