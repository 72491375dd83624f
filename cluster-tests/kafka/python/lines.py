"""The command line and the record format that both Python clients share."""

import sys
from collections.abc import Callable, Iterable
from typing import NamedTuple


class Record(NamedTuple):
    key: bytes
    timestamp: int
    headers: list[tuple[str, bytes]]
    value: bytes


def parse(line: bytes) -> Record:
    key, timestamp, headers, value = line.rstrip(b"\n").split(b"\t")
    pairs = (header.split(b"=") for header in headers.split(b","))
    return Record(key, int(timestamp), [(name.decode(), data) for name, data in pairs], value)


def main(
    produce: Callable[[str, str, Iterable[Record]], None],
    consume: Callable[[str, str, str, int], Iterable[Record]],
) -> None:
    match sys.argv[1:]:
        case ["produce", bootstrap, topic]:
            produce(bootstrap, topic, map(parse, sys.stdin.buffer))
        case ["consume", bootstrap, topic, group, count]:
            for record in consume(bootstrap, topic, group, int(count)):
                headers = b",".join(name.encode() + b"=" + data for name, data in record.headers)
                sys.stdout.buffer.write(b"%s\t%d\t%s\t%s\n" % (record.key, record.timestamp, headers, record.value))
        case _:
            sys.exit("usage: produce BOOTSTRAP TOPIC | consume BOOTSTRAP TOPIC GROUP COUNT")
