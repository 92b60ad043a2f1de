#!/usr/bin/env tests/python
"""The console's search in a million Avro records, and what the plugin serde costs a node that does not use it:

    ninja -C build programs && bench/console_search.py [--beside OLD_BUILD] [--records N] [--rounds N] [--write]

It prints ratios, each the median of its rounds; less is better. The search runs in Chromium, from the click to the last
step, and is compared with `streamit consume --filter`. With --beside, the memory and the start of an idle node are
compared with those of another build. It takes about a minute.
"""

import argparse
import contextlib
import json
import random
import statistics
import sys
import time
from pathlib import Path

import measure  # first: it sets the path

import browser
import harness
import report
from records import SHAPES
from registry_case import Api, instances

SETTINGS = "One node and one partition, with orders of 200 bytes as Avro. Times are those of the clock."
FILTER = "total > 499.98"  # fewer than 50 of a million, so that the page does not pause
SEARCH = """new Promise(resolve => {
  const began = performance.now();
  go({topic: 'orders', filter: %s});
  new MutationObserver(() => {
    const text = document.querySelector('#status')?.textContent;
    if (text?.includes('Searched')) resolve([(performance.now() - began) / 1000, text]);
  }).observe(document.body, {subtree: true, childList: true, characterData: true});
})"""


def fill(node: harness.Node, folder: str, count: int) -> None:
    rng, lines, shape = random.Random(1), Path(folder, "lines.json"), SHAPES[0]
    with lines.open("w", encoding="utf-8") as file:
        for number in range(count):
            print(json.dumps(shape.make(rng, number)), file=file)

    with Api(node) as api:
        api.register("orders-value", shape.avro)
    measure.run([harness.CLI, "--server", node.server, "topic", "create", "orders", "--partitions", 1])
    measure.run([harness.CLI, "--server", node.server, "produce", "orders", "--file", lines])


def search_round(node: harness.Node, chromium: browser.Browser) -> tuple[float, float]:
    """The seconds of the console, and those of the command."""
    began = time.monotonic()
    found = measure.run([harness.CLI, "--server", node.server, "consume", "orders", "--until-end", "--filter", FILTER])
    command_s = time.monotonic() - began

    page = chromium.page()
    page.open(f"http://{node.http}/#topic=orders")
    page.wait("document.querySelector('#status')?.textContent.includes('newest first')")
    console_s, text = page.run(SEARCH % json.dumps(FILTER))
    page.call("Page.close")
    if not text.startswith(f"{len(found.splitlines())} record"):
        sys.exit(f"the command has found {len(found.splitlines())} records, but the console says: {text}")
    return console_s, command_s


def idle_node(folder: str, name: str, build: str) -> tuple[float, float, float]:
    """The seconds until a node is ready, the CPU seconds for that, and its resident megabytes."""
    node = harness.Node(folder, name)
    node.daemon = str(Path(build, "bin", "streamitd"))
    began = time.monotonic()
    node.start()
    assert node.process is not None
    figures = time.monotonic() - began, measure.cpu_s(node.process.pid), measure.memory_mb(node.process.pid, "VmRSS")
    node.stop()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--beside", metavar="OLD_BUILD")
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    if not browser.PROGRAM:
        sys.exit("Chromium is missing: apt-get install chromium-headless-shell")

    with measure.workplace(options.dir) as folder, contextlib.ExitStack() as stack:
        figures = report.Report("console", "The console's search", SETTINGS, folder, options.write)
        if options.beside:
            with figures.part("idle", "a node that decodes nothing, divided by the other build"):
                pairs = [
                    (idle_node(folder, f"new{i}", harness.BUILD), idle_node(folder, f"old{i}", options.beside))
                    for i in range(4 * options.rounds)
                ]
                for k, name in enumerate(("start", "CPU time of the start", "memory")):
                    figures.add(name, statistics.median(new[k] / old[k] for new, old in pairs), "times")

        node = harness.Node(folder, config=harness.with_plugins(folder, instances())).start()
        stack.callback(node.stop)
        fill(node, folder, options.records)
        chromium = stack.enter_context(contextlib.closing(browser.Browser(folder)))
        with figures.part("search", f"{FILTER} in {options.records:,} records"):
            rounds = [search_round(node, chromium) for _ in range(options.rounds)]
            figures.add("the console", statistics.median(console for console, _ in rounds), "s")
            figures.add("the console / the command", statistics.median(a / b for a, b in rounds), "times")


if __name__ == "__main__":
    main()
