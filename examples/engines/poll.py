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
import http.client
import json
import os
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

SECONDS = 10
# After this many pools in a row without a response, the engine counts as down.
MAX_TIMEOUTS = 3
# For each Prefect pool that a poll skipped, the time from which its failed runs are not yet reported. Dagster's key is None.
UNREAD_SINCE = {}
# What a failed request or an unexpected response raises.
ERRORS = (OSError, http.client.HTTPException, ValueError, KeyError, TypeError, AttributeError)


def post(url: str, body) -> dict:
    headers = {"Content-Type": "application/json"}
    if token := os.environ.get("ENGINE_TOKEN"):
        headers["Authorization"] = f"Bearer {token}"
        if url.endswith("/graphql"):
            headers["Dagster-Cloud-Api-Token"] = token
    elif login := os.environ.get("ENGINE_LOGIN"):
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    return call(url, body, headers)


def call(url: str, body, headers: dict) -> dict:
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=SECONDS) as answer:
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


def prefect(api: str, since: float, now: float) -> list:
    """For each work pool: runs by state, free slots, runs that ended, and workers that are there."""
    samples, timeouts = [], 0
    for name, limit in {pool.get("name"): pool.get("concurrency_limit") for pool in pages(f"{api}/work_pools/filter")}.items():
        try:
            samples += prefect_pool(api, name, limit, min(since, UNREAD_SINCE.get(name, since)), now)
            timeouts = 0
        except ERRORS as error:
            # Only this pool's series are missing. Its failed runs are counted by a later poll.
            UNREAD_SINCE.setdefault(name, since)
            timeouts = timeouts + 1 if isinstance(error, OSError) and not isinstance(error, urllib.error.HTTPError) else 0
            if timeouts == MAX_TIMEOUTS:
                raise
            print(f"poll: work pool {name!r}: {error}", file=sys.stderr, flush=True)
    return samples


def prefect_pool(api: str, name: str, limit: int | None, since: float, now: float) -> list:
    def count(**flow_runs) -> int:
        asked = {"work_pools": {"name": {"any_": [name]}}, "flow_runs": flow_runs}
        return int(post(f"{api}/flow_runs/count", asked))

    ended = {"after_": utc(since), "before_": utc(now)}
    failed = count(state={"type": {"any_": ["FAILED", "CRASHED"]}}, end_time=ended)
    completed = count(state={"type": {"any_": ["COMPLETED"]}}, end_time=ended)
    runs = {state: count(state={"name": {"any_": [state]}}) for state in ("Late", "Pending", "Running")}
    # Prefect counts runs against the limit by the type of their state, which has more names than these two.
    open_slots = [] if limit is None else [max(0, limit - count(state={"type": {"any_": ["PENDING", "RUNNING"]}}))]
    workers = pages(f"{api}/work_pools/{urllib.parse.quote(name, safe='')}/workers/filter")
    return [
        *(level("prefect.flow_runs", number, work_pool=name, state=state) for state, number in runs.items()),
        *(level("prefect.open_slots", number, work_pool=name) for number in open_slots),
        rise("prefect.flow_runs_failed", failed, work_pool=name),
        rise("prefect.flow_runs_completed", completed, work_pool=name),
        level("prefect.workers_online", sum(worker["status"] == "ONLINE" for worker in workers), work_pool=name),
    ]


DAGSTER = """
query ($since: Float!, $now: Float!) {
  queued: runsOrError(filter: {statuses: [QUEUED]}, limit: 1000) { ... on Runs { count results { rootConcurrencyKeys } } }
  started: runsOrError(filter: {statuses: [STARTING, STARTED]}) { ... on Runs { count } }
  failed: runsOrError(filter: {statuses: [FAILURE], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  succeeded: runsOrError(filter: {statuses: [SUCCESS], updatedAfter: $since, updatedBefore: $now}) { ... on Runs { count } }
  instance {
    concurrencyLimits { concurrencyKey limit activeSlotCount pendingStepCount }
    daemonHealth { allDaemonStatuses { daemonType required lastHeartbeatTime } }
  }
}
"""


def dagster(api: str, since: float, now: float) -> list:
    """Runs that wait, that run, that ended; the steps, backlog and free slots of each pool; and how old each daemon's last sign of life is."""
    since = UNREAD_SINCE.setdefault(None, since)
    answer = post(api, {"query": DAGSTER, "variables": {"since": since, "now": now}})
    if errors := answer.get("errors"):
        raise ValueError(errors[0]["message"])
    data = answer["data"]
    daemons = data["instance"]["daemonHealth"]["allDaemonStatuses"]
    pools = data["instance"]["concurrencyLimits"]
    # If `runsOrError` is an error, it has no count. Only that series is missing, and a later poll counts the runs that ended.
    if missing := [runs for runs in ("queued", "started", "failed", "succeeded") if "count" not in data[runs]]:
        print(f"poll: Dagster returned no count of {' or '.join(missing)} runs", file=sys.stderr, flush=True)
    ended = () if {"failed", "succeeded"} & set(missing) else ("failed", "succeeded")
    # A run stays in the queue while a pool of its first steps is full, so it is part of that pool's backlog.
    queued = collections.Counter(key for run in data["queued"].get("results", []) for key in run["rootConcurrencyKeys"] or [])
    return [
        *(level("dagster.runs", data[status]["count"], status=status) for status in ("queued", "started") if status not in missing),
        *(rise(f"dagster.runs_{outcome}", data[outcome]["count"]) for outcome in ended),
        *(level("dagster.pool_backlog", pool["pendingStepCount"] + queued[pool["concurrencyKey"]], pool=pool["concurrencyKey"])
          for pool in pools if "queued" not in missing),
        *(level("dagster.open_slots", max(0, pool["limit"] - pool["activeSlotCount"]), pool=pool["concurrencyKey"])
          for pool in pools if pool["limit"] is not None),
        *(level("dagster.steps", pool[count], pool=pool["concurrencyKey"], status=status) for pool in pools
          for status, count in (("pending", "pendingStepCount"), ("active", "activeSlotCount"))),
        *(level("dagster.daemon_silent_seconds", int(now - daemon["lastHeartbeatTime"]), daemon=daemon["daemonType"])
          for daemon in daemons if daemon["required"] and daemon["lastHeartbeatTime"]),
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
