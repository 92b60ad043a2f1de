"""Real StreamIt nodes for tests of Kafka applications.

    with streamit.Cluster(3) as cluster:
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers})

With pytest, use the fixtures `streamit` and `streamit_cluster`.
"""

from ._cluster import Cluster, Error, Node

__all__ = ["Cluster", "Error", "Node"]
