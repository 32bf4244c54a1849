"""Checks that nothing was lost, by comparing what the cluster stored with what the script did."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from statistics import median

from record import ABSENT_REPLICA, STEADY_REPLICA, TARGETS, WINDOW_SECONDS, Record, Verdict
from rig import REPLICAS

# Restarts of the relay and a busy machine cost a few windows. More would make the load lighter than stated.
MAX_UNSENT_FRACTION, MIN_ALLOWED_UNSENT = 0.01, 4
# A window is committed up to three windows after it ends, so a gap can start shortly before an outage.
GAP_MARGIN_SECONDS = 5 * WINDOW_SECONDS


def check_losses(record: Record) -> Iterator[Verdict]:
    checks = (check_load, check_points, check_incidents, check_receipts, check_requests, check_policies)
    for check in (*checks, check_states, check_databases):
        yield check(record)


def judge(check: str, problems: list[str], summary: str) -> Verdict:
    if not problems:
        return Verdict(check, "pass", summary)
    more = f"; and {len(problems) - 3} more" if len(problems) > 3 else ""
    return Verdict(check, "FAIL", "; ".join(problems[:3]) + more)


def check_load(record: Record) -> Verdict:
    windows, sent = record["truth"]["windows"], len(record["truth"]["batches"])
    summary = f"the relay acknowledged the points of {sent} of {windows} windows in time"
    holds = windows - sent <= max(MAX_UNSENT_FRACTION * windows, MIN_ALLOWED_UNSENT)
    return judge("load", [] if holds else [summary], summary)


def check_points(record: Record) -> Verdict:
    """Requires each acknowledged point in every database, except in a gap that an outage explains."""
    databases, batches = record["stored"]["databases"], record["truth"]["batches"]
    heights = {window["window"]: window["height"] for window in databases[STEADY_REPLICA]["windows"]}
    problems = [] if batches else ["the relay acknowledged no points"]
    for name, database in databases.items():
        windows = {window["window"]: window for window in database["windows"]}
        for batch in batches:
            height = heights.get(batch["window"], 0)
            is_in_gap = any(first <= height <= last for first, last in database["gaps"])
            if is_in_gap and was_down(record, name, batch["window"]):
                continue
            window, where = windows.get(batch["window"]), f"window {batch['window']} on {name}"
            if window is None or not window["confirmed"]:
                problems.append(f"{where} is {'unconfirmed' if window else 'missing'}")
            elif window["points"] != TARGETS:
                problems.append(f"{where} has {window['points']} of {TARGETS} points")
            elif window["checksum"] != batch["checksum"]:
                problems.append(f"{where} has other values than were sent")
    counts = [count for sample in record["samples"] if (count := sample["relay_bodies_lost"]) is not None]
    if not counts:
        problems.append("the relay served no counters of dropped or refused requests")
    elif lost := max(counts):
        problems.append(f"{lost} requests were dropped by the relay or refused by a replica")
    return judge("points", problems, f"all {len(batches) * TARGETS:,} acknowledged points are stored")


def was_down(record: Record, replica: str, window: int) -> bool:
    return any(
        outage["since"] - GAP_MARGIN_SECONDS <= window * WINDOW_SECONDS <= outage["until"]
        for outage in record["truth"]["outages"]
        if outage["process"] == replica
    )


def check_incidents(record: Record) -> Verdict:
    """Requires exactly one change for each incident."""
    incidents, changes = record["truth"]["incidents"], record["truth"]["changes"]
    problems = [f"the incident in pool {it['pool']} got no change" for it in incidents if it["plan"] is None]
    needed = Counter(incident["plan"] for incident in incidents)
    needless = Counter[str | None](change["plan"] for change in changes) - needed
    problems += [f"plan {plan} changed a pool that had no incident" for plan in needless]
    applied_at = {change["plan"]: change["at"] for change in changes}
    stopped = {stop["pool"] for stop in record["truth"]["stops"]}
    delays = [
        applied_at[it["plan"]] - it["started"] for it in incidents if it["plan"] and it["pool"] not in stopped
    ]
    if not delays:
        return Verdict("incidents", "FAIL", "no incident got a change")
    summary = (
        f"{len(incidents):,} got one change each, after {median(delays):.1f} s (slowest {max(delays):.1f} s)"
    )
    return judge("incidents", problems, summary)


def check_receipts(record: Record) -> Verdict:
    """Requires a plan, its evidence bundle and its receipt for each change, and a change for each receipt."""
    plans = {plan["digest"]: plan for plan in record["stored"]["plans"]}
    changes = {change["plan"]: change for change in record["truth"]["changes"]}
    problems = []
    for digest, change in changes.items():
        if (plan := plans.get(digest)) is None:
            problems.append(f"plan {digest} was applied, but is not stored")
        elif plan["state"] != "applied" or plan["receipt_slots"] != change["after"]:
            problems.append(f"plan {digest} set {change['after']} slots, but is stored as {plan}")
    for digest, plan in plans.items():
        # Airflow does not receive a plan's digest, so `fleet.py` matches those plans by their target.
        if plan["state"] == "applied" and digest not in changes and not plan["target"].startswith("airflow/"):
            problems.append(f"plan {digest} is stored as applied, but changed nothing")
        if not plan["has_bundle"]:
            problems.append(f"plan {digest} has no evidence bundle")
    unapplied = sum(plan["state"] != "applied" for plan in plans.values())
    summary = f"{len(changes):,} changes have both; {unapplied} more plans were not applied"
    return judge("plans and receipts", problems, summary)


def check_requests(record: Record) -> Verdict:
    """Requires that acknowledged requests are stored, and that stops held."""
    truth = record["truth"]
    missing = Counter(truth["requests"]) - Counter(record["stored"]["requests"])
    problems = [f"request {digest} was acknowledged, but is not stored" for digest in missing]
    problems += [
        f"plan {change['plan']} changed pool {stop['pool']} while it was stopped"
        for stop in truth["stops"]
        for change in truth["changes"]
        if change["pool"] == stop["pool"] and stop["since"] < change["at"] < stop["until"]
    ]
    summary = f"all {len(truth['requests'])} are stored, and {len(truth['stops'])} stops held"
    return judge("operator requests", problems, summary)


def check_policies(record: Record) -> Verdict:
    """Requires that each change follows a policy that was in effect between its incident and the change."""
    steps = record["truth"]["steps"]
    ends = [step["confirmed"] for step in steps[1:]] + [float("inf")]
    started = {incident["plan"]: incident["started"] for incident in record["truth"]["incidents"]}
    problems = []
    for change in record["truth"]["changes"]:
        since, added = started.get(change["plan"], change["at"]), change["after"] - change["before"]
        periods = zip(steps, ends, strict=True)
        allowed = {step["slots"] for step, end in periods if step["requested"] < change["at"] and since < end}
        if change["pool"] < TARGETS and added not in allowed:
            problems.append(f"plan {change['plan']} added {added} slots instead of {allowed}")
    return judge("policy changes", problems, f"plans followed all {len(steps) - 1} changes")


def check_states(record: Record) -> Verdict:
    states: defaultdict[int, set[str]] = defaultdict(set)
    replicas: defaultdict[int, set[str]] = defaultdict(set)
    for checkpoint in record["stored"]["checkpoints"]:
        states[checkpoint["height"]].add(checkpoint["state"])
        replicas[checkpoint["height"]].add(checkpoint["replica"])
    problems = [f"the states at height {height} differ" for height in states if len(states[height]) > 1]
    shared = [height for height in replicas if len(replicas[height]) == len(REPLICAS)]
    if not problems and max(shared, default=0) <= record["stored"]["epoch_start_height"]:
        return Verdict("equal state", "not judged", "needs a checkpoint of all replicas in the last epoch")
    return judge("equal state", problems, f"{len(states)} checkpoints, {len(shared)} of them on all replicas")


def check_databases(record: Record) -> Verdict:
    databases, problems = record["stored"]["databases"], []
    for name, database in databases.items():
        problems += [
            f"{table} differs between {STEADY_REPLICA} and {name}" for table in database["differing"]
        ]
        if len(database["gaps"]) > (1 if name == ABSENT_REPLICA else 0):
            problems.append(f"{name} lacks the heights {database['gaps']}")
        if database["epoch"] != record["truth"]["epoch"]:
            problems.append(f"{name} is in epoch {database['epoch']} instead of {record['truth']['epoch']}")
        if database["offences"]:
            problems.append(f"{name} holds evidence of {database['offences']} offences")
    gaps = databases[ABSENT_REPLICA]["gaps"]
    summary = f"equal up to epoch {record['truth']['epoch']}"
    return judge(
        "equal databases", problems, summary + (f"; {ABSENT_REPLICA} has the gap {gaps[0]}" if gaps else "")
    )
