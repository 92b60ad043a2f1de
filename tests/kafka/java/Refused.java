// Refused.java SERVER BATCH... -- sends each list of values to the topic t as one batch, and prints the result of each
// record.
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Refused {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "linger.ms", 60000);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int i = 1; i < args.length; i++) {
                for (String value : args[i].split(",")) {
                    producer.send(new ProducerRecord<>("t", value), (done, error) -> System.out.println(value + " -> " + error));
                }
                producer.flush();
            }
        }
    }
}
