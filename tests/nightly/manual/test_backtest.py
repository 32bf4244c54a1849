"""Runs the blocks of docs/backtest.md."""

import time

import rig
from page import PageTest

POLICY = """
[[target]]
id = "airflow/extract_pool"
pool = {{ initial = 3, min = 2, max = 12, max_step = 3 }}
cooldown = "6m"
plans_per_hour = 6

[[policy]]
name = "extract-backlog"
series.source = "airflow"
series.name = "airflow.pool.scheduled_slots"
series.attributes.pool_name = "extract_pool"
statistic = "last"
when = {{ above = {above}, until = 5, for = "30s" }}
then = {{ target = "airflow/extract_pool", add_slots = 3, risk = "low", mode = "act" }}
"""
MARCH_1_2026 = 1772323200
HOUR = 3600


def recorded_week():
    """Returns a week of OpenMetrics samples with a long, high backlog and a short, low one."""
    lines = []
    for second in range(0, 7 * 24 * HOUR, 30):
        backlog = 80 * (0 <= second - 27 * HOUR < 600) + 26 * (0 <= second - 98 * HOUR < 120)
        lines.append(f'airflow_pool_scheduled_slots{{pool="extract_pool"}} {backlog} {MARCH_1_2026 + second}')
    return "\n".join([*lines, "# EOF\n"])


class Backtest(PageTest):
    page = "backtest.md"

    def test_page(self):
        (self.directory / "old.toml").write_text(POLICY.format(above=20))
        (self.directory / "policy.toml").write_text(POLICY.format(above=50))
        self.check_prometheus()
        self.check_history()
        self.run_block("drain.py")
        self.run_block("--plant queue")
        self.finish()

    def check_prometheus(self):
        (self.directory / "samples").write_text(recorded_week())
        (self.directory / "prometheus.yml").touch()
        self.shell(
            "promtool tsdb create-blocks-from openmetrics --quiet --max-block-duration=200h samples data"
        )
        self.start(
            "prometheus --config.file=prometheus.yml --storage.tsdb.path=data "
            "--storage.tsdb.retention.time=100y --web.listen-address=127.0.0.1:9090",
            "prometheus.log",
        )
        rig.wait_until(lambda: rig.fetch("http://127.0.0.1:9090/-/ready"), "Prometheus")
        self.run_block("--prometheus")

    def check_history(self):
        self.start("quorate dev --data-dir cluster --policy old.toml", "dev.log")
        rig.wait_until(lambda: "\nready" in (self.directory / "dev.log").read_text(), "the cluster")
        rig.wait_until(self.send_backlog_until_planned, "a plan")
        self.run_block("policy show")
        self.shell("""sed -i 's/above = "20"/above = 50/' policy.toml""")
        self.poll_block("--history")

    def send_backlog_until_planned(self):
        sample = {"name": "airflow.pool.scheduled_slots", "kind": "gauge", "value": 26}
        sample |= {"attributes": {"pool_name": "extract_pool"}, "at_ms": int(time.time() * 1000)}
        rig.post_json("http://127.0.0.1:4318/v1/samples", {"source": "airflow", "samples": [sample]})
        time.sleep(2)
        return "6 slots" in self.shell("quorate plan list", range(256))
