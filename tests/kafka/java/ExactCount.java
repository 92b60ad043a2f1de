import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;

/** Counts equal values of the topic "words", and writes each new "WORD COUNT" to "counts". The arguments are those of WordCount. */
public class ExactCount {
    public static void main(String[] args) throws Exception {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("words")
            .groupBy((key, word) -> word)
            .count(Materialized.as("counts"))
            .toStream()
            .mapValues((word, count) -> word + " " + count)
            .to("counts");
        WordCount.start("exact", builder, args);
    }
}
