"""The fixture for tests of libstreamit against a fake server."""

import unittest

from client_driver import Driver
from fake_server import FakeServer
from grpc_client import pb

INDEFINITE = 8
NOT_LEADER = (pb.NOT_LEADER, {"retriable": True, "refresh": True, "message": "not here"})


class FakeServerCase(unittest.TestCase):
    def server(self, **kwargs):
        server = FakeServer(**kwargs)
        self.addCleanup(server.stop)
        return server

    def driver(self, servers, **options):
        driver = Driver(servers if isinstance(servers, str) else servers.address, **options)
        self.addCleanup(driver.kill)
        return driver

    def producer(self, servers, client=None, **options):
        driver = self.driver(servers, **(client or {}))
        driver.ok("producer", **options)
        driver.ok("topic", "t")
        return driver
