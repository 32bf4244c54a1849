"""Checks that the only replica counts each event once, through restarts and a change of the window.

The events arrive by remote write from a real Prometheus, as an OTLP counter, and as plain JSON increases.
The test uses ten ports from 29000.
"""

import json
import re
import signal
import threading
import unittest

from rig import eventually, post_json
from telemetry import Json, OneReplica, now_ms, one_replica, otlp_counter, otlp_request, repeat, try_post

BASE_PORT = 29000
# A window lasts one second at first, so this is also a number of windows.
LONGEST_HOLD = 15
SERIES = {"scraped": ("app", "events_total"), "otlp": ("worker", "events"), "json": ("script", "events")}
POLICIES = f"""
[cycle]
window = "1s"
grace = "1s"
stale_after = "30s"
longest_hold = "{LONGEST_HOLD}s"
""" + "".join(
    f"""
    [[policy]]
    name = "{policy}"
    series = {{ source = "{source}", name = "{name}" }}
    statistic = "increase"
    when = {{ above = 100000, until = 0, over = "30m" }}
    """
    for policy, (source, name) in SERIES.items()
)


class Senders:
    """Exports one count of events in all three formats."""

    def __init__(self, cluster: OneReplica) -> None:
        self.cluster, self.started_ms = cluster, now_ms()
        self.total = self.accepted_otlp = self.accepted_json = 0
        # The JSON sample whose request has failed. It is repeated unchanged, so that it counts once.
        self.in_flight: Json | None = None
        self.lock = threading.Lock()
        self.add(0)
        repeat(cluster, self.export, 1)

    def add(self, count: int) -> None:
        with self.lock:
            self.total += count
            self.cluster.application.values["events_total"] = self.total

    def export(self) -> bool:
        """Returns whether the replica has accepted all events as OTLP and as JSON."""
        url = self.cluster.url("r0")
        with self.lock:
            counter = otlp_counter("events", self.total, self.started_ms, now_ms())
            response = try_post(f"{url}/v1/metrics", otlp_request("worker", "w1", [counter]))
            if response is not None and not response.get("partialSuccess"):
                self.accepted_otlp = self.total
            increase = self.total - self.accepted_json
            sample = {"name": "events", "kind": "increase", "value": increase, "at_ms": now_ms()}
            self.in_flight = self.in_flight or sample
            response = try_post(f"{url}/v1/samples", {"source": "script", "samples": [self.in_flight]})
            if response is not None:
                # The events of a rejected sample are part of the next one.
                self.accepted_json += self.in_flight["value"] * response["accepted"]
                self.in_flight = None
            return self.accepted_otlp == self.accepted_json == self.total

    def deliver(self, count: int) -> None:
        """Adds events, and returns as soon as the replica has accepted the direct exports."""
        self.add(count)
        self.cluster.wait_until(self.export, "the replica to accept the events")


class Restarts(unittest.TestCase):
    def test_each_event_counts_once(self) -> None:
        """The steps share one cluster, because a first start takes `longest_hold`."""
        with one_replica("restarts", BASE_PORT) as cluster:
            self.cluster = cluster
            cluster.create(POLICIES)
            self.senders = Senders(cluster)
            cluster.start_prometheus(remote_write=True)
            self.check_counts("the first start")
            cluster.status("--wait-ready=110")
            self.senders.deliver(1)
            self.check_counts("the first event")

            self.restart(signal.SIGKILL, before=2, during=4)
            self.restart(signal.SIGTERM, before=8, during=16)
            self.change_window(before=32)
            self.restart_with_a_damaged_log()

    def lower_ends(self) -> dict[str, float]:
        numbers = {name: re.search(r"[\d.]+", text) for name, text in self.cluster.readings().items()}
        return {name: float(number[0]) for name, number in numbers.items() if number}

    def check_counts(self, step: str) -> None:
        """Waits until each reading has all events, and checks that later windows add none."""
        cluster, total = self.cluster, self.senders.total
        cluster.wait_until(self.senders.export, "the replica to accept the events")
        cluster.wait_until(lambda: cluster.query("events_total") == total, "Prometheus to have the events")
        expected = dict.fromkeys(SERIES, total)
        eventually(lambda: self.lower_ends() == expected, 40)
        cluster.wait_for_windows(2)
        self.assertEqual(self.lower_ends(), expected, f"after {step}: {cluster.readings()}")

    def wait_for_log_writes(self) -> None:
        """A response does not wait for the log, whose records are written in order."""
        marker = f"marker{now_ms()}"
        sample = {"name": marker, "kind": "gauge", "value": 1, "at_ms": now_ms()}
        body = {"source": "other", "samples": [sample]}
        post_json(f"{self.cluster.url('r0')}/v1/samples", body, 5)

        def is_logged() -> bool:
            files = self.cluster.directory.glob("**/telemetry-log/*")
            return any(marker.encode() in file.read_bytes() for file in files)

        self.cluster.wait_until(is_logged, "the log's writer")

    def restart(self, how: signal.Signals, before: int, during: int) -> None:
        cluster = self.cluster
        self.senders.deliver(before)
        self.wait_for_log_writes()
        cluster.stop("r0", how)
        self.senders.add(during)
        cluster.wait_until(lambda: cluster.query("events_total") == self.senders.total, "a scrape")
        stopped_window = now_ms() // 1000
        cluster.start_replica()
        whole = cluster.status("--wait-ready=110")["windows"]["whole"]
        self.check_counts(how.name)
        self.assertIn(whole - stopped_window, range(LONGEST_HOLD), "--wait-ready waited for `longest_hold`")

    def change_window(self, before: int) -> None:
        """Starts an epoch with windows of 2 s, and adds events until it has started."""
        cluster, draft = self.cluster, self.cluster.directory / "next.toml"
        cluster.attempt("cluster", "propose", draft, *cluster.access())
        # The first root has no peer addresses.
        members = draft.read_text().replace('name = ""', f'name = "127.0.0.1:{BASE_PORT}"')
        draft.write_text(f'window = "2s"\n{members}')
        proposal = json.loads(cluster.run("cluster", "propose", draft, "--output=jsonl", *cluster.access()))
        flags = ["--after=data/root.json", "--owner-key=data/owners/owner-0.key", "--root=root-2.json"]
        cluster.run("root", "sign", draft, *flags, f"--fingerprint={proposal['fingerprint']}")

        self.senders.deliver(before)
        submit = cluster.start_other(
            "submit", cluster.program, "cluster", "submit", "root-2.json", *cluster.access(operator=0)
        )
        cluster.wait_until(lambda: self.senders.deliver(1) or submit.poll() is not None, "the next epoch")
        self.assertEqual(submit.returncode, 0, cluster.log("submit"))
        self.senders.deliver(1)
        self.check_counts("the change of the window")
        newest = list(cluster.events("r0", "window_final"))[-1]
        self.assertEqual(newest["close_ms"], (newest["window"] + 1) * 2000)

    def restart_with_a_damaged_log(self) -> None:
        cluster, warning = self.cluster, "telemetry log is damaged"
        cluster.stop("r0")
        self.assertNotIn(warning, cluster.log("r0"))
        for path in (cluster.data / "replicas/r0/telemetry-log").iterdir():
            content = bytearray(path.read_bytes())
            content[len(content) // 2] ^= 0xFF
            path.write_bytes(content)
        cluster.start_replica()
        cluster.wait_for_readyz("r0")
        cluster.wait_until(lambda: warning in cluster.log("r0"), "the warning")
        # The new monitor needs a first value of each counter.
        cluster.wait_for_windows(2)
        self.senders.deliver(64)
        self.check_counts("a start with a damaged log")
