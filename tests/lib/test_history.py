#!/usr/bin/env tests/python
"""The checker finds what it is there for: each test spoils a sound history in one way."""

import unittest

from history import INDEFINITE, History, TransactionHistory

COUNT = 20


class Checker(unittest.TestCase):
    def setUp(self):
        """Two producers take turns in two partitions; a reader has followed both, and one answer is still missing."""
        self.history, self.final = History(), {0: [], 1: []}
        for i in range(COUNT):
            for partition in (0, 1):
                value = f"{'ab'[i % 2]}{partition}:{i}"
                self.history.send("ab"[i % 2], partition, value)
                self.history.report(value, "OK", 0, i)
                self.final[partition].append((i, value))
        for partition in (0, 1):
            self.history.read["reader", partition] = list(self.final[partition])
            self.history.marks[partition] = [(i, i + 0.5, 1 + i // 10, i) for i in range(COUNT)]
            self.history.described |= {(partition, epoch) for epoch in (1, 2, 3)}
        self.history.send("a", 0, "late")
        self.history.report("late", "TIMED_OUT", INDEFINITE, -1)

    def expect(self, *rules):
        self.assertEqual([line.partition(":")[0] for line in self.history.check(self.final)], list(rules))

    def test_a_sound_history(self):
        self.expect()
        self.final[0].append((COUNT, "late"))
        self.expect()

    def test_an_acknowledged_record_is_lost(self):
        self.history.read.clear()
        self.final[0].pop()
        self.expect("acknowledged and not there")

    def test_an_acknowledged_record_has_moved(self):
        self.history.read.clear()
        self.history.acked["a0:0"] = 5
        self.expect("acknowledged and not there")

    def test_a_record_is_changed(self):
        self.final[1][3] = (3, "b1:x")
        self.expect("never sent", "acknowledged and not there", "read and not there")

    def test_a_record_is_in_another_partition(self):
        self.final[1].append((COUNT, "late"))
        self.expect("never sent")

    def test_a_record_is_stored_twice(self):
        self.final[0] += [(COUNT, "late"), (COUNT + 1, "late")]
        self.expect("stored twice")

    def test_two_records_of_a_producer_have_changed_places(self):
        self.history.read.clear()
        self.final[0][2:5:2] = [(2, "a0:4"), (4, "a0:2")]
        self.history.acked.update({"a0:4": 2, "a0:2": 4})
        self.expect("out of order")

    def test_a_refused_record_is_stored(self):
        self.history.send("a", 0, "no")
        self.history.report("no", "NOT_ENOUGH_REPLICAS", 0, -1)
        self.expect()
        self.final[0].append((COUNT, "no"))
        self.expect("refused and stored")

    def test_the_log_has_a_gap(self):
        self.final[0].append((COUNT + 1, "late"))
        self.expect("gap in the log")

    def test_a_reader_misses_a_record(self):
        del self.history.read["reader", 1][7]
        self.expect("reader missed or repeated records")

    def test_a_reader_got_what_is_gone(self):
        self.history.read["reader", 0].append((COUNT, "late"))
        self.expect("read and not there")

    def test_the_high_watermark_moves_back(self):
        self.history.marks[0].append((COUNT, COUNT + 1, 2, 18))
        self.expect("high watermark moved back")

    def test_an_old_leader_tells_an_old_high_watermark(self):
        self.history.marks[0].append((COUNT, COUNT + 1, 1, 9))
        self.expect()
        self.history.marks[0].append((COUNT, COUNT + 1, 1, 8))
        self.expect("high watermark moved back")

    def test_a_new_leader_has_too_few_replicas(self):
        self.history.marks[0].append((COUNT, COUNT + 1, 3, 18))
        self.expect("high watermark moved back")
        self.history.few.add((0, 3))
        self.expect()
        self.history.marks[0].append((COUNT + 2, COUNT + 3, 3, 17))
        self.expect("high watermark moved back")

    def test_answers_overtake_each_other(self):
        self.history.marks[0].append((COUNT - 1.2, COUNT + 1, 2, 18))
        self.expect()


class Transactions(unittest.TestCase):
    def expect(self, first, second, *rules, other=None):
        """Each letter of `first` and `second` is a record that is read from partition 0 or 1."""
        history = TransactionHistory()
        history.transactions = [
            (outcome, [(0, outcome[0]), (1, outcome[0])]) for outcome in ("committed", "aborted", "unknown")
        ]
        read = {0: list(enumerate(first)), 1: list(enumerate(second))}
        self.assertEqual(
            [line.partition(":")[0] for line in history.check({"one": read, "other": other or read})], list(rules)
        )

    def test_sound_histories(self):
        self.expect("c", "c")
        self.expect("cu", "cu")

    def test_each_rule(self):
        self.expect("c", "", "committed and not there")
        self.expect("", "", "committed and not there")
        self.expect("ca", "ca", "aborted and read")
        self.expect("cu", "c", "read in part")
        self.expect("cc", "c", "repeated or out of order")
        self.expect("uc", "cu", "repeated or out of order")
        self.expect("cx", "c", "never sent")
        self.expect("c", "c", "readers differ", other={0: [(5, "c")], 1: [(0, "c")]})


if __name__ == "__main__":
    unittest.main(verbosity=2)
