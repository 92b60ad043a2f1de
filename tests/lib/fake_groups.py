"""Consumer groups for fake servers: an owner that gives partitions out, takes them back one by one, and fails as a test
says."""

import threading
import time

from grpc_client import grpc, pb


class Member:
    def __init__(self):
        self.epoch, self.told, self.polls = 0, None, 0


class Groups:
    """One group, "g", that all nodes of a cluster share; `owner` answers for it."""

    def __init__(self, partitions, topic="t"):
        self.lock = threading.Condition()
        self.topic, self.partitions = topic, partitions
        self.owner = 1  # node id
        self.epoch = 0
        self.members = {}
        self.readers = {}  # partition: id of the member that reads it
        self.offsets = {}  # partition: (offset, last epoch)
        self.commits = []  # (partition, offset, last epoch) as they were stored
        self.polls = []  # requests
        self.waiting = 0  # polls that wait for a change
        self.left = []  # ids of members that have said so
        self.on_poll = None  # (request) -> None: as usual; (code, {fields of Error})
        self.on_commit = None  # the same
        self.lose_answers = 0  # the number of poll responses to drop

    def remove(self, member):
        with self.lock:
            del self.members[member]
            self.readers = {p: m for p, m in self.readers.items() if m != member}
            self.lock.notify_all()

    def target(self, member):
        """What a member shall read: every n-th partition."""
        order = sorted(self.members)
        return {p for p in range(self.partitions) if order[p % len(order)] == member}

    def may_read(self, member):
        for p in range(self.partitions):
            if p not in self.readers:
                self.readers[p] = sorted(self.members)[p % len(self.members)]
        return {p for p in self.target(member) if self.readers[p] == member}

    def poll(self, request, context):
        with self.lock:
            self.polls.append(request)
            name = request.member_id
            if name == "":
                name = f"m{len(self.polls)}"
                self.members[name] = Member()
            if name not in self.members:
                return pb.UNKNOWN_MEMBER, {"refresh": True, "message": f"member {name} was removed"}
            member = self.members[name]
            member.polls += 1
            if request.member_epoch == member.epoch:
                kept = {row.partition for row in request.owned} | self.target(name)
                self.readers = {p: m for p, m in self.readers.items() if m != name or p in kept}
            self.lock.notify_all()
            end = time.monotonic() + request.session_timeout_ms / 3000
            while name in self.members and self.may_read(name) == member.told and request.member_epoch == member.epoch:
                if time.monotonic() > end or not context.is_active():
                    return pb.PollAssignmentResponse(member_id=name, member_epoch=member.epoch, unchanged=True)
                self.waiting += 1
                self.lock.wait(0.05)
                self.waiting -= 1
            if name not in self.members:
                return pb.UNKNOWN_MEMBER, {"refresh": True, "message": f"member {name} was removed"}
            if self.may_read(name) != member.told:
                self.epoch += 1
                member.epoch, member.told = self.epoch, self.may_read(name)
            out = pb.PollAssignmentResponse(member_id=name, member_epoch=member.epoch)
            for p in sorted(member.told, reverse=True):
                offset, epoch = self.offsets.get(p, (0, -1))
                row = out.assigned.add(topic=self.topic, partition=p, offset=offset)
                if epoch >= 0:
                    row.last_epoch = epoch
            if self.lose_answers > 0:
                self.lose_answers -= 1
                return pb.UNAVAILABLE, {"retriable": True, "message": "the answer was lost"}
            return out

    def commit(self, request, context):
        with self.lock:
            if request.member_id not in self.members:
                return pb.UNKNOWN_MEMBER, {"refresh": True, "message": "it was removed"}
            out = pb.CommitOffsetsResponse()
            for row in request.partitions:
                if self.readers.get(row.partition) == request.member_id:
                    self.offsets[row.partition] = (row.offset, row.last_epoch if row.HasField("last_epoch") else -1)
                    self.commits.append((row.partition, *self.offsets[row.partition]))
                    out.partitions.add(topic=row.topic, partition=row.partition)
                else:
                    out.partitions.add(
                        topic=row.topic,
                        partition=row.partition,
                        error=pb.Error(code=pb.FENCED, message="it is another member's"),
                    )
            return out


class GroupCalls:
    """The calls of a server; `groups` is None where there are none."""

    groups = None

    def _group(self, context, hook, answer):
        """Answer a call about the group, or fail it."""
        self._pause(context)
        groups = self.groups
        if groups.owner != self.node_id:
            verdict = (
                pb.COORDINATOR_MOVED,
                {
                    "retriable": True,
                    "refresh": True,
                    "message": f"node {groups.owner} owns it",
                    "leader_hint": f"127.0.0.1:{self.ports[groups.owner]}",
                },
            )
        else:
            verdict = (hook() if hook else None) or answer()
        if isinstance(verdict, tuple):
            error = pb.Error(code=verdict[0], **verdict[1])
            context.set_trailing_metadata((("streamit-error-bin", error.SerializeToString()),))
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{pb.ErrorCode.Name(error.code)}: {error.message}")
        return verdict

    def PollAssignment(self, request, context):
        groups = self.groups
        return self._group(
            context, groups.on_poll and (lambda: groups.on_poll(request)), lambda: groups.poll(request, context)
        )

    def CommitOffsets(self, request, context):
        groups = self.groups
        return self._group(
            context, groups.on_commit and (lambda: groups.on_commit(request)), lambda: groups.commit(request, context)
        )

    def FetchOffsets(self, request, context):
        def answer():
            out = pb.FetchOffsetsResponse()
            for row in request.partitions:
                found = out.partitions.add(topic=row.topic, partition=row.partition)
                if row.partition in self.groups.offsets:
                    found.offset = self.groups.offsets[row.partition][0]
            return out

        return self._group(context, None, answer)

    def LeaveGroup(self, request, context):
        def answer():
            self.groups.left.append(request.member_id)
            self.groups.remove(request.member_id)
            return pb.LeaveGroupResponse()

        return self._group(context, None, answer)

    def ListGroups(self, request, context):
        self._pause(context)
        out = pb.ListGroupsResponse(next_node=f"127.0.0.1:{self.ports[3 if self.node_id == 1 else 1]}")
        out.groups.add(group="all")
        out.groups.add(group=f"of{self.node_id}", state=pb.GROUP_STABLE, members=self.node_id)
        return out
