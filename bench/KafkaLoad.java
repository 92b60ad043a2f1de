// Runs Kafka's tools for bench/peers.py in one JVM, so that the client's code is compiled only once.
// Each line of the input is a class and its arguments, separated by tabs. The output of each ends with the line "end".

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;

public class KafkaLoad {
    public static void main(String[] args) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null;) {
            String[] words = line.split("\t");
            Class.forName(words[0]).getMethod("main", String[].class).invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
            System.out.println("end");
        }
    }
}
