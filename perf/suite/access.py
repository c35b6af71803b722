"""Cases for connections, logins and ACLs."""

import base64
import contextlib
import functools
import hashlib
import hmac
import ssl
import struct
from collections.abc import Callable, Sequence
from typing import Any

from confluent_kafka.admin import AclBinding, AclBindingFilter, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from lib import wire

from suite.bench import Bench, Case, until
from suite.stand import HOST, PASSWORD, SASL, TLS, USERS
from suite.tools import PATIENCE, expect, outcomes

API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 18, 17, 36


def set_passwords(bench: Bench, users: Sequence[str]) -> None:
    """The credentials get a new salt, so a broker can't remember an earlier login."""
    credential = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
    outcomes(bench.admin.alter_user_scram_credentials([UserScramCredentialUpsertion(it, credential, PASSWORD.encode())
                                                       for it in users]))
    # Kafka's broker learns of a change after its controller has confirmed it. It applies the changes in order.
    bench.topic()


def authenticate(connection: wire.Kafka, message: bytes) -> bytes:
    response = connection.ask(SASL_AUTHENTICATE, 0, struct.pack(">i", len(message)) + message)
    error, why, size = response.take("h"), response.text(), response.take("i")
    assert not error, f"a login has failed: {why}"
    return bytes(response.data[response.at:response.at + size])


def by_plain(connection: wire.Kafka, user: str) -> None:
    connection.ask(SASL_HANDSHAKE, 1, wire.text("PLAIN"))
    authenticate(connection, f"\0{user}\0{PASSWORD}".encode())


@functools.cache
def client_key(salt: bytes, rounds: int) -> bytes:
    """Cached, because the client's hashing would take longer than all that the broker does."""
    return hmac.digest(hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(salt), rounds), b"Client Key", "sha256")


def by_scram(connection: wire.Kafka, user: str) -> None:
    """RFC 5802."""
    connection.ask(SASL_HANDSHAKE, 1, wire.text("SCRAM-SHA-256"))
    first = f"n={user},r=nonce".encode()
    challenge = authenticate(connection, b"n,," + first)
    nonce, salt, rounds = (part[2:] for part in challenge.split(b","))
    key, last = client_key(salt, int(rounds)), b"c=biws,r=" + nonce
    signature = hmac.digest(hashlib.sha256(key).digest(), b",".join([first, challenge, last]), "sha256")
    authenticate(connection, last + b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))))


def logins(bench: Bench, count: int) -> None:
    """One client after the other connects, asks for the brokers, and leaves."""
    context = ssl.create_default_context(cafile=bench.site.authority.certificate)

    def visit(row: str, users: Sequence[str], distance: int, log_in: Callable[[wire.Kafka, str], None] | None = None) -> None:
        with bench.timed(row):
            for user in users:
                with contextlib.closing(wire.Kafka(HOST, bench.stand.nodes[0].port + distance, PATIENCE)) as connection:
                    if distance == TLS:
                        connection.socket = context.wrap_socket(connection.socket, server_hostname=HOST)
                    connection.ask(API_VERSIONS, 0, b"")
                    if log_in:
                        log_in(connection, user)
                    expect("brokers", connection.broker_count(), 1)

    new, same = USERS[:max(count // 2, 1)], USERS[:1] * count
    set_passwords(bench, new)
    visit("connect", same, 0)
    visit("connect with TLS", same, TLS)
    visit("log in by SCRAM", same, SASL, by_scram)
    visit("log in by PLAIN, half as many new users", new, SASL, by_plain)
    visit("log in by PLAIN again", same, SASL, by_plain)


def rules_of(principal: str | None) -> AclBindingFilter:
    anything: Any = None
    return AclBindingFilter("any", anything, "any", principal or anything, anything, "any", "any")


def acls(bench: Bench, count: int) -> None:
    """The ACLs belong to 50 users, and every fourth is for a prefix. The producer needs the last one."""
    topic, writer = bench.topic(), USERS[0]
    set_passwords(bench, [writer])
    rules = [AclBinding("topic", f"other-{it}.", "literal" if it % 4 else "prefixed", f"User:{USERS[it % 50]}", "*",
                        "read", "allow") for it in range(count - 1)]
    rules.append(AclBinding("topic", "topic-", "prefixed", f"User:{writer}", "*", "write", "allow"))

    def listed() -> int:
        return len(bench.admin.describe_acls(rules_of(None)).result(PATIENCE))

    with bench.timed("ACLs, create"):
        for first in range(0, count, 1000):
            outcomes(bench.admin.create_acls(rules[first:first + 1000]))
    until("the broker has all ACLs", lambda: listed() == count)
    with bench.timed("ACLs, list 3 times"):
        for _ in range(3):
            expect("ACLs", listed(), count)
    source = bench.input(count)
    login = {"bootstrap.servers": bench.stand.address(SASL), "security.protocol": "SASL_PLAINTEXT",
             "sasl.mechanism": "PLAIN", "sasl.username": writer, "sasl.password": PASSWORD}
    with bench.timed("ACLs, check as many Produce requests"):
        bench.write(topic, source, settings={**login, "batch.num.messages": 1})
    bench.expect_records(topic, count)
    with bench.timed("ACLs, delete user by user"):
        deleted = [outcomes(bench.admin.delete_acls([rules_of(it)]))[0] for it in sorted({rule.principal for rule in rules})]
    expect("deleted ACLs", sum(map(len, deleted)), count)


CASES = [Case("logins", logins, 200, "clients"), Case("acls", acls, 5000, "ACLs")]
