#!/usr/bin/env tests/python
"""forwarder_http on three nodes with TLS and users. Through a killed node, a reload, and a receiver that fails, hangs
or refuses everything, each matching record reaches the receiver or the dead letters, in order.

Two instances run side by side: one sends single records, and the other batches.
"""

import base64
import collections
import itertools
import json
import os

import cluster
import harness
import receiver
from secured_node import SecuredNodeCase

PARTITIONS = 6
DEAD_LETTERS_MAX = 3
SECRETS = ["whsec_" + base64.b64encode(os.urandom(32)).decode() for _ in range(2)]


def order(number):
    """In each partition, two of three match the filter, and one of twelve is a match that the receiver refuses."""
    place = number // PARTITIONS
    return {"n": number, "total": 10 if place % 3 == 0 else 500, "bad": place % 12 == 5}


def healthy(request):
    return 400 if any(value["bad"] for value in request.values) else 200


class Forwarder(SecuredNodeCase, cluster.ClusterCase):
    def setUp(self):
        super().setUp()
        pair = self.ca.node(9)
        self.receivers = {batch: receiver.Receiver(healthy, pair) for batch in ("none", "lines")}
        for each in self.receivers.values():
            self.addCleanup(each.close)

        self.brokers = self.cluster(sets=[f"broker.group_session_timeout_max_ms={2 * harness.EXPIRY_MS}"])
        options = {
            "filter": "total > 490",
            "secret": "file:" + self.write("secret", SECRETS[0]),
            "ca_file": self.ca.file,
            "timeout_ms": harness.EXPIRY_MS,
            "dead_letters_max": DEAD_LETTERS_MAX,
        }
        plugins = "".join(
            receiver.plugin(each.url, name=batch, batch=batch, dead_letter_topic=f"dead-{batch}", **options)
            for batch, each in self.receivers.items()
        )
        config = harness.with_plugins(self.folder, plugins, self.config(base=self.brokers[1].config))
        listeners = "transport_grpc", "transport_kafka", "metrics_prom", "peer_grpc"
        for node in self.nodes:
            node.config = config
            node.sets += self.ca.sets(*listeners, pair=self.ca.node(node.id, node.host))
        self.brokers.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        self.brokers.start().wait_voters()

        for topic, partitions in ("dead-none", 1), ("dead-lines", 1), ("orders", PARTITIONS):
            self.streamit("topic", "create", topic, "--partitions", partitions, "--replication", 3)
        self.count = 0

    def streamit(self, *words, server=None, **options):
        return self.cli(server or self.brokers.servers, *words, options=self.brokers.options, **options)

    def produce(self, each=24):
        numbers = range(self.count, self.count + each * PARTITIONS)
        lines = (json.dumps({"partition": n % PARTITIONS, "value": json.dumps(order(n))}) for n in numbers)
        self.streamit("produce", "orders", "--format", "json", "--keep-partitions", data="\n".join(lines).encode())
        self.count = numbers.stop

    def respond(self, script):
        """Returns a function that gives the requests since then, as a list for each receiver."""
        seen = [[] for _ in self.receivers]
        for each, requests in zip(self.receivers.values(), seen):
            each.script = lambda request, requests=requests: requests.append(request) or script(request)
        return lambda: [list(requests) for requests in seen]

    def wait_retries(self, seen, times, partitions=PARTITIONS):
        """Until that many partitions have sent one request that often. While a receiver is away, few of them try."""

        def repeating(requests):
            counts = collections.Counter((request.partition, request.id) for request in requests)
            return {partition for (partition, _), count in counts.items() if count >= times}

        harness.until(
            lambda: f"{partitions} partitions have tried {times} times: {list(map(repeating, seen()))}",
            lambda: all(len(repeating(requests)) >= partitions for requests in seen()),
        )

    def wait_groups(self, what, condition):
        """Returns the sum of their epochs."""
        groups = []

        def holds():
            groups[:] = (self.brokers.ask("group", "describe", f"streamit.forwarder.{name}") for name in self.receivers)
            return all(group and condition(group) for group in groups)

        harness.until(lambda: f"{what}: {groups}", holds)
        return sum(group["epoch"] for group in groups)

    def wait_shared(self):
        share = [PARTITIONS // 3] * 3
        return self.wait_groups("the nodes share", lambda g: [len(m["partitions"]) for m in g["members"]] == share)

    def recover(self, script=healthy):
        self.respond(script)
        ends = [self.count // PARTITIONS] * PARTITIONS
        return self.wait_groups("all is committed", lambda g: [row["committed"] for row in g["partitions"]] == ends)

    def dead_letters(self, name):
        return [value["n"] for value in self.streamit("consume", f"dead-{name}", "--until-end").json_lines]

    def assert_no_jump(self, numbers, elsewhere):
        """A record may be repeated, but none comes before an earlier one of its partition."""
        done = set(elsewhere)
        for number in numbers:
            earlier = range(number % PARTITIONS, number, PARTITIONS)
            self.assertEqual([n for n in earlier if order(n)["total"] > 490 and n not in done], [], f"before {number}")
            done.add(number)

    def check(self, refused_max=0):
        """`refused_max` good records of each partition may be dead letters."""
        matches = {n for n in range(self.count) if order(n)["total"] > 490}
        for name, each in self.receivers.items():
            self.assertEqual([value for value in each.values() if value != order(value["n"])], [])
            taken, dead = [value["n"] for value in each.values()], self.dead_letters(name)
            self.assertEqual({*taken, *dead}, matches, name)
            self.assert_no_jump(taken, dead)
            self.assert_no_jump(dead, taken)

            refused = collections.Counter(n % PARTITIONS for n in set(dead) if not order(n)["bad"])
            self.assertLessEqual(max(refused.values(), default=0), refused_max, name)

            # A receiver that drops requests by their id must lose nothing.
            bodies = {}
            for request in list(each.requests):
                self.assertEqual(bodies.setdefault(request.id, request.body), request.body, request.id)
                self.assertTrue(any(map(request.is_signed_with, SECRETS)), request.id)

    def the_receiver_fails(self):
        answers = itertools.cycle([500, receiver.DROP, 404, 503, 429, 401, (302, {"Location": "/other"})])
        seen = self.respond(lambda request: next(answers))
        self.produce()
        self.wait_retries(seen, 3, partitions=1)

        for each in self.receivers.values():
            each.close()
        self.produce()
        for each in self.receivers.values():
            each.open()

    def a_node_dies_while_the_receiver_hangs(self):
        victim = self.brokers.leader("orders", 0)
        progress = self.count + 8 * PARTITIONS  # records before it are taken, and perhaps not yet committed
        seen = self.respond(lambda r: healthy(r) if r.values[-1]["n"] < progress else receiver.HANG)
        self.produce()
        self.wait_retries(seen, 2, partitions=1)

        victim.kill()
        self.produce()
        self.recover()

        victim.start(wait=False)
        self.produce()
        victim.wait_ready()
        self.wait_shared()

    def the_nodes_reload_during_requests(self):
        self.write("secret", SECRETS[1])
        for node in self.nodes:
            progress = self.count + 8 * PARTITIONS
            self.respond(lambda r, end=progress: healthy(r) if r.values[-1]["n"] < end else 503)
            self.produce(12)
            self.streamit("reload", server=node.server)
        self.recover()

        seen = self.respond(healthy)
        self.produce()
        self.recover()
        latest = [r for requests in seen() for r in requests if r.values[-1]["n"] >= self.count - 24 * PARTITIONS]
        self.assertEqual({request.is_signed_with(SECRETS[1]) for request in latest}, {True})

    def the_receiver_refuses_everything(self):
        epoch = self.wait_shared()
        seen = self.respond(lambda request: 400)
        self.produce()
        self.wait_retries(seen, 3)

        def doctor():
            return self.streamit("doctor", status=None).out

        for name in self.receivers:
            harness.until(doctor, lambda name=name: f"streamit group reset streamit.forwarder.{name}" in doctor())

        # A bad record would be one more dead letter in a row, so the receiver takes those too. If an overloaded node
        # has lost its partitions, their next owner has counted from zero.
        rebalances = self.recover(lambda request: 200) - epoch
        self.check(refused_max=DEAD_LETTERS_MAX * (1 + rebalances))

    def test_each_match_reaches_the_receiver_or_the_dead_letters_in_order(self):
        self.wait_shared()
        self.produce()
        self.recover()

        for fault in (
            self.the_receiver_fails,
            self.a_node_dies_while_the_receiver_hangs,
            self.the_nodes_reload_during_requests,
        ):
            fault()
            self.recover()
            self.check()

        self.the_receiver_refuses_everything()

        for node in self.nodes:
            log = harness.read(node.log_file).decode()
            self.assertFalse(any(secret.removeprefix("whsec_") in log for secret in SECRETS), "a secret is in the log")


if __name__ == "__main__":
    harness.main()
