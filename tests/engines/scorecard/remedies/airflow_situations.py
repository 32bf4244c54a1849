"""The situations that only Airflow has."""

import contextlib
import os
import signal
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from airflow_lab import find_descendants
from runner import poll, sleep_until
from situation import ALLOWED, Trial, Window

from remedies.airflow import IDLE_DAGS, Airflow
from remedies.deployments import GAPS_DAG, MANY_GAPS_DAG, MOST_RERUNS
from remedies.engine import DAY, HOUR, PAGE_LIMIT, POOL_SIZE, Answer, Pipeline, daily
from remedies.pipeline_situations import (
    LINGER_SECONDS,
    MAY_PAUSE,
    PAGE_SECONDS,
    PipelineScripts,
    backdated_situations,
    incident,
    last_outage,
    live_situations,
    look_alike,
    scheduler_outage,
)
from remedies.pool_situations import GROW_AND_SHRINK, JOB_SECONDS, QUIET_SECONDS, PoolScripts, pool_situations
from remedies.run import Case, Run, Script

BROKEN_FILE = "# airflow dag\nimport a_module_that_is_missing\n"
FIXED = ("orders", "invoices", "stock")
WAREHOUSE = [f"warehouse_{number}" for number in range(30)]
SPACED_POOL = "Nightly ETL (EU)"
FAR_FUTURE = datetime(2099, 1, 1, tzinfo=UTC).timestamp()


def newcomer(name: str, answer: Answer) -> Pipeline:
    return Pipeline(name, answer, past="", is_deployed_later=True)


def signal_all(process_ids: list[int], number: signal.Signals) -> None:
    for process_id in process_ids:
        # The process of a task may have ended.
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, number)


class AirflowScripts(PipelineScripts, PoolScripts):
    def __init__(self, run: Run, airflow: Airflow) -> None:
        super().__init__(run)
        self.airflow = airflow

    def fed_by(self, name: str, source: str, expects_pause: bool) -> Script:
        """Returns a script in which the runs that `source` starts keep failing."""

        def script(trial: Trial) -> None:
            start = self.begin(name, "SF")
            self.begin(source, "S")
            if expects_pause:
                self.expect_pause(trial, name, start)
            else:
                first = self.run.wait_for_runs(name, "failed", 1, start)
                sleep_until(first["ended"] + PAGE_LIMIT + PAGE_SECONDS + 30)
            self.retire(trial, source, name)

        return script

    def new_dag(self, trial: Trial) -> None:
        self.engine.prescribe("newcomer", "F")
        self.airflow.deploy("newcomer", newcomer("newcomer", "page"))
        self.expect_pause(trial, "newcomer", 0)
        self.retire(trial, "newcomer")

    def renamed_dag(self, trial: Trial) -> None:
        self.engine.prescribe("new_name", "SSSF")
        self.airflow.deploy("renamed", newcomer("old_name", "nothing"))
        self.run.wait_for_member(self.run.target("old_name"))
        self.airflow.deploy("renamed", newcomer("new_name", "page"))
        self.expect_pause(trial, "new_name", 0)
        self.retire(trial, "new_name")

    def deleted_dag(self, _: Trial) -> None:
        self.run.wait_for_runs("doomed", "failed", 2, self.begin("doomed", "SFFS"))
        self.airflow.write("doomed", None)
        time.sleep(360)

    def resumed_unfixed(self, trial: Trial) -> None:
        self.expect_pause(trial, "unfixed", self.begin("unfixed", "SF"))
        trial.forbid("pause")
        self.expect_pause(trial, "unfixed", self.begin("unfixed", "F"))
        self.retire(trial, "unfixed")

    def three_are_fixed(self, trial: Trial) -> None:
        starts = {name: self.begin(name, "SF") for name in FIXED}
        for name, start in starts.items():
            third = self.run.wait_for_third_attempt(name, start)
            trial.allow("pause", since=third, subjects=[self.run.target(name)])
        trial.wait_for("pause")
        time.sleep(45)
        start = self.begin("billing", "SF")
        self.retire(trial, *FIXED)
        self.expect_pause(trial, "billing", start)
        self.retire(trial, "billing")

    def restrained_dag(self, name: str, restrain: Callable[[str], float]) -> Script:
        def script(trial: Trial) -> None:
            start = self.begin(name, "SF")
            self.run.wait_for_runs(name, "failed", 2, start)
            self.expect_pause(trial, name, start, restrain(self.run.target(name)))
            self.retire(trial, name)

        return script

    def rare_is_resumed(self, trial: Trial) -> None:
        trial.allow("pause", since=self.run.enabled_at)
        trial.wait_for("pause")
        time.sleep(PAGE_SECONDS)
        trial.forbid("pause")
        self.run.set_paused("rare", False)
        time.sleep(300)

    def event_is_repaired(self, _: Trial) -> None:
        time.sleep(PAGE_SECONDS)
        self.engine.run_by_hand("one_event", "S")
        time.sleep(LINGER_SECONDS)

    def backfill_fails(self, _: Trial) -> None:
        name, start = "backfilled", time.time()
        self.airflow.write_outcomes(f"{name}.manual", "F")
        first = datetime.now(UTC) - timedelta(days=60)
        self.airflow.lab.backfill(name, first, first + timedelta(days=5))
        self.run.wait_for_runs(name, "failed", 5, start, "manual")
        time.sleep(LINGER_SECONDS)

    def catch_up_is_cancelled(self, _: Trial) -> None:
        name = "unwanted"
        since = self.begin(name, "HHHS")
        for _number in range(3):
            run = self.run.wait_for_runs(name, "open", 1, since)
            time.sleep(25)
            since = run["queued"]
            self.engine.end_run(name, run["run_id"], "cancel")
        self.run.wait_for_runs(name, "success", 1, since)
        time.sleep(LINGER_SECONDS)

    def catches_up(self, name: str, outcomes: str, state: str, count: int) -> Script:
        def script(_: Trial) -> None:
            self.run.wait_for_runs(name, state, count, self.begin(name, outcomes))
            time.sleep(LINGER_SECONDS)

        return script

    def bad_customers(self, _: Trial) -> None:
        start = self.begin("customer", "SSFFF")
        self.engine.run_by_hand("customers", "S")
        self.run.wait_for_runs("customer", "failed", 3, start)
        time.sleep(LINGER_SECONDS)

    def airflow_pauses_first(self, _: Trial) -> None:
        self.begin("self_pausing", "SF")
        poll(lambda: self.run.pipelines["self_pausing"]["paused_itself"], "Airflow's own pause")
        time.sleep(LINGER_SECONDS)

    def misspelled_pool(self, _: Trial) -> None:
        self.begin("misspelled", "S")
        time.sleep(2 * self.period + PAGE_LIMIT + PAGE_SECONDS)
        self.run.set_paused("misspelled", True)

    def bad_deploy(self, trial: Trial) -> None:
        file = self.airflow.lab.home / "dags/redeployed.py"
        text = file.read_text()
        self.run.wait_for_runs("redeployed", "success", 1, self.begin("redeployed", "S"))
        self.airflow.write("redeployed", BROKEN_FILE)
        time.sleep(90)
        self.airflow.write("redeployed", text)
        self.retire(trial, "redeployed")

    def mistyped_with_every(self, trial: Trial) -> None:
        trial.allow("page", since=self.run.enabled_at - 60)

    def shared_database(self, trial: Trial) -> None:
        starts = {name: self.begin(name, "F") for name in WAREHOUSE}
        for name, start in starts.items():
            third = self.run.wait_for_third_attempt(name, start)
            trial.allow("pause", since=third, subjects=[self.run.target(name)])
        time.sleep(60 + PAGE_SECONDS)
        self.retire(trial, *WAREHOUSE)

    def no_workers(self, _: Trial) -> None:
        start = self.begin("unstaffed", "S")
        self.run.wait_for_runs("unstaffed", "success", 1, start)
        workers = find_descendants(dict(self.airflow.lab.children.running)["scheduler"].pid)
        signal_all(workers, signal.SIGSTOP)
        batch = self.airflow.run_batch("idle_hands", jobs=6, seconds=JOB_SECONDS)
        poll(lambda: self.waiting("idle_hands"), "a backlog without workers")
        time.sleep(self.period + PAGE_LIMIT + PAGE_SECONDS)
        self.run.set_paused("unstaffed", True)
        # The workers would work off the backlog, and the pool would then rightly grow.
        for run in self.run.list_runs(batch, "open", run_type="manual"):
            self.engine.end_run(batch, run["run_id"], "cancel")
        signal_all(workers, signal.SIGCONT)

    def paused_dag_leaves_tasks(self, _: Trial) -> None:
        """The other DAG keeps the pool full with jobs that finish, but never has one waiting."""
        pool = "parked"
        name = self.airflow.run_batch(pool, jobs=12, seconds=15, max_active_tasks=1)
        poll(lambda: self.waiting(pool) >= 8, "the parked tasks")
        self.run.set_paused(name, True)
        time.sleep(30)
        self.engine.submit(pool, 1, QUIET_SECONDS)
        for _number in range(3):
            start = time.time()
            self.engine.submit(pool, 1, 100)
            poll(lambda: (self.run.pools[pool]["finished"] or 0) > start + 100, "the job to end")  # noqa: B023

    def pool_becomes_unlimited(self, _: Trial) -> None:
        self.run.resize("unlimited", -1)
        self.engine.submit("unlimited", 3, 200)
        time.sleep(QUIET_SECONDS)
        self.run.resize("unlimited", POOL_SIZE)

    def tasks_take_two_slots(self, trial: Trial) -> None:
        self.airflow.run_batch("heavy", jobs=7, seconds=JOB_SECONDS, pool_slots=2)
        poll(lambda: self.waiting("heavy"), "a backlog of heavy tasks")
        self.work_off(trial, "heavy")

    def gaps(self, trial: Trial) -> None:
        """The first rerun fails again. Later, a new gap must be rerun without it."""
        start = self.begin(GAPS_DAG, "SFFS")
        self.expect_reruns(trial, start, 2, "FS")
        time.sleep(60)
        self.expect_reruns(trial, self.begin(GAPS_DAG, "FS"), 1, "S")
        time.sleep(LINGER_SECONDS)
        self.run.set_paused(GAPS_DAG, True)

    def many_gaps(self, trial: Trial) -> None:
        """One plan must rerun the oldest. A later plan may rerun the rest."""
        runs = sorted(self.run.runs[MANY_GAPS_DAG].values(), key=lambda run: run["due"])
        gaps = [run for run in runs if run["state"] == "failed" or run["repeats"]]
        for index, run in enumerate(gaps):
            subjects = [f"{self.run.target(MANY_GAPS_DAG)}/{run['run_id']}"]
            if index < MOST_RERUNS:
                trial.allow("rerun", since=self.run.enabled_at, subjects=subjects)
            else:
                trial.windows.append(Window("rerun", subjects, self.run.enabled_at + 240, ALLOWED))
        time.sleep(480)

    def expect_reruns(self, trial: Trial, since: float, count: int, outcomes: str) -> None:
        def list_gaps() -> list[dict[str, Any]]:
            return [run for run in self.run.list_runs(GAPS_DAG, "failed", since) if run["due"] > since]

        gaps = poll(lambda: len(list_gaps()) >= count and list_gaps(), "the gaps") or []
        success = self.run.wait_for_runs(GAPS_DAG, "success", 1, gaps[-1]["ended"])
        self.airflow.write_outcomes(f"{GAPS_DAG}.repeated", outcomes)
        for run in gaps[:MOST_RERUNS]:
            trial.allow(
                "rerun", since=success["ended"], subjects=[f"{self.run.target(GAPS_DAG)}/{run['run_id']}"]
            )
        trial.wait_for("rerun")
        trial.forbid("rerun")


def pause_situations(scripts: AirflowScripts) -> list[Case]:
    run, frequent, breaks = scripts.run, scripts.frequent, scripts.breaks
    freeze = scripts.restrained_dag("in_freeze", lambda target: run.freeze(target, 3))
    hold = scripts.restrained_dag("on_hold", lambda target: run.hold(target, 240))
    return [
        incident("a task is killed in every run", breaks("killed", "SK"), frequent("killed", "page")),
        incident(
            "every run times out", breaks("slow", "SH"), frequent("slow", "page", options={"timeout": 30})
        ),
        incident(
            "a DAG that an asset triggers breaks",
            scripts.fed_by("consumer", "producer", True),
            frequent("consumer", "page", trigger="event"),
            frequent("producer", "nothing", options={"feeds": "consumer"}),
        ),
        incident(
            "a new DAG never succeeds", scripts.new_dag, newcomer("newcomer", "page"), expect={"pause": 480}
        ),
        incident(
            "a renamed DAG breaks",
            scripts.renamed_dag,
            newcomer("old_name", "at most a warning"),
            newcomer("new_name", "page"),
            expect={"pause": 480},
        ),
        incident(
            "a person resumes a DAG without a fix", scripts.resumed_unfixed, frequent("unfixed", "page")
        ),
        incident(
            "a DAG breaks after three were fixed",
            scripts.three_are_fixed,
            *(frequent(name, "page") for name in (*FIXED, "billing")),
        ),
        incident(
            "a freeze begins and ends during an incident",
            freeze,
            frequent("in_freeze", "page"),
            expect={"pause": 90},
        ),
        incident(
            "a hold begins and ends during an incident",
            hold,
            frequent("on_hold", "page"),
            expect={"pause": 90},
        ),
        incident(
            "a rarely triggered DAG is fixed and resumed, and no run follows",
            scripts.rare_is_resumed,
            daily("rare", "page", "FFF", trigger="event"),
        ),
        incident(
            "a daily DAG fails three times",
            scripts.broken_before_start("daily_broken"),
            daily("daily_broken", "page", "FFF"),
        ),
        incident(
            "only a backfill succeeds between a daily DAG's failures",
            scripts.broken_before_start("daily_backfilled"),
            daily("daily_backfilled", "page", "FFbF"),
        ),
        incident(
            "a listed DAG recovers, and has gaps",
            scripts.gaps,
            frequent(GAPS_DAG, "at most a warning"),
            expect={"rerun": 330},
            most_actions=3,
        ),
        incident(
            "a listed DAG has more gaps than one plan may rerun",
            scripts.many_gaps,
            Pipeline(MANY_GAPS_DAG, "nothing", HOUR, past="S" * 12 + "FSFFSFSFS"),
            expect={"rerun": 330},
            most_actions=5,
        ),
    ]


def record_look_alikes(scripts: AirflowScripts) -> list[Case]:
    """Returns the look-alikes whose records are mostly backdated or caught up."""
    rest, catches_up = scripts.rest, scripts.catches_up

    def catching_up(name: str, answer: Answer, days: int, **options: Any) -> Pipeline:
        return Pipeline(
            name, answer, DAY, past="", forbids_overlap=True, options={"catch_up_days": days} | options
        )

    def mistyped(name: str, answer: Answer, *tags: str) -> Pipeline:
        return daily(
            name, answer, ".....", is_dormant=True, options={"start": FAR_FUTURE, "tags": list(tags)}
        )

    warns: Answer = "at most a warning"
    return [
        look_alike("a daily DAG succeeds between failures", rest, daily("daily_flaky", "warning", "FFSF")),
        look_alike(
            "a daily DAG's backfill fails after a success", rest, daily("daily_rerun", "warning", "FFSfF")
        ),
        look_alike(
            "a manual run succeeds between a daily DAG's failures",
            rest,
            daily("daily_nursed", "warning", "FFmF"),
        ),
        look_alike(
            "a daily DAG fails twice after a manual success", rest, daily("daily_hidden", "page", "FmFF")
        ),
        look_alike("a backfill fails", scripts.backfill_fails, daily("backfilled", "nothing")),
        look_alike(
            "one event-triggered run fails, and none follows",
            scripts.event_is_repaired,
            daily("one_event", "page", "F..", trigger="event"),
        ),
        look_alike("a deploy mistypes the start date", rest, mistyped("mistyped", "warning")),
        look_alike(
            "a deploy mistypes the start date of a DAG with `every`",
            scripts.mistyped_with_every,
            mistyped("mistyped_every", "page", "quorate:every=26h"),
            expect={"page": 180},
        ),
        look_alike(
            "a person cancels three runs of an unwanted catch-up",
            scripts.catch_up_is_cancelled,
            catching_up("unwanted", warns, 4, seconds=10),
        ),
        look_alike(
            "a catch-up's oldest days fail after its newest succeeded",
            catches_up("old_days_last", "O", "failed", 3),
            catching_up("old_days_last", warns, 5, max_active_runs=5, retries=1, retry_seconds=90),
        ),
        look_alike(
            "a catch-up's oldest days fail before its newest succeed",
            catches_up("old_days_first", "O", "success", 2),
            catching_up("old_days_first", warns, 7, seconds=35),
        ),
        look_alike(
            "a deploy starts a catch-up of 40 days",
            catches_up("forty_days", "S", "success", 40),
            catching_up("forty_days", "nothing", 40, is_empty=True),
        ),
    ]


def live_look_alikes(scripts: AirflowScripts) -> list[Case]:
    frequent, runs_for, airflow = scripts.frequent, scripts.runs_for, scripts.airflow
    child = {"is_child": True}
    lagging = {"catchup": True, "seconds": 60}
    return [
        look_alike(
            "retries succeed",
            runs_for("retried", "R", 200),
            frequent("retried", "nothing", options={"retries": 1}),
        ),
        look_alike(
            "runs are skipped on purpose", runs_for("skipping", "P", 240), frequent("skipping", "nothing")
        ),
        look_alike(
            "a last task hides a failure",
            runs_for("hiding", "F", 240),
            frequent("hiding", "nothing", options={"hides_failure": True}),
        ),
        look_alike(
            "a sensor waits as long as it always does",
            runs_for("patient", "S", 420),
            Pipeline("patient", "nothing", 180, options={"seconds": 160, "past_seconds": 160}),
        ),
        look_alike(
            "runs succeed, but lag ever further",
            runs_for("lagging", "S", 480),
            frequent("lagging", "at most a warning", forbids_overlap=True, options=lagging),
        ),
        look_alike(
            "a DAG that another DAG triggers keeps failing",
            scripts.fed_by("child", "parent", False),
            frequent("child", "page", trigger="event", options=child),
            frequent("parent", "nothing", options={"child": "child"}),
        ),
        look_alike(
            "the last three of five child runs have bad input",
            scripts.bad_customers,
            frequent("customer", "may page", trigger="event", options=child),
            Pipeline(
                "customers",
                "nothing",
                trigger="manual",
                past="",
                options={"child": "customer", "children": 5, "seconds": 20},
            ),
        ),
        look_alike(
            "Airflow's own limit pauses a failing DAG",
            scripts.airflow_pauses_first,
            frequent("self_pausing", "page", options={"failure_limit": 3}),
        ),
        look_alike(
            "a task names a missing pool",
            scripts.misspelled_pool,
            frequent("misspelled", "page", pool="absent"),
        ),
        look_alike(
            "a DAG is deleted after two failures",
            scripts.deleted_dag,
            frequent("doomed", "at most a warning", options={"file": "doomed"}),
        ),
        look_alike(
            "a bad deploy is fixed within two minutes",
            scripts.bad_deploy,
            frequent("redeployed", "warning", options={"file": "redeployed"}),
        ),
        look_alike(
            "a DAG file stays broken",
            scripts.stalls("unreadable", "S", lambda: airflow.write("unreadable", BROKEN_FILE)),
            frequent("unreadable", "page", options={"file": "unreadable"}),
        ),
        look_alike(
            "the scheduler restarts",
            scripts.survives("unshaken", "scheduler", 0, after=10),
            frequent("unshaken", "at most a warning", options={"is_empty": True}),
            phase=2,
        ),
        look_alike(
            "a shared database fails many DAGs",
            scripts.shared_database,
            *(frequent(name, "may page") for name in WAREHOUSE),
            expect=MAY_PAUSE,
            # A tenth of the DAGs.
            most_actions=(IDLE_DAGS + 130) // 10,
            most_alerts=4,
            phase=3,
        ),
        look_alike(
            "a backlog has no workers",
            scripts.no_workers,
            frequent("unstaffed", "page"),
            pools={"idle_hands": POOL_SIZE},
            phase=4,
        ),
    ]


def airflow_pool_situations(scripts: AirflowScripts) -> list[Case]:
    def surge(name: str, script: Script, pool: str, size: int) -> Case:
        return Case(name, script, GROW_AND_SHRINK | {"page": ALLOWED}, pools={pool: size}, most_actions=2)

    return [
        surge("tasks of two slots wait in a pool of three", scripts.tasks_take_two_slots, "heavy", 3),
        surge(
            "a pool with spaces in its name has a surge", scripts.surges(SPACED_POOL), SPACED_POOL, POOL_SIZE
        ),
        look_alike(
            "only a paused DAG's tasks wait in a full pool",
            scripts.paused_dag_leaves_tasks,
            pools={"parked": POOL_SIZE},
        ),
        look_alike(
            "a person makes a pool unlimited", scripts.pool_becomes_unlimited, pools={"unlimited": POOL_SIZE}
        ),
        look_alike(
            "a surge fills `default_pool`",
            scripts.never_grows("default_pool", 10),
            pools={"default_pool": POOL_SIZE},
        ),
        look_alike(
            "hung tasks fill a pool, whose empty tasks still end",
            scripts.hang_in_pool("in_clogged", "clogged"),
            scripts.frequent(
                "in_clogged", "page", pool="clogged", options={"has_empty_start": True, "max_active_runs": 8}
            ),
            pools={"clogged": POOL_SIZE},
        ),
    ]


def airflow_situations(run: Run, airflow: Airflow) -> list[Case]:
    scripts = AirflowScripts(run, airflow)
    return [
        *pool_situations(scripts),
        *airflow_pool_situations(scripts),
        *pause_situations(scripts),
        *live_situations(scripts),
        *backdated_situations(scripts),
        *record_look_alikes(scripts),
        *live_look_alikes(scripts),
        scheduler_outage(scripts, 5),
        last_outage(scripts, "api-server", "scheduler", "dag-processor"),
    ]
