package chronik.clients;

import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.Repartitioned;

/** Kafka Streams: copies a topic by way of a repartition topic, whose processed records are deleted after each commit. */
final class Repartition {
    /**
     * The second stage stays this far behind the first, which is more than the recovery point lags. Otherwise the first stage would
     * repeat all deleted records after a restore, and hide their loss.
     */
    private static final long BACKLOG_MS = 4000;

    private Repartition() {}

    private static void waitUntil(long timeMs) {
        while (System.currentTimeMillis() < timeMs) {
            LockSupport.parkUntil(timeMs);
        }
    }

    /** Runs until SIGTERM. Arguments: the input topic, a directory for the state, and the output topic. */
    static void run(Arguments args) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(args.topics().get(0), Consumed.with(Serdes.String(), Serdes.String()))
            .selectKey((key, value) -> System.currentTimeMillis())
            .repartition(Repartitioned.with(Serdes.Long(), Serdes.String()).withName("values"))
            .peek((writtenMs, value) -> waitUntil(writtenMs + BACKLOG_MS))
            .selectKey((writtenMs, value) -> value)
            .peek((key, value) -> System.out.println("copied " + value))
            .to(args.topics().get(2), Produced.with(Serdes.String(), Serdes.String()));

        Properties settings = new Properties();
        settings.put(StreamsConfig.REPARTITION_PURGE_INTERVAL_MS_CONFIG, 100);
        // One for each partition of both stages, so that the waiting does not hold up the first stage.
        settings.put(StreamsConfig.NUM_STREAM_THREADS_CONFIG, 6);
        WordCount.runUntilTerminated(builder, settings, args);
    }
}
