#!/usr/bin/env tests/python
"""A plugin that crashes or hangs is named, and the steps of docs/reference/OPERATIONS.md bring its cluster back."""

import contextlib
import os
import resource
import signal
import unittest
from pathlib import Path

import cluster
import harness
import kafka_wire
from kafka_wire import Error

PLUGINS = os.path.realpath(os.path.join(harness.BUILD, "tests", "plugins"))
FILE = os.path.join(PLUGINS, "validator_crash.so")
RULES = f'rules: {{ file = "{FILE}"; }};'
GATE = f'gate: {{ file = "{PLUGINS}/validator_gate.so"; }};'
MENDED = 'rules: { file = "validator_json.so"; };'
CORE_BYTES_MAX = resource.getrlimit(resource.RLIMIT_CORE)[1]


def send(wire, value):
    rows = [{"index": 0, "records": kafka_wire.batch([value])}]
    wire.send("Produce", 9, acks=-1, timeout_ms=60000, topic_data=[{"name": "t", "partition_data": rows}])


def produce(node, value):
    """The result of the partition, or None if the node has ended."""
    with contextlib.suppress(OSError), kafka_wire.Connection(node.kafka) as wire:
        send(wire, value)
        return wire.receive()["responses"][0]["partition_responses"][0]


def is_running(pid):
    with contextlib.suppress(OSError):
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()


def report_of(node):
    """Wait for the end of a node. Returns its report, with the exit status and the whole log."""
    node.process.wait(harness.WAIT_S)
    status = node.kill()
    (report,), log = node.events("crashed"), node.log_text()
    node.forget_log()  # its complaints are expected
    return {**report, "status": status, "log": log}


class Crashes(harness.TestCase):
    def begin(self, *prefix):
        node = self.node(config=harness.with_plugins(self.folder, RULES + f'spare: {{ file = "{FILE}"; }};'))
        node.prefix = list(prefix)
        self.cli(node.start(), "topic", "create", "t", "--config", "validator=rules")
        return node

    def crash(self, node, how):
        if node.process is None:
            node.start()
        harness.until("the node ends", lambda: produce(node, how.encode()) is None)
        return report_of(node)

    @unittest.skipIf(harness.SANITIZED, "a sanitizer stops these errors itself")
    def test_each_kind_of_crash(self):
        node = self.begin()
        version = self.daemon("--version").out.split()[1]
        causes = dict.fromkeys(["pointer", "libc", "host", "overflow", "thread", "task"], "SIGSEGV")
        causes.update(assertion="SIGABRT", smash="SIGABRT", map="SIGBUS", tail="SIGILL", exit="exit")

        for how, cause in causes.items():
            with self.subTest(how):
                report = self.crash(node, how)
                self.assertEqual((report["file"], report["cause"], report["version"]), (FILE, cause, version))
                self.assertEqual(report["instance"], "spare,rules" if how in ("thread", "task") else "rules")
                self.assertEqual(report["status"], 1 if how == "exit" else -signal.Signals[cause])
                self.assertIn("streamitd+0x" if how == "tail" else "validator_crash.so+0x", report["backtrace"])

    def test_each_phase(self):
        node = self.node(config=harness.with_plugins(self.folder, RULES))
        for phase in "load", "create", "start", "stop", "destroy":
            node.prefix = ["env", f"CRASH_IN={phase}"]
            if node.start(wait=False).wait_started():
                node.process.terminate()
            report = report_of(node)
            self.assertEqual((report["file"], report["call"]), (FILE, phase))

    def test_a_reload_names_the_file_that_has_crashed_its_check(self):
        node = self.node(config=harness.with_plugins(self.folder, ""))
        node.prefix = ["env", "CRASH_IN=load"]
        node.start()
        harness.with_plugins(self.folder, RULES)
        node.process.send_signal(signal.SIGHUP)
        self.assertIn(f"has crashed in {FILE}", str(node.wait_log("reload_failed")))

    def test_a_signal_from_outside_blames_no_plugin(self):
        node = self.begin()
        node.process.send_signal(signal.SIGABRT)
        report = report_of(node)
        self.assertEqual((report["file"], report["message"]), ("", "another process has sent a fatal signal"))

    def test_a_core_dump_or_the_report_of_a_sanitizer_follows(self):
        pattern = Path("/proc/sys/kernel/core_pattern").read_text()
        dumps_here = pattern.startswith("core") and CORE_BYTES_MAX == resource.RLIM_INFINITY
        node = self.begin(*(["env", "-C", self.folder, "prlimit", "--core=65536:"] if dumps_here else []))

        report = self.crash(node, "pointer")
        self.assertRegex(report["backtrace"], r"validator_crash\.so\+0x.* streamitd\+0x")
        if harness.SANITIZED:
            self.assertIn("Sanitizer: SEGV", report["log"])
        elif dumps_here:
            self.assertEqual(len(list(Path(self.folder).glob("core*"))), 1)


class Recovery(cluster.ClusterCase):
    def configure(self, instances):
        for node in self.nodes:
            node.config = harness.with_plugins(self.folder, instances, node.shipped)

    def test_one_record_crashes_each_leader(self):
        nodes = self.cluster(patient=False)
        for node in self.nodes:
            node.shipped = node.config
        self.configure(RULES)
        nodes.start().wait_voters()
        self.cli(nodes.servers, "topic", "create", "t", "--replication", 3, "--config", "validator=rules")
        self.cli(nodes.servers, "produce", "t", data=b"1")
        nodes.wait_in_sync("t")

        def retry():
            return [produce(node, b"abort") for node in self.nodes]

        # The producer's retries end one leader after the other, until the quorum is lost.
        harness.until("two nodes have crashed", lambda: retry().count(None) >= 2)
        for node in self.nodes:
            node.kill()
        self.assertGreaterEqual(sum(len(node.events("crashed", instance="rules")) for node in self.nodes), 2)
        for node in self.nodes:
            node.forget_log()

        self.configure("")
        nodes.start()
        harness.until("the record waits", lambda: "no such instance" in str(retry()))

        self.configure(MENDED)
        for node in self.nodes:
            self.cli(node, "reload")
        harness.until("the record is refused", lambda: Error.INVALID_RECORD in [row["error_code"] for row in retry()])
        self.cli(nodes.servers, "produce", "t", data=b"2")
        self.assertEqual(self.cli(nodes.servers, "consume", "t", "--from", "beginning", "--until-end").out, "1\n2\n")


class Hangs(harness.TestCase):
    def test_a_call_that_does_not_return(self):
        starting = self.node("starting", config=harness.with_plugins(self.folder, RULES + GATE))
        starting.prefix = ["env", "HANG_IN=start"]
        starting.start(wait=False)

        gate = Path(self.path("gate"))
        gate.touch()
        node = self.node(config=starting.config).start()
        self.cli(node, "topic", "create", "t", "--config", "validator=gate", "--config", f"validator.config={gate}")
        self.cli(node, "topic", "create", "other", "--config", "validator=rules")
        for _ in range(len(os.sched_getaffinity(0)) + 1):
            send(self.enterContext(kafka_wire.Connection(node.kafka)), b"1")

        self.visible(node, "a call of a plugin does not return")
        node.wait_log("plugin_stalled", instance="gate", call="streamit.validator")
        self.assertIn("have not returned", produce(node, b"1")["error_message"])
        self.cli(node, "produce", "other", data=b"1")
        starting.wait_log("plugin_stalled", instance="rules", call="start")
        starting.kill()

        gate.unlink()
        harness.until("the condition ends", lambda: "plugin_stalled" not in str(node.get("/ready")))
        self.cli(node, "produce", "t", data=b"1")

    def test_a_second_signal_ends_the_node(self):
        for phase, is_added in ("create", False), ("start", False), ("create", True), ("start", True), ("stop", False):
            with self.subTest(phase=phase, is_added=is_added):
                config = harness.with_plugins(self.folder, "" if is_added else RULES)
                node = self.node(f"{phase}-{is_added}", sets=["node.drain_timeout_ms=600000"], config=config)
                mark = Path(self.path(f"hangs-{phase}-{is_added}"))
                node.prefix = ["env", f"HANG_IN={phase}", f"HANG_MARK={mark}"]
                node.start(wait=is_added or phase == "stop")

                if is_added:
                    harness.with_plugins(self.folder, RULES)
                    node.process.send_signal(signal.SIGHUP)
                if phase == "stop":
                    node.process.terminate()
                pid = harness.until("the plugin hangs", lambda: mark.exists() and mark.read_text())

                # Two equal signals could be merged into one.
                node.process.terminate()
                if phase != "stop":
                    node.process.send_signal(signal.SIGINT)
                self.assertEqual(node.process.wait(harness.WAIT_S), 1)
                node.kill()

                # `create` of an added plugin runs in the check of the reload, which must not stay behind.
                harness.until("the plugin's process ends", lambda: not is_running(pid))


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, CORE_BYTES_MAX))
    harness.main()
