"""Runs `quorate watch` between a real Airflow and a real Alertmanager, and records what the judge needs.

The output directory gets these files. Times are seconds since 1970, and a `.jsonl` line has one in `at`.

| file | content |
|---|---|
| `setup.json` | the watcher's settings, and each DAG's period |
| `actions.jsonl` | what the test did |
| `database.jsonl` | the heartbeats of Airflow's components, and the DAGs and runs that have changed |
| `alerts.jsonl` | Alertmanager's alerts if they have changed, or null if it did not respond |
| `logs/` | the output of the watcher and of Alertmanager |
"""

import contextlib
import hashlib
import heapq
import itertools
import json
import os
import signal
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import history
import programs
from airflow_lab import Dag, Lab, log
from lab import Children, tail
from rig import RigError, fetch, wait_until

# A sequence of actions, which yields the number of seconds to wait before its next one.
Script = Iterator[float]

SAMPLE_SECONDS = 2
PAST_RUNS = 24
AIRFLOW_SETTINGS = {
    # These keep 100 DAGs within a fraction of one core. A changed file is still parsed at once.
    "SCHEDULER__SCHEDULER_IDLE_SLEEP_TIME": 2,
    "SCHEDULER__MAX_DAGRUNS_TO_CREATE_PER_LOOP": 50,
    "SCHEDULER__MAX_DAGRUNS_PER_LOOP_TO_SCHEDULE": 100,
    "DAG_PROCESSOR__MIN_FILE_PROCESS_INTERVAL": 900,
    "DAG_PROCESSOR__PRINT_STATS_INTERVAL": 0,
    "DAG_PROCESSOR__REFRESH_INTERVAL": 60,
    "CORE__MIN_SERIALIZED_DAG_UPDATE_INTERVAL": 0,
}
SNAPSHOT_QUERY = """
    SELECT extract(epoch FROM now()) AS at,
        (SELECT json_object_agg(job_type, beat) FROM (
            SELECT job_type, extract(epoch FROM max(latest_heartbeat)) AS beat FROM job GROUP BY job_type
        ) AS job) AS heartbeats,
        (SELECT json_agg(dag) FROM (
            SELECT dag_id, is_paused, is_stale, has_import_errors,
                max_consecutive_failed_dag_runs AS failure_limit,
                extract(epoch FROM next_dagrun_create_after) AS next_due
            FROM dag
        ) AS dag) AS dags,
        (SELECT coalesce(json_agg(run), '[]') FROM (
            SELECT dag_id, run_id, run_type, state, extract(epoch FROM run_after) AS due,
                extract(epoch FROM queued_at) AS queued, extract(epoch FROM end_date) AS ended
            FROM dag_run WHERE updated_at > to_timestamp({since})
        ) AS run) AS runs
"""


class Rig(contextlib.ExitStack):
    """Uses five ports from `base_port`. Everything runs in one thread, which `play` shares among scripts."""

    def __init__(self, directory: Path, base_port: int) -> None:
        super().__init__()
        self.directory = directory
        (directory / "logs").mkdir(parents=True)
        choose_port = itertools.count(base_port).__next__
        self.lab = self.enter_context(
            Lab("3.3", directory / "lab", settings=AIRFLOW_SETTINGS, choose_port=choose_port)
        )
        self.addresses = {name: f"127.0.0.1:{choose_port()}" for name in ("watcher", "alertmanager")}
        self.children = Children(directory / "logs")
        self.callback(self.children.stop)
        # The programs that the test has stopped, or that do not respond yet.
        self.down: set[str] = set()
        self.alerts: list[dict[str, Any]] | None = None
        # The newest row of each DAG, and of each run.
        self.dags: dict[str, dict[str, Any]] = {}
        self.runs: dict[tuple[str, str], dict[str, Any]] = {}
        self._snapshot_time = 0.0
        self._scripts: list[tuple[float, int, Script]] = []
        self._order = itertools.count()

    def prepare(
        self, dags: Sequence[Dag], periods: Mapping[str, int], failures: Mapping[str, int], minimum: int
    ) -> None:
        """Starts everything but the watcher. `minimum` is its `min_allowance` and `min_period` in seconds.

        Each DAG gets a history, because one with fewer than three successes has an allowance of an hour.
        `failures` is the number of failed runs at its end.
        """
        setup = {"min_allowance": minimum, "min_period": minimum, "periods": periods}
        (self.directory / "setup.json").write_text(json.dumps(setup))
        self._write_configuration(minimum)
        for dag in dags:
            self.lab.write_dags(dag.id, [dag])
        self.lab.start(scheduler=False)
        past = [run for dag in dags for run in list_past_runs(dag, periods[dag.id], failures.get(dag.id, 0))]
        history.insert_runs(self.lab, past)
        self.lab.start_scheduler()
        self.lab.wait_until(lambda: self.lab.scheduler_status() == "healthy", "the scheduler's heartbeat")
        self._launch("alertmanager")
        wait_until(lambda: self._responds("alertmanager"), "Alertmanager to start")
        self._sample()

    def _write_configuration(self, minimum: int) -> None:
        (self.directory / "alertmanager.yml").write_text(
            "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n"
        )
        (self.directory / "watch.toml").write_text(
            f'state_dir = "state"\nhttp = "{self.addresses["watcher"]}"\n\n'
            f'[[engine]]\ntype = "airflow"\nurl = "{self.lab.url}"\nuser = "viewer"\n'
            f'password_file = "{self.lab.password_file.relative_to(self.directory)}"\n\n'
            f'[[destination]]\ntype = "alertmanager"\nurl = "http://{self.addresses["alertmanager"]}"\n\n'
            f'[[pipeline]]\nmin_allowance = "{minimum}s"\nmin_period = "{minimum}s"\n'
        )

    def _append(self, name: str, line: Mapping[str, object]) -> None:
        with open(self.directory / f"{name}.jsonl", "a") as file:
            file.write(f"{json.dumps(line)}\n")

    def record(self, action: str, subject: str, **details: object) -> None:
        self._append("actions", {"at": time.time(), "action": action, "subject": subject, **details})
        log(" ".join([action, subject, *(f"{key}={value}" for key, value in details.items())]))

    def _launch(self, name: str) -> None:
        if name == "watcher":
            with open(programs.QUORATE, "rb") as program:
                self.record("launch", name, sha256=hashlib.file_digest(program, "sha256").hexdigest())
            command = [programs.QUORATE, "watch", "--config", self.directory / "watch.toml"]
            self.children.start(name, command, env=programs.ENVIRONMENT, cwd=self.directory)
        elif name == "alertmanager":
            flags = ["--config.file=alertmanager.yml", "--storage.path=alertmanager"]
            flags += ["--cluster.listen-address=", f"--web.listen-address={self.addresses[name]}"]
            self.children.start(name, ["prometheus-alertmanager", *flags], cwd=self.directory)
        elif name == "api-server":
            self.lab.start_api()
        elif name == "scheduler":
            self.lab.start_scheduler()
        else:
            self.lab.start_component(name)

    def _responds(self, name: str) -> bool:
        if name in self.addresses:
            path = "livez" if name == "watcher" else "-/ready"
            return fetch(f"http://{self.addresses[name]}/{path}") is not None
        if name == "api-server":
            return fetch(f"{self.lab.url}/api/v2/monitor/health") is not None
        job = "SchedulerJob" if name == "scheduler" else "DagProcessorJob"
        recent = "latest_heartbeat > now() - interval '10 s'"
        return bool(self.lab.sql(f"SELECT 1 FROM job WHERE job_type = '{job}' AND {recent}"))

    def start(self, name: str) -> Script:
        self.down.add(name)
        self._launch(name)
        process = dict(self.children.running + self.lab.children.running)[name]
        while process.poll() is None:
            attempted = time.time()
            if self._responds(name):
                self.down.remove(name)
                self.record("up", name, attempted=attempted)
                return
            yield 0.5

    def _kill(self, name: str) -> None:
        self.down.add(name)
        if name in self.addresses:
            process = dict(self.children.running)[name]
            process.send_signal(signal.SIGKILL)
            process.wait()
            self.children.running.remove((name, process))
        else:
            self.lab.kill_component(name)

    def interrupt(self, name: str, seconds: float) -> Script:
        """Kills a program with SIGKILL, and starts it again after `seconds`."""
        yield from self.until(lambda: name not in self.down)
        self.record("kill", name, seconds=round(seconds))
        self._kill(name)
        yield seconds
        yield from self.start(name)

    def _restart_crashed(self, is_fatal: bool) -> None:
        for children in (self.children, self.lab.children):
            for name, process in list(children.running):
                if process.poll() is None:
                    continue
                if is_fatal or name == "postgres":
                    output = tail(children.logs / f"{name}.log")
                    raise RigError(f"{name} exited with {process.returncode}:\n{output}")
                self.record("crash", name, code=process.returncode)
                self._kill(name)
                self.spawn(self.start(name), delay=10)

    def until(self, condition: Callable[[], object]) -> Script:
        while not condition():
            yield 1

    def _sample(self) -> None:
        body = fetch(f"http://{self.addresses['alertmanager']}/api/v2/alerts")
        fields = ("labels", "annotations", "startsAt")
        alerts = None if body is None else [{key: alert[key] for key in fields} for alert in json.loads(body)]
        change = {} if alerts == self.alerts else {"alerts": alerts}
        self._append("alerts", {"at": time.time(), **change})
        self.alerts = alerts
        # A row's `updated_at` is earlier than its commit.
        (snapshot,) = self.lab.rows(SNAPSHOT_QUERY.format(since=max(self._snapshot_time - 90, 0)))
        self._snapshot_time = snapshot["at"]
        dags = [dag for dag in snapshot["dags"] if self.dags.get(dag["dag_id"]) != dag]
        runs = [run for run in snapshot["runs"] if self.runs.get((run["dag_id"], run["run_id"])) != run]
        self.dags |= {dag["dag_id"]: dag for dag in dags}
        self.runs |= {(run["dag_id"], run["run_id"]): run for run in runs}
        self._append("database", snapshot | {"dags": dags, "runs": runs, "load": os.getloadavg()[0]})

    def spawn(self, script: Script, delay: float = 0) -> None:
        heapq.heappush(self._scripts, (time.time() + delay, next(self._order), script))

    def play(self, main: Script, *, survives_crashes: bool) -> None:
        """Runs `main` to its end, and meanwhile the samples and the scripts that it spawns."""

        def observe() -> Script:
            while True:
                self._restart_crashed(is_fatal=not survives_crashes)
                self._sample()
                yield SAMPLE_SECONDS

        self.spawn(observe())
        self.spawn(main)
        while True:
            due, _, script = heapq.heappop(self._scripts)
            time.sleep(max(due - time.time(), 0))
            if (delay := next(script, None)) is not None:
                self.spawn(script, delay)
            elif script is main:
                return self._sample()


def list_past_runs(dag: Dag, period: int, failures: int) -> Iterator[history.PastRun]:
    """Yields runs on the DAG's schedule, which is an interval or has minutes such as `2-59/5`."""
    offset = 60 * int(dag.schedule.partition("-")[0]) if isinstance(dag.schedule, str) else 0
    duration = timedelta(seconds=2)
    newest = (int(time.time()) - duration.seconds - offset) // period * period + offset
    for age in range(PAST_RUNS):
        due = datetime.fromtimestamp(newest - age * period, UTC)
        yield history.PastRun(
            dag.id,
            "scheduled",
            due,
            timedelta(seconds=period),
            "failed" if age < failures else "success",
            duration,
        )
