"""The situations on a real Airflow. DAGs run every 45 s, once a situation has switched them on."""

import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any
from urllib.error import URLError

from airflow_engine import Airflow
from pool_situations import limited_elsewhere, lock_situation, outage, pool_situations
from runner import Run, poll, sleep_until
from situation import ALLOWED, Kind, Situation, Trial, Window

Script = Callable[[Trial], None]
# The time from the third failure: its export, the one after it, and up to two runs whose order was unknown.
PAUSE: dict[Kind, float] = {"pause": 330, "page": 330}
FIXED = ["orders", "invoices", "stock"]
UNSTAFFED = {"unstaffed": "surge", "unstaffed_default": "default_pool"}
WAREHOUSE = [f"warehouse_{number}" for number in range(18)]


def targets(*dags: str) -> list[str]:
    return [f"airflow/dag/{dag}" for dag in dags]


class Situations:
    def __init__(self, run: Run, airflow: Airflow) -> None:
        self.run, self.airflow = run, airflow

    def dags(self, *names: str, **arguments: Any) -> list[str]:
        """Declares DAGs that exist from the start, and returns their targets."""
        self.airflow.dags |= dict.fromkeys(names, arguments)
        return targets(*names)

    def switch(self, dags: Sequence[str], is_paused: bool) -> None:
        for dag, target in zip(dags, targets(*dags), strict=True):
            poll(partial(self.try_switch, dag, target, is_paused), "Airflow's API server")

    def try_switch(self, dag: str, target: str, is_paused: bool) -> bool:
        """Returns false while another situation restarts the API server."""
        try:
            self.run.by_hand(target, is_paused, partial(self.airflow.set_paused, dag, is_paused))
        except (URLError, ConnectionError):
            return False
        return True

    def begin(self, dag: str, outcomes: str, run_type: str = "scheduled") -> None:
        self.airflow.prescribe(dag, outcomes, run_type)
        self.switch([dag], False)

    def expect_pause(self, trial: Trial, dag: str, since: float = 0) -> None:
        third = self.airflow.wait_for_runs(dag, "failed", 3, since)
        trial.allow("pause", "page", since=third, subjects=targets(dag))
        trial.wait_for("pause", "page")

    def retire(self, trial: Trial, *dags: str) -> None:
        """Takes DAGs over and leaves them off, so that they neither page nor count towards the cap."""
        trial.forbid("pause", "page")
        for dag in dags:
            self.airflow.prescribe(dag, "S")
        self.switch(dags, False)
        time.sleep(25)
        self.switch(dags, True)

    def breaks(self, dag: str, outcomes: str) -> Script:
        def script(trial: Trial) -> None:
            self.begin(dag, outcomes)
            self.expect_pause(trial, dag)
            self.retire(trial, dag)

        return script

    def stays_healthy(self, dag: str, outcomes: str, successes: int) -> Script:
        def script(trial: Trial) -> None:
            self.begin(dag, outcomes)
            self.airflow.wait_for_runs(dag, "success", successes)
            trial.linger()
            self.switch([dag], True)

        return script

    def consumer_breaks(self, trial: Trial) -> None:
        self.begin("consumer", "SF", "asset_triggered")
        self.begin("producer", "S")
        self.expect_pause(trial, "consumer")
        self.retire(trial, "producer", "consumer")

    def new_dag(self, trial: Trial) -> None:
        self.airflow.prescribe("newcomer", "F")
        self.airflow.deploy("newcomer", {"newcomer": {"paused": False}})
        self.expect_pause(trial, "newcomer")
        self.retire(trial, "newcomer")

    def renamed_dag(self, trial: Trial) -> None:
        self.airflow.prescribe("new_name", "SSSF")
        self.airflow.deploy("renamed", {"old_name": {"paused": False}})
        self.run.wait_for_member(*targets("old_name"))
        self.airflow.deploy("renamed", {"new_name": {"paused": False}})
        self.expect_pause(trial, "new_name")
        self.retire(trial, "new_name")

    def deleted_dag(self, _: Trial) -> None:
        self.airflow.prescribe("doomed", "SSSFFS")
        self.airflow.deploy("doomed", {"doomed": {"paused": False}})
        self.airflow.wait_for_runs("doomed", "failed", 2)
        self.airflow.write("doomed", None)
        time.sleep(360)

    def resumed_unfixed(self, trial: Trial) -> None:
        self.begin("unfixed", "SF")
        self.expect_pause(trial, "unfixed")
        trial.forbid("pause", "page")
        self.switch(["unfixed"], False)
        self.expect_pause(trial, "unfixed", time.time())
        self.retire(trial, "unfixed")

    def three_are_fixed(self, trial: Trial) -> None:
        for dag in FIXED:
            self.begin(dag, "SF")
        for dag in FIXED:
            third = self.airflow.wait_for_runs(dag, "failed", 3)
            trial.allow("pause", "page", since=third, subjects=targets(dag))
        trial.wait_for("pause", "page")
        self.begin("billing", "SF")
        self.retire(trial, *FIXED)
        self.expect_pause(trial, "billing")
        self.retire(trial, "billing")

    def restrained(self, dag: str, restrain: Callable[[str], float]) -> Script:
        def script(trial: Trial) -> None:
            self.begin(dag, "SF")
            self.airflow.wait_for_runs(dag, "failed", 2)
            end = restrain(*targets(dag))
            trial.allow("page", since=self.airflow.wait_for_runs(dag, "failed", 3))
            trial.allow("pause", since=end)
            trial.wait_for("pause", "page")
            self.retire(trial, dag)

        return script

    def backfill_fails(self, trial: Trial) -> None:
        self.airflow.prescribe("backfilled", "F", "backfill")
        self.begin("backfilled", "S")
        self.airflow.backfill("backfilled", 6)
        self.airflow.wait_for_runs("backfilled", "failed", 5)
        trial.linger()
        self.switch(["backfilled"], True)

    def manual_runs_fail(self, trial: Trial) -> None:
        self.begin("tried_out", "F", "manual")
        for _number in range(4):
            self.airflow.trigger("tried_out")
        self.airflow.wait_for_runs("tried_out", "failed", 4)
        trial.linger()
        self.switch(["tried_out"], True)

    def manual_success(self, trial: Trial) -> None:
        self.begin("nursed", "SFFFFS")
        self.airflow.wait_for_runs("nursed", "failed", 2)
        self.airflow.trigger("nursed")
        self.airflow.wait_for_runs("nursed", "failed", 4)
        trial.linger()
        self.switch(["nursed"], True)

    def paused_by_a_person(self, trial: Trial) -> None:
        self.begin("attended", "SSF")
        self.airflow.wait_for_runs("attended", "failed", 3)
        self.switch(["attended"], True)
        time.sleep(180)
        self.begin("attended", "S")
        trial.linger()
        self.switch(["attended"], True)

    def bad_deploy(self, _: Trial) -> None:
        self.airflow.write("deployed", "# airflow dag\nimport a_module_that_is_missing\n")
        time.sleep(90)
        self.airflow.deploy("deployed", {"deployed": {"kind": "idle"}})
        time.sleep(420)

    def lasting_import_error(self, trial: Trial) -> None:
        self.airflow.write("unreadable", "# airflow dag\nimport a_module_that_is_missing\n")
        trial.allow("page")
        trial.wait_for("page")
        self.airflow.write("unreadable", None)

    def restarts(self, dag: str, restart: Callable[[], None], after: float) -> Script:
        def script(trial: Trial) -> None:
            self.begin(dag, "S")
            time.sleep(after)
            restart()
            time.sleep(30)
            trial.linger()
            self.switch([dag], True)

        return script

    def shared_database(self, trial: Trial) -> None:
        self.airflow.lab.sql("ALTER DATABASE warehouse ALLOW_CONNECTIONS false", "postgres")
        for dag in WAREHOUSE:
            self.begin(dag, "D")
        third = self.airflow.wait_for_runs(WAREHOUSE[0], "failed", 3)
        trial.allow("pause", since=third - 45)
        # A DAG may page by itself only until the failures are known to have a common cause.
        singles = Window("page", targets(*WAREHOUSE), third - 45, ALLOWED)
        trial.windows.append(singles)
        trial.allow("page", since=third - 45, subjects=["keeps-failing"])
        trial.wait_for("page")
        singles.end = time.time()
        sleep_until(third + 270)
        self.airflow.lab.sql("ALTER DATABASE warehouse ALLOW_CONNECTIONS true", "postgres")
        self.retire(trial, *WAREHOUSE)

    def no_workers(self, trial: Trial) -> None:
        busy = "SELECT 1 FROM task_instance WHERE state IN ('queued', 'running')"
        poll(lambda: not self.airflow.rows(busy), "the workers to be idle")
        self.airflow.signal_workers(signal.SIGSTOP)
        for dag, subject in zip(UNSTAFFED, trial.situation.subjects, strict=True):
            self.airflow.trigger(dag)
            trial.allow("page", subjects=[subject])
        trial.wait_for("page")

    def incidents(self) -> list[Situation]:
        dags = self.dags
        freeze = self.restrained("in_freeze", lambda target: self.run.freeze(target, 4))
        hold = self.restrained("on_hold", lambda target: self.run.hold(target, 300))
        after_hold: dict[Kind, float] = PAUSE | {"pause": 90}
        # A new DAG first has to become a target, and its series are only bounds for 90 s.
        as_new: dict[Kind, float] = {"pause": 480, "page": 480}
        return [
            Situation("a DAG breaks", self.breaks("broken", "SSF"), PAUSE, dags("broken")),
            Situation("a task is killed in every run", self.breaks("killed", "SK"), PAUSE, dags("killed")),
            Situation("every run times out", self.breaks("slow", "ST"), PAUSE, dags("slow", kind="limited")),
            Situation(
                "a DAG that an asset triggers breaks",
                self.consumer_breaks,
                PAUSE,
                dags("consumer", kind="consumer") + dags("producer", kind="producer"),
            ),
            Situation("a new DAG never succeeds", self.new_dag, as_new, targets("newcomer")),
            Situation("a renamed DAG breaks", self.renamed_dag, as_new, targets("old_name", "new_name")),
            Situation("a person resumes a DAG without a fix", self.resumed_unfixed, PAUSE, dags("unfixed")),
            Situation(
                "a DAG breaks after three were fixed", self.three_are_fixed, PAUSE, dags(*FIXED, "billing")
            ),
            Situation("a freeze begins and ends during an incident", freeze, after_hold, dags("in_freeze")),
            Situation("a hold begins and ends during an incident", hold, after_hold, dags("on_hold")),
            Situation(
                "a DAG breaks during restarts", self.breaks("unlucky", "SF"), as_new, dags("unlucky"), phase=2
            ),
        ]

    def look_alikes(self) -> list[Situation]:
        dags, healthy, airflow = self.dags, self.stays_healthy, self.airflow

        def quiet(name: str, script: Script, subjects: Sequence[str], phase: int = 1) -> Situation:
            return Situation(name, script, {}, subjects, True, phase)

        scheduler = self.restarts("steady_0", partial(airflow.restart, "scheduler"), 100)
        api = self.restarts("steady_1", partial(airflow.restart, "api-server"), 190)
        relay = self.restarts("steady_2", self.run.restart_relay, 20)
        for dag, pool in UNSTAFFED.items():
            dags(dag, kind="batch", pool=pool, paused=False)
        stuck = ["airflow/pool/surge", "default-pool-tasks-do-not-start"]
        hang = partial(airflow.lab.children.signal, "scheduler", signal.SIGKILL)
        return [
            quiet("a backfill fails", self.backfill_fails, dags("backfilled", kind="cron")),
            quiet("manual runs fail", self.manual_runs_fail, dags("tried_out")),
            quiet("retries succeed", healthy("retried", "R", 4), dags("retried", retries=1)),
            quiet("every other run fails", healthy("flaky", "FS*", 4), dags("flaky")),
            quiet("two failures, again and again", healthy("shaky", "FFS*", 3), dags("shaky")),
            quiet("a manual run succeeds between failures", self.manual_success, dags("nursed")),
            quiet("a person pauses a failing DAG first", self.paused_by_a_person, dags("attended")),
            quiet("a DAG is deleted after two failures", self.deleted_dag, targets("doomed")),
            limited_elsewhere(self.run, "a DAG's own limit causes a backlog"),
            quiet("a bad deploy is fixed within two minutes", self.bad_deploy, targets("deployed")),
            quiet("the relay restarts", relay, dags("steady_2"), 2),
            quiet("the scheduler restarts", scheduler, dags("steady_0"), 2),
            quiet("the API server restarts", api, dags("steady_1"), 2),
            Situation(
                "a DAG file stays broken",
                self.lasting_import_error,
                {"page": 540},
                ["dag-files-broken"],
                True,
                3,
            ),
            Situation(
                "a shared database fails all DAGs",
                self.shared_database,
                {"pause": ALLOWED, "page": 375},
                [*dags(*WAREHOUSE), "keeps-failing"],
                is_look_alike=True,
                phase=3,
                # A tenth of the DAGs.
                most_actions=16,
            ),
            Situation("a backlog has no workers", self.no_workers, {"page": 480}, stuck, True, 4),
            outage("the scheduler dies", hang, "scheduler-silent", 5),
        ]


def airflow_situations(run: Run, airflow: Airflow) -> list[Situation]:
    situations = Situations(run, airflow)
    return [*situations.incidents(), *pool_situations(run), lock_situation(run), *situations.look_alikes()]
