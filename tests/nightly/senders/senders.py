"""Checks that four replicas find every incident of real senders, and nothing else. Run `just senders`.

The senders are OpenTelemetry SDK processes, and prometheus_client processes behind a pair of Prometheus
servers. All timings are the defaults. One worker of each service is replaced every minute during the second
half of the run. QUORATE_PROGRAM is the binary.
"""

import argparse
import itertools
import json
import math
import os
import sched
import signal
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from checks import (
    CUT_OFF_SERVICE,
    DEPLOYED_SERVICES,
    POLICIES,
    SDK_SERVICES,
    Policy,
    killed_service,
    policy_file,
)
from rig import Cluster, Process, RigError, fetch, require, stop_process, work_directory

WORKER = Path(__file__).resolve().with_name("worker.py")
WORKERS_PER_SERVICE = 4
# By then each stream has shown its interval, and the replicas have run for more than one lookback.
FIRST_INCIDENT_SECONDS = 240
# Longer than any policy may take.
LAST_INCIDENT_SECONDS_BEFORE_END = 300
OUTAGE_SECONDS = (200, 440)
# gRPC may wait two minutes to reconnect after the outage, and the last incident must start after that.
MIN_MINUTES = 15

# The Unix times at which each policy's symptom started, oldest first.
Findings = dict[str, list[float]]


@dataclass(frozen=True)
class Worker:
    name: str
    service: str
    process: Process
    # The address that Prometheus scrapes, if any.
    address: str | None


class Senders(Cluster):
    """A cluster and its senders. Uses up to 500 ports from `base_port`."""

    def __init__(self, directory: Path, program: Path, base_port: int) -> None:
        super().__init__(program, directory, base_port)
        for offset, name in enumerate(("second-relay", "prometheus-a", "prometheus-b"), 10):
            self.addresses[name] = f"127.0.0.1:{base_port + offset}"
        self.worker_ports = itertools.cycle(range(base_port + 20, base_port + 500))
        self.serial_numbers = itertools.count()
        # The running workers of each service, oldest first.
        self.workers: dict[str, deque[Worker]] = defaultdict(deque)
        self.tasks: list[Worker] = []
        # The Unix time at which each queue turns unhealthy.
        self.incidents: dict[str, float] = {}

    def start_prometheus(self, name: str) -> None:
        config = {
            "global": {"external_labels": {"prometheus_replica": name}},
            "scrape_configs": [{"job_name": "workers", "file_sd_configs": [{"files": ["targets.json"]}]}],
            "remote_write": [{"url": f"{self.url('relay')}/api/v1/write"}],
        }
        (self.directory / f"{name}.yml").write_text(json.dumps(config))
        flags = [f"--config.file={name}.yml", f"--storage.tsdb.path={name}"]
        self.start_other(name, "prometheus", *flags, f"--web.listen-address={self.addresses[name]}")
        self.wait_until(lambda: fetch(f"{self.url(name)}/-/ready"), name)

    def start_second_relay(self) -> None:
        flags = [f"--listen={self.addresses['second-relay']}", "--queue=second-queue"]
        self.start("second-relay", "relay", *flags, *(f"--to={url}" for url in self.replicas))

    def spawn(self, service: str, *flags: str) -> Worker:
        command = [sys.executable, "-B", str(WORKER), f"--incidents={json.dumps(self.incidents)}", *flags]
        address = None
        if service.startswith("scraped"):
            port = next(self.worker_ports)
            address = f"127.0.0.1:{port}"
            command.append(f"--port={port}")
        else:
            endpoint = self.url("second-relay" if service == CUT_OFF_SERVICE else "relay")
            settings = [f"OTEL_SERVICE_NAME={service}", f"OTEL_EXPORTER_OTLP_ENDPOINT={endpoint}"]
            if service.startswith("delta"):
                settings.append("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE=delta")
            command = ["env", *settings, *command]
        name = f"{service}-{next(self.serial_numbers)}"
        return Worker(name, service, self.start_other(name, *command), address)

    def start_task(self, service: str) -> None:
        self.tasks.append(self.spawn(service, "--task"))

    def start_worker(self, service: str) -> None:
        self.workers[service].append(self.spawn(service))
        self.write_targets()

    def replace_worker(self, service: str) -> None:
        stop_process(self.workers[service].popleft().process)
        self.start_worker(service)

    def kill_service(self, service: str) -> None:
        for worker in self.workers.pop(service):
            stop_process(worker.process, signal.SIGKILL)
        self.write_targets()

    def all_workers(self) -> list[Worker]:
        return list(itertools.chain(*self.workers.values()))

    def write_targets(self) -> None:
        scraped = [worker for worker in self.all_workers() if worker.address]
        groups = [{"targets": [worker.address], "labels": {"job": worker.service}} for worker in scraped]
        # Prometheus must never read a partial file.
        new = self.directory / "targets.tmp"
        new.write_text(json.dumps(groups))
        new.replace(self.directory / "targets.json")

    def check_senders(self) -> None:
        """Fails if a process has crashed, so that the product is not blamed for the findings that follow."""
        self.check_running()
        crashed = [worker for worker in self.all_workers() if worker.process.poll() is not None]
        crashed += [task for task in self.tasks if task.process.poll()]
        if crashed:
            raise RigError(f"{crashed[0].name} exited by itself:\n{self.log(crashed[0].name)[-2000:]}")

    def run_schedule(self, start: float, seconds: int) -> None:
        self.incidents = {
            "healthy": math.inf,
            "steady": start + FIRST_INCIDENT_SECONDS,
            "deploy": start + seconds - LAST_INCIDENT_SECONDS_BEFORE_END,
        }
        schedule = sched.scheduler(time.time)

        def at(second: int, action: Callable[..., None], *arguments: str) -> None:
            schedule.enterabs(start + second, 0, action, arguments)

        for service in DEPLOYED_SERVICES:
            # Workers that start 10 s apart leave gaps of both 10 s and 30 s between their exports.
            for index in range(WORKERS_PER_SERVICE):
                at(10 * index, self.start_worker, service)
            at(5, self.start_worker, killed_service(service))
            at(FIRST_INCIDENT_SECONDS, self.kill_service, killed_service(service))
            for second in range(seconds // 2 + 15, seconds, 60):
                at(second, self.replace_worker, service)
        for service, second in itertools.product(SDK_SERVICES, range(7, seconds, 30)):
            at(second, self.start_task, service)
        at(5, self.start_worker, CUT_OFF_SERVICE)
        at(OUTAGE_SECONDS[0], self.stop, "second-relay")
        at(OUTAGE_SECONDS[1], self.start_second_relay)
        for second in range(0, seconds + 1, 10):
            at(second, self.check_senders)
        schedule.run()

    def live_findings(self) -> Findings:
        output = self.run("history", "--output=jsonl", "--limit=10000", *self.access())
        (self.logs / "history.jsonl").write_text(output)
        findings: Findings = defaultdict(list)
        for entry in map(json.loads, output.splitlines()):
            if entry.get("kind") == "finding" and entry["outcome"] == "started":
                findings[entry["policies"][0]].append(entry["time_ms"] / 1000)
        return findings

    def backtest_findings(self, start: float) -> Findings:
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(start))
        flags = ["--policy=policies.toml", f"--prometheus={self.url('prometheus-a')}", f"--since={since}"]
        output = self.run("backtest", "--output=jsonl", *flags)
        (self.logs / "backtest.jsonl").write_text(output)
        findings: Findings = defaultdict(list)
        for event in map(json.loads, output.splitlines()):
            if event.get("kind") == "fired":
                findings[event["policy"]].append(event["at_ms"] / 1000)
        return findings


def judge(policy: Policy, incident: float, findings: Findings) -> str:
    first = min(findings[policy.name], default=math.inf)
    if first < incident:
        return "FALSE"
    return "MISSED" if first > incident + policy.allowed_seconds else "ok"


def print_table(start: float, incidents: dict[str, float], live: Findings, replayed: Findings) -> None:
    def format_time(moment: float) -> str:
        return "-" if moment == math.inf else f"{moment - start:.0f}"

    def describe(policy: Policy, findings: Findings) -> list[str]:
        first = min(findings[policy.name], default=math.inf)
        return [format_time(first), judge(policy, incidents[policy.queue], findings)]

    rows = [["policy", "incident", "deadline", "starts", "found", "result", "backtest", "result"]]
    for policy in POLICIES:
        incident = incidents[policy.queue]
        row = [policy.name, format_time(incident), format_time(incident + policy.allowed_seconds)]
        row += [str(len(live[policy.name])), *describe(policy, live)]
        rows.append(row + (describe(policy, replayed) if policy.service == "scraped" else []))
    print(f"Times are seconds since {time.strftime('%T', time.gmtime(start))} UTC.")
    for name, *cells in rows:
        print(f"{name:<32}" + "".join(f"{cell:>10}" for cell in cells))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=20, help="the length of the run")
    parser.add_argument("--rules", type=int, default=4, help="the version of the rules; 3 fails the checks")
    parser.add_argument("--base-port", type=int, default=31000, help="the first of 500 ports")
    arguments = parser.parse_args()
    if arguments.minutes < MIN_MINUTES:
        parser.error(f"--minutes must be at least {MIN_MINUTES}, to fit the outage and both incidents")
    program = Path(os.environ["QUORATE_PROGRAM"]).resolve()
    with work_directory("senders") as work, Senders(work, program, arguments.base_port) as cluster:
        cluster.start_dev("--no-agents", policies=policy_file(arguments.rules))
        cluster.start_second_relay()
        cluster.start_prometheus("prometheus-a")
        cluster.start_prometheus("prometheus-b")
        start = time.time()
        cluster.run_schedule(start, 60 * arguments.minutes)
        live, replayed = cluster.live_findings(), cluster.backtest_findings(start)
        print_table(start, cluster.incidents, live, replayed)
        # The backtest reads only one server of the pair, so its times differ and do not decide the result.
        scraped = [policy.name for policy in POLICIES if policy.service == "scraped"]
        different = [name for name in scraped if bool(live[name]) != bool(replayed[name])]
        print(f"policies that fired only live or only in the backtest: {', '.join(different) or 'none'}")
        results = [judge(policy, cluster.incidents[policy.queue], live) for policy in POLICIES]
        false, missed = results.count("FALSE"), results.count("MISSED")
        require(not false and not missed, f"{len(results)} policies, {false} false and {missed} missed")


if __name__ == "__main__":
    main()
