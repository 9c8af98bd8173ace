package chronik.clients;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/**
 * Writes records of all kinds to the source, until SIGTERM. Prints {@code round written} after each round of all codecs,
 * {@code pair ended} after a committed and an aborted transaction, and {@code record removed} when the source has compacted
 * records that were written after the last such line.
 */
final class Load {
    static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    static final String TRIMMED = "load.trimmed";
    static final String COMPACTED = "load.compacted";
    static final String TRANSACTIONS = "load.transactions";
    static final String COMPACTED_TRANSACTIONS = "load.compacted-transactions";
    /** Where {@link #TRIMMED} starts: in the middle of a batch. */
    static final int START = 130;
    /** The settings of each topic, by its name. */
    static final Map<String, Map<String, String>> TOPICS = topics();

    /** Records for each partition in a round or a transaction. */
    private static final int BATCH = 20;
    private static final int PAUSE_MS = 250;

    private Load() {}

    private static Map<String, Map<String, String>> topics() {
        Map<String, String> compact =
            Map.of("cleanup.policy", "compact", "segment.ms", "1000", "min.cleanable.dirty.ratio", "0.01");
        Map<String, Map<String, String>> topics = new TreeMap<>(Map.of(
            TRIMMED, Map.of("message.timestamp.type", "LogAppendTime"),
            COMPACTED, compact,
            TRANSACTIONS, Map.of("retention.ms", "700000000"),
            COMPACTED_TRANSACTIONS, compact));
        CODECS.forEach(codec -> topics.put("load." + codec, Map.of()));
        return topics;
    }

    static void run(String bootstrap) throws Exception {
        Termination.handle();
        try (Admin admin = LinkMain.admin(bootstrap)) {
            var topics = TOPICS.entrySet().stream().map(topic -> LinkMain.topic(topic.getKey(), topic.getValue()));
            admin.createTopics(topics.toList()).all().get();
            trim(bootstrap, admin);
        }
        for (Thread thread : List.of(
            LinkMain.start(() -> write(bootstrap)),
            LinkMain.start(() -> transact(bootstrap)),
            LinkMain.start(() -> watchCompaction(bootstrap)))) {
            thread.join();
        }
    }

    private static void trim(String bootstrap, Admin admin) throws Exception {
        try (Producer<String, String> producer = LinkMain.producer(bootstrap, Map.of())) {
            for (int round = 0; round * BATCH < START; round++) {
                await(send(producer, TRIMMED, round));
            }
        }
        Map<TopicPartition, RecordsToDelete> starts = new HashMap<>();
        LinkMain.partitions(TRIMMED).forEach(partition -> starts.put(partition, RecordsToDelete.beforeOffset(START)));
        admin.deleteRecords(starts).all().get();
    }

    /** Most keys are overwritten all the time. Some are written once, and half of those are deleted a round later. */
    private static ProducerRecord<String, String> record(String topic, int partition, int index) {
        String key = "often-" + index % 31;
        String value = index % 13 == 0 ? null : (topic + " " + index + " ").repeat(1 + index % 9);
        if (index % BATCH < 2) {
            key = "once-" + index;
        } else if (index % BATCH == 2) {
            key = "once-" + (index - 2 - BATCH);
            value = null;
        }
        ProducerRecord<String, String> record = new ProducerRecord<>(topic, partition, key, value);
        record.headers().add("index", String.valueOf(index).getBytes(StandardCharsets.UTF_8));
        return record;
    }

    private static List<Future<RecordMetadata>> send(Producer<String, String> producer, String topic, int round) {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (int partition = 0; partition < LinkMain.PARTITIONS; partition++) {
            for (int index = round * BATCH; index < (round + 1) * BATCH; index++) {
                sent.add(producer.send(record(topic, partition, index)));
            }
        }
        return sent;
    }

    private static void await(List<Future<RecordMetadata>> sent) throws InterruptedException, ExecutionException {
        for (Future<RecordMetadata> each : sent) {
            each.get();
        }
    }

    private static Void write(String bootstrap) throws Exception {
        List<Producer<String, String>> producers = new ArrayList<>();
        CODECS.forEach(codec -> producers.add(LinkMain.producer(bootstrap, Map.of("compression.type", codec))));
        for (int round = 0; !Termination.askedWithin(PAUSE_MS); round++) {
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (int at = 0; at < CODECS.size(); at++) {
                sent.addAll(send(producers.get(at), "load." + CODECS.get(at), round));
            }
            Producer<String, String> inTurn = producers.get(round % CODECS.size());
            sent.addAll(send(inTurn, COMPACTED, round));
            sent.addAll(send(inTurn, TRIMMED, round));
            await(sent);
            System.out.println("round written");
        }
        producers.forEach(Producer::close);
        return null;
    }

    /** Two transactions overlap. The one that begins first is committed and aborted in turn, the other one the opposite. */
    private static Void transact(String bootstrap) throws Exception {
        int round = 0;
        // New producers end what the earlier ones have left open.
        for (boolean isDone = false; !isDone; ) {
            try (var first = transactional(bootstrap, "first"); var second = transactional(bootstrap, "second")) {
                first.initTransactions();
                second.initTransactions();
                for (boolean commitsFirst = true; !Termination.askedWithin(PAUSE_MS); commitsFirst = !commitsFirst) {
                    for (Producer<String, String> producer : List.of(first, second)) {
                        producer.beginTransaction();
                        List<Future<RecordMetadata>> sent = send(producer, TRANSACTIONS, round);
                        sent.addAll(send(producer, COMPACTED_TRANSACTIONS, round++));
                        await(sent);
                    }
                    (commitsFirst ? first : second).commitTransaction();
                    (commitsFirst ? second : first).abortTransaction();
                    System.out.println("pair ended");
                }
                isDone = true;
            } catch (KafkaException | ExecutionException error) {
                System.out.println("Kafka refuses a transaction: " + error);
            }
        }
        return null;
    }

    private static Producer<String, String> transactional(String bootstrap, String id) {
        return LinkMain.producer(bootstrap,
            Map.of("transactional.id", id, "transaction.timeout.ms", LinkMain.PATIENCE_MS, "compression.type", "lz4"));
    }

    /** Without transactions, only compaction leaves a gap between offsets. */
    private static Void watchCompaction(String bootstrap) throws Exception {
        TopicPartition partition = new TopicPartition(COMPACTED, 0);
        try (KafkaConsumer<String, String> consumer = LinkMain.consumer(bootstrap, Map.of())) {
            consumer.assign(List.of(partition));
            for (long from = 0; !Termination.askedWithin(PAUSE_MS); ) {
                consumer.seek(partition, from);
                List<ConsumerRecord<String, String>> records = consumer.poll(Duration.ofSeconds(1)).records(partition);
                if (!records.isEmpty() && records.get(records.size() - 1).offset() >= from + records.size()) {
                    System.out.println("record removed");
                    from = consumer.endOffsets(List.of(partition)).get(partition);
                }
            }
        }
        return null;
    }
}
