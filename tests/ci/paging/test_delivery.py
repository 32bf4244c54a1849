"""Checks that every destination ends with exactly the replica's open pages, after random faults and kills.

QUORATE_SEED selects the faults, and QUORATE_SECONDS is their total duration. A seed does not fix the timing,
so a failure may need several runs to repeat.
"""

import os
import random
import re
import signal
import time
import unittest

from deployment import BAD, GOOD, deploy, gauge_policies
from mocks import AlertmanagerProxy, Chat, Fault, PagerDuty, Slack, Teams
from rig import eventually, stop_process

SEED = int(os.environ.get("QUORATE_SEED") or random.randrange(2**32))
SECONDS = int(os.environ.get("QUORATE_SECONDS") or 50)
ROUND_SECONDS = 50
BASE_PORT = 24000
# There are more than three, so that some share a page.
GAUGES = [f"queue_{letter}" for letter in "abcde"]


def subject(text):
    """Returns the name of the policy or the kind of problem. Any other page keeps its text."""
    if gauge := re.search(r"queue (\w)", text):
        return f"queue_{gauge[1]}"
    return "restarting" if text.startswith("quorate's server r0") else text


def announced(text):
    """Returns the subjects that a message reports as broken, and those that it reports as ended."""
    text = text.replace("*", "")
    broken = re.findall(r"^(.*)\nNeeds a person now", text)
    broken += re.findall(r"^- (.*) \(since ", text, re.MULTILINE) if broken else []
    ended = re.findall(r"^(?:No longer paging|The page was): (.*)", text, re.MULTILINE)
    return [subject(line) for line in broken], [subject(line) for line in ended]


def open_in_pager(pager):
    """Lists a subject once for each open alert. An alert that has no broken subject is listed by its key."""
    alerts = pager.open_alerts().items()
    return sorted(name for key, text in alerts for name in announced(text)[0] or [key])


def open_in_chat(chat):
    """Returns the subjects whose newest message reports them as broken."""
    names = set()
    for broken, ended in map(announced, chat.messages):
        names = names.difference(ended).union(broken)
    return sorted(names)


class Delivery(unittest.TestCase):
    def setUp(self):
        print(f"QUORATE_SEED={SEED} QUORATE_SECONDS={SECONDS}", flush=True)
        self.random = random.Random(SEED)

    def test_destinations_converge_to_the_open_pages(self):
        with deploy("delivery", BASE_PORT) as self.cluster:
            self.start()
            for _ in range(max(1, SECONDS // ROUND_SECONDS)):
                self.inject_faults(ROUND_SECONDS, change_gauges=True)
                self.set_gauge(self.random.choice(GAUGES), BAD)
                self.check_convergence()
            for name in GAUGES:
                self.set_gauge(name, GOOD)
            self.inject_faults(15, change_gauges=False)
            self.check_convergence()

    def start(self):
        cluster = self.cluster
        cluster.create(gauge_policies(*GAUGES), page_after="20s")
        for kind in (Slack, Teams, PagerDuty):
            cluster.add_destination(kind)
        cluster.add_destination(AlertmanagerProxy, cluster.start_alertmanager())
        cluster.gauges = dict.fromkeys(GAUGES, GOOD)
        cluster.start_replica()
        cluster.wait_for_readyz("r0")

    def log(self, event):
        print(f"{time.strftime('%T')} {event}", flush=True)

    def set_gauge(self, name, value):
        if self.cluster.gauges[name] != value:
            self.log(f"{name} = {value}")
        self.cluster.gauges[name] = value

    def inject_faults(self, seconds, change_gauges):
        """Takes a step each second. The replica and Alertmanager are each killed at least once."""
        kills = {name: self.random.randrange(seconds) for name in ("replica", "Alertmanager")}
        for step in range(seconds):
            for destination in self.cluster.services:
                if step == 0 or self.random.random() < 0.2:
                    destination.inject(self.random.choice([Fault.NONE, *Fault]))
                    self.log(f"{type(destination).__name__}: {destination.fault.name}")
            for name in GAUGES if change_gauges else ():
                if self.random.random() < 0.08:
                    self.set_gauge(name, GOOD if self.cluster.gauges[name] == BAD else BAD)
            if self.random.random() < 0.03 or step == kills["replica"]:
                self.log("kill -9 the replica")
                self.cluster.kill_and_restart()
            if step == kills["Alertmanager"]:
                self.log("kill -9 Alertmanager")
                stop_process(self.cluster.alertmanager, signal.SIGKILL)
                time.sleep(1)
                self.cluster.start_alertmanager()
            time.sleep(1)

    def views(self):
        """Returns the open pages of the replica and of each destination."""
        self.cluster.check_running()
        pages = [page for page in self.cluster.status().get("problems", []) if page["severity"] == "page"]
        names = [page["subject"]["name"] if page["kind"] == "symptom" else page["kind"] for page in pages]
        return {"replica": sorted(names)} | {
            type(service).__name__: open_in_chat(service)
            if isinstance(service, Chat)
            else open_in_pager(service)
            for service in self.cluster.services
        }

    def check_convergence(self):
        for destination in self.cluster.services:
            destination.inject(Fault.NONE)
        broken = [name for name, value in self.cluster.gauges.items() if value == BAD]
        self.log(f"the faults have stopped, and these are broken: {broken}")

        def has_converged():
            views = list(self.views().values())
            return views[0] in (broken, [*broken, "restarting"]) and all(view == views[0] for view in views)

        # A backoff and the next update of a page take up to 90 s together.
        if not eventually(has_converged, 240):
            self.fail(f"QUORATE_SEED={SEED} QUORATE_SECONDS={SECONDS}: {broken} are broken: {self.views()}")
        self.log(f"converged to {self.views()['replica']}")
