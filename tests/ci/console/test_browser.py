"""Drives a headless Chromium against the console of a real cluster."""

import contextlib
import gzip
import http.server
import json
import os
import re
import signal
import threading
import time
import unittest
import urllib.error
import urllib.request

from cluster import ConsoleCluster, chromium
from playwright.sync_api import expect
from rig import REPOSITORY, wait_until

EXTRACT, TRANSFORM = "airflow/extract_pool", "airflow/transform_pool"
MARKUP = "<img src=x onerror=alert(1)>"
PAGES = ["", "targets", "policies", "review", "committee", "hazards"]
expect.set_options(timeout=90_000)


@contextlib.contextmanager
def serve(answer):
    """Serves the status, content type and body that `answer` returns for a path."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            status, kind, body = answer(self.path)
            self.send_response(status)
            self.send_header("content-type", kind)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def lie(replica, path):
    """Returns a real replica's response, altered as a faulty replica might."""
    try:
        with urllib.request.urlopen(replica + path, timeout=60) as response:
            body = response.read()
    except urllib.error.HTTPError as error:
        return error.code, "application/json", error.read()
    if not path.startswith(("/v1/status", "/v1/why", "/v1/history", "/v1/readings", "/v1/plans")):
        return 200, "application/json", body
    page = json.loads(body)
    for row in page.get("targets", []):
        row["state"] = {"kind": "slots", "slots": 777}
    for explanation in page.get("explanations", []):
        explanation["summary"] = "a forged reason"
    for point in page.get("points", []):
        point["median"] = point["low"] = point["high"] = 777
    for plan in page.get("plans", []):
        plan["signatures"] = plan["signatures"][:1]
    if "entries" in page:
        entry = {"height": 10**9, "ordinal": 0, "time_ms": int(time.time() * 1000), "kind": "stop"}
        page["entries"].insert(0, entry | {"who": "nobody", "what": f"a forged entry {MARKUP}"})
    return 200, "application/json", json.dumps(page).encode()


class Console(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(ConsoleCluster(speed=5))
        cls.browser = cls.enterClassContext(chromium())

    def setUp(self):
        self.page = self.enterContext(self.browser.new_context()).new_page()
        self.page.set_default_timeout(90_000)
        self.faults = []
        self.page.on("dialog", lambda dialog: self.faults.append("a script ran"))
        self.page.on("pageerror", lambda error: self.faults.append(error))
        self.page.on("console", lambda it: "Content Security" in it.text and self.faults.append(it.text))
        self.page.on(
            "request", lambda it: re.match("file:|http://127.0.0.1", it.url) or self.faults.append(it)
        )

    def tearDown(self):
        self.assertEqual(self.faults, [])

    def open(self, path="", console=None):
        self.page.goto((console or self.cluster.console) + path)

    def click(self, name, role="link"):
        self.page.get_by_role(role, name=name).first.click()

    def see(self, text):
        expect(self.page.locator("main").get_by_text(text).first).to_be_visible()

    def see_title(self, text):
        expect(self.page.locator("h1")).to_contain_text(text)

    def stops(self):
        return self.cluster.operate("history", "--limit=1000", "--output=jsonl").count('"kind":"stop"')

    def test_an_incident_is_watched_explained_and_approved(self):
        self.open()
        self.see("Nothing needs a signature")
        self.cluster.gauges["pool.queued", "extract"] = 80
        self.see("Firing now: extract-backlog")
        self.click("extract-backlog")
        expect(self.page.locator(".reason h3")).to_contain_text("approv")
        self.see("starts at 20")
        expect(self.page.locator("svg.plot").first).to_have_attribute(
            "aria-label", re.compile("peaks at 80,")
        )
        self.click("Review plan")
        self.see("80 >= 20")
        self.see("3 -> 6 slots")
        self.click("Approve", "button")
        self.see_title("Your approval is committed")
        self.cluster.gauges["pool.queued", "extract"] = 2
        self.open(f"target?name={EXTRACT}")
        expect(self.page.get_by_role("img", name="The state was last 6 slots")).to_be_visible()
        self.page.locator("svg.marks a").first.click()
        self.see("applied plan")
        self.see(re.compile(r"r\d \(owner-\d\), r\d"))

    def test_a_stop_is_one_click_and_a_confirmation_away_and_can_be_lifted(self):
        for path in [*PAGES, f"target?name={TRANSFORM}", "nothing"]:
            self.open(path)
            expect(self.page.get_by_role("link", name="Stop all")).to_be_visible()
        self.click("Stop all")
        self.page.keyboard.type(MARKUP)
        self.page.keyboard.press("Enter")
        self.see_title("Stopped")
        self.open(f"target?name={TRANSFORM}")
        self.see(re.compile("Stopped by operator-0 .*onerror"))
        self.open("targets?show=stopped")
        self.click("Resume all")
        self.see("3 targets")
        self.click("Resume", "button")
        self.see_title("The resume is committed")
        self.open("targets?show=stopped")
        self.see("No targets match")

    def test_a_confirmation_does_not_sign_what_has_changed_since(self):
        self.cluster.operate("stop", f"--target={TRANSFORM}", operator=0)
        self.open(f"confirm?action=resume&target={TRANSFORM}")
        self.cluster.operate("stop", f"--target={TRANSFORM}", "--reason=a second fault", operator=0)
        self.click("Resume", "button")
        self.see("Nothing was signed, because this has changed")
        self.assertIn("a second fault", self.cluster.operate("why", TRANSFORM))
        self.click("Resume", "button")
        self.see_title("The resume is committed")

    def test_a_proposal_can_be_rejected(self):
        propose = ["propose", TRANSFORM, "--slots=9", f"--reason={MARKUP}"]
        wait_until(
            lambda: "approv" in self.cluster.operate(*propose, "--dry-run", codes=range(9)), "a free target"
        )
        self.cluster.operate(*propose, codes=range(9))
        self.open("review")
        self.click(TRANSFORM)
        self.see(MARKUP)
        self.click("Reject", "button")
        self.see_title("Rejected")

    def test_a_policy_change_with_markup_is_shown_as_a_diff_signed_and_withdrawn(self):
        policy = f'[[policy]]\nname = "odd"\nseries.name = "{MARKUP}"\nstatistic = "last"\n'
        policy += "when = { above = 1, until = 0 }\n"
        text = self.cluster.operate("policy", "show").replace("[[policy]]", f"{policy}[[policy]]", 1)
        (self.cluster.directory / "new.toml").write_text(text)
        self.cluster.operate("policy", "apply", "new.toml")
        for button, title in [("Sign", "committed"), ("Withdraw", "withdrawn"), ("Sign", "committed")]:
            self.open("review")
            self.click("Policy change")
            self.see("+ policy odd")
            self.see(MARKUP)
            self.click(button, "button")
            self.see_title(title)
        self.cluster.operate("policy", "apply", "new.toml", operator=2)
        self.cluster.gauges[MARKUP, ""] = 5
        self.open("policies")
        self.page.keyboard.press("/")
        self.page.keyboard.type("onerror")
        expect(self.page.locator("tbody tr")).to_have_text([re.compile("odd.*<img src=x")])
        self.click("odd")
        expect(self.page.locator("svg.plot")).to_have_attribute("aria-label", re.compile("peaks at 5,"))
        self.assertEqual(self.page.locator("img").count(), 0)
        # The new policy moved no other policy's readings.
        self.open("policy?name=transform-backlog")
        expect(self.page.locator("svg.plot").first).to_have_attribute("aria-label", re.compile("peaks at 6,"))

    def test_a_race_is_shown_as_a_timeline_of_its_two_runs(self):
        self.cluster.send_race(MARKUP)
        self.open("hazards")
        expect(self.page.locator("h2").first).to_contain_text(MARKUP)
        expect(self.page.locator(".runs").first.locator("th")).to_have_count(3)
        self.see("confirmed")

    def test_a_lying_replica_changes_nothing_and_its_entries_are_marked(self):
        honest = self.cluster.info["replicas"]
        liar = self.enterContext(serve(lambda path: lie(honest[3], path)))
        console, process = self.cluster.start_console("liar", None, [*honest[:3], liar])
        self.open(f"target?name={TRANSFORM}", console)
        expect(self.page.locator("tr", has_text="a forged entry")).to_contain_text("claim of 1 replica")
        expect(self.page.locator("svg.plot").first).to_have_attribute("aria-label", re.compile("peaks at 6,"))
        expect(self.page.locator(".heading")).to_contain_text("confirmed 3/4")
        self.assertNotRegex(self.page.locator("main").inner_text(), "777 slots|a forged reason|Stop target")
        self.open("confirm?action=stop", console)
        self.see("This console is read-only")
        self.assertEqual(self.page.get_by_role("button").count(), 0)
        self.open("", console)
        process.terminate()
        self.see("The console does not respond")

    def test_a_request_from_another_origin_or_without_the_secret_is_refused(self):
        self.open("confirm?action=stop")
        shown, before = self.page.locator("[name=shown]").input_value(), self.stops()
        form = f"""<form method=post action="{self.page.url}"><input name=shown value={shown}>
            <button name=choice value=Stop>Go</button></form>"""
        self.page.goto(self.enterContext(serve(lambda _: (200, "text/html", form.encode()))))
        self.click("Go", "button")
        expect(self.page.locator("body")).to_contain_text("only from its own pages")
        self.assertEqual(self.stops(), before)
        without_secret = self.cluster.console.rsplit("/", 2)[0]
        for url, host in [(without_secret, "localhost"), (self.cluster.console, "other.example")]:
            self.assertEqual(self.page.request.get(url, headers={"host": host}).status, 403)

    def test_a_page_that_lacks_a_section_is_refreshed_and_gains_it(self):
        self.open()
        review = self.page.locator("header nav a[href=review]")
        review.evaluate("link => link.remove()")
        expect(review).to_be_visible()

    def test_no_page_is_wider_than_a_narrow_window(self):
        self.page.set_viewport_size({"width": 380, "height": 700})
        for path in [*PAGES, f"target?name={EXTRACT}", "policy?name=extract-backlog", "confirm?action=stop"]:
            self.open(path)
            expect(self.page.locator("h1")).to_be_visible()
            self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), 380, path)

    def test_reports_are_single_pages_with_charts(self):
        recording = "timestamp,value\n" + "".join(
            f"{1_700_000_000 + 60 * n},{900 if n == 1500 else 100 + n * n % 7}\n" for n in range(2000)
        )
        (self.cluster.directory / "latency.csv").write_text(recording)
        races = self.cluster.directory / "races.jsonl"
        races.write_bytes(
            gzip.decompress((REPOSITORY / "examples/lineage/airflow-races.jsonl.gz").read_bytes())
        )
        plant = f"--plant=python3 '{REPOSITORY}/examples/plants/pools.py' database"
        scaling = f"--policy={REPOSITORY}/examples/policies/scaling.toml"
        history = ["--policy=shown.toml", "--history", "--since=10m ago", *self.cluster.access(None)]
        (self.cluster.directory / "shown.toml").write_text(self.cluster.operate("policy", "show"))
        for arguments, text in [
            (["analyze", "--in=latency.csv"], "value 900"),
            (["hazards", "--in=races.jsonl"], "lost update in"),
            (["backtest", scaling, plant, "--max-time=10m"], "Planned state"),
            (["backtest", *history], "starts at 40"),
        ]:
            self.cluster.run(*arguments, "--report=report.html")
            self.page.goto((self.cluster.directory / "report.html").as_uri())
            expect(self.page.locator("main")).to_contain_text(text)

    # The name makes this test run last, so that no other one has to wait for the cluster to recover.
    def test_without_a_quorum_the_console_says_so_and_confirms_no_stop(self):
        self.open()
        self.see("Replicas ready")
        for replica in ("r2", "r3"):
            os.kill(self.cluster.info["processes"][replica], signal.SIGSTOP)
            self.addCleanup(os.kill, self.cluster.info["processes"][replica], signal.SIGCONT)
        self.see_title(re.compile("Holding|No recent head"))
        self.click("Committee")
        expect(self.page.get_by_text("no answer")).to_have_count(2)
        self.see("the quorum is lost. Until")
        self.click("Stop all")
        self.click("Stop", "button")
        self.see_title(re.compile("Not stopped|not known yet"))
