"""Takes the description of each key from the comments of a file that `quorate config example` prints.

- The comment above a key or a table header, or after a value, describes it. Both may be commented out.
- A key's first description counts. Later ones only explain the example.
- Lines such as `#   name: text` in that comment describe the keys inside a table, and may continue with a
  deeper indent. `name` can be a dotted path, or several of them with commas.
"""

import re

import rust
from layout import SourceError
from schema import Key, Table

HEADER = re.compile(r"(?:# )?\[\[?(?P<path>[\w.]+)\]\]?")
ASSIGNMENT = re.compile(r"(?:# )?(?P<name>\w+) = (?P<value>.*?)(?: +# (?P<comment>.*))?")
INNER_KEYS = re.compile(r"#   (?P<names>[\w.]+(?:, [\w.]+)*): +(?P<text>.*)")


def describe_keys(root: Table, path: str) -> str:
    """Stores the file's descriptions in the keys below `root`, and returns its opening comment."""
    opening, _, rest = rust.read(path).partition("\n\n")
    section: list[str] = []
    comment: list[str] = []
    for number, line in enumerate(rest.splitlines(), start=opening.count("\n") + 3):
        try:
            if header := HEADER.fullmatch(line):
                section = header["path"].split(".")
                apply_comment(root, section, comment)
            elif assignment := ASSIGNMENT.fullmatch(line):
                comment += [f"# {assignment['comment']}"] if assignment["comment"] else []
                apply_comment(root, [*section, assignment["name"]], comment, assignment["value"])
            elif line.startswith("#"):
                comment.append(line)
                continue
        except SourceError as error:
            raise SourceError(f"{path}:{number}: {error}") from None
        comment = []
    return "\n".join(line[2:] for line in opening.splitlines())


def apply_comment(root: Table, path: list[str], comment: list[str], value: str = "") -> None:
    # The first entry describes `path` itself.
    entries: list[tuple[list[str], list[str]]] = [([], [])]
    for line in comment:
        if inner := INNER_KEYS.fullmatch(line):
            entries.append((inner["names"].split(", "), [inner["text"]]))
        else:
            entries[-1][1].append(line[1:].strip())
    if comment and not (key := find_key(root, path)).description:
        key.description = " ".join(entries[0][1])
        key.example = value
    for names, lines in entries[1:]:
        for name in names:
            key = find_key(root, path + name.split("."))
            if key.description:
                raise SourceError(f"`{name}` is described twice")
            key.description = " ".join(lines)


def find_key(root: Table, path: list[str]) -> Key:
    """Returns a key, and makes its parent's path the home of that table unless it has one."""
    table = find_key(root, path[:-1]).value if path[:-1] else root
    if not isinstance(table, Table) or path[-1] not in table.keys:
        raise SourceError(f"the parser does not accept the key `{'.'.join(path)}`")
    if table.home is None:
        table.home = ".".join(path[:-1])
    return table.keys[path[-1]]
