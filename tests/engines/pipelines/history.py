"""Writes past runs into Airflow's database, because a test cannot wait for days of real ones.

The rows look like those that Airflow's scheduler writes for a cron schedule with default settings.
"""

import dataclasses
from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Literal

from airflow_lab import Lab

# An empty dictionary, pickled.
EXECUTOR_CONFIG = r"'\x80057d942e'::bytea"


@dataclasses.dataclass(frozen=True)
class PastRun:
    dag_id: str
    kind: Literal["scheduled", "event", "manual"]
    due: datetime
    period: timedelta
    state: Literal["success", "failed", "running", "queued"]
    duration: timedelta


def insert_runs(lab: Lab, runs: Iterable[PastRun]) -> None:
    """Inserts runs that were queued when due. The scheduler starts the task of an open run."""
    rows = ", ".join(
        f"('{run.dag_id}', '{run.kind}', '{run.due}'::timestamptz, {run.period.total_seconds()}, "
        f"'{run.state}', {run.duration.total_seconds()})"
        for run in runs
    )
    query = f"SELECT * FROM (VALUES {rows}) AS run (dag_id, kind, due, period, state, duration)"
    lab.sql(insert_statement(lab, query, open_task_state="NULL"))


def insert_statement(lab: Lab, query: str, open_task_state: str) -> str:
    """Returns SQL that inserts a run and its task for each row of `query`.

    The query's columns are the fields of `PastRun`, with durations in seconds.
    """
    run = {
        "dag_id": "dag_id",
        "run_id": "run_type || '__' || to_char(logical, 'YYYY-MM-DD\"T\"HH24:MI:SS+00:00')",
        "run_type": "run_type",
        "state": "state",
        "queued_at": "due + interval '0.2 s'",
        "start_date": "CASE WHEN state <> 'queued' THEN due + interval '0.4 s' END",
        "end_date": "ended",
        "updated_at": "CASE state WHEN 'queued' THEN due ELSE coalesce(ended, now()) END",
        "data_interval_start": "logical",
        "data_interval_end": "due",
        "log_template_id": "(SELECT max(id) FROM log_template)",
    }
    task = {
        "dag_id": "dag_id",
        "run_id": "run_id",
        "task_id": "'work'",
        "state": f"CASE WHEN end_date IS NULL THEN {open_task_state} ELSE state END",
        "start_date": "start_date",
        "end_date": "end_date",
        "updated_at": "updated_at",
        "try_number": "1",
        "max_tries": "0",
        "hostname": "'127.0.0.1'",
        "unixname": "'airflow'",
        "pool": "'default_pool'",
        "pool_slots": "1",
        "queue": "'default'",
        "priority_weight": "1",
        "operator": "'PythonOperator'",
        "executor_config": EXECUTOR_CONFIG,
    }
    if lab.is_airflow_2:
        # Airflow 2 names a scheduled run after the start of its interval.
        logical = "CASE kind WHEN 'scheduled' THEN due - period * interval '1 s' ELSE due END"
        event = "dataset_triggered"
        run |= {"execution_date": "logical", "external_trigger": "kind = 'manual'", "conf": EXECUTOR_CONFIG}
    else:
        logical, event = "due", "asset_triggered"
        version = (
            "SELECT id FROM dag_version WHERE dag_id = source.dag_id ORDER BY version_number DESC LIMIT 1"
        )
        run |= {
            "logical_date": "logical",
            "run_after": "due",
            "conf": "'{}'",
            "triggered_by": "CASE kind WHEN 'manual' THEN 'UI' WHEN 'event' THEN 'ASSET' "
            "ELSE 'TIMETABLE' END",
            "created_dag_version_id": f"({version})",
        }
        task |= {"id": "gen_random_uuid()", "dag_version_id": "created_dag_version_id"}
    return f"""
        WITH source AS (
            SELECT *, {logical} AS logical, replace(kind, 'event', '{event}') AS run_type,
                CASE WHEN state IN ('success', 'failed') THEN due + duration * interval '1 s' END AS ended
            FROM ({query}) AS query
        ), inserted AS (
            INSERT INTO dag_run ({", ".join(run)}) SELECT {", ".join(run.values())} FROM source ORDER BY due
            RETURNING *
        )
        INSERT INTO task_instance ({", ".join(task)}) SELECT {", ".join(task.values())} FROM inserted;
    """


def next_due_assignments(lab: Lab, due: str, period: str) -> str:
    """Returns the assignments that set a DAG's next run. The arguments are SQL expressions."""
    logical = f"{due} - {period} * interval '1 s'" if lab.is_airflow_2 else due
    return (
        f"next_dagrun = {logical}, next_dagrun_data_interval_start = {logical}, "
        f"next_dagrun_data_interval_end = {due}, next_dagrun_create_after = {due}"
    )


def set_next_due(lab: Lab, dag_id: str, due: datetime, period: timedelta) -> None:
    assignments = next_due_assignments(lab, f"'{due}'::timestamptz", str(period.total_seconds()))
    lab.sql(f"UPDATE dag SET {assignments} WHERE dag_id = '{dag_id}'")
