#!/usr/bin/env python3
"""Scores quorate's detectors and two simple rules on labelled series, as in benches/decisions.md.

usage: tests/measure/score_labelled.py QUORATE DIRECTORY

DIRECTORY holds CSV files with a header and the columns time, value and label (1 for an anomaly).
"""

import bisect
import csv
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

# Labels this many samples apart are one incident, and an alarm this near to an incident finds it.
NEAR = 3
Rows = list[list[str]]


def sorted_windows(values: list[float], length: int) -> Iterator[list[float]]:
    """Yields, for each value, the values before it in sorted order."""
    window: list[float] = []
    for index, value in enumerate(values):
        yield window
        bisect.insort(window, value)
        if index >= length:
            del window[bisect.bisect_left(window, values[index - length])]


def held(flags: list[bool]) -> list[bool]:
    return [any(flags[max(0, index - NEAR) : index + 1]) for index in range(len(flags))]


def step_rule(rows: Rows) -> list[bool]:
    changes = [0.0] + [abs(float(new[1]) - float(old[1])) for old, new in pairwise(rows)]
    pairs = zip(changes, sorted_windows(changes, 2000), strict=True)
    return held([len(seen) > 100 and change > 2.25 * seen[len(seen) * 99 // 100] for change, seen in pairs])


def median_rule(rows: Rows) -> list[bool]:
    def is_far(value: float, seen: list[float]) -> bool:
        spread = seen[len(seen) * 3 // 4] - seen[len(seen) // 4]
        return abs(value - seen[len(seen) // 2]) > 9 * spread > 0

    values = [float(row[1]) for row in rows]
    pairs = zip(values, sorted_windows(values, 300), strict=True)
    return held([len(seen) > 100 and is_far(value, seen) for value, seen in pairs])


def detector(name: str) -> Callable[[Rows], list[bool]]:
    def run(rows: Rows) -> list[bool]:
        text = "timestamp,value\n" + "".join(f"{row[0]},{row[1]}\n" for row in rows)
        command = [sys.argv[1], "analyze", "--in", "-", "--out", "-", "--detector", name]
        scores = subprocess.run(command, input=text, check=True, capture_output=True, text=True).stdout
        return [float(row["anomaly_score"]) >= 0.5 for row in csv.DictReader(scores.splitlines())]

    return run


def count(rows: Rows, findings: list[bool]) -> Counter[str]:
    incidents: list[list[int]] = []
    for index in (index for index, row in enumerate(rows) if float(row[2] or 0)):
        if incidents and index - incidents[-1][1] <= NEAR:
            incidents[-1][1] = index
        else:
            incidents.append([index, index])
    alarms = {index for index, (old, new) in enumerate(pairwise([False, *findings])) if new and not old}
    near = {first: set(range(first - NEAR, last + NEAR + 1)) for first, last in incidents}
    warm_up = min(300, len(rows) // 4)
    found = [bool(alarms & samples) for first, samples in near.items() if first >= warm_up]
    false = sum(alarm >= warm_up for alarm in alarms.difference(*near.values()))
    return Counter(found=sum(found), incidents=len(found), false=false, samples=len(rows))


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    paths = sorted(Path(sys.argv[2]).rglob("*.csv"))
    tables = [list(csv.reader(path.read_text(encoding="utf-8").splitlines()))[1:] for path in paths]
    series = [[row for row in rows if row and row[1]] for rows in tables]
    rules = {name: detector(name) for name in ("auto", "outlier", "novelty", "level-shift")}
    print("rule: recall / precision / false alarms per 10,000 samples / F1")
    for name, rule in (rules | {"step rule": step_rule, "median rule": median_rule}).items():
        total = sum((count(rows, rule(rows)) for rows in series), Counter[str]())
        found, incidents, false = total["found"], total["incidents"], total["false"]
        recall, precision = found / max(incidents, 1), found / max(found + false, 1)
        rate, f1 = 1e4 * false / max(total["samples"], 1), 2 * found / max(incidents + found + false, 1)
        print(f"{name}: {recall:.2f} / {precision:.2f} / {rate:.1f} / {f1:.2f}")


if __name__ == "__main__":
    main()
