"""Tests `quorate scan` and `quorate watch` against a real Prefect. Each class starts its own server.

`Quick` takes under two minutes. QUORATE_TEST_PORT is the first of the 21 ports that the tests use.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import time
import unittest
import uuid
from datetime import UTC, datetime

import harness
import programs
from engine_lab import Pipeline
from prefect_lab import format_time
from prefect_proxy import Proxy
from rig import fetch, wait_until

PORT = int(os.environ.get("QUORATE_TEST_PORT", harness.DEFAULT_PORT))
HOUR, DAY = 3600, 86_400
HEALTHY = ["COMPLETED"] * 5
BROKEN = HEALTHY + ["FAILED"] * 3


def iso(seconds):
    return datetime.fromtimestamp(seconds, UTC).isoformat()


class PrefectTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.lab = cls.enterClassContext(harness.open_lab("prefect", PORT))
        cls.lab.create_pool("live")

    def setUp(self):
        self.flags = harness.engine_flags(self.lab)

    def tearDown(self):
        self.lab.kill("worker-live")
        with self.lab.worker_lock, self.lab.database() as database:
            database.execute("PRAGMA foreign_keys = ON")
            for table in ("flow_run", "deployment", "flow", "automation"):
                database.execute(f"DELETE FROM {table}")
        self.lab.ids.clear()

    def deploy(self, name, states=HEALTHY, period=HOUR, age=300, **fields):
        """Creates a deployment whose last run was due `age` seconds ago. Returns the IDs of its runs."""
        last_due = int(time.time()) - age
        schedules = [{"schedule": {"interval": period, "anchor_date": iso(last_due)}}]
        self.lab.deploy(Pipeline(name), **{"schedules": schedules} | fields)
        return self.lab.add_history(name, states, period, last_due)

    def deploy_due(self, name, behaviour="succeed", count=1, period=HOUR, **fields):
        """Creates a deployment for which Prefect has scheduled `count` runs that are due."""
        first = int(time.time()) - (count - 1) * period
        schedules = [{"schedule": {"interval": period, "anchor_date": iso(first)}}]
        self.lab.deploy(Pipeline(name, behaviour=behaviour), schedules=schedules, **fields)
        self.lab.add_history(name, HEALTHY, period, first - period)
        for start in range(first, first + count * period, 50 * period):
            body = {"start_time": iso(start), "min_runs": 50}
            self.lab.call("POST", f"deployments/{self.lab.ids[name]}/schedule", body)
        # The scheduler creates each run before it is due.
        self.sql("UPDATE flow_run SET created = min(created, expected_start_time)")
        return first

    def wait_for_end(self, *names):
        wait_until(lambda: all(self.lab.runs(name)[-1].state != "open" for name in names), "runs to end", 300)

    def sql(self, statement, *values):
        with self.lab.database() as database:
            return database.execute(statement, values).fetchall()

    def scan(self):
        """Returns the pipelines by the name of their flow."""
        return {one["name"].removesuffix("/prod"): one for one in harness.scan(self.flags).pipelines.values()}

    def assert_statuses(self, **expected):
        pipelines = self.scan()
        self.assertEqual({name: one["status"] for name, one in pipelines.items()}, expected, pipelines)
        return pipelines

    def held_runs(self, probe, name):
        return {run["id"]: run for run in harness.poll(probe)[self.lab.ids[name]]["records"]["runs"]}

    def watch(self):
        # Each watcher starts without state.
        directory = self.lab.directory / self.id()
        directory.mkdir()
        watcher = self.enterContext(harness.Watcher(self.flags, directory, PORT + harness.LAB_PORTS))
        watcher.start()
        return watcher

    def wait_for_incidents(self, watcher, seconds=120, **expected):
        def levels():
            return {one["name"].removesuffix("/prod"): one["level"] for one in watcher.incidents()}

        deadline = time.monotonic() + seconds
        while levels() != expected and time.monotonic() < deadline:
            time.sleep(1)
        self.assertEqual(levels(), expected, watcher.incidents()[:3])

    def proxy(self, path=""):
        proxy = self.enterContext(Proxy(PORT + 1, PORT))
        self.flags = ["--engine", "prefect", "--url", proxy.url + path]
        return proxy

    def secret(self, text):
        path = self.lab.directory / str(uuid.uuid4())
        path.touch(0o600)
        path.write_text(text)
        return str(path)


class Quick(PrefectTest):
    def test_a_real_worker_runs_flows(self):
        self.lab.start_worker()
        self.deploy_due("fine", work_pool_name="live")
        self.deploy_due("raises", "fail", work_pool_name="live")
        self.deploy_due("unloadable", work_pool_name="live", entrypoint="missing.py:work")
        self.wait_for_end("fine", "raises", "unloadable")
        pipelines = self.assert_statuses(fine="well", raises="warning", unloadable="warning")
        self.assertEqual(pipelines["raises"]["id"], self.lab.ids["raises"])
        self.assertIn("ValueError: no rows for orders", pipelines["raises"]["cause"])
        run = self.lab.runs("raises")[-1].id
        self.assertEqual(pipelines["raises"]["url"], f"{self.lab.url}/runs/flow-run/{run}")

    def test_each_deployment_called_prod_has_its_own_page_which_ends(self):
        self.deploy("customers")
        self.deploy("invoices", BROKEN)
        watcher = self.watch()
        self.wait_for_incidents(watcher, invoices="page")
        self.assertIn("invoices/prod", watcher.incidents()[0]["title"])
        self.assertRegex(fetch(f"{watcher.url}/metrics"), r'pipeline_status{.*"invoices/prod".*} 2')
        self.deploy("orders", BROKEN)
        self.lab.retry_last_failure("invoices", "succeed")
        self.wait_for_incidents(watcher, orders="page")

    def test_the_url_of_the_api_works_too(self):
        self.deploy("orders", BROKEN)
        for path in ("/", "/api", "/api/"):
            self.flags[-1] = self.lab.url + path
            self.assertNotIn("/api", self.assert_statuses(orders="page")["orders"]["url"])

    def test_work_without_a_schedule_is_counted(self):
        for name in ("one", "two"):
            self.lab.deploy(Pipeline(name), schedules=[])
        self.lab.run_by_hand("one", "fail")
        self.wait_for_end("one")
        self.assert_statuses(one="manual", two="manual")
        # A script that calls a flow creates a run without a deployment.
        flow = self.lab.call("POST", "flows/", {"name": "script"})["id"]
        for _ in range(3):
            self.lab.call("POST", "flow_runs/", {"flow_id": flow, "state": {"type": "FAILED"}})
        result = harness.scan(self.flags)
        self.assertEqual(result.exit_code, programs.EXIT_WELL)
        self.assertIn(3, [work["count"] for work in result.summary["unscheduled"]], result.summary)


class Records(PrefectTest):
    def test_both_kinds_of_pause(self):
        def schedules(*active):
            schedule = {"interval": HOUR, "anchor_date": iso(int(time.time()) - 300)}
            return [{"schedule": schedule, "active": one} for one in active]

        self.deploy("flag", BROKEN, paused=True)
        self.deploy("inactive", BROKEN, schedules=schedules(False, False))
        self.deploy("partly", BROKEN, schedules=schedules(False, True))
        self.deploy("shelved", age=30 * DAY, schedules=schedules(False))
        pipelines = self.assert_statuses(flag="warning", inactive="warning", partly="page", shelved="well")
        self.assertEqual({name for name, one in pipelines.items() if not one["is_paused"]}, {"partly"})

    def test_states(self):
        self.deploy_due("states", count=8, work_pool_name="live")
        runs = [run.id for run in self.lab.runs("states")[-8:]]
        self.lab.call(
            "PATCH", f"flow_runs/{runs[0]}", {"empirical_policy": {"retries": 1, "retry_delay": 900}}
        )
        cases = [
            (["RUNNING", "FAILED"], "open"),
            (["CANCELLED"], "missed"),
            (["RUNNING", "CANCELLED"], "failed"),
            (["PENDING", "CRASHED"], "failed"),
            (["RUNNING", "FAILED:TimedOut"], "failed"),
            (["RUNNING", "PAUSED:Suspended"], "open"),
            (["RUNNING", "CANCELLING"], "open"),
            (["RUNNING", "COMPLETED:Skipped"], "succeeded"),
        ]
        for run, (states, _) in zip(runs, cases, strict=True):
            for kind, _, name in (state.partition(":") for state in states):
                self.lab.set_state(run, kind, name=name or None)
        # Versions before 3.6.14 left `end_time` empty if a run crashed before it started.
        self.sql("UPDATE flow_run SET start_time = NULL, end_time = NULL WHERE id = ?", runs[3])
        with harness.follow(self.flags) as probe:
            held = self.held_runs(probe, "states")
        self.assertEqual([held[run]["state"] for run in runs], [state for _, state in cases])
        self.assertEqual(held[runs[3]]["ended"], self.lab.runs("states")[-5].ended)
        self.assertLessEqual(held.keys(), {run.id for run in self.lab.runs("states")})

    def test_polls_show_a_retry_of_an_old_run(self):
        run = self.deploy("old", [*HEALTHY, "FAILED"], DAY, age=20 * HOUR)[-1]
        with harness.follow(self.flags) as probe:
            self.assertEqual(self.held_runs(probe, "old")[run]["state"], "failed")
            retried_at = harness.now_ms()
            self.lab.retry_last_failure("old", "hang")
            wait_until(lambda: self.sql("SELECT 1 FROM flow_run WHERE state_type = 'RUNNING'"), "the retry")
            held = self.held_runs(probe, "old")[run]
            self.assertEqual(held["state"], "open")
            # The first attempt took 1 s, which still counts.
            self.assertGreaterEqual(held["queued"], retried_at - 1001)
            self.lab.end_open_runs("old", "succeed")
            held = self.held_runs(probe, "old")[run]
            self.assertEqual(held["state"], "succeeded")
            self.assertGreaterEqual(held["queued"], retried_at - 1000)

    def test_a_retry_by_a_person_is_a_new_queueing(self):
        run = self.deploy("old", [*HEALTHY, "FAILED"], DAY, age=20 * HOUR, work_pool_name="live")[-1]
        self.sql("UPDATE flow_run SET parameters = ?", json.dumps({"behaviour": "fail"}))
        with harness.follow(self.flags) as probe:
            harness.poll(probe)
            retried_at = harness.now_ms()
            self.lab.retry_last_failure("old", "fail")
            with self.subTest("it waits for a worker"):
                self.assertEqual(self.held_runs(probe, "old")[run]["state"], "open")
            self.lab.start_worker()
            self.wait_for_end("old")
            self.assertGreaterEqual(self.held_runs(probe, "old")[run]["queued"], retried_at - 1000)

    def test_a_run_that_is_rescheduled_again_and_again_pages(self):
        first = self.deploy_due("evicted", count=4, work_pool_name="live")
        for run in self.lab.runs("evicted")[-4:]:
            for _ in range(4):
                self.lab.set_state(run.id, "PENDING")
                self.lab.set_state(run.id, "RUNNING")
                # `prefect flow-run execute` proposes this on SIGTERM, if it is set to reschedule.
                self.assertTrue(self.lab.set_state(run.id, "SCHEDULED", name="AwaitingRetry"))
        self.assertEqual(self.assert_statuses(evicted="page")["evicted"]["since_ms"], first * 1000)

    def test_a_future_run_ends_a_page_only_if_it_has_run(self):
        future = "SELECT id FROM flow_run WHERE deployment_id = ? AND state_type = 'SCHEDULED'"
        runs = {}
        for name in ("early", "marked"):
            self.deploy(name, BROKEN, DAY, age=2 * HOUR)
            self.lab.call("POST", f"deployments/{self.lab.ids[name]}/schedule", {})
            runs[name] = self.sql(f"{future} ORDER BY expected_start_time", self.lab.ids[name])[0]["id"]
        watcher = self.watch()
        self.wait_for_incidents(watcher, early="page", marked="page")
        self.lab.set_state(runs["marked"], "COMPLETED", force=True)
        self.lab.set_state(runs["early"], "SCHEDULED", force=True)
        self.wait_for_incidents(watcher, marked="page")
        self.assert_statuses(early="well", marked="page")

    def test_the_time_of_a_run_that_was_started_early_is_not_missed(self):
        run = self.deploy("early", period=DAY, age=20 * HOUR)[-1]
        started = format_time(time.time() - 30 * HOUR)
        self.sql("UPDATE flow_run SET start_time = ?, end_time = ? WHERE id = ?", started, started, run)
        self.lab.call("POST", f"deployments/{self.lab.ids['early']}/schedule", {})
        self.assert_statuses(early="well")

    def test_a_page_names_the_work_queue_that_is_paused(self):
        self.lab.start_worker()
        wait_until(lambda: self.lab.call("GET", "work_pools/live")["status"] == "READY", "the worker", 300)
        self.lab.call("POST", "work_pools/live/queues", {"name": "bulk", "is_paused": True})
        self.deploy_due("orders", count=4, work_pool_name="live", work_queue_name="bulk")
        self.assertIn("the work queue bulk is paused", self.assert_statuses(orders="page")["orders"]["cause"])

    def test_a_page_ends_when_a_pause_has_deleted_the_late_runs(self):
        self.deploy_due("orders", count=4, work_pool_name="live")
        watcher = self.watch()
        self.wait_for_incidents(watcher, orders="page")
        self.lab.set_paused("orders", True)
        self.lab.set_paused("orders", False)
        self.lab.start_worker()
        self.lab.run_by_hand("orders", "succeed")
        self.wait_for_incidents(watcher)

    def test_a_page_ends_when_a_person_marks_the_run_as_completed(self):
        run = self.deploy("marked", BROKEN, age=1800)[-1]
        watcher = self.watch()
        self.wait_for_incidents(watcher, marked="page")
        # The run keeps its `end_time`, so no filter on a time shows the change.
        self.lab.set_state(run, "COMPLETED", force=True)
        self.wait_for_incidents(watcher)

    def test_automations_and_parent_flows_start_automatic_runs(self):
        for name in ("triggered", "waiting", "child"):
            self.lab.deploy(Pipeline(name, behaviour="fail"), schedules=[])
        for name in ("triggered", "waiting"):
            trigger = {"type": "event", "posture": "Reactive", "threshold": 1, "expect": [f"start.{name}"]}
            action = {"type": "run-deployment", "source": "selected", "deployment_id": self.lab.ids[name]}
            self.lab.call("POST", "automations/", {"name": name, "trigger": trigger, "actions": [action]})

        def send_event():
            event = {"event": "start.triggered", "resource": {"prefect.resource.id": "test"}}
            self.lab.call("POST", "events", [event | {"id": str(uuid.uuid4()), "occurred": iso(time.time())}])
            return self.lab.runs("triggered")

        wait_until(send_event, "the automation to start a run")
        # `run_deployment` links the new run to a task run of the calling flow.
        task = {"flow_run_id": self.deploy("parent")[-1], "task_key": "child", "dynamic_key": "0"}
        body = {"parent_task_run_id": self.lab.call("POST", "task_runs/", task)["id"]}
        self.lab.call("POST", f"deployments/{self.lab.ids['child']}/create_flow_run", body)
        self.wait_for_end("triggered", "child")
        # A deployment that only automations start is judged from their first run, as docs/readers.md states.
        self.assert_statuses(triggered="warning", waiting="manual", child="warning", parent="well")

    def test_a_backlog_of_several_pages_has_its_true_start(self):
        first = self.deploy_due("backlog", count=450, work_pool_name="live")
        pipeline = self.assert_statuses(backlog="page")["backlog"]
        self.assertEqual(pipeline["since_ms"], first * 1000)
        self.assertRegex(pipeline["cause"], "worker")

    def test_manual_runs_and_busy_neighbours_hide_nothing(self):
        self.deploy("buried", BROKEN, DAY, age=HOUR)
        self.deploy("monthly", BROKEN, 30 * DAY, age=20 * DAY)
        self.deploy("busy", ["COMPLETED"] * 3000, 600, age=5)
        self.deploy("donor", ["FAILED"] * 450, 1, schedules=[])
        move = (
            "UPDATE flow_run SET auto_scheduled = 0, tags = '[]', deployment_id = ? WHERE deployment_id = ?"
        )
        self.sql(move, self.lab.ids["buried"], self.lab.ids["donor"])
        self.lab.delete("donor")
        statuses = {name: pipeline["status"] for name, pipeline in self.scan().items()}
        self.assertIn(statuses.pop("buried"), ("page", "unknown"))
        self.assertEqual(statuses, {"monthly": "page", "busy": "well"})

    def test_schedules_that_are_rare_or_over_are_well(self):
        once = datetime.fromtimestamp(time.time() - 3 * DAY, UTC).strftime("%Y%m%dT%H%M%S")
        rule = {"rrule": f"DTSTART:{once}\nRRULE:FREQ=HOURLY;COUNT=5"}
        self.deploy("over", age=3 * DAY - 4 * HOUR, schedules=[{"schedule": rule}])
        # Prefect creates runs only 100 days ahead.
        self.deploy("yearly", [], 365 * DAY, age=30 * DAY)
        self.sql("UPDATE deployment SET created = ?", format_time(time.time() - 20 * DAY))
        self.assert_statuses(over="well", yearly="well")

    def test_a_schedule_out_of_season_is_well_while_the_scheduler_plans_other_runs(self):
        month = (datetime.now(UTC).month + 5) % 12 + 1
        self.deploy("rrule", age=DAY, schedules=[{"schedule": {"rrule": f"FREQ=HOURLY;BYMONTH={month}"}}])
        cron = {"cron": f"0 * 1-7 {month} 1", "day_or": False}
        self.deploy("cron", age=DAY, schedules=[{"schedule": cron}])
        self.sql("UPDATE deployment_schedule SET updated = created")
        self.deploy("other")
        wait_until(lambda: self.sql("SELECT 1 FROM flow_run WHERE state_type = 'SCHEDULED'"), "planned runs")
        self.assert_statuses(rrule="well", cron="well", other="well")

    def test_a_resume_before_the_first_read_owes_nothing(self):
        self.deploy("resumed", age=3 * DAY + 300, paused=True)
        self.lab.set_paused("resumed", False)
        self.assert_statuses(resumed="well")

    def test_a_page_survives_a_deploy(self):
        first = self.deploy_due("orders", count=4, work_pool_name="live")
        watcher = self.watch()
        self.wait_for_incidents(watcher, orders="page")
        # This replaces the schedule and the runs that are not due yet.
        self.lab.deploy(Pipeline("orders", DAY), work_pool_name="live")
        self.deploy("marker", BROKEN)
        self.wait_for_incidents(watcher, orders="page", marker="page")
        self.assertEqual(self.scan()["orders"]["since_ms"], first * 1000)

    def test_a_dead_run_that_holds_a_slot_warns_with_a_command_that_frees_it(self):
        self.lab.call("PATCH", "work_pools/live", {"concurrency_limit": 1})
        self.addCleanup(self.lab.call, "PATCH", "work_pools/live", {"concurrency_limit": None})
        self.lab.start_worker()
        self.deploy("lost", work_pool_name="live")
        self.lab.run_by_hand("lost", "hang")
        running = "SELECT id, infrastructure_pid FROM flow_run WHERE state_type = 'RUNNING'"
        [[run, process]] = wait_until(lambda: self.sql(running), "the run to start", 300)
        self.deploy_due("blocked", work_pool_name="live")
        past = format_time(time.time() - HOUR)
        self.sql("UPDATE flow_run SET start_time = ?1, state_timestamp = ?1 WHERE id = ?2", past, run)
        self.sql(
            "UPDATE flow_run_state SET timestamp = ? WHERE flow_run_id = ? AND type = 'RUNNING'", past, run
        )
        # A run outlives its worker, and continues to send heartbeats.
        with contextlib.ExitStack() as stack, self.subTest("a run that is alive"):
            stack.callback(os.kill, int(process), signal.SIGKILL)
            self.lab.children.signal("worker-live", signal.SIGKILL)
            wait_until(lambda: self.sql("SELECT 1 FROM worker WHERE status = 'OFFLINE'"), "the worker's loss")
            self.assertNotIn(run, str(harness.scan(self.flags).engine_problems))
        self.lab.kill("worker-live")
        self.lab.start_worker()
        # Backdating the heartbeats saves waiting until several have been missed.
        for table in ("events", "event_resources"):
            self.sql(f"UPDATE {table} SET occurred = ?", past)
        [problem] = harness.scan(self.flags).engine_problems
        self.assertEqual(problem["status"], "warning")
        command = shlex.split(re.findall(rf"prefect [a-z -]+ {run}", problem["summary"])[0])
        subprocess.run(command, env=self.lab.environment, input="y\n", text=True, check=True)
        self.wait_for_end("blocked")
        self.assertEqual(harness.scan(self.flags).engine_problems, [])


class Pools(PrefectTest):
    def add_late_runs(self, name, count, **fields):
        self.deploy(name, ["SCHEDULED"] * count, 1, schedules=[], **fields)
        late = """UPDATE flow_run SET state_name = 'Late', run_count = 0, start_time = NULL, end_time = NULL
            WHERE deployment_id = ?"""
        self.sql(late, self.lab.ids[name])

    def test_only_runs_that_more_slots_would_start_are_a_backlog(self):
        expected = {"plain": 5, "queue": 0, "deployment": 0, "higher": 5, "stale": 5, "two": 5}
        for pool in expected:
            self.lab.create_pool(pool, 2)
        self.add_late_runs("plain", 5, work_pool_name="plain")
        self.add_late_runs("queue", 5, work_pool_name="queue")
        self.lab.call("PATCH", "work_pools/queue/queues/default", {"concurrency_limit": 2})
        self.add_late_runs("deployment", 5, work_pool_name="deployment", concurrency_limit=2)
        self.add_late_runs("higher", 5, work_pool_name="higher", concurrency_limit=3)
        self.lab.call("PATCH", "work_pools/higher/queues/default", {"concurrency_limit": 3})
        self.lab.call("POST", "work_pools/stale/queues", {"name": "old", "is_paused": True})
        self.add_late_runs("held", 210, work_pool_name="stale", work_queue_name="old")
        self.add_late_runs("stale", 5, work_pool_name="stale")
        self.add_late_runs("first", 2, work_pool_name="two", concurrency_limit=2)
        self.add_late_runs("second", 3, work_pool_name="two", concurrency_limit=1)
        for pool in expected:
            self.deploy(f"ended-{pool}", ["COMPLETED"] * 2, 1, schedules=[], work_pool_name=pool)
        # Each pool seems to have been full a moment ago, and to wait for its worker's next poll.
        ended = "UPDATE flow_run SET end_time = ? WHERE state_type = 'COMPLETED'"
        self.sql(ended, format_time(time.time() + HOUR))
        self.sql("UPDATE work_queue SET status = 'READY', last_polled = ?", format_time(time.time() + HOUR))
        watcher = self.watch()

        def read_backlogs():
            gauge = r'pool_moving_backlog{.*pool="(\w+)".*} (\d+)'
            found = re.findall(gauge, fetch(f"{watcher.url}/metrics"))
            return {pool: int(value) for pool, value in found if pool in expected}

        self.assertEqual(wait_until(read_backlogs, "the gauges of the pools", 300), expected)


class Settings(PrefectTest):
    def restart(self, **settings):
        self.addCleanup(self.lab.start_server)
        self.lab.start_server(**settings)

    def assert_refused(self, *flags):
        result = harness.attempt_scan([*self.flags, *flags])
        self.assertEqual(result.returncode, programs.EXIT_REFUSED_LOGIN, result.stderr)
        return result.stderr

    def test_a_path_prefix(self):
        self.restart(API_BASE_PATH="/prefect/api", UI_SERVE_BASE="/prefect")
        self.deploy("orders", BROKEN)
        for path in ("/prefect", "/prefect/api"):
            self.flags[-1] = self.lab.url + path
            self.assertIn(
                f"{self.lab.url}/prefect/runs/", self.assert_statuses(orders="page")["orders"]["url"]
            )

    def test_a_small_page_limit(self):
        self.restart(API_DEFAULT_LIMIT="3")
        # All deployments have the same name, and their runs have the same due times.
        runs = {f"flow-{index}": [] for index in range(11)}
        last_due = int(time.time()) - 300
        for name in runs:
            runs[name] = self.deploy(name, BROKEN, age=int(time.time()) - last_due)
        self.assert_statuses(**dict.fromkeys(runs, "page"))
        with harness.follow(self.flags) as probe:
            harness.poll(probe)
            for name in runs:
                self.lab.set_state(runs[name][-1], "RUNNING", force=True)
                self.lab.set_state(runs[name][-1], "COMPLETED")
            for name, pipeline in harness.poll(probe).items():
                self.assertEqual((pipeline["status"], len(pipeline["records"]["runs"])), ("well", 8), name)

    def test_a_page_limit_that_is_lowered_under_a_watcher(self):
        names = [f"flow-{index}" for index in range(5)]
        for name in names:
            self.deploy(name, BROKEN)
        with harness.follow(self.flags) as probe:
            harness.poll(probe)
            self.restart(API_DEFAULT_LIMIT="3")
            statuses = [pipeline["status"] for pipeline in harness.poll(probe).values()]
        self.assertEqual(statuses, ["page"] * len(names))

    def test_csrf_tokens_that_expire_and_a_password(self):
        self.restart(
            CSRF_PROTECTION_ENABLED="true", CSRF_TOKEN_EXPIRATION="PT20S", API_AUTH_STRING="ada:pass"
        )
        self.deploy("orders", BROKEN)
        self.assertIn("--user", self.assert_refused())
        self.assert_refused("--user=ada", f"--password-file={self.secret('wrong')}")
        self.flags += ["--user=ada", f"--password-file={self.secret('pass')}"]
        watcher = self.watch()
        self.wait_for_incidents(watcher, orders="page")
        self.deploy("invoices", BROKEN)
        self.wait_for_incidents(watcher, orders="page", invoices="page")

    def test_a_sign_on_proxy(self):
        self.deploy("orders", BROKEN)
        proxy = self.proxy()
        login = (302, {"location": f"{proxy.url}/sign-in"})
        proxy.refuse = lambda request: None if request.headers["X-Sign-On"] == "ticket" else login
        result = harness.attempt_scan(self.flags)
        self.assertIn(result.returncode, (1, programs.EXIT_REFUSED_LOGIN))
        self.assertIn("--header-file", result.stderr)
        self.flags.append(f"--header-file={self.secret('X-Sign-On: ticket')}")
        self.assert_statuses(orders="page")

    def test_the_paths_and_the_key_of_prefect_cloud(self):
        self.deploy("orders", BROKEN)
        workspace = f"/api/accounts/{uuid.uuid4()}/workspaces/{uuid.uuid4()}"
        proxy = self.proxy(workspace)
        proxy.rewrite = lambda path: path.replace(workspace, "/api") if workspace in path else "/api/absent"
        proxy.refuse = lambda request: None if request.headers["Authorization"] == "Bearer key" else (401, {})
        self.assert_refused()
        self.flags.append(f"--engine-token-file={self.secret('key')}")
        self.assert_statuses(orders="page")

    def test_short_retention(self):
        self.deploy("weekly", period=7 * DAY, age=3 * DAY)
        self.deploy("broken", BROKEN, 7 * DAY, age=3 * DAY)
        watcher = self.watch()
        self.wait_for_incidents(watcher, broken="page")
        self.restart(SERVICES_DB_VACUUM_ENABLED="flow_runs", SERVICES_DB_VACUUM_RETENTION_PERIOD="P1D")
        wait_until(lambda: not self.lab.runs("weekly") and not self.lab.runs("broken"), "the runs to expire")
        self.assertEqual(self.scan()["weekly"]["status"], "well")
        # No run has succeeded, so the page must not end.
        self.deploy("marker", BROKEN)
        self.wait_for_incidents(watcher, broken="page", marker="page")

    def test_a_scheduler_that_creates_no_runs(self):
        self.restart(SERVICES_SCHEDULER_ENABLED="false")
        age = int(time.time()) % HOUR + 3 * HOUR
        self.deploy("interval", age=age)
        self.deploy(
            "cron", age=age, schedules=[{"schedule": {"cron": "0 * * * *", "timezone": "Asia/Tokyo"}}]
        )
        self.deploy("rrule", age=age, schedules=[{"schedule": {"rrule": "FREQ=HOURLY"}}])
        self.deploy("seconds", age=age, schedules=[{"schedule": {"cron": "0 * * * * 0"}}])
        for table in ("deployment", "deployment_schedule"):
            self.sql(f"UPDATE {table} SET updated = created")
        self.assert_statuses(interval="page", cron="page", rrule="page", seconds="page")

    def test_a_failing_query_is_never_well(self):
        self.deploy("orders")
        self.proxy().refuse = lambda request: (500, {}) if "flow_runs" in request.path else None
        self.assertNotEqual(harness.attempt_scan(self.flags).returncode, programs.EXIT_WELL)


class Budget(PrefectTest):
    """A Prefect Cloud account shares 400 requests a minute with its flows."""

    def test_200_deployments_take_at_most_40_requests_a_minute(self):
        for index in range(10):
            self.lab.create_pool(f"pool {index}", 50)
        runs = {}
        for index in range(200):
            states, pool = ["COMPLETED"] * 60 + ["RUNNING"], f"pool {index % 10}"
            fields = {"work_pool_name": pool, "tags": ["quorate:min_allowance=1h"]}
            runs[f"flow-{index}"] = self.deploy(f"flow-{index}", states, DAY, 5, **fields)[-1]
        proxy, peaks = self.proxy(), {}

        def measure(phase, since, level):
            self.wait_for_incidents(watcher, 300, **dict.fromkeys(runs if level else (), level))
            seconds = time.monotonic() - since
            time.sleep(65)
            peaks[phase] = proxy.count_busiest_minute(since)
            harness.log(f"{phase}: shown after {seconds:.0f} s, at most {peaks[phase]} requests a minute")

        since = time.monotonic()
        watcher = self.watch()
        wait_until(lambda: fetch(f"{watcher.url}/metrics").count("pipeline_status{") == 200, "verdicts", 600)
        measure("start", since, None)
        for run in runs.values():
            self.lab.set_state(run, "CRASHED", message="Process exited with status code: 1.")
        measure("all fail", time.monotonic(), "warning")
        self.sql("UPDATE deployment SET tags = ?", json.dumps(["quorate:deadline=1s"]))
        measure("all page", time.monotonic(), "page")
        self.assertLessEqual(max(peaks.values()), 40, peaks)

    def test_retry_after(self):
        self.deploy("orders", BROKEN)
        proxy, refused = self.proxy(), []
        watcher = self.watch()
        self.wait_for_incidents(watcher, orders="page")

        def limit(_):
            refused.append(time.monotonic())
            return 429, {"retry-after": "55"}

        proxy.refuse = limit
        wait_until(lambda: refused, "a request")
        self.deploy("invoices", BROKEN)
        proxy.refuse = lambda _: None
        self.wait_for_incidents(watcher, 300, orders="page", invoices="page")
        # Up to three more requests may have been in flight.
        early = [(at - refused[0], line) for at, line in proxy.requests if 0 < at - refused[0] < 54]
        self.assertLessEqual(len(early), 3, early)
        self.assertEqual([request for request in early if request[0] > 10], [])


if __name__ == "__main__":
    unittest.main()
