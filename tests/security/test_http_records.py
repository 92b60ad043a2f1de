#!/usr/bin/env tests/python
"""The plugin http_records on three nodes with TLS and users: curl, Kafka clients, rights, quotas and failures."""

import http.client
import itertools
import json
import select
import shutil
import signal
import subprocess
import threading

import cluster
import harness
import http_records
from secured_node import PASSWORD, SecuredNodeCase, rule

EVE = ("eve", PASSWORD)


class Writer(threading.Thread):
    """Posts records to one node until it is stopped, and connects again after an error."""

    def __init__(self, client, name):
        super().__init__(name=name, daemon=True)
        self.client, self.acknowledged, self.refused, self.stopping = client, {}, set(), threading.Event()
        self.start()

    def run(self):
        for number in itertools.count():
            if self.stopping.wait(0.005):
                return

            value = f"{self.name}-{number}"
            try:
                response = self.client.post("t", value)
            except (OSError, http.client.HTTPException):
                self.client.close()
                continue

            if response.status == 200:
                self.acknowledged[response.json["offset"]] = value
            elif response.status != 504:
                self.refused.add(value)

    def wait_for_more(self):
        count = len(self.acknowledged)
        harness.until(f"{self.name} stores more records", lambda: len(self.acknowledged) > count + 10)


class Cluster(SecuredNodeCase, cluster.ClusterCase):
    def start(self):
        """Three nodes, and a topic `t` that eve may write and read."""
        self.brokers = self.cluster(["broker.auto_create_topics=false"])
        for node in self.nodes:
            node.base = shutil.copy(self.config(base=node.config), self.path(f"{node.id}.cfg"))
            ports = ("transport_grpc", "transport_kafka", "transport_http", "peer_grpc")
            node.sets += self.ca.sets(*ports, pair=self.ca.node(node.id, node.host))
            self.configure(node)

        admin = self.admin = self.caller(self.brokers.start()[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        self.brokers.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        self.brokers.wait_voters()

        admin.login("admin").call("CreateUser", name="eve", password=PASSWORD)
        admin.call("AddAcls", acls=[rule("User:eve", right, "topic", "t") for right in ("read", "write")])
        self.create("t", partitions=1, replication=3)

    def configure(self, node, options=""):
        node.config = harness.with_plugins(self.folder, http_records.instances(options, host=node.host), node.base)

    def create(self, name, **fields):
        self.admin.call("CreateTopic", name=name, **fields)
        for caller in map(self.caller, self.nodes):
            caller.token = self.admin.token
            harness.until("the node has the topic", lambda: caller.code("DescribeTopic", name=name) == "OK")
        self.brokers.wait_in_sync(name)

    def connect(self, node, login=EVE):
        client = http_records.Client(node, self.ca.context(), login)
        self.addCleanup(client.close)
        return client

    def curl(self, node, path, *arguments):
        command = ["curl", "-sS", "--noproxy", "*", "--fail-with-body", "--cacert", self.ca.file, "-u", ":".join(EVE)]
        url = f"https://{http_records.address(node)}/topics/{path}"
        return json.loads(subprocess.check_output([*command, *arguments, url], timeout=harness.WAIT_S))

    def kcat(self, *args, data=""):
        command = ["kcat", "-b", self.brokers.running[0].kafka, "-t", "t", "-m", str(harness.WAIT_S), *args]
        command += ["-Xsecurity.protocol=SASL_SSL", f"-Xssl.ca.location={self.ca.file}", "-Xsasl.mechanism=PLAIN"]
        command += ["-Xsasl.username=eve", f"-Xsasl.password={PASSWORD}"]
        return subprocess.check_output(command, input=data, text=True, timeout=harness.WAIT_S).split()

    def test_to_kafka_and_back_with_rights_and_quotas(self):
        self.start()
        for offset, node in enumerate(self.nodes):
            self.assertEqual(self.curl(node, f"t?key={node.id}", "-d", "hello")["offset"], offset)
        self.assertEqual(self.kcat("-Ceq", "-K="), [f"{node.id}=hello" for node in self.nodes])

        readers = [self.connect(node).begin_read("t", "offset=3&wait_ms=60000") for node in self.nodes]
        self.kcat("-P", data="kafka\n")
        for reader, node in zip(readers, self.nodes):
            self.assertEqual(reader.receive().json["records"][0]["value"], "kafka")
            self.assertEqual(len(self.curl(node, "t/partitions/0/records")["records"]), 4)

        follower = self.brokers[self.brokers.leader("t", 0).id % 3 + 1]
        self.create("secret", partitions=1, replication=3)
        for login, topic, status in (None, "t", 401), (("eve", "wrong"), "t", 401), (EVE, "secret", 403):
            client = self.connect(follower, login)
            responses = client.post(topic, b"x"), client.post_records(topic, [{"value": 1}]), client.read(topic)
            self.assertEqual([response.status for response in responses], [status] * 3, responses)
        self.assertEqual([response.json["error_code"] for response in responses], [40301] * 3)
        self.assertEqual(self.connect(follower, ("admin", PASSWORD)).values("secret"), ([], 0))

        self.admin.call("AlterQuota", name="User:eve", producer_byte_rate=1000)
        responses = []
        harness.until(
            "the quota acts", lambda: responses.append(client.post("t", "x" * 20000)) or responses[-1][0] != 200
        )
        self.assertEqual(responses[-1].status, 429, responses[-1])
        self.assertRegex(responses[-1].json["message"], '^THROTTLED: principal "User:eve" is over its quota')
        self.assertGreater(int(responses[-1].headers["Retry-After"]), 1)
        self.assertEqual(client.values("t", "offset=end")[1], 4 + len(responses) - 1)

        denied = self.audit(follower, result="denied", principal="User:eve", name="secret")
        self.assertLessEqual({"write", "read"}, {line["action"] for line in denied}, denied)

    def test_a_reload_and_a_killed_leader_lose_nothing(self):
        self.start()
        leader = self.brokers.leader("t", 0)
        reloaded, other = (node for node in self.nodes if node is not leader)
        writers = {node: Writer(self.connect(node), node.name) for node in self.nodes}
        for writer in writers.values():
            self.addCleanup(writer.stopping.set)
            writer.wait_for_more()

        # A changed option replaces the plugin and its listener.
        self.configure(reloaded, "records_max = 1;")
        reloaded.process.send_signal(signal.SIGHUP)
        reloaded.wait_log("reloaded")
        self.assertEqual(self.connect(reloaded).post_records("t", [{"value": 1}] * 2).status, 413)
        writers[reloaded].wait_for_more()

        leader.kill()
        for node in reloaded, other:
            writers[node].wait_for_more()
        for writer in writers.values():
            writer.stopping.set()
            writer.join()

        stored = self.kcat("-Ceq")
        for writer in writers.values():
            self.assertEqual({offset: stored[offset] for offset in writer.acknowledged}, writer.acknowledged)
            self.assertEqual(writer.refused & set(stored), set())
        self.assertEqual(self.connect(other).values("t", "limit=10000"), (stored, len(stored)))

    def test_a_cursor_continues_through_another_node_after_a_kill(self):
        self.start()
        self.create("wide", partitions=6, replication=3)
        self.admin.call("AddAcls", acls=[rule("User:eve", "read", "topic", "wide")])
        killed, second, third = self.brokers[3], self.brokers[1], self.brokers[2]
        for node in self.nodes:
            harness.until("the node has the rule", lambda: self.connect(node).page("wide").status == 200)

        def write(name):
            records = [{"value": f"{name}{i}", "partition": i % 6} for i in range(60)]
            client = self.connect(second, ("admin", PASSWORD))
            response = client.post_records("wide", records)
            self.assertEqual({result["error"] for result in response.json["offsets"]}, {None}, response)
            return {json.dumps(record["value"]) for record in records}

        lost, kept = (self.connect(node).stream("wide", start="beginning") for node in (killed, third))
        written = write("before")
        page = self.connect(killed).page("wide", limit=25).json
        streamed = lost.records(25)
        killed.kill()
        written |= write("after")

        # A retry during the failover may have stored a record twice.
        stored = self.connect(second).pages("wide")[0]
        self.assertEqual({record["value"] for record in stored}, written)
        for records in (
            page["records"] + self.connect(third).pages("wide", cursor=page["cursor"], limit=25)[0],
            streamed + self.connect(second).stream("wide", lost.last_id).records(len(stored) - 25),
            kept.records(len(stored)),
        ):
            self.assertEqual(*(sorted(each, key=lambda record: record["partition"]) for each in (records, stored)))

    def test_an_unknown_outcome_and_a_stuck_partition(self):
        self.start()
        self.create("wide", partitions=3, replication=1)
        partitions = {self.brokers.leader("wide", partition).id: partition for partition in range(3)}
        good, stuck = (f"wide?partition={partitions[node_id]}" for node_id in (1, 2))
        waiting, client = (self.connect(self.brokers[1], ("admin", PASSWORD)) for _ in range(2))
        for each in waiting, client:
            self.assertEqual(each.post(stuck, b"before").status, 200)

        # Both connections have one login and one address, so their records go through one client of the gateway.
        self.brokers[2].pause()
        waiting.send("POST", f"/topics/{stuck}", b"unknown")
        for offset in range(20):
            self.assertEqual(client.post(good, b"passes").json["offset"], offset)
        self.assertEqual(select.select([waiting.connection.sock], [], [], 0)[0], [], "the others have waited for it")

        # The leader may have stored the record. A later refusal does not change that.
        self.brokers[2].kill()
        harness.until("the topic is deleted", lambda: self.admin.code("DeleteTopic", name="wide") != "UNAVAILABLE")
        response = waiting.receive()
        self.assertEqual(response.status, 504, response)
        self.assertRegex(response.json["message"], "^OUTCOME_UNKNOWN: ")


if __name__ == "__main__":
    harness.main()
