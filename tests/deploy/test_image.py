#!/usr/bin/python3
"""The Dockerfile, built without an engine: the image is small, and docker-compose.yml works with it."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import unittest

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import containers
import harness

SIZE_MAX_MB = 54
BASE = "docker.io/library/debian:trixie-slim"


@unittest.skipIf(containers.missing(), f"this needs {containers.missing()}")
@unittest.skipUnless(
    shutil.which("buildah") and shutil.which("debootstrap"), "no buildah or debootstrap: tools/install-deps.sh extra"
)
class Image(harness.TestCase):
    def buildah(self, *words):
        store = ["--root", self.path("store"), "--runroot", self.path("run")]
        done = subprocess.run(
            ["buildah", *store, *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            check=True,
            env={**os.environ, "BUILDAH_ISOLATION": "chroot"},
        )
        return done.stdout.strip()

    def make_base(self):
        """What Debian's slim image is: a bare Debian without documents."""
        debian = self.path("debian")
        containers.bare_debian(debian, "trixie")
        with open(f"{debian}/etc/dpkg/dpkg.cfg.d/docker", "w", encoding="ascii") as file:
            for name in ("doc", "info", "locale", "man"):
                file.write(f"path-exclude /usr/share/{name}/*\n")
                shutil.rmtree(f"{debian}/usr/share/{name}")
                os.mkdir(f"{debian}/usr/share/{name}")
        container = self.buildah("from", "scratch")
        self.buildah("copy", "--quiet", container, debian, "/")
        self.buildah("commit", "--quiet", container, BASE)
        self.buildah("rm", container)

    def layers(self, image):
        """Bytes of each unpacked layer."""
        archive = self.path("image.tar")
        self.buildah("push", "--quiet", image, f"docker-archive:{archive}")
        with tarfile.open(archive) as file:
            names = json.load(file.extractfile("manifest.json"))[0]["Layers"]
            sizes = [file.getmember(name).size for name in names]
        os.unlink(archive)
        return sizes

    def test_it_is_small_and_works(self):
        self.make_base()
        self.addCleanup(self.buildah, "umount", "--all")
        self.buildah("build", "--layers", "--pull=never", "--format=docker", "--tag=streamit", harness.ROOT)
        size = sum(self.layers("streamit")[len(self.layers(BASE)) :]) / 1e6
        print(f"image without its base: {size:.1f} MB", file=sys.stderr)
        self.assertLessEqual(size, SIZE_MAX_MB)
        root = self.buildah("mount", self.buildah("from", "--pull=never", "streamit"))

        # An older librdkafka cannot log in to Kafka 4 with SCRAM.
        version = subprocess.check_output(
            ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "-Wf", "${Version}", "librdkafka1"], text=True
        )
        subprocess.run(["dpkg", "--compare-versions", version, "ge", "2.6.1"], check=True)

        compose = os.path.join(os.path.dirname(os.path.abspath(__file__)), "test_compose.py")
        subprocess.run([sys.executable, compose], env={**os.environ, "STREAMIT_IMAGE": root}, check=True)


if __name__ == "__main__":
    harness.main(mounts=True)
