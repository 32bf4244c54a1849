"""Tests the reader of CronJobs against real controllers. `CronTests` also serves for Argo's CronWorkflows.

Most pipelines are daily, and were last due two hours ago. With three quick successes, their allowance is ten
minutes. So a failure of the last run is a warning, and one of the run before it is a page.
"""

import http.client
import http.server
import itertools
import json
import os
import re
import ssl
import threading
import time
import unittest
from datetime import datetime
from zoneinfo import ZoneInfo

import harness
import programs
from kubernetes_lab import DAY, format_cron, identify, merge
from rig import eventually, wait_until

PORT = int(os.environ.get("QUORATE_TEST_PORT", harness.DEFAULT_PORT))
SHORT = {"min_allowance": "20s", "min_period": "1s"}
FORBID, REPLACE = {"concurrencyPolicy": "Forbid"}, {"concurrencyPolicy": "Replace"}
# Without it, Kubernetes starts the last missed run at once.
NO_CATCH_UP = {"startingDeadlineSeconds": 60}
PREFIX = "/k8s/clusters/c-1"


class Gateway(http.server.BaseHTTPRequestHandler):
    """A sign-on proxy with a path prefix. Its pages hold two items, and its `faults` replace later pages."""

    def do_GET(self):
        lab, faults = self.server.lab, self.server.faults
        if self.headers["X-Sign-On"] != "yes" or not self.path.startswith(PREFIX):
            status, body = 403, b"<html>Sign in</html>"
        elif faults and re.search(r"continue=\w", self.path):
            status = faults.pop()
            body = json.dumps({"kind": "Status", "status": "Failure", "code": status}).encode()
        else:
            tls = ssl.create_default_context(cafile=lab.ca_file)
            upstream = http.client.HTTPSConnection("127.0.0.1", lab.port, context=tls)
            path = re.sub(r"limit=\d+", "limit=2", self.path.removeprefix(PREFIX))
            upstream.request("GET", path, headers=dict(self.headers))
            response = upstream.getresponse()
            status, body = response.status, response.read()
            upstream.close()
        self.send_response(status)
        self.send_header("Retry-After", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class CronTests:
    """Each test has its own namespace. A subclass sets `engine`, and defines `ttl` and `schedule`."""

    namespaces = (f"test-{number}" for number in itertools.count())

    @classmethod
    def setUpClass(cls):
        cls.lab = cls.enterClassContext(harness.open_lab(cls.engine, PORT))
        cls.run_type = {"apiVersion": cls.lab.api_version, "kind": cls.lab.pipeline_kind.removeprefix("Cron")}

    def setUp(self):
        self.namespace = self.create_namespace()

    def create_namespace(self):
        self.lab.create_namespace(namespace := next(self.namespaces))
        return namespace

    def create(self, name, outcomes, spec=None, **more):
        name = name if "/" in name else f"{self.namespace}/{name}"
        self.last_due = self.lab.create_with_past(name, outcomes, spec, **more)
        return name

    def settle(self):
        """Waits until the engine has ended and pruned the runs that it is going to."""
        wait_until(lambda: all(map(self.is_settled, self.lab.list_all(self.lab.pipelines))), "the engine")

    def is_settled(self, pipeline):
        if pipeline["metadata"]["namespace"] != self.namespace:
            return True
        runs = self.lab.list_runs(identify(pipeline))
        states = [self.lab.convert(run).state for run in runs if '"hang"' not in json.dumps(run)]
        limits = {"open": 0, "succeeded": 3, "failed": 1}
        for state, field in (("succeeded", "successful"), ("failed", "failed")):
            limits[state] = pipeline["spec"].get(f"{field}JobsHistoryLimit", limits[state])
        return all(states.count(state) <= limit for state, limit in limits.items())

    def wait_for_expiry(self, *names):
        wait_until(lambda: not any(map(self.lab.list_runs, names)), "the runs to expire")

    def flags(self, namespace=None):
        return [*harness.engine_flags(self.lab), "--namespace", namespace or self.namespace]

    def read_records(self, namespace=None):
        with harness.follow(self.flags(namespace)) as probe:
            return {name: pipeline["records"] for name, pipeline in harness.poll(probe).items()}

    def check(self, expected):
        """Scans the namespace, and checks that each pipeline has one of the statuses in its value."""
        self.settle()
        scan = harness.scan(self.flags())
        self.assertEqual(scan.pipelines.keys(), expected.keys())
        for name, statuses in expected.items():
            with self.subTest(name):
                self.assertIn(scan.pipelines[name]["status"], statuses.split(), scan.pipelines[name])
        return scan

    def test_default_history_limits(self):
        cases = {"sss": "well", "sssf": "warning", "sssff": "page", "sssffs": "well", "fsssss": "well"}
        cases |= {"f": "warning", "fff": "page", "sssh": "warning", "ssshh": "page", "ssshs": "warning"}
        self.check({self.create(outcomes, outcomes): status for outcomes, status in cases.items()})

    def test_a_page_dates_from_the_first_failure_that_was_deleted(self):
        name = self.create("broken", "sssffff")
        since = self.check({name: "page"}).pipelines[name]["since_ms"] / 1000
        self.assertAlmostEqual(since, self.last_due - 3 * DAY, delta=10)

    def test_history_limits_of_zero(self):
        no_successes, no_failures = {"successfulJobsHistoryLimit": 0}, {"failedJobsHistoryLimit": 0}
        self.check(
            {
                self.create("healthy", "ssssss", no_successes): "well",
                self.create("recovered", "fsssss", no_successes): self.deleted_success,
                self.create("failed", "sssssf", no_successes): "warning",
                self.create("broken", "sssff", no_failures): "page",
                self.create("recovered-too", "sssffs", no_failures): "well",
            }
        )

    def test_concurrency_policies(self):
        self.check(
            {
                self.create("blocked", "sssh-", FORBID): "page",
                self.create("skipped", "s-s-s-s", FORBID): "well",
                self.create("replacing", "sssh", REPLACE): "warning",
            }
        )

    def test_suspended(self):
        healthy = self.create("healthy", "sss-----", {"suspend": True})
        scan = self.check({healthy: "well", self.create("broken", "sssff--", {"suspend": True}): "warning"})
        self.assertTrue(scan.pipelines[healthy]["is_paused"])

    def test_runs_that_never_start(self):
        self.check(
            {
                self.create("once", "sss-", NO_CATCH_UP): "warning",
                self.create("twice", "sss--", NO_CATCH_UP): "page",
                self.create("ever", "---", NO_CATCH_UP): "page",
            }
        )

    def test_manual_runs(self):
        # Manual runs count against the history limits, so they displace scheduled ones.
        cases = {
            "repaired": ("sssff", ["succeed"], "well"),
            "still-broken": ("sssff", ["fail"], "page"),
            "failed-once": ("sssf", ["fail"], "warning"),
            "healthy": ("sss", ["fail", "hang"], "well"),
            "displaced": ("fsss", ["succeed"] * 3, "well"),
        }
        expected = {}
        for name, (outcomes, behaviours, status) in cases.items():
            expected[name := self.create(name, outcomes)] = status
            for behaviour in behaviours:
                self.lab.run_by_hand(name, behaviour)
        self.check(expected)

    def test_time_zones(self):
        zones = ("Asia/Kathmandu", "Pacific/Kiritimati", "Pacific/Pago_Pago", "Etc/GMT+5", "Japan")
        due = {}
        for index, zone in enumerate(zones):
            name = self.create(f"zone-{index}", "sss", {self.lab.zone_field: zone})
            due[name] = (self.last_due + DAY) * 1000
        self.check(dict.fromkeys(due, "well"))
        self.assertEqual({name: records["next_due"] for name, records in self.read_records().items()}, due)

    def test_settings(self):
        labelled = self.create("labelled", "sssf")
        self.lab.patch(labelled, {"metadata": {"labels": {"quorate/deadline": "1h"}}})
        scan = self.check(
            {
                labelled: "page",
                self.create("patient", "sssff", settings={"deadline": "72h"}): "warning",
                self.create("ignored", "sssff", settings={"ignore": "true"}): "ignored",
                self.create("not-ignored", "sssff", settings={"ignore": "false"}): "page",
                self.create("mistyped", "sssff", settings={"deadline": "soon"}): "page",
            }
        )
        self.assertIn("soon", json.dumps([scan.engine_problems, scan.pipelines]))

    def test_a_new_pipeline_does_not_inherit_the_runs_of_its_name(self):
        name = self.create("again", "sssff")
        self.settle()
        spec = self.lab.get(name)["spec"]
        self.lab.remove(self.lab.pipelines, name, "Orphan")
        wait_until(lambda: name not in self.lab.records(), "the deletion")
        self.lab.post(self.lab.pipelines, self.lab.build(name, spec, {}))
        self.check({name: "well"})

    def test_counts_unscheduled_runs(self):
        name = self.create("scheduled", "sss")
        spec = self.lab.list_runs(name)[0]["spec"]
        spec = merge(spec, {"selector": None, "template": {"metadata": {"labels": None}}, "suspend": True})
        for index in range(2):
            run = self.lab.build(f"{self.namespace}/loose-{index}", spec, {})
            self.lab.post(self.lab.runs, run | self.run_type)
        self.assertEqual([entry["count"] for entry in self.check({name: "well"}).summary["unscheduled"]], [2])

    def test_large_runs(self):
        name = self.create("large", "s" * 40, {"successfulJobsHistoryLimit": 40})
        for run in self.lab.list_runs(name):
            self.lab.insert(self.lab.runs, merge(run, self.padding) | self.run_type)
        self.addCleanup(self.lab.delete, name)
        self.check({name: "well"})

    def test_privileges(self):
        name, lab = self.create("healthy", "sss"), self.lab
        token = lab.create_account("local", [lab.pipelines, lab.runs], self.namespace)
        local = ["--engine", self.engine, "--kubeconfig", str(lab.write_kubeconfig("local", token))]
        self.assertEqual(list(harness.scan([*local, "--namespace", self.namespace]).pipelines), [name])
        half = lab.write_kubeconfig("half", lab.create_account("half", [lab.pipelines]))
        wrong = lab.write_kubeconfig("wrong", "wrong")
        for kubeconfig, hint in ((local[-1], "--namespace"), (half, f" {lab.runs}"), (wrong, "401")):
            with self.subTest(hint):
                result = harness.attempt_scan(["--engine", self.engine, "--kubeconfig", str(kubeconfig)])
                self.assertEqual(result.returncode, programs.EXIT_REFUSED_LOGIN, result.stderr)
                self.assertIn(hint, result.stderr)

    def test_a_mistyped_namespace_is_not_healthy(self):
        result = harness.attempt_scan(self.flags("absent"))
        self.assertNotEqual(result.returncode, programs.EXIT_WELL, result.stdout)

    def test_url_and_gateway(self):
        statuses = {self.create(f"p{index}", "sssff"): "page" for index in range(5)}
        self.settle()
        flags = ["--engine", self.engine, "--namespace", self.namespace]
        flags += ["--engine-token-file", str(self.lab.token_file)]
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", PORT + 3), Gateway))
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        (headers := self.lab.directory / "headers").touch(0o600)
        headers.write_text("X-Sign-On: yes\n")
        proxied = ["--url", f"http://127.0.0.1:{PORT + 3}{PREFIX}", "--header-file", str(headers)]
        direct = ["--url", self.lab.url, "--engine-ca", str(self.lab.ca_file)]
        # 410 means that the list has expired, and must start again.
        for access, faults in ((direct, []), (proxied, []), (proxied, [429]), (proxied, [410])):
            with self.subTest(access[1], faults=list(faults)):
                server.lab, server.faults = self.lab, faults
                scan = harness.scan([*flags, *access])
                self.assertEqual({name: one["status"] for name, one in scan.pipelines.items()}, statuses)
                self.assertEqual(faults, [])

    def create_watched(self):
        """Returns the pipelines that must have no incident, and those that must page until they are fixed."""
        live = {"period": 60, "settings": SHORT}
        urgent = {"period": 60, "settings": {"deadline": "45s"}}
        quiet = [self.create("expiring", "sss", self.ttl(self.shortest_ttl), **urgent)]
        broken = [
            self.create("prod", "sss", behaviour="fail", **live),
            self.create("replaced", "sss", REPLACE, behaviour="hang", **live),
            self.create("replaced-deployed", "sss", REPLACE, behaviour="hang", **live),
            self.create("failing-deployed", "sss", behaviour="fail", **live),
            self.create("vanishing", "sss", self.ttl(self.shortest_failure_ttl), behaviour="fail", **urgent),
            self.create("unkept", "sss", {"failedJobsHistoryLimit": 0}, behaviour="fail", **live),
        ]
        return quiet, broken

    def test_watch(self):
        quiet, broken = self.create_watched()
        other = self.create_namespace()
        refused = self.create(f"{other}/prod", "sss", period=60, settings=SHORT)
        self.lab.forbid_runs(other)
        resumed = self.create("resumed", "sss-----", {"suspend": True} | NO_CATCH_UP)
        edited = self.create("edited", "sss", NO_CATCH_UP, settings={"deadline": "10m"})
        watcher = self.enterContext(
            harness.Watcher(harness.engine_flags(self.lab), self.lab.directory, PORT + harness.LAB_PORTS)
        )
        watcher.start()
        self.lab.set_paused(resumed, False)
        self.lab.patch(edited, {"spec": self.schedule(format_cron(3600, self.last_due - 1200))})
        seen, deployed = {}, [name for name in (*broken, refused) if name.endswith(("-deployed", refused))]

        def list_pages():
            # Frequent deploys must not restart a clock.
            for name in deployed:
                self.lab.patch(name, {"spec": {"startingDeadlineSeconds": 600 + int(time.time()) // 20 % 99}})
            incidents = {incident["name"]: incident for incident in watcher.incidents()}
            seen.update(incidents)
            return {name for name, incident in incidents.items() if incident["level"] == "page"}

        eventually(lambda: list_pages() >= {*broken, refused}, 240)
        with self.subTest("pages"):
            self.assertEqual({*broken, refused} - list_pages(), set())
        for name in broken:
            self.lab.set_behaviour(name, "succeed")
        eventually(lambda: not list_pages() & {*broken}, 150)
        with self.subTest("recoveries"):
            self.assertEqual(list_pages() & {*broken, refused}, {refused})
        for name in (*quiet, resumed, edited):
            with self.subTest(name):
                self.assertIsNone(seen.get(name))


def find_clock_changes(zone):
    """Returns the zone's last two changes, each as its time and the offsets before and after, in seconds."""
    steps = range(int(time.time()) // 1800 * 1800 - DAY, int(time.time()) - 400 * DAY, -1800)
    offsets = [(at, datetime.fromtimestamp(at, ZoneInfo(zone)).utcoffset().total_seconds()) for at in steps]
    changes = [(at, before, after) for (at, after), (_, before) in itertools.pairwise(offsets)]
    return [change for change in changes if change[1] != change[2]][:2]


class KubernetesTests(CronTests, unittest.TestCase):
    engine = "kubernetes"
    # With a shorter one, a busy controller can miss a success, and leave `lastSuccessfulTime` as it was.
    shortest_ttl = 30
    shortest_failure_ttl = 0
    # The statuses that are right if the newest run succeeded and was deleted, and an older one failed.
    deleted_success = "well"

    @property
    def padding(self):
        return {"metadata": {"annotations": {"example.com/padding": "x" * 250_000}}}

    def ttl(self, seconds):
        return {"jobTemplate": {"spec": {"ttlSecondsAfterFinished": seconds}}}

    def schedule(self, expression):
        return {"schedule": expression}

    def test_expired_jobs(self):
        # Only one success is known, so the allowance is a day.
        cases = {"ssssss": "well", "sffffs": "well", "sssfff": "page", "fff": "page", "sssff": "warning page"}
        expected = {self.create(past, past, self.ttl(3600)): status for past, status in cases.items()}
        expected[self.create("at-once", "ssssss", self.ttl(0))] = "well"
        self.wait_for_expiry(*expected)
        self.check(expected)

    def test_an_expired_job_that_failed_last_night_is_a_warning(self):
        self.wait_for_expiry(name := self.create("failed", "sssf", self.ttl(3600)))
        self.check({name: "warning"})

    def test_a_job_fails_only_with_its_condition(self):
        retrying = self.create(
            "retrying", "sss-", {"jobTemplate": {"spec": {"backoffLimit": 99}}}, behaviour="fail"
        )
        limit = {"jobTemplate": {"spec": {"activeDeadlineSeconds": 1}}}
        timed_out = self.create("timed-out", "sss-", limit, behaviour="hang")
        wait_until(lambda: self.lab.list_runs(retrying)[-1]["status"].get("failed"), "a failed pod")
        wait_until(lambda: self.lab.find_last_failure(timed_out), "the deadline")
        pipelines = harness.scan(self.flags()).pipelines
        self.assertEqual(pipelines[retrying]["status"], "well", pipelines[retrying])
        self.assertIn("failed", pipelines[timed_out]["reasons"])
        self.assertIn("deadline", pipelines[timed_out]["cause"].lower())

    def test_a_quota_refuses_jobs(self):
        self.lab.forbid_runs(self.namespace)
        name = self.create("refused", "---")
        query = f"?fieldSelector=reason=FailedCreate,metadata.namespace={self.namespace}"
        wait_until(lambda: self.lab.list_all("events", query), "the refusal")
        self.check({name: "page"})
        token = self.lab.create_account("events", ["cronjobs", "jobs", "events"])
        kubeconfig = self.lab.write_kubeconfig("events", token)
        scan = harness.scan(["--engine", "kubernetes", "--kubeconfig", str(kubeconfig)])
        self.assertIn("exceeded quota", json.dumps(scan.pipelines[name]))

    def test_explains_that_argo_is_not_installed(self):
        admin = self.lab.directory / "kube/kubeconfig"
        result = harness.attempt_scan(["--engine", "argo", "--kubeconfig", str(admin)])
        self.assertEqual(result.returncode, 1, result.stdout)
        self.assertRegex(result.stderr, "(?i)cronworkflow")

    def create_idle(self, name, schedule, zone, created):
        spec = self.lab.describe(schedule, "hang") | {"timeZone": zone}
        self.lab.insert("cronjobs", self.lab.backdate("cronjobs", self.lab.build(name, spec, {}), created))

    def test_schedules_agree_with_the_controller(self):
        """The controller starts the last due run of an old CronJob. The reader must agree that it was due,
        in a twin that a quota blocks, and that no run has been due since."""
        expressions = [
            *("@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"),
            *("5/15 * * * *", "0 0 ? * MON", "0 0 1 jan-DEC/5 ?", "0 0 * * sun,Sat", "07 03 * * 0-6/4"),
            *("0 0 13 * 5", "0 0 */20 * 3", "0 0 */1 * 3", "0 0 1-31 * 3", "0 0 20 * */3", "0 0 *,9 * 3"),
            *("0 0 31 * *", "*/90 4 * * *", "0  2\t* * *", "0 0 * * 3/2", "1,,2 3 * * *"),
        ]
        # The controller estimates from the first two due times, and can overlook the last run of an irregular
        # schedule. So each has several starts, and a case without a Job proves nothing.
        starts = [int(time.time()) - days * DAY for days in (400, 402, 404)]
        cases = [(expression, "Asia/Kathmandu", start) for expression in expressions for start in starts]
        never = [("0 0 30 2 *", "UTC", starts[0])]
        for zone in ("America/New_York", "Europe/London", "America/Santiago"):
            for change, before, after in find_clock_changes(zone):
                # This local time is skipped in spring, and occurs for the second time in autumn.
                local = time.gmtime(change + min(before, after) + 900)
                case = time.strftime("%M %H %d %m *", local), zone, change - 1
                (never if after > before else cases).append(case)
        cases = {f"case-{index}": case for index, case in enumerate([*never, *cases])}
        blocked = self.create_namespace()
        self.lab.forbid_runs(blocked)
        for name, case in cases.items():
            self.create_idle(f"{self.namespace}/{name}", *case)
        wait_until(lambda: self.lab.list_runs(f"{self.namespace}/{name}"), "the controller to reach the last")
        now, stored = harness.now_ms(), self.lab.records()
        due = {name: runs[-1].due for name in cases if (runs := stored[f"{self.namespace}/{name}"].runs)}
        for name, at in due.items():
            self.create_idle(f"{blocked}/{name}", *cases[name][:2], at // 1000 - 1)
        records = self.read_records() | self.read_records(blocked)
        for name, case in cases.items():
            with self.subTest(case):
                if name in due or case in never:
                    times = list_due_times(records[f"{self.namespace}/{name}"])
                    self.assertEqual([at for at in times if due.get(name, 0) < at < now - 60_000], [])
                if name in due:
                    self.assertEqual(list_due_times(records[f"{blocked}/{name}"])[:1], [due[name]])
        for name in cases:
            self.lab.delete(f"{self.namespace}/{name}")

    def test_a_number_in_the_name_of_a_manual_job_is_not_its_due_time(self):
        # Other tools than kubectl add the owner without the annotation.
        expected = {}
        for suffix in ("manual-245", time.strftime("%y%m%d%H%M")):
            expected[name := self.create(f"repaired-{len(expected)}", "sssff")] = "well"
            metadata = {"name": f"{name.split('/')[1]}-{suffix}"}
            self.lab.post("jobs", self.lab.build_job(self.lab.get(name), metadata, "succeed"))
        self.check(expected)
        for records in self.read_records().values():
            self.assertIn("manual", [run["trigger"] for run in records["runs"]], records)

    def test_every(self):
        name = f"{self.namespace}/every"
        self.create_idle(name, "@every 1h30m", "UTC", int(time.time()) - 6000)
        (job,) = wait_until(lambda: self.lab.list_runs(name), "the Job")
        self.assertEqual(self.read_records()[name]["next_due"], self.lab.convert(job).due + 5_400_000)


def list_due_times(records):
    return sorted(filter(None, [records["next_due"], *(run["due"] for run in records["runs"])]))


if __name__ == "__main__":
    unittest.main()
