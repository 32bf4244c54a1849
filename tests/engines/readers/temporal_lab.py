"""Runs a real Temporal server with its web UI, and a real worker. The `temporal` program must be on the PATH.

The records come from the server's SQLite database, and not from the API that quorate reads.
"""

import contextlib
import fcntl
import json
import math
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

from engine_lab import Behaviour, EngineLab, Pipeline, Records, Run
from lab import Children, listens
from rig import HTTP, REPOSITORY, RigError, fetch, stop_process, wait_until

HERE = Path(__file__).resolve().parent
TOOLS = REPOSITORY / ".tools/temporal"
# The values of `WorkflowExecutionStatus`. Any other means that the workflow has failed.
RUNNING, COMPLETED, CONTINUED_AS_NEW = 1, 2, 6
EXECUTIONS_QUERY = """
    SELECT workflow_id, run_id, TemporalScheduledStartTime, status, close_time FROM executions_visibility
    WHERE TemporalScheduledById = ? ORDER BY start_time, close_time IS NULL, close_time
"""


class Execution(NamedTuple):
    """One of Temporal's runs. A retry, a reset and a continuation each add one to the same workflow ID."""

    workflow_id: str
    run_id: str
    due: int
    status: int
    closed: int | None

    def to_run(self) -> Run:
        trigger: Literal["manual", "schedule"] = "manual" if self.due % 60_000 else "schedule"
        if self.status in (RUNNING, CONTINUED_AS_NEW):
            return Run(self.workflow_id, trigger, self.due, "open")
        has_succeeded = self.status == COMPLETED
        return Run(
            self.workflow_id, trigger, self.due, "succeeded" if has_succeeded else "failed", self.closed
        )


def install() -> Path:
    """Returns the Python of a virtual environment with the pinned packages."""
    requirements, environment = HERE / "requirements/temporal.txt", TOOLS / "worker"
    stamp = environment / "installed"
    wanted = f"{sys.version}\n{environment}\n{requirements.read_text()}"
    TOOLS.mkdir(parents=True, exist_ok=True)
    with open(TOOLS / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != wanted:
            shutil.rmtree(environment, ignore_errors=True)
            subprocess.run([sys.executable, "-m", "venv", environment], check=True)
            pip = [str(environment / "bin/pip"), "install", "--quiet", "--no-deps", "--only-binary=:all:"]
            subprocess.run([*pip, f"--requirement={requirements}"], check=True)
            stamp.write_text(wanted)
    return environment / "bin/python"


def format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%FT%TZ}"


def parse_time(text: str) -> int:
    """Converts a time of the database, which is in UTC, to milliseconds."""
    moment = datetime.fromisoformat(text.removesuffix(" +0000 UTC")).replace(tzinfo=UTC)
    return int(moment.replace(microsecond=0).timestamp()) * 1000 + moment.microsecond // 1000


class Lab(EngineLab):
    engine = "temporal"

    def __init__(
        self,
        directory: Path,
        port: int,
        *,
        namespace: str = "default",
        ui_prefix: str = "",
        settings: Mapping[str, object] = {},
    ) -> None:
        """`settings` has keys of the server's dynamic configuration."""
        super().__init__(directory, port)
        self.namespace, self.ui_prefix, self.settings = namespace, ui_prefix, settings
        self.address = f"127.0.0.1:{port}"
        self.api_url = f"http://127.0.0.1:{port + 1}"
        self.ui_url = f"http://127.0.0.1:{port + 2}{ui_prefix}"
        self.behaviours, self.database = directory / "behaviours", directory / "temporal.db"
        for path in (self.behaviours, directory / "logs"):
            path.mkdir(parents=True)
        self.children = Children(directory / "logs")
        self.callback(self.children.stop)
        # Whether each Schedule is paused.
        self.schedules: dict[str, bool] = {}

    def start(self) -> None:
        if listens(self.port):
            raise RigError(f"port {self.port} is in use; choose another")
        python = install()
        self.start_server()
        worker = [python, "-B", HERE / "temporal_workload.py", self.address, self.namespace, self.behaviours]
        self.children.start("worker", worker)
        wait_until(lambda: self.request("task-queues/jobs").get("pollers"), "the worker")

    def start_server(self) -> None:
        if not shutil.which("temporal"):
            raise RigError("`temporal` is not on the PATH; install the Temporal CLI")
        flags = ["--ip=127.0.0.1", f"--port={self.port}", f"--http-port={self.port + 1}"]
        flags += [f"--ui-port={self.port + 2}", f"--metrics-port={self.port + 3}"]
        flags += [f"--ui-public-path={self.ui_prefix}", f"--namespace={self.namespace}"]
        # With a write-ahead log, reading the database does not block the server.
        flags += [f"--db-filename={self.database}", "--sqlite-pragma=journal_mode=wal"]
        flags += [f"--dynamic-config-value={key}={json.dumps(value)}" for key, value in self.settings.items()]
        self.children.start("server", ["temporal", "server", "start-dev", *flags])

        def is_ready() -> bool:
            self.children.check()
            return fetch(f"{self.ui_url}/api/v1/namespaces/{self.namespace}/schedules") is not None

        wait_until(is_ready, "Temporal to start")

    def kill_server(self) -> None:
        server = dict(self.children.running)["server"]
        stop_process(server, signal.SIGKILL)
        self.children.running.remove(("server", server))

    def flags(self) -> list[str]:
        return [
            "--url",
            self.ui_url,
            *(["--namespace", self.namespace] if self.namespace != "default" else []),
        ]

    def request(self, path: str, body: object = None, method: str | None = None) -> Any:
        """Calls the HTTP API of the namespace."""
        url = f"{self.api_url}/api/v1/namespaces/{self.namespace}/{path}"
        data = None if body is None else json.dumps(body).encode()
        try:
            with HTTP.open(urllib.request.Request(url, data, method=method), timeout=120) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise RigError(f"{path} returned {error.code}: {error.read().decode()[:300]}") from None

    def run_cli(self, *arguments: str) -> str:
        command = ["temporal", *arguments, f"--address={self.address}", f"--namespace={self.namespace}"]
        result = subprocess.run(command, input="y\n", capture_output=True, text=True, timeout=120)
        if result.returncode:
            raise RigError(f"`temporal {' '.join(arguments)}` failed: {result.stderr[-500:]}")
        return result.stdout

    def create(self, *pipelines: Pipeline) -> None:
        for pipeline in pipelines:
            overlap = "SKIP" if pipeline.forbids_overlap else "ALLOW_ALL"
            self.create_schedule(
                pipeline.name,
                pipeline.behaviour,
                spec={"interval": [{"interval": f"{pipeline.period_seconds}s"}]},
                policies={"overlapPolicy": f"SCHEDULE_OVERLAP_POLICY_{overlap}"},
                memo={f"quorate/{key}": value for key, value in pipeline.settings.items()},
            )

    def create_schedule(
        self,
        name: str,
        behaviour: str,
        *,
        memo: Mapping[str, object] = {},
        workflow: Mapping[str, object] = {},
        **schedule: object,
    ) -> None:
        """`schedule` has the API's `spec`, `policies` and `state`. `workflow` adds to the action."""
        self.write_behaviour(name, behaviour)
        self.write_behaviour(f"{name}.manual", behaviour)
        action = {"workflowId": name, "workflowType": {"name": "Job"}, "taskQueue": {"name": "jobs"}}
        schedule["action"] = {"startWorkflow": {**action, "input": [name, ""], **workflow}}
        body = {"schedule": schedule, "memo": {"fields": memo}, "requestId": str(uuid.uuid4())}
        self.request(f"schedules/{quote(name, safe='')}", body)
        self.schedules[name] = False

    def delete(self, name: str) -> None:
        self.run_cli("schedule", "delete", f"--schedule-id={name}")
        del self.schedules[name]

    def write_behaviour(self, key: str, behaviour: str) -> None:
        """Replaces the file atomically, because the worker may read it at any time."""
        draft = self.behaviours / ".draft"
        draft.write_text(behaviour)
        draft.replace(self.behaviours / quote(key, safe=""))

    def set_behaviour(self, name: str, behaviour: Behaviour) -> None:
        self.write_behaviour(name, behaviour)

    def patch(self, name: str, **patch: object) -> None:
        self.request(
            f"schedules/{quote(name, safe='')}/patch", {"patch": patch, "requestId": str(uuid.uuid4())}
        )

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.patch(name, **{"pause" if is_paused else "unpause": "by a person"})
        self.schedules[name] = is_paused

    def run_by_hand(self, name: str, behaviour: Behaviour) -> None:
        # A run's ID has its due time in whole seconds, so one second has only one run.
        taken = {0, *(execution.due for execution in self.list_executions(name))}
        wait_until(
            lambda: 1 <= time.time() % 60 < 57 and math.floor(time.time()) * 1000 not in taken, "a second"
        )
        self.write_behaviour(f"{name}.manual", behaviour)
        self.patch(name, triggerImmediately={"overlapPolicy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"})
        wait_until(
            lambda: any(one.due % 60_000 and one.due not in taken for one in self.list_executions(name)),
            f"a manual run of {name}",
        )

    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None:
        for execution in self.list_executions(name):
            if execution.status == RUNNING:
                action, body = ("cancel", {}) if how == "cancel" else ("signal/finish", {"input": [how]})
                try:
                    self.request(f"workflows/{quote(execution.workflow_id, safe='')}/{action}", body)
                except RigError as error:
                    if "already completed" not in str(error):
                        raise

    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        """Resets the workflow to its first task, as the web UI's button does."""
        failures = [run for run in self.list_runs(name) if (run.trigger, run.state) == ("schedule", "failed")]
        if failures:
            self.write_behaviour(failures[-1].id, behaviour)
            flags = ["--type=FirstWorkflowTask", "--reason=retry", "--reapply-exclude=All"]
            self.run_cli("workflow", "reset", f"--workflow-id={failures[-1].id}", *flags)

    def delete_newest_run(self, name: str) -> None:
        executions = self.list_executions(name)
        newest = max(executions, key=lambda execution: execution.due).workflow_id
        for execution in executions:
            if execution.workflow_id == newest:
                flags = [f"--workflow-id={newest}", f"--run-id={execution.run_id}"]
                self.run_cli("workflow", "delete", *flags)
        wait_until(lambda: all(run.id != newest for run in self.list_runs(name)), f"the deletion of {newest}")

    def list_executions(self, name: str) -> list[Execution]:
        """Returns the executions of a Schedule in the order of their start."""
        with contextlib.closing(sqlite3.connect(f"file:{self.database}?mode=ro", uri=True)) as database:
            return [
                Execution(workflow_id, run_id, parse_time(due), status, closed and parse_time(closed))
                for workflow_id, run_id, due, status, closed in database.execute(EXECUTIONS_QUERY, [name])
            ]

    def list_runs(self, name: str) -> list[Run]:
        newest = {execution.workflow_id: execution for execution in self.list_executions(name)}
        return sorted((execution.to_run() for execution in newest.values()), key=lambda run: run.due)

    def records(self) -> dict[str, Records]:
        return {
            name: Records(name, name, is_paused, self.list_runs(name))
            for name, is_paused in self.schedules.items()
        }
