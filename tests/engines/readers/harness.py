"""Opens the lab of any engine, and runs `quorate scan`, `quorate watch` and the probe against it."""

import contextlib
import dataclasses
import importlib
import json
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import programs
from engine_lab import EngineLab
from rig import RigError, fetch, stop_process, wait_until, work_directory

Json = dict[str, Any]

# The first of the 21 ports that a driver uses: 20 for the lab, and one for the watcher.
DEFAULT_PORT = 26000
LAB_PORTS = 20


def log(text: str) -> None:
    print(f"{time.strftime('%T')} {text}", flush=True)


def now_ms() -> int:
    return round(time.time() * 1000)


@contextlib.contextmanager
def open_lab(engine: str, port: int) -> Iterator[EngineLab]:
    """Starts `ENGINE_lab.Lab` in a new directory, which is kept if the checks fail."""
    lab_class = importlib.import_module(f"{engine}_lab").Lab
    with work_directory(engine) as directory, lab_class(directory, port) as lab:
        lab.start()
        yield lab


def engine_flags(lab: EngineLab) -> list[str]:
    return ["--engine", lab.engine, *lab.flags()]


@dataclasses.dataclass(frozen=True)
class Scan:
    exit_code: int
    # By ID.
    pipelines: dict[str, Json]
    engine_problems: list[Json]
    summary: Json


def attempt_scan(flags: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Runs a scan, which may fail. `flags` includes `--engine`."""
    command = [str(programs.QUORATE), "scan", *flags]
    return subprocess.run(command, env=programs.ENVIRONMENT, capture_output=True, text=True, timeout=600)


def scan(flags: Sequence[str]) -> Scan:
    """Runs a scan that must be able to read the engine."""
    result = attempt_scan(["-o", "jsonl", *flags])
    if result.returncode not in (programs.EXIT_WELL, programs.EXIT_UNWELL):
        raise RigError(f"`quorate scan` exited with {result.returncode}: {result.stderr[-2000:]}")
    events = [json.loads(line) for line in result.stdout.splitlines()]
    if not events or events[-1]["event"] != "summary":
        raise RigError(f"the output of `quorate scan` does not end with a summary: {result.stdout[-2000:]}")
    return Scan(
        result.returncode,
        {event["id"]: event for event in events if event["event"] == "pipeline"},
        [event for event in events if event["event"] == "engine_problem"],
        events[-1],
    )


def follow(flags: Sequence[str], *more: str) -> contextlib.AbstractContextManager[programs.Probe]:
    """Starts a probe that reads the engine at each `poll`, without a request budget."""
    return programs.start_probe("follow", *flags, "--requests-per-minute", "0", *more)


def poll(probe: programs.Probe) -> dict[str, Json]:
    """Returns the pipelines by ID."""
    return {pipeline["id"]: pipeline for pipeline in probe.request("poll")["pipelines"]}


class Watcher(contextlib.AbstractContextManager["Watcher"]):
    """A `quorate watch` on `port`, whose state and log are in `directory`. Call `start` to run it."""

    def __init__(self, flags: Sequence[str], directory: Path, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self.log_file = directory / f"watch-{port}.log"
        self._command = [str(programs.QUORATE), "watch", *flags, f"--http=127.0.0.1:{port}"]
        self._command.append(f"--state-dir={directory / f'watch-{port}'}")
        self._process: subprocess.Popen[bytes] | None = None

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Returns once the watcher has read the engine."""
        # The watcher stops when its standard input closes, so it exits even if this script is killed.
        environment = programs.ENVIRONMENT | {"QUORATE_END_WITH_PARENT": "1"}
        with open(self.log_file, "ab") as output:
            self._process = subprocess.Popen(
                self._command, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        wait_until(
            lambda: (self._fetch_status() or {"engines": [{}]})["engines"][0].get("read_at_ms"), "a read"
        )

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self._process:
            stop_process(self._process, how)
            self._process = None

    def _fetch_status(self) -> Json | None:
        if self._process and self._process.poll() is not None:
            output = self.log_file.read_text()[-2000:]
            raise RigError(f"`quorate watch` exited with {self._process.returncode}: {output}")
        body = fetch(f"{self.url}/v1/incidents")
        return json.loads(body) if body else None

    def status(self) -> Json:
        """Returns the response of `/v1/incidents`."""
        status = wait_until(self._fetch_status, "the watcher to respond")
        assert status
        return status

    def incidents(self) -> list[Json]:
        return list(self.status()["incidents"])
