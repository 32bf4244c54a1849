"""The scorecard's jobs: one for each pool, and one without a pool."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import time
from typing import Any

import dagster


def build(name: str) -> Any:
    pool = None if name in ("unpooled", "broken") else name

    @dagster.op(name=f"work_{name}", pool=pool, config_schema={"seconds": int, "fails": bool})
    def work(context: dagster.OpExecutionContext) -> None:
        time.sleep(context.op_config["seconds"])
        if context.op_config["fails"]:
            raise RuntimeError("the run fails as prescribed")

    @dagster.job(name=f"in_{name}", tags={"pool": name}, executor_def=dagster.in_process_executor)
    def job() -> None:
        work()

    return job


NAMES = ("surge", "new", "frozen", "held", "lowered", "roomy", "lock", "unpooled", "broken")
definitions = dagster.Definitions(jobs=[build(name) for name in NAMES])
