#!/usr/bin/env python3
"""Starts object stores on the loopback interface: MinIO, Garage, Azurite, or a folder.

    with STORES["minio"]() as store, Broker({"remote.storage.url": store.url}) as broker: ...

Inside the block the environment has the store's endpoint and credentials, for Ringlog and for rclone's remote `store:`.
The programs come from the PATH, or else from conda-forge; Azurite comes from npm. `stores.py --install [PROGRAM...]`
only installs them.
"""

import base64
import email.utils
import hashlib
import hmac
import http.client
import os
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.parse
from pathlib import Path

sys.dont_write_bytecode = True
from cluster import ROOT, reserve_ports, wait_for
from credentials import Authority

PACKAGES = {"minio": "minio-server", "garage": "garage", "rclone": "rclone"}
BUCKET, PLACE, REGION = "ringlog", "place", "us-east-1"
KAFKA_VERSION = "4.4.0"
AZURITE_VERSION = "3.35.0"


def program(name):
    """Returns the path of a program. Ends the script as skipped if there is no means to install it."""
    if name == "azurite":
        return _azurite()
    prefix = ROOT / "target/tools" / name
    if found := shutil.which(name) or shutil.which(name, path=prefix / "bin"):
        return found
    if not shutil.which("micromamba"):
        print(f"SKIPPED: neither {name} nor micromamba is installed")
        sys.exit(0)
    subprocess.run(["micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--channel", "conda-forge",
                    PACKAGES[name]], check=True, stdout=subprocess.DEVNULL)
    return str(prefix / "bin" / name)


def _azurite():
    prefix = ROOT / f"target/tools/azurite-{AZURITE_VERSION}"
    if not (binary := prefix / "node_modules/.bin/azurite-blob").exists():
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", prefix,
                        f"azurite@{AZURITE_VERSION}"], check=True)
    return str(binary)


def kafka_settings(folder):
    """Lets Apache Kafka use a folder as its store, with the plug-in of its own tests."""
    jar = ROOT / f"target/tools/tiered/kafka-storage-{KAFKA_VERSION}-test-fixtures.jar"
    if not jar.exists():
        subprocess.run(["mvn", "-q", "-B", "dependency:copy", f"-DoutputDirectory={jar.parent}",
                        f"-Dartifact=org.apache.kafka:kafka-storage:{KAFKA_VERSION}:jar:test-fixtures"], check=True)
    manager, topic = "remote.log.storage.manager.class", "rlmm.config.remote.log.metadata.topic"
    return {"remote.log.storage.system.enable": "true", f"{manager}.path": jar, "rsm.config.dir": folder,
            f"{manager}.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
            "remote.log.metadata.manager.listener.name": "PLAINTEXT", f"{topic}.replication.factor": 1,
            f"{topic}.min.isr": 1, f"{topic}.num.partitions": 1, "remote.log.manager.task.interval.ms": 500,
            "log.initial.task.delay.ms": 1000}


class Folder:
    """A `file://` store. In all stores, the names of objects are relative to `url`."""

    def __enter__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="ringlog-store."))
        self.url = f"file://{self.folder}"
        return self

    def __exit__(self, kind, *_):
        _remove(self.folder, kind)

    def names(self, folder):
        return [f"{folder}/{path.name}" for path in self.folder.glob(f"{folder}/*") if "#" not in path.name]

    def get(self, name):
        """Returns None if the object is missing."""
        try:
            return (self.folder / name).read_bytes()
        except FileNotFoundError:
            return None

    def put(self, name, content):
        (self.folder / "new").write_bytes(content)
        (self.folder / "new").replace(self.folder / name)

    def delete(self, name):
        (self.folder / name).unlink()


def _remove(folder, failure):
    if failure and os.environ.get("KEEP"):
        print(f"kept: {folder}", file=sys.stderr)
    else:
        shutil.rmtree(folder)


class Server:
    """An S3 server with one bucket. It can be killed and started again."""

    url, scheme = f"s3://{BUCKET}/{PLACE}", "http"
    secret_variable = "AWS_SECRET_ACCESS_KEY"

    def __init__(self):
        self.binary, self.port, self.process = program(self.name), reserve_ports(), None
        self.address, self.key, self.secret = f"127.0.0.1:{self.port}", f"GK{secrets.token_hex(12)}", secrets.token_hex(32)

    def __enter__(self):
        self.folder, self.outer = Path(tempfile.mkdtemp(prefix="ringlog-store.")), dict(os.environ)
        # The user's own settings must not lead a test to a real cloud.
        for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_"))]:
            del os.environ[name]
        self.export()
        try:
            self.start()
            self.create_bucket()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, kind, *_):
        self.kill()
        os.environ.clear()
        os.environ.update(self.outer)
        _remove(self.folder, kind)

    def export(self):
        rclone = {"TYPE": "s3", "PROVIDER": "Other", "ENV_AUTH": "true", "ENDPOINT": f"{self.scheme}://{self.address}"}
        os.environ.update({f"RCLONE_CONFIG_STORE_{name}": value for name, value in rclone.items()},
                          AWS_ACCESS_KEY_ID=self.key, AWS_SECRET_ACCESS_KEY=self.secret, AWS_REGION=REGION,
                          AWS_ENDPOINT_URL=f"{self.scheme}://{self.address}", NO_PROXY="127.0.0.1")

    def start(self):
        def answers():
            assert self.process.poll() is None, f"{self.name} has ended:\n{(self.folder / 'log').read_text()[-2000:]}"
            try:
                return self.request("GET", "/")[0] < 500
            except OSError:
                return False
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(self.command(), stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        wait_for(f"{self.name} has started", answers, 120)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def connect(self):
        return http.client.HTTPConnection(self.address, timeout=60)

    def request(self, method, path, query=None, body=b""):
        """Returns the status and the body. The request has a signature of AWS's version 4."""
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        query = urllib.parse.urlencode(sorted((query or {}).items()), quote_via=urllib.parse.quote)
        headers = {"host": self.address, "x-amz-content-sha256": digest, "x-amz-date": now}
        signed, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
        canonical = "\n".join([method, path, query, *map(":".join, headers.items()), "", signed, digest])
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])
        signature = f"AWS4{self.secret}".encode()
        for part in (*scope.split("/"), text):
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (f"AWS4-HMAC-SHA256 Credential={self.key}/{scope}, SignedHeaders={signed}, "
                                    f"Signature={signature.hex()}")
        return self.send(method, path, query, body, headers)

    def send(self, method, path, query, body, headers):
        connection = self.connect()
        try:
            connection.request(method, f"{path}?{query}".rstrip("?"), body, headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def demand(self, *request, **more):
        status, body = self.request(*request, **more)
        assert status < 300, f"{request}: {status} {body}"
        return body.decode()

    def names(self, folder):
        names, query = [], {"list-type": 2, "prefix": f"{PLACE}/{folder}/"}
        while True:
            page = self.demand("GET", f"/{BUCKET}", query)
            names += re.findall(f"<Key>{PLACE}/(.*?)</Key>", page)
            if "<IsTruncated>true" not in page:
                return names
            query["start-after"] = f"{PLACE}/{names[-1]}"

    def get(self, name):
        status, body = self.request("GET", f"/{BUCKET}/{PLACE}/{name}")
        assert status in (200, 404), f"{name}: {status} {body}"
        return body if status == 200 else None

    def put(self, name, content):
        self.demand("PUT", f"/{BUCKET}/{PLACE}/{name}", body=content)

    def delete(self, name):
        self.demand("DELETE", f"/{BUCKET}/{PLACE}/{name}")


class Minio(Server):
    name = "minio"

    def command(self):
        return ["env", f"MINIO_ROOT_USER={self.key}", f"MINIO_ROOT_PASSWORD={self.secret}", "MINIO_UPDATE=off",
                "MINIO_CALLHOME_ENABLE=off", "MINIO_BROWSER=off", "MINIO_PROMETHEUS_AUTH_TYPE=public",
                f"HOME={self.folder}", self.binary, "server", "--quiet", "--address", self.address, self.folder / "data"]

    def create_bucket(self):
        wait_for("MinIO has created the bucket", lambda: self.request("PUT", f"/{BUCKET}")[0] == 200)

    def requests(self):
        """MinIO's own counts since its start, by names such as PutObject."""
        text = self.demand("GET", "/minio/metrics/v3/api/requests")
        found = re.findall(r'^minio_api_requests_total\{.*name="(\w+)".*\} (\S+)$', text, re.M)
        return {name: int(float(count)) for name, count in found}


class MinioWithTls(Minio):
    scheme = "https"

    def command(self):
        if not (folder := self.folder / "certificates").exists():
            folder.mkdir()
            authority = Authority(folder)
            _, begin, rest = authority.issue("private").read_text().partition("-----BEGIN CERTIFICATE")
            (folder / "public.crt").write_text(begin + rest)
            os.environ["SSL_CERT_FILE"] = str(authority.certificate)
        return [*super().command(), "--certs-dir", folder]

    def connect(self):
        return http.client.HTTPSConnection(self.address, timeout=60, context=ssl.create_default_context())


class Garage(Server):
    name = "garage"

    def command(self):
        (self.folder / "garage.toml").write_text(f"""
            metadata_dir = "{self.folder}/meta"
            data_dir = "{self.folder}/data"
            db_engine = "sqlite"
            replication_factor = 1
            compression_level = "none"
            rpc_bind_addr = "127.0.0.1:{self.port + 1}"
            rpc_public_addr = "127.0.0.1:{self.port + 1}"
            rpc_secret = "{self.secret}"
            [s3_api]
            s3_region = "{REGION}"
            api_bind_addr = "{self.address}"
        """)
        return ["env", "RUST_LOG=warn", self.binary, "-c", self.folder / "garage.toml", "server"]

    def create_bucket(self):
        def garage(*words):
            done = subprocess.run([self.binary, "-c", self.folder / "garage.toml", *words], capture_output=True, text=True)
            assert done.returncode == 0, done.stderr
            return done.stdout
        garage("layout", "assign", "--zone", "here", "--capacity", "100G", garage("node", "id", "--quiet")[:16])
        garage("layout", "apply", "--version", "1")
        garage("key", "import", "--yes", self.key, self.secret)
        garage("bucket", "create", BUCKET)
        garage("bucket", "allow", "--read", "--write", BUCKET, "--key", self.key)


class Azurite(Server):
    """Microsoft's emulator of Azure Blob Storage. The bucket is a container, and the key is the name of the account."""

    name, url, secret_variable = "azurite", f"az://{BUCKET}/{PLACE}", "AZURE_STORAGE_ACCOUNT_KEY"

    def __init__(self):
        super().__init__()
        self.key = "account"

    def export(self):
        endpoint = f"http://{self.address}/{self.key}"
        rclone = {"TYPE": "azureblob", "ACCOUNT": self.key, "KEY": self.secret, "ENDPOINT": endpoint}
        os.environ.update({f"RCLONE_CONFIG_STORE_{name}": value for name, value in rclone.items()},
                          AZURE_STORAGE_ACCOUNT_NAME=self.key, AZURE_STORAGE_ACCOUNT_KEY=self.secret,
                          AZURE_STORAGE_ENDPOINT=endpoint, NO_PROXY="127.0.0.1")

    def command(self):
        return ["env", f"AZURITE_ACCOUNTS={self.key}:{self.secret}", self.binary, "--silent", "--disableTelemetry",
                "--skipApiVersionCheck", "--blobHost", "127.0.0.1", "--blobPort", str(self.port), "--location", self.folder]

    def create_bucket(self):
        self.demand("PUT", f"/{BUCKET}", {"restype": "container"})

    def request(self, method, path, query=None, body=b""):
        """Returns the status and the body. The request is signed with Azure's scheme SharedKey."""
        path, query = f"/{self.key}{path}", sorted((query or {}).items())
        headers = {"x-ms-blob-type": "BlockBlob", "x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        # The signature has a line for each of eleven standard headers. Only the third, Content-Length, is sent.
        text = "\n".join([method, "", "", str(len(body) or ""), *[""] * 8, *map(":".join, headers.items()),
                          f"/{self.key}{path}", *map(":".join, query)])
        signature = base64.b64encode(hmac.digest(base64.b64decode(self.secret), text.encode(), "sha256")).decode()
        headers["authorization"] = f"SharedKey {self.key}:{signature}"
        return self.send(method, path, urllib.parse.urlencode(query), body, headers)

    def names(self, folder):
        names, query = [], {"restype": "container", "comp": "list", "prefix": f"{PLACE}/{folder}/"}
        while True:
            page = self.demand("GET", f"/{BUCKET}", query)
            names += re.findall(f"<Name>{PLACE}/(.*?)</Name>", page)
            if not (marker := re.search("<NextMarker>([^<]+)", page)):
                return names
            query["marker"] = marker[1]


STORES = {"minio": Minio, "minio-tls": MinioWithTls, "garage": Garage, "azurite": Azurite, "folder": Folder}

if __name__ == "__main__":
    if sys.argv[1:2] != ["--install"]:
        sys.exit(__doc__)
    for wanted in sys.argv[2:] or PACKAGES:
        program(wanted)
