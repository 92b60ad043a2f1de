#!/usr/bin/python3
"""Takes the README's picture of the web console: three real nodes under a small load, in headless Chromium. Takes about
two minutes.

    tools/console_picture.py [FILE]      default: docs/console.png; STREAMIT_BUILD: the build folder
"""

import os
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))

import harness
from browser import Browser
from cluster import Cluster

# name, partitions, records per second, and the group that reads it
TOPICS = (("orders", 6, 300, "billing"), ("payments", 3, 100, "fraud-check"), ("page-views", 12, 600, "analytics"))
WIDTH, HEIGHT = 1200, 590
CHART_S = 120  # of load before the page opens


def start_load(cluster):
    """`streamit` writes the topics, and kcat reads them. @return the processes"""
    quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    clients = []
    for topic, partitions, rate, group in TOPICS:
        assert cluster.ask("create-topic", "--name", topic, "--partitions", partitions), "create-topic failed"
        cluster.wait_in_sync(topic)
        clients.append(
            harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    cluster.servers,
                    "produce",
                    "--topic",
                    topic,
                    "--rate",
                    str(rate),
                    "--size",
                    "1000",
                ],
                **quiet,
            )
        )
        clients.append(harness.spawn(["kcat", "-q", "-b", cluster.kafka, "-G", group, topic], **quiet))
    return clients


def main():
    path = sys.argv[1] if len(sys.argv) > 1 else os.path.join(harness.ROOT, "docs", "console.png")
    with tempfile.TemporaryDirectory(prefix="streamit-picture-") as folder:
        cluster, browser, clients = Cluster(folder), Browser(folder), []
        try:
            cluster.start().wait_formed()
            clients = start_load(cluster)
            time.sleep(CHART_S)
            page = browser.page(WIDTH, HEIGHT)
            page.open(f"http://{cluster[1].http}/")
            page.wait("document.querySelector('#topics td:nth-child(5)')?.innerText")  # a rate needs two answers
            assert all(client.poll() is None for client in clients), "a client has ended"
            page.screenshot(path, whole=False)
        finally:
            for client in clients:
                client.kill()
                client.wait()
            browser.close()
            cluster.close()


if __name__ == "__main__":
    main()
