#!/usr/bin/env tests/python
"""`make docs` builds a complete site, renders pages as GitHub does, and fails on a broken link."""

import functools
import http.server
import json
import os
import re
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BUILD = Path(os.environ.get("STREAMIT_BUILD", ROOT / "build"))

import browser
import build


class Site(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.out = self.folder / "site"

    def errors_with(self, readme):
        """Build a site of this README and an index."""
        root = self.folder / "root"
        (root / "docs").mkdir(parents=True)
        (root / "README.md").write_text(readme)
        (root / "docs/README.md").write_text("# Index\n## Reference\n- [Home](../README.md)\n")
        return build.build_site(root, self.folder / "source", self.out)

    def test_the_search_has_each_guide_command_call_and_header(self):
        subprocess.run([ROOT / "tools/site/build.py", BUILD, self.out], check=True)
        entries = json.loads((self.out / "search/search_index.json").read_bytes())["docs"]

        overview = subprocess.check_output([BUILD / "bin/streamit", "--help"], text=True)
        commands = [f"streamit {name}" for name in re.findall(r"^  ([a-z][a-z -]+?)  ", overview, re.M)]
        calls = re.findall(r"^  rpc (\w+)", (ROOT / "proto/streamit/v1/streamit.proto").read_text(), re.M)
        headers = [path.name for path in ROOT.glob("sdk/include/streamit/*.h")]
        for names in commands, calls, headers:
            self.assertGreater(len(names), 30)
            self.assertEqual(set(names) - {entry["title"] for entry in entries}, set())

        guides = {f"docs/guides/{path.stem}.html" for path in ROOT.glob("docs/guides/*.md")}
        self.assertEqual(guides - {entry["location"] for entry in entries}, set())
        self.assertIn("Check a batch.", (self.out / "api/c/structsti__validator.html").read_text("utf-8"))

    @unittest.skipUnless(browser.PROGRAM, "this needs Chromium")
    def test_the_search_finds_a_setting_with_dots(self):
        self.assertEqual(self.errors_with("# A\n## Expiry\nSet `retention.ms=5`.\n"), [])
        handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=self.out)
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)

        chromium = browser.Browser(self.folder)
        self.addCleanup(chromium.close)
        page = chromium.page()
        page.open(f"http://127.0.0.1:{server.server_port}/index.html?q=retention.ms")
        page.wait("""document.querySelector('.md-search-result a[href$="#expiry"]')""")

    def test_lists_and_anchors_are_those_of_github(self):
        readme = "# A `b.c`?\nText:\n- [one](#a-bc)\n  - [two](#a-bc-1)\n## A b.c\n[x](docs/README.md#reference)\n"
        self.assertEqual(self.errors_with(readme), [])
        self.assertRegex((self.out / "index.html").read_text("utf-8"), r"one</a>\s*<ul>")

    def test_bad_links_are_named(self):
        self.assertEqual(
            self.errors_with("# A\n[a](gone.md) [b](docs/README.md#gone) ![c](https://example.org/c.png)\n"),
            [
                "index.html: the link docs/index.html#gone leads to no heading",
                "index.html: the link gone.html leads to no file",
                "index.html: loads https://example.org/c.png from another server",
            ],
        )


if __name__ == "__main__":
    unittest.main(verbosity=2)
