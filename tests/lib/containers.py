"""Containers without an engine: services of a compose file, each with namespaces and a root file system of its own.

    containers.enter()                               once, before the tests: this process becomes the machine that runs
                                                     them
    project = containers.Project(folder, services)   from the compose file, as parsed
    broker = project["broker1"].start()
    broker.is_healthy(), broker.signal(SIGKILL), broker.wait()

The services are on one bridge and find each other by name. Their published ports are ports of localhost, as with
Docker. The image is what the Dockerfile copies, over the file system of this machine, or the folder $STREAMIT_IMAGE if
a real image is mounted there.
"""

import glob
import json
import os
import platform
import re
import shutil
import subprocess
import sys

import harness

DOCKERFILE = os.path.join(harness.ROOT, "Dockerfile")
LOCAL_AUTHORITIES = "/usr/local/share/ca-certificates"
NETWORK = "10.99.0."
RUN = "/run/streamit-containers"  # a file system of our own, see enter()
# The entry point of an image that is not built here, as its documentation says. Taken from this machine.
FOREIGN = {"prom/prometheus": ["prometheus"], "grafana/grafana": ["grafana-server"]}
SOURCES = """Types: deb
URIs: {mirror}
Suites: {release} {release}-updates
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
"""
START = """set -e
mount -t overlay overlay -o "lowerdir=$LOWER,upperdir=$UPPER,workdir=$UPPER.work" "$ROOT"
mount --rbind /dev "$ROOT/dev"
mount -t tmpfs tmpfs "$ROOT/dev/shm"
mount -t proc proc "$ROOT/proc"
for volume in $VOLUMES; do mount --bind "${volume%%:*}" "$ROOT${volume#*:}"; done
hostname "$NAME"
exec chroot --userspec="$OWNER" --groups= "$ROOT" env -i PATH=/usr/local/bin:/usr/bin:/bin HOSTNAME="$NAME" "$@" """


def sh(*command):
    subprocess.run([str(word) for word in command], check=True)


def missing():
    """What this machine lacks to run containers, or None."""
    if os.geteuid() != 0:
        return "root"
    tools = [tool for tool in ("ip", "nft", "unshare", "nsenter") if not shutil.which(tool)]
    if tools:
        return f"{', '.join(tools)} (tools/install-deps.sh slow)"
    probe = [
        "unshare",
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "sh",
        "-c",
        "mount -t tmpfs tmpfs /mnt && ip link add test type bridge",
    ]
    return (
        None
        if subprocess.run(probe, capture_output=True, check=False).returncode == 0
        else "the right to make namespaces and mounts"
    )


def enter():
    """Go on in namespaces of our own. Networks, mounts and processes end with this program, whatever happens."""
    if os.environ.get("STREAMIT_TEST_NET") != "own":
        os.environ["STREAMIT_TEST_NET"] = "own"
        os.execvp(
            "unshare",
            [
                "unshare",
                "--net",
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
                "--propagation",
                "private",
                sys.executable,
                *sys.argv,
            ],
        )
    sh("mount", "-t", "tmpfs", "tmpfs", "/run")
    os.mkdir(RUN)
    sh("ip", "link", "set", "lo", "up")
    sh("ip", "link", "add", "br0", "type", "bridge")
    sh("ip", "address", "add", f"{NETWORK}1/24", "dev", "br0")
    sh("ip", "link", "set", "br0", "up")
    with open("/proc/sys/net/ipv4/conf/all/route_localnet", "w", encoding="ascii") as file:
        file.write("1")
    sh(
        "nft",
        "add table ip ports; add chain ip ports out { type nat hook output priority -100; };"
        "add chain ip ports back { type nat hook postrouting priority 100; }; add rule ip ports back ip saddr 127.0.0.0/8 masquerade",
    )


def debian_source():
    """The code name of this machine's Debian, and the mirror that its packages come from."""
    release = platform.freedesktop_os_release().get("VERSION_CODENAME")
    mirrors = subprocess.check_output(
        ["apt-get", "indextargets", "--format", "$(REPO_URI)", f"Codename: {release}", "Label: Debian"], text=True
    ).split()
    assert mirrors, f"apt has no package lists of Debian {release}: run apt-get update"
    return release, mirrors[0]


def bare_debian(folder, release="bookworm"):
    """A new Debian with as few packages as possible. If the folder $STREAMIT_BARE_DEBIAN/RELEASE has one, it is copied:
    this saves minutes."""
    made = os.path.join(os.environ.get("STREAMIT_BARE_DEBIAN", "/nonexistent"), release)
    _, mirror = debian_source()
    if os.path.isdir(made):
        sh("cp", "-a", made, folder)
    else:
        sh("debootstrap", "--variant=minbase", release, folder, mirror)
    for path in glob.glob(f"{folder}/var/lib/apt/lists/*_*") + glob.glob(f"{folder}/var/cache/apt/archives/*.deb"):
        os.unlink(path)
    os.unlink(f"{folder}/etc/apt/sources.list")
    with open(f"{folder}/etc/apt/sources.list.d/debian.sources", "w", encoding="ascii") as file:
        file.write(SOURCES.format(mirror=mirror, release=release))

    # It trusts the same authorities as this machine, once it has the package ca-certificates.
    if os.path.isdir(LOCAL_AUTHORITIES):
        shutil.copytree(LOCAL_AUTHORITIES, folder + LOCAL_AUTHORITIES, dirs_exist_ok=True)


def run_inside(root, script, user="0", network=True):
    """Run a bash script in the file system `root`, and fail with its output unless all its commands succeed. Its
    processes end with it. Without `network` it has only a loopback interface of its own."""
    start = (
        'mount --bind "$0" "$0"; mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; mount --rbind /sys "$0/sys"; '
        + ("" if network else "ip link set lo up; ")
        + 'chroot --userspec="$1:$1" --groups= "$0" bash -exc "$2"'
    )
    done = subprocess.run(
        [
            "unshare",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            *([] if network else ["--net"]),
            "sh",
            "-ec",
            start,
            root,
            user,
            script,
        ],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"},
        check=False,
    )
    assert done.returncode == 0, done.stdout[-20000:]
    return done.stdout


def instructions(path):
    """The instructions of a Dockerfile; of those that come twice the last one. A JSON array becomes a list."""
    with open(path, encoding="utf-8") as file:
        text = re.sub(r"\\\n", " ", re.sub(r"^#.*\n", "", file.read(), flags=re.M))
    found = dict(re.findall(r"^([A-Z]+) +(.*)$", text, re.M))
    found["HEALTHCHECK"] = found["HEALTHCHECK"].partition("CMD ")[2]
    return {name: json.loads(value) if value.startswith("[") else value for name, value in found.items()}


class Container:
    def __init__(self, project, name, service, number):
        self.project, self.name, self.service, self.number = project, name, service, number
        self.process = None
        self.log = os.path.join(project.folder, f"{name}.log")
        image = service.get("image", "").partition(":")[0]
        self.command = service.get("entrypoint") or FOREIGN.get(image) or project.image["ENTRYPOINT"]
        self.owner = "65534:65534" if image else project.image["USER"]
        sh("ip", "netns", "add", name)
        sh("ip", "link", "add", f"port{number}", "type", "veth", "peer", "name", "eth0", "netns", name)
        sh("ip", "link", "set", f"port{number}", "master", "br0", "up")
        sh("ip", "-n", name, "address", "add", f"{NETWORK}{number}/24", "dev", "eth0")
        sh("ip", "-n", name, "link", "set", "eth0", "up")
        sh("ip", "-n", name, "link", "set", "lo", "up")
        for port in service["ports"]:
            outside, inside = port.split(":")[-2:]
            sh(
                "nft",
                f"add rule ip ports out ip daddr 127.0.0.1 tcp dport {outside} dnat to {NETWORK}{number}:{inside}",
            )

    def _volumes(self):
        """Files and folders of the host, and named volumes, which stay when the container starts again."""
        for volume in self.service.get("volumes", []):
            source, target = volume.split(":")[:2]
            if not source.startswith((".", "/")):
                source = os.path.join(self.project.folder, source)
                if not os.path.isdir(source):
                    os.mkdir(source)
                    os.chown(source, *map(int, self.owner.split(":")))
            yield os.path.abspath(os.path.join(harness.ROOT, source)), target

    def start(self):
        top = os.path.join(RUN, f"{self.name}-{len(os.listdir(RUN))}")
        root, upper = f"{top}.root", f"{top}.upper"
        for folder in (root, f"{upper}.work", f"{upper}/etc"):
            os.makedirs(folder)
        volumes = list(self._volumes())
        for source, target in volumes:
            if os.path.isdir(source):  # a file is mounted over one of the image
                os.makedirs(upper + target, exist_ok=True)
        with open(f"{upper}/etc/hosts", "w", encoding="ascii") as file:
            file.write(
                "127.0.0.1 localhost\n"
                + "".join(
                    f"{NETWORK}{c.number} {c.name} {c.service.get('alias', '')}\n"
                    for c in self.project.containers.values()
                )
            )
        environment = {
            **os.environ,
            "LOWER": "/" if "image" in self.service else self.project.root,
            "UPPER": upper,
            "ROOT": root,
            "OWNER": self.owner,
            "NAME": self.service.get("hostname", self.name),
            "VOLUMES": " ".join(":".join(pair) for pair in volumes),
        }
        own = [f"{key}={value}" for key, value in self.service.get("environment", {}).items()]
        with open(self.log, "ab") as log:
            self.process = harness.spawn(
                [
                    "ip",
                    "netns",
                    "exec",
                    self.name,
                    "unshare",
                    "--mount",
                    "--uts",
                    "--pid",
                    "--fork",
                    "--kill-child",
                    "sh",
                    "-c",
                    START,
                    "sh",
                    self.project.image["ENV"],
                    *own,
                    *self.command,
                    *self.service.get("command", []),
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
            )
        return self

    def _pid(self):
        """Process 1 of the container, as this process sees it; 0: there is none."""
        try:
            return int(harness.read(f"/proc/{self.process.pid}/task/{self.process.pid}/children") or 0)
        except FileNotFoundError:
            return 0

    def run(self, *words):
        """Run a command in the container, like `docker exec`. @return its exit status and output"""
        user, group = self.owner.split(":")
        enter = [
            "nsenter",
            "--target",
            str(self._pid()),
            "--net",
            "--mount",
            "--pid",
            "--root",
            "--setuid",
            user,
            "--setgid",
            group,
            "--",
        ]
        enter += ["env", "-i", "PATH=/usr/bin:/bin", self.project.image["ENV"]]
        done = subprocess.run(
            [*enter, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=120
        )
        return done.returncode, done.stdout + done.stderr

    def is_healthy(self):
        """The image's own health check."""
        return self.run(*self.project.image["HEALTHCHECK"])[0] == 0

    def signal(self, number):
        os.kill(self._pid(), number)

    def wait(self, timeout=60):
        """The exit status, -9 after SIGKILL."""
        status = self.process.wait(timeout)
        harness._running.pop(self.process.pid, None)
        return status

    def log_text(self):
        return harness.read(self.log).decode(errors="replace")


class Project:
    def __init__(self, folder, services):
        """@param services  of the compose file, as parsed. `alias` is a second name of a service."""
        self.folder = folder
        self.image = instructions(DOCKERFILE)
        self.root = os.environ.get("STREAMIT_IMAGE")
        if not self.root:
            made = os.path.join(RUN, f"image-{len(os.listdir(RUN))}")
            subprocess.run(
                ["cmake", "--install", harness.BUILD, "--prefix", "/usr"],
                env={**os.environ, "DESTDIR": made},
                check=True,
                stdout=subprocess.DEVNULL,
            )
            for sources, target in re.findall(r"^COPY (deploy/.*) (\S+)$", harness.read(DOCKERFILE).decode(), re.M):
                os.makedirs(made + target, exist_ok=True)
                for source in sources.split():
                    shutil.copy(os.path.join(harness.ROOT, source), made + target)
            self.root = f"{made}:/"
        self.containers = {}
        for number, (name, service) in enumerate(services.items(), 2):
            self.containers[name] = Container(self, name, service, number)

    def __getitem__(self, name):
        return self.containers[name]

    def close(self):
        for container in self.containers.values():
            if container.process and container.process.poll() is None:
                container.process.kill()
                container.wait()
            sh("ip", "link", "delete", f"port{container.number}")
            sh("ip", "netns", "delete", container.name)
        sh("nft", "flush chain ip ports out")
