"""Runs `quorate scan` on the responses that record.py recorded from a real Airflow, and checks the verdicts.

Every time in the responses is shifted to the present, so the verdicts do not depend on today's date.
"""

import argparse
import contextlib
import dataclasses
import gzip
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

RECORDING = Path(__file__).with_name("airflow.jsonl.gz")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")
# The body of this request has the password, so it is not recorded.
LOGIN_PATH = "/auth/token"
EXIT_UNWELL = 3
# Each DAG's status, one of its reasons, and a part of its cause.
EXPECTED = {
    "orders_export": ("page", "overdue", "ValueError: no rows"),
    "inventory_sync": ("page", "overdue", ""),
    "churn_features": ("page", "overdue", "gpu"),
    "warehouse_backup": ("warning", "failed", "exit code 7"),
    "ad_spend_import": ("warning", "flaky", ""),
    "finance_report": ("warning", "not_loading", "ModuleNotFoundError"),
    "clickstream_load": ("well", "", ""),
    "customer_dimensions": ("well", "", ""),
    "exchange_rates": ("well", "", ""),
    "weekly_forecast": ("well", "", ""),
}

# Takes a request's method, path, headers and body. Returns the response's status and body.
Responder = Callable[[str, str, dict[str, str], bytes], tuple[int, str]]


@dataclasses.dataclass(frozen=True)
class Exchange:
    method: str
    path: str
    body: str
    status: int
    response: str


class Recording:
    """The recorded responses, as if they had been recorded within the last minute."""

    def __init__(self) -> None:
        header, *lines = map(json.loads, gzip.decompress(RECORDING.read_bytes()).splitlines())
        self.version: str = header["airflow"]
        self.unrecorded: set[str] = set()
        # Whole minutes keep the due times on the minute.
        self._shift = timedelta(minutes=(time.time() - header["recorded_at_seconds"]) // 60)
        self._responses = {}
        for exchange in (Exchange(**line) for line in lines):
            path = self._shift_times(urllib.parse.unquote(exchange.path))
            key = request_key(exchange.method, path, exchange.body)
            self._responses[key] = exchange.status, self._shift_times(exchange.response)

    def _shift_times(self, text: str) -> str:
        return TIME.sub(lambda match: (datetime.fromisoformat(match[0]) + self._shift).isoformat(), text)

    def respond(self, method: str, path: str, _headers: dict[str, str], body: bytes) -> tuple[int, str]:
        key = request_key(method, urllib.parse.unquote(path), "" if path == LOGIN_PATH else body.decode())
        if key not in self._responses:
            self.unrecorded.add(key)
        return self._responses.get(key, (404, '{"detail": "not recorded"}'))


def request_key(method: str, path: str, body: str) -> str:
    """Identifies a request without the times in its query, which come from the clock of `quorate scan`."""
    route, _, query = path.partition("?")
    return f"{method} {route}?{re.sub(TIME.pattern + '[^&]*', 'TIME', query)} {body}"


@contextlib.contextmanager
def serve(port: int, respond: Responder) -> Iterator[str]:
    """Serves JSON on loopback, and yields the URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            status, text = respond(self.command, self.path, dict(self.headers), body)
            self.send_response(status)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())

        def do_POST(self) -> None:
            self.do_GET()

        def log_message(self, format: str, *arguments: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        # The scan opens more connections at once than the default of 5.
        request_queue_size = 64

    try:
        server = Server(("127.0.0.1", port), Handler)
    except OSError as error:
        sys.exit(f"cannot listen on 127.0.0.1:{port}: {error.strerror}")
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            server.shutdown()


def find_wrong_verdicts(jsonl: str) -> list[str]:
    """Describes each difference between the output of `quorate scan -o jsonl` and `EXPECTED`."""
    events = [json.loads(line) for line in jsonl.splitlines()]
    verdicts = {event["id"]: event for event in events if event["event"] == "pipeline"}
    wrong = [
        f"unexpected problem: {event['summary']}" for event in events if event["event"] == "engine_problem"
    ]
    for dag_id, expected in EXPECTED.items():
        status, reason, cause = expected
        verdict = verdicts.get(dag_id, {})
        actual = verdict.get("status"), verdict.get("reasons", []), verdict.get("cause") or ""
        if actual[0] != status or (reason and reason not in actual[1]) or cause not in actual[2]:
            wrong.append(f"{dag_id}: expected {expected}, but got {actual}")
    return wrong


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", help="the path of the binary")
    parser.add_argument("port", type=int, help="the port on which to serve the responses")
    arguments = parser.parse_args()
    recording = Recording()
    # The user's proxy and QUORATE_* variables must not reach the scan.
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("QUORATE_") and not name.lower().endswith("_proxy")
    }
    with serve(arguments.port, recording.respond) as url, tempfile.NamedTemporaryFile("w") as password:
        print("recorded", file=password, flush=True)
        scan = ["scan", "--engine", "airflow", "--url", url, "--user", "viewer", "--password-file"]
        print(f"These responses were recorded from Airflow {recording.version}, with times shifted to now.")
        print("$ quorate", *scan, "FILE", flush=True)
        command = [arguments.quorate, *scan, password.name]
        exit_code = subprocess.run(command, env=environment).returncode
        jsonl = subprocess.run([*command, "-o", "jsonl"], env=environment, capture_output=True, text=True)
    wrong = find_wrong_verdicts(jsonl.stdout)
    if exit_code != EXIT_UNWELL:
        wrong.append(f"expected exit code {EXIT_UNWELL}, but got {exit_code}")
    wrong += [f"no response was recorded for {request}" for request in sorted(recording.unrecorded)]
    if wrong:
        advice = "next: if the requests of `quorate scan` have changed, run `just demo-recording`"
        sys.exit("\n  ".join(["the scan did not give the expected verdicts:", *wrong, advice]))


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
