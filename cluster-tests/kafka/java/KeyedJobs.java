import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Share consumers that report each job, and fail some. The README describes its arguments and lines. */
record KeyedJobs(String name, FileOutputStream lines, KafkaShareConsumer<String, String> consumer, boolean commits) {
    private static final int FAILS_EVERY = 100;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var lines = new FileOutputStream(args[4], true);
        // Small polls give every consumer a share of the keys.
        var config = Map.<String, Object>of(
                "bootstrap.servers", args[0], "group.id", args[2], "share.acknowledgement.mode", "explicit", "max.poll.records", "10");
        for (int at = 0; at < Integer.parseInt(args[3]); at++) {
            var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of(args[1]));
            new Thread(new KeyedJobs(ProcessHandle.current().pid() + "-" + at, lines, consumer, at % 2 == 0)::run).start();
        }
    }

    /** Without a commit, the acknowledgements travel with the next fetch. */
    private void run() {
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            records.forEach(record -> report("got", record));
            for (var record : records) {
                if (Long.parseLong(record.value()) % FAILS_EVERY == 0 && record.deliveryCount().orElseThrow() == 1) {
                    consumer.acknowledge(record, AcknowledgeType.RELEASE);
                } else {
                    report("done", record);
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                }
            }
            if (commits) {
                consumer.commitSync();
            }
        }
    }

    private void report(String event, ConsumerRecord<String, String> record) {
        try {
            lines.write(("\n" + event + " " + name + " " + record.value() + " " + record.deliveryCount().orElseThrow() + ";").getBytes(UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
