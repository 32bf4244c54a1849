"""Checks a watcher's queries with a real Prometheus, one replica and its agent.

The test uses ten ports from 29010.
"""

import collections
import json
import time
import unittest

from telemetry import OneReplica, one_replica

BASE_PORT = 29010
# A watcher posts nothing for one lookback after Prometheus starts. The default is five minutes.
LOOKBACK_FLAG = "--query.lookback-delta=20s"
POLICIES = """
[cycle]
window = "1s"
grace = "1s"
stale_after = "30s"
longest_hold = "8s"

[[target]]
id = "{name}"
each = [{ name = "a" }, { name = "b" }, { name = "intake" }]
switch = { initially = "running" }
cooldown = "2s"
plans_per_hour = 60
"""
POLICY = """
[[policy]]
name = "{name}"
series = {{ source = "watch", {series} }}
statistic = "last"
when = {{ {when} }}
then = {{ target = "{target}", pause = true, cooldown = "2s", expiry = "1m", risk = "low", mode = "act" }}
"""
for queue in "ab":
    series = f'name = "backlog", attributes = {{ queue = "{queue}" }}'
    POLICIES += POLICY.format(
        name=f"long-{queue}", series=series, when="above = 50, until = 10", target=queue
    )
# This policy would act at once if an outage counted as the query's `missing` value.
POLICIES += POLICY.format(
    name="no-workers", series='name = "workers"', when="below = 1, until = 2", target="intake"
)
QUERIES = {"backlog": "sum by (queue) (jobs_waiting)", "workers": "sum(workers_running)"}
VALUES = {
    'jobs_waiting{queue="a",shard="1"}': 1,
    'jobs_waiting{queue="a",shard="2"}': 2,
    'jobs_waiting{queue="b",shard="1"}': 4,
    "workers_running": 5,
}
HEALTHY = {"long-a": "3", "long-b": "4", "no-workers": "5"}
# Each target is a file with its state. The file `writes` lists the target of each write.
ACTUATOR = """
set -e
case $2 in
  read) cat "$1" ;;
  apply) echo "$1" >> writes && jq .desired > "$1.new" && mv "$1.new" "$1" ;;
  rollback) echo "$1" >> writes && jq .rollback > "$1.new" && mv "$1.new" "$1" ;;
esac
"""


def start_prometheus(cluster: OneReplica, *flags: str) -> None:
    cluster.application.values |= VALUES
    cluster.start_prometheus(*flags)
    # A watcher evaluates its queries in the recent past.
    cluster.wait_until(lambda: cluster.query("workers_running offset 2s"), "the first scrapes")


def write_watcher(cluster: OneReplica, source: str, port: int, to: str, queries: dict[str, str]) -> str:
    """Writes the file of a watcher without engines, and returns its name."""
    text = f"""
        state_dir = "{source}-state"
        http = "127.0.0.1:{port}"
        metrics_to = "{to}"
        source = "{source}"
        [prometheus]
        url = "{cluster.url("prometheus")}"
        interval = "1s"
        """
    for name, expression in queries.items():
        text += f'[[query]]\nname = "{name}"\nexpr = "{expression}"\nmissing = 0\n'
    (cluster.directory / f"{source}.toml").write_text(text)
    return f"{source}.toml"


def start_agent(cluster: OneReplica) -> None:
    files = dict.fromkeys(("a", "b", "intake"), json.dumps({"kind": "running"}))
    files |= {"actuator": ACTUATOR, "writes": ""}
    files["agent.toml"] = f"""
        root_file = "data/root.json"
        key_file = "data/agent/agent.key"
        state_dir = "agent"
        replicas = {json.dumps(cluster.replicas)}
        [[engine]]
        name = "files"
        target = [{{ id = "{{name}}", command = ["sh", "actuator", "{{target}}"] }}]
        """
    for name, text in files.items():
        (cluster.directory / name).write_text(text)
    cluster.start("agent", "agent", "run", "--config=agent.toml", "--output=jsonl")


def deploy(cluster: OneReplica, *prometheus_flags: str) -> None:
    """Starts all processes, and waits until the policies read the healthy values."""
    cluster.create(POLICIES)
    start_agent(cluster)
    start_prometheus(cluster, *prometheus_flags)
    write_watcher(cluster, "watch", BASE_PORT + 4, cluster.url("r0"), QUERIES)
    cluster.start("watch", "watch", "--config=watch.toml")
    cluster.wait_until(lambda: cluster.readings() == HEALTHY, "exact readings")


def backtest(cluster: OneReplica, since: float) -> list[str]:
    """Returns the target of each plan that the policies would have made."""
    flags = [f"--prometheus={cluster.url('prometheus')}", "--queries=watch.toml", "--output=jsonl"]
    flags.append(time.strftime("--since=%Y-%m-%d %H:%M:%S", time.gmtime(since)))
    events = map(json.loads, cluster.run("backtest", "--policy=policies.toml", *flags).splitlines())
    return [event["target"] for event in events if event.get("kind") == "plan"]


class Queries(unittest.TestCase):
    def test_a_policy_acts_correctly_through_an_outage(self) -> None:
        """The later steps need the history that Prometheus has recorded in the earlier ones."""
        with one_replica("queries", BASE_PORT) as cluster:
            deploy(cluster, LOOKBACK_FLAG)
            self.cluster, self.healthy_since = cluster, time.time()
            cluster.wait_for_windows(2)
            self.check_actions([])

            self.check_outage()
            self.check_symptom()
            self.check_backtest()
            self.check_the_file()
            self.check_two_watchers()
            self.check_actions(["a"])

    def test_a_long_outage_does_not_count_as_missing(self) -> None:
        """After an outage of over five minutes, every result is empty until the first scrape."""
        # This shortens the five minutes.
        lookback = "--query.lookback-delta=4s"
        with one_replica("long-outage", BASE_PORT) as cluster:
            deploy(cluster, lookback)
            healthy_since = time.time()
            cluster.stop_prometheus()
            cluster.wait_for_windows(4)
            start_prometheus(cluster, lookback)
            cluster.wait_for_windows(2)
            cluster.wait_until(lambda: cluster.readings() == HEALTHY, "exact readings")
            plans = {"cluster": cluster.planned_targets(), "backtest": backtest(cluster, healthy_since)}
            self.assertEqual(plans, {"cluster": [], "backtest": []})

    def check_actions(self, targets: list[str]) -> None:
        self.assertEqual(self.cluster.planned_targets(), targets)
        self.assertEqual((self.cluster.directory / "writes").read_text().split(), targets)

    def shows_incident(self) -> bool:
        status = self.cluster.attempt("status", f"--watcher=http://127.0.0.1:{BASE_PORT + 4}")
        return "Prometheus queries are failing" in status.stdout

    def blind_policies(self) -> set[str]:
        problems = self.cluster.status()["problems"]
        return {problem["subject"]["name"] for problem in problems if problem["kind"] == "policy_blind"}

    def check_outage(self) -> None:
        cluster = self.cluster
        cluster.wait_until(lambda: not self.blind_policies(), "no policy to have a problem")
        cluster.stop_prometheus()
        cluster.wait_until(self.shows_incident, "the watcher's incident")
        cluster.wait_until(lambda: not cluster.readings(), "the last values to expire")
        cluster.wait_until(lambda: self.blind_policies() == set(HEALTHY), "each policy's problem")
        self.check_actions([])

    def check_symptom(self) -> None:
        cluster = self.cluster
        cluster.application.values['jobs_waiting{queue="a",shard="2"}'] = 99
        cluster.start_prometheus(LOOKBACK_FLAG)
        cluster.wait_until(lambda: list(cluster.events("agent", "applied")), "the pause")
        cluster.wait_until(lambda: cluster.readings() == HEALTHY | {"long-a": "100"}, "exact readings")
        cluster.wait_until(lambda: not self.shows_incident(), "the incident to end")
        cluster.wait_until(lambda: not self.blind_policies(), "the problems to end")
        self.check_actions(["a"])

    def check_backtest(self) -> None:
        cluster = self.cluster
        cluster.application.values |= VALUES
        cluster.wait_until(lambda: cluster.readings() == HEALTHY, "the symptom to end")
        self.assertEqual(backtest(cluster, self.healthy_since), ["a"])

    def check_the_file(self) -> None:
        cluster = self.cluster
        queries = {"good": "sum(workers_running)", "invalid": "sum(workers_running"}
        file = write_watcher(cluster, "check", BASE_PORT + 5, cluster.url("r0"), queries)

        def check() -> str:
            result = cluster.attempt("check", file)
            self.assertEqual(result.returncode, 0, result.stderr)
            output = result.stdout + result.stderr
            # On a busy machine, a query can time out.
            return output if "parse error" in output and "the query good fails" not in output else ""

        output = cluster.wait_until(check, "Prometheus to answer both queries")
        self.assertRegex(output, "the query good returns 1 series, .* = 5")
        self.assertRegex(output, "warning: .*the query invalid fails")
        self.assertEqual(cluster.attempt("check", "--strict", file).returncode, 78)

    def check_two_watchers(self) -> None:
        cluster = self.cluster
        # The result differs unless both watchers evaluate the query at the same time.
        queries = {"clock": "time() * sum by (queue) (jobs_waiting{queue='b'})"}
        for port, source in enumerate(("left", "right"), BASE_PORT + 5):
            file = write_watcher(cluster, source, port, cluster.application.url, queries)
            cluster.start(source, "watch", f"--config={file}")

        def shared_windows() -> dict[int, dict[str, object]]:
            by_time = collections.defaultdict(dict)
            for post in cluster.application.posts:
                for sample in post["samples"]:
                    if sample["name"] == "clock":
                        by_time[sample["at_ms"]][post["source"]] = (sample["attributes"], sample["value"])
            return {at_ms: values for at_ms, values in by_time.items() if len(values) == 2}

        cluster.wait_until(lambda: len(shared_windows()) >= 3, "three windows from both watchers")
        for at_ms, values in shared_windows().items():
            expected = ({"queue": "b"}, 4 * (at_ms // 1000))
            self.assertEqual(values, {"left": expected, "right": expected})
