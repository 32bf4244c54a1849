"""Builds DAGs from the descriptions that `airflow_lab.Dag` writes. Runs inside Airflow 2 or 3."""

import os
import time
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import airflow  # type: ignore[import-not-found]

if airflow.__version__.startswith("2."):
    from airflow import DAG, Dataset
    from airflow.operators import bash, empty, python, trigger_dagrun  # type: ignore[import-not-found]
else:
    from airflow.providers.standard.operators import (  # type: ignore[import-not-found]
        bash,
        empty,
        python,
        trigger_dagrun,
    )
    from airflow.sdk import DAG  # type: ignore[import-not-found]
    from airflow.sdk import Asset as Dataset

BEHAVIOURS = Path(os.environ["AIRFLOW_HOME"]) / "behaviours"


def behave(dag_id: str, ti: Any) -> None:
    """Does what the DAG's file in `BEHAVIOURS` contains, which a test may change at any time."""
    lab = Path("/proc") / os.environ["LAB_PROCESS_ID"]
    # A task has its own process group, so a hung one must notice by itself that the lab has exited.
    while (behaviour := (BEHAVIOURS / dag_id).read_text()) == "hang" and lab.exists():
        time.sleep(0.5)
    if behaviour == "fail_unless_manual" and not ti.run_id.startswith("manual__"):
        behaviour = "fail"
    if behaviour == "fail" or (behaviour == "fail_first_try" and ti.try_number == 1):
        raise ValueError(f"no rows for {dag_id}")


def add_tasks(spec: dict[str, Any]) -> None:
    options: dict[str, Any] = {"task_id": "work", "pool": spec["pool"]}
    if spec["produces"]:
        options["outlets"] = [Dataset(spec["produces"])]
    match spec["task"]:
        case "empty":
            work = empty.EmptyOperator(**options)
        case "fail_in_bash":
            command = "echo 'connecting'; echo 'disk quota exceeded' >&2; exit 7"
            work = bash.BashOperator(bash_command=command, **options)
        case "skip":
            work = bash.BashOperator(bash_command="exit 99", **options)
        case task:
            if task == "fail_first_try":
                options |= {"retries": 1, "retry_delay": timedelta(seconds=1)}
            work = python.PythonOperator(python_callable=behave, op_args=[spec["id"]], **options)
    if spec["triggers"]:
        work >> trigger_dagrun.TriggerDagRunOperator(task_id="trigger", trigger_dag_id=spec["triggers"])
    if spec["hides_failure"]:
        work >> empty.EmptyOperator(task_id="clean_up", trigger_rule="all_done")


def build(spec: dict[str, Any]) -> Any:
    schedule = spec["schedule"]
    if spec["consumes"]:
        schedule = [Dataset(spec["consumes"])]
    elif isinstance(schedule, int):
        schedule = timedelta(seconds=schedule)
    with DAG(
        spec["id"],
        schedule=schedule,
        start_date=datetime.fromisoformat(spec["start"]),
        catchup=spec["catchup"],
        tags=list(spec["tags"]),
        default_args={"owner": spec["owner"]},
        max_active_runs=spec["max_active_runs"],
        max_consecutive_failed_dag_runs=spec["failure_limit"],
        is_paused_upon_creation=spec["is_paused"],
    ) as dag:
        add_tasks(spec)
    return dag
