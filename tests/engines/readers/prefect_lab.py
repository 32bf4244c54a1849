"""Runs a real Prefect server on loopback, with its default SQLite database.

A real worker starts a Python process for each run, so only the pool `live` has one. For the pool `played`,
a thread sends a worker's requests, and the server applies its usual rules to them.
"""

import base64
import contextlib
import fcntl
import json
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

from engine_lab import Behaviour, EngineLab, Pipeline, Records, Run
from lab import Children
from rig import HTTP, HTTP_ERRORS, REPOSITORY, RigError, fetch, wait_until

HERE = Path(__file__).resolve().parent
TOOLS = REPOSITORY / ".tools/prefect"
FINAL_STATES = {"succeed": "COMPLETED", "fail": "FAILED", "cancel": "CANCELLED"}
NO_TELEMETRY = {
    "DO_NOT_TRACK": "1",
    "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
    "PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY": "false",
    "PREFECT_TELEMETRY_ENABLE_RESOURCE_METRICS": "false",
}


def install() -> Path:
    """Returns the `prefect` program of a virtual environment with the pinned packages."""
    requirements, environment = HERE / "requirements/prefect.txt", TOOLS / "3.9"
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
    return environment / "bin/prefect"


def format_time(seconds: float) -> str:
    """Formats a time as the database stores it."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S.%f")


def parse_millis(text: str) -> int:
    moment = datetime.fromisoformat(text).replace(tzinfo=UTC)
    return int(moment.replace(microsecond=0).timestamp()) * 1000 + moment.microsecond // 1000


def convert_run(row: sqlite3.Row) -> Run:
    creator = json.loads(row["created_by"] or "null") or {}
    trigger: Literal["schedule", "event", "manual"] = "manual"
    if row["auto_scheduled"]:
        trigger = "schedule"
    elif creator.get("type") == "AUTOMATION" or row["parent_task_run_id"]:
        trigger = "event"
    due, state = parse_millis(row["expected_start_time"]), row["state_type"]
    # Prefect also sets `start_time` when a run ends without having started, so only `run_count` shows that.
    if state == "CANCELLED" and row["run_count"] == 0:
        return Run(row["id"], trigger, due, "missed")
    if state not in ("COMPLETED", "FAILED", "CRASHED", "CANCELLED"):
        return Run(row["id"], trigger, due, "open")
    ended = parse_millis(row["end_time"] or row["state_timestamp"])
    return Run(row["id"], trigger, due, "succeeded" if state == "COMPLETED" else "failed", ended)


class Lab(EngineLab):
    engine = "prefect"

    def __init__(self, directory: Path, port: int) -> None:
        super().__init__(directory.absolute(), port)
        self.url = f"http://127.0.0.1:{port}"
        # The ID of each deployment, by the name of its pipeline.
        self.ids: dict[str, str] = {}
        # What the played worker does, by the ID of a run or else of its deployment.
        self.behaviours: dict[str, Behaviour] = {}
        # Holding it keeps the played worker from acting.
        self.worker_lock = threading.RLock()
        self.children = Children(self.directory)
        self._stopping = threading.Event()

    def start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        self.program = install()
        self.start_server()
        self.create_pool("played")
        worker = threading.Thread(target=self._play_worker, daemon=True)
        worker.start()
        self.callback(worker.join)
        self.callback(self._stopping.set)

    def start_server(self, **settings: str) -> None:
        """Starts or restarts the server. A key of `settings` follows `PREFECT_SERVER_`."""
        with self.worker_lock:
            self.kill("server")
            self.api = self.url + settings.get("API_BASE_PATH", "/api")
            self.environment = NO_TELEMETRY | {
                "PATH": f"{self.program.parent}:{os.environ['PATH']}",
                "HOME": str(self.directory),
                "PREFECT_HOME": str(self.directory),
                "PREFECT_API_URL": self.api,
                "PREFECT_SERVER_UI_STATIC_DIRECTORY": str(self.directory / "ui"),
                "PREFECT_WORKER_QUERY_SECONDS": "2",
                "PREFECT_WORKER_HEARTBEAT_SECONDS": "10",
                "PREFECT_FLOWS_HEARTBEAT_FREQUENCY": "30",
            }
            self.environment |= {f"PREFECT_SERVER_{key}": value for key, value in settings.items()}
            self._spawn("server", "server", "start", "--host=127.0.0.1", f"--port={self.port}")

            def responds() -> bool:
                self.children.check()
                return fetch(f"{self.api}/health") is not None

            wait_until(responds, "Prefect's server to start", 600)

    def start_worker(self, pool: str = "live") -> None:
        self._spawn(f"worker-{pool}", "worker", "start", f"--pool={pool}", "--type=process")

    def _spawn(self, name: str, *arguments: str) -> None:
        self.children.start(name, [self.program, *arguments], env=self.environment, cwd=self.directory)
        self.callback(self.kill, name)

    def kill(self, name: str) -> None:
        """Kills `server` or `worker-POOL` with its child processes, as the loss of a machine would."""
        if process := dict(self.children.running).get(name):
            # Each flow run has its own process group.
            process_ids = [process.pid]
            for process_id in process_ids:
                with contextlib.suppress(OSError):
                    for children in Path(f"/proc/{process_id}/task").glob("*/children"):
                        process_ids += map(int, children.read_text().split())
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process_id, signal.SIGKILL)
            process.wait()
            self.children.running.remove((name, process))

    def flags(self) -> list[str]:
        return ["--url", self.url]

    def call(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Content-Type": "application/json"}
        if login := self.environment.get("PREFECT_SERVER_API_AUTH_STRING"):
            headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
        if method != "GET" and "PREFECT_SERVER_CSRF_PROTECTION_ENABLED" in self.environment:
            client = str(uuid.uuid4())
            token = self.call("GET", f"csrf-token?client={client}")["token"]
            headers |= {"Prefect-Csrf-Client": client, "Prefect-Csrf-Token": token}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.api}/{path}", data, headers, method=method)
        for _ in range(20):
            try:
                with HTTP.open(request, timeout=120) as response:
                    return json.loads(response.read() or "null")
            except urllib.error.HTTPError as error:
                # The server returns 503 while SQLite is locked.
                if error.code != 503:
                    raise RigError(f"{method} {path} returned {error.code}: {error.read()[:500]!r}") from None
                time.sleep(0.5)
        raise RigError(f"{method} {path} keeps returning 503")

    @contextlib.contextmanager
    def database(self) -> Iterator[sqlite3.Connection]:
        with contextlib.closing(sqlite3.connect(self.directory / "prefect.db", timeout=120)) as connection:
            connection.row_factory = sqlite3.Row
            with connection:
                yield connection

    def set_state(self, run: str, state: str, *, force: bool = False, **fields: object) -> bool:
        """Proposes a state, and returns whether the server accepted it."""
        body = {"state": {"type": state, **fields}, "force": force}
        return bool(self.call("POST", f"flow_runs/{run}/set_state", body)["status"] == "ACCEPT")

    def _play_worker(self) -> None:
        heartbeat_at = 0.0
        while not self._stopping.wait(1):
            # A test may delete a run or stop the server at any time.
            with self.worker_lock, contextlib.suppress(RigError, *HTTP_ERRORS):
                is_heartbeat_due = time.monotonic() > heartbeat_at
                if is_heartbeat_due:
                    self.call("POST", "work_pools/played/workers/heartbeat", {"name": "played"})
                    heartbeat_at = time.monotonic() + 20
                if is_heartbeat_due or self._has_due_runs():
                    body = {"scheduled_before": datetime.now(UTC).isoformat()}
                    for item in self.call("POST", "work_pools/played/get_scheduled_flow_runs", body):
                        self._play_run(item["flow_run"])

    def _has_due_runs(self) -> bool:
        query = """SELECT 1 FROM flow_run WHERE state_type = 'SCHEDULED' AND next_scheduled_start_time <= ?
            AND work_queue_id = (SELECT default_queue_id FROM work_pool WHERE name = 'played')"""
        with self.database() as database:
            return bool(database.execute(query, [format_time(time.time())]).fetchone())

    def _play_run(self, run: Mapping[str, Any]) -> None:
        behaviour = self.behaviours.pop(run["id"], None) or self.behaviours[run["deployment_id"]]
        has_started = self.set_state(run["id"], "PENDING") and self.set_state(run["id"], "RUNNING")
        if has_started and behaviour != "hang":
            self._end_run(run["id"], behaviour)

    def _end_run(self, run: str, how: str, *, force: bool = False) -> None:
        message = "Flow run encountered an exception: ValueError: no rows" if how == "fail" else None
        self.set_state(run, FINAL_STATES[how], message=message, force=force)

    def create_pool(self, name: str, limit: int | None = None) -> None:
        self.call("POST", "work_pools/", {"name": name, "type": "process", "concurrency_limit": limit})

    def create(self, *pipelines: Pipeline) -> None:
        for pipeline in pipelines:
            self.deploy(pipeline)

    def deploy(self, pipeline: Pipeline, /, **fields: object) -> str:
        """Creates the deployment NAME/prod, and returns its ID. `fields` replace those of the request."""
        schedule = {"interval": pipeline.period_seconds, "anchor_date": "2024-01-01T00:00:00Z"}
        body = {
            "name": "prod",
            "flow_id": self.call("POST", "flows/", {"name": pipeline.name})["id"],
            "schedules": [{"schedule": schedule}],
            "tags": [f"quorate:{key}={value}" for key, value in pipeline.settings.items()],
            "work_pool_name": "played",
            "path": str(HERE),
            "entrypoint": "prefect_flow.py:work",
            "parameters": {"behaviour": pipeline.behaviour},
            "enforce_parameter_schema": False,
        }
        if pipeline.forbids_overlap:
            # The played worker does not renew the lease of a slot.
            options = {"collision_strategy": "CANCEL_NEW", "grace_period_seconds": 86_400}
            body |= {"concurrency_limit": 1, "concurrency_options": options}
        with self.worker_lock:
            deployment = self.ids[pipeline.name] = str(self.call("POST", "deployments/", body | fields)["id"])
            self.behaviours[deployment] = pipeline.behaviour
        return deployment

    def add_history(self, name: str, states: Sequence[str], period: int, last_due: int) -> list[str]:
        """Inserts scheduled runs of one second, oldest first, and returns their IDs. Times are in seconds.

        It also backdates the deployment. The API cannot do either, because the server sets all times.
        """
        first = last_due - (len(states) - 1) * period
        runs = [str(uuid.uuid4()) for _ in states]
        with self.database() as database:
            values = [format_time(first - 1), self.ids[name]]
            database.execute("UPDATE deployment SET created = ? WHERE id = ?", values)
            database.execute("UPDATE deployment_schedule SET created = ? WHERE deployment_id = ?", values)
            for index, (run, state) in enumerate(zip(runs, states, strict=True)):
                due, ended = (format_time(first + index * period + seconds) for seconds in (0, 1))
                row = {"id": run, "state_id": str(uuid.uuid4()), "deployment": self.ids[name], "due": due}
                row |= {"ended": ended, "type": state, "name": state.title(), "duration": format_time(1)}
                database.execute(
                    """INSERT INTO flow_run (id, name, created, flow_id, deployment_id, work_queue_id,
                        auto_scheduled, run_count, expected_start_time, start_time, end_time, state_id,
                        state_type, state_name, state_timestamp, total_run_time, tags)
                    SELECT :id, 'past-' || substr(:id, 1, 8), :due, flow_id, id, work_queue_id, 1, 1, :due,
                        :due, iif(:type = 'RUNNING', NULL, :ended), :state_id, :type, :name, :ended,
                        :duration, '["auto-scheduled"]'
                    FROM deployment WHERE id = :deployment""",
                    row,
                )
                database.execute(
                    """INSERT INTO flow_run_state (id, flow_run_id, type, name, timestamp)
                    VALUES (:state_id, :id, :type, :name, :ended)""",
                    row,
                )
        return runs

    def delete(self, name: str) -> None:
        self.call("DELETE", f"deployments/{self.ids.pop(name)}")

    def set_behaviour(self, name: str, behaviour: Behaviour) -> None:
        self.behaviours[self.ids[name]] = behaviour

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.call("POST", f"deployments/{self.ids[name]}/{'pause' if is_paused else 'resume'}_deployment")

    def run_by_hand(self, name: str, behaviour: Behaviour) -> None:
        body = {"state": {"type": "SCHEDULED"}, "parameters": {"behaviour": behaviour}}
        with self.worker_lock:
            run = self.call("POST", f"deployments/{self.ids[name]}/create_flow_run", body)
            self.behaviours[run["id"]] = behaviour

    def end_open_runs(self, name: str, how: Literal["succeed", "fail", "cancel"]) -> None:
        with self.worker_lock:
            for run in self.runs(name):
                if run.state == "open":
                    self._end_run(run.id, how, force=True)

    def retry_last_failure(self, name: str, behaviour: Behaviour) -> None:
        with self.worker_lock:
            if failed := [
                run for run in self.runs(name) if (run.trigger, run.state) == ("schedule", "failed")
            ]:
                self.behaviours[failed[-1].id] = behaviour
                # `prefect flow-run retry` sends the same request.
                self.set_state(failed[-1].id, "SCHEDULED", force=True)

    def delete_newest_run(self, name: str) -> None:
        with self.worker_lock:
            for run in self.runs(name)[-1:]:
                self.call("DELETE", f"flow_runs/{run.id}")

    def runs(self, name: str) -> list[Run]:
        """Returns the runs that are due, oldest first."""
        query = """SELECT * FROM flow_run WHERE deployment_id = ? AND expected_start_time <= ?
            ORDER BY expected_start_time, id"""
        with self.database() as database:
            return list(map(convert_run, database.execute(query, [self.ids[name], format_time(time.time())])))

    def records(self) -> dict[str, Records]:
        query = """SELECT deployment.id, flow.name || '/' || deployment.name AS name,
            paused OR (SELECT max(active) FROM deployment_schedule WHERE deployment_id = deployment.id) IS 0
            FROM deployment JOIN flow ON flow.id = flow_id"""
        with self.database() as database:
            rows = {row["id"]: row for row in database.execute(query)}
        return {
            name: Records(id, rows[id]["name"], bool(rows[id][2]), self.runs(name))
            for name, id in list(self.ids.items())
            if id in rows
        }
