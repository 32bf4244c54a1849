"""Runs the blocks of docs/scan.md against a real Airflow."""

import sys

import page
import rig

sys.path += [str(rig.REPOSITORY / "tests/engines/pipelines"), str(rig.REPOSITORY / "examples/airflow")]

import airflow_lab
from airflow_lab import Dag


class Scan(page.PageTest):
    page = "scan.md"

    def test_page(self):
        lab = self.enterContext(airflow_lab.open_lab("3.3"))
        daily = "0 2 * * *"
        lab.write_dags(
            "examples",
            [
                Dag("orders", daily, "fail", owner="ada"),
                Dag("billing", daily, owner="finance"),
                Dag("sandbox_1"),
            ],
        )
        lab.start()

        real = {"https://airflow.example": lab.url, "file password": f"file {lab.password_file}"}
        self.poll_block("quorate scan", real, codes=(3,))

        self.save("[[pipeline]]", "pipelines.toml")
        self.assertIn("1 ignored", self.run_block("--since 30d", real, codes=(3,)))
        self.assertIn("billing", (self.directory / "pipelines.html").read_text())
        self.finish()
