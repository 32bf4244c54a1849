"""Renders problems.md from the table of problem kinds, and from the alerts that select each kind."""

import re

import rust
from layout import SourceError, code, link, table

SOURCE = "src/explain/problems/kind.rs"
ALERTS = "dashboards/alerts.yml"
ROW = (
    r"(?P<name>\w+)\((?P<level>\w+), (?P<paging>\w+), (?P<area>\w+)\)\s+"
    rf"(?P<summary>{rust.STRING}) / {rust.STRING},\s+lacks {rust.STRING},\s+next (?P<next>{rust.STRING});\n"
)


def render() -> list[str]:
    levels = rust.described_variants(SOURCE, "ServiceLevel")
    paging = {variant.name: variant.description for variant in rust.described_variants(SOURCE, "Paging")}
    rows = read_rows()
    alerts = alerts_by_kind()
    # Only the metric has the incidents of a watcher, under these two kinds.
    if unknown := alerts.keys() - {rust.snake_case(row["name"]) for row in rows} - {"pipeline", "engine"}:
        raise SourceError(f"{ALERTS} selects unknown kinds of problem: {sorted(unknown)}")
    blocks = [
        "# Problems",
        "`quorate status`, `quorate doctor`, the console, chat and the metric `quorate_problem` show the "
        "same list of problems. This page has every kind, by the area under which `doctor` reports it. NAME "
        "stands for the replica, source, target or policy. [On call](../on-call.md) is the guide.",
        "A problem that does not page is a warning, unless it is only a note. Where the meaning of a kind "
        "says when it pages, that condition must hold too. `page_after` is a [replica setting](settings.md).",
        "## Health",
        "`quorate status` shows the worst health that any problem leads to. A problem that pages leads at "
        "least to `degraded`.",
        table(["health", "meaning"], [[code(level.name), level.description] for level in levels]),
    ]
    for area in rust.variants(rust.declaration(SOURCE, "Area")):
        cells = [describe(row, paging, alerts) for row in rows if rust.snake_case(row["area"]) == area.name]
        headers = ["kind and message", "meaning", "health", "pages", "next step", "runbook"]
        blocks += [f"## {area.name.replace('_', ' ').capitalize()}", table(headers, cells)]
    return blocks


def read_rows() -> list[re.Match[str]]:
    body = re.search(r"^kinds! \{\n(.+?)^\}$", rust.read(SOURCE), re.MULTILINE | re.DOTALL)
    if not body:
        raise SourceError(f"{SOURCE} has no `kinds!` table")
    return list(rust.members(SOURCE, body[1], ROW))


def describe(row: re.Match[str], paging: dict[str, str], alerts: dict[str, list[str]]) -> list[str]:
    kind = rust.snake_case(row["name"])
    if not rust.doc_comment(row):
        raise SourceError(f"{SOURCE}: {row['name']} needs a doc comment")
    return [
        f"{code(kind)}: {rust.unquote(row['summary'])}",
        rust.doc_comment(row),
        code(rust.snake_case(row["level"])),
        paging[rust.snake_case(row["paging"])],
        rust.unquote(row["next"]),
        ", ".join(link(alert, alert, "../runbooks.md") for alert in dict.fromkeys(alerts.get(kind, []))),
    ]


def alerts_by_kind() -> dict[str, list[str]]:
    alerts: dict[str, list[str]] = {}
    for name, expression in re.findall(
        r"- alert: (\w+)\n\s+expr: (.*?)\n {8}\w", rust.read(ALERTS), re.DOTALL
    ):
        # The kinds after `unless` suppress the alert.
        selected = re.findall(r'(?:problem|paging)\{kind=~?"([\w|]+)"', expression.split("unless")[0])
        for kind in (kind for choice in selected for kind in choice.split("|")):
            alerts.setdefault(kind, []).append(name)
    if not alerts:
        raise SourceError(f"cannot find the kinds of problem in {ALERTS}")
    return alerts
