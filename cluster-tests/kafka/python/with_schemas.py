"""Writes and reads records with confluent-kafka's three serializers, each round with new schemas and empty caches.

usage: with_schemas.py BOOTSTRAP REGISTRY_URLS
Prints a line for each round, until it gets SIGTERM.
"""

import itertools
import json
import signal
import sys
from collections.abc import Callable, Iterator
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2
from google.type import date_pb2

Codec = Callable[[Any, SerializationContext], Any]
# A topic, a value, its serializer and its deserializer.
Case = tuple[str, Any, Codec, Codec]

MONEY = """
name: "common/money.proto" package: "common" syntax: "proto3"
message_type { name: "Money" field { name: "cents" number: 1 label: LABEL_OPTIONAL type: TYPE_INT64 } }
"""
ORDER = """
name: "order.proto" package: "shop" syntax: "proto3"
dependency: ["common/money.proto", "google/protobuf/timestamp.proto", "google/type/date.proto"]
message_type { name: "Unused" }
message_type {
  name: "Order"
  field { name: "round" number: 1 label: LABEL_OPTIONAL type: TYPE_INT32 }
  field { name: "total" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".common.Money" }
  field { name: "at" number: 3 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
  field { name: "due" number: 4 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.type.Date" }
}
"""


def order_class(added: list[str]) -> type[Any]:
    pool = descriptor_pool.DescriptorPool()
    for known in (timestamp_pb2, date_pb2):
        pool.AddSerializedFile(known.DESCRIPTOR.serialized_pb)
    money, order = (text_format.Parse(text, descriptor_pb2.FileDescriptorProto()) for text in (MONEY, ORDER))
    for number, name in enumerate(added, 10):
        order.message_type[1].field.add(name=name, number=number, label="LABEL_OPTIONAL", type="TYPE_STRING")
    for file in (money, order):
        pool.Add(file)
    made: type[Any] = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    return made


def cases(urls: str, number: int) -> Iterator[Case]:
    def client() -> SchemaRegistryClient:
        return SchemaRegistryClient({"url": urls})

    added = [f"added_{at}" for at in range(number)]
    value = {"round": number, **dict.fromkeys(added, "é")}
    # The deserializer refuses a record of less than six bytes, also if its id is in a header.
    padded = {**value, "city": "Lisbon"}
    texts = [{"name": name, "type": "string", "default": ""} for name in ("city", *added)]
    fields = [{"name": "round", "type": "int"}, *texts]
    avro = json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": fields})
    yield "avro", padded, AvroSerializer(client(), avro), AvroDeserializer(client())
    in_header = {"schema.id.serializer": header_schema_id_serializer}
    yield "header", padded, AvroSerializer(client(), avro, conf=in_header), AvroDeserializer(client())

    properties = {"round": {"type": "integer"}, **{name: {"type": "string"} for name in added}}
    schema = json.dumps({"title": "Order", "type": "object", "properties": properties, "additionalProperties": False})
    yield "json", value, JSONSerializer(schema, client()), JSONDeserializer(None, schema_registry_client=client())

    order = order_class(added)
    message = order(**value, total={"cents": 250}, at={"seconds": 86400}, due={"year": 2027})
    yield "proto", message, ProtobufSerializer(order, client()), ProtobufDeserializer(order, None, client())


def main(bootstrap: str, urls: str) -> None:
    stopping: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopping.append(number))
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "schemas", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0) for topic in ("avro", "header", "json", "proto")])
    for number in itertools.takewhile(lambda _: not stopping, itertools.count()):
        sent = {}
        for topic, value, serialize, deserialize in cases(urls, number):
            headers: list[Any] = []
            data = serialize(value, SerializationContext(topic, MessageField.VALUE, headers))
            producer.produce(topic, data, headers=headers)
            sent[topic] = (value, deserialize)
        producer.flush()
        while sent:
            for message in consumer.consume(1, 0.5):
                topic = message.topic() or ""
                value, deserialize = sent.pop(topic)
                read = deserialize(message.value(), SerializationContext(topic, MessageField.VALUE, message.headers()))
                assert read == value, (read, value)
        print(number, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
