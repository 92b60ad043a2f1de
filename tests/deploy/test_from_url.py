#!/usr/bin/env tests/python
"""A developer who has only the repository's URL gets StreamIt with CMake or pip. Their tools never see the checkout."""

import os
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

import containers
import guides
import harness

PROJECT = """cmake_minimum_required(VERSION 3.25)
project(orders C)
configure_file(orders.c include/config.h COPYONLY)
add_executable(orders orders.c)
install(TARGETS orders)
"""
FIXTURE_TEST = """def test_a_record(streamit):
    streamit.cli("topic", "create", "t")
    streamit.cli("produce", "t", input="kept")
    assert streamit.cli("consume", "t", "--until-end") == "kept\\n"
"""
PYTHON = os.path.realpath(sys.executable)  # outside the checkout


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
class FromUrl(harness.TestCase):
    def publish(self, more_packages=""):
        """Commit the files of the checkout to a new repository, and return its URL."""
        git = ["git", "--git-dir", self.path("streamit.git"), "-c", "user.name=test", "-c", "user.email=test@localhost"]
        containers.sh(*git, "init", "--quiet", "--bare", "--initial-branch=main")
        containers.sh(*git, "-C", harness.ROOT, "--work-tree=.", "-c", "core.compression=0", "add", ".")

        packages = Path(harness.ROOT, "tools/packages.txt").read_text() + more_packages
        blob = subprocess.check_output([*git, "hash-object", "-w", "--stdin"], input=packages, text=True).strip()
        containers.sh(*git, "update-index", "--cacheinfo", f"100644,{blob},tools/packages.txt")
        containers.sh(*git, "--work-tree", harness.ROOT, "commit", "--quiet", "--message", "all files")
        return f"file://{self.path('streamit.git')}"

    def as_user(self, *command, status=0):
        """The output of a command, for which the checkout is empty."""
        hide = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs "$0" && exec "$@"', harness.ROOT]
        tools = [os.path.dirname(shutil.which(name) or "/usr/bin/") for name in ("cc", "cmake")]
        environment = {"PATH": ":".join([*tools, os.defpath]), "HOME": self.folder, "LC_ALL": "C.UTF-8"}
        done = subprocess.run([*hide, *command], cwd=self.folder, env=environment, capture_output=True, text=True)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr


class CMake(FromUrl):
    def build(self, lines, *options):
        """Build the program of the guide, run it, and return what the build has printed."""
        Path(self.path("orders.c")).write_text(guides.block("client.md", "c"))
        Path(self.path("CMakeLists.txt")).write_text(PROJECT + lines)
        self.as_user("cmake", "-B", "build", "-G", "Ninja", *options)
        output = self.as_user("ninja", "-C", "build", "-j", "2")

        self.assertEqual(self.as_user("build/orders", self.node().start().server).count("orders-0@"), 10)
        return output

    def test_fetch_content_builds_only_the_library(self):
        output = self.build(guides.block("client.md", "cmake").replace(" URL ", f" {self.publish()} "))

        self.assertEqual(
            set(re.findall(r"object _deps/streamit-build/(\w+)", output)), {"client", "lib", "proto", "sdk"}
        )
        self.assertNotRegex(output, "tests|warning")
        self.assertEqual(os.listdir(self.path("build/include")), ["config.h"])
        self.assertEqual(self.as_user("git", "-C", "build/_deps/streamit-src", "status", "--short", "--ignored"), "")

        self.as_user("cmake", "--install", "build", "--prefix", "usr")
        self.assertEqual(os.listdir(self.path("usr/bin")), ["orders"])
        self.assertNotIn("not found", self.as_user("env", "LD_LIBRARY_PATH=usr/lib", "ldd", "usr/bin/orders"))

    def test_find_package_finds_an_installation_that_was_moved(self):
        subprocess.check_output(["cmake", "--install", harness.BUILD, "--prefix", self.path("first")])
        os.rename(self.path("first"), self.path("second"))

        lines = "find_package(streamit 0.7 REQUIRED)\ntarget_link_libraries(orders PRIVATE streamit::client)\n"
        self.build(lines, f"-DCMAKE_PREFIX_PATH={self.path('second')}")


class Pip(FromUrl):
    def test_missing_packages_are_named_before_anything_is_compiled(self):
        url = self.publish("build libfirst-absent-dev\ndist second-absent\nslow not-needed\n")
        self.as_user(PYTHON, "-m", "venv", "venv")
        output = self.as_user("venv/bin/pip", "install", "--no-index", f"git+{url}", status=1)

        self.assertIn("apt-get install --no-install-recommends libfirst-absent-dev second-absent\n", output)
        self.assertNotRegex(output, "Building wheel|Traceback")


class PipBuilds(FromUrl):
    def test_the_command_and_the_fixtures_work(self):
        self.as_user(PYTHON, "-m", "venv", "venv")
        subprocess.run([self.path("venv/bin/pip"), "install", "--quiet", "pytest"], check=True)
        self.as_user("venv/bin/pip", "install", "--no-index", f"git+{self.publish()}")

        self.assertIn(
            "is ready", self.as_user("sh", "-c", "venv/bin/streamit dev --kafka-port=0 --interactive < /dev/null")
        )
        Path(self.path("test_fixture.py")).write_text(FIXTURE_TEST)
        self.assertIn("1 passed", self.as_user("venv/bin/python", "-m", "pytest", "test_fixture.py"))


if __name__ == "__main__":
    harness.main()
