#!/usr/bin/env tests/python
"""The wheel of `make wheel`, installed by pip: its examples pass, and nothing outlives a test."""

import concurrent.futures
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path
from unittest import mock

import harness
import imports
import shipped_plugins
from wheels import make_wheel

# The forked child has all descriptors of pytest, and outlives it until its input ends.
HANGING_TEST = """import os
def test_hangs(streamit):
    if os.fork() == 0:
        os.setsid()
        open("started", "w").close()
    os.read(0, 1)
    os._exit(0)
"""
FAILING_TESTS = """from streamit import Cluster
def test_fixture(streamit):
    assert False
def test_block():
    with Cluster(1):
        assert False
"""


def processes_using(folder):
    """{pid: command line} of the StreamIt processes that have this folder as TMPDIR."""
    found = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            command = Path(f"/proc/{pid}/cmdline").read_text(errors="replace")
            environment = Path(f"/proc/{pid}/environ").read_text(errors="replace")
        except OSError:
            continue
        if "/bin/streamit" in command and f"TMPDIR={folder}" in environment:
            found[int(pid)] = command
    return found


class WheelTest(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.tmp = self.path("temporary files")
        os.mkdir(self.tmp)

    def leftovers(self):
        return [*processes_using(self.tmp).values(), *os.listdir(self.tmp)]

    def check_examples(self, python, **environment):
        pages = ("README.md", "docs/guides/testing-applications.md")
        text = "".join(Path(harness.ROOT, page).read_text() for page in pages)
        for index, code in enumerate(re.findall(r"^```python\n(.*?)^```", text, re.M | re.S)):
            if "def test_" in code:
                Path(self.path(f"test_{index}.py")).write_text(code)

        done = subprocess.run(
            [python, "-m", "pytest", "-W", "error"],
            cwd=self.folder,
            env={**os.environ, "TMPDIR": self.tmp, **environment},
            capture_output=True,
            text=True,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("3 passed", done.stdout)
        self.assertEqual(self.leftovers(), [])


class Installed(WheelTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        folder = cls.enterClassContext(tempfile.TemporaryDirectory(prefix="streamit-wheel-"))
        cls.wheel = make_wheel(folder)
        cls.site = f"{folder}/site packages"

        # Under this umask the group can write the plugins, which a node refuses.
        pip = [sys.executable, "-m", "pip", "--isolated", "install", "--quiet", "--no-index", "--no-cache-dir"]
        subprocess.run([*pip, "--target", cls.site, cls.wheel], check=True, umask=0o002)

        cls.api = imports.load(cls.site, "streamit")

    def cluster(self, size, **arguments):
        with mock.patch.object(tempfile, "tempdir", self.tmp):
            return self.enterContext(self.api.Cluster(size, timeout_s=harness.WAIT_S, **arguments))

    def test_the_examples_pass_with_a_proxy_in_the_environment(self):
        proxy = f"http://127.0.0.1:{harness.reserve_port()}"
        self.check_examples(sys.executable, PYTHONPATH=self.site, http_proxy=proxy, no_proxy="")

    def test_the_installed_command_runs_a_node(self):
        command = [f"{self.site}/bin/streamit", "dev", "--kafka-port=0", "--interactive"]
        output = subprocess.check_output(command, stdin=subprocess.DEVNULL, env={"PYTHONPATH": self.site})
        self.assertIn(b"is ready", output)

    def test_the_package_works_without_a_warning_in_the_python_of_the_path(self):
        program = "import streamit\nwith streamit.Cluster(1) as cluster: print(cluster.cli('topic', 'create', 'new'))"
        environment = {**os.environ, "PYTHONPATH": self.site, "TMPDIR": self.tmp}
        done = subprocess.run(["python3", "-Xdev", "-Werror", "-c", program], env=environment, capture_output=True)

        self.assertEqual((done.returncode, done.stderr), (0, b""))
        self.assertIn(b"new", done.stdout)

    def test_nodes_serve_schemas_and_records_over_http(self):
        def post(url, document):
            request = urllib.request.Request(url, json.dumps(document).encode(), {"Content-Type": "application/json"})
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(request, timeout=harness.WAIT_S) as response:
                return json.load(response)

        # Protobuf needs the parser's program beside the copies of the plugins.
        cluster = self.cluster(2)
        schema = {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message M {}'}
        urls = cluster.schema_registry_url.split(",")
        self.assertEqual([post(f"{url}/subjects/s/versions", schema)["id"] for url in urls], [1, 1])
        self.assertEqual(post(f"{cluster.nodes[1].records_url}/topics/t", "hello")["offset"], 0)

    def test_the_registry_http_mqtt_and_the_forwarder_work(self):
        kafka_port, mqtt_port, records_port = (harness.reserve_port() for _ in range(3))
        (node,) = self.cluster(1, options=shipped_plugins.dev_options(kafka_port, mqtt_port, records_port)).nodes

        ports = [url.rpartition(":")[2] for url in (node.schema_registry_url, node.records_url)]
        environment = {
            "PATH": f"{self.site}/bin:{os.defpath}",
            "PYTHONPATH": self.site,
            "STREAMIT_SERVER": node.grpc_server,
        }
        output = subprocess.check_output(shipped_plugins.command([*ports, mqtt_port]), env=environment, text=True)
        self.assertIn(shipped_plugins.PASSED, output)

    def test_the_command_uses_the_registry(self):
        cluster = self.cluster(1)
        Path(self.path("r.avsc")).write_text('{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}')

        cluster.cli("topic", "create", "t")
        cluster.cli("schema", "create", "t-value", "--file", self.path("r.avsc"))
        cluster.cli("produce", "t", input='{"a":1}')
        self.assertIn('"value_schema_id":1', cluster.cli("consume", "t", "--until-end", "--format", "json"))

    def test_a_failed_test_shows_the_log(self):
        Path(self.path("test_fails.py")).write_text(FAILING_TESTS)
        done = subprocess.run(
            [sys.executable, "-m", "pytest"], cwd=self.folder, env={"PYTHONPATH": self.site}, capture_output=True
        )
        self.assertEqual(done.stdout.count(b"ready to accept connections"), 2, done.stdout)

    def test_a_cluster_has_a_fixed_port_users_tls_and_further_plugins(self):
        subprocess.check_output([f"{self.site}/bin/streamit-certificates", "node", "1=localhost"], cwd=self.folder)
        port = harness.reserve_port()
        options = {
            "plugins.transport_kafka.port": port,
            "plugins.transport_grpc.tls": "require",
            "plugins.transport_grpc.tls_certificate": self.path("certificates/node-1.pem"),
            "plugins.transport_grpc.tls_key": self.path("certificates/node-1.key"),
            "plugins.second.file": "transport_kafka.so",
            "plugins.second.host": "127.0.0.1",
            "plugins.second.port": harness.reserve_port(),
        }
        cluster = self.cluster(2, options=options, users={"admin": "secret", "shop": "other"})

        self.assertEqual(cluster.nodes[0].bootstrap_servers, f"127.0.0.1:{port}")
        self.assertIn("shop", cluster.cli("user", "list"))
        self.assertIn("second", cluster.nodes[1].cli("plugin", "list"))
        self.assertIn("3 partitions", cluster.cli("topic", "create", "t", "--partitions", 3))

    def test_the_tag_and_the_sbom_describe_the_files(self):
        package = Path(self.site, "streamit")
        binaries = [*package.glob("bin/*"), *package.glob("lib/*.so*"), *package.glob("lib/streamit/*")]
        versions = subprocess.check_output(["readelf", "--version-info", *binaries], text=True)
        minor = max(map(int, re.findall(r"GLIBC_2\.(\d+)", versions)))
        self.assertIn(f"-manylinux_2_{minor}_", self.wheel)

        needed = re.findall(r"(\S+)\.so\S* => (.*)", subprocess.check_output(["ldd", *binaries], text=True))
        from_system = {name for name, path in needed if not path.startswith(self.site)}
        glibc = {"libc", "libm", "libdl", "libpthread", "libresolv", "librt"}
        self.assertLessEqual(from_system, glibc | {"libstdc++", "libgcc_s"})

        (info,) = Path(self.site).glob("*.dist-info")
        packages = dict(line.split()[:2] for line in (info / "licenses/libraries.tsv").read_text().splitlines())
        components = json.loads((info / "sboms/streamit.cdx.json").read_text())["components"]
        self.assertCountEqual(packages, [name for name in os.listdir(package / "lib") if "streamit" not in name])
        self.assertCountEqual(set(packages.values()), [entry["name"] for entry in components])

    def test_the_files_need_no_newer_runtime_than_debians_whichever_compiler_built_them(self):
        files = subprocess.check_output(["dpkg-query", "--listfiles", "libstdc++6", "libgcc-s1"], text=True)
        # Not the links: they lead to the newest version that a compiler has brought.
        runtime = " ".join(path for path in re.findall(r"^\S+\.so[.\d]+$", files, re.M) if not os.path.islink(path))
        package = Path(self.site, "streamit")
        binaries = [*package.glob("lib/*.so*"), *package.glob("lib/streamit/*")]

        environment = {"LD_PRELOAD": runtime}
        needed = subprocess.check_output(["ldd", *binaries], env=environment, stderr=subprocess.STDOUT, text=True)
        self.assertNotIn("not found", needed)

    def test_a_failed_start_raises_with_the_message_of_the_node(self):
        with self.assertRaisesRegex(self.api.Error, r"(?s)node [1-3] ended with status 2.*no_such_option"):
            self.cluster(3, options={"broker.no_such_option": 1})
        self.assertEqual(self.leftovers(), [])

    def test_an_option_may_be_a_path(self):
        with self.assertRaisesRegex(self.api.Error, "no-such-folder"):
            self.cluster(1, options={"node.plugin_dir": Path(self.path("no-such-folder"))})

    def test_nodes_outlive_their_thread_and_start_one_by_one_after_all_were_down(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            cluster = pool.submit(self.cluster, 3).result()
        patient = ("--timeout-ms", str(harness.WAIT_S * 1000))
        cluster.cli(*patient, "topic", "create", "--name", "t", "--replication", "3")
        cluster.cli(*patient, "produce", "--topic", "t", "--acks", "quorum", input="kept\n")

        cluster.nodes[0].stop()
        for node in cluster.nodes:
            node.kill()
            self.assertFalse(node.running)
        for node in cluster.nodes:
            node.start()
        self.assertEqual(
            cluster.cli(*patient, "consume", "--topic", "t", "--from", "beginning", "--count", "1"), "kept\n"
        )

        cluster.close()
        self.assertEqual(self.leftovers(), [])
        self.assertRaisesRegex(self.api.Error, "closed", cluster.start)

    def test_nothing_outlives_the_killed_process_group_of_pytest(self):
        Path(self.path("test_hangs.py")).write_text(HANGING_TEST)
        pytest = harness.spawn(
            [sys.executable, "-m", "pytest", "--capture=no", "--quiet"],
            cwd=self.folder,
            env={**os.environ, "TMPDIR": self.tmp, "PYTHONPATH": self.site},
            stdin=subprocess.PIPE,
            start_new_session=True,
        )
        with pytest:
            harness.until("the start of the test", lambda: os.path.exists(self.path("started")))
            self.assertEqual(len(processes_using(self.tmp)), 3)  # a node, `streamit dev` and its remover

            os.killpg(pytest.pid, signal.SIGKILL)
            harness.until(lambda: f"the end of {self.leftovers()}", lambda: not self.leftovers())

    def test_nodes_end_with_their_parent(self):
        for number in (signal.SIGTERM, signal.SIGKILL):
            cluster = self.cluster(1)
            (node,) = [pid for pid, line in processes_using(self.tmp).items() if "bin/streamitd" in line]

            os.kill(os.getsid(node), number)
            harness.until("the end of the node", lambda: not processes_using(self.tmp))
            cluster.close()
            self.assertEqual(self.leftovers(), [])


class NewUser(WheelTest):
    def test_the_examples_pass_in_an_empty_virtual_environment(self):
        venv = self.path("venv")
        subprocess.run(["python3", "-m", "venv", venv], check=True)
        packages = [make_wheel(self.folder), "pytest", "confluent-kafka"]
        subprocess.run([f"{venv}/bin/pip", "install", "--quiet", *packages], check=True, umask=0o022)

        self.check_examples(f"{venv}/bin/python")


if __name__ == "__main__":
    harness.main()
