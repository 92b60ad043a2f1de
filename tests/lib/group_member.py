"""Members of a consumer group over gRPC, as many as a test wants: a thread and a connection each.

    member = Member(cluster, "g", ["orders"]).wait_assigned(6)
    for topic, partition, offset, value in member.read(): ...
    member.commit()

Worker reads and commits by itself. crash() closes the connection without a word, hang() lets the member stand still
with its connection open. Members remember when they might read which partition, and what they committed; wrong() checks
that of all members together.
"""

import itertools
import threading
import time

import grpc_client
import harness
from grpc_client import grpc, pb

FETCH_S = 3
SESSION_MS = 300000  # longer than harness.WAIT_S: no wait of a test ends because this session does
LOST = ("UNKNOWN_MEMBER", "FENCED")  # the member is out of the group: nothing that it reads is its own any more


class Refused(Exception):
    """A call ended with a status that a retry does not change."""

    def __init__(self, code, sentence):
        super().__init__(f"{code}: {sentence}")
        self.code = code


class Caller:
    """Calls about groups: finds the node that owns the group, and tries again what may succeed later."""

    def __init__(self, target):
        self.servers = target.servers.split(",") if hasattr(target, "servers") else [getattr(target, "server", target)]
        self.turn = 0
        self.closed = False
        self.lock = threading.Lock()
        self.client = grpc_client.Client(self.servers[0], grpc_client.OWN_CONNECTION)

    def _connect(self, failed, server):
        """Two threads may find at the same time that a node does not respond."""
        with self.lock:
            if self.client is failed and not self.closed:
                self.client = grpc_client.Client(server, grpc_client.OWN_CONNECTION)
                failed.close()

    def close(self):
        with self.lock:
            self.closed = True
            self.client.close()

    def _error(self, error):
        """@return code, sentence, Error or None, whether the connection broke"""
        if isinstance(error, ValueError):  # the channel was closed before the call
            return "CANCELLED", str(error), None, True
        code, sentence, detail = grpc_client.status_error(error)
        status = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
        return code, sentence, detail, detail is None and error.code() in status

    def __call__(self, method, request, timeout=harness.WAIT_S, patience=harness.WAIT_S):
        end = time.monotonic() + patience
        while True:
            client = self.client
            try:
                return getattr(client.api, method)(request, timeout=timeout)
            except (grpc.RpcError, ValueError) as error:
                code, sentence, detail, broken = self._error(error)
                if self.closed or not (broken or (detail and detail.retriable)) or time.monotonic() > end:
                    raise Refused(code, sentence) from error
            if detail and detail.leader_hint:
                self._connect(client, detail.leader_hint)
                continue
            time.sleep(max(0.02, (detail.retry_after_ms if detail else 0) / 1000))
            if broken or code == "COORDINATOR_MOVED":
                self.turn += 1
                self._connect(client, self.servers[self.turn % len(self.servers)])


class Once(Caller):
    """Tries nothing again."""

    def __call__(self, method, request, timeout=harness.WAIT_S, patience=0):
        return super().__call__(method, request, timeout, patience)


class Span:
    """A time in which a member might read a partition: from the answer that gave it to the request that gave it
    back."""

    def __init__(self, member, key, offset, begin):
        self.member, self.key, self.offset = member, key, offset
        self.begin, self.end = begin, None
        self.lost = False  # the member was removed or crashed: the server decided when this ended


class Commit:
    def __init__(self, key, offset):
        self.key, self.offset = key, offset
        self.sent, self.answered, self.status = time.monotonic(), None, None  # without an answer the outcome is unknown


class Member:
    """`rows` are the partitions that it may read, by (topic, partition); `assigned` the next offset to read of each."""

    def __init__(self, target, group, topics, instance="", start=0, session_ms=0, rebalance_ms=0, auto=True):
        self.call = Caller(target)
        self.request = pb.PollAssignmentRequest(
            group=group,
            topics=topics,
            instance_id=instance,
            start_timestamp_ms=start,
            session_timeout_ms=session_ms,
            rebalance_timeout_ms=rebalance_ms,
        )
        self.auto = auto  # commit and give back what is taken away, at once
        self.changed = threading.Condition(threading.RLock())
        self.assigned, self.rows = {}, {}
        self.kept = {}  # with auto=False: taken away, and still read
        self.spans, self.commits, self.lost = [], [], []
        self.ended = self.halted = False
        self.error = None
        self.readers = {}  # clients by address
        self.leaders = {}
        self.any_server = itertools.cycle(self.call.servers)
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    @property
    def id(self):
        return self.request.member_id

    @property
    def epoch(self):
        return self.request.member_epoch

    # -- the heartbeat

    def _run(self):
        while not self.ended:
            with self.changed:
                self.changed.wait_for(lambda: not self.halted or self.ended)
                del self.request.owned[:]
                self.request.owned.extend([*self.rows.values(), *self.kept.values()])
                request = pb.PollAssignmentRequest()
                request.CopyFrom(self.request)
            try:
                answer = None if self.ended else self.call("PollAssignment", request)
            except Refused as error:
                self._refused(error)
                continue
            answered = time.monotonic()  # a member that hangs may be removed before it acts on this answer
            with self.changed:
                self.changed.wait_for(lambda: not self.halted or self.ended)
                if self.ended:
                    return
                self.request.member_id, self.request.member_epoch = answer.member_id, answer.member_epoch
                if not answer.unchanged:
                    self._take({(row.topic, row.partition): row for row in answer.assigned}, answered)
                self.changed.notify_all()

    def _refused(self, error):
        with self.changed:
            if self.ended:
                return
            if error.code in LOST:
                self.lost.append(error.code)
                self._end_spans(lost=True)
                self.assigned, self.rows, self.kept = {}, {}, {}
                self.request.member_id, self.request.member_epoch = "", 0
            if error.code != "UNKNOWN_MEMBER":
                self.error, self.ended = error, True
            self.changed.notify_all()

    def _end_spans(self, keys=None, lost=False):
        for span in self.spans:
            if span.end is None and (keys is None or span.key in keys):
                span.end, span.lost = time.monotonic(), lost

    def _take(self, rows, answered):
        """All that may be read from now on. How far the rest was read is committed before the next call gives it
        back."""
        gone = {key: row for key, row in self.rows.items() if key not in rows}
        for key, row in rows.items():
            if key not in self.rows:
                assert row.HasField("offset"), f"{key} without an offset to begin at"
                self.assigned[key] = row.offset
                self.spans.append(Span(self, key, row.offset, answered))
        self.kept.update(gone)
        self.rows = rows
        if self.auto and gone:
            answers = self._commit({key: self.assigned[key] for key in gone})
            self.give_back(lost=not set(answers).isdisjoint(LOST))  # it hung, and was removed meanwhile

    def give_back(self, lost=False):
        """Stop reading what was taken away."""
        with self.changed:
            self._end_spans(self.kept, lost)
            for key in self.kept:
                self.assigned.pop(key)
            self.kept = {}

    # -- reading and committing

    def _commit(self, offsets, **fields):
        """@return a status for each partition"""
        request = pb.CommitOffsetsRequest(
            **{"group": self.request.group, "member_id": self.id, "member_epoch": self.epoch, **fields}
        )
        sent = []
        for (topic, partition), offset in offsets.items():
            request.partitions.add(topic=topic, partition=partition, offset=offset)
            sent.append(Commit((topic, partition), offset))
        self.commits += sent
        if not sent:
            return []
        try:
            rows = self.call("CommitOffsets", request).partitions
        except Refused as error:
            for commit in sent:
                commit.status = error.code if error.code in LOST else None
            if error.code not in LOST and not self.ended:
                raise
            return [error.code] * len(sent)
        for commit, row in zip(sent, rows):
            commit.answered = time.monotonic()
            commit.status = pb.ErrorCode.Name(row.error.code) if row.HasField("error") else "OK"
        return [commit.status for commit in sent]

    def commit(self, offsets=None, **fields):
        """Commit how far it has read, or these offsets."""
        with self.changed:
            return self._commit(dict(self.assigned) if offsets is None else offsets, **fields)

    def read(self, most=1 << 20):
        """What is there now: [(topic, partition, offset, value)]. Nothing is committed."""
        out = []
        for key, offset in list(self.assigned.items()):
            row = self._fetch(*key, offset, most)
            with self.changed:
                if (
                    row and not self.halted and self.assigned.get(key) == offset
                ):  # it may have been taken away meanwhile
                    out += [(*key, record.offset, record.value) for record in row.records]
                    self.assigned[key] = row.next_offset
        return out

    def _fetch(self, topic, partition, offset, most):
        """From the partition's leader. @return None: not now"""
        server = self.leaders.pop((topic, partition), None) or next(self.any_server)
        if server not in self.readers:
            self.readers[server] = grpc_client.Client(server)
        try:
            row = self.readers[server].fetch(topic, partition, offset, max_bytes=most, decode=True, timeout=FETCH_S)
        except (grpc.RpcError, ValueError):  # ValueError: the member has crashed, and its channels are closed
            return None
        if row.HasField("error"):
            if not row.error.retriable:
                raise Refused(pb.ErrorCode.Name(row.error.code), row.error.message)
            server = row.error.leader_hint
            if server:
                self.leaders[topic, partition] = server
                return self._fetch(topic, partition, offset, most)
            return None
        self.leaders[topic, partition] = server
        return row

    # -- what a test lets it do

    def hang(self):
        """Stand still; the connection stays open."""
        self.halted = True

    def resume(self):
        with self.changed:
            self.halted = False
            self.changed.notify_all()

    def crash(self):
        with self.changed:
            self.ended = True
            self._end_spans(lost=True)
            self.changed.notify_all()
        self.call.close()
        self.thread.join(harness.WAIT_S)
        self._close_readers()

    def _close_readers(self):
        for client in list(self.readers.values()):  # a thread that is still reading may add one
            client.close()

    def leave(self):
        """Commit how far it has read, and go."""
        with self.changed:
            lost = not set(self._commit(dict(self.assigned))).isdisjoint(LOST)
            self.ended = True
            self._end_spans(lost=lost)
            try:
                if self.id:
                    self.call("LeaveGroup", pb.LeaveGroupRequest(group=self.request.group, member_id=self.id))
            except Refused as error:  # its session has ended, or this was a retry
                if error.code not in LOST:
                    raise
        self.crash()

    def wait(self, what, condition, timeout=harness.WAIT_S):
        with self.changed:
            done = self.changed.wait_for(lambda: self.error or condition(self), timeout)
            assert (
                done and not self.error
            ), f"{what}: {self.error or f'not within {timeout} s'}; it has {sorted(self.rows)}"
        return self

    def wait_assigned(self, count, timeout=harness.WAIT_S):
        return self.wait(f"{count} partitions", lambda _: len(self.rows) == count, timeout)


class Worker(Member):
    """Reads all the time, and commits now and then. `seen`: [(topic, partition, offset, value)]"""

    def __init__(self, *args, commit_every=0.1, **kwargs):
        self.seen = []
        self.commit_every = commit_every
        super().__init__(*args, **kwargs)
        self.reader = threading.Thread(target=self._work, daemon=True)
        self.reader.start()

    def _work(self):
        due = 0
        while not self.ended:
            try:
                records = self.read()
                self.seen += records
                if time.monotonic() > due:
                    self.commit()
                    due = time.monotonic() + self.commit_every
            except Refused as error:
                if not self.ended:
                    self.error = error
                return
            if not records:
                time.sleep(0.01)

    def crash(self):
        super().crash()
        self.reader.join(harness.WAIT_S)
        self._close_readers()


def wait_settled(members, partitions, timeout=harness.WAIT_S):
    """Until these members have all partitions between them, in equal numbers. @return seconds"""
    begin = time.monotonic()

    def settled():
        errors = [member.error for member in members if member.error]
        assert not errors, errors[0]
        keys = [key for member in members for key in list(member.rows)]
        sizes = sorted(len(member.rows) for member in members)
        return (
            len(keys) == len(set(keys)) == partitions and sizes[-1] - sizes[0] <= 1 and not any(m.kept for m in members)
        )

    harness.until(
        lambda: f"{partitions} partitions are shared equally: {[len(m.rows) for m in members]}", settled, timeout
    )
    return time.monotonic() - begin


def wrong(members):
    """What all members of a group have seen breaks these rules:
    - No two members may read a partition at the same time, unless one of them was lost: then the server decides.
    - A member begins at the last committed offset: not before one whose commit was confirmed, nor behind all that were
      sent.
    @return sentences"""
    out = []
    spans = sorted((span for member in members for span in member.spans), key=lambda span: (span.key, span.begin))
    commits = {}
    for member in members:
        for commit in member.commits:
            if commit.status in ("OK", None):
                commits.setdefault(commit.key, []).append(commit)
    for before, span in zip([None, *spans], spans):
        if before is None or before.key != span.key:
            first = span.offset
            continue
        if not before.lost and (before.end is None or before.end > span.begin):
            out.append(f"{span.key} was given to {span.member.id} while {before.member.id} read it")
        own = [commit for commit in commits.get(span.key, []) if commit.sent < span.begin]
        least = max([first, *(c.offset for c in own if c.status == "OK" and c.answered < span.begin)])
        most = max([first, *(c.offset for c in own)])
        if not least <= span.offset <= most:
            out.append(f"{span.key}: {span.member.id} began at {span.offset}, and {least} to {most} was committed")
    return out
