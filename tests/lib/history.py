"""What the clients of a cluster did and were told, and the check of it.

    every record that was acknowledged is stored at its offset, unchanged;
    every stored record was sent, and is stored once; one that was refused for good is not stored;
    each producer's records are in the order of its sends, in each partition;
    a reader gets every record from its start on, without a gap, and what it got stays;
    the high watermark that clients are told never moves back, unless it comes from an older leader epoch, or from a new
    leader with fewer in-sync replicas than min.insync.replicas, which tells the one that it knows.

Transactions have a history of their own. Each reader with read_committed gets

    all records of a committed transaction, none of an aborted one, and all or none of one with an unknown outcome;
    each record once, in the order of the sends, and at the same offset as every other reader.

Records are known by their values, which are unique. Everything is noted by the thread that learned it; `check` runs at
the end.
"""

from collections import defaultdict

INDEFINITE = 8  # STI_TRAIT_INDEFINITE: the record may or may not be stored
LISTED = 5  # violations of a rule that are named; the rest is counted


def sentences(wrong):
    return [
        f"{rule}: {'; '.join(map(str, found[:LISTED]))}{f' and {len(found) - LISTED} more' if len(found) > LISTED else ''}"
        for rule, found in wrong.items()
        if found
    ]


class TransactionHistory:
    def __init__(self):
        self.transactions = (
            []
        )  # of one producer, in their order: ("committed", "aborted" or "unknown", [(partition, value)])

    def count(self, outcome):
        return sum(each == outcome for each, _ in self.transactions)

    def check(self, readers):
        """readers: name -> partition -> [(offset, value)]; each has read to the end.
        @return what is wrong, as sentences"""
        wrong = defaultdict(list)
        numbers = {
            record: number
            for number, record in enumerate(record for _, records in self.transactions for record in records)
        }
        for name, partitions in readers.items():
            got = [(partition, value) for partition, records in partitions.items() for _, value in records]
            wrong["never sent"] += [f"{name} got {record}" for record in got if record not in numbers]
            got = [record for record in got if record in numbers]
            wrong["repeated or out of order"] += [
                f"{name} got {b} after {a}" for a, b in zip(got, got[1:]) if a[0] == b[0] and numbers[a] >= numbers[b]
            ]
            got = set(got)
            for outcome, records in self.transactions:
                found, missing = [each for each in records if each in got], [
                    each for each in records if each not in got
                ]
                if outcome == "committed" and missing:
                    wrong["committed and not there"].append(f"{name} lacks {missing}")
                elif outcome == "aborted" and found:
                    wrong["aborted and read"].append(f"{name} got {found}")
                elif found and missing:
                    wrong["read in part"].append(f"{name} got {found}, but not {missing}")
        first, *others = (
            {(partition, *record) for partition, records in each.items() for record in records}
            for each in readers.values()
        )
        wrong["readers differ"] = sorted(record for other in others for record in first ^ other)
        return sentences(wrong)


class History:
    def __init__(self):
        self.sent = {}  # value -> (partition, producer, its number there)
        self.counts = defaultdict(int)  # (partition, producer) -> records sent
        self.acked = {}  # value -> offset
        self.refused = {}  # value -> error: certainly not stored
        self.unknown = {}  # value -> error: perhaps stored
        self.read = defaultdict(list)  # (reader, partition) -> [(offset, value)]
        self.described = set()  # (partition, leader epoch) of which somebody has seen the in-sync replicas
        self.few = set()  # ... and they were too few at some time
        self.marks = defaultdict(list)  # partition -> [(asked at, answered at, leader epoch, high watermark)]

    def send(self, producer, partition, value):
        self.sent[value] = (partition, producer, self.counts[partition, producer])
        self.counts[partition, producer] += 1

    def report(self, value, code, traits, offset):
        """The delivery report of a record."""
        if code == "OK":
            self.acked[value] = offset
        elif traits & INDEFINITE:
            self.unknown[value] = code
        else:
            self.refused[value] = code

    def check(self, final):
        """final: partition -> [(offset, value)], read after everything has healed.
        @return what is wrong, as sentences"""
        wrong = defaultdict(list)
        stored = {}
        for partition, records in final.items():
            self._check_log(partition, records, stored, wrong)
        for value, offset in self.acked.items():
            partition = self.sent[value][0]
            if stored.get(value) != (partition, offset):
                wrong["acknowledged and not there"].append(
                    f"{value} at {partition}@{offset}, found {stored.get(value)}"
                )
        wrong["refused and stored"] = [f"{value} ({code})" for value, code in self.refused.items() if value in stored]
        for (reader, partition), records in self.read.items():
            self._check_reader(reader, partition, records, dict(final.get(partition, ())), wrong)
        for partition, marks in self.marks.items():
            self._check_marks(partition, marks, wrong)
        return sentences(wrong)

    def _check_log(self, partition, records, stored, wrong):
        last = {}
        expected = records[0][0] if records else 0
        for offset, value in records:
            if offset != expected:
                wrong["gap in the log"].append(f"{partition}@{expected}, the next is {offset}")
            expected = offset + 1
            if value in stored:
                wrong["stored twice"].append(f"{value} at {stored[value]} and {partition}@{offset}")
            stored.setdefault(value, (partition, offset))
            if value not in self.sent or self.sent[value][0] != partition:
                wrong["never sent"].append(f"{value} at {partition}@{offset}")
                continue
            _, producer, number = self.sent[value]
            if number < last.get(producer, -1):
                wrong["out of order"].append(f"{value} at {partition}@{offset}")
            last[producer] = max(number, last.get(producer, -1))

    def _check_reader(self, reader, partition, records, log, wrong):
        expected = None
        for offset, value in records:
            if expected is not None and offset != expected:
                wrong["reader missed or repeated records"].append(f"{reader} at {partition}@{expected}, got {offset}")
            expected = offset + 1
            if log.get(offset) != value:
                wrong["read and not there"].append(
                    f"{reader} got {value} at {partition}@{offset}, now {log.get(offset)}"
                )

    def _check_marks(self, partition, marks, wrong):
        """Of two answers one came before the other if it was there before the other was asked for."""
        ended = sorted(marks, key=lambda mark: mark[1])
        enough = self.described - self.few
        best, at = {}, 0  # leader epoch -> highest watermark told
        for asked, _, epoch, high_watermark in sorted(marks):
            while ended[at][1] < asked:
                _, _, earlier, told = ended[at]
                best[earlier] = max(told, best.get(earlier, 0))
                at += 1
            before, earlier = max(
                (
                    (told, earlier)
                    for earlier, told in best.items()
                    if earlier == epoch or (earlier < epoch and (partition, epoch) in enough)
                ),
                default=(0, 0),
            )
            if high_watermark < before:
                wrong["high watermark moved back"].append(
                    f"{partition} from {before} in epoch {earlier} to {high_watermark} in epoch {epoch}, asked at {asked:.3f}"
                )
