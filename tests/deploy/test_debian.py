#!/usr/bin/env tests/python
"""An ordinary user with the umask 002 runs the two commands of the README on a bare Debian 12 and 13, with the files
of the last commit. The first attempt says how to get the compiler and CMake. Its /tmp is a tmpfs, as after a default
installation.

`make run` listens on the ports of etc/standalone.cfg, so they must be free on this machine.
"""

import shutil
import unittest

import containers
import harness

PREPARE = """echo 127.0.0.1 localhost > /etc/hosts  # as the installer or a container engine does
apt-get update
apt-get install -y --no-install-recommends ca-certificates make mount sudo
useradd --create-home --home-dir /user --uid 1234 user
echo 'user ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/user
"""
STEPS = """umask 002
export HOME=/user PATH=/usr/local/bin:/usr/bin:/bin
sudo mount -t tmpfs -o nosuid,nodev tmpfs /tmp
cd; tar -xf /source.tar; cd streamit
make run 2>&1 | grep 'StreamIt needs GCC'
test ! -e /usr/bin/ninja
tools/toolchain.sh install ~/streamit-tools python
PATH=~/streamit-tools/bin:$PATH
make run > run.log 2>&1 &
until grep -q 'The node is ready' run.log; do
    kill -0 $! || { tail -n 50 run.log; false; }
    sleep 1
done 2> /dev/null
build/bin/streamit topic create --name t
kill $!; wait $! || true
test ! -s build/left-out.txt
make test
"""


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
@unittest.skipUnless(shutil.which("micromamba"), "this needs micromamba, to get the tools from conda-forge")
class BareDebian(harness.TestCase):
    def test_12(self):
        self.run_and_test("bookworm")

    def test_13(self):
        self.run_and_test("trixie")

    def run_and_test(self, release):
        root = self.path("machine")
        containers.bare_debian(root, release)
        shutil.copy("/etc/resolv.conf", f"{root}/etc/resolv.conf")
        shutil.copy(shutil.which("micromamba"), f"{root}/usr/local/bin")
        containers.sh(
            "git", "-C", harness.ROOT, "archive", "--prefix=streamit/", "--output", f"{root}/source.tar", "HEAD"
        )
        containers.run_inside(root, PREPARE)
        self.assertIn("100% tests passed", containers.run_inside(root, STEPS, user="1234"))


if __name__ == "__main__":
    harness.main()
