import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Copies a topic exactly once. The README describes its arguments. */
final class Copier {
    public static void main(String[] args) {
        // A successor then takes the place of a killed instance at once.
        var config = Map.<String, Object>of("bootstrap.servers", args[0], "group.instance.id", args[3]);
        while (true) {
            try {
                copy(config, args[1], args[2], args[3], values -> false);
            } catch (KafkaException error) {
                error.printStackTrace();
            }
        }
    }

    /** {@code name} is the group and the transactional id. {@code isDone} gets the values of each committed transaction. */
    static void copy(Map<String, Object> common, String from, String to, String name, Predicate<List<String>> isDone) {
        var config = new HashMap<>(common);
        config.putAll(Map.of("group.id", name, "transactional.id", name, "auto.offset.reset", "earliest"));
        config.putAll(Map.of("enable.auto.commit", "false", "isolation.level", "read_committed"));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            producer.initTransactions();
            consumer.subscribe(List.of(from));
            var values = new ArrayList<String>();
            while (!isDone.test(values)) {
                values.clear();
                var records = consumer.poll(Duration.ofMillis(200));
                if (records.isEmpty()) {
                    continue;
                }
                producer.beginTransaction();
                for (var record : records) {
                    producer.send(new ProducerRecord<>(to, record.value(), record.value()));
                    values.add(record.value());
                }
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
            }
        }
    }
}
