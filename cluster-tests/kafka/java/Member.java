import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A member of a group in the consumer protocol. The README describes its arguments and events. */
record Member(String name, FileOutputStream events) implements ConsumerRebalanceListener {
    public static void main(String[] args) throws IOException {
        var config = new Properties();
        config.put("bootstrap.servers", args[0]);
        config.put("group.id", args[2]);
        config.put("group.protocol", "consumer");
        config.put("auto.offset.reset", "earliest");
        var stopping = new CompletableFuture<Void>();
        var closed = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping.complete(null);
            closed.join();
        }));
        try (var events = new FileOutputStream(args[4], true);
                var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            var member = new Member(args[3], events);
            consumer.subscribe(List.of(args[1]), member);
            while (!stopping.isDone()) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    member.report("read " + record.partition() + " " + record.offset());
                }
            }
        } finally {
            closed.complete(null);
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        partitions.forEach(one -> report("assigned " + one.partition()));
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        partitions.forEach(one -> report("revoked " + one.partition()));
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        partitions.forEach(one -> report("lost " + one.partition()));
    }

    private void report(String event) {
        try {
            events.write((name + " " + event + "\n").getBytes(UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
