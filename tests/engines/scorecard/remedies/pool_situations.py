"""The situations that every engine's pools get."""

import time
from collections.abc import Callable

from runner import poll, sleep_until
from situation import ALLOWED, Kind, Trial

from remedies.engine import PAGE_LIMIT, POOL_SIZE, Pipeline
from remedies.pipeline_situations import PAGE_SECONDS, Scripts
from remedies.run import Case, Script

JOB_SECONDS = 60
# From the first job that ends during a backlog, and from the end of the backlog.
GROW_AND_SHRINK: dict[Kind, float] = {"grow": 180, "shrink": 600}
# A plan may rest on a reading that is one poll old, and expires after a minute.
STALE_SECONDS = 90
# Long enough for a wrong growth, and for the page of a policy whose symptom lasts.
QUIET_SECONDS = 420


class PoolScripts(Scripts):
    def waiting(self, pool: str) -> int:
        return int(self.run.pools.get(pool, {}).get("waiting", 0))

    def submit_surge(self, pool: str, jobs: int = 12, is_limited: bool = False) -> None:
        self.engine.submit(pool, jobs, JOB_SECONDS, is_limited)
        poll(lambda: self.waiting(pool), f"a backlog in {pool}")

    def work_off(self, trial: Trial, pool: str, not_before: float = 0) -> None:
        """Requires growth once jobs end during the backlog, and the first size after the backlog."""
        size = self.run.pools[pool]["size"]
        finished = poll(lambda: self.run.pools[pool]["finished"], f"a job of {pool} to end")
        trial.allow_resize("grow", size, max(finished, not_before))
        self.wait_for_end_of_backlog(pool)
        trial.forbid("grow", after=STALE_SECONDS)
        if trial.first_event(trial.windows[0]):
            trial.allow_resize("shrink", size, time.time() - 10)
            trial.wait_for("shrink")

    def wait_for_end_of_backlog(self, pool: str) -> None:
        poll(lambda: not self.waiting(pool), f"the backlog of {pool} to end", 900)

    def surges(self, pool: str) -> Script:
        def script(trial: Trial) -> None:
            self.submit_surge(pool)
            self.work_off(trial, pool)

        return script

    def new_pool(self, trial: Trial) -> None:
        self.engine.create_pool("new", POOL_SIZE)
        self.run.wait_for_member(self.engine.pool_prefix + "new")
        self.surges("new")(trial)

    def restrained(self, pool: str, restrain: Callable[[str], float]) -> Script:
        def script(trial: Trial) -> None:
            self.submit_surge(pool, 14)
            self.work_off(trial, pool, restrain(self.engine.pool_prefix + pool))

        return script

    def never_grows(self, pool: str, jobs: int, is_limited: bool = False) -> Script:
        def script(_: Trial) -> None:
            self.submit_surge(pool, jobs, is_limited)
            time.sleep(QUIET_SECONDS)

        return script

    def raised(self, _: Trial) -> None:
        self.run.resize("raised", 2 * POOL_SIZE)
        time.sleep(600)

    def lowered(self, trial: Trial) -> None:
        self.run.resize("lowered", POOL_SIZE)
        time.sleep(30)
        self.submit_surge("lowered")
        trial.allow("page")
        time.sleep(QUIET_SECONDS)

    def deleted(self, _: Trial) -> None:
        self.engine.delete_pool("deleted")
        time.sleep(600)

    def hang_in_pool(self, name: str, pool: str, cancels: bool = False) -> Script:
        """One run ends just before the others hang, so the pool has had a recent success."""

        def script(_: Trial) -> None:
            start = self.begin(name, "SH")
            first = self.run.wait_for_runs(name, "success", 1, start)
            poll(lambda: self.waiting(pool), f"a backlog in {pool}")
            if cancels:
                poll(lambda: self.waiting(pool) > 1, f"two waiting runs in {pool}")
                self.engine.end_run(name, self.run.list_runs(name, "open")[-1]["run_id"], "cancel")
            sleep_until(max(first["ended"] + PAGE_LIMIT + 60 + PAGE_SECONDS, time.time() + 200))
            self.run.set_paused(name, True)

        return script


def pool_situations(scripts: PoolScripts) -> list[Case]:
    run = scripts.run

    def surge(name: str, script: Script, pool: str, size: int = POOL_SIZE) -> Case:
        return Case(name, script, GROW_AND_SHRINK, pools={pool: size}, most_actions=2)

    def quiet(name: str, script: Script, pool: str, size: int = POOL_SIZE) -> Case:
        return Case(name, script, is_look_alike=True, pools={pool: size})

    def hung(name: str, pool: str, cancels: bool) -> Case:
        pipeline = Pipeline(f"on_{pool}", "page", scripts.period, pool=pool)
        script = scripts.hang_in_pool(pipeline.name, pool, cancels)
        return Case(name, script, is_look_alike=True, pipelines=[pipeline], pools={pool: POOL_SIZE})

    frozen = scripts.restrained("frozen", lambda target: run.freeze(target, 3))
    held = scripts.restrained("held", lambda target: run.hold(target, 210))
    return [
        surge("a surge", scripts.surges("surge"), "surge"),
        surge("a surge in a new pool", scripts.new_pool, "new", 0),
        surge("a freeze begins and ends during a surge", frozen, "frozen"),
        surge("a hold begins and ends during a surge", held, "held"),
        quiet("a person enlarges an idle pool", scripts.raised, "raised"),
        Case(
            "a person throttles a pool with a backlog",
            scripts.lowered,
            {"page": ALLOWED},
            is_look_alike=True,
            pools={"lowered": 2 * POOL_SIZE},
        ),
        quiet("a pool is deleted", scripts.deleted, "deleted"),
        quiet("a pool with one slot serializes jobs", scripts.never_grows("lock", 5), "lock", 1),
        quiet("another limit causes a backlog", scripts.never_grows("roomy", 6, True), "roomy", 4),
        hung("hung runs fill a pool", "hung", False),
        hung("hung runs fill a pool, and a person cancels a waiting one", "jammed", True),
    ]
