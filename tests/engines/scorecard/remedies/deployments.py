"""Two ways to run a starter: one team's `quorate up`, and four replicas behind a relay."""

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from rig import REPLICAS, REPOSITORY, fetch, replica_arguments

from remedies.engine import MIN_ALLOWANCE, MIN_PERIOD, Engine

SHORT_TIMES = (
    f'\n[[pipeline]]\nname = "*"\nmin_allowance = "{MIN_ALLOWANCE}s"\nmin_period = "{MIN_PERIOD}s"\n'
)
# A file can have 64 destinations.
PAGERS = 60
# The DAGs whose gaps the starter reruns, and the most runs in one plan.
GAPS_DAG, MANY_GAPS_DAG, MOST_RERUNS = "with_gaps", "many_gaps", 3


def describe_routes(url: str, groups: Sequence[Sequence[str]]) -> str:
    """Returns tables that give each group of names its own pager.

    One pager would get only three pages in 15 minutes, and a summary that lists only 20 more.
    """
    routes = [(f'name = "{name}"\n', index % PAGERS) for index, names in enumerate(groups) for name in names]
    routes.append(("", PAGERS))
    tables = [
        f'[[destination]]\nname = "pager-{pager}"\ntype = "alertmanager"\nurl = "{url}/pager-{pager}"\n'
        for pager in sorted({pager for _, pager in routes})
    ]
    tables += [f'[[route]]\n{match}to = ["pager-{pager}", "webhook"]\n' for match, pager in routes]
    return "\n" + "\n".join(tables)


def append(path: Path, text: str) -> None:
    with path.open("a") as file:
        file.write(text)


def list_gaps_dags(policy: str) -> str:
    """Uncomments the block that reruns gaps, and lists the situations' DAGs in it."""
    before, table, block = policy.partition("# [[target]]")
    block = re.sub(r"^# ?", "", table + block.partition("\n\n")[0], flags=re.MULTILINE)
    block = block.replace('{ dag = "orders" }', f'{{ dag = "{GAPS_DAG}" }}, {{ dag = "{MANY_GAPS_DAG}" }}')
    rest = policy[len(before) :].partition("\n\n")[2]
    return f"{before}{re.sub(r'most = [0-9]+', f'most = {MOST_RERUNS}', block)}\n\n{rest}"


class Deployment(ABC):
    policy_file: Path

    def __init__(self, engine: Engine) -> None:
        self.engine, self.cluster = engine, engine.cluster
        self.webhook_file = self.cluster.directory / "webhook.url"

    def write_webhook_file(self, url: str) -> None:
        self.webhook_file.touch(0o600)
        self.webhook_file.write_text(f"{url}/chat")

    @abstractmethod
    def create(self, destinations_url: str, routes: str) -> None: ...

    @abstractmethod
    def launch(self) -> None:
        """Starts the processes that `stop` stops, and waits until the watcher responds."""

    @abstractmethod
    def stop(self) -> None: ...

    @abstractmethod
    def enable_policies(self) -> None: ...

    @abstractmethod
    def apply_policy_file(self) -> None: ...

    @abstractmethod
    def watcher_url(self) -> str: ...

    @abstractmethod
    def access(self) -> list[str]:
        """Returns the flags with which a command reaches the cluster as the targets' operator."""

    def wait_for_watcher(self) -> None:
        self.cluster.wait_until(lambda: fetch(f"{self.watcher_url()}/livez") is not None, "the watcher", 300)


class Team(Deployment):
    def create(self, destinations_url: str, routes: str) -> None:
        cluster = self.cluster
        cluster.environment["QUORATE_DIR"] = str(cluster.data)
        cluster.replicas = [f"http://127.0.0.1:{cluster.base_port + 2}"]
        self.write_webhook_file(destinations_url)
        flags = [f"--base-port={cluster.base_port}", f"--webhook-url-file={self.webhook_file}"]
        output = cluster.run("init", f"--engine={self.engine.name}", *flags, *self.engine.init_flags())
        (cluster.logs / "init.log").write_text(output)
        append(cluster.data / "replica.toml", routes)
        append(cluster.data / "watch.toml", SHORT_TIMES)
        self.policy_file = cluster.data / "policy.toml"

    def launch(self) -> None:
        self.cluster.start("up", "up", f"--console-port={self.cluster.base_port + 3}")
        self.cluster.wait_until((self.cluster.data / "console.url").exists, "`quorate up` to start", 300)
        self.wait_for_watcher()

    def stop(self) -> None:
        self.cluster.stop("up")

    def enable_policies(self) -> None:
        names = ["pool-size"]
        if self.engine.is_paused_by_starter:
            self.policy_file.write_text(list_gaps_dags(self.policy_file.read_text()))
            self.apply_policy_file()
            names += ["keeps-failing", "rerun-gaps"]
        for name in names:
            self.cluster.run("policy", "enable", name)

    def apply_policy_file(self) -> None:
        self.cluster.run("policy", "apply")

    def watcher_url(self) -> str:
        file = self.cluster.data / "watch/address.url"
        return file.read_text().strip().rstrip("/") if file.exists() else self.cluster.replicas[0] + "/none"

    def access(self) -> list[str]:
        return []


class Committee(Deployment):
    """Four replicas for Airflow. The first party runs the watcher, and only its replica has destinations."""

    def create(self, destinations_url: str, routes: str) -> None:
        cluster = self.cluster
        self.policy_file = cluster.directory / "policy.toml"
        starter = list_gaps_dags((REPOSITORY / "examples/remedies/airflow.toml").read_text())
        self.policy_file.write_text(re.sub('mode = "shadow"', 'mode = "act"', starter))
        flags = [f"--policy={self.policy_file}", "--one-agent", f"--base-port={cluster.base_port}"]
        cluster.run("init", "--dir=data", *flags)
        self.write_webhook_file(destinations_url)
        webhook = f'webhook_url_file = "{self.webhook_file}"\n'
        append(cluster.data / "replicas/r0/replica.toml", webhook + routes)
        login = dict(
            flag.removeprefix("--").replace("-file=", "_file=").split("=")
            for flag in self.engine.init_flags()
        )
        keys = [f'{key} = "{value}"' for key, value in login.items()]
        (cluster.directory / "watch.toml").write_text(
            f'state_dir = "watch"\nhttp = "{self.watcher_url().removeprefix("http://")}"\n'
            f'metrics_to = "{cluster.url("relay")}"\nreplica = "{cluster.replicas[0]}"\n\n'
            + "\n".join(["[[engine]]", 'type = "airflow"', *keys, SHORT_TIMES])
        )
        (cluster.directory / "agent.toml").write_text(
            'root_file = "data/root.json"\nkey_file = "data/agent/agent.key"\nstate_dir = "agent"\n'
            f'owner = "owner-0"\nhttp = "{cluster.addresses["agent"]}"\n'
            f"replicas = {json.dumps(cluster.replicas)}\n\n"
            f'[[engine]]\nname = "airflow"\nairflow = {{ {", ".join(keys)} }}\ntarget = [\n'
            '    { id = "airflow/dag/{dag_id}", airflow_dag = "{target.dag_id}" },\n'
            '    { id = "airflow/pool/{pool}", airflow_pool = "{target.pool}" },\n'
            '    { id = "airflow/gaps/{dag_id}", airflow_failed_runs = "{target.dag_id}" },\n]\n'
        )
        for name in REPLICAS[:-1]:
            cluster.start(name, *replica_arguments(name))

    def launch(self) -> None:
        """The restart covers one replica, which the other three tolerate."""
        cluster = self.cluster
        cluster.start(REPLICAS[-1], *replica_arguments(REPLICAS[-1]))
        for name in REPLICAS:
            cluster.wait_for_readyz(name)
        destinations = [f"--to={url}" for url in cluster.replicas]
        cluster.start(
            "relay", "relay", f"--listen={cluster.addresses['relay']}", "--queue=queue", *destinations
        )
        cluster.start("agent", "agent", "run", "--config=agent.toml")
        cluster.start("watch", "watch", "--config=watch.toml", "--beside=data/replicas/r0/replica.toml")
        self.wait_for_watcher()

    def stop(self) -> None:
        for name in ("watch", "agent", "relay", REPLICAS[-1]):
            self.cluster.stop(name)

    def enable_policies(self) -> None:
        """They act from the genesis."""

    def apply_policy_file(self) -> None:
        for operator in range(3):
            self.cluster.run("policy", "apply", self.policy_file, *self.cluster.access(operator))

    def watcher_url(self) -> str:
        return f"http://127.0.0.1:{self.cluster.base_port + 10}"

    def access(self) -> list[str]:
        return self.cluster.access(0)
