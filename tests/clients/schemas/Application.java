// The application of ../test_schema_clients.py with Confluent's Java client, as Flink's format contains it.

import java.io.*;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.avro.AvroSchema;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.*;
import org.apache.flink.avro.registry.confluent.shaded.io.confluent.kafka.schemaregistry.client.rest.entities.SchemaReference;
import org.apache.flink.avro.shaded.com.fasterxml.jackson.databind.*;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.avro.shaded.org.apache.avro.generic.*;
import org.apache.flink.avro.shaded.org.apache.avro.io.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Application {
    static final int HEADER_BYTES = 5;
    static Map<String, Object> kafka;
    static SchemaRegistryClient registry;

    static Schema schemaOf(int id) throws Exception {
        return (Schema) registry.getSchemaById(id).rawSchema();
    }

    static byte[] encode(JsonNode command) throws Exception {
        String name = command.get("referenceName").asText(), subject = command.get("referenceSubject").asText();
        var inner = new AvroSchema(command.get("referenceSchema").asText());
        registry.register(subject, inner);

        var references = List.of(new SchemaReference(name, subject, registry.getVersion(subject, inner)));
        var outer = registry.parseSchema("AVRO", command.get("schema").asText(), references).orElseThrow();
        int id = registry.register(command.get("topic").asText() + "-value", outer);

        Schema schema = schemaOf(id);
        var json = DecoderFactory.get().jsonDecoder(schema, command.get("value").toString());
        Object value = new GenericDatumReader<>(schema).read(null, json);

        var out = new ByteArrayOutputStream();
        out.write(ByteBuffer.allocate(HEADER_BYTES).put((byte) 0).putInt(id).array());
        new GenericDatumWriter<>(schema).write(value, EncoderFactory.get().directBinaryEncoder(out, null));
        return out.toByteArray();
    }

    static Object decode(byte[] data) throws Exception {
        var decoder = DecoderFactory.get().binaryDecoder(data, HEADER_BYTES, data.length - HEADER_BYTES, null);
        return new GenericDatumReader<>(schemaOf(ByteBuffer.wrap(data).getInt(1))).read(null, decoder);
    }

    // A list of generic records prints as JSON.
    static List<Object> read(String topic, int count) throws Exception {
        var values = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(kafka, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(consumer.partitionsFor(topic).stream().map(p -> new TopicPartition(topic, p.partition())).toList());
            consumer.seekToBeginning(List.of());

            while (values.size() < count) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    values.add(decode(record.value()));
                }
            }
        }
        return values;
    }

    public static void main(String[] args) throws Exception {
        kafka = Map.of("bootstrap.servers", args[0]);
        registry = new CachedSchemaRegistryClient(List.of(args[1].split(",")), 100);
        var input = new BufferedReader(new InputStreamReader(System.in));

        try (var producer = new KafkaProducer<>(kafka, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (String line; (line = input.readLine()) != null; ) {
                JsonNode command = new ObjectMapper().readTree(line);
                String topic = command.get("topic").asText();

                if (command.has("value")) {
                    producer.send(new ProducerRecord<>(topic, encode(command))).get();
                    System.out.println("null");
                } else {
                    System.out.println(read(topic, command.get("count").asInt()));
                }
            }
        }
    }
}
