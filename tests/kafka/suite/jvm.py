"""Builds the adapter, and talks to its class Main in an isolated JVM."""

import fcntl
import glob
import hashlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading

import harness
import isolation
import jars

WORK = pathlib.Path(harness.BUILD, "kafka-suite")
SOURCES = sorted(glob.glob(os.path.join(os.path.dirname(os.path.abspath(__file__)), "adapter", "*.java")))
# The tests mostly wait, so the optimizing compiler and a parallel collector cost more than they save.
OPTIONS = ["-Xms128m", "-Xmx1g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
SILENCE_MAX_S = 300


class Ended(Exception):
    """The JVM has ended in the middle of an answer."""


def digest(paths):
    """A short name for the contents of these files."""
    return hashlib.sha256(b"".join(harness.read(path) for path in paths)).hexdigest()[:12]


ADAPTER = WORK / f"adapter-{digest(SOURCES)}"


def _build_once(folder, command):
    """Run the command with a new folder as its last argument, which gets its name when it is complete."""
    if not folder.exists():
        partial = folder.with_name("partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        if subprocess.run([*command, partial], check=False).returncode != 0:
            sys.exit(f"{command[0]} cannot build {folder}")
        partial.rename(folder)


def prepare(version):
    """Fetch and build what is missing for this version of Kafka, and return its class path. This uses the network."""
    classes = ADAPTER / "classes"
    javac = ["javac", *(f"-J{option}" for option in OPTIONS), "-proc:none", "-cp", ":".join(jars.fetch(jars.NEWEST))]
    _build_once(classes, [*javac, *SOURCES, "-d"])

    unchanged = ":".join([str(classes), *jars.fetch(version)])
    _build_once(ADAPTER / version, ["java", *OPTIONS, "-cp", unchanged, "adapter.Patches", version])
    return f"{ADAPTER / version}:{unchanged}"


class Jvm:
    """One JVM with its nodes. Only the thread that has created it may use it."""

    def __init__(self, class_path):
        scratch = WORK / "scratch"
        scratch.mkdir(exist_ok=True)
        java = ["java", *OPTIONS, f"-Djava.io.tmpdir={scratch}", f"-Dstreamitd={harness.DAEMON}", "-cp", class_path]
        # Mockito cannot attach itself to process 1.
        java += [f"-javaagent:{jar}" for jar in class_path.split(":") if "/mockito-core-" in jar]

        self.log = tempfile.TemporaryFile(buffering=0, dir=WORK)
        fcntl.fcntl(self.log, fcntl.F_SETFL, os.O_APPEND)  # the nodes write to it too, and take_log empties it
        self.process = subprocess.Popen(
            isolation.command(scratch, *java, "adapter.Main"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.log,
            process_group=0,  # or Ctrl-C would look like a crash of the running test
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()
        self.log.close()

    def ask(self, *words):
        """Yield the events of the answer. Raises Ended, also after it has killed a JVM that is stuck."""
        os.write(self.process.stdin.fileno(), " ".join(words).encode() + b"\n")
        while True:
            watchdog = threading.Timer(SILENCE_MAX_S, self.process.kill)
            watchdog.daemon = True
            watchdog.start()
            line = self.process.stdout.readline()
            watchdog.cancel()
            if not line.startswith(b"{"):
                raise Ended(f"the JVM has ended, or was silent for {SILENCE_MAX_S} s")

            event = json.loads(line)
            if event["event"] == "done":
                return
            yield event

    def take_log(self):
        """What the tests and the nodes have printed since the last call."""
        descriptor = self.log.fileno()
        text = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
        self.log.truncate(0)
        return text.decode(errors="replace")
