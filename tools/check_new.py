#!/usr/bin/env tests/python
"""Runs flake8, mypy and tsc on the Python and JavaScript files that older-files.txt does not list.

    check_new.py [CACHE]         CACHE is a folder that makes the next run of mypy faster
    check_new.py --self-test

New code may use older files. The checkers read those for their definitions, but report nothing in them.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Iterator

from check_tidy import ROOT, tracked

JAVASCRIPT = (".js", ".mjs")
IMPORT_PATH = "tests/lib:tools:tools/site:bench"  # as in tests/python

# E203 and W503 contradict black. The option replaces the rules that flake8 ignores by default.
FLAKE8 = ["flake8", "--isolated", "--max-line-length=120", "--ignore=E203,W503"]
# Strict mode requires types of every new function, so only calls of older ones can be untyped.
MYPY = ["mypy", "--config-file=", "--strict", "--allow-untyped-calls", "--follow-imports=silent", "--no-error-summary"]
TSC = (
    "tsc --allowJs --checkJs --noEmit --target es2022 --module es2022 --lib es2022,dom,dom.iterable --skipLibCheck "
    "--noUnusedLocals --noFallthroughCasesInSwitch --allowUnreachableCode false --allowUnusedLabels false"
).split()


def findings(command: list[str], folder: Path) -> Iterator[str]:
    """The output of a checker that fails."""
    environment = {**os.environ, "MYPYPATH": IMPORT_PATH}
    result = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        yield from (result.stdout + result.stderr).splitlines() or [f"{command[0]}: exit {result.returncode}"]


def check_python(root: Path, new: list[Path], cache: Path) -> Iterator[str]:
    if new:
        yield from findings([*FLAKE8, *map(str, new)], root)

    # One run cannot have two scripts of the same name.
    for path in new:
        if "tests" not in path.parts:
            yield from findings([*MYPY, f"--cache-dir={cache}", str(path)], root)


def check_javascript(root: Path, new: list[Path], older: list[Path]) -> Iterator[str]:
    """Only a comment in a file keeps tsc from reporting its errors, so tsc reads copies."""
    with tempfile.TemporaryDirectory() as temporary:
        for path in new + older:
            copy = Path(temporary, path)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes((b"" if path in new else b"// @ts-nocheck\n") + (root / path).read_bytes())

        # The scripts of a folder share their global names.
        for folder in sorted({path.parent for path in new}):
            yield from findings([*TSC, *(str(path) for path in new + older if path.parent == folder)], Path(temporary))


def check(root: Path, paths: list[str], older: set[str], cache: Path) -> list[str]:
    def select(suffixes: tuple[str, ...], is_older: bool) -> list[Path]:
        return [Path(path) for path in paths if path.endswith(suffixes) and (path in older) == is_older]

    return [
        *check_python(root, select((".py",), is_older=False), cache),
        *check_javascript(root, select(JAVASCRIPT, is_older=False), select(JAVASCRIPT, is_older=True)),
    ]


def self_test(root: Path) -> list[str]:
    untyped = "def one():\n    return 1\n"
    older = {"a/old.py": "l = 1\n" + untyped, "a/old.js": "const shared = missing;\n"}
    right = {
        "a/tests/untyped.py": untyped,
        "a/right.py": "import old\n\nold.one()\n",
        "a/right.js": "export const found = shared?.length ?? 0;\n",
    }
    planted = {
        "a/tests/style.py": ("l = 1\n", "E741"),
        "a/untyped.py": (untyped, "no-untyped-def"),
        "b/untyped.py": ('count: int = "1"\n', "assignment"),
        "a/name.js": ("export const found = missing;\n", "TS2304"),
    }

    files = {**older, **right, **{path: text for path, (text, _) in planted.items()}}
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text, encoding="utf-8")

    lines = check(root, list(files), set(older), root / "cache")
    return [f"check_new: self test wrongly found {line}" for line in lines if not line.startswith(tuple(planted))] + [
        f"check_new: self test missed {code} in {path}"
        for path, (_, code) in planted.items()
        if not any(line.startswith(path) and code in line for line in lines)
    ]


def main(arguments: list[str]) -> int:
    with tempfile.TemporaryDirectory() as temporary:
        if arguments == ["--self-test"]:
            errors = self_test(Path(temporary))
        else:
            older = set(Path(ROOT, "tools", "older-files.txt").read_text(encoding="utf-8").splitlines())
            errors = check(Path(ROOT), tracked(ROOT), older, Path(arguments[0] if arguments else temporary).resolve())

    for line in errors:
        print(line)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
