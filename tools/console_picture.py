#!/usr/bin/env tests/python
"""Takes the README's picture of the web console: three real nodes under a small load, in headless Chromium. Takes about
two minutes. It shows the overview, and below it the Avro records of a topic.

    tools/console_picture.py [FILE]      default: docs/console.png; STREAMIT_BUILD: the build folder
"""

import base64
import json
import os
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))

import harness
from browser import Browser
from cluster import Cluster
from grpc_client import Client, pb
from registry_case import Api, instances
from schema_registry import framed

# name, partitions, records per second, and the group that reads it
TOPICS = (("clicks", 6, 300, "ranking"), ("payments", 3, 100, "fraud-check"), ("page-views", 12, 600, "analytics"))
ORDER = {
    "type": "record",
    "name": "Order",
    "fields": [
        {"name": "customer", "type": "string"},
        {"name": "item", "type": "string"},
        {"name": "quantity", "type": "int"},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID", "SHIPPED"]}},
    ],
}
ORDERS = ((b"Ada", b"green tea", 2, 2), (b"Kenji", b"teapot", 1, 1), (b"Marta", b"cup", 6, 0))
WIDTH, OVERVIEW_HEIGHT, RECORDS_HEIGHT = 1340, 539, 460
CHART_S = 120  # of load, during which the page records the lag


def start_load(cluster):
    """`streamit` writes the topics, and kcat reads them. @return the processes"""
    quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
    clients = []
    for topic, partitions, rate, group in TOPICS:
        assert cluster.ask("topic", "create", "--name", topic, "--partitions", partitions), "topic create failed"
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


def write_orders(cluster):
    with Api(cluster[1]) as api:
        schema_id = api.register("orders-value", json.dumps(ORDER))
    assert cluster.ask("topic", "create", "--name", "orders", "--partitions", 1), "topic create failed"
    cluster.wait_in_sync("orders")

    request = pb.ProduceRequest(acks=pb.ACKS_LEADER)
    records = request.partitions.add(topic="orders", partition=0).records
    for number, (customer, item, quantity, state) in enumerate(ORDERS, 70411):
        # Avro writes a small number or length as one byte with twice its value.
        avro = bytes([2 * len(customer), *customer, 2 * len(item), *item, 2 * quantity, 2 * state])
        records.add(key=number.to_bytes(8, "big"), value=framed(schema_id, avro))

    with Client(cluster[1]) as client:
        client.api.Produce(request, timeout=60)


def capture(browser, url, height, ready, path, after_s=0):
    """Take a picture of a page when the expression `ready` is true. @return it as an HTML element"""
    page = browser.page(WIDTH, height)
    page.open(url)
    time.sleep(after_s)
    page.wait(ready)
    page.screenshot(path, whole=False)
    return f'<img style="display: block" src="data:image/png;base64,{base64.b64encode(harness.read(path)).decode()}">'


def take_picture(browser, url, path):
    has_rate = "document.querySelector('#topics td:nth-child(3)')?.innerText"  # it needs two responses
    is_decoded = "$('records')?.innerText.includes('customer')"
    html = capture(browser, url, OVERVIEW_HEIGHT, has_rate, path, CHART_S)
    html += '<div style="height: 4px; background: #5b6675"></div>'
    html += capture(browser, f"{url}#topic=orders&keys=int", RECORDS_HEIGHT, is_decoded, path)

    page = browser.page(WIDTH, OVERVIEW_HEIGHT + 4 + RECORDS_HEIGHT)
    page.run(f"document.body.style.margin = 0; document.body.innerHTML = {json.dumps(html)}")
    page.run("Promise.all([...document.images].map(image => image.decode()))")
    page.screenshot(path, whole=False)


def main():
    path = sys.argv[1] if len(sys.argv) > 1 else os.path.join(harness.ROOT, "docs", "console.png")
    with tempfile.TemporaryDirectory(prefix="streamit-picture-") as folder:
        cluster = Cluster(folder, sets=["plugins.metrics_prom.console_actions=true"])
        browser, clients = Browser(folder), []
        try:
            cluster[1].config = harness.with_plugins(folder, instances(), cluster[1].config)
            cluster.start().wait_formed()
            write_orders(cluster)
            clients = start_load(cluster)
            take_picture(browser, f"http://{cluster[1].http}/", path)
            assert all(client.poll() is None for client in clients), "a client has ended"
        finally:
            for client in clients:
                client.kill()
                client.wait()
            browser.close()
            cluster.close()


if __name__ == "__main__":
    main()
