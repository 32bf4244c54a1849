"""Runs a real cluster at ten times normal speed under faults, and checks for leaks, losses and wrong pages.

QUORATE_PROGRAM is the path of the binary. tests/nightly/soak/README.md describes the method.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from http.server import ThreadingHTTPServer
from pathlib import Path

from cluster import SoakCluster
from databases import describe_growth, read_number, read_sizes, read_stored
from engine import Engine, PoolServer
from fleet import AirflowHandler, Fleet, check_membership, check_pauses
from levels import MB, STEADY_PROCESSES, check_levels
from losses import check_losses
from pages import VIEW_SECONDS, PagingIncidents, check_missing_pages, check_needless_pages, take_view
from record import FULL_RUN_SECONDS, WINDOW_SECONDS, Record, Sample, TableSizes, Truth, View
from rig import HTTP_ERRORS, REPLICAS, RigError, make_directory, post_json
from sampling import take_sample
from schedule import Actions, Event, build_schedule
from senders import Senders, check_senders

MIN_MINUTES = 2
MAX_SAMPLES, PROGRESS_LINES = 1440, 24
# How long incidents that are still open at the end may take to get their change.
DRAIN_SECONDS = 60
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Soak:
    def __init__(self, program: Path, directory: Path, base_port: int, seconds: float) -> None:
        self.seconds, self.engine_port = seconds, base_port + 10
        self.cluster = SoakCluster(program, directory, base_port)
        self.truth = Truth(
            windows=0,
            batches=[],
            incidents=[],
            changes=[],
            steps=[{"slots": 1, "requested": 0, "confirmed": 0}],
            stops=[],
            requests=[],
            outages=[],
            dags={},
            sender_exits={"clean": 0, "killed": 0},
            causes=[],
            epoch=1,
        )
        self.engine = Engine(self.truth)
        self.fleet = Fleet(self.truth)
        self.senders = Senders(self.engine)
        self.views: list[View] = []
        self.samples: list[Sample] = []
        self.sizes: list[TableSizes] = []
        self.tasks: list[Future[None]] = []
        self.ended = threading.Event()
        self.started = time.monotonic()

    def elapsed(self) -> float:
        return time.monotonic() - self.started

    def log(self, message: str) -> None:
        minutes, seconds = divmod(int(self.elapsed()), 60)
        print(f"{minutes:3}:{seconds:02} {message}\n", end="", flush=True)

    def run(self) -> Record:
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self.save_truth)
            pools = cleanup.enter_context(PoolServer(self.engine, self.engine_port))
            handler = partial(AirflowHandler, self.fleet)
            airflow = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", self.engine_port + 1), handler))
            threads = cleanup.enter_context(ThreadPoolExecutor(max_workers=8))
            for server in (pools, airflow):
                self.tasks.append(threads.submit(server.serve_forever))
                cleanup.callback(server.shutdown)
            cleanup.callback(self.cluster.close)
            cleanup.callback(self.ended.set)
            self.cluster.create(
                f"http://127.0.0.1:{pools.server_port}", f"http://127.0.0.1:{airflow.server_port}"
            )
            # The replicas' first reports are incomplete.
            time.sleep(4 * WINDOW_SECONDS)
            self.started = time.monotonic()
            exporter = threads.submit(self.engine.export, self.cluster.url("relay"), self.ended)
            loops = (self.export_until_ended, self.sample_until_ended, self.view_until_ended)
            self.tasks += [exporter, *map(threads.submit, loops)]
            self.follow_schedule()
            self.drain(exporter)
            self.log("reading the databases, which takes minutes after a full run")
            stored = read_stored(self.cluster)
        return Record(
            seconds=self.seconds,
            samples=self.samples,
            views=self.views,
            sizes=self.sizes,
            truth=self.truth,
            stored=stored,
        )

    def save_truth(self) -> None:
        """Writes the ground truth, so that a run that ends before the checks can still be investigated."""
        (self.cluster.directory / "truth.json").write_text(json.dumps(self.truth))

    def follow_schedule(self) -> None:
        events = build_schedule(Actions(self.cluster, self.engine, self.senders), self.seconds)
        events += [Event(fraction, "measure the database", self.measure_database) for fraction in (0.5, 1)]
        self.engine.has_bursts = True
        for event in sorted(events, key=lambda event: event.fraction):
            self.wait_for(event.fraction * self.seconds)
            self.log(event.description)
            event.action()
        self.engine.has_bursts = False

    def wait_for(self, elapsed: float) -> None:
        while True:
            self.cluster.check_running()
            for task in self.tasks:
                if task.done():
                    # Raises the exception that ended the thread.
                    task.result()
            if self.elapsed() >= elapsed:
                return
            time.sleep(0.1)

    def measure_database(self) -> None:
        self.sizes.append(read_sizes(self.cluster, self.elapsed()))

    def drain(self, exporter: Future[None]) -> None:
        """Lets the last changes, receipts and windows reach the databases, and stops all but Postgres."""
        deadline = self.elapsed() + DRAIN_SECONDS
        while self.engine.open_incidents and self.elapsed() < deadline:
            self.wait_for(self.elapsed() + WINDOW_SECONDS)
        self.ended.set()
        exporter.result()
        settled_ms = 1000 * (time.time() + 10 * WINDOW_SECONDS)

        def is_stored(name: str) -> bool:
            return read_number(self.cluster, name, "to_unix_ms(agreed_time)", "applied_height") > settled_ms

        self.wait_for(self.elapsed() + 10 * WINDOW_SECONDS)
        self.cluster.wait_until(lambda: all(map(is_stored, REPLICAS)), "the databases to catch up")
        self.cluster.wait_until_ready()
        for name in ("agent", "relay", *REPLICAS):
            self.cluster.stop(name)

    def export_until_ended(self) -> None:
        """Posts the telemetry of DAGs, senders and paging incidents. The next export replaces a lost one."""
        incidents = PagingIncidents(self.truth)
        while not self.ended.wait(WINDOW_SECONDS - time.time() % WINDOW_SECONDS):
            now = time.time()
            gauges = [self.fleet.advance(now), *incidents.advance(now, self.elapsed())]
            for path, body in [("metrics", self.senders.advance(now)), *(("samples", it) for it in gauges)]:
                with contextlib.suppress(*HTTP_ERRORS):
                    post_json(f"{self.cluster.url('relay')}/v1/{path}", body, WINDOW_SECONDS)

    def view_until_ended(self) -> None:
        with open(self.cluster.directory / "views.jsonl", "w", buffering=1) as file:
            while not self.ended.wait(VIEW_SECONDS):
                self.views.append(take_view(self.cluster))
                print(json.dumps(self.views[-1]), file=file)

    def sample_until_ended(self) -> None:
        interval, next_line = max(WINDOW_SECONDS / 2, self.seconds / MAX_SAMPLES), 0.0
        # The interval is not a multiple of a window, so that samples fall into every phase of a window.
        with open(self.cluster.directory / "samples.jsonl", "w", buffering=1) as file:
            while not self.ended.wait(1.03 * interval):
                sample = take_sample(self.cluster, self.elapsed(), self.engine.posted_bytes)
                self.samples.append(sample)
                print(json.dumps(sample), file=file)
                if sample["at"] >= next_line:
                    next_line += max(self.seconds / PROGRESS_LINES, 15)
                    self.log(self.describe(sample))

    def describe(self, sample: Sample) -> str:
        usages = [
            f"{name} {usage['anonymous_bytes'] / MB:.0f} MB {usage['descriptors']} fds"
            for name, usage in sample["processes"].items()
            if name in STEADY_PROCESSES
        ]
        journal = max(journal["bytes"] for journal in sample["journals"].values())
        files = f"journal {journal / MB:.0f} MB, queue {sample['relay_queue_bytes'] / MB:.0f} MB"
        incidents = f"{len(self.truth['incidents'])} incidents ({len(self.engine.open_incidents)} open)"
        return f"  {', '.join(usages)}; {files}; {incidents}"


def report(record: Record) -> bool:
    """Prints the verdicts and the database's growth. Returns whether the run succeeded."""
    checks = (check_membership, check_pauses, check_senders, check_missing_pages, check_needless_pages)
    verdicts = [*check_levels(record), *check_losses(record), *(check(record) for check in checks)]
    for verdict in verdicts:
        print(f"{verdict.outcome:10}  {verdict.check}: {verdict.detail}")
    print(*describe_growth(*record["sizes"]), sep="\n")
    failed = [verdict.check for verdict in verdicts if verdict.outcome == "FAIL"]
    unjudged = [verdict.check for verdict in verdicts if verdict.outcome == "not judged"]
    if record["seconds"] >= FULL_RUN_SECONDS:
        failed += [f"{check} (a full run must judge it)" for check in unjudged]
    if failed:
        print(f"soak failed: {', '.join(failed)}")
    else:
        print(f"{len(verdicts) - len(unjudged)} checks passed, {len(unjudged)} not judged")
    return not failed


def interrupt(*_: object) -> None:
    # A second signal must not interrupt the cleanup.
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=FULL_RUN_SECONDS / 60, help="default: %(default)s")
    parser.add_argument("--base-port", type=int, default=27000, help="first of 12; default: %(default)s")
    parser.add_argument("--parent", type=Path, help="default: $TMPDIR, or else /var/tmp")
    parser.add_argument(
        "--judge", type=Path, metavar="RECORD", help="only check an earlier run's record.json"
    )
    arguments = parser.parse_args()
    if arguments.judge:
        return 0 if report(json.loads(arguments.judge.read_text())) else 1
    if arguments.minutes < MIN_MINUTES:
        parser.error(f"--minutes must be at least {MIN_MINUTES}, or the events do not fit")
    program = shutil.which(os.environ.get("QUORATE_PROGRAM", ""))
    if program is None or shutil.which("psql") is None:
        parser.error("QUORATE_PROGRAM must be the path of the binary, and psql must be on PATH")
    directory = make_directory("soak", arguments.parent)
    print(f"starting a cluster in {directory}", flush=True)
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    try:
        record = Soak(Path(program).resolve(), directory, arguments.base_port, 60 * arguments.minutes).run()
    except (RigError, OSError, subprocess.TimeoutExpired) as error:
        print(f"soak failed: {error}\nthe samples, logs and data are in {directory}")
        return 1
    except KeyboardInterrupt:
        print(f"interrupted; the samples, logs and data are in {directory}")
        return 130
    (directory / "record.json").write_text(json.dumps(record))
    if not report(record):
        print(f"the record, logs and data are in {directory}")
        return 1
    shutil.rmtree(directory / "data")
    print(f"the record and logs are in {directory}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
