"""The scorecard's jobs: one for each pool, and two without a pool. Its assets have no named job."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import os
import signal
import time
from typing import Any

import dagster


def build(name: str) -> Any:
    pool = None if name in ("unpooled", "broken") else name

    @dagster.op(name=f"work_{name}", pool=pool, config_schema={"seconds": int, "fails": bool})
    def work(context: dagster.OpExecutionContext) -> None:
        time.sleep(context.op_config["seconds"])
        if name == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        if context.op_config["fails"]:
            raise RuntimeError("the run fails as prescribed")

    @dagster.job(name=f"in_{name}", tags={"pool": name}, executor_def=dagster.in_process_executor)
    def job() -> None:
        work()

    return job


def build_asset(name: str) -> Any:
    @dagster.asset(name=name)
    def asset(context: dagster.AssetExecutionContext) -> None:
        if context.run.tags["broken"] == name:
            raise RuntimeError("the asset fails as prescribed")

    return asset


@dagster.sensor(job_name="in_unpooled")
def broken_sensor() -> None:
    raise RuntimeError("the tick fails as prescribed")


NAMES = ("surge", "new", "frozen", "held", "lowered", "roomy", "lock", "killed", "unpooled", "broken")
definitions = dagster.Definitions(
    jobs=[build(name) for name in NAMES],
    assets=[build_asset(name) for name in ("orders", "users", "prices")],
    sensors=[broken_sensor],
    executor=dagster.in_process_executor,
)
