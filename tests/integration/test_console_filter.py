#!/usr/bin/env tests/python
"""The records table of the web console: its filter, formats, columns and partitions."""

import json
import os
import unittest

import browser
import harness
from console_case import BLOCKS, HOSTILE, RECORDS, ConsoleRequests, InBrowser, produce
from grpc_client import pb

EXAMPLES = os.path.join(os.path.dirname(__file__), "..", "lib", "filter_examples.txt")

UNITS_EXAMPLES = os.path.join(os.path.dirname(EXAMPLES), "units_examples.txt")
RUN_UNITS = """import('./settings.js').then(({parse}) => %s.map(([unit, _, text]) => {
  try {
    return parse({key: 'k', unit, min: 0, max: UNLIMITED}, text);
  } catch {
    return 'refused';
  }
}))"""
CELLS = """Array.from($('records').children, line => line.querySelector('.cells')
  && Array.from(line.querySelector('.cells').children, cell => cell.lastChild.data ?? ''))"""


def shown_examples():
    """Yield each value of the examples with the text as which it is shown."""
    value = None
    for line in harness.read(EXAMPLES).decode().splitlines():
        word, text = line.partition(" ")[0], line.partition("`")[2][:-1]
        if word.endswith("value"):
            value = text
        elif word == "shown":
            yield value, text


class FilterCase(ConsoleRequests, harness.TestCase):
    def setUp(self):
        super().setUp()
        self.host = self.node().start()
        self.cli(self.host, "topic", "create", "t", "--partitions", 5)

    def store(self, *values, partition=0):
        produce(self.host, "t", partition, [pb.Record(value=value) for value in values])


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Page(InBrowser, FilterCase):
    def enter(self, page, text):
        """Replace the text of the box that has the focus, and press Enter."""
        page.run("document.activeElement.select()")
        page.call("Input.insertText", text=text)
        page.press("Enter")

    def focus(self, page, name):
        """Press Tab until the element with this id has the focus."""
        for _ in range(80):
            if page.run("document.activeElement.id") == name:
                return
            page.press("Tab")
        self.fail(f"no way to {name}")

    def test_escapes_are_shown_as_by_the_command(self):
        values, expected = zip(*shown_examples())
        self.assertEqual(self.page(self.host, "topic=t").run(f"{json.dumps(values)}.map(unescaped)"), list(expected))

    def test_the_examples_of_durations_and_sizes(self):
        lines = harness.read(UNITS_EXAMPLES).decode().splitlines()
        cases = [line.split(None, 2) for line in lines if line and not line.startswith("#")]
        self.assertGreater(len(cases), 70)

        results = self.page(self.host, "topic=t").run(RUN_UNITS % json.dumps(cases))
        self.assertEqual([(case, got) for case, got in zip(cases, results, strict=True) if got != case[1]], [])

    def test_a_search_by_keyboard(self):
        orders = [{"total": 490, "name": "Chloé 😀"}, {"total": 491, "name": "New York"}, {"total": 7, "name": "B"}]
        self.store(*(json.dumps(order).encode() for order in orders))
        produce(self.host, "t", 0, [pb.Record(key=b"(a or b)", value=b"{}")])
        page = self.page(self.host, "topic=t")
        self.assertEqual(self.shown(page, "4 records")[3], '{"total": 490, "name": "Chloé 😀"}')

        page.press("/")
        for text, expected in ("total > 490 or name = B", "21"), ("chloé", "0"), ("😀", "0"), ("not total", "3"):
            self.enter(page, text)
            self.assertEqual("".join(self.shown(page, "Searched 4 of 4", column=2)), expected, text)

        self.enter(page, "new york")
        self.shown(page, "at position 5,")
        self.assertEqual(page.run("[document.activeElement.id, $('filter').selectionStart]"), ["filter", 4])
        self.tab_to(page, "Search for it as a text")
        self.assertEqual(self.shown(page, "Searched", column=2), ["1"])

        # The short forms of an address take any text.
        self.go(page, topic="t", key="(a or b)", text="{}", filter="total = 7 or not total > 0")
        self.assertEqual(self.shown(page, "Searched", column=2), ["3"])

        self.go(page, topic="t", partition=0, offset=0, open=1)
        page.wait(f'{BLOCKS}[0]?.includes(\'"name": "Chloé 😀"\')')
        self.assertEqual(page.complaints(), [])

    def test_a_field_is_missing_only_if_no_step_has_found_it(self):
        # A search starts with the newest 200 records, so the matches come in later steps.
        self.store(
            b'{"s": "RARE", "old": 1}',
            rb'{"s": "R\u0041RE"}',
            b'{"s": "rare", "n": 2e1}',
            *[b'{"s": "", "n": 1}'] * 300,
        )
        page = self.page(self.host, "topic=t")

        for text, expected in ("s = RARE", "10"), ("old = 1", "0"), ("s != RARE and n > 1", "2"), ("z = NONE", ""):
            self.go(page, topic="t", filter=text)
            self.assertEqual("".join(self.shown(page, "Searched 303 of 303", column=2)), expected, text)
            self.assertEqual("has the field" in page.run("$('gaps').innerText"), not expected, text)

    def test_a_search_outlasts_a_quota(self):
        self.store(b'{"n": 1}')
        page = self.page(self.host, "topic=t")
        self.shown(page, "1 record")

        # A small quota refuses requests for up to ten seconds. The page's pauses are left out.
        page.run(
            """{
          const {fetch: send, setTimeout: later} = window, refusals = new Map();
          const error = 'client id "console" is over its quota of request_percentage = 1';
          window.setTimeout = (run, ms) => later(run, ms === 500 ? 0 : ms);
          window.fetch = async (url, more) => {
            const count = refusals.set(`${url}`, (refusals.get(`${url}`) ?? 0) + 1).get(`${url}`);
            return /filter=/.test(url) && count <= 20 ? new Response(JSON.stringify({error}), {status: 503}) : send(url, more);
          };
        }"""
        )
        self.go(page, topic="t", filter="n = 1")
        self.assertEqual(self.shown(page, "Searched 1 of 1", column=2), ["0"])

    def test_formats_columns_and_partitions(self):
        first = {"note": "x" * 300, "id": 2**63 - 1, "to": {"city": HOSTILE}, "items": [{"n": 1}, {"n": 2}]}
        record = pb.Record(key=b'{"shop": 7}', value=json.dumps(first).encode())
        record.headers.add(key="via", value=b"web")
        produce(self.host, "t", 0, [record])
        self.store(b'{"id": null}', b"[INFO] " + b"x" * 300, b"{oops", b"\xff", b"\x08\x01")

        page = self.page(self.host, "topic=t&start=oldest")
        self.assertEqual(self.shown(page, "6 records", column=6), ["JSON", "JSON", "text", "text", "binary", "binary"])

        self.focus(page, "columns")
        self.enter(page, "id, to.city, items.n, key.shop, header.via")
        cells = [str(2**63 - 1), HOSTILE.replace("\u202e", "\\u202e"), "1, 2", "7", "web"]
        expected = json.dumps([cells, ["null", "", "", "", ""], None, None, None, None])
        has_columns = f"$('records') && JSON.stringify({CELLS}) === JSON.stringify({expected})"
        page.wait(has_columns)
        self.assertEqual(page.run(RECORDS)[3][4], "{oops")

        # The columns are in the address, and stay there after a search.
        page.run("$('search').click()")
        narrow = self.page(self.host, page.run("location.hash.slice(1)"), width=390)
        narrow.wait(has_columns)
        self.assertEqual(narrow.run("[document.documentElement.scrollWidth, document.images.length]"), [390, 0])
        narrow.call("Page.close")

        self.focus(page, "columns")
        self.enter(page, "id, to city")
        page.wait("document.querySelector('.chooser .bad').innerText.includes('expected a comma')")
        self.enter(page, ",")
        page.wait("!document.querySelector('#records .cells')")

        for partition in range(1, 5):
            self.store(b"p", partition=partition)
        self.focus(page, "partition")
        self.enter(page, "1, 3-4")
        self.assertEqual(sorted(self.shown(page, "3 records", column=1)), ["1", "3", "4"])
        for wrong, message in ("1,5", "only 5 partitions"), ("3-1", 'found "3-1"'), ("1,x", 'found "x"'):
            self.enter(page, wrong)
            self.shown(page, message)
        self.assertEqual(page.complaints(), [])


if __name__ == "__main__":
    harness.main()
