"""Tests examples/proposers/alertmanager_webhook.py with a real Alertmanager and a real cluster."""

import concurrent.futures
import http.client
import json
import os
import re
import shutil
import signal
import sys
import unittest

from cluster import ALERTMANAGER_PORT, EXAMPLES, PROGRAM, WEBHOOK_PORT, shared_cluster
from rig import RigError, stop_process, wait_until

TOKEN = "a-token-only-for-these-tests"
ALERTMANAGER = shutil.which("prometheus-alertmanager") or shutil.which("alertmanager")


def request(port, method, path, body=None, token=TOKEN):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=90)
    try:
        headers = {"Content-Type": "application/json"} | (
            {"Authorization": f"Bearer {token}"} if token else {}
        )
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def alert(target, starts="2026-01-01T00:00:00Z", summary="", **settings):
    annotations = {f"quorate_{name}": value for name, value in settings.items()}
    return {
        "status": "firing",
        "labels": {"alertname": "Backlog", "quorate_target": target},
        "annotations": {"summary": summary, **annotations},
        "startsAt": starts,
    }


def notify(*alerts):
    """Sends a notification directly, and returns the HTTP status and each alert's outcome."""
    status, body = request(WEBHOOK_PORT, "POST", "/", json.dumps({"version": "4", "alerts": alerts}))
    return status, [it["status"] for it in json.loads(body)["alerts"]]


class WebhookTest(unittest.TestCase):
    def setUp(self):
        self.cluster = shared_cluster()
        self.directory = self.cluster.directory
        (self.directory / "token").write_text(TOKEN + "\n")

    def start_webhook(self, proposer, *flags, **access):
        command = [sys.executable, "-B", EXAMPLES / "proposers/alertmanager_webhook.py", *flags]
        command += ["--token-file=token", f"--state={self.id()}.sqlite", f"--port={WEBHOOK_PORT}"]
        process = self.cluster.start_other(
            "webhook", *command, *self.cluster.adapter_flags(proposer, **access)
        )
        self.addCleanup(stop_process, process)
        self.await_log("listening on 127.0.0.1")
        return process

    def await_log(self, text, count=1):
        try:
            wait_until(lambda: self.cluster.log("webhook").count(text) >= count, text)
        except RigError as error:
            self.fail(f"{error}\n{self.cluster.log('webhook')}")

    def start_alertmanager(self, repeat_interval):
        """Starts Alertmanager with the configuration in the README, and shorter intervals."""
        self.assertTrue(ALERTMANAGER, "Alertmanager is not installed; run `scripts/setup test`")
        readme = (EXAMPLES / "proposers/README.md").read_text()
        config = re.search(r"```yaml\n(route:.*?)```", readme, re.DOTALL)[1]
        config = config.replace(":9095", f":{WEBHOOK_PORT}").replace("/etc/quorate/webhook.token", "token")
        for name, value in {
            "group_wait": "0s",
            "group_interval": "1s",
            "repeat_interval": repeat_interval,
        }.items():
            config = re.sub(f"{name}: .*", f"{name}: {value}", config)
        (self.directory / "alertmanager.yml").write_text(config)
        command = [ALERTMANAGER, "--config.file=alertmanager.yml", f"--storage.path={self.id()}.data"]
        command += [f"--web.listen-address=127.0.0.1:{ALERTMANAGER_PORT}", "--cluster.listen-address="]
        self.addCleanup(stop_process, self.cluster.start_other("alertmanager", *command))
        wait_until(lambda: "Listening on" in self.cluster.log("alertmanager"), "Alertmanager")

    def fire(self, *alerts):
        body = [{"labels": it["labels"], "annotations": it["annotations"]} for it in alerts]
        self.assertEqual(request(ALERTMANAGER_PORT, "POST", "/api/v2/alerts", json.dumps(body), None)[0], 200)

    def wrap_quorate(self, first_proposal):
        """Returns a program that runs the shell text `first_proposal` once, and then the real command."""
        program = self.directory / f"{self.id()}.sh"
        program.write_text(
            f'#!/bin/sh\nif [ "$1" = propose ] && mkdir "$0.used" 2>/dev/null; then {first_proposal}; fi\n'
            f'exec {PROGRAM} "$@"\n'
        )
        program.chmod(0o755)
        return program

    def test_repeated_notifications_from_alertmanager_cause_one_proposal(self):
        # A waiting proposal does not block a second one, so only the webhook prevents duplicates here.
        target = "pools/am-repeat"
        self.start_webhook("supervised")
        self.start_alertmanager("1s")
        self.fire(alert("pools/bad", slots="many"), alert(target, summary="80 queued", slots="4", hold="1s"))
        self.await_log("duplicate:", 2)
        self.await_log("invalid:")
        (proposal,) = self.cluster.proposals(target)
        self.assertRegex(proposal["change"]["reason"], r"^alert Backlog: 80 queued \[ref \w+\]$")
        self.cluster.check("proposal", "approve", proposal["id"])
        self.cluster.await_state(target, "restored")

    def test_alertmanager_retries_until_the_cluster_is_back(self):
        target = "pools/am-outage"
        self.start_webhook("supervised", "--timeout=1")
        self.start_alertmanager("1h")
        os.kill(self.cluster.replica_pid, signal.SIGSTOP)
        try:
            self.fire(alert(target, slots="4"))
            self.await_log("retry:")
        finally:
            os.kill(self.cluster.replica_pid, signal.SIGCONT)
        self.await_log("state waiting")
        self.assertEqual(len(self.cluster.proposals(target)), 1)

    def test_bad_alerts_do_not_silence_the_others(self):
        target = "pools/am-mixed"
        self.start_webhook("direct")
        cases = [
            ("invalid", None),
            ("invalid", {"status": "firing", "labels": {"quorate_target": 1}}),
            ("invalid", alert(target)),
            ("invalid", alert(target, slots="3", switch="pause")),
            ("invalid", alert(target, slots="3", hodl="1h")),
            ("invalid", alert(target, switch="help")),
            ("invalid", alert(target, "1", slots="--help")),
            ("invalid", alert("nul\0", slots="3")),
            ("refused", alert("--help", slots="3")),
            ("refused", alert(target, "2", slots="9")),
            ("ignored", {"status": "firing", "labels": {"alertname": "Other"}}),
            ("ignored", {**alert(target, slots="3"), "status": "resolved"}),
            ("proposed", alert(target, summary="two\nlines \ud800" + "é" * 300, slots="3")),
            ("proposed", alert("switches/am", switch="pause")),
        ]
        self.assertEqual(notify(*(it for _, it in cases)), (200, [outcome for outcome, _ in cases]))
        self.assertEqual([it["state"] for it in self.cluster.proposals(target)], ["applied"])
        self.await_log('"nearest": {"kind": "slots", "slots": 5}')

    def test_only_a_limit_that_ends_soon_is_retried(self):
        self.start_webhook("direct")
        self.cluster.check("propose", "pools/cooling", "--slots=3", "--reason=start the cooldown")
        self.assertEqual(notify(alert("pools/cooling", slots="4")), (503, ["retry"]))
        self.await_log('"limit": "cooldown"')

        stopped = alert("pools/am-stopped", slots="4")
        self.cluster.check("stop", "--target=pools/am-stopped")
        self.assertEqual(notify(stopped), (200, ["refused"]))
        self.cluster.check("resume", "--target=pools/am-stopped")
        self.assertEqual(notify(stopped), (200, ["proposed"]))

    def test_a_firing_is_remembered_across_concurrent_notifications_and_restarts(self):
        target = "pools/am-restart"
        firing = alert(target, slots="4")
        webhook = self.start_webhook("supervised")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            outcomes = sorted(pool.map(notify, [firing] * 3))
        self.assertEqual(outcomes, [(200, ["duplicate"]), (200, ["duplicate"]), (200, ["proposed"])])
        webhook.kill()
        webhook.wait()
        self.start_webhook("supervised")
        again = alert(target, "2026-01-02T00:00:00Z", slots="4")
        self.assertEqual(notify(firing, again), (200, ["duplicate", "proposed"]))
        self.assertEqual(len(self.cluster.proposals(target)), 2)

    def test_a_proposal_whose_result_was_lost_is_not_repeated(self):
        firing = alert("pools/am-lost", slots="4")
        self.start_webhook("supervised", program=self.wrap_quorate(f'{PROGRAM} "$@" >/dev/null; exit 1'))
        self.assertEqual(notify(firing), (503, ["retry"]))
        self.assertEqual(notify(firing), (200, ["duplicate"]))
        self.assertEqual(len(self.cluster.proposals("pools/am-lost")), 1)

    def test_an_attempt_that_arrives_after_its_retry_is_refused(self):
        target = "pools/am-late"
        program = self.wrap_quorate('printf "%s\\n" "$@" >delayed; exit 1')
        self.start_webhook("supervised", program=program)
        delayed, other = alert(target, "1", slots="4"), alert(target, "2", slots="5")
        # The second alert uses a higher counter, so the retry of the first one needs a new counter.
        self.assertEqual(notify(delayed, other), (503, ["retry", "proposed"]))
        self.assertEqual(notify(delayed, other), (200, ["proposed", "duplicate"]))
        arguments = (self.directory / "delayed").read_text().splitlines()
        self.assertEqual(self.cluster.attempt(*arguments).returncode, 4)
        self.assertEqual(len(self.cluster.proposals(target)), 2)

    def test_bad_requests_get_a_status_that_alertmanager_does_not_retry(self):
        self.start_webhook("direct")
        empty = '{"alerts": []}'
        for status, body, token in [
            (401, empty, None),
            (401, empty, TOKEN[:-1]),
            (401, empty, "é"),
            (413, empty + " " * 4_000_000, TOKEN),
            (400, "not JSON", TOKEN),
            (400, "[" * 100_000, TOKEN),
            (400, '{"alerts": 1}', TOKEN),
            (200, empty, TOKEN),
        ]:
            self.assertEqual(request(WEBHOOK_PORT, "POST", "/", body, token)[0], status, body[:20])
