import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.util.*;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.IntConsumer;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs the main methods of many tools in one JVM, because starting one takes seconds.
 * Each line of input has a tool's input, its class and its arguments, separated by tabs.
 * Each line of output has its exit status and what it printed. Input and output of a tool are in Base64.
 */
public class Tools {
    static class Exited extends Error {}

    public static void main(String[] ignored) throws Exception {
        var commands = new BufferedReader(new InputStreamReader(System.in));
        var answers = System.out;
        var printed = new ByteArrayOutputStream();
        System.setOut(new PrintStream(printed, true));
        System.setErr(System.out);
        var answer = new AtomicReference<String>();
        // Only the first end counts: some tools catch Exited, print it and exit again.
        IntConsumer end = status -> answer.compareAndSet(null, status + " " + Base64.getEncoder().encodeToString(printed.toByteArray()));
        Exit.setExitProcedure((code, message) -> {
            end.accept(code);
            throw new Exited();
        });
        for (String line; (line = commands.readLine()) != null; ) {
            String[] words = line.split("\t", -1);
            System.setIn(new ByteArrayInputStream(Base64.getDecoder().decode(words[0])));
            answer.set(null);
            printed.reset();
            try {
                Class.forName(words[1]).getMethod("main", String[].class).invoke(null, (Object) Arrays.copyOfRange(words, 2, words.length));
            } catch (InvocationTargetException e) {
                e.getCause().printStackTrace();
                end.accept(1);
            }
            end.accept(0);
            answers.println(answer.get());
        }
    }
}
