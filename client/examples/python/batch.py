"""Imprint's batch format and partitioners. See docs/clients.md."""

import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from xxhash import xxh3_64_intdigest as xxh3

# partition id, base offset, base timestamp, origin timestamp, length, checksum, message count
BATCH = struct.Struct("<QQQQQQI204x")
# The batch header's fields without the checksum, as the checksum covers them.
COVERED = struct.Struct("<QQQQQI")
CHECKSUM = struct.Struct("<Q")
# After the frame's checksum: message id, offset delta, timestamp delta, headers length, payload length
FRAME = struct.Struct("<16sIIII8x")
# The kind and length before each header key and each header value.
FIELD = struct.Struct("<BI")
RAW, STRING = 1, 2
KEY_HEADER = b"imprint.key"
PRODUCER_HEADER = b"imprint.producer"
# The producer header's envelope, then producer id, epoch, first sequence, flags
ENVELOPE = struct.Struct("<BBI")
PRODUCER = struct.Struct("<QHIB")
TRANSACTIONAL, MARKER = 1, 3


@dataclass(frozen=True)
class Message:
    payload: bytes
    key: bytes | None = None


@dataclass(frozen=True)
class Batch:
    base_offset: int
    messages: list[Message]
    # From the producer header; 0 without one.
    producer_id: int
    flags: int


def murmur2(key: bytes) -> int:
    """MurmurHash2 with Kafka's seed, and without its highest bit."""

    def mix(value: int) -> int:
        return value * 0x5BD1E995 & 0xFFFFFFFF

    state = 0x9747B28C ^ len(key)
    for at in range(0, len(key), 4):
        word = int.from_bytes(key[at : at + 4], "little")
        is_whole = at + 4 <= len(key)
        state = mix(state) ^ mix(mix(word) ^ mix(word) >> 24) if is_whole else mix(state ^ word)
    state = mix(state ^ state >> 13)
    return (state ^ state >> 15) & 0x7FFFFFFF


def partition_for_key(key: bytes, partitions: int, partitioner: str) -> int:
    """`partitioner` is the topic's, once it is settled. An older server names none."""
    if partitions == 1:
        return 0
    hashes: dict[str, Callable[[bytes], int]] = {"murmur2": murmur2, "crc32": zlib.crc32, "xxh3": xxh3, "": xxh3}
    return hashes[partitioner](key) % partitions


def header(name: bytes, value: bytes) -> bytes:
    """A user header with a string key and a raw value."""
    return FIELD.pack(STRING, len(name)) + name + FIELD.pack(RAW, len(value)) + value


def producer_header(producer_id: int, epoch: int, first_sequence: int) -> bytes:
    """The header by which the server recognizes a retried batch."""
    body = PRODUCER.pack(producer_id, epoch, first_sequence, 0)
    return header(PRODUCER_HEADER, ENVELOPE.pack(0, 0, len(body)) + body)


def encode(messages: Sequence[Message], timestamp_us: int, producer: bytes = b"") -> bytes:
    """Builds a batch. `producer` comes from `producer_header`."""
    frames = []
    for index, message in enumerate(messages):
        headers = b"" if message.key is None else header(KEY_HEADER, message.key)
        if index == 0:
            headers += producer
        covered = FRAME.pack(bytes(16), index, 0, len(headers), len(message.payload)) + message.payload + headers
        frames.append(CHECKSUM.pack(xxh3(covered)) + covered)
    fields = (0, 0, 0, timestamp_us, BATCH.size + sum(map(len, frames)))
    checksum = xxh3(COVERED.pack(*fields, len(frames)) + b"".join(frame[: CHECKSUM.size] for frame in frames))
    return BATCH.pack(*fields, checksum, len(frames)) + b"".join(frames)


def decode(data: bytes) -> Iterator[Batch]:
    """Verifies and yields the batches of a poll reply."""
    at = 0
    while at < len(data):
        *fields, checksum, count = BATCH.unpack_from(data, at)
        base_offset = fields[1]
        at += BATCH.size
        covered = bytearray(COVERED.pack(*fields, count))
        messages = []
        producer_id = flags = 0
        for index in range(count):
            covered += data[at : at + CHECKSUM.size]
            payload, headers, at = _decode_frame(data, at)
            messages.append(Message(payload, headers.get(KEY_HEADER)))
            if index == 0 and PRODUCER_HEADER in headers:
                producer_id, _, _, flags = PRODUCER.unpack_from(headers[PRODUCER_HEADER], ENVELOPE.size)
        if xxh3(covered) != checksum:
            raise ValueError(f"checksum mismatch in the batch at offset {base_offset}")
        yield Batch(base_offset, messages, producer_id, flags)


def _decode_frame(data: bytes, at: int) -> tuple[bytes, dict[bytes, bytes], int]:
    """Returns the payload, the first value of each header with a string key, and the position of the next frame."""
    start = at + CHECKSUM.size
    *_, headers_length, payload_length = FRAME.unpack_from(data, start)
    payload = start + FRAME.size
    headers = payload + payload_length
    end = headers + headers_length
    if CHECKSUM.pack(xxh3(data[start:end])) != data[at:start]:
        raise ValueError(f"checksum mismatch in the frame at byte {at}")
    fields = _fields(data[headers:end])
    values: dict[bytes, bytes] = {}
    for (kind, name), (_, value) in zip(fields, fields, strict=True):
        if kind == STRING:
            values.setdefault(name, value)
    return data[payload:headers], values, end


def _fields(block: bytes) -> Iterator[tuple[int, bytes]]:
    at = 0
    while at < len(block):
        kind, length = FIELD.unpack_from(block, at)
        at += FIELD.size + length
        yield kind, block[at - length : at]
