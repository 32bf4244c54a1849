"""Tells quorate every 10 s which of Airflow 3's tasks hold slots and which wait for one, so that it finds waiting circles.

    ENGINE_LOGIN=USER:PASSWORD python3 examples/engines/airflow_pools.py http://127.0.0.1:8080 --to http://127.0.0.1:4318

It needs nothing but Python, and a login that may read pools, tasks and task instances; ENGINE_TOKEN takes a token instead. Without
--to it prints the events, for `quorate hazards`. spec/lineage.md has their form.
"""

import argparse
import functools
import json
import os
import sys
import time
import urllib.parse
import urllib.request
import uuid
from datetime import datetime, timezone

SECONDS = 10
# What quorate takes in one event.
MOST_JOBS = 1024


def call(url: str, token, body=None) -> dict:
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=SECONDS) as answer:
        return json.load(answer)


def log_in(airflow: str):
    if login := os.environ.get("ENGINE_LOGIN"):
        user, _, password = login.partition(":")
        return call(f"{airflow}/auth/token", None, {"username": user, "password": password})["access_token"]
    return os.environ.get("ENGINE_TOKEN")


def pools(airflow: str, token) -> list:
    def pages(path: str, key: str, **query) -> list:
        items: list = []
        while True:
            asked = urllib.parse.urlencode(query | {"limit": 100, "offset": len(items), "order_by": "id"}, doseq=True)
            page = call(f"{airflow}/api/v2/{path}?{asked}", token)
            items += page[key]
            if not page[key] or len(items) >= page["total_entries"]:
                return items

    @functools.cache
    def graph(dag: str) -> dict:
        return {task["task_id"]: task for task in call(f"{airflow}/api/v2/dags/{urllib.parse.quote(dag)}/tasks", token)["tasks"]}

    def downstream(dag: str, task: str) -> list:
        """The jobs that cannot start before this task has ended."""
        tasks, found = graph(dag), [task]
        for earlier in found:
            found += [later for later in tasks.get(earlier, {}).get("downstream_task_ids", [])
                      if later not in found and not tasks[later]["trigger_rule"].startswith(("one_", "always"))]
        return [f"{dag}.{later}" for later in found[1:MOST_JOBS]]

    told = []
    for pool in pages("pools", "pools"):
        running, waiting = {}, {}
        states = ["running", "scheduled"] + (["deferred"] if pool["include_deferred"] else [])
        tasks = pages("dags/~/dagRuns/~/taskInstances", "task_instances", pool=pool["name"], state=states) if pool["occupied_slots"] else []
        # Pages may shift while they are read.
        for task in {task["id"]: task for task in tasks}.values():
            job = (task["dag_id"], task["task_id"])
            if task["state"] == "scheduled":
                waiting[job] = task["pool_slots"]
            else:
                running[job] = running.get(job, 0) + task["pool_slots"]
        claims = {state: [{"job": ".".join(job), "slots": slots, "downstream": downstream(*job)} for job, slots in jobs.items()]
                  for state, jobs in (("running", running), ("waiting", waiting))}
        told.append({"name": pool["name"], "slots": pool["slots"]} | claims)
    return told


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("airflow", help="where Airflow's API server answers")
    parser.add_argument("--to", metavar="URL", help="quorate's relay; a token may stand in QUORATE_TOKEN")
    parser.add_argument("--namespace", default="default", help="Airflow's [openlineage] namespace [default: default]")
    asked = parser.parse_args()
    airflow, token = asked.airflow.rstrip("/"), None
    while True:
        try:
            token = token or log_in(airflow)
            event = {
                "run": {"runId": str(uuid.uuid4()), "facets": {"quorate_pools": {"pools": pools(airflow, token)}}},
                "job": {"namespace": asked.namespace, "name": "pools"},
                "eventType": "OTHER",
                "eventTime": datetime.now(timezone.utc).isoformat(),
            }
            if asked.to:
                call(f"{asked.to.rstrip('/')}/api/v1/lineage", os.environ.get("QUORATE_TOKEN"), event)
            else:
                print(json.dumps(event), flush=True)
        except (OSError, ValueError, KeyError) as error:
            print(f"airflow_pools: {getattr(error, 'url', airflow)}: {error}", file=sys.stderr, flush=True)
            # It may have expired.
            token = None
        time.sleep(SECONDS)


if __name__ == "__main__":
    main()
