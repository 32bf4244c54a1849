"""Ten more Airflow situations, written without knowledge of the others.

Each states what an SRE team would want, whether or not the starter policy can deliver it.
"""

import time
from datetime import UTC, datetime, timedelta
from urllib.parse import quote

from airflow_engine import Airflow
from runner import Run, poll, sleep_until
from situation import ALLOWED, PAGE_SECONDS, Situation, Trial

HEADER = """\
import time
from datetime import UTC, datetime, timedelta

from airflow.providers.standard.operators.trigger_dagrun import TriggerDagRunOperator
from airflow.sdk import DAG, get_current_context, task
from workload import INTERVAL, START, act


def work(seconds):
    time.sleep(seconds)


def fail():
    raise RuntimeError("the query names a column that was dropped")


def load(first_day):
    if get_current_context()["logical_date"].date().isoformat() < first_day:
        raise RuntimeError("the source no longer keeps this day")

"""


def dag(name: str) -> str:
    return f"airflow/dag/{name}"


def pool(name: str) -> str:
    return f"airflow/pool/{name}"


def dag_source(name: str, arguments: str, body: str, is_paused: bool = True) -> str:
    return f"\nwith DAG({name!r}, is_paused_upon_creation={is_paused}, {arguments}):\n    {body}\n"


def jobs_source(name: str, in_pool: str, jobs: int, seconds: int, slots: int = 1, limit: int = 16) -> str:
    operator = f"task(work, task_id=f'job_{{number}}', pool={in_pool!r}, pool_slots={slots})"
    body = f"for number in range({jobs}): {operator}({seconds})"
    return dag_source(name, f"schedule=None, max_active_tasks={limit}", body, is_paused=False)


def daily(runs: int) -> tuple[str, datetime]:
    """Returns the arguments of a daily DAG that has this many runs due, and the time of the first."""
    first = datetime.now(UTC).replace(second=0, microsecond=0) - timedelta(days=runs - 1, hours=1)
    schedule = f"schedule='{first.minute} {first.hour} * * *', catchup=True"
    return f"{schedule}, start_date=datetime.fromisoformat({first.isoformat()!r})", first


class Team:
    """The scripts, and the steps that they share."""

    def __init__(self, run: Run, airflow: Airflow) -> None:
        self.run, self.airflow = run, airflow

    def deploy(self, name: str, *sources: str) -> None:
        self.airflow.write(name, HEADER + "".join(sources))
        self.run.wait_for_member(dag(name))

    def set_paused(self, name: str, is_paused: bool) -> None:
        self.run.by_hand(dag(name), is_paused, lambda: self.airflow.set_paused(name, is_paused))

    def is_paused(self, name: str) -> bool:
        return bool(self.airflow.rows(f"SELECT 1 FROM dag WHERE dag_id = '{name}' AND is_paused"))

    def retire(self, name: str) -> None:
        if self.is_paused(name):
            self.set_paused(name, False)
            time.sleep(25)
        self.set_paused(name, True)

    def run_paths(self, name: str, state: str) -> list[str]:
        rows = self.airflow.rows(f"SELECT run_id FROM dag_run WHERE dag_id = '{name}' AND state = '{state}'")
        return [f"/api/v2/dags/{name}/dagRuns/{quote(row[0], safe='')}" for row in rows]

    def cancel(self, name: str) -> None:
        for path in self.run_paths(name, "running"):
            self.airflow.lab.call("PATCH", path, {"state": "failed"})

    def clear(self, name: str) -> float:
        """Clears the failed runs of a DAG, so that they run again. Returns the time just before."""
        now = time.time()
        for path in self.run_paths(name, "failed"):
            self.airflow.lab.call("POST", f"{path}/clear", {"dry_run": False})
        return now

    def wait_for_backlog(self, name: str, tasks: int) -> None:
        poll(lambda: self.airflow.waiting(name) >= tasks, f"{tasks} waiting tasks in {name}", 180)

    def one_run_is_cleared(self, trial: Trial) -> None:
        """An engineer debugs one failed run. A pause would block the attempt that has the fix."""
        name = "x_cleared"
        self.airflow.prescribe(name, "F")
        # A failure just after a resume would not count as certain, unlike that of an established DAG.
        self.deploy(name, dag_source(name, "schedule=None", "task(act)()", is_paused=False))
        time.sleep(150)
        self.airflow.write(name, HEADER + dag_source(name, daily(1)[0], "task(act)()", is_paused=False))
        self.airflow.wait_for_runs(name, "failed", 1)
        for _ in range(2):
            time.sleep(30)
            failed = self.airflow.wait_for_runs(name, "failed", 1, since=self.clear(name))
        trial.allow("page", since=failed)
        sleep_until(failed + 330)
        self.airflow.prescribe(name, "S")
        self.clear(name)
        time.sleep(30)
        self.retire(name)

    def old_days_fail_last(self, trial: Trial) -> None:
        """The three oldest days have no data, and fail after a retry. The two newest have succeeded."""
        name = "x_catchup"
        arguments, first = daily(5)
        first_day = (first + timedelta(days=3)).date().isoformat()
        body = f"task(load, retries=1, retry_delay=timedelta(seconds=150))({first_day!r})"
        self.deploy(name, dag_source(name, f"{arguments}, max_active_runs=5", body))
        self.set_paused(name, False)
        self.airflow.wait_for_runs(name, "success", 2)
        failed = self.airflow.wait_for_runs(name, "failed", 3)
        trial.allow("page", since=failed)
        sleep_until(failed + 330)
        self.retire(name)

    def dry_runs_succeed(self, trial: Trial) -> None:
        """Every scheduled run fails, while a CI job triggers dry runs that succeed."""
        name = "x_dry_runs"
        self.airflow.prescribe(name, "F")
        start = time.time()
        self.set_paused(name, False)
        for count in (1, 2, 3):
            failed = self.airflow.wait_for_runs(name, "failed", count, since=start)
            if count == 2:
                self.airflow.trigger(name, {"dry_run": True})
        trial.allow("pause", "page", since=failed)
        end = failed + trial.situation.expect["page"]
        while time.time() < end and not self.is_paused(name):
            self.airflow.trigger(name, {"dry_run": True})
            sleep_until(min(end, time.time() + 75))
        trial.wait_for("page")
        self.airflow.prescribe(name, "S")
        self.retire(name)

    def child_keeps_failing(self, trial: Trial) -> None:
        """The parent does not wait for its child, which is the default, so the parent's runs succeed."""
        parent, child = "x_parent", "x_child"
        trigger = f"TriggerDagRunOperator(task_id='start', trigger_dag_id={child!r})"
        self.deploy(
            parent,
            dag_source(child, "schedule=None, max_active_runs=1", "task(fail)()", is_paused=False),
            dag_source(parent, "schedule=INTERVAL, start_date=START, max_active_runs=1", trigger),
        )
        self.run.wait_for_member(dag(child))
        self.set_paused(parent, False)
        failed = self.airflow.wait_for_runs(child, "failed", 3)
        trial.allow("pause", "page", since=failed, subjects=[dag(child)])
        trial.wait_for("page")
        self.retire(parent)
        self.retire(child)

    def airflow_pauses_first(self, trial: Trial) -> None:
        """Airflow's own limit pauses the DAG at its third failure, and Airflow pages nobody."""
        name = "x_auto_paused"
        arguments = "schedule=INTERVAL, start_date=START, max_active_runs=1"
        self.deploy(name, dag_source(name, f"{arguments}, max_consecutive_failed_dag_runs=3", "task(fail)()"))
        self.set_paused(name, False)
        failed = self.airflow.wait_for_runs(name, "failed", 3)
        trial.allow("page", since=failed)
        # The scheduler pauses the DAG in the transaction that fails the run, so the loop did not do it.
        query = f"SELECT 1 FROM log WHERE dag_id = '{name}' AND event = 'paused' AND owner = 'scheduler'"
        poll(lambda: self.airflow.rows(query), f"Airflow to pause {name}", 30)
        with self.run.lock:
            self.run.by_hand(dag(name), True, lambda: None)
            for event in list(self.run.events):
                if event.kind == "pause" and event.subject == dag(name) and event.time >= failed:
                    self.run.events.remove(event)
        trial.wait_for("page")

    def pool_is_misspelled(self, trial: Trial) -> None:
        """The task stays scheduled for ever, so its run neither fails nor succeeds."""
        name, missing = "x_misspelled", "x_warehuose"
        arguments = "schedule=INTERVAL, start_date=START, max_active_runs=1"
        source = dag_source(name, arguments, f"task(work, pool={missing!r})(1)", is_paused=False)
        self.airflow.write(name, HEADER + source)
        self.wait_for_backlog(missing, 1)
        trial.allow("page")
        trial.wait_for("page")
        self.set_paused(name, True)
        self.cancel(name)

    def paused_dag_leaves_tasks(self, trial: Trial) -> None:
        """Airflow counts a paused DAG's tasks as waiting, but no number of slots would start them."""
        start = time.time()
        name, parked, busy = "x_shared", "x_parked", "x_busy"
        self.airflow.create_pool(name, 2)
        self.deploy(parked, jobs_source(parked, name, 12, 15, limit=1), jobs_source(busy, name, 2, 700))
        self.run.wait_for_member(pool(name))
        self.airflow.trigger(parked)
        self.wait_for_backlog(name, 8)
        self.set_paused(parked, True)
        time.sleep(30)
        self.airflow.trigger(busy)
        sleep_until(start + PAGE_SECONDS)
        # A wrong growth counts once, and its reversal does not count against the loop.
        trial.allow("shrink", since=start)
        self.cancel(parked)
        self.cancel(busy)

    def pool_becomes_unlimited(self, trial: Trial) -> None:
        """A size of -1 removes the limit, and Airflow then exports infinity as the pool's open slots."""
        start = time.time()
        name, jobs = "x_unlimited", "x_unlimited_jobs"
        self.airflow.create_pool(name, 2)
        self.deploy(jobs, jobs_source(jobs, name, 3, 400))
        self.run.wait_for_member(pool(name))
        self.run.by_hand(pool(name), -1, lambda: self.airflow.resize_pool(name, -1))
        self.airflow.trigger(jobs)
        sleep_until(start + PAGE_SECONDS)
        self.run.by_hand(pool(name), 2, lambda: self.airflow.resize_pool(name, 2))

    def expect_growth(self, trial: Trial, name: str, jobs: str) -> None:
        # The loop gets time to adopt the pool and to receive its first export.
        time.sleep(90)
        self.airflow.trigger(jobs)
        self.wait_for_backlog(name, 8)
        trial.allow("grow", "page")
        trial.wait_for("grow")
        time.sleep(60)
        trial.allow("shrink")
        self.cancel(jobs)
        trial.forbid("grow", "page", after=150)

    def tasks_take_two_slots(self, trial: Trial) -> None:
        """One of three slots stays open, although only the pool's size holds the tasks back."""
        name, jobs = "x_heavy", "x_heavy_jobs"
        self.airflow.create_pool(name, 3)
        self.deploy(jobs, jobs_source(jobs, name, 14, 150, slots=2))
        self.run.wait_for_member(pool(name))
        self.expect_growth(trial, name, jobs)

    def pool_name_has_spaces(self, trial: Trial) -> None:
        """The pool has one name in the API, another in the metrics, and maybe a third as a target."""
        name, jobs = "x_Nightly ETL (EU)", "x_nightly_jobs"
        self.airflow.create_pool(name, 2)
        self.deploy(jobs, jobs_source(jobs, name, 14, 150))
        self.expect_growth(trial, name, jobs)


def further_situations(run: Run, airflow: Airflow) -> list[Situation]:
    team = Team(run, airflow)
    airflow.dags["x_dry_runs"] = {}
    return [
        Situation(
            "one failed run is cleared twice and fails again",
            team.one_run_is_cleared,
            {"page": ALLOWED},
            [dag("x_cleared")],
            is_look_alike=True,
        ),
        Situation(
            "a catch-up's oldest days fail after its newest succeeded",
            team.old_days_fail_last,
            {"page": ALLOWED},
            [dag("x_catchup")],
            is_look_alike=True,
        ),
        Situation(
            "every scheduled run fails between successful dry runs",
            team.dry_runs_succeed,
            {"pause": ALLOWED, "page": 640},
            [dag("x_dry_runs")],
            most_actions=1,
        ),
        Situation(
            "a DAG that another DAG triggers keeps failing",
            team.child_keeps_failing,
            {"pause": ALLOWED, "page": 480},
            [dag("x_child"), dag("x_parent")],
            most_actions=1,
        ),
        Situation(
            "Airflow pauses a failing DAG before the loop does",
            team.airflow_pauses_first,
            {"page": 480},
            [dag("x_auto_paused")],
            is_look_alike=True,
        ),
        Situation(
            "a task names a pool that does not exist",
            team.pool_is_misspelled,
            {"page": 720},
            [dag("x_misspelled"), pool("x_warehuose"), "default-pool-tasks-do-not-start"],
            is_look_alike=True,
        ),
        Situation(
            "only a paused DAG's tasks wait in a full pool",
            team.paused_dag_leaves_tasks,
            {"shrink": ALLOWED},
            [pool("x_shared"), dag("x_parked"), dag("x_busy")],
            is_look_alike=True,
        ),
        Situation(
            "a person makes a pool unlimited",
            team.pool_becomes_unlimited,
            {},
            [pool("x_unlimited"), dag("x_unlimited_jobs")],
            is_look_alike=True,
        ),
        Situation(
            "tasks of two slots wait in a pool of three",
            team.tasks_take_two_slots,
            {"grow": 180, "shrink": ALLOWED, "page": ALLOWED},
            [pool("x_heavy")],
        ),
        Situation(
            "a pool with spaces in its name has a backlog",
            team.pool_name_has_spaces,
            {"grow": 180, "shrink": ALLOWED, "page": ALLOWED},
            [pool("x_Nightly ETL (EU)")],
        ),
    ]
