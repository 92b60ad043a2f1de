import io.debezium.config.Configuration;
import io.debezium.relational.history.SchemaHistoryListener;
import io.debezium.storage.kafka.history.KafkaSchemaHistory;
import java.util.Map;

/** Lets Debezium create the topic of its schema history, and store a statement there. Argument: the servers. */
public class History {
    public static void main(String[] args) {
        var history = new KafkaSchemaHistory();
        history.configure(Configuration.create().with(KafkaSchemaHistory.BOOTSTRAP_SERVERS, args[0]).with(KafkaSchemaHistory.TOPIC, "history")
            .with("schema.history.internal.name", "history").build(), null, SchemaHistoryListener.NOOP, true);
        history.start();
        history.initializeStorage();
        history.record(Map.of("server", "shop"), Map.of("position", 1), "shop", "CREATE TABLE orders (id INT)");
        history.checkStorageSettings();
        if (!history.exists()) throw new AssertionError("the history is empty");
        history.stop();
    }
}
