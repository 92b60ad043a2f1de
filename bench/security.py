#!/usr/bin/python3
"""What security costs: bench/security.py [--gb N] [--clients N] [--rounds N] [--dir FOLDER] [--only-oauth]

One node serves TLS and plain connections on the same port. Each figure is the median of several rounds. The clients run on the same
machine, so their share of the encryption counts too. STREAMIT_BUILD says which programs are used.
"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import resource
import selectors
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
sys.path[:0] = [os.path.join(ROOT, "tests", folder) for folder in ("lib", "kafka")]
import certificates  # noqa: E402  (needs the path above)
import harness  # noqa: E402
import http2  # noqa: E402
import kafka_wire  # noqa: E402
import oidc  # noqa: E402
from test_security import PASSWORD, SHA_256, Wire  # noqa: E402

SIZE = 1000
SERVING = http2.message(b"\x08\x01")
HEALTH_CHECK = (http2.PREFACE + http2.settings()
                + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, http2.request("/grpc.health.v1.Health/Check"))
                + http2.frame(http2.DATA, http2.END_STREAM, 1, http2.message(b"")))


def run(node, *words, env=None):
    return json.loads(subprocess.run([harness.CLI, "--server", node.server, "--json", *map(str, words)], check=True, capture_output=True,
                                     env=env).stdout)


def row(name, value):
    print(f"| {name} | {value} |", flush=True)


def fetch(node, ca, args):
    run(node, "create-topic", "--name", "t", "--partitions", 1)
    run(node, "bench", "produce", "--topic", "t", "--size", SIZE, "--count", int(args.gb * 1e9 / SIZE), "--acks", "leader")
    os.sync()
    rounds = [[run(node, *options, "bench", "consume", "--topic", "t")["mb_per_s"] for options in ([], ["--tls-ca", ca.file])]
              for _ in range(args.rounds)]
    plain, tls = map(statistics.median, zip(*rounds))
    row("fetch with TLS, compared with plain", f"{100 * tls / plain:.0f} % ({tls:,.0f} of {plain:,.0f} MB/s)")


def first_call(client):
    """Handshake and one call. Yields when it has to wait for the node."""
    def waiting(step, *args):
        while True:
            try:
                return step(*args)
            except ssl.SSLWantReadError:
                yield

    yield from waiting(client.do_handshake)
    client.sendall(HEALTH_CHECK)
    got = b""
    while SERVING not in got:
        got += (yield from waiting(client.recv, 4096)) or sys.exit("the node has closed a connection")


def connect_all(server, ca, pair, clients):
    """All at once. Returns the time when the last one had its answer."""
    host, _, port = server.rpartition(":")
    context = ca.context(pair)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(clients):
            client = stack.enter_context(context.wrap_socket(socket.create_connection((host, port)), server_hostname=host,
                                                             do_handshake_on_connect=False))
            client.setblocking(False)
            call = first_call(client)
            if not next(call, True):
                selector.register(client, selectors.EVENT_READ, call)
        while selector.get_map():
            for key, _ in selector.select(60) or sys.exit("the node does not answer"):
                if next(key.data, True):
                    selector.unregister(key.fileobj)
        return time.monotonic()


def restart(node, ca, pair, clients):
    """Seconds from the start of the node until all clients have an answer. They need more CPU than the node, so they use all cores."""
    cores = len(os.sched_getaffinity(0))
    node.stop()
    with concurrent.futures.ProcessPoolExecutor(cores) as pool:
        begun = time.monotonic()
        node.start()
        shares = [pool.submit(connect_all, node.server, ca, pair, len(range(i, clients, cores))) for i in range(cores)]
        return max(share.result() for share in shares) - begun


def reconnect(node, ca, args):
    for name, pair in (("TLS", None), ("mutual TLS", ca.client("alice"))):
        took = statistics.median(restart(node, ca, pair, args.clients) for _ in range(args.rounds))
        row(f"{args.clients:,} clients with {name} reconnect after a restart", f"{took:.2f} s")


def null_call(folder, ca, args, by):
    """FindLeader, one at a time, with TLS, on two nodes in turns. All 1,000 rules are the caller's, and half of them are prefixes."""
    folder = tempfile.mkdtemp(dir=folder)
    config, root = os.path.join(folder, "auth.cfg"), ca.client("root")
    with open(config, "w", encoding="utf-8") as file:
        file.write(harness.read(harness.CONFIG).decode().replace("plugins: {", 'plugins: { auth_acl: { superusers = [ "Cert:root" ]; };'))
    sets = ca.sets("transport_grpc", client_certificate="accept")
    nodes = [harness.Node(folder, "open", sets).start(), harness.Node(folder, "secured", [*sets, "broker.auth=auth_acl"], config).start()]
    tls = {"STREAMIT_TLS_CA": ca.file}
    admin = {**tls, "STREAMIT_TLS_CERTIFICATE": root.certificate, "STREAMIT_TLS_KEY": root.key, "STREAMIT_NEW_PASSWORD": "a password"}
    principal, own = {"token": ("User:alice", {"STREAMIT_USER": "alice", "STREAMIT_PASSWORD": "a password"}),
                      "certificate": ("Cert:alice", dict(zip(("STREAMIT_TLS_CERTIFICATE", "STREAMIT_TLS_KEY"), ca.client("alice"))))}[by]
    callers = [tls, {**tls, **own}]
    for node in nodes:
        run(node, "create-topic", "orders.501.eu", env=admin)
    run(nodes[1], "user", "create", "alice", env=admin)
    run(nodes[1], "acl", "add", "--principal", principal, "--allow", "read", *(f"--topic=orders.{i}{'.*' * (i % 2)}" for i in range(1000)), env=admin)
    took = [[], []]
    for turn in range(20 * args.rounds):
        for i in (turn % 2, 1 - turn % 2):
            command = [os.path.join(harness.BUILD, "bench", "raw_call"), nodes[i].server, "orders.501.eu", "1000"]
            took[i].append(json.loads(subprocess.run(command, env=callers[i], check=True, capture_output=True).stdout)["p50_us"])
    for node in nodes:
        node.kill()
    ratio = statistics.median(secured / plain for plain, secured in zip(*took))
    row(f"a null call with a {by}, 1,000 rules and the audit log, compared with none", f"{ratio:.3f} times {statistics.median(took[0]):.0f} us")


def fetch_p50_us(wire):
    """The median of 500 fetches of one record. The client neither encodes nor decodes, so that its own time hides little."""
    rows = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 2 * SIZE}]}]
    request, took = kafka_wire.encode_request("Fetch", 11, {"replica_id": -1, "topics": rows}), []
    for _ in range(500):
        begun = time.perf_counter()
        wire.socket.sendall(request)
        response = wire.receive_frame()
        took.append(time.perf_counter() - begun)
        assert len(response) > SIZE
    return statistics.median(took) * 1e6


def oauth_fetch(folder, args):
    """Without TLS, on one node. Each turn has new connections in another order, so that no mechanism keeps one thread of the node."""
    config, keys = os.path.join(folder, "oidc.cfg"), os.path.join(folder, "keys.json")
    with open(keys, "w", encoding="utf-8") as file:
        json.dump({"keys": [oidc.jwk("rsa")]}, file)
    with open(config, "w", encoding="utf-8") as file:
        file.write(harness.read(harness.CONFIG).decode().replace(
            "plugins: {", 'plugins: { auth_acl: { superusers = [ "Oidc:root" ]; allow_plaintext = true; };'))
    node = harness.Node(folder, "oidc", ["broker.auth=auth_oidc"], oidc.with_plugin(config, "bench", f'jwks_file = "{keys}";')).start()
    root, app = (oidc.token("bench", "rsa", "RS256", sub=name) for name in ("root", "app"))
    took = {SHA_256: [], "OAUTHBEARER": []}
    try:
        for command in ("create-topic t", f"produce t --size {SIZE} --count 1", "user create app",
                        *(f"acl add --principal {kind}:app --allow read --topic t" for kind in ("User", "Oidc"))):
            run(node, "--allow-plaintext", *command.split(), env={"STREAMIT_TOKEN": root, "STREAMIT_NEW_PASSWORD": PASSWORD})
        for turn in range(12 * args.rounds):
            for mechanism in sorted(took, reverse=turn % 2 == 1):
                with Wire(node.kafka) as wire:
                    if mechanism == SHA_256:
                        wire.login("app", mechanism=mechanism)
                    else:
                        wire.handshake(mechanism)
                        wire.token(oidc.sasl_message(app))
                    took[mechanism].append(fetch_p50_us(wire))
    finally:
        node.kill()
    ratio = statistics.median(oauth / scram for scram, oauth in zip(*took.values()))
    row("p50 of a Kafka fetch with OAUTHBEARER, compared with SCRAM", f"{ratio:.3f} times {statistics.median(took[SHA_256]):.0f} us")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gb", type=float, default=1, help="size of the topic that is fetched")
    parser.add_argument("--clients", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", help="folder for the data")
    parser.add_argument("--only-oauth", action="store_true", help="measure only the fetch with OAUTHBEARER")
    args = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print("| what | figure |\n| --- | --- |")
    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=args.dir) as folder:
        oauth_fetch(folder, args)
        if args.only_oauth:
            return
        ca = certificates.Authority(os.path.join(folder, "ca"))
        node = harness.Node(folder, sets=ca.sets("transport_grpc", tls="accept", client_certificate="accept")).start()
        try:
            reconnect(node, ca, args)
            fetch(node, ca, args)
        finally:
            node.kill()
        for by in ("certificate", "token"):
            null_call(folder, ca, args, by)


if __name__ == "__main__":
    main()
