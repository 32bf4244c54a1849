"""Runs the unchanged starter policies against real engines, one at a time, and prints the score.

Exits with 1 if there was a wrong action, a miss or a needless page. Usage: `just scorecard`.
"""

import argparse
import re
import signal
import sys
from pathlib import Path

import pushed_metrics
from remedies import judge
from remedies.airflow import Airflow
from remedies.airflow_situations import airflow_situations
from remedies.dagster import Dagster, dagster_situations
from remedies.deployments import Committee, Team
from remedies.prefect import Prefect, prefect_situations
from remedies.run import Case, Run
from rig import Cluster, make_directory

COMMITTEE = "airflow-committee"
RUNS = ("airflow", "prefect", "dagster", COMMITTEE)


def prepare(name: str, cluster: Cluster) -> tuple[Run, list[Case]]:
    if name == "prefect":
        prefect = Prefect(cluster)
        return (run := Run(Team(prefect))), prefect_situations(run, prefect)
    if name == "dagster":
        dagster = Dagster(cluster)
        return (run := Run(Team(dagster))), dagster_situations(run, dagster)
    airflow = Airflow(cluster)
    run = Run(Committee(airflow) if name == COMMITTEE else Team(airflow))
    return run, airflow_situations(run, airflow)


def play(name: str, arguments: argparse.Namespace) -> tuple[str, bool]:
    """Returns the run's row of the scorecard, and whether it is free of faults."""
    directory = make_directory(f"scorecard-{name}")
    print(f"== {name}; the logs and the records are in {directory}", flush=True)
    with Cluster(arguments.program.resolve(), directory, arguments.base_port) as cluster:
        run, cases = prepare(name, cluster)
        cases = [case for case in cases if case.phase in (arguments.phase or [case.phase])]
        run.play([case for case in cases if re.search(arguments.only, case.name)])
    return judge.judge(name, directory)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    old_runs = [*pushed_metrics.ENGINES, pushed_metrics.FURTHER]
    parser.add_argument("--engine", action="append", choices=sorted({*RUNS, *old_runs}), help="default: all")
    parser.add_argument("--phase", action="append", type=int, help="default: all")
    parser.add_argument("--only", default="", metavar="REGEX", help="run the situations whose names match")
    parser.add_argument("--judge", type=Path, metavar="DIR", help="only score a run, which may be unfinished")
    parser.add_argument("--base-port", type=int, default=25300, help="the first of 40 ports")
    old = parser.add_argument_group("the starters in examples/starters")
    old.add_argument("--pushed-metrics", action="store_true", help="score these instead")
    old.add_argument("--save", action="store_true", help="replace the recordings that CI replays")
    old.add_argument(
        "--installations", type=Path, default=Path("/var/tmp"), help="where engines are installed"
    )
    arguments = parser.parse_args()
    for name in arguments.engine or []:
        if name not in (old_runs if arguments.pushed_metrics else RUNS):
            parser.error(
                f"--engine={name} runs only {'without' if name in RUNS else 'with'} --pushed-metrics"
            )
    if arguments.save and not arguments.pushed_metrics:
        parser.error("--save needs --pushed-metrics")
    if arguments.only and arguments.pushed_metrics:
        parser.error("--only does not work with --pushed-metrics")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    # SIGTERM must stop the child processes too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    columns: tuple[str, ...] = judge.COLUMNS
    if arguments.judge:
        results = [judge.judge(arguments.judge.name, arguments.judge)]
    elif arguments.pushed_metrics:
        columns = pushed_metrics.COLUMNS
        results = [
            pushed_metrics.play(name, arguments) for name in arguments.engine or pushed_metrics.ENGINES
        ]
    else:
        results = [play(name, arguments) for name in arguments.engine or RUNS]
    print(f"| {' | '.join(columns)} |\n{'|---' * len(columns)}|")
    print("\n".join(row for row, _ in results))
    sys.exit(not all(is_clean for _, is_clean in results))


if __name__ == "__main__":
    main()
