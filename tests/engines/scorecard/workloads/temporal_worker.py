"""A worker with the exporter's default settings: `temporal_worker.py SERVER RELAY QUEUE SLOTS ROLE`.

After SIGUSR1, the worker stops polling, but its process stays. ROLE is `workflows`, `activities`, `both`, or:

- `throttled`: starts one activity in 100 s.
- `split`: keeps polling for workflow tasks after SIGUSR1.
- `proxied`: keeps polling after SIGUSR1, but loses its route to the server.
"""

# mypy: disable-error-code="import-not-found,untyped-decorator"
import asyncio
import signal
import sys
import time
from contextlib import closing, suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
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
class Doomed:
    @workflow.run
    async def run(self) -> None:
        raise ApplicationError("the workflow fails as prescribed")


@workflow.defn(sandboxed=False)
class FailingLocally:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_local_activity(
            work,
            args=[0, 1_000],
            start_to_close_timeout=timedelta(seconds=10),
            retry_policy=RetryPolicy(maximum_interval=timedelta(seconds=4)),
        )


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


async def start_proxy(server: str, cut: asyncio.Event) -> str:
    """Returns an address that forwards to the server until `cut` is set."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            while (data := await reader.read(65_536)) and not cut.is_set():
                writer.write(data)

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            server_reader, server_writer = await asyncio.open_connection(host, port)
            await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))

    host, port = server.split(":")
    proxy_port = int(port) + 3
    await asyncio.start_server(forward, host, proxy_port)
    return f"{host}:{proxy_port}"


async def main(server: str, relay: str, queue: str, slots: str, role: str) -> None:
    fault, never = asyncio.Event(), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, fault.set)
    runtime = Runtime(telemetry=TelemetryConfig(metrics=OpenTelemetryConfig(url=relay)))
    address = await start_proxy(server, fault) if role == "proxied" else server
    client = await Client.connect(address, runtime=runtime)

    async def serve(role: str, stop: asyncio.Event) -> None:
        async with Worker(
            client,
            task_queue=queue,
            workflows=[] if role == "activities" else [Batch, Single, Buggy, Doomed, FailingLocally],
            activities=[] if role == "workflows" else [work, hang, block],
            max_concurrent_activities=int(slots),
            max_activities_per_second=0.01 if role == "throttled" else None,
        ):
            await stop.wait()

    if role == "split":
        await asyncio.gather(serve("workflows", never), serve("activities", fault))
    else:
        await serve(role, never if role == "proxied" else fault)
    await never.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
