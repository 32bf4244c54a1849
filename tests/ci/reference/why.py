"""Renders why.md from the links and states of an explanation, and from the code that builds each obstacle."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import rust
from layout import SourceError, code, link, table
from rig import REPOSITORY

TYPES = "src/explain/explanation.rs"
# The start of a call of `Obstacle::new`, or of a function or closure that passes a reason on to it.
CALL = r"(?<![\w.:])(?:Obstacle::new|new|blocked|obstacle)\("
# The arguments of such a call, up to the reason.
LEADING_ARGUMENTS = r"(?P<leading>[\w\s:(),]*?)"
REASON = re.compile(
    rf'{CALL}{LEADING_ARGUMENTS}"(?P<name>[a-z_]+)",\s*&?(?:format!\()?(?P<summary>{rust.STRING}|\w+)'
)
FUNCTION = re.compile(r"^ *(?:pub\S* )?(?:const )?fn (\w+)", re.MULTILINE)


@dataclass(frozen=True)
class Reason:
    link: str
    name: str
    summary: str


def render() -> list[str]:
    links = rust.described_variants(TYPES, "Link")
    states = rust.described_variants(TYPES, "StepState")
    reasons = read_reasons()
    blocks = [
        "# Links and reasons of `quorate why`",
        "`quorate why` follows a chain of links from telemetry to effect, and stops at the first link that "
        "is not satisfied. It shows that link's numbers and the next step. [On call](../on-call.md) is the "
        "guide.",
        "## States",
        table(["state", "meaning"], [[code(state.name), state.description] for state in states]),
        "## Links",
        "The links are listed from the start of the chain to its end.",
        table(["link", "requirement"], [[link(code(it.name), it.name), it.description] for it in links]),
        "## Reasons",
        "The first line of the output has the summary, and `-o jsonl` also has the `reason`.",
    ]
    for name in (it.name for it in links):
        rows = sorted({(code(reason.name), reason.summary) for reason in reasons if reason.link == name})
        if not rows:
            raise SourceError(f"found no reason for the link {name}")
        blocks += [f"### {code(name)}", table(["reason", "summary"], rows)]
    return blocks


def read_reasons() -> list[Reason]:
    reasons: list[Reason] = []
    for path in sorted((REPOSITORY / "src/explain").rglob("*.rs")):
        text = path.read_text(encoding="utf-8").split("\n#[cfg(test)]")[0]
        if "Obstacle::new" in text:
            check_calls(path.name, text)
            reasons += [reason for call in REASON.finditer(text) for reason in parse_call(text, call)]
    return reasons


def check_calls(file: str, text: str) -> None:
    """Fails unless each obstacle gets a literal reason, directly or through a wrapper that `CALL` matches."""
    for call in re.finditer(CALL, text):
        before = text[: call.start()]
        if REASON.match(text, call.start()) or before.endswith("fn "):
            continue
        wrappers = re.findall(r"(?:fn (\w+)\(|let (\w+) =\s+\|)[\w, ]*\breason\b", before)
        is_forwarded = re.match(rf"{CALL}{LEADING_ARGUMENTS}\breason,", text[call.start() :])
        if not (is_forwarded and wrappers and re.fullmatch(CALL, "".join(wrappers[-1]) + "(")):
            line = before.count("\n") + 1
            raise SourceError(f"{file}:{line}: cannot find the reason of this obstacle; see {__file__}")


def parse_call(text: str, call: re.Match[str]) -> Iterator[Reason]:
    function = list(FUNCTION.finditer(text, 0, call.start()))[-1]
    body = text[function.start() : call.start()]
    if "Link::" in call["leading"]:
        links = re.findall(r"Link::(\w+)", call["leading"])
    elif call[0].startswith("Obstacle::new"):
        # The function has chosen one of several links.
        links = re.findall(r"(?:\(|\{ )Link::(\w+)(?:, (?!StepState|\")| \})", body)
    else:
        wrapped = re.findall(r"Obstacle::new\(Link::(\w+), [\w:]+, reason,", text[: call.start()])
        links = wrapped[-1:]
    if call["summary"].startswith('"'):
        summaries = [call["summary"]]
    elif variables := re.findall(rf"let {call['summary']} =\s+(?:format!\()?({rust.STRING})", body):
        summaries = variables[-1:]
    else:
        # The function's callers pass the summary as their last argument.
        summaries = re.findall(rf"\.{function[1]}\(.*({rust.STRING})\)", text)
    if not links or not summaries:
        raise SourceError(f"cannot find the link or the summary of the reason {call['name']}")
    for name in links:
        for summary in summaries:
            yield Reason(
                rust.snake_case(name), call["name"], re.sub(r"\{\w*\}", "...", rust.unquote(summary))
            )
