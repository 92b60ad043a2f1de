#!/usr/bin/env tests/python
"""The Protobuf parser as a child of a real node: what it gets, and what its failure costs."""

import contextlib
import os
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
from protobuf_child import PROGRAM
from registry_case import Api, instances

VALID = "message M {}"
ENDLESS = "message M { reserved " + "1, " * 20000 + "2; }"


def status_of(pid):
    """The fields of /proc/PID/status; none if the process is gone."""
    with contextlib.suppress(OSError):
        lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
        return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    return {}


class Child(harness.TestCase):
    def setUp(self):
        """Start a node whose plugin is in a folder of its own, without the program."""
        super().setUp()
        os.mkdir(self.path("moved"), 0o700)
        plugin = shutil.copy(Path(PROGRAM).with_name("schema_registry.so"), self.path("moved"))
        self.program = Path(plugin).with_name(Path(PROGRAM).name)

        self.host = self.node(config=harness.with_plugins(self.folder, instances(f'file = "{plugin}";'))).start()
        self.api = self.enterContext(Api(self.host))

    def post(self, text):
        return self.api.call("POST", "/subjects/s/versions", {"schema": text, "schemaType": "PROTOBUF"})

    def check(self, response, status, words):
        self.assertEqual(response[0], status, response)
        self.assertIn(words, response[1]["message"])

    def children(self):
        parent = str(self.host.process.pid)
        return [int(pid) for pid in os.listdir("/proc") if pid.isdigit() and status_of(pid).get("PPid") == parent]

    def start_a_busy_child(self):
        """@return its pid, after it has confined itself, and the future of the response"""
        self.program.symlink_to(PROGRAM)
        response = self.enterContext(ThreadPoolExecutor()).submit(self.post, ENDLESS)

        def confined():
            filters = int(status_of(self.host.process.pid)["Seccomp_filters"])
            return [pid for pid in self.children() if int(status_of(pid).get("Seccomp_filters", 0)) > filters]

        harness.until("the seccomp filter of the child", confined)
        return confined()[0], response

    def test_a_missing_program_is_named_and_can_be_installed_later(self):
        self.check(self.post(VALID), 503, f"Install it as {self.program}")
        self.api.register("avro", '"string"')

        self.program.symlink_to(PROGRAM)
        self.assertEqual(self.post(VALID)[0], 200)

    def test_it_gets_no_file_and_no_variable_of_the_node(self):
        seen = Path(self.path("seen"))
        self.program.write_text(
            f"""#!{sys.executable}
import os
files = [fd for fd in range(1000) if os.path.exists(f"/proc/self/fd/{{fd}}")]
print(files, os.readlink("/proc/self/fd/2"), list(open("/proc/self/environ")), file=open("{seen}", "w"), flush=True)
os._exit(127)
"""
        )
        self.program.chmod(0o700)

        self.check(self.post(VALID), 503, "exit status 127")
        self.assertEqual(seen.read_text(), "[0, 1, 2] /dev/null []\n")

    def test_its_death_costs_one_request(self):
        pid, response = self.start_a_busy_child()
        os.kill(pid, signal.SIGKILL)
        self.check(response.result(), 503, "killed by signal 9")

        self.check(self.post("message A {" * 20000), 422, "64 levels")
        self.assertEqual(self.post(VALID)[0], 200)
        self.assertEqual(self.children(), [])

    def test_it_dies_with_the_node(self):
        pid, _ = self.start_a_busy_child()
        os.kill(pid, signal.SIGSTOP)  # so that none of its limits can end it

        self.host.kill()
        harness.until("the end of the child", lambda: status_of(pid).get("State", "Z")[0] in "ZX")


if __name__ == "__main__":
    harness.main()
