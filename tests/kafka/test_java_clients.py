#!/usr/bin/env tests/python
"""Kafka's Java clients against three nodes, with both group protocols. The checks are in java/."""

import java_case

import harness

CLASSIC = ["group.protocol=classic", "heartbeat.interval.ms=200"]
COOPERATIVE = [*CLASSIC, "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor"]
CONSUMER = ["group.protocol=consumer"]
CHECKS = {
    "all codecs, headers, offsets by time, deleted and oversized records": ["records"],
    "classic group, eager: join, leave, commit, new partitions": ["group", *CLASSIC],
    "classic group, cooperative: join, leave, commit, new partitions": ["group", *COOPERATIVE],
    "classic group: static member, restarted and removed": ["staticMember", *CLASSIC],
    "classic group: subscription by pattern": ["pattern", *CLASSIC],
    "classic group: transactions that commit, fail, time out or are fenced": ["transactions", *CLASSIC],
    "KIP-848 group: transactions that commit, fail, time out or are fenced": ["transactions", *CONSUMER],
    "KIP-848 group: join, leave, commit, new partitions": ["group", *CONSUMER],
    "KIP-848 group: static member, restarted and removed": ["staticMember", *CONSUMER],
    "KIP-848 group: subscription by pattern": ["pattern", *CONSUMER],
}


class Clients(java_case.JavaCase):
    def test_clients(self):
        java_case.classes()
        nodes = self.three_nodes()
        for number, (what, args) in enumerate(CHECKS.items()):
            with self.subTest(what), java_case.judged("kafka-clients (Java)", what):
                self.main("Clients", nodes.kafka, f"check{number}", *args)

    @java_case.judged("kafka-clients (Java)", "rolling deployment from the classic protocol to KIP-848 and back")
    def test_ten_consumers_change_their_protocol_one_by_one_and_back(self):
        java_case.classes()
        nodes = self.three_nodes()
        for assignor in "RangeAssignor", "CooperativeStickyAssignor":
            print(self.main("Rollout", nodes.kafka, assignor, f"org.apache.kafka.clients.consumer.{assignor}"))


if __name__ == "__main__":
    harness.main()
