"""Checks that other tests run every block of docs/one-team.md and docs/remedies.md."""

from page import PageTest

REMEDIES_TEST = "tests/engines/one_team/test_remedies.py"


class OneTeamTest(PageTest):
    page = "one-team.md"

    def test_page(self):
        self.not_tested("systemctl")
        self.run_by(REMEDIES_TEST, "slack.url", "quorate up", "quorate why", "policy enable")
        self.run_by(
            "tests/engines/one_team/follow_guide.py",
            "proposal new",
            "quorate backup",
            "quorate restore",
            "resume",
        )
        self.finish()


class RemediesTest(PageTest):
    page = "remedies.md"

    def test_page(self):
        self.run_by(REMEDIES_TEST, "metrics_to", "b-sees-it-failing")
        self.finish()
