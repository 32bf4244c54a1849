"""Counts the warnings and pages that the rule gives for the nightly jobs that collect UK planning data.

The directory must contain these files, made from `collection/log/` in the `digital-land/*-collection`
repositories on GitHub (Open Government Licence v3.0):

- workflows.csv, with the columns workflow, day, start and end. A night without an end counts as failed.
- fetches.csv.gz, with the columns workflow, job, day, start, seconds, state and error.

Nobody labelled incidents in this data, so it can count alarms, but cannot show which were right or missing.
"""

import argparse
import collections
import csv
import gzip
import itertools
import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any

import programs

Run = dict[str, Any]

DAY_MS = 86_400_000


def parse_ms(time: str) -> int:
    return round(datetime.fromisoformat(time).timestamp() * 1000)


def make_run(day: str, start_ms: int, end_ms: int, has_succeeded: bool) -> Run:
    """Returns a run that was due and queued when it started, because the data has no schedules."""
    state = "succeeded" if has_succeeded else "failed"
    times = {"due": start_ms, "queued": start_ms, "ended": max(start_ms, end_ms)}
    return {"id": day, "trigger": "schedule", "state": state, **times}


def read_workflows(directory: Path) -> dict[str, list[Run]]:
    pipelines = collections.defaultdict(list)
    with open(directory / "workflows.csv", newline="") as file:
        for row in csv.DictReader(file):
            start, end = parse_ms(row["start"]), parse_ms(row["end"] or row["start"])
            pipelines[row["workflow"]].append(make_run(row["day"], start, end, bool(row["end"])))
    return pipelines


def read_jobs(directory: Path) -> dict[str, list[Run]]:
    pipelines = collections.defaultdict(list)
    with gzip.open(directory / "fetches.csv.gz", "rt", newline="") as file:
        for row in csv.DictReader(file):
            start = parse_ms(f"{row['day']}T{row['start'] or '00:00:00'}Z")
            end = start + round(float(row["seconds"]) * 1000)
            pipelines[row["job"]].append(make_run(row["day"], start, end, row["state"] == "success"))
    return pipelines


def with_missed_nights(runs: list[Run]) -> list[Run]:
    """Adds a missed run for each night without a row, due at the time of day of the run before it."""
    missed = [
        {"id": f"missed-{due}", "trigger": "schedule", "state": "missed", "due": due, "queued": due}
        for earlier, later in itertools.pairwise(runs)
        for due in range(earlier["due"] + DAY_MS, later["due"] // DAY_MS * DAY_MS, DAY_MS)
    ]
    return runs + missed


def report(probe: programs.Probe, title: str, pipelines: Iterable[list[Run]]) -> None:
    notices: collections.Counter[tuple[str, str]] = collections.Counter()
    weeks, count, paged = 0.0, 0, 0
    for runs in pipelines:
        since, now = min(run["due"] for run in runs), max(run.get("ended", 0) for run in runs)
        records = {
            "runs": runs,
            "has_own_trigger": True,
            "next_due": now + DAY_MS,
            "created": since,
            "pauses": [],
            "failure_limit": None,
            "has_load_error": False,
        }
        sent = probe.request(json.dumps({"records": records, "since": since, "now": now}))
        notices.update((notice["notice"], notice.get("reason")) for notice in sent)
        weeks += (now - since) / (7 * DAY_MS)
        count += 1
        paged += any(notice["notice"] == "page" for notice in sent)
    print(f"{title}: {count} pipelines, {weeks:,.0f} pipeline-weeks; {paged} pipelines paged")
    for kind in ("warning", "page"):
        reasons = {reason: number for (notice, reason), number in notices.most_common() if notice == kind}
        total = sum(reasons.values())
        details = ", ".join(f"{reason} {number:,}" for reason, number in reasons.items())
        print(f"  {kind + 's':8} {total:6,} {100 * total / weeks:6.2f} per 100 pipeline-weeks  ({details})")


def report_both_ways(probe: programs.Probe, name: str, pipelines: Mapping[str, list[Run]]) -> None:
    histories = [sorted(runs, key=lambda run: run["due"]) for runs in pipelines.values()]
    report(probe, f"{name}, nights without a row as missed", map(with_missed_nights, histories))
    report(probe, f"{name}, nights without a row as not due", histories)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("directory", type=Path)
    directory = parser.parse_args().directory
    print("Each pipeline is judged from its first row to its last, with default settings.")
    with programs.start_probe("replay") as probe:
        report_both_ways(probe, "workflows", read_workflows(directory))
        report_both_ways(probe, "jobs", read_jobs(directory))


if __name__ == "__main__":
    main()
