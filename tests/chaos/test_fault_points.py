#!/usr/bin/env tests/python
"""Fault points are in the fault build, all of them, and nowhere in a release."""

import collections
import os
import re
import subprocess

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

import fault_points
import harness

POINT = re.compile(r'\bSTI_(?:FAULT|CRASH_POINT)\(\s*"([^"]*)"\s*\)')
ANY_USE = re.compile(r"\bSTI_(?:FAULT|CRASH_POINT)\(\s*(?!\s*point\s*\))(.{0,60})")
NAME = re.compile(r"[a-z0-9_]+(\.[a-z0-9_]+)+")


def in_source():
    """{point: places} of everything that a node is built from."""
    found, odd = collections.defaultdict(list), []
    for folder in ("kernel", "broker", "programs/daemon", "lib", "plugins", "sdk"):
        for here, _, names in os.walk(os.path.join(ROOT, folder)):
            if "tests" in here.split(os.sep):
                continue
            for name in (n for n in names if n.endswith((".c", ".h")) and n != "fault.h"):
                path = os.path.join(here, name)
                with open(path, encoding="utf-8") as file:
                    text = file.read()
                for match in POINT.finditer(text):
                    found[match.group(1)].append(os.path.relpath(path, ROOT))
                odd += [f"{path}: {m.group(1)}" for m in ANY_USE.finditer(text) if not m.group(1).startswith('"')]
    return found, odd


class FaultPoints(harness.TestCase):
    def test_the_fault_build_lists_every_point_of_the_source_once(self):
        source, odd = in_source()
        self.assertEqual(odd, [], "a point is named by a string, so that it can be found")
        built = [p for points in fault_points.points(harness.FAULT_BUILD).values() for p in points]
        self.assertGreater(len(built), 10)
        self.assertEqual(sorted(set(built)), sorted(source), "what is built is what is written")
        self.assertEqual([p for p in built if not NAME.fullmatch(p)], [])
        self.assertEqual({p: places for p, places in source.items() if len(places) > 1}, {}, "a name stands once")

    def test_a_rule_that_is_no_rule_ends_the_daemon(self):
        done = subprocess.run(
            [harness.FAULT_DAEMON, "--config", harness.CONFIG, "--set", f"node.data_dir={self.path('data')}"],
            capture_output=True,
            text=True,
            env=dict(os.environ, STREAMIT_FAULT="nonsense"),
            check=False,
            timeout=60,
        )
        self.assertEqual(done.returncode, 2)
        self.assertIn('STREAMIT_FAULT: "nonsense"', done.stderr)


class Release(harness.TestCase):
    def test_it_has_no_fault_points(self):
        names = [name.encode() for name in in_source()[0]]
        self.assertGreater(len(names), 10)
        paths = fault_points.files(harness.BUILD) + [harness.CLI]
        paths += [
            os.path.join(harness.BUILD, "lib", n) for n in os.listdir(os.path.join(harness.BUILD, "lib")) if ".so" in n
        ]
        self.assertEqual(fault_points.points(harness.BUILD), {})
        for path in paths:
            data = harness.read(path)
            self.assertEqual([n for n in names if n in data], [], path)
            self.assertNotIn(b"STREAMIT_FAULT", data, path)
            symbols = subprocess.run(["nm", "-a", path], capture_output=True, text=True, check=True).stdout
            self.assertNotIn("sti_fault", symbols, path)


if __name__ == "__main__":
    harness.main()
