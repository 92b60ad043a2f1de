"""A cluster whose nodes each have a rack of their own, and librdkafka as its client."""

import confluent_kafka

FOLLOWER_BYTES, REDIRECTS = "streamit_fetch_follower_bytes_total", "streamit_fetch_redirects_total"


def rack(node):
    return f"rack{node.id}"


def start(cluster, partitions=1):
    """Start the nodes, and create the topic "t". Returns the leader of partition 0, and then its followers."""
    for node in cluster.nodes.values():
        node.sets.append(f"broker.rack={rack(node)}")
    cluster.start().wait_voters()
    assert cluster.ask("topic", "create", "--name", "t", "--partitions", partitions) is not None
    cluster.wait_in_sync("t")
    leader = cluster.leader("t", 0)
    return leader, *(node for node in cluster.running if node is not leader)


def consumer(cluster, node, partitions=1, offset=0):
    """A consumer of "t" in the rack of `node`, or without a rack. It reads only committed records."""
    client = confluent_kafka.Consumer(
        {
            "bootstrap.servers": cluster.kafka,
            "group.id": "unused",
            "enable.auto.commit": False,
            "client.rack": rack(node) if node else "",
            "auto.offset.reset": "error",
            "log_level": 0,
        }
    )
    client.assign([confluent_kafka.TopicPartition("t", partition, offset) for partition in range(partitions)])
    return client


def producer(node, **options):
    return confluent_kafka.Producer(
        {
            "bootstrap.servers": node.kafka,
            "linger.ms": 0,
            "enable.idempotence": True,
            "log_level": 0,
            "socket.nagle.disable": True,
            **options,
        }
    )
