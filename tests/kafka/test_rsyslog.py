#!/usr/bin/env tests/python
"""Debian's rsyslog writes to a node of etc/standalone.cfg. It gets only the address, and nobody creates its topic."""

import glob
import os
import socket
import subprocess
import unittest

import compatibility
import harness

RSYSLOGD = "/usr/sbin/rsyslogd"
CONFIG = """module(load="imuxsock" SysSock.Use="off")
module(load="omkafka")
input(type="imuxsock" Socket="{socket}")
local0.* action(type="omkafka" broker="{broker}" topic="syslog")
"""


@unittest.skipUnless(glob.glob("/usr/lib/*/rsyslog/omkafka.so"), "the package rsyslog-kafka is not installed")
class Rsyslog(harness.TestCase):
    def test_every_line_is_stored(self):
        node, path = self.node().start(), self.path("log")
        with open(self.path("rsyslog.conf"), "w", encoding="utf-8") as file:
            file.write(CONFIG.format(socket=path, broker=node.kafka))
        rsyslog = harness.spawn([RSYSLOGD, "-n", "-i", "NONE", "-f", file.name])
        self.addCleanup(rsyslog.wait)
        self.addCleanup(rsyslog.kill)
        harness.until("rsyslog listens", lambda: os.path.exists(path))
        lines = {f"line {i}" for i in range(1000)}
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as log:
            for line in lines:
                log.sendto(f"<134>app: {line}".encode(), path)  # local0.info

        def stored():
            text = self.cli(node, "consume", "syslog", "--from", "beginning", "--until-end", status=None).out
            return [line.partition("app: ")[2] for line in text.splitlines() if line]

        harness.until("all lines have arrived", lambda: len(stored()) >= len(lines))
        self.assertCountEqual(stored(), lines)
        version = subprocess.check_output([RSYSLOGD, "-v"], text=True).split()[1]
        compatibility.record(
            [("rsyslog", version, "omkafka with only an address, to a topic that is created on first use", "passed")]
        )


if __name__ == "__main__":
    harness.main()
