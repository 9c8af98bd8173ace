import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.connect.mirror.MirrorMaker;

/**
 * Apache Kafka's MirrorMaker 2 between Kafka and Chronik, in both directions. There is a topic for each setting that Kafka
 * lets a topic have, and one with all of them. Each must arrive with its settings and records, and a group's offsets.
 *
 * <p>{@code --reference KAFKA --bootstrap CHRONIK}
 */
public class Mirror {
    /** A value for each setting of a topic, other than the default where it may have another. */
    static final Map<String, String> VALUES = Map.ofEntries(
        Map.entry("cleanup.policy", "compact,delete"),
        Map.entry("compression.gzip.level", "9"),
        Map.entry("compression.lz4.level", "12"),
        Map.entry("compression.type", "lz4"),
        Map.entry("compression.zstd.level", "7"),
        Map.entry("delete.retention.ms", "90000000"),
        Map.entry("errors.deadletterqueue.group.enable", "true"),
        Map.entry("file.delete.delay.ms", "1000"),
        Map.entry("flush.messages", "1"),
        Map.entry("flush.ms", "1000"),
        Map.entry("follower.replication.throttled.replicas", "*"),
        Map.entry("index.interval.bytes", "8192"),
        Map.entry("leader.replication.throttled.replicas", "0:1"),
        Map.entry("local.retention.bytes", "1000000"),
        Map.entry("local.retention.ms", "1000000"),
        Map.entry("max.compaction.lag.ms", "80000000"),
        Map.entry("max.decompressed.message.bytes", "4000000"),
        Map.entry("max.message.bytes", "2000000"),
        Map.entry("message.timestamp.after.max.ms", "7200000"),
        Map.entry("message.timestamp.before.max.ms", "86400000"),
        Map.entry("message.timestamp.type", "LogAppendTime"),
        Map.entry("min.cleanable.dirty.ratio", "0.2"),
        Map.entry("min.compaction.lag.ms", "60000"),
        Map.entry("min.insync.replicas", "2"),
        Map.entry("preallocate", "true"),
        Map.entry("remote.copy.lag.bytes", "1000"),
        Map.entry("remote.copy.lag.ms", "1000"),
        Map.entry("remote.log.copy.disable", "true"),
        Map.entry("remote.log.delete.on.disable", "true"),
        // Neither broker has tiered storage here, and both refuse true.
        Map.entry("remote.storage.enable", "false"),
        Map.entry("retention.bytes", "1000000000"),
        Map.entry("retention.ms", "700000000"),
        Map.entry("segment.bytes", "2097152"),
        Map.entry("segment.index.bytes", "1048576"),
        Map.entry("segment.jitter.ms", "1000"),
        Map.entry("segment.ms", "3600000"),
        Map.entry("unclean.leader.election.enable", "true"));

    static final Duration WAIT = Duration.ofMinutes(5);
    static final int RECORDS = 20;
    static final int COMMITTED = 15;

    /** One of the two clusters. */
    record Cluster(String name, String bootstrap, Admin admin) {
        static Cluster at(String name, String bootstrap) {
            return new Cluster(name, bootstrap, Admin.create(Map.of("bootstrap.servers", bootstrap)));
        }

        /** What is set for a topic itself; null if there is no such topic. */
        Map<String, String> settings(String topic) throws Exception {
            if (!admin.listTopics().names().get().contains(topic)) {
                return null;
            }
            ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
            Config config = admin.describeConfigs(List.of(resource)).all().get().get(resource);
            return config.entries().stream()
                .filter(entry -> entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG)
                .collect(Collectors.toMap(ConfigEntry::name, ConfigEntry::value, (one, other) -> one, TreeMap::new));
        }

        /** Every setting that a topic can have here. */
        List<String> allSettings(String topic) throws Exception {
            ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
            Collection<ConfigEntry> all = admin.describeConfigs(List.of(resource)).all().get().get(resource).entries();
            return all.stream().map(ConfigEntry::name).sorted().toList();
        }
    }

    public static void main(String[] arguments) {
        Map<String, String> args = new HashMap<>();
        for (int at = 0; at + 1 < arguments.length; at += 2) {
            args.put(arguments[at], arguments[at + 1]);
        }
        int status = 1;
        try {
            run(Cluster.at("kafka", args.get("--reference")), Cluster.at("chronik", args.get("--bootstrap")));
            status = 0;
        } catch (Exception error) {
            error.printStackTrace();
        }
        // Without an orderly end of MirrorMaker: nothing of it is needed any more.
        System.out.flush();
        Runtime.getRuntime().halt(status);
    }

    static void run(Cluster kafka, Cluster chronik) throws Exception {
        Map<String, Map<String, String>> topics = topics(kafka);
        fill(kafka, topics);
        Map<String, Map<String, String>> more = new TreeMap<>(topics);
        more.put("all", new TreeMap<>(VALUES));
        // Kafka does not know it, so it must not be copied.
        more.get("all").put("chronik.wal.profile", "low");
        fill(chronik, more);
        MirrorMaker mirrorMaker = new MirrorMaker(settings(kafka, chronik), List.of("kafka", "chronik"));
        mirrorMaker.start();
        arrived(kafka, chronik, topics);
        arrived(chronik, kafka, topics);
        System.out.println(topics.size() + " topics arrived with their settings, records and offsets, both ways");
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            throw new IllegalStateException(what);
        }
    }

    static void eventually(String what, Callable<Boolean> holds) throws Exception {
        long deadline = System.nanoTime() + WAIT.toNanos();
        while (!holds.call()) {
            check(System.nanoTime() < deadline, "not within " + WAIT + ": " + what);
            Thread.sleep(20);
        }
    }

    /** The settings of each topic, by its name. */
    static Map<String, Map<String, String>> topics(Cluster kafka) throws Exception {
        kafka.admin().createTopics(List.of(new NewTopic("probe", 1, (short) 1))).all().get();
        eventually("a new topic", () -> kafka.settings("probe") != null);
        Map<String, Map<String, String>> topics = new TreeMap<>();
        for (String setting : kafka.allSettings("probe")) {
            String value = VALUES.get(setting);
            check(value != null, "this Kafka has a new setting, which needs a value here: " + setting);
            topics.put("set." + setting, Map.of(setting, value));
        }
        check(topics.size() == VALUES.size(), "this Kafka lacks a setting: it has " + topics.keySet());
        topics.put("all", VALUES);
        for (String codec : List.of("uncompressed", "gzip", "snappy", "zstd")) {
            topics.put("stored." + codec, Map.of("compression.type", codec));
        }
        return topics;
    }

    /** Creates the topics, writes their records, and commits an offset of a group in each. */
    static void fill(Cluster cluster, Map<String, Map<String, String>> topics) throws Exception {
        List<NewTopic> created = new ArrayList<>();
        topics.forEach((name, settings) ->
            created.add(new NewTopic(cluster.name() + "." + name, 1, (short) 1).configs(settings)));
        cluster.admin().createTopics(created).all().get();
        Map<String, Object> settings = Map.of(ProducerConfig.BOOTSTRAP_SERVERS_CONFIG, cluster.bootstrap());
        try (Producer<byte[], byte[]> producer =
                 new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (NewTopic topic : created) {
                for (int index = 0; index < RECORDS; index++) {
                    ProducerRecord<byte[], byte[]> record =
                        new ProducerRecord<>(topic.name(), 0, bytes("key-" + index), bytes(topic.name() + " " + index));
                    record.headers().add("index", bytes("" + index));
                    sent.add(producer.send(record));
                }
            }
            for (Future<RecordMetadata> each : sent) {
                each.get();
            }
        }
        Map<TopicPartition, OffsetAndMetadata> offsets = created.stream().collect(Collectors.toMap(
            topic -> new TopicPartition(topic.name(), 0), topic -> new OffsetAndMetadata(COMMITTED)));
        cluster.admin().alterConsumerGroupOffsets(cluster.name() + ".group", offsets).all().get();
    }

    static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    static Map<String, String> settings(Cluster kafka, Cluster chronik) {
        Map<String, String> all = new HashMap<>(Map.of(
            "clusters", "kafka,chronik",
            "kafka.bootstrap.servers", kafka.bootstrap(),
            "chronik.bootstrap.servers", chronik.bootstrap(),
            "kafka->chronik.enabled", "true",
            "kafka->chronik.topics", "kafka\\..*",
            "chronik->kafka.enabled", "true",
            "chronik->kafka.topics", "chronik\\..*",
            // Copies the settings that it leaves out by default, too.
            "config.properties.exclude", "chronik\\..*",
            "sync.group.offsets.enabled", "true"));
        for (String topic : List.of("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.",
            "offset.storage.", "status.storage.", "config.storage.")) {
            all.put(topic + "replication.factor", "1");
        }
        for (String task : List.of("refresh.topics", "refresh.groups", "sync.topic.configs", "emit.checkpoints",
            "sync.group.offsets")) {
            all.put(task + ".interval.seconds", "1");
        }
        // By default it searches all jars for plugins, which takes most of the time.
        all.put("plugin.discovery", "service_load");
        all.put("offset.flush.interval.ms", "1000");
        all.put("scheduled.rebalance.max.delay.ms", "0");
        return all;
    }

    static void arrived(Cluster from, Cluster to, Map<String, Map<String, String>> topics) throws Exception {
        List<TopicPartition> copies = new ArrayList<>();
        for (Map.Entry<String, Map<String, String>> topic : topics.entrySet()) {
            String copy = from.name() + "." + from.name() + "." + topic.getKey();
            eventually(copy + " on " + to.name(), () -> to.settings(copy) != null);
            // Kafka's format command sets min.insync.replicas for the whole cluster, and MirrorMaker copies that, too.
            Map<String, String> settings = to.settings(copy);
            check(settings.entrySet().containsAll(topic.getValue().entrySet()),
                copy + " has the settings " + settings + ", but not all of " + topic.getValue());
            copies.add(new TopicPartition(copy, 0));
        }
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(
            Map.of(ConsumerConfig.BOOTSTRAP_SERVERS_CONFIG, to.bootstrap()),
            new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(copies);
            consumer.seekToBeginning(copies);
            Map<TopicPartition, Integer> seen = new HashMap<>();
            for (int missing = copies.size() * RECORDS; missing > 0; ) {
                var polled = consumer.poll(WAIT);
                check(!polled.isEmpty(), missing + " records are missing on " + to.name() + ": " + seen);
                for (ConsumerRecord<byte[], byte[]> record : polled) {
                    TopicPartition at = new TopicPartition(record.topic(), record.partition());
                    int index = seen.merge(at, 1, Integer::sum) - 1;
                    String original = record.topic().substring(from.name().length() + 1);
                    boolean same = Arrays.equals(record.value(), bytes(original + " " + index))
                        && Arrays.equals(record.key(), bytes("key-" + index))
                        && Arrays.equals(record.headers().lastHeader("index").value(), bytes("" + index));
                    check(same, "record " + index + " has changed: " + record);
                    missing--;
                }
            }
        }
        eventually("the offsets of " + from.name() + ".group on " + to.name(), () -> {
            var offsets = to.admin().listConsumerGroupOffsets(from.name() + ".group")
                .partitionsToOffsetAndMetadata().get();
            return offsets.keySet().containsAll(copies)
                && offsets.values().stream().allMatch(at -> at.offset() <= COMMITTED);
        });
    }
}
