#!/usr/bin/env tests/python
"""The code compiles for arm64 without a warning. Its unit tests and a round trip pass under qemu-user.

Debian's arm64 libraries are unpacked into BUILD-arm64/sysroot, and are not installed. That folder and the build stay
for the next run. The emulator does not reorder memory accesses as an Arm processor does, so this cannot find a missing
barrier.
"""

import glob
import json
import os
import shlex
import shutil
import subprocess
import unittest

import containers
import harness

TOOLS = ("clang-22", "ld.lld-22", "qemu-aarch64", "mmdebstrap")
BUILD = harness.BUILD + "-arm64"
SYSROOT = os.path.join(BUILD, "sysroot")
QEMU = ["qemu-aarch64", "-cpu", "neoverse-n1", "-L", SYSROOT]


def make_sysroot():
    wanted = subprocess.check_output(
        [os.path.join(harness.ROOT, "tools/install-deps.sh"), "--print", "build", "sysroot"], text=True
    ).split()
    libraries = [package for package in wanted if "-dev" in package]
    release, mirror = containers.debian_source()
    suites = {release} | {package.partition("/")[2] for package in libraries if "/" in package}
    new = SYSROOT + ".new"
    shutil.rmtree(new, ignore_errors=True)
    os.makedirs(new)
    done = subprocess.run(
        [
            "mmdebstrap",
            "--quiet",
            "--variant=extract",
            "--architectures=arm64",
            "--skip=check/qemu",
            "--include=" + ",".join(libraries),
            release,
            new,
            *(f"deb {mirror} {suite} main" for suite in suites),
        ],
        check=False,
    )
    if done.returncode != 0:
        raise unittest.SkipTest("arm64 is untested: Debian's libraries for it could not be downloaded")
    shutil.rmtree(f"{new}/dev", ignore_errors=True)  # the emulator would open these in place of the real devices
    if not os.path.exists(f"{new}/lib"):
        os.symlink("usr/lib", f"{new}/lib")
    for link in filter(os.path.islink, glob.glob(f"{new}/usr/lib/aarch64-linux-gnu/*")):
        if (target := os.readlink(link)).startswith("/"):  # it would lead out of the folder
            os.unlink(link)
            os.symlink(os.path.relpath(new + target, os.path.dirname(link)), link)
    os.rename(new, SYSROOT)


@unittest.skipUnless(
    all(map(shutil.which, TOOLS)), f"arm64 is untested: this needs {', '.join(TOOLS)} (tools/install-deps.sh arm64)"
)
class Arm64(harness.TestCase):
    @classmethod
    def setUpClass(cls):
        if not os.path.exists(SYSROOT):
            make_sysroot()
        containers.sh(
            "cmake",
            "-S",
            harness.ROOT,
            "-B",
            BUILD,
            "-G",
            "Ninja",
            "--log-level=WARNING",
            "--toolchain",
            "cmake/arm64.cmake",
            f"-DCMAKE_SYSROOT={SYSROOT}",
            "-DSTREAMIT_STRICT=ON",
        )
        containers.sh("ninja", "--quiet", "-C", BUILD, "programs")

    def emulate(self, program):
        """The emulator does not follow an exec, so a script takes the place of a program that a test starts."""
        os.rename(program, f"{program}.arm64")
        self.addCleanup(os.rename, f"{program}.arm64", program)
        with open(program, "w", encoding="utf-8") as script:
            script.write(f'#!/bin/sh\nexec {shlex.join([shutil.which(QEMU[0]), *QEMU[1:]])} "$0.arm64" "$@"\n')
        os.chmod(program, 0o755)

    def test_unit_tests(self):
        # test_storage_mmap_crash forks for each of its many crashes, which takes too long in the emulator.
        ctest = [
            "ctest",
            "--test-dir",
            BUILD,
            "-L",
            "^unit$",
            "-LE",
            "^slow$",
            "-R",
            "^test_",
            "-E",
            "^test_storage_mmap_crash$",
        ]
        names = [test["name"] for test in json.loads(subprocess.check_output([*ctest, "--show-only=json-v1"]))["tests"]]
        self.assertGreater(len(names), 100)
        containers.sh("ninja", "--quiet", "-C", BUILD, *names)
        self.emulate(f"{BUILD}/lib/streamit/serde_worker")
        containers.sh(*ctest, "-j", os.cpu_count(), "--output-on-failure")

    def test_round_trip(self):
        """Both architectures read what arm64 has written, over the network and from the disk."""
        node = self.node()
        node.prefix, node.daemon = QEMU, f"{BUILD}/bin/streamitd"
        node.start()
        text = harness.read(os.path.join(harness.ROOT, "LICENSE"))
        consume = ["consume", "--topic", "t", "--from", "beginning", "--until-end"]

        def emulated(*args, data=b""):
            return subprocess.check_output(
                [*QEMU, f"{BUILD}/bin/streamit", "--server", node.server, *args], input=data, timeout=harness.WAIT_S
            )

        emulated("topic", "create", "--name", "t")
        emulated("produce", "--topic", "t", data=text)
        node.kill()
        node.start()
        self.assertEqual(emulated(*consume), text)
        self.assertEqual(
            subprocess.check_output(
                ["kcat", "-b", node.kafka, "-t", "t", "-Ceq", "-X", "check.crcs=true"], timeout=harness.WAIT_S
            ),
            text,
        )
        self.assertEqual(node.stop(), 0)
        node.prefix, node.daemon = [], harness.DAEMON
        self.assertEqual(self.cli(node.start(), *consume).out_bytes, text)


if __name__ == "__main__":
    harness.main()
