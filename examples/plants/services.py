#!/usr/bin/env python3
"""Plants for the policies to begin with: what each is written against, for an hour or two, with metrics that come once a minute.

    quorate backtest --policy examples/policies/service.toml --plant 'python3 examples/plants/services.py service'

`drain.py` beside it is a smaller one, with every line of the protocol explained.
"""

import json
import sys

MINUTE = 60


class FragileSource:
    """It takes thirty calls a minute, and turns all others away with status 429."""

    minutes = 90

    def __init__(self):
        self.answers = {200: 0, 429: 0}

    def second(self, second, state):
        if second % MINUTE == 0:
            calls = state("ingest/starts-a-minute")["value"]
            self.answers[200] += min(calls, 30)
            self.answers[429] += max(calls - 30, 0)
            return calls > 30
        return False

    def samples(self):
        return [("partner.answers", "counter", count, {"status": status}) for status, count in self.answers.items()]


class FailingDag:
    """From the twentieth minute on two of its runs fail a minute, for as long as it runs."""

    minutes = 60

    def __init__(self):
        self.failed = 0

    def second(self, second, state):
        fails = second >= 20 * MINUTE and second % 30 == 0 and state("airflow/dag/nightly_load")["kind"] == "running"
        self.failed += fails
        return fails

    def samples(self):
        return [("airflow.dagrun.duration.failed", "counter", self.failed, {"dag_id": "nightly_load", "run_type": "scheduled"})]


class SilentEngine:
    """Its scheduler hangs from the twentieth to the fortieth minute."""

    minutes = 60

    def __init__(self):
        self.beats = 0
        self.hangs = False

    def second(self, second, _):
        self.hangs = 20 * MINUTE <= second < 40 * MINUTE
        self.beats += not self.hangs
        return self.hangs

    def samples(self):
        return [] if self.hangs else [("airflow.scheduler_heartbeat", "counter", self.beats, {})]


class Service:
    """Requests that take a fifth of a second, half of that in short; three times as many between the minutes 20 and 50."""

    minutes = 120

    def __init__(self):
        self.ready, self.starting = 5, []
        self.arrived = self.done = self.work = 0
        self.waiting = 0.0
        self.busy = 0.0

    def second(self, second, state):
        wanted = state("api/workers")["slots"]
        self.starting = [at for at in self.starting if at > second or self.start()]
        while self.ready + len(self.starting) < wanted:
            self.starting.append(second + MINUTE)
        while self.ready + len(self.starting) > wanted:
            if self.starting:
                self.starting.pop()
            else:
                self.ready -= 1
        each = 0.2 if state("api/detail")["choice"] == "full" else 0.1
        arrivals = 60 if 20 * MINUTE <= second < 50 * MINUTE else 20
        done = min(self.waiting + arrivals, self.ready / each)
        self.waiting += arrivals - done
        self.arrived += arrivals
        self.done += done
        self.work += done * each
        self.busy = done * each
        return self.waiting > 2 * arrivals

    def start(self):
        self.ready += 1

    def samples(self):
        return [
            ("api.requests", "counter", self.arrived, {}),
            ("api.answers", "counter", round(self.done, 3), {}),
            ("api.work_seconds", "counter", round(self.work, 3), {}),
            ("api.waiting", "gauge", round(self.waiting), {}),
            ("api.busy_share", "gauge", round(self.busy / max(self.ready, 1), 3), {}),
        ]


PLANTS = {"fragile-source": FragileSource, "failing-dag": FailingDag, "silent-engine": SilentEngine, "service": Service}


def main():
    if len(sys.argv) != 2 or sys.argv[1] not in PLANTS:
        sys.exit(f"usage: services.py {'|'.join(PLANTS)}")
    plant, second, bad, worker_ms, before = PLANTS[sys.argv[1]](), 0, set(), 0, None
    for line in sys.stdin:
        order = json.loads(line)
        desired = {entry["target"]: entry["state"] for entry in order["desired"]}
        before = before or desired
        if plant.second(second, before.__getitem__):
            bad.add(second // MINUTE)
        worker_ms += 1000 * sum(state.get("slots", 0) for state in before.values())
        second, before = second + 1, desired
        samples = [
            {"source": "airflow" if name.startswith("airflow.") else "engine", "name": name, "kind": kind, "value": value, "attributes": attributes}
            for name, kind, value, attributes in (plant.samples() if second % MINUTE == 0 else [])
        ]
        account = {"violation_minutes": len(bad), "worker_ms": worker_ms}
        done = second >= plant.minutes * MINUTE
        print(json.dumps({"v": 1, "now_ms": order["now_ms"], "samples": samples, "done": done, "account": account}), flush=True)


if __name__ == "__main__":
    main()
