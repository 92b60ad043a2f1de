#!/usr/bin/env tests/python
"""The consumer of docs/guides/remote-site.md takes each record once, whatever happens to a site or its centre."""

import shutil

import harness
from forwarder_case import GROUP, ForwarderCase, number_of, numbered, produce, without_duplicates


class Origins(ForwarderCase):
    def send(self, first, end):
        before = self.site.metric("streamit_forwarder_records_total")
        produce(self.site.kafka, "sales", numbered(first, end))
        self.wait_acknowledged(before + end - first)

    def assert_taken_once(self, count):
        self.assertEqual(sorted(map(number_of, without_duplicates(self.read_centre()))), list(range(count)))

    def test_a_new_topic_a_restored_backup_and_a_new_disk(self):
        self.start_centre()
        self.start_site(partitions=1)
        self.send(0, 20)

        self.cli(self.site, "topic", "delete", "sales", "--yes")
        self.create(self.site, "sales", 1)
        self.send(20, 30)

        # The backup has a backlog, which both the original and its copy send.
        self.link.cut()
        produce(self.site.kafka, "sales", numbered(30, 40))
        harness.until("the forwarder has seen it", lambda: self.site.metric("streamit_forwarder_waiting_records") == 10)
        self.assertEqual(self.site.stop(), 0)
        shutil.copytree(self.site.data_dir, self.path("backup"))
        self.link.heal()

        for first in 40, 50:
            self.site.start()
            produce(self.site.kafka, "sales", numbered(first, first + 10))
            self.wait_forwarded()
            self.assertEqual(self.site.stop(), 0)
            shutil.rmtree(self.site.data_dir)
            if first == 40:
                shutil.move(self.path("backup"), self.site.data_dir)

        self.create(self.site.start(), "sales", 1)
        self.send(60, 70)
        self.assert_taken_once(70)

    def test_records_keep_their_partitions_when_the_centre_gets_more(self):
        self.start_centre()
        self.start_site(partitions=1)
        self.send(0, 50)

        self.cli(self.centre, "topic", "alter", "sales", "--partitions", 8)
        self.cli(self.site, "group", "reset", GROUP, "--topic", "sales", "--to", "beginning")
        self.wait_acknowledged(100)
        self.site.kill()
        self.site.start()
        produce(self.site.kafka, "sales", numbered(50, 100))
        self.wait_forwarded()

        self.assert_taken_once(100)
        partitions = [
            [record.partition for record in self.read_centre() if is_old == (number_of(record) < 50)]
            for is_old in (True, False)
        ]
        self.assertEqual([max(each) > 2 for each in partitions], [False, True])

    def test_records_keep_their_origins_when_the_centre_has_fewer_partitions(self):
        self.start_centre()
        self.start_site(partitions=1)
        self.send(0, 50)
        before = {number_of(record): record for record in self.read_centre()}

        self.cli(self.centre, "topic", "delete", "sales", "--yes")
        self.create(self.centre, "sales", 2)
        self.site.stop()
        self.site.start()
        self.cli(self.site, "group", "reset", GROUP, "--topic", "sales", "--to", "beginning")
        self.wait_acknowledged(50)

        self.assert_taken_once(50)
        for record in self.read_centre():
            old = before[number_of(record)]
            self.assertEqual(record == old, old.partition < 2)

    def test_only_a_record_of_this_very_site_is_a_loop(self):
        self.start_centre()
        self.start_site(partitions=1)
        self.send(0, 1)
        (sent,) = self.read_centre()

        def returned(number, span):
            return {"value": b"%d" % number, "headers": [("streamit-origin", f"shop/sales/0.{span}/0/0".encode())]}

        produce(self.site.kafka, "sales", [returned(-1, sent.origin.span), returned(1, "0" * 20)])
        self.wait_acknowledged(2)
        self.assert_taken_once(2)
        self.assertEqual(self.site.metric("streamit_forwarder_skipped_records_total"), 1)
        self.site.wait_log("forwarder_loop")

    def test_reloads_are_no_fault_of_the_group(self):
        self.start_centre()
        self.start_site(partitions=1)
        for i in range(5):
            self.configure(bytes_per_s=1000000 + i)
            self.cli(self.site, "reload")
            produce(self.site.kafka, "sales", numbered(i, i + 1))
            self.wait_forwarded()
        self.assertNotIn("causes", self.cli(self.site, "group", "describe", GROUP, "--json").json)

    def test_a_site_is_not_its_own_centre(self):
        self.start_centre()
        self.start_site(partitions=1)
        self.configure(to=self.site.kafka)
        self.cli(self.site, "reload")
        produce(self.site.kafka, "sales", numbered(0, 3))
        self.wait_condition("forwarder_topic_refused", "own cluster")

        self.configure()
        self.cli(self.site, "reload")
        self.wait_forwarded()
        self.assert_taken_once(3)


if __name__ == "__main__":
    harness.main()
