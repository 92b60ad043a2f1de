"""An ordinary application. It writes numbered records until it gets input, and reads them in a group.
Any error ends it. Argument: the connection's properties as JSON."""

import json
import select
import sys

import confluent_kafka


def acked(error, record):
    assert error is None, error
    print(f"acked {record.key().decode()} {record.partition()}@{record.offset()}", flush=True)


def consume(timeout):
    for record in consumer.consume(1000, timeout):
        assert record.error() is None, record.error()
        print(f"read {record.key().decode()} {record.partition()}@{record.offset()}", flush=True)


connection = json.loads(sys.argv[1])
producer = confluent_kafka.Producer({**connection, "enable.idempotence": True})
consumer = confluent_kafka.Consumer({**connection, "group.id": "python", "auto.offset.reset": "earliest"})
consumer.subscribe(["python"])
count = 0
while not select.select([sys.stdin], [], [], 0.025)[0]:
    producer.produce("python", key=f"python-{count}", value=f"python-{count} python", on_delivery=acked)
    count += 1
    producer.poll(0)
    consume(0)
producer.flush()
print(f"sent records {count}", flush=True)
while True:
    consume(0.2)
