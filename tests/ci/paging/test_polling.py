"""Checks when `quorate up` polls a mock of Dagster, and what its zeros and its failed queries do to pages."""

import contextlib
import http.server
import json
import os
import threading
import time
import unittest

from deployment import deploy

BASE_PORT = int(os.environ.get("QUORATE_BASE_PORT", "24660"))
ERROR = "this schedule has no next date"
# Long enough for `up` to fetch the policies, and for a poll in flight to end.
SETTLING_SECONDS = 13


def policy(name, metric, attributes=""):
    return (
        f'[[policy]]\nname = "{name}"\npage = true\nstatistic = "last"\nwhen = {{ above = 1, until = 0 }}\n'
        f'series = {{ source = "dagster", name = "{metric}", attributes = {{ {attributes} }} }}\n'
    )


class Dagster(http.server.ThreadingHTTPServer):
    """The job `payments` has one run, which has failed. The query for schedules and sensors fails."""

    def __init__(self, port):
        super().__init__(("127.0.0.1", port), Handler)
        self.polls, self.has_failed_run, self.has_bad_schedule = 0, True, True
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def answer(self, query, variables):
        self.polls += "daemonHealth" in query
        if "repositoriesOrError" in query and self.has_bad_schedule:
            return 500, {"errors": [{"message": ERROR}]}
        data = {name: {"count": 0, "results": []} for name in ("queued", "running", "started", "failed")}
        is_listed = self.has_failed_run and variables.get("filter", {}).get("statuses") == ["FAILURE"]
        run = {"id": "run", "jobName": "payments", "creationTime": 1000, "tags": []}
        data |= {
            "runsOrError": {"results": [run] if is_listed else []},
            "instance": {"concurrencyLimits": [], "daemonHealth": {"allDaemonStatuses": []}},
            "workspaceOrError": {"locationEntries": []},
            "repositoriesOrError": {"nodes": []},
        }
        return 200, {"data": data}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status, document = self.server.answer(body["query"], body.get("variables") or {})
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(json.dumps(document).encode())

    def log_message(self, format, *arguments):
        """Keeps requests out of the test's output."""


class Polling(unittest.TestCase):
    def apply(self, policies):
        self.cluster.write("team/policy.toml", self.preamble + policies)
        self.cluster.wait_until(
            lambda: self.cluster.attempt("policy", "apply").returncode == 0, "the policies to be in force"
        )

    def severities(self, kind):
        return [problem["severity"] for problem in self.cluster.problems(kind)]

    def wait_for(self, kind, severities):
        self.cluster.wait_until(lambda: self.severities(kind) == severities, f"{kind}: {severities}", 180)

    def test_polling_follows_the_policies_and_sends_its_zeros_and_errors(self):
        with deploy("polling", BASE_PORT) as self.cluster:
            cluster, dagster = self.cluster, Dagster(BASE_PORT + 10)
            cluster.callback(dagster.server_close)
            cluster.callback(dagster.shutdown)
            cluster.environment["QUORATE_DIR"] = str(cluster.directory / "team")
            del cluster.environment["QUORATE_REPLICAS"]
            cluster.ingest_url = f"http://127.0.0.1:{BASE_PORT + 2}"
            url = f"http://127.0.0.1:{BASE_PORT + 10}"
            cluster.run(
                "init", "--engine=dagster", "--pushed-metrics", f"--url={url}", f"--base-port={BASE_PORT}"
            )
            cluster.config = cluster.directory / "team/replica.toml"
            cluster.configure('page_after = "10s"')
            self.preamble = (cluster.directory / "team/policy.toml").read_text().split("[[policy]]")[0]
            cluster.start("up", "up")
            cluster.wait_until(lambda: dagster.polls, "the starter to cause a poll")

            self.apply(policy("other", "custom"))
            time.sleep(SETTLING_SECONDS)
            polls = dagster.polls
            time.sleep(SETTLING_SECONDS)
            self.assertEqual(dagster.polls, polls, "no policy reads a polled series")

            payments = policy("payments", "dagster.failures_in_a_row", 'job = "payments"')
            self.apply(payments)
            self.wait_for("symptom", ["page"])
            self.wait_for("poll_failing", ["warning"])
            self.assertIn(ERROR, cluster.run("status", codes=[3]))

            self.apply(payments + policy("triggers", "dagster.failing_triggers"))
            self.wait_for("poll_failing", ["page"])

            cluster.stop("up")
            dagster.has_failed_run = dagster.has_bad_schedule = False
            cluster.start("up", "up")
            cluster.wait_until(lambda: self.severities("symptom"), "the page to outlive the restart")
            self.wait_for("symptom", [])
            self.wait_for("poll_failing", [])
