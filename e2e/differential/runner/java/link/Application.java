package chronik.clients;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * What moves from one cluster to the other: a producer of consecutive numbers, a streams group that counts them by key, and a
 * plain consumer group. They run until SIGTERM, and print:
 *
 * <ul>
 *   <li>{@code acknowledged NUMBER TIME}, with the time in milliseconds since 1970
 *   <li>{@code consumed NUMBER}
 *   <li>{@code purged}, when Streams has deleted records of its repartition topic, which it has counted and committed
 * </ul>
 */
final class Application {
    static final String INPUT = "app.numbers";
    /** One result for each number: {@code COUNT NUMBER}, with the count of its key so far. */
    static final String OUTPUT = "app.counts";

    private static final String ID = "app.streams";
    private static final String REPARTITION = ID + "-keys-repartition";
    private static final int KEYS = 11;
    private static final int PAUSE_MS = 5;

    private static final CountDownLatch PRODUCES = new CountDownLatch(1);
    private static final CountDownLatch MAY_END = new CountDownLatch(1);

    private Application() {}

    static String key(String number) {
        return "key-" + Integer.parseInt(number) % KEYS;
    }

    /** The producer starts first and stops last, which keeps the time short in which it cannot write. */
    static void run(String bootstrap, int first, int end, String stateDir) throws Exception {
        Termination.handle();
        if (first == 0) {
            try (Admin admin = LinkMain.admin(bootstrap)) {
                var topics = List.of(LinkMain.topic(INPUT, Map.of()), LinkMain.topic(OUTPUT, Map.of()));
                admin.createTopics(topics).all().get();
            }
        }
        Thread producer = LinkMain.start(() -> produce(bootstrap, first, end));
        PRODUCES.await();
        Thread consumer = LinkMain.start(() -> consume(bootstrap));
        count(bootstrap, stateDir);
        consumer.join();
        MAY_END.countDown();
        producer.join();
    }

    private static Void produce(String bootstrap, int first, int end) throws Exception {
        try (Producer<String, String> producer = LinkMain.producer(bootstrap, Map.of("linger.ms", 0))) {
            for (int number = first; number < end && !MAY_END.await(PAUSE_MS, TimeUnit.MILLISECONDS); number++) {
                producer.send(new ProducerRecord<>(INPUT, number % LinkMain.PARTITIONS, "", "" + number)).get();
                System.out.println("acknowledged " + number + " " + System.currentTimeMillis());
                PRODUCES.countDown();
            }
        }
        return null;
    }

    private static Void consume(String bootstrap) {
        Map<String, Object> group = Map.of("group.id", "app.plain", "session.timeout.ms", LinkMain.PATIENCE_MS);
        try (KafkaConsumer<String, String> consumer = LinkMain.consumer(bootstrap, group)) {
            consumer.subscribe(List.of(INPUT));
            while (!Termination.asked()) {
                ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(100));
                records.forEach(record -> System.out.println("consumed " + record.value()));
                if (!records.isEmpty()) {
                    consumer.commitSync();
                }
            }
        }
        return null;
    }

    private static void count(String bootstrap, String stateDir) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(INPUT)
            .groupBy((none, number) -> key(number), Grouped.as("keys"))
            .aggregate(
                () -> "0",
                (key, number, before) -> (Integer.parseInt(before.split(" ")[0]) + 1) + " " + number,
                Materialized.<String, String>as(Stores.inMemoryKeyValueStore("counts")).withCachingDisabled())
            .toStream()
            .to(OUTPUT);
        Properties settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, ID);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, bootstrap);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, stateDir);
        settings.put(StreamsConfig.GROUP_PROTOCOL_CONFIG, "streams");
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.REPARTITION_PURGE_INTERVAL_MS_CONFIG, 500);
        settings.put(StreamsConfig.producerPrefix("transaction.timeout.ms"), 60_000);
        try (KafkaStreams streams = new KafkaStreams(builder.build(), settings)) {
            streams.start();
            watchPurges(bootstrap, streams);
            CloseOptions leave = CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP);
            Check.that(streams.close(leave.withTimeout(Duration.ofMillis(LinkMain.PATIENCE_MS))), "Kafka Streams does not close");
        }
    }

    private static void watchPurges(String bootstrap, KafkaStreams streams) throws InterruptedException {
        try (KafkaConsumer<String, String> consumer =
                LinkMain.consumer(bootstrap, Map.of("allow.auto.create.topics", false))) {
            Map<TopicPartition, Long> before = Map.of();
            while (!Termination.askedWithin(100)) {
                Check.that(streams.state() != KafkaStreams.State.ERROR, "Kafka Streams is in the state ERROR");
                if (streams.state() != KafkaStreams.State.RUNNING) {
                    continue;
                }
                Map<TopicPartition, Long> starts = consumer.beginningOffsets(LinkMain.partitions(REPARTITION));
                if (!before.isEmpty() && !starts.equals(before)) {
                    System.out.println("purged");
                }
                before = starts;
            }
        }
    }
}
