package chronik.clients;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The programs of {@code cargo xtask link}, and their clients. They wait for as long as it takes: the task has the time
 * limits. They are in the package of {@code e2e/clients/java} to share its checks and its handling of SIGTERM.
 */
final class LinkMain {
    static final int PARTITIONS = 2;
    /** Clients outlast the restart of a broker on a busy machine. */
    static final int PATIENCE_MS = 300_000;

    private LinkMain() {}

    public static void main(String[] args) {
        // No thread may end unnoticed.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        start(() -> {
            switch (args[0]) {
                case "load" -> Load.run(args[1]);
                case "queue" -> Queue.run(args[1]);
                case "finish" -> Queue.finish(args[1], Path.of(args[2]));
                case "compare" -> Comparison.run(args[1], args[2]);
                case "application" ->
                    Application.run(args[1], Integer.parseInt(args[2]), Integer.parseInt(args[3]), args[4]);
                case "results" -> Results.check(args[1], Integer.parseInt(args[2]));
                default -> throw new IllegalArgumentException(args[0]);
            }
            return null;
        });
    }

    /** Runs the work in a new thread. If it fails, the program ends. */
    static Thread start(Callable<?> work) {
        Thread thread = new Thread(() -> {
            try {
                work.call();
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        });
        thread.start();
        return thread;
    }

    private static Map<String, Object> settings(String bootstrap, Map<String, Object> own, Map<String, Object> more) {
        Map<String, Object> all = new HashMap<>(own);
        all.put("bootstrap.servers", bootstrap);
        all.putAll(more);
        return all;
    }

    static Admin admin(String bootstrap) {
        return Admin.create(settings(bootstrap, Map.of("default.api.timeout.ms", PATIENCE_MS), Map.of()));
    }

    static KafkaProducer<String, String> producer(String bootstrap, Map<String, Object> more) {
        Map<String, Object> own = Map.of("delivery.timeout.ms", PATIENCE_MS, "max.block.ms", PATIENCE_MS);
        return new KafkaProducer<>(settings(bootstrap, own, more), new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String bootstrap, Map<String, Object> more) {
        Map<String, Object> own = Map.of(
            "default.api.timeout.ms", PATIENCE_MS,
            "auto.offset.reset", "earliest",
            "enable.auto.commit", false,
            "fetch.max.wait.ms", 50);
        return new KafkaConsumer<>(settings(bootstrap, own, more), new StringDeserializer(), new StringDeserializer());
    }

    /** With the cluster's numbers of replicas. */
    static NewTopic topic(String name, Map<String, String> settings) {
        return new NewTopic(name, Optional.of(PARTITIONS), Optional.empty()).configs(settings);
    }

    static List<TopicPartition> partitions(String topic) {
        return IntStream.range(0, PARTITIONS).mapToObj(partition -> new TopicPartition(topic, partition)).toList();
    }

    /** The records of a partition from its start, at least up to {@code end}. */
    static List<ConsumerRecord<String, String>> read(
        KafkaConsumer<String, String> consumer, TopicPartition partition, long end) {
        consumer.assign(List.of(partition));
        consumer.seekToBeginning(List.of(partition));
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        while (consumer.position(partition) < end) {
            consumer.poll(Duration.ofMillis(100)).forEach(records::add);
        }
        return records;
    }
}
