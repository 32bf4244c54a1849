"""The size of the load, and the types of everything that a run records. The checks read only this record."""

from typing import Literal, NamedTuple, TypedDict

TARGETS = 1000
SPEED = 10
WINDOW_SECONDS = 10 / SPEED
FULL_RUN_SECONDS = 120 * 60
# A restart would hide a leak, so this replica runs from start to end.
STEADY_REPLICA = "r0"
# Only this replica is down for long enough to need a state transfer, which leaves a gap in its database.
ABSENT_REPLICA = "r3"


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
    """A backlog in one pool. `plan` is the digest of the plan that ended it. Times are Unix times."""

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
    epoch: int


class StoredWindow(TypedDict):
    window: int
    height: int
    confirmed: bool
    points: int
    checksum: int


class StoredPlan(TypedDict):
    digest: str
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
    sizes: list[TableSizes]
    truth: Truth
    stored: Stored
