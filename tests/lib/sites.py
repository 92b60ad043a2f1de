"""Sites with etc/site.cfg, their devices and a centre, for tests, the demo and the benchmark.

    link = Uplink()
    centre = sites.centre(folder, [link]).start()
    site = sites.site(folder, "shop", link).start()
    sites.publish(sites.device(site), [("sensors/hall", b"21.5")])
"""

import json
import os
import subprocess

import harness
import mqtt_wire

CONFIG = os.path.join(harness.ROOT, "etc", "site.cfg")
QUICK_SYNCS = "plugins.storage_mmap.journal_interval_ms=20"  # for those who wait for many acknowledgements in a row
TOPIC = "sensors"  # the configuration declares and forwards it


def centre(folder, links, sets=()):
    """A node that is not started yet. Each link leads to a listener of its own, which advertises that link."""
    listeners = ""
    for number, link in enumerate(links):
        port = harness.reserve_port()
        link.target = f"127.0.0.1:{port}"
        listeners += (
            f'link_{number}: {{ file = "transport_kafka.so"; host = "127.0.0.1"; port = {port};'
            f' advertised_host = "127.0.0.1"; advertised_port = {link.port}; }};'
        )

    node = harness.Node(folder, "centre", sets, harness.with_plugins(folder, listeners))
    node.kafka_options = {"port": harness.reserve_port()}
    return node


def site(folder, name, link, sets=()):
    """A node that is not started yet."""
    own = [f"plugins.forwarder_kafka.to={link.address}", f"plugins.forwarder_kafka.site={name}"]
    return harness.Node(folder, name, [*own, "plugins.transport_tcp.port=0", *sets], CONFIG)


def device(node, tls=None, login=(), **options):
    """An MQTT connection that has logged in."""
    connection = mqtt_wire.Connection("127.0.0.1:" + node.listeners["transport_tcp"].rpartition(":")[2], tls)
    assert connection.ask(mqtt_wire.connect(*login, **options), len(mqtt_wire.ACCEPTED)) == mqtt_wire.ACCEPTED
    return connection


def send(connection, messages):
    """Send a list of names and payloads with QoS 1."""
    connection.socket.sendall(b"".join(mqtt_wire.publish(*each, packet_id=i) for i, each in enumerate(messages, 1)))


def wait_acknowledged(connection, count):
    """Wait for the acknowledgements of one call of `send`."""
    response = b"".join(mqtt_wire.puback(i + 1) for i in range(count))
    assert connection.ask(b"", len(response)) == response, "a message was not acknowledged"


def publish(connection, messages):
    """Send messages, and wait until all are acknowledged. A site syncs once a second, so send many in one call."""
    send(connection, messages)
    wait_acknowledged(connection, len(messages))


def command(node, *words):
    """Run the command line, and return its output."""
    args = [harness.CLI, "--server", node.server, *map(str, words)]
    done = subprocess.run(args, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"streamit {words[0]} failed: {done.stderr}"
    return done.stdout


def total(node, field, topic=TOPIC):
    """The sum of a field of `topic describe` over all partitions."""
    return sum(row[field] for row in json.loads(command(node, "topic", "describe", topic, "--json"))["partitions"])
