#!/usr/bin/env tests/python
"""The files and commands of docs/guides/recipes.md work against `streamit dev`.

Only the ports are replaced. Maven has Kafka's jars but not its scripts, so the test supplies connect-distributed.sh.
A recipe whose tool or download is missing is skipped with the reason.
"""

import contextlib
import glob
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import urllib.request
from pathlib import Path

import java_case

import harness
import packages

PAGE = Path(harness.ROOT, "docs", "guides", "recipes.md")

# A block is a file if the sentence before it ends with the file's name.
BLOCK = re.compile(r"(?:`(\S+)`:\n\n)?^```\w+\n(.*?)^```", re.M | re.S)


class Recipes(java_case.JavaCase):
    def setUp(self):
        super().setUp()
        self.ports = {port: str(harness.reserve_port()) for port in ("9092", "8083", "5432")}
        self.env = {
            "PATH": f"{os.path.dirname(harness.CLI)}:{self.folder}:{os.environ['PATH']}",
            "TMPDIR": self.path("tmp"),
        }
        os.mkdir(self.env["TMPDIR"])

        (start,) = self.section("Recipes")
        dev = self.shell("dev", f"{start.strip()} --kafka-port {self.ports['9092']} --json")
        self.addCleanup(self.end, dev)  # after SIGKILL, its folder would be removed in the background
        dev.until("the node is ready", lambda: harness.read(dev.out).endswith(b"\n"))
        self.env.update(json.loads(harness.read(dev.out))["environment"])

    def section(self, title):
        """Save the files of a section, and return its other blocks."""
        page = re.sub("|".join(self.ports), lambda port: self.ports[port[0]], PAGE.read_text())
        (text,) = (part for part in re.split(r"^#+ ", page, flags=re.M) if part.startswith(title))

        steps = []
        for name, block in BLOCK.findall(text):
            if name:
                os.makedirs(os.path.dirname(self.path(name)), exist_ok=True)
                self.write(name, block)
            else:
                steps.append(block)
        return steps

    def download(self, name, block):
        folder = packages.install(f"recipe-{name}", *map(shlex.split, block.splitlines()))
        shutil.copytree(folder, self.folder, dirs_exist_ok=True)

    def shell(self, name, block):
        """Start commands in a process group of their own, like a terminal: mvn and go start further processes."""
        variables = [f"{key}={value}" for key, value in self.env.items()]
        program = self.program(name, ["setsid", "env", "--default-signal=INT", *variables, "bash", "-ec", block])
        self.addCleanup(self.end, program, signal.SIGKILL)
        return program

    def end(self, program, how=signal.SIGINT):
        """Signal all processes of a shell, by default like Ctrl-C, and wait for their end."""
        group = program.process.pid
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, how)

        alive = ["pgrep", "--pgroup", str(group), "--runstates", "D,R,S"]
        harness.until(program.tail, lambda: not subprocess.run(alive, capture_output=True, check=False).stdout)

    def check_hello(self, group, block):
        program = self.shell("hello", block)
        program.until("it prints its record", lambda: b"received hello\n" in harness.read(program.out))
        self.end(program)
        self.assertNotRegex((harness.read(program.out) + harness.read(program.log)).decode(), r'[ "]ERROR[ "]')

        state = self.cli(self.env["STREAMIT_SERVER"], "group", "describe", group, "--json").json
        self.assertEqual(state["members"], [], "the program has left its group")
        self.assertEqual([(row["committed"], row["end"]) for row in state["partitions"]], [(1, 1)])

    def test_spring(self):
        (run,) = self.section("Java")

        # Maven's downloads come first and without the program, so that they can neither time out nor hide its faults.
        save_pom = ["sh", "-c", 'echo "$0" > pom.xml', harness.read(self.path("pom.xml")).decode()]
        packages.install(
            "recipe-spring", ["mvn", "-v"], save_pom, ["mvn", "-q", "spring-boot:run", "-Dspring-boot.run.skip"]
        )
        self.check_hello("spring", run)

    def test_go(self):
        install, run = self.section("Go")
        self.download("go", install)
        self.check_hello("go", run)

    def test_node(self):
        install, run = self.section("Node.js")
        self.download("node", install)
        self.check_hello("node", run)

    # ---- Debezium

    def create_database(self):
        """Returns the command that runs it. As in Debian, connections over TCP need a password."""
        installed = glob.glob("/usr/lib/postgresql/*/bin/postgres")
        if not installed:
            self.skipTest("there is no PostgreSQL (apt-get install postgresql)")
        postgres, data, user = Path(max(installed)), self.path("database"), []

        os.mkdir(data)
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            os.chmod(self.folder, 0o755)
            shutil.chown(data, "nobody")
            user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL"]

        options = ["--username=postgres", "--auth-local=trust", "--auth-host=scram-sha-256", "--no-sync", "-EUTF8"]
        initdb = [*user, postgres.with_name("initdb"), *options, "--no-locale", data]
        subprocess.run(initdb, cwd=self.folder, stdout=subprocess.DEVNULL, check=True)
        return [*user, postgres, "-D", data, "-k", data, "-p", self.ports["5432"]]

    @contextlib.contextmanager
    def database(self, command):
        server = self.program("postgres", command)
        try:
            server.until("PostgreSQL is ready", lambda: self.sql("SELECT 1", check=False))
            yield
        finally:
            server.process.send_signal(signal.SIGQUIT)  # after SIGKILL, its shared memory would stay
            server.process.wait(harness.WAIT_S)

    def sql(self, text, check=True):
        psql = [
            "psql",
            "-XAt",
            "-vON_ERROR_STOP=1",
            "-Upostgres",
            "-h",
            self.path("database"),
            "-p",
            self.ports["5432"],
        ]
        done = subprocess.run(psql, input=text, capture_output=True, text=True, timeout=harness.WAIT_S, check=False)
        if check:
            self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start_connect(self, block):
        def healthy():
            url = f"http://localhost:{self.ports['8083']}/health"
            with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=harness.WAIT_S):
                return True

        worker = self.shell("connect", block)
        worker.until("Connect has started", healthy)
        return worker

    def test_debezium(self):
        prepare, install, connect, read, update, drop_slot = self.section("Debezium")
        postgres = self.create_database()
        self.download("debezium", install)
        java = shlex.join(self.java_command("org.apache.kafka.connect.cli.ConnectDistributed"))
        os.chmod(self.write("connect-distributed.sh", f'#!/bin/sh\nexec {java} "$@"\n'), 0o755)

        def changes():
            reader.check()
            records = re.findall(rb'{"schema".*\n', harness.read(reader.out))
            return [(value["payload"]["op"], value["payload"]["after"]["name"]) for value in map(json.loads, records)]

        with self.database(postgres):
            self.sql(prepare)

        with self.database(postgres):
            worker = self.start_connect(connect)
            reader = self.shell("read", read)
            worker.until("the existing row arrives", changes)
            self.sql(update)
            worker.until("the change arrives", lambda: len(changes()) > 1)
            self.assertEqual(changes(), [("r", "Ada"), ("u", "Grace")])

            self.end(worker)
            harness.until("the slot is free", lambda: self.sql("SELECT active FROM pg_replication_slots") == "f\n")
            self.sql(drop_slot)


if __name__ == "__main__":
    harness.main()
