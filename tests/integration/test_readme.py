#!/usr/bin/env tests/python
"""The examples of README.md, run as they are written.

Those of docs/guides/first_steps.md run in one shell, in a folder that looks like the root of a built tree, so that they
leave no files in the tree itself.
"""

import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

import guides
import harness

FIRST_STEPS = "first_steps.md"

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


class Examples(harness.TestCase):
    """With a node on free ports."""

    def test_the_python_client(self):
        node = self.node().start()
        program = guides.block(FIRST_STEPS, "python")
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
        self.assertEqual(harness.read(self.path("out")), b"0 b'hello world'\n")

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

    def test_the_tutorial_as_written(self):
        self.need_ports(8080, 9090, 9092)
        page = harness.read(os.path.join(harness.ROOT, "docs", "guides", FIRST_STEPS)).decode()
        status, out = self.run_commands(re.findall(r"^```sh\n(.*?)^```", page, re.M | re.S), "-e")
        self.assertEqual(status, 0, out)
        self.assertEqual(out.count("StreamIt is ready"), 2, out)

        records = re.findall(r"^partition \d, .*", out, re.M)
        self.assertCountEqual(records, guides.block(FIRST_STEPS, "text").splitlines())

        # The group has a lag of one record, and reads only that one after the crash.
        before, after = re.split(r"^weather +2 +1 +2 +1 ", out, flags=re.M)
        values = re.compile(r"^\d\d\.\d$", re.M)
        self.assertCountEqual(values.findall(before), ["18.5", "18.7", "21.0"])
        self.assertEqual(values.findall(after), ["20.4"])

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
        """What `make run` starts, with its three ports set. @return its gRPC and Kafka addresses, and its last lines"""
        recipe = subprocess.check_output(["make", "--dry-run", "run"], cwd=harness.ROOT, text=True).splitlines()
        options = next(line for line in recipe if line.startswith("exec ")).split()[2:]
        sets = [f"--set=plugins.{name}.port=0" for name in ("transport_grpc", "transport_kafka", "metrics_prom")]
        sets.append(f"--set=node.data_dir={tempfile.mkdtemp(dir=self.folder)}")

        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        node = self.enterContext(harness.spawn([harness.DAEMON, *options, *sets], cwd=harness.ROOT, text=True, **pipes))
        self.addCleanup(node.terminate)
        server = next(line for line in node.stdout if "STREAMIT_SERVER" in line).strip().partition("=")[2]
        kafka = next(line for line in node.stdout if "bootstrap.servers" in line).strip().partition("=")[2]
        next(line for line in node.stdout if "Web console" in line)
        return server, kafka, "".join(itertools.takewhile(str.strip, node.stdout))

    def dev(self):
        """@return the URLs of each node's HTTP services, and the warnings"""
        done = self.cli(None, "dev", "--json", "--interactive", "--nodes", 2)
        return [(node["http"], node["registry"]) for node in done.json["nodes"]], done.err

    def test_the_http_services_have_their_usual_ports_or_free_ones(self):
        self.need_ports(8081, 8082, 8181, 8182, 9092)
        usual = [(f"http://127.0.0.1:{port + 1}", f"http://127.0.0.1:{port}") for port in (8081, 8181)]
        self.assertEqual(self.dev()[0], usual)

        first, _, printed = self.make_run()
        self.assertEqual(printed, "Records over HTTP: http://localhost:8082\nSchema registry: http://localhost:8081\n")

        # That node now has both ports.
        urls, warnings = self.dev()
        self.assertEqual((set(urls[0]) & set(usual[0]), urls[1]), (set(), usual[1]))
        self.assertIn("port 8081 is in use, so schema_registry of node 1 gets another one", warnings)

        second, _, printed = self.make_run()
        ports = re.findall(r":(\d+) \(port 808[12] is in use by another program\)", printed)
        self.assertEqual(len(ports), 2, printed)

        for server, port in (first, 8082), (second, int(ports[0])):
            changes = self.cli(server, "reload", "--json").json["changes"]
            self.assertEqual({change["action"] for change in changes}, {"unchanged"})
            socket.create_connection(("127.0.0.1", port)).close()
            self.assertRaises(ConnectionRefusedError, socket.create_connection, ("127.0.0.2", port))

    def test_kcat_and_curl_with_make_run(self):
        _, kafka, printed = self.make_run()
        records = re.search(r"Records over HTTP: http://(localhost:\d+)", printed)[1]
        kcat, curl = (
            subprocess.check_output(
                ["sh", "-ec", script.replace("localhost:9092", kafka).replace("localhost:8082", records)],
                env={**os.environ, "no_proxy": "*"},
                text=True,
                timeout=harness.WAIT_S,
            )
            for script in examples("First five minutes", "sh")
        )

        self.assertEqual(kcat, "from kcat\n")
        written, read = map(json.loads, curl.splitlines())
        self.assertEqual(written, {"partition": 0, "offset": 1})
        self.assertEqual([record["value"] for record in read["records"]], ["from kcat", "from curl"])


if __name__ == "__main__":
    harness.main()
