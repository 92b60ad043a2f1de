#!/usr/bin/env tests/python
"""A tiered topic on three nodes under load, while nodes and the object store fail; then a restore into a new cluster.

`Folder`, `FullDisks` and `Memory` use objects_folder. `Radosgw` uses a real S3 server, behind a proxy that delays,
cuts, changes and refuses requests.
"""

import os
import subprocess
import tempfile
import time

import harness
import http_proxy
import s3
from cluster_load import LoadCase
from kafka_load import KafkaLoad, idempotent_producer

SETTINGS = ("remote.storage.enable=true", "segment.bytes=64k", "local.retention.bytes=1")
STEPS = ("object", "index", "manifest", "commit", "remove")


class Tiered(LoadCase):
    """A subclass has configured, keys, store_down and store_up."""

    def start(self, *sets, **kwargs):
        self.all = self.cluster(sets=["broker.remote_delete_delay_ms=500", *sets], **kwargs)
        for node in self.nodes:
            node.config = self.configured(node.config)
        self.all.start().wait_voters()

    def begin(self, *settings, **kwargs):
        self.start(**kwargs)
        self.running = self.load(self.all, *(f"--config={each}" for each in (*SETTINGS, *settings)))
        self.wait_trimmed()

    def wait_trimmed(self):
        """Until all that is stored now is only in the object store."""
        ends = [row["log_end"] for row in self.all.partitions("t")]
        harness.until(
            lambda: f"the local logs begin above {ends}: {self.all.partitions('t')}",
            lambda: all(row["local_start"] > end for row, end in zip(self.all.partitions("t"), ends)),
        )

    def kill_leader(self):
        leader = self.all.leader("t", 0)
        leader.kill()
        self.wait_trimmed()
        leader.start()
        self.all.wait_in_sync("t")

    def kill_leader_during_an_outage(self):
        self.store_down()
        leader = self.all.leader("t", 0)
        leader.kill()
        self.running.wait_acked()
        leader.start()
        self.all.wait_in_sync("t")
        self.store_up()
        self.wait_trimmed()

    def replace_disk(self):
        node, uploaded = self.all.leader("t", 1), self.all.partitions("t")[1]["remote_end"]
        node.kill()
        node.wipe()
        since = len(node.logs())
        node.start()
        self.assertGreaterEqual(node.wait_log("log_renewed", since, topic="t", partition=1)["log_start"], uploaded)
        self.all.wait_in_sync("t")
        self.all.wait_voters()

    def read(self):
        out = self.cli(
            self.all.servers, "consume", "t", "--from", "beginning", "--until-end", "--format", "%p %o %v"
        ).out
        return sorted(
            (int(partition), int(offset), value) for partition, offset, value in map(str.split, out.splitlines())
        )

    def check_swept(self):
        def state():
            objects = sum(
                row["objects"]
                for row in self.cli(self.all.servers, "--json", "topic", "verify-remote", "t").json["partitions"]
            )
            keys = self.keys()
            return [sum(key.startswith(folder) for key in keys) for folder in ("manifests/", "logs/")], [3, 2 * objects]

        harness.until(
            lambda: f"the store has only what the manifests name: {state()}", lambda: (found := state())[0] == found[1]
        )

    def finish(self):
        """Check the history and the store. Then lose all data folders, and restore the topic."""
        self.all.wait_in_sync("t")
        self.assertEqual(self.running.finish(), [])
        self.cli(self.all.servers, "topic", "upload", "t")
        self.check_swept()
        self.cli(self.all.servers, "topic", "verify-remote", "t", "--records")
        records = self.read()
        self.assertEqual([node.events("remote_damage") for node in self.nodes], [[], [], []])
        for node in self.nodes:
            self.assertEqual(node.stop(), 0)
            node.wipe()
        self.all.start().wait_voters()
        self.cli(self.all.servers, "topic", "restore", "t", "--take-over")
        self.cli(self.all.servers, "produce", "t", "--partition", 2, data=b"new")
        self.assertEqual(self.read(), [*records, (2, records[-1][1] + 1, "new")])
        self.all.wait_in_sync("t")
        self.cli(self.all.servers, "topic", "delete", "t")
        harness.until(
            "the store is empty", lambda: not [key for key in self.keys() if key.startswith(("manifests/", "logs/"))]
        )


class InFolder(Tiered):
    def configured(self, config):
        return harness.with_store(self.folder, config)

    def keys(self):
        return [
            os.path.relpath(os.path.join(here, name), self.path("store"))
            for here, _, names in os.walk(self.path("store"))
            for name in names
            if not name.startswith("~")
        ]

    def store_down(self):
        os.rename(self.path("store"), self.path("away"))

    def store_up(self):
        os.rename(self.path("away"), self.path("store"))


class Folder(InFolder):
    def test_followers_take_a_remote_log_that_was_rebuilt(self):
        def run(*args, **kwargs):
            return self.cli(self.all.servers, *args, **kwargs)

        self.start("broker.retention_check_interval_ms=100")
        run(
            "topic",
            "create",
            "t",
            "--replication",
            3,
            "--config=remote.storage.enable=true",
            "--config=segment.bytes=16k",
        )
        for _ in range(2):
            run("produce", "t", data=b"x" * 10000)
        run("topic", "upload", "t")
        os.rename(os.path.join(self.path("store"), "manifests"), self.path("away"))
        run("produce", "t", data=b"x" * 10000)
        run("topic", "upload", "t")
        self.all.leader("t", 0).wait_log("remote_log_rebuilt")
        records = self.read()
        run("topic", "alter", "t", "--config=local.retention.bytes=1")
        harness.until(
            "each replica trims below its new base", lambda: all(len(node.segments("t", 0)) == 1 for node in self.nodes)
        )
        self.all.leader("t", 0).kill()
        run("produce", "t", data=b"new")
        run("topic", "upload", "t")
        self.assertEqual(self.read(), [*records, (0, 3, "new")])

    def test_an_outage_and_a_new_disk(self):
        self.begin()
        self.kill_leader_during_an_outage()
        self.replace_disk()
        self.finish()


class FullDisks(InFolder):
    def test_uploads_free_the_disks_while_a_producer_retries(self):
        if not harness.own_mounts():
            self.skipTest("this machine does not let us mount")
        self.all = self.cluster(sets=["broker.disk_slowdown_ms=500"])
        for node in self.nodes:
            node.config = self.configured(node.config)
            os.mkdir(node.data_dir)
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "streamit-test", node.data_dir], check=True)
            self.addCleanup(subprocess.run, ["umount", "--lazy", node.data_dir], check=True)
        self.all.start().wait_voters()
        self.cli(self.all.servers, "topic", "create", "t", "--replication", 3, "--config=remote.storage.enable=true")
        self.all.wait_in_sync("t")
        self.store_down()
        producer, errors = idempotent_producer(self.all), []
        for i in range(6000):
            producer.produce(
                "t", str(i).encode().ljust(10000), on_delivery=lambda error, _: error and errors.append(error)
            )
        harness.until(
            "a leader has found its disk full", lambda: any(node.events("replica_reported") for node in self.nodes)
        )
        since = time.monotonic()
        producer.flush(3)
        self.assertLessEqual(self.all.partitions("t")[0]["leader_epoch"], 3 + 3 * (time.monotonic() - since) // 10)
        self.store_up()
        self.assertEqual((producer.flush(harness.WAIT_S), errors), (0, []))
        self.assertEqual([int(value) for _, _, value in self.read()], list(range(6000)))

    def test_uploads_free_the_disks_of_full_followers(self):
        """The leader has more records above the high watermark than the followers can store."""
        if not harness.own_mounts():
            self.skipTest("this machine does not let us mount")
        self.all = self.cluster(
            sets=[
                "broker.disk_slowdown_ms=0",
                "broker.disk_check_interval_ms=100",
                "broker.retention_check_interval_ms=200",
                "plugins.replication_isr.replica_lag_max_ms=3000",
            ]
        )
        for node in self.nodes:
            node.config = self.configured(node.config)
            os.mkdir(node.data_dir)
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "streamit-test", node.data_dir], check=True)
            self.addCleanup(subprocess.run, ["umount", "--lazy", node.data_dir], check=True)
        self.all.start().wait_voters()
        self.cli(self.all.servers, "topic", "create", "t", "--replication", 3, "--config=remote.storage.enable=true")
        self.all.wait_in_sync("t")
        leader = self.all.leader("t", 0)
        followers = [node for node in self.nodes if node is not leader]
        for node in followers:
            subprocess.run(["mount", "-o", "remount,size=20m", node.data_dir], check=True)
        self.store_down()
        self.cli(leader, "produce", "t", "--acks", "leader", "--size", 100000, "--count", 500)
        harness.until(
            "the followers lack space",
            lambda: all(node.events("disk_low") or node.events("disk_full") for node in followers),
        )
        harness.until("the followers have left the ISR", lambda: self.all.partitions("t")[0]["isr"] == [leader.id])
        self.store_up()
        harness.until("all records are replicated", lambda: self.all.partitions("t")[0]["high_watermark"] == 500)
        self.all.wait_in_sync("t")
        harness.until("the followers have room", lambda: all(node.events("disk_room") for node in followers))


class Memory(InFolder):
    def test_each_restart_loses_the_local_log(self):
        self.begin("storage=storage_memory")
        self.kill_leader()
        self.replace_disk()
        self.finish()


class Radosgw(Tiered):
    load_class = KafkaLoad

    @classmethod
    def setUpClass(cls):
        cls.server = s3.Radosgw(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="streamit-test-"))).start()
        cls.addClassCleanup(cls.server.stop)

    def setUp(self):
        super().setUp()
        self.proxy, self.prefix = http_proxy.Proxy(self.server.endpoint), os.path.basename(self.folder)
        self.addCleanup(self.proxy.down)

    def configured(self, config):
        return harness.with_store(
            self.folder, config, self.server.config(endpoint=self.proxy.endpoint, prefix=self.prefix)
        )

    def keys(self):
        return [key[len(self.prefix) + 1 :] for key in self.server.objects(self.prefix + "/")]

    def store_down(self):
        self.server.kill()

    def store_up(self):
        self.server.start()

    def test_a_kill_after_each_step_and_bad_requests(self):
        self.begin()
        faults = [
            self.proxy.fault(kind, "PUT", r"\.log", times=2)
            for kind in ("status", "cut_request", "cut_response", "flip_request")
        ]
        faults.append(self.proxy.fault("delay", "PUT", "manifests/", times=2, seconds=1))
        for step in STEPS:
            node = self.all[1]
            node.stop()
            node.daemon, node.prefix = harness.FAULT_DAEMON, ["env", f"STREAMIT_FAULT=tiering.after_{step}:kill"]
            node.start()
            harness.until(
                f"node 1 leads, and dies after the step {step}",
                lambda node=node: self.all.ask("topic", "elect-leaders", timeout_ms=1000)
                and False
                or node.process.poll() is not None,
            )
            self.assertEqual(node.kill(), -9)
            node.daemon, node.prefix = harness.DAEMON, []
            node.start()
        self.wait_trimmed()
        self.assertEqual([fault.hits for fault in faults], [2] * len(faults))
        reads = [self.proxy.fault(kind, "GET", r"\.log") for kind in ("cut_response", "status")]
        reads.append(self.proxy.fault("flip_response", "GET", r"/0/0{20}-.*\.log"))
        self.finish()
        self.assertEqual([fault.hits for fault in reads], [1] * len(reads))

    def test_a_paused_leader_an_outage_and_a_new_disk(self):
        self.begin(patient=False)
        leader = self.all.leader("t", 0)
        late = self.proxy.fault("delay", "PUT", "manifests/.*/0/", seconds=3)
        harness.until("the leader writes a manifest", lambda: late.hits)
        leader.pause()
        harness.until("another node leads", lambda: self.all.leader("t", 0) is not leader)
        self.wait_trimmed()
        leader.resume()
        self.all.wait_in_sync("t")
        self.kill_leader_during_an_outage()
        self.replace_disk()
        self.finish()

    def test_an_unclean_election_keeps_what_was_uploaded(self):
        self.start()
        self.cli(
            self.all.servers,
            "topic",
            "create",
            "t",
            "--replication",
            2,
            "--config=min.insync.replicas=1",
            "--config=unclean.leader.election.enable=true",
            *(f"--config={each}" for each in SETTINGS),
        )
        [row] = self.all.wait_in_sync("t")
        leader, [follower] = self.all[row["leader"]], [
            self.all[each] for each in row["replicas"] if each != row["leader"]
        ]
        self.cli(self.all.servers, "produce", "t", data=b"both")
        follower.stop()
        self.cli(self.all.servers, "produce", "t", data=b"uploaded")
        self.cli(self.all.servers, "topic", "upload", "t")
        self.cli(self.all.servers, "produce", "t", data=b"lost")
        leader.kill()
        follower.start()
        self.cli(self.all.servers, "produce", "t", data=b"new")
        leader.start()
        self.all.wait_in_sync("t")
        follower.stop()
        self.assertEqual(self.read(), [(0, 0, "both"), (0, 1, "uploaded"), (0, 2, "new")])


if __name__ == "__main__":
    harness.main(mounts=True)
