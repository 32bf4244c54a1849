"""What the situations need from a real engine. Times are seconds since 1970."""

import math
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from rig import Cluster

HOUR, DAY = 3600, 86_400
# The watcher's settings. With a period of up to a minute, a pipeline pages after their sum.
MIN_ALLOWANCE, MIN_PERIOD = 90, 60
PAGE_LIMIT = MIN_ALLOWANCE + MIN_PERIOD
# Every daily pipeline was last due two hours before the run.
LAST_NIGHT = int(time.time()) // 60 * 60 - 2 * HOUR
HEALTHY = "S" * 22
# The size of most pools. A size of one would make a pool a lock.
POOL_SIZE = 2

# What a team expects. The rule decides whether a page is right, and this shows whether a script went astray.
Answer = Literal["nothing", "at most a warning", "warning", "may page", "page"]
Row = dict[str, Any]


@dataclass(frozen=True)
class Pipeline:
    name: str
    answer: Answer
    period: int = 45
    trigger: Literal["schedule", "event", "manual"] = "schedule"
    # One letter for each past period, oldest first: S succeeded, F failed, and `.` has no run. A lowercase
    # letter is a run an hour after the one before it: m is a manual success, b and f a backfill's outcomes.
    past: str = HEALTHY
    pool: str | None = None
    forbids_overlap: bool = False
    # Whether the engine intends to start no further runs, although the pipeline has a schedule.
    is_dormant: bool = False
    # Whether its script creates it.
    is_deployed_later: bool = False
    # Settings that only one engine has.
    options: Mapping[str, Any] = field(default_factory=dict)

    @property
    def interval(self) -> float:
        """The time from one run to the next that is owed."""
        return self.period if self.trigger == "schedule" and not self.is_dormant else math.inf

    @property
    def starts_paused(self) -> bool:
        """Frequent runs cost CPU time, so they wait for their script."""
        is_frequent = self.trigger == "schedule" and self.period < HOUR
        return (is_frequent or "catch_up_days" in self.options) and not self.is_deployed_later

    def list_past(self) -> Iterator[tuple[int, str]]:
        """Yields the due time and the letter of each past run."""
        last = LAST_NIGHT if self.period == DAY else (int(time.time()) - 5) // self.period * self.period
        due = last - self.period * sum(not letter.islower() for letter in self.past)
        for letter in self.past:
            if letter.islower():
                yield due + HOUR, letter
                continue
            due += self.period
            if letter != ".":
                yield due, letter


def daily(name: str, answer: Answer, ending: str = "", **fields: Any) -> Pipeline:
    """Returns a daily pipeline whose healthy past has this ending."""
    return Pipeline(name, answer, DAY, past=HEALTHY + ending, **fields)


class Engine(ABC):
    """An engine whose processes stop when the cluster closes.

    A run's outcome is a letter: S succeeds, F fails, and H hangs until `release`.
    """

    name: str
    pool_prefix: str
    pipeline_prefix: str
    # Whether the starter pauses its pipelines.
    is_paused_by_starter = False
    # Whether `start` can write a pipeline's past.
    has_past = True
    shortest_period = 45

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # Its holder keeps others from taking a snapshot.
        self.lock = threading.RLock()
        self.directory, self.port = cluster.directory / "engine", cluster.base_port + 20

    @abstractmethod
    def start(self, pipelines: Sequence[Pipeline], pools: Mapping[str, int]) -> None: ...

    @abstractmethod
    def init_flags(self) -> list[str]:
        """Returns the flags with which `quorate init` reaches the engine."""

    @abstractmethod
    def snapshot(self) -> Row:
        """Reads the engine's database.

        `at`, `heartbeats`, `dags` and `runs` are as in watch_rig.py. Every automatic run has the type
        `scheduled`, and each run has `repeats`. `pools` has each pool's `size`, its `waiting` jobs, and when
        its newest job `finished`.
        """

    @abstractmethod
    def prescribe(self, name: str, outcomes: str) -> None:
        """Sets how the next automatic runs end. The last letter repeats, or all of them if it is `*`."""

    @abstractmethod
    def release(self, name: str) -> None:
        """Lets a pipeline's hung runs succeed."""

    @abstractmethod
    def set_paused(self, name: str, is_paused: bool) -> None: ...

    @abstractmethod
    def run_by_hand(self, name: str, outcome: str) -> None: ...

    @abstractmethod
    def repeat(self, name: str, run: str, outcome: str) -> None: ...

    @abstractmethod
    def end_run(self, name: str, run: str, how: Literal["succeed", "cancel"]) -> None:
        """Sets a run's state, as a person would."""

    @abstractmethod
    def create_pool(self, name: str, size: int) -> None: ...

    @abstractmethod
    def resize_pool(self, name: str, size: int) -> None: ...

    @abstractmethod
    def delete_pool(self, name: str) -> None: ...

    @abstractmethod
    def submit(self, pool: str, jobs: int, seconds: int, is_limited: bool = False) -> None:
        """Starts jobs by hand. With `is_limited`, another limit than the pool's holds most of them back."""

    @abstractmethod
    def kill(self, component: str) -> None:
        """Kills `api-server`, or `scheduler` if the engine has one."""

    @abstractmethod
    def launch(self, component: str) -> None:
        """Starts a killed component, and waits until the API responds."""


def next_outcomes(outcomes: str) -> str:
    """Returns what remains of a prescription after one run."""
    return outcomes[1:-1] + outcomes[0] + "*" if outcomes.endswith("*") else outcomes[1:] or outcomes
