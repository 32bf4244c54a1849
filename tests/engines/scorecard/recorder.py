"""Saves what a relay forwards, in the format of `quorate replay-otlp`."""

import gzip
import http.server
import json
import threading
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any


class Recorder(http.server.ThreadingHTTPServer):
    """A server that a relay treats as one more replica."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{port}"
        self.requests: list[tuple[dict[str, Any], bytes]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        # While the thread polls the socket, closing it does not free the port for the next engine.
        self.shutdown()
        self.server_close()

    def save(self, path: Path, metrics: Collection[str], kept_millis: int) -> int:
        """Writes the requests with one of these metrics that arrived in the first `kept_millis` of a window.

        Returns the arrival time of the first.
        """
        names = [name.encode() for name in metrics]
        requests = [(head, body) for head, body in self.requests if any(name in body for name in names)]
        requests = [(head, body) for head, body in requests if head["received_at_ms"] % 10_000 < kept_millis]
        start: int = requests[0][0]["received_at_ms"]
        with gzip.GzipFile(path, "wb", mtime=0) as file:
            file.write(b'{"format": "quorate-otlp-recording/1"}\n')
            for number, (head, body) in enumerate(requests):
                counted = {"n": number, "received_at_ms": head["received_at_ms"] - start, "bytes": len(body)}
                file.write(json.dumps(head | counted).encode() + b"\n" + body)
        return start


class Handler(http.server.BaseHTTPRequestHandler):
    server: Recorder
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        head = {
            "received_at_ms": int(time.time() * 1000),
            "path": self.path,
            "content_type": self.headers["Content-Type"],
            "content_encoding": None,
        }
        is_compressed = self.headers["Content-Encoding"] == "gzip"
        self.server.requests.append((head, gzip.decompress(body) if is_compressed else body))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *arguments: object) -> None:
        """Keeps requests out of the scorecard's output."""
