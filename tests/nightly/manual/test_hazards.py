"""Runs the blocks of docs/hazards.md."""

import uuid
from datetime import UTC, datetime

import page
import rig


def start_writer(task):
    """Posts the START event of a task that replaces the table's rows."""
    sql = {"query": "DELETE FROM warehouse.public.stock; INSERT INTO warehouse.public.stock VALUES (1)"}
    event = {
        "eventType": "START",
        "eventTime": datetime.now(UTC).isoformat(),
        "run": {"runId": str(uuid.uuid4())},
        "job": {"namespace": "shop", "name": task, "facets": {"sql": sql}},
        "outputs": [{"namespace": "postgres://db:5432", "name": "warehouse.public.stock"}],
    }
    rig.post_json("http://127.0.0.1:4318/api/v1/lineage", event)


class Hazards(page.PageTest):
    page = "hazards.md"

    def test_page(self):
        self.run_block("airflow-races.jsonl.gz")
        self.save('"eventType": "WRITE"', "events.jsonl")
        self.run_block("--in events.jsonl")

        self.save("stock-race", "races.toml")
        self.start("quorate dev --data-dir cluster --policy races.toml --ready-file ready.json", "dev.log")
        rig.wait_until((self.directory / "ready.json").exists, "the cluster to start")
        start_writer("first")
        start_writer("second")
        rig.wait_until(
            lambda: "8 slots -> 1 slot" in self.shell("sleep 3; quorate plan list"), "the pool's plan", 200
        )

        self.not_tested('"type": "file"', '"type": "http"', "airflow_pools.py")
        self.finish()
