#!/usr/bin/env tests/python
"""The sanitized command line runs every form of a command, and a part of its repetitions."""

import os
import sys
import unittest
from unittest import mock

import cli_choice


class Choice(unittest.TestCase):
    def runs(self, script, *words, status=0):
        """The numbers of those among 16 runs that use the sanitized program."""
        with mock.patch.dict(os.environ, STREAMIT_RELEASE_CLI="release"), mock.patch.object(sys, "argv", [script]):
            return [n for n in range(1, 17) if cli_choice.program("own", words, status) == "own"]

    def test_each_form_is_counted_by_itself(self):
        sampled = [1, 2, 3, 8, 16]
        self.assertEqual(self.runs("test_failover.py", "topic", "create", "a"), sampled)
        self.assertEqual(self.runs("test_failover.py", "topic", "create", "b"), [8, 16])
        self.assertEqual(self.runs("test_failover.py", "topic", "create", "b", status=1), sampled)
        self.assertEqual(self.runs("test_failover.py", "topic", "create", "b", "--partitions", 2), sampled)
        self.assertEqual(self.runs("test_failover.py", "topic", "delete", "b"), sampled)

    def test_what_is_under_test_is_sanitized_more_often(self):
        sampled = [1, 2, 3, 6, 9, 12, 15]
        self.assertEqual(self.runs("test_cli_groups.py", "group", "list"), sampled)
        self.assertEqual(self.runs("test_damage.py", "dump", "folder"), sampled)


if __name__ == "__main__":
    unittest.main()
