"""Computes the pages that a recorded run calls for. It does not look at Alertmanager or at the watcher.

The watcher learns of pauses and outages by polling, so each of their edges is uncertain by one poll. The rule
is therefore applied twice: with the shortest pauses and outages that the watcher can have seen, and with the
longest. A page *may* be open while either result has it, and *must* be open while both do.
"""

import dataclasses
import math
from collections.abc import Iterator, Sequence

from watch_recording import HEARTBEAT_THRESHOLD, DagHistory, Recording
from watch_rule import Interval, Pipeline, Run, Sender, subtract

ENGINE_DOWN, FIRST_START = "engine/airflow/down", "engine/airflow/first-start"
POLL = 30
# The time that one read of Airflow may take.
READ = 10
ENGINE_PAGE_AFTER, REMOVED_AFTER = 180, 300


@dataclasses.dataclass
class Expectation:
    """A period in which a page may be open. `page` is the label that it has outside a summary."""

    page: str
    possible: Interval
    certain: list[Interval]
    # How often the page may open in that period.
    openings: int = 1


@dataclasses.dataclass(frozen=True)
class Outage:
    during: Interval
    # Until this time, the watcher counts the outage as ordinary time.
    noticed: float


class Reads:
    """Bounds on the times of the watcher's reads, which need a whole poll outside `blocked`."""

    def __init__(self, blocked: Sequence[Interval]) -> None:
        self._blocked = blocked

    def _list_windows(self, start: float, end: float) -> list[Interval]:
        parts = subtract(Interval(start, end), self._blocked)
        return [part for part in parts if part.end - part.start >= POLL + READ]

    def after(self, time: float) -> float:
        """Returns the latest time of the first read after `time`."""
        windows = self._list_windows(time, math.inf)
        return windows[0].start + POLL + READ if windows else math.inf

    def before(self, time: float) -> float:
        """Returns the earliest time of the last read before `time`."""
        windows = self._list_windows(-math.inf, time)
        return windows[-1].end - POLL - READ if windows else -math.inf


class Oracle:
    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.attempts = Reads(recording.down["watcher"])
        self.reads = Reads(recording.down["watcher"] + recording.down["api-server"])
        self.shortest_outages: list[Outage] = []
        self.longest_outages: list[Outage] = []
        for start, end in recording.down["api-server"]:
            # A read that waits for the starting server may succeed before the test's own request does.
            if self.attempts.after(start) <= end - READ:
                self.shortest_outages.append(Outage(Interval(start, end - READ), start))
            longest = Interval(self.reads.before(start), self.reads.after(end))
            self.longest_outages.append(Outage(longest, longest.start))
        for gap in recording.find_heartbeat_gaps("SchedulerJob"):
            if self.reads.after(gap.start + HEARTBEAT_THRESHOLD) <= gap.end:
                self.shortest_outages.append(Outage(gap, gap.start + HEARTBEAT_THRESHOLD))
            self.longest_outages.append(Outage(Interval(gap.start, self.reads.after(gap.end)), gap.start))

    def list_expectations(self) -> list[Expectation]:
        pipelines = [
            page for name, dag in self.recording.dags.items() for page in self._expect_dag(name, dag)
        ]
        return [*self._summarise_first_start(pipelines), *self._expect_engine()]

    def _expect_dag(self, name: str, dag: DagHistory) -> list[Expectation]:
        shortest = [pause for pause in dag.pauses if self.reads.after(pause.start) <= pause.end]
        longest = [Interval(self.reads.before(start), self.reads.after(end)) for start, end in dag.pauses]
        outages = [outage.during for outage in self.longest_outages]
        latest_removal = add_counted_time(self.reads.after(dag.removed), REMOVED_AFTER, outages)
        early = list(self._replay(dag, shortest, self.shortest_outages, dag.removed + REMOVED_AFTER))
        late = list(self._replay(dag, longest, self.longest_outages, latest_removal))
        merged: list[Interval] = []
        for page in sorted(early + late):
            # Without a read between them, the watcher cannot distinguish two pages.
            if merged and page.start < self.reads.after(merged[-1].end):
                merged[-1] = Interval(merged[-1].start, max(merged[-1].end, page.end))
            else:
                merged.append(page)
        overlaps = [Interval(max(a.start, b.start), min(a.end, b.end)) for a in early for b in late]
        return [
            Expectation(
                f"pipeline/airflow/{name}",
                possible,
                [part for part in overlaps if part.start < part.end and possible.covers(part.start)],
                max(sum(possible.covers(page.start) for page in pages) for pages in (early, late)),
            )
            for possible in merged
        ]

    def _replay(
        self, dag: DagHistory, pauses: Sequence[Interval], outages: Sequence[Outage], removal: float
    ) -> Iterator[Interval]:
        """Applies the rule each second, and yields the periods in which the page is open."""
        sender, changes = Sender(), dag.runs[::-1]
        runs: dict[str, Run] = {}
        pipeline: Pipeline | None = None
        opened: float | None = None
        end = min(self.recording.end, dag.removed)
        for second in range(math.floor(self.recording.start), math.ceil(end)):
            known = [outage.during for outage in outages if outage.noticed <= second]
            if any(outage.covers(second) for outage in known):
                continue
            while changes and changes[-1][0] <= second:
                _, run = changes.pop()
                runs[run.id], pipeline = run, None
            pipeline = pipeline or Pipeline(runs.values(), dag.settings)
            # A pause may be dated earlier than it was made, but cannot end a page before that.
            is_paused = any(
                pause.covers(second) and any(pause.start <= made.start <= second for made in dag.pauses)
                for pause in pauses
            )
            is_open = sender.is_page_open(pipeline.judge(second, pauses, known, is_paused))
            if is_open and opened is None:
                opened = second
            elif opened is not None and not is_open:
                yield Interval(opened, second)
                opened = None
        if opened is not None:
            yield Interval(opened, removal)

    def _summarise_first_start(self, pages: Sequence[Expectation]) -> Iterator[Expectation]:
        """Replaces the pages that were due at the first read with one summary."""
        start, first_read = self.recording.start, self.reads.after(self.recording.start)
        possible_ends, certain_ends = [], []
        for page in pages:
            if page.possible.start > first_read:
                yield page
                continue
            possible_ends.append(page.possible.end)
            if page.certain and page.certain[0].start <= start:
                certain_ends.append(page.certain[0].end)
                if page.openings > 1:
                    yield dataclasses.replace(page, certain=page.certain[1:], openings=page.openings - 1)
            else:
                # It became due during the first read, so it is either a member or a page of its own.
                yield dataclasses.replace(page, certain=[])
        if possible_ends:
            certain = [Interval(start, max(certain_ends))] if certain_ends else []
            yield Expectation(FIRST_START, Interval(start, max(possible_ends)), certain)

    def _expect_engine(self) -> Iterator[Expectation]:
        # Each has the period of the failure, and the time from which the watcher must count it.
        failures = [
            (down, self.attempts.after(down.start) - POLL - READ)
            for down in self.recording.down["api-server"]
        ]
        for job in ("SchedulerJob", "DagProcessorJob"):
            failures += [(gap, gap.start) for gap in self.recording.find_heartbeat_gaps(job)]
        for (start, end), counted_from in sorted(failures):
            possible = Interval(start + ENGINE_PAGE_AFTER, self.reads.after(end))
            # The page ends at the second good read. Only a restart makes that sooner than a poll.
            is_restarted = self.attempts.after(end - READ) > end + POLL + 1
            certain = Interval(counted_from + ENGINE_PAGE_AFTER, end if is_restarted else end + POLL - READ)
            if possible.start < possible.end:
                yield Expectation(ENGINE_DOWN, possible, [certain] if certain.start < end else [])


def add_counted_time(start: float, seconds: float, outages: Sequence[Interval]) -> float:
    for part in subtract(Interval(start, math.inf), outages):
        if part.end - part.start >= seconds:
            return part.start + seconds
        seconds -= part.end - part.start
    return math.inf
