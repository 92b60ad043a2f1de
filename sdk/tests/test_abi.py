#!/usr/bin/env tests/python
"""The promise of the ABI: the gate finds each kind of break, and plugins from the frozen headers run in this node."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path
from unittest import mock

ROOT = Path(__file__).resolve().parents[2]
sys.dont_write_bytecode = True

import abi
import harness

SDK = ROOT / "sdk"
LAST_SLOT = "    const char *(*location)(void *self);\n"
NEW_SLOT = ("objects.h", LAST_SLOT, LAST_SLOT + "    int (*copy)(void *self);\n")
# The header, a text in it, its replacement, and what the gate must say.
BREAKS = [
    ("objects.h", LAST_SLOT, "", "sti_objects.location was removed"),
    (
        "storage.h",
        "uint64_t open_files, maps;",
        "uint64_t maps, open_files;",
        "sti_storage_usage.maps has changed from uint64_t at byte 40 to uint64_t at byte 32",
    ),
    (
        "storage.h",
        "int64_t segment_ms;",
        "uint64_t segment_ms;",
        "segment_ms has changed from int64_t at byte 16 to uint64_t at byte 16",
    ),
    (
        "plugin.h",
        "(*timer_arm)(void *ctx, struct sti_timer *timer, uint64_t",
        "(*timer_arm)(void *ctx, struct sti_timer *timer, uint32_t",
        "sti_host.timer_arm has changed",
    ),
    ("metrics.h", "const char *text, size_t len)", "const char *text, int len)", "sti_metrics.export_now has changed"),
    (
        "objects.h",
        LAST_SLOT,
        "    const char *(*location)(void *self, int how);\n    int (*copy)(void *self);\n",
        "sti_objects.location has changed",
    ),
    (
        "record_batch.h",
        "bool commit, int32_t coordinator_epoch",
        "bool commit, int64_t coordinator_epoch",
        "sti_batch_marker has changed",
    ),
    ("storage.h", "STI_FLUSH_COMMIT = 2", "STI_FLUSH_COMMIT = 3", "STI_FLUSH_COMMIT has changed from 2 to 3"),
    ("status.h", "44, 0,", "144, 0,", "STI_E_END has changed from -44 to -144"),
    ("storage.h", "STI_READ_NO_WAIT 0x2u", "STI_READ_NO_WAIT 0x4u", "STI_READ_NO_WAIT has changed from 2 to 4"),
    (
        "peer.h",
        '"streamit.peer"\n#define',
        '"streamit.peers"\n#define',
        'STI_PEER_ID has changed from "streamit.peer" to "streamit.peers"',
    ),
    ("plugin.h", "uint64_t words[10];", "uint64_t words[10], more;", "sti_strand.more was added to a frozen struct"),
    ("plugin.h", "uint64_t words[10];", "uint64_t words[12];", "the frozen struct sti_strand has another size"),
    (
        "metadata.h",
        "bool voter, leader;",
        "bool voter, leader, learner;",
        "sti_metadata_member.learner was added at byte 18",
    ),  # in the padding
]
NEW_STRUCTS = [
    ("struct sti_new {\n    int a;\n};\n", "struct sti_new must begin with struct_size"),
    (
        "struct sti_new {\n    uint32_t struct_size;\n    struct sti_request request;\n};\n",
        "contains struct sti_request, which may grow",
    ),
]


def edit(path, old, new):
    text = path.read_text()
    assert text.count(old) == 1, f"{path.name} has {old!r} {text.count(old)} times"
    path.write_text(text.replace(old, new))


class Gate(harness.TestCase):
    @classmethod
    def setUpClass(cls):
        """Compile equal headers only once, which saves two thirds of the time."""
        compiled, real, folder = (
            {},
            abi.Abi,
            cls.enterClassContext(tempfile.TemporaryDirectory(prefix="streamit-test-")),
        )

        def once(include, _):
            key = tuple(header.read_bytes() for header in abi.stable_headers(include))
            if key not in compiled:
                compiled[key] = real(include, Path(tempfile.mkdtemp(dir=folder)))
            return compiled[key]

        cls.enterClassContext(mock.patch("abi.Abi", once))

    def sdk_with(self, *changes):
        """A copy of the SDK with changed headers."""
        sdk = Path(tempfile.mkdtemp(dir=self.folder))
        for name in ("include", "abi"):
            shutil.copytree(SDK / name, sdk / name)
        shutil.copy(SDK / "ABI_HISTORY.md", sdk)
        for header, old, new, *_ in changes:
            edit(sdk / "include/streamit" / header, old, new)
        return sdk

    def gate(self, sdk, **mode):
        return abi.gate(sdk, Path(tempfile.mkdtemp(dir=self.folder)), **mode)

    def raise_minor(self, sdk):
        header = sdk / "include/streamit/plugin.h"
        line, minor = re.search(r"#define STI_ABI_MINOR +(\d+)", header.read_text()).group(0, 1)
        edit(header, line, f"#define STI_ABI_MINOR {int(minor) + 1}")
        return f"1.{int(minor) + 1}"

    def test_the_headers_match_their_baselines(self):
        done = subprocess.run([ROOT / "tools/abi.py"], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, "\n" + done.stderr)

    def test_each_kind_of_break_fails(self):
        for rows in BREAKS[0::2], BREAKS[1::2]:  # two runs, because some rows change the same text
            answer = self.gate(self.sdk_with(*rows))
            self.assertIn("These changes break plugins that were built for ABI 1.5", answer)
            for row in rows:
                self.assertIn(row[3], answer)

    def test_a_new_struct_must_follow_the_rules(self):
        for code, expected in NEW_STRUCTS:
            self.assertIn(expected, self.gate(self.sdk_with(("broker.h", "/* ---- produce */\n", code))))

    def test_an_addition_passes_with_a_version_a_history_and_a_baseline(self):
        sdk = self.sdk_with(NEW_SLOT)
        self.assertRegex(
            self.gate(sdk), r"(?s)sti_objects.copy was added\nThese additions are compatible.*tools/abi.py --write"
        )
        self.assertIn("exists: raise STI_ABI_MINOR", self.gate(sdk, write=True))
        version = self.raise_minor(sdk)
        self.assertIn(f"ABI_HISTORY.md has no section for {version}", self.gate(sdk, write=True))
        (sdk / "ABI_HISTORY.md").write_text(f"# History\n\n## {version}\n")
        self.assertIsNone(self.gate(sdk, write=True))
        self.assertIsNone(self.gate(sdk))

    def test_a_new_baseline_cannot_hide_a_break(self):
        sdk = self.sdk_with(BREAKS[0])
        version = self.raise_minor(sdk)
        self.assertIn(BREAKS[0][3], self.gate(sdk, write=True))
        self.assertFalse((sdk / "abi" / version).exists())

    def test_abidiff_finds_a_break_that_the_facts_miss(self):
        sdk = self.sdk_with(BREAKS[3])
        with mock.patch.object(abi, "compare", return_value=([], [])):
            self.assertRegex(self.gate(sdk), "(?s)abidiff finds a difference.*timer_arm")


CONFIG = """
broker: {{ storage = "storage"; peer = "peer"; }};
plugins: {{
  storage: {{ file = "{0}/storage.so"; }};
  memory: {{ file = "{0}/memory.so"; }};
  metadata: {{ file = "{0}/metadata.so"; }};
  replication: {{ file = "{0}/replication.so"; }};
  assignment: {{ file = "{0}/assignment.so"; }};
  metrics: {{ file = "{0}/metrics.so"; }};
  objects: {{ file = "{0}/objects.so"; path = "{0}/store"; }};
  peer: {{ file = "{0}/peer.so"; through = "peer_grpc"; }};
  transport: {{ file = "{0}/transport.so"; port = 0; }};
  http: {{ file = "{0}/http.so"; }};
  transport_http: {{ handler = "http"; host = "127.0.0.1"; port = 0; }};
  peer_grpc: {{ host = "127.0.0.1"; port = 0; }};
  transport_grpc: {{ port = 0; }};
}};
"""


class FrozenHeaders(harness.TestCase):
    def gcc(self, *args):
        done = subprocess.run(
            [
                "gcc",
                "-std=gnu11",
                "-D_GNU_SOURCE",
                "-DSTREAMIT_FAULTS=0",
                "-DSTREAMIT_SANITIZED=0",
                "-fPIC",
                "-fvisibility=hidden",
                "-Wall",
                "-Werror",
                "-Iinclude",
                *args,
            ],
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stderr)

    def build(self, name, *args):
        self.gcc(
            "-shared",
            "-pthread",
            "-Wl,-z,defs",
            "-o",
            f"{name}.so",
            *args,
            *Path(self.folder).glob("*.o"),
            f"-L{harness.BUILD}/lib",
            "-lstreamit-batch",
        )
        os.chmod(self.path(f"{name}.so"), 0o644)

    def test_plugins_from_the_headers_of_1_5_run_in_this_node(self):
        shutil.copytree(SDK / "abi/1.5/include", self.path("include"))
        # Helpers become a part of the plugin, so they are compiled with the frozen headers too.
        os.makedirs(self.path("include/lib/base"))
        for name in ("assert.h", "hash.h", "xalloc.h"):
            shutil.copy(ROOT / "lib/base" / name, self.path("include/lib/base"))
        for name in (
            "alloc.h",
            "engine.h",
            "fault.h",
            "minmax.h",
            "nodiscard.h",
            "option_row.h",
            "stateless.h",
            "text.h",
        ):
            shutil.copy(SDK / "include/streamit" / name, self.path("include/streamit"))
        self.gcc("-c", *(SDK / "engine" / name for name in ("file.c", "storage.c", "work.c")))
        self.build("memory", *ROOT.glob("plugins/storage_memory/*.c"))
        for name in ("storage", "metadata", "replication", "assignment", "metrics", "objects", "peer", "transport"):
            self.build(name, SDK / f"template/{name}.c")
        self.build("http", SDK / "template/http.c")
        os.mkdir(self.path("store"))
        Path(self.path("node.cfg")).write_text(CONFIG.format(self.folder))

        node = self.node(config=self.path("node.cfg"), ports=False).start()
        for engine in ("storage", "memory"):
            self.cli(node, "topic", "create", "--name", engine, "--config", f"storage={engine}")
            self.cli(node, "produce", "--topic", engine, data=b"hello\n")
            read = self.cli(node, "consume", "--topic", engine, "--group", engine, "--from", "beginning", "--count", 1)
            self.assertEqual(read.out, "hello\n")
        with urllib.request.urlopen(f"http://{node.listeners['transport_http']}/topics/memory") as response:
            self.assertEqual(response.read(), b"hello\n")
        self.assertEqual(node.stop(), 0)


if __name__ == "__main__":
    harness.main()
