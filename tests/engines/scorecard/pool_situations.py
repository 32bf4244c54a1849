"""The situations that every engine's pools get."""

import time
from collections.abc import Callable

from runner import Run, poll, sleep_until
from situation import ALLOWED, Kind, Situation, Trial

# The pools that an engine creates before the run, with their sizes in its `unit`.
POOLS = {"surge": 1, "frozen": 1, "held": 1, "raised": 1, "lowered": 2, "deleted": 1}
JOB_SECONDS = 120
GROW_AND_SHRINK: dict[Kind, float] = {"grow": 180, "shrink": JOB_SECONDS + 600}


def work_off(run: Run, trial: Trial, pool: str) -> None:
    """Allows a pool to grow while its jobs last, and requires it to return to its first size afterwards."""
    trial.allow_resize("grow", run.engine.unit)
    trial.wait_for("grow")
    poll(lambda: run.engine.waiting(pool) == 0, f"the backlog of {pool} to end", 900)
    trial.forbid("grow", after=JOB_SECONDS)
    trial.allow_resize("shrink", run.engine.unit)
    trial.wait_for("shrink")


def submit_surge(run: Run, pool: str, jobs: int = 4) -> None:
    run.engine.submit(pool, jobs * run.engine.unit, JOB_SECONDS)
    poll(lambda: run.engine.waiting(pool), f"a backlog in {pool}")


def pool_situations(run: Run) -> list[Situation]:
    engine = run.engine

    def target(pool: str) -> str:
        return engine.pool_prefix + pool

    def surge(trial: Trial) -> None:
        submit_surge(run, "surge")
        work_off(run, trial, "surge")

    def new_pool(trial: Trial) -> None:
        engine.create_pool("new", engine.unit)
        run.wait_for_member(target("new"))
        submit_surge(run, "new", 5)
        work_off(run, trial, "new")

    def restrained(pool: str, restrain: Callable[[], float]) -> Callable[[Trial], None]:
        def script(trial: Trial) -> None:
            submit_surge(run, pool, 5)
            sleep_until(restrain())
            work_off(run, trial, pool)

        return script

    def resize(pool: str, size: int) -> None:
        run.by_hand(target(pool), size * engine.unit, lambda: engine.resize_pool(pool, size * engine.unit))

    def raised(_: Trial) -> None:
        resize("raised", 2)
        time.sleep(600)

    def lowered(trial: Trial) -> None:
        resize("lowered", 1)
        time.sleep(30)
        submit_surge(run, "lowered", 3)
        trial.allow("page")
        time.sleep(420)

    def deleted(_: Trial) -> None:
        run.not_replayed.add(target("deleted"))
        engine.delete_pool("deleted")
        time.sleep(600)

    frozen = restrained("frozen", lambda: run.freeze(target("frozen"), 2))
    held = restrained("held", lambda: run.hold(target("held"), 150))
    return [
        Situation("a surge", surge, GROW_AND_SHRINK, [target("surge")]),
        Situation("a surge in a new pool", new_pool, GROW_AND_SHRINK, [target("new")]),
        Situation("a freeze begins and ends during a surge", frozen, GROW_AND_SHRINK, [target("frozen")]),
        Situation("a hold begins and ends during a surge", held, GROW_AND_SHRINK, [target("held")]),
        Situation("a person enlarges an idle pool", raised, {}, [target("raised")], True),
        Situation(
            "a person throttles a pool with a backlog", lowered, {"page": ALLOWED}, [target("lowered")], True
        ),
        Situation("a pool is deleted", deleted, {}, [target("deleted")], True),
    ]


def lock_situation(run: Run) -> Situation:
    def script(_: Trial) -> None:
        run.engine.create_pool("lock", 1)
        run.wait_for_member(run.engine.pool_prefix + "lock")
        run.engine.submit("lock", 3, JOB_SECONDS)
        time.sleep(420)

    return Situation(
        "a pool with one slot serializes jobs", script, {}, [run.engine.pool_prefix + "lock"], True
    )


def limited_elsewhere(run: Run, name: str) -> Situation:
    """Returns a backlog in the pool `roomy`, whose jobs another limit holds back."""

    def script(trial: Trial) -> None:
        # The backlog outlasts the delay of a page.
        submit_surge(run, "roomy", 4)
        trial.linger()

    return Situation(name, script, {}, [run.engine.pool_prefix + "roomy"], True)


def restart(name: str, action: Callable[[], None]) -> Situation:
    """Returns a restart, after which nothing may happen. It is first, so later phases show a late page."""

    def script(_: Trial) -> None:
        action()
        time.sleep(30)

    return Situation(name, script, is_look_alike=True, phase=0)


def outage(name: str, begin: Callable[[], None], policy: str, phase: int) -> Situation:
    """Returns an outage of the whole engine, for which `policy` must page. It belongs in the last phase."""

    def script(trial: Trial) -> None:
        begin()
        trial.allow("page")
        trial.wait_for("page")

    return Situation(name, script, {"page": 330}, [policy], True, phase)
