"""Reads the directory that watch_rig.py writes."""

import collections
import dataclasses
import itertools
import json
import math
from pathlib import Path
from typing import Any

from watch_rule import Interval, Run, Settings

# Airflow's API reports a component as unhealthy when its heartbeat is this old.
HEARTBEAT_THRESHOLD = 30


def read_lines(path: Path) -> list[dict[str, Any]]:
    # The last line of an unfinished run may be incomplete.
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]]


@dataclasses.dataclass
class DagHistory:
    settings: Settings
    # Each state of each run, with the time from which it applies.
    runs: list[tuple[float, Run]] = dataclasses.field(default_factory=list)
    pauses: list[Interval] = dataclasses.field(default_factory=list)
    # When it left Airflow's list of DAGs for good.
    removed: float = math.inf

    def add_run(self, row: dict[str, Any]) -> None:
        queued = max(row["queued"], row["due"])
        run = Run(row["due"], row["run_id"], row["run_type"] == "scheduled", "open", queued)
        self.runs.append((queued, run))
        if row["state"] in ("success", "failed"):
            ended = dataclasses.replace(
                run, state="failed" if row["state"] == "failed" else "succeeded", ended=row["ended"]
            )
            self.runs.append((max(row["ended"], queued), ended))

    def add_state(self, row: dict[str, Any], previous_snapshot: float, snapshot: float) -> None:
        was_paused = bool(self.pauses) and self.pauses[-1].end == math.inf
        if row["is_paused"] and not was_paused:
            self.pauses.append(Interval(snapshot, math.inf))
        elif was_paused and not row["is_paused"]:
            self.pauses[-1] = Interval(self.pauses[-1].start, previous_snapshot)
        is_listed = not row["is_stale"] or row["has_import_errors"]
        self.removed = math.inf if is_listed else min(self.removed, snapshot)


class Recording:
    def __init__(self, directory: Path) -> None:
        self.actions = read_lines(directory / "actions.jsonl")
        self.snapshots = read_lines(directory / "database.jsonl")
        self.samples = read_lines(directory / "alerts.jsonl")
        self.start: float = next(action["at"] for action in self.actions if action["action"] == "launch")
        self.end: float = min(self.samples[-1]["at"], self.snapshots[-1]["at"])
        self.dags = self._read_dags(json.loads((directory / "setup.json").read_text()))
        # From each program's death until it responded again.
        self.down = self._read_downtimes()

    def _read_dags(self, setup: dict[str, Any]) -> dict[str, DagHistory]:
        dags = {}
        for row in self.snapshots[0]["dags"]:
            interval = setup["periods"][row["dag_id"]]
            settings = Settings(setup["min_allowance"], setup["min_period"], interval, row["failure_limit"])
            dags[row["dag_id"]] = DagHistory(settings)
        for previous, snapshot in itertools.pairwise([self.snapshots[0], *self.snapshots]):
            for row in snapshot["dags"]:
                dags[row["dag_id"]].add_state(row, previous["at"], snapshot["at"])
            for row in snapshot["runs"]:
                dags[row["dag_id"]].add_run(row)
        for dag in dags.values():
            dag.runs.sort(key=lambda change: change[0])
        return dags

    def _read_downtimes(self) -> dict[str, list[Interval]]:
        down: dict[str, list[Interval]] = collections.defaultdict(list)
        since = {"watcher": -math.inf}
        for action in self.actions:
            if action["action"] in ("kill", "crash"):
                since.setdefault(action["subject"], action["at"])
            elif action["action"] == "up":
                down[action["subject"]].append(Interval(since.pop(action["subject"]), action["at"]))
        for name, start in since.items():
            down[name].append(Interval(start, math.inf))
        return down

    def find_heartbeat_gaps(self, job: str) -> list[Interval]:
        """Returns the periods between two heartbeats that made a component unhealthy, whatever the cause."""
        beats = sorted({snapshot["heartbeats"][job] for snapshot in self.snapshots})
        if self.end - beats[-1] > HEARTBEAT_THRESHOLD:
            beats.append(math.inf)
        gaps = itertools.starmap(Interval, itertools.pairwise(beats))
        return [gap for gap in gaps if gap.end - gap.start > HEARTBEAT_THRESHOLD and gap.end > self.start]
