#!/usr/bin/env tests/python
"""The build on other systems: with libraries that are missing or old, and with the umask of an ordinary user."""

import glob
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
BUILD = os.path.abspath(os.environ["STREAMIT_BUILD"])


class Systems(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.build = self.folder / "build"
        self.modules = self.folder / "pkgconfig"  # a copy of what pkg-config knows, which a test changes
        self.modules.mkdir()
        for folder in reversed(
            subprocess.check_output(["pkg-config", "--variable=pc_path", "pkg-config"], text=True).strip().split(":")
        ):
            for path in filter(os.path.exists, glob.glob(f"{folder}/*.pc")):
                shutil.copy(path, self.modules)

    def call(self, *command, status=0):
        done = subprocess.run(
            command,
            env={**os.environ, "PKG_CONFIG_LIBDIR": str(self.modules)},
            umask=0o002,
            check=False,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.assertEqual(done.returncode, status, done.stdout)
        return " ".join(done.stdout.split())

    def configure(self, *options, status=0):
        return self.call("cmake", "-S", ROOT, "-B", self.build, "-G", "Ninja", *options, status=status)

    def hide(self, *modules):
        for module in modules:
            (self.modules / f"{module}.pc").unlink()

    def test_plugins_are_left_out_until_their_libraries_appear(self):
        raft = self.modules / "raft.pc"
        current = raft.read_text()
        raft.write_text(re.sub(r"(?m)^Version:.*", "Version: 0.22.0", current))
        self.hide("libcurl", "libmicrohttpd", "cmocka", "rdkafka")
        out = self.configure("-DGRPC_HAS_LOG_FUNCTION=")
        self.assertIn("metadata_raft is left out, because this system lacks raft=0.22.1. A single node works.", out)
        commands = self.call("ninja", "-C", self.build, "-t", "commands", "programs")
        self.assertIn("transport_kafka.so", commands)
        for plugin in (
            "metadata_raft",
            "objects_s3",
            "auth_oidc",
            "validator_schema_id",
            "forwarder_http",
            "forwarder_kafka",
            "streamit-registry",
            "metrics_prom",
            "transport_grpc_core",
        ):
            self.assertIn(f"{plugin} is left out", out)
            self.assertNotIn(f"{plugin}.so", commands)
        self.assertNotIn("streamit-mirror", commands)

        raft.write_text(re.sub(r"(?m)^Version:.*", "Version: 0.22.2", current))
        self.assertIn("metadata_raft is left out", self.configure())

        raft.write_text(current)
        self.assertNotIn("metadata_raft", self.configure())
        self.assertIn("STREAMIT_STRICT needs all parts", self.configure("-DSTREAMIT_STRICT=ON", status=1))

    def test_one_error_names_all_required_libraries(self):
        self.hide("libisal", "jansson")
        self.assertIn("dnf install 'pkgconfig(libisal)' 'pkgconfig(jansson)'", self.configure(status=1))

    def test_one_message_names_old_tools_before_anything_is_installed(self):
        old = self.folder / "old"
        old.mkdir()
        for name, output in ("cc", "__clang_major__ 15"), ("c++", "21 4"), ("cmake", "cmake version 4.3.9"):
            (old / name).write_text(f"#!/bin/sh\necho {output}\n")
            (old / name).chmod(0o755)

        with_old = ["env", "-u", "CC", "-u", "CXX", "-u", "STREAMIT_SKIP_DEPS", f"PATH={old}:{os.defpath}"]
        for target in ("run", "test", "test-slow"):
            out = self.call(*with_old, "make", "-C", ROOT, target, f"BUILD={self.build}", status=2)
            self.assertEqual(out.count("but cmake is CMake 4.3.9, cc is GCC 15, c++ is clang 21."), 1, out)
            self.assertIn("tools/toolchain.sh install", out)
            self.assertFalse(self.build.exists())

    def test_the_compilers_that_were_checked_are_used(self):
        beside = self.folder / "my tools"
        beside.mkdir()
        for name, command in ("cc", f'exec {shutil.which("cc")} "$@"'), ("c++", "echo __clang_major__ 12"):
            (beside / name).write_text(f"#!/bin/sh\n{command}\n")
            (beside / name).chmod(0o755)

        self.call(
            "env", "-u", "CXX", "cmake", "-S", ROOT, "-B", self.build, f"-DCMAKE_C_COMPILER={beside}/cc", "-GNinja"
        )
        cache = (self.build / "CMakeCache.txt").read_text()
        self.assertRegex(cache, rf"(?m)^CMAKE_CXX_COMPILER:\w+={re.escape(shutil.which('c++'))}$")

    def test_warnings_are_errors_only_in_the_gates(self):
        self.configure()
        self.assertFalse("-Werror" in (self.build / "build.ninja").read_text())
        self.configure("-DSTREAMIT_STRICT=ON")
        self.assertTrue("-Werror" in (self.build / "build.ninja").read_text())

    def test_built_and_installed_plugins_load(self):
        self.configure()
        self.call("ninja", "-C", self.build, "coordinator_range")
        self.call("cmake", "--install", BUILD, "--prefix", self.folder / "home")
        for prefix in (self.build, self.folder / "home"):
            self.call(f"{BUILD}/bin/streamit", "plugin", "check", prefix / "lib/streamit/coordinator_range.so")


if __name__ == "__main__":
    unittest.main(verbosity=2)
