#!/usr/bin/env tests/python
"""Idempotent producers whose answers get lost, over connections that break, to a node that is killed.

Producers write through a proxy. It passes requests on, but again and again swallows the answers for a moment and then
cuts the connection, so that batches are stored without an acknowledgement. Meanwhile the node dies by kill -9. In the
end every record must be in its partition once, in the order of the sends, at the offset of its report.
"""

import random
import socket
import threading
import time

import harness
from client_driver import Driver

ROUNDS = 100 if harness.FULL else 4
PARTITIONS, RECORDS, LOOPS = 3, 400, 12


class Proxy:
    """Each connection passes some pieces of answers on, swallows some, and ends."""

    def __init__(self, target, rng):
        self.target, self.rng = target, rng
        self.honest = False
        self.swallowed = 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:  # the node is down
                client.close()
                continue
            threading.Thread(target=self._requests, args=(client, server), daemon=True).start()

    def _requests(self, client, server):
        answers = threading.Thread(target=self._answers, args=(server, client), daemon=True)
        answers.start()
        self._pass(client, server)
        answers.join()
        client.close()
        server.close()

    def _answers(self, server, client):
        self._pass(server, client, self.rng.randint(5, 20))
        try:
            for _ in range(self.rng.randint(1, 5)):
                if not server.recv(1 << 16):
                    break
                self.swallowed += 1
                server.settimeout(0.02)
        except OSError:
            pass
        for side in (client, server):
            try:
                side.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def _pass(self, source, sink, pieces=None):
        """From one to the other, until one ends or, while we are not honest, so many pieces have passed."""
        passed = 0
        try:
            while self.honest or pieces is None or passed < pieces:
                data = source.recv(1 << 16)
                if not data:
                    break
                sink.sendall(data)
                passed += 1
        except OSError:
            pass

    def close(self):
        self.listener.close()


class LostAcknowledgements(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.rng = random.Random(harness.seed())
        port = harness.reserve_port()
        self.proxy = Proxy(port, self.rng)
        self.addCleanup(self.proxy.close)
        self.host = self.node(
            sets=[f"plugins.transport_grpc.port={port}", f"plugins.transport_grpc.advertised_port={self.proxy.port}"]
        ).start()

    def driver(self):
        driver = Driver(f"127.0.0.1:{self.proxy.port}", backoff_min_ms=1, backoff_max_ms=20, timeout_ms=60000)
        self.addCleanup(driver.kill)
        return driver

    def one_round(self, topic):
        self.proxy.honest = True
        driver = self.driver()
        driver.ok("create", topic, PARTITIONS)
        driver.ok(
            "producer",
            acks=0,
            idempotence=1,
            batch_bytes=self.rng.choice([300, 1000, 3000]),
            max_in_flight=self.rng.randint(1, 5),
            delivery_timeout_ms=100000,
        )
        driver.ok("topic", topic)
        self.proxy.honest = False
        for loop in range(LOOPS):
            for partition in range(PARTITIONS):
                driver.ok("send", RECORDS, partition, f"{loop}:")
            if loop in (LOOPS // 3, 2 * LOOPS // 3):
                time.sleep(self.rng.uniform(0, 0.1))
                self.host.kill()
                self.host.start()
        driver.ok("flush", 110000)
        self.proxy.honest = True
        reports = driver.reports()
        self.assertEqual({r[0] for r in reports.values()}, {"OK"})
        driver.ok("consumer")
        for partition in range(PARTITIONS):
            driver.ok("assign", topic, partition, -2)
        driver.ok("drain", 60000, len(reports))
        self.assertEqual(driver("poll", 100), "WOULD_BLOCK", "more records than were sent")
        for partition in range(PARTITIONS):
            self.assertEqual(driver.values(partition), [f"{loop}:{i}" for loop in range(LOOPS) for i in range(RECORDS)])
            offsets = [r[2] for _, r in sorted(reports.items()) if r[3] == partition]
            self.assertEqual(offsets, list(range(LOOPS * RECORDS)))
        self.assertEqual(driver.of("gone"), [])
        driver.end()
        driver.lines.clear()

    def test_each_record_is_stored_once_in_order(self):
        # On a busy machine the answers arrive in fewer pieces, so more rounds are needed to lose as many.
        for number in range(10 * ROUNDS):
            self.one_round(f"t{number}")
            if number + 1 >= ROUNDS and self.proxy.swallowed > 5 * ROUNDS:
                break
        self.assertGreater(self.proxy.swallowed, 5 * ROUNDS)


if __name__ == "__main__":
    harness.main()
