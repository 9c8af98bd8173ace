package chronik.clients;

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.Repartitioned;

/** Kafka Streams: copies a topic by way of a repartition topic, whose processed records are deleted after each commit. */
final class Repartition {
    private Repartition() {}

    /** Runs until SIGTERM. Arguments: the input topic, a directory for the state, and the output topic. */
    static void run(Arguments args) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(args.topics().get(0), Consumed.with(Serdes.String(), Serdes.String()))
            .selectKey((key, value) -> value)
            .repartition(Repartitioned.with(Serdes.String(), Serdes.String()).withName("values"))
            .peek((key, value) -> System.out.println("copied " + value))
            .to(args.topics().get(2), Produced.with(Serdes.String(), Serdes.String()));

        Properties settings = new Properties();
        settings.put(StreamsConfig.REPARTITION_PURGE_INTERVAL_MS_CONFIG, 100);
        WordCount.runUntilTerminated(builder, settings, args);
    }
}
