"""Records a real Airflow's responses to `quorate scan`, for replay.py. Run it with `just demo-recording`.

SQL inserts each DAG's earlier runs, because a recording cannot wait for weeks. The real scheduler then runs
the newest ones, which fail, hang or wait, and SQL backdates the hung task's start. The recording differs from
the responses only in that tokens, directories and the names of the host and its user are replaced.
"""

import argparse
import dataclasses
import gzip
import itertools
import json
import re
import sys
import time
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta
from typing import Literal

import history
import programs
from airflow_lab import TOOLS, VERSIONS, Dag, Lab
from replay import LOGIN_PATH, RECORDING, Exchange, find_wrong_verdicts, serve
from rig import work_directory

HOUR_SECONDS, DAY_SECONDS = 3600, 86_400
STATES: dict[str, Literal["success", "failed", "running"]] = {"S": "success", "F": "failed", "O": "running"}
WELL = "S" * 14


@dataclasses.dataclass(frozen=True)
class Situation:
    # Its schedule is an interval, which stays true when the times are shifted. A cron expression would not.
    dag: Dag
    # One character for each period, oldest first: a key of `STATES`.
    past: str
    minutes_since_due: int


NOT_LOADING = Situation(Dag("finance_report", DAY_SECONDS, "succeed", owner="finance"), WELL, 310)
SITUATIONS = [
    Situation(Dag("orders_export", DAY_SECONDS, "fail", owner="sales"), WELL + "FFFO", 4),
    Situation(Dag("inventory_sync", HOUR_SECONDS, "hang", owner="supply"), WELL + "O", 200),
    Situation(Dag("churn_features", DAY_SECONDS, "succeed", owner="ml", pool="gpu"), WELL + "OO", 130),
    Situation(Dag("warehouse_backup", DAY_SECONDS, "fail_in_bash", owner="platform"), WELL + "O", 3),
    Situation(Dag("ad_spend_import", DAY_SECONDS, "succeed", owner="marketing"), "FFS" * 5, 440),
    NOT_LOADING,
    Situation(Dag("clickstream_load", HOUR_SECONDS, "succeed"), WELL, 20),
    Situation(Dag("customer_dimensions", DAY_SECONDS, "succeed"), WELL, 500),
    Situation(Dag("exchange_rates", DAY_SECONDS, "succeed"), "SSSSSFSSSSSSSS", 620),
    Situation(Dag("weekly_forecast", 7 * DAY_SECONDS, "succeed"), WELL, 3000),
]


def insert_past(lab: Lab, situation: Situation) -> None:
    assert isinstance(situation.dag.schedule, int)
    period = timedelta(seconds=situation.dag.schedule)
    newest = datetime.now(UTC).replace(second=0, microsecond=0)
    newest -= timedelta(minutes=situation.minutes_since_due)
    duration = timedelta(minutes=4)
    runs = [
        history.PastRun(situation.dag.id, "scheduled", newest - age * period, period, STATES[state], duration)
        for age, state in enumerate(reversed(situation.past))
    ]
    history.set_next_due(lab, situation.dag.id, newest + period, period)
    history.insert_runs(lab, runs)
    # The inserted tasks are all in the default pool, and have had one try.
    not_started = f"dag_id = '{situation.dag.id}' AND state IS NULL"
    lab.sql(f"UPDATE task_instance SET pool = '{situation.dag.pool}', try_number = 0 WHERE {not_started}")


def set_up(lab: Lab) -> None:
    # The DAGs start paused, so that the scheduler creates no run before the past is inserted.
    for situation in SITUATIONS:
        dag = dataclasses.replace(
            situation.dag, is_paused=True, max_active_runs=situation.past.count("O") or 1
        )
        lab.write_dags(dag.id, [dag])
    lab.start()
    lab.break_file(NOT_LOADING.dag.id)
    lab.wait_until(lambda: lab.sql("SELECT 1 FROM import_error"), "the import error")
    for situation in SITUATIONS:
        insert_past(lab, situation)
    lab.sql("UPDATE dag SET is_paused = false")
    started = "SELECT string_agg(state, ' ' ORDER BY state) FROM task_instance WHERE pid IS NOT NULL"
    lab.wait_until(lambda: lab.sql(started) == "failed failed running", "two tasks to fail and one to hang")
    still_open = "SELECT count(DISTINCT dag_id) FROM dag_run WHERE state = 'running'"
    lab.wait_until(lambda: lab.sql(still_open) == "2", "the failed runs to end")
    lab.sql("""
        UPDATE task_instance SET start_date = dag_run.start_date FROM dag_run
        WHERE task_instance.state = 'running' AND dag_run.dag_id = task_instance.dag_id
            AND dag_run.run_id = task_instance.run_id
    """)


def record(lab: Lab, port: int) -> list[Exchange]:
    exchanges = []
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    replacements = {
        str(lab.home): "/opt/airflow",
        str((TOOLS / lab.version).resolve()): "/opt/venv",
        str(TOOLS / lab.version): "/opt/venv",
    }

    def forward(method: str, path: str, headers: dict[str, str], body: bytes) -> tuple[int, str]:
        request = urllib.request.Request(lab.url + path, body or None, headers, method=method)
        try:
            response = opener.open(request, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            status, text = response.status, response.read().decode()
        is_login = path == LOGIN_PATH
        recorded = json.dumps({"access_token": "recorded"}) if is_login else text
        for private, public in replacements.items():
            recorded = recorded.replace(private, public)
        recorded = re.sub(r'"(hostname|unixname|file_token)":"[^"]*"', r'"\1":"recorded"', recorded)
        exchanges.append(Exchange(method, path, "" if is_login else body.decode(), status, recorded))
        return status, text

    with serve(port, forward) as url:
        scan = programs.attempt_scan("-o", "jsonl", *lab.viewer_flags(url))
    if wrong := find_wrong_verdicts(scan.stdout):
        sys.exit("\n".join([*wrong, scan.stdout, scan.stderr]))
    return exchanges


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base-port", type=int, default=24190, help="the first of four ports")
    ports = itertools.count(parser.parse_args().base_port)
    settings = {"CORE__PARALLELISM": 4, "DAG_PROCESSOR__MIN_FILE_PROCESS_INTERVAL": 10}
    with (
        work_directory("airflow") as directory,
        Lab(VERSIONS[0], directory, settings=settings, choose_port=lambda: next(ports)) as lab,
    ):
        set_up(lab)
        exchanges = record(lab, next(ports))
        header = {"airflow": lab.api("GET", "/version")["version"], "recorded_at_seconds": int(time.time())}
    lines = [json.dumps(line) + "\n" for line in [header, *map(dataclasses.asdict, exchanges)]]
    RECORDING.write_bytes(gzip.compress("".join(lines).encode(), mtime=0))
    print(f"wrote {len(exchanges)} responses to {RECORDING}")


if __name__ == "__main__":
    main()
