"""Writes the results of the tests with the label `extra` into docs/reference/KAFKA_COMPATIBILITY.md.

    compatibility.record([("KafkaJS", "2.2.4", "consumer groups", "passed")])

A row replaces the one with the same client and the same "what was run". So a run of some tests keeps the other rows.
The sections after the table are written by hand, and stay.
"""

import fcntl
import os

PATH = os.path.join(
    os.path.dirname(os.path.abspath(__file__)), "..", "..", "docs", "reference", "KAFKA_COMPATIBILITY.md"
)
HEAD = """# Kafka clients and tools that were tested

**Warning:** with librdkafka 2.0.2, which Debian 12 ships, the batch call `consume()` (`rd_kafka_consume_batch_queue`)
can drop records at a rebalance. This is a fault of the client, and also happens with Kafka. Use `poll()` in a group.

`make test-extra` writes this table. Each row is the result of a real run of an unmodified client.
[KAFKA_DIFFERENCES.md](KAFKA_DIFFERENCES.md) lists where StreamIt answers differently from Kafka.
The results of [Kafka's own tests](#kafkas-own-tests) follow the table.

| client | version | what was run | result |
| --- | --- | --- | --- |
"""


def record(rows, path=PATH):
    """Add or replace rows of (client, version, what was run, result). Tests that run in parallel may call this."""
    new = [[" ".join(str(cell).replace("|", "/").split()) for cell in row] for row in rows]
    with open(path, "a+", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        first, heading, sections = file.read().partition("\n## ")
        old = [line[2:-2].split(" | ") for line in first.splitlines() if line.startswith("| ")][2:]
        table = {(client.lower(), what): (client, version, what, result) for client, version, what, result in old + new}
        file.truncate(0)
        file.write(HEAD + "".join(f"| {' | '.join(table[key])} |\n" for key in sorted(table)) + heading + sections)
