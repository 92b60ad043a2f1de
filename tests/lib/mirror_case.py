"""The fixture for tests of `streamit mirror` between two of our clusters."""

import harness
import mirrors


class MirrorCommandCase(mirrors.MirrorCase):
    def one_node(self, name, *sets, **options):
        node = self.node(name, [harness.fixed_port(), "broker.offsets_partitions=1", *sets], **options)
        node.kafka_options["port"] = harness.reserve_port()
        return node.start()

    def start(self, *sets):
        self.source, self.target = self.one_node("source", "broker.retention_ms=400d", *sets), self.one_node(
            "target", *sets
        )
        self.old, self.new = self.source.kafka, self.target.kafka

    def mirror(self, *args):
        return self.mirror_with(
            "--from", self.old, "--server", self.target.server, "--topics", "t|t-.*", "--groups", "g.*", *args
        )

    def settings(self, topic):
        answer = mirrors.call(
            self.new,
            "DescribeConfigs",
            1,
            resources=[{"resource_type": 2, "resource_name": topic, "configuration_keys": None}],
        )
        return {row["name"]: row["value"] for row in answer["results"][0]["configs"]}
