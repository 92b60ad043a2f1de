"""Runs a command under the kernel of a Debian release, in QEMU without a network.

    kernel = Kernel("trixie")                   downloads it, unless BUILD/extra has the latest one
    status, output = kernel.run(["uname", "-r"], folder, timeout=600)

The guest sees the files of this machine, but cannot change them. The command runs as root, in the root of the tree. Its
TMPDIR is an empty ext4.
"""

import glob
import lzma
import os
import platform
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import containers
import harness

TOOLS = ("qemu-system-x86_64", "apt-get", "cpio", "modinfo", "mkfs.ext4")
# Their dependencies are added, except for checksums: a file system asks for those only when it is mounted.
MODULES = ("crc32c_generic", "virtio_pci", "virtio_blk", "9pnet_virtio", "9p", "loop", "ext4", "xfs", "btrfs")
MEMORY_MIB = 2048
SCRATCH_BYTES = 8 << 30  # a file with holes
STATUS = "the command has ended with "

# The kernel passes JOB from its command line. After `switch_root`, the shell and the tools are this machine's.
INIT = """#!/busybox sh
set -e
for module in /modules/*; do /busybox insmod "$module"; done
/busybox ip link set lo up
/busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=1048576 machine /machine
cd /machine
/busybox mount -t proc proc proc
/busybox mount -t sysfs sysfs sys
/busybox mount -t devtmpfs devtmpfs dev
/busybox mount -t tmpfs tmpfs run
/busybox mkdir run/scratch
/busybox mount -t ext4 dev/vda run/scratch
exec /busybox switch_root /machine /bin/sh "$JOB"
"""

# `stty` waits for the console. Then the end of the first process stops the kernel, and with it QEMU.
JOB = """cd {root}
{command} < /dev/null 2>&1
echo "{status}$?"
stty sane
"""


def _output(*command, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, check=False, **options)
    assert done.returncode == 0, f"{done.args}: {done.stderr.decode(errors='replace')}"
    return done.stdout


def _with_dependencies(files, name, order):
    """Append the file of a module to `order`, after those that it needs. A module without a file is built in."""
    path = files.get(name.replace("-", "_"))
    if path is None or path in order:
        return
    for needed in _output("modinfo", "--field", "depends", path).decode().strip().split(","):
        _with_dependencies(files, needed, order)
    order.append(path)


class Kernel:
    def __init__(self, release):
        if platform.machine() != "x86_64":
            raise unittest.SkipTest("the guest runs the programs of this machine, so that must be x86-64")
        if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
            raise unittest.SkipTest(f"this needs {', '.join(missing)} (tools/install-deps.sh slow extra)")

        self.folder = Path(harness.BUILD, "extra", f"kernel-{release}")
        self._update_lists(release)
        self.package = re.search(r"Depends: (linux-image-\S+)", self._apt("apt-cache", "depends", "linux-image-amd64"))[
            1
        ]

        stamp, wanted = self.folder / "installed", repr((self.package, MODULES, INIT))
        if not stamp.exists() or stamp.read_text() != wanted:
            stamp.unlink(missing_ok=True)
            self._install()
            stamp.write_text(wanted)

    def _apt(self, program, *arguments, cwd=None):
        """apt with the package lists of the release. Nothing of this machine's own state changes."""
        options = {
            "Dir::Etc::SourceList": self.folder / "sources.list",
            "Dir::Etc::SourceParts": "-",
            "Dir::State::Lists": self.folder / "lists",
            "Dir::State::Status": os.devnull,
            "Dir::Cache": self.folder / "cache",
            "Acquire::Languages": "none",
        }
        words = [f"-o{key}={value}" for key, value in options.items()]
        return _output(program, *words, *arguments, cwd=cwd, env={**os.environ, "LC_ALL": "C"}).decode()

    def _update_lists(self, release):
        for name in "lists", "cache":
            (self.folder / name).mkdir(parents=True, exist_ok=True)

        _, mirror = containers.debian_source()
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (self.folder / "sources.list").write_text(f"deb [arch=amd64 signed-by={keyring}] {mirror} {release} main\n")
        self._apt("apt-get", "update", "--error-on=any")

    def _install(self):
        """Keep the kernel, and make an initramfs with a shell and the modules."""
        with tempfile.TemporaryDirectory(dir=self.folder) as top:
            self._apt("apt-get", "download", self.package, "busybox-static", cwd=top)
            for package in glob.glob(f"{top}/*.deb"):
                _output("dpkg-deb", "--extract", package, f"{top}/files")

            files, root = Path(top, "files"), Path(top, "root")
            shutil.copy(next(files.glob("boot/vmlinuz-*")), self.folder / "vmlinuz")
            for name in "modules", "machine":
                (root / name).mkdir(parents=True)
            shutil.copy(next(files.glob("**/bin/busybox")), root / "busybox")
            (root / "init").write_text(INIT)
            (root / "init").chmod(0o755)

            modules = {path.name.partition(".")[0].replace("-", "_"): path for path in files.glob("**/*.ko*")}
            order = []
            for name in MODULES:
                _with_dependencies(modules, name, order)
            for number, path in enumerate(order):
                data = lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()
                (root / "modules" / f"{number:03}.ko").write_bytes(data)

            names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*"))).encode()
            (self.folder / "initramfs").write_bytes(_output("cpio", "-o", "--format=newc", input=names, cwd=root))

    def run(self, command, folder, timeout):
        """Boot the kernel for one command. `folder` takes the guest's disk.
        @return the exit status, or None if the guest has ended or hung before the command; and the console's text"""
        job, scratch = Path(folder, "job"), Path(folder, "scratch")
        kept = {key: value for key, value in os.environ.items() if key.startswith(("STREAMIT_", "PATH"))}
        environment = {
            **kept,
            "STREAMIT_BUILD": harness.BUILD,
            "PYTHONDONTWRITEBYTECODE": "1",
            "TMPDIR": "/run/scratch",
        }
        words = ["env", *(f"{key}={value}" for key, value in environment.items()), *command]
        job.write_text(JOB.format(root=shlex.quote(harness.ROOT), command=shlex.join(words), status=STATUS))

        scratch.write_bytes(b"")
        os.truncate(scratch, SCRATCH_BYTES)
        _output("mkfs.ext4", "-q", "-F", scratch)

        machine = ["-accel", "kvm", "-accel", "tcg", "-cpu", "max", "-m", str(MEMORY_MIB), "-no-reboot"]
        devices = ["-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio"]
        disks = [
            *("-drive", f"file={scratch},format=raw,if=virtio,cache=unsafe"),
            *("-virtfs", "local,path=/,mount_tag=machine,security_model=none,readonly=on,multidevs=remap"),
        ]
        boot = [
            *("-kernel", self.folder / "vmlinuz", "-initrd", self.folder / "initramfs"),
            *("-append", f'console=ttyS0 loglevel=3 panic=-1 JOB="{job}"'),
        ]
        try:
            console = _output("qemu-system-x86_64", *machine, *devices, *disks, *boot, input=b"", timeout=timeout)
        except subprocess.TimeoutExpired as hung:
            console = hung.stdout or b""

        text, ended, rest = console.decode(errors="replace").replace("\r", "").partition(STATUS)
        return int(rest.split()[0]) if ended else None, text
