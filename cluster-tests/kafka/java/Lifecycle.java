import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs the steps of the lifecycle test that are on standard input. The README describes them. */
record Lifecycle(Map<String, Object> config, Admin admin) {
    private static final Duration POLL = Duration.ofMillis(200);
    private static final Duration PATIENCE = Duration.ofSeconds(90);

    public static void main(String[] args) throws Exception {
        var config = new HashMap<String, Object>();
        Client.config(args[0]).forEach((name, value) -> config.put((String) name, value));
        var readers = new ArrayList<Thread>();
        try (var admin = Admin.create(config)) {
            var steps = new Lifecycle(config, admin);
            for (var line : new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().toList()) {
                var words = List.of(line.split(" "));
                var rest = words.subList(2, words.size());
                if (!words.get(0).equals("read")) {
                    steps.run(words.get(0), words.get(1), rest);
                    continue;
                }
                for (var kind : List.of("classic", "consumer", "share", "copier")) {
                    readers.add(new Thread(() -> steps.report(kind, words.get(1), rest)));
                    readers.get(readers.size() - 1).start();
                }
            }
        }
        for (var reader : readers) {
            reader.join();
        }
    }

    private void run(String step, String topic, List<String> rest) throws Exception {
        var first = new TopicPartition(topic, 0);
        switch (step) {
            case "create" -> {
                var configs = new HashMap<String, String>();
                rest.forEach(pair -> configs.put(pair.split("=")[0], pair.split("=")[1]));
                var created = new NewTopic(topic, Optional.of(1), Optional.empty()).configs(configs);
                retry(() -> admin.createTopics(List.of(created)).all().get());
            }
            case "delete" -> admin.deleteTopics(List.of(topic)).all().get();
            case "grow" -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(2))).all().get();
            case "trim" -> admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(Long.parseLong(rest.get(0))))).all().get();
            case "share-reset" -> retry(() -> admin.alterShareGroupOffsets(topic + ".share", Map.of(first, 0L)).all().get());
            case "share-earliest" -> {
                var set = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
                admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, topic + ".share"), List.of(set))).all().get();
            }
            case "write" -> write(topic, Integer.parseInt(rest.get(0)), rest.subList(1, rest.size()));
            case "await-gap" -> awaitGap(first, Long.parseLong(rest.get(0)));
            default -> throw new IllegalArgumentException(step);
        }
    }

    /** Kafka's brokers learn of a change to topics a little later. */
    private static void retry(Callable<?> call) throws Exception {
        for (var attempt = 0; ; attempt++) {
            try {
                call.call();
                return;
            } catch (ExecutionException error) {
                if (attempt == 50) {
                    throw error;
                }
                Thread.sleep(POLL.toMillis());
            }
        }
    }

    private void write(String topic, int partition, List<String> pairs) throws Exception {
        // The pause lets a segment end.
        Thread.sleep(POLL.toMillis());
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (var pair : pairs) {
                producer.send(new ProducerRecord<>(topic, partition, pair.split("=")[0], pair.split("=")[1])).get();
            }
        }
    }

    private void awaitGap(TopicPartition partition, long offset) throws Exception {
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            for (var isGone = false; !isGone; Thread.sleep(POLL.toMillis())) {
                consumer.seek(partition, offset);
                var records = consumer.poll(PATIENCE).records(partition);
                isGone = records.get(0).offset() > offset;
            }
        }
    }

    private void report(String kind, String topic, List<String> awaited) {
        var seen = new ArrayList<String>();
        var deadline = System.nanoTime() + PATIENCE.toNanos();
        try {
            read(kind, topic, values -> {
                seen.addAll(values);
                return seen.containsAll(awaited) || System.nanoTime() > deadline;
            });
        } catch (TopicAuthorizationException denied) {
            seen.add("denied");
        }
        System.out.println(topic + " " + kind + " " + String.join(" ", seen));
    }

    private void read(String kind, String topic, Predicate<List<String>> isDone) {
        var own = new HashMap<>(config);
        own.put("group.id", topic + "." + kind);
        if (kind.equals("copier")) {
            Copier.copy(config, topic, "app.copies", topic + "." + kind, isDone);
        } else if (kind.equals("share")) {
            try (var consumer = new KafkaShareConsumer<>(own, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of(topic));
                while (!isDone.test(values(consumer.poll(POLL)))) {}
                consumer.commitSync();
            }
        } else {
            own.putAll(Map.of("group.protocol", kind, "auto.offset.reset", "earliest"));
            try (var consumer = new KafkaConsumer<>(own, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of(topic));
                while (!isDone.test(values(consumer.poll(POLL)))) {}
                consumer.commitSync();
            }
        }
    }

    private static List<String> values(ConsumerRecords<String, String> records) {
        var values = new ArrayList<String>();
        records.forEach(record -> values.add(record.value()));
        return values;
    }
}
