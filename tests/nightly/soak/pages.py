"""Plants incidents that need a person, and checks that no page is missing and none is needless."""

import json
import math
import time
from itertools import pairwise
from typing import Any

from cluster import SoakCluster
from engine import gauge
from fleet import PREFIX
from losses import judge
from record import PAGE_AFTER_SECONDS, STEADY_REPLICA, WINDOW_SECONDS, Cause, Record, Truth, Verdict, View
from rig import REPLICAS, fetch

PLANTED = ("symptom disk-full", "unanswered at-limit", "policy_blind goes-silent")
LONGEST_HOLD_SECONDS = 9 * WINDOW_SECONDS
# The least and the most time until each kind of page. A silent source's last value holds for `longest_hold`.
DELAY_SECONDS = {
    "symptom": (0, 0),
    "unanswered": (PAGE_AFTER_SECONDS, PAGE_AFTER_SECONDS),
    "policy_blind": (PAGE_AFTER_SECONDS, PAGE_AFTER_SECONDS + LONGEST_HOLD_SECONDS),
    "replica_down": (PAGE_AFTER_SECONDS, PAGE_AFTER_SECONDS),
}
# How late a page may start or end. It covers the closing of a window during a restart.
MARGIN_SECONDS = 10 * WINDOW_SECONDS
# A source must send for `page_after` before it is missed. The cycle does not divide a round of the schedule,
# so the incidents meet each of its faults in every phase.
HEALTHY_SECONDS, CYCLE_SECONDS = PAGE_AFTER_SECONDS + 10, 2 * PAGE_AFTER_SECONDS + 43
VIEW_SECONDS, MAX_VIEW_GAP_SECONDS = 2, 15
# The alerts need f + 1 replicas.
CONFIRMATIONS = 2


class PagingIncidents:
    def __init__(self, truth: Truth) -> None:
        self.truth = truth
        self.open: list[Cause] = []

    def advance(self, now: float, elapsed: float) -> list[dict[str, Any]]:
        """Starts or ends the incidents, and returns the export of each source that sends."""
        is_failing = elapsed % CYCLE_SECONDS >= HEALTHY_SECONDS
        if is_failing and not self.open:
            self.open = [Cause(page=page, since=now, until=math.inf, recovered=math.inf) for page in PLANTED]
            self.truth["causes"].extend(self.open)
        while self.open and not is_failing:
            self.open.pop().update({"until": now, "recovered": now})
        host = {"source": "host", "samples": [gauge(name, is_failing, now) for name in ("full", "busy")]}
        return [host] if is_failing else [host, {"source": "fickle", "samples": [gauge("busy", 0, now)]}]


def take_view(cluster: SoakCluster) -> View:
    view = View(at=time.time(), pages={}, members=None)
    for replica in REPLICAS:
        if (text := fetch(f"{cluster.url(replica)}/v1/status")) is None:
            continue
        status = json.loads(text)
        for problem in status["problems"]:
            if problem["severity"] == "page":
                page = f"{problem['kind']} {problem['subject'].get('name', 'cluster')}"
                view["pages"].setdefault(page, {})[replica] = problem["cause"]
        if replica == STEADY_REPLICA:
            names = (target["target"] for target in status["targets"])
            view["members"] = [name.removeprefix(PREFIX) for name in names if name.startswith(PREFIX)]
    return view


def due_times(cause: Cause) -> list[float]:
    return [cause["since"] + delay for delay in DELAY_SECONDS[cause["page"].split()[0]]]


def check_missing_pages(record: Record) -> Verdict:
    """Requires that enough replicas page from when a page is due until its cause ends, without a break."""
    problems, judged = [], []
    for cause in record["truth"]["causes"]:
        page, due = cause["page"], max(due_times(cause)) + MARGIN_SECONDS
        views = [view for view in record["views"] if due <= view["at"] < cause["until"]]
        missing = [view["at"] for view in views if len(view["pages"].get(page, {})) < CONFIRMATIONS]
        if missing:
            problems.append(f"`{page}` {describe_times(missing)}")
        if views:
            judged.append(page)
    if not problems and not set(PLANTED) <= set(judged):
        return Verdict("missing pages", "not judged", f"needs a run of {CYCLE_SECONDS:.0f} s")
    return judge("missing pages", problems, f"all {len(judged)} incidents and long outages paged in time")


def check_needless_pages(record: Record) -> Verdict:
    """Requires a cause for any replica's page, because each posts to chat. No page may be early or linger."""
    needless: dict[str, list[float]] = {}
    for view in record["views"]:
        for page, replicas in view["pages"].items():
            if wrong := [name for name in replicas if not has_cause(record["truth"], page, name, view["at"])]:
                needless.setdefault(f"`{page}` on {', '.join(wrong)}", []).append(view["at"])
    problems = [f"{page} {describe_times(times)}" for page, times in needless.items()]
    times = [view["at"] for view in record["views"] if view["members"] is not None]
    gap = max((after - before for before, after in pairwise(times)), default=math.inf)
    if gap > MAX_VIEW_GAP_SECONDS:
        problems.append(f"the pages of {STEADY_REPLICA} were not sampled for {gap:.0f} s")
    return judge("needless pages", problems, f"every page in {len(times):,} samples had a cause")


def has_cause(truth: Truth, page: str, replica: str, at: float) -> bool:
    outages = [outage for outage in truth["outages"] if outage["process"] == replica]
    # A replica that was down keeps a policy's page until every sender has had the time to export again.
    warm_up = LONGEST_HOLD_SECONDS if page in PLANTED else 0
    for cause in truth["causes"]:
        if cause["page"] == page and at >= min(due_times(cause)) - MARGIN_SECONDS:
            # A replica that was down sees the recovery only when it is back.
            returns = [
                outage["until"] + warm_up
                for outage in outages
                if outage["since"] < cause["recovered"] + MARGIN_SECONDS
            ]
            if at <= max([cause["recovered"], *returns]) + MARGIN_SECONDS:
                return True
    return False


def describe_times(times: list[float]) -> str:
    return f"in {len(times)} samples from {time.strftime('%T', time.gmtime(times[0]))} UTC"
