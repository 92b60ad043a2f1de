"""The fixture for tests of a protocol plugin behind the TCP listener."""

import contextlib
import os
import resource
import socket

import harness
import kafka_wire
from secured_node import SecuredNodeCase

TEMPLATE = os.path.join(harness.BUILD, "tests", "plugins", "template_protocol.so")


def protocol(name="lines", options="", file=TEMPLATE):
    return f'{name}: {{ file = "{file}"; {options} }};'


def listener(name="tcp", of="lines", host="127.0.0.1", file="transport_tcp.so"):
    return f'{name}: {{ file = "{file}"; protocol = "{of}"; host = "{host}"; port = 0; poller_threads = 2; }};'


class Client(contextlib.AbstractContextManager):
    def __init__(self, node, tls=None, instance="tcp"):
        host, _, port = node.listeners[instance].rpartition(":")
        self.socket = socket.create_connection((host, int(port)), harness.WAIT_S)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.file = self.socket.makefile("r", encoding="utf-8")

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()

    def send(self, *lines):
        self.socket.sendall("".join(line + "\n" for line in lines).encode())

    def read(self):
        """The next line; "" at the end."""
        return self.file.readline().rstrip("\n")

    def ask(self, line):
        self.send(line)
        return self.read()


class ProtocolCase(SecuredNodeCase):
    def connect(self, node, *commands, **options):
        """A client whose commands have succeeded."""
        client = Client(node, **options)
        self.addCleanup(client.__exit__)
        for command in commands:
            self.assertRegex(client.ask(command), "^OK")
        return client

    def configure(self, *instances, base=harness.CONFIG):
        return harness.with_plugins(self.folder, "".join(instances or (protocol(), listener())), base)

    def kafka_produce(self, node, topic, values, partition=0):
        rows = [{"name": topic, "partition_data": [{"index": partition, "records": kafka_wire.batch(values)}]}]
        with kafka_wire.Connection(node.kafka) as wire:
            response = wire.call("Produce", 9, acks=-1, timeout_ms=60000, topic_data=rows)
        self.assertEqual(response["responses"][0]["partition_responses"][0]["error_code"], 0)

    def allow_files(self, count):
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        if hard < count:
            self.skipTest(f"needs {count} open files")
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
