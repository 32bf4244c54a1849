"""Asks an engine that posts nothing about its queues, and posts what it says to quorate.

    python3 examples/engines/poll.py prefect http://127.0.0.1:4200/api --to http://127.0.0.1:4318
    python3 examples/engines/poll.py dagster http://127.0.0.1:3000/graphql --to http://127.0.0.1:4318

It needs nothing but Python. An engine that wants a login gets ENGINE_TOKEN as a bearer token, or ENGINE_LOGIN (`USER:PASSWORD`; what
Prefect has in PREFECT_API_AUTH_STRING) as Basic authentication. An engine that does not answer is posted nothing about: its series fall silent, which is what a policy
with `absent` finds. docs/engines.md tells what the series mean.
"""

import argparse
import base64
import collections
import concurrent.futures
import dataclasses
import datetime
import functools
import http.client
import itertools
import json
import os
import re
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

SECONDS = 10
# After this many pools in a row without a response, the engine counts as down.
MAX_TIMEOUTS = 3
# One pool at a time, a poll of a busy Prefect server takes longer than a minute.
POOL_READERS = concurrent.futures.ThreadPoolExecutor(8)
# For each Prefect pool that a poll skipped, the time from which its failed runs are not yet reported. Dagster's key is None.
UNREAD_SINCE = {}
# A job's failures in a row are counted if one of them is at most this old, and only up to `MAX_IN_A_ROW`.
FAILURE_SECONDS = 26 * 3_600
MAX_IN_A_ROW = 10
# The pages of runs in which one search looks for runs.
MAX_PAGES = 10
PAGE = 200
# Prefect's default for the state `Late`, which it never gives to a retried or resumed run.
LATE_SECONDS = 15
# Most Prefect runs start within this time, so those cost no requests.
USUAL_WAIT_SECONDS = 60
# Prefect's heartbeats are 180 s apart by default, so healthy runs get no series.
USUAL_SILENCE_SECONDS = 240
# A Prefect run that sends no heartbeats counts as alive for this long.
HEARTBEAT_SECONDS = 26 * 3_600
# The number of jobs whose runs one poll reads, and of those that get a series.
MAX_FAILING_JOBS = 20
# The state of each job that has failed lately.
FAILED_JOBS = {}
# What one poll of Dagster keeps for the next.
DAGSTER_STATE = {}
# What a failed request or an unexpected response raises.
ERRORS = (OSError, http.client.HTTPException, ValueError, KeyError, TypeError, AttributeError)


def post(url: str, body, timeout: float = SECONDS) -> dict:
    headers = {"Content-Type": "application/json"}
    if token := os.environ.get("ENGINE_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
        if url.endswith("/graphql"):
            headers["Dagster-Cloud-Api-Token"] = token
    elif login := os.environ.get("ENGINE_LOGIN"):
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    return call(url, body, headers, timeout)


def call(url: str, body, headers: dict, timeout: float = SECONDS) -> dict:
    """Sends a GET request if there is no body."""
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=timeout) as answer:
        return json.load(answer)


def level(name: str, value: int, **attributes) -> dict:
    return {"name": name, "kind": "gauge", "value": value, "attributes": attributes}


def rise(name: str, value: int, **attributes) -> dict:
    return {"name": name, "kind": "increase", "value": value, "attributes": attributes}


def pages(url: str):
    """Yields every item of a Prefect list, which comes in pages."""
    offset = 0
    while page := post(url, {"offset": offset}):
        yield from page
        offset += len(page)


@dataclasses.dataclass
class JobState:
    newest_failed_run: object = None
    # Runs overlap, so a new failure need not be that of the newest run.
    failed_runs: int = 0
    noticed_at: float = 0
    has_unread_failure: bool = False
    read_at: float = 0
    failures: int = 0
    # Whether a pause hides failures, which count again after a resume.
    has_ignored_failure: bool = False


def count_failures_in_a_row(failed: list, is_truncated: bool, now: float, count) -> dict:
    """Returns the count of each job that is failing now, highest first.

    `failed` has a job and a mark for each recently failed run, newest first. `is_truncated` says that it lacks older ones.
    `count(job, state)` returns a job's failures since its last success.
    """
    newest = dict(reversed(failed))
    totals = collections.Counter(job for job, _ in failed)
    for job, state in list(FAILED_JOBS.items()):
        if job not in newest and not (is_truncated and state.noticed_at + FAILURE_SECONDS > now):
            del FAILED_JOBS[job]
    for job, run in newest.items():
        state = FAILED_JOBS.setdefault(job, JobState())
        if (state.newest_failed_run, state.failed_runs) != (run, totals[job]):
            state.newest_failed_run, state.failed_runs = run, totals[job]
            state.noticed_at, state.has_unread_failure = now, True
    due = [(job, state) for job, state in FAILED_JOBS.items() if state.has_unread_failure or state.has_ignored_failure or state.failures]
    # Of the jobs that have failed again, those closest to a page are first.
    due.sort(key=lambda item: (-item[1].failures if item[1].has_unread_failure else 0, item[1].read_at))
    for job, state in due[:MAX_FAILING_JOBS]:
        state.failures = min(count(job, state), MAX_IN_A_ROW)
        state.has_unread_failure, state.read_at = False, now
    ranked = sorted(FAILED_JOBS.items(), key=lambda item: -item[1].failures)
    return {job: state.failures for job, state in ranked if state.failures}


def failure_levels(engine: str, read_counts) -> list:
    """Returns a series for the jobs that fail most, and a zero that is always there. An error affects only these series.

    `read_counts()` returns the labels and the count of each job, highest first.
    """
    name = f"{engine}.failures_in_a_row"
    try:
        levels = {}
        for labels, count in read_counts():
            # Two jobs can share a name.
            levels.setdefault(str(labels), level(name, count, **labels))
        return [level(name, 0), *list(levels.values())[:MAX_FAILING_JOBS]]
    except ERRORS as error:
        print(f"poll: {name}: {error}", file=sys.stderr, flush=True)
        return []


def prefect_deployments(api: str, ids: list) -> dict:
    found = post(f"{api}/deployments/filter", {"deployments": {"id": {"any_": ids}}}) if ids else []
    return {deployment["id"]: deployment for deployment in found}


def prefect_paused_at(deployment: dict) -> "float | None":
    """Returns when a deployment was paused. Prefect's command line pauses it by making each schedule inactive."""
    if deployment.get("paused"):
        return parse_time(deployment["updated"])
    schedules = deployment.get("schedules") or []
    if any(schedule["active"] for schedule in schedules):
        return None
    return max((parse_time(schedule["updated"]) for schedule in schedules), default=None)


def prefect_is_ignored(run: dict, due: float, deployments: dict) -> bool:
    """Returns whether the pause of its deployment covers a run.

    A pause stops only the schedules, so runs that are requested later still count. Prefect does not store the time of a pause, but sets `updated`.
    """
    paused_at = prefect_paused_at(deployments.get(run["deployment_id"], {}))
    if paused_at is None:
        return False
    is_automatic = run.get("auto_scheduled") and run["state_name"] != "AwaitingRetry"
    return is_automatic or max(parse_time(run.get("created")), due) <= paused_at


def prefect_failures(api: str, now: float) -> list:
    def runs(states: list, key: str, limit: int, **flow_runs) -> list:
        asked = {"flow_runs": {"state": {"type": {"any_": states}}, **flow_runs}, "sort": f"{key.upper()}_DESC", "limit": limit}
        return post(f"{api}/flow_runs/filter", asked)

    def count(deployment: str, state: JobState) -> int:
        ended = []
        # A run that crashes before it starts may have no end time, and Prefect cannot sort by the time of the state.
        for key, is_null in ("end_time", False), ("expected_start_time", True):
            ended += runs(["COMPLETED", "FAILED", "CRASHED"], key, MAX_IN_A_ROW, deployment_id={"any_": [deployment]}, end_time={"is_null_": is_null})
        ended.sort(key=lambda run: -parse_time(run["state"]["timestamp"]))
        own = prefect_deployments(api, [deployment])
        ignored = [prefect_is_ignored(run, 0, own) for run in itertools.takewhile(lambda run: run["state_type"] != "COMPLETED", ended)]
        state.has_ignored_failure = any(ignored)
        return ignored.count(False)

    # A run may fail long after it was due.
    recent = {"after_": utc(now - FAILURE_SECONDS)}
    due, ended = (runs(["FAILED", "CRASHED"], key, PAGE, deployment_id={"is_null_": False}, **{key: recent}) for key in ("expected_start_time", "end_time"))
    counts = count_failures_in_a_row([(run["deployment_id"], run["id"]) for run in ended + due], max(len(due), len(ended)) >= PAGE, now, count)
    names = {key: deployment["name"] for key, deployment in prefect_deployments(api, list(counts)[:PAGE]).items()}
    return [({"deployment": names[deployment]}, failures) for deployment, failures in counts.items() if deployment in names]


def parse_time(text) -> float:
    """Returns 0 for a time that is not set."""
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp() if text else 0


def is_switched_off(pool_or_queue: dict) -> bool:
    return pool_or_queue["is_paused"] or pool_or_queue["concurrency_limit"] == 0


def prefect_retries_in_process(run: dict) -> bool:
    """Returns whether a run is scheduled without waiting for a worker or a slot."""
    return run["state_type"] != "PENDING" and run.get("empirical_policy", {}).get("retry_type") == "in_process"


def prefect_waits(api: str, now: float, is_paused: bool) -> dict:
    """Returns since when runs have waited, by state type, path of their work queue or deployment, and deployment that refuses them a slot."""
    # The runs from before a pause must not hide later ones.
    sort = "EXPECTED_START_TIME_DESC" if is_paused else "EXPECTED_START_TIME_ASC"
    waits, seen = {}, set()
    overdue = {"state": {"type": {"any_": ["SCHEDULED", "PENDING"]}}, "expected_start_time": {"before_": utc(now - USUAL_WAIT_SECONDS)}}
    for _ in range(MAX_PAGES):
        # Each page leaves out the deployments of earlier ones, so that a long backlog does not hide the others.
        deployments = {"paused": {"eq_": is_paused}, "id": {"not_any_": sorted(seen)}}
        runs = post(f"{api}/flow_runs/filter", {"flow_runs": overdue, "deployments": deployments, "sort": sort, "limit": PAGE})
        found = prefect_deployments(api, sorted({run["deployment_id"] for run in runs}))
        for run in runs:
            seen.add(run["deployment_id"])
            if prefect_retries_in_process(run):
                continue
            path = f"/work_queues/{run['work_queue_id']}" if run["work_queue_id"] else f"/deployments/{run['deployment_id']}"
            since = parse_time(run["state"]["timestamp"] if run["state_type"] == "PENDING" else run["next_scheduled_start_time"]) or now
            # Each refusal reschedules the run. Without a recent one, it waits for its pool or a worker instead.
            is_refused = run["state_name"] == "AwaitingConcurrencySlot" and since > now - USUAL_WAIT_SECONDS
            if is_refused:
                since = parse_time(run["expected_start_time"]) or now
            if prefect_is_ignored(run, since, found):
                continue
            wait = run["state_type"], path, run["deployment_id"] if is_refused else None
            waits[wait] = min(since, waits.get(wait, now))
        if len(runs) < PAGE:
            break
    return waits


def prefect_last_end(api: str, scope: dict, due_by: float) -> float:
    ended = {"end_time": {"is_null_": False}, "expected_start_time": {"before_": utc(due_by)}}
    runs = post(f"{api}/flow_runs/filter", {**scope, "flow_runs": ended, "sort": "END_TIME_DESC", "limit": 1})
    return parse_time(runs[0]["end_time"]) if runs else 0


def prefect_last_heartbeat(api: str, scope: dict, now: float) -> float:
    running = {"state": {"type": {"any_": ["RUNNING"]}}}
    runs = post(f"{api}/flow_runs/filter", {**scope, "flow_runs": running, "sort": "START_TIME_DESC", "limit": PAGE})
    if not runs:
        return 0
    heartbeats = {
        "event": {"name": ["prefect.flow-run.heartbeat"]},
        "resource": {"id": [f"prefect.flow-run.{run['id']}" for run in runs]},
        "occurred": {"since": utc(now - HEARTBEAT_SECONDS)},
    }
    if events := post(f"{api}/events/filter", {"filter": heartbeats, "limit": 1})["events"]:
        return parse_time(events[0]["occurred"])
    # Heartbeats can be turned off.
    return now if parse_time(runs[0]["start_time"]) + HEARTBEAT_SECONDS > now else 0


def prefect_last_slot_use(api: str, deployment: str, now: float) -> float:
    scope = {"deployments": {"id": {"any_": [deployment]}}}
    # These runs can hold a slot without running. One that stays pending is a stall of its own.
    idle = {"state": {"operator": "or_", "type": {"any_": ["PENDING"]}, "name": {"any_": ["Paused"]}}}
    # A retry that is overdue has lost its process, or waits for a slot itself.
    retrying = {"state": {"name": {"any_": ["AwaitingRetry"]}}, "next_scheduled_start_time": {"after_": utc(now - USUAL_WAIT_SECONDS)}}
    if any(post(f"{api}/flow_runs/count", {**scope, "flow_runs": runs}) for runs in (idle, retrying)):
        return now
    return max(prefect_last_end(api, scope, now), prefect_last_heartbeat(api, scope, now))


def prefect_last_progress(api: str, state: str, source: dict, pool, since: float, now: float) -> float:
    """Returns the last time at which the runs of `source`, a work queue or a deployment, had a good reason to wait."""
    own = {"work_pool_queues" if pool else "deployments": {"id": {"any_": [source["id"]]}}}
    if state == "PENDING":
        # Pending runs can queue for a cluster's capacity. Later runs that overtake them are no progress.
        return prefect_last_end(api, own, since)
    polled = parse_time(source["last_polled"])
    if not pool:
        return polled
    limit = source["concurrency_limit"]
    active = {"state": {"type": {"any_": ["PENDING", "RUNNING"]}}}
    is_full = limit is not None and post(f"{api}/flow_runs/count", {**own, "flow_runs": active}) >= limit
    # Queues share the slots of their pool and of its workers.
    scope = own if is_full else {"work_pools": {"name": {"any_": [pool]}}}
    return min(polled, max(prefect_last_end(api, scope, now), prefect_last_heartbeat(api, scope, now)))


def prefect_stalls(api: str, pools: dict, now: float) -> list:
    """Returns for how long overdue runs have made no progress. An error affects only these series."""

    def read(wait: tuple) -> tuple:
        (state, path, refused_by), since = wait
        source = post(api + path, None)
        pool = source["work_pool_name"] if path.startswith("/work_queues/") else None
        if pool and (pool not in pools or is_switched_off(pools[pool]) or is_switched_off(source)):
            return pool, source["name"], 0
        progress = prefect_last_slot_use(api, refused_by, now) if refused_by else prefect_last_progress(api, state, source, pool, since, now)
        return pool, source["name"], int(now - max(since, progress))

    try:
        by_pool, by_deployment = collections.Counter(), collections.Counter()
        for pool, name, seconds in POOL_READERS.map(read, [*prefect_waits(api, now, False).items(), *prefect_waits(api, now, True).items()]):
            longest = by_pool if pool else by_deployment
            longest[pool or name] = max(longest[pool or name], seconds)
        stalled = functools.partial(level, "prefect.stalled_seconds")
        kinds = {name: "unlimited" if pool["concurrency_limit"] is None else "limited" for name, pool in pools.items()}
        return [
            stalled(0, pool_kind="none"),
            stalled(0, pool_kind="unlimited"),
            stalled(0, pool_kind="limited"),
            *(stalled(by_pool[name], pool_kind=kind, work_pool=name) for name, kind in kinds.items()),
            *(stalled(seconds, pool_kind="none", deployment=name) for name, seconds in by_deployment.most_common(MAX_FAILING_JOBS)),
        ]
    except ERRORS as error:
        print(f"poll: prefect.stalled_seconds: {error}", file=sys.stderr, flush=True)
        return []


def prefect_silences(api: str, now: float) -> list:
    """Returns for how long running runs have sent no heartbeat, if they ever sent one. An error affects only these series."""
    name, cutoff = "prefect.run_silent_seconds", now - USUAL_SILENCE_SECONDS
    running = {"state": {"type": {"any_": ["RUNNING"]}}, "start_time": {"before_": utc(cutoff)}, "deployment_id": {"is_null_": False}}
    by_name = collections.Counter()
    try:
        for page in range(MAX_PAGES):
            runs = post(f"{api}/flow_runs/filter", {"flow_runs": running, "sort": "START_TIME_DESC", "limit": PAGE, "offset": page * PAGE})
            by_resource = {f"prefect.flow-run.{run['id']}": run for run in runs}
            heartbeats = {"event": {"name": ["prefect.flow-run.heartbeat"]}, "resource": {"id": list(by_resource)}}
            for count in post(f"{api}/events/count-by/resource", {"filter": heartbeats}) if runs else []:
                run = by_resource[count["value"]]
                # The heartbeat may be from before a retry or a pause.
                alive = max(parse_time(count["end_time"]), parse_time(run["state"]["timestamp"]))
                if alive < cutoff:
                    by_name[run["name"]] = max(by_name[run["name"]], int(now - alive))
            if len(runs) < PAGE:
                break
    except ERRORS as error:
        print(f"poll: {name}: {error}", file=sys.stderr, flush=True)
        return []
    return [level(name, 0), *(level(name, seconds, flow_run=run) for run, seconds in by_name.most_common(MAX_FAILING_JOBS))]


def prefect(api: str, since: float, now: float) -> list:
    """For each work pool: runs by state, free slots, runs that failed, and workers that are there."""
    samples, timeouts = [], 0
    pools = {pool.get("name"): pool for pool in pages(f"{api}/work_pools/filter")}
    reads = {name: POOL_READERS.submit(prefect_pool, api, pool, min(since, UNREAD_SINCE.get(name, since)), now) for name, pool in pools.items()}
    for name, read in reads.items():
        try:
            samples += read.result()
            timeouts = 0
        except ERRORS as error:
            # Only this pool's series are missing. Its failed runs are counted by a later poll.
            UNREAD_SINCE.setdefault(name, since)
            timeouts = timeouts + 1 if isinstance(error, OSError) and not isinstance(error, urllib.error.HTTPError) else 0
            if timeouts == MAX_TIMEOUTS:
                for waiting in reads.values():
                    waiting.cancel()
                concurrent.futures.wait(reads.values())
                raise
            print(f"poll: work pool {name!r}: {error}", file=sys.stderr, flush=True)
    return samples + prefect_stalls(api, pools, now) + prefect_silences(api, now) + failure_levels("prefect", lambda: prefect_failures(api, now))


def prefect_count_within_limits(api: str, scope: dict, late: dict, deployments: list) -> int:
    """Counts late runs, but no more of a deployment than it has free slots."""
    runs = int(post(f"{api}/flow_runs/count", {**scope, "flow_runs": late}))
    for deployment in deployments:
        slots = deployment.get("global_concurrency_limit")
        if runs > 0 and slots and slots["active"]:
            own = post(f"{api}/flow_runs/count", {**scope, "flow_runs": {**late, "deployment_id": {"any_": [deployment["id"]]}}})
            free = max(0, slots["limit"] - slots["active_slots"])
            runs -= max(0, own - free)
    return max(0, runs)


def prefect_late_runs(api: str, pool: str, now: float) -> int:
    """Counts a pool's late runs, except those that their queue or deployment holds back, which more slots would not start."""
    scope = {"work_pools": {"name": {"any_": [pool]}}}
    late = {"state": {"type": {"any_": ["SCHEDULED"]}}, "next_scheduled_start_time": {"before_": utc(now - LATE_SECONDS)}}
    if not post(f"{api}/flow_runs/count", {**scope, "flow_runs": late}):
        return 0
    retried = {**late, "state": {**late["state"], "name": {"any_": ["AwaitingRetry"]}}}
    retries = post(f"{api}/flow_runs/filter", {**scope, "flow_runs": retried, "sort": "NEXT_SCHEDULED_START_TIME_ASC", "limit": PAGE})
    late["id"] = {"not_any_": [run["id"] for run in retries if prefect_retries_in_process(run)]}
    deployments = post(f"{api}/deployments/filter", {**scope, "flow_runs": late})
    runs = prefect_count_within_limits(api, scope, late, deployments)
    queues = pages(f"{api}/work_pools/{urllib.parse.quote(pool, safe='')}/queues/filter")
    return max(0, runs - sum(prefect_held_runs(api, queue, late, deployments) for queue in queues))


def prefect_held_runs(api: str, queue: dict, late: dict, deployments: list) -> int:
    """Counts the late runs that exceed a queue's free slots. A paused queue has no slots."""
    scope = {"work_pool_queues": {"id": {"any_": [queue["id"]]}}}
    limit = 0 if queue["is_paused"] else queue["concurrency_limit"]
    if limit is None:
        return 0
    waiting = prefect_count_within_limits(api, scope, late, deployments)
    if not waiting or not limit:
        return waiting
    free = max(0, limit - post(f"{api}/flow_runs/count", {**scope, "flow_runs": {"state": {"type": {"any_": ["PENDING", "RUNNING"]}}}}))
    return max(0, waiting - free)


def prefect_pool(api: str, pool: dict, since: float, now: float) -> list:
    name, limit = pool.get("name"), pool.get("concurrency_limit")

    def count(**flow_runs) -> int:
        asked = {"work_pools": {"name": {"any_": [name]}}, "flow_runs": flow_runs}
        return int(post(f"{api}/flow_runs/count", asked))

    ended = {"after_": utc(since), "before_": utc(now)}
    failed = count(state={"type": {"any_": ["FAILED", "CRASHED"]}}, end_time=ended)
    # A type has several names. For example, a run that a worker cannot launch stays `Submitting`.
    runs = {state: count(state={"type": {"any_": [state.upper()]}}) for state in ("Pending", "Running")}
    runs["Late"] = 0 if pool.get("is_paused") else prefect_late_runs(api, name, now)
    # The sum of the two counts above would include a run twice if it starts between them.
    open_slots = [] if limit is None else [max(0, limit - count(state={"type": {"any_": ["PENDING", "RUNNING"]}}))]
    workers = pages(f"{api}/work_pools/{urllib.parse.quote(name, safe='')}/workers/filter")
    online = sum(worker["status"] == "ONLINE" for worker in workers)
    return [
        *(level("prefect.flow_runs", number, work_pool=name, state=state) for state, number in runs.items()),
        *(level("prefect.open_slots", number, work_pool=name) for number in open_slots),
        rise("prefect.flow_runs_failed", failed, work_pool=name),
        level("prefect.workers_online", online, work_pool=name),
    ]


DAGSTER = """
query ($since: Float!, $now: Float!) {
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { count results { creationTime rootConcurrencyKeys allPools tags { key value } } } }
  running: runsOrError(filter: {statuses: [STARTING, STARTED, CANCELING]}, limit: 1000) { ... on Runs { results { id startTime updateTime rootConcurrencyKeys allPools tags { key value } } } }
  started: runsOrError(filter: {statuses: [STARTING, STARTED]}) { ... on Runs { count } }
  failed: runsOrError(filter: {statuses: [FAILURE], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  instance {
    concurrencyLimits {
      concurrencyKey limit claimedSlots { runId } pendingStepCount assignedStepCount assignedStepRunIds
      pendingSteps { runId enqueuedTimestamp assignedTimestamp }
    }
    poolConfig { poolGranularity }
    runQueueConfig { tagConcurrencyLimitsYaml }
    daemonHealth { allDaemonStatuses { daemonType required lastHeartbeatTime } }
  }
}
"""


DAGSTER_RUNS = """
query ($filter: RunsFilter!, $cursor: String, $limit: Int!) {
  runsOrError(filter: $filter, cursor: $cursor, limit: $limit) { ... on Runs { results {
    id jobName creationTime solidSelection assetSelection { path } assetCheckSelection { name assetKey { path } } tags { key value }
  } } }
}
"""
DAGSTER_ASSET = """
query ($asset: AssetKeyInput!, $partitions: [String!], $limit: Int!) {
  assetOrError(assetKey: $asset) { ... on Asset {
    assetMaterializations(partitions: $partitions, limit: $limit) { partition runOrError { ... on Run { id status creationTime jobName tags { key value } } } }
  } }
}
"""
DAGSTER_WRITTEN = """
query ($run: ID!) { runOrError(runId: $run) { ... on Run { executionPlan { assetKeys { path } } assetSelection { path } assetMaterializations { assetKey { path } } } } }
"""
# Without `dayRange`, Dagster sorts all ticks ever stored, and finds none after a code location has moved.
DAGSTER_TICKS = """
query ($ticks: Int!) {
  repositoriesOrError { ... on RepositoryConnection { nodes {
    schedules {
      id cronSchedule executionTimezone state: scheduleState { status ticks(limit: $ticks, dayRange: 22) { status timestamp } }
      futureTicks(limit: 1) { results { timestamp } }
    }
    sensors { id sensorType minIntervalSeconds state: sensorState { status ticks(limit: $ticks, dayRange: 22) { status timestamp } } }
  } } }
}
"""
DAGSTER_LOCATIONS = """
{ workspaceOrError { ... on Workspace { locationEntries { locationOrLoadError { __typename } } } } }
"""
DAGSTER_EVENTS = """
query ($id: ID!, $after: String) {
  runOrError(runId: $id) { ... on Run {
    eventConnection(afterCursor: $after, limit: 1000) { cursor hasMore events { ... on MessageEvent { timestamp } } }
  } }
}
"""
DAGSTER_ENDED = """
query ($runs: [String]) { runsOrError(filter: {runIds: $runs, statuses: [SUCCESS, FAILURE, CANCELED]}) { ... on Runs { results { id } } } }
"""
# The number of failed ticks in a row from which a schedule or a sensor is failing.
FAILED_TICKS = 3
# The delay from which a tick is overdue. A busy daemon can be minutes late.
OVERDUE_SECONDS = 600
# The silence from which the starter pages for a daemon. Its missed ticks need no second page.
DEAD_DAEMON_SECONDS = 180
# The number of a job's unwritten assets up to which a repair is detected. Each costs a request.
MAX_REPAIRED_ASSETS = 50
# The number of repaired failures after which a count ends. Each costs requests.
MAX_REPAIRED_RUNS = 100
# How long failures are counted again after a backfill's success, so that every job gets its turn.
RECOUNT_SECONDS = 900
AUTOMATION_TAGS = {"dagster/schedule_name", "dagster/sensor_name", "dagster/auto_materialize"}
# Something that has its own count: a job or some of its ops, an asset, a check that runs without its asset, or one partition or dimension of any of them.
DagsterJob = collections.namedtuple("DagsterJob", ["name", "ops", "location", "asset", "check", "partition", "dimension"], defaults=[None] * 7)


def graphql(api: str, query: str, timeout: float = SECONDS, **variables) -> dict:
    answer = post(api, {"query": query, "variables": variables}, timeout)
    if errors := answer.get("errors"):
        raise ValueError(errors[0]["message"])
    return answer["data"]


def dagster_tags(run: dict) -> dict:
    return {tag["key"]: tag["value"] for tag in run["tags"]}


def is_dagster_backfill(tags: dict) -> bool:
    """Declarative automation starts its regular runs as a backfill too, whenever several partitions are due."""
    return "dagster/backfill" in tags and tags.get("dagster/auto_materialize") != "true"


def dagster_job(run: dict, ops: tuple) -> DagsterJob:
    return DagsterJob(run["jobName"], ops, dagster_tags(run).get("dagster/code_location"))


def dagster_checks(run: dict) -> list:
    return [DagsterJob(check=(tuple(check["assetKey"]["path"]), check["name"])) for check in run["assetCheckSelection"] or []]


def dagster_subjects(run: dict) -> list:
    assets = [DagsterJob(asset=tuple(asset["path"])) for asset in run["assetSelection"] or []]
    return assets or dagster_checks(run) or [dagster_job(run, tuple(run["solidSelection"] or []))]


def dagster_jobs(run: dict) -> list:
    """Returns what a run's failure counts for. That is nothing if it is part of a backfill, or if Dagster retries it."""
    tags = dagster_tags(run)
    if is_dagster_backfill(tags) or tags.get("dagster/will_retry") == "true":
        return []
    scopes = [{"partition": partition} for partition in {None, tags.get("dagster/partition")}]
    scopes += [{"dimension": tag} for tag in dagster_dimensions(tags, dates=False)]
    return [subject._replace(**scope) for subject in dagster_subjects(run) for scope in scopes]


def dagster_dimensions(tags: dict, dates: bool) -> list:
    """By default, the key of a time window starts with its year."""
    return [(key, value) for key, value in tags.items() if key.startswith("dagster/partition/") and bool(re.match("[0-9]{4}-", value)) == dates]


def dagster_occasions(run: dict, job: DagsterJob) -> set:
    """Returns a run's launch and its date. Runs that share either count once, because one outage fails them all."""
    tags = dagster_tags(run)
    dates = [] if job.partition else dagster_dimensions(tags, dates=True)
    return {tags.get("dagster/backfill") or tags.get("dagster/tick") or run["id"], *dates}


def dagster_covers(run: dict, job: DagsterJob) -> bool:
    """Returns whether a run speaks for all partitions of `job`. A backfill speaks only for its own."""
    tags = dagster_tags(run)
    if job.partition:
        return tags.get("dagster/partition") == job.partition
    return not is_dagster_backfill(tags) and (not job.dimension or job.dimension in tags.items())


def dagster_resets(run: dict, job: DagsterJob) -> bool:
    """Returns whether a run's success ends the failures of `job`."""
    tags, subjects = dagster_tags(run), dagster_subjects(run)
    is_asset_retry = tags.get("dagster/is_asset_resume_retry") == "true"
    if job.asset:
        # The retry of an asset whose check has failed selects only that check.
        includes_it = is_asset_retry and any(subject.check[0] == job.asset for subject in dagster_checks(run))
    elif not job.check:
        completes_its_job = subjects == [dagster_job(run, ())] or is_asset_retry
        includes_it = completes_its_job and dagster_job(run, job.ops) == job._replace(partition=None, dimension=None)
    elif run["assetCheckSelection"] is None:
        # Without a selection of checks, a run has all checks of its assets.
        includes_it = DagsterJob(asset=job.check[0]) in subjects
    else:
        includes_it = DagsterJob(check=job.check) in dagster_checks(run)
    return dagster_covers(run, job) and (includes_it or job._replace(partition=None, dimension=None) in subjects)


def is_manual_repair(run: dict, job: str) -> bool:
    """Returns whether a run belongs to no other job than `job`, and was not started by automation."""
    return (run["jobName"] == job or run["jobName"].startswith("__ASSET_JOB")) and AUTOMATION_TAGS.isdisjoint(dagster_tags(run))


def dagster_failures(api: str, now: float) -> list:
    @functools.cache
    def cached(query: str, variables: str) -> dict:
        return graphql(api, query, **json.loads(variables))

    def ask(query: str, **variables) -> dict:
        # The assets of one run share most of their requests.
        return cached(query, json.dumps(variables))

    def newest_runs(wanted: int, pages: int, keep, **conditions) -> list:
        found, cursor = [], None
        for _ in range(pages):
            page = ask(DAGSTER_RUNS, filter=conditions, cursor=cursor, limit=PAGE)["runsOrError"]["results"]
            found += filter(keep, page)
            if len(page) < PAGE or len(found) >= wanted:
                break
            cursor = page[-1]["id"]
        return found

    def own_runs(job: DagsterJob, status: str, since: float, wanted: int, pages: int) -> list:
        scope = ("dagster/partition", job.partition) if job.partition else job.dimension
        tags = scope and [{"key": scope[0], "value": scope[1]}]

        def is_own(run: dict) -> bool:
            return run["creationTime"] > since and (dagster_resets(run, job) if status == "SUCCESS" else job in dagster_jobs(run))

        found, seen = [], set()

        def is_new(run: dict) -> bool:
            if not is_own(run):
                return False
            found.append(run)
            occasions = dagster_occasions(run, job)
            is_first = seen.isdisjoint(occasions)
            seen.update(occasions)
            return is_first

        newest_runs(wanted, pages, is_new, statuses=[status], pipelineName=job.name, tags=tags, createdAfter=since)
        return found

    def unwritten_assets(run_id: str) -> list:
        """Returns the assets that a run was to materialize and did not. There are none if only a check failed."""
        run = ask(DAGSTER_WRITTEN, run=run_id)["runOrError"]
        planned = run["assetSelection"] or (run.get("executionPlan") or {}).get("assetKeys", [])
        return [asset["path"] for asset in planned if {"assetKey": asset} not in run["assetMaterializations"]]

    def materializations(path: tuple, partition) -> list:
        asset = ask(DAGSTER_ASSET, asset={"path": path}, partitions=partition and [partition], limit=MAX_IN_A_ROW)["assetOrError"]
        return asset.get("assetMaterializations", [])

    def writers(job: DagsterJob, path: tuple, partition) -> list:
        # A run of a partition can include an asset that has none.
        events = materializations(path, partition) or [event for event in materializations(path, None) if not event["partition"]]
        return [run for event in events if (run := event["runOrError"]) and (job.partition or not event.get("partition") or dagster_covers(run, job))]

    def last_repair(job: DagsterJob, since: float) -> float:
        """Returns the time from which successful runs wrote all assets that the job's last failure left out, or `since` if that is later."""
        if not job.name or not (failed := own_runs(job, "FAILURE", FAILED_JOBS[job].newest_failed_run - 1, 1, MAX_PAGES)):
            return since
        return repair_time(job, failed[0], only_manual=False) or since

    def repair_time(job: DagsterJob, failed: dict, only_manual: bool) -> float:
        """Returns the time from which later successful runs wrote all assets that `failed` left out, or 0."""
        missing = unwritten_assets(failed["id"])
        if len(missing) > MAX_REPAIRED_ASSETS:
            return 0
        repairs = []
        for path in missing:
            successes = (run for run in writers(job, path, dagster_tags(failed).get("dagster/partition")) if run.get("status") == "SUCCESS")
            repairs.append(next((run["creationTime"] for run in successes if not only_manual or is_manual_repair(run, job.name)), 0))
            if repairs[-1] <= failed["creationTime"]:
                return 0
        return min(repairs, default=0)

    def last_write(job: DagsterJob) -> float:
        for run in writers(job, job.asset, job.partition):
            if run.get("status") == "SUCCESS" or (run.get("status") == "FAILURE" and unwritten_assets(run["id"])):
                return run["creationTime"]
        return 0

    def last_success(job: DagsterJob, since: float, pages: int) -> float:
        written = max(since, last_write(job) if job.asset else 0)
        # A run can succeed without writing its asset, so the runs are read for an asset too.
        return max((run["creationTime"] for run in own_runs(job, "SUCCESS", written, 1, pages)), default=written)

    def is_repaired_manually(job: DagsterJob, failed: dict) -> bool:
        """Only a person's repair restarts a count, or another job's regular writes would hide this one's failures."""
        return bool(job.name and repair_time(job, failed, only_manual=True))

    def is_partition_repaired(job: DagsterJob, failed: dict) -> bool:
        own = job._replace(partition=dagster_tags(failed).get("dagster/partition"), dimension=None)
        # The run may have written this asset itself, and failed for another.
        if own != job and own.asset and last_write(own) >= failed["creationTime"]:
            return True
        return own != job and (is_repaired_manually(own, failed) or last_success(own, failed["creationTime"], 1) > failed["creationTime"])

    def has_recent_backfill() -> bool:
        return bool(newest_runs(1, 1, lambda run: is_dagster_backfill(dagster_tags(run)), statuses=["SUCCESS"], updatedAfter=now - RECOUNT_SECONDS))

    def count(job: DagsterJob, state: JobState) -> int:
        if not state.has_unread_failure and not has_recent_backfill():
            # This runs at every poll, and Dagster cannot filter runs by asset.
            pages = 1 if job.asset else MAX_PAGES
            return 0 if last_success(job, last_repair(job, state.newest_failed_run), pages) > state.newest_failed_run else state.failures
        success = last_success(job, last_repair(job, 0), MAX_PAGES)
        failed = [] if success >= state.newest_failed_run else own_runs(job, "FAILURE", success, MAX_IN_A_ROW, MAX_PAGES)
        counted, failures, repaired = set(), 0, 0
        for run in failed:
            occasions = dagster_occasions(run, job)
            if occasions & counted:
                continue
            if failures == MAX_IN_A_ROW or repaired == MAX_REPAIRED_RUNS or is_repaired_manually(job, run):
                break
            if is_partition_repaired(job, run):
                repaired += 1
            else:
                failures += 1
                counted |= occasions
        return failures

    def labels(job: DagsterJob) -> dict:
        named = {"job": job.name, "asset": "/".join(job.check[0] if job.check else job.asset or []), "partition": job.dimension[1] if job.dimension else job.partition}
        return {label: value[:200] for label, value in named.items() if value}

    failed = newest_runs(PAGE, MAX_PAGES, dagster_jobs, statuses=["FAILURE"], updatedAfter=now - FAILURE_SECONDS)
    counts = count_failures_in_a_row([(job, run["creationTime"]) for run in failed for job in dagster_jobs(run)], len(failed) >= PAGE, now, count)
    return [(labels(job), failures) for job, failures in counts.items()]


def is_failing_trigger(state: dict) -> bool:
    ended = [tick["status"] for tick in state["ticks"] if tick["status"] != "STARTED"]
    return state["status"] == "RUNNING" and ended[:FAILED_TICKS] == ["FAILURE"] * FAILED_TICKS


def next_tick(trigger: dict, now: float):
    # A sensor of declarative automation has no ticks while it has nothing to evaluate.
    if trigger.get("sensorType") == "AUTO_MATERIALIZE":
        return None
    if "minIntervalSeconds" in trigger:
        return now + trigger["minIntervalSeconds"]
    return next((tick["timestamp"] for tick in trigger["futureTicks"]["results"]), None)


def count_failing_triggers(triggers: list, now: float) -> int:
    known, count = DAGSTER_STATE.get("due", {}), 0
    due = DAGSTER_STATE["due"] = {}
    for trigger in (trigger for trigger in triggers if trigger["state"]["status"] == "RUNNING"):
        newest = next((tick["timestamp"] for tick in trigger["state"]["ticks"]), 0)
        # A new tick or a new timetable changes the key.
        key = newest, *map(trigger.get, ("id", "cronSchedule", "executionTimezone", "minIntervalSeconds"))
        due[key] = known[key] if (known.get(key) or 0) > newest else next_tick(trigger, now)
        count += now - (due[key] or now) >= OVERDUE_SECONDS or is_failing_trigger(trigger["state"])
    return count


@functools.lru_cache(maxsize=1)
def dagster_triggers(api: str, minute: float) -> list:
    """Returns the series of failing schedules and sensors. Reading hundreds takes seconds, so it is done once for each `minute`."""
    try:
        # The newest tick may still be running.
        repositories = graphql(api, DAGSTER_TICKS, timeout=30, ticks=FAILED_TICKS + 1)["repositoriesOrError"]["nodes"]
        triggers = [trigger for repository in repositories for trigger in repository["schedules"] + repository["sensors"]]
        return [level("dagster.failing_triggers", count_failing_triggers(triggers, time.time()))]
    except ERRORS as error:
        print(f"poll: dagster.failing_triggers: {error}", file=sys.stderr, flush=True)
        return []


def optional(subject: str, samples) -> list:
    """Returns the samples of a generator. An error affects only these series."""
    try:
        return list(samples)
    except ERRORS as error:
        print(f"poll: {subject}: {error}", file=sys.stderr, flush=True)
        return []


def dagster_locations(api: str):
    locations = [entry["locationOrLoadError"] or {} for entry in graphql(api, DAGSTER_LOCATIONS)["workspaceOrError"]["locationEntries"]]
    yield level("dagster.broken_code_locations", sum(location.get("__typename") == "PythonError" for location in locations))


def limits_runs(data: dict) -> bool:
    """Returns whether pools limit whole runs, which claim no slots."""
    return data["instance"].get("poolConfig") == {"poolGranularity": "run"}


def needs_pool(data: dict, run: dict, pool: str) -> bool:
    """Returns whether a run stays in the queue while this pool is full."""
    return pool in (run["allPools" if limits_runs(data) else "rootConcurrencyKeys"] or [])


@functools.lru_cache(maxsize=1)
def parse_tag_limits(text: str) -> list:
    """Reads the YAML in which Dagster prints its tag limits, as one flat dictionary of strings for each."""
    rules = [re.findall(r"^ *(\w+): (['\"]?)(.*)\2$", rule, re.M) for rule in re.split(r"^- ", text, flags=re.M)[1:]]
    return [{name: value.replace("''", "'") for name, _, value in rule} for rule in rules]


def tag_limits(data: dict, run: dict) -> dict:
    """Returns the size of each tag limit that applies to a run, because Dagster does not report why a run waits."""
    text = (data["instance"].get("runQueueConfig") or {}).get("tagConcurrencyLimitsYaml")
    limits = {}
    for index, rule in enumerate(parse_tag_limits(text or "")):
        value = dagster_tags(run).get(rule.get("key"))
        if value is not None and rule.get("value", value) == value:
            limits[index, value if rule.get("applyLimitPerUniqueValue") == "true" else ""] = int(rule["limit"])
    return limits


def count_startable(data: dict, queued: list) -> int:
    """Counts how many of the `queued` runs the tag limits let start together, beside the runs in progress."""
    used = collections.Counter(name for run in data.get("running", {}).get("results", []) for name in tag_limits(data, run))
    startable = 0
    for limits in (tag_limits(data, run) for run in queued):
        if all(used[name] < size for name, size in limits.items()):
            startable += 1
            used.update(limits.keys())
    return startable


def dagster_pools(api: str, data: dict):
    """Yields the series of all pools. The slots of ended runs are not in use, so their pool does not grow."""
    pools = data["instance"]["concurrencyLimits"]
    # A slot is assigned before it is claimed, also to a step whose run was killed while it waited.
    runs = [run for pool in pools for run in pool["assignedStepRunIds"]]
    # An empty filter would match every run.
    ended = {run["id"] for run in graphql(api, DAGSTER_ENDED, runs=runs)["runsOrError"]["results"]} if runs else set()
    blocking = set()
    for pool in pools:
        name, backlog = pool["concurrencyKey"], pool["pendingStepCount"]
        active = sum(slot["runId"] not in ended for slot in pool["claimedSlots"])
        if limits_runs(data):
            active = sum(needs_pool(data, run, name) for run in data["running"]["results"])
        yield level("dagster.steps", pool["pendingStepCount"], pool=name, status="pending")
        yield level("dagster.steps", max(active, len(pool["claimedSlots"])), pool=name, status="active")
        if "results" in data["queued"]:
            # More slots do not help a run that a tag limit holds back.
            backlog += count_startable(data, [run for run in data["queued"]["results"] if needs_pool(data, run, name)])
            yield level("dagster.pool_backlog", backlog, pool=name)
        if pool["limit"] is not None:
            yield level("dagster.open_slots", max(0, pool["limit"] - active), pool=name)
        if backlog or pool["assignedStepCount"] >= (pool["limit"] or 0):
            blocking.update(pool["assignedStepRunIds"])
    yield level("dagster.ended_runs_with_slots", len(ended & blocking))


def dagster_limits(data: dict) -> tuple:
    """Returns the runs that occupy each limit with their start times, and the creation times of what waits for it.

    The limit `None` holds back the runs that no full pool or tag limit explains. A limit of zero holds work back on purpose.
    """
    pools = {pool["concurrencyKey"]: pool for pool in data["instance"]["concurrencyLimits"]}
    holders, waits = collections.defaultdict(list), collections.defaultdict(list)

    def pool_limits(run: dict) -> dict:
        return {name: pool["limit"] for name, pool in pools.items() if pool["limit"] is not None and needs_pool(data, run, name)}

    for name, pool in pools.items():
        for step in pool["pendingSteps"]:
            if step["assignedTimestamp"]:
                holders[name].append((step["runId"], step["assignedTimestamp"]))
            elif pool["limit"] != 0:
                waits[name].append(step["enqueuedTimestamp"])
    for run in data["running"]["results"]:
        # A run that is still starting has no steps, but Dagster reserves slots for its first ones.
        holds_pools = limits_runs(data) or run.get("startTime") is None
        for name in (None, *tag_limits(data, run), *(pool_limits(run) if holds_pools else ())):
            holders[name].append((run["id"], run.get("startTime") or 0))
    for run in data["queued"]["results"]:
        sizes = pool_limits(run) | tag_limits(data, run)
        if 0 not in sizes.values():
            for name in [name for name, size in sizes.items() if len(holders.get(name, ())) >= size] or [None]:
                waits[name].append(run["creationTime"])
    return holders, waits


def dagster_progress(api: str, data: dict, now: float):
    """Yields for how long work has waited for a limit under which nothing started, and a run logged nothing."""
    pools = data["instance"]["concurrencyLimits"]
    steps = [step for pool in pools for step in pool["pendingSteps"]]
    # A run that only waits for a slot has nothing to log.
    only_waits = {step["runId"] for step in steps} - {step["runId"] for step in steps if step["assignedTimestamp"]}
    known = DAGSTER_STATE.get("logs", {})
    running = [run for run in data["running"]["results"] if run["id"] not in only_waits]
    logs = DAGSTER_STATE["logs"] = {run["id"]: known.get(run["id"], {"time": run["updateTime"], "cursor": None}) for run in running}
    busy_at = DAGSTER_STATE["busy_at"] = now if logs else DAGSTER_STATE.get("busy_at", DAGSTER_STATE["started_at"])
    holders, waits = dagster_limits(data)
    # Each limit has its own clock, because other runs continue while a lost run blocks one. Until the previous poll, the work
    # of a new clock waited for something else.
    clocks = {name: max(min(times), DAGSTER_STATE.get("polled_at", 0)) for name, times in waits.items()}
    # A large backfill pushes waiting runs out of the list.
    is_truncated = data["queued"]["count"] > len(data["queued"]["results"])
    clocks |= {name: since for name, since in DAGSTER_STATE.get("clocks", {}).items() if name in waits or (is_truncated and name in holders)}
    DAGSTER_STATE.update(clocks=clocks, polled_at=now)
    stalls = []
    for name in clocks:
        clocks[name] = max([clocks[name], *(start for _, start in holders[name])])
        active_at, quietest = min(((logs[run]["time"], run) for run, _ in holders[name] if run in logs), default=(busy_at, ""))
        stalls.append((max(clocks[name], active_at), quietest))
    since, run = min(stalls, default=(now, ""))
    if position := logs.get(run):
        page = graphql(api, DAGSTER_EVENTS, id=run, after=position["cursor"])["runOrError"]["eventConnection"]
        position["cursor"] = page["cursor"]
        position["time"] = max([position["time"], *(float(event.get("timestamp", 0)) / 1000 for event in page["events"])])
        since = now if page["hasMore"] else max(since, position["time"])
    yield level("dagster.stalled_seconds", max(0, int(now - since)))


def dagster(api: str, since: float, now: float) -> list:
    """Runs that wait, that run, that failed; the steps, backlog and free slots of each pool; and how old each daemon's last sign of life is."""
    data = graphql(api, DAGSTER, since=UNREAD_SINCE.setdefault(None, since), now=now)
    daemons = data["instance"]["daemonHealth"]["allDaemonStatuses"]
    # Without a heartbeat, a daemon is silent since polling started.
    started_at = DAGSTER_STATE.setdefault("started_at", since)
    silences = {daemon["daemonType"]: max(0, int(now - (daemon["lastHeartbeatTime"] or started_at))) for daemon in daemons if daemon["required"]}
    if max(silences.values(), default=0) >= DEAD_DAEMON_SECONDS:
        DAGSTER_STATE.pop("due", None)
    # If `runsOrError` is an error, it has no count. Only that series is missing, and a later poll counts the runs that failed.
    if missing := [runs for runs in ("queued", "started", "failed") if "count" not in data[runs]]:
        print(f"poll: Dagster returned no count of {' or '.join(missing)} runs", file=sys.stderr, flush=True)
    return [
        *(level("dagster.runs", data[status]["count"], status=status) for status in ("queued", "started") if status not in missing),
        *([] if "failed" in missing else [rise("dagster.runs_failed", data["failed"]["count"])]),
        *failure_levels("dagster", lambda: dagster_failures(api, now)),
        *optional("Dagster's workspace", dagster_locations(api)),
        *dagster_triggers(api, now // 60),
        *optional("Dagster's pools", dagster_pools(api, data)),
        *optional("dagster.stalled_seconds", dagster_progress(api, data, now)),
        *(level("dagster.daemon_silent_seconds", seconds, daemon=daemon) for daemon, seconds in silences.items()),
    ]


ENGINES = {engine.__name__: engine for engine in (prefect, dagster)}


def utc(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{int(seconds * 1000) % 1000:03}Z"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("api", help="where the engine answers")
    parser.add_argument("--to", required=True, metavar="URL", help="quorate's relay, or one replica; a token may stand in QUORATE_TOKEN")
    parser.add_argument("--source", help="the source's name [default: the engine's]")
    asked = parser.parse_args()
    headers = {"Content-Type": "application/json"}
    if token := os.environ.get("QUORATE_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
    since, due = time.time(), time.monotonic()
    while True:
        # By the clock and not after the last answer, so that the period does not drift; what was missed is not made up for.
        due = max(due + SECONDS, time.monotonic())
        time.sleep(max(0, due - time.monotonic()))
        now = time.time()
        try:
            samples = ENGINES[asked.engine](asked.api.rstrip("/"), since, now)
            # A slow poll would be too late for the window in which it began.
            at = {"at_ms": int(time.time() * 1000)}
            told = {"source": asked.source or asked.engine, "samples": [sample | at for sample in samples]}
            call(f"{asked.to.rstrip('/')}/v1/samples", told, headers)
            # What was not told is told with the next samples.
            since = now
            for sample in samples:
                if sample["kind"] == "increase":
                    UNREAD_SINCE.pop(sample["attributes"].get("work_pool"), None)
        except ERRORS as error:
            print(f"poll: {error}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
