package chronik.clients;

import java.util.Map;
import org.apache.kafka.clients.producer.Producer;

/** Writes to all partitions until it gets SIGTERM, with the client's default settings. */
final class Produce {
    /** Between two records of a partition. */
    private static final int PAUSE_MS = 50;

    private Produce() {}

    static void run(Arguments args) throws InterruptedException {
        String topic = args.topics().get(0);
        Termination.handle();
        try (Producer<byte[], byte[]> producer = Main.producer(args, Map.of())) {
            for (int next = 0; !Termination.askedWithin(PAUSE_MS); next++) {
                int index = next;
                for (int partition = 0; partition < args.partitions(); partition++) {
                    String record = partition + " " + index;
                    producer.send(Records.expected(topic, partition, index), (sent, error) -> System.out.println(
                        error == null && sent.offset() == index
                            ? "acked " + record
                            : "not acked " + record + ": offset " + sent.offset() + ", error " + error));
                }
            }
        }
    }
}
