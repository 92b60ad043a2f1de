#!/usr/bin/env tests/python
"""A site with etc/site.cfg and its centre: bench/remote_site.py [FIGURE...]. Most figures take about a minute.

  narrow   the share of a link of 256 kbit/s, with a round trip of 600 ms, that a backlog fills at the centre
  mirror   a backlog on loopback, beside MirrorMaker 2 between the same two nodes; needs Java and Maven
  traffic  what an idle forwarder sends and receives, without the headers of TCP and IP
  memory   the node's own memory with 1,000 devices over TLS, while a backlog grows and is forwarded
  card     what sensors with a reading a minute make a site write to ext4, extrapolated to a day; needs root for a
           loop device, and takes 20 minutes
  idle     the writes and wake-ups of a site with 1,000 silent devices: with TLS and users, and without them while
           its centre is connected or away

STREAMIT_BUILD selects another build. The file is not site.py, because that is a module of Python.
"""

import contextlib
import glob
import json
import os
import random
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import unittest

import measure  # first: it sets the path

import certificates
import harness
import kafka_java
import report
import sites
from uplink import Uplink

DEVICES = 1000
NARROW_BYTES_PER_S, NARROW_DELAY_S = 32000, 0.3
MIRROR_MAKER = f"org.apache.kafka:connect-mirror:{kafka_java.VERSION}"
DAY_S = 86400
SETTLE_S = 63  # by then, segments are synced and closed, the audit log has its repeats, and the scrub has run
CLOSE_SOON = "plugins.storage_mmap.idle_close_ms=30s"  # so that a site is idle after SETTLE_S
CARD_SENSORS, READING_BYTES = (1, 100), 120
CARD_S = 600  # of the warm-up and of the measurement; the site's idle_close_ms, so that the journal changes its file
KEEP_ALL = "broker.retention_bytes=-1"
SETTINGS = "A site with etc/site.cfg forwards records of 500 B to its centre. Each figure is one round."


class Bench(contextlib.ExitStack):
    """The folder, nodes and links of one figure."""

    def __init__(self, parent, args, figures):
        super().__init__()
        self.args, self.add = args, figures.add
        self.folder = self.enter_context(tempfile.TemporaryDirectory(dir=parent))

    def link(self, **options):
        return self.enter_context(contextlib.closing(Uplink(**options)))

    def start(self, node):
        self.callback(lambda: node.process and node.kill())
        return node.start()

    def centre(self, links, *sets):
        node = self.start(sites.centre(self.folder, links, sets))
        sites.command(node, "topic", "create", sites.TOPIC, "--partitions", 3)
        return node

    def site(self, link, *sets, name="shop"):
        return self.start(sites.site(self.folder, name, link, sets))

    def devices(self, site, tls=None, login=()):
        """Connect the devices. Each has published one reading."""
        found = []
        for number in range(DEVICES):
            device = sites.device(site, tls, login, client_id=f"device-{number}", keep_alive_s=3600)
            found.append(self.enter_context(contextlib.closing(device)))
            sites.send(device, [(f"sensors/{number}", b"21.5")])
        for device in found:
            sites.wait_acknowledged(device, 1)
        return found

    @contextlib.contextmanager
    def peak_mb(self, pid):
        """Gives a list whose only item is the largest anonymous memory of a process so far."""
        peak, ended = [0], threading.Event()

        def watch():
            while not ended.wait(0.05):
                peak[0] = max(peak[0], measure.anonymous_mb(pid))

        thread = threading.Thread(target=watch)
        thread.start()
        try:
            yield peak
        finally:
            ended.set()
            thread.join()


def fill(site, megabytes, record_bytes):
    """Write a backlog. Returns the number of its records."""
    count = int(megabytes * 1e6) // record_bytes
    words = ["bench", "produce", "--topic", sites.TOPIC, "--size", record_bytes, "--count", count]
    measure.run([harness.CLI, "--server", site.server, *words], 3600)
    return count


def forwarded(site):
    return site.metric("streamit_forwarder_records_total", 0)


# ---- narrow


def narrow(bench):
    link = bench.link(bytes_per_s=NARROW_BYTES_PER_S, delay_s=NARROW_DELAY_S)
    centre, site = bench.centre([link]), bench.site(link)
    count = bench.args.seconds * NARROW_BYTES_PER_S // 500  # so the link needs a little longer than that
    with contextlib.closing(sites.device(site)) as device:
        began = time.monotonic()
        sites.publish(device, [(f"sensors/{i % 100}", random.randbytes(500)) for i in range(count)])

    harness.until("all is forwarded", lambda: forwarded(site) >= count, 10 * bench.args.seconds)
    seconds, stored = time.monotonic() - began, sites.total(centre, "bytes")
    bench.add(f"stored in {seconds:.0f} s", stored / 1e6, "MB")
    bench.add("sent", link.up.carried / 1e6, "MB")
    bench.add("stored / what the link can carry (target: 0.8)", stored / seconds / NARROW_BYTES_PER_S)


# ---- mirror


def arrival_rate(centre, topic, count):
    """Records per second, from the first that arrive to the last. That leaves out the start of a JVM."""

    def arrived():
        return centre.metric(f'streamit_topic_produced_records_total{{topic="{topic}"}}', 0)

    first = harness.until("records arrive", arrived, 600)
    began = time.monotonic()
    while arrived() < count:
        if time.monotonic() > began + 600:
            raise measure.Failure(f"only {arrived():.0f} of {count} records have arrived")
        time.sleep(0.05)
    return (count - first) / (time.monotonic() - began)


def start_mirror_maker(bench, site, centre):
    """With the JVM's options of Kafka's script, and with the forwarder's compression and guarantees."""
    settings = {
        "clusters": "site, centre",
        "site.bootstrap.servers": site.kafka,
        "centre.bootstrap.servers": centre.kafka,
        "site->centre.enabled": "true",
        "site->centre.topics": sites.TOPIC,
        "site.consumer.isolation.level": "read_committed",
        "centre.producer.compression.type": "zstd",
        "centre.producer.enable.idempotence": "true",
        **{f"{name}.enabled": "false" for name in ("emit.heartbeats", "emit.checkpoints", "sync.topic.acls")},
        "sync.topic.configs.enabled": "false",
        "replication.factor": 1,
        **{f"{name}.storage.replication.factor": 1 for name in ("offset", "status", "config")},
        "offset-syncs.topic.replication.factor": 1,
    }
    path = os.path.join(bench.folder, "mm2.properties")
    with open(path, "w", encoding="ascii") as file:
        file.writelines(f"{key} = {value}\n" for key, value in settings.items())

    java = ["java", "-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-cp", os.path.join(kafka_java.fetched(MIRROR_MAKER), "*")]
    main = ["org.apache.kafka.connect.mirror.MirrorMaker", path, "--clusters", "centre"]
    process = harness.spawn([*java, *main], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    bench.callback(measure.end, process)
    return process


def mirror(bench):
    megabytes = bench.args.backlog_mb or 1000
    measure.need_disk(bench.folder, 4e6 * megabytes)
    centre, closed = bench.centre([]), bench.link()
    site = bench.site(closed, KEEP_ALL)
    count = fill(site, megabytes, 500)

    # Neither goes through a proxy.
    site.stop()
    site.sets.append(f"plugins.forwarder_kafka.to={centre.kafka}")
    with bench.peak_mb(site.start().process.pid) as our_mb:
        ours = arrival_rate(centre, sites.TOPIC, count)
    with bench.peak_mb(start_mirror_maker(bench, site, centre).pid) as their_mb:
        theirs = arrival_rate(centre, f"site.{sites.TOPIC}", count)

    bench.add(f"forwarder, {megabytes:,} MB", ours, "records/s")
    bench.add("ratio to MirrorMaker 2 (target: 1)", ours / theirs)
    bench.add("memory of the whole node", our_mb[0], "MB")
    bench.add("ratio to MirrorMaker 2 (target: 0.1)", our_mb[0] / their_mb[0])


# ---- traffic


def traffic(bench):
    link = bench.link()
    bench.centre([link])
    site = bench.site(link)
    with contextlib.closing(sites.device(site)) as device:
        sites.publish(device, [("sensors/hall", b"21.5")])
    harness.until("it is forwarded", lambda: forwarded(site))

    first = link.up.carried + link.down.carried
    time.sleep(bench.args.seconds)
    idle_bytes = link.up.carried + link.down.carried - first
    bench.add("to connect and send one record", first, "bytes")
    bench.add(f"for {bench.args.seconds} s (target: 10)", idle_bytes / bench.args.seconds * DAY_S / 1e6, "MB a day")


# ---- memory


def memory(bench):
    megabytes = bench.args.backlog_mb or 5000
    measure.need_disk(bench.folder, 2.2e6 * megabytes)
    link = bench.link()
    bench.centre([link])
    target, link.target = link.target, None
    ca = certificates.Authority(os.path.join(bench.folder, "ca"))
    site = bench.site(link, KEEP_ALL, *ca.sets("transport_tcp"))

    with bench.peak_mb(site.process.pid) as peak:
        bench.add("after the start", measure.anonymous_mb(site.process.pid), "MB")
        devices = bench.devices(site, ssl.create_default_context(cafile=ca.file))
        bench.add("with the devices", measure.anonymous_mb(site.process.pid), "MB")
        count = fill(site, megabytes, 500)
        bench.add(f"peak while {megabytes:,} MB were written", peak[0], "MB")

        link.target = target
        harness.until("records flow", lambda: forwarded(site))
        end = time.monotonic() + bench.args.seconds
        while time.monotonic() < end and forwarded(site) < count:
            for number, device in enumerate(devices):
                sites.send(device, [(f"sensors/{number}", b"21.5")])
            for device in devices:
                sites.wait_acknowledged(device, 1)
        bench.add(f"peak after {forwarded(site) * 500 / 1e6:,.0f} MB were forwarded (target: 64)", peak[0], "MB")


# ---- card


class Card(contextlib.ExitStack):
    """A site whose data folder is a new ext4 on a loop device. That device counts the file system's own writes too."""

    def __init__(self, bench: Bench, link: Uplink, sensors: int):
        super().__init__()
        bench.push(self)
        self.sensors, self.readings = sensors, 0
        folder = os.path.join(bench.folder, f"card{sensors}")
        os.mkdir(folder)

        measure.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", f"{folder}.image", "2G"])
        measure.run(["mount", "-o", "loop", f"{folder}.image", folder])
        self.callback(measure.run, ["umount", folder])
        device = os.stat(folder).st_dev
        self.stat = f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat"

        self.node = sites.site(bench.folder, f"site{sensors}", link)
        self.node.data_dir = os.path.join(folder, "data")
        self.callback(lambda: self.node.process and self.node.kill())
        self.node.start()
        self.devices = [
            self.enter_context(contextlib.closing(sites.device(self.node, client_id=f"s{i}", keep_alive_s=3600)))
            for i in range(sensors)
        ]

    def send_due(self, seconds: float) -> None:
        """The readings are spread evenly over the minute, so that as few as possible share a sync."""
        while self.readings * 60 / self.sensors <= seconds:
            number = self.readings % self.sensors
            if self.readings >= self.sensors:
                sites.wait_acknowledged(self.devices[number], 1)  # of a minute ago
            sites.send(self.devices[number], [(f"sensors/{number}", random.randbytes(READING_BYTES))])
            self.readings += 1

    def counters(self) -> dict[str, float]:
        stat = harness.read(self.stat).split()  # see the kernel's Documentation/block/stat.rst
        return {
            "readings": forwarded(self.node),
            "syncs of the journal": self.node.metric("streamit_storage_journal_syncs_total", 0),
            "cache flushes of the device": int(stat[15]),
            "MB written to the device": int(stat[6]) * 512 / 1e6,
        }


def card(bench: Bench) -> None:
    if not harness.can_mount():
        raise unittest.SkipTest("a loop device needs root")
    link = bench.link()
    bench.centre([link])
    cards, begin = [Card(bench, link, sensors) for sensors in CARD_SENSORS], time.monotonic()

    def counters_at(end_s: float) -> list[dict[str, float]]:
        while (seconds := time.monotonic() - begin) < end_s:
            for each in cards:
                each.send_due(seconds)
            time.sleep(0.05)
        return [each.counters() for each in cards]

    for each, before, after in zip(cards, counters_at(CARD_S), counters_at(2 * CARD_S)):
        for name in before:
            bench.add(f"{each.sensors} a minute: {name}", (after[name] - before[name]) * DAY_S / CARD_S, "a day")


# ---- idle


def wake_ups(node):
    """How often each thread has gone to sleep, by its ID and name."""
    found = {}
    for task in glob.glob(f"/proc/{node.process.pid}/task/*"):
        with contextlib.suppress(OSError):  # it has ended
            name = harness.read(f"{task}/comm").decode().strip()
            found[task, name] = int(measure.field(f"{task}/status", "voluntary_ctxt_switches:"))
    return found


def written(node):
    """The time of the last change of each file and folder of the data."""
    paths = glob.glob(os.path.join(node.data_dir, "**"), recursive=True)
    return {path: os.stat(path).st_mtime_ns for path in paths}


def start_secured(bench, link):
    """A site with TLS and users on its own ports, and its devices."""
    ca = certificates.Authority(os.path.join(bench.folder, "ca"))
    ca.node()
    login = "admin", "the admin's password"
    text = harness.read(sites.CONFIG).decode().replace("#secure ", "").replace("/etc/streamit", ca.folder)
    for name, content in ("site.cfg", text), ("admin.password", login[1]), ("centre.properties", "client.id=shop"):
        with open(os.path.join(ca.folder, name), "w", encoding="utf-8") as file:
            file.write(content)

    node = sites.site(bench.folder, "secured", link, [CLOSE_SOON])
    node.config = os.path.join(ca.folder, "site.cfg")
    bench.devices(bench.start(node), ssl.create_default_context(cafile=ca.file), login)
    return node


def idle(bench):
    connected, absent = bench.link(), bench.link()
    bench.centre([connected])
    nodes = [
        start_secured(bench, connected),
        bench.site(connected, CLOSE_SOON, name="connected"),
        bench.site(absent, CLOSE_SOON, name="away"),
    ]
    for node in nodes[1:]:
        bench.devices(node)
    time.sleep(SETTLE_S)

    seconds = bench.args.seconds // 3
    before = [(wake_ups(node), written(node), len(node.logs())) for node in nodes]
    time.sleep(seconds)
    for node, (wakes, files, line_count) in zip(nodes, before):
        by_name = {}
        for key, count in wake_ups(node).items():
            by_name[key[1]] = by_name.get(key[1], 0) + (count - wakes.get(key, 0)) / seconds
        changed = [os.path.basename(path) for path, stamp in written(node).items() if files.get(path) != stamp]
        bench.add(f"{node.name}: wake-ups (target: 20)", sum(by_name.values()), "a second")
        bench.add(f"files written in {seconds} s (target: 0)", len(changed))
        print(f"    wake-ups: {json.dumps({name: round(rate, 1) for name, rate in by_name.items() if rate})}")
        print(f"    files: {', '.join(changed) or 'none'}")
        print(f"    log events: {', '.join(line['event'] for line in node.logs()[line_count:]) or 'none'}")


FIGURES = {
    "narrow": (narrow, "a link of 256 kbit/s, with a round trip of 600 ms"),
    "mirror": (mirror, "a backlog on loopback"),
    "traffic": (traffic, "the traffic of an idle forwarder"),
    "memory": (memory, f"anonymous memory with {DEVICES:,} devices over TLS"),
    "card": (card, f"readings of {READING_BYTES} B for {CARD_S} s"),
    "idle": (idle, f"{DEVICES:,} silent devices"),
}


def main():
    parser = report.parser(__doc__)
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help="what to measure (default: all)")
    parser.add_argument("--backlog-mb", type=int, help="size of the backlog (default: mirror 1000, memory 5000)")
    parser.add_argument(
        "--seconds", type=int, default=45, help="time of a measurement; idle takes a third (default: 45)"
    )
    args = parser.parse_args()
    if not set(args.figures) <= set(FIGURES):
        parser.error(f"the figures are {', '.join(FIGURES)}")

    with measure.workplace(args.dir) as folder:
        figures = report.Report("remote site", "A remote site", SETTINGS, folder, args.write)
        for name in args.figures or FIGURES:
            play, settings = FIGURES[name]
            try:
                with figures.part(name, settings), Bench(folder, args, figures) as bench:
                    play(bench)
            except unittest.SkipTest as reason:
                print(f"  skipped: {reason}")
            except measure.Failure as failure:
                sys.exit(f"{name}: {failure}")


if __name__ == "__main__":
    main()
