"""A Temporal worker for the task queue `ingest` that exports metrics over OTLP/gRPC.

    python3 examples/temporal/worker.py 127.0.0.1:7233 http://127.0.0.1:4317 worker-1

After SIGTERM it accepts no new activities, finishes those in flight and exits.
tests/engines/external/temporal runs it.
"""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import asyncio
import signal
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.runtime import OpenTelemetryConfig, Runtime, TelemetryConfig
from temporalio.worker import Worker

SLOTS = 4
# The SDK's default is 0, which cancels running activities at once. In Kubernetes, also set the pod's
# `terminationGracePeriodSeconds` to more than this.
GRACE_PERIOD = timedelta(seconds=60)


@activity.defn
async def load() -> int:
    """Works for 2 s and returns the number of the attempt."""
    await asyncio.sleep(2)
    return int(activity.info().attempt)


@activity.defn
async def outlast_sigterm() -> int:
    """Works until 15 s after its worker starts to shut down, and returns the number of the attempt."""
    if activity.info().attempt == 1:
        await activity.wait_for_worker_shutdown()
        await asyncio.sleep(15)
    return int(activity.info().attempt)


@workflow.defn(sandboxed=False)
class Batch:
    """A workflow that runs `count` copies of an activity in parallel and returns their results."""

    @workflow.run
    async def run(self, name: str, count: int) -> list[int]:
        timeout = timedelta(minutes=1 if name == "load" else 15)
        runs = [workflow.execute_activity(name, start_to_close_timeout=timeout) for _ in range(count)]
        return list(await asyncio.gather(*runs))


async def main(server: str, relay: str, identity: str) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    runtime = Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=relay)))
    async with Worker(
        await Client.connect(server, runtime=runtime, identity=identity),
        task_queue="ingest",
        workflows=[Batch],
        activities=[load, outlast_sigterm],
        max_concurrent_activities=SLOTS,
        graceful_shutdown_timeout=GRACE_PERIOD,
    ):
        await stop.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
