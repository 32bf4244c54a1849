"""Runs four replicas in every mix of a release without vetoes and one with them.

The replicas are upgraded one at a time while no veto applies, and then downgraded while one does. A pool gets
plans throughout. The script uses ten ports from 27200.
"""

import argparse
import collections
import contextlib
import json
import os
import threading
import time
from pathlib import Path

from rig import HTTP_ERRORS, REPLICAS, Cluster, post_json, replica_arguments, require, work_directory

BASE_PORT = 27200
RUNNING = {"kind": "running"}
POLICIES = """
[cycle]
window = "1s"
stale_after = "30s"
longest_hold = "15s"
checkpoint_interval = 128

[[target]]
id = "pool"
pool = { initial = 4, min = 2, max = 12, max_step = 2 }
cooldown = "4s"
plans_per_hour = 3600

[[target]]
id = "switch"
switch = { initially = "running" }
cooldown = "4s"
plans_per_hour = 3600
"""
POLICY = """
[[policy]]
name = "{name}"
series = {{ source = "load", name = "{gauge}" }}
statistic = "last"
when = {{ {when} }}
then = {{ {then}, cooldown = "4s", expiry = "1m", risk = "low", mode = "act" }}
"""
RESIZE = 'target = "pool", judged = false, verify_within = "4s", add_slots'
# The vetoed policy comes first, where it could hold back the others.
POLICIES += POLICY.format(
    name="errors", gauge="errors", when="above = 50, until = 10", then='target = "switch", pause = true'
)
POLICIES += POLICY.format(name="long", gauge="queue", when="above = 20, until = 5", then=f"{RESIZE} = 2")
POLICIES += POLICY.format(name="empty", gauge="queue", when="below = 2, until = 10", then=f"{RESIZE} = -2")
# Each target is a file with its state.
ACTUATOR = """
set -e
case $2 in
  read) cat "$1" ;;
  apply) jq .desired > "$1.new" && mv "$1.new" "$1" ;;
  rollback) jq .rollback > "$1.new" && mv "$1.new" "$1" ;;
esac
"""


class MixedCluster(Cluster):
    def __init__(self, old: Path, new: Path, directory: Path) -> None:
        super().__init__(old, directory, BASE_PORT)
        self.old, self.new = old, new
        self.errors = 0

    def create(self) -> None:
        Path("policies.toml").write_text(POLICIES)
        Path("actuator").write_text(ACTUATOR)
        Path("pool").write_text(json.dumps({"kind": "slots", "slots": 4}))
        set_switch(RUNNING)
        Path("agent.toml").write_text(
            f"""
            root_file = "data/root.json"
            key_file = "data/agent/agent.key"
            state_dir = "agent"
            replicas = {json.dumps(self.replicas)}
            [[engine]]
            name = "files"
            target = [{{ id = "{{name}}", command = ["sh", "actuator", "{{target}}"] }}]
            """
        )
        self.run("init", "--dir=data", "--policy=policies.toml", f"--base-port={BASE_PORT}", "--one-agent")
        for name in (*REPLICAS, "agent"):
            self.restart(name, self.old)
        closed = threading.Event()
        self.callback(closed.set)
        for url in self.replicas:
            threading.Thread(target=self.export, args=[url, closed], daemon=True).start()

    def export(self, url: str, closed: threading.Event) -> None:
        """Posts the same samples to each replica, once a second."""
        while not closed.wait(1 - time.time() % 1):
            now = round(time.time())
            # A queue that is long and empty in turn moves the pool up and down without end.
            gauges = {"queue": 40 * (now // 12 % 2), "errors": self.errors}
            samples = [
                {"name": name, "kind": "gauge", "value": value, "at_ms": now * 1000}
                for name, value in gauges.items()
            ]
            with contextlib.suppress(*HTTP_ERRORS):
                post_json(f"{url}/v1/samples", {"source": "load", "samples": samples}, 2)

    def restart(self, name: str, program: Path) -> None:
        if name in self.processes:
            self.stop(name)
        arguments = replica_arguments(name) if name in REPLICAS else ["agent", "run", "--config=agent.toml"]
        self.program = program
        self.start(name, *arguments, "--output=jsonl")
        self.program = self.new

    def count_applied(self, target: str) -> int:
        return sum(event["target"] == target for event in self.events("agent", "applied"))

    def newest_checkpoint(self, name: str) -> int:
        return max((int(event["height"]) for event in self.events(name, "checkpoint")), default=0)

    def check_progress(self, mix: str) -> None:
        """Waits for more plans and a checkpoint that this mix of releases has made."""
        self.run("status", *self.replica_flags(), "--wait-whole=110")
        plans, height = self.count_applied("pool"), max(map(self.newest_checkpoint, REPLICAS))
        self.wait_until(lambda: self.count_applied("pool") >= plans + 3, f"three plans with {mix}")
        self.wait_until(lambda: min(map(self.newest_checkpoint, REPLICAS)) > height, "a checkpoint", 300)
        digests = collections.defaultdict(set)
        for name in REPLICAS:
            for checkpoint in self.events(name, "checkpoint"):
                digests[checkpoint["height"]].add(checkpoint["state"])
        are_equal = all(len(states) == 1 for states in digests.values())
        require(are_equal, f"{mix}: plans are applied, and {len(digests)} checkpoints have one digest each")

    def alarms(self) -> list[str]:
        return [f"{name}: {json.dumps(alarm)}" for name in REPLICAS for alarm in self.events(name, "alarm")]

    def shows_veto(self) -> bool:
        why = self.attempt("why", "errors", *self.access(replicas=self.replicas[:1]))
        return "vetoed, because a person resumed the target" in why.stdout


def set_switch(state: dict[str, str]) -> None:
    Path("switch.draft").write_text(json.dumps(state))
    Path("switch.draft").replace("switch")


def upgrade_without_a_veto(cluster: MixedCluster) -> None:
    for count in range(len(REPLICAS) + 1):
        if count:
            cluster.restart(REPLICAS[count - 1], cluster.new)
        cluster.check_progress(f"{count} new replicas")
        alarms = cluster.alarms()
        require(not alarms, "\n".join(["no replica has raised an alarm", *alarms]))


def downgrade_with_a_veto(cluster: MixedCluster) -> None:
    cluster.errors = 100
    cluster.wait_until(lambda: cluster.count_applied("switch") == 1, "the pause")
    # An agent that has not read the pause back would take the resume for a failed write.
    cluster.check_progress("4 new replicas and a new agent")
    set_switch(RUNNING)
    cluster.wait_until(cluster.shows_veto, "the veto", 300)
    for count in (3, 2, 1):
        earlier = set(cluster.alarms())
        cluster.restart(REPLICAS[count], cluster.old)
        cluster.check_progress(f"{count} new replicas and a veto")
        if count >= 2:
            require(cluster.shows_veto() and cluster.count_applied("switch") == 1, "the veto holds")
        else:
            # This also shows that the old replicas have wanted the pause all along.
            cluster.wait_until(lambda: cluster.count_applied("switch") == 2, "three old replicas to pause")
            cluster.check_progress("1 new replica that was outvoted")
        alarms = [alarm for alarm in cluster.alarms() if alarm not in earlier]
        print(f"alarms with {count} new replicas: {len(alarms)}", *alarms, sep="\n  ", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="the binary of release 0.3.0")
    old, new = parser.parse_args().old.resolve(), Path(os.environ["QUORATE_PROGRAM"]).resolve()
    with work_directory("mixed-releases") as directory, MixedCluster(old, new, directory) as cluster:
        cluster.create()
        upgrade_without_a_veto(cluster)
        cluster.restart("agent", new)
        downgrade_with_a_veto(cluster)


if __name__ == "__main__":
    main()
