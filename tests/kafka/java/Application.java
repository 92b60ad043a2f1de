import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/**
 * An ordinary application. It writes numbered records until it gets input, and reads them in one group of each protocol.
 * Any error ends it. Argument: a file with the connection's properties.
 */
public class Application {
    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        var properties = new Properties();
        properties.load(new FileReader(args[0]));
        for (String protocol : List.of("classic", "consumer")) new Thread(() -> consume(properties, protocol)).start();
        int count = 0;
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            while (System.in.available() == 0) {
                String name = "java-" + count++;
                producer.send(new ProducerRecord<>("java", name, name + " java"), (stored, error) -> {
                    if (error != null) fail(error);
                    System.out.println("acked " + name + " " + stored.partition() + "@" + stored.offset());
                });
                Thread.sleep(25);
            }
        }
        System.out.println("sent records " + count);
    }

    static void consume(Properties connection, String protocol) {
        var properties = new Properties();
        properties.putAll(connection);
        properties.putAll(Map.of("group.id", "java-" + protocol, "group.protocol", protocol, "auto.offset.reset", "earliest"));
        var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("java"));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1)))
                System.out.println(protocol + " " + record.key() + " " + record.partition() + "@" + record.offset());
        }
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
