"""Builds the scorecard's DAGs.

The file `outcomes/DAG.RUN_TYPE` has one letter for each of the next runs, and its last letter repeats.
If it ends in `*`, all of them repeat. Without a file, runs succeed.

S succeeds, F fails, K is killed, T outlasts the run's timeout, R fails only its first try,
and D needs the warehouse.
"""

# mypy: disable-error-code="import-not-found,import-untyped,untyped-decorator"
import os
import signal
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from airflow.providers.standard.operators.empty import EmptyOperator
from airflow.sdk import DAG, Asset, get_current_context, task

START = datetime(2026, 1, 1, tzinfo=UTC)
INTERVAL = timedelta(seconds=45)


def next_outcome(dag: str, run_type: str) -> str:
    file = Path(__file__).with_name("outcomes") / f"{dag}.{run_type}"
    letters = file.read_text() if file.exists() else "S"
    file.write_text(letters[1:-1] + letters[0] + "*" if letters.endswith("*") else letters[1:] or letters)
    return letters[0]


def act() -> None:
    context = get_current_context()
    outcome = next_outcome(context["dag"].dag_id, context["dag_run"].run_type.value)
    if outcome == "F" or (outcome == "R" and context["ti"].try_number == 1):
        raise RuntimeError("the run fails as prescribed")
    if outcome == "K":
        os.kill(os.getpid(), signal.SIGKILL)
    if outcome == "T":
        time.sleep(60)
    if outcome == "D":
        import psycopg2

        psycopg2.connect(os.environ["AIRFLOW_CONN_WAREHOUSE"]).close()


def sleep(seconds: int) -> None:
    time.sleep(seconds)


def durations() -> list[int]:
    return list(get_current_context()["dag_run"].conf["seconds"])


def build(name: str, kind: str = "scheduled", pool: str = "", retries: int = 0, paused: bool = True) -> Any:
    schedules = {"idle": None, "jobs": None, "batch": None, "consumer": [Asset("feed")], "cron": "* * * * *"}
    with DAG(
        name,
        schedule=schedules.get(kind, INTERVAL),
        start_date=START,
        max_active_runs=1,
        dagrun_timeout=timedelta(seconds=30) if kind == "limited" else None,
        is_paused_upon_creation=paused and kind not in ("idle", "jobs"),
    ) as dag:
        if kind == "idle":
            EmptyOperator(task_id="nothing")
        elif kind == "batch":
            # Unlike mapped tasks, these reach their pool without a worker.
            for number in range(6):
                task(sleep, task_id=f"job_{number}", pool=pool)(60)
        elif kind == "jobs":
            # In the pool `roomy`, the DAG's own limit holds the jobs back.
            limit = 1 if pool == "roomy" else None
            task(sleep, pool=pool, max_active_tis_per_dag=limit).expand(seconds=task(durations)())
        else:
            outlets = [Asset("feed")] if kind == "producer" else []
            task(act, retries=retries, retry_delay=timedelta(seconds=3), outlets=outlets)()
    return dag
