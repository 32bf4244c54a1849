"""Compares the CPU time and the throughput of replicas of several programs for the same OTLP requests.

Usage: ingest_cost.py PROGRAM...

The replicas run side by side and take turns, so other load affects them alike. The volume stays below what
the telemetry log can hold.
"""

import contextlib
import http.client
import os
import statistics
import struct
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from telemetry import OneReplica, one_replica

BASE_PORT = 29080
SECONDS = 30
# The points in a request, and the requests per second.
LOADS = ((20, 400), (2000, 25))
# For the throughput, each load is sent as bursts of this many seconds of its requests. A burst is over in a
# fraction of a second, so the median needs many.
BURSTS, BURST_SECONDS, CONNECTIONS = 45, 4, 4
POLICY = """
[[policy]]
name = "events"
series = { source = "worker", name = "events" }
statistic = "increase"
when = { above = 1000000000, until = 0 }
"""


def field(number: int, *parts: bytes) -> bytes:
    """Encodes a field of Protocol Buffers that has a length."""
    body, length = b"".join(parts), b""
    rest = len(body)
    while rest > 127:
        length, rest = length + bytes([rest & 127 | 128]), rest >> 7
    return bytes([number << 3 | 2]) + length + bytes([rest]) + body


def attribute(number: int, key: str, value: str) -> bytes:
    return field(number, field(1, key.encode()), field(2, field(1, value.encode())))


def encode(labels: list[bytes], start: int, total: int) -> bytes:
    """Returns a request with one point of a cumulative counter for each label."""
    values = struct.pack("<BQBQBq", 0x11, start, 0x19, time.time_ns(), 0x31, total)
    counter = field(7, *(field(1, label, values) for label in labels), b"\x10\x02\x18\x01")
    resource = field(1, attribute(1, "service.name", "worker"))
    return field(1, resource, field(2, field(2, field(1, b"events"), counter)))


def cpu_seconds(cluster: OneReplica) -> float:
    threads = Path(f"/proc/{cluster.processes['r0'].pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def post(connection: http.client.HTTPConnection, body: bytes) -> None:
    connection.request("POST", "/v1/metrics", body, {"content-type": "application/x-protobuf"})
    response = connection.getresponse()
    assert (response.status, response.read()) == (200, b""), "a point was refused"


def send_burst(cluster: OneReplica, bodies: list[bytes]) -> float:
    """Sends the requests as fast as the replica responds, and returns the requests per second."""

    def send_share(index: int) -> None:
        with contextlib.closing(http.client.HTTPConnection(cluster.addresses["r0"])) as connection:
            for body in bodies[index::CONNECTIONS]:
                post(connection, body)

    start = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(send_share, range(CONNECTIONS)))
    return len(bodies) / (time.monotonic() - start)


def measure_throughput(clusters: list[OneReplica], points: int, rate: int) -> list[float]:
    """Returns each replica's median requests per second."""
    labels = [attribute(7, "queue", f"queue-{points}-{number}") for number in range(points)]
    start = time.time_ns()
    rates: list[list[float]] = [[] for _ in clusters]
    for burst in range(BURSTS):
        # Without the pause, the log would overflow and turn itself off.
        time.sleep(max(0, start / 1e9 + burst * BURST_SECONDS - time.time()))
        for index in range(len(clusters))[:: 1 if burst % 2 else -1]:
            bodies = [encode(labels, start, burst) for _ in range(rate * BURST_SECONDS)]
            rates[index].append(send_burst(clusters[index], bodies))
    return list(map(statistics.median, rates))


def measure(clusters: list[OneReplica], points: int, rate: int) -> list[float]:
    """Returns each replica's microseconds per request."""
    labels = [attribute(7, "queue", f"queue-{points}-{number}") for number in range(points)]
    connections = [http.client.HTTPConnection(cluster.addresses["r0"]) for cluster in clusters]
    before, start = [cpu_seconds(cluster) for cluster in clusters], time.time_ns()
    for number in range(SECONDS * rate):
        time.sleep(max(0, start / 1e9 + number / rate - time.time()))
        body = encode(labels, start, number)
        for connection in connections[:: 1 if number % 2 else -1]:
            post(connection, body)
    used = [cpu_seconds(cluster) - earlier for cluster, earlier in zip(clusters, before, strict=True)]
    return [1e6 * seconds / (SECONDS * rate) for seconds in used]


def main() -> None:
    with contextlib.ExitStack() as stack:
        clusters = []
        for index, program in enumerate(sys.argv[1:]):
            os.environ["QUORATE_PROGRAM"] = program
            clusters.append(stack.enter_context(one_replica("ingest-cost", BASE_PORT + 5 * index)))
            clusters[-1].create(POLICY)
            clusters[-1].wait_for_windows(1)
        for points, rate in LOADS:
            costs = ", ".join(f"{cost:.0f}" for cost in measure(clusters, points, rate))
            print(f"{points} points, {rate} requests/s: {costs} µs of CPU per request")
            peaks = ", ".join(f"{peak:.0f}" for peak in measure_throughput(clusters, points, rate))
            print(f"{points} points, in bursts: {peaks} requests/s", flush=True)


if __name__ == "__main__":
    main()
