"""Stress-tests the threaded parts of QUORATE_PROGRAM at several thread counts. See README.md."""

import argparse
import contextlib
import os
import shutil
import sys
from pathlib import Path

import journal_writer
import parallel_analyze
import relay_queue
from measure import CheckError, Run, calibrate, require, require_rejected
from rig import HTTP_ERRORS, REPLICAS, RigError, make_directory

THREAD_COUNTS = (1, 2, 4, 8, 16)
# Each workload's function, and the processes whose lock waits count.
WORKLOADS = {
    "analyze": (parallel_analyze.run_workload, ("analyze",)),
    "relay": (relay_queue.run_workload, ("relay",)),
    "journal": (journal_writer.run_workload, REPLICAS),
}
HEADER = "| part | threads | time s | traced s | CPU s | waits | waited ms | in glibc ms | share | note |"


def check_identical(result: dict[str, bytes], first: dict[str, bytes]) -> None:
    differing = sorted(name for name in result | first if result.get(name) != first.get(name))
    require(not differing, f"these results differ from those with 1 thread: {', '.join(differing)}")


def check_part(part: str, program: Path, directory: Path, base_port: int) -> None:
    workload, processes = WORKLOADS[part]
    first: dict[str, bytes] = {}
    for count in THREAD_COUNTS:
        # Tracing changes the timing, so each count also runs without it.
        plain = Run(program, directory / f"{part}-{count}", base_port, count, is_traced=False)
        traced = Run(program, directory / f"{part}-{count}-traced", base_port, count, is_traced=True)
        for run in (plain, traced):
            try:
                with contextlib.closing(run):
                    result = workload(run)
                first = first or result
                check_identical(result, first)
            except (CheckError, RigError, *HTTP_ERRORS) as error:
                sys.exit(f"FAIL: {error}\nThe files of this run are in {run.directory}")
        waits = [wait for name in processes for wait in traced.lock_waits(name)]
        waited, in_glibc = sum(w.seconds for w in waits), sum(w.seconds for w in waits if w.is_glibc)
        times = [f"{seconds:.2f}" for seconds in (plain.seconds, traced.seconds, traced.cpu_seconds)]
        locks = [len(waits), round(1000 * waited), round(1000 * in_glibc)]
        share = f"{waited / (waited + traced.cpu_seconds):.1%}"
        print(f"| {part}", count, *times, *locks, share, f"{plain.note} |", sep=" | ", flush=True)
    name = min(first)
    require_rejected("an extra byte", lambda: check_identical(first | {name: first[name] + b" "}, first))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", choices=WORKLOADS, action="append", help="default: all parts")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="parent of the scratch directory")
    parser.add_argument("--base-port", type=int, default=28000, help="the first of 13 ports")
    options = parser.parse_args()
    if shutil.which("perf") is None or os.geteuid() != 0:
        parser.error("measuring lock waits needs root and perf (Debian: apt-get install linux-perf)")
    program = Path(os.environ["QUORATE_PROGRAM"]).absolute()
    directory = make_directory("threads", options.dir)
    calibrate(directory / "calibration")
    print(HEADER, "|---" * (HEADER.count("|") - 1) + "|", sep="\n")
    for part in options.part or WORKLOADS:
        check_part(part, program, directory, options.base_port)
    shutil.rmtree(directory)
    print("\nPASS: the results are identical at every thread count.")


if __name__ == "__main__":
    main()
