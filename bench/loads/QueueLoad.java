// The loads of bench/queues.py, in one JVM that stays warm. Each line of the input has a method of this class, the
// servers, the topic, the group and further arguments, separated by tabs. The answer has a line NAME=NUMBER for each
// result, and then the line "end".

import java.io.*;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.ShareFetchRequestData;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.serialization.*;

public class QueueLoad {
    static final int SIZE = 100, RECORD_OVERHEAD = 10, BATCH_OVERHEAD = 61;
    static final Duration POLL = Duration.ofMillis(100);
    static final ExecutorService threads = Executors.newCachedThreadPool();
    static final List<KafkaShareConsumer<byte[], byte[]>> opened = new ArrayList<>();
    static final AtomicLong taken = new AtomicLong(); // records, since the last join
    static final Semaphore confirmations = new Semaphore(0);
    static List<KafkaShareConsumer<byte[], byte[]>> workers; // of the last join
    static Future<?> watcher;
    static volatile boolean watching;
    static String servers, topic, group;
    static List<String> args;

    public static void main(String[] ignored) {
        try (var input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line; (line = input.readLine()) != null;) {
                var words = List.of(line.split("\t"));
                servers = words.get(1);
                topic = words.get(2);
                group = words.get(3);
                args = words.subList(4, words.size());
                QueueLoad.class.getDeclaredMethod(words.get(0)).invoke(null);
                System.out.println("end");
            }
        } catch (Throwable error) {
            while (error.getCause() != null) error = error.getCause();
            error.printStackTrace();
        }
        System.exit(0);
    }

    static int number(int index) {
        return Integer.parseInt(args.get(index));
    }

    static double nowMs() {
        return System.nanoTime() / 1e6;
    }

    static void result(String name, double value) {
        System.out.println(name + "=" + value);
    }

    interface Task<T> {
        T run(int index) throws Exception;
    }

    static <T> List<T> parallel(int count, Task<T> task) throws Exception {
        var results = new ArrayList<T>();
        for (var future : java.util.stream.IntStream.range(0, count).mapToObj(i -> threads.submit(() -> task.run(i))).toList()) results.add(future.get());
        return results;
    }

    static KafkaProducer<byte[], byte[]> producer(int batchRecords, int lingerMs) {
        return new KafkaProducer<>(Map.of("bootstrap.servers", servers, "batch.size", BATCH_OVERHEAD + batchRecords * (SIZE + RECORD_OVERHEAD),
                                          "linger.ms", lingerMs, "enable.metrics.push", false), new ByteArraySerializer(), new ByteArraySerializer());
    }

    // Arguments: the number of records, and of records in a batch.
    static void fill() throws Exception {
        var failure = new AtomicReference<Exception>();
        try (var producer = producer(number(1), 1000)) {
            int partitions = producer.partitionsFor(topic).size();
            long timestamp = System.currentTimeMillis(); // the same for all, so that the size of a record is known
            for (int i = 0, count = number(0); i < count; i++) {
                producer.send(new ProducerRecord<>(topic, i % partitions, timestamp, null, new byte[SIZE]), (stored, error) -> failure.compareAndSet(null, error));
            }
        }
        if (failure.get() != null) throw failure.get();
    }

    // Writes one record at a time. Argument: their number.
    static void append() throws Exception {
        double[] took = new double[number(0)];
        try (var producer = producer(1, 0)) {
            for (int i = 0; i < took.length; i++) {
                double begin = nowMs();
                producer.send(new ProducerRecord<>(topic, new byte[SIZE])).get();
                took[i] = nowMs() - begin;
            }
        }
        Arrays.sort(took);
        result("p50", took[took.length / 2]);
    }

    static void commit(KafkaShareConsumer<?, ?> worker) {
        for (var error : worker.commitSync().values()) {
            if (error.isPresent()) throw error.get();
        }
    }

    // Starts workers, and waits until each has accepted its first records. Arguments: their number, max.poll.records,
    // share.acquire.mode.
    static void join() throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", servers, "group.id", group, "max.poll.records", number(1),
                                            "share.acquire.mode", args.get(2), "enable.metrics.push", false);
        taken.set(0);
        workers = parallel(number(0), i -> {
            double begin = nowMs();
            var worker = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            worker.subscribe(List.of(topic));
            int count = 0;
            while (count == 0) count = worker.poll(POLL).count();
            if (i == 0) result("first_ms", nowMs() - begin);
            taken.addAndGet(count);
            commit(worker);
            return worker;
        });
        opened.addAll(workers);
    }

    static void leave() throws Exception {
        parallel(opened.size(), i -> {
            opened.get(i).close();
            return null;
        });
        opened.clear();
    }

    // Arguments: the number of records to reach, and "commit" to commit after each poll. Otherwise the next poll
    // carries the accepts.
    static void take() throws Exception {
        long before = taken.get(), goal = number(0);
        double begin = nowMs();
        var took = parallel(workers.size(), i -> {
            var times = new ArrayList<Double>();
            while (taken.get() < goal) {
                double polled = nowMs();
                taken.addAndGet(workers.get(i).poll(POLL).count());
                if (args.contains("commit")) commit(workers.get(i));
                times.add(nowMs() - polled);
            }
            commit(workers.get(i));
            return times;
        }).stream().flatMap(List::stream).sorted().toList();
        result("records", taken.get() - before);
        result("per_s", (taken.get() - before) * 1000 / (nowMs() - begin));
        if (!took.isEmpty()) result("p50", took.get(took.size() / 2));
    }

    // Lets one worker poll and commit in the background, until `recovered`.
    static void watch() throws Exception {
        watching = true;
        confirmations.drainPermits();
        watcher = threads.submit(() -> {
            var confirmed = new HashSet<Long>();
            double last = nowMs(), longest = 0, repeated = 0;
            while (watching) {
                var records = workers.get(0).poll(POLL);
                if (records.isEmpty()) continue;
                longest = Math.max(longest, nowMs() - last);
                last = nowMs();
                for (var record : records) repeated += confirmed.contains(record.offset()) ? 1 : 0;
                Thread.sleep(5);
                if (workers.get(0).commitSync().containsValue(Optional.empty())) {
                    records.forEach(record -> confirmed.add(record.offset()));
                    confirmations.release();
                }
            }
            result("wait_ms", longest);
            result("repeated", repeated);
            return null;
        });
        confirmations.acquire(10);
    }

    static void recovered() throws Exception {
        confirmations.drainPermits();
        while (!watcher.isDone() && !confirmations.tryAcquire(10, 1, TimeUnit.SECONDS)) continue;
        watching = false;
        watcher.get();
    }

    // A worker that is only a connection with a share session. A thousand whole clients would need more CPU time than
    // the servers.
    static class Session implements AutoCloseable {
        static final short VERSION = 2;
        static final byte ACCEPT = 1, RECORD_LIMIT = 1;
        final Socket socket = new Socket(servers.split(":")[0], Integer.parseInt(servers.split(":")[1]));
        final DataInputStream input = new DataInputStream(new BufferedInputStream(socket.getInputStream()));
        final String member = Uuid.randomUuid().toString();
        final Uuid topicId;
        int epoch;
        long held = -1;

        Session(String topicId) throws IOException {
            this.topicId = Uuid.fromString(topicId);
            socket.setTcpNoDelay(true);
        }

        // Accepts the record that it holds, and fetches another. Returns whether it got one.
        boolean next() throws IOException {
            var partition = new ShareFetchRequestData.FetchPartition();
            if (held >= 0) {
                partition.acknowledgementBatches().add(
                    new ShareFetchRequestData.AcknowledgementBatch().setFirstOffset(held).setLastOffset(held).setAcknowledgeTypes(List.of(ACCEPT)));
            }
            var row = new ShareFetchRequestData.FetchTopic().setTopicId(topicId);
            row.partitions().add(partition);
            var request = new ShareFetchRequestData().setGroupId(group).setMemberId(member).setShareSessionEpoch(epoch++).setMaxWaitMs(500)
                .setMinBytes(1).setMaxBytes(4096).setMaxRecords(1).setBatchSize(1).setShareAcquireMode(RECORD_LIMIT);
            request.topics().add(row);
            var header = new RequestHeader(ApiKeys.SHARE_FETCH, VERSION, "crowd", epoch);
            var bytes = new ShareFetchRequest(request, VERSION).serializeWithHeader(header);
            socket.getOutputStream().write(ByteBuffer.allocate(4 + bytes.remaining()).putInt(bytes.remaining()).put(bytes).array());
            var answer = ((ShareFetchResponse) AbstractResponse.parseResponse(ByteBuffer.wrap(input.readNBytes(input.readInt())), header)).data();
            Errors.forCode(answer.errorCode()).maybeThrow();
            held = -1;
            for (var response : answer.responses()) {
                for (var data : response.partitions()) {
                    Errors.forCode(data.errorCode()).maybeThrow();
                    Errors.forCode(data.acknowledgeErrorCode()).maybeThrow();
                    for (var lock : data.acquiredRecords()) held = lock.firstOffset();
                }
            }
            return held >= 0;
        }

        public void close() throws IOException {
            socket.close();
        }
    }

    // Workers that need 100 ms for a record. They start within a second, which is not timed.
    // Arguments: the topic ID, their number, the milliseconds to time, and "silent" if one more takes a record and
    // never answers.
    static void crowd() throws Exception {
        var sessions = new ArrayList<Session>();
        for (int i = 0; i < number(1); i++) sessions.add(new Session(args.get(0)));
        try (var silent = new Session(args.get(0))) {
            while (args.contains("silent") && !silent.next()) continue;
            double start = nowMs(), begin = start + 1000, end = begin + number(2);
            var counts = parallel(sessions.size(), i -> {
                Thread.sleep((long) Math.max(0, start + 800.0 * i / sessions.size() - nowMs()));
                int count = 0;
                while (nowMs() < end) {
                    if (!sessions.get(i).next()) continue;
                    count += begin <= nowMs() && nowMs() < end ? 1 : 0;
                    Thread.sleep(100);
                }
                return count;
            }).stream().mapToInt(count -> count).summaryStatistics();
            double mean = counts.getAverage();
            result("per_s", counts.getSum() * 1000.0 / number(2));
            if (mean > 0) result("spread_pct", 100 * Math.max(counts.getMax() - mean, mean - counts.getMin()) / mean);
        }
        for (var session : sessions) session.close();
    }
}
