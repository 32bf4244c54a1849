"""Loads four replicas with operator requests and telemetry, kills them, and restarts each one alone."""

import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from measure import Run, require, require_rejected
from relay_queue import post_all
from rig import ALLOCATOR, REPLICAS, fetch, replica_arguments

OPERATORS, TARGETS, SERIES = 4, 10, 500
# Short windows produce many blocks, and the shortest checkpoint interval produces an early checkpoint.
POLICY = """
cycle = { window = "200ms", checkpoint_interval = 128 }

[[target]]
id = "pool/{name}"
pool = { initial = 1, min = 1, max = 10, max_step = 2 }
cooldown = "1m"
plans_per_hour = 6
"""


def stop_targets(run: Run, operator: int) -> list[str]:
    """Stops each target in turn, and returns the digests of the acknowledged requests."""
    command = ["--output=jsonl", "stop", *run.access(operator)]
    # Each operator uses other counters, so that no two requests have the same digest.
    flags = ([f"--target=pool/{n}", f"--counter={operator * TARGETS + n + 1}"] for n in range(TARGETS))
    return [json.loads(run.run(*command, *request))["digest"] for request in flags]


def post_telemetry(run: Run, ended: threading.Event) -> None:
    while not ended.wait(0.1):
        gauge = {"kind": "gauge", "at_ms": int(time.time() * 1000)}
        samples = [gauge | {"name": f"series_{n}", "value": n} for n in range(SERIES)]
        body = json.dumps({"source": "engine", "samples": samples}).encode()
        for name in REPLICAS:
            post_all(run.addresses[name], [body])


def read_stops(run: Run, name: str) -> list[tuple[str, str, int]]:
    targets = json.loads(fetch(f"{run.url(name)}/v1/status") or "{}").get("targets", [])
    return sorted(
        (t["target"], stop["operator"], stop["counter"]) for t in targets for stop in t["stopped_by"]
    )


def check_logs(logs: list[list[str]], acknowledged: list[list[str]]) -> None:
    require(all(log == logs[0] for log in logs), "the replicas committed different sequences of requests")
    total = sum(map(len, acknowledged))
    require(len(logs[0]) == total, f"{len(logs[0])} requests were committed and {total} acknowledged")
    for digests in acknowledged:
        require([d for d in logs[0] if d in digests] == digests, "a request is lost, repeated or reordered")


def check_checkpoints(checkpoints: set[tuple[int, str]]) -> None:
    require(len(checkpoints) == len(dict(checkpoints)), f"states differ at one height: {sorted(checkpoints)}")


def run_workload(run: Run) -> dict[str, bytes]:
    pools = ", ".join(f'{{ name = "{pool}" }}' for pool in range(TARGETS))
    (run.directory / "policy.toml").write_text(f"{POLICY}each = [{pools}]\n")
    run.run("init", "--dir=data", "--policy=policy.toml", f"--base-port={run.base_port}", "--one-agent")
    for name in REPLICAS:
        run.launch(name, "--output=jsonl", *replica_arguments(name), **ALLOCATOR)
    for name in REPLICAS:
        run.wait_for_readyz(name)

    def has_caught_up(name: str) -> bool:
        requests = len(list(run.events(name, "operator_request")))
        return requests >= OPERATORS * TARGETS and any(run.events(name, "checkpoint"))

    started, ended = time.monotonic(), threading.Event()
    with ThreadPoolExecutor(OPERATORS + 1) as pool:
        telemetry = pool.submit(post_telemetry, run, ended)
        try:
            acknowledged = list(pool.map(lambda operator: stop_targets(run, operator), range(OPERATORS)))
            run.wait_until(lambda: all(map(has_caught_up, REPLICAS)), "all requests and a checkpoint", 30)
        finally:
            ended.set()
        telemetry.result()
    stops = {name: read_stops(run, name) for name in REPLICAS}
    run.seconds = time.monotonic() - started
    for name in REPLICAS:
        run.reap(name, signal.SIGKILL)

    logs = [[event["digest"] for event in run.events(name, "operator_request")] for name in REPLICAS]
    checkpoints = {(e["height"], e["state"]) for name in REPLICAS for e in run.events(name, "checkpoint")}
    check_logs(logs, acknowledged)
    check_checkpoints(checkpoints)
    log = logs[0]
    require_rejected("diverging replicas", lambda: check_logs([log, log[::-1]], acknowledged))
    require_rejected("a lost request", lambda: check_logs([log[1:]], acknowledged))
    require_rejected("a repeated request", lambda: check_logs([[*log, log[0]]], acknowledged))
    require_rejected("reordered requests", lambda: check_logs([log[::-1]], acknowledged))
    require_rejected(
        "a diverging state", lambda: check_checkpoints({*checkpoints, (min(checkpoints)[0], "")})
    )
    for name in REPLICAS:
        require(len(stops[name]) == len(log), f"{name} shows {len(stops[name])} of {len(log)} stops")
        require(stops[name] == stops["r0"], f"{name} and r0 show different stops")
        check_restart(run, name, stops[name])
    return {name: json.dumps(stops[name]).encode() for name in REPLICAS}


def check_restart(run: Run, name: str, stops: list[tuple[str, str, int]]) -> None:
    """Restarts a replica without its peers, so that its state can come only from its own journal."""
    run.is_traced = False
    run.launch(f"{name}-restarted", *replica_arguments(name))
    run.wait_until(lambda: read_stops(run, name) == stops, f"{name} to recover its stops", 15)
    run.stop(f"{name}-restarted", signal.SIGKILL)
