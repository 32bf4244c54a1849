"""Measures `quorate scan` and the reader on a real Airflow 3.3 API server with 1,000 DAGs and 200,000 runs.

Two cores cannot run that many DAGs, so SQL statements replace the scheduler: they create and finish runs on
time, and send its heartbeat. Exits with 1 if the scan's verdicts are wrong or a target is missed.
"""

import argparse
import bisect
import contextlib
import dataclasses
import http.client
import http.server
import json
import os
import random
import re
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import history
import programs
from airflow_lab import TIMEOUT_SECONDS, Dag, Lab, log, open_lab
from lab import free_port, listens
from rig import RigError, stop_process

MINUTE, HOUR, DAY, WEEK = 60, 3600, 86_400, 604_800
RUNS_PER_DAG = 200
DAGS_PER_FILE = 100
# The share of a healthy DAG's runs that fail.
FAILURE_SHARE = 0.015
POLL_SECONDS = 30
MIN_SPEEDUP, MAX_REQUESTS_PER_MINUTE, MAX_MEMORY_MB = 3, 60, 100

# Each row has a number of DAGs, their kind of run, their period and their condition.
HEALTHY = [
    (10, "scheduled", MINUTE, "healthy"),
    (50, "scheduled", 5 * MINUTE, "healthy"),
    (90, "scheduled", 15 * MINUTE, "healthy"),
    (280, "scheduled", HOUR, "healthy"),
    (325, "scheduled", DAY, "healthy"),
    (50, "scheduled", WEEK, "healthy"),
    (75, "event", HOUR, "healthy"),
    (40, "manual", DAY, "healthy"),
    (30, "scheduled", DAY, "paused"),
]
UNWELL = [
    (7, "scheduled", HOUR, "failing"),
    (5, "scheduled", DAY, "failing"),
    (3, "event", HOUR, "failing"),
    (4, "scheduled", 15 * MINUTE, "long_failing"),
    (5, "scheduled", DAY, "failed_once"),
    (4, "scheduled", HOUR, "flaky"),
    (7, "scheduled", HOUR, "hung"),
    (4, "scheduled", HOUR, "old_run_hung"),
    (4, "scheduled", DAY, "not_scheduled"),
    (3, "scheduled", HOUR, "import_error"),
    (2, "scheduled", DAY, "failure_limit"),
    (2, "event", DAY, "idle"),
]
# The DAGs in these conditions have had no new run for this many periods.
IDLE_PERIODS = {
    "paused": 20,
    "hung": 5,
    "not_scheduled": 3,
    "import_error": 5,
    "failure_limit": 2,
    "idle": 10,
}


@dataclasses.dataclass(frozen=True)
class Plan:
    """A DAG whose runs are due `phase` seconds after each multiple of `period`, in Unix time."""

    dag_id: str
    kind: str
    period: int
    phase: int
    condition: str

    def cron(self) -> str:
        time_of_phase = datetime.fromtimestamp(self.phase, UTC)
        minute, hour = time_of_phase.minute, time_of_phase.hour
        if self.period < HOUR:
            return f"{minute}-59/{self.period // MINUTE} * * * *"
        weekday = time_of_phase.isoweekday() % 7 if self.period == WEEK else "*"
        return f"{minute} {hour if self.period >= DAY else '*'} * * {weekday}"

    def dag(self) -> Dag:
        return Dag(
            self.dag_id,
            self.cron() if self.kind == "scheduled" else None,
            "succeed",
            start=datetime(2015, 1, 1, tzinfo=UTC),
            consumes=f"{self.dag_id}_input" if self.kind == "event" else None,
            max_active_runs=1 if self.condition == "hung" else 16,
            failure_limit=3 if self.condition == "failure_limit" else 0,
            is_paused=self.condition in ("paused", "failure_limit"),
        )


def make_plans() -> list[Plan]:
    generator = random.Random(1)
    rows = [row[1:] for row in HEALTHY + UNWELL for _ in range(row[0])]
    generator.shuffle(rows)
    return [
        Plan(f"dag_{index:04}_{condition}", kind, period, generator.randrange(0, period, MINUTE), condition)
        for index, (kind, period, condition) in enumerate(rows)
    ]


class SqlScheduler:
    """Seeds the runs, and then keeps every DAG in its condition as time passes."""

    # A run takes about a tenth of its period, so about 100 runs are active.
    DURATION = f"least(period / 10.0, {3 * HOUR}) * (0.7 + 0.6 * abs(hashtext(dag_id || due) % 1000) / 1000)"
    IS_FLAKY_FAILURE = "condition = 'flaky' AND extract(epoch FROM due)::bigint / period % 3 > 0"

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        # Zero while the verdicts are checked, so that the set of unwell DAGs is constant.
        self.failure_share = 0.0

    def seed(self, plans: list[Plan], runs_per_dag: int) -> None:
        rows = ", ".join(
            f"('{plan.dag_id}', '{plan.kind}', {plan.period}, {plan.phase}, '{plan.condition}', "
            f"{IDLE_PERIODS.get(plan.condition, 0)})"
            for plan in plans
        )
        runs = f"""
            SELECT dag_id, kind, due, period, {self.DURATION} AS duration, CASE
                WHEN condition = 'hung' AND age = 0 OR condition = 'old_run_hung' AND age = 30 THEN 'running'
                WHEN due + {self.DURATION} * interval '1 s' > now() THEN 'running'
                WHEN condition = 'failing' AND age < 5 OR condition = 'long_failing' AND age < 120
                    OR condition = 'failure_limit' AND age < 3 OR {self.IS_FLAKY_FAILURE}
                    -- The run after this one may take up to 4 hours, and still be running.
                    OR condition = 'failed_once' AND due + ({4 * HOUR} + period) * interval '1 s' > now()
                    OR age > 1 AND random() < {FAILURE_SHARE} THEN 'failed'
                ELSE 'success' END AS state
            FROM plan, generate_series(0, {runs_per_dag - 1}) AS age,
                LATERAL (SELECT next_due - (age + 1) * period * interval '1 s' AS due) AS run
        """
        self.lab.sql(f"""
            SELECT setseed(0);
            CREATE TABLE plan AS SELECT *, to_timestamp(
                (floor((extract(epoch FROM now()) - phase) / period) + 1 - idle_periods) * period + phase
            ) AS next_due FROM (VALUES {rows}) AS plan (dag_id, kind, period, phase, condition, idle_periods);
            {history.insert_statement(self.lab, runs, open_task_state="'running'")}
            INSERT INTO job (job_type, state, start_date, latest_heartbeat, hostname)
                VALUES ('SchedulerJob', 'running', now(), now(), 'localhost');
            ANALYZE;
        """)
        self._write_logs(
            self.lab.sql("""
                SELECT dag_id, run_id FROM dag_run JOIN plan USING (dag_id)
                WHERE state = 'failed' AND condition NOT IN ('healthy', 'paused')
            """)
        )
        self.tick()

    def tick(self) -> None:
        is_due = "idle_periods = 0 AND next_due <= now()"
        new_runs = f"""
            SELECT dag_id, kind, next_due AS due, period, 0 AS duration, 'running' AS state
            FROM plan WHERE {is_due}
        """
        failures = self.lab.sql(f"""
            UPDATE job SET latest_heartbeat = now();
            {history.insert_statement(self.lab, new_runs, open_task_state="'running'")}
            UPDATE plan SET next_due = next_due + period * interval '1 s' WHERE {is_due};
            UPDATE dag SET {history.next_due_assignments(self.lab, "next_due", "period")} FROM plan
                WHERE plan.dag_id = dag.dag_id AND kind = 'scheduled'
                    AND next_dagrun_create_after IS DISTINCT FROM next_due;
            -- The real scheduler also updates every active run in each of its loops.
            UPDATE dag_run SET updated_at = now(), last_scheduling_decision = now() WHERE state = 'running';
            WITH active AS (
                SELECT id, run_after AS due, plan.* FROM dag_run JOIN plan USING (dag_id)
                WHERE state = 'running'
            ), ended AS (
                UPDATE dag_run SET end_date = now(), state = CASE
                    WHEN condition IN ('failing', 'long_failing', 'failed_once') OR {self.IS_FLAKY_FAILURE}
                        OR random() < {self.failure_share} THEN 'failed'
                    ELSE 'success' END
                FROM (SELECT *, {self.DURATION} AS duration FROM active) AS run
                WHERE dag_run.id = run.id AND due + duration * interval '1 s' <= now() AND condition <> 'hung'
                    AND NOT (condition = 'old_run_hung' AND due < now() - interval '1 day')
                RETURNING dag_run.*
            ), tasks AS (
                UPDATE task_instance AS task SET state = ended.state, end_date = now() FROM ended
                WHERE (task.dag_id, task.run_id) = (ended.dag_id, ended.run_id)
            )
            SELECT dag_id, run_id FROM ended WHERE state = 'failed';
        """)
        self._write_logs(failures)

    def _write_logs(self, failures: str) -> None:
        error = {"exc_type": "ValueError", "exc_value": "no rows", "exc_notes": [], "frames": []}
        common = {"timestamp": datetime.now(UTC).isoformat(), "logger": "task"}
        lines: list[dict[str, Any]] = [{"level": "info", "event": f"read batch {n}"} for n in range(100)]
        lines.append({"level": "error", "event": "Task failed with exception", "error_detail": [error]})
        text = "".join(json.dumps(common | line) + "\n" for line in lines)
        for dag_id, run_id in (row.split("|") for row in failures.splitlines()):
            directory = self.lab.home / f"logs/dag_id={dag_id}/run_id={run_id}/task_id=work"
            directory.mkdir(parents=True)
            (directory / "attempt=1.log").write_text(text)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()

        def run() -> None:
            while not stop.wait(5):
                self.tick()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
            if not thread.is_alive():
                raise RigError("the SQL scheduler failed during the measurement")
        finally:
            stop.set()
            thread.join()


@contextlib.contextmanager
def counting_proxy(lab: Lab) -> Iterator[tuple[str, list[float]]]:
    """Yields the URL of a proxy for the lab's API, and the list of the times of its requests."""
    times: list[float] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def forward(self) -> None:
            times.append(time.monotonic())
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            with contextlib.closing(connect(lab)) as upstream:
                upstream.request(self.command, self.path, body or None, dict(self.headers))
                response = upstream.getresponse()
                content = response.read()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.send_header("content-length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = forward

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", times
        finally:
            server.shutdown()


def connect(lab: Lab) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", lab.port, timeout=TIMEOUT_SECONDS)


def read_each_dag_in_turn(lab: Lab) -> None:
    """The baseline: logs in, lists the DAGs, and requests the newest 20 runs of each on one connection."""
    headers = {"content-type": "application/json"}
    with contextlib.closing(connect(lab)) as connection:

        def call(path: str, body: object = None) -> Any:
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            if response.status >= 300:
                raise RigError(f"{path} returned {response.status}: {response.read()[:300]!r}")
            return json.load(response)

        login = call("/auth/token", {"username": "viewer", "password": lab.passwords["viewer"]})
        headers["authorization"] = f"Bearer {login['access_token']}"
        dags: list[dict[str, Any]] = []
        while len(dags) < len(lab.dag_ids):
            dags += call(f"/api/v2/dags?exclude_stale=false&limit=100&offset={len(dags)}")["dags"]
        for dag in dags:
            call(f"/api/v2/dags/{dag['dag_id']}/dagRuns?order_by=-run_after&limit=20")


def check(holds: bool, claim: str) -> bool:
    log(f"{'ok' if holds else 'FAILED'}: {claim}")
    return holds


def check_verdicts(scan: programs.Scan, plans: list[Plan]) -> bool:
    expected = {plan.dag_id for plan in plans if plan.condition not in ("healthy", "paused")}
    found = {dag_id for dag_id, event in scan.pipelines.items() if event["status"] not in ("well", "manual")}
    unknown = {dag_id for dag_id in found if scan.pipelines[dag_id]["status"] == "unknown"}
    for dag_id in sorted((expected ^ found) | unknown):
        log(f"wrong verdict for {dag_id}: {scan.pipelines.get(dag_id)}")
    for problem in scan.engine_problems:
        log(f"engine problem: {problem}")
    is_exact = found == expected and not unknown and len(scan.pipelines) == len(plans)
    return check(is_exact, f"the scan lists every DAG, and finds exactly the {len(expected)} unwell ones")


def measure_scan(lab: Lab, plans: list[Plan], rounds: int) -> bool:
    # This run also fills the caches of Airflow and Postgres for both contestants.
    with counting_proxy(lab) as (url, requests):
        results = [check_verdicts(programs.scan(*lab.viewer_flags(url)), plans)]
    log(f"one scan sends {len(requests)} requests")
    scans, baselines = [], []
    for _ in range(rounds):
        start = time.monotonic()
        scan = programs.scan(*lab.viewer_flags())
        middle = time.monotonic()
        read_each_dag_in_turn(lab)
        scans.append(middle - start)
        baselines.append(time.monotonic() - middle)
        log(f"scan: {scans[-1]:.1f} s; one request for each DAG: {baselines[-1]:.1f} s")
        results.append(check_verdicts(scan, plans))
    if rounds:
        speedup = statistics.median(baselines) / statistics.median(scans)
        claim = f"by the medians, the scan is {speedup:.1f} times as fast (target: {MIN_SPEEDUP})"
        results.append(check(speedup >= MIN_SPEEDUP, claim))
    return all(results)


def measure_following(lab: Lab, minutes: float) -> bool:
    with (
        counting_proxy(lab) as (url, requests),
        programs.start_probe("follow", *lab.viewer_flags(url)) as probe,
    ):
        probe.request("poll quiet")
        first_read = len(requests)
        runs_before = int(lab.sql("SELECT count(*) FROM dag_run"))
        start = time.monotonic()
        durations = []
        for index in range(1, round(minutes * MINUTE / POLL_SECONDS) + 1):
            time.sleep(max(0, start + index * POLL_SECONDS - time.monotonic()))
            poll_start = time.monotonic()
            probe.request("poll quiet")
            durations.append(time.monotonic() - poll_start)
        memory_mb = probe.peak_memory_bytes() / 1e6
    times = sorted(requests[first_read:])
    peak = max(bisect.bisect_left(times, first + MINUTE) - index for index, first in enumerate(times))
    new_runs = int(lab.sql("SELECT count(*) FROM dag_run")) - runs_before
    log(f"the first read sent {first_read} requests")
    log(f"{len(durations)} polls sent {len(times)} requests, while {new_runs} runs started")
    log(f"a poll took {statistics.median(durations):.1f} s at the median, and at most {max(durations):.1f} s")
    return all(
        [
            check(
                peak <= MAX_REQUESTS_PER_MINUTE,
                f"at most {peak} requests in 60 s (limit: {MAX_REQUESTS_PER_MINUTE})",
            ),
            check(memory_mb <= MAX_MEMORY_MB, f"the peak RSS is {memory_mb:.0f} MB (limit: {MAX_MEMORY_MB})"),
        ]
    )


def cpu_seconds(process_id: int) -> float:
    fields = Path(f"/proc/{process_id}/stat").read_text().rpartition(")")[2].split()
    user_ticks, system_ticks = int(fields[11]), int(fields[12])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def peak_memory_mb(process_id: int) -> float:
    """Returns 0 for a process that has exited. `getrusage` would count this script's memory too."""
    found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{process_id}/status").read_text())
    return int(found[1]) * 1024 / 1e6 if found else 0


@contextlib.contextmanager
def start_quorate(*arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [str(programs.QUORATE), *arguments]
    with subprocess.Popen(command, env=programs.ENVIRONMENT, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            stop_process(process)


@contextlib.contextmanager
def log_costs(work: str, process_id: int, requests: list[float]) -> Iterator[None]:
    start, cpu_before, requests_before = time.monotonic(), cpu_seconds(process_id), len(requests)
    yield
    seconds, cpu = time.monotonic() - start, cpu_seconds(process_id) - cpu_before
    log(f"{work}: {seconds:.0f} s, {cpu:.2f} s of CPU time, {len(requests) - requests_before} requests")


def measure_scan_costs(lab: Lab) -> bool:
    with (
        counting_proxy(lab) as (url, requests),
        start_quorate("scan", "--engine=airflow", "--output=jsonl", *lab.viewer_flags(url)) as scan,
    ):
        assert scan.stdout
        memory_mb, last_line = 0.0, b""
        with log_costs("scan", scan.pid, requests):
            # The output is larger than a pipe's buffer, so the scan is still running at its first lines.
            for line in scan.stdout:
                memory_mb, last_line = max(memory_mb, peak_memory_mb(scan.pid)), line
        log(f"scan: the peak RSS is {memory_mb:.0f} MB, and the summary is {last_line.decode().strip()}")
        return check(scan.wait() == programs.EXIT_UNWELL, "the scan finds unwell DAGs")


def measure_watch_costs(lab: Lab, minutes: float) -> bool:
    port, state = free_port(), lab.directory / "watcher"

    def get(path: str) -> bytes:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=MINUTE)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read()

    flags = ["--engine=airflow", f"--http=127.0.0.1:{port}", f"--state-dir={state}"]
    with (
        counting_proxy(lab) as (url, requests),
        start_quorate("watch", *flags, *lab.viewer_flags(url)) as watcher,
    ):
        with log_costs("watch, first read", watcher.pid, requests):
            lab.wait_until(lambda: listens(port), "the watcher")
            # The gauge appears when the first read has ended or failed.
            while not (gauge := re.search(rb"^quorate_engine_up\S* (\d)", get("/metrics"), re.MULTILINE)):
                time.sleep(1)
        log(f"watch, first read: the peak RSS is {peak_memory_mb(watcher.pid):.0f} MB")
        if not check(gauge[1] == b"1", "the watcher's first read succeeds"):
            return False
        with log_costs("watch, staying current", watcher.pid, requests):
            time.sleep(minutes * MINUTE)
        log(f"watch, staying current: the peak RSS is {peak_memory_mb(watcher.pid):.0f} MB")
        sizes = {path: len(get(path)) for path in ("/metrics", "/")}
        log(f"watch: sizes in bytes: {sizes | {'state': (state / 'pages').stat().st_size}}")
    return True


def load_dags(lab: Lab, plans: list[Plan]) -> None:
    loadable = [plan.dag() for plan in plans if plan.condition != "import_error"]
    for first in range(0, len(loadable), DAGS_PER_FILE):
        lab.write_dags(f"dags_{first}", loadable[first : first + DAGS_PER_FILE])
    lab.write_dags("broken", [plan.dag() for plan in plans if plan.condition == "import_error"])
    lab.start(scheduler=False)
    lab.break_file("broken")
    lab.wait_until(lambda: lab.sql("SELECT 1 FROM dag WHERE has_import_errors"), "the import error")
    # Parsing the files again and again would take one of the two cores.
    lab.kill_component("dag-processor")


def copy_dags(lab: Lab, plans: list[Plan], factor: int) -> list[Plan]:
    """Multiplies the loaded DAGs with SQL, which is faster than parsing more files. Returns all plans."""
    for table in ("dag", "dag_version", "serialized_dag", "dag_schedule_asset_reference"):
        lab.sql(f"""
            INSERT INTO {table} SELECT copied.*
            FROM {table} AS original, generate_series(1, {factor - 1}) AS copy, to_jsonb(original) AS fields,
                -- A table ignores the keys for which it has no column.
                jsonb_populate_record(NULL::{table},
                    replace(fields::text, original.dag_id, original.dag_id || '_' || copy)::jsonb
                    || jsonb_build_object(
                        'id', md5((fields ->> 'id') || copy),
                        'dag_version_id', md5((fields ->> 'dag_version_id') || copy)
                    )
                ) AS copied
        """)
    return plans + [
        dataclasses.replace(plan, dag_id=f"{plan.dag_id}_{copy}")
        for plan in plans
        for copy in range(1, factor)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how often to time the scan and the baseline")
    parser.add_argument("--minutes", type=float, default=10, help="how long to stay current; 0 skips it")
    parser.add_argument("--serve", action="store_true", help="measure nothing, and stay up until SIGTERM")
    parser.add_argument("--fleet", type=int, default=1, help="multiply the 1,000 DAGs by this number")
    parser.add_argument("--runs", type=int, default=RUNS_PER_DAG, help="past runs of each DAG; at least 31")
    parser.add_argument("--costs", action="store_true", help="only measure what `scan` and `watch` consume")
    arguments = parser.parse_args()
    plans = make_plans()
    results = []
    with open_lab("3.3") as lab:
        load_dags(lab, plans)
        plans = copy_dags(lab, plans, arguments.fleet)
        scheduler = SqlScheduler(lab)
        scheduler.seed(plans, arguments.runs)
        log(f"runs by state: {' '.join(lab.sql('SELECT state, count(*) FROM dag_run GROUP BY 1').split())}")
        with scheduler.running():
            if arguments.serve:
                lab.describe()
                with contextlib.suppress(KeyboardInterrupt):
                    lab.wait_until(lambda: False, "SIGTERM", float("inf"))
                return
            if arguments.costs:
                results.append(measure_scan_costs(lab))
            else:
                results.append(measure_scan(lab, plans, arguments.rounds))
            if arguments.minutes:
                scheduler.failure_share = FAILURE_SHARE
                measure = measure_watch_costs if arguments.costs else measure_following
                results.append(measure(lab, arguments.minutes))
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
