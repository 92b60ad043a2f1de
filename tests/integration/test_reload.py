#!/usr/bin/env tests/python
"""`streamit reload`: plugin instances are added, removed and replaced while applications go on. A reload that fails
changes nothing."""

import contextlib
import json
import os
import shutil
import signal
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

import harness
import kafka_wire
from both_wires import Applications
from client_driver import Driver
from cluster import ClusterCase
from grpc_client import Client, pb
from kafka_wire import Error

PLUGINS = os.path.join(harness.BUILD, "lib", "streamit")
MOODY = f'file = "{os.path.join(harness.BUILD, "tests", "plugins", "moody.so")}";'
GRPC = 'file = "transport_grpc.so"; host = "127.0.0.1"; port = 0;'
KAFKA = 'file = "transport_kafka.so"; host = "127.0.0.1"; port = 0;'
HTTP = 'host = "127.0.0.1"; port = 0;'
BASE = {
    "storage_mmap": "",
    "metadata_local": "",
    "replication_none": "",
    "coordinator_sticky": "",
    "transport_grpc": GRPC,
    "transport_kafka": KAFKA,
    "metrics_prom": HTTP,
}
# Options that only a new instance can use.
OTHER = {
    "transport_grpc": GRPC + "gather_us = 1;",
    "transport_kafka": KAFKA + "gather_us = 1;",
    "metrics_prom": HTTP + "queries_max = 99;",
}
RANGE = {"coordinator_sticky": None, "coordinator_range": ""}


def accepts(address):
    with socket.socket() as probe:
        return probe.connect_ex((address.split(":")[0], int(address.split(":")[1]))) == 0


class ReloadCase(harness.TestCase):
    def write(self, broker="", node="", **changes):
        """Write the configuration: BASE with other options of some instances. None removes one."""
        rows = [f"{name}: {{ {text} }};" for name, text in {**BASE, **changes}.items() if text is not None]
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(f"node: {{ {node} }}; broker: {{ {broker} }}; plugins: {{ {' '.join(rows)} }};")
        return self.path("node.cfg")

    def start(self, **changes):
        self.it = self.node(config=self.write(**changes), ports=False)
        self.it.kafka_options = {}
        self.options = []
        return self.it.start()

    def ask(self, *words, status=0):
        return self.cli(self.it, *words, "--json", status=status, options=self.options)

    def reload(self, *words, status=0, **changes):
        """Returns the instances that are not unchanged, with their actions."""
        self.write(**changes)
        self.result = self.ask("reload", *words, status=status)
        if status != 0:
            self.error(self.result, "PRECONDITION")
        self.reasons = {row["instance"]: row["reason"] for row in self.result.json["changes"]}
        return {row["instance"]: row["action"] for row in self.result.json["changes"] if row["action"] != "unchanged"}

    def settle(self):
        """A node takes the next reload only after the old instances have stopped."""
        self.ask("reload", "--dry-run", status=None)

    def refused(self, words, **changes):
        before = self.plugins()
        self.write(**changes)
        self.assertIn(words, self.error(self.ask("reload", status=1), "CONFIG"))
        self.settle()
        self.assertEqual(self.plugins(), before)

    def plugins(self):
        return {row["instance"]: row for row in self.ask("plugin", "list").json["plugins"]}

    def conditions(self):
        return {each["condition"] for each in json.loads(self.it.get("/ready")[1])["conditions"]}

    def added_address(self, instance):
        return self.it.wait_log("plugin_added", instance=instance)["address"]


class Listeners(ReloadCase):
    def usage(self):
        self.settle()
        folder = f"/proc/{self.it.process.pid}"

        names = []
        for task in os.listdir(f"{folder}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended since the listing
                names.append(harness.read(f"{folder}/task/{task}/comm"))

        return {
            "descriptors": len(os.listdir(f"{folder}/fd")),
            "threads": sum(name.startswith((b"grpc", b"kafka", b"MHD", b"http")) for name in names),
        }

    def memory(self):
        self.settle()
        return int(harness.read(f"/proc/{self.it.process.pid}/statm").split()[1])

    def test_applications_do_not_notice_replacements(self):
        node = self.start()
        self.ask("topic", "create", "t", "--partitions", "2")
        applications = Applications(self, node, "t", [node])
        rounds, warm = (200, 20) if harness.FULL else (10, 5)  # at first, each arena of malloc grows to its peak
        for number in range(rounds):
            changes = {} if number % 2 else {**OTHER, **RANGE}
            gone, come = reversed(RANGE) if number % 2 else RANGE
            self.assertEqual(
                self.reload(**changes), {**dict.fromkeys(OTHER, "replaced"), gone: "removed", come: "added"}
            )
            if number % 5 == 4:
                applications.wait_progress()
            if number + 1 == warm:
                memory = self.memory()
        applications.finish()
        self.assertEqual(self.plugins()["transport_kafka"]["generation"], rounds + 1)
        self.assertEqual(self.conditions(), set())
        if not harness.SANITIZED:
            print(f"memory: {self.memory() / memory:.2f} x that after {warm} rounds")
            self.assertLess(self.memory(), 1.1 * memory)
        self.assertEqual(node.stop(), 0)

    def test_clients_come_and_go_on_all_ports(self):
        """The check of each reload has a copy of every socket for a moment, also of those that the node closes then."""

        def come_and_go(instance, request):
            host, port = node.listeners[instance].split(":")
            while not ended.wait(0.01):
                with contextlib.ExitStack() as clients, contextlib.suppress(ConnectionResetError, BrokenPipeError):
                    for _ in range(8):
                        client = clients.enter_context(socket.create_connection((host, int(port)), harness.WAIT_S))
                        client.setsockopt(
                            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                        )  # close sends a reset
                        client.sendall(request)
                    client.recv(1)
                served.add(instance)

        core = {"core": GRPC.replace("grpc", "grpc_core")}
        node, ended, served = self.start(**core), threading.Event(), set()
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        requests = {
            "transport_grpc": preface,
            "core": preface,
            "transport_kafka": kafka_wire.encode_request("ApiVersions", 0, {}),
            "metrics_prom": b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n",
        }
        with ThreadPoolExecutor(len(requests)) as pool:
            threads = [pool.submit(come_and_go, *each) for each in requests.items()]
            try:
                for number in range(100 if harness.FULL else 8):
                    self.write(**core, **(OTHER if number % 4 == 3 else {}))
                    node.process.send_signal(signal.SIGHUP)
                    harness.until(
                        f"reload {number} has ended",
                        lambda n=number: len(node.events("reloaded")) > n or node.process.poll(),
                    )
            finally:
                ended.set()
        self.assertEqual(([thread.exception() for thread in threads], served), ([None] * len(requests), set(requests)))
        self.assertEqual(node.stop(), 0)

    def test_a_producer_connects_again_without_a_backoff(self):
        node = self.start()
        self.ask("topic", "create", "t")
        driver = Driver(node.server, backoff_min_ms=3600000, backoff_max_ms=3600000)
        self.addCleanup(driver.kill)
        driver.ok("producer", delivery_timeout_ms=36000000)
        driver.ok("topic", "t")
        for changes in OTHER, {}, None:
            driver.ok("send", 1, 0, "a")
            driver.ok("flush", harness.WAIT_S * 1000)
            if changes is not None:
                self.reload(**changes)
                self.settle()
        self.assertEqual([report[0] for report in driver.reports().values()], ["OK"] * 3)

    def test_a_waiting_member_gets_no_error(self):
        node = self.start()
        self.ask("topic", "create", "t")
        with Client(node) as client:
            self.ask("group", "reset", "--group", "g", "--topic", "t", "--to", "end")  # then the coordinator is ready
            request = pb.PollAssignmentRequest(group="g", topics=["t"], session_timeout_ms=300000)
            joined = client.api.PollAssignment(request)
            request.MergeFrom(
                pb.PollAssignmentRequest(
                    member_id=joined.member_id, member_epoch=joined.member_epoch, owned=joined.assigned
                )
            )
            self.assertEqual(len(joined.assigned), 1)
            in_flight = 'streamit_grpc_calls_in_flight{listener="transport_grpc"}'
            harness.until("the join has ended", lambda: node.metric(in_flight) == 0)
            waiting = client.api.PollAssignment.future(request)
            harness.until("the poll waits", lambda: node.metric(in_flight) == 1)
            self.reload(**OTHER)
            self.assertEqual(
                waiting.result(harness.WAIT_S),
                pb.PollAssignmentResponse(member_id=joined.member_id, member_epoch=joined.member_epoch, unchanged=True),
            )

    def test_replacements_leave_no_descriptor_and_no_thread(self):
        node = self.start()
        node.get("/metrics")
        before = self.usage()
        calls = node.metric("streamit_http_requests_total")
        for changes in OTHER, {}, OTHER:
            self.reload(**changes)
        harness.until(
            lambda: f"{self.usage()} is at most {before}",
            lambda: all(count <= before[key] for key, count in self.usage().items()),
        )
        self.assertGreater(node.metric("streamit_http_requests_total"), calls, "counters go on")

    def test_a_listener_is_added_moved_renamed_and_removed(self):
        node = self.start()
        self.assertEqual(self.reload(outside=KAFKA, metrics_log=""), {"outside": "added", "metrics_log": "added"})
        address = self.added_address("outside")
        port = address.split(":")[1]

        def advertised():
            self.settle()
            with kafka_wire.Connection(address) as wire:
                return [(row["host"], row["port"]) for row in wire.call("Metadata", 9, topics=[])["brokers"]]

        self.assertEqual(advertised(), [("127.0.0.1", int(port))])
        self.assertFalse(accepts(f"127.0.0.2:{port}"))
        wide = f'file = "transport_kafka.so"; host = "0.0.0.0"; port = {port}; advertised_host = "kafka.example";'
        self.assertEqual(self.reload(outside=wide), {"outside": "replaced", "metrics_log": "removed"})
        self.assertEqual(self.reasons["outside"], "plugins.outside.host has changed")
        self.assertEqual(advertised(), [("kafka.example", int(port))])
        self.assertTrue(accepts(f"127.0.0.2:{port}"))
        self.assertEqual(self.reload(renamed=wide), {"outside": "removed", "renamed": "added"})
        self.assertEqual(advertised(), [("kafka.example", int(port))])
        self.assertEqual(self.reload(), {"renamed": "removed"})
        self.settle()
        self.assertFalse(accepts(address))
        self.assertEqual(
            [name for name in node.metrics() if name.startswith("streamit_kafka_connections{")],
            ['streamit_kafka_connections{listener="transport_kafka"}'],
            "the gauges of a removed instance end",
        )
        self.assertTrue(accepts(node.kafka))

    def test_a_dry_run_changes_nothing(self):
        self.start()
        before = self.plugins()
        self.assertEqual(
            self.reload("--dry-run", outside=KAFKA, node='log_level = "debug";', **OTHER),
            {"node": "reloaded", "outside": "added", **dict.fromkeys(OTHER, "replaced")},
        )
        self.assertEqual((self.result.json["node"], self.result.json["applied"]), (1, False))
        self.write(outside="typo = 1;" + KAFKA)
        self.assertIn("typo", self.error(self.ask("reload", "--dry-run", status=1), "CONFIG"))
        self.assertEqual((self.plugins(), self.conditions()), (before, set()))
        self.write()
        self.assertRegex(self.cli(self.it, "reload").out, r"\ntransport_grpc +unchanged")
        self.assertRegex(self.cli(self.it, "plugin", "list").out, r"\ntransport_grpc +transport_grpc.so +\S+ +1\b")

    def test_new_code_needs_a_new_file_name(self):
        os.mkdir(self.path("plugins"), 0o755)
        first, second = (
            shutil.copy(os.path.join(PLUGINS, "coordinator_sticky.so"), self.path("plugins", name))
            for name in ("1.so", "2.so")
        )
        self.start(coordinator_sticky=f'file = "{first}";')
        self.assertEqual(self.reload(coordinator_sticky=f'file = "{second}";'), {"coordinator_sticky": "replaced"})
        os.replace(shutil.copy(second, first + ".new"), first)  # the first file is still mapped
        self.assertEqual(
            self.reload(coordinator_sticky=f'file = "{first}";', status=1), {"coordinator_sticky": "restart"}
        )
        row = self.plugins()["coordinator_sticky"]
        self.assertEqual((row["file"], row["generation"]), ("2.so", 2))
        self.assertIn("new file name", row["restart"])

    def test_a_plugin_that_binds_by_itself_needs_a_restart(self):
        self.start()
        self.assertEqual(
            self.reload(transport_grpc=GRPC.replace("grpc", "grpc_core"), metrics_log="", status=1),
            {"transport_grpc": "restart", "metrics_log": "added"},
        )
        self.assertIn("transport_grpc_core.so does not support", self.reasons["transport_grpc"])


class Failures(ReloadCase):
    def test_a_failed_reload_changes_nothing(self):
        node = self.start(moody=MOODY + 'fails = "reload";')
        kept = {"moody": MOODY + 'fails = "reload";'}
        free = harness.reserve_port()
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            self.refused(
                f":{port}: another process",
                **kept,
                transport_kafka=KAFKA.replace("= 0;", f"= {port};"),
                transport_grpc=OTHER["transport_grpc"],
            )
        self.refused(
            "not today", **kept, **OTHER, outside=KAFKA.replace("= 0;", f"= {free};"), second=MOODY + 'fails = "start";'
        )
        self.assertFalse(accepts(f"127.0.0.1:{free}"))
        self.refused("has crashed", **kept, second=MOODY + 'fails = "create";')
        shared = node.kafka.split(":")[1]
        self.refused(
            "another process",
            **kept,
            transport_kafka=KAFKA.replace("= 0;", f"= {shared};"),
            second=KAFKA.replace("= 0;", f"= {shared};").replace("127.0.0.1", "127.1"),
        )
        self.refused("no listener", **kept, transport_grpc=None, transport_kafka=None)
        self.refused(
            "not today",
            moody=kept["moody"] + "level = 1;",
            broker='quotas = ({ client_id = "*"; requests_per_s = 1; });',
            **OTHER,
        )
        with kafka_wire.Connection(node.kafka) as wire:
            answers = [wire.call("Metadata", 9, topics=[]) for _ in range(5)]
        self.assertEqual(
            {(each["brokers"][0]["port"], each["throttle_time_ms"]) for each in answers},
            {(int(node.kafka.split(":")[1]), 0)},
        )
        self.assertEqual(self.conditions(), {"reload_failed"})
        self.assertEqual(node.stop(), 0)

    def test_a_node_that_was_started_with_sigchld_ignored_sees_its_check_crash(self):
        self.start().stop()
        self.it.prefix = ["env", "--ignore-signal=CHLD"]
        self.it.start()
        self.refused("has crashed", moody=MOODY + 'fails = "create";')

    def test_a_failed_reload_does_not_tie_a_new_instance_to_its_folder(self):
        self.start()
        for name in "first", "second":
            os.mkdir(self.path(name))
        self.refused(
            "not today",
            disk2=f'file = "storage_mmap.so"; folder = "{self.path("first")}";',
            moody=MOODY + 'fails = "start";',
        )
        self.assertEqual(os.listdir(self.path("first")), ["folder-id"], "the instance had started")
        self.assertEqual(
            self.reload(disk2=f'file = "storage_mmap.so"; folder = "{self.path("second")}";'), {"disk2": "added"}
        )

    def test_an_instance_that_does_not_stop_is_reported(self):
        deadline = "drain_timeout_ms = 1000;"
        node = self.start(moody=MOODY + 'fails = "stop";', node=deadline)
        self.assertEqual(self.conditions(), {"will_hang"})
        self.assertEqual(self.reload(moody=MOODY, node=deadline), {"moody": "replaced"})
        self.visible(node, "an instance that a reload has dropped does not stop")
        self.assertGreaterEqual(
            node.wait_log("reloaded")["time"],
            node.wait_log("plugin_not_stopped")["time"],
            "the log reports the end of a reload only after the old instances have had their time to stop",
        )
        self.assertEqual(
            (self.conditions(), node.get("/metrics")[1].count("\nmoody_running ")), ({"plugin_not_stopped"}, 1)
        )
        self.assertEqual(self.reload(), {"moody": "removed", "node": "reloaded"})
        self.assertEqual(node.stop(), 1)
        self.assertIn("moody has not stopped", node.wait_log("stop_incomplete")["message"])


class InUse(ReloadCase):
    def test_storage_is_removed_only_without_topics(self):
        node = self.start()
        self.assertEqual(
            self.reload(storage_memory="", broker='storage = "storage_memory";'),
            {"storage_memory": "added", "broker": "reloaded"},
        )
        self.ask("topic", "create", "t")
        self.cli(node, "produce", "t", data=b"record")
        self.assertGreater(node.metric('streamit_disk_total_bytes{storage="storage_memory"}'), 0)
        self.assertFalse(os.path.exists(node.partition_dir("t", 0)))
        self.refused("plugins.storage_memory cannot be removed")
        self.assertEqual(
            self.reload(storage_memory="bytes_max = 12345678;", status=1),
            {"storage_memory": "restart", "broker": "reloaded"},
        )
        self.assertEqual(self.cli(node, "consume", "t", "--from", "beginning", "--until-end").out, "record\n")
        self.ask("topic", "delete", "t")
        self.write()
        harness.until("it is removed", lambda: self.ask("reload", status=None).status == 0)
        self.assertIn(
            "storage_memory",
            self.error(self.ask("topic", "create", "t", "--config", "storage=storage_memory", status=1), "NOT_FOUND"),
        )
        self.assertEqual(self.reload(storage_memory=""), {"storage_memory": "added"})
        self.ask("topic", "create", "t", "--config", "storage=storage_memory")
        self.assertEqual(node.stop(), 0)

    def test_an_object_store_is_removed_only_without_tiered_topics(self):
        node = self.start()
        os.mkdir(self.path("store"))
        store = f'path = "{self.path("store")}";'
        for changes, action in (
            ({"objects_folder": store}, "added"),
            ({}, "removed"),
            ({"objects_folder": store}, "added"),
        ):
            self.assertEqual(self.reload(**changes), {"objects_folder": action})
        self.ask("topic", "create", "t", "--config", "remote.storage.enable=true")
        self.cli(node, "produce", "t", data=b"record")
        self.ask("topic", "upload", "t")
        self.refused("in use by the topic t")
        self.refused("in use by the topic t", other='file = "objects_folder.so";' + store)
        self.ask("topic", "verify-remote", "t")
        self.assertEqual(node.stop(), 0)

    def test_groups_use_a_new_assignment_plugin(self):
        node = self.start(coordinator_sticky=None)
        self.ask("topic", "create", "t")
        read = "consume", "t", "--group", "g", "--from", "beginning", "--until-end"
        self.error(self.cli(node, *read, status=1), "UNSUPPORTED")
        self.assertEqual(self.reload(), {"coordinator_sticky": "added"})
        self.cli(node, *read)
        self.refused("plugins.coordinator_sticky cannot be removed", coordinator_sticky=None)
        with kafka_wire.Connection(node.kafka) as wire:
            join = {
                "member_id": "m",
                "rebalance_timeout_ms": 30000,
                "subscribed_topic_names": ["t"],
                "topic_partitions": [],
            }
            self.assertEqual(
                wire.call("ConsumerGroupHeartbeat", 1, group_id="g", server_assignor="range", **join)["error_code"],
                Error.UNSUPPORTED_ASSIGNOR,
            )
        self.assertEqual(
            self.reload(coordinator_range="", broker='assignment = "coordinator_range";'),
            {"coordinator_range": "added", "broker": "reloaded"},
        )
        with kafka_wire.Connection(node.kafka) as wire:
            self.assertEqual(
                [row["assignor_name"] for row in wire.call("ConsumerGroupDescribe", 0, group_ids=["g"])["groups"]],
                ["range"],
            )

    def test_members_ask_for_an_instance_by_its_name(self):
        default = 'assignment = "coordinator_sticky";'
        node = self.start(mine='file = "coordinator_range.so";', broker=default)
        self.ask("topic", "create", "t")
        self.ask("topic", "create", "u")
        self.cli(node, "consume", "t", "--group", "g", "--until-end")

        def join(member, **more):
            with kafka_wire.Connection(node.kafka) as wire:
                fields = {"rebalance_timeout_ms": 30000, "subscribed_topic_names": ["t", "u"], "topic_partitions": []}
                return wire.call("ConsumerGroupHeartbeat", 1, group_id="g", member_id=member, **fields, **more)[
                    "error_code"
                ]

        def assigned():
            """The assignor, and the number of topics that it has given to each member."""
            with kafka_wire.Connection(node.kafka) as wire:
                (group,) = wire.call("ConsumerGroupDescribe", 0, group_ids=["g"])["groups"]
            return group["assignor_name"], sorted(
                len(m["target_assignment"]["topic_partitions"]) for m in group["members"]
            )

        self.assertEqual(join("a", server_assignor="storage_mmap"), Error.UNSUPPORTED_ASSIGNOR)
        self.assertEqual((join("a", server_assignor="mine"), join("b")), (Error.NONE, Error.NONE))
        harness.until("the assignment by ranges", lambda: assigned() == ("mine", [0, 2]))
        self.refused("plugins.mine cannot be removed", coordinator_range="", broker=default)

        self.write(mine='file = "coordinator_range.so";', broker=default)
        node.restart()
        harness.until("the stored choice", lambda: assigned() == ("mine", [0, 2]))

        self.write()
        node.restart()
        harness.until("the default in place of the missing instance", lambda: assigned()[0] == "uniform")


class Security(ReloadCase):
    def auth(self, plaintext="true"):
        with open(self.path("password"), "w", encoding="ascii") as file:
            file.write("a long enough password")
        return {
            "auth_acl": f'superusers = ["admin"]; superuser_password_file = "{self.path("password")}"; allow_plaintext = {plaintext};',
            "broker": 'auth = "auth_acl";',
        }

    def test_listeners_wait_for_the_restart_that_adds_authentication(self):
        node = self.start()
        self.assertEqual(
            self.reload(
                **self.auth(), transport_kafka=KAFKA.replace("127.0.0.1", "0.0.0.0"), storage_memory="", status=1
            ),
            {"auth_acl": "restart", "broker": "restart", "transport_kafka": "restart", "storage_memory": "added"},
        )
        self.assertFalse(accepts(node.kafka.replace("127.0.0.1", "127.0.0.2")))
        self.assertEqual(self.plugins()["auth_acl"]["generation"], 0)
        self.assertEqual(self.conditions(), {"restart_needed"})

    def test_new_listeners_authenticate_and_the_reload_is_audited(self):
        node = self.start(**self.auth())
        self.options = ["--user", "admin", "--password-file", self.path("password"), "--allow-plaintext"]
        self.assertEqual(self.reload(**self.auth(), **OTHER), dict.fromkeys(OTHER, "replaced"))
        self.refused("allow_plaintext", **self.auth("false"))
        self.error(self.cli(node, "reload", status=1), "UNAUTHENTICATED")
        self.assertEqual(node.get("/metrics")[0], 401)
        self.assertEqual(node.stop(), 0)
        lines = [json.loads(line) for line in harness.read(os.path.join(node.data_dir, "audit.log")).splitlines()]
        self.assertEqual([line["principal"] for line in lines if line.get("name") == "configuration"], ["User:admin"])


class InCluster(ClusterCase):
    def edit(self, node, old, new):
        text = harness.read(node.config).decode()
        self.assertIn(old, text)
        node.config = self.path(f"{node.name}.cfg")
        with open(node.config, "w", encoding="utf-8") as file:
            file.write(text.replace(old, new, 1))

    def test_other_nodes_follow_the_listeners(self):
        cluster = self.cluster()
        for node in cluster.nodes.values():
            self.edit(node, "plugins", "plugins")
        cluster.start().wait_formed()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", "3", "--replication", "3")
        applications = Applications(self, cluster, "t", cluster.running)
        outside = 'plugins: {{ outside: {{ file = "transport_kafka.so"; host = "{}"; port = 19999; }};'
        for node in cluster.running:
            for name in "transport_grpc", "transport_kafka":
                self.edit(node, name + ": {", name + ": { gather_us = 1;")
            self.edit(node, "metrics_prom: {", "metrics_prom: { queries_max = 99;")
            self.edit(node, "plugins: {", outside.format(node.host))
            self.assertEqual(self.cli(node, "reload", "--json").json["node"], node.id)
        applications.wait_progress()
        applications.finish()

        def brokers():
            with kafka_wire.Connection(f"{cluster[1].host}:19999") as wire:
                return [(row["node_id"], row["port"]) for row in wire.call("Metadata", 9, topics=[])["brokers"]]

        harness.until(lambda: f"all are listed: {brokers()}", lambda: brokers() == [(1, 19999), (2, 19999), (3, 19999)])
        self.edit(cluster[3], outside.format(cluster[3].host), "plugins: {")
        self.cli(cluster[3], "reload")
        harness.until(lambda: f"node 3 is withdrawn: {brokers()}", lambda: brokers() == [(1, 19999), (2, 19999)])
        harness.until("the new console serves other nodes", lambda: cluster[1].get("/console/node?node=2")[0] == 200)


if __name__ == "__main__":
    harness.main()
