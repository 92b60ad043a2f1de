"""The fixture for tests of a handler behind transport_http."""

import base64
import contextlib
import http.client
import json
import os
import socket

import harness
from protocol_case import ProtocolCase
from secured_node import PASSWORD

PLUGINS = os.path.join(harness.BUILD, "tests", "plugins")


def instances(options="", host="localhost", wait_ms=600000, probe=f"{PLUGINS}/http_probe.so"):
    """The template behind the listener `api`, and the probe behind `probes`."""
    listener = f'file = "transport_http.so"; host = "{host}"; port = 0; {options}'
    return (
        f'template: {{ file = "{PLUGINS}/template_http.so"; wait_ms = {wait_ms}; }};'
        f'probe: {{ file = "{probe}"; }};'
        f'api: {{ handler = "template"; {listener} }}; probes: {{ handler = "probe"; {listener} }};'
    )


def basic(user, password=PASSWORD):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


class HttpCase(ProtocolCase):
    def start(self, *args, sets=(), **kwargs):
        self.server = self.node(config=self.configure(instances(*args, **kwargs)), sets=sets).start()
        self.cli(self.server, "topic", "create", "t", "--partitions", 1)
        return self.server

    def port(self, path):
        return int(self.server.listeners["api" if path.startswith("/topics") else "probes"].rpartition(":")[2])

    def send(self, path, body=None, headers=(), method=None, tls=None, host="127.0.0.1"):
        """Send a request on a new connection, and leave its response unread."""
        if tls:
            connection = http.client.HTTPSConnection(host, self.port(path), timeout=harness.WAIT_S, context=tls)
        else:
            connection = http.client.HTTPConnection(host, self.port(path), timeout=harness.WAIT_S)
        self.addCleanup(connection.close)
        connection.request(method or ("GET" if body is None else "POST"), path, body, dict(headers))
        return connection

    def read(self, connection):
        response = connection.getresponse()
        response.text = response.read().decode()
        return response

    def call(self, *args, **kwargs):
        with contextlib.closing(self.send(*args, **kwargs)) as connection:
            return self.read(connection)

    def raw(self, data, path="/echo"):
        client = socket.create_connection(("127.0.0.1", self.port(path)), harness.WAIT_S)
        self.addCleanup(client.close)
        client.sendall(data)
        return client

    def response_of(self, client):
        response = http.client.HTTPResponse(client)
        response.begin()
        response.text = response.read().decode()
        return response

    def assert_refused(self, response, status, cause):
        self.assertEqual((response.status, response.getheader("Content-Type")), (status, "application/json"))
        error = json.loads(response.text)
        self.assertEqual(error["error_code"], status)
        self.assertIn(cause, error["message"])

    def stored(self):
        return self.cli(self.server, "consume", "t", "--from", "beginning", "--until-end").out.split()

    def wait_connections(self, listener, count):
        self.server.wait_metric(f'streamit_http_api_connections{{listener="{listener}"}}', count)
