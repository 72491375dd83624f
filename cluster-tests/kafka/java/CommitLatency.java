import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs transactions of one record in each of three partitions, back to back. Prints the median and
 * the 99th percentile in milliseconds: of the commit call, then of the whole transaction.
 *
 * <p>Usage: CommitLatency BOOTSTRAP
 */
public final class CommitLatency {
  private static final int PARTITIONS = 3;
  private static final long PHASE_NANOS = TimeUnit.SECONDS.toNanos(6);

  private CommitLatency() {}

  /** Warms up for one phase and measures the next. */
  public static void main(String[] args) throws Exception {
    try (Admin admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
      admin.createTopics(List.of(new NewTopic("latency", PARTITIONS, (short) 3))).all().get();
    }
    Map<String, Object> settings =
        Map.of("bootstrap.servers", args[0], "transactional.id", "latency", "linger.ms", 0);
    List<Long> commits = new ArrayList<>();
    List<Long> transactions = new ArrayList<>();
    try (KafkaProducer<byte[], byte[]> producer =
        new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
      producer.initTransactions();
      long warm = System.nanoTime() + PHASE_NANOS;
      for (long began = System.nanoTime(); began < warm + PHASE_NANOS; began = System.nanoTime()) {
        producer.beginTransaction();
        for (int partition = 0; partition < PARTITIONS; partition++) {
          producer.send(new ProducerRecord<>("latency", partition, null, new byte[1024]));
        }
        producer.flush();
        long flushed = System.nanoTime();
        producer.commitTransaction();
        if (began >= warm) {
          commits.add(System.nanoTime() - flushed);
          transactions.add(System.nanoTime() - began);
        }
      }
    }
    for (List<Long> nanos : List.of(commits, transactions)) {
      Collections.sort(nanos);
      System.out.println(nanos.get(nanos.size() / 2) / 1e6);
      System.out.println(nanos.get(nanos.size() * 99 / 100) / 1e6);
    }
  }
}
