#!/usr/bin/env tests/python
"""The documents name only what exists: tests, options, metrics, commands, files and headings."""

import ast
import functools
import os
import re
import subprocess
import unittest

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
FOLDERS = ("broker", "client", "kernel", "lib", "plugins", "programs", "sdk", "tests")
DOCUMENT = os.path.join(ROOT, "docs", "reference", "DURABILITY.md")
NAMED = re.compile(r"`(test_\w+\.(?:py|c)): ([\w.]+)`")
NO_TEST = ("the same", "not offered yet")


def files():
    """Every test program by its name."""
    out = {}
    for top in FOLDERS:
        for folder, _, names in os.walk(os.path.join(ROOT, top)):
            for name in names:
                if name.startswith("test_") and name.endswith((".py", ".c")):
                    out.setdefault(name, []).append(os.path.join(folder, name))
    return out


@functools.lru_cache(None)
def tests_of(path):
    """Names of the tests of a program, "Class.test" or "test". Inherited ones count for each class."""
    with open(path, encoding="utf-8") as file:
        text = file.read()
    if path.endswith(".c"):
        bodies = re.findall(r"^static void (\w+)\(void \*\*\w+\)$", text, re.M)
        return {
            name
            for name in bodies
            if len(re.findall(rf"\b{name}\b", text)) > 1 or f"({name.removeprefix('test_')})" in text
        }
    classes = {node.name: node for node in ast.parse(text).body if isinstance(node, ast.ClassDef)}

    def methods(node):
        own = {item.name for item in node.body if isinstance(item, ast.FunctionDef) and item.name.startswith("test")}
        for base in node.bases:
            if isinstance(base, ast.Name) and base.id in classes:
                own |= methods(classes[base.id])
        return own

    return {f"{name}.{method}" for name, node in classes.items() for method in methods(node)}


class Durability(unittest.TestCase):
    def setUp(self):
        with open(DOCUMENT, encoding="utf-8") as file:
            self.text = file.read()
        self.files = files()

    def test_every_test_that_is_named_exists(self):
        named = NAMED.findall(self.text)
        self.assertGreater(len(named), 40)
        for file, test in named:
            paths = self.files.get(file, [])
            self.assertTrue(paths, f"{file} is named, and there is none")
            self.assertTrue(any(test in tests_of(path) for path in paths), f"{file} has no {test}")

    def test_whatever_looks_like_a_test_is_one(self):
        """A name that the pattern above misses would go unchecked."""
        for word in re.findall(r"`([^`]*test_[^`]*)`", self.text):
            self.assertTrue(NAMED.fullmatch(f"`{word}`") or word == "tests/integration/test_docs.py", word)

    def test_every_cell_has_a_proof(self):
        text = self.text.partition("\n## One replica\n")[2]
        rows = [line for line in text.splitlines() if line.startswith("| ") and not line.startswith("| ---")]
        cells = 0
        for row in rows:
            parts = [part.strip() for part in row.strip("|").split(" | ")]
            if parts[0] in ("event", "corrupt"):
                width = len(parts)
                continue
            self.assertEqual(len(parts), width, row)
            for cell in parts[2:]:
                cells += 1
                self.assertTrue(NAMED.search(cell) or any(word in cell for word in NO_TEST), f"no proof: {cell}")
            self.assertTrue(NAMED.search(row), row)
        self.assertGreater(cells, 40)


class Operations(unittest.TestCase):
    """docs/reference/OPERATIONS.md: each failure names the test that checks its row, and the test does."""

    def test_every_row_is_checked_by_its_test(self):
        with open(os.path.join(ROOT, "docs", "reference", "OPERATIONS.md"), encoding="utf-8") as file:
            rows = [line.strip().strip("|").split(" | ") for line in file if line.startswith("| ") and "test_" in line]
        self.assertGreater(len(rows), 20)
        known = files()
        for row in rows:
            self.assertEqual(len(row), 5, row)
            ((file, test),) = NAMED.findall(row[4])
            self.assertEqual(len(known.get(file, [])), 1, file)
            self.assertIn(test, tests_of(known[file][0]), row)
            with open(known[file][0], encoding="utf-8") as source:
                self.assertIn(row[0].strip(), source.read(), f"{file} does not look at this row")


def read(name):
    with open(os.path.join(ROOT, name), encoding="utf-8") as file:
        return file.read()


def pages():
    """The documents for users."""
    return [
        "README.md",
        "docs/reference/OPERATIONS.md",
        "docs/reference/DURABILITY.md",
        *(f"docs/guides/{name}" for name in sorted(os.listdir(os.path.join(ROOT, "docs", "guides")))),
    ]


def sources(*suffixes):
    """The files of the project with these suffixes, also outside of a clone. Frozen copies of headers are left out."""
    tops = (*FOLDERS, ".github", "bench", "cmake", "deploy", "docs", "etc", "proto", "tools")
    paths = [os.path.join(ROOT, name) for name in os.listdir(ROOT)]
    paths += [
        os.path.join(folder, name)
        for top in tops
        for folder, _, names in os.walk(os.path.join(ROOT, top))
        for name in names
    ]
    names = (os.path.relpath(path, ROOT) for path in paths if path.endswith(suffixes))
    return sorted(name for name in names if not re.match(r"sdk/abi/\d", name))


class Names(unittest.TestCase):
    """Options, topic settings and metrics in the documents for users exist."""

    def test_options_settings_and_metrics(self):
        configuration, metrics = read("docs/reference/CONFIGURATION.md"), read("docs/reference/METRICS.md")
        fixtures = read("deploy/wheel/streamit/_fixtures.py")  # their names look like metrics
        sections = {
            title: text for title, text in re.findall(r"^## `([\w.]+)`$(.*?)(?=^## |\Z)", configuration, re.M | re.S)
        }
        wrong, count = [], 0
        for page in pages():
            text = re.sub(r"^```.*?^```", "", read(page), flags=re.M | re.S)
            text = (
                re.sub(r"^\| .*? \|", "|", text, flags=re.M) if page.endswith("kafka.md") else text
            )  # without Kafka's own names
            for word in re.findall(r"`([^`\n]+)`", text):
                name = re.split("[={ ]", word)[0]
                section, _, option = name.rpartition(".")
                if re.fullmatch(r"(streamit|process)_[a-z_]+", name):
                    exists = f"| `{name}` |" in metrics or f"def {name}(" in fixtures
                elif re.fullmatch(r"node|broker|plugins\.\w+", section) and name not in (
                    "broker.id",
                    "broker.h",
                ):  # Kafka's, a header
                    exists = f"`{option}`" in sections.get(
                        section, sections["plugins.transport_grpc"]
                    )  # other names: listeners
                elif re.match(r"(retention|segment|flush|cleanup|min|message|delete|unclean)\.", name):
                    exists = f"| `{name}` |" in configuration
                else:
                    continue
                count += 1
                wrong += [] if exists else [f"{page}: {word}"]
        self.assertGreater(count, 150)
        self.assertEqual(wrong, [])


class Links(unittest.TestCase):
    """Links between documents, and to their headings."""

    @staticmethod
    @functools.lru_cache(None)
    def anchors(path):
        """The anchor of each heading, as GitHub makes it."""
        with open(path, encoding="utf-8") as file:
            text = re.sub(r"^```.*?^```", "", file.read(), flags=re.M | re.S)
        headings = re.findall(r"^#+ (.+)$", text, re.M)
        return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}

    def test_each_target_exists(self):
        wrong, count = [], 0
        for name in sources(".md"):
            path = os.path.join(ROOT, name)
            text = re.sub(r"^```.*?^```", "", read(name), flags=re.M | re.S)
            for link in re.findall(r"\]\(([^)\s]+)\)", text):
                if re.match(r"\w+:", link):
                    continue
                count += 1
                target, _, anchor = link.partition("#")
                target = os.path.normpath(os.path.join(os.path.dirname(path), target)) if target else path
                if not os.path.exists(target) or anchor and anchor not in self.anchors(target):
                    wrong.append(f"{name}: {link}")
        self.assertGreater(count, 100)
        self.assertEqual(wrong, [])

    def test_each_page_that_a_text_names_exists(self):
        """Comments, error messages and configuration files name pages by their path."""
        named = {
            (name, page)
            for name in sources(".md", ".c", ".h", ".py", ".sh", ".txt", ".cmake", ".cfg", ".proto", ".yml", ".json")
            for page in re.findall(r"(?<![\w/.-])docs/[\w/.-]+\.md", read(name))
        }
        self.assertGreater(len(named), 50)
        self.assertEqual(sorted(row for row in named if not os.path.exists(os.path.join(ROOT, row[1]))), [])

    def test_each_heading_that_a_message_names_exists(self):
        """A message puts a heading in quotes, before its page. C divides such a text into several strings."""
        named = {
            (name, heading, page)
            for name in sources(".c", ".h", ".js")
            for heading, page in re.findall(
                r'"([^"\\\n]+)\\?" in (docs/[\w/-]+\.md)', re.sub(r'(?<!\\)"\n\s*"', "", read(name))
            )
        }
        self.assertGreater(len(named), 10)
        self.assertEqual([row for row in sorted(named) if f"# {row[1]}\n" not in read(row[2])], [])

    def test_each_cited_decision_exists(self):
        cited = {
            (name, page, anchor)
            for name in sources(".md", ".c", ".h", ".py", ".txt", ".cmake", ".proto")
            for page, anchor in re.findall(r"(decisions/[\w-]+\.md)#([\w-]+)", read(name))
        }
        self.assertGreater(len(cited), 20)

        for name, page, anchor in sorted(cited):
            self.assertIn(anchor, self.anchors(os.path.join(ROOT, "docs/internals", page)), f"{name} cites {page}")

    def test_each_page_is_in_an_index(self):
        indexes = ("docs/README.md", "docs/internals/decisions/README.md")
        listed = {
            os.path.normpath(os.path.join(os.path.dirname(index), link))
            for index in indexes
            for link in re.findall(r"\]\(([^)#\s]+)", read(index))
        }
        self.assertEqual({name for name in sources(".md") if name.startswith("docs/")} - listed, {"docs/README.md"})


class Commands(unittest.TestCase):
    """Each `streamit` command in the documents for users exists, and has the options that are shown."""

    @staticmethod
    @functools.lru_cache(None)
    def help(*words):
        build = os.environ.get("STREAMIT_BUILD", os.path.join(ROOT, "build"))
        run = subprocess.run(
            [os.path.join(build, "bin", "streamit"), *words, "--help"], capture_output=True, text=True, check=False
        )
        return run.stdout if run.returncode == 0 else ""

    def test_commands_and_options(self):
        wrong, count = [], 0
        for page in pages():
            text = read(page)
            code = re.findall(r"`([^`\n]+)`", re.sub(r"^```.*?^```", "", text, flags=re.M | re.S))
            code += [
                line for block in re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S) for line in block.splitlines()
            ]
            code += re.findall(r"^    (.*)$", text, re.M)
            for line in code:
                for options, command, rest in re.findall(
                    r"\bstreamit((?: --[\w-]+ [\w:,.]+)*) ([a-z][a-z-]+)((?: [^|\n]*)?)", line
                ):
                    words = [command]
                    second = re.match(r" ([a-z][a-z-]+)", rest)
                    if second and self.help(command).startswith("Usage:"):
                        words.append(second.group(1))
                    text_of_help = self.help(*words)
                    count += 1
                    for option in re.findall(r"(?<![\w-])--[a-z][\w-]*", options + rest):
                        if option not in text_of_help:
                            wrong.append(f"{page}: streamit {' '.join(words)} {option}")
                    # The help of a former name starts with the present one.
                    if not re.match(rf"(Usage: )?streamit {command}[ :]", text_of_help):
                        wrong.append(f"{page}: streamit {' '.join(words)}")
        self.assertGreater(count, 40)
        self.assertEqual(wrong, [])


if __name__ == "__main__":
    unittest.main(verbosity=2)
