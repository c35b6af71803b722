"""Tests clients with TLS, authentication and ACLs. Each client logs in by every mechanism that it has, each time as a
user of its own, who may only write and read one topic and use one group. The client must

- write ten records to the topic $NAME, and read them in the group $NAME,
- be refused when it writes to the topic `forbidden`, and when it reads in the group `forbidden`,
- be refused when it writes to its own topic with $WRONG_SECRET.

Its other environment variables are AT (the broker), CA (the authority's certificate), MECHANISM (TLS is a client's
certificate without SASL) and SECRET: a password, a token, or the file of a certificate. For TLS there is no wrong
secret, and the client has to be refused without a certificate."""

import argparse
import concurrent.futures
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import applications
import languages
from cluster import IS_KAFKA, Broker, reserve_ports
from credentials import Authority, TokenServer

HERE = pathlib.Path(__file__).resolve().parent
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "TLS"]
CLIENTS = {
    "java": languages.secured_java,
    "librdkafka": lambda: [sys.executable, HERE / "secured_librdkafka.py"],
    "kafka-python": lambda: [sys.executable, HERE / "secured_kafka_python.py"],
    "franz-go": languages.secured_go,
    "kafkajs": languages.secured_node,
}
PASSWORD = "a secret"
AUDIENCE = "ringlog"
LIMIT_S = 180


class SecuredBroker(Broker):
    """A broker with three listeners. On the first everybody may do everything. The second wants a login by SASL, and
    the third a certificate."""

    def __init__(self, folder, users):
        port = reserve_ports()
        self.open, self.login, self.certificate = (f"127.0.0.1:{port + nth}" for nth in range(3))
        self.authority, self.tokens = Authority(folder), TokenServer(folder)
        keys = self.tokens.keys.as_uri()
        listeners = f"OPEN://{self.open},LOGIN://{self.login},CERTIFICATE://{self.certificate}"
        settings = {
            "listeners": listeners,
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "OPEN:PLAINTEXT,LOGIN:SASL_SSL,CERTIFICATE:SSL",
            "ssl.keystore.location": self.authority.issue("broker"),
            "ssl.truststore.location": self.authority.certificate,
            "ssl.truststore.type": "PEM",
            "ssl.client.auth": "required",
            "ssl.principal.mapping.rules": "RULE:^CN=(.*)$/$1/",
            "sasl.enabled.mechanisms": ",".join(MECHANISMS[:-1]),
            "sasl.oauthbearer.jwks.endpoint.url": keys,
            "sasl.oauthbearer.expected.issuer": self.tokens.ISSUER,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
            "super.users": "User:ANONYMOUS",
            "group.initial.rebalance.delay.ms": 0,
        }
        if IS_KAFKA:
            settings = _for_kafka(settings, port, users)
            os.environ["KAFKA_JAVA_OPTS"] = f"-Xmx768m -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keys}"
        super().__init__(settings, port)


def _for_kafka(settings, port, users):
    """Adds what Apache Kafka needs. It has the passwords for PLAIN in its settings."""
    modules = {
        "plain": "plain.PlainLoginModule required " + " ".join(f'user_{user}="{PASSWORD}"' for user in users),
        "scram-sha-256": "scram.ScramLoginModule required",
        "scram-sha-512": "scram.ScramLoginModule required",
        "oauthbearer": "oauthbearer.OAuthBearerLoginModule required",
    }
    security = "org.apache.kafka.common.security"
    more = {f"listener.name.login.{name}.sasl.jaas.config": f"{security}.{jaas};" for name, jaas in modules.items()}
    handler = f"{security}.oauthbearer.OAuthBearerValidatorCallbackHandler"
    return settings | more | {
        "listeners": settings["listeners"] + f",CONTROLLER://127.0.0.1:{port + 10000}",
        "listener.security.protocol.map": settings["listener.security.protocol.map"] + ",CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "OPEN",
        "ssl.keystore.type": "PEM",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "listener.name.login.oauthbearer.sasl.server.callback.handler.class": handler,
    }


def prepare(admin, users):
    """Creates each user, a topic with the user's name, and ACLs for that topic and the group with that name."""
    from confluent_kafka import admin as ck

    applications.create_topics(admin, [*users, "forbidden"])
    applications.create_users(admin, users, PASSWORD)
    topic, group = ck.ResourceType.TOPIC, ck.ResourceType.GROUP
    write, read = ck.AclOperation.WRITE, ck.AclOperation.READ
    wanted = [(topic, write), (topic, read), (group, read)]
    applications.allow(admin, [(user, kind, user, operation) for user in users for kind, operation in wanted])


def secrets(broker, user, mechanism):
    """Returns the right and a wrong secret."""
    if mechanism == "TLS":
        return broker.authority.issue(user), None
    if mechanism == "OAUTHBEARER":
        return broker.tokens.token(user, AUDIENCE), broker.tokens.token(user, "another cluster")
    return PASSWORD, "a guess"


def use(broker, client, command, mechanism):
    """Runs a client. Returns whether it did what it should, and prints a line."""
    user = f"{client}-{mechanism}".lower()
    right, wrong = secrets(broker, user, mechanism)
    at = broker.certificate if mechanism == "TLS" else broker.login
    given = {"AT": at, "CA": broker.authority.certificate, "MECHANISM": mechanism, "NAME": user, "SECRET": right}
    if wrong is not None:
        given["WRONG_SECRET"] = wrong
    start = time.monotonic()
    try:
        environment = os.environ | {name: str(value) for name, value in given.items()}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=LIMIT_S)
        passed, output = done.returncode == 0, done.stdout + done.stderr
    except subprocess.TimeoutExpired as late:
        passed, output = False, f"not done within {LIMIT_S} s\n{(late.stderr or b'').decode()}"
    lines = [line for line in output.splitlines() if not line.lstrip().startswith("at ")]
    why = "" if passed else "\n".join(["", *lines[-12:]])
    print(f"{client} {mechanism}: {'fine' if passed else 'FAILED'} ({time.monotonic() - start:.1f} s){why}", flush=True)
    return passed


def use_all(broker, folder, chosen):
    """Runs everything at the same time, but the mechanisms of each client one after the other."""
    commands = {client: CLIENTS[client]() for client in chosen if client in CLIENTS}

    def run(name):
        if name in commands:
            return [use(broker, name, commands[name], mechanism) for mechanism in MECHANISMS]
        return [applications.ALL[name](broker, folder)]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        return [passed for results in pool.map(run, chosen) for passed in results]


def main():
    known = [*CLIENTS, *applications.ALL]
    options = argparse.ArgumentParser(description="Tests clients with TLS, authentication and ACLs.")
    options.add_argument("clients", nargs="*", metavar="CLIENT", help=f"all by default: {', '.join(known)}")
    chosen = options.parse_args().clients or known
    if unknown := set(chosen) - set(known):
        options.error(f"unknown: {', '.join(sorted(unknown))}")
    users = [f"{client}-{mechanism}".lower() for client in CLIENTS if client in chosen for mechanism in MECHANISMS]
    with tempfile.TemporaryDirectory(prefix="ringlog-secured.") as name:
        folder = pathlib.Path(name)
        with SecuredBroker(folder, users) as broker:
            if users:
                prepare(broker.open, users)
            passed = use_all(broker, folder, chosen)
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main()
