"""A real Prefect server with a process worker for each work pool, and its situations."""

import os
import signal
import subprocess
import threading
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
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
from situation import Kind, Situation, Trial

# Further pools with their limits.
OWN_POOLS = {"unstaffed": 1, "paused": 1, "roomy": 2, "failing": 2, "stuck": 1}
WITHOUT_WORKERS = ("raised", "deleted", "unstaffed", "unlimited", "pending", "shelved")
# The starter pages after 7 minutes of a stall.
STALL_PAGE: dict[Kind, float] = {"page": 540}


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
        self.deploy(name, name)
        if name not in WITHOUT_WORKERS:
            self.start_worker(name)

    def deploy(self, name: str, pool: str, queue: str = "default") -> None:
        source = {
            "path": str(WORKLOADS),
            "entrypoint": "prefect_flow.py:job",
            "enforce_parameter_schema": False,
        }
        deployment = {"name": name, "flow_id": self.flow, "work_pool_name": pool, "work_queue_name": queue}
        self.deployments[name] = self.call("POST", "deployments/", deployment | source)["id"]

    def start_worker(self, pool: str) -> None:
        # In the pool `roomy`, the worker's own limit holds the runs back.
        flags = [f"--pool={pool}", "--work-queue=default", *(["--limit=1"] if pool == "roomy" else [])]
        self.spawn(f"worker-{pool}", self.program, "worker", "start", *flags)
        # The last situation stops the server, without which a worker does not exit.
        self.cluster.callback(self.processes[f"worker-{pool}"][0].kill)
        poll(lambda: self.call("POST", f"work_pools/{pool}/workers/filter", {}), f"a worker for {pool}")

    def serve(self) -> None:
        """Starts the process `served`, which creates the deployment of that name."""
        self.spawn("served", self.program.with_name("python"), WORKLOADS / "prefect_flow.py")
        polled = "SELECT id FROM deployment WHERE name = 'served' AND last_polled IS NOT NULL"
        [[self.deployments["served"]]] = poll(lambda: self.rows(polled), "the flow to be served")

    def kill(self, name: str) -> None:
        """Kills a process and its runs, as the loss of their machine would."""
        processes = [self.processes[name][0].pid]
        for process in processes:
            for children in Path(f"/proc/{process}/task").glob("*/children"):
                processes += map(int, children.read_text().split())
            os.kill(process, signal.SIGKILL)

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

    def submit_overdue(self, name: str) -> str:
        """Adds a run that was due an hour ago, and returns its ID."""
        due = (datetime.now(UTC) - timedelta(hours=1)).isoformat()
        state = {"type": "SCHEDULED", "state_details": {"scheduled_time": due}}
        body = {"parameters": {"seconds": 0, "fails": False}, "state": state}
        return str(self.call("POST", f"deployments/{self.deployments[name]}/create_flow_run", body)["id"])

    def count(self, name: str, state: str) -> int:
        deployment = self.deployments[name]
        return len(
            self.rows(
                f"SELECT 1 FROM flow_run WHERE deployment_id = '{deployment}' AND state_type = '{state}'"
            )
        )

    def waiting(self, name: str) -> int:
        return self.count(name, "SCHEDULED")


def stalls(prefect: Prefect) -> list[Situation]:
    # Pools without a limit share a page, so their situations take turns.
    unlimited_is_over = threading.Event()

    def expect_page(trial: Trial) -> None:
        trial.allow("page")
        trial.wait_for("page")

    def forgotten_queue(trial: Trial) -> None:
        prefect.create_pool("queues", 4)
        prefect.deploy("forgotten", "queues", "forgotten")
        prefect.submit("queues", 1, 600)
        prefect.submit("forgotten", 1, 0)
        expect_page(trial)

    def lost_run(trial: Trial) -> None:
        prefect.create_pool("lost", 1)
        prefect.submit("lost", 2, 600)
        heartbeats = (
            "SELECT 1 FROM events JOIN flow_run ON resource_id = 'prefect.flow-run.' || flow_run.id "
            f"WHERE event = 'prefect.flow-run.heartbeat' AND deployment_id = '{prefect.deployments['lost']}'"
        )
        poll(lambda: prefect.rows(heartbeats), "a heartbeat")
        prefect.kill("worker-lost")
        prefect.start_worker("lost")
        expect_page(trial)

    def unlimited(trial: Trial) -> None:
        prefect.create_pool("unlimited", None)
        overdue = prefect.submit_overdue("unlimited")
        expect_page(trial)
        trial.forbid("page")
        prefect.call("DELETE", f"flow_runs/{overdue}")
        unlimited_is_over.set()

    def pending(trial: Trial) -> None:
        prefect.create_pool("pending", None)
        poll(unlimited_is_over.is_set, "the other page for a pool without a limit")
        prefect.submit("pending", 2, 0, state="PENDING")
        expect_page(trial)

    def served(trial: Trial) -> None:
        prefect.serve()
        prefect.kill("served")
        prefect.submit("served", 1, 0)
        expect_page(trial)

    prefix, shared = prefect.pool_prefix, ["unlimited-runs-do-not-start"]
    lost = [prefix + "lost", "runs-lost", "runs-stay-stalled"]
    return [
        Situation("no worker polls one queue", forgotten_queue, STALL_PAGE, [prefix + "queues"], True),
        Situation("a lost run holds a pool's only slot", lost_run, STALL_PAGE, lost, True),
        Situation("a pool without a limit has no workers", unlimited, {"page": 360}, shared, True),
        Situation("runs stay pending in a pool without a limit", pending, STALL_PAGE, shared, True),
        Situation("a served flow's process dies", served, STALL_PAGE, ["served-runs-do-not-start"], True),
    ]


def harmless_waits(prefect: Prefect) -> list[Situation]:
    def long_run(trial: Trial) -> None:
        prefect.create_pool("long", 1)
        prefect.submit("long", 1, 600)
        prefect.submit("long", 1, 0)
        trial.linger(600)

    def shelved(trial: Trial) -> None:
        prefect.create_pool("shelved", 2)
        prefect.deploy("in-paused-queue", "shelved", "paused")
        prefect.call("PATCH", "work_pools/shelved/queues/paused", {"is_paused": True})
        for deployment in ("shelved", "in-paused-queue"):
            prefect.submit_overdue(deployment)
        prefect.call("POST", f"deployments/{prefect.deployments['shelved']}/pause_deployment")
        trial.linger(600)

    def worker_restart(trial: Trial) -> None:
        prefect.create_pool("restarted", 2)
        prefect.kill("worker-restarted")
        prefect.submit("restarted", 1, 0)
        time.sleep(240)
        prefect.start_worker("restarted")
        trial.linger(300)

    prefix = prefect.pool_prefix
    return [
        Situation("a long run holds a pool's only slot", long_run, {}, [prefix + "long"], True),
        Situation("a person pauses a queue and a deployment", shelved, {}, [prefix + "shelved"], True),
        Situation("a worker is down for four minutes", worker_restart, {}, [prefix + "restarted"], True),
    ]


def after_the_surges(situation: Situation) -> Situation:
    """Delays a situation. If all workers start at once, two cores starve the server for minutes."""

    def script(trial: Trial) -> None:
        time.sleep(180)
        situation.script(trial)

    return replace(situation, script=script)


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
        Situation("a lost worker's runs fill a pool", stuck, STALL_PAGE, pool("stuck"), True),
        *map(after_the_surges, stalls(prefect) + harmless_waits(prefect)),
        Situation("a backlog has no workers", unstaffed, STALL_PAGE, pool("unstaffed"), True),
        Situation("a person pauses a pool with a backlog", paused, {}, pool("paused"), True),
        limited_elsewhere(run, "a worker's own limit causes a backlog"),
        restart("the server restarts", partial(prefect.restart, "server")),
        restart("the relay restarts", run.restart_relay),
        outage("the server dies", partial(prefect.stop, "server"), "prefect-silent", 2),
    ]
