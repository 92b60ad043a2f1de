#!/usr/bin/env tests/python
"""objects_folder with a folder that is missing, hangs, or has other files. The conformance suite tests the rest."""

import fcntl
import os
import re
import time

import harness
import object_driver


class Folder(object_driver.ObjectStoreCase):
    def setUp(self):
        super().setUp()
        self.root = self.path("store")
        os.mkdir(self.root)

    def start(self, env=(), **more):
        return self.store("objects_folder", {"path": self.root, **more}, env)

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

    def test_links_are_not_followed(self):
        """A writer of the store must not reach the node's other files through it."""
        outside = self.path("outside")
        self.write("../outside/secret", age_s=4000)
        self.write("a/good")
        os.mkdir(f"{outside}/empty")
        os.symlink(outside, f"{self.root}/a/folder")
        os.symlink(f"{outside}/secret", f"{self.root}/a/file")
        os.symlink("..", f"{self.root}/a/loop")
        store = self.start()
        self.assertEqual(self.listed(store), [("a/good", 1)])
        self.assertEqual(self.listed(store, "a/folder/"), [])
        for key in ("a/file", "a/folder/secret"):
            self.fails(store.call("get", key), "no such object", "NOT_FOUND")
        for key in ("a/folder/secret", "a/folder/new/x"):
            self.fails(store.call("put", key, b"1"), "Not a directory")
        for key in ("a/folder/secret", "a/folder/empty/x"):
            self.ok(store.call("remove", key))
        self.ok(store.call("put", "a/file", b"new"))  # replaces the link
        self.assertEqual(self.ok(store.call("get", "a/file")), b"new")
        os.rmdir(f"{self.root}/~tmp")
        os.symlink(outside, f"{self.root}/~tmp")
        self.fails(self.start().call("put", "b", b"1"), "Not a directory")
        self.assertEqual(sorted(os.listdir(outside)), ["empty", "secret"])
        self.assertEqual(harness.read(f"{outside}/secret"), b"x")

    def test_a_fifo_is_no_object(self):
        os.mkfifo(f"{self.root}/fifo")
        store = self.start()
        self.assertEqual(self.listed(store), [])
        for key in ("fifo", "fifo/below"):
            self.fails(store.call("get", key), "no such object", "NOT_FOUND")

    def test_folder_that_hangs(self):
        self.write("a")
        with open(self.path("gate"), "wb") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            store = self.start({"STREAMIT_SYNC_GATE": gate.name}, calls_max=1)
            hanging, queued = store.begin("put", "hangs", b"1"), store.begin("put", "b", b"2")
            self.fails(store.call("put", "c", b"3", timeout_ms=50), "timed out after 50 ms", "TIMED_OUT")
            self.assertEqual(self.ok(store.call("get", "a")), b"x")
            store.cancel(hanging)
            self.fails(store.wait(hanging), "cancelled", "CANCELLED")
        self.ok(store.wait(queued))
        self.assertEqual(self.listed(store), [("a", 1), ("b", 1)])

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
