"""The events of a run. They run one after the other, so at most one component is down at a time."""

import json
import math
import os
import re
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from cluster import SoakCluster
from engine import STOPPED_POOL, Engine
from record import ABSENT_REPLICA, STEADY_REPLICA, WINDOW_SECONDS, Cause, Outage, Step, Stop
from rig import REPLICAS, RigError
from senders import Senders

STORM_INCIDENTS = 100
ROUND_SECONDS, MIN_ROUNDS = 300, 3
# Half of the relay's `--max-age`, after which it would drop the absent replica's requests.
MAX_OUTAGE_SECONDS = 300
# A replica's reports are incomplete for the first windows after it starts.
RECOVERY_SECONDS = 4 * WINDOW_SECONDS
# Operators of three of the four owners must sign a policy change, and three owners must sign a root.
SIGNERS = 3


class Event(NamedTuple):
    """An action that is due after `fraction` of the run."""

    fraction: float
    description: str
    action: Callable[[], None]


class Actions:
    """Injects faults and acts as the operators and owners. Records whatever the cluster acknowledges."""

    def __init__(self, cluster: SoakCluster, engine: Engine, senders: Senders) -> None:
        self.cluster, self.engine, self.truth = cluster, engine, engine.truth
        self.senders = senders

    def restart(self, name: str, how: signal.Signals, down_seconds: float = 0) -> None:
        since = time.time()
        self.cluster.stop(name, how)
        time.sleep(down_seconds)
        launched = time.time()
        self.cluster.launch(name)
        self.cluster.wait_for_readyz(name)
        self.truth["outages"].append(Outage(process=name, since=since, until=time.time()))
        if name in REPLICAS:
            cause = Cause(page=f"replica_down {name}", since=since, until=launched, recovered=time.time())
            self.truth["causes"].append(cause)
        self.recover()

    def recover(self) -> None:
        self.cluster.wait_until_ready()
        time.sleep(RECOVERY_SECONDS)

    def restart_in_storm(self, name: str, how: signal.Signals) -> None:
        """Restarts a process while the plans of a storm are being applied."""
        changes = len(self.truth["changes"])
        self.engine.start_incidents(STORM_INCIDENTS)
        self.cluster.wait_until(
            lambda: len(self.truth["changes"]) >= changes + STORM_INCIDENTS // 10, "the plans of a storm"
        )
        self.restart(name, how)

    def start_bursts(self) -> None:
        """Waits for the exports, because a process's last one is lost for good if the relay is down."""
        self.senders.is_burst_due = True
        time.sleep(3 * WINDOW_SECONDS)

    def crash_postgres(self) -> None:
        """Kills the checkpointer. Postgres then closes all connections and runs crash recovery."""
        select = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
        os.kill(self.cluster.query(STEADY_REPLICA, select)[0]["pid"], signal.SIGKILL)
        time.sleep(RECOVERY_SECONDS)
        self.cluster.wait_until(
            lambda: all(self.cluster.metric(name, "quorate_store_up") == [1] for name in REPLICAS),
            "the replicas to write to Postgres again",
        )

    def request(self, event: str, *arguments: str, operator: int = 0) -> dict[str, Any]:
        """Runs a command as an operator, and returns its last event of the given kind."""
        output = self.cluster.run(*arguments, "--output=jsonl", *self.cluster.access(operator))
        events: list[dict[str, Any]] = [json.loads(line) for line in output.splitlines()]
        return [found for found in events if found["event"] == event][-1]

    def stop_pool(self, pool: int) -> None:
        """Stops a pool and starts an incident in it, which must last until the pool is resumed."""
        self.truth["requests"].append(self.request("ordered", "stop", f"--target=pool/{pool}")["digest"])
        self.truth["stops"].append(Stop(pool=pool, since=time.time(), until=math.inf))
        self.engine.start_incident(pool)

    def resume_pool(self, pool: int) -> None:
        for stop in self.truth["stops"]:
            if stop["pool"] == pool:
                stop["until"] = min(stop["until"], time.time())
        self.truth["requests"].append(self.request("ordered", "resume", f"--target=pool/{pool}")["digest"])

    def stop_and_resume(self) -> None:
        pool = self.engine.next_pool()
        self.stop_pool(pool)
        time.sleep(4 * WINDOW_SECONDS)
        self.resume_pool(pool)

    def change_policy(self) -> None:
        """Switches the policy between adding one slot and adding two."""
        slots, requested = 3 - self.truth["steps"][-1]["slots"], time.time()
        current = self.cluster.run("policy", "show", *self.cluster.replica_flags())
        changed = re.sub(r"add_slots = [12]\b", f"add_slots = {slots}", current)
        if changed == current:
            raise RigError(f"the policies already have add_slots = {slots}, so the last change was lost")
        (self.cluster.directory / "changed.toml").write_text(changed)
        for operator in range(SIGNERS):
            progress = self.request("policies", "policy", "apply", "changed.toml", operator=operator)
        if not progress["in_force"]:
            raise RigError(f"a policy change is not in effect after {SIGNERS} signatures: {progress}")
        self.truth["requests"].append(progress["policies"])
        self.truth["steps"].append(Step(slots=slots, requested=requested, confirmed=time.time()))

    def change_root(self) -> None:
        epoch, replicas = self.truth["epoch"] + 1, self.cluster.replica_flags()
        previous = "data/root.json" if epoch == 2 else f"root-{epoch - 1}.json"
        draft, root = f"draft-{epoch}.toml", f"root-{epoch}.json"
        proposal = self.cluster.run("cluster", "propose", draft, *replicas)
        fingerprint = proposal.splitlines()[-1].split(": ")[1]
        for key in sorted((self.cluster.data / "owners").glob("*.key"))[:SIGNERS]:
            flags = [f"--after={previous}", f"--owner-key={key}", f"--root={root}"]
            self.cluster.run("root", "sign", draft, *flags, f"--fingerprint={fingerprint}")
        self.cluster.run("cluster", "submit", root, *replicas)
        self.truth["epoch"] = epoch
        self.recover()


def build_schedule(actions: Actions, seconds: float) -> list[Event]:
    """Returns the events in order.

    Whatever could reset the memory of the steady replica, the relay or the agent is in the first half, so
    that the second half shows their trend. Rounds of the other events repeat from start to end.
    """
    kill, terminate = signal.SIGKILL, signal.SIGTERM
    outage = min(seconds / 20, MAX_OUTAGE_SECONDS)
    events = [
        Event(0.00, "stop a pool for most of the run", partial(actions.stop_pool, STOPPED_POOL)),
        Event(0.04, "kill the relay", partial(actions.restart, "relay", kill)),
        Event(0.08, "kill the agent in a storm", partial(actions.restart_in_storm, "agent", kill)),
        Event(0.16, "submit the second root", actions.change_root),
        Event(0.20, "restart the relay", partial(actions.restart, "relay", terminate)),
        Event(0.22, "restart the agent in a storm", partial(actions.restart_in_storm, "agent", terminate)),
        Event(0.26, "crash Postgres", actions.crash_postgres),
        Event(
            0.30,
            f"kill {ABSENT_REPLICA} for {outage:.0f} s",
            partial(actions.restart, ABSENT_REPLICA, kill, outage),
        ),
        Event(0.40, "submit the third root", actions.change_root),
        Event(0.95, "resume the stopped pool", partial(actions.resume_pool, STOPPED_POOL)),
    ]
    restarted = [name for name in REPLICAS if name != STEADY_REPLICA]
    rounds = max(MIN_ROUNDS, round(seconds / ROUND_SECONDS))
    for index in range(rounds):
        name = restarted[index % len(restarted)]
        verb, how = ("restart", terminate) if index % 2 else ("kill", kill)
        restart = partial(actions.restart_in_storm, name, how)
        events += [
            Event((index + 0.3) / rounds, "change the policy", actions.change_policy),
            Event((index + 0.5) / rounds, "start bursts of errors", actions.start_bursts),
            Event((index + 0.5) / rounds, f"{verb} {name} in a storm", restart),
            Event((index + 0.7) / rounds, "stop and resume a pool", actions.stop_and_resume),
        ]
    return sorted(events, key=lambda event: event.fraction)
