import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The command `worker` of ../clients/README.md. Arguments: the servers and the topic. */
public class QueueWorker {
    static AcknowledgeType answer(ConsumerRecord<String, String> record) {
        return switch (record.value().split("-")[0]) {
            case "reject" -> AcknowledgeType.REJECT;
            case "release" -> AcknowledgeType.RELEASE;
            case "retry" -> record.deliveryCount().get() == 1 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
            default -> AcknowledgeType.ACCEPT;
        };
    }

    static void report(String kind, ConsumerRecord<String, String> record, long ms) {
        System.out.println(kind + " " + record.value() + " " + record.partition() + "," + record.deliveryCount().get() + "," + ms);
    }

    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", args[1], "share.acknowledgement.mode", "explicit",
                                            "max.poll.records", 10);
        try (var worker = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(args[1]));
            while (System.in.available() == 0) {
                var records = worker.poll(Duration.ofMillis(500));
                long polled = System.currentTimeMillis();
                for (var record : records) {
                    report("delivered", record, polled);
                    Thread.sleep(5);
                    worker.acknowledge(record, answer(record));
                }
                worker.commitSync().forEach((partition, error) -> {
                    for (var record : records.records(partition.topicPartition()))
                        if (error.isEmpty() && answer(record) == AcknowledgeType.ACCEPT) report("confirmed", record, System.currentTimeMillis());
                });
            }
        }
    }
}
