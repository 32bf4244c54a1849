"""Runs one real `quorate dev` cluster for all tests. QUORATE_PROGRAM is the path of the binary."""

import atexit
import functools
import json
import os
import shutil
from pathlib import Path

from rig import REPOSITORY, Cluster, make_directory, wait_until

PROGRAM = str(Path(os.environ["QUORATE_PROGRAM"]).resolve())
EXAMPLES = REPOSITORY / "examples"
BASE_PORT, WEBHOOK_PORT, ALERTMANAGER_PORT, UNUSED_PORT = 21700, 21711, 21712, 21713
REPLICA = f"http://127.0.0.1:{BASE_PORT + 1}"

# Each proposer's name, mode and required approvals.
PROPOSERS = [("direct", "act", 0), ("supervised", "act", 1), ("shadow", "shadow", 0)]
PROPOSER_TABLE = """
[[proposer]]
name = "{name}"
key = "{key}"
targets = ["pools/*", "switches/*", "numbers/*"]
changes = ["increase", "decrease", "pause", "hold"]
max_step = 3
per_hour = 50
approvals = {approvals}
mode = "{mode}"
"""


class ProposerCluster(Cluster):
    def __init__(self):
        super().__init__(PROGRAM, make_directory("proposers"), BASE_PORT)
        self.callback(shutil.rmtree, self.directory)
        atexit.register(self.close)
        self.root = self.data / "root.json"
        self.operator_key = self.data / "operators/operator-0.key"
        policies = Path(__file__).with_name("policies.toml").read_text()
        for name, mode, approvals in PROPOSERS:
            self.run("key", "new", self.key(name))
            key = self.public_key(name)
            policies += PROPOSER_TABLE.format(name=name, key=key, mode=mode, approvals=approvals)
        self.start_dev("--replicas=1", "--speed=20", policies=policies)
        wait_until(
            lambda: self.request("propose", "pools/cooling", "--slots=3", "--dry-run")[0] == 0, "a time"
        )
        self.replica_pid = self.info["processes"]["r0"]

    def key(self, proposer):
        return self.directory / f"{proposer}.key"

    def public_key(self, proposer):
        return (self.directory / f"{proposer}.key.pub").read_text().strip()

    def adapter_flags(self, proposer, program=PROGRAM, replica=REPLICA):
        key = self.key(proposer)
        return [f"--quorate={program}", f"--key={key}", f"--root={self.root}", f"--replica={replica}"]

    def request(self, *arguments, key=None):
        """Runs a command, by default as the operator. Returns its exit code, its events and its stderr."""
        key_flag = f"--operator-key={key or self.operator_key}"
        result = self.attempt(*arguments, "--output=jsonl", *self.access(), key_flag)
        return result.returncode, list(map(json.loads, result.stdout.splitlines())), result.stderr

    def check(self, *arguments, key=None):
        code, events, stderr = self.request(*arguments, key=key)
        assert code == 0, (arguments, code, events, stderr)
        return events

    def proposals(self, target):
        return self.check("proposal", "list", f"--target={target}")

    def await_state(self, target, state):
        """Waits until the target's newest proposal is in this state."""
        wait_until(lambda: [it["state"] for it in self.proposals(target)][-1:] == [state], state)


@functools.cache
def shared_cluster():
    return ProposerCluster()
