"""What the tests with Java programs share. The programs are in tests/kafka/java/."""

import base64
import collections
import contextlib
import functools
import glob
import hashlib
import os
import re
import select
import shutil
import subprocess
import tempfile
import unittest

import certificates
import cluster
import compatibility
import harness
import kafka_java

KAFKA_TESTS = os.path.join(harness.ROOT, "tests", "kafka")
PASSWORD = "a-secret-password"


@contextlib.contextmanager
def judged(client, what, version=kafka_java.VERSION):
    """Records the result of a block or a method in the compatibility page."""
    try:
        yield
    except unittest.SkipTest:
        raise
    except Exception:
        compatibility.record([(client, version, what, "failed")])
        raise
    compatibility.record([(client, version, what, "passed")])


@functools.cache
def classes():
    """The folder with the compiled programs."""
    sources = sorted(glob.glob(os.path.join(KAFKA_TESTS, "java", "*.java")))
    folder = os.path.join(
        harness.BUILD, "java-" + hashlib.sha256(b"".join(map(harness.read, sources))).hexdigest()[:12]
    )
    if shutil.which("javac") is None:
        raise unittest.SkipTest("there is no javac")
    if not os.path.isdir(folder):
        path, work = os.path.join(kafka_java.libs(), "*"), tempfile.mkdtemp(dir=harness.BUILD)
        subprocess.run(
            [
                "javac",
                *(f"-J{option}" for option in kafka_java.JAVA[1:]),
                "-proc:none",
                "-cp",
                path,
                "-d",
                work,
                *sources,
            ],
            check=True,
        )
        with contextlib.suppress(OSError):  # another test may have been faster
            os.rename(work, folder)
    return folder


class Program:
    """A process that prints lines of the form KIND KEY VALUE. Its standard error is in the file `log`."""

    def __init__(self, command, path):
        self.out, self.log = path + ".out", path + ".log"
        with open(self.out, "wb") as out, open(self.log, "ab") as log:
            self.process = harness.spawn(
                command, stdin=subprocess.PIPE, stdout=out, stderr=log, cwd=os.path.dirname(path)
            )

    def tail(self):
        return f"{self.log}:\n{harness.read(self.log)[-3000:].decode(errors='replace')}"

    def check(self):
        assert self.process.poll() is None, f"it has ended; {self.tail()}"

    def printed(self, kind):
        """{KEY: [VALUE, ...]} of the lines so far."""
        self.check()
        found = collections.defaultdict(list)
        for words in map(str.split, harness.read(self.out).decode().split("\n")[:-1]):
            if words[:1] == [kind]:
                found[words[1]].append(words[2])
        return dict(found)

    def until(self, what, condition):
        return harness.until(lambda: f"{what}; {self.tail()}", lambda: self.check() or condition(), 2 * harness.WAIT_S)

    def kill(self):
        self.process.kill()
        self.process.communicate()


class JavaCase(cluster.ClusterCase):
    tools = None

    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def properties(self, name, values):
        return self.write(name, "".join(f"{key}={value}\n" for key, value in values.items()))

    def three_nodes(self, secure=False, sets=()):
        """Starts the cluster `self.brokers`. A secure one needs TLS and a password, and has the superuser "admin"."""
        self.brokers = self.cluster(sets=sets)
        if secure:
            self.ca = certificates.Authority(self.path("ca"))
            password = self.write("password", PASSWORD)
            plugin = f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{password}"; password_iterations = 4096; }};'
            for node in self.nodes:
                text = harness.read(node.config).decode().replace("plugins: {", f"plugins: {{ {plugin}", 1)
                node.config = self.write(
                    f"{node.name}.cfg", text.replace("broker: {", 'broker: { auth = "auth_acl";', 1)
                )
                node.sets += self.ca.sets(
                    "transport_grpc", "transport_kafka", "peer_grpc", pair=self.ca.node(node.id, node.host)
                )
            self.brokers.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", password]
        self.brokers.start().wait_formed()
        return self.brokers

    def streamit(self, *args, **options):
        return self.cli(self.brokers.servers, *args, options=self.brokers.options, **options)

    def scram(self, user, mechanism="SCRAM-SHA-512"):
        """The properties with which a Java client logs in."""
        return {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.ca.file,
            "sasl.mechanism": mechanism,
            "sasl.jaas.config": f'org.apache.kafka.common.security.scram.ScramLoginModule required username="{user}" password="{PASSWORD}";',
        }

    def program(self, name, command):
        program = Program(command, self.path(name))
        self.addCleanup(program.kill)
        return program

    def java_command(self, main_class, *args, libs=None, log="System.err"):
        """The command line for a class of Kafka or of java/. It logs warnings."""
        folders = [libs or kafka_java.libs(), kafka_java.fetched("org.slf4j:slf4j-simple:1.7.36")]  # as Kafka's API
        path = [classes(), self.path("classpath"), *(os.path.join(folder, "*") for folder in folders)]
        return [
            *kafka_java.JAVA,
            f"-Djava.io.tmpdir={self.folder}",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            f"-Dorg.slf4j.simpleLogger.logFile={log}",
            "-cp",
            ":".join(path),
            main_class,
            *args,
        ]

    def java(self, name, main_class, *args, **options):
        return self.program(name, self.java_command(main_class, *args, **options))

    def main(self, main_class, *args, data="", status=0):
        """Runs a main method in the test's shared JVM, and returns what it printed. status=None accepts any."""
        if self.tools is None:
            self.tools = harness.spawn(
                self.java_command("Tools", log=self.path("tools.log")),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                cwd=self.folder,
                text=True,
            )
            self.addCleanup(self.tools.communicate)
            self.addCleanup(self.tools.kill)
        print(base64.b64encode(data.encode()).decode(), main_class, *args, sep="\t", file=self.tools.stdin, flush=True)
        if not select.select([self.tools.stdout], [], [], 2 * harness.WAIT_S)[0]:
            self.tools.kill()
            self.tools = None
            self.fail(f"{main_class} {args} does not end")
        code, _, printed = self.tools.stdout.readline().partition(" ")
        text = base64.b64decode(printed).decode(errors="replace")
        self.assertIn(status, (None, int(code)), f"{main_class} {args}:\n{text[:2000]}\n{text[2000:][-2000:]}")
        return text


class ToolCase(JavaCase):
    """Runs Kafka's tools with the properties in the file `self.client`."""

    def tool(self, name, line, *more, **options):
        return self.main(
            f"org.apache.kafka.tools.{name}",
            "--bootstrap-server",
            self.brokers.kafka,
            "--command-config",
            self.client,
            *line.split(),
            *more,
            **options,
        )

    def shows(self, name, line, pattern):
        """Waits until the output matches: the tool may ask a node that does not have a change yet."""
        text = []
        harness.until(
            lambda: f"{name} {line} shows {pattern}:\n{text[-1]}",
            lambda: text.append(self.tool(name, line, status=None)) or re.search(pattern, text[-1], re.S),
            timeout=30,
        )

    def judge(self, *checks):
        for check in checks:
            with self.subTest(check.__name__), judged("Kafka's tools", check.__doc__):
                check()
