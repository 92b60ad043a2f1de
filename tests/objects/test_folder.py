#!/usr/bin/python3
"""objects_folder with a folder that is missing, hangs, or has other files. The conformance suite tests the rest."""

import contextlib
import os
import re
import time

import driver
from driver import harness


class Folder(driver.TestCase):
    def setUp(self):
        super().setUp()
        self.root = self.path("store")
        os.mkdir(self.root)

    def start(self, **more):
        return self.store("objects_folder", {"path": self.root, **more})

    def write(self, name, age_s=0):
        path = os.path.join(self.root, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(b"x")
        os.utime(path, (time.time() - age_s,) * 2)

    def test_missing_folder(self):
        os.rename(self.root, self.path("away"))
        store = self.start()
        for _ in ("missing at the start", "renamed while the node runs"):
            for verb, key in (("put", "b"), ("get", "a"), ("list", ""), ("remove", "a")):
                self.fails(store.call(verb, key, b"1"), re.escape(self.root) + ": cannot open the folder: No such file")
            self.assertFalse(os.path.exists(self.root))
            os.rename(self.path("away"), self.root)
            key = f"a{store.count}"
            self.ok(store.call("put", key, b"content"))
            self.assertEqual(self.ok(store.call("get", key)), b"content")
            os.rename(self.root, self.path("away"))

    def test_empty_folders_and_stale_files_are_removed(self):
        self.write("~tmp/crashed", age_s=4000)
        self.write("~tmp/of-another-node", age_s=60)
        store = self.start()
        for key in ("a/b/c/d", "a/e"):
            self.ok(store.call("put", key, b"1"))
        self.assertEqual(os.listdir(f"{self.root}/~tmp"), ["of-another-node"])
        self.ok(store.call("remove", "a/b/c/d"))
        self.assertEqual(os.listdir(f"{self.root}/a"), ["e"])
        self.ok(store.call("remove", "a/e"))
        self.assertEqual(os.listdir(self.root), ["~tmp"])

    def test_foreign_files(self):
        for name in ("a/good", "a/not a key", "lost+found/x"):
            self.write(name)
        store = self.start()
        self.assertEqual(self.listed(store), [("a/good", 1)])
        for key in ("a", "a/good/below"):
            self.fails(store.call("get", key), "no such object", "NOT_FOUND")
        self.fails(store.call("put", "a/good/below", b"1"), "Not a directory")
        self.assertEqual(os.listdir(f"{self.root}/~tmp"), [])

    def test_folder_that_hangs(self):
        """Opening a FIFO blocks, like a file on a share that does not respond."""
        fifo = f"{self.root}/hangs"
        os.mkfifo(fifo)
        self.write("a")
        store = self.start(calls_max=1)
        with contextlib.ExitStack() as stack:
            stack.callback(lambda: self.addCleanup(os.close, os.open(fifo, os.O_RDWR)))  # a writer ends the hang
            hanging, queued = store.begin("get", "hangs"), store.begin("get", "a")
            self.fails(store.call("get", "a", timeout_ms=50), "timed out after 50 ms", "TIMED_OUT")
            self.ok(store.call("put", "b", b"1"))
            store.cancel(hanging)
            self.fails(store.wait(hanging), "cancelled", "CANCELLED")
        self.assertEqual(self.ok(store.wait(queued)), b"x")

    def test_threads_start_on_demand(self):
        store = self.start()

        def threads():
            tasks = f"/proc/{store.process.pid}/task"
            return [harness.read(f"{tasks}/{task}/comm") for task in os.listdir(tasks)].count(b"objects-folder\n")

        self.assertEqual(threads(), 0)
        for i in range(5):
            self.ok(store.call("put", f"a{i}", b"1"))
        self.assertEqual(threads(), 1)


if __name__ == "__main__":
    harness.main()
