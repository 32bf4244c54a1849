"""Runs a real Dagster on loopback: the web server, the daemon, and a code server for each code location."""

import collections
import contextlib
import dataclasses
import json
import os
import sqlite3
import subprocess
import sys
import urllib.request
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

from engine_lab import Behaviour, EngineLab, Pipeline, Records, Run
from lab import Children, listens
from rig import HTTP, REPOSITORY, RigError, fetch, wait_until

HERE = Path(__file__).resolve().parent
TIMEOUT_SECONDS = 600
# Runs that hang must not fill the default limit of ten runs. Only a job with `dagster/max_retries` retries.
SETTINGS = """
telemetry: {enabled: false}
run_launcher: {module: dagster_launcher, class: Launcher}
run_retries: {enabled: true, max_retries: 0}
concurrency:
  runs:
    max_concurrent_runs: -1
    tag_concurrency_limits: [{key: queue, value: closed, limit: 0}]
"""
ENDED = ("SUCCESS", "FAILURE", "CANCELED")


@dataclasses.dataclass(frozen=True)
class Job:
    """The description from which dagster_workload.py builds a job."""

    name: str
    # By name: a schedule's cron expressions, or a sensor's interval in seconds.
    triggers: Mapping[str, str | Sequence[str] | int] = dataclasses.field(default_factory=dict)
    # For runs: a `Behaviour`, `fail_first_try` or `die`. For ticks: `skip`, `raise` or `raise_slowly`.
    behaviour: str = "succeed"
    tags: Mapping[str, str] = dataclasses.field(default_factory=dict)
    trigger_tags: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # A tick requests one run for each key. A sensor starts each key only once.
    run_keys: Sequence[str] = ()
    time_zone: str = "UTC"
    pool: str | None = None
    forbids_overlap: bool = False
    is_partitioned: bool = False
    is_stopped: bool = False


def job_name(name: str) -> str:
    return name.replace("-", "_")


def describe(pipeline: Pipeline) -> Job:
    name = job_name(pipeline.name)
    crons = {3600: "0 * * * *", 86400: "0 0 * * *", 60: "* * * * *"}
    cron = crons.get(pipeline.period_seconds, f"*/{pipeline.period_seconds // 60} * * * *")
    tags = {f"quorate/{key}": value for key, value in pipeline.settings.items()}
    triggers = {f"{name}_schedule": cron}
    return Job(name, triggers, pipeline.behaviour, tags, forbids_overlap=pipeline.forbids_overlap)


def replace_file(path: Path, text: str) -> None:
    """Writes a file atomically, because Dagster may read it at any time."""
    draft = path.with_name(".draft")
    draft.write_text(text)
    draft.replace(path)


def to_milliseconds(text: str) -> int:
    return round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


def merge_attempts(attempts: Sequence[Mapping[str, Any]]) -> Run:
    """Returns the run that a root run and its retries, oldest first, amount to."""
    root, last = attempts[0], attempts[-1]
    scheduled = root["tags"].get(".dagster/scheduled_execution_time")
    trigger: Literal["schedule", "event", "manual"] = (
        "schedule" if scheduled else "event" if "dagster/sensor_name" in root["tags"] else "manual"
    )
    run = Run(root["root"], trigger, to_milliseconds(scheduled or root["create_timestamp"]), "open")
    if last["status"] not in ENDED or last["tags"].get("dagster/will_retry") == "true":
        return run
    if last["status"] == "CANCELED" and not any(attempt["start_time"] for attempt in attempts):
        return dataclasses.replace(run, state="missed")
    state: Literal["succeeded", "failed"] = "succeeded" if last["status"] == "SUCCESS" else "failed"
    return dataclasses.replace(run, state=state, ended=round(last["end_time"] * 1000))


class Lab(EngineLab):
    """`create` and the other methods of the interface use the code location `main`."""

    engine = "dagster"

    def __init__(self, directory: Path, port: int, locations: Sequence[str] = ("main",)) -> None:
        super().__init__(directory, port)
        self.url = f"http://127.0.0.1:{port}"
        self.home = directory.resolve() / "dagster"
        self.ports = {name: port + 2 + index for index, name in enumerate(locations)}
        self.pipelines: dict[str, Pipeline] = {}
        self.behaviours: dict[str, str] = {}
        self.children = Children(self.home)
        self.callback(self.children.stop)
        self.environment = {
            "PATH": f"{REPOSITORY}/.tools/dagster/bin:{os.environ['PATH']}",
            "DAGSTER_HOME": str(self.home),
            "HOME": str(self.home),
            "PYTHONPATH": str(HERE),
            "PYTHONPYCACHEPREFIX": f"{REPOSITORY}/.tools/dagster/cache",
        }

    def start(self) -> None:
        install()
        self.home.mkdir(parents=True)
        (self.home / "dagster.yaml").write_text(SETTINGS)
        (self.home / "ending").write_text("cancel")
        # Creates the databases before several processes race to do so.
        self.shell("dagster instance info")
        for name, port in self.ports.items():
            self._write_code(name, [])
            flags = ["--host=127.0.0.1", f"--port={port}", f"--python-file={name}.py"]
            self._spawn(name, "dagster", "code-server", "start", *flags)
        wait_until(lambda: all(map(listens, self.ports.values())), "the code servers", TIMEOUT_SECONDS)
        self.start_daemon(*self.ports)
        self.start_web_server("web", self.port)

    def _spawn(self, name: str, *command: str) -> None:
        self.children.start(name, ["nice", "-n5", *command], env=self.environment, cwd=self.home)

    def _write_workspace(self, name: str, locations: Sequence[str]) -> str:
        servers = [{"host": "127.0.0.1", "port": self.ports[one], "location_name": one} for one in locations]
        workspace = {"load_from": [{"grpc_server": server} for server in servers]}
        (self.home / f"{name}.yaml").write_text(json.dumps(workspace))
        return f"--workspace={name}.yaml"

    def start_daemon(self, *locations: str) -> None:
        self._spawn("daemon", "dagster-daemon", "run", self._write_workspace("daemon", locations))

    def start_web_server(self, name: str, port: int, *flags: str, prefix: str = "") -> None:
        workspace = self._write_workspace(name, list(self.ports))
        address = ["--host=127.0.0.1", f"--port={port}", f"--path-prefix={prefix}"]
        self._spawn(name, "dagster-webserver", workspace, *address, *flags)
        wait_until(lambda: fetch(f"http://127.0.0.1:{port}{prefix}/server_info"), name, TIMEOUT_SECONDS)

    def kill(self, name: str) -> None:
        process = dict(self.children.running)[name]
        process.kill()
        process.wait()
        self.children.running.remove((name, process))

    def shell(self, command: str) -> None:
        """Runs a command as an operator would on Dagster's host."""
        result = subprocess.run(
            command, shell=True, env=self.environment, cwd=self.home, capture_output=True, text=True
        )
        if result.returncode:
            raise RigError(f"`{command}` exited with {result.returncode}: {result.stderr[-2000:]}")

    def flags(self) -> list[str]:
        return [f"--url={self.url}"]

    def query(self, text: str, **variables: object) -> Any:
        """Returns the value of the only field of a GraphQL query."""
        body = json.dumps({"query": text, "variables": variables}).encode()
        request = urllib.request.Request(f"{self.url}/graphql", body, {"content-type": "application/json"})
        with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
            [value] = json.load(response)["data"].values()
        return value

    def mutate(self, call: str, kind: str, value: object) -> None:
        """Calls a mutation whose argument `$x` has the type `kind`."""
        fields = "__typename ... on PythonError { message }"
        result = self.query(f"mutation ($x: {kind}!) {{ {call} {{ {fields} }} }}", x=value)
        if not result["__typename"].endswith(("Success", "Result", "Sensor")):
            raise RigError(f"{call} failed for {value}: {result}")

    def sql(self, database: str, statement: str, *parameters: object) -> list[dict[str, Any]]:
        with contextlib.closing(sqlite3.connect(self.home / database, timeout=60)) as connection, connection:
            connection.row_factory = sqlite3.Row
            return [dict(row) for row in connection.execute(statement, parameters)]

    def _write_code(self, location: str, jobs: Sequence[Job], further_code: str = "") -> None:
        for job in jobs:
            self.behaviours.setdefault(job.name, job.behaviour)
        replace_file(self.home / "behaviours.json", json.dumps(self.behaviours))
        descriptions = [dataclasses.asdict(job) for job in jobs]
        code = f"import dagster_workload\ndefinitions = dagster_workload.build({descriptions!r})\n"
        replace_file(self.home / f"{location}.py", code + further_code)

    def deploy(self, location: str, jobs: Sequence[Job], further_code: str = "") -> str | None:
        """Replaces a location's code, and returns its load error if it has one."""
        self._write_code(location, jobs, further_code)
        fields = "... on WorkspaceLocationEntry { locationOrLoadError { ... on PythonError { message } } }"
        reload = f'reloadRepositoryLocation(repositoryLocationName: "{location}")'
        error: str | None = self.query(f"mutation {{ {reload} {{ {fields} }} }}")["locationOrLoadError"].get(
            "message"
        )
        return error

    def _deploy_pipelines(self) -> None:
        if error := self.deploy("main", [describe(pipeline) for pipeline in self.pipelines.values()]):
            raise RigError(f"the pipelines do not load: {error}")

    def create(self, *pipelines: Pipeline) -> None:
        self.pipelines |= {pipeline.name: pipeline for pipeline in pipelines}
        self.behaviours |= {job_name(pipeline.name): pipeline.behaviour for pipeline in pipelines}
        self._deploy_pipelines()

    def delete(self, name: str) -> None:
        del self.pipelines[name]
        self._deploy_pipelines()

    def set_behaviour(self, name: str, behaviour: str) -> None:
        """`name` may also be that of one schedule or sensor, which then differs from its job's others."""
        self.behaviours[job_name(name)] = behaviour
        replace_file(self.home / "behaviours.json", json.dumps(self.behaviours))

    def select(self, location: str = "main", **fields: object) -> dict[str, object]:
        return {"repositoryLocationName": location, "repositoryName": "__repository__", **fields}

    def set_paused(self, name: str, is_paused: bool) -> None:
        selector = self.select(scheduleName=f"{job_name(name)}_schedule")
        if is_paused:
            field = "scheduleOrError(scheduleSelector: $x) { ... on Schedule { id } }"
            text = f"query ($x: ScheduleSelector!) {{ {field} }}"
            self.mutate("stopRunningSchedule(id: $x)", "String", self.query(text, x=selector)["id"])
        else:
            self.mutate("startSchedule(scheduleSelector: $x)", "ScheduleSelector", selector)

    def launch(self, selector: Mapping[str, object], tags: Mapping[str, str]) -> None:
        metadata = {"tags": [{"key": key, "value": value} for key, value in tags.items()]}
        parameters = {"selector": selector, "executionMetadata": metadata}
        self.mutate("launchRun(executionParams: $x)", "ExecutionParams", parameters)

    def run_by_hand(self, name: str, behaviour: Behaviour) -> None:
        self.launch(self.select(jobName=job_name(name)), {"behaviour": behaviour})

    def attempts(self, name: str) -> list[dict[str, Any]]:
        """Returns the rows of a job's runs, oldest first, each with its `tags` and the ID of its `root`."""
        statement = "SELECT * FROM runs WHERE pipeline_name = ? ORDER BY id"
        rows = self.sql("history/runs.db", statement, job_name(name))
        for row in rows:
            body = json.loads(row["run_body"])
            row |= {"tags": body["tags"], "root": body["root_run_id"] or row["run_id"]}
        return rows

    def runs(self, name: str) -> list[Run]:
        groups = collections.defaultdict(list)
        for row in self.attempts(name):
            groups[row["root"]].append(row)
        return sorted(map(merge_attempts, groups.values()), key=lambda run: (run.due, run.id))

    def terminate(self, run_id: str, how: str) -> None:
        replace_file(self.home / "ending", how)
        self.mutate("terminateRun(runId: $x)", "String", run_id)

    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None:
        def is_settled(row: Mapping[str, Any]) -> bool:
            return row["status"] in ENDED or (row["status"], row["tags"]["behaviour"]) == ("STARTED", "hang")

        wait_until(lambda: all(map(is_settled, self.attempts(name))), "the launches", TIMEOUT_SECONDS)
        for row in self.attempts(name):
            if row["status"] == "STARTED" and is_settled(row):
                self.terminate(row["run_id"], how)

    def reexecute(self, run_id: str, behaviour: str, keeps_tags: bool = True) -> None:
        parameters = {"parentRunId": run_id, "strategy": "ALL_STEPS", "useParentRunTags": keeps_tags}
        extra = {"extraTags": [{"key": "behaviour", "value": behaviour}]}
        self.mutate("launchRunReexecution(reexecutionParams: $x)", "ReexecutionParams", parameters | extra)

    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        failures = [run.id for run in self.runs(name) if (run.trigger, run.state) == ("schedule", "failed")]
        if failures:
            last = [row for row in self.attempts(name) if row["root"] == failures[-1]][-1]
            self.reexecute(last["run_id"], behaviour)

    def delete_newest_run(self, name: str) -> None:
        # Deleting a run that is being launched would test the daemon, not the reader.
        newest = [run.id for run in self.runs(name) if run.state != "open"][-1:]
        for row in reversed(self.attempts(name)):
            if row["root"] in newest:
                self.mutate("deleteRun(runId: $x)", "String", row["run_id"])

    def records(self) -> dict[str, Records]:
        rows = self.sql("schedules/schedules.db", "SELECT * FROM instigators WHERE status = 'STOPPED'")
        stopped = {json.loads(row["instigator_body"])["origin"]["job_name"] for row in rows}
        records = {}
        for name in self.pipelines:
            schedule = f"{job_name(name)}_schedule"
            shown = f"{job_name(name)}/{schedule}"
            records[name] = Records(
                f"main/__repository__/{shown}", shown, schedule in stopped, self.runs(name)
            )
        return records


def install() -> None:
    """Creates a virtual environment with the pinned packages, unless it is current."""
    requirements = HERE / "requirements/dagster-1.13.txt"
    environment = REPOSITORY / ".tools/dagster"
    stamp = environment / "installed"
    wanted = f"{sys.version}\n{environment}\n{requirements.read_text()}"
    if not stamp.exists() or stamp.read_text() != wanted:
        subprocess.run([sys.executable, "-m", "venv", "--clear", environment], check=True)
        subprocess.run([environment / "bin/pip", "install", "--quiet", "-r", requirements], check=True)
        stamp.write_text(wanted)
