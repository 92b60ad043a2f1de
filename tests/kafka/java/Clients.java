import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

/** Checks with kafka-clients. Arguments: the servers, a name for the topic and the group, the check, and KEY=VALUE for consumers. */
public class Clients {
    static final int PARTITIONS = 4;
    final Map<String, Object> connection, settings = new HashMap<>();
    final String name;
    final Admin admin;
    final List<KafkaConsumer<String, String>> members = new ArrayList<>();
    final List<ConsumerRecord<String, String>> read = new ArrayList<>();

    Clients(String[] args) {
        connection = Map.of("bootstrap.servers", args[0]);
        name = args[1];
        admin = Admin.create(connection);
        settings.putAll(Map.of("bootstrap.servers", args[0], "group.id", name, "auto.offset.reset", "earliest", "metadata.max.age.ms", 500));
        for (int i = 3; i < args.length; i++) settings.put(args[i].split("=")[0], args[i].split("=")[1]);
    }

    public static void main(String[] args) throws Exception {
        var test = new Clients(args);
        try (test.admin) {
            test.admin.createTopics(List.of(new NewTopic(test.name, PARTITIONS, (short) 3))).all().get();
            Clients.class.getDeclaredMethod(args[2]).invoke(test);
        } finally {
            test.members.forEach(KafkaConsumer::close);
        }
    }

    static void equal(Object found, Object expected) {
        if (!Objects.equals(found, expected)) throw new AssertionError(found + " instead of " + expected);
    }

    KafkaProducer<String, String> producer(String key, String value) {
        var all = new HashMap<>(connection);
        all.put(key, value);
        return new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
    }

    KafkaConsumer<String, String> member() {
        var member = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        members.add(member);
        return member;
    }

    void leave(KafkaConsumer<String, String> member) {
        members.remove(member);
        member.close();
    }

    void pollUntil(String what, BooleanSupplier condition) {
        for (long end = System.currentTimeMillis() + 120_000; !condition.getAsBoolean(); ) {
            if (System.currentTimeMillis() > end) throw new AssertionError("timed out: " + what);
            for (var member : members) member.poll(Duration.ofMillis(50)).forEach(read::add);
        }
    }

    /** Writes 40 records, and expects the members to read these and no others. */
    void exchange(String round) {
        try (var producer = producer("acks", "all")) {
            for (int i = 0; i < 40; i++) producer.send(new ProducerRecord<>(name, i % PARTITIONS, round, "" + i));
        }
        pollUntil("records of " + round, () -> read.size() >= 40);
        equal(read.stream().map(ConsumerRecord::key).toList(), Collections.nCopies(40, round));
        read.clear();
    }

    void records() throws Exception {
        var codecs = List.of("none", "gzip", "snappy", "lz4", "zstd");
        long time = System.currentTimeMillis();
        int count = 0;
        for (String codec : codecs) {
            try (var producer = producer("compression.type", codec)) {
                for (int i = 0; i < 200; i++, count++) {
                    var record = new ProducerRecord<>(name, 0, time + count, "k" + count, i == 0 ? null : codec.repeat(i));
                    record.headers().add("codec", codec.getBytes());
                    producer.send(record);
                }
            }
        }
        var partition = new TopicPartition(name, 0);
        var consumer = member();
        consumer.assign(List.of(partition));
        pollUntil("all records", () -> read.size() >= 1000);
        for (int i = 0; i < count; i++) {
            var record = read.get(i);
            String codec = codecs.get(i / 200);
            equal(List.of(record.offset(), record.timestamp(), record.key()), List.of((long) i, time + i, "k" + i));
            equal(record.value(), i % 200 == 0 ? null : codec.repeat(i % 200));
            equal(new String(record.headers().lastHeader("codec").value()), codec);
        }
        equal(consumer.offsetsForTimes(Map.of(partition, time + 555)).get(partition).offset(), 555L);
        equal(admin.listOffsets(Map.of(partition, OffsetSpec.maxTimestamp())).all().get().get(partition).offset(), 999L);
        admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(333))).all().get();
        read.clear();
        consumer.seek(partition, 5);
        pollUntil("the reset to the start", () -> !read.isEmpty());
        equal(read.get(0).offset(), 333L);
        try (var producer = producer("max.request.size", "30000000")) {
            producer.send(new ProducerRecord<>(name, "x".repeat(20_000_000))).get();
            throw new AssertionError("a record of 20 MB was accepted");
        } catch (ExecutionException e) {
            equal(e.getCause().getClass(), RecordTooLargeException.class);
        }
    }

    void group() throws Exception {
        var first = member();
        first.subscribe(List.of(name));
        exchange("one member");
        var second = member();
        second.subscribe(List.of(name));
        pollUntil("equal shares", () -> first.assignment().size() == 2 && second.assignment().size() == 2);
        exchange("two members");
        var description = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
        equal(description.type(), GroupType.parse((String) settings.get("group.protocol")));
        equal(description.members().stream().map(member -> member.assignment().topicPartitions().size()).toList(), List.of(2, 2));
        leave(first);
        exchange("after one has left");
        admin.createPartitions(Map.of(name, NewPartitions.increaseTo(6))).all().get();
        pollUntil("new partitions", () -> second.assignment().size() == 6);
        leave(second);
        var offsets = admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get();
        equal(offsets.values().stream().mapToLong(OffsetAndMetadata::offset).sum(), 120L);
        admin.deleteConsumerGroups(List.of(name)).all().get();
    }

    void staticMember() throws Exception {
        settings.put("group.instance.id", "instance");
        for (String round : List.of("first start", "second start")) {
            var member = member();
            member.subscribe(List.of(name));
            exchange(round);
            leave(member);
            equal(admin.describeConsumerGroups(List.of(name)).all().get().get(name).members().size(), 1);
        }
        admin.removeMembersFromConsumerGroup(name, new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("instance")))).all().get();
        equal(admin.describeConsumerGroups(List.of(name)).all().get().get(name).members().size(), 0);
    }

    static void refused(Class<? extends Exception> expected, Runnable call) {
        try {
            call.run();
        } catch (KafkaException e) {
            for (Throwable cause = e; cause != null; cause = cause.getCause()) if (expected.isInstance(cause)) return;
            throw e;
        }
        throw new AssertionError("no " + expected);
    }

    KafkaProducer<String, String> transactional(int timeoutMs) {
        var all = new HashMap<>(connection);
        all.putAll(Map.of("transactional.id", name, "transaction.timeout.ms", timeoutMs, "max.request.size", 1 << 26, "buffer.memory", 1 << 27));
        var producer = new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    void begin(Producer<String, String> producer, String key) {
        producer.beginTransaction();
        for (int i = 0; i < PARTITIONS; i++) producer.send(new ProducerRecord<>(name, i, key, ""));
        producer.flush();
    }

    /** Each way in which a transaction ends. Only the records with the key "kept" are committed. */
    void transactions() throws Exception {
        settings.putAll(Map.of("isolation.level", "read_committed", "enable.auto.commit", "false"));
        var member = member();
        member.subscribe(List.of(name));
        pollUntil("the assignment", () -> member.assignment().size() == PARTITIONS);
        var first = new TopicPartition(name, 0);
        try (var zombie = transactional(600_000)) {
            begin(zombie, "fenced");
            admin.fenceProducers(List.of(name)).all().get();
            refused(ProducerFencedException.class, zombie::commitTransaction);
        }
        try (var slow = transactional(3000)) {
            begin(slow, "timed out");
            while (admin.describeTransactions(List.of(name)).description(name).get().state() != TransactionState.COMPLETE_ABORT) Thread.sleep(100);
            slow.abortTransaction();
            begin(slow, "left open");
        }
        try (var producer = transactional(600_000)) {
            producer.beginTransaction();
            producer.commitTransaction();
            begin(producer, "with an oversized record");
            producer.send(new ProducerRecord<>(name, 0, "oversized", "x".repeat(20_000_000)));
            refused(RecordTooLargeException.class, producer::commitTransaction);
            producer.abortTransaction();
            begin(producer, "with offsets of a stranger");
            @SuppressWarnings("removal")
            var stranger = new ConsumerGroupMetadata(name, 1, "stranger", Optional.empty());
            refused(CommitFailedException.class, () -> producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(1)), stranger));
            producer.abortTransaction();
            begin(producer, "kept");
            producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(2)), member.groupMetadata());
            producer.commitTransaction();
        }
        equal(member.committed(Set.of(first)).get(first).offset(), 2L);
        pollUntil("the committed records", () -> read.size() >= PARTITIONS);
        equal(read.stream().map(ConsumerRecord::key).toList(), Collections.nCopies(PARTITIONS, "kept"));
    }

    void pattern() throws Exception {
        settings.put("enable.auto.commit", "false"); // the client would retry the commit for a deleted topic for minutes
        var member = member();
        if (settings.get("group.protocol").equals("consumer")) member.subscribe(new SubscriptionPattern(name + "(?:-new)?"));
        else member.subscribe(java.util.regex.Pattern.compile(name + "(?:-new)?"));
        exchange("pattern");
        admin.createTopics(List.of(new NewTopic(name + "-new", 1, (short) 3))).all().get();
        pollUntil("the new topic", () -> member.assignment().size() == PARTITIONS + 1);
        admin.deleteTopics(List.of(name + "-new")).all().get();
        pollUntil("the deletion", () -> member.assignment().size() == PARTITIONS);
    }
}
