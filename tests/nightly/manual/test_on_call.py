"""Follows docs/on-call.md through an incident in which a pool reaches its maximum."""

import rig
from incident import IncidentTest


class OnCall(IncidentTest):
    page = "on-call.md"

    def test_page(self):
        traces = self.receive_requests(14318)
        self.start_cluster()
        self.restart_replica("r3", before=self.block("otlp_traces").text)
        # In a new cluster, a reading is only a lower bound.
        rig.wait_until(lambda: "reads 0;" in self.shell("quorate why backlog"), "an exact reading")

        self.queued = 80
        self.poll_block("quorate review")
        self.shell(f"quorate plan approve {self.waiting_plan()}")
        self.poll_block("quorate why")
        self.poll_block("quorate status")
        self.run_block("quorate stop")
        self.run_block("quorate resume")
        self.poll_block("quorate history")
        self.run_block("quorate audit")
        self.start_block("quorate console", "console.log")
        self.shell("quorate debug bundle --out bundle")

        self.assertTrue(any(path == "/v1/traces" and b"quorate.cycle" in body for path, body in traces))

        (self.directory / "dashboards").symlink_to(rig.REPOSITORY / "dashboards")
        self.save("scrape_configs", "prometheus.yml")
        self.assertIn("rules found", self.shell("promtool check config prometheus.yml"))
        self.finish()

    def waiting_plan(self):
        """Returns the number of the plan that waits for approval."""
        return self.shell("quorate review --list").split("\nplan ")[1].split()[0]
