"""Starts the brokers that perf/features measures, and reads their processor time."""

import contextlib
import ctypes
import dataclasses
import pathlib
import re
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any

import stores
from cluster import Broker, Cluster, Node, reserve_ports
from credentials import Authority
from lib import peers

from suite.report import KAFKA

HOST = "127.0.0.1"
BROKER_CORE, CLIENT_CORE = 0, 1
MEMORY_BYTES = 1 << 30
# The distances of a single broker's other ports from its plain one.
TLS, SASL, ADMIN = 1, 2, 3
PASSWORD = "correct-horse"
USERS = [f"user{number}" for number in range(100)]

Settings = Mapping[str, object]

# With the default intervals, a case would mostly measure the wait for a timer.
SINGLE: Settings = {
    "group.initial.rebalance.delay.ms": 100, "group.consumer.heartbeat.interval.ms": 250,
    "group.share.heartbeat.interval.ms": 250, "group.share.assignment.interval.ms": 0, "log.cleaner.backoff.ms": 100,
}
SECURED: Settings = {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256", "ssl.keystore.type": "PEM",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS",
}
PAIR: Settings = {"log.retention.check.interval.ms": 500}
RINGLOG_PAIR: Settings = {"remote.upload.interval.ms": 500}
INTERNAL_TOPICS = {"__consumer_offsets": "offsets.topic", "__transaction_state": "transaction.state.log",
                   "__share_group_state": "share.coordinator.state.topic"}
ALL_KAFKAS: Settings = {
    "group.consumer.min.heartbeat.interval.ms": 250, "group.share.min.heartbeat.interval.ms": 250,
    "group.consumer.assignment.interval.ms": 0, "log.segment.delete.delay.ms": 100, "log.initial.task.delay.ms": 100,
    # The default of both brokers, which ci/tools/kafka lowers.
    **{f"{prefix}.num.partitions": 50 for prefix in INTERNAL_TOPICS.values()},
}


@dataclasses.dataclass(frozen=True)
class Stand:
    """One running broker or a pair. `side` is KAFKA, or Ringlog's number of shards."""

    side: str
    nodes: list[Any]

    @property
    def is_kafka(self) -> bool:
        return self.side == KAFKA

    def address(self, distance: int = 0) -> str:
        return f"{HOST}:{self.nodes[0].port + distance}"

    def cpu_seconds(self) -> float:
        """/proc counts whole processes only in ticks of 10 ms, so this reads their clocks."""
        total, clock = 0.0, ctypes.c_int()
        for node in self.nodes:
            assert node.is_alive(), f"a broker has ended:\n{node.last_words()}"
            ctypes.CDLL(None).clock_getcpuclockid(node.process.pid, ctypes.byref(clock))
            total += time.clock_gettime(clock.value)
        return total

    def compiler_seconds(self) -> float:
        """The part of the processor time that a JVM stops spending once it has compiled its code."""
        total = 0
        for node in self.nodes if self.is_kafka else []:
            for thread in pathlib.Path(f"/proc/{node.process.pid}/task").iterdir():
                with contextlib.suppress(OSError):
                    if re.match("C[12] Compiler", (thread / "comm").read_text()):
                        total += int((thread / "schedstat").read_text().split()[0])
        return total / 1e9


@dataclasses.dataclass(frozen=True)
class Site:
    """What all brokers of a measurement share."""

    program: pathlib.Path
    work: pathlib.Path
    authority: Authority
    ringlog_settings: Settings

    def folder(self, name: str) -> pathlib.Path:
        (path := self.work / name).mkdir()
        return path

    def settings(self, side: str) -> Settings:
        return ALL_KAFKAS if side == KAFKA else {"shards": side, "memory.bytes": MEMORY_BYTES, **self.ringlog_settings}

    def changed(self) -> dict[str, Settings]:
        return {"single brokers": SINGLE, "those that are compared with Kafka": SECURED, "pairs": PAIR,
                "Ringlog": {"memory.bytes": MEMORY_BYTES, **self.ringlog_settings},
                "Ringlog's pairs": RINGLOG_PAIR, f"Kafka, with `{peers.Kafka.HEAP}`": ALL_KAFKAS}

    def place(self, node: Node, core: int = BROKER_CORE) -> None:
        node.binary = str(self.program)
        node.prefix += ["env", f"KAFKA_JAVA_OPTS={peers.Kafka.HEAP}", "taskset", "-c", str(core)]

    @contextlib.contextmanager
    def single(self, side: str, port: int, settings: Settings, core: int = BROKER_CORE) -> Iterator[Stand]:
        with tempfile.TemporaryDirectory(dir=self.work) as folder:
            broker = Broker({**SINGLE, **settings, **self.settings(side)}, port, folder, side == KAFKA)
            self.place(broker, core)
            with broker:
                yield Stand(side, [broker])

    def open(self, side: str) -> AbstractContextManager[Stand]:
        """A Ringlog whose console needs no login."""
        port = reserve_ports()
        return self.single(side, port, {"admin.listen": f"{HOST}:{port + ADMIN}"})

    def secured(self, side: str) -> AbstractContextManager[Stand]:
        """A broker with ACLs, a plain listener, one with TLS, and one with SASL."""
        port = reserve_ports()
        listeners = f"PLAINTEXT://{HOST}:{port},SSL://{HOST}:{port + TLS},SASL_PLAINTEXT://{HOST}:{port + SASL}"
        own = {"listeners": listeners}
        if side == KAFKA:
            own = kafka_listeners(f"{listeners},CONTROLLER://{HOST}:{port + peers.KAFKA_CONTROLLER}")
        return self.single(side, port, {**SECURED, **own, "ssl.keystore.location": self.authority.issue(f"broker-{side}")})

    @contextlib.contextmanager
    def pair(self, side: str) -> Iterator[Stand]:
        """A cluster of two brokers, with a folder as its object store."""
        store = self.folder(f"store-{side}")
        own = stores.kafka_settings(store) if side == KAFKA else {**RINGLOG_PAIR, "remote.storage.url": f"file://{store}"}
        settings = {**PAIR, **own, **self.settings(side)}
        with Cluster(2, settings=settings, folder=self.folder(f"pair-{side}"), is_kafka=side == KAFKA) as cluster:
            for node in cluster.nodes:
                self.place(node)
            yield Stand(side, cluster.start().nodes)


def kafka_listeners(listeners: str) -> dict[str, str]:
    """Kafka takes the passwords for PLAIN from its settings."""
    login, modules = "listener.name.sasl_plaintext.{}.sasl.jaas.config", "org.apache.kafka.common.security"
    passwords = " ".join(f'user_{user}="{PASSWORD}"' for user in USERS)
    return {"listeners": listeners, "advertised.listeners": listeners,
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            login.format("plain"): f"{modules}.plain.PlainLoginModule required {passwords};",
            login.format("scram-sha-256"): f"{modules}.scram.ScramLoginModule required ;"}
