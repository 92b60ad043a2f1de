"""A node with TLS, users and rules, its gRPC callers, and the permission that each call needs."""

import base64
import json
import os
import queue
import urllib.error
import urllib.request

import certificates
import grpc_client
import harness
from grpc_client import grpc, pb

PASSWORD = "a secret password"
SERVICE = pb.DESCRIPTOR.services_by_name["StreamIt"]
DENIED, STRANGER = "PERMISSION_DENIED", "UNAUTHENTICATED"


def rule(principal, operation, resource, name="", deny=False):
    return pb.Acl(
        principal=principal,
        operation=f"ACL_{operation.upper()}",
        resource=f"RESOURCE_{resource.upper()}",
        name=name,
        deny=deny,
    )


def records(topic):
    return [{"topic": topic, "records": [{"value": b"x"}]}]


ROW = [{"topic": "secret"}]
ACLS = [rule("Cert:*", "all", "topic", "*")]
# Every call that needs a right: its request, and its action and name in the audit log.
CALLS = {
    "Produce": ({"partitions": records("secret")}, "write", "secret"),
    "ProduceStream": ({"id": 1, "partitions": records("secret")}, "write", "secret"),
    "Fetch": ({"partitions": ROW}, "read", "secret"),
    "FetchStream": ({"partitions": ROW}, "read", "secret"),
    "ListOffsets": ({"partitions": ROW}, "describe", "secret"),
    "DeleteRecords": ({"partitions": [{"topic": "own"}]}, "delete records", "own"),
    "UploadRecords": ({"partitions": [{"topic": "own"}]}, "upload records", "own"),
    "ListRemote": ({}, "list remote", None),
    "VerifyRemote": ({"topic": "own"}, "verify remote", "own"),
    "RestoreTopic": ({"name": "secret", "new_name": "own"}, "restore topic", "secret"),
    "CreateTopic": ({"name": "new"}, "create", "new"),
    "AlterTopic": ({"name": "own", "partitions": 2}, "alter", "own"),
    "DeleteTopic": ({"name": "own"}, "delete", "own"),
    "PreviewChange": ({"change": 2, "topic": "own"}, "delete", "own"),
    "DescribeTopic": ({"name": "secret"}, "describe", "secret"),
    "FindLeader": ({"topic": "missing"}, "describe", "missing"),
    "DescribeCluster": ({}, "describe", None),
    "ChangeCluster": ({"operation": 1, "node_id": 1}, "drain", "node 1"),
    "ListClients": ({}, "describe", None),
    "ListPlugins": ({}, "describe", None),
    "Reload": ({}, "reload", None),
    "PollAssignment": ({"group": "theirs", "topics": ["own"]}, "read", "theirs"),
    "Consume": ({"group": "theirs", "topics": ["own"]}, "read", "theirs"),
    "CommitOffsets": ({"group": "own", "partitions": [{"topic": "secret", "offset": 0}]}, "read", "secret"),
    "FetchOffsets": ({"group": "own", "partitions": ROW}, "describe", "secret"),
    "LeaveGroup": ({"group": "theirs", "member_id": "m"}, "read", "theirs"),
    "DescribeGroup": ({"group": "theirs"}, "describe", "theirs"),
    "AlterGroup": (
        {"group": "own", "config": [{"key": "share.retry.backoff.ms", "value": "1"}]},
        "alter_configs",
        "own",
    ),
    "FailedRecords": ({"group": "own", "topic": "secret", "action": 1}, "read", "secret"),
    "ResetOffsets": ({"group": "theirs", "topic": "own"}, "reset offsets", "theirs"),
    "DeleteGroup": ({"group": "own"}, "delete", "own"),
    "DeleteOffsets": ({"group": "own", "topic": "own"}, "delete", "own"),
    "EndTransaction": ({"transaction": {"id": "theirs"}}, "write", "theirs"),
    "DescribeTransaction": ({"id": "theirs"}, "describe", "theirs"),
    "AbortTransaction": ({"id": "theirs"}, "delete", "theirs"),
    "DescribeProducers": ({"topic": "secret"}, "read", "secret"),
    "CreateUser": ({"name": "admin", "password": PASSWORD, "replace": True}, "alter", "admin"),
    "DeleteUser": ({"name": "admin"}, "delete", "admin"),
    "ListUsers": ({}, "describe", None),
    "AddAcls": ({"acls": ACLS}, "create", "allow Cert:* all topic *"),
    "RemoveAcls": ({"acls": ACLS}, "delete", "allow Cert:* all topic *"),
    "ListAcls": ({}, "describe", None),
    "CheckAcls": ({"principal": "User:admin", "topic": "own"}, "describe", None),
    "AlterQuota": ({"name": "User:eve", "producer_byte_rate": -1}, "alter_configs", "quota principal User:eve"),
    "ListQuotas": ({}, "describe_configs", None),
}
FOR_ALL = {"InitProducer", "ListTopics", "ListGroups", "ListTransactions"}  # that have authenticated


def outcome(run):
    """The name of the error of a call or of its first row, or "OK"."""
    try:
        answer = run()
    except grpc.RpcError as error:
        return grpc_client.status_error(error)[0]
    answer = answer.results[0] if hasattr(answer, "results") else answer
    rows = getattr(answer, "partitions", None)
    return pb.ErrorCode.Name(rows[0].error.code) if hasattr(rows, "add") and rows else "OK"


class Caller(grpc_client.Client):
    token = None

    @property
    def options(self):
        return {
            "timeout": harness.WAIT_S,
            "metadata": [("authorization", f"Bearer {self.token}")] if self.token else [],
        }

    def call(self, method, /, **fields):
        """The first answer."""
        request = getattr(pb, SERVICE.methods_by_name[method].input_type.name)(**fields)
        if method == "Consume":  # it leaves the group when its requests end
            requests = queue.SimpleQueue()
            requests.put(request)
            try:
                return next(self.api.Consume(iter(requests.get, None), **self.options))
            finally:
                requests.put(None)
        answer = getattr(self.api, method)(iter([request]) if method == "ProduceStream" else request, **self.options)
        return next(answer) if method.endswith("Stream") else answer

    def code(self, method, /, **fields):
        return outcome(lambda: self.call(method, **fields))

    def login(self, user, password=PASSWORD):
        self.token = self.call("Login", user=user, password=password).token
        return self


class SecuredNodeCase(harness.TestCase):
    transport = ["plugins.transport_grpc.tls=accept"]

    def setUp(self):
        super().setUp()
        self.ca = certificates.Authority(self.path("ca"))
        self.password_file = self.write("password", PASSWORD + "\n")

    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def config(self, options="", superusers='"admin"', base=harness.CONFIG):
        plugin = f'auth_acl: {{ superusers = [ {superusers} ]; superuser_password_file = "{self.password_file}"; {options} }};'
        text = harness.read(base).decode().replace("plugins: {", f"plugins: {{ {plugin}", 1)
        return self.write("node.cfg", text.replace("broker: {", 'broker: { auth = "auth_acl";', 1))

    def secured(self, *sets, **kwargs):
        tls = self.ca.sets("transport_grpc", "metrics_prom", tls="accept", client_certificate="accept")
        node = self.node(
            config=self.config(**kwargs), sets=[*tls, "plugins.metrics_prom.tls=require", *self.transport, *sets]
        )
        node.https = self.ca.context()
        return node

    def caller(self, node, certificate=None, tls=True):
        caller = Caller(
            node, grpc_client.OWN_CONNECTION, self.ca.grpc(certificate and self.ca.client(certificate)) if tls else None
        )
        self.addCleanup(caller.close)
        return caller

    def populated(self, *sets, **kwargs):
        """A node, its superuser, and eve. She and Cert:app may use the topic and the group `own`."""
        node = self.secured(*sets, **kwargs).start()
        admin = self.caller(node).login("admin")
        admin.call("CreateUser", name="eve", password=PASSWORD)
        admin.call(
            "AddAcls",
            acls=[
                rule(who, *what, "own")
                for who in ("User:eve", "Cert:app")
                for what in (("read", "topic"), ("write", "topic"), ("read", "group"))
            ],
        )
        for topic in ("own", "secret"):
            admin.call("CreateTopic", name=topic)
        return node, admin, self.caller(node).login("eve")

    def with_groups(self, admin):
        rows = [{"topic": topic, "offset": 0} for topic in ("own", "secret")]
        for group in ("own", "theirs"):
            harness.until(
                "the offsets are committed", lambda: admin.code("CommitOffsets", group=group, partitions=rows) == "OK"
            )
        harness.until("the groups are loaded", lambda: admin.code("ListGroups") == "OK")

    def audit(self, node, **match):
        """Stop the node. @return the matching lines of its audit log"""
        if node.process:
            self.assertEqual(node.stop(), 0)
        lines = [json.loads(line) for line in harness.read(os.path.join(node.data_dir, "audit.log")).splitlines()]
        return [line for line in lines if match.items() <= line.items()]

    def get(self, node, path, user=None, password=PASSWORD, token=None, certificate=None, scheme="https", data=None):
        basic = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        headers = {"Authorization": f"Bearer {token}" if token else basic} if user or token else {}
        request = urllib.request.Request(f"{scheme}://{node.http}{path}", data, headers, method="GET")
        try:
            with urllib.request.urlopen(request, timeout=30, context=self.ca.context(certificate)) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()
