#!/usr/bin/env tests/python
"""The examples of README.md, run as they are written.

"First five minutes" and its continuation, docs/guides/first_steps.md, run in one shell, in a folder that looks like the
root of a built tree, so that they leave no files in the tree itself.
"""

import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

import harness

# kafka-python gives up after 2 s if it cannot ask for the broker's version, which a busy machine can cause.
PATIENT = """import kafka
for client in kafka.KafkaProducer, kafka.KafkaConsumer:
    client.DEFAULT_CONFIG["api_version_auto_timeout_ms"] = 60000
"""


def examples(heading, language, page="README.md"):
    """The code blocks of one section."""
    text = harness.read(os.path.join(harness.ROOT, page)).decode()
    section = re.search(rf"^#+ {heading}$(.*?)(^## |\Z)", text, re.M | re.S).group(1)
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.M | re.S)


def commands():
    return examples("First five minutes", "sh") + examples(
        "First steps with `streamit`", "sh", "docs/guides/first_steps.md"
    )


class Examples(harness.TestCase):
    """With a node on free ports."""

    def test_kafka_clients(self):
        node = self.node().start()
        (script,), (program,) = examples("Use any Kafka client", "sh"), examples("Use any Kafka client", "python")
        out = subprocess.run(
            ["sh", "-e", "-c", script.replace("localhost:9092", node.kafka)],
            cwd=self.folder,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        self.assertEqual(out.returncode, 0, out.stderr)
        self.assertEqual(out.stdout.splitlines()[-1], "from kcat")
        with open(self.path("out"), "wb") as file:
            python = harness.spawn(
                [sys.executable, "-u", "-c", PATIENT + program.replace("localhost:9092", node.kafka)], stdout=file
            )
        harness.until(
            "the program prints its record",
            lambda: python.poll() is not None or b"world'\n" in harness.read(self.path("out")),
        )
        python.kill()
        python.wait()
        self.assertEqual(harness.read(self.path("out")), b"0 b'from kcat'\n1 b'hello world'\n")

    def test_swap_a_plugin(self):
        (diff,) = examples("Swap a plugin", "diff")
        old, new = (re.search(rf"^[{sign}](.*)$", diff, re.M).group(1) for sign in "-+")
        text = harness.read(harness.CONFIG).decode()
        self.assertIn(old, text)
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t")
        self.cli(node, "produce", "--topic", "t", data=b"kept\n")
        self.assertEqual(node.stop(), 0)
        node.config = self.path("swapped.cfg")
        with open(node.config, "w", encoding="utf-8") as file:
            file.write(text.replace(old, new))
        node.start()
        self.assertEqual(
            self.cli(node, "consume", "--topic", "t", "--group", "g", "--from", "beginning", "--until-end").out,
            "kept\n",
        )


class FirstFiveMinutes(harness.TestCase):
    def run_commands(self, blocks, *options, port=None, **environment):
        """@return exit status and output"""
        place = self.path("clone")
        os.mkdir(place)
        shutil.copytree(os.path.join(harness.ROOT, "etc"), os.path.join(place, "etc"))
        shutil.copy(os.path.join(harness.ROOT, "LICENSE"), place)
        os.symlink(harness.BUILD, os.path.join(place, "build"))
        if port is not None:
            config = os.path.join(place, "etc", "standalone.cfg")
            text = harness.read(config).decode()
            with open(config, "w", encoding="utf-8") as file:
                file.write(text.replace("9090", "0").replace("9092", "0").replace("8080", port))
        script = "".join(blocks).replace("make build\n", "")
        # Into a file, not a pipe: a node that is left running would hold the pipe open.
        with open(self.path("out"), "wb") as out:
            process = harness.spawn(
                ["bash", *options, "-c", script],
                cwd=place,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env={**os.environ, **environment},
            )
        try:
            process.wait(timeout=120)
        finally:
            try:
                os.killpg(process.pid, signal.SIGKILL)  # the session that was started above
            except ProcessLookupError:
                pass
            process.wait()
            harness._running.pop(process.pid, None)
        return process.returncode, harness.read(self.path("out")).decode(errors="replace")

    def need_ports(self, *ports):
        for port in ports:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    self.skipTest(f"port {port} is taken by another program")

    def test_as_written(self):
        self.need_ports(8080, 9090, 9092)
        status, out = self.run_commands(commands(), "-e")
        self.assertEqual(status, 0, out)
        self.assertEqual(out.count("StreamIt is ready"), 2, out)
        self.assertEqual(re.findall("^.*the same bytes$", out, re.M), ["the same bytes", "still the same bytes"], out)

    def test_tiered_storage(self):
        port = str(harness.reserve_port())
        blocks = examples("Try it with a folder", "sh", "docs/guides/tiered-storage.md")
        status, out = self.run_commands(blocks, "-e", port=port, STREAMIT_SERVER=f"localhost:{port}")
        self.assertEqual(status, 0, out)
        self.assertIn('"records":100000,', out.partition("restored topic events")[2], out)

    def test_first_steps(self):
        """`make run` prints commands to try: they work, also if the node has another port."""
        sets = [
            f"--set=node.data_dir={self.path('data')}",
            *(f"--set=plugins.{name}.port=0" for name in ("transport_grpc", "transport_kafka", "metrics_prom")),
        ]
        node = harness.spawn(
            [os.path.join(harness.BUILD, "bin", "streamitd"), "--config", harness.CONFIG, "--first-steps", *sets],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        lines = list(itertools.takewhile(lambda line: "Web console" not in line, node.stdout))
        steps = [line for line in lines if line.startswith("  ")]
        self.assertRegex(lines[-1], r"^Kafka clients: bootstrap.servers=localhost:[1-9]\d*$")
        self.assertEqual(len(steps), 4, steps)
        out = subprocess.run(
            ["sh", "-e", "-c", "".join(steps)], capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual(out.returncode, 0, out.stderr)
        self.assertEqual(out.stdout.splitlines()[-1], "hello")
        node.terminate()
        self.assertEqual(node.wait(60), 0)
        node.stdout.close()

    def make_run(self):
        """What `make run` starts, with its three ports set. @return its gRPC address, and its last instructions"""
        recipe = subprocess.check_output(["make", "--dry-run", "run"], cwd=harness.ROOT, text=True).splitlines()
        options = next(line for line in recipe if line.startswith("exec ")).split()[2:]
        sets = [f"--set=plugins.{name}.port=0" for name in ("transport_grpc", "transport_kafka", "metrics_prom")]
        sets.append(f"--set=node.data_dir={tempfile.mkdtemp(dir=self.folder)}")

        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        node = self.enterContext(harness.spawn([harness.DAEMON, *options, *sets], cwd=harness.ROOT, text=True, **pipes))
        self.addCleanup(node.terminate)
        server = next(line for line in node.stdout if "STREAMIT_SERVER" in line).strip().partition("=")[2]
        next(line for line in node.stdout if "Web console" in line)
        return server, "".join(itertools.takewhile(str.strip, node.stdout))

    def dev(self):
        """@return the URLs of each node's HTTP services, and the warnings"""
        done = self.cli(None, "dev", "--json", "--interactive", "--nodes", 2)
        return [(node["http"], node["registry"]) for node in done.json["nodes"]], done.err

    def test_the_http_services_have_their_usual_ports_or_free_ones(self):
        self.need_ports(8081, 8082, 8181, 8182, 9092)
        usual = [(f"http://127.0.0.1:{port + 1}", f"http://127.0.0.1:{port}") for port in (8081, 8181)]
        self.assertEqual(self.dev()[0], usual)

        first, printed = self.make_run()
        self.assertEqual(printed, "Records over HTTP: http://localhost:8082\nSchema registry: http://localhost:8081\n")

        # That node now has both ports.
        urls, warnings = self.dev()
        self.assertEqual((set(urls[0]) & set(usual[0]), urls[1]), (set(), usual[1]))
        self.assertIn("port 8081 is in use, so schema_registry of node 1 gets another one", warnings)

        second, printed = self.make_run()
        ports = re.findall(r":(\d+) \(port 808[12] is in use by another program\)", printed)
        self.assertEqual(len(ports), 2, printed)

        for server, port in (first, 8082), (second, int(ports[0])):
            changes = self.cli(server, "reload", "--json").json["changes"]
            self.assertEqual({change["action"] for change in changes}, {"unchanged"})
            socket.create_connection(("127.0.0.1", port)).close()
            self.assertRaises(ConnectionRefusedError, socket.create_connection, ("127.0.0.2", port))

    def test_the_port_is_taken(self):
        """The reader's node ends, and another one answers: the commands must not report that a crash was survived."""
        other = self.node().start()
        first, crash = commands()[:2]
        port = other.kafka.rpartition(":")[2]
        first = first.replace("streamit dev ", f"streamit dev --kafka-port {port} ")
        _, out = self.run_commands([first, "wait\n", crash], STREAMIT_SERVER=other.server)
        self.assertNotIn("still the same bytes", out)
        self.assertIn(f"port {port} is in use", out)
        self.assertEqual(other.stop(), 0)


if __name__ == "__main__":
    harness.main()
