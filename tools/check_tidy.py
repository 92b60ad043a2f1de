#!/usr/bin/env python3
"""House rules that no compiler knows: one line for each breach, exit 1 if there is one.

    tools/check_tidy.py [BUILD]       with BUILD also the exported symbols of its plugins
    tools/check_tidy.py --self-test   prove that each rule finds its breach

Rules: no banned call; no note for later without an issue number; a comment at the top of each file and for each
public function; unit tests that assert something; the fixed headings in the README.md of a folder of source;
one exported symbol a plugin; no path of somebody's machine; one import path for the Python tests, which can be
started by hand; no import of a test; no test class called Case.
"""

import os
import re
import subprocess
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

BANNED = re.compile(r"\b(strcpy|strcat|sprintf|vsprintf|strtok|gets|atoi|atol|atof)\s*\(")
# `time` and `rand` make runs differ from each other: plugins and broker take both from their host.
BANNED_BELOW = re.compile(r"(?<![\w.>])(time|rand|random|srand)\s*\(")
PUBLIC_FUNCTION = re.compile(r"^(?!typedef)(?:template.*\n)?\w(?:[\w *]|\(\d, \d\))*[ *\n](sti_\w+)\(", re.M)
LATER = re.compile(r"\b(TODO|FIXME|XXX|HACK)\b(?!\s*\(#\d+\))")
MACHINE = re.compile(r"(?<![\w.])/(home|work|root|Users)/[a-z]")
IMPORT_OF_TEST = re.compile(r"^ *(?:from|import) +(?:[\w.]+, *)*(?:\w+\.)*(test_\w+)(?= import | as |,| *#| *$)", re.M)
TEST_SCRIPT = re.compile(r"(?:^|/)tests/(?:.*/)?test_\w+\.py$")
TEST_SHEBANG = "#!/usr/bin/env tests/python"
# What a Python file in a folder of tests must not contain, and what to do instead.
NOT_IN_TESTS = [
    (re.compile(r"\bsys\.path\b|\baddsitedir\b"), "a test leaves sys.path alone: tests/python sets the import path"),
    (re.compile(r"^class Case\b", re.M), "name the class after what it tests"),
    (
        re.compile(rf"\A(?!{TEST_SHEBANG}\n)#!.*^(import|from) harness\b", re.M | re.S),
        f"a script that uses tests/lib begins with {TEST_SHEBANG}",
    ),
]
HEADINGS = [
    "Purpose",
    "Not here",
    "Invariants",
    "Where to start",
    "Threads and locks",
    "Formats",
    "Crash points and recovery",
    "How to test",
]
NEEDED = ["Purpose"]
SOURCE = (".c", ".h")
TEXT = (".c", ".cc", ".h", ".py", ".sh", ".md", ".txt", ".cmake", ".yml", ".cfg", ".proto")


def tracked(root):
    out = subprocess.run(
        ["git", "-C", root, "ls-files", "-co", "--exclude-standard"], capture_output=True, text=True, check=True
    ).stdout.splitlines()
    return sorted(p for p in set(out) if os.path.isfile(os.path.join(root, p)))


def strip_comments(text):
    """Blank out comments and strings, so that prose may name what code may not; keeps line numbers."""
    pattern = re.compile(r'/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|\'(?:\\.|[^\'\\\n])*\'', re.S)
    return pattern.sub(lambda m: re.sub(r"[^\n]", " ", m.group()), text)


def line_of(text, pos):
    return text.count("\n", 0, pos) + 1


def check_c(path, text):
    errors = []
    code = strip_comments(text)
    for match in BANNED.finditer(code):
        errors.append(f"{path}:{line_of(code, match.start())}: {match.group(1)} is banned")
    if path.startswith(("plugins/", "broker/", "sdk/", "lib/", "programs/conformance/")) and "/tests/" not in path:
        for match in BANNED_BELOW.finditer(code):
            errors.append(
                f"{path}:{line_of(code, match.start())}: {match.group(1)}(): take time and randomness from the host"
            )
    if "#include <sys/param.h>" in code and not path.endswith("streamit/minmax.h"):
        errors.append(f"{path}:1: MIN and MAX of <sys/param.h> evaluate an argument twice: include streamit/minmax.h")
    if not text.lstrip().startswith("/*"):
        errors.append(f"{path}:1: a file opens with its story, a comment that says what it is for")
    if "/include/" in path:
        for match in PUBLIC_FUNCTION.finditer(code):
            if not text[: match.start()].endswith("*/\n"):
                errors.append(
                    f"{path}:{line_of(code, match.start())}: the public function {match.group(1)} has no comment"
                )
    if os.path.basename(path).startswith("test_"):
        for match in re.finditer(r"static void (test_\w+)\s*\(void \*\*\w+\)\s*\{(.*?)\n\}", text, re.S):
            if not re.search(r"assert_|fail_msg|fail\(|expect_|check_|require_|verify_", match.group(2)):
                errors.append(f"{path}:{line_of(text, match.start())}: {match.group(1)} asserts nothing")
    return errors


def check_text(path, text):
    errors = []
    if not path.startswith("tools/check_"):
        for match in LATER.finditer(text):
            errors.append(
                f"{path}:{line_of(text, match.start())}: {match.group(1)} without an issue number: {match.group(1)}(#12)"
            )
        for match in MACHINE.finditer(text):
            errors.append(f"{path}:{line_of(text, match.start())}: a path of somebody's machine")
    return errors


def check_python(path, text):
    errors = []
    for match in IMPORT_OF_TEST.finditer(text):
        errors.append(f"{path}:{line_of(text, match.start())}: {match.group(1)} is a test: move fixtures to tests/lib")

    if "tests" in path.split("/"):
        for pattern, advice in NOT_IN_TESTS:
            errors += [f"{path}:{line_of(text, match.start())}: {advice}" for match in pattern.finditer(text)]
    return errors


def check_test_script(path, text, executable):
    """ctest needs neither the first line nor the mode, so only a run by hand would notice."""
    if executable and text.startswith(TEST_SHEBANG + "\n"):
        return []
    return [f"{path}:1: a test is executable (chmod +x) and begins with {TEST_SHEBANG}"]


def check_readme(folder, text):
    errors = []
    found = [h.strip() for h in re.findall(r"^##+ (.+)$", text, re.M)]
    for heading in NEEDED:
        if heading not in found:
            errors.append(f"{folder}/README.md: no heading '{heading}'")
    ours = [h for h in found if h in HEADINGS]
    if ours != [h for h in HEADINGS if h in ours]:
        errors.append(f"{folder}/README.md: headings out of order, expected {', '.join(HEADINGS)}")
    return errors


def check_readmes(root, paths):
    """A folder of source need not have a README.md. If it has one, that uses the fixed headings."""
    folders = {os.path.dirname(p) for p in paths if p.endswith(SOURCE + (".py",))}
    folders |= {"etc", "tests"}

    errors = []
    for folder in sorted(folders):
        readme = f"{folder}/README.md"
        if readme in paths:
            with open(os.path.join(root, readme), encoding="utf-8") as file:
                errors += check_readme(folder, file.read())
    return errors


def check_symbols(build):
    """A plugin exports `sti_plugin` and nothing else."""
    errors = []
    folder = os.path.join(build, "lib", "streamit")
    names = sorted(n for n in os.listdir(folder) if n.endswith(".so")) if os.path.isdir(folder) else []
    for name in names:
        out = subprocess.run(
            ["nm", "-D", "--defined-only", os.path.join(folder, name)], capture_output=True, text=True, check=True
        ).stdout
        symbols = sorted(line.split()[-1] for line in out.splitlines() if line.strip())
        if symbols != ["sti_plugin"]:
            errors.append(f"{name}: exports {', '.join(symbols) or 'nothing'}; a plugin exports sti_plugin alone")
    return errors


def check(root, build):
    errors = []
    paths = tracked(root)
    for path in paths:
        if not path.endswith(TEXT):
            continue
        with open(os.path.join(root, path), encoding="utf-8", errors="replace") as file:
            text = file.read()
        errors += check_text(path, text)
        if path.endswith(SOURCE):
            errors += check_c(path, text)
        if path.endswith(".py"):
            errors += check_python(path, text)
        if TEST_SCRIPT.search(path):
            errors += check_test_script(path, text, os.access(os.path.join(root, path), os.X_OK))

    errors += check_readmes(root, paths)
    if build:
        errors += check_symbols(build)
    return errors


def self_test():
    story = "/* Why. */\n"
    cases = [
        (check_c("broker/a.c", story + "int f(void) { return atoi(x); }\n"), "atoi is banned"),
        (check_c("broker/a.c", story + "long f(void) { return time(0); }\n"), "from the host"),
        (check_c("broker/a.c", story + "#include <sys/param.h>\n"), "streamit/minmax.h"),
        (check_c("broker/a.c", "int x;\n"), "story"),
        (
            check_c("x/tests/test_a.c", story + "static void test_a(void **state)\n{\n    (void)state;\n}\n"),
            "asserts nothing",
        ),
        (check_c("sdk/include/a.h", story + "int sti_a(void);\nint sti_b(void);\n"), "sti_b has no comment"),
        (check_text("a.c", "/* TODO later */\n"), "without an issue number"),
        (check_text("a.md", "see /home/joe\n"), "machine"),
        (check_python("tests/a/test_a.py", "sys.path.insert(0, lib)\n"), "leaves sys.path alone"),
        (check_python("sdk/tests/a.py", "sys.path[:0] = [lib]\n"), "leaves sys.path alone"),
        (check_python("tests/a/test_a.py", "import os, test_b\n"), "test_b is a test"),
        (check_python("bench/a.py", "def f():\n    from test_b import c\n"), "test_b is a test"),
        (check_python("tests/a/test_a.py", "class Case(harness.TestCase):\n"), "name the class"),
        (check_python("tests/a/test_a.py", "#!/usr/bin/env python3\nimport harness\n"), "begins with"),
        (check_test_script("tests/a/test_a.py", TEST_SHEBANG + "\n", executable=False), "chmod +x"),
        (check_test_script("tests/a/test_a.py", "import cluster\n", executable=True), "begins with"),
        (check_readme("x", "# x\n## How to test\n"), "no heading 'Purpose'"),
        (check_readme("x", "## How to test\n## Purpose\n"), "out of order"),
    ]
    clean = check_c(
        "broker/a.c", story + 'int f(void) { return my_time(1) + s->time(2); } /* atoi( */ char *s = "gets(";\n'
    )
    clean += check_text("a.c", "TODO(#7)\n") + check_readme("x", "## Purpose\n## How to test\n")
    clean += check_python("tests/a/test_a.py", "#!/usr/bin/env tests/python\nimport harness\nclass CaseFolding:\n")
    clean += check_python("bench/a.py", "#!/usr/bin/env python3\nsys.path.insert(0, lib)\nimport harness\n")
    clean += check_test_script("tests/a/test_a.py", TEST_SHEBANG + "\n", executable=True)
    bad = [want for got, want in cases if not any(want in line for line in got)]
    if bad or clean:
        print(f"check_tidy: self test failed: missed {bad}, wrongly found {clean}")
        return 1
    return 0


def main():
    if "--self-test" in sys.argv[1:]:
        return self_test()
    errors = check(ROOT, sys.argv[1] if len(sys.argv) > 1 else None)
    for line in errors:
        print(line)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
