"""Follows docs/one-team.md with a copy of the program, a private Postgres and a real Prometheus.

It uses the starter on pushed metrics, because its Airflow is a stub. test_remedies.py covers the default.
Usage: `just one-team`.
"""

import json
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from engine import PASSWORD, Airflow
from rig import REPOSITORY, Cluster, fetch, require, work_directory

BASE_PORT = 24700
ARCHIVE = "backups/quorate.tar"
# Each check pauses another DAG, because a change starts its target's cooldown.
SPARE_DAGS = [f"spare_{number}" for number in range(5)]


class Team:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.home = cluster, cluster.directory / "team"
        cluster.environment["QUORATE_DIR"] = str(self.home)
        self.airflow = Airflow(BASE_PORT + 3, f"http://127.0.0.1:{BASE_PORT + 2}", ["broken", *SPARE_DAGS])
        self.spare = iter(SPARE_DAGS)
        guide = (REPOSITORY / "docs/one-team.md").read_text()
        guide = guide.replace("https://airflow.example", f"{self.airflow.url} --base-port {BASE_PORT}")
        guide = guide.replace("--webhook-url-file slack.url", "--pushed-metrics").replace("/mnt/", "")
        guide = guide.replace("why broken", "why keeps-failing")
        # The block for systemd starts with `sudo`, and is left out.
        self.steps = [
            shlex.split(block) for block in re.findall(r"```sh\nquorate (.*?)```", guide, re.DOTALL)
        ]

    def step(self, command: str) -> list[str]:
        """Returns the guide's next command."""
        require(self.steps[0][0] == command, f"the guide's next command is {command}")
        return self.steps.pop(0)

    def up(self) -> None:
        (self.home / "console.url").unlink(missing_ok=True)
        self.cluster.start("up", "up")
        self.cluster.wait_until((self.home / "console.url").exists, "the console to start")

    def refused(self, cause: str, *arguments: str) -> None:
        result = self.cluster.attempt(*arguments)
        said = result.stdout + result.stderr
        require(result.returncode == 4 and cause in said, f"{arguments[0]} is refused: {said.strip()[-300:]}")

    def check_acts(self) -> None:
        dag = next(self.spare)
        proposal = ["propose", f"airflow/dag/{dag}", "--pause"]
        allowed = lambda: self.cluster.attempt(*proposal, "--dry-run").returncode == 0  # noqa: E731
        self.cluster.wait_until(allowed, "a proposal to be allowed")
        self.cluster.run(*proposal, "--reason=a test")
        require(self.airflow.is_paused(dag), f"the agent has paused {dag}")

    def check_history(self) -> None:
        def has_pause() -> bool:
            return "airflow/dag/broken" in self.cluster.attempt("history", "--limit=1000").stdout

        self.cluster.wait_until(has_pause, "the history to show the first plan")

    def lose_disk(self) -> None:
        """Deletes the directory, but keeps the agent's state as `survivor`."""
        self.cluster.stop("up")
        shutil.rmtree("survivor", ignore_errors=True)
        shutil.move(self.home / "agent", "survivor")
        shutil.rmtree(self.home)

    def check_lost_pause_pages(self) -> None:
        def paging_dags() -> set[str]:
            lines = self.cluster.attempt("status", "-o", "jsonl").stdout.splitlines()
            problems = [problem for line in lines for problem in json.loads(line).get("cluster_problems", [])]
            found = [problem for problem in problems if "untracked_pause" in str(problem)]
            return set(re.findall(r"airflow/dag/(\w+)", str(found)))

        paused = {dag for dag in SPARE_DAGS if self.airflow.is_paused(dag)}
        self.cluster.wait_until(lambda: paging_dags() == paused, f"pages for the lost pauses {paused}")

    def check_stopped(self) -> None:
        self.cluster.wait_until(
            lambda: "--recovery-only" in self.cluster.attempt("status").stdout, "the safe next step"
        )
        for change in ("airflow/dag/spare_4 --pause", "airflow/pool/extract --slots=5"):
            self.refused("has stopped the target", "propose", *change.split(), "--dry-run")


def start_prometheus(cluster: Cluster) -> None:
    """Serves one hour under OpenTelemetry's names. The DAG `broken` fails in its second half."""
    start = int(time.time()) - 5 * 3_600
    series = {
        "airflow_scheduler_heartbeat_total{": range(60),
        'airflow_dagrun_duration_failed_milliseconds_count{dag_id="broken",run_type="scheduled",': [
            max(0, minute - 30) for minute in range(60)
        ],
    }
    lines = [
        f'{name}job="collector"}} {value} {start + 60 * minute}\n'
        for name, values in series.items()
        for minute, value in enumerate(values)
    ]
    Path("week.txt").write_text("".join(lines) + "# EOF\n")
    Path("prometheus.yml").touch()
    subprocess.run(["promtool", "tsdb", "create-blocks-from", "openmetrics", "-q", "week.txt"], check=True)
    address = f"127.0.0.1:{BASE_PORT + 4}"
    cluster.start_other(
        "prometheus", "prometheus", f"--web.listen-address={address}", "--storage.tsdb.path=data"
    )
    cluster.wait_until(lambda: fetch(f"http://{address}/-/ready"), "Prometheus to start")


def go_live(team: Team) -> None:
    cluster = team.cluster
    password = Path("password")
    password.touch(0o600)
    password.write_text("wrong\n")
    init = team.step("init")
    require("Go live" in cluster.run("--help"), "the help needs no directory")
    require(cluster.attempt("status").returncode == 2, "a command does not fall back to `quorate dev`")
    require(
        cluster.attempt(*init).returncode == 1 and not team.home.exists(), "a wrong login creates nothing"
    )
    password.write_text(PASSWORD + "\n")
    require(f"OTEL_EXPORTER_OTLP_ENDPOINT={team.airflow.metrics_url}" in cluster.run(*init), "init prints")
    start_prometheus(cluster)
    backtest = cluster.run("backtest", f"--prometheus=http://127.0.0.1:{BASE_PORT + 4}")
    require(re.search(r"airflow/dag/broken.*paused", backtest), "the backtest pauses the broken DAG")
    require(team.step("up") == ["up"], "`up` needs no flags")
    team.up()
    why = team.step("why")
    cluster.wait_until(lambda: "shadow" in cluster.attempt(*why).stdout, "the policy to give advice", 240)
    require(not team.airflow.is_paused("broken"), "a policy in shadow mode does not act")
    enable = team.step("policy")
    policy_file = team.home / "policy.toml"
    starter = policy_file.read_text()
    policy_file.write_text(starter.replace("times = 3", "times = 4"))
    require(cluster.attempt(*enable).returncode == 4, "`policy enable` signs no other change")
    policy_file.write_text(starter)
    cluster.run(*enable)
    cluster.wait_until(lambda: team.airflow.is_paused("broken"), "the first plan to be applied")
    cluster.run(*team.step("proposal"))
    require(team.airflow.objects["pools"]["extract"]["slots"] == 6, "a lone operator needs no approval")


def recover(team: Team) -> None:
    cluster = team.cluster
    cluster.run("stop", "--target=airflow/dag/broken", "--reason=kept by a restore")
    backup = team.step("backup")
    require(cluster.attempt(*backup).returncode == 1, "a volume that is not mounted is not created")
    Path(ARCHIVE).parent.mkdir()
    (team.home / "replica/future-hint").touch()
    require("warning" not in cluster.run(*backup), "the archive lacks nothing")
    require(b"replica/future-hint" in Path(ARCHIVE).read_bytes(), "a new kind of state file is copied")
    require(Path(ARCHIVE).stat().st_mode & 0o077 == 0, "only its owner can read the archive")
    cluster.stop("up", signal.SIGKILL)
    team.up()
    team.check_acts()
    team.lose_disk()
    Path("cut.tar").write_bytes(Path(ARCHIVE).read_bytes()[:-5_000])
    team.refused("damaged or incomplete", "restore", "cut.tar")
    require(not list(cluster.directory.glob("team*")), "a damaged archive leaves nothing behind")
    restore, resume = team.step("restore"), team.step("resume")
    for epoch, has_survived in ((2, False), (3, True)):
        # The new machine has another address, which the second restore inherits.
        restored = cluster.run(*restore, *["--host=127.0.0.2"] * (not has_survived))
        require(f"epoch {epoch}" in restored, f"the restore starts epoch {epoch}")
        if has_survived:
            shutil.rmtree(team.home / "agent")
            shutil.move("survivor", team.home / "agent")
        team.up()
        team.check_history()
        team.check_stopped()
        team.check_lost_pause_pages()
        cluster.run(*resume)
        require("kept by a restore" in cluster.attempt("status").stdout, "an operator's stop remains")
        require("nothing to resume" in cluster.run(*resume), "a second resume changes nothing")
        team.check_acts()
        if not has_survived:
            require("gap" not in cluster.attempt("status").stdout, "the history is whole")
            team.lose_disk()
            shutil.copy(ARCHIVE, "copy.tar")
            trial = cluster.run("restore", "copy.tar", "--dir=trial")
            require("epoch 3" in trial, "a copy of the archive does not use an epoch again")
            # The second restore finds an empty volume.
            team.home.mkdir()
    require(not team.steps, "every command of the guide has run")


def break_postgres(team: Team) -> None:
    cluster = team.cluster
    cluster.stop("up")
    version = team.home / "postgres/cluster/PG_VERSION"
    installed = version.read_text()
    version.write_text("10\n")
    team.up()
    cluster.wait_until(lambda: "cannot start Postgres" in cluster.log("up"), "`up` to log the cause")
    version.write_text(installed)
    team.check_history()


def add_party(team: Team, party: int, epoch: int) -> None:
    """Adds one party by the steps of docs/deploy.md."""
    cluster, name, port = team.cluster, f"party{party}", BASE_PORT + 2 + 3 * party
    draft, root = f"next-{epoch}.toml", team.home / f"root-{epoch}.json"
    Path(name).mkdir()
    cluster.run("key", "new", *(f"{name}/{key}.key" for key in ("owner", "operator", "replica")))
    cluster.run("cluster", "propose", draft)
    keys = [f"--owner={name}/owner.key", f"--operator={name}={name}/operator.key"]
    addresses = [f"--replica=127.0.0.1:{port}={name}/replica.key", f"--api=127.0.0.1:{port + 1}"]
    cluster.run("cluster", "draft", draft, f"--party={name}", *keys, *addresses)
    proposal = cluster.run("cluster", "propose", draft)
    require(("approvals = 1" in proposal) == (party == 1), "the second operator is a reason for approvals")
    sign = [draft, f"--after={team.home}/root-{epoch - 1}.json", f"--root={root}"]
    for owner in [team.home, *(f"party{number}" for number in range(1, party + 1))]:
        fingerprint = proposal.rpartition("fingerprint: ")[2].strip()
        cluster.run("root", "sign", *sign, f"--owner-key={owner}/owner.key", f"--fingerprint={fingerprint}")
    first = [f"--root={team.home}/root.json", f"--genesis={team.home}/genesis.toml"]
    config = Path(name, "replica.toml")
    config.write_text('data_dir = "state"\n')
    cluster.run("join", *first, f"--next-root={root}", f"--dir={name}", f"--http=127.0.0.1:{port + 2}")
    require('data_dir = "state"' in config.read_text(), "`join` keeps the settings")
    cluster.start(name, "run", f"--config={name}/replica.toml")
    cluster.run("cluster", "submit", root)
    cluster.wait_until(lambda: fetch(f"http://127.0.0.1:{port + 2}/readyz"), f"{name} to be ready")


def grow(team: Team) -> None:
    for party in (1, 2, 3):
        add_party(team, party, 3 + party)
    team.check_history()
    team.check_acts()
    require("has exited" not in team.cluster.log("up"), "the agent and the replica have never restarted")
    team.refused("older than the root", "restore", ARCHIVE, "--dir=old", f"--after={team.home}/root-6.json")
    with Path("party1/replica.toml").open("r+") as config:
        text = config.read()
        config.seek(0)
        config.write('webhook_url_file = "../hook"\n' + text)
    Path("hook").touch(0o600)
    Path("hook").write_text(team.airflow.url)
    backup = team.cluster.run("backup", "member.tar", "--config=party1/replica.toml")
    require(re.search("lacks .*hook", backup), "a backup names what it leaves out")
    team.refused("create a new one", "restore", "member.tar", "--dir=member")
    team.cluster.stop("up")
    team.cluster.environment["XDG_CACHE_HOME"] = str(team.cluster.directory / "empty-cache")
    stop = team.cluster.attempt("stop", "--all")
    require(stop.returncode == 0, "the root files lead to the other replicas")


def main() -> None:
    built = Path(sys.argv[1]).resolve()
    with (
        work_directory("one-team") as directory,
        Cluster(shutil.copy(built, directory / "quorate"), directory, BASE_PORT) as cluster,
    ):
        team = Team(cluster)
        go_live(team)
        recover(team)
        break_postgres(team)
        grow(team)


if __name__ == "__main__":
    main()
