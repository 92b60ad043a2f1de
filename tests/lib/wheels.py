"""Builds the Python wheel for a test."""

import glob
import os
import subprocess

import harness


def make_wheel(folder):
    subprocess.run([os.path.join(harness.ROOT, "tools/dist.sh"), "--wheel", harness.BUILD, folder], check=True)
    (wheel,) = glob.glob(f"{folder}/*.whl")
    return wheel
