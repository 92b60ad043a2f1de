"""The programs in the guides, and what they must do."""

import os
import re

import harness


def block(page, language, index=0):
    with open(os.path.join(harness.ROOT, "docs", "guides", page), encoding="utf-8") as file:
        return re.findall(rf"^```{language}\n(.*?)^```", file.read(), re.M | re.S)[index]


def check_capitals(test, node, command, **options):
    """A program of transactions.md copies each word once, also if an instance has committed before it."""
    words = []
    for topic in ("words", "capitals"):
        test.cli(node, "create-topic", "--name", topic, "--partitions", 2)

    def copies():
        return sorted(test.cli(node, "consume", "--topic", "capitals", "--from", "beginning", "--until-end").out.split())

    for run in "ab":
        more = [f"{run}{i}" for i in range(20)]
        test.cli(node, "produce", "--topic", "words", "--key-separator", ":", data="".join(f"{w}:{w}\n" for w in more).encode())
        words += more
        program = harness.spawn([*command, "capitals-1"], **options)
        harness.until("the words are copied", lambda: program.poll() is not None or {w.upper() for w in words} <= set(copies()))
        program.terminate()
        test.assertEqual(program.wait(harness.WAIT_S), 0)
    test.assertEqual(copies(), sorted(word.upper() for word in words))
