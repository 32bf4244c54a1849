"""Moves a cluster from rules 3 to rules 4 by docs/upgrade.md. `just upgrade` covers mixed versions."""

import time

import rig
from incident import POLICIES, POLICY, REPLICA_URLS
from page import PageTest


class UpgradeTest(PageTest):
    page = "upgrade.md"

    def test_page(self):
        # The old default of `if_worse` makes `policy show` print a warning.
        policies = POLICIES.replace('if_worse = "keep"', "")
        (self.directory / "policy.toml").write_text("[cycle]\nrules = 3\n" + policies)
        self.start(
            "exec quorate dev --data-dir cluster --policy policy.toml --speed 5 --ready-file ready", "dev.log"
        )
        rig.wait_until((self.directory / "ready").exists, "`quorate dev` to start", 300)
        ready_at = time.monotonic()
        replicas = " ".join(f"--replica {url}" for url in REPLICA_URLS)
        self.shell(f"cp cluster/root.json . && quorate profile new --root root.json {replicas}")

        self.run_block("--wait-ready")
        self.run_block("--history")
        self.assertIn("rules = 4", (self.directory / "next-policy.toml").read_text())
        proposal = self.run_block("cluster propose")
        self.assertIn(f"; affects {POLICY}", proposal)
        fingerprint = proposal.rpartition("fingerprint: ")[2].strip()
        for key in sorted((self.directory / "cluster/owners").glob("*.key"))[:3]:
            self.run_block("root sign", {"owner.key": str(key), "FINGERPRINT": fingerprint})
        # The replicas refuse new rules during their first minute.
        time.sleep(max(0, ready_at + 65 - time.monotonic()))
        self.run_block("cluster submit")
        self.assertIn("rules = 4", self.shell("quorate policy show"))
        self.finish()
