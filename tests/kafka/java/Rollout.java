import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/**
 * Ten consumers under load change group.protocol one by one, and back. Every third one is static. No record may be
 * skipped, and no partition may have two owners. Arguments: the servers, a name for the topic and the group, and the
 * class of the classic assignor.
 */
public class Rollout {
    static final int MEMBERS = 10, PARTITIONS = 20;
    final String servers, name, assignor;
    final Member[] members = new Member[MEMBERS];
    final Map<TopicPartition, Member> owners = new ConcurrentHashMap<>();
    final Set<Integer> read = ConcurrentHashMap.newKeySet();
    final AtomicInteger repeated = new AtomicInteger();
    final AtomicReference<Throwable> failure = new AtomicReference<>();
    volatile boolean ended;
    int sent;

    Rollout(String[] args) {
        servers = args[0];
        name = args[1];
        assignor = args[2];
    }

    class Member extends Thread implements ConsumerRebalanceListener {
        final Map<String, Object> settings = new HashMap<>();
        volatile boolean stops, hasRead;

        Member(int number, String protocol) {
            super(protocol + "-" + number);
            settings.putAll(Map.of("bootstrap.servers", servers, "group.id", name, "group.protocol", protocol));
            settings.putAll(Map.of("auto.offset.reset", "earliest", "auto.commit.interval.ms", 500));
            if (protocol.equals("classic")) settings.putAll(Map.of("partition.assignment.strategy", assignor, "heartbeat.interval.ms", 200));
            if (number % 3 == 0) settings.put("group.instance.id", "instance-" + number);
            start();
        }

        public void run() {
            try (var consumer = new KafkaConsumer<>(settings, new IntegerDeserializer(), new IntegerDeserializer())) {
                consumer.subscribe(List.of(name), this);
                while (!stops) {
                    for (var record : consumer.poll(Duration.ofMillis(100))) {
                        if (!read.add(record.value())) repeated.incrementAndGet();
                        hasRead = true;
                    }
                }
                if (ended) consumer.close(CloseOptions.timeout(Duration.ZERO)); // a rebalance would wait for stopped static members
            } catch (Throwable e) {
                failure.compareAndSet(null, e);
            }
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            for (var partition : partitions) {
                var other = owners.put(partition, this);
                if (other != null) failure.compareAndSet(null, new AssertionError(this + " and " + other + " own " + partition));
            }
        }

        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            partitions.forEach(partition -> owners.remove(partition, this));
        }

        void finish() throws InterruptedException {
            stops = true;
            join();
            owners.values().removeIf(owner -> owner == this);
        }
    }

    /** Waits for a condition. With a producer, it writes to all partitions meanwhile. */
    void until(String what, Producer<Integer, Integer> producer, Callable<Boolean> condition) throws Exception {
        for (long end = System.currentTimeMillis() + 120_000; failure.get() == null && !condition.call(); Thread.sleep(100)) {
            if (System.currentTimeMillis() > end) throw new AssertionError("timed out: " + what);
            for (int i = 0; producer != null && i < 10 * PARTITIONS; i++) producer.send(new ProducerRecord<>(name, i % PARTITIONS, null, sent++));
        }
        if (failure.get() != null) throw new AssertionError(what, failure.get());
    }

    void deploy(Admin admin, Producer<Integer, Integer> producer) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, PARTITIONS, (short) 3))).all().get();
        Arrays.setAll(members, number -> new Member(number, "classic"));
        until("all members read", producer, () -> Arrays.stream(members).allMatch(member -> member.hasRead));

        for (String protocol : List.of("consumer", "classic")) {
            for (int number = 0; number < MEMBERS; number++) {
                members[number].finish();
                var member = members[number] = new Member(number, protocol);
                until(member + " reads", producer, () -> member.hasRead);
            }
            until("the type " + protocol, producer, () -> {
                var group = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
                return group.type() == GroupType.parse(protocol) && group.groupState() == GroupState.STABLE;
            });
        }

        until("all records are read", null, () -> read.size() == sent);
        System.out.println(sent + " records, " + repeated + " repeated");
    }

    public static void main(String[] args) throws Exception {
        var test = new Rollout(args);
        Map<String, Object> connection = Map.of("bootstrap.servers", test.servers);
        try (var admin = Admin.create(connection); var producer = new KafkaProducer<>(connection, new IntegerSerializer(), new IntegerSerializer())) {
            test.deploy(admin, producer);
        } finally {
            test.ended = true;
            for (var member : test.members) if (member != null) member.finish();
        }
    }
}
