package adapter;

import java.io.File;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;

/** Stands in for the ReplicaManager and the LogManager of a broker. It has a replica if its metadata says so. */
record Replicas(Node node) {
    public Object logManager() {
        return this;
    }

    public Object metadataCache() {
        return new MetadataView(node);
    }

    /** The harness looks for Kafka's checkpoint files in these. */
    public List<File> liveLogDirs() {
        return List.of();
    }

    public Optional<Replica> onlinePartition(TopicPartition name) throws IOException {
        return new MetadataView(node).partition(name.topic(), name.partition())
            .filter(state -> state.replicaNodes().contains(node.id)).map(state -> new Replica(node, name, state));
    }

    public Optional<Replica> getLog(TopicPartition name) throws IOException {
        return onlinePartition(name);
    }

    public Optional<Replica> localLog(TopicPartition name) throws IOException {
        return onlinePartition(name);
    }

    /** Stands in for a Partition and its UnifiedLog. The offsets are those of the leader, also for a follower. */
    record Replica(Node node, TopicPartition name, MetadataResponsePartition state) {
        public int getLeaderEpoch() {
            return state.leaderEpoch();
        }

        public Optional<Integer> leaderReplicaIdOpt() {
            return Optional.of(state.leaderId()).filter(id -> id >= 0);
        }

        public Optional<Integer> leaderIdIfLocal() {
            return leaderReplicaIdOpt().filter(id -> id == node.id);
        }

        public Optional<Replica> leaderLogIfLocal() {
            return leaderIdIfLocal().map(id -> this);
        }

        public long logStartOffset() throws Exception {
            return offset(OffsetSpec.earliest());
        }

        public long logEndOffset() throws Exception {
            return offset(OffsetSpec.latest());
        }

        private long offset(OffsetSpec which) throws Exception {
            return node.cluster.admin().listOffsets(Map.of(name, which)).partitionResult(name).get().offset();
        }
    }
}
