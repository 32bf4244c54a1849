"""Changes a real engine at random, and compares quorate's records with the engine's own.

| reader | how it stays current | when it is compared |
|---|---|---|
| `incremental` | polls, with the default refresh interval | after each action, unless a run was deleted |
| `refreshing` | polls, with a refresh interval of a few seconds | after each action |
| `fresh` | one first read, and one `quorate scan` | after every tenth action |

A reader leaves out runs that no verdict depends on. Its records *equal* the engine's if each of its runs is
stored with the same values, it has the runs that `list_needed_runs` returns, and its runs get the same
verdict as all stored runs.

The seed fixes the random choices, but not the engine's timing. The engine keeps running, so a pipeline is
compared only if its records were the same before and after the read. An engine's lists can lag behind its
database, so a difference fails the test once it has lasted for `LAG_SECONDS` with unchanged records.
"""

import argparse
import collections
import dataclasses
import json
import random
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

import harness
import programs
from engine_lab import Behaviour, EngineLab, Pipeline, Records, Run, Unsupported
from harness import Json, log, now_ms
from rig import require

T = TypeVar("T")
# The differences of each pipeline, by `Pipeline.name`.
Differences = dict[str, list[str]]

REFRESH_SECONDS = 4
LAG_SECONDS = 12
STEPS_BETWEEN_SCANS = 10
# The rule needs the last 20 automatic successes, and the end of the one before them.
SUCCESSES_NEEDED = 21
# The runs that a reader builds from other records than those of a run.
REBUILT_IDS = ("trigger failure", "last-success", "last-failure")
BEHAVIOURS: tuple[Behaviour, ...] = ("succeed", "fail", "hang")

SHORT = {"min_allowance": "15s", "min_period": "5s"}
PIPELINES = [
    Pipeline("plain", settings=SHORT),
    # Its name starts with another's, which a careless filter would also match.
    Pipeline("plain-2", behaviour="fail", settings=SHORT),
    Pipeline("serial", settings=SHORT, forbids_overlap=True),
    Pipeline("urgent", behaviour="hang", settings={"deadline": "40s"}, forbids_overlap=True),
    Pipeline("regular", 120, settings={"every": "90s"}),
    Pipeline("daily", 86400),
    Pipeline("trimmed", settings=SHORT),
    Pipeline("trimmed-2", behaviour="fail", settings={"deadline": "40s"}),
]
# Only these lose runs, because no incremental read shows a deletion.
TRIMMED = ("trimmed", "trimmed-2")


def list_needed_runs(runs: list[Run]) -> list[Run]:
    """Returns the runs on which a verdict can depend."""
    ordered = sorted(runs, key=lambda run: (run.due, run.id))
    automatic = [run for run in ordered if run.trigger != "manual"]
    successes = [run for run in automatic if run.state == "succeeded"]
    since = successes[-1].due if successes else 0
    needed = [
        *automatic[-20:],
        *successes[-SUCCESSES_NEEDED:],
        *(run for run in automatic if run.state == "open" or run.due >= since),
        *(run for run in ordered if run.state == "succeeded" and run.due >= since),
    ]
    return list(dict.fromkeys(needed))


def is_same_run(held: Json, stored: Run) -> bool:
    # A lab may round a time where the reader truncates it.
    times = [(held["due"], stored.due)]
    if stored.ended is not None and stored.state in ("succeeded", "failed"):
        times.append((held.get("ended", 0), stored.ended))
    is_same_kind = (held["trigger"], held["state"]) == (stored.trigger, stored.state)
    return is_same_kind and all(abs(one - other) <= 1 for one, other in times)


def list_all_runs(held: list[Json], stored: list[Run]) -> list[Json]:
    """Adds the runs that the reader has left out to those that it holds."""
    ids = {run["id"] for run in held}
    return held + [
        dataclasses.asdict(run) | {"queued": run.due, "ended": run.ended or run.due}
        for run in stored
        if run.id not in ids
    ]


class Comparison:
    def __init__(self, lab: EngineLab, generator: random.Random, judge: programs.Probe) -> None:
        self.lab, self.random, self.judge = lab, generator, judge
        self.pipelines = {pipeline.name: pipeline for pipeline in PIPELINES}
        self.records = lab.records()
        # The pipeline and ID of every run that the engine has had.
        self.known_runs: set[tuple[str, str]] = set()
        self.counts: collections.Counter[str] = collections.Counter()
        # The reader and pipeline of each failure. The test continues without them.
        self.failures: set[tuple[str, str]] = set()
        self.actions: list[Callable[[], str | None]] = [
            *(self.set_behaviour, self.run_by_hand, self.end_open_runs, self.retry) * 2,
            *(self.fix, self.pause, self.resume, self.resume, self.delete_run, self.create_or_delete),
        ]

    # Each action returns what it did, or None if nothing was eligible.

    def choose(self, is_eligible: Callable[[Records], object] = bool) -> str | None:
        names = sorted(name for name, records in self.records.items() if is_eligible(records))
        return self.random.choice(names) if names else None

    def set_behaviour(self) -> str | None:
        if name := self.choose():
            self.lab.set_behaviour(name, behaviour := self.random.choice(BEHAVIOURS))
        return name and f"{name} {behaviour}"

    def fix(self) -> str | None:
        if name := self.choose():
            self.lab.set_behaviour(name, "succeed")
        return name

    def run_by_hand(self) -> str | None:
        if name := self.choose():
            self.lab.run_by_hand(name, behaviour := self.random.choice(BEHAVIOURS))
        return name and f"{name} {behaviour}"

    def end_open_runs(self) -> str | None:
        if name := self.choose(lambda records: any(run.state == "open" for run in records.runs)):
            self.lab.end_open_runs(name, how := self.random.choice(("succeed", "fail", "cancel")))
        return name and f"{name} {how}"

    def retry(self) -> str | None:
        failure = ("schedule", "failed")
        if name := self.choose(lambda records: failure in {(run.trigger, run.state) for run in records.runs}):
            self.lab.retry_last_failure(name, behaviour := self.random.choice(BEHAVIOURS))
        return name and f"{name} {behaviour}"

    def pause(self) -> str | None:
        if name := self.choose(lambda records: not records.is_paused):
            self.lab.set_paused(name, True)
        return name

    def resume(self) -> str | None:
        if name := self.choose(lambda records: records.is_paused):
            self.lab.set_paused(name, False)
        return name

    def delete_run(self) -> str | None:
        name = self.random.choice(TRIMMED)
        if not self.records[name].runs:
            return None
        self.lab.delete_newest_run(name)
        return name

    def create_or_delete(self) -> str:
        name = list(self.pipelines)[-1]
        if name.startswith("brief-"):
            self.lab.delete(name)
            del self.pipelines[name]
            return f"deleted {name}"
        name = f"brief-{self.counts['create_or_delete']}"
        self.pipelines[name] = Pipeline(name, behaviour=self.random.choice(BEHAVIOURS), settings=SHORT)
        self.lab.create(self.pipelines[name])
        return f"created {name}"

    def perform_actions(self) -> Iterator[str]:
        """Performs every action in a random order, again and again."""
        while True:
            for action in self.random.sample(self.actions, len(self.actions)):
                try:
                    done = action()
                except Unsupported as reason:
                    self.counts[f"{action.__name__} (unsupported)"] += 1
                    yield f"{action.__name__} is unsupported: {reason}"
                else:
                    if done:
                        self.counts[action.__name__] += 1
                        yield f"{action.__name__}: {done}"

    def find_verdict(self, name: str, records: Json, time_ms: int) -> Json:
        tags = [f"quorate:{key}={value}" for key, value in self.pipelines[name].settings.items()]
        return dict(self.judge.request(json.dumps({"records": records, "tags": tags, "now": time_ms})))

    def check_unrecorded_run(self, name: str, run: Json) -> Iterator[str]:
        stored = self.records[name].runs
        if run["id"] in REBUILT_IDS or (self.lab.keeps_few_runs and (name, run["id"]) in self.known_runs):
            return
        if run["state"] != "missed":
            yield f"the reader holds {run}, which the engine does not have"
        elif run["due"] % (self.pipelines[name].period_seconds * 1000) or run["due"] > now_ms():
            yield f"the reader holds {run}, but no run was due then"
        elif any(other.trigger == "schedule" and other.due == run["due"] for other in stored):
            yield f"the reader holds {run}, but the engine has a run for that time"

    def find_differences(self, name: str, pipeline: Json) -> Iterator[str]:
        expected, records = self.records[name], pipeline["records"]
        stored = {run.id: run for run in expected.runs}
        held = {run["id"]: run for run in records["runs"]}
        if pipeline["name"] != expected.shown_name:
            yield f"the reader shows the name {pipeline['name']}, not {expected.shown_name}"
        if len(held) != len(records["runs"]):
            yield f"the reader holds two runs with the same ID: {records['runs']}"
        for run_id, run in held.items():
            if run_id not in stored:
                yield from self.check_unrecorded_run(name, run)
            elif not is_same_run(run, stored[run_id]):
                yield f"the reader holds {run}, but the engine has {stored[run_id]}"
        yield from (
            f"the reader lacks {run}" for run in list_needed_runs(expected.runs) if run.id not in held
        )
        if any(pause["during"]["end"] is None for pause in records["pauses"]) != expected.is_paused:
            yield f"the reader has the pauses {records['pauses']}, but is_paused is {expected.is_paused}"
        yield from self.check_next_due(name, records["next_due"])
        time_ms, all_runs = now_ms(), list_all_runs(records["runs"], expected.runs)
        on_held = self.find_verdict(name, records, time_ms)
        on_all = self.find_verdict(name, records | {"runs": all_runs}, time_ms)
        if on_held != on_all:
            yield f"the reader's runs get the verdict {on_held}, but all runs get {on_all}"
        self.counts[f"compared at {on_held['status']}"] += 1

    def check_next_due(self, name: str, next_due: int | None) -> Iterator[str]:
        records, period = self.records[name], self.pipelines[name].period_seconds * 1000
        if records.is_paused:
            return
        if next_due is None or next_due % period or next_due > now_ms() + period:
            yield f"the next due time is {next_due}, but the period is {period} ms"
        elif any(run.trigger == "schedule" and run.due >= next_due for run in records.runs):
            yield f"the next due time is {next_due}, but the engine has created a run for it or a later one"

    def read_between_snapshots(self, read: Callable[[], T]) -> tuple[T, list[str]]:
        """Also returns the pipelines whose records did not change during the read."""
        before, result, self.records = self.lab.records(), read(), self.lab.records()
        for snapshot in (before, self.records):
            self.known_runs |= {(name, run.id) for name, records in snapshot.items() for run in records.runs}
        stable = [name for name, records in self.records.items() if before.get(name) == records]
        self.counts["discarded comparisons"] += len(self.records) - len(stable)
        return result, stable

    def compare_pipelines(self, held: dict[str, Json], names: list[str]) -> Differences:
        """The differences in the list of pipelines have an empty name."""
        ids = {records.id for records in self.records.values()}
        differences = {"": [f"the reader differs in the pipeline {one}" for one in sorted(ids ^ held.keys())]}
        for name in names:
            if pipeline := held.get(self.records[name].id):
                differences[name] = list(self.find_differences(name, pipeline))
        return differences

    def compare_probe(self, probe: programs.Probe, exempt: tuple[str, ...] = ()) -> Differences:
        held, stable = self.read_between_snapshots(lambda: harness.poll(probe))
        return self.compare_pipelines(held, [name for name in stable if name not in exempt])

    def compare_fresh_read(self) -> Differences:
        def read() -> tuple[dict[str, Json], int, harness.Scan]:
            with harness.follow(harness.engine_flags(self.lab)) as probe:
                return harness.poll(probe), now_ms(), harness.scan(harness.engine_flags(self.lab))

        (held, start, scan), stable = self.read_between_snapshots(read)
        differences = self.compare_pipelines(held, stable)
        if scan.pipelines.keys() != held.keys():
            differences[""].append(f"the scan lists {sorted(scan.pipelines)}")
            return differences
        for name in filter(differences.__contains__, stable):
            expected = self.records[name]
            shown, records = scan.pipelines[expected.id], held[expected.id]["records"]
            verdicts = [self.find_verdict(name, records, at) for at in (start, scan.summary["at_ms"])]
            allowed = [(one["status"], sorted(reason for reason, _ in one["problems"])) for one in verdicts]
            # docs/readers.md: a scan of Argo cannot know how a deleted Workflow ended.
            if name in TRIMMED and "its newest runs have been deleted" in str(shown["summary"]):
                allowed.append(("unknown", []))
            if (shown["status"], sorted(shown["reasons"])) not in allowed:
                differences[name].append(f"the scan shows {shown}, but the records get {allowed}")
            if (shown["name"], shown["is_paused"]) != (expected.shown_name, expected.is_paused):
                differences[name].append(f"the scan shows {shown}, but the engine has {expected}")
        return differences

    def check(self, reader: str, compare: Callable[[], Differences]) -> None:
        """Repeats a comparison until each difference has ended or has become a failure."""
        # For each pipeline that differs: since when, and with which records.
        suspects: dict[str, tuple[float, Records | None]] = {}
        while True:
            start = time.monotonic()
            for name, differences in compare().items():
                since, records = suspects.pop(name, (start, self.records.get(name)))
                if not differences or (reader, name) in self.failures:
                    continue
                if records != self.records.get(name):
                    suspects[name] = (start, self.records.get(name))
                elif start < since + LAG_SECONDS:
                    suspects[name] = (since, records)
                else:
                    self.failures.add((reader, name))
                    heading = f"FAILED: the {reader} reader differs for {name or 'the list of pipelines'}:"
                    log("\n  ".join([heading, *differences[:10]]))
            if not suspects.keys() & {"", *self.records}:
                break
            self.counts[f"repeated comparisons ({reader})"] += 1
            time.sleep(1)

    def list_shortfalls(self) -> list[str]:
        """Returns what the sequence has not produced yet."""
        actions = {action.__name__ for action in self.actions}
        wanted = {name for name in actions if not self.counts[f"{name} (unsupported)"]}
        wanted |= {f"compared at {status}" for status in ("well", "warning", "page")}
        return sorted(name for name in wanted if not self.counts[name])

    def run(self, steps: int, incremental: programs.Probe, refreshing: programs.Probe) -> None:
        actions = self.perform_actions()
        # Unlucky timing makes the sequence longer, instead of failing the test.
        for step in range(3 * steps + 100):
            self.check("incremental", lambda: self.compare_probe(incremental, exempt=TRIMMED))
            self.check("refreshing", lambda: self.compare_probe(refreshing))
            if step % STEPS_BETWEEN_SCANS == 0:
                self.check("fresh", self.compare_fresh_read)
                if step >= steps and not self.list_shortfalls():
                    break
            log(f"{step + 1}. {next(actions)}")
            # Some polls come before the engine has reacted, and some after.
            time.sleep(self.random.choice([0, 1, 5]))
        log(", ".join(f"{name}: {count}" for name, count in sorted(self.counts.items())))
        require(not self.failures, f"every reader equals the engine {sorted(self.failures) or ''}".strip())
        shortfalls = self.list_shortfalls()
        require(not shortfalls, f"the sequence covered every case {shortfalls or ''}".strip())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("engine")
    parser.add_argument("--steps", type=int, default=100, help="the least number of random actions")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--port", type=int, default=harness.DEFAULT_PORT, help="the first of 20 ports")
    arguments = parser.parse_args()
    log(f"seed {arguments.seed}")
    with harness.open_lab(arguments.engine, arguments.port) as lab:
        lab.create(*PIPELINES)
        flags = harness.engine_flags(lab)
        with (
            harness.follow(flags) as incremental,
            harness.follow(flags, "--refresh-seconds", str(REFRESH_SECONDS)) as refreshing,
            programs.start_probe("judge") as judge,
        ):
            Comparison(lab, random.Random(arguments.seed), judge).run(
                arguments.steps, incremental, refreshing
            )


if __name__ == "__main__":
    main()
