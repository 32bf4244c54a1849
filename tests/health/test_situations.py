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
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from rig import RigError, eventually, fetch
from world import COUNTERS, PAGE_AFTER, TARGETS, World

PAGES = 'ALERTS{severity="page",alertstate="firing"}'
MARKS = {"PAGE": "page", "warn": "warning", "note": "note"}
# The committee's judgement of a replica outlasts its outage by minutes. The views must still agree on it.
LINGERING = {"conduct", "bad_link", "declining", "unconfirmed", "threat"}

POOLS = [target.removeprefix("pool/") for target in TARGETS if target.startswith("pool/")]
HOUR = 3600


@dataclass
class Situation:
    name: str
    # Each is "SEVERITY KIND SUBJECT". Consequences are left out unless they page.
    problems: list[str] = field(default_factory=list)
    alerts: set[str] = field(default_factory=set)
    # The readings that are not 0. None is a series that is not sent.
    depths: dict[str, int | None] = field(default_factory=dict)
    arrange: Callable[[World], object] = lambda _: None
    then: Callable[[World], object] = lambda _: None
    sizes: tuple[int, ...] = (1, 4)


def wait_for_text(read, text):
    assert eventually(lambda: text in read(), 60), f"{text!r} is missing in {read()}"


def wait_for_state(name, text):
    return lambda world: wait_for_text((world.directory / "engine" / name).read_text, text)


def set_slots(name, slots):
    return lambda world: world.set_state(name, {"kind": "slots", "slots": slots})


def history_has(outcome):
    return lambda world: wait_for_text(lambda: world.run("history", "-o=jsonl"), f'"outcome":"{outcome}"')


def chat_has(text):
    return lambda world: wait_for_text(lambda: "\n".join(world.chat), text)


def check_never_failed(world):
    assert "blocked" not in world.run("why", "failing@dag/etl")


def check_name_from_chat(world):
    chat_has("`quorate why late@dag/etl`")(world)
    assert "its series has stopped" in world.run("why", "late@dag/etl")


def reject_plan(world):
    plan = next(row["plan"] for row in status_of(world, "r0")["targets"] if row["target"] == "pool/approved")
    wait_for_text(lambda: fetch(f"{world.console}review"), "2 -&gt; 4 slots")
    world.depths = {}
    wait_for_text(lambda: world.run("history", "--policy=approved"), "symptom no longer found")
    world.operate("plan", "reject", plan)


def check_engine_error(world):
    wait_for_text(lambda: world.run("why", "refused"), "403 Forbidden")
    wait_for_text(lambda: fetch(world.console), "403 Forbidden: &lt;b&gt;")
    chat_has("403 Forbidden: &lt;b&gt;@\u200bhere")(world)


def end_backoff(world):
    wait_for_text(lambda: world.run("history", "--policy=refused"), "symptom no longer found")
    world.operate("resume", "--target=pool/refused")


def check_stop_fails(world):
    key = "--operator-key=data/operators/operator-0.key"
    result = world.attempt("stop", "--all", key, "--timeout=3")
    assert result.returncode == 1 and "stop the agents" in result.stderr, result
    assert "not stopped" in result.stderr.splitlines()[0].lower(), result


def restart(*names, clock=0):
    def arrange(world):
        for name in names or world.names:
            if name in world.processes:
                world.stop(name)
            world.set_clock(name, clock)
            world.start_replica(name)

    return arrange


def step_clocks(world):
    for seconds_ahead, pause in [(HOUR, 8), (0, 0)]:
        for name in world.names:
            world.set_clock(name, seconds_ahead)
        time.sleep(pause)


def status_of(world, name):
    return json.loads(fetch(f"{world.url(name)}/v1/status") or "{}")


def check_reports(world):
    """Checks that every replica reports new windows, and that none has signed one twice."""
    now = time.time() // 2
    for name in world.names:
        assert eventually(lambda n=name: now < status_of(world, n)["windows"]["reported"] < now + 100), name
        assert not status_of(world, name)["evidence"]


def agree_on_future_time(world):
    restart(clock=HOUR)(world)
    ahead = (time.time() + HOUR - 60) * 1000
    world.wait_until(lambda: status_of(world, "r0").get("agreed_time_ms", 0) > ahead, "the future")
    for name in world.names:
        world.set_clock(name, 0)


def unanswered(policy, name, **more):
    problems = [f"page unanswered {policy}"]
    return Situation(name, problems, {"QuorateSymptomUnanswered"}, {policy: 900}, **more)


def held(policy, name, **more):
    return Situation(name, [f"note held {policy}"], depths={policy: 900}, **more)


def blind(policy, series, name, **more):
    return Situation(name, [f"page policy_blind {policy}"], {"QuoratePolicyBlind"}, {series: None}, **more)


# The others may not act, or have their target where they would put it.
ACTING = [pool for pool in POOLS if pool not in ("shadow", "frozen", "restored", "idle")] + [
    "late@dag/etl",
    "failing@dag/etl",
]
NO_AGENT = [f"warning no_agent {target}" for target in TARGETS]

SITUATIONS = [
    Situation("a policy has never had data", ["warning no_data orphan"], depths={"orphan": None}),
    Situation("healthy, and no DAG has ever failed", then=check_never_failed),
    Situation(
        "points that no policy reads are rejected",
        arrange=lambda world: setattr(world, "sends_rejected_points", True),
        then=lambda world: setattr(world, "sends_rejected_points", False),
    ),
    blind("late@dag/etl", "etl", "one instance of a template is blind", then=check_name_from_chat),
    Situation("a pause answers a symptom", depths={"billing": 900}, then=wait_for_state("billing", "paused")),
    blind("goal", "arrivals", "a goal loses its arrivals"),
    Situation("a scale-down has reached min", depths={"idle": 900}, then=wait_for_state("idle", ":1}")),
    Situation("a cooldown is running", depths={"cooling": 900}, then=wait_for_state("cooling", ":4}")),
    held("shadow", "a policy in shadow mode has a symptom", then=chat_has("*Shadow mode*")),
    Situation(
        "a policy in shadow mode loses its data during the symptom",
        ["warning no_data shadow"],
        depths={"shadow": None},
        then=history_has("lost"),
    ),
    held("frozen", "a frozen target has a symptom"),
    unanswered("goal", "a goal's pool is at its maximum, and 900 jobs wait"),
    Situation(
        "a stopped target has a symptom",
        ["note stopped pool/stopped"],
        depths={"stopped": 900},
        arrange=lambda world: world.operate("stop", "--target=pool/stopped"),
    ),
    unanswered(
        "limited",
        "a pool is at its maximum",
        arrange=lambda world: world.operate("resume", "--target=pool/stopped"),
    ),
    Situation(
        "a plan waits for approval", ["note awaiting_review "], depths={"approved": 900}, then=reject_plan
    ),
    unanswered("budget", "the budget is spent"),
    blind("limited", "limited", "an acting policy loses its series"),
    unanswered("outside", "a pool is outside its limits", arrange=set_slots("outside", 50)),
    unanswered("refused", "the engine refuses", then=check_engine_error),
    Situation("recovered", arrange=end_backoff),
    Situation(
        "all telemetry stops",
        ["warning no_telemetry ", *(f"page policy_blind {policy}" for policy in ACTING)],
        {"QuoratePolicyBlind"},
        dict.fromkeys([*POOLS, *COUNTERS, "etl", "billing"]),
    ),
    Situation(
        "the agent is dead",
        NO_AGENT,
        arrange=lambda world: world.stop("agent"),
    ),
    Situation(
        "the agent is dead, and a target has a symptom",
        ["page unanswered orphan", *NO_AGENT],
        {"QuorateSymptomUnanswered"},
        {"orphan": 900},
    ),
    Situation("the agent is back", arrange=World.start_agent),
    Situation("all clocks are an hour ahead for 8 s", arrange=step_clocks, then=check_reports),
    Situation("the only replica restarts", arrange=restart("r0"), then=check_reports, sizes=(1,)),
    Situation(
        "one replica of four is down",
        ["page replica_down r3"],
        {"QuorateQuorumAtRisk"},
        arrange=lambda world: world.kill("r3"),
        sizes=(4,),
    ),
    Situation(
        "the quorum is lost",
        [
            "page quorum_lost ",
            "page too_few_answers ",
            "page stalled ",
            "page replica_down r2",
            "page replica_down r3",
        ],
        {"QuorateQuorumLost"},
        arrange=lambda world: world.kill("r2"),
        then=check_stop_fails,
        sizes=(4,),
    ),
    Situation("the quorum is back", arrange=restart("r2", "r3"), then=history_has("outage"), sizes=(4,)),
    Situation(
        "one replica starts with its clock an hour ahead",
        ["warning wrong_clock r3"],
        arrange=restart("r3", clock=HOUR),
        sizes=(4,),
    ),
    Situation(
        "that clock is corrected",
        arrange=lambda world: world.set_clock("r3", 0),
        then=check_reports,
        sizes=(4,),
    ),
    Situation(
        "the agreed time is ahead",
        ["page time_ahead ", "page stalled "],
        {"QuorateTimeAhead"},
        arrange=agree_on_future_time,
        then=lambda world: wait_for_text(lambda: world.attempt("status").stdout, "the loop resumes at"),
    ),
]


def subject_of(problem):
    return problem["subject"].get("name", "")


def read_status(world):
    result = world.attempt("status", "-o=jsonl")
    return result.returncode, [json.loads(line) for line in result.stdout.splitlines()]


def listed_problems(world):
    merged = read_status(world)[1][0]["cluster_problems"]
    shown = [it for it in merged if it["severity"] == "page" or "caused_by" not in it]
    return {f"{it['severity']} {it['kind']} {subject_of(it)}" for it in shown if it["kind"] not in LINGERING}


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
    retry(check_alerts, 60)
    fired = world.alert_names(
        f"sum by (alertname) (last_over_time({PAGES}[{int(time.monotonic() - started)}s]))"
    )
    assert fired <= situation.alerts | before.alerts, f"Prometheus paged for {fired}"

    def chat():
        return "\n".join(world.chat[chat_start:])

    if situation.alerts:
        wait_for_text(chat, "*Needs a person*")
    else:
        assert "*Needs a person*" not in chat(), chat()
        if before.alerts:
            wait_for_text(chat, "*No longer paging*")
    for _, kind, subject in (page.split(" ") for page in situation.problems[:1] if page.startswith("page")):
        if kind in ("unanswered", "policy_blind"):
            wait_for_text(chat, subject)
            wait_for_text(lambda name=subject: world.run("history", f"--policy={name}"), "paged: ")
    situation.then(world)


def run_situations(size, base_port):
    with World(size, base_port) as world:
        world.depths = SITUATIONS[0].depths
        world.start_all()
        before, failed = Situation(""), []
        for situation in (situation for situation in SITUATIONS if size in situation.sizes):
            try:
                check_situation(world, situation, before)
                print(f"{time.strftime('%T')} ok: {size} replicas, {situation.name}", flush=True)
            except (AssertionError, RigError) as error:
                status = world.attempt("status").stdout
                print(f"failed: {size} replicas, {situation.name}: {error}\n{status}", flush=True)
                failed.append(situation.name)
                # A fault that outlasts its situation would make all later ones time out.
                assert len(failed) < 3, failed
            before = situation
        assert not failed, failed
        # The rules do not depend on the size here, and the smaller cluster has time left.
        if size == 1:
            world.kill("r0")
            assert world.attempt("status").returncode == 1
            assert eventually(lambda: world.alert_names(PAGES) == {"QuorateQuorumLost"}, 200), (
                "nobody is paged"
            )


class Situations(unittest.TestCase):
    def test_every_view_shows_the_same_problems_and_prometheus_pages_for_them(self):
        with ThreadPoolExecutor() as pool:
            runs = {1: pool.submit(run_situations, 1, 24300), 4: pool.submit(run_situations, 4, 24320)}
            for size, run in runs.items():
                with self.subTest(replicas=size):
                    run.result()
