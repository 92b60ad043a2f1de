"""A server that answers as a test says: one topic, whose rows fail, wait or vanish on request.

It stores like a broker does: a row that fails is not stored, and the stream then refuses later rows of the partition
until their sender has read of it. With a producer id the sequence numbers decide instead, see Sequences. What is stored
stands in `logs`, by partition, as (value, ...) in the order of the offsets.
"""

import struct
import threading
import time
from concurrent import futures

import harness
import record_batch
from fake_groups import GroupCalls, Groups
from grpc_client import UNLIMITED, grpc, pb, streamit_pb2_grpc


class Sequences:
    """What a partition remembers of one producer id: its epoch and its last five batches."""

    def __init__(self, epoch):
        self.epoch = epoch
        self.batches = []  # (first, next sequence, base offset)

    @staticmethod
    def next(batch):
        return (batch.base_sequence + len(batch.records)) % 2**31


class Partition:
    def __init__(self):
        self.producers = {}  # id: Sequences
        self.values = []
        self.batches = []  # (base offset, last offset, bytes with the offsets in them)


class Row:
    """What a test's `on_row` is asked about."""

    def __init__(self, stream, request, row, values):
        self.stream, self.request, self.row, self.values = stream, request, row, values
        self.partition = row.partition


class FakeServer(GroupCalls, streamit_pb2_grpc.StreamItServicer):
    def __init__(self, partitions=1, port=0, leader=None):
        self.count = partitions
        self.logs = {}
        self.on_row = (
            None  # (Row) -> None: store; (code, {fields of Error}): fail; "drop": never answer; "lost": store, end
        )
        # the stream; "late": store, and answer with an unknown outcome
        self.on_fetch = None  # (request, context, log) -> iterator of responses, instead of ours
        self.on_describe = None  # (request) -> None: answer; (code, {fields of Error}): fail
        self.on_init = None  # likewise, for InitProducer
        self.on_list_offsets = None  # () -> ignored; may block
        self.on_time = None  # (time in ms) -> the first offset since then, instead of the end
        self.leader = leader  # (host, port, node id), if it is another server
        self.node_id = 1
        self.describes = 0
        self.finds = 0
        self.requests = []  # (stream number, id, answered, partitions) as they came
        self.streams = 0
        self.under_way_most = 0
        self.answer_delay = 0.0
        self.shift = 0  # added to the ids of answers
        self.ids = 0  # that were given to producers
        self.producer_id = None  # the one for all, if not None
        self.producer_epoch = 0
        self.view = None  # of a node of a cluster: (leader, leader epoch) by partition, as far as it has heard
        self.ports = {}  # of all nodes, by id
        self.epochs = []  # the latest leader epochs: an older leader can commit nothing
        self.unknown = False  # it knows no topic
        self.paused = False  # it keeps its connections and answers nothing
        self.fetches = []  # requests of consumers
        self.changes = []  # requests of operators
        self.lock = threading.Condition()
        self.server = grpc.server(
            futures.ThreadPoolExecutor(max_workers=64), options=[*UNLIMITED, ("grpc.so_reuseport", 0)]
        )
        streamit_pb2_grpc.add_StreamItServicer_to_server(self, self.server)
        self.port = self.server.add_insecure_port(f"127.0.0.1:{port or harness.reserve_port()}")
        assert self.port, f"port {port} is taken"
        self.server.start()

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    def stop(self):
        self.server.stop(0).wait()

    def values(self, partition=0):
        with self.lock:
            return list(self.logs.get(partition, Partition()).values)

    def _pause(self, context):
        while self.paused and context.is_active():
            time.sleep(0.01)

    def _not_leader(self, partition):
        """Why a node of a cluster does not take a call; None: it leads."""
        if self.view is None or self.view[partition][0] == self.node_id:
            return None
        leader = self.view[partition][0]
        hint = f"127.0.0.1:{self.ports[leader]}" if leader in self.ports else ""
        return pb.NOT_LEADER, {
            "retriable": True,
            "refresh": True,
            "leader_hint": hint,
            "message": f"node {leader} leads",
        }

    @staticmethod
    def _refuse(context, refusal):
        if refusal:
            context.set_trailing_metadata(
                (("streamit-error-bin", pb.Error(code=refusal[0], **refusal[1]).SerializeToString()),)
            )
            context.abort(grpc.StatusCode.UNAVAILABLE, "refused")

    def DescribeTopic(self, request, context):
        self._pause(context)
        self.describes += 1
        self._refuse(context, self.on_describe and self.on_describe(request))
        if self.unknown:
            error = pb.Error(code=pb.UNKNOWN_TOPIC, message="there is no such topic", refresh=True)
            context.set_trailing_metadata((("streamit-error-bin", error.SerializeToString()),))
            context.abort(grpc.StatusCode.NOT_FOUND, "UNKNOWN_TOPIC: there is no such topic")
        if self.view is not None:
            topic = pb.TopicDescription(name=request.name, replication=len(self.ports))
            for i, (leader, epoch) in enumerate(self.view):
                end = len(self.values(i)) if leader == self.node_id else -1
                target = [1, 3] if i == 1 else []
                topic.partitions.add(
                    partition=i,
                    leader=leader,
                    leader_epoch=epoch,
                    replicas=list(self.ports),
                    isr=list(self.ports),
                    target=target,
                    log_start=min(end, 0),
                    high_watermark=end,
                    log_end=end,
                )
            nodes = [pb.NodeAddress(node_id=node, host="127.0.0.1", port=port) for node, port in self.ports.items()]
            return pb.DescribeTopicResponse(topic=topic, nodes=nodes, node_id=self.node_id)
        host, port, node = self.leader or ("127.0.0.1", self.port, self.node_id)
        topic = pb.TopicDescription(name=request.name, replication=1)
        for i in range(self.count):
            topic.partitions.add(partition=i, leader=node, replicas=[node], isr=[node])
        topic.config.add(key="max.message.bytes", value="2097152")
        return pb.DescribeTopicResponse(
            topic=topic, nodes=[pb.NodeAddress(node_id=node, host=host, port=port)], node_id=node
        )

    def FindLeader(self, request, context):
        self.finds += 1
        host, port, node = self.leader or ("127.0.0.1", self.port, self.node_id)
        return pb.FindLeaderResponse(node_id=node, host=host, port=port)

    def DescribeCluster(self, request, context):
        out = pb.DescribeClusterResponse(
            cluster_id="c1",
            controller=1,
            feature_level=6,
            partitions=pb.PartitionCounts(total=len(self.view), under_replicated=1, moving=1),
        )
        for node, port in self.ports.items():
            out.nodes.add(
                address=pb.NodeAddress(node_id=node, host="127.0.0.1", port=port),
                state=node - 1,
                rack=f"r{node}",
                version="0.1.0",
                feature_level=7,
                voter=True,
                leaders=sum(leader == node for leader, _ in self.view),
                replicas=len(self.view),
            )
        return out

    def ChangeCluster(self, request, context):
        self.changes.append(request)
        return pb.ChangeClusterResponse(changed=7)

    def ListTopics(self, request, context):
        return pb.ListTopicsResponse(
            topics=[pb.TopicSummary(name="t", partitions=self.count, replication=len(self.ports))]
        )

    def ListOffsets(self, request, context):
        if self.on_list_offsets is not None:
            self.on_list_offsets()

        out = pb.ListOffsetsResponse()
        for row in request.partitions:
            offset = 0 if row.timestamp_ms == -2 else len(self.values(row.partition))
            if row.timestamp_ms >= 0 and self.on_time is not None:
                offset = self.on_time(row.timestamp_ms)
            out.partitions.add(topic=row.topic, partition=row.partition, offset=offset)
        return out

    def DeleteRecords(self, request, context):
        self.changes.append(request)
        rows = [
            pb.ListOffsetsResult(topic=row.topic, partition=row.partition, offset=row.before_offset)
            for row in request.partitions
        ]
        return pb.ListOffsetsResponse(partitions=rows)

    def InitProducer(self, request, context):
        self._refuse(context, self.on_init and self.on_init(request))
        with self.lock:
            self.ids += 1
            mine = self.ids + 1000 * (self.node_id - 1)
            return pb.InitProducerResponse(
                producer_id=mine if self.producer_id is None else self.producer_id, producer_epoch=self.producer_epoch
            )

    def _refused(self, row):
        """How a batch with a producer id is answered if it is not to be stored; and where it is, if it was stored
        before."""
        batch = record_batch.decode_one(row.batch)
        producers = self.logs.setdefault(row.partition, Partition()).producers
        known = producers.get(batch.producer_id)
        if batch.producer_id < 0:
            return None, -1
        if known is None and batch.base_sequence > 0:
            return (pb.UNKNOWN_PRODUCER, {"message": "unknown producer"}), -1
        if known is not None and batch.producer_epoch < known.epoch:
            return (pb.FENCED, {"message": f"epoch {batch.producer_epoch}, now {known.epoch}"}), -1
        if known is not None and batch.producer_epoch == known.epoch:
            for first, behind, base in known.batches:
                if (first, behind) == (batch.base_sequence, Sequences.next(batch)):
                    return (pb.IDEMPOTENT_REPLAY, {"message": "stored before"}), base
        if batch.base_sequence != (known.batches[-1][1] if known and batch.producer_epoch == known.epoch else 0):
            return (pb.OUT_OF_ORDER_SEQUENCE, {"message": f"sequence {batch.base_sequence} is out of order"}), -1
        return None, -1

    def _store(self, row):
        log = self.logs.setdefault(row.partition, Partition())
        batch = record_batch.decode_one(row.batch)
        if batch.producer_id >= 0:
            known = log.producers.get(batch.producer_id)
            if known is None or known.epoch != batch.producer_epoch:
                known = log.producers[batch.producer_id] = Sequences(batch.producer_epoch)
            known.batches = [*known.batches[-4:], (batch.base_sequence, Sequences.next(batch), len(log.values))]
        base = len(log.values)
        values = [r.value.decode() for r in record_batch.decode_one(row.batch).records]
        log.values += values
        epoch = row.batch[12:16] if self.view is None else struct.pack(">i", self.view[row.partition][1])
        log.batches.append(
            (base, base + len(values) - 1, struct.pack(">q", base) + row.batch[8:12] + epoch + row.batch[16:])
        )
        self.lock.notify_all()
        return base

    def ProduceStream(self, requests, context):
        with self.lock:
            self.streams += 1
            stream = self.streams
        failed = {}
        out, waiting = [], threading.Condition()
        state = {"end": False, "lost": False, "read": 0, "done": 0, "answered": 0}

        def read():
            try:
                for request in requests:
                    self._pause(context)
                    results, answer = [], True
                    if request.answered > state["answered"]:  # as a broker does
                        raise ValueError(f"answered {request.answered}, but answers went up to {state['answered']}")
                    with waiting:
                        state["read"] += 1
                        self.under_way_most = max(self.under_way_most, state["read"] - state["done"])
                    with self.lock:
                        self.requests.append(
                            (stream, request.id, request.answered, [r.partition for r in request.partitions])
                        )
                    for row in request.partitions:
                        batch = record_batch.decode_one(row.batch)
                        values, numbered = [r.value.decode() for r in batch.records], batch.producer_id >= 0
                        result = pb.ProduceResult(topic=row.topic, partition=row.partition, base_offset=-1)
                        mark = failed.get(row.partition, 0)
                        while (
                            self.view is not None
                            and self.view[row.partition][1] < self.epochs[row.partition]
                            and context.is_active()
                        ):
                            time.sleep(0.002)  # it can commit nothing until it hears of the new leader
                        verdict = self._not_leader(row.partition)
                        result.leader_epoch = 0 if self.view is None else self.view[row.partition][1]
                        if verdict is not None:
                            pass
                        elif mark and mark < request.id and request.answered < mark:
                            verdict = (
                                pb.PRECONDITION,
                                {"retriable": True, "message": "an earlier batch was not appended"},
                            )
                        elif self.on_row is not None:
                            verdict = self.on_row(Row(stream, request, row, values))
                            if isinstance(verdict, tuple) and not numbered:
                                failed[row.partition] = max(mark, request.id)
                        if verdict is None or isinstance(verdict, str) and verdict != "drop":
                            with self.lock:
                                refused, result.base_offset = self._refused(row)
                                if refused is None:
                                    result.base_offset = self._store(row)
                                elif verdict is None:
                                    verdict = refused
                        if verdict == "late":
                            verdict = (
                                pb.REPLICAS_LOST,
                                {"retriable": True, "outcome_unknown": True, "message": "stored, no acks"},
                            )
                        if isinstance(verdict, tuple):
                            result.error.CopyFrom(pb.Error(code=verdict[0], **verdict[1]))
                        elif verdict == "drop":
                            answer = False
                        if verdict == "lost":
                            with waiting:
                                state["lost"] = True
                                waiting.notify_all()
                            return
                        results.append(result)
                    if self.answer_delay:
                        time.sleep(self.answer_delay)
                    if answer:
                        with waiting:
                            state["done"] += 1
                            out.append(pb.ProduceStreamResult(id=request.id + self.shift, partitions=results))
                            waiting.notify_all()
            except Exception:  # the client went away, or the stream ended
                pass
            finally:
                with waiting:
                    state["end"] = True
                    waiting.notify_all()

        threading.Thread(target=read, daemon=True).start()
        while True:
            with waiting:
                while not out and not state["end"] and not state["lost"] and context.is_active():
                    waiting.wait(0.2)
                ready, out[:] = list(out), []
                end = state["end"] and not ready
            if state["lost"]:
                context.abort(grpc.StatusCode.UNAVAILABLE, "gone")
            if ready:
                state["answered"] = max([state["answered"], *(r.id for r in ready)])
                yield pb.ProduceStreamResponse(through=ready[-1].id, results=ready)
            elif end or not context.is_active():
                return

    def FetchStream(self, request, context):
        if self.on_fetch is not None:
            yield from self.on_fetch(self, request, context)
            return
        self.fetches.append(request)
        at = {(r.topic, r.partition): r.offset for r in request.partitions}
        sent = time.monotonic()
        while context.is_active() and at:
            self._pause(context)
            response = pb.FetchResponse()
            for topic, partition in list(at):
                refusal = self._not_leader(partition)
                if refusal is not None:
                    del at[topic, partition]
                    response.partitions.add(
                        topic=topic,
                        partition=partition,
                        high_watermark=-1,
                        leader_epoch=self.view[partition][1],
                        error=pb.Error(code=refusal[0], **refusal[1]),
                    )
            if response.partitions:
                yield response
                continue
            with self.lock:
                for (topic, partition), offset in at.items():
                    log = self.logs.get(partition, Partition())
                    data = b"".join(b for base, last, b in log.batches if last >= offset)
                    if data:
                        at[topic, partition] = len(log.values)
                        response.partitions.add(
                            topic=topic,
                            partition=partition,
                            high_watermark=len(log.values),
                            next_offset=len(log.values),
                            batches=data,
                        )
                if not response.partitions and time.monotonic() < sent + request.max_wait_ms / 2000:  # then a heartbeat
                    self.lock.wait(0.1)
                    continue
            sent = time.monotonic()
            yield response


class FakeCluster:
    """Nodes that share their logs, as if replication took no time. Each knows of elections only what it was told."""

    def __init__(self, nodes=3, partitions=1):
        self.nodes = {i: FakeServer(partitions) for i in range(1, nodes + 1)}
        self.epochs = [1] * partitions
        logs, lock, self.groups = {}, threading.Condition(), Groups(partitions)
        ports = {i: node.port for i, node in self.nodes.items()}
        for i, node in self.nodes.items():
            node.node_id, node.ports, node.logs, node.lock, node.view = i, ports, logs, lock, [(1, 1)] * partitions
            node.epochs, node.groups = self.epochs, self.groups

    def elect(self, leader, partition=0, told=None):
        """Make a node the leader; `told`: the nodes that hear of it, all if None."""
        self.epochs[partition] += 1
        self.tell(leader, self.epochs[partition], partition, told)

    def tell(self, leader, epoch, partition=0, told=None):
        for i in told or self.nodes:
            if epoch >= self.nodes[i].view[partition][1]:
                self.nodes[i].view[partition] = (leader, epoch)

    def restart(self, i):
        """Start a node that was stopped, at its old address; it has heard what the others have."""
        old, other = self.nodes[i], next(node for j, node in self.nodes.items() if j != i)
        new = self.nodes[i] = FakeServer(old.count, port=old.port)
        new.node_id, new.ports, new.logs, new.lock, new.epochs = i, old.ports, old.logs, old.lock, old.epochs
        new.view, new.ids, new.groups = list(other.view), old.ids, self.groups

    @property
    def addresses(self):
        return ",".join(node.address for node in self.nodes.values())

    def values(self, partition=0):
        return self.nodes[1].values(partition)

    def stop(self):
        for node in self.nodes.values():
            node.stop()
