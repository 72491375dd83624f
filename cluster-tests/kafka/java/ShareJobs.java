import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A share consumer whose jobs fail while a file exists. The README describes its arguments. */
final class ShareJobs {
    private ShareJobs() {}

    public static void main(String[] args) throws Exception {
        var config = Map.<String, Object>of("bootstrap.servers", args[0], "group.id", args[2], "share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
                var done = new FileOutputStream(args[4], true)) {
            consumer.subscribe(List.of(args[1]));
            while (true) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    if (Files.exists(Path.of(args[3]))) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else {
                        done.write((record.offset() + "\n").getBytes(UTF_8));
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                    }
                }
                consumer.commitSync();
            }
        }
    }
}
