package chronik.clients;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** `work`: a member of a share group. */
final class Worker {
    private Worker() {}

    static KafkaShareConsumer<byte[], byte[]> consumer(Arguments args, String group, Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        settings.putAll(Map.of("bootstrap.servers", args.bootstrap(), "group.id", group, "share.acknowledgement.mode", "explicit"));
        KafkaShareConsumer<byte[], byte[]> consumer =
                new KafkaShareConsumer<>(Security.with(settings), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(args.topics().get(0)));
        return consumer;
    }

    static void run(Arguments args) throws InterruptedException {
        Termination.handle();
        try (KafkaShareConsumer<byte[], byte[]> consumer = consumer(args, args.topics().get(1), Map.of())) {
            while (!Termination.asked()) {
                System.out.println("poll " + System.currentTimeMillis());
                List<ConsumerRecord<byte[], byte[]>> accepted = new ArrayList<>();
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(300))) {
                    long kind = record.offset() % 100;
                    System.out.println("got " + record.partition() + " " + record.offset());
                    if (kind == 50 && record.deliveryCount().orElseThrow() == 1) {
                        Thread.sleep(2500);
                    }
                    consumer.acknowledge(record, kind == 10 ? AcknowledgeType.REJECT : kind == 20 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                    if (kind != 10 && kind != 20) {
                        accepted.add(record);
                    }
                }
                consumer.commitSync(Duration.ofSeconds(5)).forEach((partition, error) -> {
                    for (ConsumerRecord<byte[], byte[]> record : accepted) {
                        if (error.isEmpty() && record.partition() == partition.partition()) {
                            System.out.println("confirmed " + record.partition() + " " + record.offset() + " " + System.currentTimeMillis());
                        }
                    }
                });
            }
        }
    }
}
