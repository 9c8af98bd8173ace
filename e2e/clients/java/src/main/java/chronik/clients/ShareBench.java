package chronik.clients;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;

/**
 * `share-bench --records BACKLOG TOPIC GROUP CONSUMERS RECORDS_PER_POLL`: each consumer polls, accepts, and waits for the
 * confirmation. Prints the records a second, and the median and p99 of that wait in milliseconds.
 */
final class ShareBench {
    private static final long WARM_UP_NS = 10_000_000_000L;
    private static final long MEASURE_NS = 10_000_000_000L;

    private final AtomicLong confirmed = new AtomicLong();
    private final AtomicInteger working = new AtomicInteger();
    private final ConcurrentLinkedQueue<Long> waits = new ConcurrentLinkedQueue<>();
    private volatile boolean ends;
    private volatile RuntimeException failure;

    void run(Arguments args) throws InterruptedException {
        int consumers = Integer.parseInt(args.topics().get(2));
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < consumers; number++) {
            threads.add(new Thread(() -> consume(args)));
            threads.get(number).start();
        }
        while (working.get() < consumers && failure == null) {
            Thread.sleep(10);
        }
        runUntil(WARM_UP_NS, args.records() / 2);
        waits.clear();
        long began = System.nanoTime();
        long before = confirmed.get();
        runUntil(MEASURE_NS, args.records() * 9L / 10);
        double rate = (confirmed.get() - before) * 1e9 / (System.nanoTime() - began);
        ends = true;
        long[] sorted = waits.stream().mapToLong(Long::longValue).sorted().toArray();
        for (Thread thread : threads) {
            thread.join();
        }
        if (failure != null) {
            throw failure;
        }
        Check.that(sorted.length >= 100, "the backlog is too small");
        System.out.println("result " + rate + " " + sorted[sorted.length / 2] / 1e6 + " " + sorted[sorted.length * 99 / 100] / 1e6);
    }

    private void runUntil(long nanoseconds, long records) throws InterruptedException {
        for (long end = System.nanoTime() + nanoseconds; System.nanoTime() < end && confirmed.get() < records; ) {
            Thread.sleep(10);
        }
    }

    private void consume(Arguments args) {
        int perPoll = Integer.parseInt(args.topics().get(3));
        Map<String, Object> settings =
                Map.of("max.poll.records", perPoll, "share.acquire.mode", perPoll == 1 ? "record_limit" : "batch_optimized");
        try (KafkaShareConsumer<byte[], byte[]> consumer = Worker.consumer(args, args.topics().get(1), settings)) {
            for (boolean isFirst = true; !ends; ) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(Duration.ofMillis(100));
                if (records.isEmpty()) {
                    continue;
                }
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    consumer.acknowledge(record);
                }
                long began = System.nanoTime();
                consumer.commitSync().values().stream().flatMap(Optional::stream).forEach(error -> {
                    throw error;
                });
                waits.add(System.nanoTime() - began);
                confirmed.addAndGet(records.count());
                working.addAndGet(isFirst ? 1 : 0);
                isFirst = false;
            }
        } catch (RuntimeException error) {
            failure = error;
        }
    }
}
