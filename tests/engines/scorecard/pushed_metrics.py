"""Scores the starters in examples/starters, which `quorate init --pushed-metrics` installs."""

import argparse
import json
import math
import re
import statistics
from collections import Counter
from pathlib import Path

from airflow_engine import Airflow
from airflow_further_situations import further_situations
from airflow_situations import airflow_situations
from dagster_engine import Dagster, dagster_situations
from daily import play_daily
from prefect_engine import Prefect, prefect_situations
from rig import REPOSITORY, Cluster, make_directory
from runner import Run, State
from situation import FAULTS, VERDICTS, Mark, Situation, Trial, score
from temporal_engine import Temporal, temporal_situations

ENGINES = ("airflow", "temporal", "prefect", "dagster")
# Situations that the starter was not written for. It fails some, so they run only on request.
FURTHER = "airflow-further"
COLUMNS = ("engine", "situations (look-alikes)", *VERDICTS, "time to act: median / longest")


def prepare(name: str, cluster: Cluster, installations: Path) -> tuple[Run, list[Situation]]:
    home = installations / f"quorate-{name.partition('-')[0]}"
    if name in ("airflow", FURTHER):
        airflow = Airflow(cluster, home)
        situations = further_situations if name == FURTHER else airflow_situations
        return (run := Run(airflow)), situations(run, airflow)
    if name == "temporal":
        temporal = Temporal(cluster, home)
        return (run := Run(temporal)), temporal_situations(run, temporal)
    if name == "prefect":
        prefect = Prefect(cluster, home)
        return (run := Run(prefect)), prefect_situations(run, prefect)
    dagster = Dagster(cluster, home)
    return (run := Run(dagster)), dagster_situations(run, dagster)


def state_document(state: State) -> dict[str, object]:
    if isinstance(state, bool):
        return {"kind": "paused" if state else "running"}
    return {"kind": "slots", "slots": state}


def save_replay(run: Run, directory: Path) -> None:
    """Writes the traffic, and what a replay of it must do."""

    def millis(moment: float) -> int | None:
        return int(moment * 1000) if math.isfinite(moment) else None

    manual = [change for change in run.manual if change[1] not in run.not_replayed]
    windows = [
        {"situation": trial.situation.name, "kind": window.kind, "targets": window.subjects}
        | {"start": millis(window.start), "deadline": millis(window.deadline), "end": millis(window.end)}
        | {"sizes": window.sizes, "goal": window.goal}
        for trial in run.trials
        for window in trial.windows
        if run.not_replayed.isdisjoint(window.subjects)
    ]
    metrics = set(re.findall(r'name = "(\w+[._][\w.]+)"', run.starter))
    replay = {
        "start": run.recorder.save(
            directory / f"{run.engine.name}.otlp.gz", metrics, run.engine.recorded_millis
        ),
        "end": millis(run.ended_at),
        "manual": [[millis(moment), target, state_document(state)] for moment, target, state in manual],
        "windows": windows,
    }
    (directory / f"{run.engine.name}.json").write_text(json.dumps(replay) + "\n")


def table_row(name: str, trials: list[Trial], marks: list[Mark]) -> str:
    counts = Counter(mark.verdict for mark in marks)
    times = [mark.seconds for mark in marks if mark.seconds is not None]
    look_alikes = sum(trial.situation.is_look_alike for trial in trials)
    speed = f"{statistics.median(times):.0f} s / {max(times):.0f} s" if times else ""
    cells = [
        name.capitalize(),
        f"{len(trials)} ({look_alikes})",
        *(str(counts[verdict]) for verdict in VERDICTS),
        speed,
    ]
    return f"| {' | '.join(cells)} |"


def play(name: str, arguments: argparse.Namespace) -> tuple[str, bool]:
    """Returns the engine's row of the scorecard, and whether it is free of faults."""
    directory = make_directory(f"scorecard-{name}")
    print(f"== {name}; the logs and the recording are in {directory}", flush=True)
    with Cluster(arguments.program.resolve(), directory, arguments.base_port) as cluster:
        run, situations = prepare(name, cluster, arguments.installations)
        run.start()
        run.play([each for each in situations if each.phase in (arguments.phase or [each.phase])])
        (directory / "history.txt").write_text(cluster.run("history", "--limit=5000"))
    trials = run.trials + (
        play_daily(cluster, run.events) if name == "airflow" and not arguments.phase else []
    )
    marks = score(trials, run.events)
    for mark in marks:
        if not mark.verdict.startswith("right"):
            print(f"{mark.verdict}: {mark.situation}: {mark.detail}")
    is_clean = not any(mark.verdict in FAULTS for mark in marks) and not any(trial.error for trial in trials)
    save_replay(
        run,
        REPOSITORY / "tests/data/scorecard" if arguments.save and is_clean and name != FURTHER else directory,
    )
    row = table_row(name, trials, marks)
    # A failure of a later engine must not lose this result.
    print(row, flush=True)
    return row, is_clean
