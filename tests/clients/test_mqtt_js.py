#!/usr/bin/env tests/python
"""MQTT.js from npm uses the plugin mqtt with its default settings."""

import json
import os
import subprocess

import harness
from mqtt_case import MqttCase
from packages import install

# Each program prints what it has received. A lost connection is an error, though MQTT.js would connect again.
START = """
const mqtt = require("mqtt");
const received = [];
function connect(options) {
  const client = mqtt.connect(process.argv[1], { protocolVersion: Number(process.argv[2]), ...options });
  client.on("reconnect", () => { throw new Error("the connection was lost"); });
  client.last = new Promise((resolve) => client.on("message", (name, value) => {
    received.push(`${value}`);
    if (`${value}` === "last") resolve();
  }));
  return client;
}
"""

# Once it is connected, MQTT.js has no limit on the messages in flight. Earlier ones are sent one at a time.
BURST = """
const reader = connect(), writer = connect({ will: { topic: "t/will", payload: "offline" } });
await Promise.all([reader.subscribeAsync("t/#"), new Promise((resolve) => writer.once("connect", resolve))]);
const numbers = [...Array(3000).keys()];
await Promise.all(numbers.map((i) => writer.publishAsync("t/a", `${i}`, { qos: 1, retain: i % 10 === 0 })));
await writer.publishAsync("t/a", "once", { qos: 2 });
await writer.endAsync();
await reader.publishAsync("t/a", "last");
await reader.last;
await reader.endAsync();
"""

SESSION = """
const session = { clientId: `valve-${process.argv[2]}`, clean: false, properties: { sessionExpiryInterval: 3600 } };
const before = connect(session), writer = connect();
await before.subscribeAsync("t/valve", { qos: 1 });
await before.endAsync();
for (const command of ["open", "close", "last"]) await writer.publishAsync("t/valve", command, { qos: 1 });
const after = connect(session);
await after.last;
await Promise.all([after.endAsync(), writer.endAsync()]);
"""


class MqttJs(MqttCase):
    def run_program(self, program, version):
        folder = install(
            "mqtt-js", ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", "mqtt@5.18.1"]
        )
        source = f"{START} (async () => {{ {program} console.log(JSON.stringify(received)); }})();"
        command = ["node", "-e", source, f"mqtt://{self.broker.listeners['transport_tcp']}", str(version)]
        env = {**os.environ, "NODE_PATH": os.path.join(folder, "node_modules")}
        return json.loads(subprocess.check_output(command, env=env, timeout=harness.WAIT_S))

    def test_thousands_of_messages_in_flight(self):
        self.begin()
        sent = [*map(str, range(3000)), "once", "last"]
        self.assertEqual(self.run_program(BURST, 4), sent)
        self.assertEqual(self.run_program(BURST, 5), ["2990", *sent])  # the first one is retained
        self.assertEqual(self.stored(form="%v"), sent * 2)

    def test_a_persistent_session(self):
        self.begin()
        for version in 4, 5:
            self.assertEqual(self.run_program(SESSION, version), ["open", "close", "last"])


if __name__ == "__main__":
    harness.main()
