"""A real `quorate dev` cluster with telemetry, and a browser. QUORATE_PROGRAM is the path of the binary."""

import contextlib
import datetime
import json
import os
import shutil
import threading
import time
from pathlib import Path

from playwright.sync_api import sync_playwright
from rig import HTTP_ERRORS, Cluster, make_directory, post_json, wait_until

PROGRAM = str(Path(os.environ["QUORATE_PROGRAM"]).resolve())
POLICIES = Path(__file__).with_name("policies.toml").read_text()
BASE_PORT = 21800


@contextlib.contextmanager
def chromium():
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    assert program, "chromium is not on PATH; `scripts/setup test` installs it"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=["--disable-gpu", "--disable-quic"])


class ConsoleCluster(Cluster):
    """Four replicas with databases. `gauges` maps a metric's name and pool to the value that is sent."""

    def __init__(self, policies=POLICIES, speed=10):
        super().__init__(PROGRAM, make_directory("console"), BASE_PORT)
        self.callback(shutil.rmtree, self.directory)
        self.gauges = {("pool.queued", "extract"): 2, ("pool.queued", "transform"): 6, ("dag.failed", ""): 0}
        try:
            self.start_cluster(policies, speed)
        except BaseException:
            self.close()
            raise

    def start_cluster(self, policies, speed):
        self.start_dev(f"--speed={speed}", policies=policies)
        self.console = (self.data / "console.url").read_text().strip()
        ended = threading.Event()
        sender = threading.Thread(target=self.send_gauges, args=(ended, 5 / speed))
        sender.start()
        self.callback(sender.join)
        self.callback(ended.set)

    def start_console(self, name, operator, replicas=()):
        """Starts another console. Returns its address and its process."""
        process = self.start_other(
            name, PROGRAM, "console", "--output=jsonl", *self.access(operator, replicas)
        )
        wait_until(lambda: self.log(name).endswith("\n"), "the console")
        return json.loads(self.log(name))["url"], process

    def operate(self, *arguments, operator=1, codes=(0,)):
        return self.run(*arguments, *self.access(operator), codes=codes)

    def send_gauges(self, ended, interval):
        while not ended.wait(interval):
            now = int(time.time() * 1000)
            samples = [
                {"name": name, "at_ms": now, "value": value, "kind": "gauge", "attributes": {"pool": pool}}
                for (name, pool), value in list(self.gauges.items())
            ]
            # A busy machine may refuse a request, and the next one replaces it.
            with contextlib.suppress(*HTTP_ERRORS):
                post_json(f"{self.url('relay')}/v1/samples", {"source": "airflow", "samples": samples})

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
            post_json(f"{self.url('relay')}/api/v1/lineage", event | {"inputs": data, "outputs": data})
