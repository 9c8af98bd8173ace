import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.Random;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The clients of `cargo xtask bench --neighbours`: light loads whose latency is measured, and two of their neighbours. */
public class Neighbours {
    static final List<String> TOPICS = List.of("low", "high", "ultra");
    static final int PROBES = TOPICS.size() + 3;

    static String bootstrap;
    /** The latencies of each probe, in microseconds. */
    static final Map<String, Queue<Long>> samples = new ConcurrentHashMap<>();

    interface Step {
        void run(long dueNs) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        Thread.setDefaultUncaughtExceptionHandler((thread, e) -> fail(e));
        switch (args[1]) {
            case "probe" -> probe(Path.of(args[2]));
            case "read" -> read(args[2]);
            case "fill" -> fill(args[2], Integer.parseInt(args[3]));
            default -> throw new IllegalArgumentException(args[1]);
        }
        System.exit(0);
    }

    /** Measures while the file `window` exists, and then prints the latencies as JSON. */
    static void probe(Path window) throws Exception {
        TOPICS.forEach(Neighbours::produce);
        consume(TOPICS.get(0));
        commit(new TopicPartition(TOPICS.get(0), 0));
        transact("transactions");
        while (samples.size() < PROBES) {
            Thread.sleep(10);
        }
        System.out.println("probing");

        while (!Files.exists(window)) {
            Thread.sleep(10);
        }
        samples.values().forEach(Queue::clear);
        while (Files.exists(window)) {
            Thread.sleep(10);
        }

        List<String> fields = new ArrayList<>();
        samples.forEach((probe, latencies) -> {
            List<Long> sorted = latencies.stream().sorted().toList();
            if (!sorted.isEmpty()) {
                long p50 = sorted.get(sorted.size() / 2), p99 = sorted.get(sorted.size() * 99 / 100);
                fields.add(String.format(Locale.ROOT, "\"%s\":{\"p50_us\":%d,\"p99_us\":%d}", probe, p50, p99));
            }
        });
        System.out.println("{" + String.join(",", fields) + "}");
    }

    /** Sends whether or not the last record was answered. Each value begins with the time at which it was due. */
    static void produce(String topic) {
        var producer = producer(Map.of("linger.ms", "0"));
        every(Duration.ofMillis(10), dueNs -> {
            byte[] value = ByteBuffer.allocate(256).putLong(dueNs).array();
            producer.send(new ProducerRecord<>(topic, value), (stored, e) -> {
                if (e != null) {
                    fail(e);
                }
                record(topic, dueNs);
            });
        });
    }

    static void consume(String topic) {
        var consumer = consumer(Map.of());
        consumer.assign(List.of(new TopicPartition(topic, 0)));
        every(Duration.ZERO, dueNs -> {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                record("consumer", ByteBuffer.wrap(record.value()).getLong());
            }
        });
    }

    static void commit(TopicPartition partition) {
        var consumer = consumer(Map.of("group.id", "probe", "enable.auto.commit", "false"));
        consumer.assign(List.of(partition));
        every(Duration.ofMillis(50), dueNs -> {
            long began = System.nanoTime();
            consumer.commitSync(Map.of(partition, new OffsetAndMetadata(0)));
            record("commit", began);
        });
    }

    static void transact(String topic) {
        var producer = producer(Map.of("linger.ms", "0", "transactional.id", "probe"));
        producer.initTransactions();
        every(Duration.ZERO, dueNs -> {
            long began = System.nanoTime();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, new byte[256])).get();
            producer.commitTransaction();
            record("transaction", began);
            // The next one would otherwise wait for the markers of this one.
            Thread.sleep(100);
        });
    }

    /** Reads a topic again and again. Never returns. */
    static void read(String topic) {
        var consumer = consumer(Map.of("max.poll.records", "100000", "check.crcs", "false"));
        var partitions = consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
        consumer.assign(partitions);
        var ends = consumer.endOffsets(partitions);
        System.out.println("reading");
        while (true) {
            var finished = partitions.stream().filter(it -> consumer.position(it) >= ends.get(it)).toList();
            if (!finished.isEmpty()) {
                consumer.seekToBeginning(finished);
            }
            consumer.poll(Duration.ofMillis(100));
        }
    }

    /** Writes records of 10 kB. About a third of them repeat a key. */
    static void fill(String topic, int megabytes) {
        var random = new Random(1);
        int records = megabytes * 100;
        try (var producer = producer(Map.of("batch.size", "262144", "linger.ms", "50"))) {
            for (int number = 0; number < records; number++) {
                byte[] key = ByteBuffer.allocate(4).putInt(random.nextInt(records)).array();
                producer.send(new ProducerRecord<>(topic, key, new byte[10_000]), (stored, e) -> {
                    if (e != null) {
                        fail(e);
                    }
                });
            }
        }
    }

    /** Repeats a step on a thread of its own. */
    static void every(Duration interval, Step step) {
        new Thread(() -> {
            try {
                for (long dueNs = System.nanoTime();; dueNs += interval.toNanos()) {
                    while (System.nanoTime() < dueNs) {
                        LockSupport.parkNanos(dueNs - System.nanoTime());
                    }
                    step.run(dueNs);
                }
            } catch (Exception e) {
                fail(e);
            }
        }).start();
    }

    static void record(String probe, long sinceNs) {
        samples.computeIfAbsent(probe, any -> new ConcurrentLinkedQueue<>()).add((System.nanoTime() - sinceNs) / 1000);
    }

    static void fail(Throwable e) {
        e.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static KafkaProducer<byte[], byte[]> producer(Map<String, String> more) {
        return new KafkaProducer<>(settings(more), new ByteArraySerializer(), new ByteArraySerializer());
    }

    static KafkaConsumer<byte[], byte[]> consumer(Map<String, String> more) {
        return new KafkaConsumer<>(settings(more), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    static Map<String, Object> settings(Map<String, String> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.put("bootstrap.servers", bootstrap);
        return settings;
    }
}
