"""The tests of ci/ops/schemas/run."""

import base64
import contextlib
import datetime
import decimal
import http.server
import importlib
import json
import os
import shutil
import ssl
import subprocess
import sys
import sysconfig
import threading
import urllib.error
import urllib.parse
import urllib.request
import uuid
from pathlib import Path

from cluster import RINGLOG, Broker, reserve_ports, wait_for
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from credentials import Authority
from registries import karapace_variables

HERE = Path(__file__).parent
PORT = reserve_ports()
CONSOLE, REGISTRY, FRONT = f"127.0.0.1:{PORT + 1}", f"127.0.0.1:{PORT + 2}", f"https://127.0.0.1:{PORT + 3}"
LOGIN = "reader:hush-hush"
KARAPACE = shutil.which("karapace")


class Front(http.server.BaseHTTPRequestHandler):
    """Adds TLS and a login to the registry, counts the requests, and hangs on demand."""

    requests, answers = 0, threading.Event()

    def do_GET(self):
        Front.requests += 1
        Front.answers.wait()
        status, body = 401, b"{}"
        if self.headers["Authorization"] == f"Basic {base64.b64encode(LOGIN.encode()).decode()}":
            try:
                status, body = 200, urllib.request.urlopen(f"http://{REGISTRY}{self.path}").read()
            except urllib.error.HTTPError as error:
                status, body = error.code, error.read()
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve_front(certificate):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", PORT + 3), Front)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    Front.answers.set()
    threading.Thread(target=server.serve_forever, daemon=True).start()


@contextlib.contextmanager
def running_registry(broker):
    client = SchemaRegistryClient({"url": f"http://{REGISTRY}", "max.retries": 0})
    if not KARAPACE:
        yield client
        return
    environment = {**os.environ, **karapace_variables(broker.address, PORT + 2)}
    log = broker.folder / "registry.log"
    process = subprocess.Popen([KARAPACE], env=environment, stdout=log.open("w"), stderr=subprocess.STDOUT)

    def takes_schemas():
        assert process.poll() is None, log.read_text()
        with contextlib.suppress(Exception):
            return client.register_schema("first", Schema('"long"', "AVRO"))
    try:
        wait_for("the registry takes schemas", takes_schemas, 120, pause=0.5)
        yield client
    finally:
        process.kill()
        process.wait()


def messages(topic, **parameters):
    query = urllib.parse.urlencode({"topic": topic, "from": "oldest", "limit": 500, **parameters})
    return json.load(urllib.request.urlopen(f"http://{CONSOLE}/api/messages?{query}"))


def long(number):
    """Avro's encoding of a number that isn't negative."""
    number, encoded = number << 1, b""
    while number > 127:
        number, encoded = number >> 7, encoded + bytes([number & 127 | 128])
    return encoded + bytes([number])


def record(name, /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


class Tests:
    def __init__(self, broker, registry, properties):
        self.broker, self.registry, self.properties = broker, registry, properties
        self.producer = Producer({"bootstrap.servers": broker.address})

    def write(self, topic, values, key=None, headers=None):
        for value in values:
            self.producer.produce(topic, value, key, headers=headers)
        assert self.producer.flush(60) == 0

    def serialize(self, topic, key, value):
        """The key and the value are each a serializer and its input."""
        headers = []
        key, value = (serializer(it, SerializationContext(topic, field, headers))
                      for (serializer, it), field in ((key, MessageField.KEY), (value, MessageField.VALUE)))
        self.write(topic, [value], key, headers)

    def prefix(self, subject, schema, kind="AVRO"):
        text = schema if kind == "PROTOBUF" else json.dumps(schema)
        return b"\0" + self.registry.register_schema(subject, Schema(text, kind)).to_bytes(4, "big")

    def consume(self, topic, *flags):
        """Returns the lines and the notes."""
        command = [RINGLOG, "consume", topic, "-e", "-b", self.broker.address, "--command-config", self.properties]
        done = subprocess.run([*command, *flags], capture_output=True, timeout=120)
        assert done.returncode == 0 and b"hush" not in done.stdout + done.stderr, done.stderr
        return done.stdout.splitlines(), done.stderr.decode()

    def expect(self, topic, kind, key, value):
        """The only record of the topic looks the same everywhere."""
        (line,), notes = self.consume(topic, "--json")
        printed = json.loads(line)
        assert (printed["key"], printed["value"], notes) == (key, value, ""), (printed, notes)
        (line,), _ = self.consume(topic, "--show", "key")
        assert [json.loads(field) for field in line.split(b"\t")] == [key, value], line
        (shown,) = messages(topic)["messages"]
        assert [json.loads(shown[part]["decoded"]) for part in ("key", "value")] == [key, value], shown
        assert (shown["value"]["schema_type"], shown["value"]["schema_id"]) == (kind, printed["value_schema_id"])
        return printed

    def avro(self, topic="avro", conf=None):
        def logical(kind, name, **more):
            return {"type": kind, "logicalType": name, **more}
        self.prefix("customer", record("crm.Customer", name="string", born=logical("int", "date")))
        order = record("shop.Order", id=logical("string", "uuid"), customer="crm.Customer", coupon=["null", "string"],
                       total=logical("bytes", "decimal", precision=9, scale=2), big="long",
                       placed=logical("long", "timestamp-micros"),
                       state={"type": "enum", "name": "State", "symbols": ["NEW", "SHIPPED"]})
        schema = Schema(json.dumps(order), "AVRO", [SchemaReference("crm.Customer", "customer", 1)])
        same = {"coupon": "größer", "big": 2**63 - 1, "state": "SHIPPED"}
        value = {"id": uuid.UUID(int=7), "customer": {"name": "Ada", "born": datetime.date(1815, 12, 10)},
                 "total": decimal.Decimal("-19.90"), **same,
                 "placed": datetime.datetime(2026, 1, 31, 8, 0, 0, 123456, datetime.timezone.utc)}
        self.serialize(topic, (AvroSerializer(self.registry, '"string"', conf=conf), "ada"),
                       (AvroSerializer(self.registry, schema, conf=conf), value))
        return self.expect(topic, "Avro", "ada", {
            "id": str(uuid.UUID(int=7)), "customer": {"name": "Ada", "born": "1815-12-10"}, "total": "-19.90",
            "placed": "2026-01-31T08:00:00.123456Z", **same})

    def protobuf(self, topic="protobuf", conf=None):
        packages = sysconfig.get_path("purelib")
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{HERE}", f"-I{packages}",
                        f"--python_out={self.broker.folder}", "order.proto", "customer.proto"], check=True)
        sys.path.append(str(self.broker.folder))
        shop = importlib.import_module("order_pb2")

        def typed(message):
            return ProtobufSerializer(type(message), self.registry, dict(conf or {})), message
        order = shop.Order(order_id=7, customer={"name": "Ada"}, placed={"seconds": 60}, stock={"lamp": 3},
                           total={"currency_code": "EUR", "units": 19}, lines=[{"article": "lamp"}])
        self.serialize(topic, typed(shop.OrderKey(id=7)), typed(order))
        # Karapace stores the serializer's descriptor as a text in which the map is a list of entries.
        stock = [{"key": "lamp", "value": 3}] if KARAPACE else {"lamp": 3}
        self.expect(topic, "Protobuf", {"id": 7}, {
            "order_id": "7", "customer": {"name": "Ada"}, "placed": "1970-01-01T00:01:00Z", "stock": stock,
            "total": {"currency_code": "EUR", "units": "19", "nanos": 0}, "lines": [{"article": "lamp"}], "state": "NEW"})
        # With use.latest.version, the serializer fails on nested types.
        if conf:
            return
        self.serialize(f"{topic}-nested", typed(shop.OrderKey()), typed(order.lines[0]))
        self.expect(f"{topic}-nested", "Protobuf", {"id": 0}, {"article": "lamp"})

    def json_schema(self):
        serializer = JSONSerializer(json.dumps({"title": "Any", "type": "object"}), self.registry)
        self.serialize("json", (serializer, {"id": 7}), (serializer, {"total": 19.9}))
        self.expect("json", "JSON Schema", {"id": 7}, {"total": 19.9})

    def guids_in_headers(self):
        if KARAPACE:
            return print("Karapace has no GUIDs")
        for old, new in (("avro", "avro-guid"), ("protobuf", "protobuf-guid")):
            for part in ("key", "value"):
                # The serializers take the GUID from the latest version of their subject.
                schema = self.registry.get_latest_version(f"{old}-{part}").schema
                self.registry.register_schema(f"{new}-{part}", schema)
        self.registry.clear_caches()
        conf = {"schema.id.serializer": header_schema_id_serializer, "auto.register.schemas": False,
                "use.latest.version": True}
        uuid.UUID(self.avro("avro-guid", dict(conf))["value_schema_id"])
        self.protobuf("protobuf-guid", conf)

    def search_and_raw_bytes(self):
        assert [len(messages("avro", value=text)["messages"]) for text in ("SHIPPED", "-19.90", "NEW")] == [1, 1, 0]
        (line,), _ = self.consume("avro", "--json", "--raw")
        (exported,) = messages("avro", export="true", value="SHIPPED")["messages"]
        assert exported["value"] == json.loads(line)["value"] and base64.b64decode(exported["value"]["base64"])[0] == 0

    def hostile_records(self):
        decimals = self.prefix("decimals", {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2})
        self.write("hostile", [
            self.prefix("list", record("Node", next=["null", "Node"])) + b"\2" * 500_000,
            self.prefix("nulls", {"type": "array", "items": "null"}) + long(2**40),
            self.prefix("text", "string") + long(2**40),
            decimals + long(1) + b"\7",
        ])
        shown = [it["value"] for it in messages("hostile")["messages"]]
        assert all(it["note"] and not it["decoded"] and it["hex"] for it in shown[:-1]), [it["note"] for it in shown]
        assert shown[-1]["decoded"] == '"0.07"', [it["note"] for it in shown]
        lines, notes = self.consume("hostile", "--json")
        assert [json.loads(line).get("value_note") for line in lines] == [it["note"] for it in shown], notes
        children = list(Path(f"/proc/{self.broker.process.pid}/task").glob("*/children"))
        wait_for("the idle parser ends", lambda: not any(it.exists() and it.read_text() for it in children), 90, pause=1)
        assert self.broker.is_alive()

    def registry_that_hangs_or_refuses(self):
        self.write("later", [self.prefix("later", record("Later", n="int")) + b"\2"] * 100)
        for flags, why in ((["-X", "schema.registry.basic.auth.user.info=reader:hush"], "rejects the user"),
                           (["-X", "schema.registry.ssl.truststore.location="], "certificate"),
                           (["--schema-registry", f"http://{CONSOLE}"], "Check schema.registry.url")):
            lines, notes = self.consume("later", *flags)
            assert why in notes and notes.count("\n") == 1 and lines == self.consume("later", "--raw")[0], notes
        before = Front.requests
        Front.answers.clear()
        shown = [it["value"] for it in messages("later")["messages"]]
        assert len(shown) == 100 and all("timed out" in it["note"] and it["hex"] for it in shown), shown[0]
        assert messages("later", value='"n"')["undecoded"] and messages("avro")["messages"][0]["value"]["decoded"]
        assert Front.requests - before <= 2
        Front.answers.set()
        wait_for("the console asks again", lambda: messages("later")["messages"][0]["value"]["decoded"], pause=1)

    def numbers_that_begin_with_zero(self):
        self.write("numbers", [(2**40 + (nth << 24)).to_bytes(8, "big") for nth in range(500)])
        before = Front.requests
        assert not any(it["value"]["decoded"] for it in messages("numbers")["messages"])
        lines, _ = self.consume("numbers", "--json")
        assert len(lines) == 500 and not any(b"value_schema_id" in line for line in lines)
        assert Front.requests - before < 200, Front.requests - before

    def secrets(self):
        page = urllib.request.urlopen(f"http://{CONSOLE}/api/broker?id=1").read().decode()
        assert FRONT in page and "hush" not in page + self.broker.log.read_text()


def main():
    broker = Broker({"admin.listen": CONSOLE, "shards": 1}, PORT)
    authority = Authority(broker.folder)
    serve_front(authority.issue("registry"))
    settings = {"schema.registry.url": FRONT, "schema.registry.ssl.truststore.location": authority.certificate}
    broker.settings |= {**settings, "schema.registry.basic.auth.user.info": LOGIN}
    if not KARAPACE:
        broker.settings["schema.registry.listener"] = REGISTRY
    properties = broker.folder / "client.properties"
    properties.touch(0o600)
    properties.write_text("".join(f"{key}={value}\n" for key, value in {**settings, "basic.auth.user.info": LOGIN}.items()))
    with broker, running_registry(broker) as registry:
        tests = Tests(broker, registry, properties)
        for test in (tests.avro, tests.protobuf, tests.json_schema, tests.guids_in_headers, tests.search_and_raw_bytes,
                     tests.hostile_records, tests.registry_that_hangs_or_refuses, tests.numbers_that_begin_with_zero,
                     tests.secrets):
            print("==", test.__name__.replace("_", " "), flush=True)
            test()
        broker.stop()
    print("ok, with", "Karapace" if KARAPACE else "the broker's own registry")


if __name__ == "__main__":
    main()
