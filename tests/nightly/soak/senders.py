"""Services whose processes export cumulative counters of errors over OTLP, and keep restarting.

A service normally has 60 errors in its policy's period, and the policy acts at 100. A process lives until its
total exceeds the difference, so a replica that counts a total again causes a needless change.
"""

import random
import uuid
from dataclasses import dataclass
from typing import Any

from engine import Engine
from losses import judge
from record import WINDOW_SECONDS, Record, Service, Verdict

PROCESSES, LIFE_WINDOWS, BURST_ERRORS = 2, range(45, 90), 200
# Longer than the policy's period and cooldown, so that each burst is a separate incident.
MIN_BURST_GAP_SECONDS = 45 * WINDOW_SECONDS
BURSTING = (Service.BURST_AT_START, Service.BURST_AT_EXIT, Service.BURST_BEFORE_KILL)
CUMULATIVE = 2


def attributes(pairs: dict[str, str]) -> list[dict[str, Any]]:
    return [{"key": key, "value": {"stringValue": value}} for key, value in pairs.items()]


@dataclass
class Sender:
    service: Service
    instance: str
    started: float
    ends: float
    errors: int = 0

    def export(self, now: float) -> dict[str, Any]:
        point = {
            "attributes": attributes({"pool": str(self.service)}),
            "startTimeUnixNano": str(int(self.started * 1e9)),
            "timeUnixNano": str(int(now * 1e9)),
            "asInt": str(self.errors),
        }
        counter = {"aggregationTemporality": CUMULATIVE, "isMonotonic": True, "dataPoints": [point]}
        resource = attributes({"service.name": "workers", "service.instance.id": self.instance})
        metrics = [{"name": "errors", "sum": counter}]
        return {"resource": {"attributes": resource}, "scopeMetrics": [{"metrics": metrics}]}


class Senders:
    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.random = random.Random(0)
        self.running: dict[tuple[Service, int], Sender] = {}
        self.is_burst_due = False
        self.last_burst = 0.0

    def start(self, service: Service, now: float, previous: Sender | None = None) -> Sender:
        # A container that restarts in its pod keeps its instance ID.
        instance = previous.instance if previous and self.random.random() < 0.25 else str(uuid.uuid4())
        return Sender(service, instance, now, now + self.random.choice(LIFE_WINDOWS) * WINDOW_SECONDS)

    def advance(self, now: float) -> dict[str, Any]:
        """Restarts the processes that are due, and returns the exports of one window."""
        has_bursts = self.is_burst_due and now > self.last_burst + MIN_BURST_GAP_SECONDS
        self.is_burst_due = False
        exports = []
        for service in (Service.HEALTHY, *BURSTING):
            for index in range(PROCESSES):
                sender = self.running.get((service, index)) or self.start(service, now - WINDOW_SECONDS)
                burst = service if has_bursts and service in BURSTING and index == 0 else None
                if burst:
                    self.last_burst = now
                    self.engine.start_incident(service)
                sender.errors += 1 + BURST_ERRORS * (burst == Service.BURST_BEFORE_KILL)
                exports.append(sender.export(now))
                if burst or now > sender.ends:
                    is_clean = burst == Service.BURST_AT_EXIT if burst else self.random.random() < 0.5
                    self.engine.truth["sender_exits"]["clean" if is_clean else "killed"] += 1
                    if is_clean:
                        sender.errors += BURST_ERRORS * (burst == Service.BURST_AT_EXIT)
                        exports.append(sender.export(now + 0.1 * WINDOW_SECONDS))
                    sender = self.start(service, now + 0.2 * WINDOW_SECONDS, sender)
                    sender.errors = BURST_ERRORS * (burst == Service.BURST_AT_START)
                self.running[service, index] = sender
        return {"resourceMetrics": exports}


def check_senders(record: Record) -> Verdict:
    """Requires one change for each burst, and not even a plan for the healthy service."""
    truth = record["truth"]
    problems = [f"no sender's exit was {how}" for how, count in truth["sender_exits"].items() if not count]
    if any(plan["target"] == f"service/{Service.HEALTHY}" for plan in record["stored"]["plans"]):
        problems.append("the healthy service got a plan")
    for service in BURSTING:
        bursts = sum(incident["pool"] == service for incident in truth["incidents"])
        changes = sum(change["pool"] == service for change in truth["changes"])
        if not 0 < bursts == changes:
            problems.append(f"{service.name} had {bursts} bursts and {changes} changes")
    total = sum(incident["pool"] in BURSTING for incident in truth["incidents"])
    exits = "{clean} clean exits and {killed} kills".format(**truth["sender_exits"])
    return judge("senders", problems, f"{total} bursts got one change each, and {exits} none")
