"""Writes the results of the tests with the label `extra` into docs/reference/KAFKA_COMPATIBILITY.md.

    compatibility.record([("KafkaJS", "2.2.4", "consumer groups", "passed")])

A row replaces the one with the same client and the same "what was run". So a run of some tests keeps the other rows.
The sections after the lists are written by hand, and stay.
"""

import fcntl
import itertools
import os
import re

PATH = os.path.join(
    os.path.dirname(os.path.abspath(__file__)), "..", "..", "docs", "reference", "KAFKA_COMPATIBILITY.md"
)
BY_HAND = "\n## Kafka's own tests\n"
HEAD = """# Kafka clients and tools that were tested

**Warning:** with librdkafka 2.0.2, which Debian 12 ships, the batch call `consume()` (`rd_kafka_consume_batch_queue`)
can drop records at a rebalance. This is a fault of the client, and also happens with Kafka. Use `poll()` in a group.

`make test-extra` writes these lists. Each item is a real run of an unmodified client, and has passed unless it names
another result.
[KAFKA_DIFFERENCES.md](KAFKA_DIFFERENCES.md) lists where StreamIt answers differently from Kafka.
The results of [Kafka's own tests](#kafkas-own-tests) follow the lists.
"""


def record(rows, path=PATH):
    """Add or replace rows of (client, version, what was run, result). Tests that run in parallel may call this."""
    new = [[" ".join(str(cell).split()) for cell in row] for row in rows]
    with open(path, "a+", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        lists, heading, sections = file.read().partition(BY_HAND)
        latest = {(row[0].lower(), row[2]): row for row in [*parse(lists), *new]}
        file.truncate(0)
        file.write(HEAD + render(latest.values()) + heading + sections)


def parse(text):
    """The rows of what `render` has written."""
    for part in text.split("\n## ")[1:]:
        client, _, version = part.partition("\n")[0].rpartition(", ")
        for what, result in re.findall(r"^- (.*?)(?:: \*\*(.*)\*\*)?$", part, re.M):
            yield client, version, what, result or "passed"


def render(rows):
    text = ""
    ordered = sorted(rows, key=lambda row: (row[0].lower(), row[1], row[2]))
    for (client, version), runs in itertools.groupby(ordered, key=lambda row: (row[0], row[1])):
        text += f"\n## {client}, {version}\n"
        for _, _, what, result in runs:
            text += f"- {what}\n" if result == "passed" else f"- {what}: **{result}**\n"
    return text
