#!/usr/bin/env tests/python
"""Kafka's own tool for the files of a partition, DumpLogSegments, judges what a node wrote. An extra: it needs
Java, and Kafka's libraries, which no Debian package has; what is not there is said, and the set is skipped.
tests/lib/kafka_java.py says where the libraries come from.
"""

import os
import re

import harness
import kafka_java
import written


class KafkaTool(harness.TestCase):
    def tool(self, *args):
        return kafka_java.run("org.apache.kafka.tools.DumpLogSegments", *args)

    def test_segments_and_indexes(self):
        node = self.node()
        node.start()
        records = written.write(node)
        node.stop()
        for partition in range(written.PARTITIONS):
            offsets, codecs = [], set()
            for path in node.segments("t", partition):
                text = self.tool("--deep-iteration", "--print-data-log", "--files", path)
                batches = re.findall(r"^baseOffset: .* compresscodec: (\w+) .* isvalid: (\w+)", text, re.M)
                self.assertTrue(batches)
                self.assertEqual({valid for _, valid in batches}, {"true"})
                codecs |= {codec for codec, _ in batches}
                offsets += [int(o) for o in re.findall(r"^\| offset: (\d+) ", text, re.M)]
                index = path[: -len("log")] + "index"
                if os.path.getsize(index) > 0:
                    self.assertIn("passed sanity check", self.tool("--index-sanity-check", "--files", index))
                for name in (index, path[: -len("log")] + "timeindex"):
                    if os.path.getsize(name) > 0:  # it is held against the log; what does not fit is told
                        text = self.tool("--files", name)
                        self.assertIn("offset: ", text)
                        self.assertNotRegex(text, "(?i)mismatch|non-monotonic|not found|out of order")
            self.assertEqual(offsets, list(range(len(records[partition]))))
            self.assertEqual(codecs, {"none", "gzip", "snappy", "lz4", "zstd"})


if __name__ == "__main__":
    harness.main()
