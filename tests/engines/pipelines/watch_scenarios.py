"""What happens to Airflow, Alertmanager and the watcher: a long random scenario, and a short fixed one."""

import dataclasses
import functools
import random
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from airflow_lab import ApiError, Dag, log
from rig import HTTP_ERRORS, RigError
from watch_rig import Rig, Script

T = TypeVar("T")

# The watcher's `min_allowance` and `min_period`, in seconds.
MINIMUM = 60
PERIOD_MINUTES = (1, 2, 3, 5, 2, 4, 5, 3, 4, 5)
FAILURE_LIMIT = 3
# The fleet has this many DAGs more than requested, because stories delete them.
REMOVALS = 2
# The ranges of seconds are far from the three minutes after which an outage pages.
AIRFLOW_OUTAGES = (
    ("api-server", 280, 320),
    ("api-server", 40, 70),
    ("scheduler", 280, 320),
    ("scheduler", 70, 90),
    ("dag-processor", 280, 300),
)


class Soak:
    """Breaks DAGs and programs at random. A *story* breaks one DAG, and leaves it repaired."""

    def __init__(self, rig: Rig, seed: int, count: int, minutes: float) -> None:
        self.rig, self.lab, self.seconds = rig, rig.lab, minutes * 60
        self.random = random.Random(seed)
        self.dags: dict[str, Dag] = {}
        self.periods: dict[str, int] = {}
        for index in range(count + REMOVALS):
            name, period = f"etl_{index:03}", PERIOD_MINUTES[index % len(PERIOD_MINUTES)]
            schedule = f"{self.random.randrange(period)}-59/{period} * * * *"
            limit = FAILURE_LIMIT if index % 7 == 6 else 0
            self.dags[name], self.periods[name] = Dag(name, schedule, failure_limit=limit), period * 60
        self.busy: set[str] = set()
        self.removals = 0
        # At this time every story skips to its repair, so that the last pages end before the run does.
        self.closing_time = float("inf")

    def run(self) -> None:
        # The first three page at the first start. The fourth is only a warning then.
        failures = dict(zip(self.dags, (8, 6, 5, 1), strict=False))
        dags = [
            dataclasses.replace(dag, task="fail") if dag.id in failures else dag for dag in self.dags.values()
        ]
        self.rig.prepare(dags, self.periods, failures, MINIMUM)
        self.rig.play(self.direct(list(failures)), survives_crashes=True)

    def direct(self, broken: Sequence[str]) -> Script:
        yield from self.rig.start("watcher")
        end = time.time() + self.seconds
        self.closing_time = end - min(420, self.seconds / 3)
        for index, name in enumerate(broken):
            self.rig.record("broken_before_start", name)
            self.begin(name, self.repair_first_member(name) if index == 0 else self.repair_later(name))
        for script in (self.break_dags(), self.stop_airflow(), self.stop_alertmanager(), self.kill_watcher()):
            self.rig.spawn(script)
        yield end - time.time()

    def deal(self, cards: Sequence[T]) -> Iterator[T]:
        """Yields the cards in random order again and again, so that a run has every kind."""
        while True:
            yield from self.random.sample(cards, len(cards))

    def has_time_for(self, seconds: float) -> bool:
        return time.time() + min(seconds, self.seconds / 3) < self.closing_time

    def stop_airflow(self) -> Script:
        for name, shortest, longest in self.deal(AIRFLOW_OUTAGES):
            yield self.random.uniform(360, 660)
            if not self.has_time_for(longest):
                return
            yield from self.rig.interrupt(name, self.random.uniform(shortest, longest))

    def stop_alertmanager(self) -> Script:
        for seconds in self.deal((2, 45, 120, 200)):
            yield self.random.uniform(480, 960)
            if not self.has_time_for(seconds):
                return
            yield from self.rig.interrupt("alertmanager", seconds)

    def kill_watcher(self) -> Script:
        for seconds in self.deal((0, 0, 1, 5, 45, 110)):
            yield self.random.uniform(120, 540)
            if not self.has_time_for(seconds):
                return
            yield from self.rig.interrupt("watcher", seconds)

    def break_dags(self) -> Script:
        stories = [self.fail, self.fail, self.hang, self.lose_pool, self.break_import, self.fail_once]
        stories += [self.pause_healthy, self.pause_broken, self.run_by_hand, self.clear_failures]
        stories += [self.reach_failure_limit, self.remove]
        for story in self.deal(stories):
            if not self.has_time_for(900):
                return
            needs_limit = story == self.reach_failure_limit
            # With a shorter period, the repair after one failure could come too late for the next run.
            shortest = 180 if story == self.fail_once else 0
            names = [
                name
                for name, dag in self.dags.items()
                if name not in self.busy and bool(dag.failure_limit) == needs_limit
                if self.periods[name] >= shortest
            ]
            if names:
                (name,) = self.random.choices(names, [1 / self.periods[name] for name in names])
                self.begin(name, story(name))
            yield self.random.uniform(10, 150)

    def begin(self, name: str, story: Script) -> None:
        def reserve() -> Script:
            yield from story
            yield from self.wait(self.periods[name] + 120)
            if (self.lab.home / f"dags/{name}.py").exists():
                self.busy.remove(name)

        self.busy.add(name)
        self.rig.spawn(reserve())

    def wait(self, seconds: float) -> Script:
        """Waits for `seconds` in which every program runs, so that an outage cannot hide a whole page."""
        while seconds > 0 and time.time() < self.closing_time:
            yield 2
            seconds -= 0 if self.rig.down else 2

    def wait_for(self, condition: Callable[[], object]) -> Script:
        yield from self.rig.until(lambda: condition() or time.time() >= self.closing_time)

    def outlast_page_limit(self, name: str) -> Script:
        """Waits for the next run, then for the page limit, and then long enough that a page is required."""
        yield from self.wait(2 * self.periods[name] + MINIMUM + self.random.uniform(180, 300))

    def call(self, action: str, name: str, request: Callable[[], object]) -> Script:
        """Makes a request as the admin, once the API is up."""
        yield from self.rig.until(lambda: "api-server" not in self.rig.down)
        try:
            request()
        except (ApiError, *HTTP_ERRORS) as error:
            self.rig.record("refused", name, request=action, error=str(error))
        else:
            self.rig.record(action, name)

    def deploy(self, action: str, name: str, **changes: Any) -> None:
        self.lab.write_dags(name, [dataclasses.replace(self.dags[name], **changes)])
        self.rig.record(action, name)

    def set_paused(self, name: str, is_paused: bool) -> Script:
        action = "pause" if is_paused else "resume"
        yield from self.call(action, name, lambda: self.lab.set_paused(name, is_paused))

    def failed_runs(self, name: str, since: float) -> list[str]:
        runs = (run for run in self.rig.runs.values() if run["dag_id"] == name)
        return [run["run_id"] for run in runs if run["state"] == "failed" and run["due"] >= since]

    def repair_first_member(self, name: str) -> Script:
        """Breaks a member of the first start's summary again, while the other members keep that open."""
        yield from self.wait(60)
        self.deploy("repair", name)
        yield from self.wait(180)
        if self.has_time_for(600):
            yield from self.fail(name)

    def repair_later(self, name: str) -> Script:
        yield from self.wait(self.random.uniform(600, 1000))
        self.deploy("repair", name)

    def fail(self, name: str) -> Script:
        self.deploy("fail", name, task="fail")
        yield from self.outlast_page_limit(name)
        self.deploy("repair", name)

    def fail_once(self, name: str) -> Script:
        """Lets one run fail, which must not page."""
        since = time.time()
        self.deploy("fail_once", name, task="fail")
        yield from self.wait_for(lambda: self.failed_runs(name, since))
        self.deploy("repair", name)

    def hang(self, name: str) -> Script:
        self.deploy("hang", name, task="hang", max_active_runs=1)
        yield from self.outlast_page_limit(name)
        self.deploy("repair", name)

    def lose_pool(self, name: str) -> Script:
        pool = f"pool_{int(time.time())}"
        self.deploy("lose_pool", name, task="succeed", pool=pool, max_active_runs=2)
        yield from self.outlast_page_limit(name)
        body = {"name": pool, "slots": 1}
        yield from self.call("create_pool", name, lambda: self.lab.api("POST", "/pools", body))
        self.deploy("repair", name)

    def break_import(self, name: str) -> Script:
        self.lab.break_file(name)
        self.rig.record("break_import", name)
        yield from self.outlast_page_limit(name)
        self.deploy("repair", name)

    def pause_healthy(self, name: str) -> Script:
        """Pauses a DAG for longer than its page limit, and then runs it by hand. Neither must page."""
        yield from self.set_paused(name, True)
        yield from self.outlast_page_limit(name)
        yield from self.set_paused(name, False)
        yield from self.call("trigger", name, lambda: self.lab.trigger(name))

    def pause_broken(self, name: str) -> Script:
        """Pauses a DAG that pages. Half of the time it is resumed without a repair, and pages again."""
        self.deploy("fail", name, task="fail")
        yield from self.outlast_page_limit(name)
        yield from self.set_paused(name, True)
        yield from self.wait(150)
        if self.random.random() < 0.5 and self.has_time_for(900):
            yield from self.set_paused(name, False)
            yield from self.outlast_page_limit(name)
            self.deploy("repair", name)
        else:
            self.deploy("repair", name)
            yield from self.wait(20)
            yield from self.set_paused(name, False)

    def run_by_hand(self, name: str) -> Script:
        """Has two successful manual runs. The first ends the page, and the second must not end the next."""
        self.deploy("fail", name, task="fail_unless_manual")
        for _ in range(2):
            yield from self.outlast_page_limit(name)
            if self.has_time_for(600):
                yield from self.call("trigger", name, lambda: self.lab.trigger(name))
        yield from self.wait(120)
        self.deploy("repair", name)

    def clear_failures(self, name: str) -> Script:
        """Clears every failed run, which sets the clock back but must not end the page."""
        since = time.time() - self.periods[name]
        self.deploy("fail", name, task="fail")
        yield from self.outlast_page_limit(name)
        for run in self.failed_runs(name, since):
            yield from self.call("clear", name, functools.partial(self.lab.clear, name, run))
            yield 1
        yield from self.wait(150)
        self.deploy("repair", name)

    def reach_failure_limit(self, name: str) -> Script:
        self.deploy("fail_to_limit", name, task="fail")
        yield from self.wait_for(lambda: self.rig.dags[name]["is_paused"])
        yield from self.wait(180)
        self.deploy("repair", name)
        yield from self.wait(20)
        yield from self.set_paused(name, False)

    def remove(self, name: str) -> Script:
        if self.removals == REMOVALS:
            return
        self.removals += 1
        self.deploy("fail", name, task="fail")
        yield from self.outlast_page_limit(name)
        (self.lab.home / f"dags/{name}.py").unlink()
        self.rig.record("remove", name)


def run_short(rig: Rig) -> None:
    """Waits for each page itself, because none lasts long enough for the judge to require it."""
    period = 10
    steady, old, orders = Dag("steady", period), Dag("old", period), Dag("orders", period)

    def expect(*pages: str) -> Script:
        deadline = time.time() + 120
        while (held := {alert["labels"]["page"] for alert in rig.alerts or []}) != set(pages):
            if time.time() > deadline:
                raise RigError(f"Alertmanager has the pages {sorted(held)} instead of {list(pages)}")
            yield 0.5
        log(f"ok: Alertmanager has the pages {list(pages)}")

    def direct() -> Script:
        yield from rig.start("watcher")
        rig.lab.write_dags(orders.id, [dataclasses.replace(orders, task="fail")])
        rig.record("fail", orders.id)
        yield from expect("engine/airflow/first-start")
        yield from expect("engine/airflow/first-start", "pipeline/airflow/orders")
        yield from rig.interrupt("watcher", 0)
        # The restarted watcher must read Airflow while the DAGs are still broken.
        yield 6
        for dag in (old, orders):
            rig.lab.write_dags(dag.id, [dag])
            rig.record("repair", dag.id)
        yield from expect()

    dags = [steady, dataclasses.replace(old, task="fail"), orders]
    rig.prepare(dags, {dag.id: period for dag in dags}, {old.id: 12}, minimum=period)
    rig.play(direct(), survives_crashes=False)
