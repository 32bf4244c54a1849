"""Follows docs/security.md on one replica whose operator key is in ssh-agent, and then as one team."""

import re

import rig
from page import PageTest, interrupt

POLICY = re.search(r"```toml\n(.*?)```", (rig.REPOSITORY / "docs/deploy.md").read_text(), re.DOTALL)[1]
LOOPBACK = {"10.0.0.1": "127.0.0.1"}


class Security(PageTest):
    page = "security.md"

    def create(self):
        self.environment["SSH_AUTH_SOCK"] = str(self.directory / "socket")
        self.start("exec ssh-agent -D -a socket", "ssh-agent.log")
        rig.wait_until((self.directory / "socket").exists, "ssh-agent to start")
        (self.directory / "policy.toml").write_text(POLICY)
        self.shell("""
            mkdir .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && ssh-add .ssh/id_ed25519
            ssh-keygen -q -t ed25519 -N '' -f relay
            quorate key new owner.key replica.key agent.key pager.key
            cp .ssh/id_ed25519.pub operator.key
            quorate cluster draft draft.toml --party acme --owner owner.key \\
                --replica 127.0.0.1:7100=replica.key --api 127.0.0.1:7200 \\
                --policy policy.toml --agent airflow/extract_pool=agent.key.pub
        """)
        self.run_block("id_ed25519.pub")
        self.run_block("--may stop")
        self.shell("""
            fingerprint=$(quorate root show draft.toml | sed -n '$s/.*: //p')
            quorate root sign draft.toml --owner-key owner.key --root root.json --fingerprint "$fingerprint"
            quorate join draft.toml --root root.json --dir .
            quorate profile new --root root.json --operator-key operator.key
        """)

    def replace_only_operator(self):
        self.environment["QUORATE_DIR"] = str(self.directory / "team")
        self.shell("quorate init --engine argo")
        self.start("quorate up", "up.log")
        rig.wait_until((self.directory / "team/console.url").exists, "the team to start")
        self.exports += "cd team\n"
        self.shell("quorate operator suspend operator --owner-key owner.key")
        self.assertIn("suspended", self.shell("quorate status", (4,)))
        fingerprint = re.findall(r"fingerprint: (.*)", self.run_block("key new new.key"))[-1]
        self.run_block("cluster submit", {"FINGERPRINT": fingerprint})
        self.assertNotIn("SUSPENDED", self.shell("quorate operator list"))
        self.shell("quorate stop --all")

    def test_page(self):
        self.create()
        self.run_block("openssl req", LOOPBACK)
        self.run_block("token create")
        config = self.directory / "replica.toml"
        others = re.sub(r"(?m)^http = .*", "", config.read_text())
        config.write_text(self.substitute(self.block("tls = "), LOOPBACK) + others)
        replica = self.start("quorate run --config replica.toml", "replica.log")
        self.poll_block("profile new staging")
        self.poll_block("--token-file", LOOPBACK)
        self.run_block("token revoke")
        key = (self.directory / "relay.pub").read_text().strip()
        relay = self.substitute(self.block("[[relay]]"), {"ssh-ed25519 AAAA...": key})
        (self.directory / "policy.toml").write_text(POLICY + relay)
        self.assertIn("acme-edge", self.shell("quorate policy apply policy.toml\nquorate policy show"))
        self.run_block("operator suspend")
        self.assertIn("suspended", self.shell("quorate stop --all --operator-key pager.key", range(1, 5)))
        self.run_by("tests/engines/external/vault", "vault write")
        interrupt(replica)
        self.replace_only_operator()
        self.finish()
