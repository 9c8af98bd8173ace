package chronik.clients;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** Compares the topics of {@link Load}, after it has ended, with their copies. */
final class Comparison {
    private static final String ALL = "read_uncommitted";
    private static final String COMMITTED = "read_committed";

    /** All that a consumer sees of a record, except for the leader epoch, which each cluster has of its own. */
    private record Seen(String key, String value, long timestamp, String timestampType, List<?> headers) {
        static Seen of(ConsumerRecord<String, String> record) {
            return new Seen(record.key(), record.value(), record.timestamp(), record.timestampType().name,
                Arrays.asList(record.headers().toArray()));
        }
    }

    private Comparison() {}

    static void run(String source, String copy) throws Exception {
        compareSettings(copy);
        Map<String, KafkaConsumer<String, String>> ofSource = new HashMap<>();
        Map<String, KafkaConsumer<String, String>> ofCopy = new HashMap<>();
        for (String level : List.of(ALL, COMMITTED)) {
            ofSource.put(level, LinkMain.consumer(source, Map.of("isolation.level", level)));
            ofCopy.put(level, LinkMain.consumer(copy, Map.of("isolation.level", level)));
        }
        Map<String, Integer> compared = new HashMap<>();
        for (String topic : Load.TOPICS.keySet()) {
            for (TopicPartition partition : LinkMain.partitions(topic)) {
                // The markers of the last transactions are written after their producer has its answer.
                long end = awaitSameEnd(partition,
                    List.of(ofSource.get(COMMITTED), ofSource.get(ALL), ofCopy.get(COMMITTED), ofCopy.get(ALL)));
                Map<String, Integer> counts = new HashMap<>();
                for (String level : List.of(ALL, COMMITTED)) {
                    var original = read(ofSource.get(level), partition, end);
                    counts.put(level, compare(partition, level, original, read(ofCopy.get(level), partition, end)));
                    compared.merge(level, counts.get(level), Integer::sum);
                }
                boolean hasAborted = counts.get(COMMITTED) < counts.get(ALL);
                Check.that(hasAborted || !topic.equals(Load.TRANSACTIONS), partition, "has no aborted records");
                if (!isCompacted(topic)) {
                    long start = topic.equals(Load.TRIMMED) ? Load.START : 0;
                    long ofTheCopy = ofCopy.get(ALL).beginningOffsets(List.of(partition)).get(partition);
                    Check.equal("the start of " + partition, ofTheCopy, start);
                }
            }
        }
        System.out.println(Load.TOPICS.size() + " topics have the same records at the same offsets: "
            + compared.get(ALL) + " with " + ALL + ", " + compared.get(COMMITTED) + " with " + COMMITTED);
    }

    private static boolean isCompacted(String topic) {
        return Load.TOPICS.get(topic).containsKey("cleanup.policy");
    }

    private static void compareSettings(String copy) throws Exception {
        try (Admin admin = LinkMain.admin(copy)) {
            for (var topic : Load.TOPICS.entrySet()) {
                ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic.getKey());
                Config config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
                topic.getValue().forEach((name, value) ->
                    Check.equal(name + " of " + topic.getKey(), config.get(name).value(), value));
            }
        }
    }

    private static long awaitSameEnd(TopicPartition partition, List<KafkaConsumer<String, String>> consumers)
        throws InterruptedException {
        for (List<Long> before = null; ; Thread.sleep(20)) {
            List<Long> ends = new ArrayList<>();
            consumers.forEach(consumer -> ends.add(consumer.endOffsets(List.of(partition)).get(partition)));
            if (ends.stream().distinct().count() == 1) {
                return ends.get(0);
            }
            if (!ends.equals(before)) {
                System.out.println("the stable end and the end of " + partition + " and of its copy are " + ends);
            }
            before = ends;
        }
    }

    private static TreeMap<Long, Seen> read(KafkaConsumer<String, String> consumer, TopicPartition partition, long end) {
        TreeMap<Long, Seen> all = new TreeMap<>();
        for (ConsumerRecord<String, String> record : LinkMain.read(consumer, partition, end)) {
            Check.that(all.isEmpty() || all.lastKey() < record.offset(), record, "is out of order");
            all.put(record.offset(), Seen.of(record));
        }
        return all;
    }

    /** Returns the number of records that both have. */
    private static int compare(
        TopicPartition partition, String level, TreeMap<Long, Seen> original, TreeMap<Long, Seen> copy) {
        String where = " of " + partition + " with " + level;
        TreeSet<Long> offsets = new TreeSet<>(original.keySet());
        if (isCompacted(partition.topic())) {
            // Each cluster compacts when it likes.
            offsets.retainAll(copy.keySet());
            // It also removes aborted records then, even the last one of a key.
            if (level.equals(COMMITTED) || partition.topic().equals(Load.COMPACTED)) {
                compareLast(where, original, copy);
            }
        } else {
            offsets.addAll(copy.keySet());
        }
        Check.that(!offsets.isEmpty(), "no records" + where);
        offsets.forEach(offset -> Check.equal("offset " + offset + where, copy.get(offset), original.get(offset)));
        return offsets.size();
    }

    /** Tombstones are kept for a day, so both must have those, too. */
    private static void compareLast(String where, TreeMap<Long, Seen> original, TreeMap<Long, Seen> copy) {
        Map<String, Long> wanted = lastOffsets(original);
        Map<String, Long> found = lastOffsets(copy);
        Check.that(wanted.values().stream().anyMatch(at -> original.get(at).value() == null), "no tombstones" + where);
        TreeSet<String> keys = new TreeSet<>(wanted.keySet());
        keys.addAll(found.keySet());
        keys.forEach(key -> Check.equal("the last offset of the key " + key + where, found.get(key), wanted.get(key)));
    }

    private static Map<String, Long> lastOffsets(TreeMap<Long, Seen> records) {
        Map<String, Long> last = new HashMap<>();
        records.forEach((offset, record) -> last.put(record.key(), offset));
        return last;
    }
}
