"""Checks vetoes and an agent's last checks with real processes and a mock Airflow.

The tests run concurrently, because most wait. Each waits for a reason before it checks the engine's writes.
"""

import itertools
import json
import re
import signal
import sys
import time
import unittest
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

from rig import REPOSITORY, eventually, post_json

sys.path += [str(REPOSITORY / "tests/ci/paging"), str(REPOSITORY / "tests/engines/one_team")]
from deployment import BAD, GOOD, deploy
from engine import PASSWORD, Airflow, Handler
from mocks import Slack

BASE_PORTS = itertools.count(27000, 20)
DAGS = ["a", "b", "c", "d"]
TARGETS = """
[proposals]
approvals = 0

[[target]]
id = "airflow/dag/{dag}"
each = [{ dag = "a" }, { dag = "b" }, { dag = "c" }, { dag = "d" }]
switch = { initially = "running" }
cooldown = "2s"
plans_per_hour = 60
"""
EXPRESSION_AND_SILENCE = """
[[policy]]
name = "errors"
when = { expr = "a > 50 && c < 50" }
inputs.a = { source = "app", name = "a", statistic = "last" }
inputs.c = { source = "app", name = "c", statistic = "last" }
then = { target = "airflow/dag/a", pause = true, risk = "low", mode = "act", cooldown = "2s" }

[[policy]]
name = "silent"
series = { source = "app", name = "b" }
statistic = "last"
when = { absent = "15s" }
then = { target = "airflow/dag/b", pause = true, risk = "low", mode = "act", cooldown = "2s" }
"""


def pause_policy(name="errors", mode="act", cooldown="2s"):
    """Returns a template that pauses a DAG while the gauge with the DAG's name is `BAD`."""
    return f"""
    [[policy]]
    name = "{name}"
    for_each = {{ target = "airflow/dag/*" }}
    series = {{ source = "app", name = "{{target.dag}}" }}
    statistic = "last"
    when = {{ above = 50, until = 10 }}
    then = {{ pause = true, risk = "low", mode = "{mode}", cooldown = "{cooldown}" }}
    """


def remedy():
    """Returns `pause_policy` on gauges that are named like a watcher's."""
    return pause_policy().replace('name = "{target.dag}"', 'name = "quorate_pipeline_{target.dag}"')


class Engine(Airflow):
    """Adds an audit log, a record of the agents' writes, and injected errors."""

    def __init__(self, port, metrics_url):
        super().__init__(port, metrics_url, DAGS)
        self.RequestHandlerClass = EngineHandler
        # The parameters of each DAG's newest change.
        self.audit_log = {}
        self.writes = []
        # The status for requests whose method and path start with the key.
        self.errors = {}
        # The errors that start with the next write, which itself succeeds.
        self.errors_after_write = {}

    def export(self):
        """Sends no metrics, because the deployment sends the gauges."""

    def set_by_hand(self, dag, is_paused):
        self.audit_log[dag] = '{"method": "PATCH"}'
        self.objects["dags"][dag]["is_paused"] = is_paused


class EngineHandler(Handler):
    def answer(self):
        engine, url = self.server, urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query))
        for prefix, status in engine.errors.items():
            if f"{self.command} {url.path}".startswith(prefix):
                self.rfile.read(int(self.headers["Content-Length"] or 0))
                return status, {}
        if url.path == "/api/v2/eventLogs":
            extra = engine.audit_log.get(query["dag_id"])
            return 200, {"event_logs": [{"owner": "ada", "extra": extra}] if extra else []}
        if self.command != "PATCH":
            return super().answer()
        dag = url.path.rpartition("/")[2]
        engine.audit_log[dag] = json.dumps(query)
        engine.writes.append(dag)
        engine.errors |= engine.errors_after_write
        return super().answer()


class ConcurrentSuite(unittest.TestSuite):
    def run(self, result):
        with ThreadPoolExecutor(max(1, self.countTestCases())) as pool:
            list(pool.map(lambda test: test(result), self))
        return result


def load_tests(loader, suites, pattern):
    return ConcurrentSuite(test for suite in suites for test in suite)


class Situation(unittest.TestCase):
    def run(self, result=None):
        # `deploy` must see a failure to keep the logs, so it wraps the test method instead of `setUp`.
        name = self._testMethodName
        method = getattr(self, name)

        def deployed():
            with deploy(name, next(BASE_PORTS)) as self.cluster:
                method()

        setattr(self, name, deployed)
        return super().run(result)

    def start(self, policies="", longest_hold="6s"):
        """Starts a replica that pages Slack, and its agent."""
        cluster = self.cluster
        cluster.create(TARGETS + policies, longest_hold=longest_hold)
        self.slack = cluster.add_destination(Slack)
        cluster.gauges = dict.fromkeys(DAGS, GOOD)
        cluster.start_replica()
        self.airflow = self.start_engine()
        self.start_agent("agent", "data/agent/agent.key", self.airflow)
        cluster.wait_for_readyz("r0")

    def start_engine(self):
        engine = Engine(next(self.cluster.spare_ports), self.cluster.ingest_url)
        self.cluster.callback(engine.server_close)
        self.cluster.callback(engine.shutdown)
        return engine

    def start_agent(self, name, key, engine):
        self.cluster.write("password", PASSWORD)
        self.cluster.write(
            f"{name}.toml",
            f"""
            root_file = "data/root.json"
            key_file = "{key}"
            state_dir = "{name}"
            replicas = ["{self.cluster.ingest_url}"]
            [[engine]]
            name = "airflow"
            airflow = {{ url = "{engine.url}", user = "quorate", password_file = "password" }}
            target = [{{ id = "airflow/dag/{{dag}}", airflow_dag = "{{target.dag}}" }}]
            """,
        )
        self.cluster.start(name, "agent", "run", f"--config={name}.toml")

    def create_proposer(self, key, change="pause"):
        """Creates a key, and returns the table that grants it to the proposer `bot`."""
        self.cluster.run("key", "new", key)
        public_key = (self.cluster.directory / f"{key}.pub").read_text().strip()
        return f"""
        [[proposer]]
        name = "bot"
        key = "{public_key}"
        targets = ["airflow/dag/*"]
        changes = ["{change}"]
        per_hour = 60
        approvals = 0
        mode = "act"
        """

    def wait_for_output(self, phrase, *arguments):
        """Repeats a command until it prints the phrase, and returns that output."""
        outputs = []

        def prints_phrase():
            self.cluster.check_running()
            outputs.append(self.cluster.attempt(*arguments).stdout)
            return phrase in outputs[-1]

        self.assertTrue(eventually(prints_phrase), f"{arguments} lacks {phrase!r}:\n{outputs[-1]}")
        return outputs[-1]

    def wait_for_log(self, name, phrase):
        """Waits until a process of `Cluster.start` or `Cluster.start_other` has printed the phrase."""

        def has_phrase():
            return any(phrase in path.read_text() for path in self.cluster.logs.glob(f"{name}.*"))

        self.cluster.wait_until(has_phrase, f"{name} to print {phrase!r}")

    def wait_for_state(self, dag, is_paused):
        what = f"{dag} to be {'paused' if is_paused else 'resumed'}"
        self.cluster.wait_until(lambda: self.airflow.is_paused(dag) == is_paused, what)


def pause_proposal(dag, *flags):
    return ["proposal", "new", f"airflow/dag/{dag}", "--pause", "--reason=a test", "--timeout=110", *flags]


class Agents(Situation):
    def test_a_pause_that_outlasts_its_symptom_is_dropped(self):
        # With a short cooldown, the replicas would withdraw the plan before the engine returns.
        self.start(pause_policy(cooldown="5m"))
        self.airflow.errors = {"GET /api/v2/dags": 503}
        self.cluster.gauges["a"] = BAD
        self.wait_for_output("running -> paused", "history", "--target=airflow/dag/a")
        self.cluster.gauges["a"] = GOOD
        self.wait_for_output("symptom no longer found", "history", "--target=airflow/dag/a")
        self.airflow.errors = {}
        self.wait_for_log("agent", "the replicas have read that its symptom is over")
        self.wait_for_output("not as the plan assumes", "history", "--target=airflow/dag/a")
        self.wait_for_output("its symptom is over", "why", "errors@airflow/dag/a")
        self.assertEqual(self.airflow.writes, [])

    def test_a_gauge_that_the_agent_cannot_read_again_pages(self):
        series = 'name = "quorate_pipeline_failed_attempts", attributes = { pipeline = "{target.dag}" }'
        self.start(pause_policy(cooldown="5m").replace('name = "{target.dag}"', series))
        sample = {"name": "quorate_pipeline_failed_attempts", "kind": "gauge", "value": BAD}

        def has_paged():
            samples = [sample | {"attributes": {"pipeline": "a"}, "at_ms": int(time.time() * 1000)}]
            post_json(f"{self.cluster.ingest_url}/v1/samples", {"source": "app", "samples": samples}, 5)
            return any("Needs a person" in text and "cannot read" in text for text in self.slack.messages)

        # The mock has no runs.
        self.cluster.wait_until(has_paged, "a page with the agent's error")
        self.assertEqual(self.airflow.writes, [])

    def hold(self, dag):
        """Pauses a DAG for an hour, and returns the proposal's ID."""
        return re.search(r"proposal (\w+)", self.cluster.run(*pause_proposal(dag, "--for=1h")))[1]

    def test_the_end_of_a_hold_resumes_only_the_agents_own_pause(self):
        self.start()
        holds = [self.hold("a"), self.hold("b")]
        # The agent does not see the resume before this pause.
        self.airflow.set_by_hand("a", is_paused=True)
        for hold in holds:
            self.cluster.run("proposal", "release", hold)
        self.wait_for_log("agent", "the Airflow user ada paused the target last")
        self.wait_for_output("not as the plan assumes", "history", "--target=airflow/dag/a")
        self.wait_for_state("b", is_paused=False)
        self.wait_for_output("ada paused the target last", "status", "--details")
        self.wait_for_output("ada paused the target last", "why", "airflow/dag/a")
        self.assertEqual(self.airflow.writes, ["a", "b", "b"])

    def test_the_end_of_a_hold_resumes_if_the_audit_log_is_forbidden(self):
        self.start()
        self.airflow.errors = {"GET /api/v2/eventLogs": 403}
        hold = self.hold("a")
        self.airflow.set_by_hand("a", is_paused=True)
        self.cluster.run("proposal", "release", hold)
        self.wait_for_state("a", is_paused=False)


class Replica(Situation):
    def test_a_gauge_that_stays_high_does_not_undo_a_persons_resume(self):
        reason = "a person resumed the target at"
        # A gap in the samples could restart the symptom, so they stay valid through a stall of the machine.
        self.start(pause_policy() + pause_policy("advice", "shadow"), longest_hold="20s")
        self.cluster.gauges["a"] = BAD
        self.wait_for_output("applied", "history", "--target=airflow/dag/a")
        self.airflow.set_by_hand("a", is_paused=False)
        self.wait_for_output(f"vetoed, because {reason}", "why", "errors@airflow/dag/a")
        self.wait_for_output(f"would be vetoed, because {reason}", "why", "advice@airflow/dag/a")
        for policy, entry in (("errors", "was vetoed"), ("advice", "would have been vetoed")):
            self.assertIn(reason, self.wait_for_output(entry, "history", f"--policy={policy}@airflow/dag/a"))

        def pages():
            return [text for text in self.slack.messages if "Needs a person now" in text]

        self.cluster.wait_until(lambda: "a person resumed" in str(pages()), "a page with the reason")
        self.assertEqual(self.airflow.writes, ["a"])

    def test_neither_an_expression_nor_a_silence_undoes_a_persons_resume(self):
        self.start(EXPRESSION_AND_SILENCE, longest_hold="20s")
        self.cluster.gauges["a"] = BAD
        self.wait_for_output("applied", "history", "--target=airflow/dag/a")
        del self.cluster.gauges["b"]
        self.wait_for_output("applied", "history", "--target=airflow/dag/b")
        for dag, policy in (("a", "errors"), ("b", "silent")):
            self.airflow.set_by_hand(dag, is_paused=False)
            self.wait_for_output("vetoed, because a person resumed the target at", "why", policy)
        self.assertEqual(self.airflow.writes, ["a", "b"])

    def test_a_cap_that_a_proposer_has_filled_pages_for_the_template(self):
        cluster = self.cluster
        self.start(pause_policy() + self.create_proposer("bot.key"))
        for dag in "abc":
            cluster.run(*pause_proposal(dag, "--operator-key=bot.key"))
        cluster.gauges["d"] = BAD
        cluster.wait_until(lambda: "look for a common cause" in str(self.slack.messages), "the cap's page")
        self.assertIn("have reached the cap of errors", str(self.slack.messages))
        self.assertEqual(self.airflow.writes, ["a", "b", "c"])

    def test_the_page_of_a_cap_ends_when_its_template_returns_to_shadow_mode(self):
        cluster = self.cluster
        self.start(pause_policy())
        cluster.gauges |= dict.fromkeys("abc", BAD)
        self.wait_for_output("look for a common cause", "status")
        policies = (cluster.directory / "policies.toml").read_text()
        cluster.write("policies.toml", policies.replace('mode = "act"', 'mode = "shadow"'))
        cluster.run("policy", "apply", "policies.toml")
        cluster.wait_until(lambda: "common cause" not in cluster.attempt("status").stdout, "the page to end")

    def test_a_remedy_does_not_fill_the_room_that_a_persons_resumes_have_made(self):
        self.start(remedy(), longest_hold="20s")
        self.cluster.gauges |= {f"quorate_pipeline_{dag}": BAD for dag in DAGS}
        self.cluster.wait_until(lambda: len(self.airflow.writes) == 3, "three pauses")
        (spared,) = set(DAGS) - set(self.airflow.writes)
        for dag in self.airflow.writes:
            self.wait_for_output("applied", "history", f"--target=airflow/dag/{dag}")
            self.airflow.set_by_hand(dag, is_paused=False)
        self.wait_for_output("a common cause may be fixed", "why", f"errors@airflow/dag/{spared}")
        self.assertNotIn(spared, self.airflow.writes)

    def test_a_calendar_does_not_resume_what_a_remedy_has_paused(self):
        calendar = """
        [[calendar]]
        name = "past"
        time_zone = "UTC"
        once = [{ from = "2020-01-01", to = "2020-01-02" }]

        [[policy]]
        name = "reopen"
        when = { outside = "past" }
        then = { target = "airflow/dag/a", resume = true, risk = "low", mode = "act" }
        """
        self.start(remedy() + calendar, longest_hold="20s")
        self.cluster.gauges["quorate_pipeline_a"] = BAD
        self.wait_for_output("only a person resumes it", "why", "reopen")
        self.assertEqual(self.airflow.writes, ["a"])

    def test_a_proposer_does_not_resume_what_a_remedy_has_paused(self):
        cluster = self.cluster
        self.start(remedy() + self.create_proposer("bot.key", "resume"), longest_hold="20s")
        cluster.gauges["quorate_pipeline_a"] = BAD
        self.wait_for_output("applied", "history", "--target=airflow/dag/a")
        resume = ["proposal", "new", "airflow/dag/a", "--resume", "--reason=a test", "--timeout=110"]
        cluster.wait_until(lambda: cluster.attempt(*resume, "--dry-run").returncode == 0, "the cooldown")
        command = cluster.start_other("command", cluster.program, *resume, "--operator-key=bot.key")
        reason = "only a person resumes it; fix the cause, then resume it in the engine"
        self.wait_for_log("command", reason)
        self.wait_for_output(reason, "proposal", "list")
        self.wait_for_output(reason, "why", "airflow/dag/a")
        self.assertEqual(self.airflow.writes, ["a"])

        cluster.run(*resume)
        self.assertEqual(self.airflow.writes, ["a", "a"])
        self.assertEqual(command.wait(120), 4, cluster.log("command"))


class Commands(Situation):
    def test_a_new_key_enables_a_disabled_proposer_only_with_force(self):
        cluster = self.cluster
        old, new = self.create_proposer("old.key"), self.create_proposer("new.key")
        self.start(old)
        cluster.run("proposal", "proposer", "disable", "bot")
        cluster.write("policies.toml", (cluster.directory / "policies.toml").read_text().replace(old, new))
        refusal = cluster.attempt("policy", "apply", "policies.toml")
        self.assertEqual(refusal.returncode, 4, refusal.stderr)
        self.assertIn("a new key enables the disabled proposer bot", refusal.stderr)
        self.assertIn("disabled by", cluster.run("proposal", "proposer", "list"))

        cluster.run("policy", "apply", "policies.toml", "--force")
        cluster.run(*pause_proposal("a", "--operator-key=new.key"))
        self.assertEqual(self.airflow.writes, ["a"])

    def test_a_proposal_is_not_refused_while_another_agent_may_apply_it(self):
        cluster = self.cluster
        self.start()
        # The agent that may write starts again only after the other one's receipt.
        cluster.stop("agent", signal.SIGKILL)
        read_only = self.start_engine()
        read_only.objects, read_only.errors = self.airflow.objects, {"PATCH": 403}
        cluster.run("key", "new", "reader.key")
        cluster.run("agent", "enroll", "--target=airflow/dag/a", "--agent-key=reader.key.pub")
        self.start_agent("reader", "reader.key", read_only)
        command = cluster.start_other("command", cluster.program, *pause_proposal("a"))
        self.wait_for_log("command", "another agent may still apply it")
        self.start_agent("agent", "data/agent/agent.key", self.airflow)
        self.assertEqual(command.wait(120), 0, cluster.log("command"))
        self.assertTrue(self.airflow.is_paused("a"))

    def test_a_proposal_without_a_receipt_has_an_unknown_outcome(self):
        self.start()
        self.airflow.errors_after_write = {"GET /api/v2/dags": 502}
        command = self.cluster.attempt(*pause_proposal("a"))
        self.assertEqual(command.returncode, 1, command.stdout)
        self.assertTrue(self.airflow.is_paused("a"))
        unknown = "may or may not have been applied"
        self.assertIn(unknown, command.stdout)
        self.assertIn(unknown, self.cluster.run("proposal", "list"))
        self.cluster.wait_until(lambda: unknown in str(self.slack.messages), "the proposal's message")
        self.assertIn("Outcome unknown", str(self.slack.messages))

    def test_a_proposal_at_the_pause_cap_waits_with_the_reason(self):
        cluster = self.cluster
        self.start(pause_policy() + self.create_proposer("bot.key"))
        cluster.gauges |= {"a": BAD, "b": BAD}
        for dag in ("a", "b"):
            self.wait_for_state(dag, is_paused=True)
        cluster.run(*pause_proposal("c", "--operator-key=bot.key"))
        command = cluster.start_other(
            "command", cluster.program, *pause_proposal("d", "--operator-key=bot.key")
        )
        self.wait_for_log("command", "have reached the cap of errors on pauses, which is 3")
        self.assertNotIn("d", self.airflow.writes)

        self.airflow.set_by_hand("c", is_paused=False)
        self.assertEqual(command.wait(120), 0, cluster.log("command"))
        self.assertTrue(self.airflow.is_paused("d"))
