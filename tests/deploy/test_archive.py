#!/usr/bin/env tests/python
"""The archive of `make dist` needs only glibc and the C++ runtime, and runs wherever it is unpacked."""

import glob
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import unittest

import containers
import guides
import harness
import shipped_plugins
from wheels import make_wheel

FROM_SYSTEM = re.compile(r"lib(c|m|dl|pthread|resolv|rt|stdc\+\+|gcc_s)\.so")
# {node}, {cluster} and {show} are the commands of the archive's README.
STEPS = """umask 002
cd /tmp; tar -xf /streamit-*.tar.gz; cd streamit-*/
trap 'tail -n 5 *.log' EXIT
retry() {{ for _ in $(seq 100); do "$@" && return; sleep 0.2; done; false; }}

for program in bin/streamit bin/streamit-mirror bin/streamit-conform; do $program --help > /dev/null; done
for plugin in "$PWD"/lib/streamit/*.so; do bin/streamit plugin check "$plugin"; done
lib/streamit/schema_registry_protobuf --version
lib/streamit/serde_worker --version

{add_plugins} -i etc/standalone.cfg
{node} 2> node.log &
retry bin/streamit topic create --name single
PATH=$PWD/bin:$PATH {use_plugins}
kill $!; wait $!

{cluster} > cluster.log &
retry test -s cluster.log
export STREAMIT_SERVER=localhost:8080,localhost:8180,localhost:8280
retry bin/streamit topic create --name t --partitions 3 --replication 3
{show}
seq 1 5000 | bin/streamit produce --topic t --acks quorum
pid=$(head -n 4 cluster.log | tail -n 1); kill -9 ${{pid##* }}
for p in 0 1 2; do echo $((5001 + p)) | bin/streamit produce --topic t --partition $p --acks quorum; done
bin/streamit consume --topic t --from beginning --until-end | sort -n | cmp - <(seq 1 5003)
"""
WHEEL_STEPS = """python -m pip install --no-index --target /tmp/site /streamit-*.whl
PYTHONPATH=/tmp/site python -c '
import streamit
with streamit.Cluster(3) as cluster:
    cluster.cli("topic", "create", "--name", "t")
    cluster.cli("produce", "--topic", "t", "--acks", "quorum", input="kept")
    cluster.leader("t").kill()
    assert cluster.cli("consume", "--topic", "t", "--from", "beginning", "--count", "1").strip() == "kept"
'

export PYTHONPATH=/tmp/site PATH=/tmp/site/bin:$PATH HOME=/tmp
streamit dev {options} &
{use_plugins}
"""
# With this variable, expat prints the salt of its hash tables to stderr. That uses all of expat_compat.c.
PARSE_XML = """import ctypes, os, sys
os.environ["EXPAT_ENTROPY_DEBUG"] = "1"
expat = ctypes.CDLL(sys.argv[1])
expat.XML_ParserCreate.restype = ctypes.c_void_p
for _ in range(2):
    assert expat.XML_Parse(ctypes.c_void_p(expat.XML_ParserCreate(None)), b"<a/>", 4, 1) == 1
"""
IS_DEBIAN_12 = platform.freedesktop_os_release().get("VERSION_CODENAME") == "bookworm"


def make_archive(folder):
    containers.sh(os.path.join(harness.ROOT, "tools/dist.sh"), harness.BUILD, folder)
    (archive,) = glob.glob(f"{folder}/*.tar.gz")
    return archive


def run_steps(root, steps, **commands):
    """Run them as an ordinary user in the file system `root`."""
    script = steps.format(use_plugins=shlex.join(shipped_plugins.command()), **commands)
    containers.run_inside(root, script, user="1234", network=False)


def run_archive(root):
    """Follow the archive's README."""
    make_archive(root)
    readme = harness.read(os.path.join(harness.ROOT, "deploy/archive/README.md.in")).decode()
    node, cluster = re.findall(r"^```sh\n(.*)\n```", readme, re.M)
    (show,) = re.findall(r"`(.*?)` shows it", readme)
    run_steps(root, STEPS, show=show, node=node, cluster=cluster, add_plugins=shipped_plugins.sed())


class Unpacked(harness.TestCase):
    def run_linked_program(self, top, node):
        """Build the program of the client's guide with the archive's library, and return its output."""
        query = ["env", f"PKG_CONFIG_PATH={top}/lib/pkgconfig", "pkg-config", "--cflags", "--libs", "streamit"]
        flags = shlex.split(subprocess.check_output(query, text=True))
        program = guides.block("client.md", "c").encode()
        subprocess.run(["cc", "-o", self.path("orders"), "-x", "c", "-", *flags], input=program, check=True)
        return subprocess.check_output([self.path("orders"), node.server], env={})

    def test_it_is_complete(self):
        top = self.path("any folder")
        os.mkdir(top)
        containers.sh("tar", "-C", top, "--strip-components=1", "-xf", make_archive(self.folder))
        plugins = glob.glob(f"{top}/lib/streamit/*")
        self.assertCountEqual(map(os.path.basename, plugins), os.listdir(f"{harness.BUILD}/lib/streamit"))

        modules = plugins + glob.glob(f"{top}/lib/streamit-*.so")
        needed = subprocess.check_output(
            ["ldd", *modules, *(f"{top}/bin/streamit{end}" for end in ("", "d", "-conform", "-mirror"))], text=True
        )
        paths = {name: path for name, path in re.findall(r"(\S+) => (.*)", needed) if not FROM_SYSTEM.match(name)}
        self.assertEqual([path for path in paths.values() if not path.startswith(top)], [])
        packages = dict(
            line.split("\t")[:2] for line in harness.read(f"{top}/licenses/libraries.tsv").decode().splitlines()
        )
        self.assertCountEqual(packages, [name for name in paths if not name.startswith("libstreamit")])
        for package in packages.values():
            self.assertRegex(harness.read(f"{top}/licenses/{package}.txt"), rb"(?i)copyright|license")

        glibc = rb"glibc 2\.34 or later" if IS_DEBIAN_12 else rb"glibc 2\.\d+ or later"
        self.assertRegex(harness.read(f"{top}/README.md"), glibc)

        components = json.loads(harness.read(f"{top}/sbom.cdx.json"))["components"]
        self.assertCountEqual([entry["name"] for entry in components], set(packages.values()))

        parse = [sys.executable, "-c", PARSE_XML, f"{top}/lib/libexpat.so.1"]
        salts = re.findall(rb"0x\w+", subprocess.check_output(parse, stderr=subprocess.STDOUT))
        self.assertGreater(len(set(salts)), 1)

        node = self.node(config=f"{top}/etc/standalone.cfg")
        node.daemon = f"{top}/bin/streamitd"
        containers.sh(f"{top}/bin/streamit", "--server", node.start().server, "topic", "create", "--name", "t")
        self.assertEqual(self.run_linked_program(top, node).count(b"orders-0@"), 10)
        self.assertEqual(node.stop(), 0)

        dev = [f"{top}/bin/streamit", "dev", "--nodes=3", "--kafka-port=0", "--interactive"]
        self.assertIn(b"is ready", subprocess.check_output(dev, stdin=subprocess.DEVNULL))


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
class BareDebian(harness.TestCase):
    """An ordinary user runs a node and a cluster."""

    @unittest.skipUnless(IS_DEBIAN_12, "this needs a build on Debian 12")
    def test_12(self):
        self.run_on("bookworm")

    def test_13(self):
        self.run_on("trixie")

    def run_on(self, release):
        root = self.path("machine")
        containers.bare_debian(root, release)
        run_archive(root)


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
@unittest.skipUnless(shutil.which("micromamba"), "this needs micromamba, to get glibc 2.34 from conda-forge")
@unittest.skipUnless(IS_DEBIAN_12 and platform.machine() == "x86_64", "this needs a build on Debian 12 for x86-64")
class OldGlibc(harness.TestCase):
    def test_the_archive_and_the_wheel_run_with_the_versions_of_rhel_9(self):
        root, old = self.path("machine"), self.path("old")
        create = ("micromamba", "create", "--yes", "--quiet", "--no-pyc", "--channel", "conda-forge", "--prefix")
        containers.sh(*create, old, "sysroot_linux-64=2.34", "libstdcxx-ng=11.4.0", "libgcc-ng=11.4.0")
        tools = "bash", "coreutils", "diffutils", "gzip", "sed", "tar"
        containers.sh(*create, f"{root}/usr", "python=3.15", "pip", *tools)

        # The loader searches /lib64, so our programs do not find the libraries of these tools in /usr/lib.
        os.rename(f"{old}/x86_64-conda-linux-gnu/sysroot/lib64", f"{root}/lib64")
        for name in ("libstdc++.so.6", "libgcc_s.so.1"):
            shutil.copy(f"{old}/lib/{name}", f"{root}/lib64")

        for name in ("dev", "etc", "proc", "sys", "tmp"):
            os.mkdir(f"{root}/{name}")
        os.chmod(f"{root}/tmp", 0o1777)
        with open(f"{root}/etc/hosts", "w", encoding="ascii") as file:
            file.write("127.0.0.1 localhost\n")
        containers.run_inside(root, '[[ $(/lib64/libc.so.6) = *"version 2.34"* ]]')

        run_archive(root)
        make_wheel(root)
        options = [f"--set={name}={value}" for name, value in shipped_plugins.dev_options().items()]
        run_steps(root, WHEEL_STEPS, options=shlex.join(options))


if __name__ == "__main__":
    harness.main()
