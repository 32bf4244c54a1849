import json

import rig
from page import PageTest

AGENT = """
root_file = "cluster/root.json"
key_file = "agent.key"
state_dir = "state"
replicas = ["http://127.0.0.1:7101"]
"""
TARGET = "kubernetes/deployment/data/workers"
POLICY = f"""
[[target]]
id = "{TARGET}"
pool = {{ initial = 3, min = 1, max = 8, max_step = 2 }}
cooldown = "1m"
plans_per_hour = 6
"""


class KubernetesTest(PageTest):
    page = "kubernetes.md"

    def test_page(self):
        self.save("kubeconfig", "direct.toml", before=AGENT)
        self.shell("quorate check direct.toml")
        self.check_keda()
        self.not_tested("quorate-keda --from-file", "extraVolumes", "TriggerAuthentication", "metrics-api")
        trial = ("quorate cluster draft", "trial/values.yaml", "/v1/samples", "quorate history")
        self.run_by("tests/engines/external/helm", "extraSecret", "--from-file slack.url", "--watcher")
        self.run_by("tests/engines/external/helm", *trial, "databaseSecret", "database-0.url", "openssl req")
        self.finish()

    def check_keda(self):
        """The agent serves the target's initial size at the path that the trigger names."""
        (self.directory / "policy.toml").write_text(POLICY)
        flags = "--replicas 1 --no-agents --speed 5 --ready-file ready.json"
        self.start(f"quorate dev --data-dir cluster --policy policy.toml {flags}", "dev.log")
        rig.wait_until((self.directory / "ready.json").exists, "the cluster to start")
        self.save("keda = true", "agent.toml", before=AGENT)
        self.shell(f"""
            quorate key new agent.key
            quorate agent enroll --root cluster/root.json --replica http://127.0.0.1:7101 --target {TARGET} \\
                --agent-key agent.key.pub --operator-key cluster/operators/operator-0.key""")
        self.start("quorate agent run --config agent.toml --http 127.0.0.1:8200", "agent.log")
        path = f"/v1/keda?target={TARGET}"
        self.assertIn(path, self.markdown)
        response = rig.wait_until(lambda: rig.fetch(f"http://127.0.0.1:8200{path}"), "the agent's size")
        self.assertEqual(json.loads(response)["value"], 3)
