"""Writes data with every feature, and checks that another version reads it."""

import base64
import json
import os
import re
import subprocess

import grpc_client
import harness
import kafka_queue
import queue_states
import record_batch
from cluster import ClusterCase
from grpc_client import pb

FOLDERS = os.path.join(harness.ROOT, "tests", "upgrade", "folders")
# An archive becomes older than any of these times. Producers are forgotten by the time since the start.
SETS = ["broker.offsets_retention_ms=36500d", "broker.compaction_interval_ms=20ms"]
# So that an archive has snapshots of the metadata, and one of the producers of a partition.
SNAPSHOTS = ["plugins.metadata_local.snapshot_log_commands=4"], ["plugins.metadata_raft.snapshot_log_entries=16"]
BATCHES, REMEMBERED = 1100, 5
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
SMALL = ("--config", "segment.bytes=16k", "--config", "retention.ms=-1")
COMPACT = ("cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01", "delete.retention.ms=36500d")
MEMBERS = ("partition", "offset", "timestamp", "key", "key_base64", "value", "value_base64", "headers")
WRITTEN_MS = 1700000000000


class Folders(ClusterCase):
    """`servers` is whatever cli() takes: a node, or the addresses of a cluster."""

    def lines(self, servers, topic, records, *args):
        data = "".join(json.dumps(record) + "\n" for record in records).encode()
        self.cli(servers, "produce", topic, "--format", "json", *args, data=data)

    def read(self, servers, topic, *args):
        """Records as a client gets them, with the members that the first version had."""
        out = self.cli(servers, "consume", topic, "--until-end", "--format", "json", *args)
        rows = [
            {name: row[name] for name in MEMBERS if name in row}
            for row in map(json.loads, out.out.splitlines())
            if "offset" in row
        ]
        return sorted(rows, key=lambda row: (row["partition"], row["offset"]))

    def everything(self, servers, topic):
        return self.read(servers, topic, "--from", "beginning")

    def last_values(self, servers):
        """What a compacted topic is for. Compaction may go on at any time, so the records themselves are not
        compared."""
        values = {row["key"]: row["value"] for row in self.everything(servers, "compacted")}
        return {key: value for key, value in values.items() if value is not None}

    def settings(self, servers, topic):
        out = self.cli(servers, "topic", "describe", topic, options=["--json"]).json
        return {
            "partitions": len(out["partitions"]),
            "log_start": [row["log_start"] for row in out["partitions"]],
            "config": {key: row["value"] for key, row in out["config"].items() if row["source"] == "topic"},
        }

    def level(self, servers):
        return self.cli(servers, "cluster", "describe", options=["--json"]).json["feature_level"]

    def queue(self, servers):
        out = self.cli(servers, "group", "describe", "workers", options=["--json"]).json
        return {
            "partitions": [
                {name: row[name] for name in ("topic", "committed", "unfinished", "dead")} for row in out["partitions"]
            ],
            "config": {key: row["value"] for key, row in out["config"].items() if row["source"] == "group"},
        }

    def batch(self, producer, sequence):
        """A batch of an idempotent producer; its offset will be the sequence."""
        record = record_batch.Record(value=b"%d" % sequence, timestamp=WRITTEN_MS + sequence)
        return record_batch.encode([record], producer_id=producer, producer_epoch=0, base_sequence=sequence)

    # ---- writing

    def write(self, servers, leader, replication, restart):
        """Everything that a version stores in its own way. @param leader  topic -> the node that leads its partition 0
        @param restart  in a cluster, another leader epoch begins  @return written.json"""

        def create(topic, partitions, *args):
            self.cli(
                servers,
                "topic",
                "create",
                topic,
                "--partitions",
                partitions,
                "--replication",
                replication,
                *SMALL,
                *args,
            )

        self.cli(
            servers, "group", "alter", "workers", "--config", "share.delivery.count.limit=7"
        )  # early, so that a snapshot has it
        create("mixed", 2)
        for number, codec in enumerate(CODECS):
            if number == 3:
                restart()
            self.lines(
                servers,
                "mixed",
                [
                    {
                        "partition": i % 2,
                        "timestamp": WRITTEN_MS + 1000 * number + i,
                        "key": f"k{i}" if i % 3 else None,
                        "value": f"{codec} {i} ".ljust(900, "v") if i % 7 else None,
                        "headers": [{"name": "codec", "value": codec}] * (i % 3),
                    }
                    for i in range(40)
                ],
                "--keep-partitions",
                "--compression",
                codec,
            )
        self.cli(servers, "topic", "delete-records", "mixed", "--partition", 1, "--before", 5)
        create("stamped", 1, "--config", "message.timestamp.type=LogAppendTime")
        self.cli(servers, "produce", "stamped", data=b"a\nb\nc\n")
        self.cli(servers, "consume", "stamped", "--group", "readers", "--from", "beginning", "--count", 2)
        create("compacted", 1, *(word for setting in COMPACT for word in ("--config", setting)))
        for round_ in range(10):
            self.lines(
                servers,
                "compacted",
                [
                    {"key": f"k{i}", "value": None if round_ == i else f"{round_} {i} ".ljust(900, "v")}
                    for i in range(20)
                ],
            )
        harness.until("the topic is compacted", lambda: len(self.everything(servers, "compacted")) <= 100)
        create("jobs", 1)
        create("failed", 1)
        queue_states.half_done(
            self, servers, leader("jobs").kafka, "workers", "jobs", f"{queue_states.DEAD_LETTER_TOPIC}=failed"
        )
        queue_states.wait_for(self, servers, "workers", unfinished=2, dead=1)
        create("exact", 1)
        with grpc_client.Client(leader("exact")) as client:
            producer, batches = client.api.InitProducer(pb.InitProducerRequest()).producer_id, []
            for sequence in range(BATCHES):
                batch = self.batch(producer, sequence)
                batches.append(
                    [
                        base64.b64encode(batch).decode(),
                        client.produce("exact", 0, batch, acks=pb.ACKS_QUORUM).base_offset,
                    ]
                )
        return {
            "records": {
                topic: self.everything(servers, topic) for topic in ("mixed", "stamped", "exact", "jobs", "failed")
            },
            "settings": {
                topic: self.settings(servers, topic)
                for topic in ("mixed", "stamped", "exact", "compacted", "jobs", "failed")
            },
            "queue": self.queue(servers),
            "last_values": self.last_values(servers),
            "producer": producer,
            "batches": batches[-REMEMBERED:],
        }

    def archive(self, kind, node, written, *others):
        """Store the folder of a node that has ended, and other folders of the test."""
        version = re.match(
            r"streamitd (\S+)",
            subprocess.run([harness.DAEMON, "--version"], capture_output=True, text=True, check=True).stdout,
        )[1]
        path = os.path.join(FOLDERS, f"{version}-{kind}.tar.xz")
        self.assertFalse(os.path.exists(path), "an archive of a released version is never changed")
        with open(self.path("written.json"), "w", encoding="utf-8") as file:
            json.dump(written, file)
        os.rename(node.data_dir, self.path("data"))
        named = subprocess.run(["grep", "-rlF", self.folder, "written.json", "data", *others], cwd=self.folder)
        self.assertEqual(named.returncode, 1, "an archive has no path of the machine that wrote it")
        subprocess.run(
            [
                "tar",
                "--create",
                "--xz",
                "--sparse",
                "--owner=0",
                "--group=0",
                "--file",
                path,
                "-C",
                self.folder,
                "written.json",
                "data",
                *others,
            ],
            check=True,
        )

    # ---- reading

    def extract(self, path, node):
        subprocess.run(["tar", "--extract", "--no-same-owner", "--file", path, "-C", self.folder], check=True)
        os.rename(self.path("data"), node.data_dir)
        return json.loads(harness.read(self.path("written.json")))

    def check(self, servers, leader, written):
        """Everything is there, and the state of producers and groups goes on."""
        for topic, records in written["records"].items():
            self.assertEqual(self.everything(servers, topic), records, topic)
        for topic, settings in written["settings"].items():
            self.assertEqual(self.settings(servers, topic), settings, topic)
        self.assertEqual(self.last_values(servers), written["last_values"])
        if "queue" in written:  # from version 0.3.0 on
            self.assertEqual(self.queue(servers), written["queue"])
        with grpc_client.Client(leader("exact")) as client:
            for batch, offset in written["batches"]:
                row = client.produce("exact", 0, base64.b64decode(batch))
                self.assertEqual((pb.ErrorCode.Name(row.error.code), row.base_offset), ("IDEMPOTENT_REPLAY", offset))
            self.assertNotEqual(client.api.InitProducer(pb.InitProducerRequest()).producer_id, written["producer"])

    def write_on(self, servers, leader, written):
        """Add to every topic, as its clients would. `written` then has that too."""
        self.assertEqual([row["value"] for row in self.read(servers, "stamped", "--group", "readers")], ["c"])
        if "queue" in written:
            with kafka_queue.Worker(leader("jobs").kafka, "workers", ["jobs"]) as worker:
                got = worker.take(6)
                self.assertEqual(
                    sorted((job.offset, job.count) for job in got), [(1, 2), (4, 2), (6, 1), (7, 1), (8, 1), (9, 1)]
                )
                self.assertEqual(len(worker.acknowledge(got)), 6)
            written["queue"]["partitions"][0].update(committed=10, unfinished=0)
        with grpc_client.Client(leader("exact")) as client:
            sequence = written["batches"][-1][1] + 1
            batch = self.batch(written["producer"], sequence)
            row = client.produce("exact", 0, batch)
            self.assertEqual((row.error.message, row.base_offset), ("", sequence))
            written["batches"] = [*written["batches"][1:], [base64.b64encode(batch).decode(), sequence]]
        for topic, records in written["records"].items():
            if topic != "exact":
                self.cli(servers, "produce", topic, "--partition", 0, data=b"new\n")
            after = self.everything(servers, topic)
            self.assertEqual(
                [row["value"] for row in after if row not in records], [str(sequence) if topic == "exact" else "new"]
            )
            self.assertEqual(len(after), len(records) + 1)
            written["records"][topic] = after
        self.lines(servers, "compacted", [{"key": "k1", "value": "new"}])
        written["last_values"]["k1"] = "new"
        self.cli(servers, "topic", "create", "later")
