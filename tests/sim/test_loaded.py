#!/usr/bin/env tests/python
"""sim_cluster --replication FILE.so: a replication plugin from a file takes the place of the linked one."""

import os
import subprocess
import unittest

BUILD = os.environ["STREAMIT_BUILD"]
PLUGINS = os.path.join(BUILD, "lib", "streamit")


def simulate(*args):
    return subprocess.run(
        [os.path.join(BUILD, "tests", "sim_cluster"), *args], capture_output=True, text=True, timeout=500, check=False
    )


class Loaded(unittest.TestCase):
    def test_the_same_plugin_gives_the_same_runs(self):
        linked = simulate("--seeds", "1-3")
        loaded = simulate("--seeds", "1-3", "--replication", os.path.join(PLUGINS, "replication_isr.so"))
        self.assertEqual(loaded.returncode, 0, loaded.stdout + loaded.stderr)
        self.assertEqual(loaded.stdout, linked.stdout)

    def test_a_bug_of_the_file_is_found(self):
        done = simulate(
            "--seed", "1", "--replication", os.path.join(BUILD, "tests", "mutants", "replication_batch_short.so")
        )
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("seed 1 FAILED at ", done.stdout)

    def test_waits_are_simulated_and_threads_are_refused(self):
        done = simulate("--replication", os.path.join(BUILD, "tests", "plugins", "sim_blocking_plugin.so"))
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("the plugin starts a thread", done.stdout)

    def test_refusals(self):
        for file, reason in (
            ("replication_none.so", "STI_REPLICATION_MANY"),
            ("none.so", "No such file"),
            ("../libstreamit-batch.so.1", "not a StreamIt plugin"),
        ):
            done = simulate("--replication", os.path.join(PLUGINS, file))
            self.assertEqual(done.returncode, 2, done.stdout)
            self.assertIn(reason, done.stderr)


if __name__ == "__main__":
    unittest.main(verbosity=2)
