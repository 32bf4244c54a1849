"""Builds the DAGs of the remedies' scorecard, from the descriptions in remedies/airflow.py.

The files `DAG.automatic` and `DAG.manual` have one letter for each of the next runs. The last letter repeats,
or all of them if it is `*`. Without a file, runs succeed. `DAG.repeated`, if it exists, is for later tries.

S succeeds, F fails, H hangs until `DAG.released` exists, K is killed, R fails only its first try, P skips,
and O fails if the run is for a day before yesterday.
"""

# mypy: disable-error-code="import-not-found,import-untyped"
import os
import signal
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from airflow.providers.standard.operators.empty import EmptyOperator
from airflow.providers.standard.operators.python import PythonOperator
from airflow.providers.standard.operators.trigger_dagrun import TriggerDagRunOperator
from airflow.sdk import DAG, Asset, get_current_context, get_parsing_context
from airflow.sdk.exceptions import AirflowSkipException

OUTCOMES = Path(os.environ["AIRFLOW_HOME"]) / "behaviours"
START = datetime(2026, 1, 1, tzinfo=UTC).timestamp()


def take_outcome(dag: str, run_type: str, is_repeated: bool) -> str:
    file = OUTCOMES / f"{dag}.{'manual' if run_type in ('manual', 'backfill') else 'automatic'}"
    if is_repeated and (OUTCOMES / f"{dag}.repeated").exists():
        file = OUTCOMES / f"{dag}.repeated"
    letters = file.read_text() if file.exists() else "S"
    if len(letters) > 1:
        file.write_text(letters[1:-1] + letters[0] + "*" if letters.endswith("*") else letters[1:])
    return letters[0]


def act(seconds: int) -> None:
    context = get_current_context()
    dag, run = context["dag"].dag_id, context["dag_run"]
    outcome = take_outcome(dag, run.run_type.value, context["ti"].try_number > 1)
    time.sleep(seconds)
    # A task has its own process group, so a hung one must notice by itself that the lab has exited.
    lab = Path("/proc") / os.environ["LAB_PROCESS_ID"]
    while outcome == "H" and lab.exists() and not (OUTCOMES / f"{dag}.released").exists():
        time.sleep(1)
    is_old = run.run_after < datetime.now(UTC) - timedelta(days=2)
    if outcome == "F" or (outcome == "R" and context["ti"].try_number == 1) or (outcome == "O" and is_old):
        raise RuntimeError("the run fails as prescribed")
    if outcome == "K":
        os.kill(os.getpid(), signal.SIGKILL)
    if outcome == "P":
        raise AirflowSkipException("there is nothing to do")


def add_tasks(spec: dict[str, Any]) -> None:
    def work(name: str) -> Any:
        return PythonOperator(
            task_id=name,
            python_callable=act,
            op_args=[spec.get("seconds", 0)],
            pool_slots=spec.get("pool_slots", 1),
            retries=spec.get("retries", 0),
            retry_delay=timedelta(seconds=spec.get("retry_seconds", 3)),
            outlets=[Asset(spec["feeds"])] if "feeds" in spec else [],
        )

    if "jobs" in spec:
        for number in range(spec["jobs"]):
            work(f"job_{number}")
    elif "child" in spec:
        for number in range(spec.get("children", 1)):
            trigger = TriggerDagRunOperator(task_id=f"start_{number}", trigger_dag_id=spec["child"])
            if number:
                trigger.dag.get_task(f"start_{number - 1}") >> work(f"wait_{number}") >> trigger
    elif spec.get("is_empty"):
        EmptyOperator(task_id="work")
    elif spec.get("hides_failure"):
        work("work") >> EmptyOperator(task_id="clean_up", trigger_rule="all_done")
    elif spec.get("has_empty_start"):
        EmptyOperator(task_id="start") >> work("work")
    else:
        work("work")


def build(specs: list[dict[str, Any]], namespace: dict[str, Any]) -> None:
    # A worker needs only its own DAG.
    needed = get_parsing_context().dag_id
    for spec in specs:
        if needed not in (None, spec["id"]):
            continue
        schedule = spec["schedule"]
        if spec["consumes"]:
            schedule = [Asset(spec["id"])]
        with DAG(
            spec["id"],
            schedule=timedelta(seconds=schedule) if isinstance(schedule, int) else schedule,
            start_date=datetime.fromtimestamp(spec.get("start", START), UTC),
            catchup=spec.get("catchup", False),
            tags=spec.get("tags", []),
            default_args={"pool": spec["pool"]},
            max_active_runs=spec["max_active_runs"],
            max_active_tasks=spec.get("max_active_tasks", 16),
            max_consecutive_failed_dag_runs=spec.get("failure_limit", 0),
            dagrun_timeout=timedelta(seconds=spec["timeout"]) if "timeout" in spec else None,
            is_paused_upon_creation=spec["is_paused"],
        ) as namespace[spec["id"]]:
            add_tasks(spec)
