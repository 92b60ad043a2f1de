"""Shows that an installation has a working schema registry, records over HTTP, MQTT, forwarders and decoding.

Start a node that has them, and run `command()` on the same machine. The node is its own receiver, and its own
centre, which forwarder_kafka refuses once it has connected.
"""

import os
import shlex

import harness
import registry_case

SCRIPT = os.path.join(harness.ROOT, "tests/deploy/clients/plugins.sh")
REGISTRY_PORT, RECORDS_PORT, MQTT_PORT = 8081, 8082, 1883  # the first two as in `streamit dev`
PASSED = "the plugins work"


def forwarder(kafka_port=9092):
    return {"to": f"127.0.0.1:{kafka_port}", "site": "here", "topics": "sensors", "target": "forwarded"}


def http_forwarder(records_port=RECORDS_PORT):
    return {"url": f"http://127.0.0.1:{records_port}/topics/posted", "topics": "totals"}


def dev_options(kafka_port=9092, mqtt_port=MQTT_PORT, records_port=RECORDS_PORT):
    """What `streamit dev` needs besides its defaults."""
    return {
        "plugins.transport_kafka.port": kafka_port,
        "plugins.transport_tcp.protocol": "mqtt",
        "plugins.transport_tcp.port": mqtt_port,
        **{f"plugins.forwarder_kafka.{key}": value for key, value in forwarder(kafka_port).items()},
        "plugins.transport_http.port": records_port,
        **{f"plugins.forwarder_http.{key}": value for key, value in http_forwarder(records_port).items()},
    }


def sed(has_registry=False):
    """A shell command that adds the plugins to a configuration with Kafka's port 9092. Append the file's name."""
    instances = [
        f'http_records: {{ }}; transport_http: {{ handler = "http_records"; port = {RECORDS_PORT}; }};',
        f'mqtt: {{ }}; transport_tcp: {{ protocol = "mqtt"; port = {MQTT_PORT}; }};',
    ]
    for name, options in ("forwarder_kafka", forwarder()), ("forwarder_http", http_forwarder()):
        instances.append(name + ": { " + "".join(f'{key} = "{value}"; ' for key, value in options.items()) + "};")
    if not has_registry:
        instances.append(registry_case.instances(listener=f"port = {REGISTRY_PORT};"))
    return shlex.join(["sed", "-e", "s|^plugins: {|& " + " ".join(instances) + "|"])


def command(ports=(REGISTRY_PORT, RECORDS_PORT, MQTT_PORT)):
    """It contains the script, so it also runs in another file system. If all works, it prints PASSED."""
    return ["bash", "-c", harness.read(SCRIPT).decode(), "plugins.sh", *map(str, ports)]
