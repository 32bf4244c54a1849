"""Tests the reader of CronWorkflows on a real API server. The lab plays Argo's controller."""

import json
import unittest

import harness
from kubernetes_lab import DAY, format_cron
from rig import wait_until
from test_kubernetes import SHORT, CronTests

HOUR = 3600


class ArgoTests(CronTests, unittest.TestCase):
    engine = "argo"
    # With a shorter one, the controller may not count a Workflow, and then no record of its outcome is left.
    shortest_ttl = 15
    # docs/readers.md requires this for `watch` to notice a failure.
    shortest_failure_ttl = 60
    deleted_success = "well unknown"

    @property
    def padding(self):
        return {"status": {"compressedNodes": "x" * 900_000}}

    def ttl(self, seconds, key="secondsAfterCompletion"):
        return {"workflowSpec": {"ttlStrategy": {key: seconds}}}

    def schedule(self, expression):
        return {"schedules": [expression]}

    def settle(self):
        self.lab.sync()
        super().settle()

    def create_watched(self):
        quiet, broken = super().create_watched()
        live = {"period": 60, "settings": SHORT}
        stop = {"stopStrategy": {"expression": "cronworkflow.succeeded >= 4"}}
        quiet.append(self.create("skipped", "sss", {"when": "false"}, **live))
        quiet.append(self.create("stopped", "sss", stop, **live))
        quiet.append(hidden := self.create("hidden-ttl", "sss", period=60, settings={"deadline": "45s"}))
        self.lab.hidden_ttls[hidden] = {"secondsAfterCompletion": self.shortest_ttl}
        return quiet, broken

    def check_expired(self, is_visible):
        # The counters show that all runs succeeded or that all failed, but not the order of a mixture.
        cases = {"ssssss": "well", "ffff": "page", "sssfff": "unknown warning page", "fffsss": "unknown well"}
        spec = self.ttl(HOUR) if is_visible else {}
        expected = {self.create(past, past, spec): status for past, status in cases.items()}
        self.lab.hidden_ttls |= {name: {"secondsAfterCompletion": HOUR} for name in expected}
        self.wait_for_expiry(*expected)
        self.check(expected)

    def test_ttl_strategy(self):
        self.check_expired(is_visible=True)

    def test_ttl_strategy_from_the_defaults_of_the_controller(self):
        self.check_expired(is_visible=False)

    def test_only_successes_expire(self):
        cases = {"sfssss": "well unknown", "sssssf": "warning", "ssffff": "warning page"}
        spec = self.ttl(HOUR, "secondsAfterSuccess")
        expected = {self.create(past, past, spec): status for past, status in cases.items()}
        expected[hidden := self.create("hidden", "sfssss")] = "well unknown"
        self.lab.hidden_ttls[hidden] = spec["workflowSpec"]["ttlStrategy"]
        wait_until(lambda: all(len(self.lab.list_runs(name)) == 1 for name in expected), "the expiry")
        self.check(expected)

    def test_when(self):
        when = {"when": "{{= now().Weekday().String() == 'Monday' }}"}
        self.check(
            {
                self.create("skipping", "sss---", when): "well",
                self.create("failed", "s--s--s--f", when): "warning",
                self.create("failing", "sssf--", when): "page",
            }
        )

    def test_stop_strategy(self):
        def stop(counter):
            return {"stopStrategy": {"expression": f"cronworkflow.{counter} >= 3"}}

        self.check(
            {
                self.create("done", "sss--------", stop("succeeded")): "well",
                # The engine has paused it at its limit on failures.
                self.create("given-up", "sssfff", stop("failed")): "page",
                self.create("running", "ss", stop("succeeded")): "well",
            }
        )

    def test_several_schedules(self):
        expected, next_due = {}, {}
        for name, shift, status in (("next", 5 * HOUR, "well"), ("missed", HOUR, "warning")):
            expected[name := self.create(name, "sss")] = status
            pipeline = self.lab.get(name)
            pipeline["spec"]["schedules"].append(format_cron(DAY, self.last_due + shift))
            self.lab.insert("cronworkflows", pipeline)
            next_due[status] = name, (self.last_due + shift) * 1000
        self.check(expected)
        name, due = next_due["well"]
        self.assertEqual(self.read_records()[name]["next_due"], due)

    def test_the_fields_before_version_3_6(self):
        expected = {self.create("healthy", "sss"): "well", self.create("broken", "sssff"): "page"}
        self.settle()
        for name in expected:
            spec = {"schedule": self.lab.get(name)["spec"]["schedules"][0], "schedules": None}
            self.lab.patch(name, {"spec": spec, "status": dict.fromkeys(("succeeded", "failed", "phase"))})
        self.check(expected)

    def test_an_error_is_a_failure(self):
        name = self.create("erred", "sssf")
        self.lab.patch_workflow(
            self.lab.list_runs(name)[-1], {"status": {"phase": "Error", "message": "pod deleted"}}
        )
        pipeline = self.check({name: "warning"}).pipelines[name]
        self.assertIn("failed", pipeline["reasons"])
        self.assertIn("pod deleted", pipeline["cause"])

    def test_repeated_runs(self):
        cases = {"retried": "well", "resubmitted": "well", "in-vain": "warning", "old": "page"}
        keep = {"failedJobsHistoryLimit": 9, "successfulJobsHistoryLimit": 9}
        names = {name: self.create(name, "fsssff" if name == "old" else "sssf", keep) for name in cases}
        self.lab.retry_last_failure(names["retried"], "succeed")
        self.lab.resubmit(self.lab.list_runs(names["resubmitted"])[-1], "succeed")
        self.lab.resubmit(self.lab.list_runs(names["in-vain"])[-1], "fail")
        # Reprocessing an old day does not repair the newest ones.
        self.lab.resubmit(self.lab.list_runs(names["old"])[0], "succeed")
        self.check({names[name]: status for name, status in cases.items()})

    def test_a_manual_run_is_manual_although_it_has_a_scheduled_time(self):
        self.lab.run_by_hand(name := self.create("healthy", "ss"), "succeed")
        self.settle()
        triggers = [run["trigger"] for run in self.read_records()[name]["runs"]]
        self.assertEqual(sorted(triggers), ["manual", "schedule", "schedule"])

    def test_conditions_warn_at_once(self):
        messages = {
            "SpecError": 'template "etl" not found',
            "SubmissionError": "Failed to submit: exceeded quota",
        }
        # A submission that fails leaves a due time without a Workflow.
        names = {
            "SpecError": self.create("invalid", "sss"),
            "SubmissionError": self.create("refused", "sss-"),
        }
        for kind, message in messages.items():
            condition = {"type": kind, "status": "True", "message": message}
            self.lab.patch(names[kind], {"status": {"conditions": [condition]}})
        pipelines = self.check(dict.fromkeys(names.values(), "warning")).pipelines
        self.assertIn("not found", json.dumps(pipelines[names["SpecError"]]))
        self.assertIn("exceeded quota", json.dumps(pipelines[names["SubmissionError"]]))

    def test_a_malformed_object_hides_no_other(self):
        # The minimal CRDs with which Argo is installed let the API server accept all of these.
        specs = {
            "words": {"schedules": ["every day"]},
            "seconds": {"schedules": ["0 0 0 * * *"]},
            "none": {"schedules": []},
            "zone": {"timezone": "Mars/Olympus"},
            "string": {"schedules": "0 0 * * *"},
        }
        expected = {
            self.create("broken", "sssff"): "page",
            (odd := self.create("odd", "sss")): "well warning unknown",
        }
        self.settle()
        # This stops the lab's controller, which does not expect such objects.
        with self.lab.lock:
            for name, spec in specs.items():
                expected[name := self.create(name, "sss")] = "warning unknown"
                self.lab.patch(name, {"spec": spec})
            self.lab.patch_workflow(self.lab.list_runs(odd)[0], {"status": {"finishedAt": "yesterday"}})
            try:
                scan = harness.scan(self.flags())
            finally:
                for name in (*(f"{self.namespace}/{name}" for name in specs), odd):
                    self.lab.delete(name)
                wait_until(
                    lambda: "yesterday" not in json.dumps(self.lab.list_all("workflows")), "the deletion"
                )
        for name, statuses in expected.items():
            with self.subTest(name):
                self.assertIn(scan.pipelines[name]["status"], statuses.split(), scan.pipelines[name])


if __name__ == "__main__":
    unittest.main()
