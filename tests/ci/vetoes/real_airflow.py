"""Checks what an agent reads from a real Airflow 3.3 before it writes: who paused, and the failed attempts.

The script uses 20 ports from 27300.
"""

import contextlib
import itertools
import json
import os
import re
import threading
import time
from pathlib import Path

from airflow_lab import Dag, Lab
from rig import HTTP_ERRORS, Cluster, fetch, post_json, replica_arguments, require, work_directory

BASE_PORT = 27300
GAUGE = "quorate_pipeline_failed_attempts"
HELD = ("by_web", "by_cli", "control")
SCHEDULED = [Dag("healthy", 15), Dag("failing", 15, "fail", max_active_runs=1)]
POLICIES = f"""
[cycle]
window = "1s"
stale_after = "15s"
longest_hold = "20s"

[proposals]
approvals = 0

[[pattern]]
target = "airflow/dag/*"
cooldown = "2s"
plans_per_hour = 600
max_members = 10
max_changing = 10

[[policy]]
name = "keeps-failing"
for_each = {{ target = "airflow/dag/*" }}
series = {{ source = "watch", name = "{GAUGE}", attributes = {{ pipeline = "{{target.dag_id}}" }} }}
statistic = "last"
when = {{ above = 3, until = 2 }}
then = {{ pause = true, risk = "low", mode = "act", cooldown = "20s" }}
"""


def start_cluster(cluster: Cluster, lab: Lab) -> None:
    Path("policies.toml").write_text(POLICIES)
    flags = ["--replicas=1", f"--base-port={BASE_PORT}", "--one-agent"]
    cluster.run("init", "--dir=data", "--policy=policies.toml", *flags)
    cluster.replicas = [cluster.url("r0")]
    config = cluster.data / "replicas/r0/replica.toml"
    config.write_text(f'page_after = "5s"\n{config.read_text()}')
    # Only an Admin may read the audit log. The person has the same login, so its name cannot decide.
    Path("password").touch(0o600)
    Path("password").write_text(lab.passwords["admin"])
    Path("agent.toml").write_text(
        f"""
        root_file = "data/root.json"
        key_file = "data/agent/agent.key"
        state_dir = "agent"
        replicas = {json.dumps(cluster.replicas)}
        [[engine]]
        name = "airflow"
        airflow = {{ url = "{lab.url}", user = "admin", password_file = "password" }}
        target = [{{ id = "airflow/dag/{{dag}}", airflow_dag = "{{target.dag}}" }}]
        """
    )
    cluster.start("r0", *replica_arguments("r0"))
    cluster.wait_for_readyz("r0")
    start_agent(cluster)
    wait_for_output(cluster, "airflow/dag/control", "history")


def start_agent(cluster: Cluster) -> None:
    cluster.start("agent", "agent", "run", "--config=agent.toml", "--output=jsonl")


def wait_for_output(cluster: Cluster, phrase: str, *arguments: str) -> None:
    cluster.wait_until(
        lambda: phrase in cluster.attempt(*arguments, *cluster.access()).stdout,
        f"`quorate {' '.join(arguments)}` to print {phrase!r}",
        300,
    )


def wait_for_dropped_plan(cluster: Cluster, dag: str, reason: str) -> None:
    def is_dropped() -> bool:
        warnings = cluster.events("agent", "warning")
        return any(
            warning.get("target") == f"airflow/dag/{dag}" and reason in warning["message"]
            for warning in warnings
        )

    cluster.wait_until(is_dropped, f"the agent to drop a plan for {dag}", 300)
    wait_for_output(cluster, "not as the plan assumes", "history", f"--target=airflow/dag/{dag}")


def is_paused(lab: Lab, dag: str) -> bool:
    return bool(lab.api("GET", f"/dags/{dag}")["is_paused"])


def check_holds(cluster: Cluster, lab: Lab) -> None:
    holds = []
    for dag in HELD:
        flags = ["--pause", "--for=1h", "--reason=a test", *cluster.access(operator=0)]
        output = cluster.run("proposal", "new", f"airflow/dag/{dag}", *flags)
        holds.append(re.findall(r"proposal (\w+)", output)[0])
    # An agent that read the resume would end the hold, and never ask for the audit log.
    cluster.stop("agent")
    for value in (False, True):
        # The web interface sends no `update_mask`.
        lab.api("PATCH", "/dags/by_web", {"is_paused": value})
    for command in ("unpause", "pause"):
        lab.cli("dags", command, "by_cli")
    start_agent(cluster)
    for hold in holds:
        cluster.run("proposal", "release", hold, *cluster.access(operator=0))
    cluster.wait_until(lambda: not is_paused(lab, "control"), "the resume of the agent's own pause")
    for dag in ("by_web", "by_cli"):
        wait_for_dropped_plan(cluster, dag, "paused the target last")
        require(is_paused(lab, dag), f"{dag} stays paused after its hold, while the control is resumed")


def export_gauges(url: str, closed: threading.Event) -> None:
    """Posts three failed attempts for both scheduled DAGs, whatever Airflow shows."""
    while not closed.wait(1):
        sample = {"name": GAUGE, "kind": "gauge", "value": 3, "at_ms": int(time.time() * 1000)}
        samples = [sample | {"attributes": {"engine": "airflow", "pipeline": dag.id}} for dag in SCHEDULED]
        with contextlib.suppress(*HTTP_ERRORS):
            post_json(f"{url}/v1/samples", {"source": "watch", "samples": samples}, 2)


def check_gauges(cluster: Cluster, lab: Lab) -> None:
    closed = threading.Event()
    cluster.callback(closed.set)
    threading.Thread(target=export_gauges, args=[cluster.url("r0"), closed], daemon=True).start()

    def pages_for_drops() -> bool:
        problems = json.loads(fetch(f"{cluster.url('r0')}/v1/status") or "{}").get("problems", [])
        pages = [json.dumps(problem) for problem in problems if problem["severity"] == "page"]
        return any("airflow/dag/healthy" in page and "keeps dropping its plans" in page for page in pages)

    reason = f"{GAUGE} of healthy is 0 in the engine"
    wait_for_dropped_plan(cluster, "healthy", reason)
    wait_for_output(cluster, reason, "why", "airflow/dag/healthy")
    cluster.wait_until(pages_for_drops, "a page about the dropped plans", 300)
    require(not is_paused(lab, "healthy"), "a DAG without failures is not paused, and the dropped plans page")

    cluster.wait_until(lambda: is_paused(lab, "failing"), "the pause of the failing DAG", 600)
    failures = lab.api("GET", "/dags/failing/dagRuns?state=failed")["total_entries"]
    require(failures >= 3, f"the failing DAG is paused after {failures} failed runs")


def main() -> None:
    program = Path(os.environ["QUORATE_PROGRAM"]).resolve()
    ports = itertools.count(BASE_PORT + 10)
    with (
        work_directory("vetoes") as directory,
        Cluster(program, directory, BASE_PORT) as cluster,
        Lab("3.3", directory / "lab", settings={"CORE__PARALLELISM": 2}, choose_port=ports.__next__) as lab,
    ):
        lab.write_dags("vetoes", [*map(Dag, HELD), *SCHEDULED])
        lab.start()
        start_cluster(cluster, lab)
        check_holds(cluster, lab)
        check_gauges(cluster, lab)


if __name__ == "__main__":
    main()
