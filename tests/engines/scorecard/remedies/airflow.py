"""A real Airflow 3.3 with the LocalExecutor, whose runs end as a situation prescribes."""

import itertools
import shutil
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

import history
from airflow_lab import Lab, replace_file
from rig import fetch
from runner import poll
from watch_rig import AIRFLOW_SETTINGS

from remedies.engine import DAY, LAST_NIGHT, Engine, Pipeline, Row

WORKLOAD = Path(__file__).resolve().parents[1] / "workloads/airflow_pipelines.py"
# DAGs that never run. They keep the number of single incidents below a tenth of the fleet.
IDLE_DAGS = 110
# The pool of the tasks that need none, because one situation fills `default_pool`.
PLENTY = "plenty"
SETTINGS = AIRFLOW_SETTINGS | {
    # Most slots hold a sleeping task.
    "CORE__PARALLELISM": 64,
    "WORKERS__MIN_HEARTBEAT_INTERVAL": 30,
    "DAG_PROCESSOR__REFRESH_INTERVAL": 10,
    "SCHEDULER__MAX_TIS_PER_QUERY": 64,
}
SNAPSHOT_QUERY = """
    SELECT extract(epoch FROM now()) AS at,
        (SELECT json_object_agg(job_type, beat) FROM (
            SELECT job_type, extract(epoch FROM max(latest_heartbeat)) AS beat FROM job GROUP BY job_type
        ) AS job) AS heartbeats,
        (SELECT json_agg(dag) FROM (
            SELECT dag_id, is_paused, is_stale, has_import_errors,
                max_consecutive_failed_dag_runs AS failure_limit,
                dag_id IN (SELECT dag_id FROM log WHERE event = 'paused' AND owner = 'scheduler')
                    AS paused_itself
            FROM dag
        ) AS dag) AS dags,
        (SELECT coalesce(json_agg(run), '[]') FROM (
            SELECT dag_id, run_id, clear_number AS repeats,
                CASE WHEN run_type IN ('manual', 'backfill') THEN 'manual' ELSE 'scheduled' END AS run_type,
                CASE WHEN state IN ('success', 'failed') THEN state ELSE 'open' END AS state,
                extract(epoch FROM run_after) AS due, extract(epoch FROM end_date) AS ended,
                extract(epoch FROM coalesce(queued_at, start_date, run_after)) AS queued
            FROM dag_run WHERE updated_at > to_timestamp({since})
        ) AS run) AS runs,
        (SELECT json_object_agg(pool, load) FROM (
            SELECT pool, slots AS size,
                count(*) FILTER (WHERE state = 'scheduled') AS waiting,
                extract(epoch FROM max(end_date) FILTER (WHERE state = 'success')) AS finished
            FROM slot_pool LEFT JOIN task_instance USING (pool) GROUP BY pool, slots
        ) AS load) AS pools
"""


class Airflow(Engine):
    name = "airflow"
    pool_prefix = "airflow/pool/"
    pipeline_prefix = "airflow/dag/"
    is_paused_by_starter = True

    def start(self, pipelines: Sequence[Pipeline], pools: Mapping[str, int]) -> None:
        ports = itertools.count(self.port).__next__
        lab = self.lab = Lab("3.3", self.directory, settings=SETTINGS, choose_port=ports)
        self.cluster.enter_context(lab)
        self.snapshot_time, self.batches = 0.0, itertools.count()
        shutil.copy(WORKLOAD, lab.home / "config")
        present = [pipeline for pipeline in pipelines if not pipeline.is_deployed_later]
        for file in {pipeline.options.get("file", "fleet") for pipeline in present}:
            self.deploy(file, *(one for one in present if one.options.get("file", "fleet") == file))
        idle = [Pipeline(f"idle_{number}", "nothing", trigger="manual") for number in range(IDLE_DAGS)]
        self.deploy("idle", *idle)
        lab.dag_ids = {pipeline.name for pipeline in present + idle}
        lab.start(scheduler=False)
        self.insert_past(present)
        for name, size in {PLENTY: 128, **pools}.items():
            (self.resize_pool if name == "default_pool" else self.create_pool)(name, size)
        lab.start_scheduler()
        lab.wait_until(lambda: lab.scheduler_status() == "healthy", "the scheduler's heartbeat")

    def insert_past(self, pipelines: Sequence[Pipeline]) -> None:
        history.insert_runs(self.lab, [run for pipeline in pipelines for run in list_past_runs(pipeline)])
        for pipeline in pipelines:
            where = f"WHERE dag_id = '{pipeline.name}'"
            if pipeline.options.get("is_child"):
                self.lab.sql(f"UPDATE dag_run SET run_type = 'operator_triggered' {where}")
            if set("bf") & set(pipeline.past):
                # The backfill ran recently, for a day long ago.
                old = "run_after - interval '100 days'"
                changes = f"run_type = 'backfill', run_after = {old}, logical_date = {old}"
                self.lab.sql(f"UPDATE dag_run SET {changes} {where} AND run_type = 'manual'")
            if pipeline.interval == DAY and pipeline.past:
                tonight = datetime.fromtimestamp(LAST_NIGHT + DAY, UTC)
                history.set_next_due(self.lab, pipeline.name, tonight, timedelta(days=1))

    def init_flags(self) -> list[str]:
        file = self.directory / "admin-password"
        file.touch(0o600)
        file.write_text(self.lab.passwords["admin"])
        return [f"--url={self.lab.url}", "--user=admin", f"--password-file={file}"]

    def snapshot(self) -> Row:
        # A row's `updated_at` is earlier than its commit.
        (snapshot,) = self.lab.rows(SNAPSHOT_QUERY.format(since=max(self.snapshot_time - 90, 0)))
        self.snapshot_time = snapshot["at"]
        return snapshot

    def deploy(self, file: str, *pipelines: Pipeline) -> None:
        specs = [describe(pipeline) for pipeline in pipelines]
        # Airflow parses only the files that contain the words in this comment.
        self.write(
            file, f"# airflow dag\nimport airflow_pipelines\nairflow_pipelines.build({specs!r}, globals())\n"
        )

    def write(self, file: str, text: str | None) -> None:
        path = self.lab.home / f"dags/{file}.py"
        if text is None:
            path.unlink()
        else:
            replace_file(path, text)

    def write_outcomes(self, file: str, text: str) -> None:
        draft = self.lab.home / f"behaviours/{file}.draft"
        draft.write_text(text)
        draft.replace(draft.with_name(file))

    def prescribe(self, name: str, outcomes: str) -> None:
        """The workload has further letters."""
        self.write_outcomes(f"{name}.automatic", outcomes)

    def release(self, name: str) -> None:
        self.write_outcomes(f"{name}.released", "")

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.lab.set_paused(name, is_paused)

    def run_by_hand(self, name: str, outcome: str) -> None:
        self.write_outcomes(f"{name}.manual", outcome)
        self.lab.trigger(name)

    def repeat(self, name: str, run: str, outcome: str) -> None:
        self.prescribe(name, outcome)
        self.lab.clear(name, run)

    def end_run(self, name: str, run: str, how: Literal["succeed", "cancel"]) -> None:
        self.lab.mark(name, run, "success" if how == "succeed" else "failed")

    def create_pool(self, name: str, size: int) -> None:
        self.lab.api("POST", "/pools", {"name": name, "slots": size})

    def resize_pool(self, name: str, size: int) -> None:
        body = {"pool": name, "slots": size, "include_deferred": False}
        self.lab.api("PATCH", f"/pools/{quote(name)}?update_mask=slots", body)

    def delete_pool(self, name: str) -> None:
        self.lab.api("DELETE", f"/pools/{name}")

    def submit(self, pool: str, jobs: int, seconds: int, is_limited: bool = False) -> None:
        self.run_batch(pool, jobs=jobs, seconds=seconds, max_active_tasks=1 if is_limited else 32)

    def run_batch(self, pool: str, **options: int) -> str:
        """Deploys a DAG of sleeping tasks, triggers it, and returns its ID."""
        name = f"batch_{next(self.batches)}"
        self.deploy(name, Pipeline(name, "nothing", trigger="manual", pool=pool, options=options))
        poll(lambda: self.lab.sql(f"SELECT 1 FROM serialized_dag WHERE dag_id = '{name}'"), f"the DAG {name}")
        self.lab.trigger(name)
        return name

    def kill(self, component: str) -> None:
        self.lab.kill_component(component)

    def launch(self, component: str) -> None:
        if component == "scheduler":
            start = time.time()
            self.lab.start_scheduler()
            beat = f"SELECT 1 FROM job WHERE job_type = 'SchedulerJob' AND start_date > to_timestamp({start})"
            poll(lambda: self.lab.sql(beat), "the scheduler")
        else:
            self.lab.start_api()
            poll(lambda: fetch(f"{self.lab.url}/api/v2/monitor/health"), "the API server")


def describe(pipeline: Pipeline) -> dict[str, Any]:
    night = time.gmtime(LAST_NIGHT)
    schedule = f"{night.tm_min} {night.tm_hour} * * *" if pipeline.period == DAY else pipeline.period
    spec = {
        "id": pipeline.name,
        "schedule": schedule if pipeline.trigger == "schedule" else None,
        "consumes": pipeline.trigger == "event" and not pipeline.options.get("is_child"),
        "pool": pipeline.pool or PLENTY,
        "is_paused": pipeline.starts_paused,
        "max_active_runs": 1 if pipeline.forbids_overlap else 4 if pipeline.pool else 2,
    }
    if days := pipeline.options.get("catch_up_days"):
        spec |= {"catchup": True, "start": LAST_NIGHT - (days - 1) * DAY}
    return spec | dict(pipeline.options)


def list_past_runs(pipeline: Pipeline) -> list[history.PastRun]:
    automatic: Literal["event", "scheduled"] = "event" if pipeline.trigger == "event" else "scheduled"
    return [
        history.PastRun(
            pipeline.name,
            "manual" if letter.islower() else automatic,
            datetime.fromtimestamp(due, UTC),
            timedelta(seconds=pipeline.period),
            "failed" if letter in "Ff" else "success",
            timedelta(seconds=pipeline.options.get("past_seconds", 2)),
        )
        for due, letter in pipeline.list_past()
    ]
