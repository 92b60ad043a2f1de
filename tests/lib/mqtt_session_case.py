"""The fixture for tests of stored MQTT sessions.

    self.device("pump", "t/pump/#").leave()         a stored session with one filter
    self.send("t/pump/valve", "open")
    self.gets(self.resumed("pump"), "open")
"""

import os

import harness
from mqtt_case import MqttCase
from mqtt_device import Device

SESSIONS_TOPIC = "__plugin.mqtt.sessions"
PLUGIN = os.path.join(harness.BUILD, "lib", "streamit", "mqtt.so")


class SessionCase(MqttCase):
    """To show that a message does not arrive, a test sends a later one to the same partition, and gets that first."""

    login = ()  # of the devices, unless a call names another one
    sender = ()  # the login of `send`

    def connect(self, client_id, node=None, **options):
        return Device(self.open(node), client_id, **{"login": self.login, **options})

    def device(self, client_id, *filters, **options):
        """A new session that has subscribed with QoS 1."""
        device = self.connect(client_id, **options)
        self.assertFalse(device.present)
        if filters:
            self.assertEqual(device.subscribe(*filters), [1] * len(filters))
        return device

    def resumed(self, client_id, **options):
        device = self.connect(client_id, **options)
        self.assertTrue(device.present, f"the session of {client_id} is gone")
        return device

    def send(self, name, *values, node=None, flags=0, properties=None):
        writer = self.connect("", node, login=self.sender, clean=True, expiry_s=0)
        writer.publish(name, *values, flags=flags, properties=properties)
        writer.leave()

    def gets(self, device, *values):
        """The next messages have these values. They are acknowledged."""
        for value in values:
            self.assertEqual(device.take().value, str(value))

    def gets_in_any_order(self, device, *values):
        self.assertCountEqual([device.take().value for _ in values], list(map(str, values)))

    def gets_after_repeats(self, device, repeats, *values):
        """After a crash, the last ones of `repeats` may come again before the values."""
        repeated, repeats = device.values_until(values[0]), list(map(str, repeats))
        self.assertEqual(repeated, repeats[len(repeats) - len(repeated) :])
        self.gets(device, *values[1:])

    def crash(self):
        self.broker.kill()
        self.broker.start()
