"""Measures a pattern, first unchanged and then while its DAGs keep changing. The engine is a mock.

It fails if a report is refused, a new DAG is late, or deleted DAGs pile up. Usage: `just pattern-churn`.
"""

import argparse
import json
import os
import threading
import time
from collections import deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from members import members, post_samples, refused_reports, start_agent, status
from rig import REPOSITORY, Cluster, require, work_directory

ENGINES = """
[[engine]]
name = "airflow"
airflow = { url = "AIRFLOW", token_file = "token" }

[[engine.target]]
id = "airflow/dag/{dag_id}"
airflow_dag = "{target.dag_id}"
"""
EXPORT_SECONDS = 30
# A deleted DAG stays a member for five minutes, and for one list and one batch at each end.
RETIREMENT_MINUTES = 7

dags: deque[str] = deque()


def dag_name(number: int) -> str:
    return f"warehouse_nightly_export_{number:05}"


def describe(dag: str) -> dict[str, Any]:
    return {"dag_id": dag, "is_paused": False, "is_stale": False, "has_import_errors": False}


class MockAirflow(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url, current = urlsplit(self.path), list(dags.copy())
        name = url.path.rsplit("/", 1)[1]
        if name == "dags":
            offset = int(parse_qs(url.query)["offset"][0])
            body = {
                "dags": list(map(describe, current[offset : offset + 100])),
                "total_entries": len(current),
            }
        else:
            body = {"version": "3.1.0"} if name == "version" else describe(name)
        self.send_response(200 if name in ("dags", "version", *current) else 404)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


def usage(pids: list[int]) -> tuple[float, float]:
    """Returns the mean CPU time in seconds and the mean resident memory in MiB of these processes."""
    rows = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids]
    seconds = sum(int(row[11]) + int(row[12]) for row in rows) / os.sysconf("SC_CLK_TCK")
    memory = sum(int(row[21]) for row in rows) * os.sysconf("SC_PAGE_SIZE") / 2**20
    return seconds / len(pids), memory / len(pids)


def replica_pids(cluster: Cluster) -> list[int]:
    tasks = Path(f"/proc/{cluster.processes['dev'].pid}/task").iterdir()
    children = [int(pid) for task in tasks for pid in (task / "children").read_text().split()]
    return [pid for pid in children if b"replica.toml" in Path(f"/proc/{pid}/cmdline").read_bytes()]


def run_phase(cluster: Cluster, minutes: int, changes_per_minute: int) -> None:
    """Replaces the oldest DAGs with new ones, while every DAG exports one series."""
    processes = {"each replica": replica_pids(cluster), "agent": [cluster.processes["agent"].pid]}
    before = {name: usage(pids)[0] for name, pids in processes.items()}
    start, replaced, exports, slowest, most = time.monotonic(), 0, 0, 0.0, 0
    waiting: dict[str, float] = {}
    while (elapsed := time.monotonic() - start) < minutes * 60:
        while replaced < elapsed / 60 * changes_per_minute / 2:
            dags.append(dag_name(int(dags[-1].rsplit("_", 1)[1]) + 1))
            dags.popleft()
            waiting[f"airflow/dag/{dags[-1]}"] = elapsed
            replaced += 1
        if exports <= elapsed / EXPORT_SECONDS:
            sample = {"name": "airflow.dagrun.duration.failed", "kind": "increase", "value": 0}
            post_samples(cluster, "airflow", [sample | {"attributes": {"dag_id": dag}} for dag in dags])
            exports += 1
            present = members(cluster)
            most = max(most, len(present))
            slowest = max([slowest, *(elapsed - since for since in waiting.values())])
            waiting = {name: since for name, since in waiting.items() if name not in present}
        time.sleep(1)
    for name, pids in processes.items():
        seconds, memory = usage(pids)
        share = 100 * (seconds - before[name]) / elapsed
        print(f"{changes_per_minute} changes a minute, {name}: {share:.1f}% of a core, {memory:.0f} MiB")
    require(slowest <= 120, f"each of {replaced} new DAGs was a target within {slowest:.0f} s")
    require(most <= len(dags) + RETIREMENT_MINUTES * changes_per_minute / 2, f"at most {most} members")
    stored = len(list((cluster.directory / "state/targets").iterdir()))
    print(f"the agent stores {stored} files for its targets")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--members", type=int, default=5000)
    parser.add_argument("--minutes", type=int, default=12)
    parser.add_argument("--base-port", type=int, default=24750)
    arguments = parser.parse_args()
    program = arguments.program.resolve()
    dags.extend(map(dag_name, range(arguments.members)))
    engine = ThreadingHTTPServer(("127.0.0.1", 0), MockAirflow)
    threading.Thread(target=engine.serve_forever, daemon=True).start()
    example = (REPOSITORY / "tests/data/policies/pattern.toml").read_text()
    limit = arguments.members + 500
    policies = f"[cycle]\nseries_limit = {limit}\n" + example.replace("= 1000", f"= {limit}")
    with work_directory("churn") as directory, Cluster(program, directory, arguments.base_port) as cluster:
        cluster.start_dev(policies=policies)
        # The first reports of a new cluster precede its agreed time, so any cluster refuses them.
        cluster.wait_until(lambda: status(cluster)["windows"]["closed"], "the first window")
        at_start = refused_reports(cluster)
        require(not members(cluster), f"refusals before the first member: {at_start}")
        (directory / "token").touch(0o600)
        (directory / "token").write_text("unused")
        start_agent(cluster, ENGINES.replace("AIRFLOW", f"http://127.0.0.1:{engine.server_port}"))
        time.sleep(10)
        cluster.wait_until(lambda: len(members(cluster)) == len(dags), "the members", 300)
        # The agent's first reads and reports of all members are not part of either measurement.
        time.sleep(60)
        run_phase(cluster, 3, 0)
        run_phase(cluster, arguments.minutes, 50)
        refused = refused_reports(cluster)
        require(refused == at_start, f"no report was refused: {at_start} before, {refused} after")


if __name__ == "__main__":
    main()
