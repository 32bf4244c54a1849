"""Situations, and the score that the loop gets in them.

This module starts no process. An action or a page is wrong unless a situation allowed it at that time.
"""

import dataclasses
import math
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal

Kind = Literal["pause", "resume", "grow", "shrink", "page"]
# An expectation without a deadline: the loop may do it, but need not.
ALLOWED = math.inf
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
    detail: str


@dataclass
class Window:
    """A period in which a reaction is right. It is required by `deadline`."""

    kind: Kind
    subjects: Sequence[str]
    start: float
    deadline: float
    end: float = math.inf

    def contains(self, event: Event) -> bool:
        is_about = event.subject in self.subjects or "*" in self.subjects
        return event.kind == self.kind and is_about and self.start <= event.time <= self.end


class Trial:
    """One run of a situation. Its script states from when a reaction is right, and waits for it."""

    def __init__(self, situation: Situation, events: list[Event]) -> None:
        self.situation, self.events = situation, events
        self.windows: list[Window] = []
        self.error, self.is_over = "", False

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
        return next((event for event in self.events if window.contains(event)), None)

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
    for event in events:
        allowing = [trial for trial in trials if any(window.contains(event) for window in trial.windows)]
        owners = allowing or [trial for trial in trials if event.subject in trial.situation.subjects]
        name = owners[0].situation.name if owners else "(no situation)"
        detail = (
            f"{event.kind} {event.subject} at {time.strftime('%T', time.gmtime(event.time))}: {event.detail}"
        )
        if event.kind == "page":
            marks.append(Mark("right page" if allowing else "needless page", name, detail))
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
        page = dataclasses.replace(window, kind="page", end=window.deadline)
        verdict = "miss that paged" if window.kind != "page" and trial.first_event(page) else "silent miss"
        late = f"came {event.time - window.deadline:.0f} s late" if event else "never came"
        yield Mark(verdict, trial.situation.name, f"{window.kind} {window.subjects[0]} {late}")
