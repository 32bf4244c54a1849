"""Runs the blocks of docs/scaling.md."""

import math
import random
import sys

import rig
from page import PageTest

BRAKE_TARGET = """
[[target]]
id = "api/detail"
choice = { initial = "full", values = ["full", "short"] }
cooldown = "10s"
plans_per_hour = 60
"""
DETECTOR_POLICY = """
[[policy]]
name = "detector-{index}"
series = {{ name = "events" }}
statistic = "increase"
{condition}
"""
# Four workers are always busy with jobs of 5 s.
STEADY_QUEUE = """
import contextlib, itertools, time, rig
for finished in itertools.count(0, 2):
    values = [("queue.depth", "gauge", 0), ("queue.running", "gauge", 4)]
    values.append(("queue.completions", "counter", finished))
    now = int(time.time() * 1000)
    samples = [{"name": name, "kind": kind, "value": value, "at_ms": now} for name, kind, value in values]
    with contextlib.suppress(*rig.HTTP_ERRORS):
        rig.post_json("http://127.0.0.1:4318/v1/samples", {"source": "queue", "samples": samples})
    time.sleep(2.5 - time.time() % 2.5)
"""
MARCH_1_2026 = 1772323200


def latencies():
    """Returns a week with one sample a minute: a daily wave, noise, a surge and a drop."""
    noise = random.Random(1)
    rows = ["timestamp,value"]
    for minute in range(7 * 1440):
        value = 200 + 60 * math.sin(minute * math.tau / 1440) + sum(noise.random() for _ in range(12)) * 4
        value += 300 * (4500 <= minute < 4520) - 70 * (7560 <= minute < 7570)
        rows.append(f"{MARCH_1_2026 + 60 * minute},{value:.0f}")
    return "\n".join(rows) + "\n"


class Scaling(PageTest):
    page = "scaling.md"

    def test_page(self):
        self.check_goal()
        self.check_detectors()
        self.finish()

    def check_goal(self):
        self.save("[policy.when.goal]", "policy.toml")
        goal = (self.directory / "policy.toml").read_text()
        self.save("brake =", "brake.toml", before=goal, after=BRAKE_TARGET)
        self.shell("quorate check policy.toml && quorate check brake.toml")
        self.start("quorate dev --data-dir cluster --policy policy.toml", "dev.log")
        (self.directory / "feed.py").write_text(STEADY_QUEUE)
        self.start(f"PYTHONPATH={rig.REPOSITORY}/tests/support {sys.executable} -B feed.py", "feed.log")
        self.poll_block("quorate why", codes=range(256))
        self.environment["QUORATE_OPERATOR_KEY"] = "cluster/operators/operator-0.key"
        self.run_block("quorate relearn")

    def check_detectors(self):
        conditions = self.block('unusual = "auto"').text.splitlines()
        policies = (DETECTOR_POLICY.format(index=i, condition=line) for i, line in enumerate(conditions))
        (self.directory / "detectors.toml").write_text("".join(policies))
        self.shell("quorate check detectors.toml")
        (self.directory / "latency.csv").write_text(latencies())
        self.run_block("--suggest")
        self.run_block("--report found.html")
        self.assertTrue((self.directory / "found.html").exists())
