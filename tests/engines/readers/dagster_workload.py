"""Builds a code location from the descriptions in `dagster_lab.Job`."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

import dagster

OPEN = [dagster.DagsterRunStatus[name] for name in ("QUEUED", "NOT_STARTED", "STARTING", "STARTED")]
DAYS = dagster.StaticPartitionsDefinition(["monday", "tuesday", "wednesday", "today"])


def evaluate(context: Any, job: dict[str, Any], name: str) -> Any:
    """Returns the result of a tick of the schedule or sensor `name`."""
    behaviours = json.loads(Path(os.environ["DAGSTER_HOME"], "behaviours.json").read_text())
    behaviour = behaviours.get(name, behaviours[job["name"]])
    if behaviour == "raise_slowly":
        time.sleep(20)
    if behaviour in ("raise", "raise_slowly"):
        raise ConnectionError("the bucket is unreachable")
    open_runs = dagster.RunsFilter(job_name=job["name"], statuses=OPEN)
    if behaviour == "skip" or (job["forbids_overlap"] and context.instance.get_runs_count(open_runs)):
        return dagster.SkipReason("nothing to do")
    partition = "today" if job["is_partitioned"] else None
    return [
        dagster.RunRequest(key, tags={"behaviour": behaviour}, partition_key=partition)
        for key in job["run_keys"] or [None]
    ]


def build_job(job: dict[str, Any]) -> Any:
    @dagster.op(name=f"{job['name']}_work", pool=job["pool"])
    def work(context: dagster.OpExecutionContext) -> None:
        behaviour = context.run.tags["behaviour"]
        if behaviour == "die":
            os.kill(os.getpid(), signal.SIGKILL)
        if behaviour == "hang":
            time.sleep(3600)
        if behaviour == "fail":
            raise ValueError("no rows today")

    @dagster.job(
        name=job["name"],
        tags=job["tags"],
        partitions_def=DAYS if job["is_partitioned"] else None,
        executor_def=dagster.in_process_executor,
    )
    def definition() -> None:
        work.alias("work")()

    return definition


def build_trigger(job: dict[str, Any], target: Any, name: str, when: str | list[str] | int) -> Any:
    def tick(context: Any) -> Any:
        return evaluate(context, job, name)

    # Dagster inspects the annotation of the context.
    tick.__annotations__.clear()
    common = {"name": name, "job": target, "tags": job["trigger_tags"]}
    if isinstance(when, int):
        status = dagster.DefaultSensorStatus.RUNNING
        return dagster.sensor(minimum_interval_seconds=when, default_status=status, **common)(tick)
    status = dagster.DefaultScheduleStatus["STOPPED" if job["is_stopped"] else "RUNNING"]
    return dagster.schedule(when, execution_timezone=job["time_zone"], default_status=status, **common)(tick)


def build(jobs: list[dict[str, Any]]) -> Any:
    targets = [build_job(job) for job in jobs]
    triggers = [
        build_trigger(job, target, name, when)
        for job, target in zip(jobs, targets, strict=True)
        for name, when in job["triggers"].items()
    ]
    return dagster.Definitions(
        jobs=targets,
        schedules=[trigger for trigger in triggers if isinstance(trigger, dagster.ScheduleDefinition)],
        sensors=[trigger for trigger in triggers if isinstance(trigger, dagster.SensorDefinition)],
    )
