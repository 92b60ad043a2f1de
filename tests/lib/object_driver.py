"""An objects plugin in a process of its own (tests/objects/driver.c), with its calls as methods."""

import collections
import json
import os
import subprocess
import tempfile

import harness

Result = collections.namedtuple("Result", "status message data object_len")


def plugin_file(name):
    return os.path.join(harness.BUILD, "lib", "streamit", name + ".so")


class Store:
    """`started` is the result of the start. Every call ends, at the latest by its timeout, so no method hangs."""

    def __init__(self, folder, plugin, options, env):
        self.folder, self.count, self.answers = folder, 0, {}
        settings = "".join(
            f"{key} = {json.dumps(value)}; " for key, value in {"file": plugin_file(plugin), **options}.items()
        )
        with open(f"{folder}/node.cfg", "w", encoding="utf-8") as file:
            file.write(f'node: {{ data_dir = "{folder}/data"; }};\nplugins: {{ store: {{ {settings}}}; }};\n')
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        with open(f"{folder}/log", "wb") as log:
            self.process = harness.spawn(
                [os.path.join(harness.BUILD, "tests", "objects_driver"), f"{folder}/node.cfg"],
                text=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env={**inherited, **env},
            )
        self.started = self.wait(0)

    def log(self):
        return harness.read(f"{self.folder}/log").decode(errors="replace")

    def _send(self, call, verb, key="", timeout_ms=0, pos=0, length=0):
        print(
            call,
            verb,
            key or "-",
            timeout_ms,
            pos,
            length,
            f"{self.folder}/call-{call}",
            file=self.process.stdin,
            flush=True,
        )

    def begin(self, verb, key="", data=b"", pos=0, length=1 << 20, timeout_ms=harness.WAIT_S * 1000):
        """Start a call, and return its number."""
        self.count += 1
        with open(f"{self.folder}/call-{self.count}", "wb") as file:
            file.write(data)
        self._send(self.count, verb, key, timeout_ms, pos, length)
        return self.count

    def cancel(self, call):
        self._send(call, "cancel")

    def wait(self, call):
        while call not in self.answers:
            line = self.process.stdout.readline()
            assert line, f"the driver has ended\n{self.log()[-5000:]}"
            number, *rest = line.rstrip("\n").split(" ", 3)
            self.answers[int(number)] = rest
        status, object_len, message = self.answers[call]
        return Result(status, message, harness.read(f"{self.folder}/call-{call}") if call else b"", int(object_len))

    def call(self, verb, key="", data=b"", **more):
        return self.wait(self.begin(verb, key, data, **more))

    def stop(self):
        """Returns the exit status."""
        self.process.stdin.close()
        status = self.process.wait(harness.WAIT_S)
        self.process.stdout.close()
        return status


class ObjectStoreCase(harness.TestCase):
    def store(self, plugin, options, env=(), starts=True):
        """A plugin that must stop cleanly at the end of the test."""
        store = Store(tempfile.mkdtemp(dir=self.folder), plugin, options, dict(env))
        self.addCleanup(lambda: self.assertEqual(store.stop(), 0, store.log()[-5000:]))
        self.assertEqual(store.started.status == "OK", starts, store.started.message)
        return store

    def ok(self, result):
        """The data of a call that must have succeeded."""
        self.assertEqual(result.status, "OK", result.message)
        return result.data

    def fails(self, result, text, status="UNAVAILABLE"):
        self.assertEqual(result.status, status, result.message)
        self.assertRegex(result.message, text)

    def listed(self, store, folder=""):
        """The sorted pairs of key and size."""
        return sorted(
            (key, int(size)) for key, size in map(str.split, self.ok(store.call("list", folder)).decode().splitlines())
        )
