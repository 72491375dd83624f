import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Kafka's producer and consumer with default settings, for kload. Each line of input is {@code
 * write|write-json|write-4k|read SERVERS TOPIC RECORDS}, and is echoed when it is done. A failure
 * ends the process.
 */
public final class DefaultClients {
  private DefaultClients() {}

  public static void main(String[] args) throws Exception {
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (var line = input.readLine(); line != null; line = input.readLine()) {
      var words = line.split(" ");
      var config = Map.<String, Object>of("bootstrap.servers", words[1]);
      int records = Integer.parseInt(words[3]);
      switch (words[0]) {
        case "write" -> write(config, words[2], records, Random::nextBytes);
        case "write-json" -> write(config, words[2], records, DefaultClients::fillWithOrders);
        case "write-4k" -> {
          var small = Map.<String, Object>of("bootstrap.servers", words[1], "batch.size", 4400);
          write(small, words[2], records, Random::nextBytes);
        }
        case "read" -> read(config, words[2], records);
        default -> throw new IllegalArgumentException("unknown command: " + line);
      }
      System.out.println(line);
    }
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

  private static void write(
      Map<String, Object> config, String topic, int records, BiConsumer<Random, byte[]> fill)
      throws Exception {
    var failure = new AtomicReference<Exception>();
    var bytes = new ByteArraySerializer();
    var random = new Random(1);
    try (var producer = new KafkaProducer<>(config, bytes, bytes)) {
      for (int i = 0; i < records; i++) {
        var record = new ProducerRecord<>(topic, new byte[8], new byte[1024]);
        random.nextBytes(record.key());
        fill.accept(random, record.value());
        producer.send(record, (stored, error) -> failure.compareAndSet(null, error));
      }
    }
    if (failure.get() != null) {
      throw failure.get();
    }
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
