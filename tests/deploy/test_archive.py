#!/usr/bin/python3
"""The archive of `make dist` has all that it needs except glibc, and runs wherever it is unpacked."""

import glob
import os
import re
import subprocess
import sys
import unittest

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import containers
import harness

GLIBC = re.compile(r"lib(c|m|dl|pthread|resolv|rt)\.so")
# {node}, {cluster} and {show} are the commands of the archive's README.
STEPS = """umask 002
cd /tmp; tar -xf /streamit-*.tar.gz; cd streamit-*/
trap 'tail -n 5 *.log' EXIT
retry() {{ for _ in $(seq 100); do "$@" && return; sleep 0.2; done; false; }}

{node} 2> node.log &
retry bin/streamit create-topic --name single
kill $!; wait $!

{cluster}
export STREAMIT_SERVER=localhost:8080,localhost:8180,localhost:8280
retry bin/streamit create-topic --name t --partitions 3 --replication 3
{show}
seq 1 5000 | bin/streamit produce --topic t --acks quorum
kill -9 $!
for p in 0 1 2; do echo $((5001 + p)) | bin/streamit produce --topic t --partition $p --acks quorum; done
bin/streamit consume --topic t --from beginning --until-end | sort -n | cmp - <(seq 1 5003)
"""


def make_archive(folder):
    containers.sh(os.path.join(harness.ROOT, "tools/dist.sh"), harness.BUILD, folder)
    (archive,) = glob.glob(f"{folder}/*.tar.gz")
    return archive


class Unpacked(harness.TestCase):
    def test_it_is_complete(self):
        top = self.path("any folder")
        os.mkdir(top)
        containers.sh("tar", "-C", top, "--strip-components=1", "-xf", make_archive(self.folder))
        plugins = glob.glob(f"{top}/lib/streamit/*.so")
        self.assertCountEqual(map(os.path.basename, plugins), os.listdir(f"{harness.BUILD}/lib/streamit"))

        needed = subprocess.check_output(
            ["ldd", *plugins, *(f"{top}/bin/streamit{end}" for end in ("", "d", "-conform", "-mirror"))], text=True
        )
        paths = {name: path for name, path in re.findall(r"(\S+) => (.*)", needed) if not GLIBC.match(name)}
        self.assertEqual([path for path in paths.values() if not path.startswith(top)], [])
        packages = dict(
            line.split("\t")[:2] for line in harness.read(f"{top}/licenses/libraries.tsv").decode().splitlines()
        )
        self.assertCountEqual(packages, [name for name in paths if not name.startswith("libstreamit")])
        for package in packages.values():
            self.assertRegex(harness.read(f"{top}/licenses/{package}.txt"), rb"(?i)copyright|license")
        self.assertRegex(harness.read(f"{top}/README.md"), rb"glibc 2\.\d+ or later")

        node = self.node(config=f"{top}/etc/standalone.cfg")
        node.daemon = f"{top}/bin/streamitd"
        containers.sh(f"{top}/bin/streamit", "--server", node.start().server, "create-topic", "--name", "t")
        self.assertEqual(node.stop(), 0)


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
class BareDebian(harness.TestCase):
    def test_an_ordinary_user_runs_a_node_and_a_cluster(self):
        root = self.path("machine")
        containers.bare_debian(root, "trixie")
        make_archive(root)
        readme = harness.read(os.path.join(harness.ROOT, "deploy/archive/README.md.in")).decode()
        node, cluster = re.findall(r"^```sh\n(.*)\n```", readme, re.M)
        (show,) = re.findall(r"`(.*?)` shows it", readme)
        containers.run_inside(root, STEPS.format(show=show, node=node, cluster=cluster), user="1234", network=False)


if __name__ == "__main__":
    harness.main()
