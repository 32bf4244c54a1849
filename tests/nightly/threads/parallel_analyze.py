"""Scores a directory of recordings, of which two are invalid, with `quorate analyze --threads`."""

import random
import time
from pathlib import Path

from measure import Run, require

RECORDINGS, INVALID = 64, (7, 40)


def write_recordings(directory: Path) -> None:
    directory.mkdir()
    numbers = random.Random(0)
    for index in range(RECORDINGS):
        # Different lengths make the threads finish out of order. The spikes cause findings.
        values = [numbers.gauss(100, 5) + 500 * (n % 997 == 0) for n in range(numbers.randrange(1000, 10000))]
        rows = "".join(f"{1_700_000_000 + 60 * n},{value:.3f}\n" for n, value in enumerate(values))
        (directory / f"{index:02}.csv").write_text("" if index in INVALID else f"timestamp,value\n{rows}")


def run_workload(run: Run) -> dict[str, bytes]:
    recordings = run.directory.with_name("recordings")
    if not recordings.exists():
        write_recordings(recordings)
    flags = ["--output=jsonl", "--in=../recordings", "--out=scores", f"--threads={run.threads}"]
    run.launch("analyze", "analyze", *flags)
    started = time.monotonic()
    code = run.reap("analyze")
    run.seconds = time.monotonic() - started
    scores = {file.name: file.read_bytes() for file in run.directory.glob("scores/*")}
    require((code, len(scores)) == (1, RECORDINGS - len(INVALID)), f"exit code {code}, {len(scores)} files")
    return scores | {f: (run.logs / f).read_bytes() for f in ("analyze.jsonl", "analyze.log")}
