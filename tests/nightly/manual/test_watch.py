"""Runs the blocks of docs/watch.md against a real Airflow, and posts the gauges to a real replica."""

import json
import sys

import page
import rig

sys.path += [
    str(rig.REPOSITORY / path) for path in ("tests/engines/pipelines", "tests/ci/paging", "examples/airflow")
]

import airflow_lab
from airflow_lab import Dag
from deployment import deploy
from mocks import Slack

WATCHER = "http://127.0.0.1:7400"
REPLICA_PORT = 14400
POLICY = """
[[policy]]
name = "attempts"
page = true
series = { source = "watch", name = "quorate_pipeline_failed_attempts", attributes = { pipeline = "orders" } }
statistic = "last"
when = { above = 1, until = 0 }
"""
PAGING_TEST = "tests/nightly/manual/test_paging.py"


class Watch(page.PageTest):
    page = "watch.md"

    def test_page(self):
        lab = self.start_airflow()
        cluster = self.enterContext(deploy("watch", REPLICA_PORT))
        cluster.create(POLICY, longest_hold="90s")
        self.slack = cluster.add_service(Slack)
        cluster.start_replica()
        self.shell(f"umask 077; cp {lab.password_file} password")
        self.shell(f"umask 077; echo {self.slack.origin}{self.slack.path} > slack.url")
        real = {"https://airflow.example": lab.url}

        command = self.substitute(self.block("quorate watch --engine"), real)
        watcher = self.start(command, "watch.log")
        self.assertIn(
            "ValueError: no rows for orders", self.wait_for_message("Airflow DAG orders is failing")
        )
        self.assertIn("first start", (self.directory / "watch.log").read_text())
        self.assertIn("another watcher is using", self.shell(command, codes=(1,)))
        self.check_commands()
        self.check_gauges(lab)
        page.interrupt(watcher)

        # The deadline turns the warning into a page, and the silence holds that back across the restart.
        settings = self.substitute(self.block("[[engine]]"), real | {'"2h"': '"1s"'})
        (self.directory / "watch.toml").write_text(f'metrics_to = "{cluster.ingest_url}"\n{settings}')
        (self.directory / "typo.toml").write_text(settings.replace('"orders"', '"ordres"'))
        self.assertIn("did you mean orders", self.shell("quorate check --strict typo.toml", codes=(78,)))
        self.start(self.block("quorate check watch.toml").text, "again.log")
        rig.wait_until(lambda: "(silenced)" in self.shell("quorate status", range(4)), "the status", 120)
        self.wait_for_gauge('quorate_pipeline_status{engine="airflow",pipeline="orders"} 2')
        self.assertNotIn("first start", (self.directory / "again.log").read_text())
        self.assertNotIn("Needs a person now", str(self.slack.messages))
        self.shell("quorate silence orders --end")
        self.wait_for_message("Needs a person now")
        self.assertIn("PAGE     Airflow DAG orders is failing", self.shell("quorate status", codes=(3,)))
        cluster.wait_until(lambda: cluster.problems("symptom"), "the replica to read the gauge", 200)

        lab.kill_component("api-server")
        self.wait_for_gauge('quorate_engine_up{engine="airflow"} 0')
        self.assertNotIn("quorate_pipeline", rig.fetch(f"{WATCHER}/metrics"))
        incidents = json.loads(rig.fetch(f"{WATCHER}/v1/incidents"))["incidents"]
        levels = {incident["key"]: incident["level"] for incident in incidents}
        self.assertEqual(levels, {"pipeline/airflow/orders": "page", "engine/airflow/down": "warning"})
        self.run_by(PAGING_TEST, "[[destination]]", "[[route]]", "heartbeat_url_file")
        self.finish()

    def start_airflow(self):
        lab = self.enterContext(airflow_lab.open_lab("3.3"))
        daily = "0 2 * * *"
        queued = [Dag(name, None, "hang", pool="narrow") for name in ("holder", "waiter")]
        lab.write_dags("examples", [Dag("orders", daily, "fail"), Dag("billing", daily), *queued])
        lab.start()
        lab.api("POST", "/pools", {"name": "narrow", "slots": 1})
        lab.trigger("holder")
        lab.wait_until(lambda: lab.api("GET", "/pools/narrow")["running_slots"], "the pool to fill")
        lab.trigger("waiter")
        lab.wait_until(lambda: lab.rows("select id from dag_run where state = 'failed'"), "orders to fail")
        return lab

    def check_commands(self):
        output = self.run_block("quorate why orders")
        self.assertIn("WARNING  Airflow DAG orders is failing", output)
        self.assertRegex(output, r"(?s)allowance +24 h.*pages +at .*quorate:deadline=48h.*last runs +due")
        self.wait_for_message("Test page")
        self.assertIn("did you mean orders", self.shell("quorate why ordres", codes=(1,)))
        self.assertIn("did you mean", self.shell("quorate silence ordres --for 1h --reason x", codes=(1,)))
        self.assertIn("billing", rig.fetch(WATCHER))

    def check_gauges(self, lab):
        self.wait_for_gauge('quorate_pipeline_failed_attempts{engine="airflow",pipeline="billing"} 0')
        self.wait_for_gauge('quorate_pool_waiting_tasks{engine="airflow",pool="narrow"} 1')
        self.wait_for_gauge('quorate_pool_moving_backlog{engine="airflow",pool="narrow"} 0')
        lab.set_paused("waiter", True)
        self.wait_for_gauge('quorate_pool_waiting_tasks{engine="airflow",pool="narrow"} 0')

    def wait_for_gauge(self, line):
        rig.wait_until(lambda: line in (rig.fetch(f"{WATCHER}/metrics") or "").splitlines(), line, 120)

    def wait_for_message(self, phrase):
        return rig.wait_until(lambda: [text for text in self.slack.messages if phrase in text], phrase, 120)[
            0
        ]
