"""Carries a plan, an approval, a stop and a hold through the move to rules 4, for `scripts/upgrade`.

Each has its own pool and agent, and is judged by what that agent writes. All commands use the new program.
"""

import contextlib
import json
import sys
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import rig

TARGETS = ("unapplied", "unapproved", "stopped", "held")
# Long enough to outlast the move, even with a debug build.
HOLD_SECONDS = 120
# Several windows and heads, after which an agent would have applied any plan that it may apply.
QUIET_SECONDS = 15

# The load's queue is always below 100, so the policy wants 6 slots at all times.
POOL = """
[[target]]
id = "{name}"
pool = {{ initial = 4, min = 2, max = 12, max_step = 2 }}
cooldown = "0s"
plans_per_hour = 3600
owner = "owner-0"
agent = "{key}"

[[policy]]
name = "{name}"
series = {{ source = "load", name = "queue" }}
statistic = "last"
when = {{ below = 100, until = 200, for = "{lasts}" }}

[policy.then]
target = "{name}"
set_slots = 6
cooldown = "{cooldown}"
risk = "low"
mode = "act"
judged = false
"""

# Appends each change to the given file, whose last line has the pool's state.
ACTUATOR = """
import json, sys
with open(sys.argv[1], "r+") as file:
    states = [{"kind": "slots", "slots": 4}, *(json.loads(line)["written"] for line in file)]
    if sys.argv[2] == "read":
        print(json.dumps(states[-1]))
    else:
        plan = json.load(sys.stdin)
        plan["written"] = plan["desired" if sys.argv[2] == "apply" else "rollback"]
        print(json.dumps(plan), file=file)
"""


@contextlib.contextmanager
def across_move(program: str, files: Path, base_port: int) -> Iterator[None]:
    """Surrounds the move of the running cluster whose root and keys are in `files`."""
    with PendingWork(Path(program).resolve(), files.parent / "pending", base_port) as work:
        work.data.symlink_to(files)
        has_proposals = work.rules() >= 3
        work.add_targets()
        work.check_listed_policies()
        plans = {name: work.wait_for_plan(name) for name in TARGETS}
        work.run("plan", "approve", plans["unapproved"]["digest"], *work.access(0), codes=(0, 3))
        work.run("stop", "--target=stopped", *work.access(0))
        for name in ("unapproved", "stopped", "held"):
            work.start_agent(name)
        work.expect_writes("held", [6], "a plan that nothing blocks is applied before the move")
        if has_proposals:
            work.start_hold()
        yield
        rig.require(work.rules() == 4, "the cluster runs rules 4")
        if has_proposals:
            work.expect_writes("held", [6, 8], "the hold outlasts the move")
        work.check_plans(plans)
        if has_proposals:
            work.check_end_of_hold()


class PendingWork(rig.Cluster):
    """The operators and additional agents of a cluster whose replicas `scripts/upgrade` runs."""

    def rules(self) -> int:
        return int(tomllib.loads(self.run("policy", "show", *self.access()))["cycle"]["rules"])

    def add_targets(self) -> None:
        self.run("key", "new", "agent.key")
        key = (self.directory / "agent.key.pub").read_text().strip()
        text = self.run("policy", "show", *self.access())
        # The long cooldown keeps a newer plan from replacing the pending one.
        text += POOL.format(name="unapplied", key=key, lasts="4s", cooldown="15m")
        text += POOL.format(name="unapproved", key=key, lasts="0s", cooldown="15m")
        text += "approvals = { needed = 2 }\n"
        for name in ("stopped", "held"):
            text += POOL.format(name=name, key=key, lasts="0s", cooldown="4s")
        (self.directory / "policy.toml").write_text(text)
        for operator in range(3):
            self.run("policy", "apply", "policy.toml", *self.access(operator), codes=(0, 3))

    def check_listed_policies(self) -> None:
        output = self.run("cluster", "propose", "next.toml", "--rules=4", *self.access())
        expected = {"several senders": {"long", "empty", *TARGETS}, "throughout `for`": {"unapplied"}}
        for change, policies in expected.items():
            lists = [line.partition("; affects ")[2] for line in output.splitlines() if change in line]
            listed = {name for names in lists for name in names.split(", ")}
            rig.require(listed == policies, f'`cluster propose` lists {sorted(policies)} under "{change}"')

    def start_hold(self) -> None:
        change = ["proposal", "new", "held", "--slots=8", "--from=6", f"--for={HOLD_SECONDS}s"]
        change += ["--reason=upgrade", *self.access(0)]
        self.wait_until(lambda: self.attempt(*change, "--dry-run").returncode == 0, "the receipt for 6 slots")
        self.run(*change, codes=(3,))
        proposal = json.loads(self.run("proposal", "list", "--output=jsonl", *self.access()))
        self.run("proposal", "approve", proposal["id"], *self.access(1))
        self.expect_writes("held", [6, 8], "a proposal holds its pool before the move")

    def check_plans(self, plans: dict[str, dict[str, Any]]) -> None:
        self.start_agent("unapplied")
        self.expect_writes("unapplied", [6], "an agent that was down applies its plan")
        time.sleep(QUIET_SECONDS)
        self.expect_writes("unapproved", [], "a plan still waits for its second approval")
        self.expect_writes("stopped", [], "a stopped pool is unchanged")
        self.run("plan", "approve", plans["unapproved"]["digest"], *self.access(1))
        self.expect_writes("unapproved", [6], "approvals from before and after the move add up")
        for name in ("unapplied", "unapproved"):
            is_same = self.writes(name)[0]["seq"] == plans[name]["seq"]
            rig.require(is_same, f"{name} got the plan from before the move")
        self.run("resume", "--target=stopped", *self.access(0))
        self.expect_writes("stopped", [6], "a resumed pool is changed")
        is_new = self.writes("stopped")[0]["epoch"] > plans["stopped"]["epoch"]
        rig.require(is_new, "the plan that the stop withdrew stays withdrawn")

    def check_end_of_hold(self) -> None:
        self.expect_writes("held", [6, 8, 6], "the held pool is restored")
        _, start, end = self.writes("held")
        rig.require(end["reason"] == "rollback", "a rollback ends the hold, and not the pool's policy")
        rig.require(end["issued_at"] - start["issued_at"] >= HOLD_SECONDS * 1000, "the hold ran its time")

    def wait_for_plan(self, name: str) -> dict[str, Any]:
        def plans() -> list[dict[str, Any]]:
            output = self.run("plan", "list", "--output=jsonl", *self.access(replicas=self.replicas[:1]))
            events = map(json.loads, output.splitlines())
            return [event for event in events if event["event"] == "plan" and event["target"] == name]

        return self.wait_until(plans, f"a plan for {name}")[-1]

    def start_agent(self, name: str) -> None:
        (self.directory / f"{name}.writes").touch()
        flags = [f"--target={name}", "--key=agent.key", f"--state-dir={name}", "--actuator=exec"]
        flags += [f"--command={sys.executable}"]
        flags += [f"--command-arg={word}" for word in ("-c", ACTUATOR, f"{name}.writes")]
        self.start(name, "agent", "run", "--output=jsonl", *flags, *self.access())

    def writes(self, name: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.directory / f"{name}.writes").read_text().splitlines()]

    def expect_writes(self, name: str, slots: list[int], claim: str) -> None:
        """Requires that these are all the sizes that the agent has ever written."""
        self.wait_until(lambda: len(self.writes(name)) >= len(slots), f"{slots} in {name}", 2 * HOLD_SECONDS)
        written = [plan["written"]["slots"] for plan in self.writes(name)]
        rig.require(written == slots, f"{claim} (the agent wrote {written})")
