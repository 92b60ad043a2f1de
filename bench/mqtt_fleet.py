#!/usr/bin/env tests/python
"""The plugin mqtt with a fleet of devices that have stored sessions, in about two minutes:

    ninja -C build programs raw_mqtt && bench/mqtt_fleet.py [--write] [PART...]

commands    the CPU time for a command to one of 1,000 devices, beside Mosquitto; and with 10,000 devices against 100
publishers  the rate of 50 publishers with 20 messages in flight, beside Mosquitto
backlog     the CPU time when 1,000 sessions return at once, against one session that gets the same records
site        etc/site.cfg with 2,000 devices that have three filters each

The nodes have the default flush.policy, so they sync each message before they acknowledge it. CPU time is that of the
server. STREAMIT_BUILD selects another build.
"""

import argparse
import contextlib
import random
import selectors
import statistics
import tempfile
from collections.abc import Callable, Iterator

import measure  # first: it sets the path

import harness
import mqtt
import mqtt_wire
import report
import sites
from mqtt_device import Device

ROUNDS, COMMANDS, VALUE = 3, 1000, b"x" * 100
RETURNING, BACKLOG = 1000, 100000
SITE_DEVICES = 2000
SETTINGS = f"QoS 1, 100 B, stored sessions. StreamIt syncs; Mosquitto stores nothing. Medians of {ROUNDS} rounds."


class Server:
    """A server with the devices that are connected to it."""

    def __init__(self, stack: contextlib.ExitStack, pid: int, port: int) -> None:
        self.stack, self.pid, self.port = stack, pid, port

    def open(self, request: bytes = b"") -> mqtt_wire.Connection:
        connection = self.stack.enter_context(contextlib.closing(mqtt_wire.Connection(f"127.0.0.1:{self.port}")))
        connection.socket.sendall(request)
        return connection

    def fleet(self, filters: list[list[str]], prefix: str = "device") -> list[Device]:
        """A device for each list of filters. All subscribe at once, so that their sessions share the syncs."""
        devices = [Device(self.open(), f"{prefix}{i}") for i in range(len(filters))]
        for device, own in zip(devices, filters):
            device.connection.socket.sendall(mqtt_wire.subscribe(*own, options=1))
        for device in devices:
            if max(device.ask(b"", mqtt_wire.SUBACK).rest[2:]) > 1:
                raise measure.Failure(f"a subscription of one of {len(devices):,} devices was refused")
        return devices

    def cpu_s(self, work: Callable[[], object]) -> float:
        before = measure.cpu_s(self.pid)
        work()
        return float(measure.cpu_s(self.pid) - before)


@contextlib.contextmanager
def running(folder: str, name: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(dir=folder) as own, contextlib.ExitStack() as stack:
        started = mqtt.start_streamit(stack, own) if name == "StreamIt" else mqtt.start_mosquitto(stack, own)
        yield Server(stack, *started)


def publish(writer: mqtt_wire.Connection, names: list[str]) -> None:
    request = b"".join(mqtt_wire.publish(name, VALUE, i) for i, name in enumerate(names, 1))
    response = b"".join(mqtt_wire.puback(i) for i, _ in enumerate(names, 1))
    if writer.ask(request, len(response)) != response:
        raise measure.Failure("a message was refused")


def command_us(folder: str, name: str, count: int) -> dict[int, float]:
    """The CPU time for a command, by the number of commands that are sent at a time."""
    with running(folder, name) as server:
        devices = server.fleet([[f"bench/{i}/#"] for i in range(count)])
        writer, rng = server.open(), random.Random(1)
        writer.next(mqtt_wire.connect())

        def command(window: int) -> None:
            for _ in range(COMMANDS // window):
                chosen = rng.sample(range(count), window)
                publish(writer, [f"bench/{i}/power" for i in chosen])
                for i in chosen:
                    devices[i].take()

        return {
            window: statistics.median(server.cpu_s(lambda: command(window)) for _ in range(ROUNDS)) / COMMANDS * 1e6
            for window in (1, 20)
        }


def commands(figures: report.Report, folder: str) -> None:
    theirs = command_us(folder, "Mosquitto", 1000)
    ours = {count: command_us(folder, "StreamIt", count) for count in (100, 1000, 10000)}
    for window in theirs:
        with figures.part(f"commands {window}", f"commands for single devices, {window} at a time"):
            figures.add("CPU per command, 1,000 devices", ours[1000][window], "us")
            figures.add("the same / Mosquitto's", ours[1000][window] / theirs[window])
            figures.add("10,000 devices / 100", ours[10000][window] / ours[100][window])


def publishers(figures: report.Report, folder: str) -> None:
    with running(folder, "StreamIt") as ours, running(folder, "Mosquitto") as theirs:
        rates = [[mqtt.load(each.pid, each.port, 20)[0] for each in (ours, theirs)] for _ in range(ROUNDS)]
    with figures.part("publishers", f"{mqtt.PUBLISHERS} publishers, each with 20 in flight"):
        figures.add("rate", statistics.median(our for our, _ in rates), "messages/s")
        figures.add("the same / Mosquitto's", statistics.median(our / their for our, their in rates))


def take_backlog(server: Server, client_ids: list[str], count: int) -> None:
    """All connect at once, and get `count` messages together. Each acknowledges what it has read with one write."""
    with selectors.DefaultSelector() as selector:
        connections = [server.open(mqtt_wire.connect(flags=0, client_id=each)) for each in client_ids]
        for connection in connections:
            selector.register(connection.socket, selectors.EVENT_READ, (connection.socket, bytearray()))

        while count > 0:
            if not (ready := selector.select(measure.RUN_S)):
                raise measure.Failure(f"{count:,} messages of the backlog do not arrive")
            for key, _ in ready:
                sock, unread = key.data
                if not (data := sock.recv(1 << 20)):
                    raise measure.Failure("a connection was closed")
                unread.extend(data)
                ids = take_packets(unread)
                sock.sendall(b"".join(b"\x40\2" + each for each in ids))
                count -= len(ids)

    for connection in connections:
        connection.ask(mqtt_wire.DISCONNECT)
        connection.close()


def take_packets(data: bytearray) -> list[bytearray]:
    """Remove the complete packets, whose lengths must fit into one byte. Returns the IDs of the messages."""
    ids, pos = [], 0
    while pos + 2 <= len(data) and (end := pos + 2 + data[pos + 1]) <= len(data):
        if data[pos] & 0xF0 == mqtt_wire.PUBLISH:
            ids.append(data[end - len(VALUE) - 2 : end - len(VALUE)])
        pos = end
    del data[:pos]
    return ids


def backlog_s(folder: str) -> tuple[float, float, float]:
    """The CPU time for the fleet, for one session that gets all records, and for one that gets only the last."""
    with running(folder, "StreamIt") as server:
        names = [f"bench/{i}" for i in range(RETURNING)]
        devices = server.fleet([[name] for name in names]) + server.fleet([["bench/#"], ["bench/last"]], "single")
        for device in devices:
            device.leave()

        writer = server.open()
        writer.next(mqtt_wire.connect())
        for _ in range(BACKLOG // RETURNING):
            publish(writer, names)
        publish(writer, ["bench/last"])

        return (
            server.cpu_s(lambda: take_backlog(server, [f"device{i}" for i in range(RETURNING)], BACKLOG)),
            server.cpu_s(lambda: take_backlog(server, ["single0"], BACKLOG + 1)),
            server.cpu_s(lambda: take_backlog(server, ["single1"], 1)),
        )


def backlog(figures: report.Report, folder: str) -> None:
    rounds = [backlog_s(folder) for _ in range(ROUNDS)]
    fleet_s, all_s, last_s = (statistics.median(each[i] for each in rounds) for i in range(3))
    with figures.part("backlog", f"{RETURNING:,} sessions return to {BACKLOG:,} records"):
        figures.add("CPU", fleet_s * 1000, "ms")
        figures.add("the same / one session that gets all", fleet_s / all_s)
        figures.add("the same / one that gets only the last", fleet_s / last_s)


def site(figures: report.Report, folder: str) -> None:
    centre = f"plugins.forwarder_kafka.to=127.0.0.1:{harness.reserve_port()}"  # the link is down
    with contextlib.ExitStack() as stack:
        node = harness.Node(folder, "site", [centre, "plugins.transport_tcp.port=0"], sites.CONFIG).start()
        stack.callback(node.kill)
        server = Server(stack, node.process.pid, int(node.listeners["transport_tcp"].split(",")[0].rpartition(":")[2]))
        devices = server.fleet([[f"cmnd/{i}/#", "cmnd/all/#", f"commands/{i}/#"] for i in range(SITE_DEVICES)])

        for i, device in enumerate(devices):
            device.connection.socket.sendall(mqtt_wire.publish(f"tele/{i}/SENSOR", VALUE, 1))
        published = sum(device.connection.file.read(4) == mqtt_wire.puback(1) for device in devices)
        with figures.part("site", f"a site with {SITE_DEVICES:,} devices of three filters"):
            figures.add("devices that publish", published)
            figures.add("peak memory", measure.memory_mb(server.pid, "VmHWM"), "MB")
            figures.add("memory without files", measure.anonymous_mb(server.pid), "MB")


PARTS = {part.__name__: part for part in (commands, publishers, backlog, site)}


def part_of(name: str) -> Callable[[report.Report, str], None]:
    if name not in PARTS:
        raise argparse.ArgumentTypeError(f"choose from {', '.join(PARTS)}")
    return PARTS[name]


def main() -> None:
    parser = report.parser(__doc__)
    parser.add_argument("parts", nargs="*", type=part_of, metavar="PART", help="default: all")
    options = parser.parse_args()

    with measure.workplace(options.dir) as folder:
        measure.need_disk(folder, 3e9)
        figures = report.Report("mqtt_fleet", "MQTT for a fleet", SETTINGS, folder, options.write)
        for part in options.parts or PARTS.values():
            part(figures, folder)


if __name__ == "__main__":
    main()
