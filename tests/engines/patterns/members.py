"""Starts a pattern's agent beside `quorate dev`, and reads the members and the cluster's health."""

import json
import time
from functools import partial
from typing import Any

from rig import Cluster, fetch, post_json


def start_agent(cluster: Cluster, engines: str) -> None:
    """Starts an agent with the key that `quorate dev` has bound to the patterns."""
    (cluster.directory / "agent.toml").write_text(
        'root_file = "data/root.json"\nkey_file = "data/agent/agent.key"\nstate_dir = "state"\n'
        f"replicas = {json.dumps(cluster.replicas)}\n{engines}"
    )
    cluster.start("agent", "agent", "run", "--config=agent.toml", "--output=jsonl")


def status(cluster: Cluster) -> dict[str, Any]:
    text = cluster.wait_until(lambda: fetch(f"{cluster.replicas[0]}/v1/status"), "a status")
    return dict(json.loads(text or "{}"))


def members(cluster: Cluster) -> set[str]:
    return {target["target"] for target in status(cluster)["targets"]}


def post_samples(cluster: Cluster, source: str, samples: list[dict[str, Any]]) -> None:
    now = int(time.time() * 1000)
    dated = [sample | {"at_ms": now} for sample in samples]
    post_json(f"{cluster.url('relay')}/v1/samples", {"source": source, "samples": dated})


def refused_reports(cluster: Cluster) -> list[str]:
    """Returns the counts of refused reports by reason, which are the same on every replica."""
    text = cluster.wait_until(partial(fetch, f"{cluster.replicas[0]}/metrics"), "metrics")
    lines = (text or "").splitlines()
    return [line for line in lines if line.startswith("quorate_reports_refused_total") and line[-2:] != " 0"]


def metric_sum(cluster: Cluster, name: str) -> float:
    """Returns the sum of a metric's series over all replicas."""
    total = 0.0
    for replica in cluster.replicas:
        text = cluster.wait_until(partial(fetch, f"{replica}/metrics"), "metrics")
        lines = (text or "").splitlines()
        total += sum(float(line.split()[-1]) for line in lines if line.startswith((name + " ", name + "{")))
    return total
