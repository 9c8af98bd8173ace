package chronik.clients;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.streams.processor.internals.DefaultKafkaClientSupplier;

/** Gives Kafka Streams producers whose first commit waits until the coordinator has aborted its transaction. */
final class LateCommit extends DefaultKafkaClientSupplier {
    private final Arguments args;
    private final AtomicBoolean hasPaused = new AtomicBoolean();
    private volatile Thread lateThread;

    LateCommit(Arguments args) {
        this.args = args;
    }

    @Override
    public Producer<byte[], byte[]> getProducer(Map<String, Object> settings) {
        String id = (String) settings.get(ProducerConfig.TRANSACTIONAL_ID_CONFIG);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer()) {
            @Override
            public void commitTransaction() {
                if (!hasPaused.getAndSet(true)) {
                    waitUntilAborted(id);
                    lateThread = Thread.currentThread();
                }
                super.commitTransaction();
                if (lateThread == Thread.currentThread()) {
                    System.out.println("recovered from a late commit");
                }
            }
        };
    }

    private void waitUntilAborted(String id) {
        try (Admin admin = Main.admin(args)) {
            while (admin.describeTransactions(List.of(id)).description(id).get().state() != TransactionState.COMPLETE_ABORT) {
                Thread.sleep(100);
            }
        } catch (InterruptedException | ExecutionException e) {
            throw new IllegalStateException(e);
        }
    }
}
