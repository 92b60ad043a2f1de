import java.util.Scanner;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Savepoint TOPIC FOLDER: a Flink job that prints the values of a topic. A line of input with servers starts it, from the last savepoint
 * if there is one. The next line stops it with a savepoint. The job has no group, so only the savepoint has its offsets.
 */
public class Savepoint {
    public static void main(String[] args) throws Exception {
        Configuration config = new Configuration();
        config.setString("rest.bind-port", "0");
        for (Scanner input = new Scanner(System.in); input.hasNextLine();) {
            KafkaSource<String> source = KafkaSource.<String>builder().setBootstrapServers(input.nextLine()).setTopics(args[0])
                .setProperty("isolation.level", "read_committed").setValueOnlyDeserializer(new SimpleStringSchema()).build();
            StreamExecutionEnvironment environment = StreamExecutionEnvironment.createLocalEnvironment(1, config);
            environment.fromSource(source, WatermarkStrategy.noWatermarks(), "source").uid("source").print("read value");
            JobClient job = environment.executeAsync();
            input.nextLine();
            String path = job.stopWithSavepoint(false, "file://" + args[1], SavepointFormatType.CANONICAL).get();
            config.setString("execution.state-recovery.path", path);
            System.out.println("savepoint path " + path);
        }
    }
}
