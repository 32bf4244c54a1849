"""Runs the real processes: four replicas, a relay, an agent, and `quorate dev` for its Postgres server."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from record import REPLICAS, SPEED, TARGETS, SoakError

AGENT_CONFIG = """
root_file = "data/root.json"
key_file = "data/agent/agent.key"
state_dir = "agent-state"
replicas = {replicas}
http = "{address}"

[[engine]]
name = "engine"
reads_per_second = {reads_per_second}

[[engine.target]]
id = "pool/{{pool}}"
http_file = "actuator.toml"
"""
ACTUATOR_CONFIG = """
read = { method = "GET", url = "ENGINE/{target.pool}" }
state = { slots = "/slots" }
set = { method = "PUT", url = "ENGINE/{target.pool}", body = '{"slots": {slots}, "plan": "{plan}"}' }
"""
# Ignores proxy variables, because every request is for a process of this run.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# A server that is killed in the middle of a response causes an `HTTPException`.
HTTP_ERRORS = (OSError, http.client.HTTPException)


def fetch(url: str) -> str | None:
    """Returns the body of a successful response, or None."""
    try:
        with HTTP.open(url, timeout=5) as response:
            return str(response.read().decode())
    except HTTP_ERRORS:
        return None


class Cluster:
    def __init__(self, program: Path, directory: Path, base_port: int) -> None:
        self.program, self.directory, self.base_port = program, directory, base_port
        self.data = directory / "data"
        ports = {name: base_port + 2 * index + 1 for index, name in enumerate(REPLICAS)}
        ports |= {"relay": base_port + 8, "agent": base_port + 9}
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.databases: dict[str, str] = {}
        # The developer's profile and QUORATE_* variables must not reach the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}

    def url(self, name: str) -> str:
        return f"http://{self.addresses[name]}"

    def create(self, engine_url: str) -> None:
        pools = ", ".join(f'{{ name = "{pool}" }}' for pool in range(TARGETS))
        policies = Path(__file__).with_name("policies.toml").read_text()
        (self.directory / "policies.toml").write_text(f"{policies}each = [{pools}]\n")
        (self.directory / "actuator.toml").write_text(ACTUATOR_CONFIG.replace("ENGINE", engine_url))
        agent = AGENT_CONFIG.format(
            replicas=json.dumps([self.url(name) for name in REPLICAS]),
            address=self.addresses["agent"],
            reads_per_second=20 * SPEED,
        )
        (self.directory / "agent.toml").write_text(agent)
        (self.directory / "logs").mkdir()
        self.start("dev")
        ready = self.directory / "ready.json"
        self.wait_until(ready.exists, "`quorate dev` to start")
        info = json.loads(ready.read_text())
        self.databases = dict(zip(REPLICAS, info["databases"], strict=True))
        # `quorate dev` cannot restart a process, so the soak replaces its replicas and relay with its own.
        pids = list(info["processes"].values())
        for pid in pids:
            os.kill(pid, signal.SIGTERM)
        self.wait_until(lambda: not any(map(is_running, pids)), "the first processes to exit")
        for name in self.addresses:
            self.start(name)
        self.wait_until_ready()

    def arguments(self, name: str) -> list[str]:
        if name == "dev":
            files = ["--data-dir=data", "--policy=policies.toml", "--ready-file=ready.json"]
            ports = [f"--base-port={self.base_port}", f"--otlp-port={self.base_port + 8}"]
            return ["dev", "--no-agents", f"--speed={SPEED}", *files, *ports]
        if name == "relay":
            replicas = [f"--to={replica}={self.url(replica)}" for replica in REPLICAS]
            return ["relay", f"--listen={self.addresses[name]}", "--queue=data/relay", *replicas]
        if name == "agent":
            return ["agent", "run", "--config=agent.toml"]
        return ["run", f"--config=data/replicas/{name}/replica.toml"]

    def start(self, name: str) -> None:
        # The allocator settings are those of the systemd unit. The last variable stops the process when its
        # standard input closes, so it exits even if this script is killed.
        variables = {"MALLOC_ARENA_MAX": "1", "MALLOC_MMAP_THRESHOLD_": "131072"}
        variables["QUORATE_END_WITH_PARENT"] = "1"
        logs = self.directory / "logs"
        with open(logs / f"{name}.jsonl", "ab") as events, open(logs / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(
                [self.program, "--output=jsonl", *self.arguments(name)],
                cwd=self.directory,
                env=self.environment | variables,
                stdin=subprocess.PIPE,
                stdout=events,
                stderr=log,
                process_group=0,
            )

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        process = self.processes[name]
        process.send_signal(how)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(60)
        process.kill()
        process.communicate()
        del self.processes[name]
        if process.returncode != (-how if how == signal.SIGKILL else 0):
            raise SoakError(f"{name} exited with {process.returncode} after {how.name}; see logs/{name}.log")

    def close(self) -> None:
        """Stops every remaining process, and Postgres last."""
        for name in sorted(self.processes, key=lambda name: name == "dev"):
            with contextlib.suppress(SoakError):
                self.stop(name)

    def check_running(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                raise SoakError(f"{name} exited by itself with {process.returncode}; see logs/{name}.log")

    def wait_until(self, condition: Callable[[], bool], what: str, seconds: float = 120) -> None:
        deadline = time.monotonic() + seconds
        while not condition():
            self.check_running()
            if time.monotonic() > deadline:
                raise SoakError(f"timed out after {seconds:.0f} s waiting for {what}")
            time.sleep(0.2)

    def wait_until_ready(self) -> None:
        for name in self.addresses:
            self.wait_for_readyz(name)

    def wait_for_readyz(self, name: str) -> None:
        self.wait_until(lambda: fetch(f"{self.url(name)}/readyz") is not None, f"{name} to be ready")

    def metric(self, name: str, *metrics: str) -> list[float] | None:
        """Returns the values of all series of these metrics, or None if the process does not respond."""
        text = fetch(f"{self.url(name)}/metrics")
        if text is None:
            return None
        series = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith(metrics))
        return [float(value) for labelled, value in series if labelled.split("{")[0] in metrics]

    def run(self, *arguments: str) -> str:
        command = [str(self.program), *arguments]
        result = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=120
        )
        if result.returncode != 0:
            output = (result.stdout + result.stderr)[-2000:]
            raise SoakError(f"`quorate {' '.join(arguments[:3])}` exited with {result.returncode}: {output}")
        return result.stdout

    def replica_flags(self) -> list[str]:
        return [f"--replica={self.url(name)}" for name in REPLICAS]

    def events(self, name: str, kind: str) -> Iterator[dict[str, Any]]:
        with open(self.directory / "logs" / f"{name}.jsonl") as lines:
            yield from (json.loads(line) for line in lines if f'"event":"{kind}"' in line)

    def query(self, replica: str, select: str) -> list[Any]:
        """Returns the rows of a query as dictionaries."""
        sql = f"SELECT coalesce(json_agg(q), '[]') FROM ({select}) q"
        command = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", "-c", sql, self.databases[replica]]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=1800)
        if result.returncode != 0:
            raise SoakError(f"a query on the database of {replica} failed: {result.stderr}")
        return list(json.loads(result.stdout))


def is_running(pid: int) -> bool:
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
