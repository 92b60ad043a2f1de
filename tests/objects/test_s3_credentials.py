#!/usr/bin/env tests/python
"""The credentials of objects_s3 from the environment, and from a stand-in for STS and for the container and instance
endpoints."""

import datetime
import json
import os
import pathlib
import time
import urllib.parse

import certificates
import harness
from http_proxy import response
from scripted_s3 import CHECKSUMS, SECRET, TOKEN, Scripted, ScriptedS3Case, error, key_of, verifying

IDENTITY, ROLE = "the-identity+token=", "arn:aws:iam::1:role/a+b"
ROLES = "/latest/meta-data/iam/security-credentials/"
FULL_URI, RELATIVE_URI = "AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"
SOURCES = ("web_identity", "container", "instance")


class CredentialsCase(ScriptedS3Case):
    """`aws` issues `key` for `lifetime_s`. The S3 server accepts the keys in `valid`."""

    def setUp(self):
        super().setUp()
        self.key, self.valid, self.lifetime_s, self.fields = "FIRST", {"FIRST"}, 3600, {}
        self.aws, self.identity = self.stand_in(), pathlib.Path(self.path("identity"))
        self.identity.write_text(IDENTITY + "\n", encoding="ascii")
        self.server.script = (
            lambda request: verifying(*CHECKSUMS)(request)
            if key_of(request) in self.valid
            else error(400, "ExpiredToken")
        )
        self.env = {
            "AWS_ENDPOINT_URL_STS": self.aws.endpoint,
            "AWS_ROLE_ARN": ROLE,
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(self.identity),
            FULL_URI: f"{self.aws.endpoint}/v1/credentials",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(self.identity),
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.aws.endpoint + "/",
            "http_proxy": "http://127.0.0.1:1",
            "no_proxy": "",
            "NO_PROXY": "",
        }

    def stand_in(self, tls=None):
        aws = Scripted(tls)
        aws.script, aws.keeps_open = self.issue, False
        self.addCleanup(aws.down)
        self.addCleanup(self.released.set)
        return aws

    def issue(self, request):
        if request.method == "PUT" or request.path == ROLES:
            return response(200, IDENTITY.encode() if request.method == "PUT" else b"a+b\n")
        end = datetime.datetime.now(datetime.timezone(datetime.timedelta(hours=2))) + datetime.timedelta(
            seconds=self.lifetime_s
        )
        fields = {
            "AccessKeyId": self.key,
            "SecretAccessKey": SECRET,
            "Token": TOKEN,
            "Expiration": end.isoformat(),
            **self.fields,
        }
        if request.method == "GET":
            return response(200, json.dumps({"Code": "Success", **fields}).encode())
        fields["SessionToken"] = fields.pop("Token")
        text = "\n".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        return response(
            200,
            (
                '<AssumeRoleWithWebIdentityResponse xmlns="urn:sts"><AssumeRoleWithWebIdentityResult>'
                f"<Credentials>{text}</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
            ).encode(),
        )

    def using(self, source, env=(), starts=True, **more):
        """A store whose log and errors must have no secret at the end of the test."""
        options = {
            "endpoint": self.server.endpoint,
            "bucket": "bucket",
            **({"credentials": source} if source else {}),
            **more,
        }
        store = self.store("objects_s3", options, {**self.env, **dict(env)}, starts)
        self.addCleanup(
            lambda: [
                self.assertNotIn(secret[:10], store.log() + str(store.answers)) for secret in (SECRET, TOKEN, IDENTITY)
            ]
        )
        return store

    def signer(self, store):
        """The key of a call that must succeed."""
        self.ok(store.call("remove", "a"))
        self.assertEqual(self.server.seen[-1].headers["x-amz-security-token"], self.fields.get("Token", TOKEN))
        return key_of(self.server.seen[-1])


class Sources(CredentialsCase):
    def test_no_endpoint_is_asked_by_default(self):
        self.fails(
            self.using(None, starts=False).started,
            "no credentials: set credentials_file, or AWS_ACCESS_KEY_ID",
            "CONFIG",
        )
        self.env.update(AWS_ACCESS_KEY_ID="FIRST", AWS_SECRET_ACCESS_KEY=SECRET, AWS_SESSION_TOKEN=TOKEN)
        store = self.using(None)
        self.ok(store.call("reload"))
        self.assertEqual(self.signer(store), "FIRST")
        self.valid = {"KEY"}
        self.fails(store.call("remove", "a"), r"session token in the AWS_\* variables has expired")
        self.assertEqual(self.signer(self.using(None, credentials_file=self.credentials)), "KEY")
        self.assertEqual(self.aws.connections, 0)

    def test_bad_settings(self):
        for source, env, more, text in (
            ("static", {"AWS_SESSION_TOKEN": TOKEN + "\r\nX: 1"}, {}, "AWS_SESSION_TOKEN: the value has"),
            ("static", {}, {"credentials_endpoint": self.aws.endpoint}, "credentials_endpoint: it cannot be used"),
            ("instance", {}, {"credentials_file": self.credentials}, "credentials_file: it cannot be used"),
            ("instance", {"AWS_EC2_METADATA_DISABLED": "True"}, {}, "AWS_EC2_METADATA_DISABLED"),
            ("instance", {}, {"credentials_endpoint": "ftp://localhost"}, "credentials_endpoint: expected a URL"),
            ("web_identity", {"AWS_ROLE_ARN": ""}, {}, "needs the variables AWS_ROLE_ARN"),
            (
                "web_identity",
                {"AWS_WEB_IDENTITY_TOKEN_FILE": IDENTITY},
                {},
                "AWS_WEB_IDENTITY_TOKEN_FILE: No such file",
            ),
            (
                "container",
                {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": self.credentials},
                {},
                "TOKEN_FILE: expected one line",
            ),
            ("container", {FULL_URI: ""}, {}, "needs the variable"),
            ("container", {RELATIVE_URI: "@x.invalid/"}, {}, "must begin with /"),
            *(
                ("container", {FULL_URI: url}, {}, "FULL_URI: expected a URL")
                for url in (
                    "http://127.0.0.1.invalid/",
                    "http://127.0.0.1@192.0.2.1/",
                    "http://localhost/" + "x" * 3000,
                )
            ),
        ):
            with self.subTest(text):
                self.fails(self.using(source, env, starts=False, **more).started, text, "CONFIG")

    def test_default_addresses(self):
        """These stores get no call, so they fetch nothing."""
        self.env.update(AWS_ENDPOINT_URL_STS="", AWS_EC2_METADATA_SERVICE_ENDPOINT="")
        for source, env, address in (
            ("web_identity", {}, "sts.eu-west-1.amazonaws.com:443"),
            ("instance", {}, "169.254.169.254:80"),
            ("container", {RELATIVE_URI: "/v2"}, "169.254.170.2:80"),
            ("container", {FULL_URI: "http://[fd00:ec2::23]/v1"}, "[fd00:ec2::23]:80"),
        ):
            store = self.using(source, env, region="eu-west-1")
            harness.until(address, lambda: address in store.log())
            self.assertNotIn("the driver refuses", store.log())

    def test_the_driver_reaches_no_other_address(self):
        for host, text in (("127.0.0.2", "a connection"), ("ip6-loopback", "a DNS lookup")):
            store = self.using("instance", credentials_endpoint=f"https://{host}:{self.aws.port}")
            self.fails(store.call("remove", "a"), f"no credentials from {host}")
            self.assertIn(f"the driver refuses {text}", store.log())

    def test_web_identity(self):
        self.fields = {"Token": "t" * 8000, "Expiration": "2999-01-01T00:00:00Z"}
        self.assertEqual(self.signer(self.using("web_identity", {"AWS_ROLE_SESSION_NAME": "node-1"})), "FIRST")
        (request,) = self.aws.seen
        self.assertEqual((request.method, request.path), ("POST", "/"))
        self.assertEqual(
            dict(urllib.parse.parse_qsl(request.body.decode())),
            {
                "Action": "AssumeRoleWithWebIdentity",
                "Version": "2011-06-15",
                "RoleArn": ROLE,
                "RoleSessionName": "node-1",
                "WebIdentityToken": IDENTITY,
            },
        )

    def test_the_certificate_of_sts_is_verified(self):
        ca = certificates.Authority(self.path("ca"))
        sts, self.server = self.stand_in(ca.node(1)), self.stand_in(ca.node(2))
        self.answer(response(204))
        self.fails(
            self.using("web_identity", credentials_endpoint=sts.endpoint).call("remove", "a"),
            "no credentials from localhost.*certificate",
        )
        self.assertEqual(sts.seen, [])
        self.assertEqual(
            self.signer(self.using("web_identity", credentials_endpoint=sts.endpoint, tls_ca=ca.file)), "FIRST"
        )

    def test_container(self):
        self.signer(self.using("container", {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "unused"}))
        del self.env["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]
        self.signer(self.using("container", {"AWS_CONTAINER_AUTHORIZATION_TOKEN": "Basic abc"}))
        self.signer(self.using("container", {RELATIVE_URI: f"/v2/{IDENTITY}"}, credentials_endpoint=self.aws.endpoint))
        self.assertEqual(
            [(request.path, request.headers["Authorization"]) for request in self.aws.seen],
            [("/v1/credentials", IDENTITY), ("/v1/credentials", "Basic abc"), (f"/v2/{IDENTITY}", None)],
        )

    def test_instance_is_asked_once_for_many_calls(self):
        store = self.using("instance")
        for call in [store.begin(verb, "a", b"1") for verb in ("put", "remove") * 5]:
            self.ok(store.wait(call))
        self.assertEqual(
            [(request.method, request.path, request.headers["X-aws-ec2-metadata-token"]) for request in self.aws.seen],
            [("PUT", "/latest/api/token", None), ("GET", ROLES, IDENTITY), ("GET", ROLES + "a+b", IDENTITY)],
        )
        self.assertEqual(self.aws.seen[0].headers["X-aws-ec2-metadata-token-ttl-seconds"], "60")


class Renewal(CredentialsCase):
    def test_without_a_call_and_through_an_outage(self):
        self.lifetime_s, self.valid = 2, {"FIRST", "SECOND"}
        stores = [self.using(source) for source in SOURCES]
        self.assertEqual({self.signer(store) for store in stores}, {"FIRST"})
        self.aws.down()
        harness.until("the warnings", lambda: all("credentials_not_read" in store.log() for store in stores))
        self.assertEqual({self.signer(store) for store in stores}, {"FIRST"})
        self.key = "SECOND"
        self.aws.up()
        harness.until("the renewals", lambda: all(store.log().count("credentials_changed") == 2 for store in stores))
        self.assertEqual({self.signer(store) for store in stores}, {"SECOND"})

    def test_after_a_refusal(self):
        store, began = self.using("container"), time.monotonic()
        self.signer(store)
        self.valid = {"SECOND"}
        self.fails(store.call("remove", "a"), "session token in the role's credentials has expired")
        os.remove(self.identity)
        self.fails(store.call("remove", "a"), "no credentials from .*TOKEN_FILE: No such file")
        self.key = "SECOND"
        self.identity.write_text("rotated", encoding="ascii")
        self.assertEqual(self.signer(store), "SECOND")
        self.assertEqual(
            [request.headers["Authorization"] for request in self.aws.seen], [IDENTITY, IDENTITY, "rotated"]
        )
        self.assertGreaterEqual(time.monotonic() - began, 3, "at most one fetch a second")

    def test_a_request_is_repeated_only_once(self):
        def ever_new(request):
            self.key = f"KEY{len(self.aws.seen)}"
            return self.issue(request)

        self.aws.script = ever_new
        self.fails(self.using("container").call("remove", "a"), "ExpiredToken")
        self.assertEqual(list(map(key_of, self.server.seen)), ["KEY1", "KEY2"])

    def test_endpoint_that_is_down_at_the_start(self):
        self.aws.down()
        store = self.using("instance")
        self.fails(store.call("put", "a", b"1"), f"no credentials from 127.0.0.1:{self.aws.port}: .*connect")
        self.aws.up()
        harness.until("a put succeeds", lambda: store.call("put", "a", b"1").status == "OK")

    def test_endpoint_that_hangs(self):
        """It delays no call that has credentials, even if this node's clock says that they have expired."""
        self.lifetime_s = -3600
        self.aws.script = lambda request: self.issue(request) if len(self.aws.seen) == 1 else self.hang(request)
        store = self.using("container")
        self.signer(store)
        harness.until("a renewal hangs", lambda: len(self.aws.seen) > 1)
        self.assertEqual(self.signer(store), "FIRST")
        self.fails(self.using("instance", stall_timeout_ms=1000).call("get", "a"), "Timeout.*hop limit")
        store = self.using("web_identity")
        store.begin("put", "a", b"1")  # the stop ends it
        self.fails(store.call("get", "a", timeout_ms=50), "timed out after 50 ms", "TIMED_OUT")


class HostileAnswers(CredentialsCase):
    def refused(self, source, text):
        with self.subTest(source=source, text=text):
            store = self.using(source)
            self.fails(store.call("get", "a"), f"no credentials from .*{text}")
            self.assertEqual((store.stop(), self.server.seen), (0, []))

    def test_fields(self):
        for self.fields, text in (
            ({"AccessKeyId": ""}, "is missing"),
            ({"SecretAccessKey": SECRET * 99}, "too long"),
            ({"Token": TOKEN * 999}, "too long"),
            ({"Token": TOKEN + "\r\nX: 1"}, "the value has"),
            ({"Expiration": SECRET}, "not a time"),
            ({"Expiration": 1e99}, "not a time"),
        ):
            for source in ("web_identity", "container"):
                self.refused(source, text)

    def test_documents(self):
        def sts_error(code):
            return response(
                400,
                f"<ErrorResponse><Error><Code>{code}</Code><Message>{IDENTITY}</Message></Error></ErrorResponse>".encode(),
            )

        for source, data, text in (
            ("container", response(200, SECRET.encode()), "not a JSON object"),
            ("container", response(200, b"[" * 60000), "not a JSON object"),
            ("container", response(200, b" " * 70000), "larger than"),
            ("container", response(200, b"{}")[:-1], "partial"),
            ("container", response(302, headers={"Location": self.server.endpoint}), "HTTP 302"),
            ("web_identity", response(200, b'<!DOCTYPE a [<!ENTITY b "c">]><a/>'), "DOCTYPE"),
            ("web_identity", response(200), "not valid"),
            ("web_identity", sts_error(TOKEN), "refused the request"),
            ("web_identity", sts_error("ExpiredTokenException"), "token has expired"),
            ("instance", response(200, b"a\r\nX: 1"), "not a token"),
            ("instance", response(200, b"a" * 20000), "not a token"),
            ("instance", response(200, b"../../user-data"), "name of a role"),
            ("instance", response(200, b".."), "name of a role"),
            ("instance", response(200, b"a" * 200), "name of a role"),
            ("instance", response(403), "HTTP 403"),
        ):
            self.aws.script = lambda request, data=data: data
            self.refused(source, text)
        self.assertEqual(self.aws.seen[-1].method, "PUT", "IMDSv1 is not tried")
        self.aws.script = lambda request: response(404) if request.path == ROLES else self.issue(request)
        self.refused("instance", "no IAM role")


if __name__ == "__main__":
    harness.main()
