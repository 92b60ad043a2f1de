#!/usr/bin/env tests/python
"""Moving a topic to another storage instance on one node, and an instance with a folder of its own."""

import json
import os
import shutil
import subprocess

import grpc_client
import harness
import kafka_queue
import kafka_transactions
import kafka_wire
import moves
from kafka_wire import Error
from moves import BATCH, add_disk, copies, value_of
from record_batch import Record

SOON = ("broker.retention_check_interval_ms=50", "broker.compaction_interval_ms=20", "broker.reopen_min_ms=20")


class StorageMoveCase(moves.MoveCase):
    def start(self, *sets, **kwargs):
        self.server = add_disk(self.node(sets=[*SOON, *sets], **kwargs)).start()
        self.client = self.enterContext(grpc_client.Client(self.server))

    def restart(self, end=harness.Node.stop):
        end(self.server)
        self.client = self.enterContext(grpc_client.Client(self.server.start()))

    def fill(self, batches=20):
        stream = moves.Stream(self.server)
        for _ in range(batches):
            stream.send(self.client)
        return stream

    def row(self):
        return self.ask("topic", "describe", "t")["partitions"][0]

    def refused(self, code, *args):
        return self.error(self.cli(self.server, "topic", "alter", *args, status=1), code)


class Moves(StorageMoveCase):
    def test_there_and_back_under_load(self):
        self.start()
        self.create("segment.bytes=16k")
        stream = self.fill()
        epoch = self.row()["leader_epoch"]
        stream.start()
        for storage in ("disk2", "storage_memory", "storage_mmap", "disk2"):
            self.move(storage, "--allow-data-loss")
            self.wait_moved(storage)
            stream.wait()
        stream.stop()
        self.assertEqual(self.row()["leader_epoch"], epoch)
        self.server.wait_metric("streamit_replicas_to_move", 0)
        self.restart(harness.Node.kill)
        stream.check()
        self.assertEqual(copies(self.server), {"disk2"})
        self.cli(None, "dump", "--verify", self.server.partition_dir("t", 0, "disk2"))

    def test_a_worker_keeps_its_locks_and_follows_a_log_that_was_lost(self):
        self.start("broker.offsets_partitions=1")
        self.create()
        self.fill(2)
        self.assertEqual(
            kafka_queue.set_settings(self.server.kafka, "g", {"share.auto.offset.reset": "earliest"}), Error.NONE
        )
        with kafka_queue.Worker(self.server.kafka, "g", ["t"]) as worker:
            held = worker.take(BATCH)
            self.move("storage_memory", "--allow-data-loss")
            self.wait_moved("storage_memory")
            held += worker.take(BATCH)
            self.assertEqual([d.offset for d in worker.acknowledge(held)], list(range(2 * BATCH)))
        self.restart()
        self.fill(3)
        with kafka_queue.Worker(self.server.kafka, "g", ["t"]) as worker:
            self.assertEqual([(d.offset, d.count) for d in worker.take(3 * BATCH)], [(i, 1) for i in range(3 * BATCH)])

    def test_acknowledgements_wait_for_syncs_of_the_new_storage(self):
        self.start()
        self.create("storage=storage_memory")
        stream = self.fill()
        self.move("disk2", "--config=flush.policy=commit")
        stream.start()
        self.wait_moved("disk2")
        stream.wait()
        stream.stop()
        names = ("streamit_storage_syncs_total", "streamit_storage_journal_syncs_total")
        self.assertGreaterEqual(sum(self.server.metric(name + '{storage="disk2"}') for name in names), 2)
        stream.check()

    def test_progress_is_shown_and_the_old_name_cancels(self):
        self.start()
        self.create()
        stream = self.fill()
        self.begin_slowly(self.server, "disk2")
        left = self.row()["bytes"] - len(stream.batch(0))
        harness.until(
            "one batch is counted",
            lambda: self.replicas() == [{"node": 1, "storage": "storage_mmap", "bytes_to_move": left}],
        )
        self.assertRegex(
            self.cli(self.server, "topic", "describe", "t").out,
            r"STILL-IN-STORAGE +BYTES-TO-MOVE\n *0 +1 +storage_mmap ",
        )
        self.assertEqual(copies(self.server), {"storage_mmap", "disk2"})
        self.move("storage_mmap")
        self.wait_moved("storage_mmap")
        self.assertNotIn("BYTES-TO-MOVE", self.cli(self.server, "topic", "describe", "t").out)
        stream.check()

    def test_all_partitions_move_although_the_node_restarts(self):
        """The first one has a row in the note then, and the others must be searched for."""
        self.start()
        self.ask("topic", "create", "t", "--partitions=3")
        stream = self.fill()
        for partition in (1, 1, 2, 2):
            self.client.produce("t", partition, [b"more"])
        self.begin_slowly(self.server, "disk2")
        self.ask("topic", "alter", "t", "--partitions=4")
        self.restart()
        stream.check()
        self.assertEqual([replica["storage"] for replica in self.replicas()], ["storage_mmap"] * 3 + ["disk2"])
        self.rate("")
        self.wait_moved("disk2")
        stream.check()
        self.assertEqual([record.value for record in self.client.read("t", 2)], [b"more"] * 2)

    def test_records_are_deleted_during_a_move(self):
        self.start()
        self.create("segment.bytes=16k")
        stream = self.fill()
        for storage, start in (("disk2", 3), ("storage_mmap", 12 * BATCH + 5)):  # in the copied batch, and behind it
            self.begin_slowly(self.server, storage)
            self.ask("topic", "delete-records", "t", f"--before={start}")
            self.rate("")
            self.wait_moved(storage)
            self.restart()
            stream.check(start)
        self.ask("topic", "delete-records", "t", "--before=end")
        self.move("disk2")
        self.wait_moved("disk2")
        self.restart()
        self.assertEqual(self.client.produce("t", 0, [b"next"]).base_offset, stream.acked)

    def test_the_topic_is_deleted_during_a_move(self):
        self.start()
        self.create()
        self.fill()
        self.begin_slowly(self.server, "disk2")
        self.ask("topic", "delete", "t")
        self.assertEqual(copies(self.server), set())
        self.create("storage=disk2")
        self.fill().check()

    def test_compaction_waits_for_the_move(self):
        self.start()
        self.create(
            "cleanup.policy=compact",
            "segment.bytes=16k",
            "delete.retention.ms=0",
            "min.cleanable.dirty.ratio=0",
            "min.compaction.lag.ms=1d",
        )
        self.ask("topic", "create", "other", "--config=cleanup.policy=compact", "--config=segment.bytes=16k")

        def bury(topic):
            for _ in range(4):
                self.client.produce(topic, 0, [Record(bytes(9000), key=b"filler")])

        def keys():
            return {record.key for record in self.client.read("t", 0, sparse=True)}

        self.client.produce("t", 0, [Record(b"old", key=b"gone")])
        self.client.produce("t", 0, [Record(None, key=b"gone")])
        bury("t")
        self.begin_slowly(self.server, "disk2")  # the copy has the old value
        self.ask("topic", "alter", "t", "--config=min.compaction.lag.ms=0", "--yes")
        bury("other")
        self.server.wait_log("compacted", topic="other")
        self.assertEqual(self.server.events("compacted", topic="t"), [])
        self.rate("")
        self.wait_moved("disk2")
        harness.until("the key is compacted away", lambda: keys() == {b"filler"})
        self.move("storage_mmap")  # now with gaps, and a checkpoint
        self.wait_moved("storage_mmap")
        self.assertIn("compaction-point", os.listdir(self.server.partition_dir("t", 0)))
        self.restart()
        self.assertEqual(keys(), {b"filler"})

    def test_transactions_span_a_move_of_their_topic_and_of_their_coordinator(self):
        self.start()
        self.create()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        early, good, bad = (kafka_transactions.Producer(wire, name, True).start() for name in ("early", "good", "bad"))
        for producer in (early, good, bad):
            producer.write("t", 0, f"{producer.id} 1".encode())
        early.end(False)
        for topic in ("t", "__transaction_state"):
            self.move("disk2", topic=topic)
            self.wait_moved("disk2", topic=topic)
        for producer in (good, bad):
            producer.write("t", 0, f"{producer.id} 2".encode())
            producer.end(producer is good)
        harness.until("all have ended", lambda: self.row()["last_stable"] == 8)
        self.restart()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        topics = [{"topic": "t", "partitions": [{"fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
        answer = kafka_transactions.settled(
            wire, "Fetch", 12, isolation_level=1, session_epoch=-1, max_wait_ms=60000, min_bytes=1, topics=topics
        )
        self.assertEqual(kafka_transactions.visible(answer["responses"][0]["partitions"][0]), [b"good 1", b"good 2"])
        self.assertIn(
            "not durable",
            self.refused("UNSUPPORTED", "__transaction_state", "--config=storage=storage_memory", "--allow-data-loss"),
        )

    def test_a_tiered_topic_keeps_its_remote_records(self):
        self.start(config=harness.with_store(self.folder))
        self.create("remote.storage.enable=true", "segment.bytes=16k", "local.retention.bytes=1")
        stream = self.fill()
        harness.until("records are only in the store", lambda: self.row()["local_start"] > 0)
        self.move("disk2")
        self.wait_moved("disk2")
        self.assertIn("remote-state", os.listdir(self.server.partition_dir("t", 0, "disk2")))
        self.restart()
        for _ in range(20):
            stream.send(self.client)
        harness.until("uploads continue", lambda: self.row()["local_start"] > 20 * BATCH)
        stream.check()

    def test_a_topic_that_has_not_left_memory_is_empty_after_a_restart(self):
        self.start()
        self.create("storage=storage_memory")
        self.fill()
        epoch = self.row()["leader_epoch"]
        self.begin_slowly(self.server, "disk2")
        self.restart()
        self.rate("")
        self.wait_moved("disk2")
        self.assertEqual(self.client.produce("t", 0, [b"first"]).base_offset, 0)
        self.assertGreater(self.row()["leader_epoch"], epoch, "consumers notice the loss")

    def test_a_commit_waits_for_the_end_of_a_move_out_of_memory(self):
        self.start()
        self.create("storage=storage_memory")
        self.fill()
        self.begin_slowly(self.server, "disk2")
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        producer = kafka_transactions.Producer(wire, "id", True).start()
        producer.write("t", 0, b"v")
        answer = wire.call("EndTxn", 5, **producer.names(), committed=True)
        self.assertEqual(answer["error_code"], 51, "CONCURRENT_TRANSACTIONS: a power failure would tear the commit")
        self.rate("")
        self.wait_moved("disk2")
        self.assertEqual(producer.end(True), [0])

    def test_a_restart_after_a_move_to_memory_fails_the_open_transactions(self):
        self.start()
        self.create()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        early, late = (kafka_transactions.Producer(wire, name, name == "early").start() for name in ("early", "late"))
        for producer in (early, late):
            producer.write("t", 0, b"v")
        self.restart()  # this loses nothing
        self.move("storage_memory", "--allow-data-loss")
        self.wait_moved("storage_memory")
        early.wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        self.assertEqual(early.end(True), [0])
        self.restart()
        late.wire = self.enterContext(kafka_wire.Connection(self.server.kafka))
        late.write("t", 0, b"v")
        self.assertEqual(late.end(True), [59])

    def test_kafka_moves_a_topic_only_to_durable_storage(self):
        self.start()
        self.create()
        stream = self.fill()
        wire = self.enterContext(kafka_wire.Connection(self.server.kafka))

        def alter(storage):
            resource = {"resource_type": 2, "resource_name": "t", "configs": [{"name": "storage", "value": storage}]}
            return wire.call("IncrementalAlterConfigs", 1, resources=[resource])["responses"][0]

        self.assertIn("--allow-data-loss", alter("storage_memory")["error_message"])
        self.assertEqual(alter("disk2")["error_code"], Error.NONE)
        self.wait_moved("disk2")
        stream.check()


class Obstacles(StorageMoveCase):
    def test_refusals(self):
        self.start()
        self.create("flush.policy=commit")
        self.assertIn('no storage instance "disk3"', self.refused("NOT_FOUND", "t", "--config=storage=disk3"))
        self.assertIn(
            "never syncs", self.refused("UNSUPPORTED", "t", "--config=storage=storage_memory", "--allow-data-loss")
        )
        self.assertIn(
            "--allow-data-loss",
            self.refused("PRECONDITION", "t", "--config=storage=storage_memory", "--config=flush.policy=onroll"),
        )
        self.assertIn("name an instance", self.refused("UNSUPPORTED", "t", "--config=storage="))
        self.assertIn("name an instance", self.refused("UNSUPPORTED", "--defaults", "--config=storage=disk2"))
        self.assertEqual(self.ask("topic", "describe", "t")["config"]["storage"]["value"], "storage_mmap")

    def test_the_new_storage_is_too_small(self):
        self.start("plugins.storage_memory.bytes_max=1M")
        self.create("segment.bytes=256k")
        for _ in range(8):
            self.client.produce("t", 0, [bytes(150000)])
        self.move("storage_memory", "--allow-data-loss")
        self.visible(self.server, "a topic cannot move to its new storage")
        self.assertIn(
            "t-0 to storage storage_memory", self.server.events("move_blocked", code="DISK_FULL")[0]["message"]
        )
        self.assertIn("move_blocked", self.cli(self.server, "doctor", options=["--json"], status=1).out)
        self.assertEqual(self.client.produce("t", 0, [b"more"]).base_offset, 8)
        self.ask("topic", "delete-records", "t", "--before=8")
        self.wait_moved("storage_memory")
        harness.until("the condition ends", lambda: json.loads(self.server.get("/ready")[1])["conditions"] == [])
        self.assertEqual([record.value for record in self.client.read("t", 0, 8)], [b"more"])

    def test_corruption_is_not_copied(self):
        self.start()
        self.create("segment.bytes=16k")
        self.fill()
        self.begin_slowly(self.server, "disk2")
        with open(self.server.segments("t", 0)[1], "r+b") as file:
            file.seek(1000)
            file.write(b"damage")
        self.rate("")
        self.server.wait_log("move_blocked")
        self.server.wait_log("partition_offline", code="DATA_LOSS")
        harness.until("the copy is removed", lambda: copies(self.server) == {"storage_mmap"})
        self.assertEqual(self.client.read("t", 0, 0, end=BATCH)[0].value, value_of(0))

    def test_an_unknown_copy_in_the_target_is_not_overwritten(self):
        self.start()
        self.create()
        stream = self.fill()
        unknown = shutil.copytree(self.server.partition_dir("t", 0), self.server.partition_dir("t", 0, "disk2"))
        self.move("disk2")
        self.assertIn("unknown copy", self.server.wait_log("move_blocked")["message"])
        self.assertEqual(copies(self.server), {"storage_mmap", "disk2"})
        shutil.rmtree(unknown)
        self.wait_moved("disk2")
        stream.check()

    def test_a_replica_in_memory_does_not_count_as_synced(self):
        self.start()
        self.create("storage=storage_memory")
        self.fill()
        self.begin_slowly(self.server, "disk2")
        self.ask("topic", "alter", "t", "--config=flush.policy=commit")
        self.assertEqual(self.client.produce("t", 0, [b"early"]).replicas_synced, 0)
        self.rate("")
        self.wait_moved("disk2")
        self.assertEqual(self.client.produce("t", 0, [b"late"]).replicas_synced, 1)

    def test_the_default_policy_follows_the_storage(self):
        def policy():
            return self.ask("topic", "describe", "t")["config"]["flush.policy"]["value"]

        def synced():
            return self.client.produce("t", 0, [b"x"], acks=grpc_client.pb.ACKS_QUORUM).replicas_synced

        self.start()
        self.create("storage=storage_memory")
        self.fill()
        self.assertEqual((policy(), synced()), ("onroll", 0))

        self.begin_slowly(self.server, "disk2")
        self.assertEqual(synced(), 0, "a producer does not wait for the end of the move")
        self.rate("")
        self.wait_moved("disk2")
        self.assertEqual((policy(), synced()), ("commit", 1))

        self.move("storage_memory", "--allow-data-loss")
        self.wait_moved("storage_memory")
        self.assertEqual((policy(), synced()), ("onroll", 0))

    def test_two_copies_without_the_note_are_both_kept(self):
        self.start()
        self.create()
        stream = self.fill()
        self.begin_slowly(self.server, "disk2")
        self.server.kill()
        os.unlink(os.path.join(self.server.data_dir, "metadata_local", "note-places"))
        self.assertIn(
            "which copy is current is missing",
            self.server.start().wait_log("partition_offline", code="DATA_LOSS")["message"],
        )
        self.assertEqual(self.server.stop(), 0)
        self.assertEqual(copies(self.server), {"storage_mmap", "disk2"})
        shutil.rmtree(self.server.partition_dir("t", 0, "disk2"))
        self.server.start()
        self.rate("")
        self.wait_moved("disk2")
        stream.check()


class Folder(StorageMoveCase):
    def setUp(self):
        super().setUp()
        self.disk = self.path("disk")
        os.mkdir(self.disk)
        self.start(f"plugins.disk2.folder={self.disk}")
        self.create()
        self.stream = self.fill()
        self.move("disk2")
        self.wait_moved("disk2")

    def refusal(self, node):
        """A start and --check refuse the configuration with the same words, which this returns."""
        started, checked = (self.daemon(*node.args()[1:], *check) for check in ([], ["--check"]))
        self.assertEqual((started.status, checked.status), (2, 2), (started, checked))
        words = json.loads(started.err.splitlines()[-1])["message"]
        self.assertIn(words[-40:], checked.err)
        return words

    def test_the_node_does_not_start_without_its_disk(self):
        self.assertEqual(copies(self.server), set())
        self.assertEqual(self.server.stop(), 0)
        self.cli(None, "dump", "--verify", os.path.join(self.disk, "t-0"))
        os.rename(self.disk, self.path("unmounted"))
        self.assertIn("mount its disk", self.refusal(self.server))
        os.mkdir(self.disk)
        self.assertIn("is not the folder of disk2", self.refusal(self.server))
        self.assertEqual(os.listdir(self.disk), [])
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(f'node: {{ node_id = 1; data_dir = "{self.server.data_dir}"; }};')
        self.assertIn(
            "storage_folder", self.cli(None, "doctor", "--config", file.name, options=["--json"], status=1).out
        )
        self.server.sets.pop()
        self.assertIn(f"are in {self.disk}: set plugins.disk2.folder", self.refusal(self.server))
        self.server.sets.append(
            f"plugins.disk2.folder={self.path('unmounted')}"
        )  # the disk may get another mount point
        self.server.start()
        self.stream.check()

    def test_a_folder_belongs_to_one_instance(self):
        self.assertEqual(self.server.stop(), 0)
        self.assertIn("another node or instance", self.refusal(add_disk(self.node("other", self.server.sets))))
        self.assertIn("absolute path", self.refusal(add_disk(self.node("other", ["plugins.disk2.folder=disk"]))))

    def test_a_folder_is_not_nested_and_has_no_foreign_partitions(self):
        self.assertEqual(self.server.stop(), 0)
        os.makedirs(self.path("mine", "backup-1"))
        os.symlink(self.server.data_dir, self.path("link"))
        for folder, words in (
            (os.path.join(self.disk, "t-0"), "is inside"),
            (self.server.data_dir, "is inside"),
            (self.path("link", "metadata_local"), "is inside"),
            (self.path("mine"), "choose an empty folder"),
        ):
            self.server.sets.append(f"plugins.storage_mmap.folder={folder}")
            self.assertIn(words, self.refusal(self.server))
            self.server.sets.pop()

    def test_two_new_folders_do_not_overlap(self):
        os.makedirs(self.path("new", "inner"))
        os.mkdir(self.path("newer"))
        os.symlink(self.path("new"), self.path("link"))

        def node(*folders):
            return add_disk(
                self.node(
                    "other",
                    [
                        f"plugins.{instance}.folder={self.path(folder)}"
                        for instance, folder in zip(("disk2", "storage_mmap"), folders)
                    ],
                )
            )

        for folders in ("new", "new"), ("new", "link"), ("new", "new/inner"), ("new/inner", "new"):
            self.assertIn("overlaps the folder of", self.refusal(node(*folders)))
            self.assertEqual((os.listdir(self.path("new")), os.listdir(self.path("new", "inner"))), (["inner"], []))
        self.assertEqual(node("new", "newer").start().stop(), 0)

    def test_a_check_finds_a_new_folder_that_the_node_may_not_write(self):
        os.mkdir(self.path("new"), 0o555)
        node = add_disk(self.node("other", [f"plugins.disk2.folder={self.path('new')}"]))
        os.makedirs(node.data_dir, exist_ok=True)
        checked = subprocess.run(
            [*harness.OBEY_MODES, *node.args(), "--check"],
            capture_output=True,
            text=True,
            timeout=harness.WAIT_S,
            check=False,
        )
        self.assertEqual(checked.returncode, 2, checked)
        self.assertIn(f"cannot write to {self.path('new')}: Permission denied", checked.stderr)

    def test_an_instance_that_has_partitions_gets_a_folder_only_with_them(self):
        self.move("storage_mmap")
        self.wait_moved("storage_mmap")
        self.assertEqual(self.server.stop(), 0)
        os.mkdir(self.path("new"))
        self.server.sets.append(f"plugins.storage_mmap.folder={self.path('new')}")
        self.assertIn("move its content", self.refusal(self.server))
        shutil.move(self.server.partition_dir("t", 0), self.path("new"))
        self.server.start()
        self.stream.check()

    def test_only_an_empty_instance_can_be_taken_out(self):
        self.server.stop()
        self.assertIn("no instance disk2", self.refusal(harness.Node(self.folder)))
        text = harness.read(self.server.config).decode()
        with open(
            self.server.config, "w", encoding="utf-8"
        ) as file:  # a reload could not drop an instance that --set names
            file.write(text.replace('file = "storage_mmap.so";', f'file = "storage_mmap.so"; folder = "{self.disk}";'))
        self.server.sets.pop()
        self.begin_slowly(self.server.start(), "storage_mmap")
        shutil.copy(harness.CONFIG, self.server.config)
        self.assertIn("no instance disk2", self.error(self.cli(self.server, "reload", status=1), "CONFIG"))
        self.rate("")
        self.server.wait_metric("streamit_replicas_to_move", 0)
        harness.until("the old copy is deleted", lambda: os.listdir(self.disk) == ["folder-id"])
        self.assertIn("removed", self.cli(self.server, "reload").out)
        shutil.rmtree(self.disk)  # as if it were unmounted
        self.restart()
        self.stream.check()

    def test_an_instance_in_memory_stays_until_its_replicas_have_left(self):
        self.move("storage_memory", "--allow-data-loss")
        self.wait_moved("storage_memory")
        self.begin_slowly(self.server, "disk2")
        text = harness.read(self.server.config).decode()
        with open(self.server.config, "w", encoding="utf-8") as file:
            file.write(text.replace("storage_memory: { };", ""))
        self.assertIn(
            "storage_memory cannot be removed", self.error(self.cli(self.server, "reload", status=1), "CONFIG")
        )
        self.rate("")
        self.server.wait_metric("streamit_replicas_to_move", 0)
        self.assertIn("removed", self.cli(self.server, "reload").out)
        self.stream.check()


if __name__ == "__main__":
    harness.main()
