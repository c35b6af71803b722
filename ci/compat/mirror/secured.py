"""Mirrors an Apache Kafka that demands TLS, a client certificate, a login and ACLs.

`plan` must name the permissions that are missing, the permissions of docs/guide/mirrors.md must be enough, the ACLs must
follow, and the password must appear in no output and no log.
"""

import pathlib
import subprocess
import tempfile

from cluster import Broker, reserve_ports, wait_for
from common import QUIET, create_topics, ringlog, wait_until_copied
from confluent_kafka import Producer

PASSWORD = "only-the-brokers-know"
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


def kafka_settings(folder, port):
    """The first listener has no logins, and its user ANONYMOUS is the administrator."""
    subprocess.run("openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out trust.pem -subj /CN=kafka "
                   "-addext subjectAltName=IP:127.0.0.1 && cat key.pem trust.pem > store.pem && "
                   "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout own.key -out own.pem "
                   f"-subj /CN=mirror && openssl pkcs12 -export -in own.pem -inkey own.key -out own.p12 -passout pass:{PASSWORD}",
                   shell=True, check=True, cwd=folder, capture_output=True)
    listeners = f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 10000},SASL_SSL://127.0.0.1:{port + 1}"
    return {
        "listeners": listeners, "advertised.listeners": listeners, "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config":
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        "ssl.keystore.type": "PEM", "ssl.keystore.location": folder / "store.pem", "super.users": "User:ANONYMOUS",
        "authorizer.class.name": AUTHORIZER, "listener.name.sasl_ssl.ssl.client.auth": "required",
        "ssl.truststore.type": "PEM", "ssl.truststore.location": folder / "own.pem",
    }


def private_file(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


def check(folder, kafka, copy):
    outputs, source = [], f"127.0.0.1:{kafka.port + 1}"

    def mirror(*words, password=PASSWORD, has_source=True, has_certificate=True):
        key_store = f"ssl.keystore.type=PKCS12\nssl.keystore.location={folder}/own.p12\nssl.keystore.password={PASSWORD}\n"
        file = private_file(folder / "client", f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\n"
                            f"ssl.truststore.location={folder}/trust.pem\nsasl.mechanism=SCRAM-SHA-512\n"
                            f"sasl.username=mirror\nsasl.password={password}\n{key_store * has_certificate}")
        done = ringlog(copy.address, "mirror", *words, *["--source", source, "--source-config", file] * has_source, check=False)
        outputs.append(done.stdout + done.stderr)
        return done.returncode, outputs[-1]

    def allow(user, *words):
        ringlog(kafka.address, "acl", "add", "--user", user, *words)

    def refuses(reason, **how):
        def has_reason():
            status, text = mirror("plan", "old", "--acls", **how)
            return status == 1 and reason in text
        try:
            wait_for(f"the plan says {reason}", has_reason, 20, 0.3)
        finally:
            print(f"== {reason}\n{outputs[-1]}")

    create_topics(kafka.address, {"orders": (2, {})})
    producer = Producer({"bootstrap.servers": kafka.address, **QUIET})
    producer.produce("orders", "one")
    producer.flush(60)
    ringlog(kafka.address, "consume", "orders", "--group", "billing", "--from", "earliest", "--stop-at-end")
    ringlog(kafka.address, "user", "add", "mirror", "--password-file", private_file(folder / "password", PASSWORD))
    refuses("certificate", has_certificate=False)
    refuses("SASL_AUTHENTICATION_FAILED", password="wrong")
    refuses("hidden names")
    allow("mirror", "--topic", "*", "--operation", "describe")
    refuses("lacks Read")
    allow("mirror", "--topic", "*", "--operation", "read")
    refuses("DescribeConfigs")
    allow("mirror", "--topic", "*", "--operation", "describe-configs")
    refuses("lacks Describe on the cluster, which")
    allow("mirror", "--cluster", "--operation", "describe")
    refuses("lacks Describe on group billing")
    allow("mirror", "--group", "*", "--operation", "describe")
    refuses("lacks DescribeConfigs on the cluster")
    allow("mirror", "--cluster", "--operation", "describe-configs")
    ringlog(kafka.address, "config", "alter", "--group", "billing", "--set", "consumer.session.timeout.ms=50000")
    refuses("lacks DescribeConfigs on group billing")
    allow("mirror", "--group", "*", "--operation", "describe-configs")
    wait_for("the mirror is created", lambda: mirror("create", "old", "--acls")[0] == 0, 20, 0.3)
    wait_until_copied(copy.address, 1)
    hide = ["--user", "mirror", "--topic", "secret", "--operation", "all", "--deny"]
    ringlog(kafka.address, "acl", "add", *hide)
    create_topics(kafka.address, {"secret": (1, {})})
    refuses("--accept 'topic secret'")
    assert mirror("alter", "old", "--accept", "topic secret", has_source=False)[0] == 0
    allow("shop", "--topic", "orders", "--operation", "write")
    wait_for("the ACL is copied", lambda: "User:shop" in ringlog(copy.address, "acl", "list").stdout)
    for words in [("verify", "old"), ("status", "old", "--json"), ("promote", "old")]:
        status, text = mirror(*words, has_source=words[0] == "verify")
        assert status == 0, text
    assert "orders" in ringlog(copy.address, "group", "lag", "billing").stdout
    assert PASSWORD not in "".join(outputs) + copy.log.read_text()
    print("== promoted")


with tempfile.TemporaryDirectory() as scratch:
    first, authorizer = reserve_ports(), {"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with Broker(kafka_settings(pathlib.Path(scratch), first), first, is_kafka=True) as old, Broker(authorizer) as new:
        check(pathlib.Path(scratch), old, new)
