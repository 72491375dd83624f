"""A confluent-kafka member of a group in the consumer protocol. The README describes its arguments and events."""

import os
import signal
import sys
import threading
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaError, TopicPartition

from with_confluent_kafka import check

# librdkafka does not retry an OffsetFetch after these, and leaves its partitions unread, with Kafka too.
NO_OFFSETS = (KafkaError.NOT_COORDINATOR, KafkaError._TRANSPORT)


def main(bootstrap: str, topic: str, group: str, name: str, path: str) -> None:
    events = os.open(path, os.O_WRONLY | os.O_APPEND)
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())

    def report(event: str) -> None:
        os.write(events, f"{name} {event}\n".encode())

    def on(change: str) -> Callable[[Consumer, list[TopicPartition]], None]:
        def callback(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
            for one in partitions:
                report(f"{change} {one.partition}")

        return callback

    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "debug": "consumer",
        }
    )

    def subscribe() -> None:
        consumer.subscribe([topic], on_assign=on("assigned"), on_revoke=on("revoked"), on_lost=on("lost"))

    subscribe()
    while not stopping.is_set():
        if (message := consumer.poll(0.2)) is None:
            continue
        error = message.error()
        if error is not None and error.code() in NO_OFFSETS:
            print(error, file=sys.stderr)
            consumer.unsubscribe()
            subscribe()
        else:
            check(error, message)
            report(f"read {message.partition()} {message.offset()}")
    consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
