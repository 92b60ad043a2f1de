#!/usr/bin/env tests/python
"""The plugin schema_registry on three nodes: races, a killed leader, compaction, and no leader at all."""

import contextlib
import http.client
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import harness
import http_records
import kafka_wire
from cluster import ClusterCase
from kafka_wire import Error
from registry_case import Api, instances, record
from schema_registry import framed

COMPACT_AT_ONCE = ["segment.bytes=16384", "min.cleanable.dirty.ratio=0.01", "delete.retention.ms=1"]


class Registry(ClusterCase):
    def begin(self, options="", more=lambda host: "", **how):
        cluster = self.cluster(sets=["broker.compaction_interval_ms=50"], **how)
        for node in self.nodes:
            listener = f'host = "{node.host}"; port = 0;'
            plugins = instances(options, listener) + more(host=node.host)
            node.config = harness.with_plugins(self.folder, plugins, node.config)
        cluster.start().wait_formed()
        cluster.wait_voters()

        # All nodes create the topic at once.
        with ThreadPoolExecutor(3) as pool:
            self.assertEqual(
                list(pool.map(lambda node: self.patiently(node, "GET", "/subjects"), self.nodes)), [[]] * 3
            )
        cluster.wait_in_sync("_schemas")
        return cluster

    def patiently(self, node, method, path, body=None):
        """Repeat a request while it gets 503."""
        with Api(node) as api:
            status, reply = harness.until(
                f"{method} {path}", lambda: (result := api.call(method, path, body))[0] != 503 and result
            )
        self.assertEqual(status, 200, reply)
        return reply

    def test_the_topic_follows_the_number_of_nodes(self):
        cluster = self.begin()
        self.patiently(cluster[1], "POST", "/subjects/s/versions", {"schema": record()})

        def replicas():
            return len(cluster.partitions("_schemas")[0]["replicas"])

        def settings():
            return self.cli(cluster.servers, "topic", "describe", "_schemas", "--json").json["config"]

        before = settings()
        self.cli(cluster.servers, "topic", "reassign", "_schemas", "--replication", 1)
        harness.until(
            "replicas are added", lambda: any(node.events("internal_topic_replicated") for node in self.nodes)
        )
        cluster.wait_in_sync("_schemas")
        harness.until("it has them", lambda: replicas() == 3 and settings() == before)

        # It does not keep a node in the cluster.
        self.cli(cluster.servers, "node", "remove", 3)
        harness.until("the node has no replica", lambda: replicas() == 2)

    def test_the_first_id_of_a_further_node_follows_a_gap(self):
        """It has no signature that would show a restore of the whole cluster."""
        cluster = self.begin()
        ids = [
            self.patiently(cluster[node], "POST", f"/subjects/{name}/versions", {"schema": record(name)})["id"]
            for node, name in zip((1, 2, 1, 2), "ABCD")
        ]
        self.assertGreater(ids[1], 1000)
        self.assertEqual(ids, [1, ids[1], ids[1] + 1, ids[1] + 2])

    def test_every_node_encodes_posted_json_with_a_new_schema(self):
        cluster = self.begin(more=http_records.instances)
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3)
        cluster.wait_in_sync("t")
        clients = [self.enterContext(contextlib.closing(http_records.Client(node))) for node in self.nodes]

        def statuses(body):
            return {client.post("t", body, content_type="application/json").status for client in clients}

        harness.until("there is no subject", lambda: statuses('"text"') == {200})
        self.patiently(cluster[1], "POST", "/subjects/t-value/versions", {"schema": record(n="int")})
        self.assertIn(clients[0].post("t", '"text"', content_type="application/json").status, (422, 503))
        harness.until("all nodes refuse other JSON", lambda: statuses('"text"') == {422})
        harness.until("all nodes encode", lambda: statuses('{"n": 1}') == {200})

        lines = self.cli(cluster.servers, "consume", "t", "--until-end", "--format", "json").out.splitlines()
        encoded = [line for line in lines if '"text\\"' not in line]
        self.assertTrue(len(encoded) >= 3 and all('"value":{"n":1}' in line for line in encoded), lines)

    def test_no_node_lets_a_mirror_add_to_the_schemas(self):
        cluster = self.begin()
        follower = next(node for node in cluster.running if node is not cluster.leader("_schemas", 0))
        for mode in "mirror", "conditional":
            self.cli(follower, "topic", "alter", "_schemas", "--config", f"append.mode={mode}")
        self.patiently(cluster[1], "POST", "/subjects/s/versions", {"schema": record()})

        for node in cluster.running:
            result = self.cli(node, "topic", "alter", "_schemas", "--config", "append.mode=mirror", status=1)
            self.assertRegex(result.err, "topic release|to be empty")

    def test_the_command_line_finds_the_registry_of_a_node_that_runs(self):
        cluster = self.begin()
        servers = cluster.servers
        self.cli(servers, "topic", "create", "t", "--replication", 3)
        self.cli(servers, "schema", "create", "t-value", "--file", "-", "--type", "avro", data=record(a="int").encode())
        self.cli(servers, "produce", "t", data=b'{"a":1}')

        command = [harness.CLI, "--server", servers, "consume", "t", "--from", "beginning", "--count", "2"]
        consumer = self.enterContext(harness.spawn([*command, "--timeout-ms", "120000"], stdout=subprocess.PIPE))
        self.assertEqual(consumer.stdout.readline(), b'{"a":1}\n')

        # The consumer has used the first node, and needs a schema that it does not have yet.
        cluster[1].stop()
        self.patiently(cluster[2], "POST", "/subjects/t-value/versions", {"schema": record(a="long")})
        self.assertEqual(self.cli(servers, "schema", "describe", "t-value", "--json").json["version"], 2)
        self.cli(servers, "produce", "t", data=b'{"a":2}')
        self.assertEqual(consumer.stdout.readline(), b'{"a":2}\n')

    def test_the_command_line_leaves_the_registry_of_a_node_that_is_cut_off(self):
        """That node answers every connection, but its registry holds each request for longer than the command waits."""
        cluster = self.begin("timeout_ms = 600000;", proxied=True, patient=False)
        self.cli(cluster.servers, "topic", "create", "t", "--replication", 3)
        self.patiently(cluster[2], "POST", "/subjects/t-value/versions", {"schema": record(a="int")})

        cluster.cut(1)
        cluster[1].wait_log("contact_lost")
        self.cli(cluster.servers, "produce", "t", data=b'{"a":1}')
        self.assertEqual(self.cli(cluster.servers, "schema", "list", "--quiet").out, "t-value\n")
        self.assertEqual(self.cli(cluster[2], "consume", "t", "--until-end").out, '{"a":1}\n')

    def test_a_schema_can_be_used_through_another_node_at_once(self):
        cluster = self.begin("timeout_ms = 60000;")
        self.cli(cluster.servers, "topic", "create", "t", "--replication", 3, "--config", "validator=schema_registry")
        cluster.wait_in_sync("t")
        leader = cluster.leader("t", 0)
        wire = self.enterContext(kafka_wire.Connection(leader.kafka))
        apis = [self.enterContext(Api(node)) for node in self.nodes if node is not leader]

        for number in range(10000 if harness.FULL else 60):
            writer, reader = apis[number % 2], apis[1 - number % 2]
            schema_id = writer.register("t-value", record("R", f"number {number}"))
            rows = [{"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([framed(schema_id)])}]}]
            wire.send("Produce", 9, acks=1, timeout_ms=60000, topic_data=rows)

            self.assertIn(f"number {number}", reader.get(f"/schemas/ids/{schema_id}")["schema"])
            self.assertEqual(reader.get("/subjects/t-value/versions/latest")["id"], schema_id)
            self.assertEqual(wire.receive()["responses"][0]["partition_responses"][0]["error_code"], Error.NONE)

    def test_ids_keep_their_meaning_through_a_killed_leader_and_compaction(self):
        cluster = self.begin("timeout_ms = 3000;")
        settings = [word for setting in COMPACT_AT_ONCE for word in ("--config", setting)]
        self.cli(cluster.servers, "topic", "alter", "_schemas", *settings)
        meanings, kept, done = [], {}, threading.Event()

        def work(node):
            number = 0
            while not done.is_set():
                number += 1
                subject, doc = f"n{node.id}-{number}", f"n{node.id}-{number}-" + "x" * 1000
                try:
                    with Api(node) as api:
                        status, reply = api.call("POST", f"/subjects/{subject}/versions", {"schema": record("R", doc)})
                        self.assertIn(status, (200, 503), reply)
                        if status == 200:
                            meanings.append((reply["id"], doc))
                        if status == 200 and number % 3 == 0:
                            kept[subject] = reply["id"]
                        elif status == 200:
                            api.call("DELETE", f"/subjects/{subject}")
                            api.call("DELETE", f"/subjects/{subject}?permanent=true")
                except (OSError, KeyError, http.client.HTTPException):
                    return  # its node was killed

        def progress():
            goal = len(meanings) + 30
            harness.until("schemas are registered", lambda: len(meanings) >= goal)

        leader = cluster.leader("_schemas", 0)
        with ThreadPoolExecutor(3) as pool:
            workers = [pool.submit(work, node) for node in self.nodes]
            try:
                progress()
                leader.kill()
                progress()
            finally:
                done.set()
            for worker in workers:
                worker.result()
        self.assertEqual(len(dict(meanings)), len(meanings))
        self.assertGreater(sum(node.metric("streamit_schemas_conflicts_total") for node in cluster.running), 0)

        # The highest id is deleted, and compaction removes its record. Then a node loads the topic.
        survivor = cluster.running[0]
        highest = self.patiently(survivor, "POST", "/subjects/last/versions", {"schema": record("Last")})["id"]
        self.patiently(survivor, "DELETE", "/subjects/last")
        self.patiently(survivor, "DELETE", "/subjects/last?permanent=true")

        def is_compacted():
            for level in ("NONE", "FULL") * 4:
                self.patiently(survivor, "PUT", "/config/" + "f" * 1000, {"compatibility": level})
            words = ("consume", "_schemas", "--from", "beginning", "--until-end")
            return "Last" not in self.cli(cluster.servers, *words).out

        harness.until("the record is compacted", is_compacted)
        leader.start()
        self.assertGreater(
            self.patiently(leader, "POST", "/subjects/new/versions", {"schema": record()})["id"], highest
        )
        lists = [self.patiently(node, "GET", "/schemas") for node in self.nodes]
        self.assertEqual(lists, [lists[0]] * 3)
        self.assertLessEqual(kept.items(), {row["subject"]: row["id"] for row in lists[0]}.items())

        # Without a leader, a known id is served, and nothing is said to be missing.
        # The leader dies last, when no quorum is left that could elect another one.
        leader = cluster.leader("_schemas", 0)
        follower, alone = (node for node in self.nodes if node is not leader)
        follower.kill()
        leader.kill()
        with Api(alone) as api:
            self.assertEqual(api.code("GET", f"/schemas/ids/{highest + 2}"), 50301)
            self.assertIn("record", api.get(f"/schemas/ids/{highest + 1}")["schema"])


if __name__ == "__main__":
    harness.main()
