#!/usr/bin/env tests/python
"""Kafka's command line tools against three nodes, with TLS and SCRAM."""

import json
import os
import re

import java_case

import harness


class Tools(java_case.ToolCase):
    def topic(self, name, layout="--partitions 2"):
        self.tool("TopicCommand", f"--create --topic {name} {layout}")
        self.brokers.wait_in_sync(name)

    def fill(self, name):
        self.topic(name, "--partitions 1")
        self.tool("ConsoleProducer", f"--sync --topic {name}", data="".join(f"line{i}\n" for i in range(10)))

    def topics(self):
        """TopicCommand: create, list, describe, alter, delete"""
        self.topic("t", "--partitions 2 --replication-factor 3 --config retention.ms=3600000")
        self.assertIn("already exists", self.tool("TopicCommand", "--create --topic t", status=1))
        self.tool("TopicCommand", "--alter --topic t --partitions 3")
        self.shows(
            "TopicCommand",
            "--describe --topic t",
            r"PartitionCount: 3\s+ReplicationFactor: 3.*retention.ms=3600000.*Isr: \d,\d,\d",
        )
        self.shows("TopicCommand", "--describe --under-replicated-partitions", r"\A\Z")
        self.shows("TopicCommand", "--list", r"\bt\n")
        self.tool("TopicCommand", "--delete --topic t")
        self.shows("TopicCommand", "--describe --topic t", "does not exist")

    def configs(self):
        """ConfigCommand: topics, brokers, users and quotas"""
        self.topic("c")
        for entity, setting, shown in (
            ("topics --entity-name c", "cleanup.policy=[compact,delete]", "cleanup.policy=compact,delete"),
            ("brokers --entity-default", "log.retention.ms=7200000", "log.retention.ms=7200000"),
            (
                "users --entity-name ann",
                f"SCRAM-SHA-256=[password={java_case.PASSWORD}]",
                "SCRAM-SHA-256=iterations=4096",
            ),
            ("users --entity-name bob", "producer_byte_rate=100000", "producer_byte_rate=100000"),
            ("clients --entity-default", "consumer_byte_rate=90000000", "consumer_byte_rate=9"),
        ):
            self.tool("ConfigCommand", f"--entity-type {entity} --alter --add-config {setting}")
            self.shows("ConfigCommand", f"--entity-type {entity} --describe", shown)
            self.shows("ConfigCommand", f"--entity-type {entity.split()[0]} --describe", shown)
            self.tool("ConfigCommand", f"--entity-type {entity} --alter --delete-config {setting.split('=')[0]}")
            self.shows("ConfigCommand", f"--entity-type {entity} --describe", rf"\A(?!.*({shown}|Exception))")
        self.shows("ConfigCommand", "--entity-type brokers --entity-name 2 --describe --all", "num.partitions=")

    def acls(self):
        """AclCommand: add, list, remove"""
        rules = "--allow-principal User:eve --producer --consumer --idempotent --topic shop --group shop --resource-pattern-type prefixed"
        self.tool("AclCommand", f"--add {rules}")
        self.shows(
            "AclCommand",
            "--list --topic shop-1 --resource-pattern-type match",
            r"name=shop, patternType=PREFIXED.*User:eve.*WRITE",
        )
        self.tool("AclCommand", f"--remove --force {rules}")
        self.shows("AclCommand", "--list", r"\A\s*\Z")

    def groups(self):
        """ConsoleProducer, ConsoleConsumer, GroupsCommand, ConsumerGroupCommand, with both group protocols"""
        self.fill("g")
        tool = "consumer.group.ConsumerGroupCommand"
        for group in ("classic", "consumer"):
            read = (
                f"--topic g --group {group} --command-property group.protocol={group} --from-beginning --max-messages 4"
            )
            self.assertIn("line0\nline1\nline2\nline3\n", self.tool("consumer.ConsoleConsumer", read))
            self.shows("GroupsCommand", "--list", rf"{group} +{group.title()} +consumer")
            self.shows(tool, "--list --state", rf"{group} +Empty")
            self.shows(tool, f"--describe --group {group}", rf"{group} +g +0 +4 +10 +6 ")
            self.shows(tool, f"--describe --group {group} --state", r"Empty +0")
            self.tool(tool, f"--reset-offsets --group {group} --topic g --shift-by 2 --execute")
            self.assertIn("line6\nline7\nline8\nline9\n", self.tool("consumer.ConsoleConsumer", read))
            self.assertIn("Successful", self.tool(tool, f"--delete-offsets --group {group} --topic g"))
            self.tool(
                tool, f"--reset-offsets --group {group} --topic g --to-datetime 2020-01-01T00:00:00.000 --execute"
            )
            self.shows(tool, f"--describe --group {group} --verbose", r" 0 +10 +10 ")
            self.assertIn("was successful", self.tool(tool, f"--delete --group {group}"))
        self.shows(tool, "--describe --group missing", "not found|does not exist")

    def reassignments(self):
        """ReassignPartitionsCommand with a throttle, LeaderElectionCommand"""
        tool = "reassign.ReassignPartitionsCommand"
        self.topic("r", "--replica-assignment 1:2")
        self.tool("ConsoleProducer", "--sync --topic r", data="moved\n")
        topics = self.write("topics.json", json.dumps({"version": 1, "topics": [{"topic": "r"}]}))
        self.assertIn("Proposed", self.tool(tool, f"--generate --topics-to-move-json-file {topics} --broker-list 2,3"))
        plan = self.write(
            "plan.json", json.dumps({"version": 1, "partitions": [{"topic": "r", "partition": 0, "replicas": [3, 1]}]})
        )
        self.tool(tool, f"--execute --reassignment-json-file {plan} --throttle 10000000")
        self.shows(
            tool,
            f"--verify --reassignment-json-file {plan}",
            r"r-0 is completed.*Clearing topic-level throttles on topic r\n\Z",
        )
        self.shows(tool, "--list", "No partition reassignments")
        self.tool("LeaderElectionCommand", "--election-type preferred --all-topic-partitions")
        self.shows("TopicCommand", "--describe --topic r", r"Leader: 3\s+Replicas: 3,1")

    def offsets(self):
        """GetOffsetShell, DeleteRecordsCommand, LogDirsCommand"""
        self.fill("o")
        deletion = self.write(
            "delete.json", json.dumps({"version": 1, "partitions": [{"topic": "o", "partition": 0, "offset": 3}]})
        )
        self.assertIn("low_watermark: 3", self.tool("DeleteRecordsCommand", f"--offset-json-file {deletion}"))
        for time, offset in (("earliest", "3"), ("latest", "10"), ("1", "3"), ("max-timestamp", r"\d")):
            self.shows("GetOffsetShell", f"--topic o --time {time}", rf"\Ao:0:{offset}\n")
        self.shows("LogDirsCommand", "--describe --topic-list o", r'("partition":"o-0","size":[1-9].*){3}')

    def cluster_tools(self):
        """BrokerApiVersionsCommand, ClusterTool"""
        self.shows("BrokerApiVersionsCommand", "", r"(Fetch\(1\): 4 to 17.*){3}")
        for command, shown in (
            ("cluster-id", r"Cluster ID: \S{22}"),
            ("list-endpoints", self.brokers[3].host),
            ("list-endpoints --include-fenced-brokers", "unfenced"),
        ):
            self.assertRegex(
                self.main(
                    "org.apache.kafka.tools.ClusterTool",
                    *command.split(),
                    "--bootstrap-server",
                    self.brokers.kafka,
                    "--command-config",
                    self.client,
                ),
                shown,
            )

    def quorum_and_features(self):
        """MetadataQuorumCommand, FeatureCommand: describe"""
        self.shows(
            "MetadataQuorumCommand", "describe --status", r"LeaderId:\s+[123]\n.*CurrentVoters:(.*CONTROLLER://){3}"
        )
        self.shows("MetadataQuorumCommand", "describe --replication", r"Leader.*Follower.*Follower")
        self.shows("FeatureCommand", "describe", r"metadata.version\s[^\n]*FinalizedVersionLevel: 4\.0-IV3")

    def performance(self):
        """ProducerPerformance, ConsumerPerformance"""
        self.topic("p")
        self.assertIn(
            "5000 records sent",
            self.tool("ProducerPerformance", "--topic p --num-records 5000 --record-size 100 --throughput -1"),
        )
        self.assertIn(" 5000, ", self.tool("ConsumerPerformance", "--topic p --num-records 5000 --timeout 120000"))

    def dump(self):
        """DumpLogSegments on a file of a node"""
        self.fill("d")
        (segment,) = self.brokers.leader("d", 0).segments("d", 0)
        text = self.main("org.apache.kafka.tools.DumpLogSegments", "--print-data-log", "--files", segment)
        self.assertRegex(text, r"(?s)isvalid: true.*offset: 9 .*payload: line9")

    def transactions(self):
        """TransactionsCommand: list, describe, describe-producers, find-hanging, abort, forceTerminateTransaction;
        DumpLogSegments on markers"""
        tool, produce = "TransactionsCommand", [
            "produce",
            "x",
            "--transactional-id",
            "pay",
            "--transaction-timeout",
            "1h",
        ]
        self.topic("x", "--partitions 1")
        self.streamit(*produce, data=b"kept\n")
        for offset, abort in (2, "abort --topic x --partition 0 --start-offset 2"), (
            4,
            "forceTerminateTransaction --transactionalId pay",
        ):
            producer = self.program(
                "producer", [harness.CLI, "--server", self.brokers.servers, *self.brokers.options, *produce]
            )
            os.write(producer.process.stdin.fileno(), b"aborted\n")
            self.shows(tool, "describe-producers --topic x --partition 0", rf"\n\d+\s.*\s{offset}\s*\n")
            self.shows(tool, "list", r"\npay\s+\d\s+\d+\s+Ongoing")
            self.shows(tool, "describe --transactional-id pay", r"\spay\s.*Ongoing\s+3600000\s.*x-0")
            leader = self.brokers.leader("x", 0)
            self.assertEqual(
                self.tool(tool, f"find-hanging --broker-id {leader.id} --max-transaction-timeout 0").splitlines()[1:],
                [],
            )
            self.tool(tool, abort)
            self.shows(tool, "list", r"\npay\s.*CompleteAbort")
        self.streamit(*produce, data=b"last\n")
        read = "--topic x --from-beginning --max-messages 2 --isolation-level read_committed"
        self.assertIn("kept\nlast\n", self.tool("consumer.ConsoleConsumer", read))
        text = self.main(
            "org.apache.kafka.tools.DumpLogSegments", "--print-data-log", "--files", *leader.segments("x", 0)
        )
        self.assertEqual(
            re.findall(r"(?:payload|endTxnMarker): (\w+)", text),
            "kept COMMIT aborted ABORT aborted ABORT last COMMIT".split(),
        )
        self.assertEqual(re.findall(r"isTransactional: (\w+) .* isvalid: (\w+)", text), 8 * [("true", "true")])

    def compatibility(self):
        """ClientCompatibilityTest"""
        features = (
            "offsets-for-times",
            "cluster-id",
            "create-topics",
            "describe-acls",
            "describe-configs",
            "idempotent-producer",
        )
        self.main(
            "org.apache.kafka.tools.ClientCompatibilityTest",
            "--bootstrap-server",
            self.brokers.kafka,
            "--topic",
            "compatibility",
            "--num-cluster-nodes",
            3,
            "--expect-record-too-large-exception",
            "false",
            *(word for feature in features for word in (f"--{feature}-supported", "true")),
        )

    def test_with_tls_and_scram(self):
        self.three_nodes(secure=True)
        self.client = self.properties("client.properties", self.scram("admin"))
        self.judge(
            self.topics,
            self.configs,
            self.acls,
            self.groups,
            self.reassignments,
            self.offsets,
            self.cluster_tools,
            self.quorum_and_features,
            self.performance,
            self.dump,
            self.transactions,
        )

    def test_without_credentials(self):
        """This tool has no option for credentials, and writes to a topic that it does not create."""
        self.three_nodes(sets=["broker.auto_create_topics=true"])
        self.judge(self.compatibility)


if __name__ == "__main__":
    harness.main()
