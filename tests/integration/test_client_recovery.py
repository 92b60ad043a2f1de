#!/usr/bin/env tests/python
"""libstreamit says what it waits for, and goes on when the cause is gone."""

import subprocess
import threading
import time
import unittest

import harness
from client_driver import Driver
from cluster import ClusterCase
from fake_server import FakeCluster
from grpc_client import pb


def refuse(code, **fields):
    """An `on_fetch` that fails every row."""

    def on_fetch(_server, request, _context):
        error = pb.Error(code=code, message="not now", **fields)
        yield pb.FetchResponse(
            partitions=[pb.FetchResult(topic=r.topic, partition=r.partition, error=error) for r in request.partitions]
        )

    return on_fetch


class ClientRecoveryCase(harness.TestCase):
    def cluster(self, nodes, partitions=1):
        cluster = FakeCluster(nodes, partitions)
        self.addCleanup(cluster.stop)
        return cluster

    def driver(self, servers, **options):
        driver = Driver(servers, backoff_min_ms=5, backoff_max_ms=50, **options)
        self.addCleanup(driver.kill)
        return driver

    def producer(self, servers, **options):
        driver = self.driver(servers)
        driver.ok("producer", **options)
        driver.ok("topic", "t")
        return driver

    def send(self, driver, count=1, partition=0, size=0):
        """Send and wait for the reports; the set of their codes."""
        before = len(driver.of("report"))
        driver.ok("send", count, partition, "v", size)
        driver.ok("flush", 60000)
        return {report[3] for report in driver.of("report")[before:]}


class Consuming(ClientRecoveryCase):
    def reader(self, cluster, member=False, timeout_ms=harness.EXPIRY_MS):
        """A consumer that has read the first record."""
        self.writer = self.producer(cluster.addresses, acks=0)
        self.send(self.writer)
        driver = self.driver(cluster.addresses)
        driver.ok("consumer", timeout_ms=timeout_ms)
        driver.ok(*(("subscribe", "t", "start=1", "commit_interval_ms=0") if member else ("assign", "t", 0, 0)))
        driver.ok("drain", 60000, 1)
        return driver

    def reads_on(self, driver, also):
        count = len(driver.values())
        self.assertEqual(self.send(self.writer), {"OK"})
        driver.poll_until(lambda d: len(d.values()) > count, "the next record", also=also)

    def refuse_fetches(self, cluster, on_fetch):
        """Move the partition to node 2, which answers like this."""
        cluster.nodes[2].on_fetch = on_fetch
        cluster.elect(2)

    def test_an_outage_is_reported_again_and_again(self):
        cluster = self.cluster(2)
        driver = self.reader(cluster)
        cluster.nodes[1].stop()
        for _ in range(2):
            self.assertEqual(driver("poll", 60000), "UNAVAILABLE")
        cluster.restart(1)
        self.reads_on(driver, "UNAVAILABLE")
        driver.end()

    def test_a_member_outlives_a_partition_without_a_leader(self):
        cluster = self.cluster(2)
        driver = self.reader(cluster, member=True)
        cluster.elect(-1)
        self.assertEqual(driver("poll", 60000), "NOT_LEADER")
        cluster.elect(2)
        self.reads_on(driver, "NOT_LEADER")
        driver.end()

    def test_an_old_failure_of_a_server_does_not_count(self):
        cluster = self.cluster(2)
        driver = self.reader(cluster)
        cluster.nodes[1].stop()
        cluster.elect(2)
        self.reads_on(driver, "UNAVAILABLE")
        time.sleep(harness.EXPIRY_MS / 1000)  # the age of the old failure
        began = time.monotonic()
        cluster.elect(1)
        cluster.nodes[2].stop()
        self.assertIn(driver("poll", 60000), ("UNAVAILABLE", "NOT_LEADER"))
        self.assertGreaterEqual(time.monotonic() - began, harness.EXPIRY_MS / 1000)
        driver.end()

    def test_what_an_operator_can_repair_is_reported_at_once_and_retried(self):
        for member, code, fields in (
            (False, pb.PERMISSION_DENIED, {}),
            (True, pb.DATA_LOSS, {}),
            (False, pb.THROTTLED, {"retriable": True, "retry_after_ms": 7200000}),
        ):
            cluster = self.cluster(2)
            driver = self.reader(cluster, member, timeout_ms=3600000)
            self.refuse_fetches(cluster, refuse(code, **fields))
            self.assertEqual(driver("poll", 60000), pb.ErrorCode.Name(code))
            cluster.nodes[2].on_fetch = None
            self.reads_on(driver, None)
            driver.end()

    def test_a_member_fetches_a_damaged_batch_again(self):
        cluster = self.cluster(1)
        driver = self.reader(cluster, member=True, timeout_ms=3600000)
        driver.ok("pause", "t", 0)
        self.send(self.writer)
        batches = cluster.nodes[1].logs[0].batches
        base, last, batch = batches[1]
        batches[1] = (base, last, batch[:-2] + bytes([batch[-2] ^ 1]) + batch[-1:])
        driver.ok("resume", "t", 0)
        self.assertEqual(driver("poll", 60000), "DATA_LOSS")
        fetches = cluster.nodes[1].fetches
        enough = len(fetches) + 3
        driver.poll_until(lambda _: len(fetches) >= enough, "more fetches, and no more errors")
        batches[1] = (base, last, batch)
        driver.poll_until(lambda d: len(d.values()) == 2, "the repaired batch")
        driver.end()

    def test_a_hung_server_is_reported_when_its_first_call_ends(self):
        cluster = self.cluster(1)

        def hang(_server, _request, context):
            cluster.nodes[1].on_fetch = refuse(pb.PERMISSION_DENIED)  # for a second call
            while context.is_active():
                time.sleep(0.01)
            yield from ()

        cluster.nodes[1].on_fetch = hang
        driver = self.driver(cluster.addresses)
        driver.ok("consumer", max_wait_ms=100, timeout_ms=harness.EXPIRY_MS)
        driver.ok("assign", "t", 0, 0)
        self.assertEqual(driver("poll", 60000), "TIMED_OUT")
        driver.end()

    def test_only_a_command_without_an_end_outlives_an_outage(self):
        cluster = self.cluster(1)
        self.send(self.producer(cluster.addresses))
        cluster.nodes[1].on_fetch = refuse(pb.UNAVAILABLE, retriable=True)
        commands = {}
        for name, *args in ("alone",), ("member", "--group", "g"), ("count", "--count", "1"), ("end", "--until-end"):
            with open(self.path(name), "wb") as out:
                commands[name] = harness.spawn(
                    [
                        harness.CLI,
                        "--server",
                        cluster.addresses,
                        "--timeout-ms",
                        harness.EXPIRY_MS,
                        "consume",
                        "t",
                        "--from",
                        "0",
                        *args,
                    ],
                    stdout=out,
                    stderr=out,
                )
            self.addCleanup(commands[name].wait)
            self.addCleanup(commands[name].kill)

        def both_print(text):
            return all(text in harness.read(self.path(name)) for name in ("alone", "member"))

        self.assertEqual([commands[name].wait(harness.WAIT_S) for name in ("count", "end")], [1, 1])
        harness.until("the warnings", lambda: both_print(b"warning: t-0: still waiting: not now"))
        cluster.nodes[1].on_fetch = None
        harness.until("the record", lambda: both_print(b"v0\n"))

    def test_the_command_waits_for_its_turn_at_a_limit(self):
        cluster = self.cluster(1)
        self.send(self.producer(cluster.addresses))
        cluster.nodes[1].on_fetch = refuse(pb.THROTTLED, retriable=True, retry_after_ms=100)
        with open(self.path("out"), "wb") as out:
            command = harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    cluster.addresses,
                    "--timeout-ms",
                    harness.EXPIRY_MS,
                    "consume",
                    "t",
                    "--from",
                    "0",
                    "--count",
                    "1",
                ],
                stdout=out,
                stderr=out,
            )
        harness.until("the warning", lambda: b"warning: t-0: still waiting: not now" in harness.read(self.path("out")))
        cluster.nodes[1].on_fetch = None
        self.assertEqual(command.wait(harness.WAIT_S), 0)


class Wide(ClientRecoveryCase):
    def test_failing_partitions_are_retried_together(self):
        cluster, calls = self.cluster(1, partitions=100), []

        def on_fetch(server, request, context):
            calls.append(len(request.partitions))
            yield from refuse(pb.UNAVAILABLE, retriable=True)(server, request, context)

        cluster.nodes[1].on_fetch = on_fetch
        with open(self.path("out"), "wb") as out:
            command = harness.spawn(
                [harness.CLI, "--server", cluster.addresses, "--timeout-ms", "1h", "consume", "t", "--from", "0"],
                stdout=out,
                stderr=out,
            )
        self.addCleanup(command.wait)
        self.addCleanup(command.kill)
        harness.until("each partition was fetched eight times", lambda: sum(calls) >= 800)
        self.assertLess(len(calls), 40, calls)

    def test_a_heartbeat_reports_a_bounded_number_of_errors(self):
        cluster = self.cluster(1, partitions=1100)
        cluster.nodes[1].on_fetch = refuse(pb.UNAVAILABLE, retriable=True)
        driver = self.driver(cluster.addresses)
        driver.ok("consumer")
        driver.ok("subscribe", "t", "start=1", "session_timeout_ms=3000")

        def most_errors():
            return max(
                (sum(row.HasField("error") for row in poll.owned) for poll in cluster.groups.polls[:]), default=0
            )

        driver.poll_until(lambda _: most_errors() >= 1024, "a heartbeat with errors", also="UNAVAILABLE")
        self.assertEqual(most_errors(), 1024)

    def test_more_partitions_than_a_node_allows_in_a_call(self):
        node = self.node(sets=["plugins.transport_grpc.partitions_per_call_max=3"]).start()
        self.cli(node, "topic", "create", "t", "--partitions", 11)
        producer = self.producer(node.server)
        for partition in range(11):
            self.send(producer, 1, partition)
        self.assertEqual(self.cli(node, "consume", "t", "--from", "beginning", "--count", 11).out, "v0\n" * 11)

    def test_offsets_are_looked_up_several_at_a_time(self):
        cluster = self.cluster(1, partitions=8)
        lookups = threading.Barrier(8, timeout=harness.WAIT_S)
        self.addCleanup(lookups.abort)
        cluster.nodes[1].on_list_offsets = lookups.wait

        for start in (["--from", "beginning"], ["--last", 1]):
            self.assertEqual(self.cli(cluster.addresses, "consume", "t", "--until-end", *start).out, "")

    def test_a_wide_commit_is_split(self):
        node = self.node().start()
        for name in ("t", "t2", "t3"):
            self.cli(
                node,
                "topic",
                "create",
                name,
                "--partitions",
                700,
                "--config",
                "storage=storage_memory",
                options=["--timeout-ms", "10m"],
            )
            self.cli(node, "produce", name, "--partition", 699, data=b"v\n")
        self.cli(node, "consume", "t*", "--group", "g", "--from", "beginning", "--count", 3)
        rows = self.cli(node, "--json", "group", "describe", "g").json["partitions"]
        self.assertEqual([row["committed"] for row in rows if row["partition"] == 699], [1, 1, 1])


class Reasons(ClientRecoveryCase):
    def test_a_refusal_is_reported_and_not_the_dead_servers(self):
        cluster = self.cluster(1)
        cluster.groups.on_poll = lambda request: (pb.UNAVAILABLE, {"retriable": True, "message": "no quorum"})
        cluster.nodes[1].on_describe = cluster.groups.on_poll
        servers = ",".join([cluster.addresses] + [f"127.0.0.1:{harness.reserve_port()}" for _ in range(6)])
        driver = self.driver(servers, timeout_ms=harness.EXPIRY_MS)
        driver.ok("consumer", timeout_ms=harness.EXPIRY_MS)
        driver.ok("subscribe", "t")
        for command in (("describe", "t"), ("poll", 60000)):
            driver.start(*command)
            self.assertEqual(" ".join(driver.answer()), "UNAVAILABLE no quorum")
        driver.end()


class Stalled(ClientRecoveryCase):
    def test_an_operator_sees_a_member_that_cannot_read(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t", "--partitions", 2)
        self.cli(node, "produce", "t", "--partition", 1, "--compression", "gzip", data=b"x" * 10000)
        driver = self.driver(node.server)
        driver.ok("consumer", batch_bytes_max=100)
        driver.ok("subscribe", "t", start=1, session_timeout_ms=harness.EXPIRY_MS)

        def shows(state, errors):
            driver("poll", 50)
            out = self.cli(node, "--json", "group", "describe", "g", status=None)
            return out.status == 0 and (out.json["state"], [p.get("error") for p in out.json["partitions"]]) == (
                state,
                errors,
            )

        harness.until("the group is stalled", lambda: shows("stalled", [None, "DATA_LOSS"]))
        harness.until(
            "the text says why",
            lambda: shows("stalled", [None, "DATA_LOSS"])
            and "the member cannot read t-1: DATA_LOSS" in self.cli(node, "group", "describe", "g").out,
        )
        self.cli(node, "topic", "delete-records", "t", "--partition", 1, "--before", "end")
        harness.until("the group is stable", lambda: shows("stable", [None, None]))
        driver.end()


class Topics(ClientRecoveryCase):
    def test_a_topic_is_created_again_with_fewer_partitions(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t", "--partitions", 8)
        driver = self.producer(node.server, acks=0)
        self.assertEqual(self.send(driver, 5), {"OK"})
        self.cli(node, "topic", "delete", "t")
        self.cli(node, "topic", "create", "t", "--partitions", 2)
        self.assertEqual(self.send(driver), {"UNKNOWN_TOPIC"})
        harness.until("the new topic is used", lambda: self.send(driver) == {"OK"})
        self.assertEqual(driver("send", 1, 2, "v"), "UNKNOWN_PARTITION")
        for _ in range(8):
            self.assertEqual(self.send(driver, 1, -1, 20000), {"OK"})
        self.assertEqual(driver.of("gone"), [])
        driver.end()

    def test_a_deleted_topic_is_created_on_demand(self):
        node = self.node(sets=["broker.auto_create_kafka_only=false"]).start()
        driver = self.producer(node.server, acks=0)
        self.assertEqual(self.send(driver), {"OK"})
        self.cli(node, "topic", "delete", "t")
        harness.until("a record is stored", lambda: self.send(driver) == {"OK"})
        driver.end()

    def test_records_without_a_key_avoid_partitions_without_a_leader(self):
        cluster = self.cluster(1, partitions=12)
        for partition in range(1, 12):
            cluster.elect(-1, partition)
        driver = self.producer(cluster.addresses, delivery_timeout_ms=3600000)
        for _ in range(4):
            self.assertEqual(self.send(driver, 1, -1, 20000), {"OK"})
        cluster.elect(1, 7)
        harness.until("the partition is used again", lambda: self.send(driver, 1, -1, 20000) and cluster.values(7))
        driver.end()

    def test_the_command_reads_partitions_that_are_added(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t", "--partitions", 3)
        self.cli(node, "produce", "t", "--partition", 0, data=b"v\n")
        with open(self.path("out"), "wb") as out:
            command = harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    node.server,
                    "consume",
                    "t",
                    "--from",
                    "beginning",
                    "--parallel",
                    "2",
                    "--count",
                    "4",
                    "--format",
                    "%p",
                ],
                stdout=out,
                stderr=subprocess.DEVNULL,
            )
        harness.until("the first record", lambda: harness.read(self.path("out")))
        self.cli(node, "topic", "alter", "t", "--partitions", 6)
        for partition in (3, 4, 5):
            self.cli(node, "produce", "t", "--partition", partition, data=b"v\n")
        self.assertEqual(command.wait(harness.WAIT_S), 0)
        self.assertEqual(sorted(harness.read(self.path("out")).split()), [b"0", b"3", b"4", b"5"])


class Clusters(ClientRecoveryCase):
    def test_another_cluster_gets_the_address(self):
        port = harness.fixed_port()
        own, other = self.node("own", sets=[port]), self.node("other", sets=[port])
        self.cli(own.start(), "topic", "create", "t")
        driver = self.producer(own.server, delivery_timeout_ms=harness.EXPIRY_MS)
        self.assertEqual(self.send(driver), {"OK"})
        own.stop()
        self.cli(other.start(), "topic", "create", "t")
        self.assertEqual(self.send(driver), {"UNAVAILABLE"})
        self.assertIn("belongs to another cluster", " ".join(driver.of("report")[-1]))
        self.assertEqual(self.cli(other, "consume", "t", "--from", "beginning", "--until-end").out, "")
        other.stop()
        own.start()
        harness.until("a record is stored", lambda: self.send(driver) == {"OK"})
        driver.end()

    @unittest.skipUnless(harness.own_mounts(), "this needs a private /etc/hosts")
    def test_a_node_comes_back_with_another_ip_address(self):
        with open(self.path("hosts"), "w", encoding="utf-8") as hosts:
            subprocess.run(["mount", "--bind", hosts.name, "/etc/hosts"], check=True)
            self.addCleanup(subprocess.run, ["umount", "/etc/hosts"], check=True)
        port, driver = harness.reserve_port(), None
        for address in ("127.0.0.2", "127.0.0.3", "127.0.0.4"):
            with open(hosts.name, "w", encoding="utf-8") as file:
                file.write(f"{address} pod.test\n")
            sets = [f"port={port}", f"host={address}", "advertised_host=pod.test"]
            node = self.node(sets=[f"plugins.transport_grpc.{item}" for item in sets]).start()
            if driver is None:
                self.cli(f"pod.test:{port}", "topic", "create", "t")
                driver = self.producer(
                    f"pod.test:{port}", acks=0, delivery_timeout_ms=25000
                )  # gRPC would wait for 30 s
            self.assertEqual(self.send(driver), {"OK"})
            node.stop()
        driver.end()


class Recovered(ClusterCase):
    def test_a_client_follows_its_cluster_to_a_new_id(self):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes[1], "topic", "create", "t", "--replication", "3")
        nodes.wait_in_sync("t")
        drivers = [Driver(nodes.servers, timeout_ms=600000) for _ in range(2)]
        for driver in drivers:
            self.addCleanup(driver.kill)
            driver.ok("producer")
            driver.ok("topic", "t")
        for node in list(nodes.running):
            node.kill()
        with open(self.path("offline.cfg"), "w", encoding="utf-8") as file:
            file.write(f'node: {{ node_id = 1; data_dir = "{nodes[1].data_dir}"; }};\n')
        self.cli(None, "cluster", "recover", "--config", file.name)
        nodes[1].start()
        drivers[0].ok("describe", "t")
        self.cli(nodes[1], "topic", "create", "new", "--replication", "1")
        drivers[1].ok("topic", "new")
        for driver in drivers:
            driver.end()


if __name__ == "__main__":
    harness.main(mounts=True)
