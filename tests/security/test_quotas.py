#!/usr/bin/env tests/python
"""Kafka's four quotas: how they are set, that they slow down our own client, and that they hold against a flood."""

import concurrent.futures
import itertools
import os
import signal
import subprocess
import sys
import time

import grpc
import harness
import kafka_wire
import record_batch
from grpc_client import Client, pb, status_error
from kafka_wire import Error

PASSWORD = "a secret password"
EXAMPLE = os.path.join(harness.ROOT, "etc", "quotas.cfg")
RATES = {
    "producer_byte_rate": 1 << 20,
    "consumer_byte_rate": 12345678901,
    "request_percentage": 12.25,
    "controller_mutation_rate": 0.05,
}
BATCH = kafka_wire.batch([bytes(2000)])


class QuotaCase(harness.TestCase):
    def config(self, base):
        """`base` with authentication."""
        plugin = (
            f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{self.path("password")}"; '
            "allow_plaintext = true; password_iterations = 4096; };"
        )
        text = harness.read(base).decode().replace("plugins: {", "plugins: { " + plugin, 1)
        for name, content in (
            ("password", PASSWORD),
            ("node.cfg", text.replace("broker: {", 'broker: { auth = "auth_acl";', 1)),
        ):
            with open(self.path(name), "w", encoding="utf-8") as file:
                file.write(content)
        return self.path("node.cfg")

    def start(self, base, *sets):
        self.host = self.node(config=self.config(base), sets=sets).start()
        for user in ("eve", "bob"):
            self.admin("user", "create", user, "--new-password-file", self.path("password"))
        self.admin("acl", "add", "--principal", "User:*", "--allow", "all", "--topic", "*")

    def admin(self, *args, **options):
        return self.cli(
            self.host,
            *args,
            options=["--allow-plaintext", "--user", "admin", "--password-file", self.path("password")],
            **options,
        )


class Commands(QuotaCase):
    def test_set_list_and_remove_without_authentication(self):
        node = self.node().start()

        def stored(kind, name):
            return {
                row["key"]: row["value"]
                for row in self.cli(node, "quota", "list", "--json").json["quotas"]
                if (row["type"], row["name"]) == (kind, name)
            }

        self.cli(node, "quota", "set", "--principal", "alice", *(f"{key}={value}" for key, value in RATES.items()))
        self.assertEqual(stored("principal", "User:alice"), RATES)
        self.assertRegex(
            self.cli(node, "quota", "list").out, r"principal +User:alice +controller_mutation_rate +0\.05\n"
        )
        with kafka_wire.Connection(node.kafka) as wire:
            [entry] = wire.call("DescribeClientQuotas", 1)["entries"]
        self.assertEqual({row["key"]: row["value"] for row in entry["values"]}, RATES)
        self.cli(node, "quota", "set", "--for-client-id", "*", "producer_byte_rate=1M", "consumer_byte_rate=5")
        self.cli(node, "quota", "set", "--for-client-id", "*", "controller_mutation_rate=3")
        self.cli(node, "quota", "remove", "--for-client-id", "*", "consumer_byte_rate", "request_percentage")
        self.cli(node, "quota", "remove", "--principal", "User:alice")
        self.assertEqual(stored("client-id", "*"), {"producer_byte_rate": 1 << 20, "controller_mutation_rate": 3})
        self.assertEqual(stored("principal", "User:alice"), {})

    def test_bad_input(self):
        node = self.node().start()
        for line, text in (
            ("set --principal a", "KEY=VALUE"),
            ("set --client-id a request_percentage=1", "--for-client-id"),
            ("set --principal a speed=1", '"speed"'),
            ("set --principal a request_percentage", "=VALUE"),
            ("set --principal a request_percentage=nan", "positive"),
            ("set --principal a producer_byte_rate=0", "positive"),
            ("remove --principal a producer_byte_rate=1", "without a value"),
        ):
            self.assertIn(text, self.cli(node, "quota", *line.split(), status=2).err)
        wrong = [({key: value}, key) for key in RATES for value in (-2, -0.5, float("nan"), float("inf"))]
        wrong += [({"producer_byte_rate": value}, "whole") for value in (1.5, 1e300)]
        wrong += [({"name": name, "request_percentage": 1}, "matches nobody") for name in ("alice", "User:", "User:*")]
        wrong.append(({"name": "", "request_percentage": 1}, "1 to 255 bytes"))
        with Client(node) as client:
            for fields, text in [*wrong, ({"name": "User:a\tb\tc"}, "control characters")]:
                with self.assertRaises(grpc.RpcError) as caught:
                    client.api.AlterQuota(pb.Quota(**{"name": "*", **fields}), timeout=harness.WAIT_S)
                self.assertRegex(caught.exception.details(), f"^INVALID_ARGUMENT: .*{text}")

    def test_doctor_suggests_the_example(self):
        def remedies():
            return [
                row["remedy"]
                for row in self.admin("doctor", "--json", status=None).json["findings"]
                if row["name"] == "no_quotas"
            ]

        self.start(harness.CONFIG)
        self.admin("quota", "set", "--principal", "*", "producer_byte_rate=1M")
        self.assertEqual(remedies(), [])
        self.admin("quota", "remove", "--principal", "*")
        self.assertIn("etc/quotas.cfg", remedies()[0])
        text = (
            harness.read(self.host.config)
            .decode()
            .replace("broker: {", 'broker: { quotas: ({ principal = "*"; fetch_bytes_per_s = 1; });', 1)
        )
        with open(self.host.config, "w", encoding="utf-8") as file:
            file.write(text)
        self.admin("reload")
        self.assertEqual(remedies(), [])

    def test_the_example_limits_each_user_but_not_the_administrator(self):
        self.start(EXAMPLE, "broker.quota_window_ms=1")
        for user in ("admin", "eve", "bob"):
            wire = Kafka(self, user).wire
            topics = [{"name": user + suffix, "num_partitions": 5, "replication_factor": 1} for suffix in "12"]
            answer = wire.call("CreateTopics", 6, topics=topics, timeout_ms=600000)

            second = Error.NONE if user == "admin" else Error.THROTTLING_QUOTA_EXCEEDED
            self.assertEqual([topic["error_code"] for topic in answer["topics"]], [Error.NONE, second])
            self.assertEqual(answer["throttle_time_ms"] > 0, user != "admin")
        self.assertNotIn("no_quotas", self.admin("doctor", "--json", status=None).out)

    def test_no_quota_locks_a_superuser_out(self):
        self.start(harness.CONFIG)
        self.admin("topic", "create", "t")
        every = ["--principal", "*"], ["--for-client-id", "*"], ["--principal", "*", "--for-client-id", "*"]
        for names in every:
            self.admin("quota", "set", *names, *(f"{key}={1 if 'byte' in key else 1e-9}" for key in RATES))

        admin = Kafka(self, "admin").wire
        self.assertEqual([admin.call("DescribeCluster", 0)["throttle_time_ms"] for _ in range(2)], [0, 0])
        Kafka(self, "eve").wire.call("DescribeCluster", 0)
        self.host.wait_log("quota_exceeded", principal="User:eve", quota="request_percentage")

        # The other quotas apply to it, because they do not hold back the command that removes them.
        rows = [{"name": "t", "partition_data": [{"records": BATCH}]}]
        self.assertGreater(admin.call("Produce", 9, acks=1, timeout_ms=600000, topic_data=rows)["throttle_time_ms"], 0)

        self.assertIn("findings", self.admin("doctor", "--json", status=None).json)
        self.admin("user", "delete", "eve")
        for names in every:
            self.admin("quota", "remove", *names)
        self.assertEqual(self.admin("quota", "list", "--json").json["quotas"], [])

    def test_a_node_without_superusers_lets_a_quota_be_removed(self):
        node = self.node().start()
        self.cli(node, "quota", "set", "--principal", "*", "request_percentage=1e-9")
        with kafka_wire.Connection(node.kafka) as wire:
            wire.call("DescribeCluster", 0)
        node.wait_log("quota_exceeded", quota="request_percentage")

        self.cli(node, "quota", "remove", "--principal", "*")
        self.assertEqual(self.cli(node, "quota", "list", "--json").json["quotas"], [])


class Slowed(QuotaCase):
    def test_commands_outlast_their_timeout(self):
        """Each command has a client ID whose quota is used up for hours. It waits, and finishes when the quota is
        removed."""
        node = self.node(sets=["broker.quota_window_ms=1"]).start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", "--transactional-id", "first", data=bytes(10000))
        self.cli(node, "consume", "t", "--group", "first", "--from", "beginning", "--count", 1)
        self.cli(
            node,
            "quota",
            "set",
            "--for-client-id",
            "*",
            "producer_byte_rate=1",
            "consumer_byte_rate=1",
            "controller_mutation_rate=0.0001",
        )
        write, read = "produce t --size 10000 --count 1", "consume t --from beginning --count 1"
        commands = {
            "produce": (write, write),
            "transaction": (write, write + " --transactional-id x"),
            "consume": (read, read),
            "group": (write, read + " --group g"),
            "admin": ("topic create a", "topic create b"),
            "interrupted": (write, write),
        }
        running = {}
        for name, (first, second) in commands.items():
            self.cli(node, "--client-id", name, *first.split())
            with open(self.path(name), "wb") as err:
                running[name] = harness.spawn(
                    [
                        harness.CLI,
                        "--server",
                        node.server,
                        "--client-id",
                        name,
                        "--timeout-ms",
                        harness.EXPIRY_MS,
                        *second.split(),
                    ],
                    stdout=subprocess.DEVNULL,
                    stderr=err,
                )
            self.addCleanup(running[name].wait)
            self.addCleanup(running[name].kill)
        for name in commands:
            harness.until(f"{name} warns", lambda name=name: b"warning: slowed down: " in harness.read(self.path(name)))
        interrupted = running.pop("interrupted")
        interrupted.send_signal(signal.SIGINT)
        time.sleep(harness.EXPIRY_MS / 1000 + 1)  # the length of the fault
        interrupted.send_signal(signal.SIGINT)
        self.assertNotEqual(interrupted.wait(harness.WAIT_S), 0)
        self.assertEqual([name for name, process in running.items() if process.poll() is not None], [])
        self.cli(node, "quota", "remove", "--for-client-id", "*")
        for name, process in running.items():
            self.assertEqual(process.wait(harness.WAIT_S), 0, harness.read(self.path(name)))


class Grpc:
    """A user that ignores throttle times. Each call returns the amount that the node has served."""

    def __init__(self, case, user):
        self.api = case.enterContext(Client(case.host, options=[("grpc.use_local_subchannel_pool", 1)])).api
        token = self.api.Login(pb.LoginRequest(user=user, password=PASSWORD), timeout=harness.WAIT_S).token
        self.options = {"timeout": harness.WAIT_S, "metadata": [("authorization", f"Bearer {token}")]}

    @staticmethod
    def served(error):
        assert error.code == pb.OK or error.over_quota, error
        assert (
            "request_percentage" not in error.message or error.retry_after_ms > 250
        ), "the wait has a margin for the retry"
        return error.code == pb.OK

    def produce(self, batch):
        request = pb.ProduceRequest(acks=pb.ACKS_LEADER, partitions=[{"topic": "t", "batch": batch}])
        return len(batch) * self.served(self.api.Produce(request, **self.options).partitions[0].error)

    def fetch(self):
        row = self.api.Fetch(
            pb.FetchRequest(max_bytes=len(BATCH), partitions=[{"topic": "t"}]), **self.options
        ).partitions[0]
        return self.served(row.error) * len(row.batches)

    def create(self, name):
        try:
            self.api.CreateTopic(pb.CreateTopicRequest(name=name, partitions=1), **self.options)
        except grpc.RpcError as error:
            return int(self.served(status_error(error)[2]))
        return 1


class Kafka:
    """Like Grpc."""

    def __init__(self, case, user):
        self.wire = case.enterContext(kafka_wire.Connection(case.host.kafka))
        self.wire.call("SaslHandshake", 1, mechanism="PLAIN")
        case.assertEqual(
            self.wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{PASSWORD}".encode())["error_code"], Error.NONE
        )

    def produce(self, batch):
        answer = self.wire.call(
            "Produce", 9, acks=1, timeout_ms=600000, topic_data=[{"name": "t", "partition_data": [{"records": batch}]}]
        )
        assert answer["responses"][0]["partition_responses"][0]["error_code"] == Error.NONE, answer
        return len(batch)

    def fetch(self):
        answer = self.wire.call(
            "Fetch", 11, replica_id=-1, topics=[{"topic": "t", "partitions": [{"partition_max_bytes": len(BATCH)}]}]
        )
        return sum(len(row["records"] or b"") for topic in answer["responses"] for row in topic["partitions"])

    def create(self, name):
        [row] = self.wire.call(
            "CreateTopics", 6, topics=[{"name": name, "num_partitions": 1, "replication_factor": 1}], timeout_ms=600000
        )["topics"]
        assert row["error_code"] in (Error.NONE, Error.THROTTLING_QUOTA_EXCEEDED), row
        return int(row["error_code"] == Error.NONE)


class Flood(QuotaCase):
    """A busy machine can only lower a rate. So these tests assert the upper limit, and print the ratio."""

    WINDOW_S = 0.1
    SECONDS = 10 if harness.FULL else 2

    def cpu_percent_s(self):
        """The CPU time of the node, in the unit of request_percentage times seconds."""
        clock = (~self.host.process.pid << 3) | 2  # as clock_getcpuclockid computes it
        return time.clock_gettime(clock) * 100

    def flood(self, client, call, refusals):
        """The time, the total amount and the node's CPU time at the start, and after each call that was served.

        refusals: also after the other calls. They take time too, and can use up all of request_percentage."""
        samples = [(time.monotonic(), 0, self.cpu_percent_s())]
        while len(samples) < 4 or samples[-1][0] < samples[0][0] + self.SECONDS:
            self.assertLess(time.monotonic(), samples[-1][0] + harness.WAIT_S, "the flooding user is never served")
            if (amount := call(client)) or refusals:
                samples.append((time.monotonic(), samples[-1][1] + amount, self.cpu_percent_s()))
        return samples

    def check(self, key, rate, call):
        self.start(harness.CONFIG, f"broker.quota_window_ms={int(self.WINDOW_S * 1000)}")
        self.admin("topic", "create", "t")
        Kafka(self, "bob").produce(BATCH)
        users = {wire.__name__: (wire(self, "eve"), wire(self, "bob")) for wire in (Kafka, Grpc)}
        self.admin("quota", "set", "--principal", "eve", f"{key}={rate}")
        of_time = key == "request_percentage"
        column = 2 if of_time else 1
        for wire, (eve, bob) in users.items():
            with concurrent.futures.ThreadPoolExecutor() as pool:
                flood = pool.submit(self.flood, eve, call, of_time)
                served = [call(bob) for _ in range(10)]
                samples = flood.result()
            self.assertNotIn(0, served)
            start, last = samples[0], samples[-1]
            steady = next(
                (row for row in samples[:-1] if row[0] > start[0] + self.SECONDS / 3), start
            )  # after the burst
            print(
                f"{key}, {wire}: {(last[column] - steady[column]) / (last[0] - steady[0]) / rate:.2f} of the quota",
                file=sys.stderr,
            )
            if not of_time:  # the last call may overdraw the quota
                self.assertLessEqual(samples[-2][1], rate * (1.1 * (last[0] - start[0]) + self.WINDOW_S))
        self.assertEqual(self.host.events("quota_exceeded", principal="User:bob"), [])

    def test_producer_byte_rate(self):
        self.check("producer_byte_rate", 50000, lambda user: user.produce(BATCH))

    def test_consumer_byte_rate(self):
        self.check("consumer_byte_rate", 50000, lambda user: user.fetch())

    def test_controller_mutation_rate(self):
        """A refused name is sent again. New names at this rate would reach the limit of the audit log instead."""
        numbers, refused = itertools.count(), {}

        def create(user):
            name = refused.pop(user, None) or f"t{next(numbers)}"
            if not (created := user.create(name)):
                refused[user] = name
            return created

        self.check("controller_mutation_rate", 5, create)

    def test_request_percentage(self):
        """The CPU time includes work of the node that belongs to no client, so it is only printed."""
        batch = kafka_wire.batch([bytes(1000000)], codec=record_batch.GZIP)
        self.check("request_percentage", 5, lambda user: user.produce(batch))
        self.host.wait_log("quota_exceeded", principal="User:eve", quota="request_percentage")


if __name__ == "__main__":
    harness.main()
