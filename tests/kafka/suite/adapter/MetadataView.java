package adapter;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponseTopic;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.metadata.LeaderRecoveryState;

/** Stands in for the MetadataCache of a broker. Each answer comes from a new request to that node. */
record MetadataView(Node node) {
    /** A stopped Kafka broker still has its cache. Here a running node answers for it. */
    private MetadataResponseData metadata() throws IOException {
        return (node.isRunning() ? node : node.cluster.anyBroker()).metadata();
    }

    private Optional<MetadataResponseTopic> topic(String name) throws IOException {
        return Optional.ofNullable(metadata().topics().find(name));
    }

    Optional<MetadataResponsePartition> partition(String name, int index) throws IOException {
        return topic(name).stream().flatMap(topic -> topic.partitions().stream())
            .filter(partition -> partition.partitionIndex() == index).findAny();
    }

    public boolean contains(String name) throws IOException {
        return topic(name).isPresent();
    }

    public Optional<Integer> numPartitions(String name) throws IOException {
        return topic(name).map(topic -> topic.partitions().size());
    }

    public Optional<LeaderAndIsr> getLeaderAndIsr(String name, int index) throws IOException {
        return partition(name, index).map(partition -> new LeaderAndIsr(partition.leaderId(), partition.leaderEpoch(),
            partition.isrNodes(), LeaderRecoveryState.RECOVERED, 0));
    }

    public boolean hasAliveBroker(int id) throws IOException {
        return metadata().brokers().find(id) != null;
    }

    /** Only 4.0 has this method and its type. */
    public List<?> getAliveBrokers() throws Exception {
        var create = Class.forName("org.apache.kafka.admin.BrokerMetadata").getConstructor(int.class, Optional.class);
        List<Object> brokers = new ArrayList<>();
        for (var broker : metadata().brokers()) {
            brokers.add(create.newInstance(broker.nodeId(), Optional.ofNullable(broker.rack())));
        }
        return brokers;
    }

    public Optional<?> getAliveBrokerNode(int id, ListenerName listener) throws IOException {
        return Optional.ofNullable(metadata().brokers().find(id)).map(broker -> new org.apache.kafka.common.Node(
            id, broker.host(), node.cluster.broker(id).port(listener.value()), broker.rack()));
    }

    public Optional<?> getPartitionLeaderEndpoint(String name, int index, ListenerName listener) throws IOException {
        return getAliveBrokerNode(partition(name, index).map(MetadataResponsePartition::leaderId).orElse(-1), listener);
    }

    public Map<Integer, ?> getPartitionReplicaEndpoints(TopicPartition name, ListenerName listener) throws IOException {
        Map<Integer, Object> endpoints = new HashMap<>();
        for (int id : partition(name.topic(), name.partition()).orElseThrow().replicaNodes()) {
            getAliveBrokerNode(id, listener).ifPresent(endpoint -> endpoints.put(id, endpoint));
        }
        return endpoints;
    }

    /** The settings that the topic itself has. */
    public Properties topicConfig(String name) throws Exception {
        node.cluster.settle();
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var settings = new Properties();
        for (ConfigEntry entry : node.cluster.admin().describeConfigs(Set.of(topic)).all().get().get(topic).entries()) {
            if (entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) {
                settings.put(entry.name(), entry.value());
            }
        }
        return settings;
    }
}
