"""Plays one table of situations on a real engine, and judges the incidents of a real `quorate watch`.

All situations run at once, each with its own pipeline, and take up to ten minutes. A situation is a generator
that yields the conditions for which it waits. Most first wait for three successes, because the allowance is
an hour until then. The watcher starts when every situation is waiting for it.

The right answers come from spec/pipelines.md. A situation that the engine cannot express is listed, and does
not fail.
"""

import argparse
import dataclasses
import signal
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import harness
from engine_lab import Behaviour, EngineLab, Pipeline, Run, Unsupported
from harness import Json, Watcher, log, now_ms
from rig import require

PERIOD, ALLOWANCE = 60, 45
PAGE_LIMIT = ALLOWANCE + PERIOD
# The watcher's 30 s between reads, and the time that a busy engine needs to queue a run and to respond.
SLACK_SECONDS = 75
TIME_LIMIT_SECONDS = 600
SHORT = {"min_allowance": f"{ALLOWANCE}s", "min_period": "1s"}
LEVELS = ("nothing", "warning", "page")


class Wait(NamedTuple):
    what: str
    is_over: Callable[[], object]
    # The watcher starts once no situation has another kind of wait.
    needs_watcher: bool = False


Script = Iterator[Wait]


class WrongAnswer(Exception):
    """An incident that the situation does not allow, or one that came at the wrong time."""


class Trial:
    """The state of one situation. The watcher may show no incident for it until it calls `allow`."""

    def __init__(self, lab: EngineLab, watcher: Watcher, pipeline: Pipeline) -> None:
        self.lab, self.watcher, self.name = lab, watcher, pipeline.name
        self.shown_name = ""
        # By ID. It keeps the runs that the engine has since deleted.
        self.runs: dict[str, Run] = {}
        self.is_watched = False
        self.incident: Json | None = None
        # Each level that the watcher has shown, in order.
        self.levels = ["nothing"]
        self.worst_allowed = "nothing"
        self.earliest_page_ms = 0

    def observe(self, incident: Json | None) -> None:
        self.incident, level = incident, incident["level"] if incident else "nothing"
        if level != self.levels[-1]:
            self.levels.append(level)
            log(f"{self.name}: {level}" + (f": {incident['title']}. {incident['seen']}" if incident else ""))
        if LEVELS.index(level) > LEVELS.index(self.worst_allowed):
            raise WrongAnswer(f"at most {self.worst_allowed} is right, but the watcher shows {incident}")
        if level == "page" and (early := self.earliest_page_ms - now_ms()) > 0:
            raise WrongAnswer(f"the page came {early / 1000:.0f} s early: {incident}")

    def allow(self, level: str) -> None:
        self.worst_allowed = level

    def list_runs(self, state: str, trigger: str = "schedule") -> list[Run]:
        runs = (run for run in self.runs.values() if (run.state, run.trigger) == (state, trigger))
        return sorted(runs, key=lambda run: run.due)

    def wait_for_runs(self, count: int, state: str, trigger: str = "schedule") -> Wait:
        return Wait(f"{count} {state} runs ({trigger})", lambda: len(self.list_runs(state, trigger)) >= count)

    def wait_for_new_run(self) -> Wait:
        start = now_ms()
        return Wait("a new open run", lambda: any(run.due > start for run in self.list_runs("open")))

    def wait_for_level(self, level: str) -> Wait:
        return Wait(f"the watcher to show {level}", lambda: self.levels[-1] == level, needs_watcher=True)

    def wait_for_watcher(self) -> Wait:
        return Wait("the watcher", lambda: self.is_watched, needs_watcher=True)

    def sleep(self, seconds: float) -> Wait:
        end = time.monotonic() + seconds
        return Wait(f"{seconds} s to pass", lambda: time.monotonic() >= end)

    def warm_up(self, then: Behaviour = "succeed") -> Script:
        yield self.wait_for_runs(3, "succeeded")
        yield self.wait_for_watcher()
        self.lab.set_behaviour(self.name, then)

    def fail(self) -> Script:
        """Waits until a healthy pipeline has failed once."""
        yield from self.warm_up("fail")
        self.allow("warning")
        yield self.wait_for_runs(1, "failed")

    def hang(self) -> Script:
        """Waits until one run of a healthy pipeline hangs. Later runs succeed."""
        yield from self.warm_up("hang")
        yield self.wait_for_new_run()
        self.allow("warning")
        # A worker may read the behaviour only when it starts the run.
        yield self.sleep(25)
        self.lab.set_behaviour(self.name, "succeed")

    def expect_page(self, run: Run, limit_seconds: int = PAGE_LIMIT, *, warns_first: bool = True) -> Script:
        """Expects a page `limit_seconds` after `run` was due, and no sooner."""
        self.allow("page")
        self.earliest_page_ms = run.due + limit_seconds * 1000
        # Slow successes raise the allowance above its minimum.
        durations = sorted((one.ended or one.due) - one.due for one in self.list_runs("succeeded"))
        raised_by = max(4 * durations[-2] - ALLOWANCE * 1000, 0) if len(durations) >= 3 else 0
        latest = self.earliest_page_ms + raised_by + SLACK_SECONDS * 1000
        yield Wait("a page", lambda: self.levels[-1] == "page" or now_ms() > latest)
        if self.levels[-1] != "page":
            raise WrongAnswer(f"there is no page {(now_ms() - run.due) / 1000:.0f} s after {run} was due")
        if warns_first and self.levels[-2] != "warning":
            raise WrongAnswer("no warning came before the page")

    def expect_recovery(self) -> Script:
        yield self.wait_for_level("nothing")
        self.allow("nothing")


@dataclasses.dataclass(frozen=True)
class Situation:
    pipeline: Pipeline
    play: Callable[[Trial], Script]


SITUATIONS: list[Situation] = []


def situation(
    behaviour: Behaviour = "succeed", period: int = PERIOD, *, forbids_overlap: bool = False, **settings: str
) -> Callable[[Callable[[Trial], Script]], None]:
    """Adds a situation, whose pipeline is named after its function."""

    def add(play: Callable[[Trial], Script]) -> None:
        name = play.__name__.replace("_", "-")
        SITUATIONS.append(
            Situation(Pipeline(name, period, behaviour, SHORT | settings, forbids_overlap), play)
        )

    return add


@situation()
def healthy(trial: Trial) -> Script:
    """Every run succeeds: nothing."""
    yield from trial.warm_up()
    yield trial.wait_for_runs(6, "succeeded")


@situation(period=86400)
def not_yet_due(trial: Trial) -> Script:
    """A new daily pipeline has not run yet: nothing."""
    yield trial.wait_for_watcher()


@situation()
def failing(trial: Trial) -> Script:
    """Every run fails, and quorate is killed after the second: a page, which the next success ends."""
    yield from trial.fail()
    yield trial.wait_for_runs(2, "failed")
    trial.watcher.stop(signal.SIGKILL)
    trial.watcher.start()
    yield from trial.expect_page(trial.list_runs("failed")[0])
    trial.lab.set_behaviour(trial.name, "succeed")
    yield from trial.expect_recovery()


@situation("fail", deadline="30s")
def broken_before(trial: Trial) -> Script:
    """It failed before the first start: a page at the first read, dated from the records."""
    trial.allow("page")
    yield trial.wait_for_runs(2, "failed")
    yield trial.wait_for_watcher()
    failures = trial.list_runs("failed")
    oldest = failures[-1] if trial.lab.keeps_few_runs else failures[0]
    if not trial.incident or trial.levels != ["nothing", "page"]:
        raise WrongAnswer(f"the first read shows {trial.incident}")
    if not failures[0].due - PERIOD * 1000 <= trial.incident["since_ms"] <= (oldest.ended or now_ms()):
        raise WrongAnswer(f"the failures began with {failures[0]}, but the watcher shows {trial.incident}")


@situation("fail", deadline="30s")
def fixed_before(trial: Trial) -> Script:
    """It failed before the first start, but was then fixed and run by hand: nothing."""
    yield trial.wait_for_runs(3, "failed")
    trial.lab.set_behaviour(trial.name, "succeed")
    trial.lab.run_by_hand(trial.name, "succeed")
    yield trial.wait_for_runs(1, "succeeded", "manual")
    yield trial.wait_for_watcher()


@situation("fail", deadline="30s")
def removed(trial: Trial) -> Script:
    """A person deletes a pipeline that pages: the page ends."""
    trial.allow("page")
    yield trial.wait_for_level("page")
    trial.lab.delete(trial.name)
    yield Wait("the page to end", lambda: trial.levels[-1] != "page")
    trial.allow("warning")


@situation()
def propped_up(trial: Trial) -> Script:
    """Manual runs succeed between failing scheduled runs: a page, after the first repair has not held."""
    yield from trial.fail()
    trial.lab.run_by_hand(trial.name, "succeed")
    yield trial.wait_for_runs(2, "failed")
    trial.lab.run_by_hand(trial.name, "succeed")
    yield from trial.expect_page(trial.list_runs("failed")[1])


@situation(min_period="3m")
def flaky(trial: Trial) -> Script:
    """Two failures and a success, within the page limit: a warning that ends."""
    yield from trial.fail()
    yield trial.wait_for_runs(2, "failed")
    trial.lab.set_behaviour(trial.name, "succeed")
    yield trial.wait_for_level("warning")
    yield from trial.expect_recovery()


@situation()
def retried_in_vain(trial: Trial) -> Script:
    """A person repeats one failed run twice, and it fails again: as for one failed run."""
    yield from trial.fail()
    trial.lab.set_behaviour(trial.name, "succeed")
    successes = len(trial.list_runs("succeeded"))
    for _ in range(2):
        trial.lab.retry_last_failure(trial.name, "fail")
        yield trial.sleep(10)
        yield trial.wait_for_runs(1, "failed")
    yield trial.wait_for_runs(successes + 2, "succeeded")
    yield from trial.expect_recovery()


@situation()
def retried(trial: Trial) -> Script:
    """A person pauses a failed pipeline, and repeats the run with success: the warning ends."""
    yield from trial.fail()
    trial.lab.set_paused(trial.name, True)
    yield trial.wait_for_level("warning")
    trial.lab.retry_last_failure(trial.name, "succeed")
    yield from trial.expect_recovery()


@situation()
def paused_broken(trial: Trial) -> Script:
    """A person pauses a failing pipeline: its page ends, and a warning stays."""
    yield from trial.fail()
    yield from trial.expect_page(trial.list_runs("failed")[0])
    trial.lab.set_paused(trial.name, True)
    yield trial.wait_for_level("warning")
    yield trial.sleep(35)
    if trial.levels[-2:] != ["page", "warning"]:
        raise WrongAnswer(f"the watcher has shown {trial.levels}")


@situation()
def paused_healthy(trial: Trial) -> Script:
    """A person pauses a healthy pipeline for two runs, and resumes it: nothing."""
    yield from trial.warm_up()
    trial.lab.set_paused(trial.name, True)
    yield trial.sleep(2.3 * PERIOD)
    trial.lab.set_paused(trial.name, False)
    yield trial.wait_for_runs(len(trial.list_runs("succeeded")) + 2, "succeeded")


@situation(min_allowance="100s")
def paused_in_run(trial: Trial) -> Script:
    """A person pauses a healthy pipeline during a run, which ends long after its allowance: nothing."""
    yield from trial.hang()
    trial.allow("nothing")
    trial.lab.set_paused(trial.name, True)
    yield trial.sleep(130)
    trial.lab.end_open_runs(trial.name, "succeed")
    trial.lab.set_paused(trial.name, False)
    yield trial.sleep(PERIOD)


@situation()
def hanging(trial: Trial) -> Script:
    """Every run hangs: a page."""
    yield from trial.warm_up("hang")
    trial.allow("warning")
    yield trial.wait_for_level("warning")
    yield from trial.expect_page(trial.list_runs("open")[0])


@situation(forbids_overlap=True)
def blocked(trial: Trial) -> Script:
    """A hung run makes the engine skip or cancel the later ones: a page, which ends after the run has."""
    yield from trial.hang()
    yield from trial.expect_page(trial.list_runs("open")[0])
    trial.lab.end_open_runs(trial.name, "cancel")
    yield from trial.expect_recovery()


@situation()
def one_hung(trial: Trial) -> Script:
    """One old run hangs while later ones succeed: a warning, until a person cancels it."""
    yield from trial.hang()
    yield trial.sleep(PAGE_LIMIT + 15)
    yield trial.wait_for_level("warning")
    trial.lab.end_open_runs(trial.name, "cancel")
    yield from trial.expect_recovery()


@situation(forbids_overlap=True, min_period="3m")
def slow_once(trial: Trial) -> Script:
    """One run outlasts its allowance and the next due time, and succeeds: a warning that ends."""
    yield from trial.hang()
    yield trial.sleep(45)
    yield trial.wait_for_level("warning")
    # Prefect cancels the overlapping run, which is then missed, and owed from this success on. After an
    # earlier success, it would rightly be late before the next run has ended.
    due = trial.list_runs("open")[0].due
    yield Wait("the last third of a period", lambda: 40 <= (now_ms() - due) / 1000 % PERIOD < 55)
    trial.lab.end_open_runs(trial.name, "succeed")
    yield from trial.expect_recovery()


@situation()
def cancelled(trial: Trial) -> Script:
    """Every run is cancelled after it has started: a page."""
    yield from trial.warm_up("hang")
    trial.allow("warning")
    for _ in range(2):
        yield trial.wait_for_new_run()
        yield trial.sleep(25)
        trial.lab.end_open_runs(trial.name, "cancel")
    first = min((run for run in trial.runs.values() if run.state != "succeeded"), key=lambda run: run.due)
    yield from trial.expect_page(first)


@situation()
def manual_failures(trial: Trial) -> Script:
    """Hand-started runs of a healthy pipeline fail or hang: nothing."""
    yield from trial.warm_up()
    for _ in range(7):
        trial.lab.run_by_hand(trial.name, "fail")
        yield trial.sleep(10)
    trial.lab.run_by_hand(trial.name, "hang")
    yield trial.sleep(PAGE_LIMIT + 30)


@situation(deadline="40s", min_allowance="10m")
def deadline(trial: Trial) -> Script:
    """A run hangs, and the pipeline has a `deadline`: a page at that time."""
    yield from trial.warm_up("hang")
    yield trial.wait_for_new_run()
    yield from trial.expect_page(trial.list_runs("open")[-1], 40, warns_first=False)


@situation(period=86400, every="100s")
def every(trial: Trial) -> Script:
    """Nothing has succeeded within `every`: a page, which a manual success ends."""
    trial.allow("page")
    yield trial.wait_for_level("page")
    trial.lab.run_by_hand(trial.name, "succeed")
    yield trial.wait_for_level("nothing")


@situation("fail", ignore="true", deadline="30s")
def ignored(trial: Trial) -> Script:
    """Every run fails, and the pipeline has `ignore`: nothing."""
    yield trial.wait_for_watcher()
    yield trial.wait_for_runs(4, "failed")


class Player:
    """Advances all situations in one thread."""

    def __init__(self, lab: EngineLab, watcher: Watcher, situations: list[Situation]) -> None:
        self.lab, self.watcher = lab, watcher
        self.trials = {one.pipeline.name: Trial(lab, watcher, one.pipeline) for one in situations}
        self.scripts = {one.pipeline.name: one.play(self.trials[one.pipeline.name]) for one in situations}
        # What each situation that has not finished is waiting for.
        self.waits = {name: next(script) for name, script in self.scripts.items()}
        self.unsupported: dict[str, str] = {}
        self.failures: dict[str, str] = {}
        self.is_watching = False
        # The preparation and the situations each have the whole limit.
        self.end = time.monotonic() + TIME_LIMIT_SECONDS

    def read_records(self) -> None:
        for name, records in self.lab.records().items():
            self.trials[name].shown_name = records.shown_name
            self.trials[name].runs |= {run.id: run for run in records.runs}

    def start_watcher_if_ready(self) -> None:
        if not self.is_watching and all(wait.needs_watcher for wait in self.waits.values()):
            log("starting the watcher")
            self.watcher.start()
            self.is_watching = True
            self.end = time.monotonic() + TIME_LIMIT_SECONDS

    def advance(self, name: str, incident: Json | None) -> None:
        """Judges the incident, also after the situation has finished, and runs the script until it waits."""
        trial = self.trials[name]
        trial.is_watched = self.is_watching
        try:
            trial.observe(incident)
            while name in self.waits and self.waits[name].is_over():
                self.waits[name] = next(self.scripts[name])
            return
        except StopIteration:
            log(f"{name}: finished")
        except Unsupported as reason:
            self.unsupported[name] = str(reason)
        except WrongAnswer as error:
            self.failures[name] = f"{error}\n  runs: {list(trial.runs.values())}"
            log(f"{name}: FAILED: {error}")
        self.waits.pop(name, None)

    def play(self) -> None:
        while self.waits and time.monotonic() < self.end:
            self.start_watcher_if_ready()
            self.read_records()
            incidents = {one["name"]: one for one in self.watcher.incidents()} if self.is_watching else {}
            for name, trial in self.trials.items():
                incident = incidents.pop(trial.shown_name, None)
                if name not in self.failures | self.unsupported:
                    self.advance(name, incident)
            for name, incident in incidents.items():
                self.failures.setdefault(f"other incident {name}", f"no situation explains {incident}")
            time.sleep(2)
        for name, wait in self.waits.items():
            trial = self.trials[name]
            self.failures[name] = f"timed out waiting for {wait.what}; the watcher shows {trial.incident}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("engine")
    parser.add_argument("--port", type=int, default=harness.DEFAULT_PORT, help="the first of 21 ports")
    names = [one.pipeline.name for one in SITUATIONS]
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="SITUATION")
    arguments = parser.parse_args()
    situations = [one for one in SITUATIONS if one.pipeline.name in arguments.only]
    with harness.open_lab(arguments.engine, arguments.port) as lab:
        lab.create(*(one.pipeline for one in situations))
        with Watcher(harness.engine_flags(lab), lab.directory, arguments.port + harness.LAB_PORTS) as watcher:
            player = Player(lab, watcher, situations)
            player.play()
        for one in situations:
            name = one.pipeline.name
            result = (
                "FAILED" if name in player.failures else "unsupported" if name in player.unsupported else "ok"
            )
            print(f"{result:12}{name:17}{one.play.__doc__} {player.unsupported.get(name, '')}".rstrip())
        for name, failure in player.failures.items():
            print(f"{name}: {failure}")
        require(not player.failures, "every situation that the engine can express has the right answer")


if __name__ == "__main__":
    main()
