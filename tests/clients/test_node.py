#!/usr/bin/env tests/python
"""The Node.js programs of docs/guides/applications.md, with gRPC for JavaScript from npm."""

import os

import guides
import harness
from packages import install

PACKAGES = ["@grpc/grpc-js@1.14.7", "@grpc/proto-loader@0.8.1"]


class Node(harness.TestCase):
    def test_the_programs_of_the_guide(self):
        folder = install("grpc-js", ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", *PACKAGES])
        for index, name in enumerate(("api.js", "producer.js", "member.js")):
            with open(self.path(name), "w", encoding="utf-8") as file:
                file.write(guides.block("applications.md", "js", index))
        env = {
            **os.environ,
            "NODE_PATH": os.path.join(folder, "node_modules"),
            "PROTO": os.path.join(harness.ROOT, "proto"),
        }
        guides.check_producer_and_members(
            self, ["node", "producer.js"], ["node", "member.js"], ("kill", "kill", "hang"), cwd=self.folder, env=env
        )


if __name__ == "__main__":
    harness.main()
