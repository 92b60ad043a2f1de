package adapter;

import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Collectors;

/** Translates the settings of a Kafka broker into the configuration of a node. It ignores all that are not here. */
final class NodeConfig {
    /** A setting of Kafka, our option in `broker`, its value without the setting (null: our default), and its range. */
    private record Row(String setting, String option, String absent, long min, long max) {
        Row(String setting, String option, String absent) {
            this(setting, option, absent, Long.MIN_VALUE, Long.MAX_VALUE);
        }

        Row withMin(long value) {
            return new Row(setting, option, absent, value, max);
        }

        Row withMax(long value) {
            return new Row(setting, option, absent, min, value);
        }

        String literal(String value) {
            if (value.matches("-?\\d+")) {
                long number = Math.max(min, Math.min(max, Long.parseLong(value)));
                return option.endsWith("_ms") && number >= 0 ? "\"" + number + "ms\"" : number + "L";
            }
            return value.matches("true|false") ? value : "\"" + value + "\"";
        }
    }

    private static final List<Row> ROWS = List.of(
        new Row("auto.create.topics.enable", "auto_create_topics", "true"),
        new Row("broker.session.timeout.ms", "session_timeout_ms", "9000"),
        new Row("default.replication.factor", "default_replication", "1"),
        new Row("fetch.max.bytes", "fetch_bytes_max", null).withMax(1 << 30),
        new Row("group.consumer.max.size", "group_members_max", null),
        new Row("group.consumer.session.timeout.ms", "group_session_timeout_ms", null),
        new Row("group.initial.rebalance.delay.ms", "group_initial_rebalance_delay_ms", null),
        new Row("group.max.session.timeout.ms", "group_session_timeout_max_ms", null),
        new Row("group.max.size", "group_members_max", null),
        new Row("group.min.session.timeout.ms", "group_session_timeout_min_ms", "6000").withMin(100),
        new Row("group.share.max.size", "group_members_max", null),
        new Row("log.cleanup.policy", "cleanup_policy", null),
        new Row("log.message.timestamp.after.max.ms", "message_timestamp_after_max_ms", null),
        new Row("log.message.timestamp.type", "message_timestamp_type", null),
        new Row("log.retention.check.interval.ms", "retention_check_interval_ms", null),
        new Row("log.retention.ms", "retention_ms", null),
        new Row("log.segment.bytes", "segment_bytes", null).withMin(16384),
        new Row("message.max.bytes", "max_message_bytes", "1048588").withMin(64),
        new Row("num.partitions", "default_partitions", null),
        new Row("offsets.topic.num.partitions", "offsets_partitions", "3"),
        new Row("producer.id.expiration.check.interval.ms", "retention_check_interval_ms", null),
        new Row("producer.id.expiration.ms", "producer_id_expiration_ms", null).withMin(1000),
        new Row("transaction.max.timeout.ms", "transaction_timeout_max_ms", "900000"),
        new Row("transactional.id.expiration.ms", "transactional_id_expiration_ms", null).withMin(1000));

    private static final String TEMPLATE = """
        node: { node_id = %d; data_dir = "%s/data"; cluster = [ "127.0.0.1:%d" ]; memory_bytes_max = "2G"; };
        broker: { assignment = "coordinator_sticky"; retention_basis = "timestamp"; %s };
        plugins: {
          storage_mmap: { reserve_bytes_max = 0; };
          metadata_raft: { voters_max = 1; };
          replication_isr: { replica_lag_max_ms = %s; };
          coordinator_sticky: { };
          coordinator_range: { };
          peer_grpc: { host = "127.0.0.1"; port = %d; };
          %s
          %s
        };
        """;

    private static final String LISTENER = """
        kafka_%s: { file = "transport_kafka.so"; port = %d; advertised_host = "localhost"; advertised_port = %d; };
        """;

    static String text(Node node, Map<String, String> settings) throws IOException {
        return TEMPLATE.formatted(node.id + 1, node.folder, node.cluster.controller.port("peer"),
            brokerOptions(node, settings), settings.getOrDefault("replica.lag.time.max.ms", "30000"),
            node.port("peer"), node.cluster.users.plugin(node.folder), listeners(node, settings));
    }

    private static String brokerOptions(Node node, Map<String, String> settings) {
        Map<String, Object> options = new TreeMap<>();
        for (Row row : ROWS) {
            String value = settings.getOrDefault(row.setting, row.absent);
            if (value != null) {
                options.put(row.option, row.literal(value));
            }
        }

        boolean movesLeaders = !"false".equals(settings.get("auto.leader.rebalance.enable"));
        options.put("leader_rebalance_interval_ms", movesLeaders ? 300_000 : 0);
        options.put("follower_reads", settings.containsKey("replica.selector.class"));
        if (settings.containsKey("controller.quota.window.num")) {
            options.put("quota_window_ms", 1000 * Integer.parseInt(settings.get("controller.quota.window.num")));
        }
        if ("false".equals(settings.get("delete.topic.enable"))) {
            options.put("delete_topics", false);
        }
        if (node.cluster.users.enabled) {
            options.put("auth", "\"auth_acl\"");
        }
        if (node == node.cluster.controller) {
            options.put("controller_only", true);
        } else {
            options.put("rack", "\"" + settings.getOrDefault("broker.rack", "") + "\"");
        }
        return options.entrySet().stream().map(option -> option + ";").collect(Collectors.joining(" "));
    }

    private static String listeners(Node node, Map<String, String> settings) throws IOException {
        // The voter has only the first listener, so that clients of the others do not see it.
        Map<String, Integer> wantedPorts = new HashMap<>(Map.of("CONTROLLER", 0));
        if (node != node.cluster.controller) {
            wantedPorts.put(Node.ADAPTER, 0);
            for (String listener : settings.get("listeners").split(",")) {
                String[] parts = listener.trim().split(":");
                wantedPorts.put(parts[0], Integer.parseInt(parts[2]));
            }
        }

        var text = new StringBuilder();
        for (String name : wantedPorts.keySet()) {
            int port = node.prepareListener(name, wantedPorts.get(name));
            text.append(LISTENER.formatted(name.toLowerCase(Locale.ROOT), port, node.port(name)));
        }
        return text.toString();
    }
}
