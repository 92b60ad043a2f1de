#!/usr/bin/env tests/python
"""write_request.py kafka|grpc FILE: write the bytes with which a client produces one record, for streamit-conform
--request."""

import sys

import http2
import kafka_wire

BATCH = kafka_wire.batch([b"hello"])


def kafka():
    topic = {"name": "test", "partition_data": [{"index": 0, "records": BATCH}]}
    return kafka_wire.encode_request("Produce", 9, {"acks": -1, "timeout_ms": 600000, "topic_data": [topic]})


def grpc():
    def field(number, data):
        return bytes([number << 3 | 2]) + kafka_wire.uvarint(len(data)) + data

    request = field(15, field(1, b"test") + field(15, BATCH))  # partitions { topic, batch }
    return (
        http2.PREFACE
        + http2.settings()
        + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.request("/streamit.v1.StreamIt/Produce"))
        + http2.frame(http2.DATA, http2.END_STREAM, 1, http2.message(request))
    )


if __name__ == "__main__":
    with open(sys.argv[2], "wb") as file:
        file.write({"kafka": kafka, "grpc": grpc}[sys.argv[1]]())
