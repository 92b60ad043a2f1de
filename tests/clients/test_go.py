#!/usr/bin/env tests/python
"""gRPC for Go, which shares no code with gRPC's C core, on both transport plugins: a program of ours, and grpcurl.

The stubs are generated with the command of docs/guides/applications.md. A grpcurl on the PATH is used, or else `go`
builds it. Without either, its test is skipped.
"""

import json
import os
import re
import shutil
import subprocess

import guides
import harness
from packages import install
from secured_node import PASSWORD, SecuredNodeCase

PLUGINS = ("transport_grpc.so", "transport_grpc_core.so")
GRPCURL = "github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.4"
MODULES = ("google.golang.org/grpc@v1.86.0", "google.golang.org/protobuf@v1.36.12")
GENERATORS = (
    "google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12",
    "google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.6.2",
)


class Go(SecuredNodeCase):
    def output(self, *command, cwd=None, **env):
        run = subprocess.run(
            command, cwd=cwd, env={**os.environ, **env}, capture_output=True, text=True, timeout=600, check=False
        )
        self.assertEqual(run.returncode, 0, run)
        return run.stdout

    def variants(self):
        """Each plugin in turn, open and secured: the node, and its CA file or ""."""
        for plugin in PLUGINS:
            file = f"plugins.transport_grpc.file={plugin}"
            for node, ca in (self.node(sets=[file]), ""), (
                self.secured(file, "plugins.transport_grpc.tls=require"),
                self.ca.file,
            ):
                yield node.start(), ca
                self.assertEqual(node.stop(), 0)
                shutil.rmtree(node.data_dir)

    def generate(self, name):
        """A module with the package streamitpb."""
        steps = (["sh", "-c", f'GOBIN="$PWD" go install {generator}'] for generator in GENERATORS)
        generators = install("go-generators", ["go", "version"], *steps)

        folder = self.path("go", name)
        os.makedirs(folder)
        self.output("go", "mod", "init", name, cwd=folder)
        self.output("go", "get", *MODULES, cwd=folder)
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "applications.md")).decode()
        self.output(
            "sh",
            "-ec",
            re.search(r"```\n(M=.*?)```", guide, re.S)[1],
            cwd=folder,
            PROTO=os.path.join(harness.ROOT, "proto"),
            PATH=f"{generators}:{os.environ['PATH']}",
        )
        return folder

    def build(self, folder):
        self.output("go", "build", "-mod=mod", "-buildvcs=false", "-gcflags=all=-N -l", cwd=folder, CGO_ENABLED="0")

    def test_the_programs_of_the_guide(self):
        app, commands = self.generate("app"), []
        for index, name in enumerate(("producer", "member")):
            os.mkdir(os.path.join(app, name))
            self.write(os.path.join(app, name, "main.go"), guides.block("applications.md", "go", index))
            self.build(os.path.join(app, name))
            commands.append([os.path.join(app, name, name)])
        guides.check_producer_and_members(self, *commands, ("kill", "kill", "hang"))

    def test_a_program(self):
        folder = self.generate("roundtrip")
        shutil.copy(os.path.join(os.path.dirname(os.path.abspath(__file__)), "roundtrip.go"), folder)
        self.build(folder)
        for node, ca in self.variants():
            self.assertEqual(
                self.output(os.path.join(folder, "roundtrip"), node.server, ca, PASSWORD).split(),
                ["SERVING", "Unauthenticated" if ca else "NotFound", "300", "300"],
            )

    def grpcurl(self):
        if shutil.which("grpcurl"):
            return "grpcurl"
        got = subprocess.run(
            ["go", "install", GRPCURL],
            env={**os.environ, "GOBIN": self.folder},
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
        if got.returncode != 0:
            self.skipTest(f"there is no grpcurl, and go cannot build it: {got.stderr[-300:]}")
        return self.path("grpcurl")

    def test_grpcurl_with_reflection(self):
        program = self.grpcurl()
        for node, ca in self.variants():
            command = [program, "-cacert", ca] if ca else [program, "-plaintext"]

            def call(method, request, command=command, server=node.server):
                return json.loads(self.output(*command, "-d", json.dumps(request), server, method))

            self.assertIn("streamit.v1.StreamIt", self.output(*command, node.server, "list").split())
            self.assertEqual(call("grpc.health.v1.Health/Check", {}), {"status": "SERVING"})
            if ca:
                token = call("streamit.v1.StreamIt/Login", {"user": "admin", "password": PASSWORD})["token"]
                command += ["-H", f"authorization: Bearer {token}"]
            call("streamit.v1.StreamIt/CreateTopic", {"name": "t"})
            call("streamit.v1.StreamIt/Produce", {"partitions": [{"topic": "t", "records": [{"value": "aGVsbG8="}]}]})
            answer = call("streamit.v1.StreamIt/Fetch", {"decode": True, "partitions": [{"topic": "t"}]})
            self.assertEqual([record["value"] for record in answer["partitions"][0]["records"]], ["aGVsbG8="])


if __name__ == "__main__":
    harness.main()
