"""The DAGs of the lab: a burst of small tasks into a pool of three slots, and two that fail when told to.

`burst_fanout` is started by hand with {"n": COUNT, "seconds": HOW_LONG}. `flaky_ingest`, started by hand, and `price_feed`,
every 15 s once it is not paused, fail while the Airflow Variable `source_is_broken` is "yes". The task of
`out_of_memory`, started by hand, is killed in every run.
"""

import os
import signal
import time
from datetime import datetime, timedelta, timezone

from airflow.sdk import DAG, Variable, get_current_context, task


def read_source() -> None:
    if Variable.get("source_is_broken", default="no") == "yes":
        raise RuntimeError("the source is broken")


with DAG("burst_fanout", schedule=None, catchup=False, max_active_tasks=64, tags=["lab"]):

    @task(pool="default_pool")
    def parts() -> list[int]:
        return list(range(int(get_current_context()["params"].get("n", 9))))

    @task(pool="extract_pool", max_active_tis_per_dag=64)
    def crunch(part: int) -> int:
        time.sleep(float(get_current_context()["params"].get("seconds", 8)))
        return part

    crunch.expand(part=parts())

with DAG("flaky_ingest", schedule=None, catchup=False, tags=["lab"]):

    @task(pool="default_pool", retries=0)
    def fetch() -> None:
        read_source()

    @task(pool="default_pool")
    def store() -> None:
        pass

    fetch() >> store()

with DAG(
    "price_feed",
    schedule=timedelta(seconds=15),
    start_date=datetime(2026, 1, 1, tzinfo=timezone.utc),
    catchup=False,
    max_active_runs=1,
    is_paused_upon_creation=True,
    tags=["lab"],
):

    @task(pool="default_pool", retries=0)
    def read_prices() -> None:
        read_source()

    read_prices()

with DAG("out_of_memory", schedule=None, catchup=False, tags=["lab"]):

    @task(pool="default_pool", retries=0)
    def load_everything() -> None:
        # The kernel's OOM killer sends the same signal, which leaves the process no time to export metrics.
        os.kill(os.getpid(), signal.SIGKILL)

    load_everything()
