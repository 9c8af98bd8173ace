import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.zip.CRC32C;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The clients of `cargo xtask bench --slow-clients`. Prints the seconds that a consumer and a producer need for 36 MB, alone and beside
 * slow ones. The slow ones write their requests by hand, since Kafka's clients cannot limit their rate within a request.
 */
public class SlowClients {
    static final int BATCHES = 40, BATCH_BYTES = 900_000, PARTITIONS = 30;
    static final int SLOW_CONSUMERS = 30, SLOW_PRODUCERS = 100, SLOW_BYTES_PER_MS = 200, PIECE_BYTES = 16 << 10;
    /** All slow clients start within this time. */
    static final int START_MS = 6_000;
    /** Nobody waits longer for a fast client. */
    static final int LIMIT_MS = 30_000;

    static String bootstrap;

    interface Work {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        write("backlog", PARTITIONS, PARTITIONS);
        Work produce = () -> write("live", 1, BATCHES), consume = SlowClients::read;
        // The first runs warm both sides.
        for (int round = 0; round < 3; round++) {
            produce.run();
            consume.run();
        }

        System.out.printf(Locale.ROOT, "[%f, %f, %f, %f]%n", seconds(consume), beside(SLOW_CONSUMERS, fetchRequest(), consume),
            seconds(produce), beside(SLOW_PRODUCERS, produceRequest(), produce));
        System.exit(0);
    }

    static double seconds(Work work) throws Exception {
        long began = System.nanoTime();
        var worker = new Thread(() -> {
            try {
                work.run();
            } catch (Exception e) {
                e.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
        });
        worker.start();
        worker.join(LIMIT_MS);
        return (System.nanoTime() - began) / 1e9;
    }

    /** Times `work` while slow clients repeat `request`. */
    static double beside(int count, byte[] request, Work work) throws Exception {
        List<Socket> sockets = new ArrayList<>();
        int colon = bootstrap.lastIndexOf(':');
        for (int number = 0; number < count; number++) {
            var socket = new Socket();
            socket.setReceiveBufferSize(64 << 10);
            socket.setSendBufferSize(64 << 10);
            socket.connect(new InetSocketAddress(bootstrap.substring(0, colon), Integer.parseInt(bootstrap.substring(colon + 1))));
            sockets.add(socket);
            new Thread(() -> repeatSlowly(socket, request)).start();
            Thread.sleep(START_MS / count);
        }

        double seconds = seconds(work);
        for (var socket : sockets) {
            socket.close();
        }
        return seconds;
    }

    static void repeatSlowly(Socket socket, byte[] request) {
        try {
            var responses = new DataInputStream(socket.getInputStream());
            while (true) {
                for (int at = 0; at < request.length; at += PIECE_BYTES) {
                    int bytes = Math.min(PIECE_BYTES, request.length - at);
                    socket.getOutputStream().write(request, at, bytes);
                    Thread.sleep(bytes / SLOW_BYTES_PER_MS);
                }
                for (int left = responses.readInt(); left > 0; left -= PIECE_BYTES) {
                    Thread.sleep(responses.readNBytes(Math.min(PIECE_BYTES, left)).length / SLOW_BYTES_PER_MS);
                }
            }
        } catch (IOException | InterruptedException e) {
            if (!socket.isClosed()) {
                System.err.println("a slow client has ended: " + e);
            }
        }
    }

    static void write(String topic, int partitions, int batches) throws Exception {
        try (var producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap), new ByteArraySerializer(), new ByteArraySerializer())) {
            for (int batch = 0; batch < batches; batch++) {
                producer.send(new ProducerRecord<>(topic, batch % partitions, null, new byte[BATCH_BYTES])).get();
            }
        }
    }

    static void read() {
        var live = new TopicPartition("live", 0);
        try (var consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", bootstrap), new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(live));
            consumer.seek(live, 0);
            for (int got = 0; got < BATCHES;) {
                got += consumer.poll(Duration.ofMillis(100)).count();
            }
        }
    }

    /** Version 4, for all of `backlog`, with the default limits of a consumer. */
    static byte[] fetchRequest() {
        var out = header(1, 4).putInt(-1).putInt(500).putInt(1).putInt(50 << 20).put((byte) 0);
        putBacklog(out).putInt(PARTITIONS);
        for (int partition = 0; partition < PARTITIONS; partition++) {
            out.putInt(partition).putLong(0).putInt(1 << 20);
        }
        return framed(out);
    }

    /** Version 3, with `acks=1` and one large record for `backlog`. */
    static byte[] produceRequest() {
        var record = ByteBuffer.allocate(BATCH_BYTES + 20).put(new byte[] {0, 0, 0});
        putVarint(record, -1);
        putVarint(record, BATCH_BYTES);
        record.put(new byte[BATCH_BYTES]).put((byte) 0).flip();

        long now = System.currentTimeMillis();
        var checked = ByteBuffer.allocate(BATCH_BYTES + 100).putShort((short) 0).putInt(0).putLong(now).putLong(now);
        checked.putLong(-1).putShort((short) -1).putInt(-1).putInt(1);
        putVarint(checked, record.remaining());
        checked.put(record).flip();
        var crc = new CRC32C();
        crc.update(checked.duplicate());

        var out = header(0, 3).putShort((short) -1).putShort((short) 1).putInt(30_000);
        putBacklog(out).putInt(1).putInt(0).putInt(21 + checked.remaining());
        out.putLong(0).putInt(9 + checked.remaining()).putInt(-1).put((byte) 2).putInt((int) crc.getValue());
        return framed(out.put(checked));
    }

    /** With room for the size, and without a client id. */
    static ByteBuffer header(int api, int version) {
        return ByteBuffer.allocate(BATCH_BYTES + 1000).putInt(0).putShort((short) api).putShort((short) version).putInt(1).putShort((short) -1);
    }

    /** Begins a list of one topic. */
    static ByteBuffer putBacklog(ByteBuffer out) {
        return out.putInt(1).putShort((short) "backlog".length()).put("backlog".getBytes());
    }

    static void putVarint(ByteBuffer out, int value) {
        int rest = (value << 1) ^ (value >> 31);
        for (; rest > 0x7f; rest >>>= 7) {
            out.put((byte) (rest | 0x80));
        }
        out.put((byte) rest);
    }

    static byte[] framed(ByteBuffer out) {
        return Arrays.copyOf(out.putInt(0, out.position() - 4).array(), out.position());
    }
}
