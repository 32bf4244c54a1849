"""Checks that `quorate watch` sends exactly the right pages, with a real Airflow and a real Alertmanager.

A run breaks and repairs DAGs, stops Airflow's components and Alertmanager, and kills the watcher. It records
all of that in a directory, which is then judged. The seed fixes the random choices, but not the timing.
Each start of the watcher runs the file that QUORATE_PROGRAM names at that time.
"""

import argparse
import contextlib
import random
import signal
import sys
from pathlib import Path

from airflow_lab import log
from rig import work_directory
from watch_judge import judge
from watch_rig import Rig
from watch_scenarios import Soak, run_short


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    parser.add_argument("--dags", type=int, default=100)
    parser.add_argument("--base-port", type=int, default=25000, help="the first of five ports")
    parser.add_argument("--short", action="store_true", help="run a fixed scenario with three DAGs")
    parser.add_argument(
        "--output", type=Path, metavar="DIR", help="record in this new directory, and keep it"
    )
    parser.add_argument("--judge", type=Path, metavar="DIR", help="only judge a run, which may be unfinished")
    parser.add_argument("--verbose", action="store_true", help="list every page, not only the faults")
    arguments = parser.parse_args()
    if arguments.judge:
        sys.exit(0 if judge(arguments.judge, arguments.verbose) else 1)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        directory = (arguments.output or stack.enter_context(work_directory("watch"))).resolve()
        with Rig(directory, arguments.base_port) as rig:
            if arguments.short:
                run_short(rig)
            else:
                log(f"--seed={arguments.seed} --dags={arguments.dags} --minutes={arguments.minutes}")
                Soak(rig, arguments.seed, arguments.dags, arguments.minutes).run()
        if not judge(directory, arguments.verbose):
            sys.exit(f"failed: to judge this run again, pass --judge={directory}")


if __name__ == "__main__":
    main()
