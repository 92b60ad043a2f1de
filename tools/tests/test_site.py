#!/usr/bin/env tests/python
"""`make docs` builds a complete site, renders pages as GitHub does, and fails on a broken link."""

import functools
import http.server
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BUILD = Path(os.environ.get("STREAMIT_BUILD", ROOT / "build"))

import browser
import build


def open_site(case, out):
    """Serve a site, and start Chromium. @return an empty page, and the URL of the site"""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=out)
    server = case.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
    threading.Thread(target=server.serve_forever).start()
    case.addCleanup(server.shutdown)

    chromium = browser.Browser(out.parent)
    case.addCleanup(chromium.close)
    return chromium.page(), f"http://127.0.0.1:{server.server_port}"


class WholeSite(unittest.TestCase):
    """The site of this project."""

    @classmethod
    def setUpClass(cls):
        cls.out = Path(cls.enterClassContext(tempfile.TemporaryDirectory())).resolve() / "site"
        subprocess.run([sys.executable, ROOT / "tools/site/build.py", BUILD, cls.out], check=True)

    def test_the_search_has_each_guide_command_call_and_header(self):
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

    def test_the_options_are_described(self):
        page = (self.out / "docs/reference/CONFIGURATION.html").read_text("utf-8")
        self.assertIn("<td><code>node_id</code></td>", page)

    def test_each_plugin_has_a_page(self):
        folders = {path.parent.name for path in ROOT.glob("plugins/*/CMakeLists.txt")}
        self.assertGreater(len(folders), 20)
        self.assertEqual([name for name in folders if not any(self.out.glob(f"plugins/{name}/**/index.html"))], [])

    @unittest.skipUnless(browser.PROGRAM, "this needs Chromium")
    def test_the_search_gives_a_guide_first_unless_the_query_is_a_name(self):
        first_results = {
            "consumer lag": "docs/guides/kafka.html",
            "console": "docs/guides/console.html",
            "http": "docs/guides/http.html",
            "mqtt": "docs/guides/mqtt.html",
            "schema": "docs/guides/schema-registry.html",
            "backup": "docs/guides/operators.html",
            "jmx": "docs/reference/METRICS.html",
            "streamit group reset": "api/commands.html",
            "sti_admin_commit_offsets": "api/sdk.html",
        }
        page, url = open_site(self, self.out)
        page.open(f"{url}/index.html?q=tuning")
        link = "document.querySelector('.md-search-result__link')"
        page.wait(link)

        # Typing saves building the index again for each query. The link to a match has the words of its query.
        found = {}
        for query in first_results:
            page.run("document.querySelector('.md-search__input').select()")
            page.call("Input.insertText", text=query)
            page.run("document.querySelector('.md-search__input').dispatchEvent(new KeyboardEvent('keyup'))")
            page.wait(f"""document.querySelector('.md-search-result__item a[href*="h={query.split()[0]}"]')""")
            found[query] = page.run(f"{link}.pathname.slice(1)")
        self.assertEqual(found, first_results)

    @unittest.skipUnless(browser.PROGRAM, "this needs Chromium")
    def test_the_name_of_an_option_is_on_one_line(self):
        page, url = open_site(self, self.out)
        page.open(f"{url}/docs/reference/CONFIGURATION.html")
        page.wait("document.querySelector('.md-typeset__table')")
        lines = page.run(
            "[...document.querySelectorAll('td:first-child code')].map(c => [c.innerText, c.getClientRects().length])"
        )
        self.assertGreater(len(lines), 300)
        self.assertEqual([name for name, count in lines if count != 1], [])


class SmallSite(unittest.TestCase):
    """A site of one page, which the test writes."""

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

    @unittest.skipUnless(browser.PROGRAM, "this needs Chromium")
    def test_the_search_finds_a_setting_with_dots(self):
        self.assertEqual(self.errors_with("# A\n## Expiry\nSet `retention.ms=5`.\n"), [])
        page, url = open_site(self, self.out)
        page.open(f"{url}/index.html?q=retention.ms")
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
