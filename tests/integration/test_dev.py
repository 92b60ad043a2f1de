#!/usr/bin/env tests/python
"""`streamit dev`: nodes without a configuration file, which end with the command."""

import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import grpc_client
import guides
import harness
import receiver

READ_ALL = ("--from", "beginning", "--until-end")

# A prefix for a command: it gets a network of its own, where all ports are free.
LOOPBACK_UP = """
import fcntl, os, socket, struct, sys
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
fcntl.ioctl(socket.socket(), SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
os.execvp(sys.argv[1], sys.argv[1:])
"""
OWN_NETWORK = ("unshare", "--net", "--map-root-user", sys.executable, "-c", LOOPBACK_UP)


def has_ended(pid):
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return True


def accepts(host, port):
    try:
        socket.create_connection((host, port)).close()
    except OSError:
        return False
    return True


def status_of(url, method, path, body=None, content_type="text/plain"):
    with contextlib.closing(http.client.HTTPConnection(url.split("/")[2], timeout=harness.WAIT_S)) as connection:
        connection.request(method, path, body, {"Content-Type": content_type})
        return connection.getresponse().status


class Dev(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.tmp = self.path("the user's files")
        os.mkdir(self.tmp)
        self.prefix = ()  # what stands before the command

    def spawn(self, *arguments):
        proxy = f"http://127.0.0.1:{harness.reserve_port()}"
        command = [*self.prefix, harness.CLI, "dev", "--kafka-port=0", f"--timeout-ms={harness.WAIT_S}s"]
        process = harness.spawn(
            [*command, *arguments],
            env={**os.environ, "TMPDIR": self.tmp, "http_proxy": proxy, "no_proxy": ""},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def start(self, *arguments):
        process = self.spawn("--json", *arguments)
        line = process.stdout.readline()
        if not line:
            errors = process.stderr.read()
            harness.skip_if_left_out(errors)
            self.fail(errors)
        return process, json.loads(line)

    def finish(self, process, status=0):
        """Wait for the end, check that no temporary folder is left, and return stderr."""
        _, errors = process.communicate(timeout=harness.WAIT_S)
        self.assertEqual(process.returncode, status, errors)
        self.assertEqual(os.listdir(self.tmp), [])
        return errors

    def use(self, state, *arguments, **more):
        return self.cli(state["environment"]["STREAMIT_SERVER"], *arguments, env=state["environment"], **more)

    def test_two_options_post_a_topic_to_a_url(self):
        target = receiver.Receiver()
        self.addCleanup(target.close)
        options = [f"--set=plugins.forwarder_http.{option}" for option in (f"url={target.url}", "topics=orders")]
        dev, state = self.start(*options)

        self.use(state, "topic", "create", "orders")
        self.use(state, "produce", "orders", data=b'{"total":495}\n')
        self.assertEqual(target.wait_values(1), [{"total": 495}])
        dev.send_signal(signal.SIGINT)
        self.finish(dev)

    def test_the_printed_instructions_work(self):
        port = harness.reserve_port()
        dev = self.spawn("--kafka-port", port, "--user", "alice:a:b")
        text = ""
        for line in dev.stdout:
            text += line
            if "is ready" in line:
                break
        self.assertIn(f"bootstrap.servers=127.0.0.1:{port}\n", text)

        settings = [f"-X{setting}" for setting in re.findall(r"^  ([a-z.]+=.*)", text, re.M)]
        kcat = ["kcat", "-P", "-t", "new", *settings, "-Xsasl.password=a:b"]
        subprocess.run(kcat, input=b"hello\n", check=True, timeout=harness.WAIT_S)

        script = "".join(re.findall(r"export .*\n", text)) + '"$0" "$@"'
        self.assertEqual(
            subprocess.check_output(["sh", "-c", script, harness.CLI, "consume", "new", *READ_ALL]), b"hello\n"
        )

        server = re.search(r"STREAMIT_SERVER='(.*)'", text).group(1)
        self.error(self.cli(server, "topic", "list", status=1), "UNAUTHENTICATED")
        dev.terminate()
        self.assertEqual(self.finish(dev), "")

    def test_the_guide_for_mqtt(self):
        port = str(harness.reserve_port())
        start, use = (guides.block("mqtt.md", "sh", index).replace("1883", port) for index in range(2))
        self.assertEqual(start.split()[:2], ["streamit", "dev"])
        dev, state = self.start(*start.split()[2:])

        path = os.path.dirname(harness.CLI) + os.pathsep + os.environ["PATH"]
        env = {**os.environ, **state["environment"], "PATH": path}
        out = subprocess.check_output(["sh", "-e", "-c", use], env=env, text=True, timeout=harness.WAIT_S)
        self.assertEqual(out, guides.block("mqtt.md", "text"))
        dev.terminate()
        self.finish(dev)

        config = harness.with_plugins(self.folder, guides.block("mqtt.md", "cfg"))
        self.assertEqual(self.daemon("--config", config, "--check").status, 0)

    def test_a_cluster_keeps_its_data_after_ctrl_c_and_kill(self):
        folder = ("--data-dir", self.path("new", "data"))
        dev, state = self.start("--nodes", 3, "--user", "admin:one", *folder)
        self.use(state, "topic", "create", "t", "--replication", "3")
        self.use(state, "produce", "t", data=b"kept\n")
        self.assertIn("IN_USE: another process uses the data folder", self.finish(self.spawn(*folder), 1))

        for number, status in (signal.SIGINT, 0), (signal.SIGKILL, -signal.SIGKILL):
            os.killpg(dev.pid, number)
            self.finish(dev, status)
            dev, state = self.start("--user", "admin:one", *folder)
            self.assertEqual(len(state["nodes"]), 3)
            self.assertEqual(self.use(state, "consume", "t", *READ_ALL).out, "kept\n")

        dev.terminate()
        self.finish(dev)
        self.assertIn("created with --nodes 3", self.finish(self.spawn("--nodes", 2, *folder), 1))
        self.assertIn("admin needs the password", self.finish(self.spawn("--user", "admin:two", *folder), 1))
        self.assertIn("was used with --user", self.finish(self.spawn(*folder), 1))

    def test_only_data_that_is_kept_is_synced(self):
        for arguments, policy, source, synced in (
            ((), "onroll", "node", 0),
            (("--set", "broker.flush_policy=commit"), "commit", "default", 1),
            (("--data-dir", self.path("data")), "commit", "default", 1),
        ):
            with self.subTest(arguments):
                dev, state = self.start(*arguments)
                self.use(state, "topic", "create", "t")
                self.assertRegex(self.use(state, "topic", "describe", "t").out, f"flush.policy +{policy} +{source}")
                with grpc_client.Client(state["environment"]["STREAMIT_SERVER"]) as client:
                    row = client.produce("t", 0, [b"x"], acks=grpc_client.pb.ACKS_QUORUM)
                self.assertEqual(row.replicas_synced, synced)
                dev.terminate()
                self.finish(dev)

    def test_secrets_are_not_in_the_list_of_processes(self):
        Path(self.path("password")).write_text("of a file\n")
        users = ["--user", "admin:HIDDEN", f"--user=a:file:{self.path('password')}", "--user=b:env:http_proxy"]
        hook = [f"--set=plugins.forwarder_http.{option}" for option in ("url=http://127.0.0.1:1/HIDDEN", "topics=t")]
        dev, state = self.start("--interactive", *users, *hook)

        for pid in dev.pid, state["nodes"][0]["pid"]:
            self.assertNotIn(b"HIDDEN", Path(f"/proc/{pid}/cmdline").read_bytes())
        for user, password in ("admin", "HIDDEN"), ("a", "of a file"):
            login = {"STREAMIT_USER": user, "STREAMIT_PASSWORD": password, "STREAMIT_PASSWORD_FILE": ""}
            self.use({"environment": {**state["environment"], **login}}, "login")
        self.finish(dev)

    def test_a_forgotten_user_does_not_open_the_data(self):
        folder = ("--data-dir", self.path("data"), "--interactive")
        self.finish(self.start("--user", "admin:one", *folder)[0])
        self.assertIn("was used with --user", self.finish(self.spawn(*folder), 1))

    def test_a_configuration_of_the_user_is_kept(self):
        os.mkdir(self.path("data"))
        with open(self.path("data/node1.cfg"), "w+", encoding="utf-8") as file:
            print("node: { };", file=file, flush=True)
            dev = self.spawn("--data-dir", self.path("data"), "--interactive")
            self.assertIn("node1.cfg would be replaced", self.finish(dev, 1))
            self.assertEqual(os.path.getsize(file.name), file.tell())

    def test_nothing_outlives_the_command(self):
        for number, status in (signal.SIGTERM, 0), (signal.SIGHUP, -signal.SIGHUP), (signal.SIGKILL, -signal.SIGKILL):
            # Under nohup, the command would inherit that SIGHUP is ignored.
            before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
            dev, state = self.start("--nodes", 2)
            signal.signal(signal.SIGHUP, before)

            os.killpg(dev.pid, number)
            self.finish(dev, status)
            self.assertEqual([node for node in state["nodes"] if not has_ended(node["pid"])], [])

    def test_the_end_of_the_last_node_ends_the_command(self):
        dev, state = self.start()
        os.kill(state["nodes"][0]["pid"], signal.SIGKILL)
        self.assertIn("node 1 ended with signal 9", self.finish(dev, 1))

    def test_commands_kill_and_start_a_node(self):
        dev, state = self.start("--nodes", 3, "--interactive")

        # The commands that the console offers must not name the Kafka ports.
        console = http.client.HTTPConnection(state["nodes"][0]["console"].split("/")[2], timeout=harness.WAIT_S)
        self.addCleanup(console.close)
        console.request("GET", "/console/cluster")
        shown = [f"127.0.0.1:{node['port']}" for node in json.load(console.getresponse())["nodes"]]
        self.assertCountEqual(shown, [node["grpc"] for node in state["nodes"]])

        def send(command):
            print(command, file=dev.stdin, flush=True)
            response = json.loads(dev.stdout.readline())
            return response.get("error") or [node["state"] for node in response["nodes"]]

        # The first node has founded the cluster, so this works only if the others have their votes.
        self.assertEqual(send("kill 1"), ["down", "up", "up"])
        self.use(state, "topic", "create", "t", "--replication", "2", "--if-not-exists")
        self.assertEqual(send("start 1"), ["up", "up", "up"])
        self.assertEqual(send("stop 2"), ["up", "down", "up"])
        self.assertIn("from 1 to 3", send("kill 4"))
        self.assertIn('found "jump"', send("jump"))
        self.finish(dev)

    def test_the_usual_ports_leave_that_of_kafka_connect_free(self):
        if subprocess.run([*OWN_NETWORK, "true"], capture_output=True, check=False).returncode != 0:
            self.skipTest("this user cannot create a network namespace")
        self.prefix = OWN_NETWORK
        dev, state = self.start("--interactive", "--nodes", 2, "--kafka-port", 9092)

        # Kafka Connect listens on 8083.
        ports = [sorted(map(int, re.findall(r"127\.0\.0\.1:(\d+)", json.dumps(node)))) for node in state["nodes"]]
        self.assertEqual(ports, [[8080, 8081, 8082, 8084, 9090, 9092], [8180, 8181, 8182, 8184, 9190, 9192]])
        self.finish(dev)

    def test_a_port_in_use_is_named(self):
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            for option in "--kafka-port", "--http-port", "--registry-port", "--set=plugins.metrics_prom.port":
                self.assertIn(f"IN_USE: port {port} is in use", self.finish(self.spawn(f"{option}={port}"), 1))

    def test_the_ports_of_the_http_services(self):
        http_port, registry_port = harness.reserve_port(), harness.reserve_port()
        ports = ("--http-port", http_port, "--registry-port", registry_port)
        dev, state = self.start("--interactive", "--nodes", 2, *ports, "--set=plugins.http_records.records_max=1")
        first, second = state["nodes"]
        self.assertEqual((first["http"], first["registry"]), tuple(f"http://127.0.0.1:{port}" for port in ports[1::2]))

        two = b'{"records":[{"value":""},{"value":""}]}'
        for node in first, second:
            self.assertEqual(status_of(node["http"], "POST", "/topics/new", b"x"), 200)
            self.assertEqual(status_of(node["http"], "POST", "/topics/new", two, "application/vnd.kafka.v2+json"), 413)
            self.assertEqual(status_of(node["registry"], "GET", "/subjects"), 200)
        self.assertEqual(self.finish(dev), "")

        same = self.spawn("--http-port", http_port, "--registry-port", http_port)
        self.assertIn(f"port {http_port} is given to two listeners: change --http-port", self.finish(same, 1))

    def test_a_port_in_use_on_ipv6_alone_is_named(self):
        if not harness.has_ipv6():
            self.skipTest("this machine has no IPv6")
        port = harness.reserve_port()
        with socket.create_server(("::1", port), family=socket.AF_INET6):
            self.assertIn(f"IN_USE: port {port} is in use", self.finish(self.spawn(f"--kafka-port={port}"), 1))

    def test_every_port_is_printed_and_only_on_localhost(self):
        second = ("--set=plugins.second.file=transport_kafka.so", "--set=plugins.second.port=0")
        dev, state = self.start("--nodes", 2, "--interactive", *second)

        for node in state["nodes"]:
            self.assertEqual(len(node["other_ports"]), 2, "the ports for peers and of the second listener")
            for address in (
                node["kafka"],
                node["grpc"],
                node["console"],
                node["http"],
                node["registry"],
                *node["other_ports"],
            ):
                self.assertIn("127.0.0.1:", address)
                port = int(address.rpartition(":")[2])
                self.assertTrue(accepts("127.0.0.1", port), address)
                self.assertEqual(accepts("::1", port), harness.has_ipv6(), address)
                self.assertFalse(accepts("127.0.0.2", port), address)

        # A reload must not take the default of the host for a change.
        changes = self.use(state, "reload", "--json").json["changes"]
        self.assertEqual({change["action"] for change in changes}, {"unchanged"})
        self.assertEqual(self.finish(dev), "")

    def test_a_port_is_open_to_the_network_only_on_request(self):
        port = harness.reserve_port()
        dev, _ = self.start("--interactive", "--kafka-port", port, "--set=plugins.transport_kafka.host=0.0.0.0")
        self.assertTrue(accepts("127.0.0.2", port))
        self.assertRegex(self.finish(dev), rf"^warning: node 1 listens on 0.0.0.0:{port}, which other machines.*\n$")

    def test_a_plugin_that_opens_a_port_to_the_network_is_refused(self):
        plugin = f"--set=plugins.own.file={harness.BUILD}/tests/plugins/own_socket.so"
        udp = "--set=plugins.own.udp=true"
        for options, kind in ((), ""), ((udp, f"--set=plugins.own.port={harness.reserve_port()}"), "udp:"):
            errors = self.finish(self.spawn("--interactive", plugin, *options), 1)
            self.assertRegex(errors, rf"a plugin of node 1 listens on {kind}0.0.0.0:\d+, which other machines")

        # A plugin that only sends datagrams has such a socket too.
        self.assertIn("warning: node 1 listens on udp:0.0.0.0:", self.finish(self.spawn("--interactive", plugin, udp)))

    def test_ports_are_found_without_netlink(self):
        library = f"{harness.BUILD}/tests/libno_netlink.so"
        self.prefix = ("env", f"LD_PRELOAD={library}", "ASAN_OPTIONS=verify_asan_link_order=0")
        self.test_every_port_is_printed_and_only_on_localhost()
        self.test_a_port_is_open_to_the_network_only_on_request()

    def test_wrong_options_are_named(self):
        for option, status, message in (
            ("--nodes=0", 2, "--nodes: expected"),
            ("--user=alice", 2, "NAME:PASSWORD"),
            ("--user=alice:env:NOT_SET", 2, "its variable or file is empty"),
            ("--set=node.node_id=2", 2, "node.node_id cannot be set"),
            ("--set=broker.no_such_option=1", 1, "no_such_option"),
            ("--set=plugins.no_such_plugin.x=1", 1, "no_such_plugin.so"),
            ("--data-dir=/dev/null/data", 1, "cannot create /dev/null/data"),
        ):
            self.assertIn(message, self.finish(self.spawn(option), status))


if __name__ == "__main__":
    harness.main()
