"""The checks of the soak test. They have no clock and do no I/O, so that test_checks.py can feed them.

history.py keeps every value and judges at the end, when retention has deleted most records of a soak test. Here each
record is checked when it arrives, and takes 8 bytes. `report(rule, subject, details)` is called for each violation.
"""

import array
import collections
import statistics
import threading

STALL_S = 15
UNKNOWN = -1


class Stream:
    """The records of one producer in one partition, numbered from 0 in the order of the sends. No fault lasts as long
    as a producer retries, so each record must be stored unless its transaction is aborted. Any thread may call."""

    repeats = False  # may a record be stored twice?

    def __init__(self, name, report, keys=None):
        """`keys`: the topic is compacted, and record N + keys has the key of record N."""
        self.name, self.report, self.keys = name, report, keys
        self.offsets = array.array("q")  # by number
        self.aborted = set()
        self.highest_read = UNKNOWN
        self.lock = threading.Lock()

    def send(self, count):
        """Returns the numbers of the next records."""
        with self.lock:
            self.offsets.extend([UNKNOWN] * count)
            return range(len(self.offsets) - count, len(self.offsets))

    def abort(self, numbers):
        """Call this before the next send."""
        with self.lock:
            self.aborted.update(numbers)
            if self.highest_read >= numbers[0]:
                self.report("aborted and read", self.name, f"record {self.highest_read}")

    def locate(self, client, number, offset):
        """The acknowledgement and all readers must agree on the offset, whichever comes first."""
        with self.lock:
            if number >= len(self.offsets):
                self.report("never sent", self.name, f"{client} got record {number}")
            elif self.offsets[number] == UNKNOWN:
                self.offsets[number] = offset
            elif self.offsets[number] != offset:
                self.report("two offsets", self.name, f"record {number}: {self.offsets[number]}; {client}: {offset}")

    def read(self, client, number, offset):
        self.locate(client, number, offset)
        with self.lock:
            self.highest_read = max(self.highest_read, number)
            if number in self.aborted:
                self.report("aborted and read", self.name, f"{client} got record {number}")

    def required(self, first, end):
        """The numbers in this range that no reader may skip."""
        if self.keys:
            first = max(first, len(self.offsets) - self.keys)
        return [number for number in range(first, min(end, len(self.offsets))) if number not in self.aborted]


class RetriedStream(Stream):
    """A stream without idempotence: HTTP, MQTT or a forwarder. A retry may store a record again, also after later
    ones. But the first copies are in order, and `offsets` has the lowest offset of each record."""

    repeats = True

    def __init__(self, name, report, owners):
        """The streams of one partition share the dictionary `owners`, which gets the record at each offset."""
        super().__init__(name, report)
        self.owners = owners

    def locate(self, client, number, offset):
        """`offset` is None if the protocol has none."""
        with self.lock:
            if number >= len(self.offsets):
                self.report("never sent", self.name, f"{client} got record {number}")
            elif offset is not None:
                if self.offsets[number] == UNKNOWN or offset < self.offsets[number]:
                    self.offsets[number] = offset

                owner = self.owners.setdefault(offset, (self.name, number))
                if owner != (self.name, number):
                    self.report("two records", self.name, f"offset {offset}: {owner}; {client}: record {number}")


class Cursor:
    """How far one reader has got in each stream."""

    def __init__(self, name, start=(), repeats=False):
        """`repeats`: the reader is in a group, and may go back to its committed offsets."""
        self.name, self.repeats = name, repeats
        self.next = dict(start)  # the number that is due, by stream

    def read(self, stream, number, offset):
        stream.read(self.name, number, offset)

        due = self.next.get(stream, 0)
        if number > due:
            self.expect(stream, number)
        elif number < due and not (self.repeats or stream.repeats):
            stream.report("repeated or out of order", stream.name, f"{self.name} got record {number} after {due - 1}")

        self.next[stream] = max(due, number + 1)

    def missing(self, stream, end):
        return stream.required(self.next.get(stream, 0), end)

    def expect(self, stream, end):
        """The reader must have all records before the number `end`."""
        if missing := self.missing(stream, end):
            details = f"{self.name} lacks {len(missing)} records from {missing[0]}, offset {stream.offsets[missing[0]]}"
            stream.report("lost", stream.name, details)


class QueueCursor(Cursor):
    """A queue delivers in any order, and may repeat a record. But it confirms only one acceptance."""

    DELIVERED, ACCEPTED = 1, 2

    def __init__(self, name):
        super().__init__(name)
        self.states = collections.defaultdict(bytearray)  # by stream and number

    def read(self, stream, number, offset):
        stream.read(self.name, number, offset)

        states = self.states[stream]
        states.extend(bytes(max(0, number + 1 - len(states))))
        states[number] = states[number] or self.DELIVERED

    def accept(self, stream, number):
        if self.states[stream][number] == self.ACCEPTED:
            stream.report("accepted twice", stream.name, f"record {number}")
        self.states[stream][number] = self.ACCEPTED

    def missing(self, stream, end):
        return [number for number, state in enumerate(self.states[stream][:end].ljust(end, b"\0")) if not state]


class DenseOffsets:
    """A reader that continues exactly where it was, in a topic without transactions or compaction."""

    def __init__(self, name, report):
        self.name, self.report = name, report
        self.next = collections.Counter()  # by partition

    def read(self, partition, offset):
        if offset != (due := self.next[partition]):
            rule = "lost" if offset > due else "repeated or out of order"
            self.report(rule, self.name, f"partition {partition}: offset {offset} instead of {due}")
        self.next[partition] = offset + 1


class SchemaIds:
    """A schema keeps its id, and an id its schema, also after a deletion. Any thread may call."""

    def __init__(self, report):
        self.report = report
        self.ids, self.names = {}, {}  # by name, and by id

    def observe(self, client, name, schema_id):
        """The registry has paired these two. One of them is None if it has not found the other."""
        if name is None or schema_id is None:
            self.report("lost", "schemas", f"{client} lacks {name or f'the id {schema_id}'}")
            return

        if self.ids.setdefault(name, schema_id) != schema_id:
            self.report("id changed", "schemas", f"{name}: {self.ids[name]}; {client}: {schema_id}")
        if self.names.setdefault(schema_id, name) != name:
            self.report("id repeated", "schemas", f"{schema_id}: {self.names[schema_id]}; {client}: {name}")


class Progress:
    """Each client must succeed every STALL_S seconds, from its first call of `made` on."""

    def __init__(self, report):
        self.report = report
        self.now_s = 0
        self.latest_s = {}  # by client

    def made(self, client):
        self.latest_s[client] = self.now_s

    def advance(self, seconds):
        """Returns the longest current wait in seconds, and its client."""
        self.now_s += seconds
        waits = [(self.now_s - latest_s, client) for client, latest_s in self.latest_s.copy().items()]
        for wait_s, client in waits:
            if wait_s > STALL_S:
                self.report("stalled", client, f"no progress for {STALL_S} s")
        return max(waits, default=(0, ""))


# README.md derives these numbers.
PLATEAU_MIN_S = 40 * 60
TOLERANCE = 0.1
SLACK = {"memory": 2, "descriptors": 8, "disk": 1}  # MiB, or a count
EMPTY = {"disk: object store": 1}  # MiB that folders and manifests may take without any record


def check_plateau(samples, report):
    """The mean of each series in the last third may exceed that in the middle third by TOLERANCE plus its SLACK.

    `samples` is [(seconds, {(resource, source): value})]. Returns {series: (middle mean, last mean, limit)}, or
    None if the run is too short to judge."""
    if not samples or samples[-1][0] < PLATEAU_MIN_S:
        return None

    third_s = samples[-1][0] / 3
    middle = [values for at_s, values in samples if third_s <= at_s < 2 * third_s]
    last = [values for at_s, values in samples if at_s >= 2 * third_s]

    results = {}
    for series in last[0]:
        resource, source = series
        if (slack := SLACK.get(resource.partition(":")[0])) is None:
            continue

        before, after = (statistics.fmean(values[series] for values in third) for third in (middle, last))
        limit = before * (1 + TOLERANCE) + slack
        results[series] = before, after, limit
        if after > limit:
            report("no plateau", f"{resource} of {source}", f"from {before:.1f} to {after:.1f}, limit {limit:.1f}")
        elif after <= EMPTY.get(resource, 0):
            report("not used or not measured", f"{resource} of {source}", f"{after:.1f} in the last third")
    return results
