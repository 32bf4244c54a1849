"""DAGs that are created and deleted throughout the run, as members of a pattern, and their checks.

The engine keeps exporting a deleted DAG's series, with the symptom, until after its member has retired.
"""

import contextlib
import json
import math
import sys
import time
from collections import defaultdict
from typing import Any

from engine import gauge
from losses import judge
from record import Dag, Record, Truth, Verdict
from rig import REPOSITORY

sys.path.append(str(REPOSITORY / "tests/engines/patterns"))
import churn

PREFIX = "airflow/dag/"
AGENT_ENGINE = churn.ENGINES
# Listing and retirement do not run faster, so these are the real times of docs/fleets.md.
JOIN_SECONDS, RETIREMENT_SECONDS = 120, 60 * churn.RETIREMENT_MINUTES
# The replicas know of a deletion after two listings, even if a fault costs one of them.
NOTICE_SECONDS = 70
CREATION_SECONDS, LIFE_SECONDS, PAUSE_SECONDS = 10, 180, 30
# In turn, a DAG gets stuck before it joins, as a member, or only after its deletion.
STUCK_AGES = (0, JOIN_SECONDS, LIFE_SECONDS + NOTICE_SECONDS)


class Fleet:
    def __init__(self, truth: Truth) -> None:
        self.dags = truth["dags"]
        self.next_creation = 0.0
        describe = churn.describe
        # The mock has no paused DAGs of its own.
        churn.describe = lambda dag: describe(dag) | {"is_paused": self.is_paused(dag)}

    def is_paused(self, name: str) -> bool:
        return name in self.dags and self.dags[name]["writes"][-1:] == [True]

    def advance(self, now: float) -> dict[str, Any]:
        """Creates and deletes the DAGs that are due, and returns an export."""
        if now >= self.next_creation:
            self.next_creation = now + CREATION_SECONDS
            name, age = churn.dag_name(len(self.dags)), STUCK_AGES[len(self.dags) % len(STUCK_AGES)]
            self.dags[name] = Dag(created=now, stuck=now + age, deleted=math.inf, written=math.inf, writes=[])
            churn.dags.append(name)
        if now >= self.dags[churn.dags[0]]["created"] + LIFE_SECONDS:
            self.dags[churn.dags.popleft()]["deleted"] = now
        samples = [
            gauge("dag.stuck", now >= dag["stuck"] and not self.is_paused(name), now, dag_id=name)
            for name, dag in self.dags.items()
            if now < dag["deleted"] + RETIREMENT_SECONDS + PAUSE_SECONDS
        ]
        return {"source": "airflow", "samples": samples}


class AirflowHandler(churn.MockAirflow):
    def __init__(self, fleet: Fleet, *arguments: Any) -> None:
        self.fleet = fleet
        # The agent's connections break when the soak kills it.
        with contextlib.suppress(ConnectionError):
            super().__init__(*arguments)

    def do_PATCH(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        dag = self.fleet.dags[self.path.split("?")[0].rsplit("/", 1)[1]]
        dag["written"] = min(dag["written"], time.time())
        dag["writes"].append(request["is_paused"])
        self.do_GET()


def check_membership(record: Record) -> Verdict:
    """Requires that each DAG joins in time, stays a member while it exists, and retires in time."""
    views = [(view["at"], set(view["members"])) for view in record["views"] if view["members"] is not None]
    problems, retired = [], 0
    for name, dag in record["truth"]["dags"].items():
        joined = next((at for at, members in views if name in members), math.inf)
        due = min(joined, dag["created"] + JOIN_SECONDS)
        if any(name not in members for at, members in views if due <= at < dag["deleted"]):
            problems.append(f"{name} joined late or left early")
        remains = [name in members for at, members in views if at > dag["deleted"] + RETIREMENT_SECONDS]
        retired += bool(remains)
        if any(remains):
            problems.append(f"{name} was a member {RETIREMENT_SECONDS} s after its deletion")
    if not problems and not retired:
        return Verdict("members", "not judged", f"needs a run of over {LIFE_SECONDS + RETIREMENT_SECONDS} s")
    return judge("members", problems, f"all joined in time, and {retired} retired in time")


def check_pauses(record: Record) -> Verdict:
    """Requires one pause with a receipt for each stuck member, and not even a plan for any other DAG."""
    states = defaultdict(list)
    for plan in record["stored"]["plans"]:
        states[plan["target"]].append(plan["state"])
    problems, paused, spared, end = [], 0, 0, record["views"][-1]["at"]
    for name, dag in record["truth"]["dags"].items():
        plans, writes = states[PREFIX + name], dag["writes"]
        due = max(dag["stuck"], dag["created"] + JOIN_SECONDS) + PAUSE_SECONDS
        if dag["stuck"] > min(dag["deleted"], dag["written"]):
            spared += dag["stuck"] < end
            if plans or writes:
                problems.append(f"{name} was healthy or deleted, but has plans {plans} and writes {writes}")
        elif min(dag["written"], end) > due:
            problems.append(f"{name} was not paused in time")
        elif writes:
            paused += 1
            # An agent may repeat a write whose response it did not receive.
            if not all(writes) or plans.count("applied") != 1:
                problems.append(f"{name} needed one pause, but has plans {plans} and writes {writes}")
    summary = f"{paused} stuck members got one pause each, and {spared} stuck but deleted DAGs no plan"
    return judge("changes of members", problems if problems or paused else [summary], summary)
