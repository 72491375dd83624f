import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Three members of a share group, one for each way to acknowledge. The README describes its arguments and events. */
record ShareWorker(String name, FileOutputStream events, KafkaShareConsumer<String, String> consumer) {
    private static final Duration POLL = Duration.ofMillis(200);

    public static void main(String[] args) throws Exception {
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", args[0]))) {
            // No record may use up its deliveries because of the kills.
            var configs = List.of(set("share.auto.offset.reset", "earliest"), set("share.delivery.count.limit", "10"));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, args[2]), configs)).all().get();
        }
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var events = new FileOutputStream(args[3], true);
        for (var name : List.of("implicit", "explicit", "renewing")) {
            var config = new Properties();
            config.put("bootstrap.servers", args[0]);
            config.put("group.id", args[2]);
            config.put("share.acknowledgement.mode", name.equals("implicit") ? "implicit" : "explicit");
            if (name.equals("renewing")) {
                config.put("share.acquire.mode", "record_limit");
                config.put("max.poll.records", "7");
            }
            var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of(args[1]));
            new Thread(new ShareWorker(name, events, consumer)::run).start();
        }
    }

    private static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
    }

    private void run() {
        if (name.equals("implicit")) {
            acceptByPolling();
        } else {
            acknowledgeEach();
        }
    }

    /** The acceptances travel with the next fetch. */
    private void acceptByPolling() {
        consumer.setAcknowledgementCommitCallback((offsets, error) -> offsets.forEach((partition, all) -> {
            if (error == null) {
                all.forEach(offset -> report("ACCEPT " + partition.partition() + " " + offset));
            }
        }));
        while (true) {
            consumer.poll(POLL).forEach(record -> report("read " + record.partition() + " " + record.offset()));
        }
    }

    /** A renewed record is returned again by a later poll, which is no new delivery. */
    private void acknowledgeEach() {
        Set<String> renewed = new HashSet<>();
        while (true) {
            var records = consumer.poll(POLL);
            var sent = new HashMap<String, AcknowledgeType>();
            for (var record : records) {
                var place = record.partition() + " " + record.offset();
                var count = record.deliveryCount().orElseThrow();
                var type = AcknowledgeType.ACCEPT;
                if (!renewed.remove(place + " " + count)) {
                    report("read " + place);
                    if (name.equals("renewing")) {
                        type = AcknowledgeType.RENEW;
                        renewed.add(place + " " + count);
                    } else if (count == 1 && record.offset() % 5 == 0) {
                        type = AcknowledgeType.RELEASE;
                    }
                }
                consumer.acknowledge(record, type);
                sent.put(place, type);
            }
            consumer.commitSync().forEach((partition, error) -> sent.forEach((place, type) -> {
                if (error.isEmpty() && place.startsWith(partition.partition() + " ")) {
                    report(type.name() + " " + place);
                }
            }));
        }
    }

    private void report(String event) {
        try {
            events.write((name + " " + event + "\n").getBytes(UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
