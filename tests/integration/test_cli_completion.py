#!/usr/bin/env tests/python
"""Tab completion: the candidates that the program finds, and what bash, zsh and fish make of them on a terminal."""

import os
import pathlib
import re
import select
import socket
import subprocess

import harness

NOBODY = "127.0.0.1:1"
SCRIPTS = os.path.join(harness.ROOT, "programs", "cli", "completions")


class Candidates(harness.TestCase):
    def offers(self, line, server=NOBODY):
        out = self.cli(None, "__complete", "--server", server, *line.split(" ")).out
        return {offer.split("\t")[0] for offer in out.splitlines()}

    def test_every_command_and_option(self):
        names = re.findall(r"^  ([a-z][a-z-]*(?: [a-z-]+)?) {2,}", self.cli(None, "--help").out, re.M)
        self.assertEqual(self.offers(""), {name.split()[0] for name in names})

        for name in names:
            self.assertIn(name.split()[-1], self.offers(name[:-1]))
            options = re.findall(r"^  (?:-\w, )?(--[a-z-]+)", self.cli(None, *name.split(), "-h").out, re.M)
            self.assertEqual(set(options) - self.offers(f"{name} -"), set(), name)

        self.assertEqual(self.offers("help bench pro"), {"produce"})
        self.assertEqual(self.offers("produce --topic watch --interval"), set(), "a topic named like a command")

    def test_words_are_those_that_the_option_accepts(self):
        for command, options in {
            "produce": "acks compression format",
            "consume": "isolation key-as value-as",
            "plugin new": "interface language",
            "client list": "sort",
            "profile set": "unset",
            "acl add": "allow",
        }.items():
            for option in options.split():
                with self.subTest(option):
                    refusal = self.cli(None, *command.split(), f"--{option}=?", status=2).err
                    accepted = re.search(r"one of (.*), found", refusal)[1].split(", ")
                    self.assertEqual(self.offers(f"{command} --{option} "), set(accepted))

    def test_names_and_settings(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "orders")
        self.cli(node, "group", "reset", "billing", "-t", "orders", "--to", "end")
        self.cli(node, "produce", "orders", "--transactional-id", "pay", data=b"a\n")

        for line, expected in {
            "consume ": {"orders"},
            "consume orders ": {"orders"},
            "produce orders ": set(),
            "group delete a ": {"billing"},
            "consume --count ": set(),
            "consume --filter k": {"key=", "key."},
            "topic create ": set(),
            "topic delete a ": {"orders"},
            "group reset ": {"billing"},
            "group reset billing -t ": {"orders"},
            "group describe --name ": {"billing"},
            "transaction describe ": {"pay"},
            "transaction abort ": set(),
            "node drain ": {"1"},
            "acl add --allow read,w": {"read,write"},
        }.items():
            self.assertEqual(self.offers(line, node.server), expected, line)

        keys = self.cli(node, "topic", "describe", "orders", "-j").json["config"]
        self.assertLessEqual({f"{key}=" for key in keys}, self.offers("topic create --config "))

        self.cli(node, "group", "alter", "q", "-c", "share.retry.backoff.ms=1s")
        self.cli(node, "group", "alter", "c", "-c", "consumer.session.timeout.ms=50s")
        self.cli(node, "group", "alter", "c", "-c", "consumer.heartbeat.interval.ms=5s")
        keys = [key for group in "qc" for key in self.cli(node, "group", "describe", group, "-j").json["config"]]
        self.assertEqual({f"{key}=" for key in keys}, self.offers("group alter --config "))

    def test_a_silent_server_does_not_block_the_shell(self):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            self.assertEqual(self.offers("--timeout-ms 1h consume ", f"127.0.0.1:{silent.getsockname()[1]}"), set())


class Shells(harness.TestCase):
    HOSTILE = ["a$(touch ran)", "b;>ran", "c 'd\" *", "d(touch ran)", "eé{1,2}!!", "f  g ", "h:i=j@k", "i[$(>ran)]"]
    HOSTILE += [f"x --server={NOBODY}"]
    LEFT_OUT = ["n`>ran`", r"n\;>ran", f"--server={NOBODY}"]

    def enter(self, keys):
        """Type a line and Enter. Returns the words that the shell passes to the command."""
        # Ctrl-A puts the recording program in front of the completed line.
        os.write(self.terminal, f"streamit {keys}\x01./record \r".encode())
        screen = self.wait_for_prompt(after=b"RECORDED")
        self.assertFalse(os.path.exists(self.path("ran")), screen)
        return harness.read(self.path("words")).decode().splitlines()[1:]

    def wait_for_prompt(self, after):
        screen = b""
        while b"READY" not in screen.partition(after)[2]:
            self.assertTrue(select.select([self.terminal], [], [], harness.WAIT_S)[0], screen)
            screen += os.read(self.terminal, 65536)
        return screen

    def start(self, shell, setup):
        self.broker = self.node().start()
        self.cli(self.broker, "topic", "create", "orders")

        record = pathlib.Path(self.path("record"))
        record.write_text('#!/bin/sh\nprintf "%s\\n" "$@" >words\necho RECORDED\n')
        record.chmod(0o755)
        pathlib.Path(self.path("my file")).touch()
        pathlib.Path(self.path("setup")).write_text(f"{setup}\nstreamit profile create prod -s alpha:1\n./record\n")
        # Without this folder, fish starts a background job that reads all manual pages.
        for folder in ".cache", ".local/share":
            os.makedirs(self.path(f"{folder}/fish/generated_completions"))

        env = {"PATH": f"{os.path.dirname(harness.CLI)}:/usr/bin:/bin", "HOME": self.folder, "TERM": "dumb"}
        env.update(LANG="C.UTF-8", STREAMIT_SERVER=self.broker.server)
        self.terminal, inner = os.openpty()
        self.addCleanup(os.close, self.terminal)
        process = subprocess.Popen(
            ["setsid", "--ctty", *shell], stdin=inner, stdout=inner, stderr=inner, cwd=self.folder, env=env
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        os.close(inner)

        os.write(self.terminal, b"source ./setup\n")
        self.wait_for_prompt(after=b"RECORDED")

    def check(self):
        for keys, words in {
            "top\tdes\t\t--js\t": ["topic", "describe", "orders", "--json"],
            "consume --topic=o\t-o b\t": ["consume", "--topic=orders", "-o", "beginning"],
            "topic alter -c flush.p\tc\t": ["topic", "alter", "-c", "flush.policy=commit"],
            "produce --file my\t": ["produce", "--file", "my file"],
            "produce --file=my\t": ["produce", "--file=my file"],
            "--profile p\t": ["--profile", "prod"],
            f"-s '{self.broker.server}' consume o\t": ["-s", self.broker.server, "consume", "orders"],
            f"-s {NOBODY} consume o\t": ["-s", NOBODY, "consume", "o"],
            "-u no-prompt --tls consume o\t": ["-u", "no-prompt", "--tls", "consume", "o"],
        }.items():
            self.assertEqual(self.enter(keys), words)

        def create(*groups):
            for group in groups:
                self.cli(self.broker, "group", "reset", f"--group={group}", "-t", "orders", "--to", "end")

        create(*self.LEFT_OUT)
        self.assertEqual(self.enter("consume -g n\t -g --s\t"), ["consume", "-g", "n", "-g", "--s"])
        create("~")
        self.assertIn(self.enter("group delete \t")[2:], ([], ["~"]))

        # The topic shows that a name on the line is not evaluated by the next Tab, and does not choose the server.
        create(*self.HOSTILE)
        for name in self.HOSTILE:
            self.assertEqual(self.enter(f"consume -g {name[0]}\t o\t"), ["consume", "-g", name, "orders"])
        self.assertEqual(self.enter("group delete h:\t")[2:], ["h:i=j@k"])

        create("two$(touch ran)1", "two$(touch ran)2;>ran")
        self.assertEqual(self.enter("group delete tw\t2\t")[2:], ["two$(touch ran)2;>ran"])

    def check_quotes(self):
        for quote in "'\"":
            for name in self.HOSTILE:
                self.assertEqual(self.enter(f"group delete {quote}{name[0]}\t")[2:], [name])

    def test_bash(self):
        self.start(["bash", "--norc"], "PS1=READY; source <(streamit completion bash)")
        self.check()
        self.assertEqual(self.enter("group delete 'c\t' \"a\t\"")[2:], ["c", "a"], "quotes would undo the escapes")

    def test_zsh(self):
        self.start(["zsh", "-f"], f"PS1=READY; fpath+=('{SCRIPTS}'); autoload compinit; compinit -uD")
        self.check()
        self.check_quotes()

    def test_zsh_without_installation(self):
        self.start(["zsh", "-f"], "PS1=READY; autoload compinit; compinit -uD; source <(streamit completion zsh)")
        self.assertEqual(self.enter("cons\t\t"), ["consume", "orders"])

    def test_fish(self):
        self.start(["fish"], "function fish_prompt; echo READY; end; streamit completion fish | source")
        self.check()
        self.check_quotes()


if __name__ == "__main__":
    harness.main()
