#!/usr/bin/env tests/python
"""The image of the Dockerfile is small, and works with docker-compose.yml, with podman and with Testcontainers.

If $STREAMIT_IMAGE_STORE names a folder, the layers stay there for the next run: this saves minutes."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest

import containers
import harness
import kafka_java
import shipped_plugins

HERE = os.path.dirname(os.path.abspath(__file__))
SIZE_MAX_MB = 45
BASE = "docker.io/library/debian:trixie-slim"
MICROMAMBA = "docker.io/mambaorg/micromamba:2"
IMAGE = "docker.io/library/streamit"  # what Docker's API means by "streamit"
TOOLS = ("buildah", "debootstrap", "podman")

# With these settings podman needs neither systemd nor cgroups, so it also runs in a container.
PODMAN_CONF = """[containers]
cgroups = "disabled"
log_driver = "k8s-file"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
static_dir = "/run/libpod-static"
volume_path = "{folder}/volumes"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
STORAGE_CONF = """[storage]
driver = "overlay"
graphroot = "{folder}/containers"
runroot = "/run/containers"
[storage.options]
additionalimagestores = ["{store}/store"]
"""
WITH_PODMAN = """
mount -t tmpfs tmpfs /run
ip link set lo up
# crun does not support cgroups v1 and v2 side by side.
if mountpoint -q /sys/fs/cgroup/unified; then umount /sys/fs/cgroup/unified; fi

podman system service --time 0 "$DOCKER_HOST" &
until podman --url "$DOCKER_HOST" version > /dev/null 2>&1; do kill -0 $!; sleep 0.1; done
"$@"
"""


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
@unittest.skipUnless(all(map(shutil.which, TOOLS)), f"this needs {', '.join(TOOLS)}: tools/install-deps.sh extra")
@unittest.skipUnless(shutil.which("micromamba"), "this needs micromamba, to get the tools from conda-forge")
class Image(harness.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.store = os.environ.get("STREAMIT_IMAGE_STORE") or cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.addClassCleanup(cls.buildah, "rm", "--all")

        images = cls.buildah("images", "--format={{.Name}}:{{.Tag}}").split()
        if BASE not in images:
            cls.make_base()
        if MICROMAMBA not in images:
            cls.make_image(MICROMAMBA, os.path.realpath(shutil.which("micromamba")), "/bin/micromamba")

        tags = [f"--tag={IMAGE}", f"--tag={IMAGE}:7.0.0"]  # clients/modules.py needs the second one
        cls.buildah("build", "--layers", "--pull=never", "--format=docker", *tags, harness.ROOT)

    @classmethod
    def buildah(cls, *words):
        store = ["--root", f"{cls.store}/store", "--runroot", f"{cls.store}/run", "--storage-driver=overlay"]
        done = subprocess.run(
            ["buildah", *store, *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            check=False,
            env={**os.environ, "BUILDAH_ISOLATION": "chroot"},
        )
        assert done.returncode == 0, f"buildah {words[0]} failed:\n{done.stdout[-5000:]}"
        return done.stdout.strip()

    @classmethod
    def make_base(cls):
        """What Debian's slim image is: a bare Debian without documents."""
        debian = f"{cls.store}/debian"
        containers.bare_debian(debian, "trixie")
        with open(f"{debian}/etc/dpkg/dpkg.cfg.d/docker", "w", encoding="ascii") as file:
            for name in ("doc", "info", "locale", "man"):
                file.write(f"path-exclude /usr/share/{name}/*\n")
                shutil.rmtree(f"{debian}/usr/share/{name}")
                os.mkdir(f"{debian}/usr/share/{name}")

        cls.make_image(BASE, debian, "/")

    @classmethod
    def make_image(cls, name, source, target):
        container = cls.buildah("from", "scratch")
        cls.buildah("copy", "--quiet", container, source, target)
        cls.buildah("commit", "--quiet", container, name)

    def layers(self, image):
        """Bytes of each unpacked layer."""
        archive = self.path("image.tar")
        self.buildah("push", "--quiet", image, f"docker-archive:{archive}")
        with tarfile.open(archive) as file:
            names = json.load(file.extractfile("manifest.json"))[0]["Layers"]
            sizes = [file.getmember(name).size for name in names]
        os.unlink(archive)
        return sizes

    def with_podman(self, *command):
        """Run a command beside a podman that has the image, and return its output. The containers, networks and mounts
        are in namespaces that end with the command."""
        environment = {
            **os.environ,
            "DOCKER_HOST": "unix:///run/podman.sock",
            "TESTCONTAINERS_HOST_OVERRIDE": "localhost",
            "TESTCONTAINERS_CONNECTION_MODE": "docker_host",  # also if this machine is itself a container
            # Both would download an image.
            "TESTCONTAINERS_RYUK_DISABLED": "true",
            "TESTCONTAINERS_CHECKS_DISABLE": "true",
        }
        for name, text in ("CONTAINERS_CONF", PODMAN_CONF), ("CONTAINERS_STORAGE_CONF", STORAGE_CONF):
            environment[name] = self.path(name)
            with open(self.path(name), "w", encoding="utf-8") as file:
                file.write(text.format(folder=self.folder, store=self.store))

        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        done = subprocess.run(
            [*unshare, "sh", "-ec", WITH_PODMAN, "sh", *command],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=environment,
            timeout=600,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr[-10000:])
        return done.stdout

    def test_it_is_small(self):
        size = sum(self.layers(IMAGE)[len(self.layers(BASE)) :]) / 1e6
        print(f"image without its base: {size:.1f} MB", file=sys.stderr)
        self.assertLessEqual(size, SIZE_MAX_MB)

    def test_its_libraries(self):
        container = self.buildah("from", "--pull=never", IMAGE)

        # Also those of plugins that the configurations of the image do not load.
        script = "ldd /usr/bin/streamit* /usr/bin/curl /usr/bin/jq $(find /usr/lib -path '*streamit*' -name '*.so')"
        self.assertNotIn("not found", self.buildah("run", container, "--", "sh", "-c", script))

        # An older librdkafka cannot log in to Kafka 4 with SCRAM.
        version = self.buildah("run", container, "--", "dpkg-query", "-Wf", "${Version}", "librdkafka1")
        subprocess.run(["dpkg", "--compare-versions", version, "ge", "2.6.1"], check=True)

    def test_compose(self):
        root = self.buildah("mount", self.buildah("from", "--pull=never", IMAGE))
        environment = {**os.environ, "STREAMIT_IMAGE": root}
        subprocess.run([sys.executable, f"{HERE}/test_compose.py"], env=environment, check=True)

    def test_the_registry_http_mqtt_and_the_forwarder_work(self):
        configure = f"{shipped_plugins.sed(has_registry=True)} /etc/streamit/dev.cfg > /tmp/node.cfg"
        node = ["sh", "-ec", f"{configure}; exec streamitd --config /tmp/node.cfg"]
        start = shlex.join(["podman", "run", "--detach", "--name=node", IMAGE, *node])
        use = shlex.join(["podman", "exec", "node", *shipped_plugins.command()])
        output = self.with_podman("sh", "-ec", f"{start}; {use} || {{ podman logs node; false; }}")
        self.assertIn(shipped_plugins.PASSED, output)

    def test_a_failed_start_is_not_reported_as_ready(self):
        # cat waits until no process is left that could print.
        script = 'touch "$STREAMIT_HEALTH_FILE"; KAFKA_LISTENERS=SSL://:9092 /etc/kafka/docker/run 2>&1 | cat'
        output = self.with_podman("podman", "run", "--rm", IMAGE, "sh", "-c", script)

        self.assertIn("KAFKA_LISTENERS asks for TLS", output)
        self.assertNotIn("Testcontainers", output)

    def test_testcontainers_for_java(self):
        jars = kafka_java.fetched(
            "org.testcontainers:testcontainers-kafka:2.0.5", f"org.apache.kafka:kafka-clients:{kafka_java.VERSION}"
        )
        output = self.with_podman(*kafka_java.JAVA, "-cp", f"{jars}/*", f"{HERE}/clients/Modules.java")
        self.assertEqual(output.split(), ["apache", "confluent", "zookeeper", "kraft"])

    def test_testcontainers_for_python(self):
        output = self.with_podman(sys.executable, f"{HERE}/clients/modules.py")
        self.assertEqual(output.split(), ["zookeeper", "kraft"])


if __name__ == "__main__":
    harness.main(mounts=True)
