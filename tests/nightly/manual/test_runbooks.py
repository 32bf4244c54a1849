"""Runs the commands of docs/runbooks.md, and checks that each alert has a runbook."""

import re

import rig
from incident import POLICY, TARGET, IncidentTest

NAMES = {"POLICY": POLICY, "TEMPLATE": POLICY, "TARGET": TARGET, "REPLICA": "r3"}
# The commands in prose that need no further files. Exit code 3 means that they have found a problem.
INLINE_COMMAND = re.compile(
    r"`(quorate (?:status|doctor|why|history|review|replica list|replica show)[^`]*)`"
)


class Runbooks(IncidentTest):
    page = "runbooks.md"

    def test_page(self):
        alerts = re.findall(r"- alert: (\w+)", (rig.REPOSITORY / "dashboards/alerts.yml").read_text())
        self.assertEqual(set(re.findall(r"^## (.*)", self.markdown, re.MULTILINE)), set(alerts))

        self.queued = 80
        self.start_cluster()
        rig.wait_until(lambda: "waits for approval" in self.shell("quorate why backlog"), "a plan")
        self.run_block("--dependencies")
        self.run_block("quorate evidence list")
        for command in sorted(set(INLINE_COMMAND.findall(self.markdown))):
            self.shell(" ".join(NAMES.get(word, word) for word in command.split()), (0, 3))
        self.run_block("quorate stop", {"TARGET": TARGET})
        self.finish()
