"""A development cluster with a profile and a backlog, for the pages about incidents."""

import contextlib
import http.server
import json
import os
import select
import signal
import threading
import time

import rig
from page import PageTest

TARGET = "airflow/extract"
POLICY = "backlog"
REPLICA_URLS = [f"http://127.0.0.1:{port}" for port in (7101, 7103, 7105, 7107)]
POLICIES = f"""
[[target]]
id = "{TARGET}"
pool = {{ initial = 3, min = 2, max = 6, max_step = 3 }}
cooldown = "1m"
plans_per_hour = 6

[[policy]]
name = "{POLICY}"
series = {{ source = "airflow", name = "queued" }}
statistic = "last"
when = {{ above = 20, until = 5 }}

[policy.then]
target = "{TARGET}"
add_slots = 3
risk = "low"
mode = "act"
approvals = {{ needed = 1 }}
if_worse = "keep"
"""


class IncidentTest(PageTest):
    """`queued` is the value of the policy's metric."""

    queued = 0

    def start_cluster(self, speed: int = 5) -> None:
        (self.directory / "policy.toml").write_text(POLICIES)
        flags = "--data-dir cluster --policy policy.toml --ready-file ready.json"
        self.start(f"exec quorate dev {flags} --speed {speed}", "dev.log")
        rig.wait_until((self.directory / "ready.json").exists, "`quorate dev` to start", 300)
        (self.directory / "root.json").symlink_to("cluster/root.json")
        replicas = " ".join(f"--replica {url}" for url in REPLICA_URLS)
        key = "--operator-key cluster/operators/operator-0.key"
        self.shell(f"quorate profile new --root cluster/root.json {key} {replicas}")
        ended = threading.Event()
        sender = threading.Thread(target=self.send_samples, args=(ended,))
        sender.start()
        self.addCleanup(sender.join)
        self.addCleanup(ended.set)

    def stop_replica(self, name: str) -> None:
        process = json.loads((self.directory / "ready.json").read_text())["processes"][name]
        # `quorate dev` may not reap the process, so its ID can outlive it.
        handle = os.pidfd_open(process)
        self.addCleanup(os.close, handle)
        os.kill(process, signal.SIGTERM)
        rig.wait_until(lambda: select.select([handle], [], [], 0)[0], f"{name} to exit")

    def restart_replica(self, name: str, before: str = "", after: str = "") -> None:
        """Restarts a replica with more text in its configuration."""
        self.stop_replica(name)
        config = self.directory / f"cluster/replicas/{name}/replica.toml"
        config.write_text(before + config.read_text() + after)
        self.start(f"exec quorate run --config {config}", f"{name}.log")
        url = REPLICA_URLS[int(name[1:])]
        rig.wait_until(lambda: rig.fetch(f"{url}/readyz") is not None, f"{name} to be ready")

    def receive_requests(self, port: int) -> list[tuple[str, bytes]]:
        """Returns a list that collects the path and body of each request to the port."""
        requests: list[tuple[str, bytes]] = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                requests.append((self.path, self.rfile.read(int(self.headers.get("content-length", 0)))))
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def do_GET(self) -> None:
                self.do_POST()

            def log_message(self, *_: object) -> None:
                pass

        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", port), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return requests

    def send_samples(self, ended: threading.Event) -> None:
        while not ended.wait(0.5):
            now = int(time.time() * 1000)
            sample = {"name": "queued", "kind": "gauge", "value": self.queued, "at_ms": now}
            # A busy machine may refuse a request, and the next one replaces it.
            with contextlib.suppress(*rig.HTTP_ERRORS):
                rig.post_json("http://127.0.0.1:4318/v1/samples", {"source": "airflow", "samples": [sample]})
