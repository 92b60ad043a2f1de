import java.io.FileReader;
import java.util.*;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;

/** Counts the words of two topics, and prints the counts that it reads back. Arguments: a file of properties, a folder for state. */
public class WordCount {
    public static void main(String[] args) throws Exception {
        var builder = new StreamsBuilder();
        builder.<String, String>stream(List.of("java", "python"))
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word)
            .count(Materialized.as("counts"))
            .toStream()
            .to("counts", Produced.valueSerde(Serdes.Long()));
        builder.stream("counts", Consumed.with(Serdes.String(), Serdes.Long()))
            .foreach((word, count) -> System.out.println("count " + word + " " + count));
        start("word-count", builder, args);
    }

    static void start(String name, StreamsBuilder builder, String[] args) throws Exception {
        var properties = new Properties();
        properties.load(new FileReader(args[0]));
        properties.putAll(Map.of("application.id", name, "state.dir", args[1], "commit.interval.ms", 500,
            "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
        var streams = new KafkaStreams(builder.build(), properties);
        streams.setStateListener((state, old) -> {
            if (state == KafkaStreams.State.ERROR) Runtime.getRuntime().halt(1);
        });
        streams.start();
    }
}
