"""A Python client generated from our .proto, as an application developer would make one."""

import atexit
import os
import shutil
import subprocess
import sys
import tempfile

import harness
import imports
import record_batch

_HERE = os.path.join(harness.ROOT, "tests", "integration", "proto")


def _generate():
    out = tempfile.mkdtemp(prefix="streamit-pb-")
    atexit.register(shutil.rmtree, out, True)
    subprocess.run(
        [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            "-I",
            os.path.join(harness.ROOT, "proto"),
            "-I",
            _HERE,
            f"--python_out={out}",
            f"--grpc_python_out={out}",
            "streamit/v1/streamit.proto",
            "health.proto",
            "reflection.proto",
        ],
        check=True,
    )

    # The stubs of a service import its messages, so those come first.
    for name in "streamit", "health_pb2", "health_pb2_grpc", "reflection_pb2", "reflection_pb2_grpc":
        imports.load(out, name)


# Programs are started beside gRPC's threads, and only to exec: its own handling of forks stays out of the way.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

_generate()

import grpc
import health_pb2
import health_pb2_grpc
import reflection_pb2
import reflection_pb2_grpc
from streamit.v1 import streamit_pb2 as pb
from streamit.v1 import streamit_pb2_grpc

health, reflection = health_pb2, reflection_pb2  # for the tests, like pb

UNLIMITED = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
OWN_CONNECTION = [("grpc.use_local_subchannel_pool", 1)]  # else the clients of a program share one


class Client:
    """Thin: one method a call, results as protobuf messages, errors as grpc.RpcError or in the rows."""

    def __init__(self, node, options=(), credentials=None):
        """credentials: for TLS, from certificates.Authority.grpc()."""
        address, options = node if isinstance(node, str) else node.server, [*UNLIMITED, *options]
        self.channel = (
            grpc.secure_channel(address, credentials, options)
            if credentials
            else grpc.insecure_channel(address, options)
        )
        self.api = streamit_pb2_grpc.StreamItStub(self.channel)
        self.health = health_pb2_grpc.HealthStub(self.channel)
        self.reflection = reflection_pb2_grpc.ServerReflectionStub(self.channel)

    def close(self):
        self.channel.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def create(self, name, partitions=1, replication=1, config=None, **kwargs):
        entries = [pb.ConfigEntry(key=k, value=v) for k, v in (config or {}).items()]
        return self.api.CreateTopic(
            pb.CreateTopicRequest(name=name, partitions=partitions, replication=replication, config=entries, **kwargs),
            timeout=harness.WAIT_S,
        )

    def produce_rows(self, rows, acks=pb.ACKS_LEADER, timeout=harness.WAIT_S, **kwargs):
        """rows: (topic, partition, batch bytes). Returns the results of the rows."""
        request = pb.ProduceRequest(acks=acks, **kwargs)
        for topic, partition, batch in rows:
            request.partitions.add(topic=topic, partition=partition, batch=batch)
        return list(self.api.Produce(request, timeout=timeout).partitions)

    def produce(self, topic, partition, records, acks=pb.ACKS_LEADER, **kwargs):
        """Append records (bytes, Records, or one finished batch); returns the row's result."""
        batch = records if isinstance(records, bytes) else record_batch.encode(records)
        return self.produce_rows([(topic, partition, batch)], acks, **kwargs)[0]

    def fetch(
        self,
        topic,
        partition,
        offset,
        max_wait_ms=0,
        max_bytes=1 << 20,
        min_bytes=1,
        timeout=harness.WAIT_S,
        decode=False,
        **kwargs,
    ):
        request = pb.FetchRequest(max_wait_ms=max_wait_ms, min_bytes=min_bytes, max_bytes=max_bytes, decode=decode)
        request.partitions.add(topic=topic, partition=partition, offset=offset, **kwargs)
        return self.api.Fetch(request, timeout=timeout).partitions[0]

    def read(self, topic, partition, offset=0, end=None, sparse=False):
        """All records from `offset` to the high watermark (or `end`), each batch checked by the oracle. sparse: the
        topic is compacted."""
        out = []
        while end is None or offset < end:
            row = self.fetch(topic, partition, offset)
            if row.HasField("error"):
                raise AssertionError(f"fetch {topic}-{partition}@{offset}: {row.error}")
            if not row.batches:
                if end is not None and row.high_watermark >= end:
                    raise AssertionError(f"nothing at {offset} below the high watermark {row.high_watermark}")
                break
            for batch in record_batch.decode_all(row.batches, sparse=sparse):
                out += [r for r in batch.records if r.offset >= offset]
                offset = max(offset, batch.next_offset)
        return out

    def end(self, topic, partition):
        return self.list_offset(topic, partition, -1).offset

    def list_offset(self, topic, partition, timestamp_ms):
        request = pb.ListOffsetsRequest()
        request.partitions.add(topic=topic, partition=partition, timestamp_ms=timestamp_ms)
        return self.api.ListOffsets(request, timeout=harness.WAIT_S).partitions[0]


def status_error(error):
    """The code's name, the sentence and the Error of the trailer of a failed call."""
    name, _, sentence = error.details().partition(": ")
    trailer = dict(error.trailing_metadata() or ()).get("streamit-error-bin")
    return name, sentence, pb.Error.FromString(trailer) if trailer else None
