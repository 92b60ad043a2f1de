"""The requests of the streaming gRPC calls."""

import queue

import harness
from grpc_client import pb


class Sender:
    """The sending side of a produce stream."""

    def __init__(self, client, **kwargs):
        self.queue = queue.Queue()
        self.number = 0
        self.answers = client.api.ProduceStream(iter(self.queue.get, None), timeout=harness.WAIT_S, **kwargs)

    def send(self, rows, answered=0, number=None, acks=pb.ACKS_LEADER):
        """rows: (topic, partition, batch or list of values)"""
        self.number = self.number + 1 if number is None else number
        request = pb.ProduceStreamRequest(id=self.number, acks=acks, answered=answered)
        for topic, partition, what in rows:
            part = request.partitions.add(topic=topic, partition=partition)
            if isinstance(what, bytes):
                part.batch = what
            else:
                part.records.extend(pb.Record(value=value) for value in what)
        self.queue.put(request)
        return self.number

    def close(self):
        self.queue.put(None)

    def results(self, through):
        """The results of all requests up to an id, by id."""
        out, seen = {}, 0
        while seen < through:
            response = next(self.answers)
            assert response.through >= seen
            seen = response.through
            for result in response.results:
                assert result.id not in out, "answered twice"
                out[result.id] = result.partitions
        assert seen == max(out)
        return out


def fetch_request(offsets, **kwargs):
    request = pb.FetchRequest(**kwargs)
    for topic, partition, offset in offsets:
        request.partitions.add(topic=topic, partition=partition, offset=offset)
    return request
