import java.util.HexFormat;
import java.util.Map;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroDeserializationSchema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroSerializationSchema;

/**
 * Reads a value with a schema of its own, and writes it again with that schema, as a Flink job does. Both values are in hex.
 * usage: FlinkAvro URL USER:PASSWORD SUBJECT SCHEMA VALUE
 */
public class FlinkAvro {
    public static void main(String[] arguments) throws Exception {
        var url = arguments[0];
        var login = Map.of("basic.auth.credentials.source", "USER_INFO", "basic.auth.user.info", arguments[1]);
        var schema = new Schema.Parser().parse(arguments[3]);
        var reader = ConfluentRegistryAvroDeserializationSchema.forGeneric(schema, url, login);
        var writer = ConfluentRegistryAvroSerializationSchema.forGeneric(arguments[2], schema, url, login);
        var hex = HexFormat.of();
        System.out.println(hex.formatHex(writer.serialize(reader.deserialize(hex.parseHex(arguments[4])))));
    }
}
