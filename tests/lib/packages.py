"""Packages that neither Debian nor tools/requirements.txt has, for the tests with the label `extra`."""

import glob
import os
import shutil
import subprocess
import sys
import unittest

import harness

IMAGE_LIBRDKAFKA = "2.8.0"


def install(name, *commands):
    """The folder in which the commands have run. They run again only if they change."""
    folder = os.path.join(harness.BUILD, "extra", name)
    stamp = os.path.join(folder, "installed")
    if os.path.exists(stamp) and harness.read(stamp).decode() == repr(commands):
        return folder
    if not shutil.which(commands[0][0]):
        raise unittest.SkipTest(f"there is no {commands[0][0]}")
    shutil.rmtree(folder, ignore_errors=True)
    os.makedirs(folder)
    for command in commands:
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise unittest.SkipTest(f"{' '.join(command)} failed: {(done.stdout + done.stderr)[-1000:]}")
    with open(stamp, "w", encoding="utf-8") as file:
        file.write(repr(commands))
    return folder


def image_librdkafka():
    """The path of librdkafka in the image's version. It comes from an old wheel of confluent-kafka, which has all that
    it needs. No Python code of that wheel runs."""
    pip = [sys.executable, "-m", "pip", "install", "--no-deps", "--only-binary=:all:", "--python-version=3.13"]
    folder = install("image-librdkafka", [*pip, "--target", ".", f"confluent-kafka=={IMAGE_LIBRDKAFKA}"])
    (library,) = glob.glob(f"{folder}/confluent_kafka.libs/librdkafka-*")
    return library
