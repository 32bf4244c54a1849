"""Runs the patterns, templates and discovery of docs/fleets.md as one team, against a mock Airflow."""

import runpy

import page
import rig

ENGINE = runpy.run_path(str(rig.REPOSITORY / "tests/engines/one_team/engine.py"))


class Fleets(page.PageTest):
    page = "fleets.md"

    def test_page(self):
        airflow = ENGINE["Airflow"](24790, "http://127.0.0.1:7102", ["billing", "broken", "sandbox_a"])
        self.addCleanup(airflow.server_close)
        self.addCleanup(airflow.shutdown)
        # Its exporter never stops, so it must not reach the cluster of the next test.
        self.addCleanup(setattr, airflow, "metrics_url", airflow.url)
        self.environment["QUORATE_DIR"] = str(self.directory / "team")
        self.shell(f"umask 077; echo '{ENGINE['PASSWORD']}' > password")
        self.shell(
            f"quorate init --pushed-metrics --engine airflow --url {airflow.url} "
            "--user quorate --password-file password"
        )
        self.start("quorate up", "up.log")
        rig.wait_until((self.directory / "team/console.url").exists, "the team to start")

        templates = self.block("keeps-failing").text + self.block("many-failed-tasks").text
        self.save("[[pattern]]", "policy.toml", after=templates)
        self.shell("quorate policy apply policy.toml")
        joined = ("dag/broken", "pool/extract")
        rig.wait_until(
            lambda: all(name in self.shell("quorate history") for name in joined), "the first members"
        )
        airflow.objects["dags"]["etl"] = airflow.objects["dags"]["billing"] | {"dag_id": "etl"}
        self.poll_block("quorate history")
        rig.wait_until(lambda: airflow.is_paused("broken"), "the template to pause the DAG", 240)
        self.run_block("quorate check")
        self.poll_block("quorate why")

        self.save("each = [", "listed.toml")
        for name, slots in (("warehouse", 16), ("ml", 2)):
            airflow.objects["pools"][name] = {"name": name, "slots": slots, "include_deferred": False}
        self.run_block("targets discover", {"https://airflow.example": airflow.url})
        self.shell("quorate check listed.toml")
        self.finish()
