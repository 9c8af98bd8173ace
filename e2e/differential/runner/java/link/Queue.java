package chronik.clients;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A share group that works through jobs on the source, and finishes them on the copy. */
final class Queue {
    private static final String TOPIC = "load.jobs";
    private static final String GROUP = "workers";
    private static final String ABORTED = "aborted";
    private static final int SEND_MS = 50, WORK_MS = 100, LEFT_OVER = 100;

    private Queue() {}

    /** Sends and works until SIGTERM. Prints {@code sent JOB} and {@code done JOB}. */
    static void run(String bootstrap) throws Exception {
        Termination.handle();
        try (Admin admin = LinkMain.admin(bootstrap)) {
            admin.createTopics(List.of(LinkMain.topic(TOPIC, Map.of()))).all().get();
            var settings = List.of(set("share.auto.offset.reset", "earliest"), set("share.isolation.level", "read_committed"));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, GROUP), settings)).all().get();
        }

        Thread worker = LinkMain.start(() -> work(bootstrap));
        try (var producer = LinkMain.producer(bootstrap, Map.of())) {
            int job = 0;
            while (!Termination.askedWithin(SEND_MS)) {
                send(producer, job++);
            }
            worker.join();

            // Only the worker on the copy gets these.
            abortJob(bootstrap, job);
            for (int last = job + LEFT_OVER; job < last; job++) {
                send(producer, job);
            }
        }
    }

    private static AlterConfigOp set(String name, String value) {
        return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
    }

    private static ProducerRecord<String, String> record(int job, String value) {
        return new ProducerRecord<>(TOPIC, job % LinkMain.PARTITIONS, null, value);
    }

    private static void send(Producer<String, String> producer, int job) throws Exception {
        producer.send(record(job, "job-" + job)).get();
        System.out.println("sent job-" + job);
    }

    private static void abortJob(String bootstrap, int job) throws Exception {
        try (var producer = LinkMain.producer(bootstrap, Map.of("transactional.id", GROUP))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(record(job, ABORTED)).get();
            producer.abortTransaction();
        }
    }

    private static KafkaShareConsumer<String, String> worker(String bootstrap) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", GROUP, "max.poll.records", 5);
        var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        worker.subscribe(List.of(TOPIC));
        return worker;
    }

    private static Void work(String bootstrap) throws InterruptedException {
        try (var worker = worker(bootstrap)) {
            while (!Termination.asked()) {
                for (var job : worker.poll(Duration.ofMillis(WORK_MS))) {
                    Thread.sleep(WORK_MS);
                    System.out.println("done " + job.value());
                }
            }
        }
        return null;
    }

    /** Works until all jobs that {@link #run} has logged as sent are done. */
    static void finish(String bootstrap, Path log) throws Exception {
        List<String> lines = Files.readAllLines(log);
        Set<String> done = jobs(lines, "done "), open = jobs(lines, "sent "), repeated = new HashSet<>();
        open.removeAll(done);
        int moved = open.size();

        try (var worker = worker(bootstrap)) {
            while (!open.isEmpty()) {
                for (var job : worker.poll(Duration.ofMillis(WORK_MS))) {
                    if (job.value().equals(ABORTED)) {
                        throw new IllegalStateException("the group has lost its isolation level");
                    } else if (!open.remove(job.value())) {
                        repeated.add(job.value());
                    }
                }
            }
        }

        if (repeated.containsAll(done)) {
            throw new IllegalStateException("the group has lost its progress: all " + done.size() + " jobs have come again");
        }
        System.out.printf("%d jobs were done on the source and %d on the copy; %d came again%n", done.size(), moved, repeated.size());
    }

    private static Set<String> jobs(List<String> lines, String prefix) {
        var found = lines.stream().filter(line -> line.startsWith(prefix));
        return found.map(line -> line.substring(prefix.length())).collect(Collectors.toCollection(HashSet::new));
    }
}
