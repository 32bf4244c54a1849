"""Runs a starter policy against one engine, and records what happens to its targets and who is paged.

Actions are read from the engine's own database, and never from quorate.
"""

import base64
import itertools
import json
import threading
import time
import tomllib
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, TypeVar

from recorder import Recorder
from rig import REPOSITORY, Cluster, fetch, wait_until
from situation import Event, Kind, Situation, Trial

T = TypeVar("T")
# A pool's size, or whether a switch is paused.
State = int | bool


class Engine(ABC):
    """A running engine with pools. A pool's `name` is its name in the engine."""

    name: str
    pool_prefix: str
    # The size of the situations' smallest pools. A size of one would make a pool a lock.
    unit = 2
    # How long a new target's readings are only bounds, and one more export.
    warm_up_seconds = 100
    # How much of each 10 s window the recording keeps.
    recorded_millis = 10_000

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def init_flags(self) -> list[str]:
        """Returns the flags with which `quorate init` reaches the engine."""

    @abstractmethod
    def states(self) -> dict[str, State]:
        """Returns the state of every target, from the engine's database."""

    @abstractmethod
    def create_pool(self, name: str, size: int) -> None: ...

    @abstractmethod
    def resize_pool(self, name: str, size: int) -> None: ...

    @abstractmethod
    def delete_pool(self, name: str) -> None: ...

    @abstractmethod
    def submit(self, name: str, jobs: int, seconds: int) -> None:
        """Adds jobs, each of which occupies one unit of the pool's size."""

    @abstractmethod
    def waiting(self, name: str) -> int: ...


class Run:
    """A deployment as in docs/one-team.md, and what a team does to it."""

    def __init__(self, engine: Engine) -> None:
        self.engine, self.cluster = engine, engine.cluster
        self.starter = (REPOSITORY / f"examples/starters/{engine.name}.toml").read_text()
        self.events: list[Event] = []
        self.trials: list[Trial] = []
        self.states: dict[str, State] = {}
        # Each target's first state, and the states that people gave it.
        self.manual: list[tuple[float, str, State]] = []
        # CI's replay leaves out these targets, because it has no stops, freezes, deletions or sizes of zero.
        self.not_replayed: set[str] = set()
        self.pages: set[tuple[str, str]] = set()
        self.ended_at = 0.0
        self.lock = threading.RLock()
        self.recorder = self.cluster.enter_context(Recorder(self.cluster.base_port + 7))

    def start(self) -> None:
        cluster = self.cluster
        cluster.environment["QUORATE_DIR"] = str(cluster.data)
        cluster.replicas = [f"http://127.0.0.1:{cluster.base_port + 2}"]
        self.engine.start()
        flags = ["--pushed-metrics", *self.engine.init_flags()]
        cluster.run("init", f"--engine={self.engine.name}", f"--base-port={cluster.base_port}", *flags)
        # One team needs no relay. This one feeds the recorder, and some situations restart it.
        cluster.start("up", "up", f"--metrics-to={cluster.url('relay')}")
        cluster.wait_until((cluster.data / "console.url").exists, "`quorate up` to start", 300)
        self.start_relay()
        for policy in tomllib.loads(self.starter)["policy"]:
            if "then" in policy:
                cluster.run("policy", "enable", policy["name"])

    def start_relay(self) -> None:
        destinations = [f"--to={self.cluster.replicas[0]}", f"--to={self.recorder.url}"]
        listen = f"--listen={self.cluster.addresses['relay']}"
        self.cluster.start("relay", "relay", listen, "--queue=queue", *destinations)

    def play(self, situations: Sequence[Situation]) -> None:
        self.watch_for(self.engine.warm_up_seconds)
        ordered = sorted(situations, key=lambda situation: situation.phase)
        for phase, group in itertools.groupby(ordered, lambda situation: situation.phase):
            trials = [Trial(situation, self.events) for situation in group]
            self.trials += trials
            print(f"{time.strftime('%T')} phase {phase}: {len(trials)} situations", flush=True)
            for trial in trials:
                threading.Thread(target=play_script, args=[trial], daemon=True).start()
            while not all(trial.is_over or trial.is_lingering for trial in trials):
                self.watch_for(1)
        while not all(trial.is_over for trial in self.trials):
            self.watch_for(1)
        self.ended_at = time.time()

    def watch_for(self, seconds: float) -> None:
        end = time.time() + seconds
        while time.time() < end:
            with self.lock:
                self.watch_targets()
            self.watch_pages()
            time.sleep(2)

    def watch_targets(self) -> None:
        states = self.engine.states()
        for target, state in states.items():
            before = self.states.get(target)
            if before is None:
                self.manual.append((time.time(), target, state))
            elif before != state:
                size = None if isinstance(state, bool) else state
                self.record(action_kind(before, state), target, f"{before} -> {state}", size)
        self.states = states

    def watch_pages(self) -> None:
        status = fetch(f"{self.cluster.replicas[0]}/v1/status")
        if status is None:
            return
        paging = [problem for problem in json.loads(status)["problems"] if problem["severity"] == "page"]
        # The alert rules leave out a problem that another one has caused.
        pages = {problem_key(problem): problem["cause"] for problem in paging if "caused_by" not in problem}
        for kind, name in sorted(pages.keys() - self.pages):
            self.record("page", name.partition("@")[2] or name, f"{kind} {name}: {pages[kind, name]}")
        self.pages = set(pages)

    def record(self, kind: Kind, subject: str, detail: str, size: int | None = None) -> None:
        self.events.append(Event(time.time(), kind, subject, detail, size))
        print(f"{time.strftime('%T')}   {kind} {subject}: {detail}", flush=True)

    def by_hand(self, target: str, state: State, change: Callable[[], object]) -> None:
        """Changes a target in the engine, as a person would."""
        with self.lock:
            self.watch_targets()
            change()
            self.states[target] = state
            self.manual.append((time.time(), target, state))

    def wait_for_member(self, target: str) -> None:
        def is_member() -> bool:
            page = fetch(f"{self.cluster.replicas[0]}/v1/members?after={target[:-1]}")
            return page is not None and target.encode() in base64.b64decode(json.loads(page)["targets"])

        poll(is_member, f"{target} to become a target")

    def hold(self, target: str, seconds: int) -> float:
        """Stops a target as an operator, and returns when the stop ends."""
        self.not_replayed.add(target)
        end = time.time() + seconds
        self.cluster.run("stop", f"--target={target}", f"--for={seconds}s")
        return end

    def freeze(self, target: str, minutes: int) -> float:
        """Adds a calendar that freezes a target from now on, and returns when it ends."""
        self.not_replayed.add(target)
        with self.lock:
            start = time.time() // 60 * 60
            end = start + 60 * (minutes + 1)
            begins, ends = (f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M}" for at in (start, end))
            with (self.cluster.data / "policy.toml").open("a") as file:
                file.write(
                    f'\n[[calendar]]\nname = "{target}"\ntime_zone = "UTC"\nfreezes = ["{target}"]\n'
                    f'once = [{{ from = "{begins}", to = "{ends}" }}]\n'
                )
            self.cluster.run("policy", "apply")
        return end

    def restart_relay(self) -> None:
        self.cluster.stop("relay")
        time.sleep(30)
        self.start_relay()


def play_script(trial: Trial) -> None:
    try:
        trial.situation.script(trial)
    except Exception:
        trial.error = traceback.format_exc(limit=4, chain=False)
        print(f"the script of {trial.situation.name!r} failed:\n{trial.error}", flush=True)
    trial.is_over = True
    # A process that the script has started would get its parent-death signal when this thread ends.
    threading.Event().wait()


def poll(probe: Callable[[], T], what: str, seconds: float = 600) -> T:
    """Like `wait_until`, but slowly, because many scripts wait at once."""

    def slow_probe() -> T:
        result = probe()
        if not result:
            time.sleep(3)
        return result

    return wait_until(slow_probe, what, seconds)


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.time()))


def action_kind(before: State, after: State) -> Kind:
    if isinstance(after, bool):
        return "pause" if after else "resume"
    return "grow" if after > before else "shrink"


def problem_key(problem: dict[str, Any]) -> tuple[str, str]:
    return problem["kind"], problem["subject"].get("name", "cluster")
