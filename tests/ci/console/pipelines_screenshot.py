"""Plays the start of the README's incident on a real Airflow, and saves a screenshot of the watcher's page.

The earlier runs are written into Airflow's database. Airflow itself runs the newest one of each DAG.
"""

import argparse
import contextlib
import itertools
import os
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from rig import REPOSITORY, Cluster, work_directory

sys.path += [
    str(REPOSITORY / path) for path in ("tests/engines/pipelines", "tests/ci/paging", "examples/airflow")
]
from airflow_lab import Dag, Lab
from history import PastRun, insert_runs
from lab import listens
from mocks import Slack

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)


def past_runs(dag: Dag, newest: datetime, period: timedelta, failures: int) -> Iterator[PastRun]:
    """Yields the 24 runs before `newest`, of which the last `failures` failed."""
    for age in range(1, 25):
        duration = timedelta(seconds=40 + age * 7 % 30)
        state = "failed" if age <= failures else "success"
        yield PastRun(dag.id, "scheduled", newest - age * period, period, state, duration)


def start_airflow(lab: Lab) -> None:
    """Starts Airflow with a DAG that has failed for 20 minutes, so it pages in five more."""
    now = datetime.now(UTC).replace(second=0, microsecond=0)
    hour, day = now.replace(minute=0), now.replace(hour=0, minute=0)
    broken = Dag("load_orders", f"{now.minute % 5}-59/5 * * * *", "fail", owner="ada")
    dags = [
        (broken, now, 5 * MINUTE, 4),
        (Dag("export_invoices", "0 0 * * *", "fail", owner="finance"), day, DAY, 0),
        (Dag("sync_customers", "0 * * * *", "succeed", owner="ada"), hour, HOUR, 0),
        (Dag("refresh_dashboards", "0 * * * *", "succeed", owner="analytics"), hour, HOUR, 0),
        (Dag("train_forecast", "0 0 * * *", "succeed", owner="analytics"), day, DAY, 0),
    ]
    lab.write_dags("shop", [dag for dag, *_ in dags] + [Dag("restore_snapshot")])
    lab.start(scheduler=False)
    insert_runs(lab, [run for history in dags for run in past_runs(*history)])
    lab.start_scheduler()
    ended = "SELECT count(*) FROM dag_run WHERE end_date IS NOT NULL"
    lab.wait_until(lambda: int(lab.sql(ended)) >= 25 * len(dags), "the newest runs")


def save_screenshot(lab: Lab, cluster: Cluster, path: Path) -> None:
    # `--serve` works without Playwright.
    from cluster import chromium
    from playwright.sync_api import expect

    slack = Slack(cluster.base_port + 1)
    cluster.callback(slack.close)
    webhook = cluster.directory / "slack.url"
    webhook.touch(0o600)
    webhook.write_text(slack.origin + Slack.path)
    address = f"127.0.0.1:{cluster.base_port}"
    flags = [*lab.viewer_flags(), f"--http={address}", "--state-dir=state", f"--webhook-url-file={webhook}"]
    cluster.start("watch", "watch", "--engine=airflow", *flags)
    cluster.wait_until(lambda: listens(cluster.base_port), "the watcher to start")
    with chromium() as browser:
        page = browser.new_page(viewport={"width": 1100, "height": 600})
        page.goto(f"http://{address}")
        # The page reloads itself.
        expect(page.locator("body")).to_contain_text("6 runs have failed", timeout=600_000)
        expect(page.locator("body")).to_contain_text("Now: 1 page", timeout=120_000)
        page.screenshot(path=path, full_page=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("directory", nargs="?", type=Path, help="where to save the screenshot")
    action.add_argument("--serve", action="store_true", help="only run Airflow, until SIGTERM")
    parser.add_argument("--base-port", type=int, default=27440, help="the first of five ports")
    arguments = parser.parse_args()
    images = arguments.directory and arguments.directory.resolve()
    program = Path(os.environ.get("QUORATE_PROGRAM", "quorate")).resolve()
    ports = itertools.count(arguments.base_port)
    with (
        work_directory("pipelines") as directory,
        Lab("3.3", directory, choose_port=ports.__next__) as lab,
    ):
        start_airflow(lab)
        if arguments.serve:
            lab.describe()
            with contextlib.suppress(KeyboardInterrupt):
                lab.wait_until(lambda: False, "SIGTERM", float("inf"))
        else:
            with Cluster(program, directory / "quorate", next(ports)) as cluster:
                save_screenshot(lab, cluster, images / "pipelines.png")


if __name__ == "__main__":
    main()
