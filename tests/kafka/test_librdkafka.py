#!/usr/bin/env tests/python
"""librdkafka's own test suite against one node, and its transaction tests against three.
Debian's source package is fetched and built once, in the build folder."""

import glob
import os
import re
import shlex
import shutil
import subprocess
import sys
import unittest

import cluster
import compatibility
import harness
import kafka_java
import kafka_security
from kafka_security import PASSWORD
from kafka_wire import Error

CACHE = os.path.join(harness.BUILD, "extra", "librdkafka-source")
SETTINGS = ["broker.auto_create_topics=true", "broker.default_partitions=4"]
# The tests that cannot pass, and why.
EXPECTED = {
    "0052": "needs message format 0",
    "0077": "sets a segment size that Kafka's tool refuses",
    **dict.fromkeys(["0115", "0119"], "expects `User:*` to cover anonymous clients"),
    "AlterConfigs": "changes a read-only option of the broker",
}
ADMIN = "0081"  # needs a superuser, and ends at its first failure: so its parts run one by one
ADMIN_PARTS = ["Topics", "CreatePartitions", "Acls", "AlterConfigs", "DescribeConfigs", "DeleteRecords", "Group"]
SCRIPTS = ["0052", "0077", "0109", "0115", "0119"]  # call Kafka's tools
# 0098 skips itself without RapidJSON. With it, librdkafka 2.0.2 often hangs when it destroys a consumer whose topic was
# just deleted.
TRANSACTIONS = ["0129"]
# 0050 changes its subscription during a Metadata request. librdkafka then reports that the new topic does not exist.
# 0103 deletes a marker right after the commit, which is answered before the marker is written.
RACING = ["0050", "0103"]
TOOLS = {"kafka-topics.sh": "org.apache.kafka.tools.TopicCommand", "kafka-acls.sh": "org.apache.kafka.tools.AclCommand"}


def fetch():
    """apt gets its own sources and lists, so that those of the machine do not change."""
    if not shutil.which("apt-get") or not shutil.which("dpkg-source"):
        raise unittest.SkipTest("needs apt-get and dpkg-dev")
    shutil.rmtree(CACHE, ignore_errors=True)
    os.makedirs(os.path.join(CACHE, "lists", "partial"))
    mirror = subprocess.check_output(
        ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"], text=True
    ).split()
    if not mirror:
        raise unittest.SkipTest("apt knows no mirror of Debian: run apt-get update")
    with open(os.path.join(CACHE, "sources.list"), "w", encoding="ascii") as file:
        file.write(f"deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {mirror[0]} bookworm main\n")
    options = [
        f"-oDir::Etc::SourceList={CACHE}/sources.list",
        "-oDir::Etc::SourceParts=-",
        f"-oDir::State::Lists={CACHE}/lists",
        f"-oDir::Cache={CACHE}",
    ]
    for command in ["update"], ["source", "librdkafka"]:
        done = subprocess.run(["apt-get", *options, *command], cwd=CACHE, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise unittest.SkipTest(f"apt-get cannot fetch the source of librdkafka: {done.stderr[-300:]}")


def built_source():
    if not glob.glob(f"{CACHE}/*/tests/test-runner"):
        fetch()
        jobs = f"-j{os.cpu_count()}"
        script = (
            "cd librdkafka-*/; ./configure --disable-optimization --disable-debug-symbols --disable-curl --disable-gssapi; "
            f"make {jobs} libs; make {jobs} -C tests build"
        )
        done = subprocess.run(["sh", "-ec", script], cwd=CACHE, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return glob.glob(f"{CACHE}/librdkafka-*/")[0].rstrip("/")


class Suite(kafka_security.KafkaSecurityCase, cluster.ClusterCase):
    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def run_tests(self, node, numbers=(), user=None, **env):
        """Run these tests, or all. Returns {number of a test: did it pass?}."""
        config = f"bootstrap.servers={node.kafka}\n"
        if user:
            config += f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username={user}\nsasl.password={PASSWORD}\n"
        if "KAFKA_PATH" in env:
            config += "test.timeout.multiplier=5\n"  # for the start of Java
        env.update(
            RDKAFKA_TEST_CONF=self.write("test.conf", config),
            LD_LIBRARY_PATH=f"{self.source}/src:{self.source}/src-cpp",
        )
        if numbers:
            env["TESTS"] = ",".join(numbers)
        log = os.path.join(CACHE, f"{'-'.join(numbers) or 'suite'}{env.get('SUBTESTS', '')}.log")
        print(f"\nthe output is in {log}", file=sys.stderr)
        with open(log, "wb") as file:
            # -Q: quick variants; -L: only tests that use a broker; -E: without the emulation of a slow network
            command = ["./test-runner", "-p8", "-Q", "-L", "-E", "-V", "3.4.0"]
            # After a failure it aborts, without flushing its summary.
            harness.spawn(
                ["prlimit", "--core=0", "stdbuf", "-oL", *command],
                cwd=f"{self.source}/tests",
                env={**os.environ, **env},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            ).wait()
        rows = re.findall(r"\|\S* (\d{4})_\w+ +\| +([A-Z]+) \|", harness.read(log).decode(errors="replace"))
        self.assertTrue(rows, f"{log} has no summary")
        return {number: result == "PASSED" for number, result in rows if result not in ("SKIPPED", "DNS")}

    def scripts(self):
        """The environment in which the tests find Kafka's tools, which run as the superuser."""
        login = self.write(
            "login",
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common."
            f'security.plain.PlainLoginModule required username="admin" password="{PASSWORD}";\n',
        )
        os.mkdir(self.path("bin"))
        for name, tool in TOOLS.items():
            command = shlex.join(kafka_java.command(tool, "--command-config", login))
            os.chmod(self.write(f"bin/{name}", f'#!/bin/sh\nexec {command} "$@"\n'), 0o755)
        return {"KAFKA_PATH": self.folder, "BROKERS": self.host.kafka}

    def record(self, what, results, *notes, where="one node"):
        failed = sorted(number for number, passed in results.items() if not passed)
        text = "; ".join(
            [
                f"{sum(results.values())} of {len(results)} passed",
                *notes,
                *(f"{number} {EXPECTED.get(number, 'failed')}" for number in failed),
            ]
        )
        print(text, file=sys.stderr)
        compatibility.record(
            [("librdkafka", self.source.rpartition("-")[2], f"its own test suite, on {where}: {what}", text)]
        )
        self.assertLessEqual(set(failed), set(EXPECTED))

    def setUp(self):
        super().setUp()
        self.source = built_source()

    def test_an_open_node(self):
        node = self.node(sets=SETTINGS).start()
        others = [ADMIN, *SCRIPTS, *TRANSACTIONS, *RACING]
        results = {number: passed for number, passed in self.run_tests(node).items() if number not in others}
        # 0015 fails on a busy machine: it waits 7 ms for librdkafka's own threads, where it means 7 s.
        again = [number for number, passed in results.items() if not passed and number == "0015"]
        for number in again:
            results.update(self.run_tests(node, [number]))
        self.record(
            "tests without users or Kafka's tools",
            results,
            "0050 is left out: it has a race within the client",
            *(f"{number} ran a second time" for number in again),
        )
        self.assertEqual(node.stop(), 0)

    def test_transactions(self):
        nodes = self.cluster(sets=SETTINGS).start()
        nodes.wait_formed()
        self.record(
            f"transactions ({', '.join(TRANSACTIONS)})",
            self.run_tests(nodes, TRANSACTIONS),
            "0103 is left out: it fails when its deletion overtakes a marker",
            where="three nodes",
        )

    def test_the_admin_calls(self):
        self.start(*SETTINGS)
        results = {part: self.run_tests(self.host, [ADMIN], "admin", SUBTESTS=part)[ADMIN] for part in ADMIN_PARTS}

        # This part means to wait a second longer than the sessions of its members, but a helper has lengthened these by
        # that second. So it fails if the node removes them a few milliseconds late.
        again = [] if results["Group"] else ["Group"]
        for part in again:
            results[part] = self.run_tests(self.host, [ADMIN], "admin", SUBTESTS=part)[ADMIN]
        self.record(f"the parts of the admin test ({ADMIN})", results, *(f"{part} ran a second time" for part in again))

    def test_with_the_tools_of_kafka(self):
        """0109 runs as a user. The others skip themselves if they have to log in."""
        self.start(*SETTINGS, "broker.compaction_interval_ms=1000", "plugins.auth_acl.anonymous=rules")
        env, admin = self.scripts(), self.admin()
        self.assertEqual(admin.set_user("eve"), Error.NONE)
        rules = [
            kafka_security.rule(kind, "*", kafka_security.ALL, principal=f"User:{name}")
            for kind in (kafka_security.TOPIC, kafka_security.GROUP)
            for name in ("eve", "anonymous")
        ]
        self.assertEqual(set(admin.create(*rules)), {0})
        results = self.run_tests(self.host, [number for number in SCRIPTS if number != "0109"], **env)
        self.record("tests that call Kafka's tools", results | self.run_tests(self.host, ["0109"], "eve", **env))


if __name__ == "__main__":
    harness.main()
