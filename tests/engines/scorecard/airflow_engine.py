"""A real Airflow whose runs end as a situation prescribes. It exports every 60 s, the default."""

import json
import os
import shutil
import signal
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from lab import Lab
from pool_situations import POOLS
from rig import Cluster, stop_process
from runner import Engine, State, poll

WORKLOAD = Path(__file__).with_name("workloads") / "airflow_dags.py"
# DAGs that never run. They raise the cap on pauses above the number of single incidents.
IDLE_DAGS = 110


class DefaultLab(Lab):
    environment: dict[str, str]

    def _environment(self, database: str) -> dict[str, str]:
        self.environment = super()._environment(database) | {"AIRFLOW__OPENLINEAGE__DISABLED": "True"}
        for name in ("OTEL_METRIC_EXPORT_INTERVAL", "AIRFLOW__CORE__PARALLELISM"):
            del self.environment[name]
        return self.environment

    def _dags_are_known(self) -> bool:
        return bool(self.call("GET", "/api/v2/dags")["total_entries"] > IDLE_DAGS)


class Airflow(Engine):
    name = "airflow"
    pool_prefix = "airflow/pool/"
    warm_up_seconds = 150

    def __init__(self, cluster: Cluster, home: Path) -> None:
        super().__init__(cluster)
        self.lab = DefaultLab(home, cluster.url("relay"))
        # The DAGs that exist from the start, with the arguments of `build` in the workload.
        self.dags: dict[str, dict[str, Any]] = {}

    def start(self) -> None:
        lab = self.lab
        self.cluster.callback(lab.stop)
        lab.install()
        lab.prepare()
        shutil.rmtree(lab.dags)
        (lab.dags / "outcomes").mkdir(parents=True)
        shutil.copy(WORKLOAD, lab.dags / "workload.py")
        (lab.dags / ".airflowignore").write_text("workload.py\n")
        self.deploy("fleet", self.dags)
        self.deploy("idle", {f"idle_{number}": {"kind": "idle"} for number in range(IDLE_DAGS)})
        self.deploy(
            "jobs",
            {f"jobs_{pool}": {"kind": "jobs", "pool": pool} for pool in [*POOLS, "new", "roomy", "lock"]},
        )
        lab.start()
        for pool, size in (POOLS | {"roomy": 2}).items():
            self.create_pool(pool, size * self.unit)

    def init_flags(self) -> list[str]:
        return [f"--url={self.lab.url}", "--user=admin", f"--password-file={self.lab.password_file}"]

    def rows(self, query: str) -> list[list[str]]:
        return [line.split("|") for line in self.lab.sql(query, "postgres").splitlines()]

    def states(self) -> dict[str, State]:
        query = (
            "SELECT 'dag/' || dag_id, is_paused::text FROM dag "
            "UNION SELECT 'pool/' || pool, slots::text FROM slot_pool"
        )
        return {f"airflow/{name}": json.loads(state) for name, state in self.rows(query)}

    def create_pool(self, name: str, size: int) -> None:
        self.lab.call("POST", "/api/v2/pools", {"name": name, "slots": size, "include_deferred": False})

    def resize_pool(self, name: str, size: int) -> None:
        body = {"pool": name, "slots": size, "include_deferred": False}
        self.lab.call("PATCH", f"/api/v2/pools/{name}", body)

    def delete_pool(self, name: str) -> None:
        self.lab.call("DELETE", f"/api/v2/pools/{name}")

    def submit(self, name: str, jobs: int, seconds: int) -> None:
        self.trigger(f"jobs_{name}", {"seconds": [seconds] * jobs})

    def waiting(self, name: str) -> int:
        return len(self.rows(f"SELECT 1 FROM task_instance WHERE pool = '{name}' AND state = 'scheduled'"))

    def deploy(self, file: str, dags: dict[str, dict[str, Any]]) -> None:
        lines = [f"{dag} = build({dag!r}, **{arguments!r})" for dag, arguments in dags.items()]
        # Airflow parses only the files that contain these two words.
        self.write(file, "\n".join(["# airflow dag", "from workload import build", *lines, ""]))

    def write(self, file: str, text: str | None) -> None:
        path = self.lab.dags / f"{file}.py"
        if text is None:
            path.unlink()
        else:
            path.with_suffix(".new").write_text(text)
            path.with_suffix(".new").rename(path)

    def prescribe(self, dag: str, outcomes: str, run_type: str = "scheduled") -> None:
        """Sets how the next runs end. The workload describes the letters."""
        (self.lab.dags / "outcomes" / f"{dag}.{run_type}").write_text(outcomes)

    def set_paused(self, dag: str, is_paused: bool) -> None:
        self.lab.call("PATCH", f"/api/v2/dags/{dag}?update_mask=is_paused", {"is_paused": is_paused})

    def trigger(self, dag: str, conf: dict[str, Any] | None = None) -> None:
        self.lab.call("POST", f"/api/v2/dags/{dag}/dagRuns", {"logical_date": None, "conf": conf or {}})

    def backfill(self, dag: str, minutes: int) -> None:
        start = datetime.now(UTC) - timedelta(days=2)
        dates = {"from_date": start.isoformat(), "to_date": (start + timedelta(minutes=minutes)).isoformat()}
        self.lab.call("POST", "/api/v2/backfills", {"dag_id": dag, **dates})

    def wait_for_runs(self, dag: str, state: str, count: int, since: float = 0, run_type: str = "%") -> float:
        """Returns the time at which the last of this many runs ended."""
        query = (
            f"SELECT extract(epoch FROM end_date) FROM dag_run WHERE dag_id = '{dag}' AND state = '{state}' "
            f"AND run_type LIKE '{run_type}' AND end_date > to_timestamp({since}) "
            f"ORDER BY 1 OFFSET {count - 1} LIMIT 1"
        )
        return float(poll(lambda: self.rows(query), f"{count} {state} runs of {dag}", 900)[0][0])

    def process(self, name: str) -> subprocess.Popen[bytes]:
        return dict(self.lab.children.running)[name]

    def restart(self, name: str) -> None:
        process = self.process(name)
        self.lab.children.running.remove((name, process))
        stop_process(process)
        command = (
            [process.args] if isinstance(process.args, str | bytes | os.PathLike) else list(process.args)
        )
        self.lab.children.start(name, command, env=self.lab.environment, cwd=self.lab.run)

    def signal_workers(self, number: signal.Signals) -> None:
        """Signals the LocalExecutor's workers, which are the scheduler's children."""
        for children in Path(f"/proc/{self.process('scheduler').pid}/task").glob("*/children"):
            for child in children.read_text().split():
                os.kill(int(child), number)
