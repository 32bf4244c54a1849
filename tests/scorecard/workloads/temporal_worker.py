"""A worker with the exporter's default settings: `temporal_worker.py SERVER RELAY QUEUE SLOTS`."""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import asyncio
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.runtime import OpenTelemetryConfig, Runtime, TelemetryConfig
from temporalio.worker import Worker


@activity.defn
async def work(seconds: float, failures: int) -> None:
    if activity.info().attempt <= failures:
        raise RuntimeError("the attempt fails as prescribed")
    await asyncio.sleep(seconds)


@workflow.defn(sandboxed=False)
class Batch:
    @workflow.run
    async def run(self, count: int, seconds: float, failures: int) -> None:
        options = {
            "args": [seconds, failures],
            "start_to_close_timeout": timedelta(seconds=seconds + 30),
            "retry_policy": RetryPolicy(maximum_interval=timedelta(seconds=10)),
        }
        await asyncio.gather(*(workflow.execute_activity(work, **options) for _ in range(count)))


async def main(server: str, relay: str, queue: str, slots: str) -> None:
    runtime = Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=relay)))
    client = await Client.connect(server, runtime=runtime)
    await Worker(
        client, task_queue=queue, workflows=[Batch], activities=[work], max_concurrent_activities=int(slots)
    ).run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
