"""A real Dagster web server and daemon, and their situations."""

import contextlib
import sqlite3
import time
from functools import partial
from pathlib import Path
from typing import Any

from polled_engine import WORKLOADS, PolledEngine, install, request
from pool_situations import (
    JOB_SECONDS,
    POOLS,
    limited_elsewhere,
    lock_situation,
    outage,
    pool_situations,
    restart,
)
from rig import RigError, fetch
from runner import Run, State, poll
from situation import Situation, Trial

# In the pool `roomy`, a limit on a tag holds the runs back.
SETTINGS = """
telemetry: {enabled: false}
concurrency:
  runs:
    max_concurrent_runs: 20
    tag_concurrency_limits: [{key: pool, value: roomy, limit: 1}]
"""
LAUNCH = """
mutation ($run: ExecutionParams!) { launchRun(executionParams: $run) { __typename } }
"""


def query(database: Path, statement: str, *parameters: object) -> list[Any]:
    with contextlib.closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True, timeout=60)) as connection:
        return connection.execute(statement, parameters).fetchall()


class Dagster(PolledEngine):
    name = "dagster"
    pool_prefix = "dagster/pool/"

    def start(self) -> None:
        programs = install(self.home, "dagster==1.13.28", "dagster-webserver==1.13.28")
        self.url = f"http://127.0.0.1:{self.port}/graphql"
        self.storage = self.cluster.directory / "dagster"
        self.storage.mkdir()
        (self.storage / "dagster.yaml").write_text(SETTINGS)
        self.cluster.environment["DAGSTER_HOME"] = str(self.storage)
        code = ["--python-file", str(WORKLOADS / "dagster_jobs.py")]
        self.spawn("server", programs / "dagster-webserver", "--host=127.0.0.1", f"--port={self.port}", *code)
        poll(lambda: fetch(f"http://127.0.0.1:{self.port}/server_info"), "Dagster to start")
        self.spawn("daemon", programs / "dagster-daemon", "run", *code)
        for pool, size in (POOLS | {"roomy": 2}).items():
            self.create_pool(pool, size * self.unit)

    def call(self, text: str, **variables: object) -> Any:
        answer = request("POST", self.url, {"query": text, "variables": variables})
        if "errors" in answer:
            raise RigError(str(answer["errors"]))
        return answer["data"]

    def states(self) -> dict[str, State]:
        rows = query(
            self.storage / "history/runs/index.db", 'SELECT concurrency_key, "limit" FROM concurrency_limits'
        )
        return {self.pool_prefix + name: limit for name, limit in rows}

    def create_pool(self, name: str, size: int) -> None:
        self.resize_pool(name, size)

    def resize_pool(self, name: str, size: int) -> None:
        self.call(f'mutation {{ setConcurrencyLimit(concurrencyKey: "{name}", limit: {size}) }}')

    def delete_pool(self, name: str) -> None:
        self.call(f'mutation {{ deleteConcurrencyLimit(concurrencyKey: "{name}") }}')

    def submit(self, name: str, jobs: int, seconds: int, fails: bool = False) -> None:
        selector = {
            "repositoryLocationName": "dagster_jobs.py",
            "repositoryName": "__repository__",
            "jobName": f"in_{name}",
        }
        config = {"ops": {f"work_{name}": {"config": {"seconds": seconds, "fails": fails}}}}
        for _ in range(jobs):
            result = self.call(LAUNCH, run={"selector": selector, "runConfigData": config})["launchRun"]
            if result["__typename"] != "LaunchRunSuccess":
                raise RigError(f"a run of {name} was not launched: {result}")

    def count(self, name: str, status: str) -> int:
        statement = "SELECT count(*) FROM runs WHERE pipeline_name = ? AND status = ?"
        return int(query(self.storage / "history/runs.db", statement, f"in_{name}", status)[0][0])

    def waiting(self, name: str) -> int:
        return self.count(name, "QUEUED")


def dagster_situations(run: Run, dagster: Dagster) -> list[Situation]:
    def alternating(_: Trial) -> None:
        for fails in [True, False] * 5:
            dagster.submit("unpooled", 1, 0, fails)
            time.sleep(30)
        time.sleep(60)

    def failing(trial: Trial) -> None:
        for _ in range(4):
            dagster.submit("broken", 1, 0, fails=True)
            time.sleep(60)
        poll(lambda: dagster.count("broken", "FAILURE") == 4, "four failed runs")
        trial.allow("page")
        dagster.submit("broken", 1, 0, fails=True)
        trial.wait_for("page")

    def kill_daemon() -> None:
        dagster.stop("daemon")
        dagster.submit("surge", 4, JOB_SECONDS)

    return [
        *pool_situations(run),
        lock_situation(run),
        limited_elsewhere(run, "a limit on a tag causes a backlog"),
        Situation("every other run fails", alternating, is_look_alike=True),
        Situation("one job fails while others succeed", failing, {"page": 120}, ["runs-keep-failing"]),
        restart("the daemon restarts", partial(dagster.restart, "daemon")),
        restart("the web server restarts", partial(dagster.restart, "server")),
        restart("the relay restarts", run.restart_relay),
        outage("a backlog has no daemon", kill_daemon, "daemon-dead", 2),
    ]
