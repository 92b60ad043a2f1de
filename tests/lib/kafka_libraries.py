"""Installs Kafka's client libraries, and builds the programs of tests/kafka/clients with them."""

import functools
import glob
import importlib.metadata
import os
import shutil
import subprocess
import sys

import harness
from packages import install

SOURCES = os.path.join(harness.ROOT, "tests", "kafka", "clients")
VERSIONS = {
    **{name: importlib.metadata.version(name) for name in ("confluent-kafka", "kafka-python", "aiokafka")},
    "KafkaJS": "2.2.4",
    "kafka-go": "0.4.51",
    "franz-go": "1.22.6",
    "sarama": "1.63.0",
}
GO_MODULES = [
    f"github.com/segmentio/kafka-go@v{VERSIONS['kafka-go']}",
    f"github.com/twmb/franz-go@v{VERSIONS['franz-go']}",
    "github.com/twmb/franz-go/pkg/kadm@v1.20.2",
    f"github.com/IBM/sarama@v{VERSIONS['sarama']}",
]


def python_program():
    return [sys.executable, os.path.join(SOURCES, "application.py")]


def node_program():
    folder = install(
        "npm", ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", f"kafkajs@{VERSIONS['KafkaJS']}"]
    )
    return ["env", f"NODE_PATH={folder}/node_modules", "node", os.path.join(SOURCES, "application.js")]


@functools.cache
def go_program():
    sources = sorted(glob.glob(os.path.join(SOURCES, "*.go")))
    folder = install(
        "go", ["go", "mod", "init", "clients"], ["cp", *sources, "."], ["go", "get", *GO_MODULES], ["go", "mod", "tidy"]
    )
    for source in sources:
        shutil.copy(source, folder)
    subprocess.run(
        ["go", "build", "-gcflags=all=-N -l"], cwd=folder, env={**os.environ, "CGO_ENABLED": "0"}, check=True
    )
    return [os.path.join(folder, "clients")]
