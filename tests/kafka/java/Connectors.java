import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.sink.*;
import org.apache.kafka.connect.source.*;

/** A source of the numbers below the setting `count`, and a sink that prints them. Maven Central lacks Kafka's file connectors. */
public class Connectors {
    public static class Source extends SourceConnector {
        Map<String, String> settings;
        public String version() { return "1"; }
        public ConfigDef config() { return new ConfigDef(); }
        public void start(Map<String, String> given) { settings = given; }
        public void stop() {}
        public Class<? extends Task> taskClass() { return Counter.class; }
        public List<Map<String, String>> taskConfigs(int count) { return List.of(settings); }
    }

    public static class Counter extends SourceTask {
        static final Map<String, String> PARTITION = Map.of("source", "numbers");
        long next, count;
        public String version() { return "1"; }
        public void stop() {}

        public void start(Map<String, String> settings) {
            var offset = context.offsetStorageReader().offset(PARTITION);
            next = offset == null ? 0 : (Long) offset.get("next");
            count = Long.parseLong(settings.get("count"));
        }

        public List<SourceRecord> poll() throws InterruptedException {
            var records = new ArrayList<SourceRecord>();
            for (; next < count; next++) records.add(new SourceRecord(PARTITION, Map.of("next", next + 1), "numbers", Schema.INT64_SCHEMA, next));
            Thread.sleep(100);
            return records;
        }
    }

    public static class Sink extends SinkConnector {
        Map<String, String> settings;
        public String version() { return "1"; }
        public ConfigDef config() { return new ConfigDef(); }
        public void start(Map<String, String> given) { settings = given; }
        public void stop() {}
        public Class<? extends Task> taskClass() { return Printer.class; }
        public List<Map<String, String>> taskConfigs(int count) { return Collections.nCopies(count, settings); }
    }

    public static class Printer extends SinkTask {
        public String version() { return "1"; }
        public void start(Map<String, String> settings) {}
        public void stop() {}

        public void put(Collection<SinkRecord> records) {
            for (var record : records) System.out.println("sink " + record.value() + " " + record.kafkaPartition() + "@" + record.kafkaOffset());
        }
    }
}
