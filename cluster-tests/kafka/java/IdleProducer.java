import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Arguments: BOOTSTRAP TOPIC OTHERS COUNT. Sends record 0 to partition 0, lets OTHERS new producers write one record each, then
 * sends records 1 to COUNT in large batches. Fails unless all are acknowledged.
 */
final class IdleProducer {
    public static void main(String[] args) throws Exception {
        var topic = args[1];
        try (var idle = producer(Map.of("bootstrap.servers", args[0], "batch.size", 1_000_000, "linger.ms", 60_000))) {
            var sent = new ArrayList<Future<?>>();
            sent.add(idle.send(new ProducerRecord<>(topic, 0, "k", "0")));
            idle.flush();
            for (int others = Integer.parseInt(args[2]); others > 0; others--) {
                try (var other = producer(Map.of("bootstrap.servers", args[0]))) {
                    other.send(new ProducerRecord<>(topic, 0, "k", "other")).get();
                }
            }
            for (int number = 1; number <= Integer.parseInt(args[3]); number++) {
                sent.add(idle.send(new ProducerRecord<>(topic, 0, "k", Integer.toString(number))));
            }
            idle.flush();
            for (var result : sent) {
                result.get();
            }
        }
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> config) {
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }
}
