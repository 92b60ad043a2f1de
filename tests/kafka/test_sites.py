#!/usr/bin/env tests/python
"""Sites feed one topic of a centre through faults of their links, their machines and the centre; and the guide and the
demo of a site.

Every record that a site has acknowledged must arrive. The program of docs/guides/remote-site.md drops the duplicates, and the
records of each key must then be in order.
"""

import ast
import collections
import contextlib
import itertools
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time

import confluent_kafka.admin

import certificates
import cluster
import faultfs
import forwarder_case
import guides
import harness
import kafka_java
import sites
from forwarder_case import GROUP, ForwarderCase, produce, read
from machine import Machine
from sites import TOPIC
from uplink import Uplink

RANDOM = random.Random(harness.seed())
GUIDE = "remote-site.md"
PARTITIONS, KEYS, BURST = 4, 10, 300
WIDE, NARROW = 150_000, 8000  # bytes per second; a burst is in flight for a while on both
FAULTS = ["cut", "cut_up", "cut_down", "narrow", "kill", "lose_power", "reload"]
Reading = collections.namedtuple("Reading", "key number")


def reading_of(key, value):
    return Reading(key.decode(), int(value.split()[0]))


class Site:
    """A single node with etc/site.cfg, which gets its records over MQTT. The names in FAULTS are its methods."""

    def __init__(self, test, name):
        self.test, self.name = test, name
        self.folder = test.path(f"{name}-files")
        os.mkdir(self.folder)
        self.link = test.enterContext(contextlib.closing(Uplink(WIDE, 0.02)))
        self.numbers = itertools.count()
        self.acknowledged = set()
        self.compressions = itertools.cycle(["lz4", "zstd"])
        self.nodes = []

    def add(self, node):
        self.nodes.append(node)
        self.test.nodes.append(node)
        self.test.addCleanup(Machine(node, self.folder).close)

    def start(self, sets=("broker.default_partitions=2", sites.QUICK_SYNCS)):
        node = sites.site(self.folder, self.name, self.link, sets)
        node.id, node.config = 1, shutil.copy(node.config, self.folder)
        self.add(node)
        self.boot(node)

    @staticmethod
    def boot(node):
        node.machine.starts()
        node.start()

    @property
    def node(self):
        """One that runs."""
        return next(node for node in self.nodes if node.process)

    def write(self):
        records = [
            (f"{self.name}/{number % KEYS}".encode(), b"%d %s" % (number, RANDOM.randbytes(200).hex().encode()))
            for number in itertools.islice(self.numbers, BURST)
        ]
        self.store(records)
        self.acknowledged |= {reading_of(*record) for record in records}

    def store(self, records):
        with contextlib.closing(sites.device(self.node)) as device:
            sites.publish(device, records)

    def cut(self):
        self.link.cut()

    def cut_up(self):
        self.link.cut(self.link.up)

    def cut_down(self):
        self.link.cut(self.link.down)

    def narrow(self):
        self.link.bytes_per_s, self.link.delay_s = NARROW, 0.3

    def heal(self, is_patient):
        """Dead connections stay open if the test has time for the forwarder to notice them."""
        if not is_patient and (self.link.up.is_cut or self.link.down.is_cut):
            self.link.heal()
            self.link.reset()
        self.link.heal()
        self.link.bytes_per_s, self.link.delay_s = WIDE, 0.02

    def kill(self):
        self.nodes[0].kill()
        self.boot(self.nodes[0])

    def lose_power(self):
        self.nodes[0].kill()
        self.nodes[0].machine.lose_power(RANDOM)
        self.boot(self.nodes[0])

    def reload(self):
        """Replace the forwarder."""
        node, option = self.node, f'forwarder_kafka: {{ compression = "{next(self.compressions)}";'
        text = re.sub(r'forwarder_kafka: \{( compression = "\w+";)?', option, harness.read(node.config).decode())
        with open(node.config, "w", encoding="utf-8") as file:
            file.write(text)

        since = len(node.logs())
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("plugin_replaced", since)

    def stored(self):
        return {reading_of(record.key, record.value) for record in read(self.node.kafka, TOPIC)}


class ClusterSite(Site):
    """Three nodes, which get their records from a Kafka client. One that dies stays away until the next one does."""

    def start(self):
        self.cluster = cluster.Cluster(self.folder, sets=[*cluster.PATIENT, "broker.group_session_timeout_ms=6000"])
        for node in self.cluster.nodes.values():
            instance = forwarder_case.plugin(self.link.address, self.name, TOPIC)
            node.config = harness.with_plugins(self.folder, instance, node.config)
            self.add(node)
        self.cluster.start().wait_voters()
        self.test.create(self.node, TOPIC, 6)

    def store(self, records):
        records = [{"key": key, "value": value} for key, value in records]
        produce(self.cluster.kafka, TOPIC, records, **{"enable.idempotence": True})

    def kill(self):
        for node in self.nodes:
            if not node.process:
                node.start()
        for topic in TOPIC, "__consumer_offsets":
            self.cluster.wait_in_sync(topic)

        victim = RANDOM.choice(self.nodes)
        victim.kill()
        return victim

    def lose_power(self):
        self.kill().machine.lose_power(RANDOM)


class Faults:
    """A subclass provides the centre: `open_centre(links)` returns its address, and `restart_centre()` kills it and
    starts it again."""

    def setUp(self):
        super().setUp()
        if not faultfs.available():
            self.skipTest("this build has no fault layer")

    def run_rounds(self, all_sites, rounds, is_patient):
        """Each round has a fault for each site, which strikes while records are in flight."""
        self.address = self.open_centre([site.link for site in all_sites])
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": self.address, "log_level": 0})
        admin.create_topics([confluent_kafka.admin.NewTopic(TOPIC, PARTITIONS, 1)])[TOPIC].result()
        del admin
        for site in all_sites:
            site.start()

        for number, faults in enumerate(rounds):
            print(f"round {number}: {', '.join(faults)}", file=sys.stderr, flush=True)
            for site, fault in zip(all_sites, faults):
                carried = site.link.up.carried + RANDOM.randrange(5000, 40000)
                site.write()
                harness.until(f"{site.name} sends", lambda: site.link.up.carried > carried, 400)
                getattr(site, fault)()
                site.write()

            if number % 3 == 1:
                self.restart_centre()
            time.sleep(RANDOM.uniform(1, 8) if is_patient else 0.5)
            for site in all_sites:
                site.heal(is_patient)

        self.check(all_sites)

    def check(self, all_sites):
        for site in all_sites:
            site.link.bytes_per_s = float("inf")
        for site in all_sites:
            harness.until(f"{site.name} has no lag", lambda: set(self.lags(site.node, TOPIC)) == {0}, 400)

        readings = self.without_duplicates()
        by_key = collections.defaultdict(list)
        for key, number in readings:
            by_key[key].append(number)
        for key, numbers in by_key.items():
            self.assertEqual(numbers, sorted(set(numbers)), f"the order of {key}")

        for site in all_sites:
            stored = site.stored()
            self.assertEqual(stored - set(readings), set(), f"records of {site.name} that have not arrived")
            self.assertEqual(stored, site.acknowledged, site.name)
            print(f"{site.name}: {len(stored)} records", file=sys.stderr)

        duplicates = len(read(self.address, TOPIC)) - PARTITIONS - len(readings)
        print(f"centre: {len(readings)} records, {duplicates} duplicates", file=sys.stderr)

    def without_duplicates(self):
        """What the guide's program prints, up to a last record in each partition."""
        produce(self.address, TOPIC, [{"value": b"end", "partition": p} for p in range(PARTITIONS)])
        with open(self.path("printed"), "wb") as out:
            args = [sys.executable, "-c", guides.block(GUIDE, "python"), TOPIC, f"bootstrap.servers={self.address}"]
            program = harness.spawn(args, stdout=out)

        def printed():
            self.assertIsNone(program.poll(), "the program has ended")
            return harness.read(self.path("printed")).decode()

        harness.until("the program has read all", lambda: printed().count("None b'end'\n") == PARTITIONS)
        lines = [line for line in printed().splitlines() if line != "None b'end'"]
        program.kill()
        program.wait()
        return [reading_of(*map(ast.literal_eval, line.split(" ", 1))) for line in lines]


class StreamItCentre(Faults):
    def open_centre(self, links):
        self.centre = sites.centre(self.folder, links)
        self.nodes.append(self.centre)
        return self.centre.start().kafka

    def restart_centre(self):
        self.centre.kill()
        self.centre.start()


class KafkaCentre(Faults):
    def open_centre(self, links):
        self.centre = kafka_java.Kafka(self.folder)
        listeners = re.search(r"^listeners=(.*)", harness.read(self.centre.config).decode(), re.M)[1].split(",")
        advertised = listeners.copy()
        for number, link in enumerate(links):
            link.target = f"127.0.0.1:{harness.reserve_port()}"
            listeners.append(f"LINK{number}://{link.target}")
            advertised.append(f"LINK{number}://{link.address}")

        protocols = [listener.partition(":")[0] + ":PLAINTEXT" for listener in listeners]
        with open(self.centre.config, "a", encoding="ascii") as file:
            file.write(f"listeners={','.join(listeners)}\nadvertised.listeners={','.join(advertised)}\n")
            file.write(f"listener.security.protocol.map={','.join(protocols)}\n")
        return self.enterContext(self.centre).kafka

    def restart_centre(self):
        self.centre.stop()
        self.centre.start()


class AllFaults:
    """Each site gets each fault, in an order of its own."""

    def run_all(self, all_sites):
        self.run_rounds(all_sites, zip(*(RANDOM.sample(FAULTS, len(FAULTS)) for _ in all_sites)), is_patient=True)

    def test_three_sites(self):
        self.run_all([Site(self, name) for name in ("shop", "ship", "factory")])

    def test_a_site_of_three_nodes(self):
        self.run_all([ClusterSite(self, "plant")])


class Short(StreamItCentre, ForwarderCase):
    def test_three_sites_share_the_faults(self):
        faults = RANDOM.sample(FAULTS, len(FAULTS)) + ["lose_power", "kill"]
        all_sites = [Site(self, name) for name in ("shop", "ship", "factory")]
        self.run_rounds(all_sites, [faults[:3], faults[3:6], faults[6:]], is_patient=False)


class Card(ForwarderCase):
    """What etc/site.cfg, as it is shipped, promises for a memory card."""

    def setUp(self):
        super().setUp()
        if not faultfs.available():
            self.skipTest("this build has no fault layer")
        self.site = Site(self, "shop")
        self.site.link.cut()  # so the site has the only copy
        self.site.start(sets=())

    def test_a_power_cut_loses_no_acknowledged_reading(self):
        for _ in range(3):
            self.site.write()
            self.site.lose_power()
            self.assertEqual(self.site.stored(), self.site.acknowledged)

    def test_acknowledgements_wait_for_one_sync_a_second(self):
        node, rounds = self.site.node, 4
        node.stop()
        node.sets.append("plugins.storage_mmap.journal_burst_syncs=0")
        self.site.boot(node)
        devices = [self.enterContext(contextlib.closing(sites.device(node, client_id=f"d{i}"))) for i in range(20)]
        sites.publish(devices[0], [("sensors/first", b"1")])  # it may sync files that are new

        syncs, begin = node.machine.layer.rule("sync", path="storage_mmap/*", delay_us=1), time.monotonic()
        for _ in range(rounds):
            for device in devices:
                sites.send(device, [("sensors/hall", b"21.5")])
            for device in devices:
                sites.wait_acknowledged(device, 1)
        count, seconds = syncs.hits, time.monotonic() - begin

        self.assertGreaterEqual(count, rounds, "each round needs a sync")
        self.assertLessEqual(count, seconds + 1)


class StreamIt(AllFaults, StreamItCentre, ForwarderCase):
    pass


class Kafka(AllFaults, KafkaCentre, ForwarderCase):
    pass


class Guide(harness.TestCase):
    def shell(self, index, replacements=(), **variables):
        """Run a block of the guide, without its packages and systemd. Returns its output."""
        script = re.sub(r"^(apt-get|systemctl) .*\n", "", guides.block(GUIDE, "sh", index), flags=re.M)
        for old, new in replacements:
            self.assertIn(old, script)
            script = script.replace(old, str(new))

        env = {**os.environ, "PATH": f"{os.path.dirname(harness.CLI)}:{os.environ['PATH']}", **variables}
        done = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=env, capture_output=True, text=True, timeout=harness.WAIT_S
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start_centre(self):
        """Returns the environment of its superuser."""
        ca = certificates.Authority(self.path("centre-ca"))
        os.symlink(ca.file, self.path("centre-ca.pem"))
        with open(self.path("centre.password"), "w", encoding="ascii") as file:
            file.write("the centre's password")

        auth = f'auth_acl: {{ superusers = [ "root" ]; superuser_password_file = "{self.path("centre.password")}"; }};'
        sets = ["broker.auth=auth_acl", *ca.sets("transport_grpc"), *ca.sets("transport_kafka")]
        self.centre = self.node("centre", sets, config=harness.with_plugins(self.folder, auth))
        self.centre.kafka_options["port"] = harness.reserve_port()
        return {
            "STREAMIT_SERVER": self.centre.start().server,
            "STREAMIT_TLS_CA": ca.file,
            "STREAMIT_USER": "root",
            "STREAMIT_PASSWORD_FILE": "centre.password",
        }

    def test_a_reading_reaches_the_centre_with_tls_and_users(self):
        at_centre = self.start_centre()
        self.shell(0, **at_centre)

        etc, port = self.path("etc"), harness.reserve_port()
        os.mkdir(etc)
        with open(self.path("site.cfg"), "w", encoding="utf-8") as file:
            file.write(harness.read(sites.CONFIG).decode().replace("/etc/streamit", etc))
        places = [
            ("/usr/share/streamit/etc/site.cfg", "site.cfg"),
            ("/etc/streamit", etc),
            ("/var/lib/streamit", self.path("site")),
            ("-g streamit ", ""),
            ("centre.example.com:9093", self.centre.kafka),
            ("8883", port),
        ]
        self.shell(1, places)
        site = self.node("site", config=os.path.join(etc, "streamit.cfg")).start()
        self.shell(2, [("8883", port)], STREAMIT_SERVER=site.server)
        self.assertEqual(self.shell(3, **at_centre), guides.block(GUIDE, "text"))

        at_site = dict(re.findall(r"(STREAMIT_\w+)=(\S+)", guides.block(GUIDE, "sh", 2)), STREAMIT_SERVER=site.server)
        self.assertIn(GROUP, self.shell(4, **at_site))

        anonymous = ["mosquitto_pub", "-p", str(port), "--cafile", "certificates/ca.pem", "-t", "sensors", "-m", "x"]
        refused = subprocess.run(anonymous, cwd=self.folder, capture_output=True, text=True, timeout=harness.WAIT_S)
        self.assertIn("Connection Refused", refused.stderr)


class Demo(harness.TestCase):
    def test_it_passes(self):
        demo = [os.path.join(harness.ROOT, "tools", "demo_site.py"), "--cut-seconds", "1"]
        done = subprocess.run(demo, capture_output=True, text=True, timeout=4 * harness.WAIT_S)
        self.assertRegex(done.stdout, r"(?s)the link is cut.*is away since.*the link is back.*demo: PASSED\n$")
        self.assertEqual(done.returncode, 0, done.stderr)


if __name__ == "__main__":
    harness.main()
