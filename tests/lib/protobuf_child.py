"""Runs the Protobuf parser of the schema registry without a node."""

import base64
import functools
import os
import subprocess

import harness
from google.protobuf import descriptor_pb2, message_factory

PROGRAM = os.path.join(harness.BUILD, "lib", "streamit", "schema_registry_protobuf")


@functools.cache
def types():
    folder = os.path.join(harness.ROOT, "plugins", "schema_registry", "protobuf")
    files = subprocess.check_output(["protoc", "-o/dev/stdout", "child.proto"], cwd=folder)
    return message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(files).file)


def run(source, imports=None, normalize=False):
    """The bytes of the reply. `source` is a text, or the bytes of a descriptor; `imports` is {name: Base64}."""
    request = types()["sr.pb.Request"](
        source=base64.b64encode(source).decode() if isinstance(source, bytes) else source,
        imports=[{"name": name, "serialized": serialized} for name, serialized in (imports or {}).items()],
        normalize=normalize,
        stored=False,
    )
    return subprocess.check_output([PROGRAM], input=request.SerializeToString())


def convert(*args, **kwargs):
    """Like `run`, but returns the message Reply."""
    return types()["sr.pb.Reply"].FromString(run(*args, **kwargs))
