#!/usr/bin/env python3
"""Plants for the policies that size a pool. Each runs for two hours, and its workers take a minute to start.

    quorate backtest --policy examples/policies/scaling.toml \\
        --plant 'python3 examples/plants/pools.py database'
    quorate backtest --policy examples/policies/service.toml \\
        --plant 'python3 examples/plants/pools.py flash 30'

The optional second argument is the interval between metric exports in seconds (default 10).
"""

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass, field

SECONDS = 7200
STARTUP_SECONDS = 60


@dataclass
class Pool:
    """Workers that take time to start, and the queue in front of them."""

    ready: int = 5
    starting: list[int] = field(default_factory=list)
    arrived: float = 0
    finished: float = 0
    work: float = 0
    waiting: float = 0
    running: float = 0

    def resize(self, second: int, size: int) -> None:
        self.ready = min(size, self.ready + sum(at <= second for at in self.starting))
        starting = [at for at in self.starting if at > second] + [second + STARTUP_SECONDS] * size
        self.starting = starting[: size - self.ready]

    def serve(self, arrivals: float, most: float, duration: float) -> float:
        """Runs one second in which at most `most` jobs can finish, and returns how many did."""
        finished = min(self.waiting + arrivals, most)
        self.arrived += arrivals
        self.finished += finished
        self.running = finished * duration
        self.work += self.running
        self.waiting += arrivals - finished
        return finished


class Database:
    """Four jobs a second of 5 s each share a database with room for 30, or for 15 from minute 20 to 30.

    Each worker beyond 30 makes the database half a percent slower. A job may wait for 2 minutes.
    """

    target = "workers"

    def __init__(self) -> None:
        self.pool = Pool()

    def step(self, second: int, _: bool) -> bool:
        pool, arrivals = self.pool, min(4, 1 + second / 100)
        room = min(pool.ready, 15 if 1200 <= second < 1800 else 30)
        most = room / 5 / (1 + 0.005 * max(0, pool.ready - 30))
        is_crowded = most > 0 and pool.waiting + arrivals > room / 5
        pool.serve(arrivals, most, pool.ready / most if is_crowded else 5)
        return pool.waiting > 120 * 4

    def samples(self) -> dict[str, tuple[str, float]]:
        return {
            "queue.arrivals": ("counter", self.pool.arrived),
            "queue.completions": ("counter", self.pool.finished),
            "queue.work_seconds": ("counter", self.pool.work),
            "queue.depth": ("gauge", self.pool.waiting),
            "queue.running": ("gauge", self.pool.running),
        }


class LongerJobs(Database):
    """The load doubles at minute 20, and the jobs become three times as long while the new workers start.

    Nothing is shared, so more workers always help.
    """

    def step(self, second: int, _: bool) -> bool:
        pool, arrivals = self.pool, min(4, 1 + second / 100) * (2 if second >= 1200 else 1)
        duration = 15 if second >= 1350 else 5
        pool.serve(arrivals, pool.ready / duration, duration)
        return pool.waiting > 120 * arrivals


class Service:
    """Requests take 0.2 s, or half of that with the brake on. One that waits for more than 2 s is late."""

    target = "api/workers"

    def __init__(self, rate: Callable[[int], float]) -> None:
        self.pool = Pool()
        self.rate = rate
        self.late = 0.0
        self.braked = 0.0
        self.busy_share = 0.0

    def step(self, second: int, is_braked: bool) -> bool:
        pool, arrivals, duration = self.pool, self.rate(second), 0.1 if is_braked else 0.2
        finished = pool.serve(arrivals, pool.ready / duration, duration)
        is_late = pool.waiting > 2 * pool.ready / duration
        self.late += arrivals * is_late
        self.braked += finished * is_braked
        self.busy_share = finished * duration / max(pool.ready, 1)
        return is_late

    def samples(self) -> dict[str, tuple[str, float]]:
        return {
            "api.requests": ("counter", self.pool.arrived),
            "api.answers": ("counter", self.pool.finished),
            "api.work_seconds": ("counter", self.pool.work),
            "api.waiting": ("gauge", self.pool.waiting),
            "api.busy_share": ("gauge", self.busy_share),
            "api.late": ("counter", self.late),
            "api.braked": ("counter", self.braked),
        }


PLANTS: dict[str, Callable[[], Database | Service]] = {
    "database": Database,
    "longer-jobs": LongerJobs,
    # The load triples at once, for half an hour.
    "flash": lambda: Service(lambda second: 60 if 1200 <= second < 3000 else 20),
    # The load rises fivefold within 50 minutes, and falls again.
    "ramp": lambda: Service(lambda second: 20 + 80 * max(0, 1 - abs(second - 3600) / 3000)),
}


def main() -> None:
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in PLANTS:
        sys.exit(f"usage: pools.py {'|'.join(PLANTS)} [SECONDS]")
    plant, interval = PLANTS[sys.argv[1]](), int(sys.argv[2]) if len(sys.argv) == 3 else 10
    violations: set[int] = set()
    worker_ms = 0
    for second, line in enumerate(sys.stdin):
        order = json.loads(line)
        states = {entry["target"]: entry["state"] for entry in order["desired"]}
        size = states[plant.target]["slots"]
        plant.pool.resize(second, size)
        if plant.step(second, states.get("api/detail", {}).get("choice") == "short"):
            violations.add(second // 60)
        worker_ms += 1000 * size
        samples = plant.samples() if (second + 1) % interval == 0 else {}
        answer = {
            "v": 1,
            "now_ms": order["now_ms"],
            "samples": [
                {"source": "engine", "name": name, "kind": kind, "value": round(value, 3)}
                for name, (kind, value) in samples.items()
            ],
            "done": second + 1 >= SECONDS,
            "account": {"violation_minutes": len(violations), "worker_ms": worker_ms},
        }
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
