"""Takes BOOTSTRAP TOPIC. Commits `before`, loses its transactional id to a flood of others, and commits `after`."""

import sys

from confluent_kafka import KafkaException, Producer


def start(number: int) -> Producer:
    producer = Producer({"bootstrap.servers": sys.argv[1], "transactional.id": f"job-{number}"})
    producer.list_topics(sys.argv[2])
    producer.init_transactions()
    return producer


def commits(producer: Producer, value: bytes) -> bool:
    producer.begin_transaction()
    try:
        producer.produce(sys.argv[2], value, partition=0)
        producer.commit_transaction()
    except KafkaException as exception:
        if not exception.args[0].txn_requires_abort():
            raise
        producer.abort_transaction()
        return False
    return True


if __name__ == "__main__":
    idle = start(0)
    assert commits(idle, b"before")
    for other in range(1, 120):
        start(other)
    assert not commits(idle, b"aborted"), "the id was kept"
    assert commits(idle, b"after")
