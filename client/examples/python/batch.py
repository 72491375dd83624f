"""Imprint's batch format and partitioner. See docs/clients.md."""

import struct
from collections.abc import Iterator, Sequence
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


@dataclass(frozen=True)
class Message:
    payload: bytes
    key: bytes | None = None


def partition_for_key(key: bytes, partitions: int) -> int:
    return xxh3(key) % partitions


def header(name: bytes, value: bytes) -> bytes:
    """A user header with a string key and a raw value."""
    return FIELD.pack(STRING, len(name)) + name + FIELD.pack(RAW, len(value)) + value


def producer_header(producer_id: int, epoch: int, first_sequence: int) -> bytes:
    """The header by which the server recognizes a retried batch."""
    body = struct.pack("<QHIB", producer_id, epoch, first_sequence, 0)
    return header(b"imprint.producer", struct.pack("<BBI", 0, 0, len(body)) + body)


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


def decode(data: bytes) -> Iterator[tuple[int, Message]]:
    """Verifies the batches of a poll reply and yields each message with its offset."""
    at = 0
    while at < len(data):
        *fields, checksum, count = BATCH.unpack_from(data, at)
        base_offset = fields[1]
        at += BATCH.size
        covered = bytearray(COVERED.pack(*fields, count))
        messages = []
        for _ in range(count):
            covered += data[at : at + CHECKSUM.size]
            message, at = _decode_frame(data, at)
            messages.append(message)
        if xxh3(covered) != checksum:
            raise ValueError(f"checksum mismatch in the batch at offset {base_offset}")
        yield from enumerate(messages, base_offset)


def _decode_frame(data: bytes, at: int) -> tuple[Message, int]:
    start = at + CHECKSUM.size
    *_, headers_length, payload_length = FRAME.unpack_from(data, start)
    payload = start + FRAME.size
    headers = payload + payload_length
    end = headers + headers_length
    if CHECKSUM.pack(xxh3(data[start:end])) != data[at:start]:
        raise ValueError(f"checksum mismatch in the frame at byte {at}")
    fields = _fields(data[headers:end])
    key = next((value for name, value in zip(fields, fields, strict=True) if name == KEY_HEADER), None)
    return Message(data[payload:headers], key), end


def _fields(block: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(block):
        _, length = FIELD.unpack_from(block, at)
        at += FIELD.size + length
        yield block[at - length : at]
