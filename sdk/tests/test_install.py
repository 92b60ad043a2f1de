#!/usr/bin/env tests/python
"""What `make install` gives a plugin author. Everything is done as an outsider would: the SDK is installed into a
staging folder, and a plugin for each interface is made, built, checked and loaded into a node that passes a record
on."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import check_layers
import harness
import http_records
import receiver

INTERFACES = [
    "storage",
    "protocol",
    "http",
    "transport",
    "metrics",
    "metadata",
    "assignment",
    "auth",
    "identity",
    "replication",
    "peer",
    "objects",
    "validator",
]
LIBRARIES = "cmake/libraries.cmake"
STRICT = "-Wall -Wextra -Wshadow -Wconversion -Werror"


class Author(harness.TestCase):
    def setUp(self):
        super().setUp()
        subprocess.run(
            ["cmake", "--install", harness.BUILD, "--prefix", "/opt/streamit"],
            check=True,
            capture_output=True,
            env={**os.environ, "DESTDIR": self.path("stage")},
        )
        self.prefix = self.path("stage/opt/streamit")
        self.lib = self.one("libstreamit-engine.a").rpartition("/")[0]

    def one(self, name):
        found = [os.path.join(folder, name) for folder, _, files in os.walk(self.prefix) if name in files]
        self.assertEqual(len(found), 1, f"{name}: {found}")
        return found[0]

    def run_in(self, folder, *args, status=0, **env):
        done = subprocess.run(
            args,
            cwd=self.path(folder),
            capture_output=True,
            text=True,
            check=False,
            timeout=900,
            env={**os.environ, **env},
        )
        self.assertEqual(done.returncode, status, f"{' '.join(args)}\n{done.stdout[-5000:]}\n{done.stderr[-5000:]}")
        return done.stdout + done.stderr

    def streamit(self, *args, status=0):
        return self.run_in("", os.path.join(self.prefix, "bin", "streamit"), *args, status=status)

    def new(self, interface, name, *more):
        self.assertIn("make test", self.streamit("plugin", "new", "--interface", interface, "--name", name, *more))
        self.run_in(name, "sed", "-i", f"/^streamit-conform/s/$/ --seed {harness.seed()}/", "test.sh")

    def test_everything_that_the_guide_names(self):
        for name in (
            "plugins.md",
            "CONFIGURATION.md",
            "METRICS.md",
            "ABI_HISTORY.md",
            "streamit.1",
            "streamitd.8",
            "streamit-conform.1",
            "libstreamit.3",
            "streamit-sdk.pc",
            "streamit-sdk-config.cmake",
            "engine.h",
        ):
            self.one(name)
        with open(self.one("CONFIGURATION.md"), encoding="utf-8") as file:
            self.assertIn("| `node_id` |", file.read(), "the installed page describes each option")
        self.assertLessEqual(
            {"broker1.cfg", "broker2.cfg", "broker3.cfg"},
            set(os.listdir(os.path.join(self.prefix, "share/streamit/etc"))),
        )

    def test_plugins_in_c(self):
        # The author's own node may have the port of node.cfg. If another process has it, that serves as well.
        with contextlib.suppress(OSError):
            self.addCleanup(socket.create_server(("127.0.0.1", 7000)).close)

        for interface in INTERFACES:
            with self.subTest(interface=interface):
                self.new(interface, "mine_" + interface)
                out = self.run_in("mine_" + interface, "make", "test", CPPFLAGS=STRICT)
                self.assertIn(f"mine_{interface}: one record went through the node", out)
                self.assertIn(", 0 failed, ", out)
                exported = self.run_in("mine_" + interface, "nm", "-D", "--defined-only", f"mine_{interface}.so")
                self.assertEqual([line.split()[-1] for line in exported.splitlines()], ["sti_plugin"])

    def test_plugins_in_cpp(self):
        for interface in INTERFACES:
            with self.subTest(interface=interface):
                folder = "cpp_" + interface
                self.new(interface, folder, "--language", "c++")
                self.run_in(folder, "make", CPPFLAGS="-Wall -Wextra -Wshadow -Werror")
                self.run_in(
                    folder, "sed", "-i", "/^streamit-conform/d", "test.sh"
                )  # the same source has passed it in C
                self.assertIn("one record went through", self.run_in(folder, "make", "test"))

    def build_outside(self, name):
        """Build a copy of a shipped plugin with the installed SDK, and the system's libraries that it names."""
        folder = Path(self.path(name))
        shutil.copytree(Path(harness.ROOT, "plugins", name), folder, ignore=shutil.ignore_patterns("tests"))

        known = dict(re.findall(r"streamit_find\((\w+) ([\w.+-]+)", Path(harness.ROOT, LIBRARIES).read_text()))
        lists = "".join(path.read_text() for path in folder.rglob("CMakeLists.txt"))
        modules = ["streamit-sdk", "streamit-batch", *(known[key] for key in re.findall(r"PkgConfig::(\w+)", lists))]
        flags = self.run_in("", "pkg-config", "--cflags", "--libs", *modules, PKG_CONFIG_PATH=f"{self.lib}/pkgconfig")

        for proto in folder.rglob("*.proto"):
            self.run_in(proto.parent, "protoc", "--c_out=.", proto.name)

        compiler = "cc -O0 -D_GNU_SOURCE -Werror=implicit-function-declaration -I. -shared -fPIC -Wl,-z,defs -o it.so"
        self.run_in(name, *compiler.split(), *map(str, folder.rglob("*.c")), *flags.split(), "-lm", "-pthread")
        folder.chmod(0o755)
        (folder / "it.so").chmod(0o644)
        self.assertIn(name, self.streamit("plugin", "check", self.path(name, "it.so")))

    def test_shipped_plugins_that_need_only_the_sdk(self):
        small = "coordinator_range", "coordinator_sticky", "metrics_log", "replication_none", "validator_json"
        built = [name for name in check_layers.SDK_ONLY if os.path.exists(f"{self.lib}/streamit/{name}.so")]
        for name in *small, *built:
            with self.subTest(plugin=name):
                self.build_outside(name)

        plugins = http_records.instances(f'file = "{self.path("http_records", "it.so")}";')
        target = receiver.Receiver()
        self.addCleanup(target.close)
        if "forwarder_http" in built:
            plugins += receiver.plugin(target.url, "t", file=self.path("forwarder_http", "it.so"))

        node = self.node(config=harness.with_plugins(self.folder, plugins)).start()
        with contextlib.closing(http_records.Client(node)) as client:
            self.assertEqual(client.post("t", b"hello").status, 200)
            self.assertEqual(client.values("t"), (["hello"], 1))
        if "forwarder_http" in built:
            self.assertEqual(target.wait_requests(1)[0].body, b"hello")

    def test_the_htpasswd_example(self):
        out = self.run_in(os.path.dirname(self.one("htpasswd.c")), "make", "test", "install", CPPFLAGS=STRICT)
        self.assertIn(" 0 failed, 0 skipped", out)
        self.assertIn("identity", self.streamit("plugin", "check", os.path.join(self.lib, "streamit", "htpasswd.so")))

    def test_the_syslog_example(self):
        # A copy finds the SDK through the command `streamit`.
        shutil.copytree(os.path.dirname(self.one("syslog.c")), self.path("copy"))
        path = os.path.join(self.prefix, "bin") + os.pathsep + os.environ["PATH"]
        out = self.run_in("copy", "make", "test", "install", CPPFLAGS=STRICT, PATH=path)
        self.assertIn(" 0 failed, 0 skipped", out)
        self.assertIn("protocol", self.streamit("plugin", "check", os.path.join(self.lib, "streamit", "syslog.so")))

    def test_the_sink_example(self):
        self.run_in(os.path.dirname(self.one("file_sink.c")), "make", "install", CPPFLAGS=STRICT)
        so, out = os.path.join(self.lib, "streamit", "file_sink.so"), Path(self.path("out"))
        sink = f'file_sink: {{ file = "{so}"; topics = "t"; path = "{out}"; }};'
        out.touch()

        node = self.node(config=harness.with_plugins(self.folder, sink)).start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "produce", "t", data=b"tea\nmilk\n")
        harness.until("the sink has written", lambda: out.read_text() == "tea\nmilk\n")

    def test_cmake(self):
        self.new("metrics", "figures")
        with open(self.path("figures/CMakeLists.txt"), "w", encoding="utf-8") as file:
            file.write(
                "cmake_minimum_required(VERSION 3.16)\nproject(figures C)\nfind_package(streamit-sdk 0.3 REQUIRED)\n"
                "streamit_add_plugin(figures figures.c)\n"
            )
        self.run_in("figures", "cmake", "-B", "out", f"-DCMAKE_PREFIX_PATH={self.prefix}")
        self.run_in("figures", "cmake", "--build", "out")
        self.run_in("figures", "cmake", "--install", "out")
        self.assertIn("figures", self.streamit("plugin", "check", os.path.join(self.lib, "streamit", "figures.so")))

    def test_wrong_names_and_folders_that_exist(self):
        for name in ("", "Big", "1st", "a-b", "../up", "a" * 65, "a b"):
            self.assertIn(
                "--name: expected", self.streamit("plugin", "new", "--interface", "auth", "--name", name, status=2)
            )
        self.assertIn(
            "expected one of storage", self.streamit("plugin", "new", "--interface", "disk", "--name", "a", status=2)
        )
        self.assertIn("--interface is missing", self.streamit("plugin", "new", "--name", "a", status=2))
        for name in ("broker", "node", "transport_grpc"):
            self.assertIn(
                "choose another", self.streamit("plugin", "new", "--interface", "auth", "--name", name, status=1)
            )
        os.mkdir(self.path("there"))
        self.assertIn(
            "ALREADY_EXISTS: there exists",
            self.streamit("plugin", "new", "--interface", "auth", "--name", "there", status=1),
        )
        self.assertEqual(os.listdir(self.path("there")), [])

    def test_transport_takes_datagrams(self):
        self.new("transport", "udp")
        self.run_in("udp", "make")
        node = self.node(
            config=self.path("udp/node.cfg"), ports=False, sets=["plugins.transport_grpc.port=0", "plugins.udp.port=0"]
        ).start()
        self.cli(node, "topic", "create", "--name", "orders")
        host, _, port = node.listeners["udp"].rpartition(":")
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(60)
            client.connect((host, int(port)))
            for sent, answer in ((b"orders one", b"offset 0\n"), (b"orders two", b"offset 1\n")):
                client.send(sent)
                self.assertEqual(client.recv(500), answer)
            client.send(b"nowhere x")
            self.assertIn(b"error UNKNOWN_TOPIC: ", client.recv(500))
            client.send(b"nonsense")
            self.assertIn(b"error INVALID_ARGUMENT: expected: TOPIC VALUE", client.recv(500))
        self.assertEqual(
            self.cli(node, "consume", "--topic", "orders", "--from", "beginning", "--until-end").out, "one\ntwo\n"
        )
        self.assertEqual(node.stop(), 0)


if __name__ == "__main__":
    harness.main()
