"""Checks what pages in situations that need real processes. The tests run concurrently, because most wait."""

import itertools
import json
import shutil
import signal
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from deployment import BAD, CYCLE, GOOD, deploy, gauge_policies
from mocks import AlertmanagerProxy, Fault, Heartbeat, PagerDuty, Slack, Teams
from rig import REPOSITORY, eventually, fetch

sys.path.append(str(REPOSITORY / "tests/engines/one_team"))
from engine import PASSWORD, Airflow, Handler

BASE_PORTS = itertools.count(24020, 20)
SECRET = "hunter2-in-a-connection-string"
PAUSE_POLICY = """
[[target]]
id = "airflow/dag/broken"
switch = { initially = "running" }
cooldown = "20s"
plans_per_hour = 60

[[policy]]
name = "errors"
series = { source = "app", name = "errors" }
statistic = "last"
when = { above = 50, until = 10 }
then = { target = "airflow/dag/broken", pause = true, risk = "low", mode = "act" }
"""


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

    def wait_for_message(self, chat, *phrases, after=0, seconds=180):
        """Waits for a message with all phrases, ignoring the first `after` messages."""

        def matches():
            return [text for text in chat.messages[after:] if all(phrase in text for phrase in phrases)]

        return self.cluster.wait_until(matches, f"a message with {phrases}", seconds)[0]

    def wait_for_status(self, phrase):
        self.cluster.wait_until(lambda: phrase in self.status_text(), f"`status` to show {phrase!r}", 240)

    def status_text(self):
        # Each call starts a process, so this limits the rate of polling.
        time.sleep(1)
        return self.cluster.attempt("status").stdout

    def assert_exit(self, code, *arguments):
        result = self.cluster.attempt(*arguments)
        self.assertEqual(result.returncode, code, result.stdout + result.stderr)
        return result.stdout + result.stderr


class Agents(Situation):
    def start(self, settings="", destinations=(Slack,)):
        """Starts a replica and an agent that pauses a DAG while the gauge `errors` is bad."""
        cluster = self.cluster
        cluster.create(PAUSE_POLICY)
        cluster.configure(settings)
        services = [cluster.add_destination(kind) for kind in destinations]
        self.airflow = Airflow(next(cluster.spare_ports), cluster.ingest_url, ["broken"])
        cluster.callback(self.airflow.shutdown)
        cluster.gauges = {"errors": GOOD}
        cluster.start_replica()
        self.start_agent("first", "data/agent/agent.key", PASSWORD)
        return services

    def start_agent(self, name, key, password):
        cluster = self.cluster
        cluster.write(f"{name}.password", password)
        cluster.write(
            f"{name}.toml",
            f"""
            root_file = "data/root.json"
            key_file = "{key}"
            state_dir = "{name}"
            replicas = ["{cluster.ingest_url}"]
            [[engine]]
            name = "airflow"
            airflow = {{ url = "{self.airflow.url}", user = "quorate", password_file = "{name}.password" }}
            target = [{{ id = "airflow/dag/broken", airflow_dag = "broken" }}]
            """,
        )
        cluster.start(name, "agent", "run", f"--config={name}.toml")

    def fail_changes(self, status, after_failure=lambda: None):
        class Failing(Handler):
            def answer(self):
                if self.command != "PATCH":
                    return super().answer()
                self.rfile.read(int(self.headers["Content-Length"]))
                after_failure()
                return status, {"detail": f"cannot connect with {SECRET}"}

        self.airflow.RequestHandlerClass = Failing

    def test_a_pause_that_commits_after_its_request_failed_pages(self):
        slack, pagerduty = self.start(destinations=(Slack, PagerDuty))
        dag = self.airflow.objects["dags"]["broken"]
        commit = threading.Timer(8, dag.update, [{"is_paused": True}])
        self.fail_changes(504, lambda: commit.ident or commit.start())
        self.cluster.gauges["errors"] = BAD
        self.cluster.wait_until(lambda: dag["is_paused"], "the late pause")
        self.cluster.gauges["errors"] = GOOD
        self.wait_for_message(slack, "Needs a person now", "broken is paused, perhaps by quorate")
        self.assertEqual([pause["severity"] for pause in self.cluster.problems("untracked_pause")], ["page"])
        self.cluster.wait_until(lambda: "perhaps by quorate" in str(pagerduty.alerts), "the alert")
        dag["is_paused"] = False
        self.cluster.wait_until(lambda: not pagerduty.alerts, "a person's resume to end the page", 180)

    def test_a_spare_agent_with_a_wrong_login_or_no_process_is_listed(self):
        cluster = self.cluster
        self.start()
        cluster.wait_for_readyz("r0")
        cluster.run("key", "new", "second.key")
        cluster.run("agent", "enroll", "--target=airflow/dag/broken", "--agent-key=second.key.pub")

        def wait_for_failing_agents(count, what):
            cluster.wait_until(lambda: len(cluster.problems("agent_failing")) == count, what, 240)

        self.start_agent("second", "second.key", "wrong")
        self.assertEqual(cluster.processes.pop("second").wait(120), 1)
        self.assertIn("401", cluster.log("second"))
        wait_for_failing_agents(1, "the wrong login to be listed")
        self.start_agent("second", "second.key", PASSWORD)
        wait_for_failing_agents(0, "the corrected login to end the problem")
        cluster.stop("second", signal.SIGKILL)
        wait_for_failing_agents(1, "the killed agent to be listed")
        self.assertEqual(cluster.problems("agent_failing")[0]["severity"], "warning")
        self.assertEqual(cluster.problems("no_agent"), [])

    def requests_after_an_engine_error(self, settings):
        """Returns all that is sent about a failed plan, up to the page about its unanswered symptom."""
        slack, teams, pagerduty = self.start(settings, (Slack, Teams, PagerDuty))
        self.fail_changes(500)
        self.cluster.gauges["errors"] = BAD
        for chat in (slack, teams):
            self.wait_for_message(chat, "Failed", "plan")
            self.wait_for_message(chat, "Needs a person now", "broken")
        self.cluster.wait_until(lambda: pagerduty.alerts, "the alert")
        # A page that opened before the plan failed gets the error with its next update.
        time.sleep(70)
        return "\n".join(slack.requests + teams.requests + pagerduty.requests)

    def test_an_engines_error_is_sent_by_default(self):
        self.assertIn(SECRET, self.requests_after_an_engine_error(""))

    def test_an_engines_error_can_be_left_out(self):
        self.assertNotIn(SECRET, self.requests_after_an_engine_error("send_error_text = false"))


class Replica(Situation):
    def test_a_restart_loop_pages(self):
        self.cluster.create(gauge_policies("depth"))
        slack = self.cluster.add_destination(Slack)
        self.cluster.start_replica()
        for _ in range(3):
            self.cluster.kill_and_restart()
        self.assertEqual(self.cluster.problems("restarting"), [])
        # The page must arrive although no process lives for long.
        for _ in range(20):
            self.cluster.kill_and_restart()
            time.sleep(3)
            if "keeps restarting" in str(slack.messages):
                return
        self.fail(f"no page about the restarts: {slack.messages}")

    def test_a_second_process_changes_no_page(self):
        self.cluster.create(gauge_policies("depth"))
        slack = self.cluster.add_destination(Slack)
        self.cluster.start_replica()
        for _ in range(6):
            refusal = self.assert_exit(4, "run", f"--config={self.cluster.config}")
            self.assertIn("is in use by another process", refusal)
        self.cluster.kill_and_restart()
        self.wait_for_status("replica")
        self.assertEqual(self.cluster.problems("restarting"), [])
        self.assertEqual(slack.messages, [])

    def add_heartbeat(self):
        heartbeat = self.cluster.add_service(Heartbeat)
        self.cluster.write(self.cluster.config.with_name("heartbeat.url"), heartbeat.origin + heartbeat.path)
        self.cluster.configure('heartbeat_url_file = "heartbeat.url"')
        return heartbeat

    def test_the_heartbeat_starts_after_a_minute(self):
        # A `page_after` of less than a minute would also shorten this delay.
        self.cluster.create(gauge_policies("depth"), page_after="10m")
        heartbeat = self.add_heartbeat()
        self.cluster.gauges = {"depth": GOOD}
        started = time.monotonic()
        self.cluster.start_replica()
        self.cluster.wait_until(lambda: heartbeat.requests, "the first heartbeat", 180)
        self.assertGreater(time.monotonic() - started, 59, "a replica in a restart loop must send none")

    def test_the_heartbeat_continues_during_a_silence_and_stops_for_a_failing_destination(self):
        cluster = self.cluster
        cluster.create(gauge_policies("depth"))
        heartbeat = self.add_heartbeat()
        slack, pagerduty = cluster.add_destination(Slack), cluster.add_destination(PagerDuty)
        cluster.gauges = {"depth": GOOD}
        cluster.start_replica()
        cluster.run("silence", "--all", "--for=1h", "--reason=maintenance")
        heartbeat.requests.clear()
        cluster.wait_until(lambda: heartbeat.requests, "a heartbeat during the silence", 180)
        cluster.run("silence", "--all", "--end")
        pagerduty.inject(Fault.SERVER_ERROR)
        cluster.gauges["depth"] = BAD
        self.wait_for_message(slack, "Delivery of pages to pagerduty keeps failing", seconds=480)
        # A heartbeat may be in flight.
        time.sleep(5)
        count = len(heartbeat.requests)
        self.assertGreater(count, 1)
        time.sleep(70)
        self.assertEqual(len(heartbeat.requests), count)
        pagerduty.inject(Fault.NONE)
        cluster.wait_until(lambda: len(heartbeat.requests) > count, "the heartbeat to continue", 180)
        self.wait_for_message(slack, "No longer paging", "pagerduty")

    def test_a_restore_sends_only_what_fresh_data_confirms(self):
        cluster = self.cluster
        cluster.create(gauge_policies("lasting", "passing"))
        slack, pagerduty = cluster.add_destination(Slack), cluster.add_destination(PagerDuty)
        alertmanager = cluster.add_destination(AlertmanagerProxy, cluster.start_alertmanager())
        # The backup has both pages as delivered to the pagers, and as still due in chat.
        slack.inject(Fault.CONNECTION_REFUSED)
        cluster.gauges = {"lasting": BAD, "passing": BAD}
        cluster.start_replica()
        cluster.wait_until(lambda: len(pagerduty.alerts) == len(alertmanager.open_alerts()) == 2, "the pages")
        backup = cluster.run("backup", "backup.tar", f"--config={cluster.config}")
        secrets = {
            name: cluster.config.with_name(name).read_text() for name in ("slack.url", "pagerduty.key")
        }
        cluster.stop("r0", signal.SIGKILL)
        shutil.rmtree(cluster.config.parent)
        cluster.gauges = {}
        cluster.run("restore", "backup.tar", "--dir=restored", "--owner-key=data/owners/owner-0.key")
        for name, secret in secrets.items():
            self.assertIn(name, backup, "a backup names the secrets that it leaves out")
            cluster.write(f"restored/{name}", secret)
        cluster.config = cluster.directory / "restored/replica.toml"
        slack.inject(Fault.NONE)
        for service in cluster.services:
            service.requests.clear()

        def sent(phrase):
            return [body for service in cluster.services for body in service.requests if phrase in body]

        cluster.start_replica()
        # This is longer than the confirmation takes with data.
        time.sleep(200)
        self.assertEqual(sent("is too high") + sent('"resolve"'), [])
        cluster.gauges = {"lasting": BAD, "passing": GOOD}
        self.wait_for_message(slack, "Needs a person now", '"lasting" is too high', seconds=300)
        for pager in (pagerduty, alertmanager):
            cluster.wait_until(lambda p=pager: "passing" not in str(p.open_alerts()), "the recovery", 300)
            cluster.wait_until(lambda p=pager: '"lasting" is too high' in str(p.open_alerts()), "the update")
        pages = [text for text in slack.messages if "Needs a person now" in text]
        self.assertNotIn('"passing" is too high', "".join(pages))


class Commands(Situation):
    def test_a_silence_ends_pages_survives_a_kill_and_ends(self):
        cluster = self.cluster
        cluster.create(gauge_policies("depth"))
        slack, pagerduty = cluster.add_destination(Slack), cluster.add_destination(PagerDuty)
        cluster.gauges = {"depth": BAD}
        cluster.start_replica()
        cluster.wait_until(lambda: pagerduty.alerts and slack.messages, "the page")
        self.assertIn('"dpeth"', self.assert_exit(1, "silence", "dpeth", "--for=1h", "--reason=a typo"))
        for flags in (["--reason=forever"], ["--for=31d", "--reason=too long"]):
            self.assertNotEqual(cluster.attempt("silence", "depth", *flags).returncode, 0)

        earliest = time.time()
        stored = json.loads(cluster.run("silence", "depth", "--for=1h", "--reason=migration", "-o", "jsonl"))
        self.assertEqual(stored["url"], cluster.ingest_url)
        self.assertTrue(earliest - 1 < stored["until_ms"] / 1000 - 3600 < time.time() + 1, stored)
        self.wait_for_message(slack, "silenced", "No longer paging")
        cluster.wait_until(lambda: not pagerduty.alerts, "the silence to resolve the alert")
        self.wait_for_status("migration")
        self.assertIn("migration", cluster.attempt("status", "-o", "jsonl").stdout)

        count = len(slack.messages)
        cluster.kill_and_restart()
        self.wait_for_status("migration")
        cluster.wait_until(lambda: cluster.problems("symptom"), "the symptom")
        time.sleep(20)
        self.assertNotIn("Needs a person now", str(slack.messages[count:]))
        self.assertEqual(pagerduty.alerts, {})

        cluster.run("silence", "depth", "--end")
        self.wait_for_message(slack, "Needs a person now", after=count)
        cluster.wait_until(lambda: pagerduty.alerts, "a page after --end")
        cluster.wait_until(lambda: "migration" not in self.status_text(), "`status` to drop the silence")

        count = len(slack.messages)
        cluster.run("silence", "--all", "--for=30s", "--reason=a short one")
        self.wait_for_message(slack, "silenced", after=count)
        self.wait_for_message(slack, "Needs a person now", after=count)
        cluster.wait_until(lambda: pagerduty.alerts, "a page after the silence has expired")

    def test_only_a_replicas_own_party_can_silence_it(self):
        cluster, parties = self.cluster, ("acme", "bravo")
        apis = {}
        for party in parties:
            (cluster.directory / party).mkdir()
            cluster.run("key", "new", *(f"{party}/{key}.key" for key in ("owner", "operator", "replica")))
            peer, apis[party] = (f"127.0.0.1:{next(cluster.spare_ports)}" for _ in range(2))
            keys = [f"--owner={party}/owner.key", f"--operator={party}={party}/operator.key"]
            keys += [f"--replica={peer}={party}/replica.key", f"--api={apis[party]}"]
            cluster.run("cluster", "draft", "draft.toml", f"--party={party}", *keys)
        cluster.write("policies.toml", CYCLE + gauge_policies("depth"))
        cluster.run("cluster", "draft", "draft.toml", "--policy=policies.toml")
        fingerprint = cluster.run("root", "show", "draft.toml").rpartition("fingerprint: ")[2].strip()
        sign = ["root", "sign", "draft.toml", "--root=root.json", f"--fingerprint={fingerprint}"]
        for party in parties:
            cluster.run(*sign, f"--owner-key={party}/owner.key", codes=(0, 3))
        for party, name in zip(parties, ("r0", "r1"), strict=True):
            files = ["draft.toml", "--root=root.json", f"--dir={party}"]
            cluster.run("join", *files, f"--http={cluster.addresses[name]}")
            cluster.start(name, "run", f"--config={party}/replica.toml")
        for name in ("r0", "r1"):
            cluster.wait_for_readyz(name)
        cluster.environment["QUORATE_ROOT"] = "root.json"
        cluster.environment["QUORATE_REPLICAS"] = ",".join(f"https://{api}" for api in apis.values())

        def silence(code, party, *flags):
            key = f"--operator-key={party}/operator.key"
            self.assert_exit(code, "silence", "--all", key, *flags)

        def shows(name, reason):
            return reason in (fetch(f"{cluster.url(name)}/v1/status") or "")

        at_acme = f"--replica=https://{apis['acme']}"
        silence(4, "bravo", "--for=1h", "--reason=refused-by-acme", at_acme)
        self.assert_exit(4, "test-page", "--operator-key=bravo/operator.key", at_acme)
        silence(0, "bravo", "--for=1h", "--reason=work-at-bravo")
        cluster.wait_until(lambda: shows("r1", "work-at-bravo"), "bravo's silence")
        self.assertFalse(shows("r0", "refused-by-acme") or shows("r0", "work-at-bravo"))
        silence(0, "acme", "--for=1h", "--reason=work-at-acme")
        silence(0, "bravo", "--end")
        cluster.wait_until(lambda: not shows("r1", "work-at-bravo"), "bravo's silence to end")
        cluster.wait_until(lambda: shows("r0", "work-at-acme"), "acme's silence to remain")

    def test_a_test_page_reports_each_destination_and_ends(self):
        cluster = self.cluster
        cluster.create(gauge_policies("depth"))
        slack, pagerduty = cluster.add_destination(Slack), cluster.add_destination(PagerDuty)
        cluster.gauges = {"depth": GOOD}
        cluster.start_replica()
        cluster.run("silence", "--all", "--for=1h", "--reason=a test page ignores this")
        self.assertRegex(self.assert_exit(0, "test-page"), r"ok +slack.*\nok +pagerduty")
        self.assertIn("Test page", slack.messages[-1])
        self.assertIn("Test page", str(pagerduty.alerts))

        pagerduty.inject(Fault.SERVER_ERROR)
        self.assertRegex(self.assert_exit(3, "test-page"), r"ok +slack.*\nFAILED +pagerduty.*503")
        slack.inject(Fault.CONNECTION_REFUSED)
        output = cluster.run("test-page", "-o", "jsonl", codes=(1,))
        failed = [result["destination"] for result in map(json.loads, output.splitlines()) if result["error"]]
        self.assertEqual(failed, ["slack", "pagerduty"])
        self.assertNotIn(slack.path, output, "a webhook's URL is a secret")

        for service in cluster.services:
            service.inject(Fault.NONE)
        cluster.kill_and_restart()
        cluster.wait_until(lambda: not pagerduty.alerts, "the test page to end", 300)
        self.wait_for_message(slack, "test page", "has ended")


class Headline(Situation):
    def check_headline(self, phrase):
        """Waits for the headline, and checks that it has changed neither the exit code nor `works`."""
        results = []

        def shows_phrase():
            if self.cluster.problems("declining"):
                self.skipTest("this machine is so busy that a warning replaces the headline")
            results.append(self.cluster.attempt("status"))
            return phrase in results[-1].stdout.partition("\n")[0]

        self.assertTrue(eventually(shows_phrase, 240), results[-1].stdout)
        self.assertEqual(results[-1].returncode, 0)
        self.assertEqual(json.loads(self.assert_exit(0, "status", "-o", "jsonl"))["works"], "full")

    def test_starting_then_no_destination_until_a_scrape(self):
        cluster = self.cluster
        # A replica is starting for at least `longest_hold`.
        cluster.create(gauge_policies("depth"), longest_hold="60s")
        cluster.gauges = {"depth": GOOD}
        cluster.start_replica()
        cluster.wait_for_readyz("r0")
        self.check_headline("still starting")
        self.check_headline("a page would reach nobody")
        self.assertRegex(fetch(f"{cluster.ingest_url}/metrics"), r'(?m)^quorate_works\S*"full"\S* 1$')
        self.check_headline("everything works")

    def test_no_policies(self):
        self.cluster.create("")
        self.cluster.add_destination(Slack)
        self.cluster.gauges = {"depth": GOOD}
        self.cluster.start_replica()
        self.check_headline("no policies")

    def test_a_destination_needs_no_scrape(self):
        self.cluster.create(gauge_policies("depth"))
        self.cluster.add_destination(Slack)
        self.cluster.gauges = {"depth": GOOD}
        self.cluster.start_replica()
        self.check_headline("everything works")
