#!/usr/bin/python3
"""The commands under "First five minutes" in README.md, run as they are written.

They run in one shell, in a folder that looks like the root of a built tree, so that they leave no files in the tree itself.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import harness  # noqa: E402


def commands():
    with open(os.path.join(harness.ROOT, "README.md"), encoding="utf-8") as file:
        section = re.search(r"^## First five minutes$(.*?)^## ", file.read(), re.M | re.S).group(1)
    return re.findall(r"^```sh\n(.*?)^```", section, re.M | re.S)


class FirstFiveMinutes(harness.TestCase):
    def run_commands(self, blocks, *options, port=None, **environment):
        """@return exit status and output"""
        place = self.path("clone")
        os.mkdir(place)
        shutil.copytree(os.path.join(harness.ROOT, "etc"), os.path.join(place, "etc"))
        shutil.copy(os.path.join(harness.ROOT, "LICENSE"), place)
        os.symlink(harness.BUILD, os.path.join(place, "build"))
        if port is not None:
            config = os.path.join(place, "etc", "standalone.cfg")
            text = harness.read(config).decode()
            with open(config, "w", encoding="utf-8") as file:
                file.write(text.replace("8080", port).replace("9090", "0").replace("9092", "0"))
        script = "".join(blocks).replace("make build\n", "")
        # Into a file, not a pipe: a node that is left running would hold the pipe open.
        with open(self.path("out"), "wb") as out:
            process = harness.spawn(["bash", *options, "-c", script], cwd=place, stdin=subprocess.DEVNULL, stdout=out,
                                    stderr=subprocess.STDOUT, start_new_session=True, env={**os.environ, **environment})
        try:
            process.wait(timeout=120)
        finally:
            try:
                os.killpg(process.pid, signal.SIGKILL)  # the session that was started above
            except ProcessLookupError:
                pass
            process.wait()
            harness._running.pop(process.pid, None)
        return process.returncode, harness.read(self.path("out")).decode(errors="replace")

    def test_as_written(self):
        for port in (8080, 9090, 9092):
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    self.skipTest(f"port {port} is taken by another program")
        status, out = self.run_commands(commands(), "-e")
        self.assertEqual(status, 0, out)
        self.assertEqual(out.count('"event":"ready"'), 2, out)
        self.assertEqual(re.findall("^.*the same bytes$", out, re.M), ["the same bytes", "still the same bytes"], out)

    def test_first_steps(self):
        """`make run` prints commands to try: they work, also if the node has another port."""
        sets = [f"--set=node.data_dir={self.path('data')}",
                *(f"--set=plugins.{name}.port=0" for name in ("transport_grpc", "transport_kafka", "metrics_prom"))]
        node = harness.spawn([os.path.join(harness.BUILD, "bin", "streamitd"), "--config", harness.CONFIG, "--first-steps", *sets],
                             stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        steps = []
        for line in node.stdout:
            steps += [line] if line.startswith("  ") else []
            if "Web console" in line:
                break
        self.assertEqual(len(steps), 4, steps)
        out = subprocess.run(["sh", "-e", "-c", "".join(steps)], capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(out.returncode, 0, out.stderr)
        self.assertEqual(out.stdout.splitlines()[-1], "hello")
        node.terminate()
        self.assertEqual(node.wait(60), 0)
        node.stdout.close()

    def test_the_port_is_taken(self):
        """The reader's node ends, and another one answers: the commands must not report that a crash was survived."""
        other = self.node().start()
        crash = next(i for i, block in enumerate(commands()) if "kill -9" in block)
        _, out = self.run_commands(commands()[:crash + 1], port=other.server.rpartition(":")[2], STREAMIT_SERVER=other.server)
        self.assertNotIn("still the same bytes", out)
        self.assertIn("the node had not started", out)
        self.assertEqual(other.stop(), 0)


if __name__ == "__main__":
    harness.main()
