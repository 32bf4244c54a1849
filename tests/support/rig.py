"""Starts and stops real clusters for the Python tests. The justfile puts this directory on PYTHONPATH.

This module injects no faults and checks no results. Closing a `Cluster` stops every process that it started.
"""

import contextlib
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Container, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Process = subprocess.Popen[bytes]

REPOSITORY = Path(__file__).resolve().parents[2]
REPLICAS = ("r0", "r1", "r2", "r3")
# The settings of the replica's systemd unit. All threads share one malloc arena and its lock.
ALLOCATOR = {"MALLOC_ARENA_MAX": "1", "MALLOC_MMAP_THRESHOLD_": "131072"}
# Ignores proxy variables, because every request is for a process of this run.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# A server that is killed in the middle of a response causes an `HTTPException`.
HTTP_ERRORS = (OSError, http.client.HTTPException)


class RigError(Exception):
    """A failed check, command or wait that ends the run."""


def wait_until(probe: Callable[[], T], what: str, seconds: float = 120) -> T:
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise RigError(f"timed out after {seconds:.0f} s waiting for {what}")
        time.sleep(0.2)
    return result


def require(holds: object, claim: str) -> None:
    """Prints the claim, and exits if it does not hold."""
    if not holds:
        sys.exit(f"failed: {claim}")
    print(f"{time.strftime('%T')} ok: {claim}", flush=True)


def eventually(probe: Callable[[], object], seconds: float = 120) -> bool:
    """Returns whether `probe` has a true result in time."""
    deadline = time.monotonic() + seconds
    while not (result := probe()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return bool(result)


def fetch(url: str) -> str | None:
    """Returns the body of a successful response, or None."""
    try:
        with HTTP.open(url, timeout=5) as response:
            return str(response.read().decode())
    except HTTP_ERRORS:
        return None


def post_json(url: str, document: object, timeout: float = 30) -> int:
    """Returns the size of the request's body. Raises one of `HTTP_ERRORS` unless the request succeeds."""
    body = json.dumps(document).encode()
    HTTP.open(
        urllib.request.Request(url, body, {"content-type": "application/json"}), timeout=timeout
    ).close()
    return len(body)


def stop_process(process: Process, how: signal.Signals = signal.SIGTERM) -> None:
    """Sends the signal and waits for the exit. Kills the process after a minute."""
    process.send_signal(how)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(60)
    process.kill()
    process.wait()
    if process.stdin:
        process.stdin.close()


def make_directory(name: str, parent: Path | None = None) -> Path:
    # A run can write gigabytes, and /tmp is often held in memory.
    parent = parent or Path(os.environ.get("TMPDIR", "/var/tmp"))
    parent.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"quorate-{name}-", dir=parent.resolve()))
    # Postgres runs as another user when the tests run as root.
    directory.chmod(0o755)
    return directory


@contextlib.contextmanager
def work_directory(name: str) -> Iterator[Path]:
    """Runs a script's checks in a new current directory, which is kept if they fail."""
    directory = make_directory(name)
    print(f"logs are in {directory} until the checks pass", flush=True)
    # SIGTERM must stop the child processes too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.chdir(directory):
        yield directory
    shutil.rmtree(directory)


class Cluster(contextlib.ExitStack):
    """The processes of one run. They run in `directory`, log to its `logs/`, and stop in reverse order.

    The cluster's files are in `data/`. It uses ten ports from `base_port`, all on loopback.
    """

    def __init__(self, program: Path | str, directory: Path, base_port: int) -> None:
        super().__init__()
        self.program, self.directory, self.base_port = program, directory, base_port
        self.data = directory / "data"
        self.logs = directory / "logs"
        self.logs.mkdir(parents=True)
        ports = {name: base_port + 2 * index + 1 for index, name in enumerate(REPLICAS)}
        ports |= {"relay": base_port + 8, "agent": base_port + 9}
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        # The API addresses that commands use.
        self.replicas = [self.url(name) for name in REPLICAS]
        # The ready file of `quorate dev`.
        self.info: dict[str, Any] = {}
        # The processes that must keep running until they are stopped.
        self.processes: dict[str, Process] = {}
        # The developer's profile and QUORATE_* variables must not reach the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}

    def url(self, name: str) -> str:
        return f"http://{self.addresses[name]}"

    def start_dev(self, *flags: str, policies: str | None = None, otlp_port: int | None = None) -> None:
        """Starts `quorate dev`, which runs the replicas, their Postgres server and the relay."""
        arguments = ["dev", "--data-dir=data", "--ready-file=ready.json", *flags]
        arguments += [f"--base-port={self.base_port}", f"--otlp-port={otlp_port or self.base_port + 8}"]
        if policies is not None:
            (self.directory / "policies.toml").write_text(policies)
            arguments.append("--policy=policies.toml")
        self.start("dev", *arguments)
        ready = self.directory / "ready.json"
        self.wait_until(ready.exists, "`quorate dev` to start", 300)
        self.info = json.loads(ready.read_text())
        self.replicas = self.info["replicas"]

    def start(self, name: str, *arguments: str, wrapper: Sequence[str] = (), **variables: str) -> Process:
        """Starts quorate. Appends its output to logs/NAME.jsonl, and its log to logs/NAME.log."""
        # The process stops when its standard input closes, so it exits even if this script is killed.
        variables["QUORATE_END_WITH_PARENT"] = "1"
        with open(self.logs / f"{name}.jsonl", "ab") as events, open(self.logs / f"{name}.log", "ab") as log:
            process = self.processes[name] = subprocess.Popen(
                [*wrapper, self.program, *arguments],
                cwd=self.directory,
                env=self.environment | variables,
                stdin=subprocess.PIPE,
                stdout=events,
                stderr=log,
                process_group=0,
            )
        self.callback(stop_process, process)
        return process

    def start_other(self, name: str, *command: str | Path) -> Process:
        """Starts any program, which may exit at any time. Its output replaces logs/NAME.log."""
        with open(self.logs / f"{name}.log", "wb") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdout=log, stderr=log
            )
        self.callback(stop_process, process)
        return process

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        """Stops a process that `start` started, and checks its exit code."""
        stop_process(self.processes[name], how)
        code = self.processes.pop(name).returncode
        if code != (-how if how == signal.SIGKILL else 0):
            raise RigError(f"{name} exited with {code} after {how.name}:\n{self.log(name)[-2000:]}")

    def check_running(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise RigError(
                    f"{name} exited by itself with {process.returncode}:\n{self.log(name)[-2000:]}"
                )

    def wait_until(self, probe: Callable[[], T], what: str, seconds: float = 120) -> T:
        """Returns the first true result of `probe`. Fails early if a process has exited."""

        def checked_probe() -> T:
            self.check_running()
            return probe()

        return wait_until(checked_probe, what, seconds)

    def wait_for_readyz(self, name: str) -> None:
        self.wait_until(lambda: fetch(f"{self.url(name)}/readyz") is not None, f"{name} to be ready")

    def attempt(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Runs a quorate command, which may fail."""
        command = [self.program, *arguments]
        return subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=120
        )

    def run(self, *arguments: str | Path, codes: Container[int] = (0,)) -> str:
        """Runs a quorate command, checks its exit code, and returns its output."""
        result = self.attempt(*arguments)
        if result.returncode not in codes:
            output = (result.stdout + result.stderr)[-2000:]
            command = " ".join(map(str, arguments[:3]))
            raise RigError(f"`quorate {command}` exited with {result.returncode}: {output}")
        return result.stdout

    def replica_flags(self) -> list[str]:
        return [f"--replica={url}" for url in self.replicas]

    def access(self, operator: int | None = None, replicas: Sequence[str] = ()) -> list[str]:
        """Returns the flags with which a command reaches the cluster, and signs as the operator if any."""
        key = [] if operator is None else [f"--operator-key=data/operators/operator-{operator}.key"]
        return ["--root=data/root.json", *key, *(f"--replica={url}" for url in replicas or self.replicas)]

    def planned_targets(self) -> list[str]:
        """Returns the target of each plan. The command verifies the certificates against the root."""
        output = self.run("plans", "--output=jsonl", *self.access(replicas=self.replicas[:1]))
        events = map(json.loads, output.splitlines())
        return [event["target"] for event in events if event["event"] == "plan"]

    def log(self, name: str) -> str:
        return (self.logs / f"{name}.log").read_text()

    def events(self, name: str, kind: str) -> Iterator[dict[str, Any]]:
        with open(self.logs / f"{name}.jsonl") as lines:
            yield from (json.loads(line) for line in lines if f'"event":"{kind}"' in line)


def replica_arguments(name: str) -> list[str]:
    return ["run", f"--config=data/replicas/{name}/replica.toml"]
