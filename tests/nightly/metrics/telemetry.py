"""The senders, the Prometheus server and the cluster that the tests of metrics share."""

import contextlib
import json
import os
import shutil
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from rig import HTTP, HTTP_ERRORS, Cluster, fetch, make_directory, replica_arguments, stop_process

Json = dict[str, Any]


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def try_post(url: str, document: Json) -> Json | None:
    """Returns the response, or None if the request failed."""
    request = urllib.request.Request(url, json.dumps(document).encode(), {"content-type": "application/json"})
    try:
        with HTTP.open(request, timeout=10) as response:
            return dict(json.load(response))
    except HTTP_ERRORS:
        return None


def otlp_attributes(attributes: Mapping[str, str]) -> list[Json]:
    return [{"key": key, "value": {"stringValue": value}} for key, value in attributes.items()]


def otlp_counter(name: str, total: int, start_ms: int, at_ms: int, **attributes: str) -> Json:
    """Returns a cumulative counter with one point."""
    point = {
        "attributes": otlp_attributes(attributes),
        "startTimeUnixNano": str(start_ms * 1_000_000),
        "timeUnixNano": str(at_ms * 1_000_000),
        "asInt": str(total),
    }
    return {"name": name, "sum": {"aggregationTemporality": 2, "isMonotonic": True, "dataPoints": [point]}}


def otlp_request(source: str, instance: str, metrics: Sequence[Json]) -> Json:
    resource = {"attributes": otlp_attributes({"service.name": source, "service.instance.id": instance})}
    return {"resourceMetrics": [{"resource": resource, "scopeMetrics": [{"metrics": metrics}]}]}


def repeat(cluster: Cluster, action: Callable[[], object], seconds: float) -> None:
    """Calls `action` at each multiple of `seconds`, until the cluster closes."""
    closed = threading.Event()
    cluster.callback(closed.set)

    def run() -> None:
        while not closed.wait(seconds - time.time() % seconds):
            action()

    threading.Thread(target=run, daemon=True).start()


class Application(ThreadingHTTPServer):
    """Serves `values` to Prometheus, and records the JSON that is posted to it."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{port}"
        self.values: dict[str, int] = {}
        self.posts: list[Json] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Application

    def do_GET(self) -> None:
        self.respond("".join(f"{series} {value}\n" for series, value in self.server.values.copy().items()))

    def do_POST(self) -> None:
        document = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.posts.append(document)
        self.respond(json.dumps({"accepted": len(document["samples"]), "rejected": {}}))

    def respond(self, text: str) -> None:
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_message(self, format: str, *arguments: object) -> None:
        """Logs nothing."""


class OneReplica(Cluster):
    """One replica, and a Prometheus server that scrapes an application as the job `app`."""

    def __init__(self, directory: Path, base_port: int) -> None:
        super().__init__(Path(os.environ["QUORATE_PROGRAM"]).resolve(), directory, base_port)
        self.replicas = [self.url("r0")]
        self.addresses["prometheus"] = f"127.0.0.1:{base_port + 2}"
        self.application = self.enter_context(Application(base_port + 3))
        self.callback(self.application.shutdown)

    def create(self, policies: str) -> None:
        (self.directory / "policies.toml").write_text(policies)
        flags = ["--replicas=1", f"--base-port={self.base_port}", "--one-agent"]
        self.run("init", "--dir=data", "--policy=policies.toml", *flags)
        config = self.data / "replicas/r0/replica.toml"
        config.write_text(f'page_after = "5s"\n{config.read_text()}')
        self.start_replica()

    def start_replica(self) -> None:
        self.start("r0", *replica_arguments("r0"), "--output=jsonl")

    def start_prometheus(self, *flags: str, remote_write: bool = False) -> None:
        job = {"job_name": "app", "static_configs": [{"targets": [f"127.0.0.1:{self.base_port + 3}"]}]}
        config: Json = {"global": {"scrape_interval": "1s"}, "scrape_configs": [job]}
        if remote_write:
            # The defaults suit windows of 10 s.
            queue = {"batch_send_deadline": "100ms", "max_backoff": "200ms"}
            config["remote_write"] = [{"url": f"{self.url('r0')}/api/v1/write", "queue_config": queue}]
        (self.directory / "prometheus.yml").write_text(json.dumps(config))
        self.prometheus = self.start_other(
            "prometheus",
            "prometheus",
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            "--storage.remote.flush-deadline=1s",
            f"--web.listen-address={self.addresses['prometheus']}",
            *flags,
        )

    def stop_prometheus(self) -> None:
        stop_process(self.prometheus)

    def query(self, expression: str) -> float | None:
        """Returns the first value of a PromQL query's result, if there is one."""
        body = fetch(f"{self.url('prometheus')}/api/v1/query?query={urllib.parse.quote(expression)}")
        result = json.loads(body)["data"]["result"] if body else []
        return float(result[0]["value"][1]) if result else None

    def readings(self) -> dict[str, str]:
        """Returns the text of each policy's reading, such as `at least 3`, unless it is unknown."""
        body = fetch(f"{self.url('r0')}/v1/readings/current")
        return dict(json.loads(body)["readings"]) if body else {}

    def status(self, *flags: str) -> Json:
        output = self.run("status", "--output=jsonl", *self.access(), *flags, codes=(0, 3))
        return dict(json.loads(output.splitlines()[0]))

    def wait_for_windows(self, count: int) -> None:
        """Waits until this many windows that end after the call are final."""
        since = now_ms()

        def count_final() -> int:
            return sum(event["close_ms"] > since for event in self.events("r0", "window_final"))

        self.wait_until(lambda: count_final() >= count, f"{count} more windows")


@contextlib.contextmanager
def one_replica(name: str, base_port: int) -> Iterator[OneReplica]:
    """Yields a cluster in a new directory, which is kept if the test fails."""
    directory = make_directory(name)
    try:
        with OneReplica(directory, base_port) as cluster:
            yield cluster
    except BaseException as error:
        error.add_note(f"logs are in {directory}")
        raise
    shutil.rmtree(directory)
