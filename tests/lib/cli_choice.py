"""Which build of the command line runs a command of a test.

With AddressSanitizer, the command line takes three times as long to start, and most of its runs only prepare a test or
poll a node. So `make test-slow` names the release build's program in STREAMIT_RELEASE_CLI, and that one repeats the
forms of a command that the sanitized one has run often enough in this script.
"""

import collections
import os
import sys

ALWAYS_FIRST, THEN_EVERY, THEN_EVERY_IN_OWN_TESTS = 3, 8, 3
# What these do depends on the state that the test has made, rather than on their form.
INSPECTIONS = {"doctor", "dump"}
WITH_SUBCOMMANDS = {"acl", "cluster", "group", "node", "plugin", "quota", "schema", "topic", "transaction", "user"}

_runs = collections.Counter()


def form(words):
    """The command, its subcommand, and the names of its options."""
    name = words[:2] if words[0] in WITH_SUBCOMMANDS else words[:1]
    return (*name, *sorted({word.partition("=")[0] for word in words if word.startswith("--")}))


def program(own, words, status=0):
    """Return `own`, the program of the build under test, or that of the release build."""
    release = os.environ.get("STREAMIT_RELEASE_CLI")
    if not release or not words:
        return own

    is_subject = os.path.basename(sys.argv[0]).startswith("test_cli")  # also the tests of the client
    every = THEN_EVERY_IN_OWN_TESTS if is_subject or words[0] in INSPECTIONS else THEN_EVERY

    key = form([str(word) for word in words]), status
    _runs[key] += 1
    return own if _runs[key] <= ALWAYS_FIRST or _runs[key] % every == 0 else release
