#!/usr/bin/env tests/python
"""When deleted records leave the disk, and what `topic delete-records` says about that."""

import pathlib

import harness


class Erase(harness.TestCase):
    def fill(self, *settings):
        self.host = self.node(
            sets=[
                "broker.retention_check_interval_ms=100",
                "broker.compaction_interval_ms=50",
                "plugins.storage_mmap.idle_close_ms=200",
            ]
        ).start()
        self.cli(self.host, "topic", "create", "people", *settings)
        for record in (b"alice:private\n", b"bob:public\n"):
            self.cli(self.host, "produce", "people", "--key-separator", ":", data=record)

    def is_on_disk(self, text):
        for path in pathlib.Path(self.host.data_dir).rglob("*"):
            try:
                if path.is_file() and text in path.read_bytes():
                    return True
            except FileNotFoundError:  # compaction has renamed it
                return True
        return False

    def delete(self, before):
        return self.cli(self.host, "topic", "delete-records", "people", "--before", before).err

    def test_the_command_says_when_records_stay(self):
        self.fill("--config", "flush.policy=onroll")
        self.assertEqual(self.delete(0), "")
        self.assertIn("deleted records stay on the disk", self.delete(1))
        self.assertTrue(self.is_on_disk(b"private"))

        self.assertEqual(self.delete("end"), "")
        self.assertFalse(self.is_on_disk(b"private"))

        self.cli(self.host, "topic", "alter", "people", "--config", "flush.policy=commit")
        self.assertIn("shared journal", self.delete("end"))

    def test_the_recipe_of_the_guide_erases_one_key(self):
        self.fill()
        settings = ("--config", "cleanup.policy=compact,delete", "--config", "max.compaction.lag.ms=1000")
        self.cli(self.host, "topic", "alter", "people", *settings)
        self.cli(self.host, "produce", "people", "--key-separator", ":", "--null-value", "null", data=b"alice:null\n")
        harness.until("the value is erased", lambda: not self.is_on_disk(b"private"))
        self.assertTrue(self.is_on_disk(b"public"))


if __name__ == "__main__":
    harness.main()
