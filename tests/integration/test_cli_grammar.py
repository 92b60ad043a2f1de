#!/usr/bin/env tests/python
"""The grammar of the command line: NOUN VERB, suggestions, and short options."""

import harness


class Grammar(harness.TestCase):
    def run_line(self, line, node=None, **kwargs):
        return self.cli(node, *line.split(), **kwargs)

    def refused(self, line):
        return self.run_line(line, status=2).err

    def test_the_command_of_the_demo(self):
        node = self.node().start()
        self.run_line("create-topic --name orders --partitions 2", node)
        self.assertEqual(len(self.run_line("topic describe orders -j", node).json["partitions"]), 2)

    def test_a_noun_lists_its_verbs(self):
        verbs = self.run_line("topic --help").out
        self.assertRegex(verbs, r"\n  create +create a topic\n")
        self.assertEqual(self.run_line("help topic").out, verbs)
        self.assertIn('"topic" needs a subcommand\n' + verbs, self.refused("topic"))
        self.assertIn('unknown command "topic orders"\n' + verbs, self.refused("topic orders"))
        self.assertIn("\n  recover ", self.run_line("cluster -h").out)

    def test_suggestions(self):
        for typed, meant in {
            "topic lsit": "topic list",
            "topics ls": "topic list",
            "list topics": "topic list",
            "list-topic": "topic list",
            "describe-group g": "group describe",
            "delete-topic t": "topic delete",
            "delete-records t": "topic delete-records",
            "list-remote t": "topic list-remote",
            "remove-broker 1": "node remove",
            "reset-offsets t": "group reset",
            "topic-create t": "topic create",
            "gruop desc g": "group describe",
            "group seek g": "group reset",
            "broker list": "node list",
            "cluster status": "cluster describe",
            "topic produce t": "produce",
            "consme t": "consume",
            "groups": "group",
            "abort": "transaction abort",
        }.items():
            with self.subTest(typed):
                self.assertIn(f"Did you mean `streamit {meant}`?", self.refused(typed))
        self.assertNotIn("Did you mean", self.refused("x" * 5000))

    def test_the_argument_is_what_the_noun_names(self):
        node = self.node().start()
        self.run_line("topic create orders", node)

        new = self.run_line("group --json reset billing --topic orders --to end --dry-run", node).json
        self.assertEqual((new["group"], new["partitions"][0]["topic"]), ("billing", "orders"))
        for line in "group reset billing orders --to end", "group reset orders --group billing --to end":
            self.assertIn('unexpected argument "orders"', self.refused(line))

        self.assertIn('unexpected argument "orders"', self.refused("transaction list orders"))

        cluster = self.run_line("cluster describe --json", node).json
        self.assertEqual(self.run_line("node list --json", node).json["nodes"][0].keys(), cluster["nodes"][0].keys())
        self.assertRegex(self.run_line("node list", node).out, r"^NODE +STATE .*\n *1 +up .*\n$")

    def test_short_options(self):
        node = self.node().start()
        self.run_line(f"-s {node.server} topic create t -p3 -r 1 -c retention.ms=1h")
        topic = self.run_line("topic describe -j -t=t", node).json
        self.assertEqual((len(topic["partitions"]), topic["config"]["retention.ms"]["value"]), (3, "3600000"))

        self.run_line("produce -t t -p 2 -K= -z lz4 -H a=b", node, data=b"k=v\nl=w\n")
        self.assertEqual(self.run_line("consume t -eo -30m -n 1 -f %p,%k,%v", node).out, "2,k,v\n")
        self.assertIn("\n  -g, --group G ", self.run_line("consume -h").out)

    def test_slips_with_short_options_are_refused(self):
        for line, message in {
            "topic delete -topic t": "unknown option -topic\nDid you mean --topic?",
            "group delete -g -j": "-g needs a value, found the option -j",
            "group delete -g --json": "-g needs a value, found the option --json",
            "topic delete-records t -p0 --partition 1 --before end": "--partition takes one value",
            "produce -t a -jt b": "--topic takes one value",
            "topic create t -g g": "unknown option -g",
        }.items():
            self.assertIn(message, self.refused(line))


if __name__ == "__main__":
    harness.main()
