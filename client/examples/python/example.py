"""Produces keyed messages idempotently to an existing topic, then prints the topic."""

import argparse
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import grpc

import batch
from imprint.v1 import imprint_pb2 as pb
from imprint.v1.imprint_pb2_grpc import AdminServiceStub, LogServiceStub

ATTEMPT_SECONDS = 5
DEADLINE_SECONDS = 30
TRANSIENT = {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.RESOURCE_EXHAUSTED}


def retry[Reply](call: Callable[[], Reply]) -> Reply:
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


def is_visible(stored: batch.Batch, aborted: Sequence[pb.AbortedTransaction]) -> bool:
    """False for transaction markers and for the batches of aborted transactions."""
    if stored.flags != batch.TRANSACTIONAL:
        return stored.flags != batch.MARKER
    return not any(
        one.producer_id == stored.producer_id and one.first_offset <= stored.base_offset < one.marker_offset
        for one in aborted
    )


def read(log: LogServiceStub, topic: str, partition: int) -> Iterator[tuple[int, batch.Message]]:
    """Yields a partition's committed messages, up to its last stable offset at the time of the call."""
    request = pb.PollRequest(topic=topic, partition=partition, linearizable=True, isolation=pb.ISOLATION_COMMITTED)
    # Compaction leaves gaps between batches.
    request.gaps = True
    end = None
    while True:
        reply = retry(partial(log.Poll, request, timeout=ATTEMPT_SECONDS))
        if end is None:
            end = reply.stable_offset if reply.HasField("stable_offset") else reply.commit_offset
        for stored in batch.decode(reply.batches):
            if not is_visible(stored, reply.aborted):
                continue
            for offset, message in enumerate(stored.messages, stored.base_offset):
                # The first batch may begin before the requested position.
                if reply.position_offset <= offset < end:
                    yield offset, message
        if reply.next_offset >= end:
            return
        request.position.offset = reply.next_offset


def run(channel: grpc.Channel, topic: str) -> None:
    log, admin = LogServiceStub(channel), AdminServiceStub(channel)
    lookup = pb.GetTopicRequest(name=topic, settle_partitioner=True)
    found = retry(lambda: admin.GetTopic(lookup, timeout=ATTEMPT_SECONDS))
    partitions = len(found.topic.partitions)

    orders: dict[int, list[batch.Message]] = defaultdict(list)
    for number in range(20):
        key = f"customer {number % 7}".encode()
        partition = batch.partition_for_key(key, partitions, found.topic.partitioner)
        orders[partition].append(batch.Message(f"order {number}".encode(), key))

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
