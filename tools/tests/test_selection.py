#!/usr/bin/env tests/python
"""The labels select the tests that they name, and listing the tests builds nothing.

ctest runs in a folder of its own, so that it leaves the logs of the ctest that runs this test alone.
"""

import json
import os
import re
import subprocess
import tempfile
import unittest

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BUILD = os.path.abspath(os.environ["STREAMIT_BUILD"])


def read(*path):
    with open(os.path.join(*path), encoding="utf-8") as file:
        return file.read()


class Selection(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = folder.name
        # As in the ordinary build folder, but the command that builds only leaves a mark.
        custom = read(BUILD, "CTestCustom.cmake").replace(
            f"{ROOT}/tools/built-tests.sh {BUILD}", f"touch {self.folder}/built"
        )
        self.write("CTestCustom.cmake", custom.replace(f'"{BUILD}"', f'"{ROOT}/build"'))
        self.write("CTestTestfile.cmake", f'subdirs("{BUILD}")\n')

    def write(self, name, text):
        with open(os.path.join(self.folder, name), "w", encoding="utf-8") as file:
            file.write(text)

    def ctest(self, *args, **env):
        inherited = {
            name: value
            for name, value in os.environ.items()
            if name not in ("STREAMIT_SEED", "STREAMIT_TEST_FULL", "STREAMIT_TESTS_BUILT")
        }
        return subprocess.run(
            ["ctest", *args], cwd=self.folder, env={**inherited, **env}, check=True, capture_output=True, text=True
        ).stdout

    def select(self, *args):
        """The names of the selected tests, each with its command line."""
        tests = json.loads(self.ctest("--show-only=json-v1", *args))["tests"]
        return {test["name"]: " ".join(test.get("command", [])) for test in tests}

    def test_three_selections_divide_the_tests(self):
        every = self.select()
        plain = self.select("--label-exclude", "integration,chaos")
        integration = self.select("--label-regex", "integration")
        chaos = self.select("--label-regex", "chaos")
        self.assertEqual(sorted([*plain, *integration, *chaos]), sorted(every))
        self.assertEqual(set(chaos), {name for name, command in every.items() if f"{ROOT}/tests/chaos/" in command})
        self.assertLessEqual({"test_sdk_status", "conformance_storage_mmap", "sim_cluster"}, set(plain))
        self.assertIn("chaos_lost_acks", chaos)
        for folder in ("integration", "cluster", "security", "upgrade", "clients", "deploy"):
            names = {name for name, command in every.items() if f"{ROOT}/tests/{folder}/" in command}
            self.assertTrue(names and names <= set(integration), folder)
        for name, command in plain.items():
            if script := re.search(r"\S+\.py\b", command):
                self.assertNotRegex(read(script[0]), r"harness\.(TestCase|Node)\b", f"{name} starts daemons")

    def test_every_script_is_a_test(self):
        commands = " ".join(command for kind in ("full", "extra") for command in self.select("-C", kind).values())
        for parent, _, names in os.walk(os.path.join(ROOT, "tests")):
            for name in names:
                if re.fullmatch(r"test_\w+\.py", name):
                    self.assertTrue(os.path.join(parent, name) in commands, f"no test runs {parent}/{name}")

    def test_the_quick_suite_has_the_listed_scripts(self):
        listed = set(re.findall(r"^  (\w+) ", read(ROOT, "cmake", "quick_tests.cmake"), re.M))
        quick = self.select("-LE", "^(slow|unit|conformance)$")
        self.assertEqual({name for name, command in quick.items() if ".py" in command}, listed)

    def test_the_heavy_scripts_exist_and_need_no_fault_points(self):
        listed = set(re.findall(r"^  (\w+)$", read(ROOT, "cmake", "heavy_tests.cmake"), re.M))
        heavy = self.select("-L", "^heavy$", "-L", "^slow$", "-L", "^release$")
        self.assertEqual(set(heavy), listed)
        for name, command in heavy.items():
            self.assertNotIn("FAULT_DAEMON", read(re.search(r"\S+\.py\b", command)[0]), name)

    def test_checks_that_exclude_sanitizers_run_in_a_gate(self):
        """The gates run a slow script only with sanitizers, unless it has the label `release`."""
        commands = " ".join([*self.select("-L", "^release$").values(), *self.select("-LE", "^slow$").values()])
        for command in self.select().values():
            for script in re.findall(r"\S+\.py\b", command):
                if re.search(r"(not |skipIf\()harness\.SANITIZED|if harness\.SANITIZED:", read(script)):
                    self.assertIn(script, commands, "add it with streamit_release_cases")

    def test_each_class_of_a_divided_script_is_in_a_test(self):
        commands = [command.split() for command in self.select().values()]
        for name in (
            "integration/test_console.py",
            "security/test_client.py",
            "security/test_tls.py",
            "chaos/test_fault_points.py",
        ):
            script = f"{ROOT}/tests/{name}"
            named = {
                word.partition(".")[0]
                for words in commands
                if script in words
                for word in words[words.index(script) + 1 :]
            }
            self.assertEqual(named, set(re.findall(r"^class (\w+)\(.*Case\):", read(script), re.M)), name)

    @unittest.skipIf(read(BUILD, "left-out.txt"), "this build lacks the tests of the plugins that it has left out")
    def test_the_table_of_times_names_only_tests(self):
        names = set(re.findall(r'^  "(\w+) ', read(ROOT, "cmake", "test_times.cmake"), re.M))
        self.assertTrue(names)
        self.assertEqual(names - set(self.select("-C", "full")), set())

    def test_only_a_run_builds(self):
        self.write("CTestTestfile.cmake", "add_test(nothing true)\n")
        for option in ("-N", "--show-only", "--print-labels"):
            self.ctest(option)
        self.ctest(STREAMIT_TESTS_BUILT="1")
        self.assertNotIn("built", os.listdir(self.folder))
        self.ctest()
        self.assertIn("built", os.listdir(self.folder))

    def test_the_seed_is_fixed_except_in_the_full_run(self):
        self.write("CTestTestfile.cmake", "add_test(environment env)\n")
        self.assertIn("STREAMIT_SEED=1\n", self.ctest("-V"))
        self.assertIn("STREAMIT_SEED=7\n", self.ctest("-V", STREAMIT_SEED="7"))
        self.assertNotIn("STREAMIT_SEED=", self.ctest("-V", STREAMIT_TEST_FULL="1"))


if __name__ == "__main__":
    unittest.main(verbosity=2)
