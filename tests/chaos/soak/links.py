"""The network between the nodes: it delays what passes between zones, and can cut a zone off.

It behaves like cluster.Proxy, but is a process of its own with one thread. Six nodes have so many connections that
threads beside the clients would wait for the interpreter longer than the default timeouts allow.
"""

import asyncio
import contextlib
import json
import signal
import subprocess
import sys

import cluster
import harness

ZONE_DELAY_S = 0.002  # in each direction


class Links:
    """Starts the process, and calls the methods of its Relay."""

    def __init__(self):
        self.process = harness.spawn([sys.executable, "-B", __file__], stdin=subprocess.PIPE, text=True)

    def call(self, method, *args):
        print(json.dumps([method, *args]), file=self.process.stdin, flush=True)


class Proxy:
    """The `proxy` of a cluster.ClusterNode."""

    def __init__(self, links, node, zone):
        self.links, self.node, self.zone = links, node, zone

    def open(self):
        self.links.call("open", self.node.host, self.zone, self.node.process.pid)

    def close(self):
        with contextlib.suppress(BrokenPipeError):  # Ctrl-C has ended the process
            self.links.call("close", self.node.host)


class End(asyncio.BufferedProtocol):
    """One socket of a relayed connection. It buffers without a limit: nodes limit their requests in flight."""

    def __init__(self, relay, zones, other=None):
        self.relay, self.zones, self.other = relay, zones, other
        self.transport = self.connecting = None
        self.early = b""  # received before the other socket was connected

    def connection_made(self, transport):
        self.transport = transport
        if self.other is None:
            self.zones.add(self.relay.zone_of(transport))
            self.relay.carry(self.zones, self._start_connecting)

    def _start_connecting(self):
        self.connecting = asyncio.create_task(self._connect())

    async def _connect(self):
        host, _ = self.transport.get_extra_info("sockname")
        other = End(self.relay, self.zones, self)
        try:
            _, self.other = await self.relay.loop.create_connection(lambda: other, host, cluster.DIRECT)
        except OSError:
            self.transport.close()
            return

        self.relay.carry(self.zones, other._write, self.early)
        if self.transport.is_closing():
            self.connection_lost(None)

    def _write(self, data):
        if not self.transport.is_closing():
            self.transport.write(data)

    def get_buffer(self, _size):
        return self.relay.buffer

    def buffer_updated(self, size):
        if self.other:
            self.relay.carry(self.zones, self.other._write, self.relay.buffer[:size])
        else:
            self.early += self.relay.buffer[:size]

    def connection_lost(self, _error):
        if self.other:
            self.relay.carry(self.zones, self.other.transport.close)
            self.other = None


class Relay:
    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.zones, self.pids, self.listeners = {}, {}, {}  # by host
        self.cut_zone, self.held = None, []
        self.buffer = bytearray(cluster.PIECE)

    def carry(self, zones, action, *args):
        """Run the action when its packet arrives. A cut holds packets back, as retransmissions would."""
        if len(zones) == 1:
            action(*args)
        elif self.cut_zone in zones:
            self.held.append((zones, action, *args))
        else:
            self.loop.call_later(ZONE_DELAY_S, action, *args)

    def zone_of(self, transport):
        """The zone of the node that has opened this connection."""
        addresses = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        return self.zones.get(cluster.socket_owner(*addresses, self.pids), "closed")

    async def _listen(self, host):
        # Until the node listens, connections are refused.
        while True:
            with contextlib.suppress(OSError):
                probe, _ = await self.loop.create_connection(asyncio.Protocol, host, cluster.DIRECT)
                probe.close()
                break
            await asyncio.sleep(0.01)

        server = await self.loop.create_server(lambda: End(self, {self.zones[host]}), host, cluster.PEERS)
        await server.serve_forever()

    def open(self, host, zone, pid):
        self.zones[host], self.pids[host] = zone, pid
        self.listeners[host] = asyncio.create_task(self._listen(host))

    def close(self, host):
        del self.pids[host]
        self.listeners.pop(host).cancel()

    def cut(self, zone):
        self.cut_zone = zone

    def heal(self):
        held, self.held, self.cut_zone = self.held, [], None
        for packet in held:
            self.carry(*packet)


async def main():
    relay = Relay()
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *args = json.loads(line)
        getattr(relay, method)(*args)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # end without a traceback
    asyncio.run(main())
