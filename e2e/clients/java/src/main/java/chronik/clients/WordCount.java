package chronik.clients;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaClientSupplier;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.processor.internals.DefaultKafkaClientSupplier;
import org.apache.kafka.streams.state.KeyValueStore;

/** Kafka Streams: words counted exactly once, by way of a repartition topic and a store with its changelog. */
final class WordCount {
    private WordCount() {}

    private static String line(int partition, int index) {
        return "all p" + partition + " w" + index % 7 + " w" + (index * 5 + partition) % 13;
    }

    private static String output(String input) {
        return input + ".counts";
    }

    /** Appends lines to each partition of the input. */
    static void lines(Arguments args) throws Exception {
        String input = args.topics().get(0);
        if (args.first() == 0) {
            try (Admin admin = Main.admin(args)) {
                Main.create(admin, args, input);
                Main.create(admin, args, output(input));
            }
        }
        try (Producer<byte[], byte[]> producer = Main.producer(args, Map.of(ProducerConfig.ACKS_CONFIG, "all"))) {
            for (int index = args.first(); index < args.first() + args.records(); index++) {
                for (int partition = 0; partition < args.partitions(); partition++) {
                    byte[] value = line(partition, index).getBytes();
                    producer.send(new ProducerRecord<>(input, partition, null, value));
                }
            }
        }
    }

    /**
     * Counts words until SIGTERM. Arguments: the input topic, a directory for the state, perhaps the group protocol, and
     * perhaps {@code late} for a {@link LateCommit}.
     */
    static void run(Arguments args) throws Exception {
        String input = args.topics().get(0);
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(input, Consumed.with(Serdes.String(), Serdes.String()))
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
            .count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("counts")
                .withKeySerde(Serdes.String()).withValueSerde(Serdes.Long()))
            .toStream()
            .peek((word, count) -> System.out.println("counted " + word + " " + count))
            .to(output(input), Produced.with(Serdes.String(), Serdes.Long()));
        Properties settings = new Properties();
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.NUM_STREAM_THREADS_CONFIG, 2);
        runUntilTerminated(builder, settings, args);
    }

    /** Runs an application that commits often, and recovers soon from a kill. */
    static void runUntilTerminated(StreamsBuilder builder, Properties settings, Arguments args) throws Exception {
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, args.topics().get(0) + ".app");
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, args.bootstrap());
        settings.put(StreamsConfig.STATE_DIR_CONFIG, args.topics().get(1));
        settings.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 100);
        String protocol = args.topics().size() > 2 ? args.topics().get(2) : "classic";
        settings.put(StreamsConfig.GROUP_PROTOCOL_CONFIG, protocol);
        // A streams group has these from its broker.
        if (protocol.equals("classic")) {
            settings.put(StreamsConfig.consumerPrefix(ConsumerConfig.SESSION_TIMEOUT_MS_CONFIG), 6000);
            settings.put(StreamsConfig.consumerPrefix(ConsumerConfig.HEARTBEAT_INTERVAL_MS_CONFIG), 500);
        }
        boolean isLate = args.topics().contains("late");
        settings.put(StreamsConfig.producerPrefix(ProducerConfig.TRANSACTION_TIMEOUT_CONFIG), isLate ? 5_000 : 10_000);
        KafkaClientSupplier clients = isLate ? new LateCommit(args) : new DefaultKafkaClientSupplier();
        Termination.handle();
        try (KafkaStreams streams = new KafkaStreams(builder.build(), settings, clients)) {
            streams.start();
            while (!Termination.askedWithin(100)) {
                Check.that(streams.state() != KafkaStreams.State.ERROR, "Kafka Streams is in the state ERROR");
            }
            Check.that(streams.close(Duration.ofSeconds(30)), "Kafka Streams does not close");
        }
    }

    /**
     * Waits until the output has the right counts for the lines up to {@code --records}. No count may decrease or become
     * too high.
     */
    static void counts(Arguments args) {
        Map<String, Long> want = new TreeMap<>();
        for (int partition = 0; partition < args.partitions(); partition++) {
            for (int index = 0; index < args.records(); index++) {
                for (String word : line(partition, index).split(" ")) {
                    want.merge(word, 1L, Long::sum);
                }
            }
        }
        String output = output(args.topics().get(0));
        List<TopicPartition> all = args.with(List.of(output)).topicPartitions();
        Map<String, Object> settings = Map.of(
            ConsumerConfig.BOOTSTRAP_SERVERS_CONFIG, args.bootstrap(),
            ConsumerConfig.ISOLATION_LEVEL_CONFIG, "read_committed");
        Map<String, Long> have = new HashMap<>();
        try (KafkaConsumer<String, Long> consumer =
                new KafkaConsumer<>(settings, new StringDeserializer(), new LongDeserializer())) {
            consumer.assign(all);
            consumer.seekToBeginning(all);
            long deadline = System.nanoTime() + Duration.ofSeconds(90).toNanos();
            while (!have.equals(want) || isBehind(consumer, all)) {
                Check.that(System.nanoTime() < deadline, "counted so far:", new TreeMap<>(have), "expected:", want);
                for (ConsumerRecord<String, Long> record : consumer.poll(Duration.ofMillis(100))) {
                    Long before = have.put(record.key(), record.value());
                    Check.that(before == null || before < record.value(), record, "comes after", before);
                    Check.that(record.value() <= want.getOrDefault(record.key(), 0L), record, "is more than there is");
                }
            }
        }
    }

    private static boolean isBehind(KafkaConsumer<?, ?> consumer, List<TopicPartition> all) {
        return consumer.endOffsets(all).entrySet().stream()
            .anyMatch(end -> consumer.position(end.getKey()) < end.getValue());
    }
}
