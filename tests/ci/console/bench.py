"""Measures how long the console takes to answer for each page, on a real cluster with a large fleet."""

import html
import re
import statistics
import sys
import time
import urllib.request

from cluster import ConsoleCluster
from rig import wait_until

REQUESTS = 20
TARGET = '[[target]]\nid = "pool/p{}"\npool = {{ initial = 3, min = 1, max = 50, max_step = 3 }}\n'
TARGET += 'cooldown = "1m"\nplans_per_hour = 6\n'
POLICY = """
[[policy]]
name = "backlog"
for_each.target = "pool/*"
series = { source = "airflow", name = "pool.queued", attributes = { pool = "{target.name}" } }
statistic = "last"
when = { above = 20, until = 5 }
then = { add_slots = 3, cooldown = "10m", risk = "low", mode = "act", approvals.needed = 1 }
"""


def main(targets):
    with ConsoleCluster("".join(map(TARGET.format, range(targets))) + POLICY, speed=1) as cluster:

        def fetch(path):
            started = time.perf_counter()
            with urllib.request.urlopen(cluster.console + path) as response:
                return response.read().decode(), 1000 * (time.perf_counter() - started)

        # One target in a hundred has a plan that waits for approval.
        cluster.gauges = {("pool.queued", f"p{n}"): 2 if n % 100 else 80 for n in range(targets)}
        pattern = r'href="(confirm\?action=plan[^"]*)">Plan (\d+) for pool/p0<'
        confirm, seq = wait_until(lambda: re.search(pattern, fetch("review")[0]), "a plan", 300).groups()
        paths = [
            "",
            "targets",
            "targets?q=p49&show=waiting",
            "policies",
            "policies?q=p49",
            "target?name=pool/p0",
        ]
        paths += [
            "policy?name=backlog@pool/p0",
            f"plan?target=pool/p0&seq={seq}",
            "review",
            html.unescape(confirm),
        ]
        print("page: median / slowest, in ms")
        for path in [*paths, "committee", "hazards", "confirm?action=stop"]:
            times = []
            for _ in range(REQUESTS):
                times.append(fetch(path)[1])
                time.sleep(0.25)
            print(f"/{path[:30]}: {statistics.median(times):.0f} / {max(times):.0f}", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]))
