#!/usr/bin/env tests/python
"""libstreamit follows leaders from node to node: no error, no duplicate, and no time lost with a server that is
gone."""

import random
import threading
import time
import unittest

import harness
from client_driver import Driver
from fake_server import FakeCluster
from grpc_client import pb


class LeaderChangeCase(unittest.TestCase):
    def setUp(self):
        self.cluster = FakeCluster(partitions=2)
        self.addCleanup(self.cluster.stop)
        self.sent = []
        self.stored_at = {}  # node: when it stored its latest rows
        for i, node in self.cluster.nodes.items():
            node.on_row = lambda row, i=i: self.stored_at.setdefault(i, []).append(time.monotonic())

    def driver(self, servers=None, **options):
        driver = Driver(servers or self.cluster.addresses, **options)
        self.addCleanup(driver.kill)
        return driver

    def producer(self, servers=None, client=None, **options):
        driver = self.driver(servers, **(client or {}))
        driver.ok("producer", acks=0, **options)
        driver.ok("topic", "t")
        self.send(driver)
        driver.ok("flush", 30000)
        return driver

    def send(self, driver, seconds=0.0):
        """Some records, or as many as a steady producer sends in this time."""
        end = time.monotonic() + seconds
        while True:
            name = f"{len(self.sent)}-"
            driver.ok("send", 10, 0, name)
            self.sent += [f"{name}{i}" for i in range(10)]
            if time.monotonic() >= end:
                return
            time.sleep(0.002)

    def later(self, delay_s, what, *args, **kwargs):
        timer = threading.Timer(delay_s, what, args, kwargs)
        self.addCleanup(timer.join)
        timer.start()

    def send_until_lookups(self, driver, count):
        """Send until the client has asked this many times who leads."""
        wanted = self.describes() + count
        harness.until(f"{count} lookups", lambda: self.send(driver) or self.describes() >= wanted)

    def check(self, driver):
        """Everything was acknowledged, and is there once, in order."""
        driver.ok("flush", 30000)
        self.assertEqual({r[0] for r in driver.reports().values()}, {"OK"})
        self.assertEqual(self.cluster.values(), self.sent)
        self.assertEqual(driver.of("gone"), [])
        driver.end()

    def describes(self):
        return sum(node.describes for node in self.cluster.nodes.values())


class Producing(LeaderChangeCase):
    def test_a_hint_is_followed_at_once(self):
        driver = self.producer(client={"backoff_min_ms": 3600000, "backoff_max_ms": 3600000}, batch_bytes=220)
        looked, start = self.describes(), time.monotonic()
        self.send(driver, 0.1)
        self.cluster.elect(2)
        self.send(driver, 0.1)
        self.check(driver)
        self.assertLessEqual(
            self.describes() - looked, time.monotonic() - start, "only a second of silence causes a lookup"
        )
        self.assertEqual(self.cluster.nodes[3].requests, [])

    def test_the_leader_dies(self):
        """The client is at the new leader soon after the election, whichever server it knew at first."""
        gaps = []
        for first in (1, 2, 3):
            if first > 1:
                self.doCleanups()
                self.setUp()
            driver = self.producer(self.cluster.nodes[first].address)
            self.send(driver, 0.1)
            self.cluster.nodes[1].stop()
            self.send(driver, 0.06)
            self.cluster.elect(3, told=[2, 3])
            elected = time.monotonic()
            self.send(driver)
            self.check(driver)
            gaps.append(self.stored_at[3][0] - elected)
        if harness.FULL:
            self.assertLess(sorted(gaps)[1], 0.25, gaps)

    def test_a_leader_has_not_heard_of_a_new_topic(self):
        driver = self.driver()
        unknown = (pb.UNKNOWN_TOPIC, {"refresh": True, "message": "there is no topic t"})
        since = time.monotonic()
        self.cluster.nodes[1].on_row = lambda row: unknown if time.monotonic() < since + 0.4 else None
        driver.ok("producer", acks=0)
        driver.ok("topic", "t")
        self.send(driver, 0.1)
        self.check(driver)

    def test_a_topic_is_deleted(self):
        driver = self.producer(delivery_timeout_ms=3600000)
        unknown = (pb.UNKNOWN_TOPIC, {"refresh": True, "message": "there is no topic t"})
        for node in self.cluster.nodes.values():
            node.on_row, node.unknown = lambda row: unknown, True
        driver.ok("send", 1, 0, "late")
        driver.ok("flush", 30000)
        self.assertEqual(driver.reports()[len(self.sent)][0], "UNKNOWN_TOPIC")
        driver.end()

    def test_nobody_leads_for_a_while(self):
        driver = self.producer()
        self.cluster.elect(-1)
        self.send_until_lookups(driver, 5)
        self.cluster.elect(2)
        self.check(driver)

    def test_a_wrong_hint(self):
        """One node points at a dead one, the other at itself."""
        driver = self.producer()
        self.cluster.nodes[1].stop()
        self.cluster.tell(1, 1, told=[2])
        self.later(0.3, self.cluster.elect, 3, told=[3])
        self.send(driver, 0.5)
        self.check(driver)

    def test_nodes_that_point_at_each_other(self):
        driver = self.producer()
        before = [len(node.requests) for node in self.cluster.nodes.values()]
        self.cluster.tell(2, 2, told=[1, 3])
        self.cluster.tell(1, 2, told=[2])
        start = time.monotonic()
        self.send(driver, 1)
        loops = sum(len(node.requests) for node in self.cluster.nodes.values()) - sum(before)
        self.assertLess(loops, 250 * (time.monotonic() - start), "it pauses between attempts")
        self.cluster.elect(2)
        self.check(driver)

    def test_two_nodes_claim_to_lead(self):
        """The one with the higher epoch is right, also if the other one is asked more often."""
        driver = self.producer()
        self.cluster.elect(2, told=[2, 3])
        self.cluster.nodes[1].on_row = lambda row: "drop" if row.values else None  # cut off: it can commit nothing
        self.send(driver, 0.2)
        self.cluster.nodes[1].stop()
        self.send(driver, 0.2)
        self.check(driver)

    def cut_off(self):
        """Node 2 has acknowledged records, and node 1 still believes that it leads."""
        self.cluster.epochs[0] = 0
        for node in self.cluster.nodes.values():
            node.view[0] = (1, 0)
        driver = self.producer()
        self.cluster.elect(2)
        self.send(driver)
        driver.ok("flush", 30000)
        self.cluster.nodes[1].view[0] = (1, 0)
        return driver, len(self.cluster.nodes[1].requests)

    def test_no_way_back_to_a_leader_that_is_cut_off(self):
        """Neither by a hint to the first epoch, nor while nobody leads."""
        driver, before = self.cut_off()
        self.cluster.nodes[2].epochs, self.cluster.nodes[2].view[0] = [0, 0], (1, 0)
        self.send_until_lookups(driver, 3)
        self.cluster.elect(-1, told=[2, 3])
        self.send_until_lookups(driver, 6)
        self.assertEqual(len(self.cluster.nodes[1].requests), before)
        self.cluster.elect(3, told=[2, 3])
        self.check(driver)

    def test_a_former_leader_fails_no_batch(self):
        """It is the only server that is left for a while, and lacks the newer batches."""
        driver, _ = self.cut_off()
        nodes = self.cluster.nodes
        nodes[3].stop()
        self.cluster.elect(-1, told=[1, 2])
        self.send_until_lookups(driver, 3)
        nodes[1].on_row = lambda row: (pb.OUT_OF_ORDER_SEQUENCE, {"message": "expected another sequence"})
        nodes[1].epochs = [0, 0]  # it answers although its epoch is over
        nodes[2].stop()
        nodes[1].view[0] = (1, 0)
        before = len(nodes[1].requests)
        harness.until("it was asked again and again", lambda: len(nodes[1].requests) > before + 10 or driver.of("gone"))
        self.cluster.restart(3)
        self.cluster.elect(3, told=[1, 3])
        self.check(driver)

    def test_a_leader_is_paused(self):
        """Its connections stay, so only silence tells."""
        driver = self.producer()
        self.cluster.nodes[1].paused = True
        self.send_until_lookups(driver, 1)
        self.cluster.elect(2, told=[2, 3])
        elected = time.monotonic()
        self.check(driver)
        if harness.FULL:
            self.assertLess(self.stored_at[2][0] - elected, 0.8)
        self.cluster.nodes[1].paused = False

    def test_one_address_is_enough(self):
        driver = self.producer(self.cluster.nodes[1].address)
        self.cluster.elect(2)
        self.send(driver)
        driver.ok("flush", 30000)
        self.cluster.nodes[1].stop()
        driver.ok("describe", "t")
        self.cluster.elect(3, told=[2, 3])
        self.cluster.nodes[2].stop()
        self.send(driver, 0.1)
        self.check(driver)


class Anything(LeaderChangeCase):
    def test_random_elections_pauses_and_deaths(self):
        """Whatever happens, and in whatever order the nodes hear of it, all is stored once and read once."""
        rng = random.Random(harness.seed())
        driver = self.producer(batch_bytes=300)
        reader = self.driver()
        reader.ok("consumer", max_wait_ms=200)
        reader.ok("assign", "t", 0, 0)
        reader.start("drain", 60000, 10**9)
        nodes, dead = self.cluster.nodes, None
        for _ in range(25):
            what = rng.randrange(5)
            if what == 0 and dead is None:
                dead = rng.choice(list(nodes))
                nodes[dead].stop()
            elif what == 1 and dead is not None:
                self.cluster.restart(dead)
                dead = None
            elif what == 2:
                paused = nodes[rng.choice(list(nodes))]
                paused.paused = True
                self.later(rng.random(), setattr, paused, "paused", False)
            leader = rng.choice([node for node in nodes if node != dead])
            self.cluster.elect(leader, told=[leader])
            self.later(rng.random() * 0.1, self.cluster.tell, leader, self.cluster.epochs[0])
            self.send(driver, rng.random() * 0.2)
        self.check(driver)
        reader.wait(lambda reader: len(reader.values()) >= len(self.sent), "the reader has everything")
        self.assertEqual(reader.values(), self.sent)
        reader.kill()


class Consuming(LeaderChangeCase):
    def consumer(self, **options):
        driver = self.driver()
        driver.ok("consumer", **options)
        driver.ok("assign", "t", 0, 0)
        return driver

    def read(self, driver):
        """Everything that was sent came once, in order."""
        driver.ok("drain", 30000, len(self.sent) - len(driver.values()))
        self.assertEqual(driver.values(), self.sent)
        self.assertEqual(driver.of("lost"), [])

    def test_it_continues_at_its_offset(self):
        producer, driver = self.producer(), self.consumer()
        self.read(driver)
        epoch = 1
        for node in (2, 3, 1):
            self.cluster.elect(node)
            self.send(producer)
            self.read(driver)
            row = self.cluster.nodes[node].fetches[-1].partitions[0]
            self.assertEqual(row.offset, len(self.sent) - 10)
            self.assertEqual(row.last_epoch, epoch)
            epoch += 1
        producer.end()
        driver.end()

    def test_the_leader_dies(self):
        producer, driver = self.producer(), self.consumer()
        self.read(driver)
        self.cluster.nodes[1].stop()
        self.later(0.1, self.cluster.elect, 2, told=[2, 3])
        self.send(producer, 0.3)
        producer.ok("flush", 30000)
        start = time.monotonic()
        self.read(driver)
        if harness.FULL:
            self.assertLess(time.monotonic() - start, 0.5)
        producer.end()
        driver.end()

    def test_a_leader_is_paused(self):
        producer, driver = self.producer(), self.consumer(max_wait_ms=300)
        self.read(driver)
        self.cluster.nodes[1].paused = True
        self.cluster.elect(2, told=[2, 3])
        self.send(producer)
        producer.ok("flush", 30000)
        self.read(driver)
        self.cluster.nodes[1].paused = False
        producer.end()
        driver.end()


if __name__ == "__main__":
    harness.main()
