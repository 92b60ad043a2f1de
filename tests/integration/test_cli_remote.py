#!/usr/bin/env tests/python
"""Tiered topics on the command line and in the console: one node, and a folder as the object store."""

import glob
import json
import os
import re
import shlex
import time

import harness
from fake_server import FakeServer
from grpc_client import grpc, pb

LINES = [f"record {i} " + "x" * 1000 for i in range(200)]
VERBS = ("upload", "list-remote", "verify-remote", "restore")


class Remote(harness.TestCase):
    def start(self, name="node"):
        self.server = self.node(name, config=harness.with_store(self.folder)).start()

    def run_cli(self, *args, **kwargs):
        return self.cli(self.server, *args, **kwargs)

    def ask(self, *args, **kwargs):
        return self.run_cli(*args, options=["--json"], **kwargs).json

    def fails(self, code, *args):
        return self.error(self.run_cli(*args, status=1), code)

    def fill(self, *settings):
        """The tiered topic `orders`, with LINES in the first of its two partitions."""
        self.run_cli(
            "topic",
            "create",
            "orders",
            "--partitions",
            2,
            *(f"--config={s}" for s in ("remote.storage.enable=true", *settings)),
        )
        self.run_cli("produce", "orders", "--partition", 0, "--batch-bytes", "16k", data="\n".join(LINES).encode())

    def read(self, topic):
        return self.run_cli("consume", topic, "--from", "beginning", "--until-end").out.splitlines()

    def objects(self):
        return sorted(glob.glob(self.path("store", "logs", "orders.*", "0", "*.log")))

    def test_upload_describe_list_and_read(self):
        self.start()
        self.assertEqual(self.ask("topic", "list-remote"), {"topics": []})
        self.fill("segment.bytes=64k", "local.retention.bytes=1")
        began_ms = time.time() * 1000
        self.assertEqual(
            self.ask("topic", "upload", "orders"),
            {"topic": "orders", "partitions": [{"partition": 0, "remote_end": 200}, {"partition": 1, "remote_end": 0}]},
        )
        self.assertEqual(
            self.run_cli("topic", "upload", "--topic", "orders").out,
            "orders-0 is uploaded up to offset 200\norders-1 is uploaded up to offset 0\n",
        )

        harness.until(
            "local records are trimmed",
            lambda: self.ask("topic", "describe", "orders")["partitions"][0]["local_start"] > 0,
        )
        topic = self.ask("topic", "describe", "orders")
        size = sum(map(os.path.getsize, self.objects()))
        self.assertEqual(
            [(p["log_start"], p["remote_end"], p["remote_bytes"]) for p in topic["partitions"]],
            [(0, 200, size), (0, 0, 0)],
        )
        self.assertRegex(
            self.run_cli("topic", "describe", "orders").out,
            rf"LOCAL-START +REMOTE-END +REMOTE-BYTES\n *0 +[1-9]\d* +200 +{size}\n",
        )

        [log] = self.ask("topic", "list-remote", "--topic", "orders")["topics"]
        self.assertEqual(
            [log[key] for key in ("name", "id", "partitions", "bytes", "state")],
            ["orders", topic["topic_id"], 2, size, "in_use"],
        )
        self.assertAlmostEqual(log["last_upload_ms"], began_ms, delta=harness.WAIT_S * 1000)
        self.assertEqual(
            self.run_cli("topic", "list-remote").out.splitlines()[1].split(),
            ["orders", log["id"], "2", str(size), log["last_upload"], "in_use"],
        )
        self.assertEqual(self.ask("topic", "list-remote", "order"), {"topics": []})

        self.assertEqual(
            json.loads(self.server.get("/console/topic?name=orders")[1])["partitions"][0]["tiers"][1:], [200, size]
        )
        found = json.loads(self.server.get("/console/records?topic=orders&from=0&text=record%201%20")[1])
        self.assertEqual([row[0] for row in found["records"]], [1])
        self.assertEqual(self.read("orders"), LINES)

    def test_restore_on_a_new_cluster(self):
        self.start("old")
        self.fill("retention.ms=86400000", "retention.bytes=1000000")
        self.run_cli("topic", "upload", "orders")
        for verb in VERBS:  # the examples of the help
            text = self.run_cli("topic", verb, "--help").out
            self.run_cli(*shlex.split(re.search(r"\nExample:\n  streamit (.*)", text).group(1)))
        self.fails("ALREADY_EXISTS", "topic", "restore", "orders")
        self.assertIn("skipped", self.run_cli("topic", "restore", "orders", "--if-not-exists").out)
        self.fails("PRECONDITION", "topic", "restore", "orders", "--as", "copy", "--take-over")
        self.assertEqual(self.server.stop(), 0)

        self.start("new")
        [log] = self.ask("topic", "list-remote")["topics"]
        self.assertEqual(log["state"], "unknown")
        self.fails("NOT_FOUND", "topic", "restore", "missing")
        self.fails("NOT_FOUND", "topic", "restore", "orders", "--id", "1" * 32)
        planned = self.ask("topic", "restore", "orders", "--id", log["id"], "--dry-run")
        self.assertEqual(
            [planned["topic_id"], planned["source"]["id"], planned["old_settings"]["retention.ms"]],
            [None, log["id"], "86400000"],
        )
        self.assertEqual(
            [(p["log_start"], p["remote_end"], p["status"]) for p in planned["partitions"]],
            [(0, 200, "OK"), (0, 0, "OK")],
        )
        self.assertEqual(self.ask("topic", "list"), {"topics": []})

        out = self.run_cli("topic", "restore", "--name", "orders", "--as", "back", "--replication", 1).out
        self.assertRegex(
            out, r"(?s)^restored topic back .*\n *0 +0 +200 .*\n  retention.ms=86400000\n.*Retention is switched off"
        )
        self.assertEqual(self.read("back"), LINES)
        self.assertEqual(self.ask("topic", "describe", "back")["config"]["retention.ms"]["value"], "-1")
        self.run_cli(*shlex.split(out.splitlines()[-1])[1:])
        config = self.ask("topic", "describe", "back")["config"]
        self.assertEqual([config["retention.ms"]["value"], config["retention.bytes"]["value"]], ["86400000", "1000000"])
        self.fails("PRECONDITION", "topic", "restore", "orders", "--take-over")  # the copy reads these objects
        self.run_cli("topic", "delete", "back")
        self.assertEqual(
            self.ask("topic", "restore", "orders", "--take-over")["topic_id"],
            self.ask("topic", "describe", "orders")["topic_id"],
        )

    def test_damage_and_a_store_that_is_down(self):
        self.start()
        self.fill()
        self.run_cli("topic", "upload", "orders")
        [path] = self.objects()
        self.assertEqual(
            self.ask("topic", "verify-remote", "orders", "--partition", 0, "--records"),
            {
                "topic": "orders",
                "partitions": [
                    {
                        "partition": 0,
                        "log_start": 0,
                        "remote_end": 200,
                        "objects": 1,
                        "bytes": os.path.getsize(path),
                        "status": "OK",
                    }
                ],
            },
        )
        with open(path, "r+b") as file:
            file.seek(500)
            file.write(b"damage")
        self.run_cli("topic", "verify-remote", "orders")
        self.assertRegex(
            self.fails("DATA_LOSS", "topic", "verify-remote", "orders", "--records"), r"orders-0.*\b0\b.*\b(199|200)\b"
        )
        os.remove(path)
        self.assertEqual(
            [p["status"] for p in self.ask("topic", "verify-remote", "orders", status=1)["partitions"]],
            ["DATA_LOSS", "OK"],
        )
        self.fails("DATA_LOSS", "topic", "restore", "orders", "--as", "rest", "--dry-run")
        self.assertRegex(
            self.run_cli("topic", "restore", "orders", "--as", "rest").err, r"warning: DATA_LOSS: .*\b(199|200)\b"
        )
        self.fails("DATA_LOSS", "consume", "rest", "--from", "beginning", "--until-end")

        os.rename(self.path("store"), self.path("away"))
        self.run_cli("produce", "orders", data=b"more")
        for verb in ("upload", "list-remote"):  # they end long before their timeout
            self.assertIn(self.path("store"), self.fails("UNAVAILABLE", "topic", verb, "orders", "--timeout-ms", "1h"))
        self.assertEqual(self.server.get("/console/records?topic=rest&from=0")[0], 503)
        self.run_cli("topic", "alter", "orders", "--config", "remote.upload.ms=0")  # an upload stays due
        advised = [self.path("store"), "When the object store fails", "topic verify-remote", "topic upload"]
        harness.until(
            "doctor has advice",
            lambda: all(map(" ".join(self.run_cli("doctor", status=None).out.split()).count, advised)),
        )

    def test_wrong_use(self):
        self.start()
        self.run_cli("topic", "create", "plain")
        [partition] = self.ask("topic", "describe", "plain")["partitions"]
        self.assertEqual([partition[key] for key in ("local_start", "remote_end", "remote_bytes")], [0, -1, 0])
        self.assertNotIn("REMOTE-END", self.run_cli("topic", "describe", "plain").out)
        for verb in ("upload", "verify-remote"):
            self.fails("PRECONDITION", "topic", verb, "plain")
            self.fails("UNKNOWN_TOPIC", "topic", verb, "missing")
        for args in (
            ["topic", "upload"],
            ["topic", "verify-remote"],
            ["topic", "restore"],
            ["topic", "restore", "t", "--as="],
            *(["topic", "restore", "t", "--id", text] for text in ("1" * 31, "1" * 33, "g" * 32)),
        ):
            self.run_cli(*args, status=2)
        self.server = self.node("without").start()
        self.assertIn("objects", self.fails("UNSUPPORTED", "topic", "list-remote"))


class SlowServer(FakeServer):
    """Partition 1 times out twice, and the outcome of a restore is unknown."""

    def UploadRecords(self, request, context):
        self.changes.append([row.partition for row in request.partitions])
        late = len(self.changes) <= 2
        error = pb.Error(
            code=pb.TIMED_OUT, outcome_unknown=True
        )  # not retriable, so that the library returns it at once
        return pb.ListOffsetsResponse(
            partitions=[
                {"error": error} if late and row.partition == 1 else {"offset": 7} for row in request.partitions
            ]
        )

    def VerifyRemote(self, request, context):
        self.changes.append(context.time_remaining())
        return pb.RemoteResponse(partitions=[{"partition": 1}, {"partition": 0}])

    def RestoreTopic(self, request, context):
        self.changes.append(request.name)
        context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "no answer")


class Waits(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = SlowServer(partitions=3)
        self.addCleanup(self.server.stop)

    def test_an_upload_goes_on_after_a_timeout(self):
        self.assertEqual(len(self.cli(self.server.address, "topic", "upload", "t").out.splitlines()), 3)
        self.assertEqual(self.server.changes, [[0, 1, 2], [1], [1]])

    def test_an_upload_ends_at_a_given_timeout(self):
        result = self.cli(self.server.address, "topic", "upload", "t", "--timeout-ms", "1h", "--json", status=1)
        self.error(result, "TIMED_OUT")
        self.assertEqual([row["partition"] for row in result.json["partitions"]], [0, 2])

    def test_a_call_has_only_a_given_deadline(self):
        servers = (
            f"{self.server.address},localhost:{self.server.port}"  # with several, first attempts are usually short
        )
        for options in ([], ["--timeout-ms", "1h"]):
            rows = self.cli(servers, "topic", "verify-remote", "t", "--json", *options).json["partitions"]
            self.assertEqual([row["partition"] for row in rows], [0, 1])
        unlimited, given = self.server.changes
        self.assertGreater(unlimited or 1e9, 86400)
        self.assertAlmostEqual(given, 3600, delta=harness.WAIT_S)

    def test_a_restore_is_not_repeated(self):
        self.assertIn("may have been restored", self.cli(self.server.address, "topic", "restore", "t", status=1).err)
        self.assertEqual(self.server.changes, ["t"])


if __name__ == "__main__":
    harness.main()
