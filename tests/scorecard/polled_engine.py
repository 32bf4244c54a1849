"""What Prefect and Dagster share: an installation from PyPI, and `poll.py`."""

import json
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

from rig import HTTP, REPOSITORY, Cluster, Process, stop_process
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
    # The file in examples/engines with the agent's requests, and the address that it has.
    requests: tuple[str, str]
    label: str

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

    def start_polling(self) -> None:
        script = REPOSITORY / "examples/engines/poll.py"
        self.spawn("poll", sys.executable, script, self.name, self.url, f"--to={self.cluster.url('relay')}")

    def agent_tables(self) -> str:
        file, address = self.requests
        text = (REPOSITORY / "examples/engines" / file).read_text()
        (self.cluster.directory / file).write_text(text.replace(address, f"127.0.0.1:{self.port}"))
        return f"""
[[engine]]
name = "{self.name}"
{self.name} = {{ url = "{self.url}" }}

[[engine.target]]
id = "{self.pool_prefix}{{{self.label}}}"
http_file = "{file}"
"""
