#!/usr/bin/env tests/python
"""Tiered topics on one node, with a folder as the object store: reads, retention, deletion, damage and outages."""

import glob
import json
import os
import random
import re
import shutil
import subprocess
import threading
import time

import grpc_client
import harness
import kafka_transactions
import kafka_wire
import record_batch
from grpc_client import pb
from kafka_wire import Error
from record_batch import Record

BATCH = 10  # records
SMALL = ("segment.bytes=64k", "local.retention.bytes=1")
SOON = (
    "broker.remote_delete_delay_ms=200",
    "broker.retention_check_interval_ms=100",
)  # a segment may close after its upload


def value_of(offset, size=1000):
    return str(offset).encode().ljust(size)


class Tiered(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.store = self.path("store")
        self.first_ms = int(time.time() * 1000) - 600000
        self.end = 0

    def start(self, *sets, fault=None):
        self.server = self.node(f"node{len(self.nodes)}", [*SOON, *sets], config=harness.with_store(self.folder))
        if fault:
            self.server.daemon, self.server.prefix = harness.FAULT_DAEMON, ["env", f"STREAMIT_FAULT={fault}"]
        self.server.start()
        self.client = self.enterContext(grpc_client.Client(self.server))

    def restart(self, meanwhile=lambda: None):
        self.assertEqual(self.server.stop(), 0)
        meanwhile()
        self.server.start()
        self.client = self.enterContext(grpc_client.Client(self.server))

    def ask(self, *args, **kwargs):
        return self.cli(self.server, *args, options=["--json"], **kwargs).json

    def fails(self, code, *args):
        return self.error(self.cli(self.server, *args, status=1), code)

    def create(self, *settings):
        self.ask("topic", "create", "t", *(f"--config={each}" for each in ("remote.storage.enable=true", *settings)))

    def alter(self, *settings):
        self.ask("topic", "alter", "t", "--yes", *(f"--config={each}" for each in settings))

    def produce(self, count, size=1000):
        """Each record has its offset as value, and a timestamp that follows from it."""
        for first in range(self.end, self.end + count, BATCH):
            records = [Record(value_of(i, size), timestamp=self.first_ms + i) for i in range(first, first + BATCH)]
            row = self.client.produce("t", 0, records)
            self.assertEqual((row.error.message, row.base_offset), ("", first))
        self.end += count

    def row(self, topic="t"):
        return self.ask("topic", "describe", topic)["partitions"][0]

    def wait_row(self, what, condition):
        harness.until(lambda: f"{what}: {self.row()}\n{self.server.log_text()}", lambda: condition(self.row()))

    def upload(self, trimmed_above=None):
        self.ask("topic", "upload", "t")
        if trimmed_above is not None:
            self.wait_row("local records are deleted", lambda row: row["local_start"] > trimmed_above)

    def check_records(self, start=0, topic="t"):
        out = self.cli(self.server, "consume", topic, "--from", "beginning", "--until-end").out
        self.assertEqual(list(map(int, out.split())), list(range(start, self.end)))

    def files(self, pattern="*.log", kind="logs"):
        return sorted(glob.glob(os.path.join(self.store, kind, "*", "*", pattern)))

    def fetch_error(self, offset):
        row = harness.until(
            "the fetch ends",
            lambda: (row := self.client.fetch("t", 0, offset, max_wait_ms=1000)).batches
            and row
            or row.HasField("error")
            and row,
        )
        return pb.ErrorCode.Name(row.error.code), row.error.message

    def conditions(self):
        return {each["condition"]: each["detail"] for each in json.loads(self.server.get("/ready")[1])["conditions"]}

    def wait_swept(self):
        """Until the store has only what the newest manifest names."""

        def state():
            [row] = self.ask("topic", "verify-remote", "t")["partitions"]
            return [len(self.files("*", "manifests")), len(self.files()), len(self.files("*.index"))], [
                1,
                row["objects"],
                row["objects"],
            ]

        harness.until(lambda: f"the store is swept: {state()}", lambda: (found := state())[0] == found[1])


class Reads(Tiered):
    def test_closed_segments_are_uploaded_and_read_after_a_restart(self):
        self.start()
        self.create(*SMALL)
        self.produce(1000)
        self.wait_row("closed segments are uploaded and deleted", lambda row: row["local_start"] == 960)
        self.produce(10)
        self.restart()
        self.check_records()
        self.assertLessEqual(self.row()["remote_end"], 1000, "the active segment waits for remote.upload.ms")
        self.assertEqual(
            [self.client.list_offset("t", 0, ms).offset for ms in (-2, 1, self.first_ms + 15, self.first_ms + 995)],
            [0, 0, 15, 995],
        )
        self.assertIn('"0 ', self.cli(self.server, "dump", "--records", self.files()[0], "--json").out)
        self.alter("remote.upload.ms=1s")
        self.wait_row("the active segment is uploaded", lambda row: row["remote_end"] == 1010)
        self.wait_swept()

    def test_the_blocks_that_follow_a_reader_are_fetched_ahead(self):
        self.start()
        self.create("segment.bytes=4M", "local.retention.bytes=1")
        self.ask("bench", "produce", "t", "--count", 1000, "--size", 5000, "--batch-bytes", "64k")
        self.upload(0)
        offset = 0
        while offset < 200:
            offset = self.client.fetch("t", 0, offset, max_wait_ms=1000).next_offset
        harness.until(
            "twice as much is fetched as was read",
            lambda: self.server.metric("streamit_remote_downloaded_bytes_total")
            > 2 * self.server.metric("streamit_remote_read_bytes_total"),
        )

    def test_a_restart_does_not_put_off_an_upload(self):
        self.start()
        self.create("remote.upload.ms=5m")
        self.produce(10)
        self.restart()
        self.wait_row("records from ten minutes ago are uploaded", lambda row: row["remote_end"] == 10)

    def test_many_readers_share_a_small_cache(self):
        self.start("broker.remote_cache_bytes=1M")
        self.create("segment.bytes=4M", "local.retention.bytes=1")
        self.produce(2500, 5000)
        self.upload(2000)
        readers = [
            harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    self.server.server,
                    "--json",
                    "consume",
                    "t",
                    "--from",
                    200 * i,
                    "--until-end",
                    "--quiet",
                ],
                stdout=subprocess.PIPE,
            )
            for i in range(8)
        ]
        cached, ended = [0], threading.Event()

        def watch():
            while not ended.wait(0.02):
                cached.append(self.server.metric("streamit_remote_cache_bytes"))

        watcher = threading.Thread(target=watch)
        watcher.start()
        counts = [json.loads(reader.communicate(timeout=harness.WAIT_S)[0])["records"] for reader in readers]
        ended.set()
        watcher.join()
        self.assertEqual(counts, [2500 - 200 * i for i in range(8)])
        self.assertLessEqual(max(cached), 1 << 20)

    def test_aborted_transactions_stay_hidden(self):
        self.start()
        self.create("segment.bytes=16k", "local.retention.bytes=1")
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        short, long, late = (
            kafka_transactions.Producer(wire, name, True).start() for name in ("short", "long", "late")
        )
        for i in range(20):  # one aborted transaction spans many objects
            long.write("t", 0, value_of(-1, 3000))
            short.write("t", 0, value_of(i, 3000))
            short.end(i % 2 == 0)
        self.assertEqual(self.row()["remote_end"], 0, "nothing of an open transaction is uploaded")
        long.end(False)
        long.wait_ended()
        short.wait_ended()
        stable = self.row()["log_end"]
        late.write("t", 0, value_of(-2, 20000))
        self.wait_row(
            "the ended transactions are remote", lambda row: row["local_start"] == row["remote_end"] == stable
        )
        self.restart()
        wire, values, offset = self.enterContext(kafka_wire.Connection(self.server.kafka)), [], 0
        while offset < stable:
            topics = [{"topic": "t", "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1}]}]
            answer = kafka_transactions.settled(
                wire, "Fetch", 12, isolation_level=1, session_epoch=-1, max_wait_ms=1000, min_bytes=1, topics=topics
            )
            row = answer["responses"][0]["partitions"][0]
            self.assertEqual((row["error_code"], row["log_start_offset"]), (Error.NONE, 0))
            values += kafka_transactions.visible(row)
            offset = max([offset] + [batch.next_offset for batch in kafka_wire.batches_of(row["records"])])
        self.assertEqual(list(map(int, values)), list(range(0, 20, 2)))

        # The log start, the local start, the last remote offset, and the next upload.
        for timestamp, expected in (-2, 0), (-4, stable), (-5, stable - 1), (-6, stable):
            answer = wire.call("ListOffsets", 11, topics=[{"name": "t", "partitions": [{"timestamp": timestamp}]}])
            self.assertEqual(answer["topics"][0]["partitions"][0]["offset"], expected, timestamp)

    def test_a_retry_of_an_uploaded_batch_is_not_stored_again(self):
        """A topic in memory loses its local log at a restart, so the producer is known only from the manifest."""
        self.start()
        self.create("storage=storage_memory")
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        producer = kafka_transactions.settled(
            wire, "InitProducerId", 4, transactional_id=None, producer_id=-1, producer_epoch=-1
        )["producer_id"]
        batches = [
            record_batch.encode(
                [Record(value_of(i), timestamp=self.first_ms)], producer_id=producer, producer_epoch=0, base_sequence=i
            )
            for i in range(3)
        ]

        def offset_of(batch):
            row = harness.until(
                "it is decided",
                lambda: (row := self.client.produce("t", 0, batch)).error.code != pb.UNAVAILABLE and row,
            )
            return pb.ErrorCode.Name(row.error.code), row.base_offset

        self.assertEqual(list(map(offset_of, batches[:2])), [("OK", 0), ("OK", 1)])
        self.upload()
        self.restart()
        self.assertEqual(list(map(offset_of, batches[1:])), [("IDEMPOTENT_REPLAY", 1), ("OK", 2)])
        self.end = 3
        self.check_records()


class Deletion(Tiered):
    def test_retention_drops_whole_objects(self):
        self.start()
        self.create(*SMALL)
        for _ in range(3):
            self.produce(50)
            self.upload()
        self.alter("retention.bytes=60000")
        self.wait_row("the two objects of the first segment are dropped", lambda row: row["log_start"] == 60)
        self.check_records(60)
        self.assertEqual(self.fetch_error(59)[0], "OFFSET_OUT_OF_RANGE")
        self.alter("retention.ms=1m")
        self.wait_row("all objects have expired", lambda row: (row["log_start"], row["remote_bytes"]) == (150, 0))
        self.wait_swept()
        self.assertEqual(self.files(), [])

    def test_delete_records_below_and_above_the_remote_end(self):
        self.start()
        self.create("segment.bytes=1M")
        self.produce(100)
        self.upload()
        self.produce(100)
        for before, remote_end in ((35, 100), (155, 160)):  # the second one splits a batch that is not uploaded
            self.ask("topic", "delete-records", "t", "--before", before)
            self.assertEqual([self.row()[key] for key in ("log_start", "remote_end")], [before, remote_end])
            self.check_records(before)
        self.upload()
        self.wait_swept()
        self.ask("topic", "restore", "t", "--as", "copy")
        self.check_records(155, "copy")

    def test_a_topic_that_is_deleted_during_an_outage_leaves_nothing(self):
        self.start()
        self.create(*SMALL)
        self.produce(200)
        self.upload()
        foreign = os.path.join(self.store, "logs", "other." + "0" * 32, "0", "kept")
        os.makedirs(os.path.dirname(foreign))
        shutil.copy(self.files()[0], foreign)
        os.rename(self.store, self.path("away"))
        self.ask("topic", "delete", "t")
        self.restart(lambda: os.rename(self.path("away"), self.store))
        self.server.wait_log("remote_objects_removed")
        self.server.wait_metric("streamit_remote_topics_deleting", 0)
        self.assertEqual(self.files("*") + self.files("*", "manifests"), [foreign])

    def test_turning_tiering_off_and_on(self):
        self.start()
        self.assertIn(
            "compact",
            self.fails(
                "INVALID_ARGUMENT",
                "topic",
                "create",
                "t",
                "--config=remote.storage.enable=true",
                "--config=cleanup.policy=compact",
            ),
        )
        self.create(*SMALL)
        self.fails("INVALID_ARGUMENT", "topic", "alter", "t", "--config=cleanup.policy=compact")
        self.produce(200)
        self.upload(150)
        self.assertIn(
            "remote.log.delete.on.disable",
            self.fails("INVALID_ARGUMENT", "topic", "alter", "t", "--config=remote.storage.enable=false"),
        )
        start, old = self.row()["local_start"], self.files()
        off = "--config=remote.storage.enable=false", "--config=remote.log.delete.on.disable=true"
        self.assertIn(f"deletes up to {start} of", self.cli(self.server, "topic", "alter", "t", *off).err)
        self.check_records(start)
        self.alter("remote.storage.enable=true")
        self.produce(200)
        self.upload(350)
        harness.until("the old objects are removed", lambda: not set(old) & set(self.files()))
        self.check_records(start)


class Restore(Tiered):
    def test_a_copy_keeps_the_objects_of_a_deleted_topic(self):
        self.start()
        self.create()
        self.produce(50)
        self.upload()
        self.ask("topic", "restore", "t", "--as", "copy")
        self.ask("topic", "create", "witness", "--config=remote.storage.enable=true")
        self.cli(self.server, "produce", "witness", data=b"1")
        self.ask("topic", "upload", "witness")
        for name in "t", "witness":  # they are removed in this order
            self.ask("topic", "delete", name)
        self.server.wait_log("remote_objects_removed")
        self.server.wait_metric("streamit_remote_topics_deleting", 1)
        self.check_records(topic="copy")
        self.fails("PRECONDITION", "topic", "restore", "t", "--take-over")
        self.ask("topic", "delete", "copy")
        harness.until("the store is empty", lambda: not self.files("*") + self.files("*", "manifests"))

    def test_an_upload_includes_new_settings_and_partitions(self):
        self.start()
        self.create()
        self.produce(50)
        self.upload()
        self.ask("topic", "alter", "t", "--partitions", 3, "--config=retention.ms=1d")
        self.upload()
        self.server.kill()
        self.start()
        restored = self.ask("topic", "restore", "t")
        self.assertEqual((len(restored["partitions"]), restored["old_settings"]["retention.ms"]), (3, "86400000"))

    def test_a_damaged_manifest_is_reported_and_not_taken_over(self):
        self.start("broker.remote_delete_delay_ms=1h")
        self.create()
        self.ask("topic", "alter", "t", "--partitions", 2)
        self.cli(self.server, "produce", "t", "--partition", 1, data=b"1")
        for _ in range(2):
            self.produce(50)
            self.upload()
        self.assertEqual(self.server.stop(), 0)
        with open(glob.glob(self.path("store", "manifests", "*", "0", "0000000002-*"))[0], "r+b") as file:
            file.write(b"damage")
        shutil.rmtree(glob.glob(self.path("store", "manifests", "*", "1"))[0])
        self.start()
        self.assertIn("t-0 ends at offset 50", self.fails("DATA_LOSS", "topic", "restore", "t", "--take-over"))
        warnings = self.cli(self.server, "topic", "restore", "t").err
        self.assertIn("t-0 ends at offset 50", warnings)
        self.assertIn("t-1 has objects, but no manifest", warnings)
        self.end = 50
        self.check_records()


class Memory(Tiered):
    def test_large_manifests_take_turns_and_are_not_decoded_whole(self):
        def peak_mib():
            return int(re.search(rb"VmHWM:\s+(\d+)", harness.read(f"/proc/{self.server.process.pid}/status"))[1]) >> 10

        self.start()
        self.create()
        self.produce(10)
        self.upload()
        [path] = self.files("*", "manifests")
        intact = harness.read(path)
        body = intact[6:] + b"\x42\0" * (1 << 20)  # a million empty objects
        with open(path, "wb") as file:
            file.write(intact[:2] + record_batch.crc32c(body).to_bytes(4, "big") + body)
        for partition in range(1, 7):
            folder = os.path.join(os.path.dirname(os.path.dirname(path)), str(partition))
            os.mkdir(folder)
            os.truncate(shutil.copy(path, folder), 40 << 20)
        before = peak_mib()
        self.assertEqual([topic["bytes"] for topic in self.ask("topic", "list-remote")["topics"]], [0])
        if not harness.SANITIZED:
            self.assertLess(peak_mib() - before, 100)
        self.assertEqual(self.server.stop(), 0)


class OnlyCopy(Tiered):
    def back_up(self, folder=""):
        self.restart(lambda: shutil.copytree(os.path.join(self.server.data_dir, folder), self.path("backup")))

    def go_back(self, folder=""):
        path = os.path.join(self.server.data_dir, folder)
        self.restart(lambda: (shutil.rmtree(path), shutil.copytree(self.path("backup"), path)))

    def check_kept(self, start=0):
        self.server.wait_log("remote_objects_kept")
        self.ask("topic", "restore", "t", "--as", "copy")
        self.check_records(start, "copy")

    def test_a_backup_sets_later_uploads_aside_and_uploads_again(self):
        self.start("broker.remote_delete_delay_ms=500")
        self.create(*SMALL)
        for _ in range(2):
            self.produce(100)
            self.upload()
        self.back_up()
        self.produce(200)
        self.upload()
        self.ask("topic", "delete-records", "t", "--before", 100)
        self.wait_swept()
        self.go_back()
        self.end = 200
        self.produce(10)
        self.upload()
        self.visible(self.server, "the object store has records that a partition has lost")
        self.check_records(100)
        self.end = 400
        self.check_kept(100)
        self.ask("topic", "delete", "t")
        self.check_records(100, "copy")
        self.ask("topic", "delete", "copy")
        harness.until("the store is empty", lambda: not self.files("*") + self.files("*", "manifests"))

    def test_an_old_cluster_state_keeps_the_versions_that_the_newest_manifest_keeps(self):
        self.start()
        self.create()
        self.produce(10)
        self.upload()
        self.back_up()
        objects, [manifest] = self.files(), self.files("*", "manifests")
        os.rename(manifest, self.path("away"))
        self.produce(20)
        self.upload()  # keeps version 1, which the manifest of the backup does not say
        os.rename(self.path("away"), manifest)
        self.go_back()
        self.end, before = 10, self.files()
        self.produce(10)
        self.upload()
        [newest] = set(self.files()) - set(before)
        self.ask("topic", "delete-records", "t", "--before", 20)
        harness.until("the store is swept", lambda: not os.path.exists(newest))
        self.assertLessEqual({manifest, *objects}, set(self.files("*", "manifests") + self.files()))

    def test_a_copy_that_a_backup_lacks_is_protected_when_it_is_restored_again(self):
        self.start()
        self.create()
        self.produce(10)
        self.upload()
        self.back_up()
        self.ask("topic", "restore", "t", "--as", "keep")
        self.go_back()
        self.ask("topic", "restore", "keep")
        self.ask("topic", "delete-records", "t", "--before", 10)
        harness.until("the store is swept", lambda: self.server.events("remote_objects_kept") or not self.files())
        self.check_records(topic="keep")

    def test_the_retention_of_an_old_cluster_state_deletes_nothing(self):
        self.start()
        self.create("retention.bytes=60000")
        self.produce(50)
        self.upload()
        self.back_up("metadata_local")
        self.alter("retention.bytes=-1")
        for _ in range(3):
            self.produce(50)
            self.upload()
        self.go_back("metadata_local")
        self.wait_row("the old retention applies", lambda row: row["log_start"] > 0)
        self.check_kept()

    def test_a_log_that_begins_above_the_remote_end_uploads_again(self):
        self.start("broker.remote_delete_delay_ms=1h")
        self.create(*SMALL)
        self.produce(10)
        self.upload()
        self.back_up("metadata_local")
        before = self.files("*") + self.files("*", "manifests")
        self.produce(200)
        self.upload(150)
        start = self.row()["local_start"]
        for path in set(self.files("*") + self.files("*", "manifests")) - set(before):
            os.remove(path)
        os.remove(os.path.join(os.path.dirname(self.server.segments("t", 0)[0]), "remote-state"))
        self.go_back("metadata_local")
        self.wait_row("the remote log begins again", lambda row: row["remote_end"] == 210 and row["log_start"] >= start)
        self.check_records(self.row()["log_start"])
        self.ask("topic", "restore", "t", "--as", "copy")
        self.end = 10
        self.check_records(topic="copy")

    def test_doctor_tells_records_that_were_set_aside_from_damage(self):
        def advice(condition):
            harness.until(f"/ready shows {condition}", lambda: condition in self.conditions())
            return re.findall(
                "verify-remote|delete-records|topic restore", self.cli(self.server, "doctor", status=1).out
            )

        self.start("broker.remote_delete_delay_ms=1h")
        self.create(*SMALL)
        self.produce(100)
        self.upload(0)
        self.restart(lambda: self.stray_manifest(50))
        self.produce(10)
        self.upload()
        self.assertEqual(advice("remote_set_aside"), ["topic restore"])
        self.restart(lambda: os.remove(self.files()[0]))
        self.assertEqual(self.fetch_error(0)[0], "DATA_LOSS")
        self.assertEqual(advice("remote_data"), ["verify-remote", "delete-records"])

    def test_a_deletion_leaves_the_objects_that_a_copy_reads(self):
        self.start()
        self.create()
        self.produce(50)
        self.upload()
        self.ask("topic", "restore", "t", "--as", "copy")
        self.ask("topic", "delete-records", "t", "--before", 50)
        harness.until("the store is swept", lambda: self.server.events("remote_objects_kept") or not self.files())
        self.check_records(topic="copy")

    def test_a_take_over_leaves_later_uploads_of_the_old_cluster(self):
        self.start("broker.remote_delete_delay_ms=1h")
        self.create()
        for _ in range(2):
            self.produce(50)
            self.upload()
        self.server.kill()
        objects, late = self.files(), self.files("*", "manifests")[1]
        os.rename(late, self.path("away"))
        self.start()
        self.ask("topic", "restore", "t", "--take-over")
        os.renames(self.path("away"), late)  # a sweep may have removed the empty folder
        harness.until(
            "the store is swept", lambda: self.server.events("remote_objects_kept") or self.files() != objects
        )
        self.assertEqual((self.files(), os.path.exists(late)), (objects, True))

    def stray_manifest(self, version):
        with open(
            os.path.join(os.path.dirname(self.files("*", "manifests")[0]), f"{version:010}-0-{0:016x}"), "wb"
        ) as file:
            file.write(b"stray")

    def test_a_stray_manifest_does_not_use_up_the_versions(self):
        self.start()
        self.create(*SMALL)
        self.produce(100)
        self.upload()
        self.restart(lambda: self.stray_manifest(2**63 - 2))
        self.produce(100)
        self.upload(150)
        self.restart()
        self.check_records()

    def test_a_deletion_leaves_the_objects_that_a_copy_reads_in_a_taken_folder(self):
        self.start()
        self.create()
        self.produce(50)
        self.upload()
        [old] = self.ask("topic", "list-remote")["topics"]
        self.server.kill()
        self.start("broker.remote_delete_delay_ms=1h")
        self.ask("topic", "restore", "t", "--take-over")
        self.ask("topic", "restore", "t", "--as", "copy", "--id", old["id"])
        self.ask("topic", "delete-records", "t", "--before", 50)
        self.server.sets.remove("broker.remote_delete_delay_ms=1h")
        self.restart()
        harness.until("the store is swept", lambda: self.server.events("remote_objects_kept") or not self.files())
        self.check_records(topic="copy")

    def test_a_log_that_begins_again_leaves_the_folders_that_it_has_taken(self):
        self.start()
        self.create()
        self.produce(50)
        self.upload()
        self.server.kill()
        before = self.files("*", "manifests")
        self.start("broker.remote_delete_delay_ms=1h")
        self.ask("topic", "restore", "t", "--take-over")
        self.produce(10)
        self.upload()
        self.server.sets.remove("broker.remote_delete_delay_ms=1h")
        self.restart(lambda: [os.remove(path) for path in set(self.files("*", "manifests")) - set(before)])
        self.ask("topic", "delete-records", "t", "--before", 60)
        harness.until("the store is swept", lambda: self.server.events("remote_objects_kept"))
        self.assertLessEqual(set(before), set(self.files("*", "manifests")))

    def test_a_deleted_topic_leaves_nothing_that_was_set_aside(self):
        """Versions are kept twice, and only the second time with a manifest that can be copied."""
        self.start()
        self.create()
        self.produce(10)
        self.upload()
        self.restart(lambda: self.stray_manifest(5))
        self.produce(10)
        self.upload()
        self.back_up()
        self.produce(20)
        self.upload()
        self.go_back()
        self.end = 20
        self.produce(10)
        self.upload()
        self.assertEqual(len(self.ask("topic", "list-remote")["topics"]), 2)
        self.ask("topic", "delete", "t")
        harness.until("the store is empty", lambda: not self.files("*") + self.files("*", "manifests"))

    def test_stopped_uploads_keep_the_uploaded_records_and_retention(self):
        self.start()
        self.create(*SMALL)
        self.produce(200)
        self.upload(150)
        self.alter("remote.log.copy.disable=true")
        self.produce(200)
        self.assertIn("remote.log.copy.disable", self.fails("PRECONDITION", "topic", "upload", "t"))
        self.check_records()
        self.assertEqual(self.row()["remote_end"], 200)
        self.alter("retention.bytes=100000")
        self.wait_row("records that were never uploaded expire", lambda row: row["log_start"] == 300)
        self.assertEqual(self.row()["remote_bytes"], 0)
        self.alter("remote.log.copy.disable=false")
        self.upload()
        self.check_records(300)


class Faults(Tiered):
    def test_another_folder_is_an_outage(self):
        """The folder is an empty mount point, for example."""
        self.start()
        self.create(*SMALL)
        self.produce(200)
        self.upload(150)
        self.restart(lambda: (os.rename(self.store, self.path("away")), os.mkdir(self.store)))
        before = self.row()
        self.produce(200)
        self.visible(self.server, "the object store is down, or is not that of the cluster")
        self.visible(self.server, "a tiered partition cannot upload")
        self.assertIn(f"{self.store} is not the object store of this cluster", self.conditions()["object_store"])
        self.assertEqual(self.fetch_error(0)[0], "UNAVAILABLE")
        self.assertEqual(len(self.client.read("t", 0, 200)), 200)
        self.assertLessEqual(self.row()["local_start"], before["remote_end"])
        self.assertEqual((self.files("*"), self.server.metric("streamit_remote_damage_total")), ([], 0))
        os.rename(self.path("away"), self.store)
        self.wait_row("the uploads go on", lambda row: row["local_start"] > 300)
        self.check_records()
        harness.until("/ready shows nothing", lambda: not self.conditions())

    def test_a_damaged_object_is_never_served(self):
        self.start()
        self.create(*SMALL)
        for _ in range(5):
            self.produce(50)
            self.upload()
        self.produce(100)
        self.upload(250)
        logs, indexes = self.files(), self.files("*.index")

        def damage():
            for path, position in (
                (logs[0], 20000),
                (logs[1], 7),
                (indexes[2], 10),
            ):  # a value, a base offset, an index
                with open(path, "r+b") as file:
                    file.seek(position)
                    file.write(b"\xa5")
            os.remove(logs[3])

        self.restart(damage)
        starts = [int(os.path.basename(path).split("-")[0]) for path in logs]
        for start, end in zip(starts[:4], starts[1:]):
            code, message = self.fetch_error(start + 1)
            self.assertEqual(code, "DATA_LOSS")
            self.assertIn(f"t-0: offsets {start} to {end - 1} ", message)
        self.visible(self.server, "an object in the store is missing or corrupted")
        self.ask("topic", "delete-records", "t", "--before", starts[4])
        self.check_records(starts[4])

    def test_pages_are_restored_and_a_lost_one_stops_no_upload(self):
        self.start(fault="tiering.small_pages:EIO")
        self.create("segment.bytes=16k", "local.retention.bytes=1")
        for _ in range(6):
            self.produce(10)
            self.upload()
        self.wait_swept()
        self.ask("topic", "restore", "t", "--as", "copy")
        self.check_records(topic="copy")
        pages = self.files("*.page")
        self.assertEqual([int(os.path.basename(path).split("-")[0]) for path in pages], [20, 40])
        os.remove(pages[0])
        self.ask("topic", "delete-records", "t", "--before", 20)
        self.produce(10)
        self.upload()
        self.assertIn("offsets 20 to 39", self.fetch_error(20)[1])
        self.ask("topic", "delete-records", "t", "--before", 40)
        self.check_records(40)

    def test_a_missing_manifest_is_reported_until_it_is_back(self):
        self.start()
        self.create(*SMALL)
        self.produce(200)
        self.upload(150)
        self.wait_swept()
        [path] = self.files("*", "manifests")
        os.rename(path, self.path("away"))
        self.assertEqual(self.fetch_error(0)[0], "UNAVAILABLE")
        self.assertIn("the manifest " + os.path.basename(path), self.server.wait_log("remote_damage")["message"])
        os.rename(self.path("away"), path)
        self.check_records()

    def test_a_corrupted_batch_is_not_uploaded(self):
        self.start()
        self.create()
        self.produce(100)
        with open(self.server.segments("t", 0)[0], "r+b") as file:
            file.seek(55000)
            file.write(b"damage")
        self.assertRegex(self.fails("DATA_LOSS", "topic", "upload", "t"), r"offsets? 50\b")
        self.server.wait_log("log_damaged")
        self.assertEqual(self.files(), [])

    def test_a_wrong_epoch_at_the_remote_end_costs_no_later_records(self):
        self.start()
        self.create()
        self.produce(10)
        self.upload()
        self.produce(20)

        def damage():
            with open(self.server.segments("t", 0)[0], "r+b") as file:
                file.seek(15)
                file.write(b"\x01")

        self.restart(damage)
        self.server.wait_log("log_damaged")
        self.assertEqual(
            ([record.offset for record in self.client.read("t", 0, 20)], self.server.events("log_renewed")),
            (list(range(20, 30)), []),
        )

    def test_an_old_cluster_state_takes_the_newest_manifest(self):
        self.start()
        self.create(*SMALL)
        self.produce(100)
        self.upload()
        metadata = os.path.join(self.server.data_dir, "metadata_local")
        self.restart(lambda: shutil.copytree(metadata, self.path("backup")))
        for _ in range(3):
            self.produce(100)
            self.upload()
        self.upload(350)
        self.restart(lambda: (shutil.rmtree(metadata), shutil.copytree(self.path("backup"), metadata)))
        self.server.wait_log("remote_log_adopted")
        self.wait_swept()
        self.check_records()

    def test_uploads_go_on_without_a_manifest_when_its_records_are_deleted(self):
        self.start()
        self.create(*SMALL)
        self.produce(100)
        self.upload(0)
        self.wait_swept()
        objects = self.files("*")
        os.remove(*self.files("*", "manifests"))
        self.produce(10)
        self.assertIn("manifest", self.fails("DATA_LOSS", "topic", "upload", "t"))
        harness.until(
            "the deletion is accepted",
            lambda: self.cli(self.server, "topic", "delete-records", "t", "--before", 60, status=None).status == 0,
        )
        harness.until(
            "the upload works", lambda: self.cli(self.server, "topic", "upload", "t", status=None).status == 0
        )
        self.server.wait_log("remote_objects_kept")
        self.assertLess(set(objects), set(self.files("*")))
        self.check_records(60)

    def test_a_missing_manifest_is_replaced_if_the_local_log_has_all_records(self):
        """The log has more segments than one change normally uploads, and its start splits a batch."""
        self.start()
        self.create("segment.bytes=16k")
        self.produce(700)
        self.upload()
        self.ask("topic", "delete-records", "t", "--before", 15)
        self.wait_swept()
        objects = self.files("*")

        def lose():
            for path in self.files("*", "manifests"):
                os.remove(path)

        for meanwhile in lose, lambda: self.restart(lose):
            meanwhile()
            self.produce(10)
            self.upload()
        self.server.wait_log("remote_log_rebuilt")
        self.server.wait_log("remote_objects_kept")
        self.assertLess(set(objects), set(self.files("*")))
        self.assertEqual((self.server.events("remote_log_set_aside"), self.conditions()), ([], {}))
        self.ask("topic", "restore", "t", "--as", "copy")
        self.check_records(15, "copy")

    def test_manifests_with_any_content_do_no_harm(self):
        """Their checksums are right, so the decoder and everything behind it sees them."""
        self.start()
        self.create(*SMALL)
        self.produce(200)
        self.upload()
        self.wait_swept()
        [path], rng = self.files("*", "manifests"), random.Random(harness.seed())
        intact, codes = harness.read(path), set()
        self.server.stop()
        self.start()
        for i in range(1000 if harness.FULL else 60):
            body = bytearray(intact[6:])
            body[rng.randrange(len(body))] = rng.choice([0, 1, 127, rng.randrange(256)])
            with open(path, "wb") as file:
                file.write(intact[:2] + record_batch.crc32c(bytes(body)).to_bytes(4, "big") + body)
            self.ask("topic", "list-remote")
            restored = self.cli(self.server, "topic", "restore", "t", "--as", f"copy{i}", status=None)
            codes.add(restored.status)
            if restored.status == 0:
                self.client.fetch(f"copy{i}", 0, 100, max_wait_ms=100)
                self.assertIn(
                    self.cli(self.server, "topic", "verify-remote", f"copy{i}", "--records", status=None).status, (0, 1)
                )
        self.assertEqual(codes, {Error.NONE, Error.OFFSET_OUT_OF_RANGE})
        self.assertEqual(self.server.stop(), 0)


if __name__ == "__main__":
    harness.main()
