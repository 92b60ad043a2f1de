"""A transactional producer on the Kafka wire, in the old or the new protocol, and a reader that filters like Kafka's
clients."""

import collections
import time

import harness
import kafka_wire
from kafka_wire import Error
from record_batch import Record

HOUR_MS = 3600000
TRANSACTIONAL, CONTROL = 0x10, 0x20  # attributes of a batch
TRY_AGAIN = {
    Error.NOT_LEADER_OR_FOLLOWER,
    Error.COORDINATOR_LOAD_IN_PROGRESS,
    Error.COORDINATOR_NOT_AVAILABLE,
    Error.NOT_COORDINATOR,
    Error.NOT_ENOUGH_REPLICAS,
    Error.CONCURRENT_TRANSACTIONS,
}
OLD = {"Produce": 11, "TxnOffsetCommit": 4, "EndTxn": 4}  # the last versions of the old protocol


def codes(answer):
    """All error codes of an answer, in their order."""
    if isinstance(answer, dict):
        return [
            code for key, value in answer.items() for code in ([value] if key.endswith("error_code") else codes(value))
        ]
    return [code for item in answer for code in codes(item)] if isinstance(answer, list) else []


def settled(wire, api, version, /, **fields):
    """The first answer that is not "try again"."""

    def attempt():
        answer = wire.call(api, version, **fields)
        return not TRY_AGAIN & set(codes(answer)) and answer

    return harness.until(f"{api} is served", attempt)


def visible(row):
    """The values that a consumer with read_committed delivers from a partition of a Fetch."""
    waiting = sorted((each["first_offset"], each["producer_id"]) for each in row["aborted_transactions"])
    aborting, values = set(), []
    for batch in kafka_wire.batches_of(row["records"]):
        while waiting and waiting[0][0] < batch.next_offset:
            aborting.add(waiting.pop(0)[1])
        if batch.attributes & CONTROL:
            aborting.discard(batch.producer_id)
        elif not (batch.attributes & TRANSACTIONAL and batch.producer_id in aborting):
            values += [record.value for record in batch.records]
    return values


class Producer:
    """Each method sends one request, repeats it while the answer is "try again", and returns the error codes. `answer`
    keeps the rest. `version` and other fields of the request may be given."""

    def __init__(self, wire, transactional_id, new):
        self.wire, self.id, self.new = wire, transactional_id, new
        self.producer_id = self.epoch = -1
        self.sequences, self.answer = collections.Counter(), None

    def names(self):
        return {"transactional_id": self.id, "producer_id": self.producer_id, "producer_epoch": self.epoch}

    def call(self, api, version=None, **fields):
        if version is None:
            version = (
                OLD[api] if api in OLD and not self.new else 12 if api == "Produce" else kafka_wire.versions(api)[-1]
            )
        self.answer = settled(self.wire, api, version, **fields)
        if self.answer.get("producer_id", -1) >= 0:
            self.producer_id, self.epoch = self.answer["producer_id"], self.answer["producer_epoch"]
            self.sequences.clear()
        return codes(self.answer)

    def find(self, version=None):
        return self.call("FindCoordinator", version, key=self.id, coordinator_keys=[self.id], key_type=1)

    def init(self, **fields):
        return self.call(
            "InitProducerId", **{"transactional_id": self.id, "transaction_timeout_ms": HOUR_MS // 6, **fields}
        )

    def start(self, **fields):
        assert self.find() + self.init(**fields) == [Error.NONE, Error.NONE], self.answer
        return self

    def add(self, *rows, version=None):
        """`rows` are (topic, partition)."""
        return self.call(
            "AddPartitionsToTxn",
            version,
            **{f"v3_and_below_{key}": value for key, value in self.names().items()},
            v3_and_below_topics=[{"name": topic, "partitions": [partition]} for topic, partition in rows],
        )

    def add_group(self, group, **fields):
        return self.call("AddOffsetsToTxn", **self.names(), group_id=group, **fields)

    def produce(self, topic, partition, value, topic_id=kafka_wire.NO_UUID, **fields):
        records = kafka_wire.batch(
            [Record(value, timestamp=int(time.time() * 1000))],
            attributes=TRANSACTIONAL,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=self.sequences[topic, partition],
        )
        data = [{"name": topic, "topic_id": topic_id, "partition_data": [{"index": partition, "records": records}]}]
        result = self.call(
            "Produce", **{"transactional_id": self.id, "acks": -1, "timeout_ms": HOUR_MS, "topic_data": data, **fields}
        )
        self.sequences[topic, partition] += result == [Error.NONE]
        return result

    def write(self, topic, partition, value, **fields):
        """Add the partition if the protocol needs that, and produce."""
        assert self.new or self.add((topic, partition)) == [Error.NONE], self.answer
        assert self.produce(topic, partition, value, **fields) == [Error.NONE], self.answer

    def commit_offsets(self, group, *rows, **fields):
        """`rows` are (topic, partition, offset)."""
        topics = [
            {
                "name": topic,
                "partitions": [{"partition_index": partition, "committed_offset": offset, "committed_metadata": "m"}],
            }
            for topic, partition, offset in rows
        ]
        return self.call("TxnOffsetCommit", **self.names(), group_id=group, topics=topics, **fields)

    def end(self, commit, **fields):
        return self.call("EndTxn", **self.names(), committed=commit, **fields)

    def state(self):
        return settled(self.wire, "DescribeTransactions", 0, transactional_ids=[self.id])["transaction_states"][0]

    def wait_ended(self):
        harness.until(
            "the markers are written", lambda: self.state()["transaction_state"].startswith(("Complete", "Empty"))
        )
