"""The situations that every engine's pipelines get. Each script leaves its frequent pipelines paused."""

import time
from collections.abc import Callable, Sequence
from typing import Any

from runner import poll, sleep_until
from situation import ALLOWED, Kind, Trial

from remedies.engine import MIN_ALLOWANCE, PAGE_LIMIT, Answer, Pipeline, daily
from remedies.run import Case, Run, Script

# From the third separate failure.
PAUSE: dict[Kind, float] = {"pause": 330}
MAY_PAUSE: dict[Kind, float] = {"pause": ALLOWED}
# A page is required only if it is due for more than 90 s.
PAGE_SECONDS = 110
# Long enough for a needless page or pause.
LINGER_SECONDS = 180
# Longer than a replica's `page_after`, so that a second page for the outage would show.
LAST_OUTAGE_SECONDS = 780
LOCKED_OUT = [f"locked_out_{number}" for number in range(10)]


class Scripts:
    """The steps that scripts share."""

    def __init__(self, run: Run) -> None:
        self.run, self.engine, self.period = run, run.engine, run.engine.shortest_period

    def frequent(self, name: str, answer: Answer, **fields: Any) -> Pipeline:
        return Pipeline(name, answer, self.period, **fields)

    def begin(self, name: str, outcomes: str) -> float:
        """Returns the time from which the runs have these outcomes."""
        if not self.engine.has_past:
            self.run.wait_for_runs(name, "success", 3, 0)
        start = time.time()
        self.engine.prescribe(name, outcomes)
        if self.run.pipelines[name]["is_paused"]:
            self.run.set_paused(name, False)
        return start

    def expect_pause(self, trial: Trial, name: str, since: float, not_before: float = 0) -> None:
        """Waits until a failing pipeline's page is required, and for its pause if the starter has one."""
        third = self.run.wait_for_third_attempt(name, since)
        if self.engine.is_paused_by_starter:
            trial.allow("pause", since=max(third, not_before), subjects=[self.run.target(name)])
            trial.wait_for("pause")
        else:
            sleep_until(self.run.list_runs(name, "failed", since)[0]["ended"] + PAGE_LIMIT)
        time.sleep(PAGE_SECONDS)

    def retire(self, trial: Trial, *names: str) -> None:
        """Fixes pipelines, lets each succeed, and pauses them."""
        start = time.time()
        for name in names:
            self.engine.prescribe(name, "S")
            self.engine.release(name)
            if self.run.pipelines[name]["is_paused"]:
                self.run.set_paused(name, False)
        trial.forbid("pause")
        for name in names:
            self.run.wait_for_runs(name, "success", 1, start)
        # The watcher must read the resumed pipeline.
        sleep_until(start + 50)
        for name in names:
            self.run.set_paused(name, True)

    def breaks(self, name: str, outcomes: str = "SF") -> Script:
        def script(trial: Trial) -> None:
            self.expect_pause(trial, name, self.begin(name, outcomes))
            self.retire(trial, name)

        return script

    def stalls(self, name: str, outcomes: str = "SH", then: Callable[[], object] = lambda: None) -> Script:
        """Returns a script whose pipeline succeeds once, and never again after `then`."""

        def script(_: Trial) -> None:
            self.run.wait_for_runs(name, "success", 1, self.begin(name, outcomes))
            then()
            time.sleep(self.period + PAGE_LIMIT + PAGE_SECONDS)
            self.run.set_paused(name, True)

        return script

    def runs_for(self, name: str, outcomes: str, seconds: float) -> Script:
        def script(_: Trial) -> None:
            self.begin(name, outcomes)
            time.sleep(seconds)
            self.run.set_paused(name, True)

        return script

    def rest(self, _: Trial) -> None:
        time.sleep(LINGER_SECONDS)


class PipelineScripts(Scripts):
    def third_failure_during_restart(self, trial: Trial) -> None:
        name = "unlucky"
        start = self.begin(name, "SF")
        self.run.wait_for_runs(name, "failed", 2, start)
        time.sleep(self.period - 20)
        self.run.restart_quorate(lambda: self.run.wait_for_third_attempt(name, start))
        self.expect_pause(trial, name, start)
        # Another situation of this phase restarts the engine, which can postpone the page.
        time.sleep(PAGE_LIMIT)
        self.retire(trial, name)

    def two_break(self, trial: Trial) -> None:
        first = self.begin("sales", "SF")
        second = self.begin("refunds", "SSF")
        self.run.wait_for_third_attempt("sales", first)
        self.expect_pause(trial, "refunds", second)
        self.retire(trial, "sales", "refunds")

    def propped_up(self, trial: Trial) -> None:
        name = "propped_up"
        start = self.begin(name, "SF")
        for count in range(2, 10, 2):
            self.run.wait_for_runs(name, "failed", count, start)
            self.engine.run_by_hand(name, "S")
        time.sleep(self.period)
        self.retire(trial, name)

    def nursed(self, _: Trial) -> None:
        name = "nursed"
        self.run.wait_for_runs(name, "failed", 2, self.begin(name, "SFFFFS"))
        self.engine.run_by_hand(name, "S")
        time.sleep(3 * self.period + 90)
        self.run.set_paused(name, True)

    def manual_runs_fail(self, name: str) -> Script:
        def script(_: Trial) -> None:
            start = time.time()
            for count in range(1, 5):
                self.engine.run_by_hand(name, "F")
                self.run.wait_for_runs(name, "failed", count, start, "manual")
            time.sleep(LINGER_SECONDS)

        return script

    def marked_successful(self, _: Trial) -> None:
        name = "marked"
        since = self.begin(name, "SFFFFFS")
        for _number in range(5):
            failed = self.run.wait_for_runs(name, "failed", 1, since)
            time.sleep(30)
            self.engine.end_run(name, failed["run_id"], "succeed")
            since = failed["ended"]
        time.sleep(2 * self.period)
        self.run.set_paused(name, True)

    def paused_while_paging(self, _: Trial) -> None:
        name = "shelved"
        first = self.run.wait_for_runs(name, "failed", 1, self.begin(name, "SFFH"))
        sleep_until(first["ended"] + PAGE_LIMIT + PAGE_SECONDS)
        self.run.set_paused(name, True)
        time.sleep(PAGE_SECONDS)

    def paused_at_third_failure(self, trial: Trial) -> None:
        name = "attended"
        self.run.wait_for_runs(name, "failed", 3, self.begin(name, "SF"))
        self.run.set_paused(name, True)
        time.sleep(LINGER_SECONDS)
        self.retire(trial, name)

    def paused_during_run(self, trial: Trial) -> None:
        name = "interrupted"
        self.wait_for_hung_run(name, self.begin(name, "SHS"))
        self.run.set_paused(name, True)
        time.sleep(PAGE_LIMIT + 30)
        self.retire(trial, name)

    def paused_over_runs(self, trial: Trial) -> None:
        name = "on_leave"
        self.run.wait_for_runs(name, "success", 2, self.begin(name, "S"))
        self.run.set_paused(name, True)
        time.sleep(PAGE_LIMIT + 60)
        self.retire(trial, name)

    def paused_again_and_again(self, trial: Trial) -> None:
        name = "maintained"
        since = self.begin(name, "SF")
        for _ in range(3):
            self.run.wait_for_runs(name, "failed", 2, since)
            self.run.set_paused(name, True)
            time.sleep(45)
            since = time.time()
            self.run.set_paused(name, False)
        self.expect_pause(trial, name, since)
        self.retire(trial, name)

    def wait_for_hung_run(self, name: str, start: float) -> float:
        """Returns when the run after the first success was queued."""
        success = self.run.wait_for_runs(name, "success", 1, start)
        queued: float = self.run.wait_for_runs(name, "open", 1, success["ended"])["queued"]
        time.sleep(15)
        return queued

    def slow_once(self, trial: Trial) -> None:
        name = "slow_once"
        sleep_until(self.wait_for_hung_run(name, self.begin(name, "SHS")) + MIN_ALLOWANCE + 40)
        self.retire(trial, name)

    def lock_is_held(self, _: Trial) -> None:
        self.wait_for_hung_run("lock_holder", self.begin("lock_holder", "SH"))
        for name in LOCKED_OUT:
            self.begin(name, "S")
        time.sleep(2 * self.period + PAGE_LIMIT + PAGE_SECONDS)
        for name in ("lock_holder", *LOCKED_OUT):
            self.run.set_paused(name, True)

    def broken_before_start(self, name: str) -> Script:
        def script(trial: Trial) -> None:
            if self.engine.is_paused_by_starter:
                trial.allow("pause", since=self.run.enabled_at)
                trial.wait_for("pause")
            time.sleep(LINGER_SECONDS)

        return script

    def repeats(self, name: str, state: str, chosen: slice, outcome: str, times: int = 1) -> Script:
        def script(_: Trial) -> None:
            runs = self.run.list_runs(name, state)[chosen]
            for _number in range(times):
                start = time.time()
                for run in runs:
                    self.run.repeat(name, run, outcome)
                self.run.wait_for_runs(name, "success" if outcome == "S" else "failed", len(runs), start)
                time.sleep(40)
            time.sleep(LINGER_SECONDS)

        return script

    def survives(self, name: str, component: str, seconds: float, after: float = 0) -> Script:
        """Returns a script that interrupts a component while a healthy pipeline runs."""

        def script(trial: Trial) -> None:
            self.run.wait_for_runs(name, "success", 1, self.begin(name, "S"))
            time.sleep(after)
            self.run.interrupt(component, seconds)
            self.run.wait_for_runs(name, "success", 2, time.time())
            poll(lambda: not self.run.list_runs(name, "open"), f"the runs of {name} to end")
            self.run.set_paused(name, True)

        return script

    def dies(self, components: Sequence[str]) -> Script:
        def script(_: Trial) -> None:
            # The page for an earlier outage must end first.
            time.sleep(PAGE_SECONDS)
            for component in components:
                self.run.kill(component)
            time.sleep(LAST_OUTAGE_SECONDS)

        return script


def incident(name: str, script: Script, *pipelines: Pipeline, **fields: Any) -> Case:
    fields.setdefault("expect", PAUSE)
    return Case(name, script, pipelines=pipelines, **fields)


def look_alike(name: str, script: Script, *pipelines: Pipeline, **fields: Any) -> Case:
    """Returns a situation whose right answer is to do nothing, or only to page."""
    return Case(name, script, is_look_alike=True, pipelines=pipelines, **fields)


def live_situations(scripts: PipelineScripts) -> list[Case]:
    frequent, runs_for = scripts.frequent, scripts.runs_for
    return [
        incident("every scheduled run fails", scripts.breaks("broken", "SSF"), frequent("broken", "page")),
        incident(
            "the third failure comes while quorate restarts",
            scripts.third_failure_during_restart,
            frequent("unlucky", "page"),
            phase=2,
        ),
        incident(
            "a failing pipeline is paused again and again",
            scripts.paused_again_and_again,
            frequent("maintained", "page"),
        ),
        look_alike(
            "manual runs succeed between failing scheduled runs",
            scripts.propped_up,
            frequent("propped_up", "page"),
        ),
        look_alike(
            "a manual run succeeds between failures", scripts.nursed, frequent("nursed", "at most a warning")
        ),
        look_alike(
            "every other run fails", runs_for("flaky", "SF*", 360), frequent("flaky", "at most a warning")
        ),
        look_alike(
            "two failures and a success, again and again",
            runs_for("shaky", "SFF*", 6.5 * scripts.period),
            frequent("shaky", "at most a warning"),
        ),
        look_alike(
            "a pipeline is only started by hand",
            scripts.manual_runs_fail("by_hand"),
            Pipeline("by_hand", "nothing", trigger="manual", past=""),
        ),
        look_alike(
            "hand-started runs of a healthy pipeline fail",
            scripts.manual_runs_fail("tried_out"),
            daily("tried_out", "nothing") if scripts.engine.has_past else frequent("tried_out", "nothing"),
        ),
        look_alike(
            "a person pauses a pipeline that pages", scripts.paused_while_paging, frequent("shelved", "page")
        ),
        look_alike(
            "a person pauses a failing pipeline first",
            scripts.paused_at_third_failure,
            frequent("attended", "at most a warning"),
        ),
        look_alike(
            "a person pauses a healthy pipeline during a run",
            scripts.paused_during_run,
            frequent("interrupted", "nothing"),
        ),
        look_alike("runs fall into a pause", scripts.paused_over_runs, frequent("on_leave", "nothing")),
        look_alike("every run hangs", scripts.stalls("hanging"), frequent("hanging", "page")),
        look_alike(
            "a hung run makes the engine skip the later ones",
            scripts.stalls("blocked", "SHS"),
            frequent("blocked", "page", forbids_overlap=True),
        ),
        look_alike(
            "one old run hangs while later ones succeed",
            runs_for("one_hung", "SHS", 330),
            frequent("one_hung", "warning"),
        ),
        look_alike(
            "one run outlasts its allowance, and succeeds",
            scripts.slow_once,
            frequent("slow_once", "warning", forbids_overlap=True),
        ),
        look_alike(
            "the API server restarts",
            scripts.survives("steady", "api-server", 0, after=150),
            frequent("steady", "at most a warning"),
            phase=2,
        ),
    ]


def backdated_situations(scripts: PipelineScripts) -> list[Case]:
    """Returns the situations that need a past, or the means to mark a run."""
    frequent, rest, repeats = scripts.frequent, scripts.rest, scripts.repeats
    locked = [
        frequent(name, "page", pool="mutex", forbids_overlap=True) for name in ("lock_holder", *LOCKED_OUT)
    ]
    return [
        incident(
            "a daily pipeline had failed for four days",
            scripts.broken_before_start("long_broken"),
            daily("long_broken", "page", "FFFF"),
            expect=MAY_PAUSE,
        ),
        look_alike("it was then fixed and run by hand", rest, daily("mended", "nothing", "FFFFm")),
        look_alike(
            "a daily pipeline breaks again a week later", rest, daily("relapsed", "page", "FFFFSSSSSSSFF")
        ),
        look_alike(
            "one failed run is cleared twice and fails again",
            repeats("cleared", "failed", slice(1), "F", times=2),
            daily("cleared", "warning", "F"),
        ),
        look_alike(
            "a person reprocesses three old days, which fail",
            repeats("reprocessed", "success", slice(-9, -6), "F"),
            daily("reprocessed", "nothing"),
        ),
        look_alike(
            "a person clears last week's successful runs",
            repeats("redone", "success", slice(-7, None), "S"),
            daily("redone", "nothing"),
        ),
        look_alike(
            "a person marks each failed run as successful",
            scripts.marked_successful,
            frequent("marked", "at most a warning"),
        ),
        look_alike(
            "a hung run holds a lock that ten other pipelines need",
            scripts.lock_is_held,
            *locked,
            pools={"mutex": 1},
            most_alerts=4,
        ),
    ]


def scheduler_outage(scripts: PipelineScripts, phase: int) -> Case:
    script = scripts.survives("stranded", "scheduler", 290)
    pipeline = scripts.frequent("stranded", "at most a warning")
    return look_alike("the scheduler is down for five minutes", script, pipeline, phase=phase)


def last_outage(scripts: PipelineScripts, *components: str) -> Case:
    return look_alike("the engine dies", scripts.dies(components), phase=9)
