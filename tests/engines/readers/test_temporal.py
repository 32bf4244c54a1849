"""Tests the reader for Temporal on a real server. The right answers come from spec/pipelines.md."""

import contextlib
import http.server
import json
import threading
import time
import unittest
import urllib.error
from datetime import datetime
from urllib.parse import quote
from zoneinfo import ZoneInfo

import harness
import programs
from rig import HTTP, RigError, eventually, fetch, wait_until, work_directory
from temporal_lab import COMPLETED, RUNNING, Lab, format_time

PORT = 26030
PROXY_PORT, WATCHER_PORT = PORT + 10, PORT + 11
HOUR = 3600
DEADLINE = {"quorate/deadline": "1s"}
ALLOW_ALL = {"overlapPolicy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"}


def every(seconds, phase=0):
    return {"interval": [{"interval": f"{seconds}s", "phase": f"{phase}s"}]}


def hourly(first_in=3):
    """Returns a spec with one run soon, after which the records stay the same."""
    return every(HOUR, (int(time.time()) + first_in) % HOUR)


def only(count):
    return {"limitedActions": True, "remainingActions": count}


class Proxy(http.server.BaseHTTPRequestHandler):
    """A sign-on proxy for GET requests, and a webhook that stores its messages."""

    def do_GET(self):
        status, body = 401, b"<html>Sign in</html>"
        if self.headers["Proxy-Authorization"] == "Bearer team":
            try:
                response = HTTP.open(self.server.upstream + self.path)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                status, body = response.status, response.read()
        self.respond(status, body)

    def do_POST(self):
        self.server.messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"])
        self.respond(200, b"ok")

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Case(unittest.TestCase):
    @classmethod
    def start(cls, **options):
        cls.directory = cls.enterClassContext(work_directory("temporal"))
        cls.lab = cls.enterClassContext(Lab(cls.directory, PORT, **options))
        cls.lab.start()
        cls.flags = harness.engine_flags(cls.lab)

    def create(self, name, behaviour, spec, **more):
        self.lab.create_schedule(name, behaviour, spec=spec, **more)
        self.addCleanup(self.lab.delete, name)

    def wait_for(self, name, *states):
        def list_states():
            return tuple(run.state for run in self.lab.list_runs(name))

        self.assertTrue(eventually(lambda: list_states() == states), f"{name} has {list_states()}")

    def read(self, name):
        with harness.follow(self.flags) as probe:
            return wait_until(lambda: harness.poll(probe).get(name), f"{name} to be listed")

    def assert_runs(self, name, *expected):
        runs = self.read(name)["records"]["runs"]
        self.assertEqual([(run["trigger"], run["state"]) for run in runs], list(expected), runs)

    def assert_scan(self, name, status, *reasons, cause=""):
        """Waits for the verdict, which may need a short limit to pass."""
        shown = {}

        def is_right():
            shown.update(harness.scan(self.flags).pipelines.get(name, {}))
            is_explained = cause in (shown.get("cause") or "") and set(reasons) <= set(
                shown.get("reasons", [])
            )
            return shown.get("status") == status and is_explained

        self.assertTrue(eventually(is_right, 20), shown)
        return shown

    def backfill(self, name, start, end):
        request = {"startTime": format_time(start), "endTime": format_time(end), **ALLOW_ALL}
        self.lab.patch(name, backfillRequest=[request])

    def watch(self, *flags):
        directory = self.directory / self._testMethodName
        directory.mkdir()
        watcher = self.enterContext(harness.Watcher([*self.flags, *flags], directory, WATCHER_PORT))
        watcher.start()
        return watcher

    def list_pages(self, watcher):
        return sorted(one["name"] for one in watcher.incidents() if one["level"] == "page")

    def start_proxy(self):
        proxy = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", PROXY_PORT), Proxy))
        proxy.upstream, proxy.messages = self.lab.api_url, []
        threading.Thread(target=proxy.serve_forever).start()
        self.addCleanup(proxy.shutdown)
        return proxy

    def write_secret(self, name, text):
        (self.directory / name).touch(0o600)
        (self.directory / name).write_text(text)
        return str(self.directory / name)


class DefaultSettings(Case):
    @classmethod
    def setUpClass(cls):
        cls.start()

    def test_retries_and_continuations_are_one_run(self):
        for name, behaviour, backoff, state in (
            ("retried", "fail_first_try", 1, "succeeded"),
            ("backing-off", "fail_first_try", HOUR, "open"),
            ("continued", "continue continue fail", 0, "failed"),
            ("continuing", "continue hang", 0, "open"),
            ("parent", "child fail", 0, "succeeded"),
        ):
            with self.subTest(name):
                retry = {"retryPolicy": {"initialInterval": f"{backoff}s"}} if backoff else {}
                self.create(name, behaviour, hourly(), workflow=retry)
                wait_until(lambda name=name: len(self.lab.list_executions(name)) > (name != "parent"), name)
                self.wait_for(name, state)
                self.assert_runs(name, ("schedule", state))

    def test_endless_retries_page(self):
        retry = {"retryPolicy": {"initialInterval": "1s", "backoffCoefficient": 1}}
        short = {"quorate/min_allowance": "5s", "quorate/min_period": "1s"}
        self.create("endless", "succeed", every(3), workflow=retry, memo=short)
        wait_until(
            lambda: sum(one.status == COMPLETED for one in self.lab.list_executions("endless")) > 3, "runs"
        )
        for key in ("endless", "endless.manual"):
            self.lab.write_behaviour(key, "fail")
        self.addCleanup(self.lab.write_behaviour, "endless.manual", "succeed")
        self.assert_scan("endless", "page", "overdue")

    def test_runs_that_time_out_or_are_replaced_have_failed(self):
        self.create("timed-out", "hang", hourly(), workflow={"workflowExecutionTimeout": "2s"})
        for how in ("CANCEL", "TERMINATE"):
            policies = {"overlapPolicy": f"SCHEDULE_OVERLAP_POLICY_{how}_OTHER"}
            self.create(how, "hang", every(4), policies=policies, state=only(2))
        for name in ("timed-out", "CANCEL", "TERMINATE"):
            self.assert_scan(name, "warning", "failed")

    def test_a_page_has_the_cause(self):
        cases = {
            "raises": ("fail", {}, "no rows for orders"),
            "buggy": ("bug", {}, "customer"),
            "bad-activity": ("bad_activity", {}, "the warehouse refused the connection"),
            "unregistered": ("succeed", {"workflowType": {"name": "Renamed"}}, "Renamed"),
            "no-worker": ("succeed", {"taskQueue": {"name": "abandoned"}}, "abandoned"),
        }
        for name, (behaviour, workflow, _) in cases.items():
            self.create(name, behaviour, hourly(), workflow=workflow, memo=DEADLINE)
        for name, (_, _, cause) in cases.items():
            with self.subTest(name):
                self.assert_scan(name, "page", "past_deadline", cause=cause)

    def test_only_times_of_the_spec_are_scheduled(self):
        def list_specs():
            yield "phase", hourly()
            yield "jitter", hourly() | {"jitter": "3s"}
            for zone in ("Asia/Kathmandu", "America/St_Johns"):
                due = datetime.fromtimestamp(time.time() + 3, ZoneInfo(zone))
                yield (
                    zone.partition("/")[2],
                    {"cronString": [f"{due:%S %M %H %d %b %a %Y}"], "timezoneName": zone},
                )

        for name, spec in list_specs():
            with self.subTest(name):
                self.create(name, "succeed", spec)
                self.wait_for(name, "succeeded")
                second = self.lab.list_runs(name)[0].due // 1000 % 60
                wait_until(lambda second=second: 1 <= (time.time() - second) % 60 < 50, "another second")
                self.lab.run_by_hand(name, "fail")
                self.wait_for(name, "succeeded", "failed")
                self.assert_runs(name, ("schedule", "succeeded"), ("manual", "failed"))

    def test_a_new_spec_does_not_hide_failures(self):
        self.create("moved", "fail", hourly())
        self.wait_for("moved", "failed")
        # Only the second of the minute must stay, because it distinguishes manual runs.
        second = self.lab.list_runs("moved")[0].due // 1000 % 60
        schedule = self.lab.request("schedules/moved")["schedule"] | {"spec": every(24 * HOUR, second)}
        self.lab.request("schedules/moved/update", {"schedule": schedule})
        wait_until(lambda: "updateTime" in self.lab.request("schedules/moved")["info"], "the update")
        self.assert_runs("moved", ("schedule", "failed"))

    def test_creating_a_schedule_again_does_not_hide_failures(self):
        spec = hourly()
        self.create("redeployed", "fail", spec, memo=DEADLINE)
        self.wait_for("redeployed", "failed")
        self.assert_scan("redeployed", "page")
        self.lab.delete("redeployed")
        self.lab.create_schedule("redeployed", "fail", spec=spec, memo=DEADLINE)
        self.assert_runs("redeployed", ("schedule", "failed"))
        self.assert_scan("redeployed", "page")

    def test_a_manual_failure_stays_manual_after_an_update(self):
        self.create("edited", "fail", every(HOUR, (int(time.time()) // 60 + 30) % 60 * 60))
        self.lab.run_by_hand("edited", "fail")
        self.wait_for("edited", "failed")
        self.lab.request(
            "schedules/edited/update", {"schedule": self.lab.request("schedules/edited")["schedule"]}
        )
        wait_until(lambda: "updateTime" in self.lab.request("schedules/edited")["info"], "the update")
        self.assert_scan("edited", "well")

    def test_a_backfill_of_older_times_is_manual(self):
        self.create("reprocessed", "fail", hourly(HOUR // 2), memo=DEADLINE)
        self.backfill("reprocessed", time.time() - 3 * HOUR, time.time())
        self.wait_for("reprocessed", "failed", "failed", "failed")
        self.assert_scan("reprocessed", "well")

    def test_a_backfill_repairs_the_run_that_it_repeats(self):
        self.create("repeated", "fail", hourly())
        self.wait_for("repeated", "failed")
        self.lab.write_behaviour(self.lab.list_runs("repeated")[0].id, "succeed")
        self.backfill("repeated", time.time() - HOUR // 2, time.time())
        self.wait_for("repeated", "succeeded")
        self.assert_runs("repeated", ("schedule", "succeeded"))

    def test_a_successful_backfill_does_not_hide_the_newest_run(self):
        self.create("outrun", "fail", hourly())
        self.wait_for("outrun", "failed")
        for key in ("outrun", "outrun.manual"):
            self.lab.write_behaviour(key, "succeed")
        self.backfill("outrun", time.time() - 120.5 * HOUR, time.time() - HOUR // 2)
        self.wait_for("outrun", *["succeeded"] * 120, "failed")
        # The list has the run that ended last first, so the newest run is on the second page.
        self.assertEqual(self.read("outrun")["records"]["runs"][-1]["state"], "failed")

    def test_pause_on_failure_pages(self):
        for name, behaviour in (("self-paused", "fail"), ("paused", "succeed")):
            self.create(name, behaviour, hourly(), policies={"pauseOnFailure": True})
        self.wait_for("paused", "succeeded")
        self.lab.set_paused("paused", True)
        self.assert_scan("self-paused", "page", "failure_limit")
        self.assert_scan("paused", "well")

    def test_times_that_are_skipped_on_purpose_are_not_missed(self):
        any_time = [{"second": "*", "minute": "*", "hour": "*", "year": str(time.gmtime().tm_year)}]
        specs = {
            "excluded": {"excludeCalendar": any_time},
            "not-started": {"startTime": format_time(time.time() + HOUR)},
            "ended": {"endTime": format_time(time.time())},
            "jittered": {"jitter": "3500s"},
        }
        for name, spec in specs.items():
            self.create(name, "succeed", hourly() | spec, memo=DEADLINE)
        self.create("resumed", "succeed", hourly(), state={"paused": True}, memo=DEADLINE)
        self.create("used-up", "succeed", every(2), state=only(1), memo=DEADLINE)
        self.create("overlapped", "hang", {"interval": hourly()["interval"] + hourly(6)["interval"]})
        wait_until(lambda: self.lab.request("schedules/overlapped")["info"].get("overlapSkipped"), "a skip")
        self.lab.set_paused("resumed", False)
        self.lab.end_open_runs("overlapped", "succeed")
        self.wait_for("overlapped", "succeeded")
        # A reader may wait for a minute before it takes a run as missed.
        time.sleep(70)
        for name in (*specs, "resumed", "used-up", "overlapped"):
            with self.subTest(name):
                self.assert_scan(name, "well")

    def test_a_schedule_that_cannot_start_its_workflow_pages(self):
        self.lab.run_cli("operator", "search-attribute", "create", "--name=Team", "--type=Keyword")
        flags = ["--schedule-id=refused", "--workflow-id=refused", "--type=Job", "--task-queue=jobs"]
        flags += ["--interval=1s", '--input="refused"', '--search-attribute=Team="data"']

        def create():
            with contextlib.suppress(RigError):
                self.lab.run_cli("schedule", "create", *flags, '--schedule-memo=quorate/deadline="1s"')
                return True

        wait_until(create, "the search attribute")
        self.addCleanup(self.lab.run_cli, "schedule", "delete", flags[0])
        wait_until(lambda: len(self.lab.list_runs("refused")) > 25, "a full history")
        watcher = self.watch()
        self.lab.run_cli("operator", "search-attribute", "remove", "--name=Team", "--yes")
        # Temporal records nothing about these times, so a scan cannot see them.
        wait_until(lambda: self.list_pages(watcher) == ["refused"], "the page", 240)

    def test_a_run_outside_the_catch_up_window_is_missed(self):
        self.create("dropped", "succeed", hourly(8), policies={"catchupWindow": "10s"}, memo=DEADLINE)
        # The response shows that the Schedule has started to wait.
        self.lab.request("schedules/dropped")
        self.lab.kill_server()
        time.sleep(75)
        self.lab.start_server()
        wait_until(
            lambda: self.lab.request("schedules/dropped")["info"].get("missedCatchupWindow"), "the miss"
        )
        self.assert_scan("dropped", "page", "past_deadline")

    def test_any_schedule_id_is_read(self):
        names = ["it's", 'a "b"', "a\\b", "50% + a&b?#", "größe", "x' OR 'a'='a"]
        for name in names:
            self.create(name, "fail", hourly())
        for name in names:
            with self.subTest(name):
                self.wait_for(name, "failed")
                shown = self.assert_scan(name, "warning", "failed", cause="no rows")
                self.assertIn(quote(name, safe="").lower(), shown["url"].lower())
                self.assert_runs(name, ("schedule", "failed"))

    def test_a_schedule_id_with_a_slash_is_read(self):
        """The HTTP API has no path for such a Schedule, but lists it."""
        flags = ["--schedule-id=team/orders", "--workflow-id=team/orders", "--type=Job", "--task-queue=jobs"]
        flags += ["--interval=2s", "--remaining-actions=1", '--input="orders"', '--input="fail"']
        self.lab.run_cli("schedule", "create", *flags)
        self.addCleanup(self.lab.run_cli, "schedule", "delete", flags[0])
        for url in (self.lab.ui_url, self.lab.api_url):
            with self.subTest(url):
                self.flags = ["--engine=temporal", f"--url={url}"]
                self.assert_scan("team/orders", "warning", "failed")

    def test_settings_are_read_from_both_encodings_of_a_memo(self):
        self.create("ignored", "fail", hourly(), memo={"quorate/ignore": True, "owner": {"team": [1]}})
        self.create("urgent", "fail", hourly(), memo=DEADLINE | {"data": None})
        self.create("mistyped", "succeed", hourly(), memo={"quorate/deadline": "soon"})
        for url in (self.lab.ui_url, self.lab.api_url):
            with self.subTest(url):
                self.flags = ["--engine=temporal", f"--url={url}"]
                self.assert_scan("ignored", "ignored")
                self.assert_scan("urgent", "page", "past_deadline")
                self.assertIn("soon", harness.attempt_scan(self.flags).stderr)

    def test_work_without_a_schedule_is_counted(self):
        def count():
            return sum(one["count"] for one in harness.scan(self.flags).summary["unscheduled"])

        before = count()
        self.create("by-hand", "fail", {})
        self.lab.run_by_hand("by-hand", "fail")
        start = {"workflowType": {"name": "Job"}, "taskQueue": {"name": "jobs"}, "input": ["", "hang"]}
        self.lab.request("workflows/adhoc", start)
        self.lab.request("workflows/legacy-cron", start | {"cronSchedule": "0 0 1 1 *"})
        self.assert_scan("by-hand", "manual")
        self.assertTrue(eventually(lambda: count() == before + 2, 20), (before, count()))

    def test_each_schedule_has_its_own_page_which_ends_when_it_recovers(self):
        proxy = self.start_proxy()
        self.create("first", "fail", hourly(), memo=DEADLINE)
        self.assert_scan("first", "page")
        watcher = self.watch(
            "--webhook-url-file", self.write_secret("hook", f"http://127.0.0.1:{PROXY_PORT}/")
        )
        wait_until(lambda: any("first" in text for text in proxy.messages), "the first message")
        self.create("second", "fail", hourly(), memo=DEADLINE)
        wait_until(lambda: any("Schedule second" in text for text in proxy.messages), "the second message")
        self.assertNotRegex(str(proxy.messages), "DAG|Airflow")
        self.assertEqual(self.list_pages(watcher), ["first", "second"])
        self.lab.run_by_hand("first", "succeed")
        wait_until(lambda: self.list_pages(watcher) == ["second"], "the first page to end")

    def test_a_sign_on_proxy(self):
        self.start_proxy()
        self.create("proxied", "fail", hourly())
        self.flags = ["--engine=temporal", f"--url=http://127.0.0.1:{PROXY_PORT}"]
        self.assertEqual(harness.attempt_scan(self.flags).returncode, programs.EXIT_REFUSED_LOGIN)
        self.flags += ["--header-file", self.write_secret("headers", "Proxy-Authorization: Bearer team\n")]
        self.assert_scan("proxied", "warning", "failed")

    def test_a_wrong_namespace_or_port_is_explained(self):
        for flags, advice in (
            ([*self.flags, "--namespace=payments"], "payments"),
            (["--engine=temporal", f"--url=http://{self.lab.address}"], "HTTP API"),
        ):
            with self.subTest(advice):
                result = harness.attempt_scan(flags)
                self.assertEqual(result.returncode, 1)
                self.assertIn(advice, result.stderr)


class OtherSettings(Case):
    """Another namespace, a path prefix, and three items on a page."""

    @classmethod
    def setUpClass(cls):
        cls.start(namespace="team.a", ui_prefix="/temporal", settings={"frontend.visibilityMaxPageSize": 3})

    def test_every_page_is_read(self):
        names = [f"paged-{number}" for number in range(7)]
        for name in names:
            self.create(name, "fail", hourly())
        self.create("long", "succeed", every(1), policies=ALLOW_ALL, state=only(12))
        self.wait_for("long", *["succeeded"] * 12)
        self.assertEqual(len(self.lab.request("schedules")["schedules"]), 3)
        self.assert_runs("long", *[("schedule", "succeeded")] * 12)
        for name in names:
            shown = self.assert_scan(name, "warning", "failed")
        self.assertTrue(shown["url"].startswith(f"{self.lab.ui_url}/namespaces/team.a/"), shown)
        self.assertIsNotNone(fetch(shown["url"]))

    def test_open_runs_do_not_hide_a_newer_success(self):
        self.create("crowded", "hang", every(1), policies=ALLOW_ALL, state=only(30))
        self.wait_for("crowded", *["open"] * 30)
        newest = self.lab.list_executions("crowded")[-1]
        self.assertEqual(newest.status, RUNNING)
        self.lab.request(f"workflows/{newest.workflow_id}/signal/finish", {"input": ["succeed"]})
        self.wait_for("crowded", *["open"] * 29, "succeeded")
        self.assert_runs("crowded", *[("schedule", "open")] * 29, ("schedule", "succeeded"))


class ShortRetention(Case):
    """The records expire before the next run, as those of a weekly Schedule do with a retention of days."""

    @classmethod
    def setUpClass(cls):
        cls.start(
            settings={"system.namespaceMinRetentionLocal": "1s", "history.retentionTimerJitterDuration": "1s"}
        )
        cls.lab.run_cli("operator", "namespace", "update", "--retention=45s")
        # The server caches a namespace's settings, and loads them at its start.
        cls.lab.kill_server()
        cls.lab.start_server()

    def test_expired_runs_neither_start_nor_end_a_page(self):
        self.create("fine", "succeed", hourly(), memo=DEADLINE)
        self.create("broken", "fail", hourly(), memo=DEADLINE)
        self.assert_scan("broken", "page")
        watcher = self.watch()
        self.wait_for("fine")
        self.wait_for("broken")
        watcher.stop()
        watcher.start()
        self.assertEqual(self.list_pages(watcher), ["broken"])
        shown = harness.scan(self.flags).pipelines
        self.assertIn(shown["fine"]["status"], ("well", "unknown"))

    # The Schedule still lists the run, but with the status that it had at its start.
    @unittest.expectedFailure
    def test_a_failure_that_expired_before_the_first_read_is_not_well(self):
        self.create("forgotten", "fail", hourly())
        self.wait_for("forgotten", "failed")
        self.wait_for("forgotten")
        shown = harness.scan(self.flags).pipelines["forgotten"]
        self.assertIn(shown["status"], ("warning", "unknown"), shown)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
