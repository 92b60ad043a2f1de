#!/usr/bin/env tests/python
"""Devices of two users take commands from three nodes, through kills, power cuts and reloads, and change their node.
Each acknowledged command must reach its device at least once and in order, and no other device.

Both users have the same client IDs. Each device has two filters. Only its session keeps the first one from the other
user's commands, since both may read the topic `t`. Only the rights do that for the second one, which matches the topics
of both users.
"""

import collections
import contextlib
import itertools
import random
import shutil
import sys
import threading
import time

import cluster
import faults
import harness
import mqtt_wire
from machine import Machine
from mqtt_case import instances
from mqtt_device import HOUR_S, RECEIVE_MAX, Device, numeric
from mqtt_session_case import PLUGIN, SESSIONS_TOPIC, SessionCase
from secured_node import PASSWORD, rule

USERS, IDS = ("alice", "bob"), ("d0", "d1", "d2")
TOPICS = ("t", *USERS)
LAST = "last"  # the command that ends a run
FAULTS = ["kill", "reload", "lose_all_power"]
MORE_FAULTS = ["lose_power", "kill_all", "kill_leader_twice", "kill_while_starting", "rolling_restart", "pause"]


def names_of(user, client_id):
    return f"t/{user}/{client_id}", f"{user}/own/{client_id}"


class Client(threading.Thread):
    """Repeats `serve` on one connection after another, each to any node, until that returns True."""

    def __init__(self, test, user, seed):
        super().__init__(daemon=True)
        self.test, self.user, self.rng = test, user, random.Random(seed)
        self.error, self.connections = None, 0
        self.abandoned = contextlib.ExitStack()

    def connect(self, client_id, **options):
        node = self.rng.choice(list(self.test.nodes))
        address = node.listeners.get("transport_tcp")
        if not address:
            raise ConnectionRefusedError("the node is starting")

        connection = mqtt_wire.Connection(address, self.test.tls)
        self.abandoned.callback(connection.close)
        device = Device(connection, client_id, (self.user, PASSWORD), **options)
        self.connections += 1
        self.place = f"connection {self.connections} to node {node.id} at {time.strftime('%T')}"
        return device

    def run(self):
        with self.abandoned:
            while not self.test.has_ended.is_set():
                try:
                    if self.serve():
                        return
                except (AssertionError, TimeoutError) as error:
                    self.error = error
                    return
                except OSError:
                    time.sleep(0.05)


class Commander(Client):
    """Sends numbered commands to the devices of a user. One that fails is not repeated, and may or may not arrive."""

    def __init__(self, test, user, seed):
        super().__init__(test, user, seed)
        self.acknowledged = {name: [] for client_id in IDS for name in names_of(user, client_id)}
        self.numbers, self.is_ending = itertools.count(), False

    def serve(self):
        writer = self.connect("", clean=True, expiry_s=0)
        with contextlib.closing(writer.connection):
            while not self.is_ending and not self.test.has_ended.is_set():
                name, number = self.rng.choice(list(self.acknowledged)), next(self.numbers)
                writer.publish(name, number)
                self.acknowledged[name].append(number)
                time.sleep(0.005)

            for name in self.acknowledged:
                writer.publish(name, LAST)
        return True


class Appliance(Client):
    """A device. It has executed a command when it acknowledges it, and may lose its connection at any step."""

    def __init__(self, test, user, client_id, seed):
        super().__init__(test, user, seed)
        self.client_id, self.executed = client_id, {name: [] for name in names_of(user, client_id)}
        self.unfinished = set(self.executed)
        self.filters = f"t/{user}/{client_id}", f"+/own/{client_id}"
        window = numeric(RECEIVE_MAX, self.rng.choice([1, 5, 100]))
        self.options = self.rng.choice([{}, {"expiry_s": HOUR_S, "properties": window}])

    def __repr__(self):
        return f"{self.client_id} of {self.user}"

    def subscribe(self):
        device = self.connect(self.client_id, **self.options)
        with contextlib.closing(device.connection):
            return device.subscribe(*self.filters) == [1, 1]

    def serve(self):
        device = self.connect(self.client_id, **self.options)
        if not device.present:
            # A node that cannot read the sessions yet still accepts a device. A lost session shows as a gap.
            if device.subscribe(*self.filters) != [1, 1]:
                device.leave()
                return False
        elif self.rng.random() < 0.3:  # most firmware subscribes after each CONNACK
            assert device.subscribe(*self.filters) == [1, 1], f"{self}: {self.place} has refused a stored filter"

        for _ in range(self.rng.randrange(60)):
            message = device.receive()
            assert message.name in self.executed, f"{self} got {message} on {self.place}"
            assert message.qos == 1, message
            if message.value == LAST:
                self.unfinished.discard(message.name)
            else:
                self.executed[message.name].append((int(message.value), self.place))

            device.acknowledge(message)
            if not self.unfinished:
                return True

        if self.rng.random() < 0.5:
            device.receive()  # it is never executed on this connection
        keep_open = device.ping  # as if the network had dropped the connection, and the node did not know
        self.rng.choice([device.leave, device.vanish, keep_open])()
        time.sleep(self.rng.choice([0, 0, 0, 0.5]))
        return False


class Player(faults.Faults):
    def __init__(self, test, rng):
        super().__init__(test.brokers, None, rng, (*TOPICS, SESSIONS_TOPIC))
        self.test, self.numbers = test, itertools.count()

    def reload(self):
        """Each node gets another file of the plugin, or other options."""
        for node in self.rng.sample(self.cluster.running, 3):
            number = next(self.numbers)
            file = shutil.copy(PLUGIN, self.test.path(f"mqtt-{number}.so"))
            self.test.install(node, self.rng.choice([f'file = "{file}";', f'retained_bytes_max = "{9 + number}M";']))
            self.test.reload(node)
            self._wait(0.5)


class Fleet(SessionCase, cluster.ClusterCase):
    def install(self, node, options=""):
        node.config = harness.with_plugins(self.folder, instances(options, node.host), node.base)

    def start_nodes(self):
        self.brokers, self.tls = self.cluster(patient=False, sets=[cluster.PATIENT_VOTERS]), self.ca.context()
        for node in self.nodes:
            self.addCleanup(Machine(node, self.folder).close)
            node.base = shutil.copy(self.config(base=node.config), self.path(f"{node.id}.cfg"))
            ports = ("transport_grpc", "transport_kafka", "transport_tcp", "peer_grpc")
            node.sets += self.ca.sets(*ports, pair=self.ca.node(node.id, node.host))
            self.install(node)

        admin = self.caller(self.brokers.start()[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        self.brokers.options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        self.brokers.wait_voters()

        admin.login("admin")
        for user in USERS:
            admin.call("CreateUser", name=user, password=PASSWORD)
            rights = itertools.product(("read", "write"), ("t", user))
            admin.call("AddAcls", acls=[rule(f"User:{user}", right, "topic", topic) for right, topic in rights])
        for topic in TOPICS:
            admin.call("CreateTopic", name=topic, partitions=3, replication=3)
        for caller in map(self.caller, self.nodes):
            caller.token = admin.token
            harness.until("the node has the topics", lambda: caller.code("DescribeTopic", name=TOPICS[-1]) == "OK")

    def start_clients(self, rng):
        self.has_ended = threading.Event()
        self.addCleanup(self.has_ended.set)
        self.commanders = [Commander(self, user, rng.random()) for user in USERS]
        self.devices = [Appliance(self, *names, rng.random()) for names in itertools.product(USERS, IDS)]

        for device in self.devices:
            harness.until(f"{device} has subscribed", device.subscribe)
        for client in self.commanders + self.devices:
            client.start()

    def wait_for(self, what, condition, clients):
        def holds():
            for client in self.commanders + self.devices:
                if client.error:
                    raise client.error
            return all(map(condition, clients))

        harness.until(lambda: f"{what}: {[each for each in clients if not condition(each)]}", holds)

    def wait_for_progress(self):
        """Until each device has executed a command that is sent after this call."""
        firsts = {commander.user: next(commander.numbers) for commander in self.commanders}
        self.wait_for(
            "new commands arrive",
            lambda device: all(each and each[-1][0] > firsts[device.user] for each in device.executed.values()),
            self.devices,
        )

    def check(self, name, acknowledged, executed):
        """A command may be repeated, but none is executed before all earlier ones that were acknowledged."""
        waiting, certain = collections.deque(acknowledged), set(acknowledged)
        for i, (number, _) in enumerate(executed):
            if number in certain and waiting and number >= waiting[0]:
                self.assertEqual(number, waiting.popleft(), f"{name} skips a command: {executed[max(i - 3, 0):i + 1]}")
        self.assertFalse(waiting, f"{name} lacks its last commands")

    def test_each_command_reaches_its_device(self):
        rng = random.Random(harness.seed())
        kinds = (FAULTS + MORE_FAULTS) * 3 if harness.FULL else list(FAULTS)
        rng.shuffle(kinds)
        self.start_nodes()
        self.start_clients(rng)

        player = Player(self, rng)
        for kind in kinds:
            if "power" in kind and not self.brokers[1].machine.layer:
                continue
            self.wait_for_progress()
            print(time.strftime("%T"), kind, file=sys.stderr, flush=True)
            getattr(player, kind)()
            for node in self.nodes:
                node.wait_ready()

        self.wait_for_progress()
        for commander in self.commanders:
            commander.is_ending = True
        self.wait_for("the last commands arrive", lambda each: not each.is_alive(), self.commanders + self.devices)

        acknowledged = collections.ChainMap(*(commander.acknowledged for commander in self.commanders))
        for device in self.devices:
            for name, executed in device.executed.items():
                self.check(name, acknowledged[name], executed)
        print(
            f"{sum(map(len, acknowledged.values()))} commands were acknowledged, and",
            f"{sum(len(each) for device in self.devices for each in device.executed.values())} executed on",
            f"{sum(device.connections for device in self.devices)} connections",
            file=sys.stderr,
        )


if __name__ == "__main__":
    harness.main()
