"""Plays an incident on a real cluster, and saves screenshots of the console into the given directory.

It then runs pipelines_screenshot.py, which needs Postgres and PyPI, and takes six minutes.
"""

import random
import subprocess
import sys
import time
from pathlib import Path

from cluster import ConsoleCluster, chromium
from playwright.sync_api import expect

expect.set_options(timeout=60_000)


def drift(cluster, seconds, extract, transform):
    """Moves both queues towards these lengths."""
    for _ in range(2 * seconds):
        for pool, goal in (("extract", extract), ("transform", transform)):
            length = cluster.gauges["pool.queued", pool]
            cluster.gauges["pool.queued", pool] = max(
                0, round(length + (goal - length) / 5 + random.gauss(0, 1))
            )
        time.sleep(0.5)


def main(directory):
    with ConsoleCluster() as cluster, chromium() as browser:
        page = browser.new_page(viewport={"width": 1200, "height": 760})

        def save(name, path, scheme="light"):
            page.emulate_media(color_scheme=scheme)
            page.goto(cluster.console + path)
            expect(page.locator("h1")).to_be_visible()
            # A page that was not open gets the newest state with its first refresh.
            page.wait_for_timeout(2500)
            page.screenshot(path=directory / f"console-{name}.png")

        cluster.send_race("shop.public.balances")
        drift(cluster, 15, 3, 8)
        drift(cluster, 20, 3, 75)
        drift(cluster, 20, 3, 5)
        cluster.operate("stop", "--target=airflow/transform_pool", "--reason=database migration")
        drift(cluster, 8, 3, 5)
        cluster.operate("resume", "--target=airflow/transform_pool")
        drift(cluster, 10, 45, 7)
        save("target", "target?name=airflow/transform_pool&span=15m")
        save("overview", "")
        save("hazards", "hazards", "dark")
        page.goto(cluster.console + "review")
        save("review", page.get_by_role("link", name="Plan").first.get_attribute("href"))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
    script = Path(__file__).with_name("pipelines_screenshot.py")
    subprocess.run([sys.executable, "-B", script, sys.argv[1]], check=True)
