"""Changes a real Airflow at random, and compares the reader's records with Airflow's database.

Two readers follow the same Airflow. One keeps the default refresh interval, so it only notices a deleted run
by reading a pipeline again. The other has an interval of a few seconds. The checks are:

1. When a pipeline's status gets worse, the reader's records of it equal the database.
2. One refresh interval after the last change, the records of every pipeline equal the database.
3. `quorate scan` changes no DAG and no run.

The reader leaves out runs that no verdict depends on. Its records *equal* the database if each of its runs is
stored with the same values, it has the runs that `needed_runs` lists, and its runs get the same verdict as
all stored runs.

The seed fixes the random choices, but not the scheduler's timing. The scheduler is suspended during a
comparison, and a comparison only counts if the database was the same before and after it.
"""

import argparse
import collections
import contextlib
import dataclasses
import json
import random
import signal
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import history
import programs
from airflow_lab import VERSIONS, ApiError, Behaviour, Dag, Lab, log, open_lab
from rig import RigError, require

Record = dict[str, Any]

REFRESH_SECONDS = 4
STEPS_BETWEEN_REFRESH_CHECKS = 12
# The rule needs the last 20 automatic successes, and the end of the one before them.
SUCCESSES_NEEDED = 21
PAGE_SIZE = 100
SEVERITY = {"well": 0, "manual": 0, "ignored": 0, "unknown": 1, "warning": 2, "page": 3}
# The allowance is longer than a suspension of the scheduler, so that a suspension alone makes no DAG late.
TAGS = ("quorate:min_allowance=15s", "quorate:min_period=5s")
DAY, HOUR = timedelta(days=1), timedelta(hours=1)

DAGS = [
    Dag("frequent", 5, tags=TAGS),
    Dag("producer", 20, "succeed", tags=TAGS, produces="orders", triggers="child", max_active_runs=3),
    Dag("serial", 15, "succeed", tags=TAGS, max_active_runs=1),
    Dag("consumer", None, "succeed", tags=TAGS, consumes="orders"),
    Dag("child", None, "succeed", tags=TAGS),
    Dag("limited", 30, "succeed", tags=TAGS, failure_limit=2),
    Dag("by_hand", None, "succeed", tags=TAGS),
    # These two start with a history, and are resumed once they have it.
    Dag("hourly", "0 * * * *", "succeed", tags=TAGS, is_paused=True),
    Dag("daily", "0 0 * * *", "succeed", tags=TAGS, is_paused=True),
]
# Their `max_active_runs` keeps hung tasks from taking every slot of the executor.
MAY_HANG = ("producer", "serial")


def milliseconds(column: str) -> str:
    return f"floor(extract(epoch FROM {column}) * 1000)::bigint"


def snapshot_query(lab: Lab) -> str:
    """Returns a query for what the reader should hold, with one row for each DAG."""
    if lab.is_airflow_2:
        due = "CASE WHEN run_type IN ('scheduled', 'backfill') THEN data_interval_end ELSE execution_date END"
        # The API has no time of queueing. Null means that only a lower bound is known.
        queued, by_pipeline = "start_date", "false"
        # The first column is erased while a DAG has no free slot.
        next_due = "coalesce(next_dagrun_create_after, next_dagrun_data_interval_end)"
    else:
        due, queued = "run_after", "coalesce(queued_at, start_date, run_after)"
        by_pipeline = "run_type = 'operator_triggered' OR triggered_by = 'OPERATOR'"
        next_due = "next_dagrun_create_after"
    # The API of Airflow 2 cannot sort by the due time, so a manual run can take another place in a page.
    sort_key = "execution_date" if lab.is_airflow_2 else due
    runs = f"""
        SELECT run_id AS id, {milliseconds(due)} AS due, {milliseconds(queued)} AS queued,
            {milliseconds("end_date")} AS ended, {milliseconds(sort_key)} AS sort_key, updated_at,
            CASE state WHEN 'success' THEN 'succeeded' WHEN 'failed' THEN 'failed' ELSE 'open' END AS state,
            CASE WHEN run_type = 'scheduled' THEN 'schedule'
                -- A backfill changes the type of a scheduled run that it repeats.
                WHEN run_type = 'backfill' AND starts_with(run_id, 'scheduled__') THEN 'schedule'
                WHEN run_type IN ('asset_triggered', 'dataset_triggered') THEN 'event'
                WHEN {by_pipeline} THEN 'pipeline' ELSE 'manual' END AS trigger
        FROM dag_run WHERE dag_run.dag_id = dag.dag_id
    """
    return f"""
        SELECT dag_id, is_paused, {milliseconds(next_due)} AS next_due,
            (SELECT coalesce(json_agg(run ORDER BY due, id COLLATE "C"), '[]') FROM ({runs}) AS run) AS runs
        FROM dag
    """


def expected_run(stored: Record, held: Record | None) -> Record:
    run = {key: stored[key] for key in ("id", "trigger", "due", "queued", "state")}
    if run["queued"] is None:
        run["queued"] = max(held["queued"], run["due"]) if held else run["due"]
    if run["state"] != "open":
        run["ended"] = stored["ended"] or run["queued"]
    return run


def needed_runs(runs: list[Record]) -> list[Record]:
    """Returns the open runs, the newest 21 automatic successes, the automatic runs since the oldest of those
    that are on the API's first page of 100 runs, and the newest 20 ended runs."""
    successes = [run for run in runs if run["trigger"] != "manual" and run["state"] == "succeeded"]
    since = successes[-SUCCESSES_NEEDED]["due"] if len(successes) >= SUCCESSES_NEEDED else 0
    first_page = sorted(runs, key=lambda run: run["sort_key"])[-PAGE_SIZE:]
    return [
        *(run for run in runs if run["state"] == "open"),
        *successes[-SUCCESSES_NEEDED:],
        *(run for run in first_page if run["trigger"] != "manual" and run["due"] >= since),
        *[run for run in runs if run["state"] != "open"][-20:],
    ]


def find_verdict_differences(
    judge: programs.Probe, records: Record, dag: Record, now_ms: int
) -> Iterator[str]:
    """Compares the verdict on the reader's runs with the verdict on all runs in the snapshot."""
    held = {run["id"]: run for run in records["runs"]}
    all_runs = [expected_run(run, held.get(run["id"])) for run in dag["runs"]]
    on_held, on_all = (
        judge.request(json.dumps({"records": records | {"runs": runs}, "tags": TAGS, "now": now_ms}))
        for runs in (records["runs"], all_runs)
    )
    if on_held != on_all:
        yield f"the reader's runs get the verdict {on_held}, but all runs get {on_all}"


def find_differences(records: Record, dag: Record, now_ms: int) -> Iterator[str]:
    """Compares the reader's records of one pipeline with its row of a snapshot."""
    stored = {run["id"]: run for run in dag["runs"]}
    held = {run["id"]: run for run in records["runs"]}
    if len(held) != len(records["runs"]):
        yield "the reader holds two runs with the same ID"
    for run_id, run in held.items():
        if run_id not in stored:
            yield f"the reader holds {run}, which is not in the database"
        elif run != expected_run(stored[run_id], run):
            yield f"the reader holds {run}, but the database has {stored[run_id]}"
    for run in needed_runs(dag["runs"]):
        if run["id"] not in held:
            yield f"the reader lacks {run}"
    if any(pause["during"]["end"] is None for pause in records["pauses"]) != dag["is_paused"]:
        yield f"the reader has the pauses {records['pauses']}, but is_paused is {dag['is_paused']}"
    if not is_next_due_right(records["next_due"], dag, now_ms):
        yield f"the reader's next due time is {records['next_due']}, and the database's {dag['next_due']}"


def is_next_due_right(held: int | None, dag: Record, now_ms: int) -> bool:
    stored: int | None = dag["next_due"]
    newest: int = max((run["due"] for run in dag["runs"] if run["trigger"] == "schedule"), default=0)
    if stored is None or stored <= newest:
        return held is None
    if stored > now_ms or dag["is_paused"]:
        return held == stored
    # Airflow moves a past time forward while it creates no run, so the reader estimates the first one.
    return held is not None and newest < held <= stored


@dataclasses.dataclass
class Reader:
    name: str
    probe: programs.Probe
    # The result of the latest poll, by DAG.
    pipelines: dict[str, Record] = dataclasses.field(default_factory=dict)

    def severity(self, dag_id: str) -> int:
        return SEVERITY[self.pipelines[dag_id]["status"]] if dag_id in self.pipelines else 0

    def held_runs(self, dag_id: str) -> set[str]:
        return {run["id"] for run in self.pipelines[dag_id]["records"]["runs"]}


class Comparison:
    def __init__(
        self, lab: Lab, generator: random.Random, slow: Reader, fast: Reader, judge: programs.Probe
    ) -> None:
        self.lab, self.random, self.slow, self.fast, self.judge = lab, generator, slow, fast, judge
        self.counts: collections.Counter[str] = collections.Counter()
        self.actions = [
            self.trigger,
            self.fail,
            self.hang,
            self.fix,
            self.clear,
            self.mark,
            self.delete,
            self.delete_and_fail,
            self.backfill,
            self.pause,
            self.resume,
        ]

    def snapshot(self) -> dict[str, Record]:
        return {dag["dag_id"]: dag for dag in self.lab.rows(snapshot_query(self.lab))}

    # Each action returns what it did, or None if nothing was eligible.

    def choose_dag(self) -> str:
        return self.random.choice(DAGS).id

    def choose_run(self, dag_id: str, *states: str) -> str | None:
        """Chooses among a DAG's runs in the given states, and prefers new ones."""
        runs = [run["id"] for run in self.snapshot()[dag_id]["runs"] if run["state"] in states]
        return self.random.choice(runs[-self.random.choice([1, 1, 3, 25, 200]) :]) if runs else None

    def trigger(self) -> str:
        dag_id = self.choose_dag()
        return f"{dag_id} {self.lab.trigger(dag_id)}"

    def set_behaviour(self, dag_id: str, behaviour: Behaviour) -> str:
        self.lab.set_behaviour(dag_id, behaviour)
        return dag_id

    def fail(self) -> str:
        return self.set_behaviour(self.choose_dag(), "fail")

    def hang(self) -> str:
        return self.set_behaviour(self.random.choice(MAY_HANG), "hang")

    def fix(self) -> str:
        """Makes three DAGs well, so that their verdicts can get worse again."""
        dag_ids = [dag.id for dag in self.random.sample(DAGS, 3)]
        for dag_id in dag_ids:
            self.set_behaviour(dag_id, "succeed")
            if run := self.newest_automatic_run(dag_id):
                self.lab.mark(dag_id, run["id"], "success")
        return ", ".join(dag_ids)

    def newest_automatic_run(self, dag_id: str) -> Record | None:
        runs = self.snapshot()[dag_id]["runs"]
        return next((run for run in reversed(runs) if run["trigger"] != "manual"), None)

    def clear(self) -> str | None:
        dag_id = self.choose_dag()
        if run_id := self.choose_run(dag_id, "succeeded", "failed"):
            self.lab.clear(dag_id, run_id)
        return run_id and f"{dag_id} {run_id}"

    def mark(self) -> str | None:
        dag_id, state = self.choose_dag(), self.random.choice(["success", "failed", "failed"])
        if run_id := self.choose_run(dag_id, "succeeded", "failed", "open"):
            self.lab.mark(dag_id, run_id, state)
        return run_id and f"{dag_id} {run_id} as {state}"

    def delete(self) -> str | None:
        dag_id = self.choose_dag()
        if run_id := self.choose_run(dag_id, "succeeded", "failed"):
            self.lab.delete(dag_id, run_id)
        return run_id and f"{dag_id} {run_id}"

    def delete_and_fail(self) -> str | None:
        """Deletes a run that the reader holds, which no incremental read shows, and fails the newest."""
        for dag in self.random.sample(DAGS, len(DAGS)):
            newest = self.newest_automatic_run(dag.id)
            ended = {run["id"] for run in self.snapshot()[dag.id]["runs"] if run["state"] != "open"}
            if newest and self.slow.severity(dag.id) == 0:
                candidates = sorted(self.slow.held_runs(dag.id) & ended - {newest["id"]})
                if candidates:
                    run_id = self.random.choice(candidates)
                    self.lab.delete(dag.id, run_id)
                    self.lab.mark(dag.id, newest["id"], "failed")
                    return f"{dag.id} {run_id} and {newest['id']}"
        return None

    def backfill(self) -> str:
        midnight = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
        last = midnight - self.random.choice([1, 2, 5, 20, 60]) * DAY
        self.lab.backfill("daily", last - DAY, last)
        return f"daily until {last:%F}"

    def pause(self) -> str:
        dag_id = self.choose_dag()
        self.lab.set_paused(dag_id, True)
        return dag_id

    def resume(self) -> str | None:
        paused = sorted(dag_id for dag_id, dag in self.snapshot().items() if dag["is_paused"])
        chosen = self.random.sample(paused, min(2, len(paused)))
        for dag_id in chosen:
            self.lab.set_paused(dag_id, False)
        return ", ".join(chosen) or None

    def shuffled_actions(self) -> Iterator[str]:
        """Performs every action once, in a random order, again and again."""
        while True:
            for action in self.random.sample(self.actions, len(self.actions)):
                try:
                    done = action()
                except ApiError as error:
                    # The scheduler may have changed the run since it was chosen.
                    yield f"{action.__name__} was refused: {error}"
                else:
                    self.counts[action.__name__] += done is not None
                    yield f"{action.__name__}: {done or 'nothing is eligible'}"

    @contextlib.contextmanager
    def scheduler_suspended(self) -> Iterator[None]:
        if dict(self.lab.children.running)["scheduler"].poll() is not None:
            # Airflow's scheduler can crash if a run is deleted during its loop.
            log("restarting the scheduler, which exited")
            self.lab.kill_component("scheduler")
            self.lab.start_scheduler()
        self.lab.children.signal("scheduler", signal.SIGSTOP)
        try:
            yield
        finally:
            self.lab.children.signal("scheduler", signal.SIGCONT)

    def compare(self, reader: Reader, dag: Record, occasion: str) -> None:
        pipeline = reader.pipelines[dag["dag_id"]]
        records, now_ms = pipeline["records"], round(time.time() * 1000)
        differences = [
            *find_differences(records, dag, now_ms),
            *find_verdict_differences(self.judge, records, dag, now_ms),
        ]
        if differences:
            verdict = f"{pipeline['status']} {pipeline['reasons']}"
            heading = f"the {reader.name} reader differs for {dag['dag_id']} ({verdict}) {occasion}:"
            raise RigError("\n  ".join([heading, *differences[:10]]))

    def poll(self, reader: Reader) -> dict[str, Record]:
        """Polls once and makes check 1. Returns the snapshot after the poll."""
        previous = dataclasses.replace(reader)
        before = self.snapshot()
        reader.pipelines = {item["id"]: item for item in reader.probe.request("poll")["pipelines"]}
        after = self.snapshot()
        if reader.pipelines.keys() != after.keys():
            raise RigError(f"the {reader.name} reader has the pipelines {sorted(reader.pipelines)}")
        for dag_id, dag in after.items():
            if reader.severity(dag_id) <= previous.severity(dag_id):
                continue
            if dag != before[dag_id]:
                self.counts["discarded comparisons"] += 1
                continue
            self.compare(reader, dag, "when its verdict got worse")
            self.counts[f"worse verdicts ({reader.name})"] += 1
            if previous.pipelines and previous.held_runs(dag_id) - {run["id"] for run in dag["runs"]}:
                self.counts[f"worse verdicts after a deletion ({reader.name})"] += 1
        return after

    def check_refresh(self) -> None:
        """Makes check 2, directly after deleting a run that the reader holds."""
        dag_id = self.random.choice(["hourly", "daily"])
        ended = {run["id"] for run in self.snapshot()[dag_id]["runs"] if run["state"] != "open"}
        if held := sorted(self.fast.held_runs(dag_id) & ended):
            with contextlib.suppress(ApiError):
                self.lab.delete(dag_id, self.random.choice(held))
                self.counts["deletions before a refresh"] += 1
        with self.scheduler_suspended():
            stable, stable_since = self.snapshot(), time.monotonic()
            while True:
                has_waited = time.monotonic() > stable_since + REFRESH_SECONDS
                if (snapshot := self.poll(self.fast)) != stable:
                    stable, stable_since = snapshot, time.monotonic()
                elif has_waited:
                    break
                time.sleep(0.5)
            for dag in stable.values():
                self.compare(self.fast, dag, "after the refresh interval")
        self.counts["refreshes"] += 1

    def shortfalls(self, steps: int) -> list[str]:
        """Returns what the sequence has not produced often enough to prove anything."""
        minimums = {action.__name__: 1 for action in self.actions} | {
            "worse verdicts (slow)": max(4, steps // 15),
            "worse verdicts (fast)": max(4, steps // 15),
            "worse verdicts after a deletion (slow)": max(1, steps // 60),
            "deletions before a refresh": max(2, steps // 30),
        }
        return [name for name, minimum in minimums.items() if self.counts[name] < minimum]

    def run(self, steps: int) -> None:
        actions = self.shuffled_actions()
        # Unlucky timing makes the sequence longer, instead of failing the test.
        for step in range(5 * steps + 50):
            with self.scheduler_suspended():
                for reader in (self.slow, self.fast):
                    self.poll(reader)
            if step > 0 and step % STEPS_BETWEEN_REFRESH_CHECKS == 0:
                self.check_refresh()
                if step >= steps and not self.shortfalls(steps):
                    break
            log(f"{step + 1}. {next(actions)}")
            # Some polls come before the scheduler has reacted, and some after.
            time.sleep(self.random.choice([0, 0.5, 2]))
        log(", ".join(f"{name}: {count}" for name, count in sorted(self.counts.items())))
        shortfalls = self.shortfalls(steps)
        require(not shortfalls, f"the sequence covered every case {shortfalls or ''}".strip())


def insert_histories(lab: Lab, generator: random.Random) -> None:
    """Gives two DAGs more runs than the reader needs. For `hourly`, it needs more than one page."""
    hour = datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
    runs = []
    for dag_id, newest, period, count, failure_share in (
        ("hourly", hour, HOUR, 250, 0.85),
        ("daily", hour.replace(hour=0), DAY, 40, 0.1),
    ):
        for age in range(1, count + 1):
            run = history.PastRun(dag_id, "scheduled", newest - age * period, period, "success", HOUR / 1800)
            has_failed = age > 8 and generator.random() < failure_share
            runs.append(dataclasses.replace(run, state="failed") if has_failed else run)
            if generator.random() < 0.1:
                runs.append(dataclasses.replace(run, kind="manual", due=run.due + period / 3))
    history.insert_runs(lab, runs)
    for dag_id in ("hourly", "daily"):
        lab.set_paused(dag_id, False)


def check_that_scan_writes_nothing(lab: Lab) -> None:
    for name in ["scheduler"] if lab.is_airflow_2 else ["scheduler", "dag-processor"]:
        lab.kill_component(name)
    # Otherwise the scheduler looks healthy for 30 s, and the scan waits for it to create the due runs.
    lab.sql("UPDATE job SET latest_heartbeat = latest_heartbeat - interval '1 minute'")

    def read_tables() -> str:
        # `xmin` also changes with an update that stores the same values.
        tables = ("dag", "dag_run")
        return lab.sql("".join(f"SELECT xmin, * FROM {table} AS t ORDER BY t::text;" for table in tables))

    # Requests and tasks that were in flight may still write.
    def read_stable_tables() -> str | None:
        tables = read_tables()
        time.sleep(3)
        return tables if read_tables() == tables else None

    before = lab.wait_until(read_stable_tables, "the last writes")
    scan = programs.scan(*lab.viewer_flags())
    require(scan.pipelines.keys() == lab.dag_ids, "a Viewer's scan lists every DAG")
    require(read_tables() == before, "the scan changed no DAG and no run")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("version", choices=VERSIONS)
    parser.add_argument("--steps", type=int, default=300, help="the least number of random actions")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--fab", action="store_true", help="use the FAB auth manager (3.3 only)")
    arguments = parser.parse_args()
    log(f"seed {arguments.seed}")
    generator = random.Random(arguments.seed)
    with open_lab(arguments.version, fab=arguments.fab) as lab:
        lab.write_dags("pipelines", DAGS)
        lab.start()
        insert_histories(lab, generator)
        flags = ["follow", *lab.viewer_flags(), "--requests-per-minute", "0"]
        with (
            programs.start_probe(*flags) as slow,
            programs.start_probe(*flags, "--refresh-seconds", str(REFRESH_SECONDS)) as fast,
            programs.start_probe("judge") as judge,
        ):
            comparison = Comparison(lab, generator, Reader("slow", slow), Reader("fast", fast), judge)
            comparison.run(arguments.steps)
        check_that_scan_writes_nothing(lab)


if __name__ == "__main__":
    main()
