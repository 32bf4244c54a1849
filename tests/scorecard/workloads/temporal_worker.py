"""A worker with the exporter's default settings: `temporal_worker.py SERVER RELAY QUEUE SLOTS ROLE`.

ROLE is `workflows`, `activities` or `both`. After SIGUSR1, the worker stops polling, but its process stays.
"""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import asyncio
import signal
import sys
import time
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


@activity.defn
async def hang() -> None:
    await asyncio.Event().wait()


@activity.defn
async def block() -> None:
    time.sleep(3_600)


@workflow.defn(sandboxed=False)
class Single:
    @workflow.run
    async def run(self, name: str) -> None:
        await workflow.execute_activity(name, start_to_close_timeout=timedelta(seconds=10))


@workflow.defn(sandboxed=False)
class Buggy:
    @workflow.run
    async def run(self) -> None:
        raise RuntimeError("the workflow task fails as prescribed")


@workflow.defn(sandboxed=False)
class Batch:
    @workflow.run
    async def run(self, queue: str, count: int, seconds: float, failures: int) -> None:
        options = {
            "args": [seconds, failures],
            "task_queue": queue,
            "start_to_close_timeout": timedelta(seconds=seconds + 30),
            "retry_policy": RetryPolicy(maximum_interval=timedelta(seconds=10)),
        }
        await asyncio.gather(*(workflow.execute_activity(work, **options) for _ in range(count)))


async def main(server: str, relay: str, queue: str, slots: str, role: str) -> None:
    runtime = Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=relay)))
    client = await Client.connect(server, runtime=runtime)
    worker = Worker(
        client,
        task_queue=queue,
        workflows=[] if role == "activities" else [Batch, Single, Buggy],
        activities=[] if role == "workflows" else [work, hang, block],
        max_concurrent_activities=int(slots),
    )
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, stop.set)
    async with worker:
        await stop.wait()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
