#!/usr/bin/env tests/python
"""Each check of the soak test accepts a sound history, and names what is wrong with another."""

import itertools
import unittest
from xml.etree import ElementTree

import checks
import resources


class SoakCheckCase(unittest.TestCase):
    def setUp(self):
        self.rules = []

    def report(self, rule, _subject, _details):
        self.rules.append(rule)

    def assert_reported(self, *rules):
        self.assertEqual(self.rules, list(rules))
        self.rules.clear()


class Records(SoakCheckCase):
    def read(self, numbers, cursor=None, aborted=(), keys=None):
        """Four records are acknowledged, and a reader gets `numbers`. Returns the stream."""
        stream, cursor = checks.Stream("t-0", self.report, keys), cursor or checks.Cursor("reader")
        for number in stream.send(4):
            stream.locate("producer", number, 10 + number)
        if aborted:
            stream.abort(aborted)

        for number in numbers:
            cursor.read(stream, number, 10 + number)
        cursor.expect(stream, 4)
        return stream

    def test_loss(self):
        self.read([0, 1, 2, 3])
        self.assert_reported()
        for numbers in [1, 2, 3], [0, 1, 3], [0, 1, 2], []:
            for cursor in checks.Cursor("reader"), checks.Cursor("group", repeats=True), checks.QueueCursor("worker"):
                self.read(numbers, cursor)
                self.assert_reported("lost")

    def test_order(self):
        self.read([0, 2, 1, 3])
        self.assert_reported("lost", "repeated or out of order")
        self.read([0, 1, 1, 2, 3])
        self.assert_reported("repeated or out of order")
        self.read([0, 1, 0, 1, 2, 3], checks.Cursor("group", repeats=True))
        self.assert_reported()

    def test_a_record_at_another_offset_or_never_sent(self):
        checks.Cursor("standby").read(self.read(range(4)), 0, 11)
        self.assert_reported("two offsets")
        self.read(range(5))
        self.assert_reported("never sent")

    def test_transactions(self):
        self.read([0, 3], aborted=[1, 2])
        self.assert_reported()
        self.read([0, 2, 3], aborted=[1, 2])
        self.assert_reported("aborted and read")
        self.read(range(4)).abort([3])
        self.assert_reported("aborted and read")

    def test_compaction_keeps_the_last_record_of_a_key(self):
        self.read([2, 3], keys=2)
        self.assert_reported()
        self.read([0, 1, 3], keys=2)
        self.assert_reported("lost")

    def test_a_queue_may_repeat_a_record_but_accepts_it_once(self):
        cursor = checks.QueueCursor("worker")
        stream = self.read([3, 0, 0, 2, 1], cursor)
        cursor.accept(stream, 2)
        self.assert_reported()
        cursor.accept(stream, 2)
        self.assert_reported("accepted twice")


class RetriedRecords(SoakCheckCase):
    def read(self, numbers, acknowledged=()):
        """Three records are sent, and a reader gets `numbers` from offset 0 on. `acknowledged` are their offsets."""
        stream, cursor = checks.RetriedStream("t-0", self.report, {}), checks.Cursor("reader")
        for number, offset in itertools.zip_longest(stream.send(3), acknowledged):
            stream.locate("producer", number, offset)

        for offset, number in enumerate(numbers):
            cursor.read(stream, number, offset)
        cursor.expect(stream, 3)
        return stream

    def test_a_retry_may_store_a_record_again(self):
        stream = self.read([0, 0, 1, 0, 2], acknowledged=[1, 2, 4])
        self.assertEqual(list(stream.offsets), [0, 2, 4])
        self.assert_reported()

    def test_the_first_copies_are_complete_and_in_order(self):
        for numbers in [0, 0, 2], [0, 2, 1, 2], [0, 1, 1]:
            self.read(numbers)
            self.assert_reported("lost")
        self.read(range(4))
        self.assert_reported("never sent")

    def test_another_copy_does_not_replace_the_acknowledged_one(self):
        self.read([0, 1, 2], acknowledged=[1])
        self.assert_reported("two records")


class Offsets(SoakCheckCase):
    def test_a_stream_skips_and_repeats_no_offset(self):
        offsets = checks.DenseOffsets("stream", self.report)
        for partition, offset, rules in [
            (0, 0, []),
            (1, 0, []),
            (0, 1, []),
            (0, 1, ["repeated or out of order"]),
            (1, 2, ["lost"]),
        ]:
            offsets.read(partition, offset)
            self.assert_reported(*rules)


class Schemas(SoakCheckCase):
    def test_names_and_ids_stay_paired(self):
        ids = checks.SchemaIds(self.report)
        for name, schema_id, rules in [
            ("a", 1, []),
            ("a", 1, []),
            ("b", 1, ["id repeated"]),
            ("a", 2, ["id changed"]),
            ("a", None, ["lost"]),
            (None, 1, ["lost"]),
        ]:
            ids.observe("client", name, schema_id)
            self.assert_reported(*rules)


class Progress(SoakCheckCase):
    def test_one_client_stalls(self):
        progress = checks.Progress(self.report)
        progress.made("slow")
        progress.advance(15)
        progress.made("quick")
        self.assert_reported()
        self.assertEqual(progress.advance(1), (16, "slow"))
        self.assert_reported("stalled")


class Plateau(SoakCheckCase):
    def samples(self, resource, value, minutes=45):
        """`value` is a function of the minute."""
        return [(at_s, {(resource, "node"): value(at_s / 60)}) for at_s in range(0, minutes * 60, 7)]

    def judge(self, *args):
        return checks.check_plateau(self.samples(*args), self.report)

    def test_growth(self):
        self.judge("memory", lambda minute: 15 + minute / 3)
        self.judge("descriptors", lambda minute: 100 + 2 * minute)
        self.judge(resources.INTERNAL, lambda minute: minute / 10 + minute % 1)
        self.assert_reported(*["no plateau"] * 3)

    def test_warm_up_peaks_and_cycles_are_no_growth(self):
        self.assertTrue(self.judge("memory", lambda minute: 10 * min(minute, 20)))
        self.judge("memory", lambda minute: 60 if 40 < minute < 41 else 20)
        for period in 0.5, 1, 2.3, 4, 4.3, 5:
            for phase in range(10):
                self.judge(resources.DATA, lambda minute: 100 + 100 * ((minute / period + phase / 10) % 1))
        self.assert_reported()

    def test_an_empty_series_is_no_plateau(self):
        self.judge(resources.METADATA, lambda _: 0)
        self.judge("disk: object store", lambda _: 0.1)
        self.assert_reported(*["not used or not measured"] * 2)

    def test_a_short_run_is_not_judged(self):
        self.assertIsNone(self.judge("memory", lambda minute: 100 * minute, 39))
        self.assert_reported()

    def test_the_chart_has_the_series(self):
        chart = ElementTree.fromstring(resources.chart(self.samples("memory", lambda _: 20), "note"))
        self.assertEqual(len(chart.findall(".//{*}polyline")), 1)


if __name__ == "__main__":
    unittest.main()
