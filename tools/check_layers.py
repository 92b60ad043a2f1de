#!/usr/bin/env python3
"""The layer check: who may include whom.

The rule is the table in docs/internals/ARCHITECTURE.md: includes point down only. Each folder has a row in LAYERS that
names the folders whose headers it may include; everything else is an error that names file, line, both folders and the
rule. Tests of a folder may use what the folder may, and the stand-in host of tests/lib. FOLDER_ORDER forbids cycles
inside a layer. Two rules keep the fields of the broker's structs in one folder: a header named internal.h is for its
folder and the subfolders only, and FIELD_OWNERS covers the structs that are embedded in another one. A rule that
matches nothing is an error too, because it would hide that a rename has turned it off. And ARCHITECTURE.md must name
each folder of the product, each plugin, and each interface of the SDK.

    tools/check_layers.py             check the tree
    tools/check_layers.py --self-test prove that the check finds what it looks for
"""

import glob
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
from check_tidy import strip_comments

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# `plugins/*` stands for one plugin: it may include itself, never another plugin. `proto/internal` holds the cluster
# commands, which are a stored format: the broker writes them, and never sees the public API. The CLI uses the kernel
# for `plugin check`, which must refuse a plugin with the same message as the daemon.
LAYERS = {
    "sdk/include": {"sdk/include"},
    "sdk": {"sdk/include", "sdk"},
    "proto": {"sdk/include", "proto"},
    "proto/internal": {"proto/internal"},
    "lib/base": {"sdk/include", "lib/base"},
    "lib/limits": {"sdk/include", "lib/base", "lib/limits"},
    "lib": {"sdk/include", "lib/base", "lib/limits", "lib"},
    "kernel": {"sdk/include", "lib/base", "lib/limits", "lib", "kernel"},
    "programs/conformance": {"sdk/include", "lib/base", "lib/limits", "lib", "kernel", "programs/conformance"},
    "broker": {"sdk/include", "lib/base", "lib/limits", "broker", "proto/internal"},
    "plugins/*": {"sdk/include", "lib/base", "lib/limits", "lib", "proto", "plugins/*"},
    "programs/daemon": {"sdk/include", "lib/base", "kernel", "broker", "programs/daemon"},
    "client": {"sdk/include", "lib/base", "proto", "client"},
    "programs/cli": {"sdk/include", "lib/base", "lib", "kernel", "proto", "client", "programs/cli"},
    "programs/mirror": {"sdk/include", "lib/base", "client", "programs/cli", "programs/mirror"},
    "bench": {"sdk/include", "lib/base", "proto", "client", "programs/cli", "bench"},
    "tools": {"sdk/include", "lib/base", "lib/limits", "kernel", "broker", "tools"},
    "tests": {
        "sdk/include",
        "sdk",
        "lib/base",
        "lib/limits",
        "lib",
        "kernel",
        "broker",
        "proto",
        "proto/internal",
        "client",
        "programs/cli",
        "programs/mirror",
        "tests",
    },
}

# Plugins that anybody could have written: they include only the SDK, their own folder and libraries of the system.
# sdk/tests/test_install.py builds them outside the tree.
SDK_ONLY = ("forwarder_http", "forwarder_kafka", "http_records", "mqtt", "schema_registry")

# The order of the folders inside a layer. A folder may include itself and the folders before it. Files that lie
# directly in the layer come last.
FOLDER_ORDER = {
    "broker": [
        "common",
        "catalog",
        "limits",
        "partition",
        "recovery",
        "storage_moves",
        "cluster",
        "users",
        "clients",
        "compaction",
        "topics",
        "tiering",
        "requests",
        "coordinator",
        "transactions",
        "groups",
        "gateway",
        "queues",
        "losses",
    ],
    "lib": [
        "base",
        "limits",
        "serde",
        "datadir",
        "tls",
        "net",
        "http2",
        "peer",
        "metadata_log",
        "objects",
        "https",
    ],
}

# Members of a shared struct whose fields only one folder may use. Each row has the folder that is searched, the member,
# and the folder or file of its fields; then any fields that are public. Other files may take the member's address, or
# compare a pointer with NULL.
FIELD_OWNERS = [
    ("broker", "part", "broker/partition", ("broker", "topic", "topic_id", "index")),
    ("broker", "broker_cleaner_of(part)", "broker/compaction"),
    ("broker/partition", "part->appending", "broker/partition/append"),
    ("broker/partition", "part->readers", "broker/partition/readers"),
    ("broker/partition", "part->retention", "broker/partition/retention"),
    ("broker/partition", "part->arrivals", "broker/partition/age"),
    ("broker/partition", "part->append_pauses", "broker/partition/log"),
    ("broker/partition", "part->epochs", "broker/partition/log"),
    ("broker/partition", "part->compaction", "broker/partition/log"),
    ("broker/partition", "part->producers", "broker/partition/producers"),
    ("broker/partition", "part->transactions", "broker/partition/transactions"),
    ("broker/partition", "part->remote", "broker/partition/remote"),
    ("broker/partition", "part->health", "broker/partition/lifecycle"),
    ("broker/partition", "part->open", "broker/partition/lifecycle"),
    ("broker/partition", "part->close", "broker/partition/lifecycle"),
    ("broker/groups", "shard->changes", "broker/groups/subscriptions"),
    ("broker/groups", "shard->lag", "broker/groups/lag"),
    ("plugins/metadata_raft", "raft", "plugins/metadata_raft/raft_private", ("h",)),  # <raft.h> is not a field
]

# The host that the tests of every folder may use.
TEST_HOST = ("tests/lib/", "kernel/services/executor.h")

# Single files that may include more than their folder.
EXCEPTIONS = {
    "bench/planner.c": {"broker"},  # it measures the planner alone
    "bench/storage.c": {"tests"},  # it measures an engine alone, on the host of the tests
    "bench/validation.c": {"lib"},  # it times the parser and the validator alone
    "lib/serde/avro/internal.h": {"plugins/*"},  # it shares the parser of the schema registry
    "lib/serde/json_schema/rules.h": {"plugins/*"},  # and this one its budgets, numbers and URIs
    "programs/mirror/source.c": {"plugins/*"},  # it reads librdkafka's properties as the forwarder does
    "tests/fuzz/fuzz_forwarder.c": {"plugins/*"},  # it calls the parsers directly
    "tests/fuzz/fuzz_forwarder_http.c": {"plugins/*"},  # it calls the parsers directly
    "tests/fuzz/fuzz_console.c": {"plugins/*"},  # it calls the queries without HTTP
    "tests/fuzz/fuzz_properties.c": {"plugins/*"},  # it calls the parser of a line directly
    "tests/fuzz/fuzz_http_listener.c": {"plugins/*"},  # it calls the checks of origin and host directly
    "tests/fuzz/fuzz_http_reads.c": {"plugins/*"},  # it calls the parsers of queries and cursors directly
    "tests/fuzz/fuzz_http_records.c": {"plugins/*"},  # it also calls the JSON scanner directly
    "tests/fuzz/fuzz_mqtt.c": {"programs/conformance", "plugins/*"},  # for the listener in memory, and the options
}

# Libraries whose types must not appear outside the folders named.
LIBRARIES = [
    (re.compile(r"^libconfig\.h"), ("kernel", "tools", "tests")),
    (
        re.compile(r"^apr[_a-z]*\.h|^apr-1"),
        ("lib/base", "lib/limits", "lib", "kernel", "plugins/*", "client", "programs/cli", "programs/daemon", "tests"),
    ),
    (re.compile(r"^grpc/"), ("plugins/*", "client", "bench", "tests")),  # bench: a bare server, as a limit
    (re.compile(r"^microhttpd\.h"), ("lib", "plugins/*", "programs/mirror", "bench")),
    (re.compile(r"^cjose/"), ("plugins/*",)),
    (re.compile(r"^csv\.h"), ("programs/cli",)),
    (re.compile(r"^curl/"), ("lib", "plugins/*", "bench")),
    (re.compile(r"^librdkafka/"), ("plugins/*", "programs/mirror", "bench", "tests")),
    (re.compile(r"^expat\.h"), ("plugins/*", "bench")),
    (re.compile(r"^nghttp2/"), ("lib",)),
    (re.compile(r"^pcre2\.h"), ("broker", "lib", "plugins/*")),
    (re.compile(r"^raft\.h"), ("plugins/*",)),
    (re.compile(r"^protobuf-c/"), ("proto", "broker", "plugins/*", "client")),
]

C_STANDARD = {
    "assert.h",
    "complex.h",
    "ctype.h",
    "errno.h",
    "fenv.h",
    "float.h",
    "inttypes.h",
    "iso646.h",
    "limits.h",
    "locale.h",
    "math.h",
    "setjmp.h",
    "signal.h",
    "stdalign.h",
    "stdarg.h",
    "stdatomic.h",
    "stdbool.h",
    "stddef.h",
    "stdint.h",
    "stdio.h",
    "stdlib.h",
    "stdnoreturn.h",
    "string.h",
    "tgmath.h",
    "threads.h",
    "time.h",
    "uchar.h",
    "wchar.h",
    "wctype.h",
}
# This helper replaces two macros of that header.
MINMAX = ("sdk/include/streamit/minmax.h", "sys/param.h")

INCLUDE = re.compile(r'^\s*#\s*include\s*([<"])([^>"]+)[>"]')
# FIELD_OWNERS says `part` for every pointer to a partition.
PARTITION_POINTER = re.compile(r"struct broker_partition \*(?:const |_Atomic )?(\w+)")
INTERFACE = re.compile(r'^#define STI_\w+_ID +"streamit\.', re.M)
PLUGIN = re.compile(r"^ *streamit_plugin\((\w+)", re.M)
ARCHITECTURE = "docs/internals/ARCHITECTURE.md"
# Where compile commands let a quoted include start, besides the including file's own folder.
SEARCH = ["", "sdk/include", "tests/lib", "client/include", "client"]


def sources(root):
    """Tracked and new C files, without what .gitignore leaves out."""
    try:
        out = subprocess.run(
            ["git", "-C", root, "ls-files", "-co", "--exclude-standard"], capture_output=True, text=True, check=True
        ).stdout.splitlines()
    except (OSError, subprocess.CalledProcessError):
        out = []
        for folder, names, files in os.walk(root):
            names[:] = [n for n in names if not n.startswith((".", "build"))]
            out += [os.path.relpath(os.path.join(folder, f), root) for f in files]
    return sorted(
        p for p in set(out) if p.endswith((".c", ".h", ".cc", ".cpp", ".hpp")) and os.path.exists(os.path.join(root, p))
    )


def layer_of(path):
    """The row of LAYERS that a file belongs to, and the plugin's name where there is one."""
    parts = path.split("/")
    if parts[0] == "plugins" and len(parts) > 2:
        return "plugins/*", parts[1]
    if path.startswith("sdk/include/"):
        return "sdk/include", None
    if path.startswith(("lib/base/", "lib/limits/")):
        return "/".join(parts[:2]), None
    if parts[0] == "programs" and len(parts) > 2:
        return "/".join(parts[:2]), None
    if path.startswith("proto/streamit/internal/"):
        return "proto/internal", None
    return (parts[0], None) if parts[0] in LAYERS else (None, None)


def folder_rank(path):
    """The position of a file in FOLDER_ORDER."""
    layer, folder = path.split("/")[:2]
    return FOLDER_ORDER[layer].index(folder) if folder in FOLDER_ORDER[layer] else len(FOLDER_ORDER[layer])


def resolve(root, path, name):
    """The project file that an include means, or None: a system header."""
    here = os.path.normpath(os.path.join(os.path.dirname(path), name))
    if not here.startswith("..") and os.path.exists(os.path.join(root, here)):
        return here
    if name.endswith((".pb-c.h", ".pb.h")) and not name.startswith("google/"):
        # A plugin may have a .proto file of its own, beside the includer or one folder above it.
        source = name.rsplit(".", 2)[0] + ".proto"
        nearby = (os.path.normpath(os.path.join(path, up, source)) for up in ("..", "../.."))
        return next((own for own in nearby if os.path.exists(os.path.join(root, own))), "proto/" + name)
    for start in SEARCH + ["/".join(path.split("/")[:n]) for n in range(1, path.count("/") + 1)]:
        candidate = os.path.normpath(os.path.join(start, name))
        if os.path.exists(os.path.join(root, candidate)):
            return candidate
    return None


def check_include(root, path, kind, name):
    """One sentence why the include is not allowed, or None."""
    layer, plugin = layer_of(path)
    if layer is None:
        return None
    in_tests = "/tests/" in path
    target = resolve(root, path, name)
    if target is None:
        if layer == "sdk/include" and name not in C_STANDARD and (path, name) != MINMAX:
            return f"sdk/include uses C standard headers and itself only, not <{name}>"
        first = name.split("/")[0]
        if kind == '"' and (first in LAYERS or first in ("plugins", "programs")) and "/" in name:
            target = name
        else:
            for pattern, allowed in LIBRARIES:
                if pattern.match(name) and layer not in allowed and not in_tests:
                    return f"{layer} may not use <{name}>: only {', '.join(allowed)}"
            return None
    their_layer, their_plugin = layer_of(target)
    if their_layer is None or (in_tests and target.startswith(TEST_HOST)):
        return None
    if their_layer in EXCEPTIONS.get(path, ()):
        return None
    if plugin in SDK_ONLY and not in_tests and their_layer not in ("sdk/include", "plugins/*"):
        return f"plugin {plugin} may not include {target}: it must build from the installed SDK alone"
    if their_layer not in LAYERS[layer]:
        return f"{layer} may not include {target}: only {', '.join(sorted(LAYERS[layer]))}"
    if layer == their_layer and layer in FOLDER_ORDER and not in_tests and folder_rank(target) > folder_rank(path):
        return f"{os.path.dirname(path)} may not include {target}: the folders have an order, see {layer}/README.md"
    is_private = their_layer == "broker" and os.path.basename(target) == "internal.h"
    if is_private and layer == "broker" and not in_tests and not path.startswith(os.path.dirname(target) + "/"):
        return f"{target} is private to its folder"
    if their_layer == "plugins/*" and their_plugin != plugin:
        return f"plugin {plugin} may not include {target}: plugins meet through interfaces of the SDK"
    return None


def check_fields(root, scope, member, owner, public=()):
    """One line for each use of a field of the member outside of its folder."""
    use = re.compile(rf"\b{re.escape(member)}(?:\.|->)(\w+)")
    errors = []
    for path in sorted(glob.glob(scope + "/**/*.[ch]", root_dir=root, recursive=True)):
        if not path.startswith((owner + "/", owner + ".")) and "/tests/" not in path:
            with open(os.path.join(root, path), encoding="utf-8") as file:
                text = file.read()
            for alias in set(PARTITION_POINTER.findall(text)) - {"part"}:
                text = re.sub(rf"\b{alias}->", "part->", text)
            for number, line in enumerate(strip_comments(text).splitlines() if member in text else [], 1):
                errors += [
                    f"{path}:{number}: only {owner} may use {match.group(0)}"
                    for match in use.finditer(line)
                    if match[1] not in public
                ]
    return errors


def check(root, field_owners):
    errors = [line for row in field_owners for line in check_fields(root, *row)]
    for path in sources(root):
        with open(os.path.join(root, path), encoding="utf-8", errors="replace") as file:
            for number, line in enumerate(file, 1):
                match = INCLUDE.match(line)
                why = match and check_include(root, path, match.group(1), match.group(2))
                if why:
                    errors.append(f"{path}:{number}: {why}")
    return errors


def unused_rules(root, field_owners):
    """One line for each folder, file, library or field that a rule names and the tree does not have."""
    texts = {path: Path(root, path).read_text(encoding="utf-8", errors="replace") for path in sources(root)}
    includes = {match[2] for text in texts.values() for line in text.splitlines() if (match := INCLUDE.match(line))}

    paths = [f"{layer}/{folder}" for layer, folders in FOLDER_ORDER.items() for folder in folders]
    unused = [path for path in (*paths, *TEST_HOST, *EXCEPTIONS) if not Path(root, path).exists()]
    protos = glob.glob("proto/**/*.proto", root_dir=root, recursive=True)
    unused += sorted(set(LAYERS) - {layer_of(path)[0] for path in (*texts, *protos)})
    unused += [pattern.pattern for pattern, _ in LIBRARIES if not any(map(pattern.match, includes))]

    for scope, member, owner, *_ in field_owners:
        use = re.compile(rf"\b{re.escape(member)}(?!\w)")
        owned = (text for path, text in texts.items() if path.startswith((owner + "/", owner + ".")))
        if not owner.startswith(scope + "/") or not any(use.search(strip_comments(text)) for text in owned):
            unused.append(member)

    return [f"tools/check_layers.py: the rule for {name} matches nothing" for name in unused]


def names_for_the_page(root, path):
    """What ARCHITECTURE.md must name because of one source file, spelled as on that page."""
    *folders, file = path.split("/")
    if not folders or "tests" in folders:
        return []

    top, *inner = folders
    names = [f"{top}/"]
    if top == "broker":
        names += [f"{folder}/" for folder in inner]
    elif top == "plugins" and inner:
        names.append(f"`{inner[0]}`")
    elif top in ("kernel", "lib", "programs") and inner:
        names.append(f"{top}/{inner[0]}/")
    elif path.startswith("sdk/include/") and INTERFACE.search(Path(root, path).read_text(encoding="utf-8")):
        names.append(file)
    return names


def check_architecture(root):
    """One line for each folder, plugin or interface that ARCHITECTURE.md lacks."""
    page = Path(root, ARCHITECTURE).read_text(encoding="utf-8")
    wanted = {name: path for path in sources(root) for name in names_for_the_page(root, path)}

    # One folder can build several plugins.
    for path in glob.glob("plugins/**/CMakeLists.txt", root_dir=root, recursive=True):
        if "/tests/" not in path:
            wanted |= {f"`{name}`": path for name in PLUGIN.findall(Path(root, path).read_text(encoding="utf-8"))}

    # The end of a longer name does not count: lib/limits/ is not the broker's limits/.
    return [
        f"{ARCHITECTURE}:1: add {name} to this page; see {path}"
        for name, path in sorted(wanted.items())
        if not re.search(rf"(?<![\w/]){re.escape(name)}", page)
    ]


def write_tree(root, files):
    for path, text in files.items():
        Path(root, path).parent.mkdir(parents=True, exist_ok=True)
        Path(root, path).write_text(text, encoding="utf-8")


def architecture_self_test():
    """A page that has one name of each kind, and lacks another one."""
    interface = '#define STI_X_ID "streamit.x"\n'
    named = ["broker/groups/lag/a.c", "lib/limits/a.c", "plugins/peer_grpc/sub/a.c", "broker/tests/a.c"]
    lacking = {
        "broker/limits/a.c": "limits/",
        "broker/groups/state/a.c": "state/",
        "lib/net/a.c": "lib/net/",
        "plugins/peer/a.c": "`peer`",
        "client/a.c": "client/",
    }
    files = dict.fromkeys([*named, *lacking], "") | {
        "sdk/include/streamit/command_log.h": interface,
        "sdk/include/streamit/log.h": interface,
        "sdk/include/streamit/helper.h": "",
        "plugins/peer_grpc/sub/CMakeLists.txt": "streamit_plugin(peer_grpc a.c)\nstreamit_plugin(peer_other a.c)\n",
        ARCHITECTURE: "sdk/ plugins/ broker/ groups/ (lag/) lib/limits/ `peer_grpc` command_log.h",
    }
    with tempfile.TemporaryDirectory() as root:
        write_tree(root, files)
        found = {line.split()[2] for line in check_architecture(root)}

    return compare_findings(found, {*lacking.values(), "log.h", "`peer_other`"})


def compare_findings(found, wanted):
    """The exit status of a self test."""
    if found != wanted:
        print(
            f"check_layers: self test failed: missed {sorted(wanted - found)}, wrongly found {sorted(found - wanted)}"
        )
        return 1
    return 0


def self_test():
    """A tree with one violation of each rule, and one clean file: all of the first, none of the second."""
    bad = {
        "sdk/include/streamit/x.h": "#include <apr_pools.h>\n",
        "kernel/a.c": '#include "broker/b.h"\n',
        "broker/b.h": "",
        "broker/c.c": '#include "plugins/one/one.h"\n',
        "broker/g.c": "#include <grpc/grpc.h>\n",
        "plugins/one/one.h": "",
        "plugins/two/two.c": '#include "../one/one.h"\n',
        "plugins/two/kern.c": '#include "kernel/k.h"\n',
        "plugins/http_records/lib.c": '#include "lib/http2/h.h"\n',
        "lib/net/n.c": '#include "plugins/one/one.h"\n',
        "lib/net/up.c": '#include "lib/http2/h.h"\n',
        "lib/http2/h.h": "",
        "lib/base/b.c": '#include "lib/http2/h.h"\n',
        "broker/k.c": '#include "kernel/k.h"\n',
        "kernel/k.h": "",
        "sdk/engine/k.c": '#include "kernel/k.h"\n',
        "client/c.c": '#include "broker/b.h"\n',
        "broker/wire.c": '#include "streamit/v1/streamit.pb-c.h"\n',
        "broker/catalog/up.c": '#include "broker/topics/down.h"\n',
        "broker/topics/down.h": "",
        "broker/topics/internal.h": "",
        "broker/requests/private.c": '#include "broker/topics/internal.h"\n',
        "broker/requests/field.c": "int refs = part->log->refs;\n",
        "broker/requests/alias.c": "struct broker_partition *old;\nint refs = old->log->refs;\n",
        "broker/common/whole.c": '#include "broker/b.h"\n',
    }
    good = {
        "programs/conformance/host.c": '#include "kernel/k.h"\n',
        "broker/requests/down.c": '#include "broker/topics/down.h"\n',
        "broker/topics/sub/own.c": '#include "broker/topics/internal.h"\nint refs = part->log->refs;\n',
        "broker/commands.c": '#include "streamit/internal/cluster.pb-c.h"\n',
        "plugins/one/library.c": '#include "lib/http2/h.h"\n',
        "plugins/one/plugin.c": '#include "one.h"\n#include "streamit/x.h"\n#include <stdio.h>\n',
    }
    with tempfile.TemporaryDirectory() as root:
        write_tree(root, {**bad, **good})
        found = {line.split(":")[0] for line in check(root, [("broker", "part->log", "broker/topics")])}

        stale = {"part->lo", "broker/queues", "programs/mirror", "^curl/"}
        current = {"part->log", "broker/topics", "kernel", "^grpc/"}
        lines = unused_rules(root, [("broker", member, "broker/topics") for member in ("part->log", "part->lo")])
        found |= set(" ".join(lines).split()) & (stale | current)

    return compare_findings(found, stale | {path for path, text in bad.items() if text})


def main():
    if "--self-test" in sys.argv[1:]:
        return self_test() or architecture_self_test()
    errors = check(ROOT, FIELD_OWNERS) + unused_rules(ROOT, FIELD_OWNERS) + check_architecture(ROOT)
    for line in errors:
        print(line)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
