#!/usr/bin/env tests/python
"""The Debian packages on a bare Debian: installed as docs/guides/deploy.md says, run by a real systemd, upgraded,
removed and purged."""

import glob
import os
import re
import shlex
import shutil
import subprocess
import time
import unittest

import containers
import harness
import shipped_plugins

TOOLS = ("debootstrap", "systemd-nspawn", "dh", "chrpath")
BOOT_S = 600
# Runs as a service of the machine that has booted. Its output is the file /result.
STEPS = """set -ex
! systemctl is-enabled streamit
systemctl start streamit
streamit topic create --name t
echo hello | streamit produce --topic t
systemctl reload streamit

: an upgrade leaves the node and its configuration alone
pid=$(systemctl show -P MainPID streamit)
echo '# changed here' >> /etc/streamit/streamit.cfg
dpkg -i /packages/new/*.deb
tail -n 1 /etc/streamit/streamit.cfg | grep '# changed here'
test "$(systemctl show -P MainPID streamit)" = "$pid"
dpkg -s streamit | grep 'Version: .*-2$'

: a node that hangs is replaced
mkdir /run/systemd/system/streamit.service.d
printf '[Service]\\nWatchdogSec=10\\n' > /run/systemd/system/streamit.service.d/test.conf
systemctl daemon-reload
systemctl restart streamit
pid=$(systemctl show -P MainPID streamit)
sh -c "kill -STOP $pid"
while test "$(systemctl show -P MainPID streamit)" = "$pid" || ! systemctl is-active streamit; do sleep 1; done

: the plugin for clusters
streamitd --config /usr/share/doc/streamit/examples/broker1.cfg --check

: the completions
ls /usr/share/bash-completion/completions/streamit /usr/share/zsh/vendor-completions/_streamit
ls /usr/share/fish/vendor_completions.d/streamit.fish

: the registry with its Protobuf parser, HTTP, MQTT and the forwarder work in the sandbox of the unit
rm /run/systemd/system/streamit.service.d/test.conf
systemctl daemon-reload
{add_plugins} -i /etc/streamit/streamit.cfg
systemctl restart streamit
filters=$(grep Seccomp_filters "/proc/$(systemctl show -P MainPID streamit)/status")
test "$filters" != "$(grep Seccomp_filters /proc/self/status)"
{use_plugins}

: the plugins for outside services
streamit plugin check /usr/lib/streamit/objects_s3.so
streamit plugin check /usr/lib/streamit/auth_oidc.so
streamit plugin check /usr/lib/streamit/validator_schema_id.so

: removal and purge keep the data
dpkg -r streamit-forwarder streamit-oidc streamit-raft streamit-s3 streamit-schema-id streamit
! systemctl is-active streamit
dpkg -P streamit
test ! -e /etc/streamit/streamit.cfg
dpkg -i /packages/new/streamit_*.deb
systemctl start streamit
test "$(streamit consume --topic t --from beginning --until-end)" = hello
systemctl stop streamit
test "$(systemctl show -P ExecMainStatus streamit)" = 0
: passed
"""
SERVICE = """[Service]
Type=oneshot
ExecStart=/bin/sh /steps
ExecStopPost=/bin/systemctl poweroff --no-block
StandardOutput=file:/result
StandardError=file:/result
"""


def commands():
    """The shell commands of the guide's section about packages."""
    with open(os.path.join(harness.ROOT, "docs/guides/deploy.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## Debian packages\n")[2].partition("\n## ")[0]
    return "".join(re.findall(r"^```sh\n(.*?)^```", section, re.M | re.S))


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
@unittest.skipUnless(all(map(shutil.which, TOOLS)), f"this needs {', '.join(TOOLS)}: tools/install-deps.sh deb extra")
class Packages(harness.TestCase):
    def make_packages(self):
        """Into /packages of the new machine, and into /packages/new the same with a higher version and another
        configuration."""
        containers.sh(os.path.join(harness.ROOT, "tools/deb.sh"), harness.BUILD)
        os.makedirs(f"{self.root}/packages/new")
        for path in glob.glob(f"{harness.BUILD}/deb/*.deb"):
            if "dbgsym" not in path and "-dev_" not in path:
                shutil.copy(path, f"{self.root}/packages")
                tree = self.path(os.path.basename(path))
                containers.sh("dpkg-deb", "-R", path, tree)
                containers.sh(
                    "sed", "-i", r"/^Version:/s/-1$/-2/; s/\((= [0-9.]*\)-1)/\1-2)/g", f"{tree}/DEBIAN/control"
                )
                for config in glob.glob(f"{tree}/**/streamit.cfg", recursive=True):
                    with open(config, "a", encoding="ascii") as file:
                        file.write("# changed by the new version\n")
                containers.sh("dpkg-deb", "-b", "--root-owner-group", "-Znone", tree, f"{self.root}/packages/new")

    def write(self, path, text):
        with open(f"{self.root}/{path}", "w", encoding="ascii") as file:
            file.write(text)

    def test_install_upgrade_remove(self):
        self.root = self.path("machine")
        containers.bare_debian(self.root)
        shutil.copy("/etc/resolv.conf", f"{self.root}/etc/resolv.conf")
        self.make_packages()
        containers.run_inside(self.root, f"apt-get update; cd /packages; {commands()}")
        containers.run_inside(
            self.root,
            "apt-get install -y --no-install-recommends systemd-sysv /packages/streamit-s3_*.deb /packages/streamit-oidc_*.deb /packages/streamit-schema-id_*.deb "
            "/packages/streamit-mirror_*.deb /packages/streamit-forwarder_*.deb",
        )
        use_plugins = shlex.join(shipped_plugins.command())
        self.write("steps", STEPS.format(add_plugins=shipped_plugins.sed(), use_plugins=use_plugins))
        self.write("etc/hosts", "127.0.0.1 localhost\n")
        self.write("etc/systemd/system/steps.service", SERVICE)
        boot = [
            "systemd-nspawn",
            "--register=no",
            "--keep-unit",
            "--private-network",
            "--console=pipe",
            "--boot",
            "-D",
            self.root,
            "systemd.unit=steps.service",
            "systemd.mask=systemd-networkd-wait-online.service",
        ]
        process = harness.spawn(
            [
                "unshare",
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-c",
                'mount -t tmpfs tmpfs /run && exec "$@"',
                "sh",
                *boot,
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        began = time.monotonic()
        try:
            process.wait(BOOT_S)
        finally:
            process.kill()
            process.wait()
            harness._running.pop(process.pid, None)
        result = harness.read(f"{self.root}/result").decode(errors="replace")
        self.assertTrue(result.endswith("+ : passed\n"), f"{time.monotonic() - began:.0f} s\n{result[-6000:]}")


@unittest.skipUnless(shutil.which("systemd-analyze") and shutil.which("nm"), "this needs systemd-analyze and nm")
class SystemCalls(harness.TestCase):
    """The unit allows every system call that the daemon and its plugins import. Some are made only in a cluster, or
    after hours."""

    NOT_CALLS = {"gethostname", "syscall"}  # in glibc: uname; any call

    def test_allowed(self):
        groups, group = {}, None
        for line in subprocess.check_output(
            ["systemd-analyze", "syscall-filter"], text=True, stderr=subprocess.DEVNULL
        ).splitlines():
            if line.startswith("@"):
                group = groups.setdefault(line, [])
            elif line.strip() and not line.strip().startswith("#"):
                group.append(line.strip())

        def calls(name):
            return set().union(*map(calls, groups[name])) if name in groups else {name}

        with open(os.path.join(harness.ROOT, "deploy/debian/streamit.service"), encoding="utf-8") as file:
            allowed = set().union(
                *map(calls, re.search(r"^SystemCallFilter=(.*)", file.read(), re.M)[1].split()), calls("@default")
            )
        programs = [f"{harness.BUILD}/bin/streamitd", *glob.glob(f"{harness.BUILD}/lib/streamit/*")]
        imported = subprocess.check_output(
            ["nm", "--dynamic", "--undefined-only", "--format=just-symbols", *programs], text=True
        )
        names = {re.sub("(64)?(@.*)?$", "", line) for line in imported.splitlines()}
        self.assertIn("mmap", names)
        self.assertEqual((names & calls("@known")) - allowed - self.NOT_CALLS, set())


if __name__ == "__main__":
    harness.main()
