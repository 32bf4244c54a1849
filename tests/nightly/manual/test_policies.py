"""Takes the policies of docs/policies.md through shadow mode, approvals and proposals on four replicas."""

import contextlib
import re
import threading
import time

import page
import rig

# Short windows keep the test fast. The page's proposals need a pool that no policy changes.
HEADER = """
[cycle]
window = "2s"

[[target]]
id = "airflow/pool/load"
pool = { initial = 3, min = 2, max = 12, max_step = 3 }
cooldown = "2m"
plans_per_hour = 6

"""
SAMPLES = [
    ("airflow", "airflow.pool.scheduled_slots", "gauge", {"pool_name": "extract"}),
    ("airflow", "airflow.ti.finish", "increase", {"dag_id": "ingest", "state": "failed"}),
    ("gateway", "ingest.requests.failed", "increase", {}),
]
PROPOSER_KEY = "ae26aaa6ca7ee2385feaece257c8d5ceafc02be97ebd4c0dc8cb77b10bb1ca24"


def send_metrics(stop):
    while not stop.wait(0.5):
        for source, name, kind, attributes in SAMPLES:
            sample = {"name": name, "kind": kind, "attributes": attributes, "value": 40}
            body = {"source": source, "samples": [sample | {"at_ms": int(time.time() * 1000)}]}
            with contextlib.suppress(*rig.HTTP_ERRORS):
                rig.post_json("http://127.0.0.1:4318/v1/samples", body, 2)


class Policies(page.PageTest):
    page = "policies.md"

    def sign_as(self, operator):
        self.environment["QUORATE_OPERATOR_KEY"] = f"cluster/operators/operator-{operator}.key"

    def cosign(self):
        for operator in (1, 2):
            self.sign_as(operator)
            self.shell("quorate policy apply policy.toml")
        self.sign_as(0)

    def append(self, text):
        with open(self.directory / "policy.toml", "a") as file:
            file.write("\n" + text)

    def wait_for(self, command, pattern):
        return rig.wait_until(lambda: re.search(pattern, self.shell(command, range(256))), pattern)

    def test_page(self):
        self.save('name = "extract-backlog"', "policy.toml")
        self.run_block("quorate check")
        self.save('name = "extract-backlog"', "policy.toml", HEADER, self.block("gateway-errors").text)
        self.start("quorate dev --data-dir cluster --policy policy.toml --ready-file ready.json", "dev.log")
        rig.wait_until((self.directory / "ready.json").exists, "the cluster to start")
        self.environment["QUORATE_ROOT"] = "cluster/root.json"
        self.sign_as(0)
        stop = threading.Event()
        self.addCleanup(stop.set)
        threading.Thread(target=send_metrics, args=(stop,)).start()

        self.poll_block("quorate why")
        self.run_block("policy enable")
        self.cosign()
        plan = self.wait_for("quorate history", r"plan (\d+) for airflow/pool/extract")
        self.poll_block("plan explain", {"17": plan[1]})
        waiting = self.wait_for("quorate history", r"plan (\d+) for airflow/dag/ingest")
        self.assertIn("airflow/dag/ingest", self.shell("quorate review --list"))
        self.run_block("plan approve", {"1": waiting[1]})

        self.shell("sed -i 's/above = 20/above = 30/' policy.toml")
        self.run_block("policy diff")
        self.cosign()

        proposal = re.search(r"\b[0-9a-f]{12}", self.run_block("--for 2h", codes=(3,)))[0]
        self.run_block("--dry-run", codes=(4,))
        self.sign_as(1)
        self.run_block("proposal approve", {"7c1791194da4": proposal})
        self.wait_for("quorate proposal list", "holds")
        self.run_block("proposal release", {"7c1791194da4": proposal})
        self.sign_as(0)

        self.append(self.block("year-end").text)
        self.run_block("policy zones")
        self.assertIn("calendar year-end", self.shell("quorate check policy.toml"))
        self.append(self.block("by-day").text)
        self.run_block("key new")
        key = (self.directory / "bot.key.pub").read_text().strip()
        self.append(self.block("[[proposer]]").text.replace(PROPOSER_KEY, key))
        self.shell("quorate policy apply policy.toml")
        self.cosign()
        self.run_block("proposer disable")
        self.finish()
