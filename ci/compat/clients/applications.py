"""Kafka Streams and Kafka Connect on a secured broker, with just the ACLs that they need. While one is missing, they
must fail as with Apache Kafka."""

import json
import subprocess
import time
import urllib.error
import urllib.request

import languages

LIMIT_S = 180
PASSWORD = "a secret"


def create_topics(at, names):
    from confluent_kafka.admin import AdminClient, NewTopic

    admin = AdminClient({"bootstrap.servers": at, "log_level": 0})
    for made in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        made.result(30)


def create_users(at, names, password):
    """Creates users who can log in by both SCRAM mechanisms."""
    from confluent_kafka import admin as ck

    admin = ck.AdminClient({"bootstrap.servers": at, "log_level": 0})
    # A request may change each user only once.
    for mechanism in (ck.ScramMechanism.SCRAM_SHA_256, ck.ScramMechanism.SCRAM_SHA_512):
        info = ck.ScramCredentialInfo(mechanism, 4096)
        changes = [ck.UserScramCredentialUpsertion(name, info, password.encode()) for name in names]
        for changed in admin.alter_user_scram_credentials(changes).values():
            changed.result(30)


def allow(at, grants, pattern="LITERAL"):
    """Creates an ACL for each (user, type of resource, name of the resource, operation)."""
    from confluent_kafka import admin as ck

    kind = ck.ResourcePatternType[pattern]
    acls = [
        ck.AclBinding(resource, name, kind, f"User:{user}", "*", operation, ck.AclPermissionType.ALLOW)
        for user, resource, name, operation in grants
    ]
    admin = ck.AdminClient({"bootstrap.servers": at, "log_level": 0})
    for created in admin.create_acls(acls).values():
        created.result(30)


def _login(broker, user, prefix=""):
    """Returns the lines of a properties file with which a Java client logs in."""
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    settings = {
        "security.protocol": "SASL_SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": broker.authority.certificate,
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": f'{module} required username="{user}" password="{PASSWORD}";',
    }
    return "".join(f"{prefix}{key}={value}\n" for key, value in settings.items())


def _report(name, start, why=""):
    print(f"{name}: {'FAILED' if why else 'fine'} ({time.monotonic() - start:.1f} s){why}", flush=True)
    return not why


def streams(broker, folder):
    """Runs WordCount.java, which gives the user `streams` one permission after the other."""
    create_users(broker.open, ["streams"], PASSWORD)
    settings = folder / "streams.properties"
    settings.write_text(f"bootstrap.servers={broker.login}\n" + _login(broker, "streams"))
    command = [*languages.java("WordCount", "streams"), broker.open, settings, folder / "streams"]
    start = time.monotonic()
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
    except subprocess.TimeoutExpired as late:
        return _report("Kafka Streams", start, f"\n{(late.stdout or b'').decode()}not done within {LIMIT_S} s")
    print(done.stdout, end="")
    return _report("Kafka Streams", start, "\n" + done.stderr[-3000:] if done.returncode else "")


class Worker:
    """A distributed worker of Kafka Connect, with exactly-once sources."""

    def __init__(self, broker, folder):
        self.at = f"127.0.0.1:{broker.port + 3}"
        self.log = folder / "worker.log"
        settings = {"bootstrap.servers": broker.login, "group.id": "connect", "listeners": f"http://{self.at}"}
        converter = "org.apache.kafka.connect.storage.StringConverter"
        settings |= {"key.converter": converter, "value.converter": converter, "offset.storage.partitions": 1}
        settings |= {"status.storage.partitions": 1, "exactly.once.source.support": "enabled"}
        settings |= {"offset.flush.interval.ms": 200}
        for topic in ("config", "offset", "status"):
            settings |= {f"{topic}.storage.topic": f"connect-{topic}", f"{topic}.storage.replication.factor": 1}
        file = folder / "worker.properties"
        logins = "".join(_login(broker, "connect", prefix) for prefix in ("", "producer.", "consumer.", "admin."))
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()) + logins)
        self.command = [*languages.java(None, "connectors"), "org.apache.kafka.connect.cli.ConnectDistributed", file]
        self.process = None

    def __enter__(self):
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        return self

    def __exit__(self, kind, value, trace):
        self.process.kill()
        self.process.wait()

    def call(self, method, path, body=None):
        """Sends a request. Returns None while the worker can't answer it."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{self.at}{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return json.loads(answer.read() or b"true")
        except (urllib.error.URLError, ConnectionError, TimeoutError):
            return None


def _until(what, attempt):
    end = time.monotonic() + LIMIT_S
    while not (result := attempt()):
        if time.monotonic() > end:
            raise AssertionError(f"{what}: not within {LIMIT_S} s")
        time.sleep(0.2)
    return result


def _first_record(at, topic):
    from confluent_kafka import Consumer, TopicPartition

    consumer = Consumer({"bootstrap.servers": at, "group.id": "judge", "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    message = consumer.poll(LIMIT_S)
    consumer.close()
    return message and message.value().decode()


def _copy_a_file(broker, folder):
    from confluent_kafka.admin import AclOperation as Op, ResourceType as Type

    group = [("connect", Type.GROUP, "connect", Op.READ)]
    topics = [("connect", Type.TOPIC, "connect-", op) for op in (Op.CREATE, Op.READ, Op.WRITE, Op.DESCRIBE_CONFIGS)]
    allow(broker.open, [*topics, ("connect", Type.TRANSACTIONAL_ID, "connect-", Op.WRITE)], "PREFIXED")
    with Worker(broker, folder) as worker:
        # The worker needs another minute to exit.
        failed = "GroupAuthorizationException: Not authorized to access group: connect"
        _until("the worker's failure without its group", lambda: failed in worker.log.read_text())
    print("without GROUP connect: the worker ends with GroupAuthorizationException", flush=True)
    allow(broker.open, group)
    source = folder / "source"
    source.write_text("a line\n")
    config = {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines", "tasks.max": "1"}

    def failure():
        tasks = (worker.call("GET", "/connectors/source/status") or {}).get("tasks")
        return tasks and tasks[0].get("trace")

    with Worker(broker, folder) as worker:
        _until("a connector", lambda: worker.call("PUT", "/connectors/source/config", config))
        trace = _until("the task's failure", failure)
        if "authoriz" not in trace.lower():
            raise AssertionError(f"the task fails for another reason: {trace}")
        print("without TOPIC lines: the task fails with", trace.splitlines()[0], flush=True)
        allow(broker.open, [("connect", Type.TOPIC, "lines", Op.WRITE)])
        _until("a restart", lambda: worker.call("POST", "/connectors/source/restart?includeTasks=true"))
        if (line := _first_record(broker.open, "lines")) != "a line":
            raise AssertionError(f"the topic has {line}, and the task says {failure()}")


def connect(broker, folder):
    """A worker copies a file to a topic, at first without permission."""
    create_users(broker.open, ["connect"], PASSWORD)
    create_topics(broker.open, ["lines"])
    start = time.monotonic()
    try:
        _copy_a_file(broker, folder)
    except (AssertionError, subprocess.TimeoutExpired) as error:
        log = (folder / "worker.log").read_text().splitlines()
        return _report("Kafka Connect", start, "\n".join(["", str(error), *log[-12:]]))
    return _report("Kafka Connect", start)


ALL = {"streams": streams, "connect": connect}
