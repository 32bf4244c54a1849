"""The situations of each cluster, in order, with the problems and alerts that each must have."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from rig import eventually, fetch
from world import COUNTERS, World, read_policies, targets_of

# The committee's judgement of a replica outlasts its outage by minutes. The views must still agree on it.
LINGERING = {"conduct", "bad_link", "declining", "unconfirmed", "threat"}

TARGETS = targets_of(read_policies("policies.toml"))
POOLS = [target.removeprefix("pool/") for target in TARGETS if target.startswith("pool/")]
SOURCES = ["batch", "nightly", "rare"]
HOUR = 3600


@dataclass
class Situation:
    name: str
    # Each is "SEVERITY KIND SUBJECT". Consequences are left out unless they page.
    problems: list[str] = field(default_factory=list)
    alerts: set[str] = field(default_factory=set)
    # The alerts that may also fire for a time.
    brief_alerts: set[str] = field(default_factory=set, kw_only=True)
    # The readings that are not 0. None is a series that is not sent.
    depths: dict[str, int | list[int | None] | None] = field(default_factory=dict)
    arrange: Callable[[World], object] = lambda _: None
    then: Callable[[World], object] = lambda _: None
    sizes: tuple[int, ...] = (1, 4)


def subject_of(problem):
    return problem["subject"].get("name", "")


def read_status(world):
    result = world.attempt("status", "-o=jsonl")
    return result.returncode, [json.loads(line) for line in result.stdout.splitlines()]


def listed_problems(world):
    merged = read_status(world)[1][0]["cluster_problems"]
    shown = [it for it in merged if it["severity"] == "page" or "caused_by" not in it]
    return {f"{it['severity']} {it['kind']} {subject_of(it)}" for it in shown if it["kind"] not in LINGERING}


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


def check_no_loss(world):
    history = world.run("history", "--policy=events")
    endings = ["too few events were reported"]
    # Rules 4 read a missing delta as zero once it is overdue, which here can be after `longest_hold`.
    if "rules = 4" in world.policies:
        endings.append("symptom no longer found")
    since_last_start = history.rpartition("symptom started")[2]
    assert any(ending in since_last_start for ending in endings), history
    assert "lost its data" not in history, history


def check_name_from_chat(world):
    chat_has("`quorate why late@dag/etl`")(world)
    assert "its series has stopped" in world.run("why", "late@dag/etl")


def clear_before_approval(world):
    wait_for_text(lambda: fetch(f"{world.console}review"), "2 -&gt; 4 slots")
    world.depths = {}
    wait_for_text(lambda: world.run("history", "--policy=approved"), "symptom no longer found")
    wait_for_text(lambda: world.run("history", "--target=pool/approved"), "no longer observed")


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


def restart_in_turn(world):
    for name in world.names:
        restart(name)(world)
        world.wait_for_readyz(name)
        time.sleep(5)
        assert "page unanswered limited" in listed_problems(world), f"the restart of {name} ended the page"


def undo_pauses(world):
    for name in "abc":
        wait_for_state(name, "paused")(world)
    wait_for_text(lambda: str(world.run("history", "-o=jsonl").count('"outcome":"applied"')), "3")
    for name in "abc":
        world.set_state(name, {"kind": "running"})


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
    def is_calm():
        return all(problem["kind"] != "threat" for problem in read_status(world)[1][0]["cluster_problems"])

    # Across a restart, the hour counts as time that has passed, so a threat from earlier outages would page.
    world.wait_until(is_calm, "the threat level to fall", 180)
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
ACTING = [pool for pool in POOLS if pool not in ("shadow", "frozen", "restored")] + [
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
    Situation(
        "a goal loses its arrivals, which read as zero while their sender lives",
        ["page unanswered goal"],
        {"QuorateSymptomUnanswered"},
        {"arrivals": None},
        then=lambda world: wait_for_text(lambda: world.run("why", "goal"), "contradict each other"),
    ),
    unanswered("idle", "a symptom outlasts a reduction", then=wait_for_state("idle", ":1}")),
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
        "a plan waits for approval",
        ["note awaiting_review "],
        depths={"approved": 900},
        then=clear_before_approval,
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
        dict.fromkeys(
            [*POOLS, *COUNTERS, "etl", "billing", "gauge", "confirmed", "witness", "total", *SOURCES]
        ),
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
    unanswered("limited", "a pool is at its maximum again", sizes=(4,)),
    # They restart faster than the upgrade guide allows, so the readings are unknown for too long.
    unanswered(
        "limited",
        "the replicas restart in turn",
        arrange=restart_in_turn,
        sizes=(4,),
        brief_alerts={"QuoratePolicyBlind"},
    ),
    Situation("that symptom is over", sizes=(4,)),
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
        # The alert for the first replica's outage was already firing, and its cause lasts.
        {"QuorateQuorumLost", "QuorateQuorumAtRisk"},
        arrange=lambda world: world.kill("r2"),
        then=check_stop_fails,
        sizes=(4,),
    ),
    # The survivors' view timeouts have grown to 8 s. A quorum that needs them can take longer than
    # `page_after` to close a window, and the stall then rightly gets a page of its own.
    Situation(
        "the quorum is back", arrange=restart("r1", "r2", "r3"), then=history_has("outage"), sizes=(4,)
    ),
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

WITH_GAPS = [900] * 6 + [None] * 8
# Lost data does not end the page of a symptom.
LOST_BATCH = ["page unanswered batch", "page policy_blind batch", "warning source_silent batch"]
UNANSWERED_AND_BLIND = {"QuorateSymptomUnanswered", "QuoratePolicyBlind"}

SERIES_SITUATIONS = [
    Situation("healthy"),
    unanswered("limited", "a pool is at its maximum"),
    blind("gauge", "gauge", "a gauge stops"),
    Situation("the gauge is back"),
    Situation(
        "short-lived processes each export a total once",
        depths={"once": [900] + [None] * 7},
        arrange=lambda _: time.sleep(30),
    ),
    *(
        Situation(
            f"gaps in the series {name!r} keep restarting `for`",
            [f"page unanswered {name}"],
            {"QuorateSymptomUnanswered"},
            {name: values},
            # Under rules 1 to 3, one of these gaps is itself longer than `page_after`.
            brief_alerts={"QuoratePolicyBlind"},
            then=lambda world, name=name: wait_for_text(lambda: world.run("why", name), "keep restarting"),
        )
        for name, values in [("gauge", WITH_GAPS), ("total", WITH_GAPS), ("rare", 900)]
    ),
    Situation(
        "events occur in every third window",
        ["page unanswered events"],
        {"QuorateSymptomUnanswered"},
        {"events": [900] * 2 + [None] * 4},
    ),
    Situation("the events end, and their source still sends", then=check_no_loss),
    unanswered("batch", "a counter has a symptom"),
    Situation(
        "its source stops",
        LOST_BATCH,
        UNANSWERED_AND_BLIND,
        {"batch": None},
        then=history_has("source_lost"),
    ),
    Situation(
        "it is still silent after a restart", LOST_BATCH, UNANSWERED_AND_BLIND, {"batch": None}, restart()
    ),
    Situation("the source is back"),
    Situation("a witness does not confirm a symptom", ["note held confirmed"], depths={"confirmed": 900}),
    Situation(
        "the witness loses its series",
        ["page policy_blind confirmed", "warning no_data witness"],
        {"QuoratePolicyBlind"},
        {"confirmed": 900, "witness": None},
    ),
]

SUM_SITUATIONS = [
    Situation(
        "a sum over a period has a symptom",
        ["page unanswered summed"],
        {"QuorateSymptomUnanswered"},
        {"nightly": 900},
    ),
    Situation(
        "the source of that sum stops",
        ["page unanswered summed", "page policy_blind summed", "warning source_silent nightly"],
        UNANSWERED_AND_BLIND,
        {"nightly": None},
        then=lambda world: wait_for_text(lambda: world.run("history", "--policy=summed"), "lost its data"),
    ),
]

FLEET_SITUATIONS = [
    Situation(
        "a template has halted",
        ["page policy_halted late"],
        {"QuoratePolicyHalted"},
        dict.fromkeys("abc", 900),
        arrange=undo_pauses,
        then=lambda world: setattr(world, "depths", {}),
    ),
    Situation("the template is resumed", arrange=lambda world: world.operate("resume", "--target=dag/a")),
    Situation(
        "a plan needs approval, and the agent is dead",
        [
            "page unanswered limited",
            "note awaiting_review ",
            *(f"warning no_agent {target}" for target in targets_of(read_policies("fleet.toml"))),
        ],
        {"QuorateSymptomUnanswered"},
        {"limited": 900},
        arrange=lambda world: world.stop("agent"),
    ),
]


def send_one_sample(world):
    world.post("jobs", [{"name": "brief", "at_ms": int(time.time() * 1000), "value": 1, "kind": "gauge"}])


def raise_total_once(world):
    world.total += 1


ABSENCE_SITUATIONS = [
    Situation("no series has been sent or has risen", ["warning no_data brief", "warning no_data hung"]),
    Situation(
        "a series stops before its interval is known",
        ["page policy_blind brief", "warning no_data hung"],
        {"QuoratePolicyBlind"},
        arrange=send_one_sample,
    ),
    Situation(
        "a counter rises only once",
        ["page policy_blind hung", "page policy_blind brief"],
        {"QuoratePolicyBlind"},
        arrange=raise_total_once,
    ),
]


def why_has(policy, text):
    return lambda world: wait_for_text(lambda: world.run("why", policy), text)


GOAL_SITUATIONS = [
    Situation(
        "a counter of finished jobs has never been sent",
        ["warning no_data counted"],
        depths={"completions": None},
        then=why_has("counted", "workers help; it has never had a reading"),
    ),
    Situation("healthy", then=why_has("gauges", "running + waiting")),
    Situation(
        "jobs keep waiting although each has a slot",
        ["page unanswered gauges"],
        {"QuorateSymptomUnanswered"},
        {"gauges": 10},
        then=why_has("gauges", "its goal keeps being missed"),
    ),
    Situation("those jobs are gone"),
    Situation(
        "far more jobs run than the pool has slots",
        ["page unanswered counted"],
        {"QuorateSymptomUnanswered"},
        {"gauge": 900},
        then=why_has("counted", "its series contradict each other"),
    ),
    Situation("that gauge is corrected"),
]
