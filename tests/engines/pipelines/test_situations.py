"""Checks the verdicts of one `quorate scan` on a real Airflow that has a DAG for each situation.

SQL inserts each DAG's past. The real scheduler and real API calls then produce its present, wherever that
takes at most a few minutes. QUORATE_AIRFLOW selects the version.
"""

import dataclasses
import os
import shutil
import unittest
from datetime import UTC, datetime, timedelta

import history
import programs
from airflow_lab import VERSIONS, Dag, Lab, log
from rig import make_directory

VERSION = os.environ.get("QUORATE_AIRFLOW", VERSIONS[0])
SECOND, MINUTE, HOUR, DAY = (timedelta(seconds=seconds) for seconds in (1, 60, 3600, 86_400))
# Every daily DAG was last due two hours ago. With runs of five minutes, its allowance is 20 minutes.
LAST_DUE = datetime.now(UTC).replace(second=0, microsecond=0) - 2 * HOUR
DAILY = f"{LAST_DUE.minute} {LAST_DUE.hour} * * *"
MINUTELY = "* * * * *"
# A minutely DAG with these tags and short runs pages after 65 s.
SHORT = ("quorate:min_allowance=5s", "quorate:min_period=5s")
PAGE_LIMIT = 65 * SECOND
WELL = "S" * 22
STATES = {"S": "success", "F": "failed", "O": "running", "Q": "queued"}


@dataclasses.dataclass
class Situation:
    dag: Dag
    # One character for each period, oldest first: a key of `STATES`, or `.` for no run.
    past: str
    # The allowed statuses, separated by `|`.
    status: str
    # A reason that the verdict must include.
    reason: str | None = None
    # A regular expression that the cause must match.
    cause: str | None = None
    duration: timedelta = 5 * MINUTE
    # The states of manual runs, by the number of days since they were due.
    manual: dict[float, str] = dataclasses.field(default_factory=dict)


def daily(dag_id, task="succeed", **options):
    return Dag(dag_id, DAILY, task, **options)


def minutely(dag_id, task, **options):
    return Dag(dag_id, MINUTELY, task, **{"tags": SHORT} | options)


def on_event(dag_id, task="succeed", **options):
    return Dag(dag_id, None, task, consumes=f"{dag_id}_input", **options)


FAR_FUTURE = datetime(2099, 1, 1, tzinfo=UTC)
BASH_ERROR = "exit code 7|disk quota exceeded"
IMPORT_ERROR = "missing_warehouse_client"

# Real scheduled runs decide these verdicts.
LIVE = [
    Situation(
        minutely("every_run_fails", "fail"), WELL, "page", "overdue", "ValueError: no rows for every_run"
    ),
    Situation(minutely("every_bash_run_fails", "fail_in_bash"), WELL, "page", "overdue", BASH_ERROR),
    Situation(minutely("failure_limit", "fail", failure_limit=2, tags=()), WELL, "page", "failure_limit"),
    Situation(minutely("task_hangs", "hang", max_active_runs=2), WELL, "page", "overdue"),
    Situation(minutely("hung_run_blocks_later_ones", "hang", max_active_runs=1), WELL, "page", "overdue"),
    Situation(minutely("missing_pool", "succeed", pool="absent"), WELL, "page", "overdue", "absent"),
    Situation(minutely("succeeds_on_retry", "fail_first_try", tags=()), WELL, "well"),
    Situation(minutely("skips_on_purpose", "skip", tags=()), WELL, "well"),
    Situation(minutely("last_task_hides_failure", "fail", hides_failure=True, tags=()), WELL, "well"),
]
# Their file stops loading before the scan.
NOT_LOADING = [
    Situation(
        minutely("import_error_for_long", "empty"), WELL + "." * 10, "page", "not_loading", IMPORT_ERROR
    ),
    Situation(daily("import_error_just_now"), WELL, "warning", "not_loading", IMPORT_ERROR),
]
# `act` does something to each of these.
ACTED_ON = [
    Situation(daily("fixed_and_run_by_hand"), WELL + "FFFF", "well"),
    Situation(
        daily("cleared_twice_and_fails", "fail"), WELL + "F", "warning", "failed", "ValueError: no rows"
    ),
    Situation(daily("failures_marked_successful"), WELL + "FFF", "well|warning"),
    Situation(daily("old_days_reprocessed_and_fail", "fail"), WELL, "well"),
    Situation(daily("backfill_fails_again", "fail"), WELL + "FFFF", "page", "overdue"),
    Situation(daily("old_successes_cleared"), WELL, "well"),
    Situation(daily("manual_runs_fail", "fail"), WELL, "well"),
    Situation(daily("paused_while_failing"), WELL + "FFFF", "warning", "failed"),
    Situation(daily("paused_during_a_run", "hang"), WELL + "O", "well"),
    Situation(on_event("event_run_failed_then_repaired"), WELL + "F..", "well"),
    Situation(Dag("only_run_by_hand", None, "fail"), "", "manual"),
    Situation(Dag("parent", produces="event_run_just_failed_input", triggers="child"), "", "manual"),
    # Airflow 2 records a run that another DAG triggered as manual.
    Situation(Dag("child", None, "fail"), "", "manual" if VERSION.startswith("2.") else "warning"),
    Situation(on_event("event_run_just_failed", "fail"), WELL, "warning", "failed", "ValueError: no rows"),
]
# Its runs are still being created during the scan.
CATCHING_UP = Situation(
    daily("catching_up", "empty", catchup=True, max_active_runs=1, start=LAST_DUE - 900 * DAY), "", "well"
)
# The scheduler keeps moving its next due time forward, and creates no run.
BLOCKED = Situation(
    daily("hung_manual_run_blocks_schedule", "hang", max_active_runs=1),
    WELL + "...",
    "page",
    "overdue",
    manual={2.5: "running"},
)
BACKDATED = [
    Situation(daily("healthy"), WELL, "well"),
    Situation(daily("failed_once"), WELL + "F", "warning", "failed"),
    Situation(daily("failed_for_four_days"), WELL + "FFFF", "page", "overdue"),
    Situation(daily("failed_for_months"), WELL + "F" * 150, "page", "overdue"),
    Situation(
        daily("manual_successes_between_failures"),
        WELL + "FFFF",
        "page",
        "overdue",
        manual=dict.fromkeys([2.5, 1.5, 0.5, -0.05], "success"),
    ),
    Situation(daily("two_failures_and_a_success"), "FFS" * 25, "warning", "flaky"),
    Situation(daily("catch_up_cancelled"), WELL + "FFFS", "well"),
    Situation(daily("oldest_days_of_catch_up_failed"), "FFFSSSSS", "well|warning"),
    Situation(daily("breaks_again_a_week_later"), WELL + "FFFF" + "S" * 7 + "FF", "page", "overdue"),
    Situation(daily("old_run_hangs", "hang"), WELL + "O" + "S" * 30, "warning", "stuck"),
    Situation(
        daily("queued_for_three_days", "hang", max_active_runs=1),
        WELL + "Q...",
        "page",
        "overdue",
        manual={3.5: "running"},
    ),
    Situation(daily("run_exceeds_allowance", "hang"), WELL + "O", "warning", "late"),
    Situation(daily("sensor_waits_as_usual", "hang"), WELL + "O", "well", duration=3 * HOUR),
    Situation(daily("schedule_skips_days"), "SSSSS.." * 4 + "S", "well"),
    Situation(daily("runs_fall_into_a_pause", is_paused=True), WELL + "." * 8, "well"),
    Situation(daily("mistyped_start_date", start=FAR_FUTURE), WELL + "." * 5, "warning", "idle"),
    Situation(on_event("mistyped_asset"), WELL + "." * 5, "warning", "idle"),
    Situation(
        on_event("mistyped_asset_with_every", tags=["quorate:every=2d"]), WELL + "...", "page", "no_success"
    ),
    Situation(on_event("event_run_failed_and_none_follows"), WELL + "F..", "page", "overdue"),
    Situation(
        daily("lags_past_deadline", "hang", tags=["quorate:deadline=1h"]),
        WELL + "O",
        "page",
        "past_deadline",
        duration=3 * HOUR,
    ),
    Situation(
        Dag("run_by_hand_with_every", tags=["quorate:every=1d"]),
        "",
        "page",
        "no_success",
        manual={2: "success"},
    ),
    Situation(daily("ignored", tags=["quorate:ignore"]), WELL + "FFFF", "ignored"),
]
SITUATIONS = [*LIVE, *NOT_LOADING, *ACTED_ON, CATCHING_UP, BLOCKED, *BACKDATED]
# Its last run was three hours ago, when the scheduler is made to have stopped.
WAITS_FOR_SCHEDULER = Situation(minutely("waits_for_scheduler", "empty", catchup=True), WELL + "." * 180, "")


def insert_past(lab, situation):
    dag = situation.dag
    period, newest, duration = DAY, LAST_DUE, situation.duration
    if dag.schedule == MINUTELY:
        period, newest, duration = MINUTE, datetime.now(UTC).replace(second=0, microsecond=0) - MINUTE, SECOND
    kind = "event" if dag.consumes else "scheduled"
    runs = [
        history.PastRun(dag.id, kind, newest - age * period, period, STATES[letter], duration)
        for age, letter in enumerate(reversed(situation.past))
        if letter != "."
    ]
    if runs and dag.schedule and dag.start != FAR_FUTURE:
        history.set_next_due(lab, dag.id, runs[0].due + period, period)
    for days, state in situation.manual.items():
        runs.append(history.PastRun(dag.id, "manual", newest - days * DAY, period, state, duration))
    if runs:
        history.insert_runs(lab, runs)


def run_ids(lab, dag_id):
    """Returns the IDs of a DAG's runs, newest first."""
    return lab.sql(f"SELECT run_id FROM dag_run WHERE dag_id = '{dag_id}' ORDER BY id DESC").split()


def wait_for_runs(lab, *dag_ids):
    """Waits until each DAG has a run that was not inserted by SQL or has changed since, and no open one."""
    for dag_id in dag_ids:
        query = f"""
            SELECT bool_and(state IN ('success', 'failed')) AND max(end_date) > now() - interval '1 hour'
            FROM dag_run WHERE dag_id = '{dag_id}'
        """
        lab.wait_until(lambda query=query: lab.sql(query) == "t", f"the runs of {dag_id}")


def backfill_failed_runs(lab, dag_id):
    """Repeats the four newest runs, and backdates that, because a new queueing restarts the clock."""
    last = LAST_DUE - DAY if lab.is_airflow_2 else LAST_DUE
    # The scheduler of Airflow 2 could start the cleared runs before the backfill takes them over.
    lab.set_paused(dag_id, lab.is_airflow_2)
    lab.backfill(dag_id, last - 3 * DAY, last)
    lab.set_paused(dag_id, False)
    repeated = f"dag_id = '{dag_id}' AND run_type = 'backfill' AND end_date > now() - interval '1 hour'"
    count = f"SELECT count(*) FROM dag_run WHERE {repeated} AND state = 'failed'"
    lab.wait_until(lambda: lab.sql(count) == "4", "the backfill to fail")
    later = "data_interval_end + interval '30 minutes'"
    lab.sql(
        f"UPDATE dag_run SET queued_at = {later}, start_date = {later}, end_date = {later} WHERE {repeated}"
    )


def act(lab):
    triggered = ["fixed_and_run_by_hand", "manual_runs_fail", "event_run_failed_then_repaired"]
    triggered += ["only_run_by_hand", "parent"]
    for dag_id in [*triggered, "manual_runs_fail"]:
        lab.trigger(dag_id)
    for run_id in run_ids(lab, "failures_marked_successful")[:3]:
        lab.mark("failures_marked_successful", run_id, "success")
    cleared = ["old_days_reprocessed_and_fail", "old_successes_cleared"]
    for dag_id in cleared:
        for run_id in run_ids(lab, dag_id)[5:8]:
            lab.clear(dag_id, run_id)
    for dag_id in ("paused_while_failing", "paused_during_a_run"):
        lab.set_paused(dag_id, True)
    for _ in range(2):
        lab.clear("cleared_twice_and_fails", run_ids(lab, "cleared_twice_and_fails")[0])
        wait_for_runs(lab, "cleared_twice_and_fails")
    backfill_failed_runs(lab, "backfill_fails_again")
    wait_for_runs(lab, *triggered, *cleared, "child", "event_run_just_failed")


def wait_for_live_situations(lab):
    """Waits until every live DAG has reached the page limit, and Airflow has paused the one with a limit."""
    dag_ids = ", ".join(f"'{situation.dag.id}'" for situation in LIVE)
    query = f"""
        SELECT count(DISTINCT dag_id) FROM dag_run WHERE dag_id IN ({dag_ids}) AND creating_job_id IS NOT NULL
            AND start_date < now() - interval '{PAGE_LIMIT}'
    """
    lab.wait_until(lambda: lab.sql(query) == str(len(LIVE)), "the page limit")
    is_paused = "SELECT is_paused FROM dag WHERE dag_id = 'failure_limit'"
    lab.wait_until(lambda: lab.sql(is_paused) == "t", "Airflow to pause a DAG")


def write_paused(lab, name, situations):
    lab.write_dags(name, [dataclasses.replace(situation.dag, is_paused=True) for situation in situations])


def set_up(lab):
    # The DAGs start paused, so that the scheduler creates no run before the past is inserted.
    write_paused(lab, "situations", [s for s in [*SITUATIONS, WAITS_FOR_SCHEDULER] if s not in NOT_LOADING])
    write_paused(lab, "broken", NOT_LOADING)
    lab.start()
    lab.break_file("broken")
    lab.wait_until(lambda: lab.sql("SELECT 1 FROM import_error"), "the import error")
    for situation in SITUATIONS:
        insert_past(lab, situation)
    # Parsing a DAG makes Airflow derive its next run and its free slots from the inserted runs.
    inserted = lab.sql("SELECT now()")
    is_parsed = f"SELECT last_parsed_time > '{inserted}'::timestamptz + interval '5 s' FROM dag"
    lab.wait_until(lambda: lab.sql(f"{is_parsed} WHERE dag_id = '{BLOCKED.dag.id}'") == "t", "the next parse")
    resumed = ", ".join(f"'{situation.dag.id}'" for situation in SITUATIONS if not situation.dag.is_paused)
    lab.sql(f"UPDATE dag SET is_paused = false WHERE dag_id IN ({resumed})")
    act(lab)
    wait_for_live_situations(lab)


def stop_scheduler_three_hours_ago(lab):
    lab.kill_component("scheduler")
    lab.sql("UPDATE job SET latest_heartbeat = now() - interval '3 hours' WHERE job_type = 'SchedulerJob'")
    insert_past(lab, WAITS_FOR_SCHEDULER)
    lab.set_paused(WAITS_FOR_SCHEDULER.dag.id, False)
    lab.wait_until(lambda: lab.scheduler_status() == "unhealthy", "Airflow to report the scheduler as down")


class Situations(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = make_directory("situations")
        log(f"logs are in {directory} until the scans have finished")
        settings = {
            # Each hung task takes a slot.
            "CORE__PARALLELISM": 20,
            f"{'SCHEDULER' if VERSION.startswith('2.') else 'DAG_PROCESSOR'}__MIN_FILE_PROCESS_INTERVAL": 10,
        }
        with Lab(VERSION, directory, settings=settings) as lab:
            set_up(lab)
            cls.url = lab.url
            cls.scan = programs.scan(*lab.viewer_flags())
            cls.run_counts = {s.dag.id: len(run_ids(lab, s.dag.id)) for s in (CATCHING_UP, BLOCKED)}
            cls.queued = lab.sql("SELECT dag_id FROM dag_run WHERE state = 'queued'").split()
            stop_scheduler_three_hours_ago(lab)
            cls.scan_without_scheduler = programs.scan(*lab.viewer_flags())
            lab.password_file.write_text("wrong")
            cls.refused = programs.attempt_scan(*lab.viewer_flags())
        shutil.rmtree(directory)

    def test_each_situation_gets_its_verdict(self):
        for situation in SITUATIONS:
            with self.subTest(situation.dag.id):
                event = self.scan.pipelines[situation.dag.id]
                self.assertIn(event["status"], situation.status.split("|"), event)
                if situation.reason:
                    self.assertIn(situation.reason, event["reasons"], event)

    def test_the_cause_is_the_last_error_line_or_what_blocks_the_run(self):
        for situation in SITUATIONS:
            if situation.cause:
                with self.subTest(situation.dag.id):
                    self.assertRegex(self.scan.pipelines[situation.dag.id]["cause"] or "", situation.cause)

    def test_the_scheduler_produced_the_intended_situations(self):
        self.assertIn(self.run_counts[CATCHING_UP.dag.id], range(3, 860))
        self.assertEqual(self.run_counts[BLOCKED.dag.id], len(WELL) + 1)
        self.assertIn("queued_for_three_days", self.queued)

    def test_an_old_failure_is_reported_with_its_true_start(self):
        for dag_id, failures in (("failed_for_four_days", 4), ("failed_for_months", 150)):
            with self.subTest(dag_id):
                since = datetime.fromtimestamp(self.scan.pipelines[dag_id]["since_ms"] / 1000, UTC)
                first_due = LAST_DUE - (failures - 1) * DAY
                self.assertTrue(first_due <= since <= first_due + 5 * MINUTE, f"{since}, due at {first_due}")

    def test_a_broken_pipeline_has_its_owner_and_a_link(self):
        event = self.scan.pipelines["every_run_fails"]
        self.assertEqual(event["owners"], ["data-team"])
        self.assertTrue(event["url"].startswith(f"{self.url}/dags/every_run_fails"), event["url"])

    def test_paused_pipelines_are_reported_as_paused(self):
        paused = {dag_id for dag_id, event in self.scan.pipelines.items() if event["is_paused"]}
        by_a_person = {"paused_while_failing", "paused_during_a_run", "runs_fall_into_a_pause"}
        self.assertEqual(paused, by_a_person | {"failure_limit", WAITS_FOR_SCHEDULER.dag.id})

    def test_a_running_scheduler_is_not_a_problem(self):
        self.assertEqual(self.scan.engine_problems, [])
        self.assertEqual(self.scan.exit_code, programs.EXIT_UNWELL)

    def test_a_stopped_scheduler_pages_once_and_not_for_the_pipelines_that_wait(self):
        scan = self.scan_without_scheduler
        self.assertEqual([problem["status"] for problem in scan.engine_problems], ["page"])
        self.assertIn("scheduler", scan.engine_problems[0]["summary"].lower())
        self.assertNotEqual(scan.pipelines[WAITS_FOR_SCHEDULER.dag.id]["status"], "page")
        self.assertEqual(scan.pipelines["failed_for_four_days"]["status"], "page")

    def test_a_wrong_password_has_its_own_exit_code(self):
        self.assertEqual(self.refused.returncode, programs.EXIT_REFUSED_LOGIN, self.refused.stderr)
