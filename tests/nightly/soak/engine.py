"""A simulated engine with worker pools. It exports their backlogs, and the agent resizes them over HTTP.

An incident is a backlog that lasts until its pool is resized, so each incident needs exactly one change.
"""

import contextlib
import itertools
import json
import random
import threading
import time
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from record import TARGETS, WINDOW_SECONDS, Change, Incident, Truth
from rig import HTTP_ERRORS, post_json

# Incidents in rotation skip this pool, which an operator stops for most of the run.
STOPPED_POOL = 0
# Between storms, some incidents start together in every tenth window. They fill a replica's caches of plans
# and history entries within the first hour, so that the second hour shows whether its memory levels off.
BURST_WINDOWS, BURST_INCIDENTS = 10, 20
# The policy's symptom starts at 2,000 and ends at 1,000.
NORMAL_BACKLOG, INCIDENT_BACKLOG = range(1000), range(5000, 6000)


def gauge(name: str, value: int, at: float, **attributes: str) -> dict[str, Any]:
    at_ms = round(at * 1000)
    return {"name": name, "kind": "gauge", "value": int(value), "at_ms": at_ms, "attributes": attributes}


class Engine:
    def __init__(self, truth: Truth) -> None:
        self.truth = truth
        self.lock = threading.Lock()
        self.slots = defaultdict[int, int](lambda: 1)
        self.open_incidents: dict[int, Incident] = {}
        self.rotation = itertools.cycle(random.Random(0).sample(range(1, TARGETS), TARGETS - 1))
        self.has_bursts = False
        self.posted_bytes = 0

    def next_pool(self) -> int:
        with self.lock:
            return next(self.rotation)

    def start_incident(self, pool: int) -> None:
        with self.lock:
            if pool not in self.open_incidents:
                self.open_incidents[pool] = Incident(pool=pool, started=time.time(), plan=None)
                self.truth["incidents"].append(self.open_incidents[pool])

    def start_incidents(self, count: int) -> None:
        for _ in range(count):
            self.start_incident(self.next_pool())

    def resize(self, pool: int, slots: int, plan: str) -> None:
        with self.lock:
            # An agent may repeat a write whose response it did not receive.
            if slots == self.slots[pool]:
                return
            change = Change(pool=pool, plan=plan, before=self.slots[pool], after=slots, at=time.time())
            self.truth["changes"].append(change)
            self.slots[pool] = slots
            if incident := self.open_incidents.pop(pool, None):
                incident["plan"] = plan

    def export(self, relay_url: str, ended: threading.Event) -> None:
        """Posts one point for each pool at the start of every window."""
        values = random.Random(0)
        first = int(time.time() / WINDOW_SECONDS) + 1
        while not ended.wait(WINDOW_SECONDS - time.time() % WINDOW_SECONDS):
            window = int(time.time() / WINDOW_SECONDS)
            if window < first + self.truth["windows"]:
                continue
            self.truth["windows"] = window - first + 1
            if self.has_bursts and window % BURST_WINDOWS == 0:
                self.start_incidents(BURST_INCIDENTS)
            backlogs = [
                values.choice(INCIDENT_BACKLOG if pool in self.open_incidents else NORMAL_BACKLOG)
                for pool in range(TARGETS)
            ]
            if self.post(relay_url, window, backlogs):
                checksum = sum((pool + 1) * backlog for pool, backlog in enumerate(backlogs))
                self.truth["batches"].append({"window": window, "checksum": checksum})

    def post(self, relay_url: str, window: int, backlogs: list[int]) -> bool:
        """Retries until the window ends. Returns whether the relay acknowledged the points by then."""
        start = window * WINDOW_SECONDS
        samples = [gauge("pool.queued", value, start, pool=str(pool)) for pool, value in enumerate(backlogs)]
        batch = {"source": "engine", "samples": samples}
        end = (window + 1) * WINDOW_SECONDS
        while time.time() < end:
            with contextlib.suppress(*HTTP_ERRORS):
                self.posted_bytes += post_json(f"{relay_url}/v1/samples", batch, WINDOW_SECONDS)
                return time.time() < end
            time.sleep(0.05)
        return False


class PoolServer(ThreadingHTTPServer):
    """Serves `GET /POOL` and `PUT /POOL` to the agent's `http` actuator."""

    request_queue_size = 128

    def __init__(self, engine: Engine, port: int) -> None:
        super().__init__(("127.0.0.1", port), PoolHandler)
        self.engine = engine


class PoolHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1
    server: PoolServer

    def handle(self) -> None:
        # The agent's connections break when the soak kills it.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        body = json.dumps({"slots": self.server.engine.slots[int(self.path[1:])]}).encode()
        self.send_response_only(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.engine.resize(int(self.path[1:]), request["slots"], request["plan"])
        self.do_GET()
