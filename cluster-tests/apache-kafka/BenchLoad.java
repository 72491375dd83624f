import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.AtomicHistogram;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The loads of {@code imprint bench}, made with Kafka's Java client. It reads one command a line
 * and answers each with a line of JSON, so that one warm JVM serves a whole benchmark.
 */
public final class BenchLoad {
  private static final long SECOND = 1_000_000_000L;
  private static final long LONGEST_US = 600_000_000L;

  private final String servers;
  private final Admin admin;
  private final ExecutorService threads = Executors.newCachedThreadPool();
  private Future<String> running;

  private BenchLoad(String servers) {
    this.servers = servers;
    this.admin = Admin.create(Map.of("bootstrap.servers", servers));
  }

  /** Takes the bootstrap servers. A command that fails is answered with null. */
  public static void main(String[] args) throws Exception {
    var load = new BenchLoad(args[0]);
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (var line = input.readLine(); line != null; line = input.readLine()) {
      try {
        System.out.println(load.run(line.split(" ")));
      } catch (Exception error) {
        System.err.println(line + ": " + error);
        System.out.println("null");
      }
    }
    System.exit(0);
  }

  private String run(String[] words) throws Exception {
    var topic = words.length > 1 ? words[1] : "";
    var n = List.of(words).stream().skip(2).mapToInt(Integer::parseInt).toArray();
    return switch (words[0]) {
      case "ping" -> "true";
      case "brokers" -> Integer.toString(admin.describeCluster().nodes().get().size());
      case "create" -> {
        admin.createTopics(List.of(new NewTopic(topic, n[0], (short) 3))).all().get();
        yield "true";
      }
      case "describe" -> describe(topic);
      case "begin" -> {
        running = threads.submit(new Produce(topic, n));
        yield "true";
      }
      case "finish" -> running.get();
      case "consume" -> consume(topic);
      case "end-to-end" -> endToEnd(topic, n[0]);
      default -> throw new IllegalArgumentException("unknown command");
    };
  }

  private String describe(String topic) throws Exception {
    var partitions = new ArrayList<String>();
    var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    for (var partition : described.partitions()) {
      int leader = partition.leader() == null ? 0 : Math.max(0, partition.leader().id());
      partitions.add("{\"leader\":" + leader + ",\"in_sync\":" + partition.isr().size() + "}");
    }
    return partitions.toString();
  }

  private KafkaProducer<byte[], byte[]> producer(int lingerMs, int batchBytes) {
    var config = new HashMap<String, Object>(Map.of("bootstrap.servers", servers, "acks", "all"));
    config.putAll(Map.of("linger.ms", lingerMs, "batch.size", batchBytes, "send.buffer.bytes", -1));
    return new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
  }

  private KafkaConsumer<byte[], byte[]> consumer(String topic) {
    var config = new HashMap<String, Object>(Map.of("bootstrap.servers", servers));
    config.putAll(Map.of("max.partition.fetch.bytes", 4 << 20, "receive.buffer.bytes", -1));
    config.putAll(Map.of("max.poll.records", 100_000, "auto.offset.reset", "earliest"));
    var bytes = new ByteArrayDeserializer();
    var consumer = new KafkaConsumer<>(config, bytes, bytes);
    consumer.assign(List.of(new TopicPartition(topic, 0)));
    return consumer;
  }

  private String consume(String topic) {
    try (var consumer = consumer(topic)) {
      var partition = new TopicPartition(topic, 0);
      long end = consumer.endOffsets(List.of(partition)).get(partition);
      long began = System.nanoTime();
      long bytes = 0;
      while (consumer.position(partition) < end) {
        for (var record : consumer.poll(Duration.ofSeconds(1))) {
          bytes += record.value().length;
        }
      }
      double rate = bytes * 1e3 / (System.nanoTime() - began);
      return "{\"messages\":" + end + ",\"megabytes_per_second\":" + rate + "}";
    }
  }

  private String endToEnd(String topic, int seconds) throws Exception {
    var latencies = new Histogram(LONGEST_US, 3);
    try (var producer = producer(0, 16_384);
        var consumer = consumer(topic)) {
      long begin = System.nanoTime() + SECOND;
      while (System.nanoTime() < begin + seconds * SECOND) {
        long sent = System.nanoTime();
        var delivery = producer.send(new ProducerRecord<>(topic, new byte[1024]));
        if (consumer.poll(Duration.ofMinutes(1)).count() != 1) {
          throw new IllegalStateException("expected the one record that was sent");
        }
        if (sent >= begin) {
          latencies.recordValue((System.nanoTime() - sent) / 1000);
        }
        delivery.get();
      }
    }
    return "{" + json(latencies) + "}";
  }

  private static String json(Histogram latencies) {
    return "\"latency_us\":{\"p50\":%d,\"p99\":%d}"
        .formatted(latencies.getValueAtPercentile(50), latencies.getValueAtPercentile(99));
  }

  /** One second of warm-up, then the measured seconds. A rate of 0 is a closed loop. */
  private final class Produce implements Callable<String> {
    private final String topic;
    private final int partitions;
    private final int producers;
    private final byte[] payload;
    private final boolean batched;
    private final int rate;
    private final int seconds;
    private final long begin = System.nanoTime() + SECOND;
    private final long end;
    private final Histogram latencies = new AtomicHistogram(LONGEST_US, 3);
    private final AtomicLong acknowledged = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();

    Produce(String topic, int[] numbers) {
      this.topic = topic;
      partitions = numbers[0];
      producers = numbers[1];
      payload = new byte[numbers[2]];
      batched = numbers[3] > 1;
      rate = numbers[4];
      seconds = numbers[5];
      end = begin + seconds * SECOND;
      new Random(1).nextBytes(payload);
    }

    @Override
    public String call() throws Exception {
      var all = new ArrayList<Future<Void>>();
      for (int number = 0; number < producers; number++) {
        int partition = number % partitions;
        all.add(threads.submit(() -> send(partition)));
      }
      for (var one : all) {
        one.get();
      }
      return "{\"messages_per_second\":%d,\"failed_batches\":%d,\"longest_wait_us\":%d,%s}"
          .formatted(
              acknowledged.get() / seconds, failed.get(), latencies.getMaxValue(), json(latencies));
    }

    private Void send(int partition) throws Exception {
      boolean waits = !batched && rate == 0;
      try (var producer = producer(batched ? 5 : 0, waits ? 16_384 : 1_000_000)) {
        long first = System.nanoTime();
        long woke = first;
        for (long count = 0; System.nanoTime() < end; count++) {
          long due = rate == 0 ? System.nanoTime() : first + count * SECOND * producers / rate;
          while (due > System.nanoTime()) {
            // The same timer resolution as Imprint's load.
            LockSupport.parkNanos(1_000_000);
            woke = System.nanoTime();
          }
          long sent = Math.max(due, woke);
          var record = new ProducerRecord<byte[], byte[]>(topic, partition, null, payload);
          var delivery = producer.send(record, (stored, error) -> answered(sent, error));
          if (waits) {
            delivery.get();
          }
        }
      }
      return null;
    }

    private void answered(long sent, Exception error) {
      long now = System.nanoTime();
      if (error != null) {
        failed.incrementAndGet();
      } else if (now >= begin) {
        latencies.recordValue((now - sent) / 1000);
        acknowledged.addAndGet(now < end ? 1 : 0);
      }
    }
  }
}
