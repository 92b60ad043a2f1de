#!/usr/bin/env tests/python
"""Metrics and the console are read without a pause while topics are created, moved and deleted. ThreadSanitizer runs
this too."""

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import harness

PAGES = ["/ready", "/console/topics", "/console/topic?name=t", "/console/groups", "/console/node", "/console/cluster"]
ROUNDS, PARTITIONS = 10, 32


class Scrapes(harness.TestCase):
    def scrape(self, node, ended):
        """No counter of topics decreases. A deleted topic's series ends, so only the shared row is compared."""
        before = {}
        while not ended.is_set():
            now = {series: value for series, value in node.metrics().items() if series.endswith('_total{topic="*"}')}
            self.assertEqual({series: value for series, value in before.items() if now[series] < value}, {})
            before = now
        return before

    def browse(self, node, ended):
        while not ended.is_set():
            for page in PAGES:
                status, text = node.get(page)
                self.assertIn(status, (200, 404), f"{page}: {text}")
                json.loads(text)

    def test_topics_change_during_scrapes(self):
        node = self.node(sets=["broker.metrics_topics_max=0"]).start()
        ended = threading.Event()
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(read, node, ended) for read in (self.scrape, self.browse)]
            try:
                for _ in range(ROUNDS):
                    self.cli(
                        node, "topic", "create", "t", "--partitions", PARTITIONS, "--config", "storage=storage_memory"
                    )
                    self.cli(node, "produce", "t", data=b"record")
                    self.cli(node, "topic", "alter", "t", "--config", "storage=storage_mmap")
                    harness.until("the move is under way", lambda: os.path.isdir(node.partition_dir("t", 1)))
                    self.cli(node, "topic", "delete", "--name", "t")
                    harness.until("the files are gone", lambda: not os.path.isdir(node.partition_dir("t", 1)))
            finally:
                ended.set()
        self.assertNotEqual(readers[0].result(), {})
        readers[1].result()


if __name__ == "__main__":
    harness.main()
