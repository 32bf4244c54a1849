"""One process of a service, instrumented with the OpenTelemetry SDK or with prometheus_client.

Each process serves several queues, and a queue turns unhealthy at the time that `--incidents` gives for it.
Both libraries keep their default settings. The SDK reads its endpoint and temporality from the environment.
"""

# mypy: disable-error-code="import-not-found"
import argparse
import functools
import itertools
import json
import math
import signal
import sys
import time
from typing import Any

# prometheus_client's default buckets are for seconds, and the SDK's are for milliseconds.
BUCKETS_MS = (5, 10, 25, 50, 75, 100, 250, 500, 750, 1000)


class Sdk:
    """Exports over OTLP every 60 s, and once more when the process exits."""

    def __init__(self) -> None:
        from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
        from opentelemetry.sdk.metrics import MeterProvider
        from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

        self.provider = MeterProvider(metric_readers=[PeriodicExportingMetricReader(OTLPMetricExporter())])
        meter = self.provider.get_meter("worker")
        self.gauge = functools.cache(meter.create_gauge)
        self.level = functools.cache(meter.create_up_down_counter)
        self.counter = functools.cache(meter.create_counter)
        self.histogram = functools.cache(meter.create_histogram)
        self.levels: dict[tuple[str, str], int] = {}

    def set_gauge(self, name: str, queue: str, value: int) -> None:
        self.gauge(name).set(value, {"queue": queue})

    def set_level(self, name: str, queue: str, value: int) -> None:
        self.level(name).add(value - self.levels.get((name, queue), 0), {"queue": queue})
        self.levels[name, queue] = value

    def count(self, name: str, queue: str, events: int) -> None:
        self.counter(name).add(events, {"queue": queue})

    def observe(self, name: str, queue: str, value: int) -> None:
        self.histogram(name).record(value, {"queue": queue})


class Scraped:
    """Serves its metrics on a loopback port. Like the SDK, it creates a series when it is first used."""

    def __init__(self, port: int) -> None:
        from prometheus_client import Counter, Gauge, Histogram, start_http_server

        def family(kind: Any, **options: object) -> Any:
            return functools.cache(lambda name: kind(name, name, ["queue"], **options))

        self.gauge = family(Gauge)
        self.counter = family(Counter)
        self.histogram = family(Histogram, buckets=BUCKETS_MS)
        start_http_server(port, "127.0.0.1")

    def set_gauge(self, name: str, queue: str, value: int) -> None:
        self.gauge(name).labels(queue).set(value)

    # Prometheus has no up-down counter.
    set_level = set_gauge

    def count(self, name: str, queue: str, events: int) -> None:
        self.counter(name).labels(queue).inc(events)

    def observe(self, name: str, queue: str, value: int) -> None:
        self.histogram(name).labels(queue).observe(value)


def work(metrics: Sdk | Scraped, incidents: dict[str, float]) -> None:
    """Records one second of work on each queue, every second. The thresholds in checks.py depend on it."""
    previous = time.time()
    for second in itertools.count():
        now = time.time()
        for queue, start in incidents.items():
            is_healthy = now < start
            metrics.set_gauge("depth", queue, 5 if is_healthy else 80)
            metrics.set_level("waiting", queue, 10 if is_healthy else 30)
            metrics.set_level("running", queue, 10 if is_healthy else 2)
            # A worker that starts during an incident creates the counter, so that a deploy does not end it.
            if is_healthy or second == 0:
                metrics.count("done_total", queue, 10 if is_healthy else 0)
            if second % 10 == 9 or not is_healthy:
                metrics.count("errors_total", queue, 1 if is_healthy else 2)
            # This counter rises only once, so its first value is all that shows the failures.
            if previous < start <= now:
                metrics.count("failures_total", queue, 5)
            elif start == math.inf and second == 150:
                metrics.count("failures_total", queue, 1)
            for job in range(20):
                is_slow = job < (1 if is_healthy else 5)
                metrics.observe("latency", queue, 400 if is_slow else 40)
        previous = now
        time.sleep(1)


def run_task(metrics: Sdk, incidents: dict[str, float]) -> None:
    for queue, start in incidents.items():
        is_healthy = time.time() < start
        # Tasks share these series with the workers, and must not keep `below` from firing.
        metrics.set_level("running", queue, 0)
        if is_healthy:
            metrics.count("done_total", queue, 1)
        metrics.count("retries_total", queue, 1 if is_healthy else 10)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--incidents", type=json.loads, required=True, help="the Unix time for each queue")
    parser.add_argument("--port", type=int, help="serve metrics for Prometheus instead of exporting them")
    parser.add_argument("--task", action="store_true", help="export once and exit")
    arguments = parser.parse_args()
    # The SDK's final export needs an orderly exit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if arguments.task:
        run_task(Sdk(), arguments.incidents)
    else:
        work(Scraped(arguments.port) if arguments.port else Sdk(), arguments.incidents)


if __name__ == "__main__":
    main()
