import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Writes 0, 1, 2 and so on to a topic, through Flink's exactly-once sink with its default settings.
 *
 * <p>Usage: ExactlyOnceSink BOOTSTRAP TOPIC
 */
public final class ExactlyOnceSink {
  private ExactlyOnceSink() {}

  /** Fails the job once, so that it is restored from a checkpoint. Prints a line when it does. */
  private static final class FailOnce extends RichMapFunction<Long, String>
      implements CheckpointListener {
    private static final long serialVersionUID = 1;
    private int checkpoints;

    @Override
    public String map(Long number) {
      if (checkpoints >= 3 && getRuntimeContext().getTaskInfo().getAttemptNumber() == 0) {
        System.out.println("failing");
        throw new IllegalStateException("a deliberate failure");
      }
      return number.toString();
    }

    @Override
    public void notifyCheckpointComplete(long checkpoint) {
      checkpoints++;
    }
  }

  /** Runs until it is stopped. */
  public static void main(String[] args) throws Exception {
    DataGeneratorSource<Long> numbers =
        new DataGeneratorSource<>(
            number -> number, Long.MAX_VALUE, RateLimiterStrategy.perSecond(100), Types.LONG);
    KafkaSink<String> sink =
        KafkaSink.<String>builder()
            .setBootstrapServers(args[0])
            .setRecordSerializer(
                KafkaRecordSerializationSchema.builder()
                    .setTopic(args[1])
                    .setValueSerializationSchema(new SimpleStringSchema())
                    .build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("numbers")
            .build();

    StreamExecutionEnvironment job = StreamExecutionEnvironment.createLocalEnvironment(2);
    job.enableCheckpointing(1000);
    job.fromSource(numbers, WatermarkStrategy.noWatermarks(), "numbers")
        .setParallelism(1)
        .map(new FailOnce())
        .sinkTo(sink);
    job.execute();
  }
}
