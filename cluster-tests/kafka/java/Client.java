import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.StringJoiner;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Produces or consumes with kafka-clients. A system property {@code client.NAME} sets the config NAME. */
final class Client {
    public static void main(String[] args) throws Exception {
        var config = config(args[1]);
        if (args[0].equals("produce")) {
            config.putIfAbsent("compression.type", System.getenv().getOrDefault("COMPRESSION", "none"));
            produce(config, args[2]);
        } else {
            consume(config, args[2], args[3], Integer.parseInt(args[4]));
        }
    }

    static Properties config(String bootstrap) {
        var config = new Properties();
        config.put("bootstrap.servers", bootstrap);
        for (var name : System.getProperties().stringPropertyNames()) {
            if (name.startsWith("client.")) {
                config.put(name.substring("client.".length()), System.getProperty(name));
            }
        }
        return config;
    }

    private static void produce(Properties config, String topic) throws Exception {
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            var sent = new ArrayList<Future<?>>();
            var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
            for (var line = input.readLine(); line != null; line = input.readLine()) {
                var fields = line.split("\t");
                var record = new ProducerRecord<>(topic, null, Long.valueOf(fields[1]), fields[0], fields[3]);
                for (var header : fields[2].split(",")) {
                    var parts = header.split("=");
                    record.headers().add(parts[0], parts[1].getBytes(UTF_8));
                }
                sent.add(producer.send(record));
            }
            for (var result : sent) {
                result.get();
            }
        }
    }

    private static void consume(Properties config, String topic, String group, int count) {
        config.put("group.id", group);
        config.put("auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (count > 0) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    var headers = new StringJoiner(",");
                    record.headers().forEach(one -> headers.add(one.key() + "=" + new String(one.value(), UTF_8)));
                    System.out.println(record.key() + "\t" + record.timestamp() + "\t" + headers + "\t" + record.value());
                    count--;
                }
            }
        }
    }
}
