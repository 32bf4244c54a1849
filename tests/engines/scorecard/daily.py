"""The situations of daily DAGs, on virtual time. Run as a program, this module is the backtest's plant.

A backtest shows no pages, so these situations score only actions.
"""

import json
import subprocess
import sys
import time
from pathlib import Path

from rig import REPOSITORY, Cluster
from situation import Event, Kind, Situation, Trial

DAY, HOUR, STEP = 86_400, 3_600, 10
# How each day's scheduled run ends. A lowercase letter is a run of another type, an hour later.
# The scheduler restarts every day at noon. On the first day it is killed, before it exports the run `h`.
RUNS = {
    "daily_broken": ["S", "F", "F", "F"],
    "daily_flaky": ["F", "F", "S", "F"],
    "daily_backfilled": ["S", "F", "Fb", "F"],
    "daily_rerun": ["F", "F", "Sf", "F"],
    "daily_nursed": ["S", "F", "Fm", "F"],
    "daily_hidden": ["Fh", "F", "F", ""],
}
SERIES = {
    "S": ("success", "scheduled"),
    "F": ("failed", "scheduled"),
    "b": ("success", "backfill"),
    "f": ("failed", "backfill"),
    "m": ("success", "manual"),
    "h": ("success", "manual"),
}
NAMES = {
    "daily_broken": "a daily DAG fails three times, across restarts of the scheduler",
    "daily_backfilled": "only a backfill succeeds between a daily DAG's failures",
    "daily_flaky": "a daily DAG succeeds between failures",
    "daily_rerun": "a daily DAG's backfill fails after a success",
    "daily_nursed": "a manual run succeeds between a daily DAG's failures",
    "daily_hidden": "a killed scheduler never exports a daily DAG's success",
}
THIRD_FAILURE = 3 * DAY + HOUR
RESTART = 12 * HOUR + 30


def run_plant() -> None:
    totals: dict[tuple[str, str], int] = {}
    for step, line in enumerate(sys.stdin):
        day, second = divmod(step * STEP, DAY)
        if second == RESTART + STEP:
            # A restarted scheduler exports a counter again only after its next event.
            totals.clear()
        for dag, days in RUNS.items():
            for hour, letter in enumerate(days[day], 1):
                if second == (RESTART if letter == "h" else hour * HOUR):
                    totals[dag, letter] = totals.get((dag, letter), 0) + 1
        samples = [{"name": "airflow.scheduler_heartbeat", "value": step}]
        for (dag, letter), total in totals.items():
            state, run_type = SERIES[letter]
            # Each scheduler process has its own counters.
            labels = {"dag_id": dag, "run_type": run_type, "process": str(day + (second > RESTART))}
            samples.append({"name": f"airflow.dagrun.duration.{state}", "value": total, "attributes": labels})
        is_export = second % 60 == 0 or (second == RESTART and day > 0)
        exported = [sample | {"source": "airflow", "kind": "counter"} for sample in samples if is_export]
        answer = {"v": 1, "now_ms": json.loads(line)["now_ms"], "samples": exported}
        print(json.dumps(answer | {"done": step * STEP > THIRD_FAILURE + 2 * HOUR}), flush=True)


def play_daily(cluster: Cluster, events: list[Event]) -> list[Trial]:
    rows = ", ".join(f'{{ dag_id = "{dag}" }}' for dag in RUNS)
    policy = (REPOSITORY / "examples/starters/airflow.toml").read_text() + (
        '\n[[target]]\nid = "airflow/dag/{dag_id}"\nswitch = { initially = "running" }\ncooldown = "2m"\n'
        f"plans_per_hour = 4\neach = [{rows}]\n"
    )
    (cluster.directory / "daily.toml").write_text(policy)
    plant = f"PYTHONPATH={REPOSITORY / 'tests/support'} {sys.executable} -B {Path(__file__).resolve()}"
    flags = ["--policy=daily.toml", f"--plant={plant}", f"--step={STEP}s", "--max-time=4d", "--output=jsonl"]
    # Virtual time starts long ago, so that it cannot meet the windows of real situations.
    start = time.time() // DAY * DAY - 10 * DAY
    output = subprocess.check_output([cluster.program, "backtest", *flags], cwd=cluster.directory)
    for event in map(json.loads, output.splitlines()):
        if event["event"] == "plan":
            events.append(
                Event(start + event["after_ms"] / 1000, "pause", event["target"], "on virtual time")
            )
    trials = []
    for dag, name in NAMES.items():
        expect: dict[Kind, float] = {"pause": 330} if dag in ("daily_broken", "daily_backfilled") else {}
        trial = Trial(Situation(name, lambda _: None, expect, [f"airflow/dag/{dag}"], not expect), events)
        trial.allow(*expect, since=start + THIRD_FAILURE)
        trials.append(trial)
    return trials


if __name__ == "__main__":
    run_plant()
