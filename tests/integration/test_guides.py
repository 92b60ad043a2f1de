#!/usr/bin/env tests/python
"""The examples of the guides, taken out of the pages and run: the Python client, the smallest plugin."""

import os
import re
import socket
import subprocess
import sys

import harness
from guides import block, check_capitals, check_producer_and_members


class Guides(harness.TestCase):
    def run_commands(self, index):
        """The page's own lines, with the sources' folder for the installed one, and without installing packages."""
        script = block("applications.md", "sh", index)
        self.assertIn("PROTO=/usr/local/share/streamit/proto\n", script)
        script = script.replace("/usr/local/share/streamit/proto", os.path.join(harness.ROOT, "proto"))
        script = re.sub(r"^pip install .*\n", "", script, flags=re.M).replace("python3", sys.executable)
        subprocess.run(["sh", "-e", "-c", script], cwd=self.folder, check=True)

    def run_block(self, index, server, also=()):
        """One program of the page, with those that continue it."""
        with open(self.path("app.py"), "w", encoding="utf-8") as file:
            file.write("".join(block("applications.md", "python", i) for i in (index, *also)))
        out = subprocess.run(
            [sys.executable, "app.py", server], cwd=self.folder, capture_output=True, text=True, timeout=60, check=False
        )
        self.assertEqual(out.returncode, 0, out.stderr)
        return out.stdout

    def test_python_clients(self):
        node = self.node().start()
        self.run_commands(0)
        for offset in (0, 2):
            self.assertEqual(
                self.run_block(0, node.server),
                f"appended at offset {offset}\n{offset} b'en' b'hello'\n{offset + 1} b'' b'world'\n",
            )
        out = self.run_block(0, node.server, also=[1])
        self.assertEqual(sorted(out.splitlines()[3:]), ["b'berlin' b'18.5'", "b'berlin' b'18.7'", "b'paris' b'21.0'"])
        # The command line chooses the same partitions.
        self.cli(node, "produce", "--topic", "weather", "--key-separator", ":", data=b"berlin:-\nparis:-\n")
        read = self.cli(
            node, "consume", "--topic", "weather", "--from", "beginning", "--until-end", "--format", "%k %p"
        ).out
        self.assertEqual(len(set(read.splitlines())), 2, read)
        self.run_commands(1)
        self.assertEqual(self.run_block(4, node.server), "appended at offset 6\n[b'from afar']\n")
        read = self.cli(node, "consume", "--topic", "greetings", "--from", "beginning", "--until-end").out
        self.assertEqual(read, "hello\nworld\n" * 3 + "from afar\n")
        self.assertEqual(
            self.run_block(5, node.server, also=[6]),
            "100 requests answered, the last record is at offset 106\n" "100 records read\nall read below offset 107\n",
        )

    def test_transactions_in_python(self):
        node = self.node().start()
        check_capitals(self, node, [sys.executable, "-c", block("transactions.md", "python"), node.kafka])

    def test_the_producer_and_the_member_on_a_cluster(self):
        self.run_commands(0)
        programs = [block("applications.md", "python", index) for index in (2, 3)]
        self.assertEqual([len([line for line in text.splitlines() if line]) for text in programs], [19, 15])
        faults = ("kill", "hang") + ("kill",) * (5 if harness.FULL else 0)
        check_producer_and_members(self, *([sys.executable, "-c", text] for text in programs), faults, cwd=self.folder)

    def test_the_first_validator(self):
        """It uses only an installation. The node gets a free port, and ends with the shell."""
        subprocess.run(
            ["cmake", "--install", harness.BUILD, "--prefix", self.path("usr")], check=True, capture_output=True
        )
        source, port = block("plugins.md", "c"), harness.reserve_port()
        self.assertLessEqual(source.count("\n"), 40)
        create, run, replace = (block("plugins.md", "sh", index) for index in range(3))
        run = run.replace("streamitd", "setpriv --pdeathsig KILL streamitd")
        script = f"{create}cat > order_rules.c << 'END'\n{source}END\nsed -i 's/= 8080/= {port}/' node.cfg\n{run}{replace}wait $!\n"
        env = {
            **os.environ,
            "PATH": f"{self.path('usr/bin')}:{os.environ['PATH']}",
            "STREAMIT_SERVER": f"127.0.0.1:{port}",
            "CPPFLAGS": "-Werror",
        }
        done = subprocess.run(
            ["sh", "-c", script],
            cwd=self.folder,
            env=env,
            capture_output=True,
            text=True,
            timeout=harness.WAIT_S,
            check=False,
        )
        self.assertEqual(
            (done.returncode, re.findall(r"^error: .*\n", done.stderr, re.M)),
            (0, [block("plugins.md", "text")]),
            done.stderr,
        )
        self.assertRegex(done.stdout, r"(?s) 0 failed.*one record went through.*order_rules +replaced.*\ntea\nmilk\n")

    def test_the_protocol(self):
        so, include = self.path("lines.so"), os.path.join(harness.ROOT, "sdk", "include")
        flags = ["-std=c11", "-Wall", "-Wextra", "-Wconversion", "-Werror", "-shared", "-fPIC", "-I", include]
        subprocess.run(["gcc", *flags, "-o", so, "-xc", "-"], input=block("plugins.md", "c", 2).encode(), check=True)
        os.chmod(so, 0o755)
        port = harness.reserve_port()
        instances = f'lines: {{ file = "{so}"; }}; transport_tcp: {{ protocol = "lines"; port = {port}; }};'
        node = self.node(config=harness.with_plugins(self.folder, instances)).start()
        self.cli(node, "topic", "create", "logs", "--config", "max.message.bytes=100000")

        # The client closes at once, long before the node has read everything.
        lines = "".join(f"line {number}\n" for number in range(50000))
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(lines.encode() + b"x" * 200000 + b"\n")
        node.wait_log("produce_dropped")
        self.assertEqual(self.cli(node, "consume", "logs", "--from", "beginning", "--until-end").out, lines)

    def test_the_sink_example(self):
        def wait_committed(count):
            def committed():
                group = self.cli(node, "group", "describe", "streamit.forwarder.file_sink", "--json", status=None)
                return group.status == 0 and sum(row["committed"] or 0 for row in group.json["partitions"])

            harness.until(f"{count} records are committed", lambda: committed() == count)

        def produce(numbers):
            self.cli(node, "produce", "t", "--key-separator", ":", data=b"".join(b"%d:%d\n" % (i, i) for i in numbers))

        out, so = self.path("out"), f"{harness.BUILD}/tests/plugins/file_sink.so"
        config = harness.with_plugins(self.folder, f'file_sink: {{ file = "{so}"; topics = "t"; path = "{out}"; }};')
        wrong = self.node("wrong", ["plugins.file_sink.topics=("], config=config)
        self.assertFalse(wrong.start(wait=False).wait_started())
        wrong.kill()

        os.symlink("/dev/full", out)
        node = self.node(config=config).start()
        self.cli(node, "topic", "create", "t", "--partitions", 3)
        produce(range(100))
        harness.until("the failure is shown", lambda: "No space left" in node.get("/ready")[1])

        open(self.path("file"), "wb").close()
        os.replace(self.path("file"), out)
        wait_committed(100)
        harness.until("the failure is gone", lambda: "forwarder_away" not in node.get("/ready")[1])

        self.assertEqual(node.stop(), 0)
        node.start()
        produce(range(100, 200))
        wait_committed(200)
        self.assertEqual(sorted(map(int, harness.read(out).split())), list(range(200)))

    def test_the_certificates_for_kubernetes_pass_strict_checks(self):
        """Python's clients make these by default."""
        script = block("kubernetes.md", "sh").partition("\nkubectl")[0]
        verify = "openssl verify -x509_strict -CAfile ca.crt tls.crt"
        subprocess.run(["sh", "-ec", script + verify], cwd=self.folder, check=True)

    def test_the_syslog_example(self):
        syslog = f'syslog: {{ file = "{harness.BUILD}/tests/plugins/syslog.so"; }};'
        listener = 'transport_tcp: { protocol = "syslog"; host = "127.0.0.1"; port = 0; };'
        node = self.node(config=harness.with_plugins(self.folder, syslog + listener)).start()
        self.cli(node, "topic", "create", "syslog")

        port = node.listeners["transport_tcp"].rpartition(":")[2]
        for count, more in enumerate((["--rfc3164", "open"], ["--octet-count", "-p", "user.err", "two\nlines"]), 1):
            subprocess.run(["logger", "--tcp", "--server", "127.0.0.1", "--port", port, *more], check=True)
            node.wait_metric('streamit_tcp_records_total{result="published"}', count)

        records = self.cli(node, "consume", "syslog", "--from", "beginning", "--until-end", "--format", "json").out
        self.assertRegex(records, r'127.0.0.1.*<13>.*: open".*notice.*\n.*<11>1 .* two\\nlines".*"err"')

        with socket.create_connection(("127.0.0.1", port)) as client:
            client.sendall(b"123456789 x")
            self.assertIn("must begin with", node.wait_log("connection_closed")["reason"])

    def test_the_smallest_plugin(self):
        with open(self.path("hello.c"), "w", encoding="utf-8") as file:
            file.write(block("plugins.md", "c", 1))
        so = self.path("hello.so")
        subprocess.run(
            [
                "gcc",
                "-std=gnu11",
                "-Wall",
                "-Wextra",
                "-Wconversion",
                "-Wshadow",
                "-Werror",
                "-shared",
                "-fPIC",
                "-fvisibility=hidden",
                "-Wl,-z,defs",
                "-I",
                os.path.join(harness.ROOT, "sdk", "include"),
                "-o",
                so,
                self.path("hello.c"),
            ],
            check=True,
        )
        os.chmod(so, 0o755)
        self.assertIn("hello", self.cli(None, "plugin", "check", so).out)
        with open(harness.CONFIG, encoding="utf-8") as file:
            text = file.read()
        text, count = re.subn(
            r"^(plugins\s*[:=]\s*\{)",
            lambda m: m.group(1) + f'\n  hello: {{ file = "{so}"; times = 3; }};',
            text,
            flags=re.M,
        )
        self.assertEqual(count, 1)
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text)
        node = self.node(config=self.path("node.cfg")).start()
        self.assertEqual(len([line for line in node.logs() if line["event"] == "hello"]), 3)
        self.assertEqual(node.stop(), 0)


if __name__ == "__main__":
    harness.main()
