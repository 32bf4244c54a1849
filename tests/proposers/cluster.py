"""Runs one real `quorate dev` cluster for all tests. QUORATE_PROGRAM is the path of the binary."""

import atexit
import functools
import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

PROGRAM = str(Path(os.environ["QUORATE_PROGRAM"]).resolve())
EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
BASE_PORT, OTLP_PORT, WEBHOOK_PORT, ALERTMANAGER_PORT, UNUSED_PORT = 21700, 21710, 21711, 21712, 21713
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


def eventually(probe, what, seconds=60):
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + seconds
    while not (result := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return result


def stop(process):
    process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


class Cluster:
    def __init__(self):
        self.directory = Path(tempfile.mkdtemp(dir="/var/tmp"))
        atexit.register(shutil.rmtree, self.directory)
        # Postgres runs as another user when the tests run as root.
        self.directory.chmod(0o755)
        # The developer's profile and QUORATE_* variables must not reach the commands.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        self.data = self.directory / "data"
        self.root = self.data / "root.json"
        self.operator_key = self.data / "operators/operator-0.key"
        policies = Path(__file__).with_name("policies.toml").read_text()
        for name, mode, approvals in PROPOSERS:
            subprocess.run([PROGRAM, "key", "new", self.key(name)], check=True, capture_output=True)
            key = self.public_key(name)
            policies += PROPOSER_TABLE.format(name=name, key=key, mode=mode, approvals=approvals)
        (self.directory / "policies.toml").write_text(policies)
        command = [PROGRAM, "dev", "--data-dir=data", "--policy=policies.toml", "--ready-file=ready.json"]
        command += ["--replicas=1", "--speed=20", f"--base-port={BASE_PORT}", f"--otlp-port={OTLP_PORT}"]
        process = self.start(command, "dev.log")
        atexit.register(stop, process)
        ready = self.directory / "ready.json"
        eventually(lambda: ready.exists() or process.poll() is not None, "the cluster")
        assert ready.exists(), self.log("dev.log")
        eventually(lambda: self.run("propose", "pools/cooling", "--slots=3", "--dry-run")[0] == 0, "a time")
        self.replica_pid = json.loads(ready.read_text())["processes"]["r0"]

    def key(self, proposer):
        return self.directory / f"{proposer}.key"

    def public_key(self, proposer):
        return (self.directory / f"{proposer}.key.pub").read_text().strip()

    def start(self, command, log):
        with open(self.directory / log, "w") as file:
            return subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdout=file, stderr=file
            )

    def log(self, name):
        return (self.directory / name).read_text()

    def adapter_flags(self, proposer, program=PROGRAM, replica=REPLICA):
        key = self.key(proposer)
        return [f"--quorate={program}", f"--key={key}", f"--root={self.root}", f"--replica={replica}"]

    def run(self, *arguments, key=None):
        """Runs a command, by default as the operator. Returns its exit code, its events and its stderr."""
        access = [f"--root={self.root}", f"--replica={REPLICA}", f"--operator-key={key or self.operator_key}"]
        command = [PROGRAM, *arguments, "--output=jsonl", *access]
        result = subprocess.run(command, env=self.environment, capture_output=True, timeout=90)
        return result.returncode, list(map(json.loads, result.stdout.splitlines())), result.stderr.decode()

    def check(self, *arguments, key=None):
        code, events, stderr = self.run(*arguments, key=key)
        assert code == 0, (arguments, code, events, stderr)
        return events

    def proposals(self, target):
        return self.check("proposal", "list", f"--target={target}")

    def await_state(self, target, state):
        """Waits until the target's newest proposal is in this state."""
        eventually(lambda: [it["state"] for it in self.proposals(target)][-1:] == [state], state)


@functools.cache
def shared_cluster():
    return Cluster()
