"""Real S3 servers for tests: Debian's radosgw, and MinIO and SeaweedFS if their programs are on the PATH.

    server = s3.Radosgw(self.path("s3")).start()      # with a bucket and a credentials file
    self.addCleanup(server.stop)
    server.config(prefix="test")                      # the text `objects_s3: { ... };` for a node's plugins
    server.options(endpoint=proxy.endpoint)           # the same options as a dict

A server takes seconds to start, so the tests of a program should share one, each with its own prefix.
"""

import json
import os
import secrets
import shutil
import subprocess
import urllib.parse
import uuid
from xml.etree import ElementTree

import harness


def write_credentials(path, key, secret, token=None):
    """Replace a credentials file atomically. Returns its path."""
    with open(path + ".new", "w", encoding="ascii") as file:
        file.write(
            f"aws_access_key_id = {key}\naws_secret_access_key = {secret}\n"
            + (f"aws_session_token = {token}\n" if token else "")
        )
    os.replace(path + ".new", path)
    return path


class Server:
    """What all servers offer. A subclass has PROGRAMS and _gateway, and may have _prepare."""

    PROGRAMS = ()

    @classmethod
    def missing(cls):
        """The programs that are not installed, as text; "" if the server can run."""
        return ", ".join(program for program in cls.PROGRAMS if not shutil.which(program))

    def __init__(self, folder):
        os.makedirs(folder, exist_ok=True)
        self.folder, self.port, self.bucket = folder, harness.reserve_port(), "streamit"
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self.key, self.secret = "STREAMITTEST", secrets.token_hex(20)
        self.credentials_file = write_credentials(os.path.join(folder, "credentials"), self.key, self.secret)
        self._env = dict(os.environ)
        self._processes, self._front = [], None

    def start(self):
        """Start the server and create the bucket. After kill(), start it again with its objects."""
        try:
            if not self._processes:
                self._prepare()
            self._front = self._spawn(*self._gateway())
            harness.until(lambda: f"{type(self).__name__} serves its bucket\n{self._log()}", self._is_ready)
        except BaseException:
            self.stop()
            raise
        return self

    def kill(self):
        """kill -9 of the process that serves S3."""
        self._front.kill()
        self._front.wait()

    def run_when_idle(self):
        """From now on, the process that serves S3 gets a core only if nothing else needs it."""
        for thread in os.listdir(f"/proc/{self._front.pid}/task"):
            os.sched_setscheduler(int(thread), os.SCHED_IDLE, os.sched_param(0))

    def stop(self):
        """End all processes. The objects are lost."""
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.wait()

    def options(self, **more):
        """The options of objects_s3."""
        return {"endpoint": self.endpoint, "bucket": self.bucket, "credentials_file": self.credentials_file, **more}

    def config(self, **more):
        """The group of objects_s3 in a configuration file."""
        return (
            "objects_s3: { "
            + "".join(f"{key} = {json.dumps(value)}; " for key, value in self.options(**more).items())
            + "};\n"
        )

    def request(self, method, path="", data=None):
        """A signed request that bypasses the plugin. `path` follows the bucket: "/key", or a sorted and escaped
        "?query". Returns status and body; the status is 0 without a response."""
        body = [] if data is None else ["--data-binary", "@-", "-H", "Content-Type: application/octet-stream"]
        out = subprocess.run(
            [
                "curl",
                "-q",
                "-s",
                "--noproxy",
                "*",
                "-m",
                str(harness.WAIT_S),
                "-X",
                method,
                "-w",
                "%{http_code}",
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-u",
                f"{self.key}:{self.secret}",
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
                *body,
                f"{self.endpoint}/{self.bucket}{path}",
            ],
            input=data or b"",
            stdout=subprocess.PIPE,
            check=False,
        ).stdout
        return int(out[-3:]), out[:-3]

    def objects(self, prefix=""):
        """{key: size} of the objects in the bucket whose keys begin with `prefix`."""
        found, token = {}, ""
        while token is not None:
            query = {"continuation-token": token} if token else {}
            status, body = self.request(
                "GET", "?" + urllib.parse.urlencode({**query, "list-type": 2, "prefix": prefix})
            )
            assert status == 200, body
            page = ElementTree.fromstring(body)
            found.update(
                {entry.findtext("{*}Key"): int(entry.findtext("{*}Size")) for entry in page.findall("{*}Contents")}
            )
            token = page.findtext("{*}NextContinuationToken") if page.findtext("{*}IsTruncated") == "true" else None
        return found

    def _prepare(self):
        """Start what the gateway needs."""

    def _is_ready(self):
        assert self._front.poll() is None, f"{type(self).__name__} has ended\n{self._log()}"
        return (
            self.request("PUT", data=b"")[0] in (200, 409)
            and self.request("PUT", "/ready", b"1")[0] == 200
            and self.request("DELETE", "/ready")[0] == 204
        )

    def _log(self):
        return harness.read(os.path.join(self.folder, "output"))[-3000:].decode(errors="replace")

    def _spawn(self, *args):
        with open(os.path.join(self.folder, "output"), "ab") as log:
            self._processes.append(
                harness.spawn(args, cwd=self.folder, env=self._env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            )
        return self._processes[-1]

    def _run(self, *args):
        assert self._spawn(*args).wait(harness.WAIT_S) == 0, f"{args[0]} has failed\n{self._log()}"


class Radosgw(Server):
    """Ceph with one monitor, one OSD in memory (at most 4 GB) and the gateway. It also serves BUCKET.localhost."""

    PROGRAMS = ("radosgw", "radosgw-admin", "ceph", "ceph-mon", "ceph-osd")

    def add_key(self, key, secret):
        """Give the user a further access key."""
        self._run("radosgw-admin", "key", "create", "--uid", "test", "--access-key", key, "--secret", secret)

    def remove_key(self, key):
        self._run("radosgw-admin", "key", "rm", "--uid", "test", "--access-key", key)

    def _prepare(self):
        monitor, osd = f"v2:127.0.0.1:{harness.reserve_port()}", uuid.uuid4()
        settings = {
            "fsid": uuid.uuid4(),
            "mon_host": f"[{monitor}]",
            "public_addr": "127.0.0.1",
            "auth_cluster_required": "none",
            "auth_service_required": "none",
            "auth_client_required": "none",
            "ms_mon_client_mode": "crc",  # otherwise the gateway never connects to a monitor without authentication
            "run_dir": self.folder,
            "crash_dir": self.folder,
            "rgw_data": self.folder,
            "admin_socket": "",
            "log_file": f"{self.folder}/$name.log",
            "mon_cluster_log_file": f"{self.folder}/cluster.log",
            "mon_data": f"{self.folder}/mon",
            "mon_data_avail_crit": 1,
            "osd_data": f"{self.folder}/osd",
            "osd_objectstore": "memstore",
            "memstore_device_bytes": "4G",
            "osd_pool_default_size": 1,
            "osd_pool_default_pg_num": 1,
            "osd_pool_default_pgp_num": 1,
            "osd_pool_default_pg_autoscale_mode": "off",
            "osd_crush_chooseleaf_type": 0,
            "rgw_frontends": f"beast endpoint=127.0.0.1:{self.port} tcp_nodelay=1",
            "rgw_dns_name": "localhost",
            # The rest shortens the start.
            "paxos_propose_interval": 0.001,
            "paxos_min_wait": 0.001,
            "osd_class_update_on_start": "false",
            "rgw_thread_pool_size": 16,
            "rgw_num_control_oids": 1,
            "rgw_gc_max_objs": 1,
            "rgw_lc_max_objs": 1,
            "rgw_data_log_num_shards": 1,
            "rgw_reshard_num_logs": 1,
            "rgw_override_bucket_index_max_shards": 1,
        }
        self._env["CEPH_CONF"] = os.path.join(self.folder, "ceph.conf")
        with open(self._env["CEPH_CONF"], "w", encoding="utf-8") as file:
            file.write("[global]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()))
        for name in ("mon", "osd"):
            os.mkdir(os.path.join(self.folder, name))
        self._run("ceph-mon", "-i", "a", "--mkfs", "--public-addr", monitor)
        self._spawn("ceph-mon", "-i", "a", "-f", "--public-addr", monitor)
        self._run("ceph-osd", "-i", "0", "--mkfs", "--no-mon-config", "--osd-uuid", osd)
        self._run("ceph", "osd", "new", osd)
        self._spawn("ceph-osd", "-i", "0", "-f")
        self._run(
            "radosgw-admin",
            "user",
            "create",
            "--uid",
            "test",
            "--display-name",
            "test",
            "--access-key",
            self.key,
            "--secret",
            self.secret,
        )

    def _gateway(self):
        return ["radosgw", "-f"]


class Minio(Server):
    PROGRAMS = ("minio",)

    def _gateway(self):
        self._env.update(
            MINIO_ROOT_USER=self.key,
            MINIO_ROOT_PASSWORD=self.secret,
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
            MINIO_SITE_REGION="us-east-1",
            HOME=self.folder,
        )
        return ["minio", "server", "--quiet", "--address", f"127.0.0.1:{self.port}", os.path.join(self.folder, "data")]


class SeaweedFs(Server):
    PROGRAMS = ("weed",)

    def _prepare(self):
        user = {
            "name": "test",
            "credentials": [{"accessKey": self.key, "secretKey": self.secret}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        with open(os.path.join(self.folder, "users.json"), "w", encoding="ascii") as file:
            json.dump({"identities": [user]}, file)
        self._ports = [
            f"-{name}={harness.reserve_port()}"
            for name in (
                "master.port",
                "master.port.grpc",
                "volume.port",
                "volume.port.grpc",
                "filer.port",
                "filer.port.grpc",
                "s3.port.grpc",
            )
        ]

    def _gateway(self):
        return [
            "weed",
            f"-logdir={self.folder}",
            "server",
            f"-dir={self.folder}",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-volume.max=100",
            "-master.volumeSizeLimitMB=256",
            "-master.telemetry=false",
            "-s3",
            f"-s3.port={self.port}",
            "-s3.port.iceberg=0",
            "-s3.config=users.json",
            "-filer.localSocket=filer.sock",
            "-s3.localSocket=s3.sock",
            *self._ports,
        ]
