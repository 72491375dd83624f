"""Seeded Avro and Protobuf schemas, with values at the ends of their types' ranges."""

import itertools
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool

PROTO_MONEY = 'syntax = "proto3"; message Money { sint64 cents = 1; }'
PROTO_VALUES: dict[str, list[Any]] = {
    "int32": [-(2**31), 7],
    "uint64": [str(2**64 - 1), "1"],
    "sint64": [str(-(2**63)), str(2**53 + 1)],
    "double": [-0.0, 1e300, 0.1],
    "string": ["é\n", "-0"],
    "bytes": ["AP8="],
    "Money": [{"cents": "-250"}],
}


def add_field(message: descriptor_pb2.DescriptorProto, name: str, number: int, kind: str, **more: int | str) -> None:
    typed = {"type": f"TYPE_{kind.upper()}"} if kind.islower() else {"type": "TYPE_MESSAGE", "type_name": kind}
    message.field.add(name=name, number=number, **typed, **{"label": "LABEL_OPTIONAL", **more})


class Proto:
    """One file as a text, and in a pool as protoc would compile it. No two messages share a field's name."""

    def __init__(self, seed: int) -> None:
        self.random, self.names = Random(seed), itertools.count()
        # By a message's full name, a value in Protobuf's JSON mapping.
        self.values: dict[str, dict[str, Any]] = {}
        money = descriptor_pb2.FileDescriptorProto(name="money.proto", syntax="proto3")
        add_field(money.message_type.add(name="Money"), "cents", 1, "sint64")
        file = descriptor_pb2.FileDescriptorProto(name="m.proto", syntax="proto3", dependency=["money.proto"])
        self.text = 'syntax = "proto3"; import "money.proto"; ' + self.message(file.message_type.add(), "", 2)
        self.pool = descriptor_pool.DescriptorPool()
        self.pool.Add(money)
        self.pool.Add(file)

    def message(self, message: descriptor_pb2.DescriptorProto, scope: str, children: int) -> str:
        message.name = f"M{next(self.names)}"
        value = self.values[scope + message.name] = {}
        parts = ["map", "map", "oneof", "plain", "repeated", *["message"] * children]
        self.random.shuffle(parts)
        text = ""
        for part, number in zip(parts, self.random.sample(range(1, 9), len(parts)), strict=True):
            name, kind = f"f{next(self.names)}", self.random.choice(list(PROTO_VALUES))
            item, declared = self.random.choice(PROTO_VALUES[kind]), f"{kind} {name} = {number};"
            if part == "message":
                text += self.message(message.nested_type.add(), f"{scope}{message.name}.", children - 1)
            elif part == "map":
                entry = message.nested_type.add(name=f"{name.upper()}Entry", options={"map_entry": True})
                add_field(entry, "key", 1, "string")
                add_field(entry, "value", 2, kind)
                add_field(message, name, number, entry.name, label="LABEL_REPEATED")
                text, value[name] = f"{text} map<string, {kind}> {name} = {number};", {"k": item}
            elif part == "oneof":
                message.oneof_decl.add(name="choice")
                add_field(message, name, number, kind, oneof_index=0)
                text, value[name] = f"{text} oneof choice {{ {declared} }}", item
            elif part == "repeated":
                add_field(message, name, number, kind, label="LABEL_REPEATED")
                text, value[name] = f"{text} repeated {declared}", [item, item]
            else:
                add_field(message, name, number, kind)
                text, value[name] = f"{text} {declared}", item
        return f" message {message.name} {{{text} }}"


@dataclass
class Avro:
    schema: Any
    # A value as Python has it, and as the command line does.
    value: Any
    shown: Any


AVRO_MONEY = {"type": "record", "name": "common.Money", "fields": [{"name": "cents", "type": "long"}]}
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 8}
AVRO_LEAVES = [
    Avro("long", -(2**63), -(2**63)),
    Avro("int", 2**31 - 1, 2**31 - 1),
    Avro("double", -0.0, -0.0),
    Avro("float", 1.5, 1.5),
    Avro("boolean", True, True),
    Avro("string", "é\n", "é\n"),
    Avro("bytes", b"\0\xff", "\0ÿ"),
    Avro("common.Money", {"cents": 250}, {"cents": 250}),
    Avro({"type": "int", "logicalType": "date"}, date(9999, 12, 31), "9999-12-31"),
    Avro(
        {"type": "long", "logicalType": "timestamp-micros"},
        datetime(1969, 12, 31, 23, 59, 59, 1, UTC),
        "1969-12-31T23:59:59.000001Z",
    ),
    Avro(DECIMAL, Decimal("0.00000100"), "0.00000100"),
    Avro(DECIMAL, Decimal("-999999999999.99999999"), "-999999999999.99999999"),
]


def avro_record(random: Random, name: str, depth: int) -> Avro:
    record = Avro({"type": "record", "name": name, "fields": []}, {}, {})
    for at, part in enumerate(random.sample(AVRO_LEAVES, 6)):
        if depth and random.random() < 0.3:
            part = avro_record(random, f"{name}_{at}", depth - 1)
        schema, value, shown = part.schema, part.value, part.shown
        wrapped = [
            part,
            Avro(["null", schema], value, shown),
            Avro({"type": "array", "items": [schema, "null"]}, [value, None], [shown, None]),
            Avro({"type": "map", "values": schema}, {"k": value}, {"k": shown}),
        ]
        chosen, key = random.choice(wrapped), f"f{at}"
        record.schema["fields"].append({"name": key, "type": chosen.schema})
        record.value[key], record.shown[key] = chosen.value, chosen.shown
    return record
