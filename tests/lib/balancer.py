"""A TCP load balancer in front of nodes: each new connection goes to the next node that accepts it."""

import contextlib
import itertools
import socket
import threading


class Balancer:
    def __init__(self, servers):
        self.servers = [(host, int(port)) for host, _, port in (server.rpartition(":") for server in servers)]
        self.turn = itertools.count()
        self.clients = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.server = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that accepts
        self.listener.close()

    def disconnect(self):
        """End the connections of all clients."""
        for client in self.clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            self.clients.append(client)
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client):
        with client:
            first = next(self.turn)
            for i in range(len(self.servers)):
                try:
                    node = socket.create_connection(self.servers[(first + i) % len(self.servers)])
                except OSError:
                    continue
                with node:
                    back = threading.Thread(target=self._pass, args=(node, client), daemon=True)
                    back.start()
                    self._pass(client, node)
                    back.join()
                return

    @staticmethod
    def _pass(source, sink):
        try:
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                sink.sendall(data)
        except OSError:
            pass
        for side in (sink, source):
            try:
                side.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
