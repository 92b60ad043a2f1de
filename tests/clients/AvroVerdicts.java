// Judges pairs of Avro schemas with Java's Avro, for test_avro_verdicts.py.
//
// Each line of the input is a JSON object with "old" and "new". The output has the same lines with
// two more keys: "backward_compatible", and "stored", which is the new schema as Java prints it.

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.avro.AvroRuntimeException;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

public class AvroVerdicts {
    static Schema parse(ObjectNode row, String key) {
        return new Schema.Parser().setValidateDefaults(false).parse(row.get(key).asText());
    }

    static boolean canRead(Schema reader, Schema writer) {
        try {
            return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType()
                == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
        } catch (AvroRuntimeException ambiguous) {
            // The name and aliases of a field match several fields of the writer.
            return false;
        }
    }

    public static void main(String[] args) throws Exception {
        ObjectMapper mapper = new ObjectMapper();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));

        for (String line; (line = input.readLine()) != null;) {
            ObjectNode row = (ObjectNode) mapper.readTree(line);
            Schema reader = parse(row, "new");
            row.put("backward_compatible", canRead(reader, parse(row, "old")));
            row.put("stored", reader.toString());
            System.out.println(row);
        }
    }
}
