"""Follows docs/recovery.md with one team's deployment and the mock Airflow of tests/engines/one_team."""

import runpy
import shutil
import urllib.parse

import rig
from page import PageTest, interrupt

ENGINE = runpy.run_path(str(rig.REPOSITORY / "tests/engines/one_team/engine.py"))


class Recovery(PageTest):
    page = "recovery.md"

    def up(self):
        process = self.start("quorate up", "up.log")
        self.wait_for_output("quorate status --details", "airflow/pool/extract")
        return process

    def wait_for_output(self, command, text):
        self.assertTrue(rig.eventually(lambda: text in self.shell(command, range(256))), f"{command}: {text}")

    def test_page(self):
        team = self.directory / "team"
        self.environment["QUORATE_DIR"] = str(team)
        airflow = ENGINE["Airflow"](8080, "http://127.0.0.1:7102", ["broken", "daily"])
        self.addCleanup(airflow.server_close)
        self.addCleanup(airflow.shutdown)
        # Its exporter never stops, so it must not reach the cluster of the next test.
        self.addCleanup(setattr, airflow, "metrics_url", airflow.url)
        self.shell(f"""
            mkdir backups
            (umask 077 && echo {ENGINE["PASSWORD"]} >password)
            quorate init --pushed-metrics --engine airflow --url {airflow.url} \
                --user quorate --password-file password
        """)
        up = self.up()
        self.shell("quorate stop --target airflow/dag/daily --reason migration")
        self.run_block("quorate backup")
        interrupt(up)
        shutil.rmtree(team)
        self.run_block("quorate restore")
        self.up()
        self.run_block("--recovery-only")
        self.wait_for_output("quorate status", "migration")

        url = urllib.parse.urlsplit((team / "postgres.url").read_text().strip())
        server = dict(urllib.parse.parse_qsl(url.query))
        self.environment |= {"PGHOST": server["host"], "PGUSER": server["user"]}
        self.run_block("pg_restore")
        self.wait_for_output("quorate history", "migration")
        self.finish()
