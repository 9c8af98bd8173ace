"""librdkafka as a member of a share group, until SIGTERM: `work --bootstrap H:P TOPIC GROUP`."""

import signal
import sys
import threading
import time

from confluent_kafka import AcknowledgeType, ShareConsumer

VERDICTS = {10: AcknowledgeType.REJECT, 20: AcknowledgeType.RELEASE}


def say(*words: object) -> None:
    print(" ".join(map(str, words)), flush=True)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def work(bootstrap: str, topic: str, group: str) -> None:
    ends = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: ends.set())
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([topic])
    while not ends.is_set():
        say("poll", now_ms())
        accepted = []
        for record in consumer.poll(0.3):
            if record.error():
                say("error", record.error())
                continue
            kind = record.offset() % 100
            say("got", record.partition(), record.offset())
            if kind == 50 and record.delivery_count() == 1:
                time.sleep(2.5)
            consumer.acknowledge(record, VERDICTS.get(kind, AcknowledgeType.ACCEPT))
            if kind not in VERDICTS:
                accepted.append(record)
        stored = {partition.partition for partition, error in consumer.commit_sync(5).items() if error is None}
        for record in accepted:
            if record.partition() in stored:
                say("confirmed", record.partition(), record.offset(), now_ms())
    consumer.close()


if __name__ == "__main__":
    work(*sys.argv[3:])
