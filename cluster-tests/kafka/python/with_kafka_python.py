"""Produces or consumes with kafka-python."""

import os
from collections.abc import Iterable
from itertools import islice

from kafka import KafkaConsumer, KafkaProducer

from lines import Record, main


def produce(bootstrap: str, topic: str, records: Iterable[Record]) -> None:
    codec = os.getenv("COMPRESSION", "none")
    compression = None if codec == "none" else codec
    producer = KafkaProducer(bootstrap_servers=bootstrap.split(","), compression_type=compression)
    sent = [producer.send(topic, r.value, r.key, headers=r.headers, timestamp_ms=r.timestamp) for r in records]
    for result in sent:
        result.get()
    producer.close()


def consume(bootstrap: str, topic: str, group: str, count: int) -> Iterable[Record]:
    consumer = KafkaConsumer(
        topic, bootstrap_servers=bootstrap.split(","), group_id=group, auto_offset_reset="earliest"
    )
    for message in islice(consumer, count):
        yield Record(message.key, message.timestamp, message.headers, message.value)
    consumer.close()


if __name__ == "__main__":
    main(produce, consume)
