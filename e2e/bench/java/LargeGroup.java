import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Assignment;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Subscription;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;

/**
 * The members of `cargo xtask bench --large-group`. In each round, they join at once, wait until all partitions are assigned, and
 * leave. They send their requests themselves, since so many real consumers would take the processors from the broker.
 *
 * <p>Arguments: the broker, `prepare` or a protocol, and the seconds of a round. Prints `measuring` after a round that warms both
 * sides, and at last the median of the seconds until the group was stable.
 */
public class LargeGroup {
    static final int MEMBERS = 500, ROUNDS = 3, HEARTBEAT_MS = 1000, TIMEOUT_MS = 120_000;
    static final List<String> TOPICS = IntStream.range(0, 1000).mapToObj(number -> "cdc.production.table_" + number).toList();
    static final byte[] SUBSCRIPTION = bytes(ConsumerProtocol.serializeSubscription(new Subscription(TOPICS)));

    /** A member's epoch or generation, and the number of its partitions. */
    record Share(int epoch, int partitions) {}

    static String bootstrap;
    static final Map<Integer, Share> shares = new ConcurrentHashMap<>();
    static volatile boolean leaving;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        bootstrap = args[0];
        if (args[1].equals("prepare")) {
            prepare();
            return;
        }

        round(args[1], "warm");
        System.out.println("measuring");
        double[] seconds = new double[ROUNDS];
        for (int round = 0; round < ROUNDS; round++) {
            long end = System.currentTimeMillis() + 1000 * Long.parseLong(args[2]);
            seconds[round] = round(args[1], "round-" + round);
            Thread.sleep(Math.max(0, end - System.currentTimeMillis()));
        }
        Arrays.sort(seconds);
        System.out.printf(Locale.ROOT, "stable after %.1f%n", seconds[ROUNDS / 2]);
    }

    static void prepare() throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.createTopics(TOPICS.stream().map(name -> new NewTopic(name, 1, (short) 1)).toList()).all().get();
            admin.listConsumerGroupOffsets("any").partitionsToOffsetAndMetadata().get();

            // One record has the subscriptions of all classic members.
            var larger = new AlterConfigOp(new ConfigEntry("max.message.bytes", "16000000"), AlterConfigOp.OpType.SET);
            var offsets = new ConfigResource(ConfigResource.Type.TOPIC, "__consumer_offsets");
            admin.incrementalAlterConfigs(Map.of(offsets, List.of(larger))).all().get();
        }
    }

    static double round(String protocol, String name) throws Exception {
        shares.clear();
        leaving = false;
        long began = System.nanoTime();
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < MEMBERS; number++) {
            var member = new Member(protocol + "-" + name, number);
            threads.add(new Thread(protocol.equals("classic") ? member::runClassic : member::runConsumer));
            threads.get(number).start();
        }

        while (!isStable()) {
            Thread.sleep(20);
        }
        double seconds = (System.nanoTime() - began) / 1e9;
        leaving = true;
        for (var thread : threads) {
            thread.join();
        }
        return seconds;
    }

    static boolean isStable() {
        var all = List.copyOf(shares.values());
        return all.size() == MEMBERS && all.stream().distinct().count() == 1 && all.get(0).partitions() * MEMBERS == TOPICS.size();
    }

    static byte[] bytes(ByteBuffer buffer) {
        byte[] bytes = new byte[buffer.remaining()];
        buffer.get(bytes);
        return bytes;
    }

    static class Member {
        final String group;
        final int number;
        final Socket socket;
        String id = "";

        Member(String group, int number) throws IOException {
            this.group = group;
            this.number = number;
            int colon = bootstrap.lastIndexOf(':');
            socket = new Socket(bootstrap.substring(0, colon), Integer.parseInt(bootstrap.substring(colon + 1)));
            socket.setTcpNoDelay(true);
        }

        void runConsumer() {
            id = Uuid.randomUuid().toString();
            var request = heartbeat(0).setRebalanceTimeoutMs(TIMEOUT_MS).setSubscribedTopicNames(TOPICS).setTopicPartitions(List.of());
            for (int partitions = 0; !leaving;) {
                ConsumerGroupHeartbeatResponseData response = send(request, 1);
                if (isBusy(response.errorCode())) {
                    pause();
                    continue;
                }

                request = heartbeat(response.memberEpoch());
                if (response.assignment() != null) {
                    var owned = response.assignment().topicPartitions();
                    partitions = owned.size();
                    request.setTopicPartitions(owned.stream().map(topic -> new ConsumerGroupHeartbeatRequestData.TopicPartitions()
                        .setTopicId(topic.topicId()).setPartitions(topic.partitions())).toList());
                }
                shares.put(number, new Share(response.memberEpoch(), partitions));
                // A new assignment is acknowledged at once.
                if (response.assignment() == null) {
                    pause();
                }
            }
            leave(heartbeat(-1), 1);
        }

        ConsumerGroupHeartbeatRequestData heartbeat(int epoch) {
            return new ConsumerGroupHeartbeatRequestData().setGroupId(group).setMemberId(id).setMemberEpoch(epoch);
        }

        void runClassic() {
            while (!leaving) {
                JoinGroupResponseData joined = join();
                id = joined.memberId();
                if (joined.errorCode() == Errors.MEMBER_ID_REQUIRED.code() || isBusy(joined.errorCode())) {
                    continue;
                }

                SyncGroupResponseData synced = send(new SyncGroupRequestData().setGroupId(group).setMemberId(id)
                    .setGenerationId(joined.generationId()).setAssignments(assign(joined)), 3);
                if (isBusy(synced.errorCode())) {
                    continue;
                }
                var assignment = ConsumerProtocol.deserializeAssignment(ByteBuffer.wrap(synced.assignment()));
                shares.put(number, new Share(joined.generationId(), assignment.partitions().size()));

                var heartbeat = new HeartbeatRequestData().setGroupId(group).setMemberId(id).setGenerationId(joined.generationId());
                do {
                    pause();
                } while (!leaving && !isBusy(this.<HeartbeatResponseData>send(heartbeat, 4).errorCode()));
            }
            leave(new LeaveGroupRequestData().setGroupId(group).setMemberId(id), 2);
        }

        JoinGroupResponseData join() {
            var request = new JoinGroupRequestData().setGroupId(group).setMemberId(id).setProtocolType("consumer");
            request.protocols().add(new JoinGroupRequestData.JoinGroupRequestProtocol().setName("roundrobin").setMetadata(SUBSCRIPTION));
            return send(request.setSessionTimeoutMs(TIMEOUT_MS).setRebalanceTimeoutMs(TIMEOUT_MS), 9);
        }

        /** Empty unless this member is the leader. */
        static List<SyncGroupRequestData.SyncGroupRequestAssignment> assign(JoinGroupResponseData joined) {
            int count = joined.members().size();
            return IntStream.range(0, count).mapToObj(member -> {
                var numbers = IntStream.iterate(member, topic -> topic < TOPICS.size(), topic -> topic + count);
                var partitions = numbers.mapToObj(topic -> new TopicPartition(TOPICS.get(topic), 0)).toList();
                return new SyncGroupRequestData.SyncGroupRequestAssignment().setMemberId(joined.members().get(member).memberId())
                    .setAssignment(bytes(ConsumerProtocol.serializeAssignment(new Assignment(partitions))));
            }).toList();
        }

        /** Whether to try again. Throws other errors. */
        static boolean isBusy(short code) {
            Errors error = Errors.forCode(code);
            boolean isBusy = List.of(Errors.REBALANCE_IN_PROGRESS, Errors.COORDINATOR_LOAD_IN_PROGRESS, Errors.COORDINATOR_NOT_AVAILABLE)
                .contains(error);
            if (!isBusy) {
                error.maybeThrow();
            }
            return isBusy;
        }

        static void pause() {
            try {
                Thread.sleep(HEARTBEAT_MS);
            } catch (InterruptedException e) {
                throw new IllegalStateException(e);
            }
        }

        void leave(ApiMessage request, int version) {
            try (socket) {
                send(request, version);
            } catch (IOException e) {
                throw new IllegalStateException(e);
            }
        }

        @SuppressWarnings("unchecked")
        <T> T send(ApiMessage request, int version) {
            var header = new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "member-" + number, 1);
            ByteBuffer body = RequestUtils.serialize(header.data(), header.headerVersion(), request, (short) version);
            try {
                socket.getOutputStream().write(ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body).array());
                var in = new DataInputStream(socket.getInputStream());
                return (T) AbstractResponse.parseResponse(ByteBuffer.wrap(in.readNBytes(in.readInt())), header).data();
            } catch (IOException e) {
                throw new IllegalStateException(e);
            }
        }
    }
}
