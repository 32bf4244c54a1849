"""The worker of temporal_lab.py: `temporal_workload.py SERVER NAMESPACE DIRECTORY`.

A run's behaviour is in a file of DIRECTORY that is named after its workflow ID, or else after its Schedule.
"""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import asyncio
import sys
from datetime import timedelta
from pathlib import Path
from urllib.parse import quote

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker


@activity.defn
async def read_behaviour(names: list[str]) -> str:
    files = (Path(sys.argv[3], quote(name, safe="")) for name in names)
    return next((file.read_text() for file in files if file.exists()), "succeed")


@activity.defn
async def load() -> None:
    raise ConnectionError("the warehouse refused the connection")


@workflow.defn(sandboxed=False)
class Job:
    def __init__(self) -> None:
        self.behaviour = "hang"

    @workflow.signal
    def finish(self, behaviour: str) -> None:
        self.behaviour = behaviour

    @workflow.run
    async def run(self, schedule: str, behaviour: str = "") -> None:
        info, timeout = workflow.info(), timedelta(minutes=1)
        # The ID ends with the due time. The lab starts a run by hand only between two whole minutes.
        names = [info.workflow_id, schedule if info.workflow_id.endswith(":00Z") else f"{schedule}.manual"]
        if not behaviour:
            behaviour = await workflow.execute_local_activity(
                read_behaviour, names, start_to_close_timeout=timeout
            )
        if behaviour == "hang":
            await workflow.wait_condition(lambda: self.behaviour != "hang")
            behaviour = self.behaviour
        match behaviour.split():
            case ["fail"]:
                raise ApplicationError("no rows for orders")
            case ["fail_first_try"] if info.attempt == 1:
                raise ApplicationError("the first try fails")
            case ["bug"]:
                raise KeyError("customer")
            case ["bad_activity"]:
                await workflow.execute_activity(load, start_to_close_timeout=timeout)
            case ["continue", *rest]:
                workflow.continue_as_new(args=[schedule, " ".join(rest)])
            case ["child", *rest]:
                await workflow.start_child_workflow(
                    Job.run,
                    args=[schedule, " ".join(rest)],
                    parent_close_policy=workflow.ParentClosePolicy.ABANDON,
                )


async def main() -> None:
    client = await Client.connect(sys.argv[1], namespace=sys.argv[2])
    await Worker(client, task_queue="jobs", workflows=[Job], activities=[read_behaviour, load]).run()


if __name__ == "__main__":
    asyncio.run(main())
