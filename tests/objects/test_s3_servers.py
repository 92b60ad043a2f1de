#!/usr/bin/env tests/python
"""objects_s3 with real servers. The arguments name the classes to run: Radosgw, Minio, SeaweedFs."""

import glob
import os
import random
import shutil
import subprocess
import tempfile
import unittest

import certificates
import harness
import http_proxy
import object_driver
import s3

DATA = random.Random(1).randbytes(3 << 20)


class AnyServer:
    """The tests of all servers. They share one server, and each has its own prefix."""

    SERVER = CHECKSUM = None
    OUTAGES = ["bucket=missing"]

    @classmethod
    def setUpClass(cls):
        folder = tempfile.mkdtemp(prefix="streamit-s3-")
        cls.addClassCleanup(shutil.rmtree, folder)
        cls.server = cls.SERVER(folder).start()
        cls.addClassCleanup(cls.server.stop)

    def start(self, env=(), **more):
        return self.store("objects_s3", self.server.options(prefix=self._testMethodName, **more), env)

    def proxy(self, tls=None):
        proxy = http_proxy.Proxy(self.server.endpoint, tls)
        self.addCleanup(proxy.down)
        return proxy

    def all_fail(self, store, text):
        for verb, key in (("get", "a"), ("list", ""), ("remove", "a"), ("put", "a")):
            result = store.call(verb, key, b"1")
            self.fails(result, text)
            self.assertNotIn(self.server.secret, result.message + store.log())

    def test_conformance(self):
        wrong = s3.write_credentials(self.path("wrong"), self.server.key, "wrong")
        sets = [
            f"--set={key}={value}" for key, value in self.server.options(prefix="suite/of", list_page_keys=25).items()
        ]
        outages = [f"endpoint=http://127.0.0.1:{harness.reserve_port()}", f"credentials_file={wrong}", *self.OUTAGES]
        done = subprocess.run(
            [
                os.path.join(harness.BUILD, "bin", "streamit-conform"),
                object_driver.plugin_file("objects_s3"),
                *sets,
                "--dir",
                self.folder,
                "--seed",
                str(harness.seed()),
                *(f"--outage={outage}" for outage in outages),
            ],
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertRegex(done.stdout, r"SKIP objects.power_loss.*\n\d+ passed, 0 failed, 1 skipped\n$")

    def test_probe_and_foreign_objects(self):
        store = self.start()
        self.ok(store.call("put", "a/b", DATA))
        self.assertIn(self.CHECKSUM, store.log())
        self.assertEqual(self.server.objects(self._testMethodName), {f"{self._testMethodName}/a/b": len(DATA)})
        self.assertEqual(self.server.request("GET", f"/{self._testMethodName}/a/b"), (200, DATA))
        for name in ("a%20b", "a%01b"):
            self.assertEqual(self.server.request("PUT", f"/{self._testMethodName}/{name}", b"1")[0], 200)
        self.assertEqual(self.listed(store), [("a/b", len(DATA))])

    def test_wrong_key(self):
        for key, secret, text in (
            (self.server.key, self.server.secret + "x", "the secret key in `credentials_file` is wrong"),
            ("UNKNOWN", self.server.secret, "the access key in `credentials_file` is unknown"),
        ):
            self.all_fail(self.start(credentials_file=s3.write_credentials(self.path(key), key, secret)), text)

    def test_faults_of_the_network(self):
        proxy = self.proxy()
        store = self.start(endpoint=proxy.endpoint)
        self.ok(store.call("put", "a", DATA))
        for kind, text in (
            ("flip_request", "HTTP 400"),
            ("cut_request", "connection broke"),
            ("status", "HTTP 503 SlowDown"),
        ):
            proxy.fault(kind, method="PUT", times=None)
            self.fails(store.call("put", kind, DATA), text)
            proxy.clear()
            self.fails(store.call("get", kind), "no such object", "NOT_FOUND")
        for verb, key in (("get", "a"), ("list", "")):
            proxy.fault("cut_response")
            self.fails(store.call(verb, key), "connection broke")
        proxy.fault("flip_response")
        self.assertNotEqual(
            self.ok(store.call("get", "a")), DATA[: 1 << 20], "only the broker's checksums can find this"
        )
        delay = proxy.fault("delay", method="PUT")
        late = store.begin("put", "late", b"1")
        harness.until("the put is delayed", lambda: delay.hits)
        store.cancel(late)
        self.fails(store.wait(late), "cancelled", "CANCELLED")
        proxy.clear()
        harness.until("the cancelled put arrives", lambda: self.server.objects(f"{self._testMethodName}/late"))
        proxy.down()
        self.all_fail(store, f"^{proxy.endpoint}/.*the server is down, or `endpoint` is wrong")
        proxy.up()
        before = proxy.requests["GET"], proxy.bytes_down
        self.assertEqual(self.ok(store.call("get", "a", pos=5, length=1000)), DATA[5:1005])
        self.assertEqual((proxy.requests["GET"], proxy.bytes_down), (before[0] + 1, before[1] + 1000))


class Radosgw(AnyServer, object_driver.ObjectStoreCase):
    SERVER, CHECKSUM = s3.Radosgw, "SHA-256"

    def test_wrong_bucket(self):
        self.all_fail(self.start(bucket="missing"), "/missing/.*the bucket does not exist")

    def test_wrong_clock(self):
        library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
        # Without the last two settings, libfaketime ends each timed wait at once, and the stop can miss its deadline.
        clock = {
            "LD_PRELOAD": library,
            "FAKETIME": "-2h",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }
        self.all_fail(self.start(clock), "the clocks of this node and the server")

    def test_bucket_in_the_host_name(self):
        store = self.start(endpoint=f"http://localhost:{self.server.port}", path_style=False)
        self.ok(store.call("put", "a", b"1"))
        self.assertEqual(self.listed(store), [("a", 1)])

    def test_tls(self):
        ca, other = certificates.Authority(self.path("ca")), certificates.Authority(self.path("other"))
        proxy = self.proxy(ca.node())
        store = self.start(endpoint=proxy.endpoint, tls_ca=ca.file)
        self.ok(store.call("put", "a", DATA))
        self.assertEqual(self.ok(store.call("get", "a", length=len(DATA))), DATA)
        self.assertEqual(proxy.connections, 1)
        for more in (
            {"endpoint": proxy.endpoint, "tls_ca": other.file},
            {"endpoint": proxy.endpoint},
            {"endpoint": self.proxy(ca.node(2, "elsewhere")).endpoint, "tls_ca": ca.file},
        ):
            self.fails(self.start(**more).call("get", "a"), "certificate is not trusted; check `tls_ca`")
        self.fails(
            self.start(endpoint=self.server.endpoint.replace("http", "https")).call("get", "a"), "`endpoint` is wrong"
        )

    def test_rotation_of_the_key(self):
        self.server.add_key("OLD", "old-secret")
        file = s3.write_credentials(self.path("credentials"), "OLD", "old-secret")
        store = self.start(credentials_file=file)
        self.ok(store.call("put", "a", b"1"))
        self.server.remove_key("OLD")
        self.fails(store.call("get", "a"), "access key in `credentials_file` is unknown")
        s3.write_credentials(file, self.server.key, self.server.secret)
        self.ok(store.call("put", "b", DATA))
        self.assertEqual(self.ok(store.call("get", "b", length=len(DATA))), DATA)

    def test_server_is_killed(self):
        store = self.start()
        self.ok(store.call("put", "a", b"1"))
        self.server.kill()
        try:
            self.all_fail(store, "the server is down")
        finally:
            self.server.start()
        self.assertEqual(self.ok(store.call("get", "a")), b"1")


@unittest.skipIf(s3.Minio.missing(), "MinIO is not tested: there is no program minio on the PATH")
class Minio(AnyServer, object_driver.ObjectStoreCase):
    SERVER, CHECKSUM = s3.Minio, "CRC-32C"

    def test_wrong_region(self):
        self.all_fail(self.start(region="eu-west-1"), "`region` is wrong; the server's region is us-east-1")


@unittest.skipIf(s3.SeaweedFs.missing(), "SeaweedFS is not tested: there is no program weed on the PATH")
class SeaweedFs(AnyServer, object_driver.ObjectStoreCase):
    SERVER, CHECKSUM = s3.SeaweedFs, "MD5"
    OUTAGES = []  # a put creates a missing bucket


if __name__ == "__main__":
    harness.main()
