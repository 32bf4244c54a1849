"""The part of Airflow that one team's path uses: its login, its DAGs and pools, and its metrics.

`just scorecard` follows the same path with a real Airflow, which takes too long for CI.
"""

import contextlib
import http.server
import json
import threading
import time
import urllib.parse
from typing import Any

from rig import HTTP_ERRORS, post_json

PASSWORD = "correct horse"


class Airflow(http.server.ThreadingHTTPServer):
    """Every run of the DAG `broken` fails, once a second."""

    def __init__(self, port: int, metrics_url: str, dags: list[str]) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url, self.metrics_url = f"http://127.0.0.1:{port}", metrics_url
        state = {"is_paused": False, "is_stale": False, "has_import_errors": False}
        self.objects: dict[str, dict[str, dict[str, Any]]] = {
            "dags": {dag: {"dag_id": dag, **state} for dag in dags},
            "pools": {"extract": {"name": "extract", "slots": 4, "include_deferred": False}},
        }
        for task in (self.serve_forever, self.export):
            threading.Thread(target=task, daemon=True).start()

    def is_paused(self, dag: str) -> bool:
        return bool(self.objects["dags"][dag]["is_paused"])

    def export(self) -> None:
        while True:
            time.sleep(1)
            failed = {"dag_id": "broken", "run_type": "scheduled"}
            samples: list[dict[str, object]] = [
                {"name": "airflow.scheduler_heartbeat", "kind": "increase", "value": 1},
                {"name": "airflow.dagrun.duration.failed", "kind": "increase", "attributes": failed}
                | {"value": int(not self.is_paused("broken"))},
            ]
            samples = [sample | {"at_ms": int(time.time() * 1000)} for sample in samples]
            with contextlib.suppress(*HTTP_ERRORS):
                post_json(f"{self.metrics_url}/v1/samples", {"source": "airflow", "samples": samples}, 2)


class Handler(http.server.BaseHTTPRequestHandler):
    server: Airflow

    def answer(self) -> tuple[int, object]:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}")
        url = urllib.parse.urlsplit(self.path)
        if url.path == "/auth/token":
            return (201, {"access_token": "token"}) if body["password"] == PASSWORD else (401, {})
        if url.path == "/api/v2/version":
            return 200, {"version": "3.3.2"}
        if self.headers["Authorization"] != "Bearer token":
            return 401, {}
        match url.path.removeprefix("/api/v2/").split("/"):
            case [kind] if kind in self.server.objects:
                objects = list(self.server.objects[kind].values())
                offset = int(urllib.parse.parse_qs(url.query).get("offset", ["0"])[0])
                return 200, {kind: objects[offset:], "total_entries": len(objects)}
            case [kind, name] if name in self.server.objects.get(kind, {}):
                self.server.objects[kind][name] |= body
                return 200, self.server.objects[kind][name]
        return 404, {}

    def do_GET(self) -> None:
        status, document = self.answer()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        # The test kills the agent, which may be waiting for this.
        with contextlib.suppress(ConnectionError):
            self.wfile.write(json.dumps(document).encode())

    def do_POST(self) -> None:
        self.do_GET()

    def do_PATCH(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *arguments: object) -> None:
        """Keeps requests out of the test's output."""
