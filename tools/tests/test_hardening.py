#!/usr/bin/env tests/python
"""The programs, libraries and plugins of a build are hardened, and load no library from the working directory."""

import glob
import json
import os
import re
import subprocess
import tempfile
import unittest

BUILD = os.path.abspath(os.environ["STREAMIT_BUILD"])


def run(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def binaries(*folders):
    """The programs and shared objects below these folders."""
    found = []
    for folder in folders:
        for parent, _, names in os.walk(folder):
            for path in (os.path.join(parent, name) for name in names if not name.endswith(".o")):
                if not os.path.islink(path) and "CMakeFiles" not in path:
                    with open(path, "rb") as file:
                        found += [path] if file.read(4) == b"\x7fELF" else []
    return found


def symbols(option, *paths):
    return set(re.findall(r"^[0-9a-f ]+ \w (\w+)", run("nm", "-D", option, *paths), re.M))


def cached(name):
    with open(os.path.join(BUILD, "CMakeCache.txt"), encoding="utf-8") as file:
        return re.search(rf"^{name}:INTERNAL=1$", file.read(), re.M) is not None


PRODUCT = binaries(os.path.join(BUILD, "bin"), os.path.join(BUILD, "lib"))


class Hardening(unittest.TestCase):
    def check_run_paths(self, paths):
        self.assertGreater(len(paths), 15)
        for path in paths:
            for run_path in re.findall(r"\((?:RUNPATH|RPATH)\).*\[(.*)\]", run("readelf", "-d", path)):
                for entry in run_path.split(":"):
                    self.assertRegex(entry, r"^\$ORIGIN(/|$)", f"{path}: {run_path}")

    def test_run_paths_of_the_build(self):
        self.check_run_paths(PRODUCT + binaries(os.path.join(BUILD, "tests"), os.path.join(BUILD, "bench")))

    def test_run_paths_of_an_installation(self):
        with tempfile.TemporaryDirectory() as stage:
            run("cmake", "--install", BUILD, env={**os.environ, "DESTDIR": stage})
            self.check_run_paths(binaries(stage))

    def test_a_library_in_the_working_directory_is_not_loaded(self):
        with tempfile.TemporaryDirectory() as folder:
            with open(os.path.join(folder, "libc.so.6"), "w", encoding="utf-8") as file:
                file.write("no library")
            for name in ("streamit", "streamitd"):
                self.assertIn("streamit", run(os.path.join(BUILD, "bin", name), "--version", cwd=folder).lower())

    def test_linker_options(self):
        for path in PRODUCT:
            headers = run("readelf", "-W", "-h", "-l", "-d", path)
            for expected in (r"Type: +DYN", "GNU_RELRO", "BIND_NOW", r"GNU_STACK .* RW  0x"):
                self.assertRegex(headers, expected, path)

    def test_compiler_options(self):
        expected = {"-fstack-protector-strong", "-fstack-clash-protection", "-D_FORTIFY_SOURCE=3"} | {
            flag
            for flag, check in (
                ("-fcf-protection", "CF_PROTECTION"),
                ("-mbranch-protection=standard", "BRANCH_PROTECTION"),
            )
            if cached("STREAMIT_HAS_" + check)
        }
        with open(os.path.join(BUILD, "compile_commands.json"), encoding="utf-8") as file:
            for entry in json.load(file):
                self.assertLessEqual(expected, set(entry["command"].split()), entry["file"])

    def test_the_daemon_calls_the_checks(self):
        imported = symbols("--undefined-only", os.path.join(BUILD, "bin", "streamitd"))
        self.assertIn("__stack_chk_fail", imported)
        self.assertIn("__snprintf_chk", imported)

    def test_no_fortified_call_bypasses_a_replaced_function(self):
        fortified = {
            name: match[1]
            for name in symbols("--undefined-only", *PRODUCT)
            if (match := re.fullmatch(r"__(\w+)_(chk|2)", name))
        }
        replacing = [
            os.path.join(BUILD, "tests", "libfaultfs.so"),
            os.path.join(BUILD, "bin", "streamit-conform"),
            *glob.glob(os.path.join(BUILD, "tests", "*_copies")),
        ]
        for path in replacing:
            replaced = symbols("--defined-only", path)
            self.assertEqual(
                [name for name, plain in fortified.items() if plain in replaced and name not in replaced], [], path
            )


if __name__ == "__main__":
    unittest.main(verbosity=2)
