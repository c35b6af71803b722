"""The tests of `ci/ops/schemas/run flink`."""

import json
import subprocess

from cluster import KAFKA, RINGLOG, ROOT, Broker, reserve_ports, serves, wait_for
from confluent_kafka import KafkaError, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

PORT = reserve_ports()
URL = f"http://127.0.0.1:{PORT + 1}"
USER, PASSWORD = "alice", "secret"
LOGIN = f"{USER}:{PASSWORD}"
CONTEXT = SerializationContext("orders", MessageField.VALUE)
ID = {"name": "id", "type": "long"}
NOTE = {"name": "note", "type": "string", "default": "none"}
COUNT = {"name": "count", "type": "int", "default": 1}


def order(*fields: object) -> str:
    return json.dumps({"type": "record", "name": "shop.Order", "fields": fields})


def through_flink(value: bytes, schema: str, subject: str = "orders-value", login: str = LOGIN) -> bytes:
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{ROOT}/target/clients/java/flink-avro/*"]
    words = [*java, f"{ROOT}/ci/compat/clients/java/flink-avro/FlinkAvro.java", URL, login, subject, schema, value.hex()]
    done = subprocess.run(words, check=False, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise ValueError(done.stderr)
    return bytes.fromhex(done.stdout)


def refusal(value: bytes, schema: str, login: str = LOGIN) -> str:
    try:
        through_flink(value, schema, login=login)
    except ValueError as error:
        return str(error)
    raise AssertionError("Flink has got no refusal")


def produce(producer: Producer, value: bytes) -> KafkaError | None:
    errors = []
    producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    return errors[0]


def check(broker: Broker) -> None:
    registry = SchemaRegistryClient({"url": URL, "basic.auth.user.info": LOGIN})
    producer = Producer({"bootstrap.servers": broker.address, "security.protocol": "SASL_PLAINTEXT",
                         "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": USER, "sasl.password": PASSWORD})
    read = AvroDeserializer(registry)

    print("== Flink and Python read each other's versions", flush=True)
    first = AvroSerializer(registry, order(ID, NOTE))({"id": 7, "note": "größer"}, CONTEXT)
    second = through_flink(first, order(ID, NOTE, COUNT))
    assert read(second, CONTEXT) == {"id": 7, "note": "größer", "count": 1}
    assert through_flink(second, order(ID, NOTE)) == first, "both clients get one ID for one schema"
    assert registry.get_versions("orders-value") == [1, 2]

    print("== the topic takes only the versions of its subject", flush=True)
    assert [produce(producer, it) for it in (first, second)] == [None, None]
    for value in (second[:-1], through_flink(first, order(ID), "other-value")):
        error = produce(producer, value)
        assert error and error.code() == KafkaError.INVALID_RECORD, error

    print("== Flink shows the registry's refusals", flush=True)
    why = refusal(first, order(ID, {"name": "count", "type": "string", "default": ""}))
    assert "error code: 40901" in why and "Order.count" in why, why
    why = refusal(first, order(ID), f"{USER}:wrong")
    assert "error code: 401" in why, why


def main() -> None:
    subprocess.run([KAFKA, "jars", "flink-avro"], check=True)
    settings = {"listeners": f"SASL_PLAINTEXT://127.0.0.1:{PORT}", "initial.users": LOGIN, "super.users": f"User:{USER}",
                "schema.registry.listener": f":{PORT + 1}", "shards": 1}
    with Broker(settings, PORT) as broker:
        login = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-256", f"sasl.username={USER}",
                 f"sasl.password={PASSWORD}"]
        subprocess.run([RINGLOG, "topic", "create", "orders", "--set", "value.schema.validation=payload", "-b", broker.address,
                        *(f"-X{it}" for it in login)], check=True, stdout=subprocess.DEVNULL)
        wait_for("the registry listens", lambda: serves(PORT + 1))
        check(broker)
        broker.stop()
    print("ok")


if __name__ == "__main__":
    main()
