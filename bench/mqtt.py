#!/usr/bin/env tests/python
"""The plugin mqtt beside Mosquitto, in about half a minute:

    ninja -C build programs raw_mqtt && bench/mqtt.py [--write]

It measures the memory of 5,000 idle connections, and the rate and CPU time of 50 publishers with QoS 1. Each publisher
has one message in flight, or 20 as Mosquitto's clients do. There is no subscriber, so Mosquitto discards the messages,
while StreamIt stores them in one partition and syncs them, on this disk and on the slow one. STREAMIT_BUILD selects
another build.
"""

import contextlib
import os
import shutil
import statistics
import sys

import measure  # first: it sets the path

import harness
import mqtt_wire
import report
import slow_disk

CONNECTIONS, PUBLISHERS, ROUNDS, SECONDS = 5000, 50, 3, 2
SLOW = "StreamIt, slow disk"
SETTINGS = f"QoS 1, 100 B, no subscriber: only StreamIt stores the messages. Medians of {ROUNDS} rounds of {SECONDS} s."


def start_streamit(stack, folder, name="node", prefix=()):
    port = measure.free_port()
    plugins = f'mqtt: {{ }}; transport_tcp: {{ protocol = "mqtt"; port = {port}; }};'
    node = harness.Node(folder, name, config=harness.with_plugins(folder, plugins))
    node.prefix = prefix
    stack.callback(node.start().kill)
    measure.run([harness.CLI, "--server", node.server, "topic", "create", "bench", "--partitions", 1])
    return node.process.pid, port


def start_mosquitto(stack, folder):
    program = shutil.which("mosquitto") or shutil.which("/usr/sbin/mosquitto")
    if not program:
        sys.exit("mosquitto is missing: run tools/install-deps.sh bench")

    # A process that changes its user would not end with this one.
    port, config = measure.free_port(), os.path.join(folder, "mosquitto.conf")
    with open(config, "w", encoding="utf-8") as file:
        file.write(f"listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest none\nuser root\n")
        file.write("max_queued_messages 0\n")  # otherwise a session loses all but 1,000
    process = harness.spawn([program, "-c", config])
    stack.callback(measure.end, process)
    measure.wait_port(port, process)
    return process.pid, port


def idle(figures, name, pid, port):
    request = mqtt_wire.connect() + mqtt_wire.publish("bench", packet_id=1)
    response = mqtt_wire.ACCEPTED + mqtt_wire.puback(1)
    before = measure.memory_mb(pid, "VmRSS")

    with contextlib.ExitStack() as stack:
        clients = []
        for _ in range(CONNECTIONS):
            clients.append(stack.enter_context(contextlib.closing(mqtt_wire.Connection(f"127.0.0.1:{port}"))))
            assert clients[-1].ask(request, len(response)) == response
        cpu_pct, after = measure.idle_cpu_pct(pid, SECONDS), measure.memory_mb(pid, "VmRSS")
        assert all(client.ask(mqtt_wire.PING, 2) == mqtt_wire.PONG for client in clients)
    figures.add(f"{name}: more memory", after - before, "MB")
    figures.add(f"{name}: CPU", cpu_pct, "% of a core")


def load(pid, port, window):
    """Messages per second, and microseconds of CPU time per message in the server and in the publishers."""
    before = measure.cpu_s(pid)
    result = measure.raw("raw_mqtt", port, PUBLISHERS, window, SECONDS)
    count = result["messages"]
    return count / result["seconds"], (measure.cpu_s(pid) - before) / count * 1e6, result["cpu_s"] / count * 1e6


def compare(figures, servers, window):
    rounds = [{name: load(*server, window) for name, server in servers.items()} for _ in range(ROUNDS)]
    for name in servers:
        rate, server_us, _ = map(statistics.median, zip(*(each[name] for each in rounds)))
        figures.add(name, rate, "messages/s")
        figures.add("its CPU per message", server_us, "us")

    for name in "StreamIt", SLOW:
        figures.add(f"{name} / Mosquitto", statistics.median(each[name][0] / each["Mosquitto"][0] for each in rounds))


def main():
    options = report.parser(__doc__).parse_args()

    with measure.workplace(options.dir) as folder, contextlib.ExitStack() as stack:
        measure.need_disk(folder, 3e9)
        figures = report.Report("mqtt", "MQTT", SETTINGS, folder, options.write)
        servers = {"StreamIt": start_streamit(stack, folder), "Mosquitto": start_mosquitto(stack, folder)}

        with figures.part("idle", f"{CONNECTIONS:,} idle connections that have published once"):
            for name, server in servers.items():
                idle(figures, name, *server)

        slow = slow_disk.place(folder)
        servers[SLOW] = start_streamit(stack, slow.folder, "slow", slow.prefix)
        for window in (1, 20):
            with figures.part(f"{window} in flight", f"{PUBLISHERS} publishers, each with {window} in flight"):
                compare(figures, servers, window)


if __name__ == "__main__":
    main()
