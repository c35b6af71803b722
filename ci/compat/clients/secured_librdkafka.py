"""Uses a secured broker with confluent-kafka. secured.py describes what it does and its environment variables."""

import os
import time
from os import environ as env

import confluent_kafka as ck

NAME, MECHANISM = env["NAME"], env["MECHANISM"]
errors = []


def settings(password, **more):
    common = {"bootstrap.servers": env["AT"], "ssl.ca.location": env["CA"], "error_cb": errors.append, "log_level": 0}
    if MECHANISM == "TLS":
        own = {} if password is None else {"ssl.certificate.location": password, "ssl.key.location": password}
        return common | own | {"security.protocol": "SSL"} | more
    common |= {"security.protocol": "SASL_SSL", "sasl.mechanism": MECHANISM}
    if MECHANISM == "OAUTHBEARER":
        return common | {"oauth_cb": lambda _: (password, time.time() + 3000)} | more
    return common | {"sasl.username": NAME, "sasl.password": password} | more


def write(password, topic, limit=30):
    """Writes ten records. Returns the errors of those that weren't written."""
    failed = []
    producer = ck.Producer(settings(password, **{"message.timeout.ms": limit * 1000}))
    for number in range(10):
        producer.produce(topic, value=str(number), on_delivery=lambda error, _: error and failed.append(error.code()))
    assert producer.flush(limit + 10) == 0
    return failed


def read(password, group):
    """Reads ten records as a member of a group. Returns the error that ended it, if one did."""
    consumer = ck.Consumer(settings(password, **{"group.id": group, "auto.offset.reset": "earliest"}))
    consumer.subscribe([NAME])
    values, end = [], time.monotonic() + 30
    while len(values) < 10 and time.monotonic() < end:
        message = consumer.poll(1)
        if message is not None and message.error():
            consumer.close()
            return message.error().code()
        if message is not None:
            values.append(int(message.value()))
    assert sorted(values) == list(range(10)), values
    consumer.commit(asynchronous=False)
    consumer.close()


secret = env["SECRET"]
assert write(secret, NAME) == [], errors
assert read(secret, NAME) is None
assert set(write(secret, "forbidden")) == {ck.KafkaError.TOPIC_AUTHORIZATION_FAILED}, errors
assert read(secret, "forbidden") == ck.KafkaError.GROUP_AUTHORIZATION_FAILED
errors.clear()
assert len(write(env.get("WRONG_SECRET"), NAME, limit=2)) == 10, "anybody can write"
refusals = {ck.KafkaError._AUTHENTICATION, ck.KafkaError._SSL, ck.KafkaError._TRANSPORT}
assert errors and {error.code() for error in errors} & refusals, errors
os._exit(0)
