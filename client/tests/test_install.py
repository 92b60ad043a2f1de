#!/usr/bin/env tests/python
"""What `make install` gives an application developer: library, headers, pkg-config file and manual page, enough by
themselves."""

import json
import os
import re
import subprocess

import guides
import harness

STRICT = ["-Wall", "-Wextra", "-Wshadow", "-pedantic", "-Werror"]


def run(*args, **kwargs):
    done = subprocess.run(args, capture_output=True, text=True, check=False, **kwargs)
    assert done.returncode == 0, f"{' '.join(args)}\n{done.stdout}{done.stderr}"
    return done.stdout


class Install(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.prefix = self.path("usr")
        run("cmake", "--install", harness.BUILD, "--prefix", self.prefix)
        self.lib = os.path.dirname(self.find("libstreamit.so"))
        self.env = {**os.environ, "PKG_CONFIG_PATH": os.path.join(self.lib, "pkgconfig"), "LD_LIBRARY_PATH": self.lib}

    def find(self, name):
        found = [os.path.join(folder, name) for folder, _, files in os.walk(self.prefix) if name in files]
        self.assertEqual(len(found), 1, f"{name}: {found}")
        return found[0]

    def flags(self, *options):
        return run("pkg-config", *options, "streamit", env=self.env).split()

    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def test_the_program_of_the_guide(self):
        with open(os.path.join(harness.ROOT, "docs", "guides", "client.md"), encoding="utf-8") as file:
            program = re.search(r"^```c\n(.*?)^```", file.read(), re.M | re.S).group(1)
        out = self.path("orders")
        run("cc", "-std=c11", *STRICT, "-o", out, self.write("orders.c", program), *self.flags("--cflags", "--libs"))
        node = self.node().start()
        read = run(out, node.server, env=self.env)
        self.assertEqual(len(re.findall(r"^orders-0@", read, re.M)), 10)

    def test_the_group_member_of_the_guide(self):
        with open(os.path.join(harness.ROOT, "docs", "guides", "applications.md"), encoding="utf-8") as file:
            program = re.search(r"^```c\n(.*?)^```", file.read(), re.M | re.S).group(1)
        out = self.path("adder")
        run("cc", "-std=c11", *STRICT, "-o", out, self.write("adder.c", program), *self.flags("--cflags", "--libs"))
        node = self.node().start()
        for topic in ("numbers", "failed"):
            self.cli(node, "topic", "create", "--name", topic)
        self.cli(node, "produce", "--topic", "numbers", "--key-separator", ":", data=b"a:3\nb:four\nc:5\n")
        for expected in ("8\n", "0\n"):  # the second one finds everything committed
            adder = harness.spawn(
                [out, node.server], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=self.env
            )
            self.wait_read(node)
            adder.terminate()
            self.assertEqual(adder.communicate(timeout=60), (expected, ""))
        read = self.cli(
            node, "consume", "--topic", "failed", "--from", "beginning", "--until-end", "--format", "json"
        ).out
        letter = json.loads(read)
        self.assertEqual((letter["key"], letter["value"]), ("b", "four"))
        headers = {header["name"].removeprefix("__streamit.errors."): header["value"] for header in letter["headers"]}
        self.assertTrue(0 < int(headers.pop("timestamp")) <= letter["timestamp"])
        self.assertEqual(
            headers, {"topic": "numbers", "partition": "0", "offset": "1", "group": "adders", "message": "not a number"}
        )

    def test_the_transactions_of_the_guide(self):
        out = self.path("capitals")
        run(
            "cc",
            "-std=c11",
            *STRICT,
            "-o",
            out,
            self.write("capitals.c", guides.block("transactions.md", "c")),
            *self.flags("--cflags", "--libs"),
        )
        node = self.node().start()
        guides.check_capitals(self, node, [out, node.server], env=self.env)

    def test_no_assertion_can_end_an_application(self):
        if harness.FAULT_BUILD == harness.BUILD:
            self.skipTest("a build with fault points has all assertions")

        for name in ("libstreamit.so", "libstreamit-batch.so"):
            strings = run("strings", os.path.join(self.lib, name))
            self.assertEqual(re.findall(r".*assertion failed.*", strings), [], name)

    def declared(self):
        """The functions of the library's headers."""
        text = b"".join(
            harness.read(self.find(name))
            for name in (
                "client.h",
                "access.h",
                "transactions.h",
                "remote.h",
                "reload.h",
                "call.h",
                "move.h",
                "lag.h",
                "appender.h",
                "offsets.h",
                "queues.h",
            )
        ).decode()
        return set(re.findall(r"^(?:STI_NODISCARD\s+)?STI_CLIENT_API[^;(]*?\b(sti_\w+)\(", text, re.M))

    def wait_read(self, node):
        """Until the group has a member and has committed all three records."""

        def committed():
            out = self.cli(node, "group", "describe", "adders", options=["--json"], status=None)
            return out.status == 0 and out.json["members"] and [p["committed"] for p in out.json["partitions"]] == [3]

        harness.until("three records are committed", committed)

    def test_each_header_stands_alone_in_c_and_cpp(self):
        folder = os.path.dirname(self.find("client.h"))
        headers = sorted(os.listdir(folder))
        self.assertIn("record_batch.h", headers)
        for header in headers:
            text = f"#include <streamit/{header}>\n#include <streamit/{header}>\nint main(void) {{ return 0; }}\n"
            for compiler, standard, name in (("cc", "c11", "one.c"), ("c++", "c++17", "one.cpp")):
                run(
                    compiler,
                    f"-std={standard}",
                    *STRICT,
                    "-fsyntax-only",
                    self.write(name, text),
                    *self.flags("--cflags"),
                )

    def test_a_cpp_program_links(self):
        text = """#include <streamit/client.h>
int main()
{
    sti_client_config config;
    sti_client *client = nullptr;
    sti_client_config_init(&config);
    config.servers = "nowhere:99999";
    return sti_client_new(&client, &config, nullptr) == STI_E_INVALID_ARGUMENT ? 0 : 1;
}
"""
        out = self.path("cpp")
        run("c++", "-std=c++17", *STRICT, "-o", out, self.write("cpp.cpp", text), *self.flags("--cflags", "--libs"))
        run(out, env=self.env)

    def test_only_our_names_are_exported(self):
        for name in ("libstreamit.so", "libstreamit-batch.so"):
            symbols = [
                line.split()[-1]
                for line in run("nm", "-D", "--defined-only", os.path.join(self.lib, name)).splitlines()
            ]
            self.assertTrue(symbols)
            self.assertEqual([s for s in symbols if not s.startswith("sti_")], [], name)
        exported = {
            s.split()[-1]
            for s in run("nm", "-D", "--defined-only", os.path.join(self.lib, "libstreamit.so")).splitlines()
        }
        self.assertEqual(self.declared(), exported)

    def test_a_client_in_another_language_finds_the_proto(self):
        self.assertTrue(self.find("streamit.proto").endswith("share/streamit/proto/streamit/v1/streamit.proto"))
        self.assertTrue(
            os.path.exists(os.path.join(self.prefix, "share/streamit/proto/grpc/reflection/v1/reflection.proto"))
        )
        self.assertEqual(self.find("streamit.1").rpartition("/")[0].rpartition("/")[2], "man1")
        self.assertTrue(self.find("streamitd.8") and self.find("standalone.cfg"))

    def test_soname(self):
        dynamic = run("readelf", "-d", os.path.join(self.lib, "libstreamit.so"))
        self.assertIn("[libstreamit.so.1]", dynamic)
        self.assertTrue(os.path.exists(os.path.join(self.lib, "libstreamit.so.1")))

    def test_the_manual_page_names_every_function(self):
        page = self.find("libstreamit.3")
        with open(page, encoding="utf-8") as file:
            text = file.read()
        rare = {
            "sti_murmur2",
            "sti_partition_of_key",
            "sti_consumer_topic_partitions",
            "sti_producer_topic_partitions",
            "sti_producer_topic_message_bytes_max",
            "sti_admin_topics_free",
            "sti_admin_description_free",
        }
        self.assertEqual({f for f in self.declared() - rare if f not in text}, set())


if __name__ == "__main__":
    harness.main()
