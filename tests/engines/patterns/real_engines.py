"""Adds, renames and deletes objects in a real Airflow and a real Kubernetes API server while the loop runs.

After the cluster and its agent have started, no quorate command changes anything. Usage: `just patterns`.
"""

import argparse
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from lab import Lab
from members import members, metric_sum, post_samples, refused_reports, start_agent, status
from rig import REPOSITORY, Cluster, require, work_directory

POLICIES = """
[[pattern]]
target = "airflow/pool/*"
pool = { min = 1, max = "4 * initial", max_step = "initial", ceiling = 200 }
cooldown = "5m"
plans_per_hour = 4
max_members = 20
max_changing = 2

[[pattern]]
target = "kubernetes/deployment/data/*"
pool = { min = 1, max = "4 * initial", max_step = "initial", ceiling = 10 }
cooldown = "5m"
plans_per_hour = 4
max_members = 20
max_changing = 2

[[policy]]
name = "backlog"
for_each = { target = "kubernetes/deployment/data/*" }
series = { source = "queue", name = "backlog", attributes = { deployment = "{target.deployment}" } }
statistic = "last"
when = { above = 20, until = 5, for = "10s" }
then = { add_slots = 1, cooldown = "10m", risk = "low", mode = "act", if_worse = "keep" }
"""

ENGINES = """
[[engine]]
name = "airflow"
airflow = { url = "AIRFLOW", user = "admin", password_file = "PASSWORD" }

[[engine.target]]
id = "airflow/dag/{dag_id}"
airflow_dag = "{target.dag_id}"

[[engine.target]]
id = "airflow/pool/{pool}"
airflow_pool = "{target.pool}"

[[engine]]
name = "kubernetes"
kubernetes = { kubeconfig = "kube/kubeconfig" }

[[engine.target]]
id = "kubernetes/deployment/{namespace}/{deployment}"
kubernetes = "deployment/{target.namespace}/{target.deployment}"
"""

FAILING_DAG = """
from datetime import datetime, timedelta
from airflow.sdk import DAG, task

with DAG("NAME", schedule=timedelta(seconds=15), start_date=datetime(2026, 1, 1), max_active_runs=1):
    @task(retries=0)
    def fail():
        raise RuntimeError("this task always fails")
    fail()
"""


class Engines:
    """Keeps one DAG, one pool and one Deployment of a given name."""

    def __init__(self, cluster: Cluster, lab: Lab) -> None:
        self.cluster, self.lab = cluster, lab
        self.degraded: set[str] = set()
        # Each Deployment exports its backlog while it exists. A silent one would rightly degrade the cluster.
        self.backlogs = {"steady": 0}

    def kubectl(self, arguments: str) -> str:
        command = ["kubectl", "--kubeconfig=kube/kubeconfig", "--namespace=data", *arguments.split()]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def add(self, name: str) -> None:
        (self.lab.dags / "added.py").write_text(FAILING_DAG.replace("NAME", name))
        self.wait(
            "Airflow to parse the DAG", lambda: self.lab.request("GET", f"/api/v2/dags/{name}")[0] == 200
        )
        self.lab.call("POST", "/api/v2/pools", {"name": name, "slots": 3, "include_deferred": False})
        self.kubectl(f"create deployment {name} --image=worker --replicas=2")
        self.backlogs[name] = 0

    def delete_pool_and_deployment(self, name: str) -> None:
        self.lab.request("DELETE", f"/api/v2/pools/{name}")
        self.kubectl(f"delete deployment {name}")
        del self.backlogs[name]

    def export_backlogs(self) -> None:
        samples = [
            {"name": "backlog", "kind": "gauge", "value": backlog, "attributes": {"deployment": name}}
            for name, backlog in self.backlogs.items()
        ]
        post_samples(self.cluster, "queue", samples)

    def wait(self, what: str, probe: Callable[[], object], seconds: float = 600) -> float:
        """Returns how long it took until `probe` was true, and notes what degraded the cluster meanwhile."""
        start = time.monotonic()

        def watched_probe() -> object:
            time.sleep(2)
            self.export_backlogs()
            if metric_sum(self.cluster, 'quorate_works{word="degraded"}'):
                self.degraded.add(str(status(self.cluster)["problems"]))
            return probe()

        self.cluster.wait_until(watched_probe, what, seconds)
        return time.monotonic() - start

    def check_protected(self, name: str) -> None:
        seconds = self.wait("the new members", lambda: targets(name) <= members(self.cluster))
        require(seconds <= 120, f"the DAG, pool and Deployment {name} became targets in {seconds:.0f} s")

        def is_scaled() -> bool:
            return self.kubectl(f"get deployment {name} --output=jsonpath={{.spec.replicas}}") == "3"

        self.backlogs[name] = 50
        require(self.wait("a plan for the Deployment", is_scaled), f"the Deployment {name} was scaled")
        self.backlogs[name] = 0
        paused = self.wait("a pause", lambda: self.lab.call("GET", f"/api/v2/dags/{name}")["is_paused"], 900)
        require(paused, f"the failing DAG {name} was paused")


def targets(name: str) -> set[str]:
    return {f"airflow/dag/{name}", f"airflow/pool/{name}", f"kubernetes/deployment/data/{name}"}


def check(cluster: Cluster, lab: Lab) -> None:
    engines = Engines(cluster, lab)
    engines.kubectl("create namespace data")
    engines.kubectl("create deployment steady --image=worker")
    engines.kubectl("create deployment autoscaled --image=worker")
    engines.kubectl("autoscale deployment autoscaled --max=3")
    start_agent(cluster, ENGINES.replace("AIRFLOW", lab.url).replace("PASSWORD", str(lab.password_file)))
    first = {"airflow/dag/price_feed", "airflow/pool/default_pool", "kubernetes/deployment/data/steady"}
    engines.wait("the first members", lambda: first <= members(cluster))
    require(
        "kubernetes/deployment/data/autoscaled" not in members(cluster), "an autoscaled workload is left out"
    )
    engines.wait("a healthy cluster", lambda: not metric_sum(cluster, 'quorate_works{word="degraded"}'))
    engines.degraded.clear()
    refused_at_start = refused_reports(cluster)

    engines.add("first")
    engines.check_protected("first")
    engines.delete_pool_and_deployment("first")
    engines.add("renamed")
    engines.check_protected("renamed")
    engines.delete_pool_and_deployment("renamed")
    (lab.dags / "added.py").unlink()
    gone = targets("first") | targets("renamed")
    seconds = engines.wait("the retirement", lambda: not gone & members(cluster), 1200)
    require(first <= members(cluster), f"only the deleted objects were retired, after {seconds:.0f} s")
    require(not engines.degraded, f"the cluster was never degraded {engines.degraded or ''}")
    require(refused_reports(cluster) == refused_at_start, "no report was refused")
    history = cluster.run("history", *cluster.access())
    require("added airflow/dag/renamed" in history and "retired" in history, "the history has the members")
    cluster.run("audit", "export", "audit", *cluster.access())
    audit = cluster.run("audit", "verify", "audit", "--root=data/root.json")
    require("NOT verified" not in audit, "an audit verifies the members' receipts")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--airflow-dir", type=Path, default=Path("/var/tmp/quorate-airflow"))
    parser.add_argument("--base-port", type=int, default=24700)
    arguments = parser.parse_args()
    program, port = arguments.program.resolve(), arguments.base_port
    with work_directory("patterns") as directory, Cluster(program, directory, port) as cluster:
        lab = Lab(arguments.airflow_dir, cluster.url("relay"))
        cluster.callback(lab.stop)
        lab.install()
        lab.prepare()
        lab.start()
        cluster.start_other(
            "kubernetes", REPOSITORY / "tests/engines/external/kube-server", "kube", str(port + 20)
        )
        cluster.wait_until((directory / "kube/kubeconfig").exists, "Kubernetes to start", 300)
        example = (REPOSITORY / "tests/data/policies/pattern.toml").read_text()
        cluster.start_dev(policies=example + POLICIES)
        check(cluster, lab)


if __name__ == "__main__":
    main()
