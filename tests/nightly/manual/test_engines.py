from page import PageTest

AGENT = 'root_file = "root.json"\nkey_file = "agent.key"\nstate_dir = "state"\n'


class EnginesTest(PageTest):
    page = "engines.md"

    def test_page(self):
        self.assertIn("is in shadow mode", self.run_block("starter.toml"))
        self.save("token_file", "agent.toml", before=AGENT)
        self.shell("umask 077; echo token > airflow.token; quorate check agent.toml")
        self.not_tested("OTEL_ON", "temporalio")
        self.finish()
