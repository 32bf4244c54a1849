"""A mock of a chat webhook and of many Alertmanagers, which differ in the first part of their path."""

import http.server
import json
import threading
import time
from datetime import datetime
from pathlib import Path
from typing import Any


class Destinations(http.server.ThreadingHTTPServer):
    """Appends every request to `log`."""

    request_queue_size = 128

    def __init__(self, port: int, log: Path) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url, self.log = f"http://127.0.0.1:{port}", log
        self.lock = threading.Lock()
        self.alerts: dict[str, dict[str, Any]] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def receive(self, destination: str, body: Any) -> None:
        with self.lock, self.log.open("a") as log:
            log.write(json.dumps({"at": time.time(), "destination": destination, "body": body}) + "\n")
            for alert in body if isinstance(body, list) else []:
                identity = json.dumps([destination, alert["labels"]], sort_keys=True)
                self.alerts[identity] = alert | {"destination": destination}

    def list_firing(self) -> list[dict[str, Any]]:
        with self.lock:
            alerts = list(self.alerts.values())
        return [
            {key: alert[key] for key in ("destination", "labels", "annotations", "startsAt")}
            for alert in alerts
            if datetime.fromisoformat(alert["endsAt"]).timestamp() > time.time()
        ]


class Handler(http.server.BaseHTTPRequestHandler):
    server: Destinations

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.receive(self.path.split("/")[1], body)
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, format: str, *arguments: object) -> None:
        """Keeps requests out of the scorecard's output."""
