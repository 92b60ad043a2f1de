#!/usr/bin/env python3
"""The gate of the plugin ABI: compare the SDK's headers with the baselines in sdk/abi/, and exit with 1 if they differ.

    tools/abi.py             check
    tools/abi.py --write     add the baseline of a new minor version
    tools/abi.py --rewrite   replace the baseline of the present version; only before that version is released

A probe library has one function for each struct and each function of the stable headers. abidiff compares it with the
newest baseline. abidiff sees no macros, and cannot tell an addition from a break. So the probe is also reduced to
facts, such as "this field has this type and offset", and every fact of every baseline must still hold.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

SDK = Path(__file__).resolve().parent.parent / "sdk"
# The interfaces with major 0, and the helpers that become a part of a plugin. All other headers are stable.
UNSTABLE = (
    "auth.h",
    "broker*.h",
    "peer_sim.h",
    "alloc.h",
    "base64.h",
    "child.h",
    "engine.h",
    "fault.h",
    "json.h",
    "minmax.h",
    "option_row.h",
    "siphash.h",
    "stateless.h",
    "text.h",
)
NOT_VALUES = ("STI_API", "STI_NODISCARD", "STI_PLUGIN_EXPORT", "STI_PROTOCOL_IFACE", "STI_HTTP_IFACE")
MAY_GROW = re.compile(r"STI_\w+_MINOR|STI_PLUGIN_FLAGS")
STRUCT = re.compile(r"(/\*(?:(?!\*/).)*\*/\n)?^struct (sti_\w+) \{\n(.*?)^\};", re.S | re.M)

BREAK = """These changes break plugins that were built for ABI {version}. Undo them. To get a new meaning, append a new field, slot or
constant instead; see sdk/abi/README.md."""
ADDITION = """These additions are compatible, but need a new version:
  1. Raise STI_ABI_MINOR, and the minor of each interface that has grown.
  2. Add a section for the version to sdk/ABI_HISTORY.md.
  3. Run tools/abi.py --write. If ABI {version} is not released yet, keep the versions and run tools/abi.py --rewrite."""


def run(*args, text=None):
    """The output of a program. If it fails, the check ends with its message."""
    done = subprocess.run(args, input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{args[0]} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def stable_headers(include):
    return sorted(path for path in include.glob("streamit/*.h") if not any(path.match(pattern) for pattern in UNSTABLE))


def structs(headers):
    """For each struct: whether its comment marks it as frozen, and its code without comments."""
    return {
        name: (bool(re.search(r"\bFrozen\b", comment)), re.sub(r"/\*.*?\*/", "", body, flags=re.S))
        for header in headers
        for comment, name, body in STRUCT.findall(header.read_text())
    }


def check_structs(include):
    """The rules for the structs of all headers, stable or not."""
    found, errors = structs(include.glob("streamit/*.h")), []
    for name, (frozen, body) in found.items():
        if not frozen and not re.match(r"\s*(uint32_t (magic, )?struct_size|struct sti_iface iface);", body):
            errors.append(f'struct {name} must begin with struct_size, or its comment must say "Frozen"')
        errors += [
            f"struct {name} contains struct {inner}, which may grow: use a pointer"
            for inner in re.findall(r"struct (sti_\w+) \w", body)
            if not found[inner][0]
        ]
    return errors


class Abi:
    """The stable headers of one include folder, compiled in the folder `work`."""

    def __init__(self, include, work):
        self.include = work / "include"  # a copy, so that a stable header cannot include an unstable one
        (self.include / "streamit").mkdir(parents=True)
        headers = [Path(shutil.copy(header, self.include / "streamit")) for header in stable_headers(include)]
        self.frozen = {name for name, (frozen, _) in structs(headers).items() if frozen}
        self.head = "".join(f'#include "streamit/{header.name}"\n' for header in headers)
        code = self.gcc("-E", "-P")
        self.probe = work / "probe.so"
        types = {name: f"struct {name}" for name in re.findall(r"\bstruct (sti_\w+)\s*\{", code)}
        types |= {f"call_{name}": f"__typeof__({name})" for name in re.findall(r"\b(sti_\w+)\s*\(", code)}
        self.gcc(
            "-g",
            "-shared",
            "-fPIC",
            "-nostdlib",
            "-o",
            self.probe,
            code="".join(f"void probe_{name}({kind} *p) {{}}\n" for name, kind in sorted(types.items())),
        )
        self.xml = run(
            "abidw", "--no-corpus-path", "--no-comp-dir-path", "--no-show-locs", "--no-architecture", self.probe
        )
        self.sizes, self.offsets = {}, {}  # in bytes, by "sti_x" and "sti_x.field"
        self.facts = self.read_constants(code, work / "constants")
        self.read_types()
        missing = [name for name in types if name.removeprefix("call_") not in self.facts.keys() | self.sizes.keys()]
        assert not missing, f"abidw has left out {missing}"
        self.version = (int(self.facts["STI_ABI_MAJOR"]), int(self.facts["STI_ABI_MINOR"]))
        self.name = "%d.%d" % self.version

    def gcc(self, *args, code=""):
        return run("gcc", "-std=c11", "-I", self.include, "-xc", "-", *args, text=self.head + code)

    def read_constants(self, code, program):
        """The value of each macro without parameters, and of each enumerator."""
        names = set(re.findall(r"^#define (STI_\w+) ", self.gcc("-E", "-dM"), re.M)) - set(NOT_VALUES)
        names |= set(re.findall(r"\bSTI_\w+", code))  # after the preprocessor, only enumerators are left
        self.gcc(
            "-o",
            program,
            code=r"""
            static void text(const char *name, const char *value) { printf("%s \"%s\"\n", name, value); }
            static void number(const char *name, long long value) { printf("%s %lld\n", name, value); }
            #define SHOW(name) _Generic((name), char *: text, default: number)(#name, name);
            int main(void) {"""
            + "".join(f"SHOW({name})\n" for name in names)
            + "}",
        )
        return dict(line.split(" ", 1) for line in run(program).splitlines())

    def read_types(self):
        root = ElementTree.fromstring(self.xml)
        nodes = {node.get("id"): node for node in root.iter() if node.get("id")}

        def spell(user):
            node = nodes[user.get("type-id")]
            if node.tag == "pointer-type-def":
                return spell(node) + " *"
            if node.tag == "qualified-type-def":
                return spell(node) + " const" * (node.get("const") == "yes")
            if node.tag == "array-type-def":
                return spell(node) + "".join(f"[{size.get('length')}]" for size in node)
            if node.tag == "function-type":
                return f"{spell(node.find('return'))} ({', '.join(spell(p) if p.get('type-id') else '...' for p in node.iter('parameter'))})"
            if node.tag == "union-decl":
                return (
                    "union {"
                    + "; ".join(f"{spell(member)} {member.get('name')}" for member in node.iter("var-decl"))
                    + "}"
                )
            return node.get("name")

        for function in root.iter("function-decl"):
            if function.get("name").startswith("probe_call_"):
                self.facts[function.get("name").removeprefix("probe_call_")] = spell(function.find("parameter"))
        for struct in root.iter("class-decl"):
            name = struct.get("name")
            if name.startswith("sti_") and struct.get("size-in-bits"):
                self.sizes[name] = int(struct.get("size-in-bits")) // 8
                for member in struct.findall("data-member"):
                    field = f"{name}.{member[0].get('name')}"
                    self.offsets[field] = int(member.get("layout-offset-in-bits")) // 8
                    self.facts[field] = f"{spell(member[0])} at byte {self.offsets[field]}"


def compare(old, new):
    """The breaks and the compatible additions of `new`, as sentences."""
    breaks, additions = [], []
    for name, was in sorted(old.facts.items()):
        now = new.facts.get(name)
        if now is None:
            breaks.append(f"{name} was removed")
        elif now != was:
            grown = MAY_GROW.fullmatch(name) and int(now) > int(was)
            (additions if grown else breaks).append(f"{name} has changed from {was} to {now}")
    for name in sorted(new.facts.keys() - old.facts.keys()):
        struct = name.partition(".")[0]
        if struct in old.frozen:
            breaks.append(f"{name} was added to a frozen struct")
        elif name in new.offsets and new.offsets[name] < old.sizes.get(struct, 0):
            breaks.append(
                f"{name} was added at byte {new.offsets[name]}, but struct_size reveals only fields from byte {old.sizes[struct]} on"
            )
        else:
            additions.append(f"{name} was added")
    breaks += [f"struct {name} is no longer frozen" for name in sorted(old.frozen - new.frozen)]
    breaks += [
        f"the frozen struct {name} has another size"
        for name in sorted(old.frozen & new.frozen)
        if old.sizes[name] != new.sizes[name]
    ]
    return breaks, additions


def report(lines, advice):
    return "".join(f"  {line}\n" for line in lines) + advice


def gate(sdk, work, write=False, rewrite=False):
    """Check, or write a baseline. Return what is wrong, or None."""
    errors = check_structs(sdk / "include")
    if errors:
        return report(errors, "See the top of plugin.h for these rules.")
    new = Abi(sdk / "include", work / "new")
    own = sdk / "abi" / new.name
    if write and own.exists():
        return f"sdk/abi/{new.name} exists: raise STI_ABI_MINOR first"
    if rewrite and (own / "RELEASED").exists():
        return f"ABI {new.name} is released, so its baseline never changes"
    baselines = [
        Abi(path / "include", work / path.name)
        for path in sdk.glob("abi/*.*/")
        if path.is_dir() and not (rewrite and path == own)
    ]
    additions = []
    for old in sorted(baselines, key=lambda abi: abi.version):
        breaks, additions = compare(old, new)
        if breaks:
            return report(breaks, BREAK.format(version=old.name))
    if not re.search(rf"^## {re.escape(new.name)}\b", (sdk / "ABI_HISTORY.md").read_text(), re.M):
        return f"sdk/ABI_HISTORY.md has no section for {new.name}"
    if write or rewrite:
        shutil.rmtree(own, ignore_errors=True)
        shutil.copytree(new.include, own / "include")
        return None
    if additions or not own.exists():
        return report(additions, ADDITION.format(version=new.name))

    baseline = next(old for old in baselines if old.version == new.version)
    diff = subprocess.run(
        ["abidiff", "--no-default-suppression", "--no-architecture", baseline.probe, new.probe],
        capture_output=True,
        text=True,
        check=False,
    )
    return (
        f"abidiff finds a difference from sdk/abi/{new.name}:\n{diff.stdout}{diff.stderr}"
        if diff.returncode != 0
        else None
    )


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--write", action="store_true")
    mode.add_argument("--rewrite", action="store_true")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="streamit-abi-") as work:
        return gate(SDK, Path(work), args.write, args.rewrite)


if __name__ == "__main__":
    sys.exit(main())
