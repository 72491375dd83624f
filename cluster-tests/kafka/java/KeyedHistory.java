import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Random;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes the same seeded values and tombstones to the compacted topics {@code kept} and {@code expired}, in transactions of
 * which some are aborted. Seed 0 creates the topics.
 *
 * <p>Usage: KeyedHistory BOOTSTRAP SEED
 */
public final class KeyedHistory {
  private KeyedHistory() {}

  /** Exits once the last transaction has ended. */
  public static void main(String[] args) throws Exception {
    Properties settings = new Properties();
    settings.put("bootstrap.servers", args[0]);
    int seed = Integer.parseInt(args[1]);
    if (seed == 0) {
      try (Admin admin = Admin.create(settings)) {
        admin.createTopics(List.of(topic("kept", "86400000"), topic("expired", "1000"))).all().get();
      }
    }
    settings.put("transactional.id", "history");
    settings.put("compression.type", "lz4");
    Random random = new Random(seed);
    try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
      producer.initTransactions();
      for (int transaction = 0; transaction < 30; transaction++) {
        producer.beginTransaction();
        for (int left = 1 + random.nextInt(20); left > 0; left--) {
          String key = "key" + random.nextInt(100);
          String value = random.nextInt(4) == 0 ? null : "value" + random.nextInt(1000);
          producer.send(new ProducerRecord<>("kept", key, value));
          producer.send(new ProducerRecord<>("expired", key, value));
        }
        // An abort would drop unsent records, and offsets would depend on timing.
        producer.flush();
        if (random.nextInt(3) == 0) {
          producer.abortTransaction();
        } else {
          producer.commitTransaction();
        }
      }
    }
  }

  private static NewTopic topic(String name, String deleteRetentionMs) {
    return new NewTopic(name, Optional.of(1), Optional.of((short) 3))
        .configs(
            Map.of(
                "cleanup.policy", "compact",
                "delete.retention.ms", deleteRetentionMs,
                "min.cleanable.dirty.ratio", "0",
                "max.compaction.lag.ms", "2000"));
  }
}
