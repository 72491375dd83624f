"""librdkafka's share consumers report each job, and fail some. The README describes the arguments and lines."""

import os
import sys
from threading import Thread

from confluent_kafka import AcknowledgeType, Message, ShareConsumer

FAILS_EVERY = 100


def work(bootstrap: str, topic: str, group: str, name: str, lines: int) -> None:
    def report(event: str, message: Message) -> None:
        os.write(lines, f"\n{event} {name} {int(message.value() or b'')} {message.delivery_count()};".encode())

    config = {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer(config)
    consumer.subscribe([topic])
    while True:
        messages = [message for message in consumer.poll(1) if message.error() is None]
        for message in messages:
            report("got", message)
        for message in messages:
            if int(message.value() or b"") % FAILS_EVERY == 0 and message.delivery_count() == 1:
                consumer.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                report("done", message)
                consumer.acknowledge(message, AcknowledgeType.ACCEPT)


def main() -> None:
    bootstrap, topic, group, workers, path = sys.argv[1:]
    lines = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for at in range(int(workers)):
        Thread(target=work, args=(bootstrap, topic, group, f"{os.getpid()}-{at}", lines)).start()


if __name__ == "__main__":
    main()
