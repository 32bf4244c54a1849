"""The pages of spec/pipelines.md, written from that text without reading the product's code.

It covers scheduled pipelines without `deadline`, `every` or `ignore`, which quorate never pauses. Times are
in seconds.
"""

import dataclasses
import itertools
import math
from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple

HOUR, DAY = 3600, 86400


class Interval(NamedTuple):
    """A period that includes its start, and excludes its end."""

    start: float
    end: float

    def covers(self, time: float) -> bool:
        return self.start <= time < self.end


def subtract(whole: Interval, holes: Iterable[Interval]) -> list[Interval]:
    """Returns the parts of `whole` that no hole covers."""
    parts, start = [], whole.start
    for hole in sorted(holes):
        parts.append(Interval(start, min(hole.start, whole.end)))
        start = max(start, hole.end)
    return [part for part in (*parts, Interval(start, whole.end)) if part.start < part.end]


@dataclasses.dataclass(frozen=True, order=True)
class Run:
    due: float
    id: str
    is_automatic: bool
    state: Literal["open", "succeeded", "failed", "missed"]
    queued: float
    ended: float = math.inf


@dataclasses.dataclass(frozen=True)
class Settings:
    min_allowance: float
    min_period: float
    # The time between two runs of the schedule, which gives the next due time.
    interval: float
    failure_limit: int


@dataclasses.dataclass(frozen=True)
class Verdict:
    is_overdue: bool
    is_at_failure_limit: bool
    # Whether the pipeline is paused or owes nothing.
    is_settled: bool
    newest_success: float
    repair: float


class Pipeline:
    """One state of a pipeline's runs."""

    def __init__(self, runs: Iterable[Run], settings: Settings) -> None:
        ordered = sorted(runs)
        automatic = [run for run in ordered if run.is_automatic]
        successes = [run for run in automatic if run.state == "succeeded"]
        # Every pipeline of the test starts with a history of successes.
        self.success = successes[-1]
        self.later_runs = [run for run in automatic if run > self.success]
        self.manual_successes = [
            run.ended
            for run in ordered
            if not run.is_automatic and run.state == "succeeded" and run.due >= self.success.due
        ]
        self.next_due = automatic[-1].due + settings.interval
        self.period = learn_period(automatic)
        allowance = learn_allowance(successes, self.period, settings.min_allowance)
        self.page_limit = allowance + max(min(self.period, DAY), settings.min_period)
        limit = settings.failure_limit
        last_ended = [run.state for run in ordered if run.state != "open"][-limit:]
        self.has_failed_to_limit = limit > 0 and last_ended == ["failed"] * limit

    def judge(
        self, now: float, pauses: Sequence[Interval], outages: Sequence[Interval], is_paused: bool
    ) -> Verdict:
        owed, repair = self._list_owed_runs(now, pauses)
        is_overdue = False
        if owed and not is_paused:
            starts = [run.queued for run in owed if run.state != "missed" or run is owed[0]]
            counted = subtract(Interval(max(min(starts), self.success.ended), now), [*pauses, *outages])
            is_overdue = sum(part.end - part.start for part in counted) >= self.page_limit
        is_at_limit = is_paused and self.has_failed_to_limit
        return Verdict(is_overdue, is_at_limit, is_paused or not owed, self.success.due, repair)

    def _list_owed_runs(self, now: float, pauses: Sequence[Interval]) -> tuple[list[Run], float]:
        """Also returns the time of the repair that counts, or minus infinity."""
        owed, due = list(self.later_runs), self.next_due
        while due <= now:
            if not any(pause.covers(due) for pause in pauses):
                owed.append(Run(due, "", is_automatic=True, state="missed", queued=due, ended=due))
            due += self.period
        for repair in sorted(self.manual_successes + [pause.end for pause in pauses if pause.end <= now]):
            if any(run.ended <= repair for run in owed):
                return [run for run in owed if run.ended > repair], repair
        return owed, -math.inf


def learn_period(automatic: Sequence[Run]) -> float:
    dues = sorted({run.due for run in automatic})[-20:]
    gaps = sorted(later - earlier for earlier, later in itertools.pairwise(dues))
    return gaps[len(gaps) // 2] if gaps else DAY


def learn_allowance(successes: Sequence[Run], period: float, minimum: float) -> float:
    if len(successes) < 3:
        return max(min(max(period, HOUR), DAY), minimum)
    previous_ends = [-math.inf, *(run.ended for run in successes)]
    times = [
        max(run.ended - max(run.queued, previous), 0)
        for run, previous in zip(successes, previous_ends, strict=False)
    ]
    shortest = min(run.ended - run.queued for run in successes[-20:])
    return max(min(4 * sorted(times[-20:])[-2], DAY), minimum, 2 * shortest)


class Sender:
    """The section "Notices": whether a page is open after a sequence of verdicts."""

    def __init__(self) -> None:
        # The last overdue verdict, until a later one has shown progress.
        self._overdue: Verdict | None = None

    def is_page_open(self, verdict: Verdict) -> bool:
        if verdict.is_overdue:
            self._overdue = verdict
        elif (last := self._overdue) and (
            verdict.is_settled or verdict.newest_success > last.newest_success or verdict.repair > last.repair
        ):
            self._overdue = None
        return self._overdue is not None or verdict.is_at_failure_limit
