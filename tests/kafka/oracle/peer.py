"""One server under comparison: sends the requests of a scenario, and records the answers in a form that can be
compared."""

import collections
import itertools

import harness
import kafka_wire
from kafka_transactions import TRANSACTIONAL
from kafka_wire import Error

PASSWORDS = {"admin": "admin-password", "alice": "alice-password"}  # alice has no rights
UNKNOWN_ID = b"an unknown topic"
SCENARIOS = []
# These fields identify an item of an array. Kafka returns many arrays in the order of a hash table.
IDENTITY = (
    "api_key",
    "resource_name",
    "name",
    "topic",
    "topic_name",
    "group_id",
    "key",
    "transactional_id",
    "user",
    "member_id",
    "index",
    "partition",
    "partition_index",
    "topic_id",
    "mechanism",
    "entity_type",
)
# Free text, and figures that depend on time or on the machine.
IGNORED = (
    "error_message",
    "acknowledge_error_message",
    "batch_index_error_message",
    "documentation",
    "log_dir",
    "total_bytes",
    "usable_bytes",
)


def scenario(api, secured=False):
    """Run the function `(peer, version)` for every version of the API, or once for None. A `secured` server has users
    and rules."""

    def register(function):
        SCENARIOS.append((api, secured, function))
        return function

    return register


class Peer:
    def __init__(self, address, secured, prefix, api, version):
        """`prefix` starts the names of the topics, groups and users of this scenario."""
        self.address, self.secured, self.prefix, self.api, self.version = address, secured, prefix, api, version
        self.answers = {}  # by API and case
        self.aliases = {}  # values that the server chose, and the names under which they are compared
        self.connections, self.producer_ids = [], {}
        self.wire = self.connect()
        self.alias(self.call("Metadata", 2, topics=[])["cluster_id"], "cluster")

    def connect(self, user="admin"):
        wire = kafka_wire.Connection(self.address, timeout=harness.WAIT_S)
        self.connections.append(wire)
        wire.user = user
        if self.secured and user:
            wire.call("SaslHandshake", 1, mechanism="PLAIN")
            answer = wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{PASSWORDS[user]}".encode())
            assert answer["error_code"] == Error.NONE, answer
        return wire

    def close(self):
        for wire in self.connections:
            wire.close()

    def call(self, api, version, /, **fields):
        """A request that only prepares the scenario. Its answer is not compared."""
        return self.wire.call(api, version, **fields)

    def ask(self, case, api=None, version=None, /, **fields):
        """A request whose answer is compared, by default of the scenario's API and version. None if the connection is
        closed."""
        try:
            answer = self.wire.call(api or self.api, self.version if version is None else version, **fields)
        except kafka_wire.Closed:
            answer, self.wire = None, self.connect(self.wire.user)
        except TimeoutError as error:
            raise AssertionError(f"{self.address} does not answer: {case}") from error
        return self.record(case, answer, api)

    def record(self, case, answer, api=None):
        assert (api or self.api, case) not in self.answers, case
        self.answers[api or self.api, case] = answer
        return answer

    def alias(self, value, name):
        if value not in (None, "", kafka_wire.NO_UUID):
            self.aliases[value] = f"<{name}>"
        return value

    def name(self, suffix):
        return f"{self.prefix}.{suffix}"

    def topic(self, suffix="t", partitions=2, **configs):
        """Create a topic, and wait until it can be used. Underscores in the keys of `configs` stand for dots."""
        name = self.name(suffix)
        (row,) = self.call(
            "CreateTopics",
            7,
            timeout_ms=60000,
            topics=[
                {
                    "name": name,
                    "num_partitions": partitions,
                    "replication_factor": 1,
                    "configs": [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()],
                }
            ],
        )["topics"]
        assert row["error_code"] == Error.NONE, row
        self.wait_topic(name, partitions)
        return name, self.alias(row["topic_id"], f"id of {suffix}")

    def wait_topic(self, name, partitions):
        rows = [{"name": name, "partitions": [{"partition_index": i, "timestamp": -1} for i in range(partitions)]}]
        harness.until(
            f"{name} has its leaders",
            lambda: not any(
                row["error_code"]
                for row in self.call("ListOffsets", 1, replica_id=-1, topics=rows)["topics"][0]["partitions"]
            ),
        )

    def settle(self):
        """Kafka's broker learns of a change after the controller has answered. It learns of changes in their order."""
        self.topic(f"barrier{len(self.aliases)}", 1)

    def produce(self, topic, records, partition=0):
        answer = self.call(
            "Produce",
            8,
            acks=-1,
            timeout_ms=60000,
            topic_data=[{"name": topic, "partition_data": [{"index": partition, "records": records}]}],
        )
        assert answer["responses"][0]["partition_responses"][0]["error_code"] == Error.NONE, answer

    def group(self, suffix="g"):
        """The name of a group, once its coordinator is ready."""
        name = self.name(suffix)
        harness.until(
            "the coordinator is ready",
            lambda: self.call("FindCoordinator", 1, key=name)["error_code"] == Error.NONE
            and self.call("Heartbeat", 0, group_id=name, member_id="m")["error_code"]
            not in (Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR),
        )
        return name

    def _plain(self, value):
        if isinstance(value, (str, bytes)):
            value = self.aliases.get(value, value)
        return value.replace(self.prefix, "$") if isinstance(value, str) else value

    def _identity(self, item):
        values = (self._plain(item[key]) for key in IDENTITY if key in item)
        return str(next((value for value in values if value is not None), ""))[:40]

    def flatten(self, value, path=""):
        """Yield each value of an answer with its path, such as `topics[$.t].error_code`."""
        key = path.rsplit(".", 1)[-1]
        if isinstance(value, dict):
            for name, member in value.items():
                if name not in IGNORED:
                    yield from self.flatten(member, f"{path}.{name}" if path else name)
        elif isinstance(value, list) and all(isinstance(item, dict) for item in value):
            yield path, "an array"
            seen = collections.defaultdict(itertools.count)
            for item in value:
                identity = self._identity(item)
                item_path = f"{path}[{identity}{'+' * next(seen[identity])}]"
                yield item_path, "an item"
                yield from self.flatten(item, item_path)
        elif isinstance(value, list):
            yield path, sorted(self._plain(item) for item in value)
        elif key == "records" and value:
            yield path, [
                (
                    batch.base_offset,
                    batch.leader_epoch,
                    batch.attributes,
                    batch.attributes & TRANSACTIONAL or batch.max_timestamp,
                    len(batch.records),
                )
                for batch in kafka_wire.batches_of(value)
            ]
        elif key == "producer_id" and value >= 0:
            yield path, f"<producer {self.producer_ids.setdefault(value, len(self.producer_ids))}>"
        elif key in ("last_timestamp", "transaction_start_time_ms") and value > 0:
            yield path, "<time>"
        elif key == "port" and self.address.endswith(f":{value}"):
            yield path, "<port>"
        else:
            yield path, self._plain(value)

    def results(self):
        """{(API, case): {path: value}}"""
        return {
            key: {"connection": "closed"} if answer is None else dict(self.flatten(answer))
            for key, answer in self.answers.items()
        }
