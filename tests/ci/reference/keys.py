"""Renders policy.md and settings.md. Keys and types come from the parsers, and descriptions from examples."""

import re
from collections.abc import Iterator

import commands
from example import describe_keys
from help_text import Command
from layout import SourceError, code, code_list, link, prose, table
from schema import Key, SchemaReader, Table

DEFAULT = re.compile(r" Default: (.*?)\.(?= [A-Z]|$)")
REQUIRED = " Required."
# A Rust test checks that the example shows the real defaults of this table.
TABLE_WITH_SHOWN_DEFAULTS = "cycle"


def render_policy() -> list[str]:
    opening, root = read_file("src/config", "PolicyFileText", "src/config/policy.example.toml")
    return [
        "# Policy file",
        prose(opening),
        "[Policies](../policies.md) is the guide. `quorate config example` prints an annotated file, and "
        "`quorate check FILE` validates yours.",
        *sections(root, "##"),
    ]


def render_settings(program: Command) -> list[str]:
    blocks = [
        "# Settings",
        "These settings belong to one process. `quorate config example --replica`, `--agent` and `--watch` "
        "print annotated files, and `quorate check FILE` validates yours. The [policy file](policy.md) has "
        "the settings that all replicas share, and the syntax of durations.",
    ]
    for title, crate, struct, example in [
        ("Replica file", "src/config", "ReplicaFileText", "src/config/replica.example.toml"),
        ("Agent file", "src/agent/config", "RawAgentFile", "src/agent/config/agent.example.toml"),
        ("Watcher file", "src/watch", "RawFile", "src/watch/watch.example.toml"),
    ]:
        opening, root = read_file(crate, struct, example)
        blocks += [f"## {title}", prose(opening), *sections(root, "###")]
    relay_flags = commands.link_to("quorate relay", "flags")
    return [
        *blocks,
        "## Environment variables",
        f"Each variable sets a flag. The relay has no file, only {relay_flags}.",
        commands.variable_table(program),
    ]


def read_file(crate: str, struct: str, example: str) -> tuple[str, Table]:
    """Returns the example's opening comment, and the described keys of the struct."""
    root = SchemaReader(crate).table(struct)
    opening = describe_keys(root, example)
    if missing := [path for path, key in walk(root) if not key.description]:
        raise SourceError(f"{example} must describe {code_list(missing)}; see tests/ci/reference/example.py")
    return opening, root


def walk(parent: Table, prefix: str = "") -> Iterator[tuple[str, Key]]:
    """Yields each key with its path, before the keys inside it."""
    for key in parent.keys.values():
        yield prefix + key.name, key
        if isinstance(key.value, Table):
            yield from walk(key.value, f"{prefix}{key.name}.")


def sections(root: Table, level: str) -> Iterator[str]:
    yield key_table(root)
    for path, key in walk(root):
        if isinstance(key.value, Table) and key.value.home == path:
            yield f"{level}{'#' if '.' in path else ''} {code(path)}"
            yield prose(key.description)
            if others := [other for other, it in walk(root) if it.value is key.value and other != path]:
                yield f"These keys also apply to {code_list(others)}."
            yield key_table(key.value)


def key_table(parent: Table) -> str:
    rows = []
    for key in parent.keys.values():
        description = DEFAULT.sub("", key.description).replace(REQUIRED, "")
        home = key.value.home if isinstance(key.value, Table) else None
        if home == f"{parent.home}.{key.name}".lstrip("."):
            # The table's own section has the rest.
            description = re.split(r"(?<=\.) ", description)[0]
        rows.append([code(key.name), type_name(key), default(parent, key), description])
    return table(["key", "type", "default", "description"], rows)


def default(parent: Table, key: Key) -> str:
    stated = DEFAULT.search(key.description)
    if key.is_required and stated:
        raise SourceError(f"`{parent.home}.{key.name}` is required, but its description states a default")
    if key.is_required or REQUIRED in key.description:
        return "required"
    if stated:
        return stated[1]
    return code(key.example) if parent.home == TABLE_WITH_SHOWN_DEFAULTS else ""


def type_name(key: Key) -> str:
    if isinstance(key.value, Table):
        name = link("tables" if key.containers else "table", key.value.home or "")
    else:
        name = key.value + ("s" if key.containers and key.value.isalpha() else "")
    outer = [f"{container}{'s' if depth else ''} of " for depth, container in enumerate(key.containers)]
    return "".join(outer) + name
