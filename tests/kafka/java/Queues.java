import static org.apache.kafka.clients.consumer.AcknowledgeType.*;

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Checks with KafkaShareConsumer. Arguments: the servers, the name of the topic and the group, and the check.
 * The topic has one batch of ten records. Each check finishes them all.
 */
public class Queues {
    static final String EXPLICIT = "share.acknowledgement.mode=explicit", LIMIT = "share.acquire.mode=record_limit";
    static final List<Worker> workers = new ArrayList<>();
    static String servers, name;

    public static void main(String[] args) throws Exception {
        servers = args[0];
        name = args[1];
        try {
            Queues.class.getDeclaredMethod(args[2]).invoke(null);
        } finally {
            workers.forEach(worker -> worker.client.close());
            workers.clear();
        }
    }

    static class Worker {
        final KafkaShareConsumer<String, String> client;
        final List<ConsumerRecord<String, String>> held = new ArrayList<>();

        Worker(String... settings) {
            var config = new HashMap<String, Object>(Map.of("bootstrap.servers", servers, "group.id", name));
            for (String setting : settings) config.put(setting.split("=")[0], setting.split("=")[1]);
            client = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            client.subscribe(List.of(name));
            workers.add(this);
        }

        /** The next poll with records must have these offsets, one digit for each, and this delivery count. */
        Worker gets(String offsets, int count) {
            for (held.clear(); held.isEmpty(); ) client.poll(Duration.ofMillis(200)).forEach(held::add);
            Clients.equal(String.join("", held.stream().map(record -> "" + record.offset()).sorted().toList()), offsets);
            for (var record : held) Clients.equal(record.value() + " " + record.deliveryCount().get(), "job" + record.offset() + " " + count);
            return this;
        }

        Worker answers(AcknowledgeType type) {
            held.forEach(record -> client.acknowledge(record, type));
            return this;
        }

        void commits() {
            Clients.equal(List.copyOf(client.commitSync().values()), List.of(Optional.empty()));
        }
    }

    static void implicit() {
        var worker = new Worker("max.poll.records=3");
        var confirmed = new HashSet<Long>();
        worker.client.setAcknowledgementCommitCallback((offsets, error) -> {
            if (error == null) offsets.values().forEach(confirmed::addAll);
        });
        worker.gets("0123456789", 1);
        while (confirmed.size() < 10) Clients.equal(worker.client.poll(Duration.ofMillis(200)).count(), 0);
    }

    static void explicit() {
        var worker = new Worker(EXPLICIT).gets("0123456789", 1);
        for (var record : worker.held) worker.client.acknowledge(record, List.of(ACCEPT, RELEASE, REJECT).get((int) record.offset() % 3));
        worker.commits();
        worker.gets("147", 2).client.close();
        var next = new Worker(EXPLICIT);
        next.gets("147", 3).answers(ACCEPT).commits();
    }

    static void recordLimit() {
        var slow = new Worker(EXPLICIT, LIMIT, "max.poll.records=1").gets("0", 1);
        var fast = new Worker(LIMIT, "max.poll.records=4");
        fast.gets("1234", 1).gets("5678", 1).gets("9", 1).commits();
        slow.answers(ACCEPT).commits();
    }

    /** The locks last beyond their time while they are renewed, and expire afterwards. */
    static void renew() {
        var slow = new Worker(EXPLICIT).gets("0123456789", 1);
        var other = new Worker();
        for (long end = System.nanoTime() + slow.client.acquisitionLockTimeoutMs().get() * 1_200_000L; System.nanoTime() < end; ) {
            slow.answers(RENEW).commits();
            slow.gets("0123456789", 1);
            Clients.equal(other.client.poll(Duration.ofMillis(300)).count(), 0);
        }
        other.gets("0123456789", 2);
        Clients.equal(slow.answers(RELEASE).client.commitSync().values().iterator().next().get().getClass(), InvalidRecordStateException.class);
        other.commits();
    }
}
