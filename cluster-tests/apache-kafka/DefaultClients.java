import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.Function;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Kafka's producer and consumer with default settings, for kload. Each line of input is {@code
 * write|write-json|write-4k|read SERVERS TOPIC RECORDS [CA_FILE]} or {@code steady|commit SERVERS
 * TOPIC MILLISECONDS [CA_FILE]}. The reply is {@code done} and a JSON array of the latencies in
 * nanoseconds, if the command measures any. A failure ends the process.
 */
public final class DefaultClients {
  private static final int STEADY_RATE = 2000;
  private static final Duration WARM_UP = Duration.ofSeconds(1);

  private DefaultClients() {}

  public static void main(String[] args) {
    for (var line = IO.readln(); line != null; line = IO.readln()) {
      var words = line.split(" ", 5);
      var config = new HashMap<String, Object>(Map.of("bootstrap.servers", words[1]));
      if (words.length == 5) {
        config.put("security.protocol", "SSL");
        config.put("ssl.truststore.type", "PEM");
        config.put("ssl.truststore.location", words[4]);
      }
      int count = Integer.parseInt(words[3]);
      List<Long> latencies = List.of();
      switch (words[0]) {
        case "write" -> write(config, words[2], count, Random::nextBytes);
        case "write-json" -> write(config, words[2], count, DefaultClients::fillWithOrders);
        case "write-4k" -> {
          config.put("batch.size", 4400);
          write(config, words[2], count, Random::nextBytes);
        }
        case "read" -> read(config, words[2], count);
        case "steady" -> latencies = steady(config, words[2], Duration.ofMillis(count));
        case "commit" -> latencies = commit(config, words[2], Duration.ofMillis(count));
        default -> throw new IllegalArgumentException("unknown command: " + line);
      }
      reply(latencies);
    }
  }

  private static void reply(List<Long> latencies) {
    IO.println("done " + latencies);
  }

  /** Runs a load to warm it up, replies, and runs it again after the next line of input. */
  private static List<Long> afterWarmUp(Duration length, Function<Duration, List<Long>> load) {
    load.apply(WARM_UP);
    reply(List.of());
    IO.readln();
    return load.apply(length);
  }

  /** A list of orders, each with a random id, customer, amount and time, and then spaces. */
  private static void fillWithOrders(Random random, byte[] value) {
    var states = List.of("created", "paid", "shipped", "delivered");
    var json = new StringBuilder("[");
    while (json.length() < value.length - 190) {
      json.append(json.length() > 1 ? "," : "");
      json.append("{\"order_id\":\"").append(new UUID(random.nextLong(), random.nextLong()));
      json.append("\",\"customer\":\"c-").append(random.nextInt(1_000_000));
      json.append("\",\"status\":\"").append(states.get(random.nextInt(states.size())));
      json.append("\",\"amount\":").append(random.nextInt(50_000) / 100.0);
      json.append(",\"currency\":\"EUR\",\"updated_at\":\"");
      json.append(Instant.ofEpochMilli(1_767_600_000_000L + random.nextInt(3_600_000)));
      json.append("\"}");
    }
    var bytes = json.append("]").toString().getBytes(StandardCharsets.UTF_8);
    Arrays.fill(value, (byte) ' ');
    System.arraycopy(bytes, 0, value, 0, bytes.length);
  }

  private static ProducerRecord<byte[], byte[]> record(
      String topic, Random random, BiConsumer<Random, byte[]> fill) {
    var record = new ProducerRecord<>(topic, new byte[8], new byte[1024]);
    random.nextBytes(record.key());
    fill.accept(random, record.value());
    return record;
  }

  /** The producer only logs what a callback throws. */
  private static void exitOn(Exception error) {
    if (error != null) {
      error.printStackTrace();
      Runtime.getRuntime().halt(1);
    }
  }

  private static void write(
      Map<String, Object> config, String topic, int records, BiConsumer<Random, byte[]> fill) {
    var bytes = new ByteArraySerializer();
    var random = new Random(1);
    try (var producer = new KafkaProducer<>(config, bytes, bytes)) {
      for (int i = 0; i < records; i++) {
        producer.send(record(topic, random, fill), (_, error) -> exitOn(error));
      }
    }
  }

  private static List<Long> steady(Map<String, Object> config, String topic, Duration length) {
    var bytes = new ByteArraySerializer();
    try (var producer = new KafkaProducer<>(config, bytes, bytes)) {
      return afterWarmUp(length, time -> sendOnSchedule(producer, topic, time));
    }
  }

  /** A latency runs from the record's scheduled time until its acknowledgement. */
  private static List<Long> sendOnSchedule(
      KafkaProducer<byte[], byte[]> producer, String topic, Duration length) {
    // Only the producer's thread adds to it.
    var latencies = new ArrayList<Long>();
    var random = new Random(1);
    long began = System.nanoTime();
    for (long at = 0; at < length.toNanos(); at += 1_000_000_000 / STEADY_RATE) {
      long due = began + at;
      while (System.nanoTime() < due) {
        LockSupport.parkNanos(due - System.nanoTime());
      }
      producer.send(
          record(topic, random, Random::nextBytes),
          (_, error) -> {
            exitOn(error);
            latencies.add(System.nanoTime() - due);
          });
    }
    producer.flush();
    return latencies;
  }

  private static List<Long> commit(Map<String, Object> config, String topic, Duration length) {
    config.put("group.id", topic);
    config.put("enable.auto.commit", false);
    var bytes = new ByteArrayDeserializer();
    try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
      consumer.subscribe(List.of(topic));
      while (consumer.assignment().isEmpty()) {
        consumer.poll(Duration.ofMillis(100));
      }
      return afterWarmUp(length, time -> commitRepeatedly(consumer, topic, time));
    }
  }

  private static List<Long> commitRepeatedly(
      KafkaConsumer<byte[], byte[]> consumer, String topic, Duration length) {
    var latencies = new ArrayList<Long>();
    var partition = new TopicPartition(topic, 0);
    for (long end = System.nanoTime() + length.toNanos(); System.nanoTime() < end; ) {
      long began = System.nanoTime();
      consumer.commitSync(Map.of(partition, new OffsetAndMetadata(latencies.size())));
      latencies.add(System.nanoTime() - began);
    }
    return latencies;
  }

  private static void read(Map<String, Object> config, String topic, int records) {
    var bytes = new ByteArrayDeserializer();
    try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
      var partitions = consumer.partitionsFor(topic).stream();
      consumer.assign(partitions.map(one -> new TopicPartition(topic, one.partition())).toList());
      consumer.seekToBeginning(List.of());
      for (int got = 0; got < records; ) {
        got += consumer.poll(Duration.ofSeconds(1)).count();
      }
    }
  }
}
