"""Compares the pages that Alertmanager held during a recorded run with those that the oracle expects.

A *delay* is the longest stretch of a period in which the watcher, Airflow and Alertmanager were all up. A
page is *required* if it was certainly due for a stretch of more than 90 s. Any other is *optional*.
"""

import collections
import dataclasses
import math
import re
import statistics
import time
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

from watch_oracle import ENGINE_DOWN, Expectation, Oracle
from watch_recording import Recording
from watch_rule import Interval, subtract

MAX_DELAY = 90
# The error of the recorded times, which come from samples and from rows that were committed later.
TOLERANCE = 5
MAX_NEW_PAGES, FLOOD_PERIOD = 3, 900
FAULTS = (
    "missing",
    "unexpected",
    "repeated",
    "late",
    "ended early",
    "ended late or never",
    "not restored",
    "flood limit",
    "wrong title",
    "crashed",
)


@dataclasses.dataclass
class Held:
    """A period in which Alertmanager held a page, as an alert of its own or as a member of a summary."""

    page: str
    # The alert's label `page`, and its `startsAt`.
    alert: tuple[str, str]
    title: str
    # The last sample without the page, and the first with it.
    arrival: Interval
    # The last sample with the page, and the first without it.
    departure: Interval
    # Whether it was last seen before a restart of Alertmanager, which stores alerts only in memory.
    is_lost: bool = False

    @property
    def is_member(self) -> bool:
        return self.alert[0].startswith("summary/")


def list_pages(alert: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields the label and the title of each open page in an alert."""
    label, title = alert["labels"]["page"], alert["annotations"]["summary"]
    if not label.startswith("summary/"):
        # The DAG processor has its own key. The scenario never stops it together with another program.
        yield ENGINE_DOWN if label == "engine/airflow/component" else label, title
        return
    for member in [
        title,
        *re.findall(r"^- (.*) \(since ", alert["annotations"]["description"], re.MULTILINE),
    ]:
        if dag := re.match(r"Airflow DAG (?!processor)(\w+) ", member):
            yield f"pipeline/airflow/{dag[1]}", member
        else:
            yield ENGINE_DOWN if "Airflow" in member else member, member


def format_time(seconds: float) -> str:
    return time.strftime("%T", time.gmtime(seconds)) if math.isfinite(seconds) else "the end"


def format_interval(interval: Interval) -> str:
    return f"{format_time(interval.start)} to {format_time(interval.end)}"


def describe(held: Held) -> str:
    during = format_interval(Interval(held.arrival.end, held.departure.end))
    return f"held from {during}{f' in {held.alert[0]}' if held.is_member else ''}"


class Judge:
    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.faults: dict[str, list[str]] = {kind: [] for kind in FAULTS}
        self.counts: collections.Counter[str] = collections.Counter()
        self.delays: dict[str, list[float]] = collections.defaultdict(list)
        self.listing: list[str] = []
        self.held = self._read_samples()
        self._check_flood_limit()
        self._compare(Oracle(recording).list_expectations())
        for action in recording.actions:
            if (action["action"], action["subject"]) == ("crash", "watcher"):
                self.faults["crashed"].append(f"exit code {action['code']} at {format_time(action['at'])}")

    def measure_delay(self, page: str, start: float, end: float) -> float:
        needed = ["watcher", "alertmanager", *([] if page == ENGINE_DOWN else ["api-server", "scheduler"])]
        down = [interval for name in needed for interval in self.recording.down[name]]
        parts = subtract(Interval(start, min(end, self.recording.end)), down)
        return max((part.end - part.start for part in parts), default=0)

    def _read_samples(self) -> list[Held]:
        history: list[Held] = []
        current: dict[tuple[str, tuple[str, str]], Held] = {}
        alerts: list[dict[str, Any]] | None = None
        previous = -math.inf
        for sample in self.recording.samples:
            now, alerts = sample["at"], sample.get("alerts", alerts)
            if alerts is None:
                continue
            titles = {
                (page, (alert["labels"]["page"], alert["startsAt"])): title
                for alert in alerts
                for page, title in list_pages(alert)
            }
            was_restarted = any(previous <= down.start < now for down in self.recording.down["alertmanager"])
            for key, held in list(current.items()):
                held.is_lost |= was_restarted
                if key not in titles:
                    held.departure = Interval(held.departure.start, min(held.departure.end, now))
                    if not held.is_lost or any(alert == held.alert for _, alert in titles):
                        del current[key]
            for key, title in titles.items():
                if key not in current:
                    current[key] = Held(*key, title, Interval(previous, now), Interval(now, math.inf))
                    history.append(current[key])
                held = current[key]
                if held.is_lost and self.measure_delay(held.page, held.departure.start, previous) > MAX_DELAY:
                    lost = format_interval(Interval(held.departure.start, now))
                    self.faults["not restored"].append(f"{held.page}: absent from {lost}")
                held.departure, held.is_lost = Interval(now, math.inf), False
            previous = now
        return history

    def _list_own_alerts(self) -> list[Interval]:
        """Returns the bounds on the arrival of each alert that is not a summary of further pages."""
        own = (held for held in self.held if not held.is_member)
        return [Interval(datetime.fromisoformat(held.alert[1]).timestamp(), held.arrival.end) for held in own]

    def _check_flood_limit(self) -> None:
        arrivals = self._list_own_alerts()
        for index in range(len(arrivals) - MAX_NEW_PAGES):
            group = arrivals[index : index + MAX_NEW_PAGES + 1]
            during = Interval(min(arrival.start for arrival in group), group[-1].end)
            if during.end - during.start < FLOOD_PERIOD:
                self.faults["flood limit"].append(f"{len(group)} new pages from {format_interval(during)}")

    def _compare(self, expectations: Sequence[Expectation]) -> None:
        ordered = sorted(expectations, key=lambda expected: expected.possible)
        matches: list[list[Held]] = [[] for _ in ordered]
        for held in self.held:
            candidates = [
                index
                for index, expected in enumerate(ordered)
                if expected.page == held.page and expected.possible.start - TOLERANCE <= held.arrival.end
                if self.measure_delay(held.page, expected.possible.end, held.arrival.start) <= MAX_DELAY
            ]
            if candidates:
                matches[candidates[-1]].append(held)
            else:
                self.faults["unexpected"].append(f"{held.page}: {describe(held)}: {held.title}")
            kind, _, name = held.page.rpartition("/")
            if kind == "pipeline/airflow" and not held.title.startswith(f"Airflow DAG {name} "):
                self.faults["wrong title"].append(f"{held.page}: {held.title}")
        for expected, matched in zip(ordered, matches, strict=True):
            certain = " and ".join(map(format_interval, expected.certain)) or "no time"
            text = f"{expected.page}: allowed from {format_interval(expected.possible)}, due from {certain}, "
            text += " and ".join(map(describe, matched)) or "never held"
            self.listing.append(text)
            for kind in self._find_faults(expected, matched):
                self.faults[kind].append(text)

    def _find_faults(self, expected: Expectation, matched: Sequence[Held]) -> Iterator[str]:
        page, possible = expected.page, expected.possible
        if len(matched) > expected.openings:
            yield "repeated"
        for held in matched:
            if self.measure_delay(page, possible.end, held.departure.start) > MAX_DELAY:
                yield "ended late or never"
            if held.departure.end < math.inf:
                self.delays["ends"].append(self.measure_delay(page, possible.end, held.departure.end))
            recent = Interval(possible.start - FLOOD_PERIOD - TOLERANCE, held.arrival.end)
            count = sum(
                own.end >= recent.start and own.start <= recent.end for own in self._list_own_alerts()
            )
            if held.is_member and count < MAX_NEW_PAGES:
                yield "flood limit"
        if not expected.certain:
            self.counts["optional, sent" if matched else "optional, not sent"] += 1
        for due in expected.certain:
            yield from self._check_due_period(expected, due, matched)

    def _check_due_period(
        self, expected: Expectation, due: Interval, matched: Sequence[Held]
    ) -> Iterator[str]:
        page = expected.page
        held = next((held for held in matched if held.departure.end > due.start), None)
        if self.measure_delay(page, *due) > MAX_DELAY:
            self.counts["required"] += 1
            if not held:
                yield "missing"
        else:
            self.counts["optional, sent" if held else "optional, not sent"] += 1
        if not held:
            return
        delay = self.measure_delay(page, due.start, held.arrival.end)
        self.delays["pages in a summary" if held.is_member else "pages of their own"].append(delay)
        if due.start - expected.possible.start <= TOLERANCE:
            self.delays["pages with an exact due time"].append(delay)
        if self.measure_delay(page, due.start, held.arrival.start) > MAX_DELAY:
            yield "late"
        if held.is_lost:
            if self.measure_delay(page, held.departure.end, due.end) > MAX_DELAY:
                yield "not restored"
        elif held.departure.end < due.end - TOLERANCE:
            yield "ended early"

    def print_summary(self) -> None:
        recording = self.recording
        runs = {
            (name, run.id)
            for name, dag in recording.dags.items()
            for at, run in dag.runs
            if at > recording.start
        }
        minutes = (recording.end - recording.start) / 60
        print(f"{minutes:.0f} minutes, {len(recording.dags)} DAGs, {len(runs)} runs (times are UTC)")
        actions = collections.Counter(
            f"{action['action']} {action['subject']}"
            if action["action"] in ("kill", "crash")
            else action["action"]
            for action in recording.actions
            if action["action"] not in ("launch", "up")
        )
        print("actions:", ", ".join(f"{count} {kind}" for kind, count in sorted(actions.items())))
        programs = dict.fromkeys(action["sha256"][:12] for action in recording.actions if "sha256" in action)
        print("programs:", ", ".join(programs))
        kinds = ("required", "optional, sent", "optional, not sent")
        print("expected pages:", "; ".join(f"{self.counts[kind]} {kind}" for kind in kinds))
        print(
            f"pages held: {len(self.held)}, of which {sum(held.is_member for held in self.held)} in a summary"
        )
        for kind, delays in sorted(self.delays.items()):
            median, longest = statistics.median(delays), max(delays)
            print(f"delay of {kind} ({len(delays)}): median {median:.0f} s, maximum {longest:.0f} s")
        for kind, faults in self.faults.items():
            print(f"{kind}: {len(faults)}", *faults, sep="\n    ")


def judge(directory: Path, is_verbose: bool) -> bool:
    """Prints a summary of the recorded run, and returns whether it has no fault."""
    result = Judge(Recording(directory))
    if is_verbose:
        print(*result.listing, sep="\n")
    result.print_summary()
    return not any(result.faults.values())
