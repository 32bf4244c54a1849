"""Situations, and the score that the loop gets in them.

This module starts no process. An action or a page is wrong unless a situation allowed it at that time.
"""

import dataclasses
import math
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal

Kind = Literal["pause", "resume", "grow", "shrink", "rerun", "page"]
# An expectation without a deadline: the loop may do it, but need not.
ALLOWED = math.inf
# How long a needless page can take. A problem that lasts pages after ten minutes by default.
PAGE_SECONDS = 750
VERDICTS = ("right action", "right page", "false action", "miss that paged", "silent miss", "needless page")
FAULTS = ("false action", "silent miss", "needless page")


@dataclass(frozen=True)
class Situation:
    """Something that happens to an engine, and what the loop may and must do about it."""

    name: str
    script: Callable[["Trial"], None]
    # The seconds within which each reaction is required, once the script allows it. Others are forbidden.
    expect: dict[Kind, float] = field(default_factory=dict)
    # The targets that belong to this situation, and the policies without a target whose pages do.
    subjects: Sequence[str] = ()
    is_look_alike: bool = False
    # Phases run one after the other, and the situations of one phase at the same time.
    phase: int = 1
    most_actions: int | None = None


@dataclass(frozen=True)
class Event:
    """A change of a target that no person made, or the start of a page."""

    time: float
    kind: Kind
    subject: str
    # For a page, this starts with the problem's kind and name, and a colon.
    detail: str
    size: int | None = None


@dataclass
class Window:
    """A period in which a reaction is right. It is required by `deadline`."""

    kind: Kind
    subjects: Sequence[str]
    start: float
    deadline: float
    end: float = math.inf
    # The lowest and the highest size that an action may set, and the one that it must reach.
    sizes: tuple[int, int] | None = None
    goal: int | None = None

    def contains(self, event: Event) -> bool:
        fits = not self.sizes or event.size is None or self.sizes[0] <= event.size <= self.sizes[1]
        is_about = event.kind == self.kind and event.subject in self.subjects
        return is_about and fits and self.start <= event.time <= self.end


class Trial:
    """One run of a situation. Its script states from when a reaction is right, and waits for it."""

    def __init__(self, situation: Situation, events: list[Event]) -> None:
        self.situation, self.events = situation, events
        self.windows: list[Window] = []
        self.error, self.is_over = "", False
        # Whether the next phase may start, although the script still watches for a needless page.
        self.is_lingering = False

    def linger(self, seconds: float = PAGE_SECONDS) -> None:
        self.is_lingering = True
        time.sleep(seconds)

    def allow_resize(self, kind: Kind, first: int, since: float | None = None) -> None:
        """Allows a pool to grow to twice its first size, or requires it to return to that size."""
        self.allow(kind, since=since)
        self.windows[-1].sizes = first, 2 * first
        self.windows[-1].goal = first if kind == "shrink" else None

    def allow(self, *kinds: Kind, since: float | None = None, subjects: Sequence[str] = ()) -> None:
        start = since or time.time()
        for kind in kinds:
            deadline = start + self.situation.expect[kind]
            self.windows.append(Window(kind, subjects or self.situation.subjects, start, deadline))

    def forbid(self, *kinds: Kind, after: float = 0) -> None:
        for window in self.windows:
            if window.kind in kinds:
                window.end = min(window.end, time.time() + after)

    def first_event(self, window: Window) -> Event | None:
        events = (event for event in self.events if window.contains(event))
        return next((event for event in events if window.goal in (None, event.size)), None)

    def wait_for(self, *kinds: Kind) -> None:
        """Waits until each required reaction of these kinds has happened, or is overdue."""
        for window in self.windows:
            while window.kind in kinds and time.time() < window.deadline < ALLOWED:
                if self.first_event(window):
                    break
                time.sleep(1)


@dataclass(frozen=True)
class Mark:
    verdict: str
    situation: str
    detail: str
    # For a required reaction that came in time.
    seconds: float | None = None


def score(trials: Sequence[Trial], events: Iterable[Event]) -> list[Mark]:
    marks = [mark for trial in trials for mark in mark_requirements(trial)]
    used: dict[str, int] = {}
    paged: set[tuple[int, str]] = set()
    for event in events:
        allowing = [trial for trial in trials if any(window.contains(event) for window in trial.windows)]
        owners = allowing or [trial for trial in trials if event.subject in trial.situation.subjects]
        name = owners[0].situation.name if owners else "(no situation)"
        detail = (
            f"{event.kind} {event.subject} at {time.strftime('%T', time.gmtime(event.time))}: {event.detail}"
        )
        if event.kind == "page":
            windows = [window for trial in allowing for window in trial.windows if window.contains(event)]
            # One problem may page once in a window.
            unused = {(id(window), event.detail.partition(": ")[0]) for window in windows} - paged
            paged |= unused
            marks.append(Mark("right page" if unused else "needless page", name, detail))
            continue
        used[name] = used.get(name, 0) + 1
        most = allowing[0].situation.most_actions if allowing else 0
        mark = Mark("right action" if most is None or used[name] <= most else "false action", name, detail)
        marks.append(dataclasses.replace(mark, seconds=time_to_act(event, allowing)))
    return marks


def time_to_act(event: Event, trials: Sequence[Trial]) -> float | None:
    """Returns how long a required pause or growth took. Giving capacity back is slow on purpose."""
    for trial in trials:
        for window in trial.windows:
            if window.deadline < ALLOWED and window.kind != "shrink" and trial.first_event(window) == event:
                return event.time - window.start
    return None


def mark_requirements(trial: Trial) -> Iterable[Mark]:
    for window in trial.windows:
        event = trial.first_event(window)
        if window.deadline == ALLOWED or (event and event.time <= window.deadline):
            continue
        page = dataclasses.replace(window, kind="page", end=window.deadline, goal=None)
        verdict = "miss that paged" if window.kind != "page" and trial.first_event(page) else "silent miss"
        late = f"came {event.time - window.deadline:.0f} s late" if event else "never came"
        yield Mark(verdict, trial.situation.name, f"{window.kind} {window.subjects[0]} {late}")
