"""A real Prefect server and its situations. A thread sends the requests of its workers, to save CPU time."""

import contextlib
import sqlite3
import threading
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Literal

import engine_lab
from prefect_lab import Lab, convert_run, format_time, parse_millis
from rig import HTTP_ERRORS, RigError
from situation import Trial

from remedies.engine import DAY, LAST_NIGHT, PAGE_LIMIT, POOL_SIZE, Engine, Pipeline, Row, next_outcomes
from remedies.pipeline_situations import (
    PAGE_SECONDS,
    PipelineScripts,
    backdated_situations,
    incident,
    last_outage,
    live_situations,
    look_alike,
)
from remedies.pool_situations import QUIET_SECONDS, PoolScripts, pool_situations
from remedies.run import Case, Run, Script

STATES = {"succeeded": "success", "failed": "failed", "missed": "failed", "open": "open"}
RUNS_QUERY = """
    SELECT flow_run.*, flow.name AS pipeline,
        (SELECT max(timestamp) FROM flow_run_state WHERE flow_run_id = flow_run.id AND name = 'Scheduled')
            AS queued,
        (SELECT count(*) FROM flow_run_state WHERE flow_run_id = flow_run.id AND message = 'repeated')
            AS repeats
    FROM flow_run JOIN flow ON flow.id = flow_id
    WHERE expected_start_time <= :now AND (flow_run.updated > :since OR expected_start_time > :since)
"""
PIPELINES_QUERY = "SELECT flow.name, paused FROM deployment JOIN flow ON flow.id = flow_id"
POOLS_QUERY = """
    SELECT work_pool.name, work_pool.concurrency_limit AS size,
        count(*) FILTER (WHERE state_type = 'SCHEDULED' AND expected_start_time <= :now) AS waiting,
        max(end_time) FILTER (WHERE state_type = 'COMPLETED' AND flow_run.name NOT LIKE 'past-%') AS finished
    FROM work_pool JOIN work_queue ON work_pool_id = work_pool.id
        LEFT JOIN flow_run ON work_queue_id = work_queue.id
    GROUP BY work_pool.id
"""


class PlayedLab(Lab):
    """Has a worker for the default queue of each staffed pool. The further letter N stays pending."""

    def start(self) -> None:
        self.staffed: set[str] = {"played"}
        # The most runs that a pool's worker accepts at once.
        self.worker_limits: dict[str, int] = {}
        # The next outcomes, by the ID of a run or else of its deployment.
        self.outcomes: dict[str, str] = {}
        # The pool and the end of each job that runs.
        self.jobs: dict[str, tuple[str, float]] = {}
        self.request_lock = threading.Lock()
        super().start()

    def start_server(self, **settings: str) -> None:
        # By default, each resume inserts the runs of a whole hour.
        super().start_server(SERVICES_SCHEDULER_MIN_SCHEDULED_TIME="PT6M", **settings)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Sends one request at a time, because concurrent writers keep SQLite locked."""
        with self.request_lock:
            return super().call(method, path, body)

    def _play_worker(self) -> None:
        heartbeats: dict[str, float] = {}
        while not self._stopping.wait(2):
            with self.worker_lock, contextlib.suppress(RigError, *HTTP_ERRORS):
                for run, (_, end) in list(self.jobs.items()):
                    if end <= time.time():
                        self._end_run(run, "succeed")
                        del self.jobs[run]
                with self.database() as database:
                    rows = database.execute(POOLS_QUERY, {"now": format_time(time.time())}).fetchall()
                for row in rows:
                    pool = row["name"]
                    is_heartbeat_due = heartbeats.get(pool, 0) < time.time() - 20
                    if pool in self.staffed and is_heartbeat_due:
                        self.call("POST", f"work_pools/{pool}/workers/heartbeat", {"name": pool})
                        heartbeats[pool] = time.time()
                    if pool in self.staffed and (row["waiting"] or is_heartbeat_due):
                        self.poll(pool)

    def poll(self, pool: str) -> None:
        body = {"scheduled_before": datetime.now(UTC).isoformat(), "work_queue_names": ["default"]}
        for item in self.call("POST", f"work_pools/{pool}/get_scheduled_flow_runs", body):
            if sum(own == pool for own, _ in self.jobs.values()) < self.worker_limits.get(pool, 1000):
                self.start_run(pool, item["flow_run"])

    def start_run(self, pool: str, run: Mapping[str, Any]) -> None:
        if not self.set_state(run["id"], "PENDING"):
            return
        key = run["id"] if run["id"] in self.outcomes else run["deployment_id"]
        outcomes = self.outcomes.get(key, "S")
        self.outcomes[key] = next_outcomes(outcomes)
        if outcomes[0] == "N" or not self.set_state(run["id"], "RUNNING") or outcomes[0] == "H":
            return
        if seconds := run["parameters"].get("seconds"):
            self.jobs[run["id"]] = pool, time.time() + seconds
        else:
            self._end_run(run["id"], "succeed" if outcomes[0] == "S" else "fail")


class Prefect(Engine):
    name = "prefect"
    pool_prefix = "prefect/work-pool/"
    pipeline_prefix = "prefect/deployment/"

    def start(self, pipelines: Sequence[Pipeline], pools: Mapping[str, int]) -> None:
        self.lab = self.cluster.enter_context(PlayedLab(self.directory, self.port))
        self.lab.start()
        self.snapshot_time = 0.0
        for name, size in pools.items():
            self.create_pool(name, size)
        for pipeline in pipelines:
            self.deploy(pipeline)

    def deploy(self, pipeline: Pipeline) -> None:
        anchor = datetime.fromtimestamp(LAST_NIGHT if pipeline.period == DAY else 0, UTC).isoformat()
        schedules = [{"schedule": {"interval": pipeline.period, "anchor_date": anchor}}]
        fields = {
            "schedules": schedules if pipeline.trigger == "schedule" else [],
            "paused": pipeline.starts_paused,
        }
        fields |= {"work_pool_name": pipeline.pool or "played", **pipeline.options}
        self.lab.deploy(
            engine_lab.Pipeline(pipeline.name, forbids_overlap=pipeline.forbids_overlap), **fields
        )
        for due, letter in reversed(list(pipeline.list_past())):
            [run] = self.lab.add_history(pipeline.name, ["FAILED" if letter == "F" else "COMPLETED"], 0, due)
            if letter == "m":
                with self.lab.database() as database:
                    database.execute(
                        "UPDATE flow_run SET auto_scheduled = 0, tags = '[]' WHERE id = ?", [run]
                    )

    def init_flags(self) -> list[str]:
        return [f"--url={self.lab.api}"]

    def snapshot(self) -> Row:
        now = time.time()
        times = {"now": format_time(now), "since": format_time(max(self.snapshot_time - 90, 0))}
        with self.lab.database() as database:
            runs, pipelines, pools = (
                database.execute(query, times).fetchall()
                for query in (RUNS_QUERY, PIPELINES_QUERY, POOLS_QUERY)
            )
        self.snapshot_time = now
        constant = {"is_stale": False, "has_import_errors": False, "failure_limit": 0}
        return {
            "at": now,
            # The scheduler is part of the server.
            "heartbeats": {"SchedulerJob": now, "DagProcessorJob": now},
            "dags": [
                {"dag_id": row["name"], "is_paused": bool(row["paused"])} | constant for row in pipelines
            ],
            "runs": list(map(describe_run, runs)),
            "pools": {
                row["name"]: {
                    "size": row["size"] or -1,
                    "waiting": row["waiting"],
                    "finished": seconds(row["finished"]),
                }
                for row in pools
            },
        }

    def prescribe(self, name: str, outcomes: str) -> None:
        with self.lab.worker_lock:
            self.lab.outcomes[self.lab.ids[name]] = outcomes

    def release(self, name: str) -> None:
        self.lab.end_open_runs(name, "succeed")

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.lab.set_paused(name, is_paused)

    def create_run(self, name: str, **parameters: int) -> str:
        body = {"state": {"type": "SCHEDULED"}, "parameters": parameters}
        return str(self.lab.call("POST", f"deployments/{self.lab.ids[name]}/create_flow_run", body)["id"])

    def run_by_hand(self, name: str, outcome: str) -> None:
        with self.lab.worker_lock:
            self.lab.outcomes[self.create_run(name)] = outcome

    def repeat(self, name: str, run: str, outcome: str) -> None:
        with self.lab.worker_lock:
            self.lab.outcomes[run] = outcome
            self.lab.set_state(run, "SCHEDULED", force=True, message="repeated")

    def end_run(self, name: str, run: str, how: Literal["succeed", "cancel"]) -> None:
        self.lab.set_state(run, "COMPLETED" if how == "succeed" else "CANCELLED", force=True)

    def create_pool(self, name: str, size: int) -> None:
        """A negative size means no limit."""
        self.lab.create_pool(name, size if size > 0 else None)
        self.deploy(Pipeline(f"jobs_{name}", "nothing", trigger="manual", past="", pool=name))
        self.lab.staffed.add(name)

    def resize_pool(self, name: str, size: int) -> None:
        self.lab.call("PATCH", f"work_pools/{name}", {"concurrency_limit": size})

    def delete_pool(self, name: str) -> None:
        self.lab.staffed.remove(name)
        self.lab.call("DELETE", f"work_pools/{name}")

    def submit(self, pool: str, jobs: int, seconds: int, is_limited: bool = False) -> None:
        if is_limited:
            self.lab.worker_limits[pool] = 1
        for _ in range(jobs):
            self.create_run(f"jobs_{pool}", seconds=seconds)

    def kill(self, component: str) -> None:
        self.lab.kill("server")

    def launch(self, component: str) -> None:
        self.lab.start_server()


def seconds(text: str | None) -> float | None:
    return parse_millis(text) / 1000 if text else None


def describe_run(row: sqlite3.Row) -> Row:
    """The oracle has no recorded missed runs, so one that was cancelled before its start counts as failed."""
    run = convert_run(row)
    return {
        "dag_id": row["pipeline"],
        "run_id": run.id,
        "run_type": "manual" if run.trigger == "manual" else "scheduled",
        "state": STATES[run.state],
        "due": run.due / 1000,
        "queued": max(seconds(row["queued"]) or 0, run.due / 1000),
        "ended": None if run.state == "open" else seconds(row["end_time"] or row["state_timestamp"]),
        "repeats": row["repeats"],
    }


class PrefectScripts(PipelineScripts, PoolScripts):
    def __init__(self, run: Run, prefect: Prefect) -> None:
        super().__init__(run)
        self.prefect = prefect

    def loses_worker(self, name: str, pool: str) -> Script:
        return self.stalls(name, "S", lambda: self.prefect.lab.staffed.remove(pool))

    def never_starts(self, name: str) -> Script:
        return self.runs_for(name, "S", 3 * self.period + PAGE_LIMIT + PAGE_SECONDS)

    def long_run(self, _: Trial) -> None:
        self.engine.submit("long", 1, QUIET_SECONDS)
        self.engine.submit("long", 1, 1)
        time.sleep(QUIET_SECONDS)

    def pauses(self, pool: str, path: str) -> Script:
        """A job ends while others wait for the full pool, but a person has paused their pool or queue."""

        def script(_: Trial) -> None:
            self.engine.submit(pool, 1, 20)
            self.engine.submit(pool, POOL_SIZE, QUIET_SECONDS)
            self.submit_surge(pool, 6)
            time.sleep(30)
            self.prefect.lab.call("PATCH", path, {"is_paused": True})
            time.sleep(QUIET_SECONDS - 60)

        return script

    def worker_is_down(self, _: Trial) -> None:
        self.prefect.lab.staffed.remove("restarted")
        self.engine.submit("restarted", 1, 1)
        time.sleep(240)
        self.prefect.lab.staffed.add("restarted")
        time.sleep(120)


def prefect_situations(run: Run, prefect: Prefect) -> list[Case]:
    scripts = PrefectScripts(run, prefect)
    frequent = scripts.frequent

    def unstaffed(name: str, pool: str, size: int) -> Case:
        pipeline = frequent(f"in_{pool}", "page", pool=pool)
        return look_alike(name, scripts.loses_worker(pipeline.name, pool), pipeline, pools={pool: size})

    return [
        *pool_situations(scripts),
        *live_situations(scripts),
        *backdated_situations(scripts),
        incident(
            "two deployments called `prod` break",
            scripts.two_break,
            frequent("sales", "page"),
            frequent("refunds", "page"),
        ),
        unstaffed("a backlog has no workers", "unstaffed", POOL_SIZE),
        unstaffed("a pool without a limit has no workers", "unlimited", -1),
        look_alike(
            "no worker polls one queue",
            scripts.never_starts("forgotten"),
            frequent("forgotten", "page", pool="queues", options={"work_queue_name": "forgotten"}),
            pools={"queues": 4},
        ),
        look_alike(
            "nothing serves a flow",
            scripts.never_starts("served"),
            frequent("served", "page", options={"work_pool_name": None}),
        ),
        look_alike("runs stay pending", scripts.stalls("pending", "SN"), frequent("pending", "page")),
        look_alike(
            "a lost worker's pending runs fill a pool",
            scripts.stalls("in_stuck", "SN"),
            frequent("in_stuck", "page", pool="stuck"),
            pools={"stuck": POOL_SIZE},
        ),
        look_alike("a long run holds a pool's only slot", scripts.long_run, pools={"long": 1}),
        look_alike(
            "a person pauses a pool with a backlog",
            scripts.pauses("paused", "work_pools/paused"),
            pools={"paused": POOL_SIZE},
        ),
        look_alike(
            "a person pauses a queue with a backlog",
            scripts.pauses("queued", "work_pools/queued/queues/default"),
            pools={"queued": POOL_SIZE},
        ),
        look_alike(
            "a worker is down for four minutes", scripts.worker_is_down, pools={"restarted": POOL_SIZE}
        ),
        last_outage(scripts, "api-server"),
    ]
