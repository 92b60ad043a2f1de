#!/usr/bin/python3
"""The layer check: who may include whom.

The rule is the table in docs/internals/ARCHITECTURE.md: includes point down only. Each folder has a row in LAYERS that names the folders
whose headers it may include; everything else is an error that names file, line, both folders and the rule. Tests of a
folder may use what the folder may, and the stand-in host of tests/lib. FOLDER_ORDER and FILE_ORDER forbid cycles
inside a layer and inside a folder.

    tools/check_layers.py             check the tree
    tools/check_layers.py --self-test prove that the check finds what it looks for
"""

import os
import re
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
from check_tidy import strip_comments  # noqa: E402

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
    "conformance": {"sdk/include", "lib/base", "lib/limits", "lib", "kernel", "conformance"},
    "broker": {"sdk/include", "lib/base", "lib/limits", "broker", "proto/internal"},
    "plugins/*": {"sdk/include", "lib/base", "lib/limits", "lib", "proto", "plugins/*"},
    "daemon": {"sdk/include", "lib/base", "kernel", "broker", "daemon"},
    "client": {"sdk/include", "lib/base", "proto", "client"},
    "cli": {"sdk/include", "lib/base", "lib", "kernel", "proto", "client", "cli"},
    "bench": {"sdk/include", "lib/base", "proto", "client", "cli", "bench"},
    "tools": {"sdk/include", "lib/base", "lib/limits", "kernel", "broker", "tools"},
    "tests": {"sdk/include", "sdk", "lib/base", "lib/limits", "lib", "kernel", "broker", "proto", "proto/internal", "client", "tests"},
}

# The order of the folders inside a layer. A folder may include itself and the folders before it. Files that lie
# directly in the layer come last.
FOLDER_ORDER = {
    "broker": ["common", "catalog", "limits", "partition", "cluster", "users", "compaction", "topics", "tiering", "requests", "journal", "groups",
               "transactions"],
    "lib": ["base", "limits", "datadir", "tls", "net", "http2", "peer", "metadata_log", "console", "objects"],
}

# The order of the C files inside a folder. A file may use the functions of the files before it. Names in one string
# may use each other: they form one state machine. Every C file of the folder must be listed.
FILE_ORDER = {
    "broker/catalog": ["image", "command", "draft", "access", "remote_logs", "elections", "nodes", "placement", "topic_limits", "topic_config", "catalog"],

    "broker/partition": ["state", "table", "places", "clock", "producer_id", "producer_state", "remote_frame", "remote_base", "epochs", "cleaner_checkpoint",
                         "watermark_checkpoint", "timestamp", "transaction_log", "stable", "refusals", "idempotence", "joins",
                         "open_queue", "acks", "replica_failure", "stall", "append", "discarded", "reset", "remote retention", "role", "isr", "replica_verify", "forward", "replica", "repair", "epoch_bump", "open", "reopen",
                         "move", "move_queue", "partition", "manager"],

    "broker/cluster": ["state", "impairment", "peer_service", "controller", "membership", "watchdog", "restart_election", "unclean_recovery",
                       "maintenance", "describe", "producer_ids", "cluster"],

    # "broker/groups"
    "broker/groups": ["memory", "churn", "pattern", "regex", "index", "topics", "group", "assign", "classic", "classic_records", "records", "state", "changes", "admission", "reply",
                      "shard matching writer staged log_offsets offset_reset lag cluster_lag classic_shard", "offsets", "heartbeat", "describe", "requests", "classic_requests", "groups"],

    "broker/tiering": ["format", "store", "cache", "read", "survey", "commit", "upload", "change", "sweep", "scan", "restore", "inspect", "tiering"],

    "broker/transactions": ["records", "ids", "rules", "relay", "markers shard", "questions", "requests", "transactions"],
}

# The host that the tests of every folder may use.
TEST_HOST = ("tests/lib/", "kernel/services/executor.h")

# Single files that may include more than their folder.
EXCEPTIONS = {
    "bench/storage.c": {"tests"},  # it measures an engine alone, on the host of the tests
}

# Libraries whose types must not appear outside the folders named.
LIBRARIES = [
    (re.compile(r"^libconfig\.h"), ("kernel", "tools", "tests")),
    (re.compile(r"^apr[_a-z]*\.h|^apr-1"), ("lib/base", "lib/limits", "lib", "kernel", "plugins/*", "client", "cli", "daemon", "tests")),
    (re.compile(r"^grpc/"), ("plugins/*", "client", "bench", "tests")),  # bench: a bare server, as a limit
    (re.compile(r"^microhttpd\.h"), ("plugins/*",)),
    (re.compile(r"^curl/|^expat\.h"), ("plugins/*", "bench")),
    (re.compile(r"^nghttp2/"), ("lib",)),
    (re.compile(r"^pcre2\.h"), ("broker",)),
    (re.compile(r"^raft\.h"), ("plugins/*",)),
    (re.compile(r"^google/protobuf"), ("proto", "plugins/*", "client")),
]

C_STANDARD = {
    "assert.h", "complex.h", "ctype.h", "errno.h", "fenv.h", "float.h", "inttypes.h", "iso646.h", "limits.h",
    "locale.h", "math.h", "setjmp.h", "signal.h", "stdalign.h", "stdarg.h", "stdatomic.h", "stdbool.h", "stddef.h",
    "stdint.h", "stdio.h", "stdlib.h", "stdnoreturn.h", "string.h", "tgmath.h", "threads.h", "time.h", "uchar.h",
    "wchar.h", "wctype.h",
}

INCLUDE = re.compile(r'^\s*#\s*include\s*([<"])([^>"]+)[>"]')
# The definition of a function that is not static. Its return type may stand on the line above.
DEFINITION = re.compile(r"^(?!static)\w[\w *]*[ *\n](\w+)\([^;{]*\)\n\{", re.M)
# Where compile commands let a quoted include start, besides the including file's own folder.
SEARCH = ["", "sdk/include", "tests/lib", "client/include", "client"]


def sources(root):
    """Tracked and new C files, without what .gitignore leaves out."""
    try:
        out = subprocess.run(["git", "-C", root, "ls-files", "-co", "--exclude-standard"], capture_output=True,
                             text=True, check=True).stdout.splitlines()
    except (OSError, subprocess.CalledProcessError):
        out = []
        for folder, names, files in os.walk(root):
            names[:] = [n for n in names if not n.startswith((".", "build"))]
            out += [os.path.relpath(os.path.join(folder, f), root) for f in files]
    return sorted(p for p in set(out) if p.endswith((".c", ".h", ".cc", ".cpp", ".hpp"))
                  and os.path.exists(os.path.join(root, p)))


def layer_of(path):
    """The row of LAYERS that a file belongs to, and the plugin's name where there is one."""
    parts = path.split("/")
    if parts[0] == "plugins" and len(parts) > 2:
        return "plugins/*", parts[1]
    if path.startswith("sdk/include/"):
        return "sdk/include", None
    if path.startswith(("lib/base/", "lib/limits/")):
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
    if name.endswith(".pb-c.h") or name.endswith(".pb.h"):
        return "proto/" + name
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
        if layer == "sdk/include" and name not in C_STANDARD:
            return f"sdk/include uses C standard headers and itself only, not <{name}>"
        first = name.split("/")[0]
        if kind == '"' and (first in LAYERS or first == "plugins") and "/" in name:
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
    if their_layer not in LAYERS[layer]:
        return f"{layer} may not include {target}: only {', '.join(sorted(LAYERS[layer]))}"
    if layer == their_layer and layer in FOLDER_ORDER and not in_tests and folder_rank(target) > folder_rank(path):
        return f"{os.path.dirname(path)} may not include {target}: the folders have an order, see {layer}/README.md"
    if their_layer == "plugins/*" and their_plugin != plugin:
        return f"plugin {plugin} may not include {target}: plugins meet through interfaces of the SDK"
    return None


def check_file_order(root, folder, order):
    """One line for each use of a function that a later file of the folder defines."""
    rank = {name + ".c": i for i, names in enumerate(order) for name in names.split()}
    code = {}
    for name in sorted(n for n in os.listdir(os.path.join(root, folder)) if n.endswith(".c")):
        with open(os.path.join(root, folder, name), encoding="utf-8") as file:
            code[name] = strip_comments(file.read())
    errors = [f"{folder}/{name}: FILE_ORDER in tools/check_layers.py and the folder must both have this file"
              for name in sorted(set(code) ^ set(rank))]
    if errors:
        return errors
    defined_in = {function: name for name, text in code.items() for function in DEFINITION.findall(text)}
    for name, text in code.items():
        for number, line in enumerate(text.splitlines(), 1):
            errors += [f"{folder}/{name}:{number}: may not use {word}: {defined_in[word]} comes later in FILE_ORDER"
                       for word in re.findall(r"\w+", line) if word in defined_in and rank[defined_in[word]] > rank[name]]
    return errors


def check(root, file_order):
    errors = [line for folder, order in file_order.items() for line in check_file_order(root, folder, order)]
    for path in sources(root):
        with open(os.path.join(root, path), encoding="utf-8", errors="replace") as file:
            for number, line in enumerate(file, 1):
                match = INCLUDE.match(line)
                why = match and check_include(root, path, match.group(1), match.group(2))
                if why:
                    errors.append(f"{path}:{number}: {why}")
    return errors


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
        "lib/net/n.c": '#include "plugins/one/one.h"\n',
        "lib/net/up.c": '#include "lib/http2/h.h"\n',
        "lib/http2/h.h": "",
        "lib/base/b.c": '#include "lib/http2/h.h"\n',
        "broker/k.c": '#include "kernel/k.h"\n',
        "client/order/low.c": "int low(void)\n{\n    return high();\n}\n",
        "kernel/k.h": "",
        "sdk/engine/k.c": '#include "kernel/k.h"\n',
        "client/c.c": '#include "broker/b.h"\n',
        "broker/wire.c": '#include "streamit/v1/streamit.pb-c.h"\n',
        "broker/catalog/up.c": '#include "broker/topics/down.h"\n',
        "broker/topics/down.h": "",
        "broker/common/whole.c": '#include "broker/b.h"\n',
    }
    good = {"conformance/host.c": '#include "kernel/k.h"\n',
            "broker/requests/down.c": '#include "broker/topics/down.h"\n',
            "broker/commands.c": '#include "streamit/internal/cluster.pb-c.h"\n',
            "plugins/one/library.c": '#include "lib/http2/h.h"\n',
            "client/order/high.c": "int high(void)\n{\n    return low();\n}\n",
            "plugins/one/plugin.c": '#include "one.h"\n#include "streamit/x.h"\n#include <stdio.h>\n'}
    with tempfile.TemporaryDirectory() as root:
        for path, text in {**bad, **good}.items():
            os.makedirs(os.path.join(root, os.path.dirname(path)), exist_ok=True)
            with open(os.path.join(root, path), "w", encoding="utf-8") as file:
                file.write(text)
        found = {line.split(":")[0] for line in check(root, {"client/order": ["low", "high"]})}
    wanted = {path for path, text in bad.items() if text}
    if found != wanted:
        print(f"check_layers: self test failed: missed {sorted(wanted - found)}, wrongly found {sorted(found - wanted)}")
        return 1
    return 0


def main():
    if "--self-test" in sys.argv[1:]:
        return self_test()
    errors = check(ROOT, FILE_ORDER)
    for line in errors:
        print(line)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
