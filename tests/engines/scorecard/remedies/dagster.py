"""A real Dagster and its situations. Only the runs that need a pool get a process, to save CPU time."""

import collections
import json
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

from dagster_lab import Job, Lab, merge_attempts, to_milliseconds
from engine_lab import Behaviour
from rig import RigError
from runner import poll
from situation import Trial

from remedies.engine import PAGE_LIMIT, POOL_SIZE, Engine, Pipeline, Row, next_outcomes
from remedies.pipeline_situations import (
    PAGE_SECONDS,
    PipelineScripts,
    last_outage,
    live_situations,
    look_alike,
    scheduler_outage,
)
from remedies.pool_situations import QUIET_SECONDS, PoolScripts, pool_situations
from remedies.run import Case, Run

WORKLOAD = Path(__file__).resolve().parents[1] / "workloads/dagster_jobs.py"
BEHAVIOURS: dict[str, Behaviour] = {"S": "succeed", "F": "fail", "H": "hang"}
# R succeeds on its retry, P skips the tick, and E raises an error in the tick.
TICKS = {**BEHAVIOURS, "R": "fail_first_try", "P": "skip", "E": "raise"}
STATES = {"succeeded": "success", "failed": "failed", "missed": "failed", "open": "open"}
COMPONENTS = {"api-server": "web", "scheduler": "daemon"}
BROKEN_CODE = "import a_module_that_is_missing\n"


class Dagster(Engine):
    name = "dagster"
    pool_prefix = "dagster/pool/"
    pipeline_prefix = "dagster/job/"
    has_past = False
    shortest_period = 60

    def start(self, pipelines: Sequence[Pipeline], pools: Mapping[str, int]) -> None:
        lab = self.lab = self.cluster.enter_context(Lab(self.directory, self.port, ("main", "deployed")))
        lab.start()
        self.pipelines = {pipeline.name: pipeline for pipeline in pipelines}
        self.outcomes: dict[str, str] = {}
        self.known_runs: set[str] = set()
        # The daemon's last heartbeat, while it is down.
        self.last_heartbeat: float | None = None
        for name, size in pools.items():
            self.create_pool(name, size)
        pooled = f"[runpy.run_path({str(WORKLOAD)!r})['build'](pool) for pool in {[*pools, 'new']!r}]"
        merged = f"dagster.Definitions.merge(definitions, dagster.Definitions(jobs={pooled}))"
        if error := self.deploy("main", f"import dagster, runpy\ndefinitions = {merged}\n") or self.deploy(
            "deployed"
        ):
            raise RigError(f"the jobs do not load: {error}")

    def deploy(self, location: str, further_code: str = "") -> str | None:
        jobs = [describe(one) for one in self.pipelines.values() if self.locate(one.name) == location]
        return self.lab.deploy(location, jobs, further_code)

    def locate(self, name: str) -> str:
        return str(self.pipelines[name].options.get("location", "main"))

    def init_flags(self) -> list[str]:
        return self.lab.flags()

    def snapshot(self) -> Row:
        now = time.time()
        attempts = collections.defaultdict(list)
        for row in self.lab.sql("history/runs.db", "SELECT * FROM runs ORDER BY id"):
            body = json.loads(row["run_body"])
            root = body["root_run_id"] or row["run_id"]
            attempts[root].append(row | {"tags": body["tags"], "root": root})
        runs = list(map(describe_run, attempts.values()))
        self.advance_outcomes(runs)
        rows = self.lab.sql("schedules/schedules.db", "SELECT * FROM instigators WHERE status = 'STOPPED'")
        stopped = {json.loads(row["instigator_body"])["origin"]["job_name"] for row in rows}
        constant = {"is_stale": False, "has_import_errors": False, "failure_limit": 0}
        limits = self.lab.sql("history/runs/index.db", "SELECT * FROM concurrency_limits")
        last = [rows[-1] for rows in attempts.values()]
        return {
            "at": now,
            "heartbeats": {"SchedulerJob": self.last_heartbeat or now, "DagProcessorJob": now},
            "dags": [
                {"dag_id": name, "is_paused": f"{name}_schedule" in stopped} | constant
                for name in self.pipelines
            ],
            "runs": runs,
            "pools": {row["concurrency_key"]: describe_pool(row, last) for row in limits},
        }

    def advance_outcomes(self, runs: Sequence[Row]) -> None:
        """A tick reads one behaviour from a file, so each new run must be followed by the next."""
        for run in runs:
            name = run["dag_id"]
            if (
                run["run_id"] not in self.known_runs
                and run["run_type"] == "scheduled"
                and name in self.outcomes
            ):
                self.outcomes[name] = next_outcomes(self.outcomes[name])
                self.lab.set_behaviour(name, TICKS[self.outcomes[name][0]])
            self.known_runs.add(run["run_id"])

    def prescribe(self, name: str, outcomes: str) -> None:
        """The next snapshot that has a new run of the pipeline moves on to the second letter."""
        with self.lock:
            self.outcomes[name] = outcomes
            self.lab.set_behaviour(name, TICKS[outcomes[0]])

    def release(self, name: str) -> None:
        for row in self.lab.attempts(name):
            if row["status"] == "STARTED" and row["tags"]["behaviour"] == "hang":
                self.end_run(name, row["run_id"], "succeed")

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.lab.set_paused(name, is_paused)

    def run_by_hand(self, name: str, outcome: str) -> None:
        self.lab.run_by_hand(name, BEHAVIOURS[outcome])

    def repeat(self, name: str, run: str, outcome: str) -> None:
        self.lab.reexecute(run, BEHAVIOURS[outcome])

    def end_run(self, name: str, run: str, how: Literal["succeed", "cancel"]) -> None:
        with self.lock:
            self.lab.terminate(run, how)

    def create_pool(self, name: str, size: int) -> None:
        self.resize_pool(name, size)

    def resize_pool(self, name: str, size: int) -> None:
        self.lab.query(f'mutation {{ setConcurrencyLimit(concurrencyKey: "{name}", limit: {size}) }}')

    def delete_pool(self, name: str) -> None:
        self.lab.query(f'mutation {{ deleteConcurrencyLimit(concurrencyKey: "{name}") }}')

    def submit(self, pool: str, jobs: int, seconds: int, is_limited: bool = False) -> None:
        """With `is_limited`, three jobs end one after the other, and a tag's limit holds back the rest."""
        for number in range(jobs):
            tags = {"worker": "real"} | ({"queue": "closed"} if is_limited and number >= 3 else {})
            config = {"seconds": seconds * (number + 1 if is_limited else 1), "fails": False}
            parameters = {
                "selector": self.lab.select(jobName=f"in_{pool}"),
                "runConfigData": {"ops": {f"work_{pool}": {"config": config}}},
                "executionMetadata": {"tags": [{"key": key, "value": value} for key, value in tags.items()]},
            }
            self.lab.mutate("launchRun(executionParams: $x)", "ExecutionParams", parameters)

    def kill(self, component: str) -> None:
        self.lab.kill(COMPONENTS[component])
        if component == "scheduler":
            rows = self.lab.sql("history/runs.db", "SELECT min(timestamp) AS at FROM daemon_heartbeats")
            self.last_heartbeat = to_milliseconds(rows[0]["at"]) / 1000

    def launch(self, component: str) -> None:
        if component == "api-server":
            self.lab.start_web_server("web", self.port)
            return
        start = time.time()
        self.lab.start_daemon("main", "deployed")
        query = "SELECT min(timestamp) AS at FROM daemon_heartbeats"
        poll(
            lambda: to_milliseconds(self.lab.sql("history/runs.db", query)[0]["at"]) > start * 1000,
            "the daemon",
        )
        self.last_heartbeat = None


def describe(pipeline: Pipeline) -> Job:
    when = 30 if pipeline.trigger == "event" else "* * * * *"
    return Job(
        pipeline.name,
        {} if pipeline.trigger == "manual" else {f"{pipeline.name}_schedule": when},
        tags=pipeline.options.get("tags", {}),
        trigger_tags={"worker": "real"} if pipeline.pool else {},
        pool=pipeline.pool,
        forbids_overlap=pipeline.forbids_overlap,
    )


def describe_run(attempts: Sequence[Mapping[str, Any]]) -> Row:
    run = merge_attempts(attempts)
    by_hand = [attempt for attempt in attempts if "dagster/retry_number" not in attempt["tags"]]
    return {
        "dag_id": attempts[0]["pipeline_name"],
        "run_id": run.id,
        "run_type": "manual" if run.trigger == "manual" else "scheduled",
        "state": STATES[run.state],
        "due": run.due / 1000,
        "queued": to_milliseconds(by_hand[-1]["create_timestamp"]) / 1000,
        "ended": None if run.state == "open" else attempts[-1]["end_time"],
        "repeats": len(by_hand) - 1,
    }


def describe_pool(limit: Mapping[str, Any], runs: Sequence[Mapping[str, Any]]) -> Row:
    """A job that uses the pool NAME is called `in_NAME`, or `on_NAME` if it has a schedule."""
    own = [run for run in runs if run["pipeline_name"][3:] == limit["concurrency_key"]]
    # A run that has left the queue waits in its step if the pool is full.
    unfinished = sum(run["status"] in ("QUEUED", "STARTING", "STARTED") for run in own)
    queued = sum(run["status"] == "QUEUED" for run in own)
    ends = [run["end_time"] for run in own if run["status"] == "SUCCESS"]
    waiting = max(unfinished - limit["limit"], 0) or (queued if limit["concurrency_key"] == "roomy" else 0)
    return {"size": limit["limit"], "waiting": waiting, "finished": max(ends, default=None)}


class DagsterScripts(PipelineScripts, PoolScripts):
    def __init__(self, run: Run, dagster: Dagster) -> None:
        super().__init__(run)
        self.dagster = dagster

    def bad_deploys(self, _: Trial) -> None:
        self.begin("redeployed", "S")
        for code in BROKEN_CODE, "":
            self.dagster.deploy("deployed", code)
            time.sleep(70)
        self.dagster.deploy("deployed", BROKEN_CODE)
        time.sleep(self.period + PAGE_LIMIT + PAGE_SECONDS)
        self.dagster.deploy("deployed")

    def failing_sensor(self, trial: Trial) -> None:
        """The oracle does not read ticks."""
        start = self.begin("sensing", "E")
        trial.allow("page", since=start + PAGE_LIMIT)
        time.sleep(PAGE_LIMIT + 150)
        self.engine.prescribe("sensing", "S")

    def killed_run(self, _: Trial) -> None:
        self.engine.submit("killed", 4, 0)
        time.sleep(QUIET_SECONDS)

    def retried_in_vain(self, _: Trial) -> None:
        failed = self.run.wait_for_runs("cleared", "failed", 1, self.begin("cleared", "FS"))
        for _number in range(2):
            self.run.repeat("cleared", failed, "F")
            time.sleep(20)
        time.sleep(PAGE_LIMIT)
        self.run.set_paused("cleared", True)


def dagster_situations(run: Run, dagster: Dagster) -> list[Case]:
    scripts = DagsterScripts(run, dagster)
    frequent, runs_for = scripts.frequent, scripts.runs_for
    return [
        *pool_situations(scripts),
        *live_situations(scripts),
        look_alike(
            "only the first bad deploy is fixed",
            scripts.bad_deploys,
            frequent("redeployed", "page", options={"location": "deployed"}),
        ),
        look_alike(
            "a sensor fails",
            scripts.failing_sensor,
            frequent("sensing", "page", trigger="event"),
            expect={"page": 150},
        ),
        look_alike("killed runs keep their slots", scripts.killed_run, pools={"killed": POOL_SIZE}),
        look_alike(
            "one failed run is repeated twice and fails again",
            scripts.retried_in_vain,
            frequent("cleared", "at most a warning"),
        ),
        look_alike(
            "retries succeed",
            runs_for("retried", "R", 240),
            frequent("retried", "nothing", options={"tags": {"dagster/max_retries": "1"}}),
        ),
        look_alike(
            "ticks are skipped on purpose",
            runs_for("skipping", "P", 300),
            frequent("skipping", "nothing", is_dormant=True),
        ),
        look_alike(
            "the daemon restarts",
            scripts.survives("unshaken", "scheduler", 0, after=10),
            frequent("unshaken", "at most a warning"),
            phase=2,
        ),
        scheduler_outage(scripts, 3),
        last_outage(scripts, "api-server", "scheduler"),
    ]
