#!/usr/bin/env tests/python
"""streamit-conform as a program: what it prints, how it ends, and what it refuses."""

import glob
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

BUILD = os.environ["STREAMIT_BUILD"]
TOOL = os.path.join(BUILD, "bin", "streamit-conform")
PLUGINS = os.path.join(BUILD, "lib", "streamit")
MMAP = os.path.join(PLUGINS, "storage_mmap.so")
MEMORY = os.path.join(PLUGINS, "storage_memory.so")
SEED = ["--seed", os.environ["STREAMIT_SEED"]] if "STREAMIT_SEED" in os.environ else []


class ConformToolCase(unittest.TestCase):
    def setUp(self):
        self.dir = tempfile.mkdtemp(prefix="streamit-conform-test-")
        self.addCleanup(shutil.rmtree, self.dir, True)

    def conform(self, *args):
        done = subprocess.run(
            [TOOL, *SEED, *args, "--dir", self.dir], capture_output=True, text=True, timeout=250, check=False
        )
        if done.returncode != 1:
            self.assertEqual(glob.glob(self.dir + "/streamit-conform-*"), [], "no folder is left behind")
        return done


class Reports(ConformToolCase):
    def test_lines(self):
        done = self.conform(MMAP, "--seed", "5", "--case", "trim", "--case", "storage.truncate")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        lines = done.stdout.splitlines()
        self.assertRegex(lines[0], r"^storage_mmap \S+: seed 5$")
        self.assertEqual(lines[1:], ["PASS storage.trim", "PASS storage.truncate", "2 passed, 0 failed, 0 skipped"])

    def test_json(self):
        done = self.conform(MEMORY, "--json", "--seed", "3", "--case", "trim", "--case", "reopen")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        report = json.loads(done.stdout)
        self.assertEqual((report["plugin"], report["seed"]), ("storage_memory", 3))
        self.assertEqual((report["passed"], report["failed"], report["skipped"]), (1, 0, 1))
        by_name = {case["name"]: case for case in report["cases"]}
        self.assertEqual(by_name["storage.trim"]["status"], "passed")
        self.assertEqual(by_name["storage.reopen"]["status"], "skipped")
        self.assertEqual(by_name["storage.reopen"]["reason"], "needs STI_STORAGE_DURABLE")

    @unittest.skipUnless(os.access("/dev/shm", os.W_OK), "this needs the tmpfs /dev/shm")
    def test_the_tail_is_read_without_waiting_on_tmpfs(self):
        """Like overlayfs, it refuses RWF_NOWAIT, so only the plugin's own cache can serve such reads."""
        self.dir = tempfile.mkdtemp(prefix="streamit-conform-test-", dir="/dev/shm")
        self.addCleanup(shutil.rmtree, self.dir, True)

        done = self.conform(MMAP, "--case", "no_wait_tail")
        self.assertIn("PASS storage.no_wait_tail", done.stdout)

    def test_our_engines_get_no_advice_about_speed(self):
        for engine in MMAP, MEMORY:
            done = self.conform(engine, "--case", "read_bounds", "--case", "append_no_wait", "--case", "no_wait_tail")
            self.assertIn("3 passed", done.stdout)

    def test_options_reach_another_plugin(self):
        args = MEMORY, "--case", "trim", "--with", os.path.join(PLUGINS, "objects_folder.so")
        self.assertRegex(self.conform(*args).stderr, "with1.*path")
        done = self.conform(*args, "--set", "with1.path={dir}")
        self.assertIn("1 passed", done.stdout, done.stderr)

    def test_options_reach_the_plugin(self):
        """A bound of one megabyte is too little for some cases, which shows that it was set."""
        done = self.conform(MEMORY, "--set", "bytes_max=1M", "--case", "blobs", "--case", "many_partitions")
        self.assertEqual(done.returncode, 1, done.stdout)
        failed = re.search(r"^FAIL storage.many_partitions: .*RESOURCE_EXHAUSTED.* at \w+\.c:\d+$", done.stdout, re.M)
        self.assertIsNotNone(failed, done.stdout)
        self.assertRegex(done.stdout, r"\n1 passed, 1 failed, 0 skipped\n$")
        self.assertIn("replay with --seed ", done.stderr)

    def test_a_failure_says_what_the_plugin_said(self):
        """The plugin's error text, and the folder of the failed case alone, with the log in it."""
        args = (MEMORY, "--set", "bytes_max=1M", "--case", "trim", "--case", "many_partitions")
        done = self.conform(*args, "--fail-fast")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stdout, r"\n     error: open: RESOURCE_EXHAUSTED: many-\d+: bytes_max = 1048576 ")
        folder = re.search(r"^     folder: (\S+)$", done.stdout, re.M).group(1)
        self.assertEqual(glob.glob(self.dir + "/*/*"), [folder])
        with open(os.path.join(folder, "log"), encoding="utf-8") as file:
            self.assertIn("ready", file.read())
        failed = [case for case in json.loads(self.conform(*args, "--json").stdout)["cases"] if "folder" in case]
        self.assertEqual([case["name"] for case in failed], ["storage.many_partitions"])
        self.assertIn("bytes_max = 1048576", failed[0]["error"])
        self.assertTrue(os.path.isdir(failed[0]["folder"]))

    def test_a_failure_shows_warnings_of_the_plugin(self):
        """This engine warns at each start; the last five warnings are shown, and no other lines."""
        done = self.conform(os.path.join(BUILD, "tests", "mutants", "journal_never.so"), "--case", "power_loss")
        self.assertEqual(done.returncode, 1, done.stdout)
        lines = re.findall(r"^     log: (.*)$", done.stdout, re.M)
        self.assertIn(len(lines), range(1, 6))
        for line in lines:
            self.assertRegex(line, r"^\S+ warn +subject journal_not_synced: a loss of power will lose data")

    def test_repeat(self):
        """Each run has the next seed; the first failure ends them."""
        done = self.conform(MEMORY, "--seed", "7", "--repeat", "3", "--case", "trim")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(re.findall(r"seed (\d+)", done.stdout), ["7", "8", "9"])
        done = self.conform(
            MEMORY, "--seed", "7", "--repeat", "3", "--set", "bytes_max=1M", "--case", "many_partitions"
        )
        self.assertEqual(done.returncode, 1)
        self.assertEqual(re.findall(r"seed (\d+)", done.stdout), ["7"])

    def test_list_and_help(self):
        self.assertIn("storage.truncate", self.run_plain("--list"))
        text = self.run_plain("--help")
        self.assertIn("example: streamit-conform ", text)
        for option in ("--set", "--seed", "--json", "--suite", "--case", "--full", "--list", "--repeat"):
            self.assertIn(option, text)

    def run_plain(self, *args):
        return subprocess.run([TOOL, *args], capture_output=True, text=True, timeout=20, check=True).stdout

    def test_interrupted(self):
        """SIGINT ends the running case, and leaves neither process nor folder."""
        with subprocess.Popen([TOOL, MMAP, "--full", "--dir", self.dir], stdout=subprocess.PIPE, text=True) as tool:
            tool.stdout.readline()
            tool.stdout.readline()  # the first case has ended, and the next one runs
            tool.send_signal(signal.SIGINT)
            tool.stdout.read()  # to the end: nobody else holds the pipe
            self.assertEqual(tool.wait(30), 130)
        self.assertEqual(os.listdir(self.dir), [])


class Refusals(ConformToolCase):
    def refused(self, *args):
        done = self.conform(*args)
        self.assertEqual(done.returncode, 2, done.stdout + done.stderr)
        self.assertEqual(done.stdout, "")
        return done.stderr

    def test_usage(self):
        self.assertIn("one plugin file", self.refused())
        self.assertIn("--set", self.refused(MMAP, "--set", "nonsense"))
        self.assertIn("--seed", self.refused(MMAP, "--seed", "x"))
        self.assertIn("--repeat", self.refused(MMAP, "--repeat", "0"))
        self.assertIn("no suite", self.refused(MMAP, "--suite", "disk"))
        self.assertIn("--request", self.refused(MMAP, "--request", "/dev/null"))
        self.assertIn("no case", self.refused(MMAP, "--case", "storage.nothing"))
        self.assertIn("--help", self.refused(MMAP, "--frobnicate"))

    def test_files(self):
        self.assertIn("No such file", self.refused(os.path.join(self.dir, "none.so")))
        junk = os.path.join(self.dir, "junk.so")
        with open(junk, "wb") as file:
            file.write(b"not a library")
        os.chmod(junk, 0o644)
        self.assertIn("cannot be loaded", self.refused(junk))
        with tempfile.TemporaryDirectory() as folder:
            library = shutil.copy(os.path.join(BUILD, "lib", "libstreamit-batch.so.1"), folder)
            os.chmod(library, 0o755)  # under the umask 002 it would be refused for its mode
            self.assertIn("not a StreamIt plugin", self.refused(library))
        others = shutil.copy(MMAP, self.dir)
        os.chmod(others, 0o666)
        self.assertIn("chmod go-w", self.refused(others))

    def test_interfaces_and_options(self):
        self.assertIn("needs streamit.peer", self.refused(os.path.join(PLUGINS, "replication_isr.so")))
        self.assertIn("byts_max", self.refused(MEMORY, "--set", "byts_max=1M"))
        self.assertIn("bytes_max", self.refused(MEMORY, "--set", "bytes_max=1"))


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *sys.argv[1:]], verbosity=2)
