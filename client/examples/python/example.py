"""Produces keyed messages idempotently to an existing topic, then prints the topic."""

import argparse
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TypeVar

import grpc

import batch
from imprint.v1 import imprint_pb2 as pb
from imprint.v1.imprint_pb2_grpc import AdminServiceStub, LogServiceStub

ATTEMPT_SECONDS = 5
DEADLINE_SECONDS = 30
TRANSIENT = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED}

Reply = TypeVar("Reply")


def retry(call: Callable[[], Reply]) -> Reply:
    """Repeats a read or an idempotent write until it succeeds, fails permanently or runs out of time."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    backoff = 0.025
    while True:
        try:
            return call()
        except grpc.RpcError as error:
            if error.code() not in TRANSIENT or time.monotonic() > deadline:
                raise
        time.sleep(random.uniform(backoff / 2, backoff))
        backoff = min(backoff * 2, 1)


class Producer:
    """An idempotent producer with one batch in flight. After an error, create a new one."""

    def __init__(self, log: LogServiceStub, topic: str) -> None:
        self._log = log
        self._topic = topic
        self._identity = retry(lambda: log.InitProducer(pb.InitProducerRequest(), timeout=ATTEMPT_SECONDS))
        self._sequences: dict[int, int] = defaultdict(int)

    def prepare(self, partition: int, messages: Sequence[batch.Message]) -> pb.SendRequest:
        """Gives the messages the partition's next sequence numbers."""
        sequence = self._sequences[partition]
        self._sequences[partition] = (sequence + len(messages)) % 2**31
        header = batch.producer_header(self._identity.producer_id, self._identity.epoch, sequence)
        encoded = batch.encode(messages, time.time_ns() // 1000, header)
        return pb.SendRequest(topic=self._topic, partition=partition, batch=encoded)

    def send(self, request: pb.SendRequest) -> pb.SendResponse:
        """Every attempt sends the same bytes, so the batch is stored once."""
        return retry(lambda: self._log.Send(request, timeout=ATTEMPT_SECONDS))


def read(log: LogServiceStub, topic: str, partition: int) -> Iterator[tuple[int, batch.Message]]:
    """Yields every message of a partition that was acknowledged before the call."""
    request = pb.PollRequest(topic=topic, partition=partition, linearizable=True)
    while True:
        reply = retry(partial(log.Poll, request, timeout=ATTEMPT_SECONDS))
        for offset, message in batch.decode(reply.batches):
            # The first batch may begin before the requested position.
            if offset >= reply.position_offset:
                yield offset, message
        if reply.next_offset >= reply.commit_offset:
            return
        request.position.offset = reply.next_offset


def run(channel: grpc.Channel, topic: str) -> None:
    log, admin = LogServiceStub(channel), AdminServiceStub(channel)
    found = retry(lambda: admin.GetTopic(pb.GetTopicRequest(name=topic), timeout=ATTEMPT_SECONDS))
    partitions = len(found.topic.partitions)

    orders: dict[int, list[batch.Message]] = defaultdict(list)
    for number in range(20):
        key = f"customer {number % 7}".encode()
        orders[batch.partition_for_key(key, partitions)].append(batch.Message(f"order {number}".encode(), key))

    producer = Producer(log, topic)
    for partition, messages in orders.items():
        request = producer.prepare(partition, messages)
        producer.send(request)
        # What a retry after a lost acknowledgement does.
        print(f"partition {partition}: sent again, duplicate={producer.send(request).duplicate}")

    for partition in range(partitions):
        for offset, message in read(log, topic, partition):
            print(f"{partition} {offset} {message.key!r} {message.payload!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", help="host:port of any node")
    parser.add_argument("topic")
    args = parser.parse_args()
    with grpc.insecure_channel(args.server) as channel:
        run(channel, args.topic)


if __name__ == "__main__":
    main()
