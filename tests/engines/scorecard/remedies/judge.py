"""Scores a recorded run. Pages are judged by the oracle in tests/engines/pipelines, from the engine's own
records.

That oracle knows nothing of quorate's pauses, so this module adds the reason `paused_by_quorate`.
"""

import collections
import dataclasses
import json
import math
import re
import statistics
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from situation import Event, Mark, Situation, Trial, Window, score
from watch_judge import FAULTS, MAX_DELAY, TOLERANCE, Held, Judge, format_time
from watch_oracle import ENGINE_DOWN, Expectation, Oracle
from watch_recording import DagHistory, Recording, read_lines
from watch_rule import Interval, Run, Settings

# The oracle calls every pipeline's page by this prefix, whatever the engine.
PAGE = "pipeline/airflow/"
RIGHT = ("right action", "right page")
WRONG = ("wrong action", "missed action", "missed page", "needless page", "wrong message")
# A script that failed, or whose records do not call for the answer that it was written to test.
ASTRAY = "not as scripted"
COLUMNS = ("run", "situations (look-alikes)", *RIGHT, *WRONG, ASTRAY, "time to act: median / longest")
VERDICT_OF_FAULT = {
    "missing": "missed page",
    "late": "missed page",
    "ended early": "missed page",
    "unexpected": "needless page",
    "repeated": "needless page",
    "ended late or never": "needless page",
}
CLAIMS_PAUSE = re.compile(r"quorate (has )?paused|paused by quorate")


class Records(Recording):
    """A recording whose pipelines may appear later, or have no success."""

    def _read_dags(self, setup: dict[str, Any]) -> dict[str, DagHistory]:
        self.setup = setup
        dags: dict[str, DagHistory] = {}
        previous = -math.inf
        for snapshot in self.snapshots:
            for row in snapshot["dags"]:
                name = row["dag_id"]
                if name in setup["periods"] and name not in dags:
                    times = setup["min_allowance"], setup["min_period"], setup["periods"][name]
                    dags[name] = DagHistory(Settings(*times, row["failure_limit"]))
                    dags[name].add_state(row, previous, -math.inf)
                elif name in dags:
                    dags[name].add_state(row, previous, snapshot["at"])
            for row in snapshot["runs"]:
                if row["dag_id"] in dags:
                    dags[row["dag_id"]].add_run(row)
            previous = snapshot["at"]
        for dag in dags.values():
            dag.runs.sort(key=lambda change: change[0])
            self._add_first_success(dag)
        return dags

    def _add_first_success(self, dag: DagHistory) -> None:
        """The oracle needs one. With it, a new pipeline still has an allowance of at least an hour."""
        past = [run for at, run in dag.runs if at < self.start]
        if not any(run.is_automatic and run.state == "succeeded" for run in past):
            due = min([self.start, *(run.due for _, run in dag.runs)]) - 1
            dag.runs.insert(0, (-math.inf, Run(due, "first", True, "succeeded", due, due)))


class PauseOracle(Oracle):
    def __init__(self, records: Records, pauses: dict[str, list[Interval]]) -> None:
        super().__init__(records)
        self.pauses = pauses

    def list_expectations(self) -> list[Expectation]:
        """A summary at the first start counts as a page for each of its members."""
        pages = merge_outages(self._expect_engine())
        for name, dag in self.recording.dags.items():
            own = self._expect_dag(name, dag)
            for pause in self.pauses.get(name, []):
                own = self.join(own, Expectation(PAGE + name, pause, [pause]))
            pages += own
        return pages

    def join(self, pages: Sequence[Expectation], paused: Expectation) -> list[Expectation]:
        """A page that is open when quorate pauses the pipeline must stay the same page."""
        start, end = paused.possible
        joined = [page for page in pages if page.possible.start <= start <= page.possible.end + TOLERANCE]
        certain = [part for page in joined for part in page.certain]
        if certain and certain[-1].end >= start - TOLERANCE:
            start = certain.pop().start
        first = min([start, *(page.possible.start for page in joined)])
        openings = max([1, *(page.openings for page in joined)])
        page = Expectation(paused.page, Interval(first, end), [*certain, Interval(start, end)], openings)
        return [*(other for other in pages if other not in joined), page]


def merge_outages(outages: Iterable[Expectation]) -> list[Expectation]:
    """Overlapping outages share one page.

    A DAG processor that dies first has a page of its own, but no situation stops it before the API server.
    """
    merged: list[Expectation] = []
    for outage in sorted(outages, key=lambda outage: outage.possible):
        if merged and outage.possible.start <= merged[-1].possible.end:
            first = merged[-1]
            first.possible = Interval(first.possible.start, max(first.possible.end, outage.possible.end))
            first.certain += outage.certain
        else:
            merged.append(outage)
    return merged


@dataclasses.dataclass
class Delivered(Held):
    pager: str = ""
    # The sender and the key of its alert, and when that started.
    identity: str = ""
    # When the alert first said that quorate had paused the pipeline.
    claimed_pause: float = math.inf


class PageJudge(Judge):
    def __init__(self, records: Records, held: Sequence[Held], expectations: Sequence[Expectation]) -> None:
        self.recording, self.held = records, list(held)
        self.faults = {kind: [] for kind in FAULTS}
        self.counts = collections.Counter()
        self.delays = collections.defaultdict(list)
        self.listing = []
        self._compare(expectations)


class Score:
    def __init__(self, directory: Path) -> None:
        self.records = Records(directory)
        self.answers: dict[str, str] = self.records.setup["answers"]
        self.prefix: str = self.records.setup["pipeline_prefix"]
        saved = json.loads((directory / "trials.json").read_text())
        self.events = [Event(**event) for event in saved["events"]]
        self.trials = [restore_trial(trial, self.events) for trial in saved["trials"]]
        self.most_alerts = {trial["name"]: trial["most_alerts"] for trial in saved["trials"]}
        file = directory / "incidents.jsonl"
        self.incidents = read_lines(file) if file.exists() else []
        self.pauses = self.find_own_pauses()
        self.delivered = self.read_alerts()
        self.expectations = PauseOracle(self.records, self.pauses).list_expectations()
        by_rule = [held for held in self.delivered if not self.adopt_scripted_page(held)]
        self.judge = PageJudge(self.records, by_rule, self.expectations)
        self.marks = [*self.mark_scripts(), *self.mark_pages(), *self.mark_claims(), *self.mark_answers()]

    def find_own_pauses(self) -> dict[str, list[Interval]]:
        pauses = collections.defaultdict(list)
        for name, dag in self.records.dags.items():
            made = [e.time for e in self.events if (e.kind, e.subject) == ("pause", self.prefix + name)]
            pauses[name] = [
                pause for pause in dag.pauses if any(0 <= at - pause.start < TOLERANCE for at in made)
            ]
        return pauses

    def name_page(self, title: str, key: str) -> str:
        """Returns the oracle's name of a page, or else the target or the title."""
        words = re.findall(r"\w+", title)
        if pool := re.search(r"pool[ /](\w+)", title):
            return str(self.records.setup["pool_prefix"] + pool[1])
        if name := next((word for word in words[2:3] if word in self.answers), None):
            return f"{PAGE}{name}"
        is_engine = key.startswith("engine/") or (key.startswith("summary/") and "down" in words)
        return ENGINE_DOWN if is_engine else title

    def read_alerts(self) -> list[Delivered]:
        history: list[Delivered] = []
        current: dict[tuple[str, str], Delivered] = {}
        alerts: list[dict[str, Any]] = []
        previous = -math.inf
        for sample in self.records.samples:
            now, alerts = sample["at"], sample.get("alerts", alerts)
            seen: set[tuple[str, str]] = set()
            for alert in alerts:
                key = alert["labels"]["page"]
                text = "\n".join(alert["annotations"].values())
                identity = f"{alert['labels']['sender']}/{key} since {alert['startsAt']}"
                # A summary lists only its newest 20 members.
                unlisted = self.find_unlisted(alerts, now, count_unlisted(alert))
                if re.search(r"^- and \d+ more", text, re.MULTILINE):
                    seen |= {member for member in current if member[1] == identity}
                about_headline = re.sub(r"^- .*", "", text, flags=re.MULTILINE)
                for title in [*list_titles(alert), *unlisted]:
                    page = self.name_page(title, key)
                    if (page, identity) not in current:
                        times = Interval(previous, now), Interval(now, math.inf)
                        held = Delivered(page, (page, alert["startsAt"]), f"{title} [{identity}]", *times)
                        held.pager, held.identity = alert["destination"], identity
                        current[page, identity] = held
                        history.append(held)
                    held = current[page, identity]
                    held.departure = Interval(now, math.inf)
                    is_headline = title == alert["annotations"]["summary"]
                    if CLAIMS_PAUSE.search(about_headline if is_headline else title):
                        held.claimed_pause = min(held.claimed_pause, now)
                    seen.add((page, identity))
            for ended in current.keys() - seen:
                current.pop(ended).departure = Interval(previous, now)
            previous = now
        return history

    def find_unlisted(self, alerts: Sequence[dict[str, Any]], now: float, count: int) -> list[str]:
        """Returns the watcher's pages that no alert names, if a summary counts exactly those."""
        if not count:
            return []
        earlier = [line["incidents"] for line in self.incidents if line["at"] <= now]
        titles = [incident["title"] for incident in earlier[-1] if incident["level"] == "page"]
        named = {self.name_page(title, "") for alert in alerts for title in list_titles(alert)}
        unlisted = [title for title in titles if self.name_page(title, "") not in named]
        return unlisted if len(unlisted) == count else []

    def adopt_scripted_page(self, held: Held) -> bool:
        """Leaves a page to its situation if that allows it, as for a reason that the oracle lacks."""
        subject = held.page.replace(PAGE, self.prefix)
        windows = (window for trial in self.trials for window in trial.windows)
        if not any(window.kind == "page" and subject in window.subjects for window in windows):
            return False
        self.events.append(Event(held.arrival.end, "page", subject, f"{subject}: {held.title}"))
        return True

    def name_situation(self, text: str) -> str:
        subject = text.partition(": ")[0].replace(PAGE, self.prefix)
        names = (trial.situation.name for trial in self.trials if subject in trial.situation.subjects)
        return next(names, "(no situation)")

    def mark_scripts(self) -> Iterator[Mark]:
        for mark in score(self.trials, self.events):
            if mark.verdict in ("miss that paged", "silent miss"):
                verdict = "missed page" if mark.detail.startswith("page") else "missed action"
            else:
                verdict = mark.verdict.replace("false", "wrong")
            yield dataclasses.replace(mark, verdict=verdict)
        for trial in self.trials:
            name = trial.situation.name
            if trial.error:
                yield Mark(ASTRAY, name, trial.error.strip().splitlines()[-1])
            alerts = {held.identity for held in self.delivered if self.name_situation(held.page) == name}
            if len(alerts) > (self.most_alerts[name] or math.inf):
                yield Mark("needless page", name, f"its pager rang {len(alerts)} times")

    def mark_pages(self) -> Iterator[Mark]:
        faults = self.judge.faults
        for kind, verdict in VERDICT_OF_FAULT.items():
            for text in faults[kind]:
                yield Mark(verdict, self.name_situation(text), f"{kind}: {text}")
        faulty = {text for kind in VERDICT_OF_FAULT if kind != "repeated" for text in faults[kind]}
        for text in self.judge.listing:
            if text not in faulty and not text.endswith("never held"):
                yield Mark("right page", self.name_situation(text), text)

    def mark_claims(self) -> Iterator[Mark]:
        """A page must say that quorate has paused a pipeline, and only if it has."""
        for name, pauses in self.pauses.items():
            page = PAGE + name
            pages = [held for held in self.delivered if held.page == page]
            for held in pages:
                if held.claimed_pause < min((pause.start - TOLERANCE for pause in pauses), default=math.inf):
                    yield Mark("wrong message", self.name_situation(page), f"no such pause: {held.title}")
            for start, end in pauses:
                during = [held for held in pages if held.arrival.end < end and held.departure.end > start]
                is_said = any(held.claimed_pause < math.inf for held in during)
                if during and not is_said and self.judge.measure_delay(page, start, end) > MAX_DELAY:
                    detail = f"{name}'s page does not mention the pause at {format_time(start)}"
                    yield Mark("wrong message", self.name_situation(page), detail)

    def mark_answers(self) -> Iterator[Mark]:
        """Compares what the table of situations expects with the rule's pages and the watcher's warnings."""
        warned: dict[str, str] = {}
        for line in self.incidents:
            for incident in line["incidents"]:
                text = f"{format_time(line['at'])} {incident['title']}: {incident['seen']}"
                warned.setdefault(incident["name"].partition("/")[0], text)
        scripted = {
            subject
            for trial in self.trials
            for w in trial.windows
            if w.kind == "page"
            for subject in w.subjects
        }
        for name, answer in self.answers.items():
            page, situation = PAGE + name, self.name_situation(PAGE + name)
            if situation == "(no situation)" or self.prefix + name in scripted:
                continue
            due = [
                part for expected in self.expectations if expected.page == page for part in expected.certain
            ]
            is_required = any(self.judge.measure_delay(page, *part) > MAX_DELAY for part in due)
            is_sent = any(held.page == page for held in self.delivered)
            if answer == "page" and not is_required and not (due and is_sent):
                yield Mark(ASTRAY, situation, f"the records of {name} require no page")
            elif answer not in ("page", "may page") and due:
                yield Mark(
                    ASTRAY, situation, f"the records of {name} call for a page at {format_time(due[0].start)}"
                )
            elif answer == "nothing" and name in warned:
                yield Mark("wrong message", situation, f"a needless incident: {warned[name]}")
            elif answer == "warning" and name not in warned:
                yield Mark("wrong message", situation, f"{name} got no warning")

    def format_row(self, name: str) -> str:
        counts = collections.Counter(mark.verdict for mark in self.marks)
        times = [mark.seconds for mark in self.marks if mark.seconds is not None]
        look_alikes = sum(trial.situation.is_look_alike for trial in self.trials)
        speed = f"{statistics.median(times):.0f} s / {max(times):.0f} s" if times else ""
        cells = [
            name,
            f"{len(self.trials)} ({look_alikes})",
            *(str(counts[key]) for key in COLUMNS[2:-1]),
            speed,
        ]
        return f"| {' | '.join(cells)} |"


def list_titles(alert: dict[str, Any]) -> list[str]:
    """Returns the title of each open page in an alert, which may be a summary."""
    summary, description = alert["annotations"]["summary"], alert["annotations"]["description"]
    pages = description.partition("These are only warnings:")[0]
    is_shared = re.match(r"summary/|.*/first-start", alert["labels"]["page"])
    members = re.findall(r"^- (.*) \(since ", pages, re.MULTILINE) if is_shared else []
    return members if summary.endswith("already broken when quorate started") else [summary, *members]


def count_unlisted(alert: dict[str, Any]) -> int:
    """Returns the number of open pages that a summary counts after the 20 that it lists."""
    pages = alert["annotations"]["description"].partition("These are only warnings:")[0]
    rest = re.search(r"(?:^- .* \(since .*\n){20}- and (\d+) more", pages, re.MULTILINE)
    return int(rest[1]) if rest and alert["labels"]["page"].startswith("summary/") else 0


def restore_trial(saved: dict[str, Any], events: list[Event]) -> Trial:
    fields = {key: saved[key] for key in ("subjects", "is_look_alike", "most_actions")}
    trial = Trial(Situation(saved["name"], lambda _: None, **fields), events)
    trial.windows = [Window(**window) for window in saved["windows"]]
    trial.error = saved["error"]
    return trial


def judge(name: str, directory: Path) -> tuple[str, bool]:
    """Prints every fault, and returns the run's row of the scorecard and whether it has no fault."""
    result = Score(directory)
    lines = [f"{mark.verdict}: {mark.situation}: {mark.detail}\n" for mark in result.marks]
    (directory / "marks.txt").write_text("".join(lines))
    faults = [line for line in lines if not line.startswith("right")]
    print(*faults, result.format_row(name), sep="", flush=True)
    return result.format_row(name), not faults
