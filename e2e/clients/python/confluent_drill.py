"""An application that copies `input` to `output` in transactions.

`work BOOTSTRAP` runs until it is killed, `check BOOTSTRAP` to the end of the input. `delete BOOTSTRAP` is an administrator's mistake.
`compare BOOTSTRAP` checks the topic `streamed`, which Kafka Streams writes.
"""

import sys
import uuid

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, OFFSET_STORED, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

PARTITIONS = 3
TIMEOUT_S = 60


class Reader:
    def __init__(self, bootstrap: str, topic: str, offset: int) -> None:
        settings = {"group.id": "drill", "enable.auto.commit": False, "auto.offset.reset": "earliest", "enable.partition.eof": True}
        self.consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
        self.consumer.assign([TopicPartition(topic, partition, offset) for partition in range(PARTITIONS)])
        self.unfinished = set(range(PARTITIONS))

    def poll(self) -> list[Message]:
        messages = self.consumer.consume(1000, 0.05)
        for message in messages:
            if error := message.error():
                if error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)
                self.unfinished -= {message.partition()}
        return [message for message in messages if not message.error()]


def transform(bootstrap: str, writes_input: bool) -> None:
    source = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "drill"})
    producer.init_transactions(TIMEOUT_S)
    reader = Reader(bootstrap, "input", OFFSET_STORED)
    while writes_input or reader.unfinished:
        for _ in range(20 if writes_input else 0):
            source.produce("input", uuid.uuid4().hex)
        source.flush(TIMEOUT_S)
        if messages := reader.poll():
            producer.begin_transaction()
            for message in messages:
                producer.produce("output", message.value(), message.value())
            ends = {message.partition() or 0: (message.offset() or 0) + 1 for message in messages}
            positions = [TopicPartition("input", partition, end) for partition, end in ends.items()]
            producer.send_offsets_to_transaction(positions, reader.consumer.consumer_group_metadata(), TIMEOUT_S)
            producer.commit_transaction(TIMEOUT_S)
            print("committed", flush=True)
    # This returns when the last markers are written.
    Producer({"bootstrap.servers": bootstrap, "transactional.id": "drill"}).init_transactions(TIMEOUT_S)


def values(bootstrap: str, topic: str) -> list[bytes | None]:
    reader = Reader(bootstrap, topic, OFFSET_BEGINNING)
    found: list[bytes | None] = []
    while reader.unfinished:
        found += [message.value() for message in reader.poll()]
    return found


def check(bootstrap: str, output: str) -> None:
    inputs, outputs = set(values(bootstrap, "input")), values(bootstrap, output)
    missing = inputs - set(outputs)
    print(f"{len(inputs)} inputs, {len(missing)} missing from the output, {len(outputs) - len(set(outputs))} processed again")
    sys.exit(1 if missing or not inputs else 0)


def delete(bootstrap: str) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    for deletion in admin.delete_records([TopicPartition("output", partition, OFFSET_END) for partition in range(PARTITIONS)]).values():
        deletion.result()


if __name__ == "__main__":
    command, servers = sys.argv[1:]
    if command == "delete":
        delete(servers)
    elif command == "compare":
        check(servers, "streamed")
    else:
        transform(servers, command == "work")
        check(servers, "output")
