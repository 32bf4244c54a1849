"""The incidents of the lab. Each makes one, waits for what quorate does, checks it by Airflow's API, and returns lines for the
summary; the first line of its documentation says what happens.
"""

import json
import os
import signal
import sys
import time

from dags.warehouse import TRIALS
from lab import HERE, LabError, say
from warehouse_runs import is_damaged, set_pool, start_run, until_green

SLOTS = 3
TASKS = 60
SECONDS_EACH = 8
FAILING_RUNS = 3


def backlog(run) -> list:
    """A burst of tasks meets a pool of three slots.

    The pool gets more, the burst is worked off, and a minute later the pool is as it was.
    """
    pool = "/api/v2/pools/extract_pool"
    burst = "/api/v2/dags/burst_fanout/dagRuns"
    run.lab.call("POST", "/api/v2/pools", {"name": "extract_pool", "slots": SLOTS,
                                           "description": "for the lab", "include_deferred": False})
    agent = run.start_agent("airflow/extract_pool", "--airflow-pool", "extract_pool")

    def waiting() -> int:
        """Tasks of the burst that have not begun."""
        asked = "&".join(f"state={state}" for state in ("scheduled", "queued", "no_status"))
        return run.lab.call("GET", f"{burst}/~/taskInstances?{asked}&pool=extract_pool&limit=1")["total_entries"]

    def watch(what: str, done) -> float:
        """Waits, and says every ten seconds how the pool is; returns the seconds since the burst."""
        said = 0.0

        def look() -> bool:
            nonlocal said
            now = run.lab.call("GET", pool)
            if time.monotonic() - said >= 10:
                said = time.monotonic()
                print(f"   {run.since():5.0f} s: {now['slots']} slots, {now['running_slots']} running, "
                      f"{now['queued_slots'] + now['scheduled_slots']} waiting", flush=True)
            return done(now)

        run.until(what, look, 900)
        return run.since()

    say(f"{TASKS} tasks of {SECONDS_EACH} s at once into {SLOTS} slots")
    run.begin()
    run.lab.call("POST", burst, {"logical_date": None, "dag_run_id": "incident",
                                 "conf": {"n": TASKS, "seconds": SECONDS_EACH}})
    seen = watch("the backlog is there", lambda now: now["scheduled_slots"] > 20)
    changed = watch("the pool has more slots", lambda now: now["slots"] > SLOTS)
    left = waiting()
    plan = agent.plan(1, "extract-backlog")
    drained = watch("the backlog is drained", lambda now: now["scheduled_slots"] == 0 and now["queued_slots"] == 0
                    and waiting() == 0)
    say("drained; waiting until the quiet gives the pool its old slots back")
    back = watch("the pool has its old slots", lambda now: now["slots"] == SLOTS)
    second = agent.plan(2, "extract-quiet")
    rate = 60 * left / (drained - changed)
    return [
        f"{seen:5.0f}  more than 20 tasks wait",
        f"{changed:5.0f}  the pool has {plan['desired']['slots']} slots by plan {plan['seq']}, "
        f"certified for a pool of {plan['preconditions']['state']['slots']}; {left} tasks wait",
        f"{drained:5.0f}  nothing waits any more: {rate:.0f} tasks a minute",
        f"{back:5.0f}  the pool has {second['desired']['slots']} slots again by plan {second['seq']}",
    ]


def retries(run) -> list:
    """A source breaks for a moment, and runs fail that nobody starts again.

    Their tasks run again once it works. One more that fails right after it, while the policy rests, does when the rest is over.
    """
    ingest = "/api/v2/dags/flaky_ingest"
    tasks = f"{ingest}/dagRuns/~/taskInstances?limit=1&state="
    agent = run.start_agent("airflow/flaky_ingest/failed_tasks", "--airflow-failed-tasks", "flaky_ingest")

    def start(name: str) -> None:
        run.lab.call("POST", f"{ingest}/dagRuns", {"logical_date": None, "dag_run_id": name})

    def count(state: str) -> int:
        return run.lab.call("GET", tasks + state)["total_entries"]

    break_source(run, True)
    run.begin()
    for number in range(FAILING_RUNS):
        start(f"broken__{number}")
    run.until("all runs failed", lambda: count("failed") == FAILING_RUNS)
    failed = run.since()
    say("the source works again; waiting until a plan lets the failed tasks run again")
    break_source(run, False)
    run.until("no task is failed any more", lambda: count("failed") == 0)
    cleared = run.since()
    plan = agent.plan(1, "ingest-failed")
    run.until("all runs succeeded", lambda: count("success") == 2 * FAILING_RUNS)
    succeeded = run.since()

    say("one more run fails, while the policy rests; nothing fails after it")
    break_source(run, True)
    start("broken__late")
    run.until("the late run failed", lambda: count("failed") == 1)
    late = run.since()
    break_source(run, False)
    run.until("no task is failed any more", lambda: count("failed") == 0)
    again = run.since()
    second = agent.plan(2, "ingest-failed")
    run.until("the late run succeeded", lambda: count("success") == 2 * FAILING_RUNS + 2)
    return [
        f"{failed:5.0f}  {FAILING_RUNS} tasks have failed",
        f"{cleared:5.0f}  none is failed any more by plan {plan['seq']}, of at most {plan['limits']['most']}",
        f"{succeeded:5.0f}  all {FAILING_RUNS} runs succeeded",
        f"{late:5.0f}  one more task has failed",
        f"{again:5.0f}  it is not failed any more by plan {second['seq']}, "
        f"{(second['issued_at'] - plan['issued_at']) / 1000:.0f} s after the first",
    ]


def failing(run) -> list:
    """A DAG that runs every 15 s fails each time.

    It is paused. Somebody resumes it by hand, and it is paused again. When nothing has failed for a while it runs again, and by
    then its source is mended.
    """
    feed = "/api/v2/dags/price_feed"

    def pause(is_paused: bool) -> None:
        run.lab.call("PATCH", f"{feed}?update_mask=is_paused", {"is_paused": is_paused})

    def is_paused() -> bool:
        return run.lab.call("GET", feed)["is_paused"]

    def count(*states: str) -> int:
        asked = "&".join(f"state={state}" for state in states)
        return run.lab.call("GET", f"{feed}/dagRuns?limit=1&{asked}")["total_entries"]

    break_source(run, True)
    pause(False)
    agent = run.start_agent("airflow/price_feed", "--airflow-dag", "price_feed")
    run.begin()
    run.until("a run failed", lambda: count("failed") > 0)
    first = run.since()
    run.until("the DAG is paused", is_paused)
    paused = run.since()
    plan = agent.plan(1, "feed-keeps-failing")
    say("somebody resumes it by hand, with the source still broken")
    pause(False)
    run.until("the agent has seen it", lambda: agent.events("moved"))
    moved = run.since()
    run.until("the DAG is paused again", is_paused)
    again = run.since()
    # The second receipt told that it was moved.
    second = agent.plan(3, "feed-keeps-failing")
    run.until("no run is under way", lambda: count("queued", "running") == 0)
    failures = count("failed")
    say("the source works again; waiting until the DAG may try again")
    break_source(run, False)
    run.until("the DAG runs again", lambda: not is_paused())
    resumed = run.since()
    third = agent.plan(4, "feed-tries-again")
    run.until("a run succeeded", lambda: count("success") > 0)
    succeeded = run.since()
    if count("failed") != failures:
        raise LabError("a run failed while the DAG was paused")
    pause(True)
    return [
        f"{first:5.0f}  the first run has failed",
        f"{paused:5.0f}  the DAG is paused by plan {plan['seq']}",
        f"{moved:5.0f}  the quorum knows that somebody has resumed it by hand",
        f"{again:5.0f}  it goes on failing and is paused by plan {second['seq']}, after {failures} failed runs",
        f"{resumed:5.0f}  it is resumed by plan {third['seq']}; no run failed meanwhile",
        f"{succeeded:5.0f}  a run has succeeded",
    ]


def killed(run) -> list:
    """A task is killed in every run, as when it runs out of memory.

    Its process exports no `ti.finish`. The scheduler reports the failed runs, and a policy pauses the DAG.
    """
    dag, target = "/api/v2/dags/out_of_memory", "airflow/dag/out_of_memory"
    agent = run.start_agent(target, "--airflow-dag", "out_of_memory")

    def failed_runs() -> int:
        return run.lab.call("GET", f"{dag}/dagRuns?limit=1&state=failed")["total_entries"]

    run.begin()
    for number in range(FAILING_RUNS):
        run.lab.call("POST", f"{dag}/dagRuns", {"logical_date": None, "dag_run_id": f"killed__{number}"})
    run.until("all runs failed", lambda: failed_runs() == FAILING_RUNS)
    failed = run.since()
    run.until("the DAG is paused", lambda: run.lab.call("GET", dag)["is_paused"])
    paused = run.since()
    plan = agent.plan(1, f"keeps-failing@{target}")
    return [
        f"{failed:5.0f}  {FAILING_RUNS} runs have failed because their task was killed",
        f"{paused:5.0f}  the DAG is paused by plan {plan['seq']}",
    ]


def silent(run) -> list:
    """The scheduler hangs: it is there, and does nothing.

    People are told; nothing is changed. What they are told ends when it goes on.
    """
    run.begin()
    run.lab.children.signal("scheduler", signal.SIGSTOP)
    try:
        told = until_told(run, "scheduler-silent")
        found = run.since()
        health = run.lab.call("GET", "/api/v2/monitor/health")["scheduler"]["status"]
    finally:
        run.lab.children.signal("scheduler", signal.SIGCONT)
    say("the scheduler goes on")
    went_on = run.since()
    run.until("nothing is found any more", lambda: not run.found("scheduler-silent"))
    return [
        f"{found:5.0f}  {told}; Airflow's own health says {health}",
        f"{went_on:5.0f}  the scheduler goes on",
        f"{run.since():5.0f}  nothing is found any more",
    ]


def locked(run) -> list:
    """The scheduler hangs on a database lock, while its exporter keeps sending the heartbeat counter.

    `inactive` finds that the counter no longer rises; `absent` finds nothing. The finding clears when the lock is released.
    """
    # The scheduler updates its row in `job` for each heartbeat.
    with run.lab.write_lock("job"):
        run.begin()
        finding = until_told(run, "scheduler-silent")
        found = run.since()
        if run.found("scheduler-not-exporting"):
            raise LabError("the scheduler's exporter stopped too, so the incident did not test a stuck counter")
    say("the lock is released")
    released = run.since()
    run.until("the finding has cleared", lambda: not run.found("scheduler-silent"))
    return [
        f"{found:5.0f}  {finding}; the heartbeat counter still arrives",
        f"{released:5.0f}  the lock is released",
        f"{run.since():5.0f}  the finding has cleared",
    ]


def broken(run) -> list:
    """Somebody deploys a DAG file that cannot be read.

    People are told, and Airflow says which file it is. What they are told ends when the file is gone.
    """
    file = run.lab.dags / "half_done.py"
    run.begin()
    file.write_text("from airflow.sdk import DAG\n\nwith DAG('half_done'\n")
    told = until_told(run, "dag-file-broken")
    found = run.since()
    errors = run.lab.call("GET", "/api/v2/importErrors")["import_errors"]
    file.unlink()
    say("the file is gone again")
    gone = run.since()
    run.until("nothing is found any more", lambda: not run.found("dag-file-broken"))
    return [
        f"{found:5.0f}  {told}; Airflow names {', '.join(error['filename'] for error in errors)}",
        f"{gone:5.0f}  the file is gone",
        f"{run.since():5.0f}  nothing is found any more",
    ]


def races(run) -> list:
    """Two runs each take a piece from a stock of 100 at the same time. Both are green, and 99 are left.

    Their pool gets one slot instead of eight, and the same two runs leave 98.
    """
    set_pool(run.lab, "stock_writers", 8)
    agent = run.start_agent("airflow/stock_writers", "--airflow-pool", "stock_writers")

    def take_two(expect_damage: bool) -> str:
        slots = run.lab.call("GET", "/api/v2/pools/stock_writers")["slots"]
        damaged = is_damaged(run.lab, "stock")
        told = f"slots: {slots}; all tasks are green, and 100 - 1 - 1 = {run.lab.sql('SELECT min(pieces) FROM stock')}"
        if damaged != expect_damage:
            raise LabError(told)
        say(told)
        return f"{run.since():5.0f}  {told}"

    run.begin()
    wrong = take_two(expect_damage=True)
    plan = agent.plan(1, "stock-race")
    changed = f"{run.since():5.0f}  the pool has {plan['desired']['slots']} slot by plan {plan['seq']}"
    right = take_two(expect_damage=False)
    print(run.quorate_says("hazards", "--in", run.lab.lineage), flush=True)
    # The relay's queue holds the clients' own bytes.
    for file in [*run.cluster.rglob("*"), run.folder / "run/logs/quorate-dev.log"]:
        if file.is_file() and file.suffix not in (".relay", ".new") and b"seen.pieces" in file.read_bytes():
            raise LabError(f"{file} holds SQL")
    return [wrong, changed, right]


def circle(run) -> list:
    """Two sensors fill a pool and wait for a workflow whose first task needs a slot of it.

    The pool gets a slot more, and all of them succeed.
    """
    pool, day = "/api/v2/pools/shared", "2026-01-01T00:00:00Z"
    set_pool(run.lab, "shared", 2)
    agent = run.start_agent("airflow/shared", "--airflow-pool", "shared")
    poll = [sys.executable, HERE.parent / "engines/airflow_pools.py", run.lab.url, "--namespace", "lab", "--to", run.lab.otlp]
    run.programs.start("pools", poll, env=os.environ | {"ENGINE_LOGIN": f"{run.lab.user}:{run.lab.password}", "no_proxy": "127.0.0.1"})
    waiting = start_run(run.lab, "needs_prices", day)
    run.until("the sensors fill the pool", lambda: run.lab.call("GET", pool)["running_slots"] == 2)
    run.begin()
    awaited = start_run(run.lab, "prices", day)
    plan = agent.plan(1, "waiting-circle")
    changed = run.since()
    until_green(run.lab, [awaited, waiting])
    return [
        f"{changed:5.0f}  the pool has {plan['desired']['slots']} slots by plan {plan['seq']}",
        f"{run.since():5.0f}  both workflows have succeeded",
    ]


def trials(run) -> list:
    """Small workflows run at once, half of them written to be harmless, and their tables say which ones did damage.

    `quorate hazards` must find every damaged table, and at most one other.
    """
    set_pool(run.lab, "stock_writers", 8)
    run.lab.lineage.unlink(missing_ok=True)
    run.begin()
    damaged = set()
    for table in TRIALS:
        damaged |= {table} if is_damaged(run.lab, table) else set()
        print(f"   {table}: {'damaged' if table in damaged else 'right'}", flush=True)
    lines = run.quorate_says("-o", "jsonl", "hazards", "--in", run.lab.lineage).splitlines()
    found = {json.loads(line)["dataset"]["name"].rpartition(".")[2] for line in lines[:-1]}
    told = (f"{len(found & damaged)} of {len(damaged)} damaged tables are found; "
            f"false alarms among {len(TRIALS) - len(damaged)} others: {', '.join(sorted(found - damaged)) or 'none'}")
    if damaged - found or len(found - damaged) > 1:
        raise LabError(f"{told}; missed: {', '.join(sorted(damaged - found)) or 'none'}")
    return [f"{run.since():5.0f}  {told}"]


INCIDENTS = {incident.__name__: incident for incident in (backlog, retries, failing, killed, silent, locked, broken, races, circle, trials)}


def break_source(run, is_broken: bool) -> None:
    """Whether the tasks of `flaky_ingest` and `price_feed` fail."""
    variable = {"key": "source_is_broken", "value": "yes" if is_broken else "no"}
    status, _, _ = run.lab.request("PATCH", "/api/v2/variables/source_is_broken?update_mask=value", variable)
    if status == 404:
        run.lab.call("POST", "/api/v2/variables", variable)


def until_told(run, policy: str) -> str:
    """Waits until the replicas agree on what a policy found, in `quorate status` and in the metrics; returns it."""
    run.until(f"{policy} finds something", lambda: run.found(policy))
    told = run.until("all replicas say the same", lambda: next(
        (line for line in run.found(policy) if " (only " not in line), None))
    alert = run.until("a metric says so", lambda: run.alerts(policy))[0]
    print(f"   {told}\n   {alert}", flush=True)
    return told
