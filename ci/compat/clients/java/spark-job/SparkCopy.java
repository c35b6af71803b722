// Copies each record of the topic `input` to the same partition of `output`, with Apache Spark in this process.
// The file `fail` in FOLDER makes the query fail in the middle of a batch, and is deleted when that happens.
// STARTING_OFFSETS, earliest or latest, counts only if FOLDER has no checkpoint.
// usage: java -cp CLASSES:JARS SparkCopy BOOTSTRAP FOLDER STARTING_OFFSETS

import static org.apache.spark.sql.functions.col;
import static org.apache.spark.sql.functions.udf;

import java.io.File;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.api.java.UDF1;
import org.apache.spark.sql.streaming.Trigger;
import org.apache.spark.sql.types.DataTypes;

public class SparkCopy {
    // Each task gets a copy of its own, so it counts the records of one partition in one batch.
    static class Fault implements UDF1<byte[], byte[]> {
        final File order;
        int records;

        Fault(String folder) {
            order = new File(folder, "fail");
        }

        @Override
        public byte[] call(byte[] value) throws InterruptedException {
            if (++records == 50 && order.delete()) {
                // Lets the producer send its records, so that the next attempt repeats them.
                Thread.sleep(2000);
                throw new IllegalStateException("the failure that was ordered");
            }
            return value;
        }
    }

    public static void main(String[] args) throws Exception {
        String bootstrap = args[0], folder = args[1];
        SparkSession spark = SparkSession.builder()
                .master("local[2]")
                .config("spark.driver.host", "127.0.0.1")
                .config("spark.driver.bindAddress", "127.0.0.1")
                .config("spark.ui.enabled", false)
                .config("spark.log.level", "WARN")
                .getOrCreate();
        var query = spark.readStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", bootstrap)
                .option("subscribe", "input")
                .option("startingOffsets", args[2])
                .load()
                .select(col("partition"), udf(new Fault(folder), DataTypes.BinaryType).apply(col("value")).as("value"))
                .writeStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", bootstrap)
                .option("topic", "output")
                .option("checkpointLocation", folder + "/checkpoint")
                .trigger(Trigger.ProcessingTime("1 second"))
                .start();
        try {
            query.awaitTermination();
        } finally {
            spark.stop();
        }
    }
}
