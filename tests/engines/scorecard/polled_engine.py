"""What Prefect and Dagster share: an installation from PyPI, whose API `quorate up` polls."""

import json
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

from rig import HTTP, Cluster, Process, stop_process
from runner import Engine

WORKLOADS = Path(__file__).resolve().with_name("workloads")


def install(home: Path, *packages: str) -> Path:
    """Returns the `bin` directory of a virtual environment with these packages."""
    venv = home / "venv"
    if not venv.exists():
        print(f"installing {' '.join(packages)} into {venv}", flush=True)
        subprocess.run([sys.executable, "-m", "venv", venv], check=True)
    subprocess.run(
        [venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *packages], check=True
    )
    return venv / "bin"


def request(method: str, url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with HTTP.open(
        urllib.request.Request(url, data, {"content-type": "application/json"}, method=method), timeout=60
    ) as response:
        return json.loads(response.read() or "null")


class PolledEngine(Engine):
    url: str

    def __init__(self, cluster: Cluster, home: Path) -> None:
        super().__init__(cluster)
        cluster.environment["PYTHONPYCACHEPREFIX"] = str(home / "pycache")
        cluster.environment.pop("PYTHONDONTWRITEBYTECODE", None)
        self.home, self.port = home, cluster.base_port + 20
        self.processes: dict[str, tuple[Process, tuple[str | Path, ...]]] = {}

    def spawn(self, name: str, *command: str | Path) -> None:
        self.processes[name] = self.cluster.start_other(name, *command), command

    def stop(self, name: str) -> None:
        stop_process(self.processes[name][0])

    def restart(self, name: str) -> None:
        self.stop(name)
        self.spawn(name, *self.processes[name][1])

    def init_flags(self) -> list[str]:
        return [f"--url={self.url}"]
