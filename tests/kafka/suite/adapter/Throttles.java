package adapter;

import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.utils.Utils;
import org.junit.jupiter.api.Assertions;

/** Tests of quotas read from a metric of the broker whether a client was throttled. Here the client tells them. */
public final class Throttles {
    /** The longest throttle time that the client with this kind of quota has got in a response. */
    public static KafkaMetric metric(Enum<?> quota, Producer<?, ?> producer, Consumer<?, ?> consumer) {
        // The test calls this in a busy loop, which would take the CPU from the client.
        Utils.sleep(1);

        boolean ofProducer = quota.name().equals("PRODUCE");
        String name = ofProducer ? "produce-throttle-time-max" : "fetch-throttle-time-max";
        return (KafkaMetric) (ofProducer ? producer.metrics() : consumer.metrics()).values().stream()
            .filter(metric -> metric.metricName().name().equals(name)).findAny().orElseThrow();
    }

    public static void verify(KafkaMetric metric, boolean expected) {
        Assertions.assertEquals(expected, (double) metric.metricValue() > 0, "the client was throttled");
    }
}
