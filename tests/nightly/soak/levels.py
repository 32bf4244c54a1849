"""Checks that resources level off.

A documented limit is checked in every run. A trend compares the last quarter of the run with the third, and
is judged only if the run is long enough for a correct program to have levelled off by then.
"""

from collections.abc import Callable, Iterator
from itertools import groupby
from statistics import median

from record import FULL_RUN_SECONDS, STEADY_REPLICA, WINDOW_SECONDS, Record, Sample, Usage, Verdict
from rig import REPLICAS
from schedule import ROUND_SECONDS

MB = 1_000_000
# These processes run without a restart for the second half.
STEADY_PROCESSES = (STEADY_REPLICA, "relay", "agent")
# The Helm chart requests a little more than this for a replica.
MAX_REPLICA_BYTES = 250 * MB
# The replicated state holds the plans of the last real hour, so memory and journals may grow for that long.
MIN_SECONDS_FOR_STATE_TREND = FULL_RUN_SECONDS
# After that, each target's bounded history still fills slowly (benches/README.md).
ALLOWED_GROWTH, MIN_ALLOWED_BYTES = 0.05, 2 * MB
# In a shorter run, the relay or the agent may start in every round of the first quarter.
MIN_SECONDS_FOR_DESCRIPTOR_TREND = FULL_RUN_SECONDS
# Connections in use vary by a few. A leak of one per restart exceeds this in a full run.
ALLOWED_DESCRIPTORS = 4
# The agent's pools hold about 65 connections, and their lowest count varies by about 9 between quarters.
ALLOWED_DESCRIPTOR_SHARE = 0.15
# A journal normally holds two checkpoints, and only the previous epoch's journal is kept
# (src/consensus/JOURNAL.md).
KEPT_CHECKPOINTS, KEPT_JOURNALS = 2, 2
# The relay deletes a file of 16 MiB once every replica has received it, so it needs at most two.
MAX_QUEUE_BYTES = 2 * 16 * 1024 * 1024


def check_levels(record: Record) -> Iterator[Verdict]:
    yield check_peak_memory(record)
    for name in STEADY_PROCESSES:
        yield check_memory_trend(record, name)
    for name in STEADY_PROCESSES:
        yield check_descriptor_trend(record, name)
    yield check_journal_retention(record)
    yield check_bytes_trend(
        record, "journal size", lambda sample: max(it["bytes"] for it in sample["journals"].values())
    )
    yield check_relay_queue(record)
    yield check_relay_lag(record)


def quarter(record: Record, number: int) -> list[Sample]:
    """Returns the samples of quarter 1, 2, 3 or 4."""
    return [it for it in record["samples"] if number - 1 <= 4 * it["at"] / record["seconds"] < number]


def too_short(check: str, detail: str, seconds: float) -> Verdict:
    return Verdict(check, "not judged", f"{detail}; needs a run of {seconds / 60:.0f} minutes")


def judge(check: str, holds: bool, detail: str) -> Verdict:
    return Verdict(check, "pass" if holds else "FAIL", detail)


def was_restarted(record: Record, name: str) -> bool:
    """Returns whether a restart fell into the second half, as it can when a short run is behind schedule."""
    usages = [sample["processes"].get(name) for sample in quarter(record, 3) + quarter(record, 4)]
    return len({usage and usage["pid"] for usage in usages}) != 1


def check_peak_memory(record: Record) -> Verdict:
    peak, name = max(
        (usage["peak_resident_bytes"], name)
        for sample in record["samples"]
        for name, usage in sample["processes"].items()
        if name in REPLICAS
    )
    detail = f"{name} reached {peak / MB:.0f} MB, limit {MAX_REPLICA_BYTES / MB:.0f} MB"
    return judge("peak memory of replicas", peak <= MAX_REPLICA_BYTES, detail)


def check_memory_trend(record: Record, name: str) -> Verdict:
    check = f"memory of {name}"
    if was_restarted(record, name):
        return Verdict(check, "not judged", "the process was restarted in the second half")
    return check_bytes_trend(record, check, lambda sample: sample["processes"][name]["anonymous_bytes"])


def check_bytes_trend(record: Record, check: str, measure: Callable[[Sample], int]) -> Verdict:
    before, after = (median(map(measure, quarter(record, number))) for number in (3, 4))
    allowed = max(ALLOWED_GROWTH * before, MIN_ALLOWED_BYTES)
    detail = f"median {before / MB:.1f} MB, then {after / MB:.1f} MB"
    if record["seconds"] < MIN_SECONDS_FOR_STATE_TREND:
        return too_short(check, detail, MIN_SECONDS_FOR_STATE_TREND)
    return judge(check, after - before <= allowed, f"{detail}; may grow by {allowed / MB:.1f} MB")


def lowest_counts(record: Record, name: str, count: Callable[[Usage], int]) -> list[list[int]]:
    """Returns the lowest count of each round of events, by quarter. A leak raises the lowest count."""
    lows = []
    for number in (1, 2, 3, 4):
        running = [it for it in quarter(record, number) if name in it["processes"]]
        rounds = [list(some) for _, some in groupby(running, key=lambda it: it["at"] // ROUND_SECONDS)]
        # A short run may have no other rounds.
        rounds = list(filter(are_clients_connected, rounds)) or rounds
        lows.append([min(count(it["processes"][name]) for it in some) for some in rounds])
    return lows


def are_clients_connected(samples: list[Sample]) -> bool:
    """Returns whether a round is neither the first nor one in which the relay or the agent restarted."""
    usages = [sample["processes"].get(name) for sample in samples for name in ("relay", "agent")]
    return samples[0]["at"] >= ROUND_SECONDS and len({usage and usage["pid"] for usage in usages}) == 2


def check_descriptor_trend(record: Record, name: str) -> Verdict:
    """Compares the last quarter with the third, and with the first for descriptors that leak per epoch.

    Connection pools grow and shrink with the load, so connections are compared by their lowest count in a
    whole quarter.
    """
    check = f"file descriptors of {name}"
    if was_restarted(record, name):
        return Verdict(check, "not judged", "the process was restarted in the second half")
    others = lowest_counts(record, name, lambda usage: usage["descriptors"] - usage["connections"])
    connections = lowest_counts(record, name, lambda usage: usage["connections"])
    levels: dict[str, list[float]] = {
        "connections": [min(it) for it in connections],
        "others": [median(it) for it in others],
    }
    details, holds = [], True
    for kind, quarters in levels.items():
        earlier = min(quarters[0], quarters[2])
        limit = earlier + max(ALLOWED_DESCRIPTORS, ALLOWED_DESCRIPTOR_SHARE * earlier)
        holds &= quarters[3] <= limit
        details.append(f"{kind} {', '.join(f'{it:.0f}' for it in quarters)} (limit {limit:.0f})")
    detail = "by quarter, " + " and ".join(details)
    if record["seconds"] < MIN_SECONDS_FOR_DESCRIPTOR_TREND:
        return too_short(check, detail, MIN_SECONDS_FOR_DESCRIPTOR_TREND)
    return judge(check, holds, detail)


def check_journal_retention(record: Record) -> Verdict:
    check, samples = "journal retention", quarter(record, 4)
    kept = max(median(sample["journals"][name]["checkpoints"] for sample in samples) for name in REPLICAS)
    journals = max(len(journal["directories"]) for journal in samples[-1]["journals"].values())
    stored = record["stored"]
    made = len({it["height"] for it in stored["checkpoints"] if it["height"] > stored["epoch_start_height"]})
    detail = (
        f"{kept:.0f} of the last epoch's {made} checkpoints are kept, and the journals of {journals} epochs"
    )
    holds = kept <= KEPT_CHECKPOINTS and journals <= KEPT_JOURNALS
    if holds and made <= 2 * KEPT_CHECKPOINTS:
        return Verdict(check, "not judged", f"{detail}; needs {2 * KEPT_CHECKPOINTS + 1} checkpoints")
    # A count of zero means that the journal's format has changed, and that `sampling.py` cannot read it.
    return judge(check, holds and kept > 0, detail)


def check_relay_queue(record: Record) -> Verdict:
    check, samples = "relay queue", quarter(record, 3) + quarter(record, 4)
    peak = max(sample["relay_queue_bytes"] for sample in samples)
    posted = samples[-1]["posted_bytes"] - samples[0]["posted_bytes"]
    detail = (
        f"at most {peak / MB:.1f} MB while {posted / MB:.0f} MB passed, limit {MAX_QUEUE_BYTES / MB:.1f} MB"
    )
    if peak == 0:
        return Verdict(check, "FAIL", "no queue files were found; check their names in sampling.py")
    if peak <= MAX_QUEUE_BYTES and posted <= MAX_QUEUE_BYTES:
        return Verdict(check, "not judged", f"{detail}; needs more data than the limit")
    return judge(check, peak <= MAX_QUEUE_BYTES, detail)


def check_relay_lag(record: Record) -> Verdict:
    lags = [lag for sample in quarter(record, 4) if (lag := sample["relay_lag_seconds"]) is not None]
    if not lags:
        return Verdict("relay lag", "FAIL", "the relay served no metrics in the last quarter")
    detail = f"median {median(lags):.1f} s in the last quarter, limit {WINDOW_SECONDS:.0f} s"
    return judge("relay lag", median(lags) <= WINDOW_SECONDS, detail)
