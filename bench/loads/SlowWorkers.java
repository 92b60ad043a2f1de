// The Java workers of bench/workers.py. Arguments: the servers, the milliseconds of a job, and GROUP:ACQUIRE_MODE for
// each worker. A group reads the topic of its name. Each run of a job prints the group, the job, and 1 if its accept
// was confirmed or else 0.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

public class SlowWorkers {
    public static void main(String[] args) throws InterruptedException {
        for (String worker : List.of(args).subList(2, args.length)) {
            String[] words = worker.split(":");
            new Thread(() -> work(args[0], Long.parseLong(args[1]), words[0], words[1])).start();
            Thread.sleep(150); // a hundred clients that join at once overload a small machine
        }
    }

    static void work(String servers, long jobMs, String group, String mode) {
        Map<String, Object> config = Map.of("bootstrap.servers", servers, "group.id", group, "share.acknowledgement.mode", "explicit",
                                            "share.acquire.mode", mode, "max.poll.records", 1, "enable.metrics.push", false, "metric.reporters", "");
        try (var worker = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(group));
            while (true) {
                for (var job : worker.poll(Duration.ofSeconds(1))) {
                    Thread.sleep(jobMs);
                    worker.acknowledge(job, AcknowledgeType.ACCEPT);
                    boolean confirmed = worker.commitSync().values().stream().allMatch(Optional::isEmpty);
                    System.out.println(group + " " + job.value() + " " + (confirmed ? 1 : 0));
                }
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
