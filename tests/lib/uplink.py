"""The link between a site and its centre: a proxy that is narrow, slow, cut or one-sided.

    link = Uplink(bytes_per_s=32000, delay_s=0.3)     each way; all connections share the rate
    centre = self.node(sets=[link.advertised]).start()
    link.target = centre.kafka                        clients connect to link.address
    link.cut(); link.heal()
"""

import contextlib
import queue
import socket
import threading
import time

CHUNK_BYTES = 2048
BUFFER_BYTES = 16384  # of the sockets, so that a sender notices a narrow link


class Way:
    """One direction of all connections."""

    def __init__(self):
        self.carried = 0  # bytes
        self.is_cut = False
        self._free_at = 0
        self._lock = threading.Lock()

    def occupy(self, size, bytes_per_s):
        """Wait until `size` bytes have entered the link. A thread that wakes late does not slow the link."""
        with self._lock:
            self._free_at = until = max(self._free_at, time.monotonic() - 0.05) + size / bytes_per_s
            self.carried += size
        time.sleep(max(until - time.monotonic(), 0))


class Uplink:
    def __init__(self, bytes_per_s=float("inf"), delay_s=0):
        self.bytes_per_s, self.delay_s = bytes_per_s, delay_s
        self.target = None  # HOST:PORT; while it is None or refuses, connections are closed at once
        self.up, self.down = Way(), Way()
        self.connections = 0  # so far
        self._sockets = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self.port = self._listener.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"
        self.advertised = f"plugins.transport_kafka.advertised_port={self.port}"
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self, *ways):
        """Lose what is sent in these directions, by default both. A connection that has lost something stays open, but
        carries nothing more in that direction, as after a router has forgotten it."""
        for way in ways or (self.up, self.down):
            way.is_cut = True

    def heal(self):
        self.up.is_cut = self.down.is_cut = False

    def reset(self):
        """Close all connections."""
        for end in list(self._sockets):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.reset()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self.connections += 1
                threading.Thread(target=self._connect, args=(near,), daemon=True).start()

    def _connect(self, near):
        host, _, port = (self.target or "127.0.0.1:1").rpartition(":")
        with near, contextlib.suppress(OSError), socket.create_connection((host, int(port))) as far:
            self._sockets |= {near, far}
            back = threading.Thread(target=self._carry, args=(far, near, self.down), daemon=True)
            back.start()
            self._carry(near, far, self.up)
            back.join()
            self._sockets -= {near, far}

    def _carry(self, source, sink, way):
        travelling = queue.SimpleQueue()
        arrival = threading.Thread(target=self._deliver, args=(travelling, sink), daemon=True)
        arrival.start()
        is_dead = False

        # A sender stops when the receiver has closed the connection. What is still in the buffer of our socket, which
        # can grow to megabytes, must not occupy the link then.
        with contextlib.suppress(OSError):
            while arrival.is_alive() and (data := source.recv(CHUNK_BYTES if self.bytes_per_s < 1e6 else 1 << 16)):
                way.occupy(len(data), self.bytes_per_s)
                is_dead = is_dead or way.is_cut
                if not is_dead:
                    travelling.put((time.monotonic() + self.delay_s, data))
        travelling.put(None)
        arrival.join()

    @staticmethod
    def _deliver(travelling, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while item := travelling.get():
                time.sleep(max(item[0] - time.monotonic(), 0))
                sink.sendall(item[1])
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
