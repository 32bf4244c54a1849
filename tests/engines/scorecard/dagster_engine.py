"""A real Dagster web server and daemon, and their situations."""

import contextlib
import sqlite3
import threading
import time
from collections.abc import Sequence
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
ASSET_JOB = "__ASSET_JOB"
EMPTY_LOCATION = "import dagster\ndefinitions = dagster.Definitions()\n"
BROKEN_LOCATION = "import a_module_that_is_missing\n"
REPOSITORY = {"repositoryLocationName": "dagster_jobs.py", "repositoryName": "__repository__"}
START_SENSOR = "mutation ($sensor: SensorSelector!) { startSensor(sensorSelector: $sensor) { __typename } }"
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
        self.deployed = self.storage / "deployed.py"
        self.deployed.write_text(EMPTY_LOCATION)
        code = [f"--python-file={file}" for file in (WORKLOADS / "dagster_jobs.py", self.deployed)]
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

    def launch(self, job: str, assets: Sequence[str] = (), **parameters: object) -> None:
        selector = {
            **REPOSITORY,
            "jobName": job,
            "assetSelection": [{"path": [asset]} for asset in assets] or None,
        }
        result = self.call(LAUNCH, run={"selector": selector, **parameters})["launchRun"]
        if result["__typename"] != "LaunchRunSuccess":
            raise RigError(f"a run of {job} was not launched: {result}")

    def submit(self, name: str, jobs: int, seconds: int, fails: bool = False) -> None:
        config = {"ops": {f"work_{name}": {"config": {"seconds": seconds, "fails": fails}}}}
        for _ in range(jobs):
            self.launch(f"in_{name}", runConfigData=config)

    def materialize(self, *assets: str, broken: str = "none") -> None:
        """Runs these assets, and waits for the run's expected result."""
        status = "FAILURE" if broken in assets else "SUCCESS"
        before = self.count(ASSET_JOB, status)
        self.launch(ASSET_JOB, assets, executionMetadata={"tags": [{"key": "broken", "value": broken}]})
        poll(lambda: self.count(ASSET_JOB, status) > before, f"a run of {assets} to end")

    def deploy(self, code: str) -> None:
        self.deployed.write_text(code)
        reload = f'reloadRepositoryLocation(repositoryLocationName: "{self.deployed.name}")'
        self.call(f"mutation {{ {reload} {{ __typename }} }}")

    def count(self, job: str, status: str) -> int:
        statement = "SELECT count(*) FROM runs WHERE pipeline_name = ? AND status = ?"
        return int(query(self.storage / "history/runs.db", statement, job, status)[0][0])

    def waiting(self, name: str) -> int:
        return self.count(f"in_{name}", "QUEUED")


def stall_situations(dagster: Dagster) -> list[Situation]:
    """Returns the faults that stop work without failing run after run."""

    def bad_deploys(trial: Trial) -> None:
        for code in BROKEN_LOCATION, EMPTY_LOCATION:
            dagster.deploy(code)
            time.sleep(60)
        dagster.deploy(BROKEN_LOCATION)
        trial.allow("page")
        trial.wait_for("page")

    def failing_sensor(trial: Trial) -> None:
        dagster.call(START_SENSOR, sensor=REPOSITORY | {"sensorName": "broken_sensor"})
        trial.allow("page")
        trial.wait_for("page")

    def killed_run(trial: Trial) -> None:
        dagster.create_pool("killed", 1)
        dagster.submit("killed", 2, 0)
        poll(lambda: dagster.count("in_killed", "FAILURE"), "the killed run to fail")
        trial.allow("page")
        trial.wait_for("page")

    return [
        Situation("only the first bad deploy is fixed", bad_deploys, {"page": 420}, ["code-location-broken"]),
        Situation("a sensor fails", failing_sensor, {"page": 540}, ["schedule-or-sensor-keeps-failing"]),
        Situation(
            "a killed run keeps its slot", killed_run, {"page": 600}, ["killed-run-blocks-a-pool"], True
        ),
    ]


def dagster_situations(run: Run, dagster: Dagster) -> list[Situation]:
    # Jobs and assets share one page.
    asset_page_is_over = threading.Event()

    def alternating(_: Trial) -> None:
        for fails in [True, False] * 5:
            dagster.submit("unpooled", 1, 0, fails)
            time.sleep(30)
        time.sleep(60)

    def failing_asset(trial: Trial) -> None:
        try:
            for others in [], ["users"], ["prices"], ["users", "prices"]:
                dagster.materialize("orders", *others, broken="orders")
                dagster.materialize("users")
            time.sleep(30)
            trial.allow("page")
            dagster.materialize("orders", "users", broken="orders")
            trial.wait_for("page")
            trial.forbid("page")
            dagster.materialize("orders", "prices")
            poll(lambda: not any(name == "runs-keep-failing" for _, name in run.pages), "the page to end")
        finally:
            asset_page_is_over.set()

    def failing(trial: Trial) -> None:
        for _ in range(4):
            dagster.submit("broken", 1, 0, fails=True)
            time.sleep(60)
        poll(lambda: dagster.count("in_broken", "FAILURE") == 4, "four failed runs")
        asset_page_is_over.wait()
        trial.allow("page")
        dagster.submit("broken", 1, 0, fails=True)
        trial.wait_for("page")

    def kill_daemon() -> None:
        dagster.stop("daemon")
        dagster.submit("surge", 4, JOB_SECONDS)

    return [
        *pool_situations(run),
        *stall_situations(dagster),
        lock_situation(run),
        limited_elsewhere(run, "a limit on a tag causes a backlog"),
        Situation("every other run fails", alternating, is_look_alike=True),
        Situation("one job fails while others succeed", failing, {"page": 120}, ["runs-keep-failing"]),
        Situation("one asset fails in varying sets", failing_asset, {"page": 120}, ["runs-keep-failing"]),
        restart("the daemon restarts", partial(dagster.restart, "daemon")),
        restart("the web server restarts", partial(dagster.restart, "server")),
        restart("the relay restarts", run.restart_relay),
        outage("a backlog has no daemon", kill_daemon, "daemon-dead", 2),
    ]
