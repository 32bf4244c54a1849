"""Checks that a corrected monitor costs no replica its standing in a cluster with older replicas.

Two of four replicas run the new release, and then one does. The new replicas restart, so they replay their
telemetry logs. One sender keeps crashing, and one part of a sum keeps stopping. The two releases report all
of that differently. The script uses ten ports from 29020.
"""

import argparse
import collections
import itertools
import json
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path

from rig import REPLICAS, Cluster, fetch, replica_arguments, require, work_directory
from telemetry import Json, now_ms, otlp_counter, otlp_request, repeat, try_post

BASE_PORT = 29020
# The seconds for which the worker of queue `b` runs, and the seconds from one of its starts to the next.
WORKER_LIFE, WORKER_PERIOD = 7, 12
# The second gauge of the sum stops for well over `longest_hold` in each period.
GAUGE_LIFE, GAUGE_PERIOD = 10, 50
# In any release, a restart that takes over two windows causes these patterns.
DOWNTIME_PATTERNS = ("absent", "lagging")
POLICIES = """
[cycle]
window = "2s"
grace = "2s"
stale_after = "30s"
longest_hold = "15s"
checkpoint_interval = 128

[[policy]]
name = "depth"
series = { source = "probe", name = "depth" }
statistic = "last"
combine = "sum"
when = { below = 10, until = 20 }

[[policy]]
name = "rate"
series = { source = "worker", name = "succeeded" }
statistic = "increase"
when = { above = 1000, until = 500 }

[[policy]]
name = "total"
series = { source = "worker", name = "failed" }
statistic = "increase"
when = { above = 100000, until = 0, over = "10m" }
""" + "".join(
    f"""
    [[policy]]
    name = "failing-{queue}"
    [policy.when.failing]
    times = 3
    failures = {{ source = "worker", name = "failed", attributes = {{ queue = "{queue}" }} }}
    successes = {{ source = "worker", name = "succeeded", attributes = {{ queue = "{queue}" }} }}
    """
    for queue in "ab"
)


def worker_request(queue: str, started: int, now: int) -> Json:
    """Returns the export of a worker whose jobs fail for 15 s, and then succeed for 5 s."""
    succeeded = sum(second % 20 >= 15 for second in range(started, now))
    totals = {"succeeded": succeeded, "failed": now - started - succeeded}
    counters = [
        otlp_counter(name, total, started * 1000, now * 1000, queue=queue) for name, total in totals.items()
    ]
    return otlp_request("worker", f"{queue}-{started}", counters)


class MixedCluster(Cluster):
    def __init__(self, old: Path, new: Path, directory: Path) -> None:
        super().__init__(old, directory, BASE_PORT)
        self.old, self.new = old, new
        self.started = int(time.time())
        self.restarted: set[str] = set()

    def create(self, new_replicas: Sequence[str]) -> None:
        Path("policies.toml").write_text(POLICIES)
        self.run("init", "--dir=data", "--policy=policies.toml", f"--base-port={BASE_PORT}")
        for name in REPLICAS:
            self.start_replica(name, self.new if name in new_replicas else self.old)
            self.start_exports(self.url(name))
        self.wait_until_whole()

    def start_replica(self, name: str, program: Path) -> None:
        self.program = program
        self.start(name, *replica_arguments(name), "--output=jsonl")
        self.program = self.new

    def start_exports(self, url: str) -> None:
        """Posts each second's samples. Like a relay, it repeats a request until the replica responds."""
        queue: collections.deque[tuple[str, Json]] = collections.deque()
        next_second = self.started + 1

        def export() -> None:
            nonlocal next_second
            while next_second <= time.time():
                queue.extend(self.list_requests(next_second))
                next_second += 1
            while queue and try_post(url + queue[0][0], queue[0][1]) is not None:
                queue.popleft()

        repeat(self, export, 0.5)

    def list_requests(self, now: int) -> list[tuple[str, Json]]:
        requests = [("/v1/metrics", worker_request("a", self.started, now))]
        age = (now - self.started) % WORKER_PERIOD
        if 0 < age <= WORKER_LIFE:
            requests.append(("/v1/metrics", worker_request("b", now - age, now)))
        depths = {"steady": 5, "stopping": 100} if now % GAUGE_PERIOD < GAUGE_LIFE else {"steady": 5}
        samples = [
            {"name": "depth", "kind": "gauge", "value": value, "at_ms": now * 1000, "attributes": {"id": id_}}
            for id_, value in depths.items()
        ]
        return [*requests, ("/v1/samples", {"source": "probe", "samples": samples})]

    def wait_until_whole(self) -> None:
        self.run("status", *self.replica_flags(), "--wait-ready=110")

    def restart(self, name: str, program: Path, how: signal.Signals) -> None:
        self.restarted.add(name)
        self.stop(name, how)
        self.start_replica(name, program)
        self.wait_until_whole()

    def wait_for_windows(self, seconds: int) -> None:
        """Waits until each replica has finalized the windows of the next `seconds`."""
        until = now_ms() + seconds * 1000

        def is_final(name: str) -> bool:
            return any(event["close_ms"] >= until for event in self.events(name, "window_final"))

        self.wait_until(lambda: all(map(is_final, REPLICAS)), f"the windows of {seconds} s", seconds + 120)

    def newest_checkpoint(self, name: str) -> int:
        return max((int(event["height"]) for event in self.events(name, "checkpoint")), default=0)

    def check_conduct(self, step: str) -> None:
        """Checks all patterns so far. Only a replica's own downtime may lower its standing."""
        facts = [event["fact"] for name in REPLICAS for event in self.events(name, "conduct")]
        began = [fact for fact in facts if fact["kind"] == "pattern_began"]
        patterns = {(fact["replica"], fact["noted"]["pattern"]) for fact in began}
        excused = patterns & set(itertools.product(self.restarted, DOWNTIME_PATTERNS))
        faults = [f"{name} has shown the pattern {pattern}" for name, pattern in sorted(patterns - excused)]
        conduct = json.loads(self.run("replica", "list", "--output=jsonl", *self.access(), codes=(0, 3)))
        for case in conduct["replicas"]:
            was_down = any(name == case["replica"] for name, _ in excused)
            if case["offences"] or (case["standing"] < 100 and not was_down):
                faults.append(json.dumps(case))
        faults += [f"{name}: {json.dumps(it)}" for name in REPLICAS for it in self.events(name, "alarm")]
        standings = {case["replica"]: case["standing"] for case in conduct["replicas"]}
        require(not faults, "\n  ".join([f"{step}: no suspect and no alarm; standings {standings}", *faults]))

    def check_digests(self, mix: str) -> None:
        height = max(map(self.newest_checkpoint, REPLICAS))
        self.wait_until(lambda: min(map(self.newest_checkpoint, REPLICAS)) > height, "a checkpoint", 300)
        digests = collections.defaultdict(set)
        for name in REPLICAS:
            for checkpoint in self.events(name, "checkpoint"):
                digests[checkpoint["height"]].add(checkpoint["state"])
        are_equal = all(len(states) == 1 for states in digests.values())
        require(are_equal, f"{mix}: {len(digests)} checkpoints have one digest each")

    def check_mix(self, restarts: Sequence[str]) -> None:
        """Takes the new replicas in the order of their restarts."""
        mix = f"{len(set(restarts))} new of {len(REPLICAS)} replicas"
        self.wait_for_windows(GAUGE_PERIOD)
        self.check_conduct(f"{mix}, steady load")
        readings = json.loads(fetch(f"{self.url('r0')}/v1/readings/current") or "{}").get("readings", {})
        require({"depth", "rate", "total"} <= set(readings), f"{mix}: the load has the readings {readings}")
        for name, how in zip(restarts, itertools.cycle((signal.SIGKILL, signal.SIGTERM))):
            replays = self.log(name).count("replayed the telemetry log")
            self.restart(name, self.new, how)
            require(self.log(name).count("replayed the telemetry log") > replays, f"{name} replayed its log")
            self.check_conduct(f"{mix}, {how.name} of {name}")
        self.check_digests(mix)
        self.check_conduct(f"{mix}, after the restarts")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of release 0.3.0")
    old, new = parser.parse_args().old.resolve(), Path(os.environ["QUORATE_PROGRAM"]).resolve()
    with work_directory("mixed-monitors") as directory, MixedCluster(old, new, directory) as cluster:
        cluster.create(["r0", "r1"])
        # No replica starts five times, which would page as a crash loop.
        cluster.check_mix(["r1", "r0", "r1"])
        cluster.restart("r1", old, signal.SIGTERM)
        cluster.check_conduct("the downgrade of r1")
        cluster.check_mix(["r0", "r0"])


if __name__ == "__main__":
    main()
