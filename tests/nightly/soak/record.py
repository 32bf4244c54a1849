"""The size of the load, and the types of everything that a run records. The checks read only this record."""

import os
from enum import IntEnum, auto
from typing import Literal, NamedTuple, TypedDict

TARGETS = int(os.environ.get("QUORATE_TARGETS", "1000"))
SPEED = 10
WINDOW_SECONDS = 10 / SPEED
PAGE_AFTER_SECONDS = 600 // SPEED
FULL_RUN_SECONDS = 120 * 60
# A restart would hide a leak, so this replica runs from start to end.
STEADY_REPLICA = "r0"
# Only this replica is down for long enough to need a state transfer, which leaves a gap in its database.
ABSENT_REPLICA = "r3"


class Service(IntEnum):
    """The further pools, which are named `service/NUMBER` and grow when their senders count many errors."""

    HEALTHY = TARGETS
    BURST_AT_START = auto()
    BURST_AT_EXIT = auto()
    BURST_BEFORE_KILL = auto()


class Verdict(NamedTuple):
    check: str
    outcome: Literal["pass", "FAIL", "not judged"]
    detail: str


class Usage(TypedDict):
    pid: int
    anonymous_bytes: int
    peak_resident_bytes: int
    descriptors: int
    # How many of the descriptors are established TCP connections.
    connections: int


class Journal(TypedDict):
    bytes: int
    checkpoints: int
    directories: list[str]


class Sample(TypedDict):
    """The resources in use `at` seconds after the start. Processes that are down are left out."""

    at: float
    processes: dict[str, Usage]
    journals: dict[str, Journal]
    relay_queue_bytes: int
    relay_lag_seconds: float | None
    relay_bodies_lost: int | None
    posted_bytes: int


class Batch(TypedDict):
    """One window's points, which the relay acknowledged before the window ended."""

    window: int
    checksum: int


class Incident(TypedDict):
    """A backlog or an error burst. `plan` is the digest of the plan that ended it. Times are Unix times."""

    pool: int
    started: float
    plan: str | None


class Change(TypedDict):
    """A write by the agent, as the engine received it."""

    pool: int
    plan: str
    before: int
    after: int
    at: float


class Step(TypedDict):
    """A value of the policy's `add_slots`. It took effect between `requested` and `confirmed`."""

    slots: int
    requested: float
    confirmed: float


class Stop(TypedDict):
    """A period from the acknowledgement of a stop request until the resume request was sent."""

    pool: int
    since: float
    until: float


class Outage(TypedDict):
    """A period from the signal that stopped a process until the process was ready again."""

    process: str
    since: float
    until: float


class Dag(TypedDict):
    """The times of a DAG's life, and each `is_paused` that the agent wrote, the first at `written`."""

    created: float
    stuck: float
    deleted: float
    written: float
    writes: list[bool]


class Cause(TypedDict):
    """A fault that must page if it lasts. Its repair started at `until`, and was complete at `recovered`."""

    page: str
    since: float
    until: float
    recovered: float


class View(TypedDict):
    """Each page with the reason that each replica gave, and the steady replica's members if it responded."""

    at: float
    pages: dict[str, dict[str, str]]
    members: list[str] | None


class Truth(TypedDict):
    """What the script did, and what the cluster acknowledged."""

    windows: int
    batches: list[Batch]
    incidents: list[Incident]
    changes: list[Change]
    steps: list[Step]
    stops: list[Stop]
    requests: list[str]
    outages: list[Outage]
    dags: dict[str, Dag]
    sender_exits: dict[str, int]
    causes: list[Cause]
    epoch: int


class StoredWindow(TypedDict):
    window: int
    height: int
    confirmed: bool
    points: int
    checksum: int


class StoredPlan(TypedDict):
    digest: str
    target: str
    state: str
    has_bundle: bool
    receipt_slots: int | None


class Database(TypedDict):
    """A database after the run. `differing` names the tables that differ from the steady replica's."""

    gaps: list[list[int]]
    windows: list[StoredWindow]
    differing: list[str]
    epoch: int
    offences: int


class Checkpoint(TypedDict):
    replica: str
    height: int
    state: str


class TableSizes(TypedDict):
    at: float
    plans: int
    bytes: dict[str, int]


class Stored(TypedDict):
    """What the cluster holds after the run. Plans and requests are those of the steady replica."""

    databases: dict[str, Database]
    plans: list[StoredPlan]
    requests: list[str]
    checkpoints: list[Checkpoint]
    epoch_start_height: int


class Record(TypedDict):
    seconds: float
    samples: list[Sample]
    views: list[View]
    sizes: list[TableSizes]
    truth: Truth
    stored: Stored
