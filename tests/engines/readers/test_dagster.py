"""Tests `quorate scan` and `quorate watch` against a real Dagster. Each class starts its own.

A class's pipelines all run from the start, so its tests share the waits for the schedules' ticks.
QUORATE_TEST_PORT is the first of the 21 ports that the tests use.
"""

import json
import os
import re
import signal
import unittest
from datetime import UTC, datetime

import harness
import programs
from dagster_lab import Job, Lab
from prefect_proxy import Proxy
from rig import wait_until, work_directory

PORT = int(os.environ.get("QUORATE_TEST_PORT", harness.DEFAULT_PORT))
MINUTELY, YEARLY = "* * * * *", "30 2 1 7 *"
TICKS = "schedules/schedules.db"
DAY_MS = 86_400_000
ASSETS = "import dagster_assets\ndefinitions = dagster_assets.DEFINITIONS\n"


def scheduled(name, behaviour="succeed", cron=MINUTELY, **fields):
    return Job(name, {f"{name}_schedule": cron}, behaviour, **fields)


def sensed(name, behaviour="succeed", seconds=15, **fields):
    return Job(name, {f"{name}_sensor": seconds}, behaviour, **fields)


def pipeline_id(job, trigger=None, location="main"):
    return f"{location}/__repository__/{job}/{trigger or job + '_schedule'}"


class DagsterTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def start(cls, **locations):
        directory = cls.enterClassContext(work_directory("dagster"))
        cls.lab = cls.enterClassContext(Lab(directory, PORT, list(locations)))
        cls.lab.start()
        for name, jobs in locations.items():
            error = cls.lab.deploy(name, [], jobs) if isinstance(jobs, str) else cls.lab.deploy(name, jobs)
            assert not error, error
        cls.flags = harness.engine_flags(cls.lab)
        cls.watcher = cls.enterClassContext(harness.Watcher(cls.flags, directory, PORT + harness.LAB_PORTS))

    def wait(self, probe, what):
        return wait_until(probe, what, 420)

    def wait_for_runs(self, job, state, count=1):
        self.wait(lambda: [run.state for run in self.lab.runs(job)].count(state) >= count, f"runs of {job}")
        return [run for run in self.lab.runs(job) if run.state == state]

    def list_ticks(self, trigger, status):
        statement = (
            "SELECT * FROM job_ticks WHERE tick_body ->> 'job_name' = ? AND status = ? ORDER BY timestamp"
        )
        return self.lab.sql(TICKS, statement, trigger, status)

    def wait_for_ticks(self, trigger, status, count=1):
        """Returns the times of the ticks in milliseconds."""
        self.wait(lambda: len(self.list_ticks(trigger, status)) >= count, f"ticks of {trigger}")
        return [json.loads(row["tick_body"])["timestamp"] * 1000 for row in self.list_ticks(trigger, status)]

    def read(self, *key, flags=None):
        with harness.follow(flags or self.flags) as probe:
            return harness.poll(probe)[pipeline_id(*key)]

    def read_states(self, *key):
        return {run["id"]: (run["trigger"], run["state"]) for run in self.read(*key)["records"]["runs"]}

    def scan(self, *key):
        return harness.scan(self.flags).pipelines[pipeline_id(*key)]

    def find_incidents(self, text, level=None):
        """Returns the incidents that mention `text`."""
        found = [one for one in self.watcher.incidents() if text in json.dumps(one)]
        return [one for one in found if level in (None, one["level"])]

    def wait_for_incident(self, text, level):
        return self.wait(lambda: self.find_incidents(text, level), f"a {level} about {text}")[0]

    def wait_for_read(self):
        """Waits for a read of the watcher that starts after this call."""
        for _ in range(2):
            now = harness.now_ms()
            self.wait(lambda now=now: self.watcher.status()["engines"][0]["read_at_ms"] > now, "a read")


class Pipelines(DagsterTest):
    """What the records of runs and ticks mean, and the ways to reach the web server."""

    @classmethod
    def setUpClass(cls):
        retries, deadline = {"dagster/max_retries": "2"}, {"quorate/deadline": "90s"}
        main = [
            scheduled("real", "fail", tags={"worker": "real"}),
            scheduled("retry_helps", "fail_first_try", tags=retries),
            scheduled("retry_fails", "fail", tags=retries),
            scheduled("repeated", "fail"),
            scheduled("queued", tags={"queue": "closed"}),
            scheduled("backfilled", is_partitioned=True),
            scheduled("repaired", "fail", is_partitioned=True),
            scheduled("fan_out", run_keys=["a", "b", "c"]),
            scheduled("zoned", cron=[YEARLY, "45 2 1 7 *"], time_zone="Asia/Kathmandu"),
            scheduled("twin"),
            Job("shared", {"good_schedule": MINUTELY, "bad_schedule": MINUTELY}),
            sensed("many", "fail", 30, run_keys=[str(key) for key in range(120)]),
            Job("by_hand"),
            scheduled("skips", "skip", tags=deadline),
            scheduled("purged", "skip", tags=deadline),
            scheduled("raises", "raise", trigger_tags=deadline),
            # 31 November has no next date, so a query for its future ticks fails.
            scheduled("never", cron="0 0 31 11 *", is_stopped=True),
            sensed("quiet", "skip", tags=deadline),
            sensed("broken", "raise", 5, trigger_tags=deadline),
            sensed("second", "skip", tags=deadline),
            sensed("slow", "raise_slowly", 5),
            sensed("old", "raise"),
            sensed("propped_up", "raise"),
            sensed("ignored", "raise", trigger_tags={"quorate/ignore": "true"}),
            sensed("mistyped", "skip", tags={"quorate/deadline": "whenever"}),
        ]
        cls.start(main=main, other=[scheduled("twin")], assets=ASSETS)
        cls.lab.set_behaviour("bad_schedule", "fail")
        cls.watcher.start()

    def test_a_real_failure_shows_its_error_and_a_link(self):
        self.wait_for_runs("real", "failed")
        shown = self.scan("real")
        self.assertEqual((shown["name"], shown["status"]), ("real/real_schedule", "warning"))
        self.assertIn("no rows today", shown["cause"])
        self.assertIn(shown["url"], [f"{self.lab.url}/runs/{run.id}" for run in self.lab.runs("real")])

    def test_automatic_retries_are_one_run(self):
        for job, state in ("retry_helps", "succeeded"), ("retry_fails", "failed"):
            root = self.wait_for_runs(job, state)[-1]
            held = self.read_states(job)
            self.assertEqual(held[root.id], ("schedule", state))
            self.assertLessEqual(held.keys(), {run.id for run in self.lab.runs(job)})

    def test_a_repeated_run_keeps_its_trigger_without_its_tags(self):
        run = self.wait_for_runs("repeated", "failed")[-1]
        with harness.follow(self.flags) as probe:
            harness.poll(probe)
            self.lab.reexecute(run.id, "succeed", keeps_tags=False)
            self.wait_for_runs("repeated", "succeeded")
            for pipeline in harness.poll(probe)[pipeline_id("repeated")], self.read("repeated"):
                successes = [one for one in pipeline["records"]["runs"] if one["state"] == "succeeded"]
                held = [(one["id"], one["trigger"], one["due"]) for one in successes]
                self.assertEqual(held, [(run.id, "schedule", run.due)])

    def test_a_run_that_is_cancelled_in_the_queue_was_missed(self):
        self.wait(lambda: any(row["status"] == "QUEUED" for row in self.lab.attempts("queued")), "a run")
        run = self.lab.runs("queued")[0]
        self.lab.terminate(run.id, "cancel")
        self.assertEqual(self.read_states("queued")[run.id], ("schedule", "missed"))

    def backfill(self, job, partitions, behaviour):
        selector = {"partitionSetName": f"{job}_partition_set", "repositorySelector": self.lab.select()}
        tags = [{"key": "behaviour", "value": behaviour}]
        parameters = {"selector": selector, "partitionNames": partitions, "tags": tags}
        self.lab.mutate("launchPartitionBackfill(backfillParams: $x)", "LaunchBackfillParams", parameters)

    def test_a_failed_backfill_of_old_days_is_no_problem(self):
        self.wait_for_runs("backfilled", "succeeded")
        self.backfill("backfilled", ["monday", "tuesday", "wednesday"], "fail")
        self.wait_for_runs("backfilled", "failed", 3)
        self.assertEqual(self.scan("backfilled")["status"], "well")

    def test_a_backfill_of_the_failed_day_repairs_it(self):
        self.wait_for_runs("repaired", "failed")
        self.lab.set_behaviour("repaired", "skip")
        self.wait_for_ticks("repaired_schedule", "SKIPPED")
        self.assertEqual(self.scan("repaired")["status"], "warning")
        self.backfill("repaired", ["today"], "succeed")
        self.wait_for_runs("repaired", "succeeded")
        self.assertEqual(self.scan("repaired")["status"], "well")

    def test_all_runs_of_one_tick_are_due_at_its_time(self):
        runs = self.wait_for_runs("fan_out", "succeeded", 6)[-6:]
        held = {run["id"]: run["due"] for run in self.read("fan_out")["records"]["runs"]}
        self.assertEqual([held.get(run.id) for run in runs], [run.due for run in runs])

    def test_the_next_due_time_is_in_the_time_zone_of_the_schedule(self):
        due = datetime.fromtimestamp(self.read("zoned")["records"]["next_due"] / 1000, UTC)
        self.assertEqual(f"{due:%m-%d %H:%M}", "06-30 20:45")

    def test_two_schedules_of_one_job_are_two_pipelines(self):
        self.wait_for_runs("shared", "failed", 2)
        self.assertEqual(self.scan("shared", "good_schedule")["status"], "well")
        self.assertEqual(self.scan("shared", "bad_schedule")["status"], "warning")

    def test_two_locations_with_the_same_names_share_no_runs(self):
        self.lab.launch(self.lab.select("other", jobName="twin"), {"behaviour": "succeed"})
        self.wait_for_runs("twin", "succeeded", 3)
        for location in "main", "other":
            held = self.read_states("twin", None, location)
            rows = [row for row in self.lab.attempts("twin") if row["run_id"] in held]
            self.assertEqual({row["tags"]["dagster/code_location"] for row in rows}, {location})

    def test_more_failures_than_fit_on_a_page_keep_their_start(self):
        first = self.wait_for_runs("many", "failed", 120)[0]
        self.assertEqual(self.read_states("many", "many_sensor").get(first.id), ("event", "failed"))

    def test_a_sensor_with_two_jobs_is_two_pipelines(self):
        self.wait_for_runs("left", "failed")
        self.wait_for_runs("right", "succeeded")
        statuses = [self.scan(job, "two_jobs_sensor", "assets")["status"] for job in ("left", "right")]
        self.assertEqual(statuses, ["warning", "well"])

    def test_a_schedule_of_assets_without_a_named_job_is_judged(self):
        job = "__anonymous_asset_job_users_schedule"
        self.wait_for_runs(job, "failed")
        self.assertEqual(self.scan(job, "users_schedule", "assets")["status"], "warning")

    def test_materializing_another_asset_repairs_nothing(self):
        self.wait_for_runs("__ASSET_JOB", "failed")
        selector = self.lab.select("assets", jobName="__ASSET_JOB", assetSelection=[{"path": ["prices"]}])
        self.lab.launch(selector, {"behaviour": "succeed"})
        self.wait_for_runs("__ASSET_JOB", "succeeded")
        self.assertEqual(self.scan("__ASSET_JOB", "orders_sensor", "assets")["status"], "warning")

    def test_a_failing_sensor_without_a_job_warns(self):
        self.wait_for_ticks("no_job_sensor", "FAILURE")
        scan = harness.scan(self.flags)
        events = [*scan.pipelines.values(), *scan.engine_problems]
        self.assertEqual([one["status"] for one in events if "no_job_sensor" in json.dumps(one)], ["warning"])

    def test_work_without_a_schedule_or_sensor_is_counted(self):
        scan = harness.scan(self.flags)
        self.assertEqual([one for one in scan.pipelines if "by_hand" in one or "automation" in one], [])
        # The job `by_hand`, and the asset `revenue` with its automation condition.
        self.assertEqual([one["count"] for one in scan.summary["unscheduled"]], [1, 1], scan.summary)

    def test_skipped_ticks_are_no_problem(self):
        self.wait_for_ticks("skips_schedule", "SKIPPED", 3)
        self.assertEqual(self.read_states("skips"), {})
        self.assertEqual(self.find_incidents("skips_schedule") + self.find_incidents("quiet_sensor"), [])

    def test_a_sensor_that_has_only_skipped_is_well(self):
        self.wait_for_ticks("quiet_sensor", "SKIPPED")
        self.assertEqual(self.scan("quiet", "quiet_sensor")["status"], "well")

    def test_ticks_that_retention_has_purged_were_not_missed(self):
        self.wait_for_ticks("purged_schedule", "SKIPPED", 3)
        for row in self.list_ticks("purged_schedule", "SKIPPED")[:-1]:
            self.lab.sql(TICKS, "DELETE FROM job_ticks WHERE id = ?", row["id"])
        self.assertEqual(self.read_states("purged"), {})

    def test_a_failing_schedule_pages_until_a_tick_works(self):
        first = self.wait_for_ticks("raises_schedule", "FAILURE")[0]
        self.assertEqual(self.read_states("raises")["trigger failure"][1], "failed")
        page = self.wait_for_incident("raises/raises_schedule", "page")
        self.assertIn("the bucket is unreachable", json.dumps(page))
        self.assertAlmostEqual(page["since_ms"], first, delta=30_000)
        self.lab.set_behaviour("raises", "skip")
        self.wait(lambda: not self.find_incidents("raises_schedule"), "the page to end")

    def test_each_failing_sensor_pages_beside_a_schedule_without_a_next_date(self):
        self.wait_for_incident("broken/broken_sensor", "page")
        self.lab.set_behaviour("second", "raise")
        self.wait_for_incident("second/second_sensor", "warning")
        self.wait_for_incident("second/second_sensor", "page")
        self.assertEqual(self.scan("never")["status"], "well")

    def test_a_running_schedule_without_a_next_date_hides_nothing(self):
        self.wait_for_ticks("broken_sensor", "FAILURE")
        self.lab.set_paused("never", False)
        self.addCleanup(self.lab.set_paused, "never", True)
        self.assertEqual(
            self.read_states("broken", "broken_sensor"), {"trigger failure": ("event", "failed")}
        )

    def test_a_tick_in_progress_does_not_hide_the_failures_before_it(self):
        self.wait_for_ticks("slow_sensor", "FAILURE")
        self.wait_for_ticks("slow_sensor", "STARTED")
        self.assertEqual(self.scan("slow", "slow_sensor")["status"], "warning")

    def test_a_sensor_that_has_failed_for_days_pages_with_its_true_start(self):
        now = self.wait_for_ticks("old_sensor", "FAILURE")[0]
        # One failed tick every two minutes for three days, which is more than one query returns.
        copy = """
            WITH RECURSIVE past(at) AS (SELECT ?1 UNION ALL SELECT at + 120 FROM past WHERE at + 120 < ?2)
            INSERT INTO job_ticks (job_origin_id, selector_id, status, type, timestamp, tick_body)
            SELECT job_origin_id, selector_id, status, type, datetime(at, 'unixepoch') || '.000000',
                json_set(tick_body, '$.timestamp', at + 0.0, '$.end_timestamp', at + 0.5)
            FROM past, job_ticks WHERE id = ?3
        """
        first = int(now - 3 * DAY_MS) // 1000
        self.lab.sql(TICKS, copy, first, now / 1000, self.list_ticks("old_sensor", "FAILURE")[0]["id"])
        shown = self.scan("old", "old_sensor")
        self.assertEqual(shown["status"], "page")
        self.assertAlmostEqual(shown["since_ms"], first * 1000, delta=1000)

    def test_a_manual_success_does_not_hide_a_sensor_that_keeps_failing(self):
        self.wait_for_ticks("propped_up_sensor", "FAILURE")
        self.lab.run_by_hand("propped_up", "succeed")
        self.wait_for_runs("propped_up", "succeeded")
        count = len(self.list_ticks("propped_up_sensor", "FAILURE"))
        self.wait_for_ticks("propped_up_sensor", "FAILURE", count + 2)
        self.assertEqual(self.scan("propped_up", "propped_up_sensor")["status"], "warning")

    def test_settings_are_tags(self):
        self.assertEqual(self.scan("ignored", "ignored_sensor")["status"], "ignored")
        self.wait_for_incident("whenever", "warning")

    def test_a_read_only_server_with_a_path_prefix_and_short_pages(self):
        first = self.wait_for_ticks("broken_sensor", "FAILURE", 12)[0]
        self.lab.environment["DAGSTER_MAX_TICKS_QUERY_LIMIT"] = "5"
        self.lab.start_web_server("viewer", PORT + 1, "--read-only", prefix="/data/dagster")
        self.addCleanup(self.lab.kill, "viewer")
        url = f"http://127.0.0.1:{PORT + 1}/data/dagster"
        for given in url, f"{url}/", f"{url}/graphql":
            scan = harness.scan(["--engine=dagster", f"--url={given}"])
            shown = scan.pipelines[pipeline_id("broken", "broken_sensor")]
            self.assertRegex(shown["url"], f"^{url}/(?!graphql)")
            self.assertAlmostEqual(shown["since_ms"], first, delta=2000)
        result = harness.attempt_scan(["--engine=dagster", f"--url=http://127.0.0.1:{PORT + 1}"])
        self.assertEqual(result.returncode, 1, result)

    def test_a_sign_on_proxy(self):
        proxy = self.enterContext(Proxy(PORT + 10, PORT))
        redirect = (302, {"location": f"{proxy.url}/login"})
        proxy.refuse = lambda request: None if request.headers["X-Sign-On"] == "secret" else redirect
        flags = ["--engine=dagster", f"--url={proxy.url}"]
        headers = self.lab.directory / "headers"
        headers.touch(0o600)
        headers.write_text("X-Sign-On: secret\n")
        self.assertIn(pipeline_id("skips"), harness.scan([*flags, f"--header-file={headers}"]).pipelines)
        result = harness.attempt_scan(flags)
        self.assertIn(result.returncode, (1, programs.EXIT_REFUSED_LOGIN))
        self.assertIn("--header-file", result.stderr)


class Faults(DagsterTest):
    """Faults of Dagster itself. Each test restores what it breaks."""

    FRAGILE = (
        scheduled("fragile", tags={"quorate/deadline": "100s"}),
        scheduled("stopped", tags={"quorate/deadline": "1s"}, is_stopped=True),
    )

    @classmethod
    def setUpClass(cls):
        main = [
            scheduled("steady", tags={"quorate/deadline": "150s"}),
            Job("pooled", pool="warehouse", tags={"worker": "real"}),
        ]
        cls.start(main=main, other=cls.FRAGILE)
        cls.watcher.start()

    def setUp(self):
        for job in "steady", "fragile":
            self.wait_for_runs(job, "succeeded")
        self.wait(lambda: not self.watcher.incidents(), "all incidents to end")

    def test_a_killed_run_holds_a_slot_until_the_command_frees_it(self):
        self.lab.query('mutation { setConcurrencyLimit(concurrencyKey: "warehouse", limit: 2) }')
        for behaviour in "hang", "die":
            self.lab.run_by_hand("pooled", behaviour)
        [dead] = self.wait_for_runs("pooled", "failed")
        self.lab.run_by_hand("pooled", "succeed")
        self.assertIn(dead.id, json.dumps(self.wait_for_incident("warehouse", "warning")))
        [problem] = harness.scan(self.flags).engine_problems
        alive, _, waiting = self.lab.attempts("pooled")
        self.assertEqual((problem["status"], waiting["status"]), ("warning", "QUEUED"))
        self.assertNotIn(alive["run_id"], problem["summary"])
        self.lab.shell(re.search(f"curl .* {self.lab.url}/graphql", problem["summary"])[0])
        self.wait_for_runs("pooled", "succeeded")
        self.wait(lambda: not self.watcher.incidents(), "the warning to end")
        slots = self.lab.query("{ instance { concurrencyLimits { activeRunIds } } }")["concurrencyLimits"]
        self.assertEqual(slots, [{"activeRunIds": [alive["run_id"]]}])

    def test_a_location_that_stops_loading_warns_and_then_pages_across_restarts(self):
        self.addCleanup(self.lab.deploy, "other", self.FRAGILE)
        self.wait_for_read()
        self.assertTrue(self.lab.deploy("other", self.FRAGILE, "import a_missing_module\n"))
        self.wait_for_incident("a_missing_module", "warning")
        scan = harness.scan(self.flags)
        self.assertEqual(scan.exit_code, programs.EXIT_UNWELL)
        self.assertIn("a_missing_module", json.dumps([scan.engine_problems, scan.pipelines]))
        keys = set()
        for _ in range(2):
            self.watcher.stop(signal.SIGKILL)
            self.watcher.start()
            self.wait_for_read()
            keys.add(self.wait_for_incident("fragile/fragile_schedule", "page")["key"])
        self.assertEqual(len(keys), 1)
        self.assertEqual(self.find_incidents("steady") + self.find_incidents("stopped/", "page"), [])
        self.lab.deploy("other", self.FRAGILE)
        self.wait(lambda: not self.watcher.incidents(), "all incidents to end")

    def test_a_location_that_only_the_daemon_lacks_pages(self):
        self.lab.kill("daemon")
        self.lab.start_daemon("main")
        self.addCleanup(self.lab.start_daemon, "main", "other")
        self.addCleanup(self.lab.kill, "daemon")
        self.wait_for_incident("fragile/fragile_schedule", "page")
        self.assertEqual(self.scan("fragile", None, "other")["status"], "page")
        self.assertEqual(self.find_incidents("steady"), [])

    def test_a_stopped_daemon_is_one_page(self):
        pipelines = set()

        def list_incidents():
            incidents = self.watcher.incidents()
            pipelines.update(one["name"] for one in incidents if "_schedule" in one["name"])
            return incidents

        self.lab.kill("daemon")
        try:
            self.wait(lambda: any(one["level"] == "page" for one in list_incidents()), "a page")
            self.wait_for_read()
            incidents, scan = list_incidents(), harness.scan(self.flags)
        finally:
            self.lab.start_daemon("main", "other")
        self.wait(lambda: not list_incidents(), "the page to end")
        self.assertEqual([one["level"] for one in incidents], ["page"], incidents)
        self.assertIn("daemon", json.dumps(incidents))
        self.assertEqual({one["status"] for one in scan.engine_problems}, {"page"})
        self.assertEqual(pipelines, set())


if __name__ == "__main__":
    unittest.main()
