#!/usr/bin/env tests/python
"""The files and commands of docs/guides/recipes.md work against `streamit dev`.

Only the ports are replaced. Maven has Kafka's jars but not its scripts, so the test supplies connect-distributed.sh.
A recipe whose tool or download is missing is skipped with the reason.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import urllib.request

import java_case

import harness
import packages
from recipe_case import RecipeCase


class Recipes(RecipeCase, java_case.JavaCase):
    page = "recipes.md"
    default_ports = ("8083",)

    def setUp(self):
        super().setUp()
        (start,) = self.section("Recipes")
        self.start_dev(start)

    def download(self, name, block):
        folder = packages.install(f"recipe-{name}", *map(shlex.split, block.splitlines()))
        shutil.copytree(folder, self.folder, dirs_exist_ok=True)

    def check_hello(self, group, block):
        program = self.shell("hello", block)
        program.until("it prints its record", lambda: b"received hello\n" in harness.read(program.out))
        self.end(program)
        self.assertNotRegex((harness.read(program.out) + harness.read(program.log)).decode(), r'[ "]ERROR[ "]')

        state = self.cli(self.env["STREAMIT_SERVER"], "group", "describe", group, "--json").json
        self.assertEqual(state["members"], [], "the program has left its group")
        self.assertEqual([(row["committed"], row["end"]) for row in state["partitions"]], [(1, 1)])

    def test_spring(self):
        (run,) = self.section("Java")

        # Maven's downloads come first and without the program, so that they can neither time out nor hide its faults.
        save_pom = ["sh", "-c", 'echo "$0" > pom.xml', harness.read(self.path("pom.xml")).decode()]
        packages.install(
            "recipe-spring", ["mvn", "-v"], save_pom, ["mvn", "-q", "spring-boot:run", "-Dspring-boot.run.skip"]
        )
        self.check_hello("spring", run)

    def test_go(self):
        install, run = self.section("Go")
        self.download("go", install)
        self.check_hello("go", run)

    def test_node(self):
        install, run = self.section("Node.js")
        self.download("node", install)
        self.check_hello("node", run)

    # ---- Debezium

    def start_connect(self, block):
        def healthy():
            url = f"http://localhost:{self.ports['8083']}/health"
            with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=harness.WAIT_S):
                return True

        worker = self.shell("connect", block)
        worker.until("Connect has started", healthy)
        return worker

    def test_debezium(self):
        prepare, install, connect, read, update, drop_slot = self.section("Debezium")
        postgres = self.create_database()
        self.download("debezium", install)
        java = shlex.join(self.java_command("org.apache.kafka.connect.cli.ConnectDistributed"))
        os.chmod(self.write("connect-distributed.sh", f'#!/bin/sh\nexec {java} "$@"\n'), 0o755)

        def changes():
            reader.check()
            records = re.findall(rb'{"schema".*\n', harness.read(reader.out))
            return [(value["payload"]["op"], value["payload"]["after"]["name"]) for value in map(json.loads, records)]

        with self.database(postgres):
            self.sql(prepare)

        with self.database(postgres):
            worker = self.start_connect(connect)
            reader = self.shell("read", read)
            worker.until("the existing row arrives", changes)
            self.sql(update)
            worker.until("the change arrives", lambda: len(changes()) > 1)
            self.assertEqual(changes(), [("r", "Ada"), ("u", "Grace")])

            self.end(worker)
            harness.until("the slot is free", lambda: self.sql("SELECT active FROM pg_replication_slots") == "f\n")
            self.sql(drop_slot)


if __name__ == "__main__":
    harness.main()
