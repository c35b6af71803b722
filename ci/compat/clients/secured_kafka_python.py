"""Uses a secured broker with kafka-python. secured.py describes what it does and its environment variables."""

import time
from os import environ as env

import kafka
from kafka import errors
from kafka.net.sasl.oauth import AbstractTokenProvider

NAME, MECHANISM = env["NAME"], env["MECHANISM"]


class Token(AbstractTokenProvider):
    """Always returns the same token."""

    def __init__(self, token):
        super().__init__()
        self._token = token

    def token(self):
        return self._token


def login(secret):
    common = {"bootstrap_servers": env["AT"], "ssl_cafile": env["CA"]}
    if MECHANISM == "TLS":
        return common | {"security_protocol": "SSL", "ssl_certfile": secret, "ssl_keyfile": secret}
    common |= {"security_protocol": "SASL_SSL", "sasl_mechanism": MECHANISM}
    if MECHANISM == "OAUTHBEARER":
        return common | {"sasl_oauth_token_provider": Token(secret)}
    return common | {"sasl_plain_username": NAME, "sasl_plain_password": secret}


def write(secret, topic, limit_s=30):
    producer = kafka.KafkaProducer(**login(secret), max_block_ms=limit_s * 1000)
    try:
        for number in range(10):
            producer.send(topic, str(number).encode()).get(limit_s)
    finally:
        producer.close(timeout=1)


def read(secret, group):
    consumer = kafka.KafkaConsumer(NAME, **login(secret), group_id=group, auto_offset_reset="earliest")
    values, end = [], time.monotonic() + 30
    try:
        while len(values) < 10 and time.monotonic() < end:
            for records in consumer.poll(500).values():
                values += [int(record.value) for record in records]
        consumer.commit()
    finally:
        consumer.close(autocommit=False)
    assert sorted(values) == list(range(10)), values


def refused(what, wanted, attempt):
    try:
        attempt()
    except wanted:
        return
    raise AssertionError(f"{what} isn't refused")


secret = env["SECRET"]
write(secret, NAME)
read(secret, NAME)
refused("another topic", errors.TopicAuthorizationFailedError, lambda: write(secret, "forbidden"))
refused("another group", errors.GroupAuthorizationFailedError, lambda: read(secret, "forbidden"))
refused("a wrong secret", errors.KafkaError, lambda: write(env.get("WRONG_SECRET"), NAME, limit_s=3))
