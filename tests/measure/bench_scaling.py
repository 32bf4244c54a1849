#!/usr/bin/env python3
"""Prints the tables in benches/decisions.md that use generated loads.

usage: tests/measure/bench_scaling.py QUORATE days SEED | series SEED | service | database
"""

import itertools
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from os import cpu_count
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
SCALING = ROOT / "examples/policies/scaling.toml"
THREE_SERIES = ROOT / "examples/policies/goal.toml"
EXPORT_SECONDS = (10, 30, 60)
DAYS = ("wave", "small", "walk", "steps", "bursty", "cron", "long")
# A policy that left the brake on would halve its cost, but would not be the same service.
MAX_BRAKED_SHARE = 0.1


@dataclass
class Outcome:
    violation_minutes: int
    worker_hours: float
    late: float
    braked_share: float


def backtest(policy: Path, *arguments: str) -> list[dict[str, Any]]:
    command = [sys.argv[1], "-o", "jsonl", "backtest", "--policy", str(policy), *arguments]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return [json.loads(line) for line in output.splitlines()]


def run_plant(policy: str, plant: str, interval: int) -> Outcome:
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(policy)
        file.flush()
        end = backtest(
            Path(file.name), "--plant", f"python3 '{ROOT}/examples/plants/pools.py' {plant} {interval}"
        )[-1]
    last = {sample["name"]: sample["value"] for sample in end["last"]["samples"]}
    braked_share = last.get("api.braked", 0) / last.get("api.answers", 1)
    account = end["account"]
    return Outcome(
        account["violation_minutes"], account["worker_ms"] / 3.6e6, last.get("api.late", 0), braked_share
    )


@contextmanager
def generated_day(kind: str) -> Iterator[list[str]]:
    """Yields the flags with which a backtest runs this day."""
    with tempfile.NamedTemporaryFile("w", suffix=".csv") as file:
        subprocess.run(
            [sys.executable, str(ROOT / "examples/traces/days.py"), kind, sys.argv[3]],
            check=True,
            stdout=file,
        )
        yield ["--plant", "queue", "--arrivals", file.name, "--job-time", "ms=1"]


def compare_series(kind: str) -> str:
    """Compares four series under rules 3, four series under rules 4, and three series."""
    cells = []
    with generated_day(kind) as flags, tempfile.NamedTemporaryFile("w", suffix=".toml") as earlier:
        earlier.write(SCALING.read_text(encoding="utf-8") + "[cycle]\nrules = 3\n")
        earlier.flush()
        for policy, interval in itertools.product(
            (Path(earlier.name), SCALING, THREE_SERIES), EXPORT_SECONDS
        ):
            account = backtest(policy, *flags, f"--export-every={interval}s")[-1]["account"]
            cells.append(f"{account['worker_ms'] / 3.6e6:.0f} / {account['violation_minutes']}")
    return f"| `{kind}` | {' | '.join(cells)} |"


def compare_day(kind: str) -> str:
    with generated_day(kind) as flags:
        lines = backtest(SCALING, *flags, "--compare")
    rows = [line for line in lines if line.get("rule", "").startswith(("quorate, metrics", "queue length"))]
    cells = [f"{row['worker_hours']:.0f} / {row['violation_minutes']} / {row['changes']}" for row in rows]
    return f"| `{kind}` | {' | '.join(cells)} |"


def hand_written_policies() -> list[str]:
    """Returns variants of separate rules for scaling up, braking and scaling down."""
    text = (ROOT / "tests/data/policies/rival-rules.toml").read_text(encoding="utf-8")
    text = (
        text.replace("above = 100", "above = 40")
        .replace('for = "5m"', 'for = "1m"')
        .replace('cooldown = "5m"', 'cooldown = "1m"')
    )
    by_rule = text.replace('below = 0.4, until = 0.5, for = "15m"', 'below = 0.9, until = 0.95, for = "1m"')
    by_model = text.replace("down = false", "down = true")
    return [
        variant.replace("utilization = 0.6", f"utilization = {utilization}")
        .replace("initial = 5, min = 2", f"initial = {max(least, 5)}, min = {least}")
        .replace('lead = "1m"', f'lead = "{lead}"')
        .replace('drain = "1m"', f'drain = "{drain}"')
        for variant, utilization, least, (lead, drain) in itertools.product(
            (by_rule, by_model), (0.7, 0.8, 0.9, 0.95, 1), (2, 6), (("0s", "30s"), ("0s", "2m"), ("1m", "1m"))
        )
    ]


def compare_service(plant: str, interval: int) -> str:
    own = run_plant((ROOT / "examples/policies/service.toml").read_text(encoding="utf-8"), plant, interval)
    others = [run_plant(policy, plant, interval) for policy in hand_written_policies()]
    others = [other for other in others if other.braked_share <= MAX_BRAKED_SHARE]
    enough = max(own.late, min(other.late for other in others))
    best = min((other for other in others if other.late <= enough), key=lambda other: other.worker_hours)
    cells = [f"{it.worker_hours:.1f} / {it.late:,.0f} / {it.braked_share:.1%}" for it in (own, best)]
    return f"| `{plant}` | {interval} s | {' | '.join(cells)} |"


def compare_database(interval: int) -> str:
    runs = [
        run_plant(policy.read_text(encoding="utf-8"), "database", interval)
        for policy in (SCALING, THREE_SERIES)
    ]
    cells = [f"{run.worker_hours:.1f} / {run.violation_minutes}" for run in runs]
    return f"| {interval} s | {' | '.join(cells)} |"


def main() -> None:
    with ThreadPoolExecutor(cpu_count()) as pool:
        match sys.argv[2:]:
            case ["days", _]:
                rows = pool.map(compare_day, DAYS)
            case ["series", _]:
                rows = pool.map(compare_series, DAYS)
            case ["service"]:
                rows = pool.map(
                    lambda case: compare_service(*case), itertools.product(("flash", "ramp"), EXPORT_SECONDS)
                )
            case ["database"]:
                rows = pool.map(compare_database, EXPORT_SECONDS)
            case _:
                sys.exit(__doc__)
        for row in rows:
            print(row, flush=True)


if __name__ == "__main__":
    main()
