#!/usr/bin/env tests/python
"""tools/require.sh and tools/python-env.sh, in a copy of the tree whose Python only records what it installs."""

import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PYTHON = """case "$1 $2" in
--version*) echo Python {version} ;;
-c*) echo "$0" ;;
'-m venv') mkdir -p "$3/bin" && cp "$0" "$3/bin" ;;
'-m pip') echo once >> installed && echo noise && sleep 0.2 && test ! -e offline ;;
-m*) ;;
*) echo "ran $1" ;;
esac"""


class Environment(unittest.TestCase):
    def setUp(self):
        self.tree = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in "bin", "tests", "tools":
            (self.tree / name).mkdir()
        for name in ".python-version tests/python tools/python-env.sh tools/require.sh tools/requirements.txt".split():
            shutil.copy(ROOT / name, self.tree / name)

    def program(self, name, script):
        (self.tree / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.tree / "bin" / name).chmod(0o755)

    def start(self, *command):
        environment = {"PATH": f"{self.tree}/bin:/usr/bin:/bin"}
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(command, cwd=self.tree, env=environment, text=True, **pipes)

    def output(self, *command):
        return self.start(*command).communicate()

    def installations(self):
        return len((self.tree / "installed").read_text().split())

    def test_an_old_python_gets_one_message(self):
        self.program("python3", PYTHON.format(version="3.9.18"))
        out, err = self.output("tests/python", "script")

        self.assertRegex(out + err, r"\AStreamIt needs Python 3\.\d+ or later .* found 3\.9\.18\. .*python\.org.*\n\Z")
        self.assertFalse((self.tree / "build-python").exists())

    def test_scripts_that_start_together_install_once_for_each_lock_file(self):
        self.program("python3", PYTHON.format(version="3.100.0"))
        for count in 1, 2:
            for process in [self.start("tests/python", "script") for _ in range(4)]:
                self.assertEqual(process.communicate()[0], "ran script\n")
            self.assertEqual(self.installations(), count)
            (self.tree / "tools/requirements.txt").write_text("")

    def test_a_failed_installation_starts_again(self):
        self.program("python3", PYTHON.format(version="3.100.0"))
        (self.tree / "offline").touch()
        self.assertEqual(self.output("tests/python", "script")[0], "")

        (self.tree / "offline").unlink()
        self.assertEqual(self.output("tests/python", "script")[0], "ran script\n")
        self.assertEqual(self.installations(), 2)

    def test_the_versions_of_other_tools(self):
        for tool, form, old, new in (
            ("java", "openjdk {} 2025-09-16", "17.0.15", "25"),
            ("mvn", "\x1b[0m\x1b[1mApache Maven {}\x1b[m", "3.9.11", "3.10.0"),
            ("go", "go version go{} linux/amd64", "1.19.8", "1.27.1"),
            ("node", "v{}", "20.20.2", "26.0.0"),
        ):
            self.program(tool, f"echo '{form.format(old)}'")
            self.assertIn(f"found {old}. Get it from https://", self.output("tools/require.sh", tool)[1])
            self.program(tool, f"echo '{form.format(new)}'")
            self.assertEqual(self.output("tools/require.sh", tool), ("", ""))

    def test_the_lock_file_has_every_library_with_hashes_and_no_address(self):
        text = (ROOT / "tools/requirements.txt").read_text()
        self.assertNotRegex(text, r"(?m)://|^-")

        locked = re.findall(r"(?m)^([\w-]+)==.* \\\n +--hash=", text)
        self.assertEqual(len(locked), len(re.findall(r"(?m)^\w", text)))
        for name in tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["dev"]:
            self.assertIn(name.partition("[")[0], locked)


if __name__ == "__main__":
    unittest.main()
