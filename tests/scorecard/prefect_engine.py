"""A real Prefect server with a process worker for each work pool, and its situations."""

import subprocess
import time
from functools import partial
from typing import Any

from lab import Lab
from polled_engine import WORKLOADS, PolledEngine, install, request
from pool_situations import (
    POOLS,
    limited_elsewhere,
    lock_situation,
    outage,
    pool_situations,
    restart,
    submit_surge,
)
from rig import fetch
from runner import Run, State, poll
from situation import Situation, Trial

# Further pools with their limits.
OWN_POOLS = {"unstaffed": 1, "paused": 1, "roomy": 2, "failing": 2, "stuck": 1}
WITHOUT_WORKERS = ("raised", "deleted", "unstaffed", "unlimited")


class Prefect(PolledEngine):
    name = "prefect"
    pool_prefix = "prefect/work-pool/"

    def start(self) -> None:
        self.program = install(self.home, "prefect==3.9.8") / "prefect"
        self.url = f"http://127.0.0.1:{self.port}/api"
        self.create_database()
        self.deployments: dict[str, str] = {}
        self.cluster.environment |= {"PREFECT_API_URL": self.url, "PREFECT_SERVER_ANALYTICS_ENABLED": "false"}
        self.cluster.environment["DO_NOT_TRACK"] = "1"
        self.spawn(
            "server", self.program, "server", "start", "--host=127.0.0.1", f"--port={self.port}", "--no-ui"
        )
        poll(lambda: fetch(f"{self.url}/health"), "Prefect to start")
        self.flow = self.call("POST", "flows/", {"name": "job"})["id"]
        for pool, size in (POOLS | OWN_POOLS).items():
            self.create_pool(pool, size * self.unit)

    def call(self, method: str, path: str, body: object = None) -> Any:
        return request(method, f"{self.url}/{path}", body)

    def rows(self, statement: str) -> list[list[str]]:
        output = subprocess.check_output(["psql", self.database, "-XAtc", statement], text=True)
        return [line.split("|") for line in output.splitlines()]

    def create_database(self) -> None:
        """Uses Postgres, because SQLite cannot serve this many workers."""
        lab = Lab(self.home, "")
        self.cluster.callback(lab.stop)
        lab.prepare()
        address = lab._start_postgres()
        self.database = f"postgresql://{address}"
        self.cluster.environment["PREFECT_API_DATABASE_CONNECTION_URL"] = f"postgresql+asyncpg://{address}"

    def states(self) -> dict[str, State]:
        rows = self.rows("SELECT name, concurrency_limit FROM work_pool WHERE concurrency_limit IS NOT NULL")
        return {self.pool_prefix + name: int(limit) for name, limit in rows}

    def create_pool(self, name: str, size: int | None) -> None:
        template = self.call("GET", "collections/views/aggregate-worker-metadata")["prefect"]["process"]
        pool = {"name": name, "type": "process", "concurrency_limit": size}
        self.call(
            "POST", "work_pools/", pool | {"base_job_template": template["default_base_job_configuration"]}
        )
        source = {
            "path": str(WORKLOADS),
            "entrypoint": "prefect_flow.py:job",
            "enforce_parameter_schema": False,
        }
        deployment = {"name": name, "flow_id": self.flow, "work_pool_name": name} | source
        self.deployments[name] = self.call("POST", "deployments/", deployment)["id"]
        if name not in WITHOUT_WORKERS:
            # In the pool `roomy`, the worker's own limit holds the runs back.
            limit = ["--limit=1"] if name == "roomy" else []
            self.spawn(f"worker-{name}", self.program, "worker", "start", f"--pool={name}", *limit)
            # The last situation stops the server, without which a worker does not exit.
            self.cluster.callback(self.processes[f"worker-{name}"][0].kill)
            poll(lambda: self.call("POST", f"work_pools/{name}/workers/filter", {}), f"a worker for {name}")

    def resize_pool(self, name: str, size: int) -> None:
        self.call("PATCH", f"work_pools/{name}", {"concurrency_limit": size})

    def delete_pool(self, name: str) -> None:
        self.call("DELETE", f"work_pools/{name}")

    def submit(
        self, name: str, jobs: int, seconds: int, fails: bool = False, state: str = "SCHEDULED"
    ) -> None:
        body = {"parameters": {"seconds": seconds, "fails": fails}, "state": {"type": state}}
        for _ in range(jobs):
            self.call("POST", f"deployments/{self.deployments[name]}/create_flow_run", body)

    def count(self, name: str, state: str) -> int:
        deployment = self.deployments[name]
        return len(
            self.rows(
                f"SELECT 1 FROM flow_run WHERE deployment_id = '{deployment}' AND state_type = '{state}'"
            )
        )

    def waiting(self, name: str) -> int:
        return self.count(name, "SCHEDULED")


def prefect_situations(run: Run, prefect: Prefect) -> list[Situation]:
    def unstaffed(trial: Trial) -> None:
        submit_surge(run, "unstaffed")
        trial.allow("page")
        trial.wait_for("page")

    def paused(trial: Trial) -> None:
        prefect.call("PATCH", "work_pools/paused", {"is_paused": True})
        submit_surge(run, "paused")
        trial.linger()

    def failing(trial: Trial) -> None:
        prefect.submit("failing", 4, 0, fails=True)
        poll(lambda: prefect.count("failing", "FAILED") == 4, "four failed runs")
        time.sleep(30)
        trial.allow("page")
        prefect.submit("failing", 1, 0, fails=True)
        trial.wait_for("page")

    def unlimited(trial: Trial) -> None:
        prefect.create_pool("unlimited", None)
        submit_surge(run, "unlimited", 1)
        trial.allow("page")
        trial.wait_for("page")

    def stuck(trial: Trial) -> None:
        """A lost worker has left one run pending, and another one running."""
        for state in ("PENDING", "RUNNING", "SCHEDULED"):
            prefect.submit("stuck", 1, 0, state=state)
        trial.allow("page")
        trial.wait_for("page")

    def pool(name: str) -> list[str]:
        return [prefect.pool_prefix + name]

    return [
        *pool_situations(run),
        lock_situation(run),
        Situation("every run of a deployment fails", failing, {"page": 120}, ["runs-keep-failing"]),
        Situation("a lost worker's runs fill a pool", stuck, {"page": 720}, pool("stuck"), True),
        Situation(
            "a pool without a limit has no workers",
            unlimited,
            {"page": 360},
            ["unlimited-pool-has-no-workers"],
            True,
        ),
        Situation("a backlog has no workers", unstaffed, {"page": 360}, pool("unstaffed"), True),
        Situation("a person pauses a pool with a backlog", paused, {}, pool("paused"), True),
        limited_elsewhere(run, "a worker's own limit causes a backlog"),
        restart("the server restarts", partial(prefect.restart, "server")),
        restart("the relay restarts", run.restart_relay),
        outage("the server dies", partial(prefect.stop, "server"), "prefect-silent", 2),
    ]
