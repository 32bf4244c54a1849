"""Formats the Markdown blocks that all pages use."""

import re
from collections.abc import Iterable, Sequence


class SourceError(Exception):
    """A source cannot be parsed, or does not describe one of its items."""


def code(text: str) -> str:
    return f"`{text}`"


def code_list(names: Iterable[str]) -> str:
    return ", ".join(map(code, names))


def link(text: str, heading: str, page: str = "") -> str:
    """Links to a heading, whose anchor is computed as on GitHub."""
    anchor = re.sub(r"[^\w-]", "", heading.lower().replace(" ", "-"))
    return f"[{text}]({page}#{anchor})"


def prose(text: str) -> str:
    """Escapes the characters outside code spans that Markdown would take for emphasis or HTML."""
    return re.sub(r"(`[^`]*`)|[*<]", lambda found: found[1] or "\\" + found[0], text)


def preformatted(lines: Iterable[str]) -> str:
    return "\n".join(["```text", *lines, "```"])


def table(headers: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Formats a table, without the columns that are empty in every row."""
    used = [index for index in range(len(headers)) if any(row[index] for row in rows)]
    if not used:
        return ""

    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(prose(cells[index]).replace("|", "\\|") for index in used) + " |"

    return "\n".join([line(headers), "|---" * len(used) + "|", *map(line, rows)])
