"""Plays situations, and records what the judge needs. Actions are read from the engine's own database.

The directory gets the files of tests/engines/pipelines/watch_rig.py, and these:

| file | content |
|---|---|
| `trials.json` | the actions, and when each situation allowed which |
| `incidents.jsonl` | the watcher's incidents, whenever their levels have changed |
| `requests.jsonl` | every request that a destination received |
"""

import base64
import dataclasses
import itertools
import json
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, TypeVar

from rig import HTTP_ERRORS, fetch
from runner import State, action_kind, play_script, poll
from situation import Event, Kind, Situation, Trial

from remedies.deployments import Deployment, append, describe_routes
from remedies.destinations import Destinations
from remedies.engine import MIN_ALLOWANCE, MIN_PERIOD, Pipeline, Row

T = TypeVar("T")
Script = Callable[[Trial], None]
# The objects that exist at the start become targets within two minutes.
WARM_UP_SECONDS = 60


@dataclass(frozen=True)
class Case(Situation):
    """A situation with the pipelines and the pools that exist for it. `Run.play` fills in its subjects."""

    pipelines: Sequence[Pipeline] = ()
    # A size of zero means that the script creates the pool.
    pools: Mapping[str, int] = field(default_factory=dict)
    # The most times that its pager may ring.
    most_alerts: int | None = None


class Run:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment, self.engine, self.cluster = deployment, deployment.engine, deployment.cluster
        self.directory = self.cluster.directory
        self.destinations = self.cluster.enter_context(
            Destinations(self.cluster.base_port + 11, self.directory / "requests.jsonl")
        )
        self.events: list[Event] = []
        self.trials: list[Trial] = []
        self.lock = self.engine.lock
        # Each signed request of an operator must have a higher counter than the one before it.
        self.policy_lock = threading.Lock()
        self.states: dict[str, State] = {}
        # The newest rows of the engine's database.
        self.pipelines: dict[str, Row] = {}
        self.pools: dict[str, Row] = {}
        self.runs: dict[str, dict[str, Row]] = defaultdict(dict)
        self.repeated_by_hand: list[tuple[str, str]] = []
        self.incidents: list[Row] = []
        self.alerts: list[Row] = []
        self.enabled_at = 0.0

    def play(self, cases: Sequence[Case]) -> None:
        self.start(cases)
        self.watch_for(WARM_UP_SECONDS)
        ordered = sorted(map(self.with_subjects, cases), key=lambda case: case.phase)
        for phase, group in itertools.groupby(ordered, lambda case: case.phase):
            trials = [Trial(case, self.events) for case in group]
            self.trials += trials
            print(f"{time.strftime('%T')} phase {phase}: {len(trials)} situations", flush=True)
            for trial in trials:
                threading.Thread(target=play_script, args=[trial], daemon=True).start()
                # Runs that are all due in the same second would delay each other.
                self.watch_for(0.5)
            while not all(trial.is_over or trial.is_lingering for trial in trials):
                self.watch_for(2)
            self.save_diagnostics(f"phase-{phase}")
        while not all(trial.is_over for trial in self.trials):
            self.watch_for(2)

    def with_subjects(self, case: Case) -> Case:
        pipelines = [self.target(pipeline.name) for pipeline in case.pipelines]
        pools = [self.engine.pool_prefix + pool for pool in case.pools]
        return dataclasses.replace(case, subjects=[*pipelines, *pools, *case.subjects])

    def target(self, name: str) -> str:
        return self.engine.pipeline_prefix + name

    def start(self, cases: Sequence[Case]) -> None:
        pipelines = [pipeline for case in cases for pipeline in case.pipelines]
        setup = {
            "min_allowance": MIN_ALLOWANCE,
            "min_period": MIN_PERIOD,
            "periods": {pipeline.name: pipeline.interval for pipeline in pipelines},
            "answers": {pipeline.name: pipeline.answer for pipeline in pipelines},
            "pipeline_prefix": self.engine.pipeline_prefix,
            "pool_prefix": self.engine.pool_prefix,
        }
        (self.directory / "setup.json").write_text(json.dumps(setup))
        self.engine.start(
            pipelines, {name: size for case in cases for name, size in case.pools.items() if size}
        )
        # The names of Prefect and Dagster have a second part.
        suffix = "" if self.engine.name == "airflow" else "/*"
        groups = [[pipeline.name + suffix for pipeline in case.pipelines] for case in cases if case.pipelines]
        self.deployment.create(self.destinations.url, describe_routes(self.destinations.url, groups))
        self.read_engine()
        self.note("launch", "watcher")
        self.deployment.launch()
        self.note("up", "watcher")
        self.enabled_at = time.time()
        self.deployment.enable_policies()

    def save_diagnostics(self, name: str) -> None:
        access = [flag for flag in self.deployment.access() if "key" not in flag]
        for command in ("status", "history"):
            limit = ["--limit=5000"] if command == "history" else []
            result = self.cluster.attempt(command, *limit, *access)
            (self.cluster.logs / f"{name}-{command}.txt").write_text(result.stdout + result.stderr)

    def append_line(self, name: str, line: Mapping[str, object]) -> None:
        append(self.directory / f"{name}.jsonl", json.dumps({"at": time.time(), **line}) + "\n")

    def note(self, action: str, subject: str) -> None:
        self.append_line("actions", {"action": action, "subject": subject})

    def watch_for(self, seconds: float) -> None:
        end = time.time() + seconds
        while time.time() < end:
            time.sleep(min(seconds, 2))
            self.read_engine()
            self.read_pages()
            self.save_trials()

    def read_engine(self) -> None:
        with self.lock:
            snapshot = self.engine.snapshot()
            dags = [row for row in snapshot["dags"] if self.pipelines.get(row["dag_id"]) != row]
            runs = [row for row in snapshot["runs"] if self.runs[row["dag_id"]].get(row["run_id"]) != row]
            self.append_line("database", snapshot | {"dags": dags, "runs": runs})
            self.pipelines |= {row["dag_id"]: row for row in dags}
            self.pools = snapshot["pools"]
            for row in sorted(runs, key=lambda row: row["queued"]):
                self.store_run(row)
            self.find_changed_targets()

    def store_run(self, row: Row) -> None:
        name, run = row["dag_id"], row["run_id"]
        for _ in range(self.runs[name].get(run, row)["repeats"], row["repeats"]):
            if (name, run) in self.repeated_by_hand:
                self.repeated_by_hand.remove((name, run))
            else:
                self.record("rerun", f"{self.target(name)}/{run}", f"repeat {row['repeats']}")
        self.runs[name] = self.runs[name] | {run: row}

    def find_changed_targets(self) -> None:
        states: dict[str, State] = {
            self.target(name): row["is_paused"] for name, row in self.pipelines.items()
        }
        states |= {self.engine.pool_prefix + name: row["size"] for name, row in self.pools.items()}
        by_engine = {self.target(name) for name, row in self.pipelines.items() if row.get("paused_itself")}
        for target, state in states.items():
            before = self.states.get(target, state)
            if before != state and not (state is True and target in by_engine):
                size = None if isinstance(state, bool) else state
                self.record(action_kind(before, state), target, f"{before} -> {state}", size)
        self.states = states

    def read_pages(self) -> None:
        alerts = self.destinations.list_firing()
        self.append_line("alerts", {} if alerts == self.alerts else {"alerts": alerts})
        known = [(alert["labels"], alert["startsAt"]) for alert in self.alerts]
        for alert in alerts:
            if (alert["labels"], alert["startsAt"]) not in known:
                print(f"{time.strftime('%T')}   page: {alert['annotations']['summary']}", flush=True)
        self.alerts = alerts
        if body := fetch(f"{self.deployment.watcher_url()}/v1/incidents"):
            incidents = json.loads(body)["incidents"]
            if list_levels(incidents) != list_levels(self.incidents):
                self.append_line("incidents", {"incidents": incidents})
            self.incidents = incidents

    def save_trials(self) -> None:
        trials = [
            {field: getattr(trial.situation, field) for field in ("name", "subjects", "is_look_alike")}
            | {field: getattr(trial.situation, field) for field in ("most_actions", "most_alerts")}
            | {"windows": list(map(dataclasses.asdict, trial.windows))}
            | {"error": trial.error or ("" if trial.is_over else "it did not finish")}
            for trial in self.trials
        ]
        draft = self.directory / "trials.draft"
        draft.write_text(json.dumps({"trials": trials, "events": list(map(dataclasses.asdict, self.events))}))
        draft.replace(self.directory / "trials.json")

    def record(self, kind: Kind, subject: str, detail: str, size: int | None = None) -> None:
        self.events.append(Event(time.time(), kind, subject, detail, size))
        print(f"{time.strftime('%T')}   {kind} {subject}: {detail}", flush=True)

    def by_hand(self, target: str, state: State, change: Callable[[], object]) -> None:
        """Changes a target in the engine, as a person would. Waits while the engine's API is down."""

        def attempt() -> bool:
            with self.lock:
                self.read_engine()
                try:
                    change()
                except HTTP_ERRORS:
                    return False
                self.states[target] = state
                self.read_engine()
            return True

        poll(attempt, "the engine's API")

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.by_hand(self.target(name), is_paused, lambda: self.engine.set_paused(name, is_paused))

    def resize(self, pool: str, size: int) -> None:
        self.by_hand(self.engine.pool_prefix + pool, size, lambda: self.engine.resize_pool(pool, size))

    def repeat(self, name: str, run: Row, outcome: str) -> None:
        with self.lock:
            self.repeated_by_hand.append((name, run["run_id"]))
        self.engine.repeat(name, run["run_id"], outcome)

    def list_runs(self, name: str, state: str, since: float = 0, run_type: str = "scheduled") -> list[Row]:
        """Returns the runs, oldest first, that ended after `since`. `state` is success, failed or open."""
        runs = (
            run for run in self.runs[name].values() if (run["state"], run["run_type"]) == (state, run_type)
        )
        return sorted(
            (run for run in runs if (run["ended"] or run["queued"]) > since), key=lambda run: run["due"]
        )

    def wait_for_runs(
        self, name: str, state: str, count: int, since: float, run_type: str = "scheduled"
    ) -> Row:
        """Returns the last of this many runs."""

        def find() -> list[Row]:
            return self.list_runs(name, state, since, run_type)[count - 1 :]

        return poll(find, f"{count} {state} runs of {name}")[0]

    def wait_for_third_attempt(self, name: str, since: float) -> float:
        """Returns the end of the third failed run, each of which was due after the one before had ended."""

        def find() -> list[float]:
            ends: list[float] = []
            for run in self.list_runs(name, "failed", since):
                if not ends or run["due"] >= ends[-1]:
                    ends.append(run["ended"])
            return ends[2:]

        return poll(find, f"three separate failures of {name}")[0]

    def wait_for_member(self, target: str) -> None:
        def is_member() -> bool:
            page = fetch(f"{self.cluster.replicas[0]}/v1/members?after={target[:-1]}")
            return page is not None and target.encode() in base64.b64decode(json.loads(page)["targets"])

        poll(is_member, f"{target} to become a target")

    def hold(self, target: str, seconds: int) -> float:
        """Stops a target as an operator, and returns when the stop ends."""
        with self.policy_lock:
            end = time.time() + seconds
            self.cluster.run("stop", f"--target={target}", f"--for={seconds}s", *self.deployment.access())
        return end

    def freeze(self, target: str, minutes: int) -> float:
        """Adds a calendar that freezes a target from now on, and returns when it ends."""
        with self.policy_lock:
            start = time.time() // 60 * 60
            end = start + 60 * (minutes + 1)
            begins, ends = (f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M}" for at in (start, end))
            append(
                self.deployment.policy_file,
                f'\n[[calendar]]\nname = "{target}"\ntime_zone = "UTC"\nfreezes = ["{target}"]\n'
                f'once = [{{ from = "{begins}", to = "{ends}" }}]\n',
            )
            self.deployment.apply_policy_file()
        return end

    def restart_quorate(self, wait: Callable[[], T]) -> T:
        """Stops quorate until `wait` returns."""
        self.note("kill", "watcher")
        self.deployment.stop()
        try:
            return wait()
        finally:
            self.deployment.launch()
            self.note("up", "watcher")

    def interrupt(self, component: str, seconds: float) -> None:
        self.kill(component)
        time.sleep(seconds)
        self.engine.launch(component)
        self.note("up", component)

    def kill(self, component: str) -> None:
        self.note("kill", component)
        self.engine.kill(component)


def list_levels(incidents: Sequence[Mapping[str, Any]]) -> list[tuple[str, str, str]]:
    return sorted((incident["key"], incident["level"], incident["action"]) for incident in incidents)
