"""Accounts for the blocks of docs/tutorial.md, which an integration test runs."""

import page


class TutorialTest(page.PageTest):
    page = "tutorial.md"

    def test_page(self):
        self.not_tested("scripts/setup demo", "export PATH=")
        # That test runs every block after the installation.
        self.run_by("tests/integration/tutorial.rs", *(block.text for block in self.blocks[2:]))
        self.finish()
