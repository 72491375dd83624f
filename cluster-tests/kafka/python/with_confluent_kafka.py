"""Produces or consumes with confluent-kafka. The variable CLIENT_CONFIG may hold more settings, as a JSON object."""

import json
import os
from collections.abc import Iterable
from typing import cast

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

from lines import Record, main

MORE = json.loads(os.getenv("CLIENT_CONFIG", "{}"))


def check(error: KafkaError | None, _message: Message) -> None:
    if error is not None:
        raise KafkaException(error)


def produce(bootstrap: str, topic: str, records: Iterable[Record]) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": os.getenv("COMPRESSION", "none"), **MORE})
    for key, timestamp, headers, value in records:
        producer.produce(topic, value, key, timestamp=timestamp, headers=[*headers], on_delivery=check)
    producer.flush()


def consume(bootstrap: str, topic: str, group: str, count: int) -> Iterable[Record]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest", **MORE})
    consumer.subscribe([topic])
    while count > 0:
        (message,) = consumer.consume(1)
        error = message.error()
        # It is reported while a subscribed topic is being re-created.
        if error is not None and error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
            continue
        check(error, message)
        count -= 1
        headers = cast("list[tuple[str, bytes]]", message.headers() or [])
        yield Record(message.key() or b"", message.timestamp()[1], headers, message.value() or b"")
    consumer.close()


if __name__ == "__main__":
    main(produce, consume)
