"""Real incidents of a real Airflow, and what quorate does about them. `just airflow` runs this.

    python3 examples/airflow/run.py QUORATE FOLDER [INCIDENT ...]

QUORATE is the program; FOLDER keeps the venv between runs, and logs and documents of the last one. The incidents stand in
incidents.py; without names all of them come, one after another. Every step is checked by reading Airflow's API, and
everything that was started is stopped.
"""

import base64
import json
import signal
import subprocess
import sys
import time
from pathlib import Path

from incidents import INCIDENTS
from lab import HERE, Children, Lab, LabError, listens, open_directly, say

DONE, DEGRADED = 0, 3


class Run:
    """The Airflow, the cluster that watches it, and the agents that the incidents ask for."""

    def __init__(self, quorate: Path, folder: Path) -> None:
        self.quorate, self.folder = quorate, folder
        self.cluster = folder / "run/quorate"
        self.lab = Lab(folder, "")
        self.programs = Children(folder / "run/logs")
        self.ready: dict = {}
        self.began = time.monotonic()

    def start(self) -> None:
        self.lab.install()
        self.lab.prepare()
        self._start_cluster()
        self.lab.otlp = self.ready["otlp"]
        self.lab.start()
        say("waiting until the replicas see Airflow's metrics")
        self.until("a window holds Airflow's series", lambda: any(
            told.get("series", 0) >= 2 for told in self.events_of_replicas("window_final")))

    def stop(self) -> None:
        self.programs.stop()
        self.lab.stop()

    def _start_cluster(self) -> None:
        say("starting four replicas, their Postgres and the relay")
        ready = self.cluster / "ready.json"
        self.cluster.mkdir(parents=True)
        policy = self.folder / "run/policy.toml"
        files = (HERE / "policy.toml", HERE.parent / "policies/races.toml")
        policy.write_text("".join(file.read_text() for file in files))
        base_port = next(port for port in range(12_000, 32_000, 16)
                         if not any(listens(port + place) for place in range(9)))
        self.programs.start("quorate-dev", [
            self.quorate, "dev", "--no-agents", "--data-dir", self.cluster, "--policy", policy,
            "--base-port", base_port, "--otlp-port", base_port + 8, "--ready-file", ready,
        ])
        self.until("the replicas are ready", ready.exists)
        self.ready = json.loads(ready.read_text())

    # Waiting

    def until(self, what: str, done, seconds: float = 600):
        def look():
            self.programs.check()
            return done()

        return self.lab.until(what, look, seconds)

    def begin(self) -> None:
        """From now on `since` counts."""
        self.began = time.monotonic()

    def since(self) -> float:
        return time.monotonic() - self.began

    # Agents

    def start_agent(self, target: str, *which) -> "Agent":
        say(f"starting the agent of {target}")
        agent = Agent(self, target)
        replicas = [part for url in self.ready["replicas"] for part in ("--replica", url)]
        self.programs.start(agent.name, [
            self.quorate, "-o", "jsonl", "agent", "run", "--root", self.ready["root"], *replicas, "--target", target,
            "--key", agent.folder / "agent.key", "--state-dir", agent.folder / "state",
            "--envelopes", agent.folder / "envelopes", "--actuator", "airflow", "--airflow", self.lab.url, *which,
            "--airflow-user", self.lab.user, "--airflow-password-file", self.lab.password_file,
        ])
        self.until("the agent has started", lambda: agent.events("started"))
        return agent

    # What quorate says

    def quorate_says(self, *arguments, codes=(DONE,)) -> str:
        command = [str(part) for part in (self.quorate, *arguments)]
        answer = subprocess.run(command, capture_output=True, text=True)
        if answer.returncode not in codes:
            raise LabError(f"`{' '.join(command[1:3])}` failed ({answer.returncode}): {answer.stderr.strip()}")
        return answer.stdout.strip()

    def found(self, policy: str) -> list:
        """What `quorate status` says that a policy found, one line for each account that replicas give of it."""
        replicas = [part for url in self.ready["replicas"] for part in ("--replica", url)]
        # Whether all replicas are well is not what is asked here.
        status = self.quorate_says("status", "--details", *replicas, codes=(DONE, DEGRADED))
        return [line for line in status.splitlines() if line.startswith(f"found by {policy}: ")]

    def alerts(self, policy: str) -> list:
        """The lines of a replica's metrics that an alert on a policy's symptom would rest on."""
        with open_directly(f"{self.ready['replicas'][0]}/metrics") as answer:
            metrics = answer.read().decode()
        return [line for line in metrics.splitlines() if line.startswith(f'quorate_symptom{{policy="{policy}"')]

    def events_of_replicas(self, event: str) -> list:
        return events(self.cluster / "events.jsonl", event)


class Agent:
    """A target's running agent, as its log and its documents show it."""

    def __init__(self, run: Run, target: str) -> None:
        self.run, self.target = run, target
        self.name = target.replace("/", "_")
        self.folder = run.cluster / "agents" / self.name
        self.log = run.folder / f"run/logs/{self.name}.log"

    def events(self, event: str) -> list:
        return events(self.log, event)

    def plan(self, number: int, policy: str) -> dict:
        """Waits for the agent's receipt of this number, counted from 1; checks the plan that it is about from its documents
        alone, and that the policy is the reason for it; returns it."""
        self.run.until("the agent's receipt is sent", lambda: len(self.events("receipt_sent")) >= number)
        envelopes = self.folder / "envelopes"
        documents = [part for name in ("root", "plan", "head")
                     for part in (f"--{name}", envelopes / f"{name}.json")]
        print(self.run.quorate_says("verify", *documents), flush=True)
        receipt = json.loads(decoded(envelopes / "receipt.json"))
        if receipt["outcome"]["kind"] != "applied":
            raise LabError(f"the agent's receipt says {receipt['outcome']}, not applied")
        plan = json.loads(decoded(envelopes / "plan.json"))
        explained = self.run.quorate_says("plan", "explain", plan["seq"], "--replica", self.run.ready["replicas"][0])
        if f"policy {policy}: fired: {self.target} " not in explained:
            raise LabError(f"plan {plan['seq']} is not by {policy}:\n{explained}")
        said = explained[explained.index(f"policy {policy}: "):].splitlines()
        print("\n".join(["   " + line for line in said[:5]]), flush=True)
        return plan


def events(log: Path, event: str) -> list:
    """All events of a kind that a program wrote, oldest first."""
    lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    # The last line may be half written.
    return [told for line in lines if line.startswith("{") and line.endswith("}")
            and (told := json.loads(line)).get("event") == event]


def decoded(path: Path) -> str:
    return base64.b64decode(json.loads(path.read_text())["payload"]).decode()


def play(run: Run, names: list) -> None:
    run.start()
    summary = []
    for name in names:
        say(f"{name}: {INCIDENTS[name].__doc__.splitlines()[0]}")
        summary += [f"{name}, seconds after it began:", *INCIDENTS[name](run)]
    say("summary")
    for line in summary:
        print(f"   {line}", flush=True)


def main() -> int:
    if len(sys.argv) < 3:
        print(__doc__, file=sys.stderr)
        return 2
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    quorate, folder, names = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), sys.argv[3:]
    if unknown := [name for name in names if name not in INCIDENTS]:
        print(f"airflow: there is no incident {unknown[0]}\n  next: choose among {', '.join(INCIDENTS)}", file=sys.stderr)
        return 2
    if not quorate.is_file():
        print(f"airflow: there is no program {quorate}\n  next: cargo build --bin quorate", file=sys.stderr)
        return 2
    run = Run(quorate, folder)
    try:
        play(run, [name for name in INCIDENTS if name in names or not names])
        return 0
    except (LabError, OSError) as error:
        print(f"airflow: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        # What stops everything is not stopped itself.
        for sign in (signal.SIGTERM, signal.SIGINT):
            signal.signal(sign, signal.SIG_IGN)
        say("stopping everything")
        run.stop()
        print(f"logs and documents: {run.folder}/run", flush=True)


if __name__ == "__main__":
    sys.exit(main())
