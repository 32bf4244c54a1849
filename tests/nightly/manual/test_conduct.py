"""Follows docs/conduct.md: runs a drill, and then inspects a replica that is down."""

import time

import rig
from incident import IncidentTest


class Conduct(IncidentTest):
    page = "conduct.md"

    def test_page(self):
        self.queued = 80
        # With shorter windows, a busy machine can miss one, which aborts the drill.
        self.start_cluster(speed=2)
        rig.wait_until(lambda: "waits for approval" in self.shell("quorate why backlog"), "a plan")
        # The report must count that plan in the time before the drill.
        time.sleep(5)
        self.run_block("quorate drill")

        self.stop_replica("r3")
        self.poll_block("quorate replica list", codes=(3,))
        self.poll_block("quorate status", codes=(3,))
        self.poll_block("quorate replica show")
        self.run_block("quorate replica set")
        self.run_block("quorate replica lift")
        self.finish()
