"""Gives the records of every writer to every reader: confluent-kafka's serializers, the command line, and a transcoder.

usage: every_reader.py BOOTSTRAP REGISTRY_URL SEEDS IMPRINT TRANSCODER
IMPRINT_SERVER names the cluster. TRANSCODER is a program like go/transcode.go. Prints the count of records.
"""

import json
import subprocess
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format, message_factory

from generated_schemas import AVRO_MONEY, PROTO_MONEY, Proto, avro_record

BOOTSTRAP, URL, SEEDS, IMPRINT, TRANSCODER = sys.argv[1:]
PRODUCER = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True})
# A client caches one form of each schema, and readers need another than writers.
WRITERS, READERS = (SchemaRegistryClient({"url": URL}) for _ in range(2))


@dataclass
class Sent:
    value: Any
    shown: Any
    deserialize: Callable[[bytes, SerializationContext], Any]
    # The subjects that have the value's type.
    subjects: list[str]


def run(program: str, line: str, text: str = "") -> list[str]:
    return subprocess.check_output([program, *line.split()], input=text, encoding="utf-8").splitlines()


def context(topic: str) -> SerializationContext:
    return SerializationContext(topic, MessageField.VALUE, [])


def send(topic: str, records: list[Any]) -> None:
    for record in records:
        PRODUCER.produce(topic, record)
    assert PRODUCER.flush(60) == 0


def write_protobuf(seed: int) -> list[Sent]:
    file, sent = Proto(seed), []
    text, plain, normalized = (f"{kind}{seed}" for kind in ("text", "plain", "normalized"))
    subjects = [f"{text}-value", f"{plain}-value"]
    run(IMPRINT, f"schema register {text}-value - --type protobuf --reference money.proto=money.proto", file.text)
    for name, shown in file.values.items():
        kind = message_factory.GetMessageClass(file.pool.FindMessageTypeByName(name))
        value = json_format.ParseDict(shown, kind())
        writers: list[tuple[str, dict[str, bool]]] = [
            (plain, {}),
            (plain, {"auto.register.schemas": False}),
            (normalized, {"normalize.schemas": True}),
        ]
        send("protobuf", [ProtobufSerializer(kind, WRITERS, conf)(value, context(topic)) for topic, conf in writers])
        for subject in subjects:
            run(IMPRINT, f"produce protobuf --value-subject {subject} --value-message {name}", json.dumps(shown))
        sent += [Sent(value, shown, ProtobufDeserializer(kind, None, READERS), subjects)] * len([*writers, *subjects])
    return sent


def write_avro(seed: int) -> list[Sent]:
    record, topic = avro_record(Random(seed), "shop.R", 2), f"avro{seed}"
    schema = Schema(json.dumps(record.schema), "AVRO", [SchemaReference("common.Money", "money", 1)])
    send("avro", [AvroSerializer(WRITERS, schema)(record.value, context(topic))])
    run(IMPRINT, f"produce avro --value-subject {topic}-value", json.dumps(record.shown))
    return [Sent(record.value, record.shown, AvroDeserializer(READERS), [f"{topic}-value"])] * 2


def check(topic: str, schema_format: str, write: Callable[[int], list[Sent]]) -> int:
    run(IMPRINT, f"topic create {topic} --partitions 1")
    sent = [one for seed in range(int(SEEDS)) for one in write(seed)]
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    records = [message.value() or b"" for message in consumer.consume(len(sent), 60)]
    consumer.close()
    jobs = [(one, record, subject) for one, record in zip(sent, records, strict=True) for subject in one.subjects]
    lines = "".join(f"{subject} {b64encode(record).decode()}\n" for _, record, subject in jobs)
    copies = [b64decode(line) for line in run(TRANSCODER, f"transcode {URL} {schema_format}", lines)]
    send(topic, copies)
    sent += [one for one, _, _ in jobs]
    for one, record, line in zip(sent, records + copies, run(IMPRINT, f"consume {topic} -e --decode"), strict=True):
        # As text, -0.0 differs from 0.0.
        read = one.deserialize(record, context(topic))
        assert repr(read) == repr(one.value), (read, one.value)
        assert json.dumps(json.loads(line), sort_keys=True) == json.dumps(one.shown, sort_keys=True), (line, one.shown)
    return len(sent)


if __name__ == "__main__":
    run(IMPRINT, "schema register money.proto - --type protobuf", PROTO_MONEY)
    run(IMPRINT, "schema register money - --type avro", json.dumps(AVRO_MONEY))
    print(check("protobuf", "serialized", write_protobuf) + check("avro", "resolved", write_avro))
