"""Runs the real processes: four replicas, a relay, an agent, and `quorate dev` for its Postgres server."""

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

from fleet import AGENT_ENGINE
from record import PAGE_AFTER_SECONDS, SPEED, TARGETS, Service
from rig import ALLOCATOR, REPLICAS, Cluster, RigError, fetch, replica_arguments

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

[[engine.target]]
id = "service/{{pool}}"
http_file = "actuator.toml"
"""
ACTUATOR_CONFIG = """
read = { method = "GET", url = "ENGINE/{target.pool}" }
state = { slots = "/slots" }
set = { method = "PUT", url = "ENGINE/{target.pool}", body = '{"slots": {slots}, "plan": "{plan}"}' }
"""


class SoakCluster(Cluster):
    def create(self, engine_url: str, airflow_url: str) -> None:
        policies = Path(__file__).with_name("policies.toml").read_text()
        for marker, pools in (('"POOLS"', range(TARGETS)), ('"SERVICES"', Service)):
            policies = policies.replace(marker, ", ".join(f'{{ name = "{pool}" }}' for pool in pools))
        (self.directory / "actuator.toml").write_text(ACTUATOR_CONFIG.replace("ENGINE", engine_url))
        agent = AGENT_CONFIG.format(
            replicas=json.dumps(self.replicas),
            address=self.addresses["agent"],
            reads_per_second=20 * SPEED,
        )
        (self.directory / "agent.toml").write_text(agent + AGENT_ENGINE.replace("AIRFLOW", airflow_url))
        (self.directory / "token").touch(0o600)
        (self.directory / "token").write_text("unused")
        self.start_dev("--no-agents", f"--speed={SPEED}", policies=policies)
        # `quorate dev` cannot restart a process, so the soak replaces its replicas and relay with its own.
        pids = list(self.info["processes"].values())
        for pid in pids:
            os.kill(pid, signal.SIGTERM)
        self.wait_until(lambda: not any(map(is_running, pids)), "the first processes to exit")
        for name in self.addresses:
            self.launch(name)
        self.wait_until_ready()

    def arguments(self, name: str) -> list[str]:
        if name == "relay":
            replicas = [f"--to={replica}={self.url(replica)}" for replica in REPLICAS]
            return ["relay", f"--listen={self.addresses[name]}", "--queue=data/relay", *replicas]
        if name == "agent":
            return ["agent", "run", "--config=agent.toml"]
        return [*replica_arguments(name), f"--page-after={PAGE_AFTER_SECONDS}s"]

    def launch(self, name: str) -> None:
        self.start(name, "--output=jsonl", *self.arguments(name), **ALLOCATOR)

    def wait_until_ready(self) -> None:
        for name in self.addresses:
            self.wait_for_readyz(name)

    def metric(self, name: str, *metrics: str) -> list[float] | None:
        """Returns the values of all series of these metrics, or None if the process does not respond."""
        text = fetch(f"{self.url(name)}/metrics")
        if text is None:
            return None
        series = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith(metrics))
        return [float(value) for labelled, value in series if labelled.split("{")[0] in metrics]

    def query(self, replica: str, select: str) -> list[Any]:
        """Returns the rows of a query as dictionaries."""
        sql = f"SELECT coalesce(json_agg(q), '[]') FROM ({select}) q"
        database = self.info["databases"][REPLICAS.index(replica)]
        command = ["psql", "--no-psqlrc", "--no-align", "--tuples-only", "-c", sql, database]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=1800)
        if result.returncode != 0:
            raise RigError(f"a query on the database of {replica} failed: {result.stderr}")
        return list(json.loads(result.stdout))


def is_running(pid: int) -> bool:
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
