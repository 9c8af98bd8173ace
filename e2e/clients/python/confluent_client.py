"""librdkafka, through confluent-kafka."""

import threading
import time
from concurrent.futures import Future, wait

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import records as r
import security

TIMEOUT_S = 30
TRANSACTION_TIMEOUT_S = 10


def server(args):
    return {"bootstrap.servers": args.bootstrap, **security.of_librdkafka()}


def create(args, admin, topic):
    def once():
        new = NewTopic(topic, num_partitions=args.partitions, config=r.TOPIC_CONFIG)
        admin.create_topics([new])[topic].result(TIMEOUT_S)

    once()
    try:
        once()
    except KafkaException as error:
        code = error.args[0].code()
        r.check(code == KafkaError.TOPIC_ALREADY_EXISTS, "created twice:", error)
    else:
        r.check(False, topic, "was created twice")


def write(args):
    admin = AdminClient(server(args))
    for topic in args.topics:
        if args.first == 0:
            create(args, admin, topic)
        idempotent, codec = r.how(topic)
        producer = Producer({
            **server(args),
            "enable.idempotence": idempotent,
            "acks": "all" if idempotent else "1",
            "compression.type": codec or "none",
            "linger.ms": 5,
            # Otherwise a retry, such as on a new topic without a leader, would reorder the records.
            "max.in.flight": 5 if idempotent else 1,
        })
        acked = {}

        def delivered(error, message):
            r.check(error is None, topic, error)
            acked[message.partition(), message.offset()] = message.timestamp()[1]

        for partition, index in r.indexes(args):
            want = r.record(topic, partition, index)
            producer.produce(topic, want.value, want.key, partition, on_delivery=delivered,
                             timestamp=want.timestamp, headers=want.headers)
        r.check(producer.flush(TIMEOUT_S) == 0, topic, "records not delivered in time")
        expected = {(p, i): r.timestamp_ms(p, i) for p, i in r.indexes(args)}
        # A batch that is sent again is acknowledged with the time of its newest record, by Kafka, too.
        r.check(acked.keys() == expected.keys() and all(acked[at] >= time for at, time in expected.items()),
                topic, "acknowledged:", acked)


def produce(args):
    """Writes to all partitions until SIGTERM, with the client's default settings and those of an idempotent producer."""
    topic = args.topics[0]
    termination = r.Termination()
    producer = Producer({**server(args), "enable.idempotence": True})
    index = 0
    while not termination.asked:
        for partition in range(args.partitions):
            want = r.record(topic, partition, index)
            producer.produce(
                topic, want.value, want.key, partition, timestamp=want.timestamp, headers=want.headers,
                on_delivery=lambda error, sent, index=index: r.produced(sent.partition(), index, sent.offset(), error))
        index += 1
        producer.poll(0)
        time.sleep(r.PRODUCE_PAUSE_S)
    r.check(producer.flush(TIMEOUT_S) == 0, topic, "records not delivered in time")


def consumer(args, **settings):
    # librdkafka requires a group.id for its rebalance API; nothing here joins the group or commits to it.
    return Consumer({
        **server(args),
        "group.id": "unused",
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "auto.offset.reset": "error",
        # Small, so that a partition takes several fetches and one batch is larger than the limit.
        "fetch.message.max.bytes": 16384,
        **settings,
    })


def poll(reader):
    message = reader.poll(TIMEOUT_S)
    if message is not None and message.error():
        raise KafkaException(message.error())
    return message


def ask_leader(reader, call, asked):
    """librdkafka does not repeat these calls when a broker that has returned gets its partitions back."""
    for _ in range(5):
        try:
            return call(asked, TIMEOUT_S)
        except KafkaException as error:
            if error.args[0].code() != KafkaError.NOT_LEADER_FOR_PARTITION:
                raise
            reader.list_topics(timeout=TIMEOUT_S)
    return call(asked, TIMEOUT_S)


def read(args):
    reader = consumer(args)
    reader.assign([TopicPartition(topic, partition, 0) for topic, partition in r.partitions(args)])
    records = r.Reader(args)
    while records.missing:
        m = poll(reader)
        if m is None:  # not `not m`: a message's length is its value's, and may be 0
            records.wait_is_over()
        record = r.Record(m.offset(), m.timestamp()[1], m.key(), m.value(), m.headers() or [])
        records.take(m.topic(), m.partition(), record)

    # Otherwise each request would wait for a long poll on the same connection.
    reader.unassign()
    for_times = []
    for time in r.TIMES.values():
        asked = [TopicPartition(t, p, time(p, args.records)) for t, p in r.partitions(args)]
        answers = ask_leader(reader, reader.offsets_for_times, asked)
        # Negative (librdkafka's "end") for a time after the last record.
        for_times.append({(a.topic, a.partition): a.offset if a.offset >= 0 else None for a in answers})
    for at in r.partitions(args):
        earliest, latest = ask_leader(reader, reader.get_watermark_offsets, TopicPartition(*at))
        r.check_offsets(*at, args.records, earliest, latest, [answers[at] for answers in for_times])

    reader.assign([TopicPartition(args.topics[0], 0, args.records + 1000)])
    try:
        r.check(False, "a fetch beyond the end gave", poll(reader))
    except KafkaException as error:
        r.check(error.args[0].code() == KafkaError._AUTO_OFFSET_RESET, "beyond the end:", error)
        r.check("out of range" in str(error).lower(), "beyond the end:", error)

    metadata = reader.list_topics(r.unknown_topic(args), TIMEOUT_S).topics[r.unknown_topic(args)]
    r.check(metadata.error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART, "unknown topic:", metadata.error)
    reader.close()


def group(args):
    taken = r.Group(args)
    partitions = [TopicPartition(taken.topic, p) for p in range(args.partitions)]

    def check_committed(reader, expected):
        for at in reader.committed(partitions, TIMEOUT_S):
            taken.check_committed(at.partition, at.offset if at.offset >= 0 else None, expected)

    settings = {"group.id": taken.id, "auto.offset.reset": "earliest", "heartbeat.interval.ms": 200}
    reader = consumer(args, **settings)
    check_committed(reader, args.first)
    reader.subscribe([taken.topic])
    assigned = []
    while not taken.is_complete() or not assigned:
        m = reader.poll(0.1)
        assigned = reader.assignment()
        if m is not None:
            if m.error():
                raise KafkaException(m.error())
            taken.take(m.partition(), r.Record(m.offset(), m.timestamp()[1], m.key(), m.value(), m.headers() or []))
    reader.commit(offsets=[TopicPartition(taken.topic, p, taken.end) for p in range(args.partitions)],
                  asynchronous=False)
    check_committed(reader, taken.end)
    reader.close()

    admin = AdminClient(server(args))
    listed = admin.list_consumer_groups().result(TIMEOUT_S)
    r.check(any(g.group_id == taken.id for g in listed.valid), taken.id, "is not listed:", listed.valid, listed.errors)
    described = admin.describe_consumer_groups([taken.id])[taken.id].result(TIMEOUT_S)
    r.check(described.state.name == "EMPTY" and not described.members, taken.id, "is", described.state)


COMMITTED = {"isolation.level": "read_committed", "enable.partition.eof": True}


def read_committed(args, reader, topic, end, sources):
    """The topic has the records up to `end`, each once, and the reader's group has committed as much of `sources`."""
    records = r.Committed(args, topic, end)
    ended = set()
    reader.assign([TopicPartition(topic, partition, 0) for partition in range(args.partitions)])
    while len(ended) < args.partitions:
        m = reader.poll(0.1)
        records.check_time()
        if m is None:
            continue
        if m.error():
            r.check(m.error().code() == KafkaError._PARTITION_EOF, m.error())
            ended.add(m.partition())
        else:
            records.take(m.partition(), m.value())
    records.check_complete()
    committed = reader.committed(sources, TIMEOUT_S)
    r.check(all(at.offset == end for at in committed), "the group of", topic, "has committed", committed)


def verify(args):
    source, out = args.topics
    reader = consumer(args, **{"group.id": out + ".group", **COMMITTED})
    read_committed(args, reader, out, args.records, [TopicPartition(source, p) for p in range(args.partitions)])
    reader.close()


def member(args):
    self = r.Member(args)
    chosen = {
        # The client's own values
        "enable.auto.commit": True, "enable.auto.offset.store": True, "fetch.message.max.bytes": 1048576,
    } if self.default else {
        "session.timeout.ms": 6000,
        "heartbeat.interval.ms": 200,
        "partition.assignment.strategy": "range" if self.ranges else "cooperative-sticky",
    }
    reader = consumer(args, **{"group.id": self.group, "auto.offset.reset": "earliest", **chosen})
    taken = {}

    def revoked(_, partitions):
        # Their next owner reads again what was not committed.
        for at in partitions:
            taken.pop(at.partition, None)

    reader.subscribe([self.topic], on_revoke=revoked, on_lost=revoked)
    while not self.is_asked_to_leave():
        taken.clear()
        while (m := reader.poll(0 if taken else 0.1)) is not None:
            if m.error():
                raise KafkaException(m.error())
            self.took(m.partition(), m.offset())
            taken[m.partition()] = m.offset() + 1
        self.assigned(at.partition for at in reader.assignment())
        if taken and not self.default:
            try:
                reader.commit(offsets=[TopicPartition(self.topic, *at) for at in taken.items()], asynchronous=False)
            except KafkaException as error:
                self.not_committed(error)
    reader.close()


def until_done(call, *arguments):
    """A call that may be repeated as it is."""
    while True:
        try:
            return call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


class Stuck(Exception):
    """A call has ignored its timeout. Its producer cannot be used any more, not even to abort."""


def send_offsets(producer, offsets, group):
    """send_offsets_to_transaction, with a timeout that holds.

    librdkafka drops a broker that is missing from the metadata, but goes on waiting for it as the group's coordinator, without
    sending anything and whatever the timeout (its issues 5511 and 5456).
    """
    result = Future()

    def send():
        try:
            result.set_result(producer.send_offsets_to_transaction(offsets, group, TRANSACTION_TIMEOUT_S))
        except Exception as error:
            result.set_exception(error)

    # The call cannot be cancelled, and must not keep the program from ending.
    threading.Thread(target=send, daemon=True).start()
    if wait([result], TRANSACTION_TIMEOUT_S * 1.5).not_done:
        raise Stuck("send_offsets_to_transaction has ignored its timeout")
    result.result()


def transform(args):
    source, out, name = args.topics
    termination = r.Termination()
    batch = []

    def new_producer():
        made = Producer({
            **server(args),
            "transactional.id": f"{out}.{name}",
            "transaction.timeout.ms": TRANSACTION_TIMEOUT_S * 1000,
            # Otherwise librdkafka also drops its brokers when all are down: see send_offsets.
            "metadata.recovery.strategy": "none",
        })
        until_done(made.init_transactions, TIMEOUT_S)
        return made

    def revoked(*_):
        # Another member owns them now, with everything that was not committed.
        batch.clear()

    reader = consumer(args, **{
        "group.id": out + ".group",
        "isolation.level": "read_committed",
        "auto.offset.reset": "earliest",
        "session.timeout.ms": 6000,
        "max.poll.interval.ms": 10_000,
        "heartbeat.interval.ms": 200,
    })
    reader.subscribe([source], on_revoke=revoked, on_lost=revoked)
    producer = new_producer()
    while not termination.asked:
        batch.clear()
        while len(batch) < args.records:
            m = reader.poll(0 if batch else 0.1)
            if m is None:
                break
            if m.error():
                # After a stop for that long, the member has lost its partitions, and joins again.
                if m.error().code() == KafkaError._MAX_POLL_EXCEEDED:
                    break
                raise KafkaException(m.error())
            batch.append(m)
        if not batch:
            continue
        offsets = {}
        try:
            producer.begin_transaction()
            for m in batch:
                r.check_input(source, m.partition(), m.offset(), m.key(), m.value())
                to = r.record(out, m.partition(), m.offset())
                producer.produce(out, to.value, to.key, m.partition(), timestamp=to.timestamp, headers=to.headers)
                offsets[m.partition()] = m.offset() + 1
            next_ones = [TopicPartition(source, partition, offset) for partition, offset in offsets.items()]
            until_done(send_offsets, producer, next_ones, reader.consumer_group_metadata())
            until_done(producer.commit_transaction, TIMEOUT_S)
        except Stuck as error:
            print("not committed:", error, flush=True)
            # This fences the old one, and returns only when the broker has aborted its transaction.
            producer = new_producer()
            start_over(reader)
            continue
        except KafkaException as error:
            print("not committed:", error, flush=True)
            try:
                until_done(producer.abort_transaction, TIMEOUT_S)
            except KafkaException:
                # Fenced: the coordinator has aborted the transaction by itself.
                producer = new_producer()
            start_over(reader)
            continue
        r.say_committed(offsets)
    reader.close()


def committed_offsets(reader: Consumer) -> list[TopicPartition]:
    """Those of the assigned partitions. librdkafka gives up when the coordinator moves, and does not call the error retriable."""
    moving = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.COORDINATOR_LOAD_IN_PROGRESS)
    while assigned := reader.assignment():
        try:
            return reader.committed(assigned, TIMEOUT_S)
        except KafkaException as error:
            if error.args[0].code() not in moving:
                raise
            time.sleep(0.1)
    return []


def start_over(reader):
    """Continues at the committed offsets after an aborted transaction, whoever aborted it."""
    for at in committed_offsets(reader):
        at.offset = max(at.offset, 0)
        try:
            reader.seek(at)
        except KafkaException:
            # Another member owns the partition by now, or it is about to start at the committed offset.
            pass


def transact(args):
    topic = args.topics[0]
    end = args.first + args.records
    group_id = topic + ".group"
    if args.first == 0:
        create(args, AdminClient(server(args)), topic)

    def producer():
        made = Producer({**server(args), "transactional.id": topic})
        # The first of these aborts the transaction that the previous run left open.
        made.init_transactions(TIMEOUT_S)
        made.begin_transaction()
        return made

    def send(to):
        for partition, index in r.indexes(args):
            want = r.record(topic, partition, index)
            to.produce(topic, want.value, want.key, partition, timestamp=want.timestamp, headers=want.headers)

    def send_uncommitted(to):
        """Writes records that no consumer may see."""
        for _, partition in r.partitions(args):
            to.produce(topic, b"lost", partition=partition)
        r.check(to.flush(TIMEOUT_S) == 0, topic, "records not delivered in time")

    old = producer()
    send_uncommitted(old)
    new = producer()
    try:
        old.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        r.check(error.args[0].code() == KafkaError._FENCED, "a commit of a fenced producer:", error)
    else:
        r.check(False, "a fenced producer has committed")
    send(new)
    new.abort_transaction(TIMEOUT_S)

    reader = consumer(args, **{"group.id": group_id, **COMMITTED})
    new.begin_transaction()
    send(new)
    offsets = [TopicPartition(*at, end) for at in r.partitions(args)]
    new.send_offsets_to_transaction(offsets, reader.consumer_group_metadata(), TIMEOUT_S)
    new.commit_transaction(TIMEOUT_S)

    new.begin_transaction()
    send_uncommitted(new)
    new.abort_transaction(TIMEOUT_S)

    read_committed(args, reader, topic, end, [TopicPartition(*at) for at in r.partitions(args)])
    reader.close()

    # The next run finds an ongoing transaction, also after a restart of the broker.
    new.begin_transaction()
    send_uncommitted(new)


r.run(r.commands(write=write, produce=produce, read=read, group=group, member=member, transact=transact,
                 transform=transform, verify=verify))
