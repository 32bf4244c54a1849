"""Checks the output that docs/one-team.md shows. `just one-team` runs the whole guide."""

import rig
from page import PageTest

GUIDE_TEST = "tests/one_team/follow_guide.py"
AIRFLOW_URL = "http://127.0.0.1:7103"
AIRFLOW = """
import engine, pathlib, signal
engine.Airflow(7103, "http://127.0.0.1:7102", ["broken"])
pathlib.Path("password").write_text(engine.PASSWORD)
signal.pause()
"""


class OneTeamTest(PageTest):
    page = "one-team.md"

    def test_page(self):
        # The stub never stops sending metrics, so it needs a process that ends with the test.
        path = f"{rig.REPOSITORY}/tests/one_team:{rig.REPOSITORY}/tests/support"
        self.start(f"umask 077; PYTHONPATH='{path}' python3 -B -c '{AIRFLOW}'", "airflow.log")
        rig.wait_until((self.directory / "password").exists, "the stub of Airflow to start")
        self.environment["QUORATE_DIR"] = str(self.directory / "team")

        self.run_block("quorate init", {"https://airflow.example": AIRFLOW_URL})
        self.start_block("quorate up", "up.log")
        self.poll_block("quorate why")
        self.run_block("policy enable")
        self.run_by(GUIDE_TEST, "backtest", "proposal new", "quorate backup", "quorate restore", "resume")
        self.not_tested("systemctl")
        self.finish()
