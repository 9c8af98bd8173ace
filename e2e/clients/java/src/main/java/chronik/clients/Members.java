package chronik.clients;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;

/** A member that prints its assignment and the records that it reads, until it gets SIGTERM. */
final class Members {
    private Members() {}

    static void run(Arguments args) {
        String group = args.topics().get(1);
        Map<String, Object> settings = new HashMap<>(Map.of(
            ConsumerConfig.BOOTSTRAP_SERVERS_CONFIG, args.bootstrap(),
            ConsumerConfig.GROUP_ID_CONFIG, group,
            ConsumerConfig.AUTO_OFFSET_RESET_CONFIG, "earliest"));
        boolean chosen = !group.endsWith(".default");
        if (chosen) {
            settings.putAll(Map.of(
                ConsumerConfig.ENABLE_AUTO_COMMIT_CONFIG, false,
                ConsumerConfig.GROUP_PROTOCOL_CONFIG, "classic",
                ConsumerConfig.PARTITION_ASSIGNMENT_STRATEGY_CONFIG,
                    (group.endsWith(".range") ? RangeAssignor.class : CooperativeStickyAssignor.class).getName(),
                ConsumerConfig.SESSION_TIMEOUT_MS_CONFIG, 6000,
                ConsumerConfig.HEARTBEAT_INTERVAL_MS_CONFIG, 200));
        }
        Termination.handle();
        try (KafkaConsumer<byte[], byte[]> consumer = Main.consumer(settings)) {
            consumer.subscribe(List.of(args.topics().get(0)));
            String said = null;
            while (!Termination.asked()) {
                ConsumerRecords<byte[], byte[]> polled = consumer.poll(Duration.ofMillis(100));
                String assigned = new TreeSet<>(consumer.assignment().stream().map(TopicPartition::partition).toList())
                    .stream().map(partition -> " " + partition).collect(Collectors.joining("", "assigned", ""));
                if (!assigned.equals(said)) {
                    System.out.println(assigned);
                    said = assigned;
                }
                polled.forEach(record -> System.out.println("took " + record.partition() + " " + record.offset()));
                try {
                    if (chosen && !polled.isEmpty()) {
                        consumer.commitSync();
                    }
                } catch (CommitFailedException | RebalanceInProgressException error) {
                    // The next owner of the partition reads the records again.
                    System.out.println("not committed: " + error);
                }
            }
        }
    }
}
