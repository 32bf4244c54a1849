"""Definitions whose schedules and sensors do not have exactly one named job."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
from typing import Any

import dagster
from dagster_workload import build_job

RUNNING = dagster.DefaultSensorStatus.RUNNING


@dagster.asset
def orders() -> None: ...


@dagster.asset
def users() -> None: ...


@dagster.asset
def prices() -> None: ...


@dagster.asset(deps=[orders], automation_condition=dagster.AutomationCondition.eager())
def revenue() -> None: ...


@dagster.sensor(asset_selection=[orders], default_status=RUNNING)
def orders_sensor() -> Any:
    return dagster.RunRequest("once", tags={"behaviour": "fail"})


@dagster.schedule("* * * * *", target=[users], default_status=dagster.DefaultScheduleStatus.RUNNING)
def users_schedule() -> Any:
    return dagster.RunRequest(tags={"behaviour": "fail"})


JOBS = [
    build_job({"name": name, "pool": None, "tags": {}, "is_partitioned": False}) for name in ("left", "right")
]


@dagster.sensor(jobs=JOBS, default_status=RUNNING)
def two_jobs_sensor() -> Any:
    yield dagster.RunRequest("left", job_name="left", tags={"behaviour": "fail"})
    yield dagster.RunRequest("right", job_name="right", tags={"behaviour": "succeed"})


@dagster.sensor(default_status=RUNNING)
def no_job_sensor() -> None:
    raise ConnectionError("the chat server is unreachable")


DEFINITIONS = dagster.Definitions(
    assets=[orders, users, prices, revenue],
    schedules=[users_schedule],
    sensors=[orders_sensor, two_jobs_sensor, no_job_sensor],
)
