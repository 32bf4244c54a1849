"""Follows docs/one-team.md and docs/remedies.md against a real Airflow, with the console in a browser."""

import contextlib
import json
import os
import re
import shlex
import signal
import sys
import threading
import time
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path

from rig import HTTP_ERRORS, REPOSITORY, Cluster, fetch, post_json, work_directory

sys.path += [
    str(REPOSITORY / path)
    for path in ("tests/engines/pipelines", "tests/ci/paging", "tests/ci/console", "examples/airflow")
]
from airflow_lab import Dag, open_lab
from cluster import chromium
from mocks import Slack
from playwright.sync_api import expect

BASE_PORT = 27400
REPLICA = f"http://127.0.0.1:{BASE_PORT + 2}"
TERMS_OF_CONSENSUS = r"(?i)\b(epoch|head|height|quorum)\b"
OWN_POLICY = """
[[policy]]
name = "own-lag"
series = { name = "lag" }
statistic = "last"
when = { above = 2, until = 1 }
"""
QUERIES_ONLY = f"""
prometheus = {{ url = "http://127.0.0.1:{BASE_PORT + 4}" }}
query = [{{ name = "targets", expr = "count(up)", missing = "unknown" }}]
"""


def blocks(page, language):
    return re.findall(f"```{language}\n(.*?)```", (REPOSITORY / "docs" / page).read_text(), re.DOTALL)


class Remedies(unittest.TestCase):
    def run(self, result=None):
        # `work_directory` must see a failure to keep the logs, so it wraps the test method.
        method = getattr(self, self._testMethodName)

        def deployed():
            program = Path(os.environ["QUORATE_PROGRAM"]).resolve()
            with (
                work_directory("remedies") as directory,
                Cluster(program, directory, BASE_PORT) as self.cluster,
            ):
                method()

        setattr(self, self._testMethodName, deployed)
        return super().run(result)

    def test_from_init_to_an_applied_plan(self):
        self.start_airflow()
        self.go_live()
        self.check_views()
        self.check_console()
        self.check_gaps_and_witness()
        self.check_move_from_pushed_metrics()

    def start_airflow(self):
        self.lab = lab = self.cluster.enter_context(open_lab("3.3"))
        today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        lab.write_dags(
            "examples",
            [
                Dag("broken", 15, "fail", max_active_runs=1),
                Dag("healthy", "0 0 * * *"),
                Dag("orders", "0 0 * * *", start=today - timedelta(days=3), catchup=True),
                Dag("witnessed", 15, "fail", max_active_runs=1, is_paused=True),
            ],
        )
        lab.start()
        lab.wait_until(lambda: self.runs("orders") == ["success"] * len(self.runs("orders")) != [], "orders")

    def runs(self, dag):
        rows = self.lab.rows(f"select state from dag_run where dag_id = '{dag}' order by run_after")
        return [row["state"] for row in rows]

    def is_paused(self, dag):
        return self.lab.api("GET", f"/dags/{dag}")["is_paused"]

    def wait_for_output(self, phrase, *arguments):
        def output():
            text = self.cluster.attempt(*arguments).stdout
            return text if phrase in text else None

        return self.cluster.wait_until(output, f"{arguments} to print {phrase!r}", 300)

    def up(self, home):
        self.cluster.environment["QUORATE_DIR"] = str(home)
        (home / "console.url").unlink(missing_ok=True)
        self.cluster.start("up", "up")
        self.cluster.wait_until((home / "console.url").exists, "the console to start")

    def go_live(self):
        cluster, lab = self.cluster, self.lab
        self.home = cluster.directory / "team"
        cluster.environment["QUORATE_DIR"] = str(self.home)
        self.slack = Slack(BASE_PORT + 3)
        cluster.callback(self.slack.close)
        for name, text in (
            ("password", lab.passwords["admin"]),
            ("slack.url", self.slack.origin + Slack.path),
        ):
            (cluster.directory / name).touch(0o600)
            (cluster.directory / name).write_text(text)
        init, up, why, enable = (shlex.split(block)[1:] for block in blocks("one-team.md", "sh")[:4])
        real = {"https://airflow.example": lab.url, "quorate": "admin"}
        self.init = [real.get(word, word) for word in init] + [f"--base-port={BASE_PORT}"]
        output = cluster.run(*self.init)
        self.assertIn(f"at {lab.url}", output)
        self.assertNotIn("OTEL", output)
        self.assertEqual(up, ["up"])
        self.up(self.home)
        self.assertIn("last runs", self.wait_for_output("it would plan running -> paused", *why))
        self.assertFalse(self.is_paused("broken"))
        cluster.run(*enable)
        cluster.wait_until(lambda: self.is_paused("broken"), "the pause", 300)
        cluster.wait_until(lambda: "Only a person resumes this DAG" in str(self.slack.messages), "the page")

    def check_views(self):
        cluster = self.cluster
        status = cluster.run("status", codes=(3,))
        self.assertRegex(status, "^pipelines: 1 page")
        history = cluster.run("history")
        self.assertRegex(history, "(?s)running -> paused.*page: Airflow DAG broken")
        self.assertNotRegex(status + history, TERMS_OF_CONSENSUS)
        for command, key in (("status", '"incidents"'), ("history", '"event":"incident"')):
            self.assertNotIn(key, cluster.attempt(command, "-o", "jsonl").stdout)
            self.assertIn(key, cluster.attempt(command, "-o", "jsonl", "--incidents").stdout)
        problem = 'quorate_problem{kind="pipeline",subject="broken",severity="page"} 1'
        cluster.wait_until(lambda: problem in fetch(f"{REPLICA}/metrics"), "the replica's metric")
        cluster.run("policy", "enable", "pool-size")
        modes = [
            json.loads(line)["mode"] for line in cluster.run("policy", "list", "-o", "jsonl").splitlines()
        ]
        self.assertEqual(modes, ["act"] * 3)
        self.assertEqual(sum("Needs a person now" in text for text in self.slack.messages), 1)

    def check_console(self):
        with chromium() as browser:
            page = browser.new_page()
            page.goto((self.home / "console.url").read_text().strip())
            expect(page.locator("h1")).to_contain_text("1 page", timeout=90_000)
            incident = page.locator("li", has_text="Airflow DAG broken")
            expect(incident).to_contain_text("Only a person resumes this DAG")
            link = incident.get_by_role("link", name="Open in the engine").get_attribute("href")
            self.assertTrue(link.startswith(f"{self.lab.url}/dags/broken"), link)
            expect(incident.get_by_role("link", name="keeps-failing")).to_be_visible(timeout=90_000)
            self.assertNotRegex(page.locator("body").inner_text(), TERMS_OF_CONSENSUS)
            incident.get_by_role("link", name="Silence").click()
            page.get_by_label("Reason").fill("a fix is on its way")
            page.get_by_role("button", name="Silence").click()
            expect(incident).to_contain_text("Silenced until", timeout=90_000)
        self.cluster.run("silence", "broken", "--end")

    def check_gaps_and_witness(self):
        cluster, lab = self.cluster, self.lab
        settings, witness = blocks("remedies.md", "toml")
        policy = self.home / "policy.toml"
        own, gaps = policy.read_text().split("# [[target]]")
        gaps, rest = gaps.split("\n\n", 1)
        gaps = re.sub("(?m)^# ?", "", gaps).replace('"shadow"', '"act"').replace('"24h"', '"7d"')
        own = own.replace("pause = true,", 'pause = true, witness = "b-sees-it-failing",')
        policy.write_text(f"{own}[[target]]{gaps}\n{witness}\n{rest}")
        cluster.run("policy", "apply")

        settings = re.sub(r"https://\S+\d", REPLICA, settings)
        engine = (self.home / "watch.toml").read_text().replace("engine.secret", "password")
        (cluster.directory / "b.toml").write_text(
            f'state_dir = "b"\nhttp = "127.0.0.1:0"\n{settings}{engine}'
        )
        cluster.start("watch-b", "watch", "--config=b.toml")
        lab.set_paused("witnessed", False)
        first = lab.rows("select run_id from dag_run where dag_id = 'orders' order by run_after")[0]["run_id"]
        lab.mark("orders", first, "failed")
        closed = threading.Event()
        cluster.callback(closed.set)
        threading.Thread(target=lie_about_healthy, args=[closed], daemon=True).start()

        self.wait_for_output("witness", "why", "keeps-failing@airflow/dag/healthy")
        cluster.wait_until(lambda: self.runs("orders")[0] == "success", "the rerun", 300)
        cluster.wait_until(lambda: self.is_paused("witnessed"), "a pause that both watchers call for", 300)
        self.assertNotIn("running -> paused", cluster.run("history", "--target=airflow/dag/healthy"))
        cleared = lab.rows("select run_id, clear_number from dag_run where clear_number > 0")
        self.assertEqual(cleared, [{"run_id": first, "clear_number": 1}])
        closed.set()
        cluster.stop("watch-b", signal.SIGKILL)
        cluster.stop("up")

    def check_move_from_pushed_metrics(self):
        cluster = self.cluster
        home = cluster.directory / "earlier"
        self.assertIn("OTEL", cluster.run(*self.init, "--pushed-metrics", f"--dir={home}"))
        self.up(home)
        self.assertRegex(
            cluster.run("policy", "starter"), r"(?s)- policy scheduler-silent.*Nothing was changed"
        )
        self.assertFalse((home / "watch.toml").exists())
        # A watcher that only reads Prometheus cannot page in place of the old policies.
        (home / "watch.toml").write_text(QUERIES_ONLY)
        cluster.wait_until(
            lambda: "give watch.toml an [[engine]]" in cluster.attempt("policy", "starter", "--apply").stderr,
            "the refusal",
        )
        self.assertIn("scheduler-silent", cluster.run("policy", "list"))
        (home / "watch.toml").unlink()
        cluster.stop("up")
        self.up(home)
        self.assertEqual(cluster.attempt("policy", "starter", "--apply").returncode, 3)
        self.assertIn("scheduler-silent", cluster.run("policy", "list"))
        self.wait_for_output("Airflow DAG broken", "status")
        cluster.run("policy", "starter", "--apply")
        self.assertIn("pool-size.up", cluster.run("policy", "list"))
        self.assertIn("no policy of the old starter", cluster.run("policy", "starter"))
        with (home / "policy.toml").open("a") as file:
            file.write(OWN_POLICY)
        self.assertIn("nothing was signed", cluster.run("policy", "starter", "--apply"))
        self.assertNotIn("own-lag", cluster.run("policy", "list"))


def lie_about_healthy(closed):
    """Adds a false series to the first watcher's source."""
    labels = {"engine": "airflow", "pipeline": "healthy", "sender": "false"}
    while not closed.wait(5):
        sample = {
            "name": "quorate_pipeline_failed_attempts",
            "kind": "gauge",
            "value": 9,
            "attributes": labels,
        }
        with contextlib.suppress(*HTTP_ERRORS):
            samples = [sample | {"at_ms": int(time.time() * 1000)}]
            post_json(f"{REPLICA}/v1/samples", {"source": "watch", "samples": samples}, 5)
