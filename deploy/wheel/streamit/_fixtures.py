"""The plugin for pytest. Each test gets new nodes."""

from collections.abc import Iterator

import pytest

from ._cluster import Cluster, Node, Options


@pytest.fixture
def streamit_options() -> Options:
    """Options of all nodes, such as {"broker.default_partitions": 6}. Override this fixture to set some."""
    return {}


@pytest.fixture
def streamit(streamit_options: Options) -> Iterator[Node]:
    """One running node. Kafka clients connect to its `bootstrap_servers`."""
    with Cluster(1, options=streamit_options) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def streamit_cluster(streamit_options: Options) -> Iterator[Cluster]:
    """A running cluster of three nodes. Kafka clients connect to its `bootstrap_servers`."""
    with Cluster(3, options=streamit_options) as cluster:
        yield cluster
