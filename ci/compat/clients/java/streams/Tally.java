// Counts how often each value of `numbers` is processed, with Kafka Streams and exactly_once_v2, and writes to `counts`.
// Unlike a sum, these counts show each skipped record even if other records are repeated.
// usage: java -cp JARS Tally.java BOOTSTRAP STATE_DIR GROUP_PROTOCOL

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

public class Tally {
    public static void main(String[] args) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("numbers")
                .groupBy((key, number) -> number)
                .aggregate(() -> "0", (key, number, count) -> "" + (Long.parseLong(count) + 1), Materialized.as("seen"))
                .toStream()
                .to("counts");
        Properties config = new Properties();
        config.put("application.id", "tally");
        config.put("bootstrap.servers", args[0]);
        config.put("state.dir", args[1]);
        config.put("group.protocol", args[2]);
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("commit.interval.ms", 200);
        // With the default of 30 s, a test would seldom meet the deletion of processed records.
        config.put("repartition.purge.interval.ms", 1000);
        if (args[2].equals("classic")) {
            config.put("consumer.session.timeout.ms", 6000);
        }
        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
