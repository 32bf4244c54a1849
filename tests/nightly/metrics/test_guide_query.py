"""Evaluates the example query of docs/telemetry.md with Prometheus' own engine."""

import json
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

GUIDE = Path(__file__).resolve().parents[3] / "docs/telemetry.md"

# Each pod's `up`, in promtool's notation, with a scrape every 15 s. The query runs at the 41st scrape.
COVERED = {
    "one healthy pod": ["1x40"],
    "a clean deploy": ["1x30 stale", "_x29 1x11"],
    "a failure before the range": ["1x5 0 1x33"],
}
NOT_COVERED = {
    "one failed scrape of one pod": ["1x40", "1x30 0 1x8"],
    "discovery has lost every pod": ["1x30 stale"],
    "discovery lost every pod for a minute": ["1x28 stale _x3 1x7"],
    "the job is new": ["_x30 1x10"],
}


class GuideQuery(unittest.TestCase):
    def test_it_has_a_value_only_if_scrapes_cover_its_range(self):
        query = re.search(r"^expr = '(.*jobs_failed_total.*)'$", GUIDE.read_text(), re.MULTILINE)[1]
        for name, pods in (COVERED | NOT_COVERED).items():
            series = [
                {"series": f'up{{job="app",instance="{n}"}}', "values": up} for n, up in enumerate(pods)
            ]
            expected = [{"labels": "{}", "value": 0}] if name in COVERED else []
            check = {"expr": query, "eval_time": "10m", "exp_samples": expected}
            case = {"interval": "15s", "input_series": series, "promql_expr_test": [check]}
            with self.subTest(name), tempfile.NamedTemporaryFile("w") as file:
                json.dump({"tests": [case]}, file)
                file.flush()
                result = subprocess.run(
                    ["promtool", "test", "rules", file.name], capture_output=True, text=True, check=False
                )
                self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
