"""Runs `quorate scan`, and the probe that exposes the reader and the rule. QUORATE_PROGRAM locates both."""

import contextlib
import dataclasses
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rig import RigError, stop_process

# Resolved on import, because the tests change the current directory.
QUORATE = Path(os.environ.get("QUORATE_PROGRAM", "target/debug/quorate")).absolute()
PROBE = QUORATE.with_name("quorate-pipeline-probe")
# The developer's profile, proxies and QUORATE_* variables must not reach the programs.
ENVIRONMENT = {"PATH": os.environ["PATH"]}
EXIT_WELL, EXIT_UNWELL, EXIT_REFUSED_LOGIN = 0, 3, 4


@dataclasses.dataclass(frozen=True)
class Scan:
    exit_code: int
    pipelines: dict[str, dict[str, Any]]
    engine_problems: list[dict[str, Any]]


def attempt_scan(*flags: str) -> subprocess.CompletedProcess[str]:
    command = [str(QUORATE), "scan", "--engine", "airflow", *flags]
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=1800)


def scan(*flags: str) -> Scan:
    """Runs a scan that must be able to read Airflow."""
    result = attempt_scan("-o", "jsonl", *flags)
    if result.returncode not in (EXIT_WELL, EXIT_UNWELL):
        raise RigError(f"`quorate scan` exited with {result.returncode}: {result.stderr[-2000:]}")
    events = [json.loads(line) for line in result.stdout.splitlines()]
    if not events or events[-1]["event"] != "summary":
        raise RigError(f"the output of `quorate scan` does not end with a summary: {result.stdout[-2000:]}")
    return Scan(
        result.returncode,
        {event["id"]: event for event in events if event["event"] == "pipeline"},
        [event for event in events if event["event"] == "engine_problem"],
    )


class Probe:
    """A running probe, which prints one line of JSON for each line of input."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._process = process

    def request(self, line: str) -> Any:
        assert self._process.stdin and self._process.stdout
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()
        if not (output := self._process.stdout.readline()):
            raise RigError(f"the probe exited with {self._process.wait()}")
        response = json.loads(output)
        if "error" in response:
            raise RigError(f"the probe failed: {response['error']}")
        return response

    def peak_memory_bytes(self) -> int:
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s*(\d+) kB", status)[0]) * 1024


@contextlib.contextmanager
def start_probe(*arguments: str) -> Iterator[Probe]:
    command = [str(PROBE), *arguments]
    process = subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        yield Probe(process)
    finally:
        stop_process(process)
