#!/usr/bin/env tests/python
"""ctest and tools/skipped.py show what a test has skipped."""

import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

SCRIPT = """
import unittest
import harness

class Cases(unittest.TestCase):
    def passes(self):
        pass

    def fails(self):
        self.fail()

    def skips(self):
        self.skipTest("no right to mount")

    def skips_a_part(self):
        with self.subTest():
            pass
        with self.subTest():
            self.skips()

class Absent(Cases):
    @classmethod
    def setUpClass(cls):
        raise unittest.SkipTest("no Java")

harness.main()
"""

CMOCKA = "[  SKIPPED ] test_owner\n[  SKIPPED ] 1 test(s), listed below:\n[  SKIPPED ] test_owner\n"
CONFORM = """SKIP storage.power_loss: durability cannot be proved: a file has changed unobserved
SKIP storage.blobs: needs STI_STORAGE_BLOBS
SKIP storage.space: the plugin does not tell its space
"""


class Skipped(unittest.TestCase):
    def ctest(self, **commands):
        """Run each command as a test. Returns the output of ctest, and that of skipped.py."""
        with tempfile.TemporaryDirectory() as folder:
            for name, text in ("script.py", SCRIPT), ("cmocka.txt", CMOCKA), ("conform.txt", CONFORM):
                Path(folder, name).write_text(text)

            with open(Path(folder, "CTestTestfile.cmake"), "w") as file:
                for name, command in commands.items():
                    print(f"add_test({name} {command})", file=file)
                    print(f"set_tests_properties({name} PROPERTIES SKIP_RETURN_CODE 77)", file=file)

            output = subprocess.run(["ctest"], cwd=folder, capture_output=True, text=True, check=False).stdout
            return output, subprocess.check_output([ROOT / "tools/skipped.py", folder], text=True)

    def test_a_script_is_skipped_if_no_case_has_run(self):
        script = f"{ROOT}/tests/python script.py"
        output, line = self.ctest(
            all=f"{script} Cases.skips Absent.passes",
            some=f"{script} Cases.passes Absent.passes",
            part=f"{script} Cases.skips_a_part",
            broken=f"{script} Cases.skips Cases.fails",
        )

        self.assertRegex(output, r": all \W+Skipped")
        self.assertRegex(output, r": some \W+Passed")
        self.assertRegex(output, r": part \W+Passed")
        self.assertRegex(output, r": broken \W+Failed")
        self.assertEqual(line, "skipped cases: 2 in all, 1 in broken, 1 in part, 1 in some\n")

    def test_cases_of_programs_are_listed(self):
        _, line = self.ctest(unit="cat cmocka.txt", conformance="cat conform.txt")
        self.assertEqual(line, "skipped cases: 1 in conformance, 1 in unit\n")

    def test_a_complete_run_says_so(self):
        _, line = self.ctest(complete="true")
        self.assertEqual(line, "skipped cases: none\n")


if __name__ == "__main__":
    unittest.main(verbosity=2)
