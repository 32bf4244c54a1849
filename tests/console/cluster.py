"""A real `quorate dev` cluster with telemetry, and a browser. QUORATE_PROGRAM is the path of the binary."""

import contextlib
import datetime
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

from playwright.sync_api import sync_playwright

PROGRAM = str(Path(os.environ["QUORATE_PROGRAM"]).resolve())
POLICIES = Path(__file__).with_name("policies.toml").read_text()
BASE_PORT, OTLP_PORT = 21800, 21810


def eventually(probe, what, seconds=90):
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)
    return result


@contextlib.contextmanager
def chromium():
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    assert program, "chromium is not on PATH; `scripts/setup test` installs it"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])


class Cluster(contextlib.ExitStack):
    """Four replicas with databases. `gauges` maps a metric's name and pool to the value that is sent."""

    def __init__(self, policies=POLICIES, speed=10):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        # Postgres runs as another user when the tests run as root.
        self.directory.chmod(0o755)
        # The developer's profile and QUORATE_* variables must not reach the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        self.gauges = {("pool.queued", "extract"): 2, ("pool.queued", "transform"): 6, ("dag.failed", ""): 0}
        (self.directory / "policies.toml").write_text(policies)
        try:
            self.start_cluster(speed)
        except BaseException:
            self.close()
            raise

    def start_cluster(self, speed):
        flags = ["--data-dir=data", "--policy=policies.toml", "--ready-file=ready.json", f"--speed={speed}"]
        process = self.start("dev.log", "dev", *flags, f"--base-port={BASE_PORT}", f"--otlp-port={OTLP_PORT}")
        ready = self.directory / "ready.json"
        eventually(lambda: ready.exists() or process.poll() is not None, "the cluster", 300)
        assert ready.exists(), (self.directory / "dev.log").read_text()
        self.info = json.loads(ready.read_text())
        self.console = (self.directory / "data/console.url").read_text().strip()
        ended = threading.Event()
        sender = threading.Thread(target=self.send_gauges, args=(ended, 5 / speed))
        sender.start()
        self.callback(sender.join)
        self.callback(ended.set)

    def start(self, log, *arguments):
        with open(self.directory / log, "w") as file:
            process = subprocess.Popen(
                [PROGRAM, *arguments], cwd=self.directory, env=self.environment, stdout=file, stderr=file
            )
        self.callback(process.wait)
        self.callback(process.terminate)
        return process

    def access(self, operator, replicas=None):
        key = [] if operator is None else [f"--operator-key=data/operators/operator-{operator}.key"]
        urls = [f"--replica={url}" for url in replicas or self.info["replicas"]]
        return ["--root=data/root.json", *key, *urls]

    def start_console(self, name, operator, replicas=None):
        """Starts another console. Returns its address and its process."""
        process = self.start(name, "console", "--output=jsonl", *self.access(operator, replicas))
        log = self.directory / name
        eventually(lambda: log.read_text().endswith("\n"), "the console")
        return json.loads(log.read_text())["url"], process

    def run(self, *arguments, operator=1, codes=(0,)):
        command = [PROGRAM, *arguments, *self.access(operator)]
        result = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=120
        )
        assert result.returncode in codes, (arguments, result.returncode, result.stdout, result.stderr)
        return result.stdout

    def post(self, path, body):
        request = urllib.request.Request(
            f"http://127.0.0.1:{OTLP_PORT}{path}",
            json.dumps(body).encode(),
            {"content-type": "application/json"},
        )
        urllib.request.urlopen(request, timeout=30).close()

    def send_gauges(self, ended, interval):
        while not ended.wait(interval):
            now = int(time.time() * 1000)
            samples = [
                {"name": name, "at_ms": now, "value": value, "kind": "gauge", "attributes": {"pool": pool}}
                for (name, pool), value in list(self.gauges.items())
            ]
            # A busy machine may refuse a request, and the next one replaces it.
            with contextlib.suppress(OSError):
                self.post("/v1/samples", {"source": "airflow", "samples": samples})

    def send_race(self, table):
        """Sends the events of two runs that read and write one table at the same time."""
        data = [{"namespace": "postgres://warehouse:5432", "name": table}]
        start, name = int(time.time()) - 3, time.time_ns()
        steps = [
            ("refunds", "START"),
            ("payments", "START"),
            ("refunds", "COMPLETE"),
            ("payments", "COMPLETE"),
        ]
        for step, (job, kind) in enumerate(steps):
            at = datetime.datetime.fromtimestamp(start + step / 5, datetime.UTC).isoformat()
            event = {"eventType": kind, "eventTime": at, "run": {"runId": f"{job}-{name}"}}
            event |= {"job": {"namespace": "airflow", "name": f"{job}.update_balances"}}
            self.post("/api/v1/lineage", event | {"inputs": data, "outputs": data})
