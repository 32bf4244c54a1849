"""Times each query of the decisions dashboard on a week of 1,000 targets. Needs 5 GB in TMPDIR."""

import statistics
import sys
import time
from datetime import timedelta

from grafana import FLEET_START, View, fleet_database, load, select

HOUR = timedelta(hours=1)
WEEK_END = FLEET_START + timedelta(weeks=1)
# 12 hours is the longest range in which the charts read every window.
RANGES = {
    "last hour": (WEEK_END - HOUR, WEEK_END),
    "last 12 hours": (WEEK_END - 12 * HOUR, WEEK_END),
    "6 unpacked hours": (FLEET_START, FLEET_START + 6 * HOUR),
    "week": (FLEET_START, WEEK_END),
}


def seconds(url: str, query: str) -> float:
    """Includes starting psql and connecting, so no run profits from a session's caches."""
    start = time.perf_counter()
    select(url, query)
    return time.perf_counter() - start


def measure(url: str) -> float:
    """Prints the median and the maximum of five runs of each query. Returns the highest median."""
    slowest = 0.0
    for name, (start, end) in RANGES.items():
        for texts in ({}, {"target": "airflow/pool-777"}):
            view = View(load("decisions"), start, end).choose(url, **texts)
            panels = [(panel["title"], query) for panel, query in view.queries()]
            for title, query in [*view.variable_queries(), *panels]:
                runs = [seconds(url, query) for _ in range(5)]
                median = statistics.median(runs)
                slowest = max(slowest, median)
                print(f"{median:.2f} s  max {max(runs):.2f} s  {name}, {texts.get('target', 'all')}: {title}")
    return slowest


if __name__ == "__main__":
    with fleet_database(targets=1000, windows=7 * 8640, unpacked=6 * 360) as database:
        result = measure(database)
    print(f"slowest median: {result:.2f} s")
    sys.exit(result >= 1)
