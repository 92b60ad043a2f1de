// The Java client of bench/kafka.py. It stays alive between loads, so that its code is compiled only once.
// Each line of the input is a command. The output of a command ends with the line "end".
//
//     tool CLASS ARG...                     runs a tool of Kafka
//     latency SERVERS TOPIC RATE COUNT      prints the p99 in ms, from the time at which a record was scheduled
//     failover SERVERS TOPIC                produces; after the next input line, prints the longest wait in seconds

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class KafkaLoad {
    static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));
    static final byte[] VALUE = new byte[1024];

    static KafkaProducer<byte[], byte[]> producer(String servers, Map<String, String> settings) {
        Properties all = new Properties();
        all.put("bootstrap.servers", servers);
        all.putAll(settings);
        return new KafkaProducer<>(all, new ByteArraySerializer(), new ByteArraySerializer());
    }

    // ProducerPerformance rounds to milliseconds, and does not count the time for which it was blocked.
    static void latency(String servers, String topic, int rate, int count) throws Exception {
        long[] waits = new long[count];
        AtomicReference<Exception> failure = new AtomicReference<>();
        try (var producer = producer(servers, Map.of("linger.ms", "0"))) {
            for (var partition : producer.partitionsFor(topic)) { // opens the connections
                producer.send(new ProducerRecord<>(topic, partition.partition(), null, VALUE)).get();
            }
            long begin = System.nanoTime();
            for (int i = 0; i < count; i++) {
                int index = i;
                long due = begin + i * 1_000_000_000L / rate;
                while (System.nanoTime() < due) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                producer.send(new ProducerRecord<>(topic, VALUE), (where, error) -> {
                    waits[index] = System.nanoTime() - due;
                    failure.compareAndSet(null, error);
                });
            }
        }
        if (failure.get() != null) {
            throw failure.get();
        }
        Arrays.sort(waits);
        System.out.println(waits[count * 99 / 100] / 1e6);
    }

    static void failover(String servers, String topic) throws Exception {
        try (var producer = producer(servers, Map.of())) {
            producer.send(new ProducerRecord<>(topic, VALUE)).get();
            System.out.println("end");
            long longest = 0;
            for (boolean last = false; !last;) {
                last = INPUT.ready();
                long begin = System.nanoTime();
                producer.send(new ProducerRecord<>(topic, VALUE)).get();
                longest = Math.max(longest, System.nanoTime() - begin);
            }
            INPUT.readLine();
            System.out.println(longest / 1e9);
        }
    }

    public static void main(String[] args) throws Exception {
        for (String line; (line = INPUT.readLine()) != null;) {
            String[] words = line.split("\t");
            switch (words[0]) {
            case "tool" -> Class.forName(words[1]).getMethod("main", String[].class)
                               .invoke(null, (Object) Arrays.copyOfRange(words, 2, words.length));
            case "latency" -> latency(words[1], words[2], Integer.parseInt(words[3]), Integer.parseInt(words[4]));
            case "failover" -> failover(words[1], words[2]);
            default -> throw new IllegalArgumentException(line);
            }
            System.out.println("end");
        }
    }
}
