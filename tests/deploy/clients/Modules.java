// Starts the image with each Kafka class of Testcontainers, sends a record through it, and prints the record.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class Modules {
    @SuppressWarnings("deprecation")
    public static void main(String[] args) throws Exception {
        var image = DockerImageName.parse("streamit");
        var confluentImage = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");

        var apache = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"));
        run("apache", apache, apache::getBootstrapServers);

        var confluent = new ConfluentKafkaContainer(confluentImage);
        run("confluent", confluent, confluent::getBootstrapServers);

        var zookeeper = new org.testcontainers.containers.KafkaContainer(confluentImage);
        run("zookeeper", zookeeper, zookeeper::getBootstrapServers);

        var kraft = new org.testcontainers.containers.KafkaContainer(confluentImage).withKraft();
        run("kraft", kraft, kraft::getBootstrapServers);
    }

    static void run(String value, GenericContainer<?> container, Supplier<String> servers) throws Exception {
        try (container) {
            container.withLogConsumer(frame -> System.err.print(frame.getUtf8String()));
            container.start();
            roundTrip(value, servers.get());
        }
    }

    static void roundTrip(String value, String servers) throws Exception {
        Map<String, Object> config =
            Map.of("bootstrap.servers", servers, "group.id", "g", "auto.offset.reset", "earliest");

        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("t", value)).get();
        }

        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("t"));
            consumer.poll(Duration.ofMinutes(1)).forEach(record -> System.out.println(record.value()));
        }
    }
}
