import java.time.Duration;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.*;

/** Joins clicks with a table and with another stream, and counts them by region and minute. Arguments: as for WordCount. */
public class Windows {
    public static void main(String[] args) throws Exception {
        var builder = new StreamsBuilder();
        var minute = Duration.ofMinutes(1);
        var grace = Duration.ofHours(1);
        KStream<String, String> clicks = builder.stream("clicks");
        clicks.join(builder.<String, String>table("regions"), (page, region) -> region)
            .groupBy((user, region) -> region)
            .windowedBy(TimeWindows.ofSizeAndGrace(minute, grace))
            .count()
            .toStream()
            .foreach((key, count) -> System.out.println("window " + key.key() + "@" + key.window().start() + " " + count));
        clicks.join(builder.<String, String>stream("orders"), (page, item) -> page + "+" + item, JoinWindows.ofTimeDifferenceAndGrace(minute, grace))
            .foreach((user, pair) -> System.out.println("joined " + pair + " " + user));
        WordCount.start("windows", builder, args);
    }
}
