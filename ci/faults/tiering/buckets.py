"""A proxy gives a store the habits of Amazon S3. It demands checksums as a bucket with Object Lock does, answers SlowDown, and
is silent during listings as a bucket with millions of delete markers is."""

import http.server
import os
import shutil
import threading
import time
from typing import Any

from cluster import Broker, wait_for
from common import arguments, flags, quick, ringlog, store_command
from stores import STORES, Server
from topics import Topic

NO_CHECKSUM = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"


class Proxy(http.server.ThreadingHTTPServer):
    def __init__(self, store: Server) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.store, self.throttled_until, self.silent_listings = store, 0.0, 0


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Proxy

    def log_message(self, *_: object) -> None:
        pass

    def answer(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, code: str, message: str) -> None:
        self.answer(status, [], f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

    def forward(self) -> None:
        proxy, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if time.monotonic() < proxy.throttled_until:
            return self.refuse(503, "SlowDown", "Please reduce your request rate.")
        if self.command == "PUT" and not any(name.lower().startswith("x-amz-checksum-") for name in self.headers):
            return self.refuse(400, "InvalidRequest", NO_CHECKSUM)
        if "list-type" in self.path and proxy.silent_listings > 0:
            time.sleep(40)
            proxy.silent_listings -= 1
        connection = proxy.store.connect()
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        self.answer(response.status, response.getheaders(), response.read())
        connection.close()

    do_GET = do_PUT = do_DELETE = forward


def main() -> None:
    args = arguments(__doc__, throttled_seconds=120)
    new_store: Any = STORES[args.store]
    with new_store() as store, Proxy(store) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{proxy.server_port}"
        with Broker(quick(store)) as broker:
            store_command(store, "check")
            topic = Topic(broker.address, "orders").write(3000).cold()
            topic.check()
            print("== a bucket with Object Lock takes the uploads")
            broker.kill()
            shutil.rmtree(broker.data)
            proxy.silent_listings = 2
            assert "no answer" in store_command(store, "verify")
            print("== a listing may be silent for longer than other requests")
            proxy.throttled_until = time.monotonic() + args.throttled_seconds
            assert "SlowDown" in ringlog("restore", "--yes", "--take-over", "--data-dir", broker.data, *flags(broker.settings))
            broker.start()
            wait_for("the cluster is restored", lambda: "the cluster is restored" in broker.log.read_text())
            topic.check()
            print(f"== a restore outlasts {args.throttled_seconds} s of throttling")


if __name__ == "__main__":
    main()
