"""Takes real clusters of one and four replicas through a table of situations.

In each, every view must show the expected problems, and Prometheus with the shipped rules must page exactly
when one of them pages.
"""

import html
import json
import re
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from rig import RigError, eventually, fetch
from situations import (
    ABSENCE_SITUATIONS,
    FLEET_SITUATIONS,
    GOAL_SITUATIONS,
    SERIES_SITUATIONS,
    SITUATIONS,
    SUM_SITUATIONS,
    Situation,
    listed_problems,
    read_status,
    subject_of,
    wait_for_text,
)
from world import PAGE_AFTER, World, read_policies

PAGES = 'ALERTS{severity="page",alertstate="firing"}'
MARKS = {"PAGE": "page", "warn": "warning", "note": "note"}


def causes_in(text):
    return [(MARKS[mark], line) for mark, line in re.findall(r"^(PAGE|warn|note)  (.*)$", text, re.M)]


def compare_views(world):
    """Fails unless all views show the merged list of `status -o jsonl`."""
    code, records = read_status(world)
    merged = records[0]["cluster_problems"]
    severities = {problem["severity"] for problem in merged}
    assert code == 3 if "page" in severities else code in (0, 3), f"exit code {code}"
    assert code == 0 or "warning" in severities or "page" in severities, f"exit code {code}"

    details = world.attempt("status", "--details").stdout
    causes = causes_in(details)
    assert bool(causes) == bool(merged), details
    assert ("page" in dict(causes)) == ("page" in severities), details
    kinds = Counter(problem["kind"] for problem in merged)
    for problem in merged:
        # Three or more of a kind share a line.
        assert problem["summary"] in details or kinds[problem["kind"]] >= 3, details

    for problem in [it for it in merged if it["kind"] in ("unanswered", "policy_blind", "held")][:2]:
        why = world.run("why", subject_of(problem))
        assert "caused_by" in problem or problem["cause"] in why, why

    summary = causes_in(world.attempt("status").stdout)
    assert [(mark, line[:150]) for mark, line in summary] == [(mark, line[:150]) for mark, line in causes]

    checks = [json.loads(line) for line in world.attempt("doctor", "-o=jsonl").stdout.splitlines()]
    for severity, line in causes:
        outcomes = [check["outcome"] for check in checks if check["detail"].startswith(line)]
        assert outcomes and (severity != "page" or "failed" in outcomes), checks
    assert code == 3 or all(check["outcome"] != "failed" for check in checks), checks

    shown = re.findall(r">(page|warning|note)</span> ([^<]*)", fetch(world.console) or "")
    shown = [(severity, html.unescape(line).strip()) for severity, line in shown]
    # The console lists what waits for operators in a section of its own.
    assert shown == [cause for cause in causes if "waiting for operators" not in cause[1]], shown

    for record in (record for record in records if "error" not in record):
        pattern = r'^quorate_problem\{kind="(.*)",subject="(.*)",severity="(.*)"\} (\d+)$'
        samples = re.findall(pattern, fetch(f"{record['url']}/metrics") or "", re.M)
        own = Counter((it["kind"], subject_of(it).split("@")[0], it["severity"]) for it in record["problems"])
        assert {sample[:3]: int(sample[3]) for sample in samples} == own, samples


def retry(check, seconds):
    """Repeats a check until it passes, because the views are not read at the same moment."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(2)


def check_situation(world, situation, before):
    started, chat_start = time.monotonic(), len(world.chat)
    world.depths = situation.depths
    situation.arrange(world)

    def check_list():
        listed = listed_problems(world)
        assert listed == set(situation.problems), f"the list has {sorted(listed)}"

    def check_alerts():
        firing = world.alert_names(PAGES)
        assert firing == situation.alerts, f"Prometheus pages for {firing}"

    retry(check_list, 150)
    if not situation.alerts:
        # A needless page would start after this time.
        time.sleep(max(0, started + PAGE_AFTER + 8 - time.monotonic()))
        retry(check_list, 30)
    retry(lambda: compare_views(world), 60)
    # After a restart, the alert rules keep earlier pages for 90 s.
    retry(check_alerts, 150)
    fired = world.alert_names(
        f"sum by (alertname) (last_over_time({PAGES}[{int(time.monotonic() - started)}s]))"
    )
    assert fired <= situation.alerts | situation.brief_alerts | before.alerts, f"Prometheus paged for {fired}"

    def chat():
        return "\n".join(world.chat[chat_start:])

    is_unchanged = list(situation.problems) == list(before.problems)
    if situation.alerts and is_unchanged:
        assert "*No longer paging*" not in chat(), chat()
    elif situation.alerts:
        wait_for_text(chat, "*Needs a person now*")
    else:
        assert "*Needs a person now*" not in chat(), chat()
        if before.alerts:
            wait_for_text(chat, "*No longer paging*")
    for _, kind, subject in (page.split(" ") for page in situation.problems[:1] if page.startswith("page")):
        if kind in ("unanswered", "policy_blind") and not is_unchanged:
            wait_for_text(chat, subject)
            wait_for_text(lambda name=subject: world.run("history", f"--policy={name}"), "paged: ")
    situation.then(world)


def run_situations(title, policies, situations, size, base_port):
    with World(policies, size, base_port) as world:
        world.depths = situations[0].depths
        world.start_all()
        before, failed = Situation(""), []
        for situation in (situation for situation in situations if size in situation.sizes):
            try:
                check_situation(world, situation, before)
                print(f"{time.strftime('%T')} ok: {title}, {situation.name}", flush=True)
            except (AssertionError, RigError) as error:
                status = world.attempt("status").stdout
                print(f"failed: {title}, {situation.name}: {error}\n{status}", flush=True)
                failed.append(situation.name)
                # A fault that outlasts its situation would make all later ones time out.
                assert len(failed) < 3, failed
            before = situation
        assert not failed, failed
        # The alert depends neither on the size nor on the policies, and this cluster has time left.
        if situations is FLEET_SITUATIONS:
            world.kill("r0")
            assert world.attempt("status").returncode == 1
            # Earlier pages stay open, because nothing shows that they have ended.
            expected = {"QuorateQuorumLost", *before.alerts}
            assert eventually(lambda: world.alert_names(PAGES) == expected, 200), world.alert_names(PAGES)


def series_cluster(rules):
    policies = read_policies("series.toml").replace("rules = 4", f"rules = {rules}")
    if rules == 1:
        return "rules 1", policies.partition("# Rules 1 do not")[0], SERIES_SITUATIONS, 1
    return f"rules {rules}", policies, SERIES_SITUATIONS + SUM_SITUATIONS, 1


CLUSTERS = [
    ("one replica", read_policies("policies.toml"), SITUATIONS, 1),
    ("four replicas", read_policies("policies.toml"), SITUATIONS, 4),
    ("a fleet", read_policies("fleet.toml"), FLEET_SITUATIONS, 1),
    *map(series_cluster, (1, 2, 3, 4)),
    ("an absence", read_policies("absence.toml"), ABSENCE_SITUATIONS, 1),
    ("goals", read_policies("goals.toml"), GOAL_SITUATIONS, 1),
]


class Situations(unittest.TestCase):
    def test_every_view_shows_the_same_problems_and_prometheus_pages_for_them(self):
        with ThreadPoolExecutor(len(CLUSTERS)) as pool:
            runs = {
                cluster[0]: pool.submit(run_situations, *cluster, 24300 + 20 * index)
                for index, cluster in enumerate(CLUSTERS)
            }
            for title, run in runs.items():
                with self.subTest(title):
                    run.result()
