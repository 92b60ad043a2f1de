"""Runs the files and commands of a page of recipes, and the PostgreSQL that some of them need."""

import contextlib
import glob
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import harness
from java_case import Program

# A block is a file if the sentence before it ends with the file's name.
BLOCK = re.compile(r"(?:`(\S+)`:\n\n)?^```\w+\n(.*?)^```", re.M | re.S)


class RecipeCase(harness.TestCase):
    page = None  # a file of docs/guides
    default_ports = ()  # they are replaced by free ones

    def setUp(self):
        super().setUp()
        self.ports = {port: str(harness.reserve_port()) for port in ("9092", "5432", *self.default_ports)}
        self.env = {
            "PATH": f"{os.path.dirname(harness.CLI)}:{self.folder}:{os.environ['PATH']}",
            "TMPDIR": self.path("tmp"),
        }
        os.mkdir(self.env["TMPDIR"])

    def section(self, title):
        """Save the files of a section, and return its other blocks."""
        page = Path(harness.ROOT, "docs", "guides", self.page).read_text(encoding="utf-8")
        page = re.sub("|".join(self.ports), lambda port: self.ports[port[0]], page)
        (text,) = (part for part in re.split(r"^#+ ", page, flags=re.M) if part.startswith(title))

        steps = []
        for name, block in BLOCK.findall(text):
            if name:
                os.makedirs(os.path.dirname(self.path(name)), exist_ok=True)
                Path(self.path(name)).write_text(block, encoding="utf-8")
            else:
                steps.append(block)
        return steps

    def program(self, name, command):
        program = Program(command, self.path(name))
        self.addCleanup(program.kill)
        return program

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

    def start_dev(self, block):
        """Run a block that ends with `streamit dev`. Later shells connect to that node."""
        dev = self.shell("dev", f"{block.strip()} --kafka-port {self.ports['9092']} --json")
        self.addCleanup(self.end, dev)  # after SIGKILL, its folder would be removed in the background
        dev.until("the node is ready", lambda: harness.read(dev.out).endswith(b"\n"))
        self.env.update(json.loads(harness.read(dev.out))["environment"])
        return dev

    # ---- PostgreSQL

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
