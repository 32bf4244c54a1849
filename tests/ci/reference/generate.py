"""Writes the pages in docs/reference, or with `--check` fails if one is stale.

Each module names the source of its page. QUORATE_PROGRAM is the binary whose help is read.
"""

import argparse
import difflib
import os
import sys
from pathlib import Path

import commands
import database
import help_text
import keys
import problems
import why
from layout import SourceError
from rig import REPOSITORY, RigError

DIRECTORY = REPOSITORY / "docs/reference"
NOTICE = "<!-- `just references` writes this page. -->"


def render_pages(program: Path) -> dict[str, str]:
    """Returns the text of each page by its file name."""
    root = help_text.read_command(program)
    blocks = {
        "commands.md": commands.render(root),
        "policy.md": keys.render_policy(),
        "settings.md": keys.render_settings(root),
        "problems.md": problems.render(),
        "why.md": why.render(),
        "tables.md": database.render(),
    }
    return {name: NOTICE + "\n" + "\n\n".join(filter(None, page)) + "\n" for name, page in blocks.items()}


def differences(pages: dict[str, str]) -> list[str]:
    """Returns a diff from the files in the directory to `pages`."""
    stored = {path.name: path.read_text(encoding="utf-8") for path in DIRECTORY.glob("*.md")}
    lines: list[str] = []
    for name in sorted(stored | pages):
        old = stored.get(name, "").splitlines(keepends=True)
        new = pages.get(name, "").splitlines(keepends=True)
        lines += difflib.unified_diff(old, new, f"docs/reference/{name}", "generated", n=0)
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is stale")
    is_check = parser.parse_args().check
    try:
        pages = render_pages(Path(os.environ["QUORATE_PROGRAM"]).resolve())
    except (SourceError, RigError) as error:
        sys.exit(f"cannot generate the reference: {error}")
    if not is_check:
        for name, text in pages.items():
            (DIRECTORY / name).write_text(text, encoding="utf-8")
    if diff := differences(pages):
        sys.exit("".join(diff) + "docs/reference is stale: run `just references` and review the diff")


if __name__ == "__main__":
    main()
