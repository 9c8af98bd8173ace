package chronik.clients;

import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

/** Checks the output of the {@link Application}. */
final class Results {
    private Results() {}

    /** Waits until each number below {@code numbers} has a result. None may have two, and each count must be right. */
    static void check(String bootstrap, int numbers) throws InterruptedException {
        try (KafkaConsumer<String, String> consumer =
                LinkMain.consumer(bootstrap, Map.of("isolation.level", "read_committed"))) {
            for (int missing; (missing = counted(consumer).nextClearBit(0)) < numbers; Thread.sleep(100)) {
                System.out.println("no result for " + missing + " yet");
            }
        }
    }

    private static BitSet counted(KafkaConsumer<String, String> consumer) {
        BitSet numbers = new BitSet();
        Map<String, Integer> counts = new HashMap<>();
        List<TopicPartition> partitions = LinkMain.partitions(Application.OUTPUT);
        for (Map.Entry<TopicPartition, Long> end : consumer.endOffsets(partitions).entrySet()) {
            for (ConsumerRecord<String, String> result : LinkMain.read(consumer, end.getKey(), end.getValue())) {
                String[] fields = result.value().split(" ");
                int number = Integer.parseInt(fields[1]);
                Check.that(!numbers.get(number), "a second result:", result);
                numbers.set(number);
                int count = counts.merge(Application.key(fields[1]), 1, Integer::sum);
                Check.equal("the count in " + result, Integer.parseInt(fields[0]), count);
            }
        }
        return numbers;
    }
}
