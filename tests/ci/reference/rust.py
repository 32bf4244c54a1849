"""Reads declarations from Rust files that rustfmt has formatted. Any unexpected text in one is an error."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from layout import SourceError
from rig import REPOSITORY

STRING = r'"(?:[^"\\]|\\.)*"'
# The doc comment and the attributes that precede a field or a variant.
PREAMBLE = r"(?P<preamble>(?:\s*(?:///.*|#\[.*\])\n)*)\s*"


@dataclass(frozen=True)
class Declaration:
    """A struct or an enum."""

    name: str
    is_struct: bool
    attributes: str
    body: str


@dataclass(frozen=True)
class Variant:
    # The name that serde uses.
    name: str
    description: str


def read(path: str) -> str:
    return (REPOSITORY / path).read_text(encoding="utf-8")


def declarations(text: str) -> Iterator[Declaration]:
    pattern = r"^((?:#\[[^\]]*\]\n)+)(?:pub\S* )?(struct|enum) (\w+) \{\n(.*?)^\}$"
    for attributes, keyword, name, body in re.findall(pattern, text, re.MULTILINE | re.DOTALL):
        yield Declaration(name, keyword == "struct", attributes, body)


def declaration(path: str, name: str) -> Declaration:
    for found in declarations(read(path)):
        if found.name == name:
            return found
    raise SourceError(f"{path} does not declare {name}")


def members(owner: str, body: str, pattern: str) -> Iterator[re.Match[str]]:
    """Yields the consecutive matches of `pattern`, each with its preamble. They must cover the body."""
    member = re.compile(PREAMBLE + pattern)
    position = 0
    while body[position:].strip():
        found = member.match(body, position)
        if not found:
            raise SourceError(f"cannot parse {owner} at {body[position:].strip()[:120]!r}")
        yield found
        position = found.end()


def doc_comment(member: re.Match[str]) -> str:
    return " ".join(re.findall(r"/// (.*)", member["preamble"]))


def snake_case(name: str) -> str:
    return re.sub(r"(?<=.)(?=[A-Z])", "_", name).lower()


def unquote(literal: str) -> str:
    return re.sub(r"\\\n\s*", "", literal[1:-1]).replace('\\"', '"')


def variants(enum: Declaration) -> list[Variant]:
    """Returns the variants that serde accepts, which must have no fields."""
    found = []
    pattern = r"(?P<name>\w+)(?P<fields> \{[^}]*\})?,\n"
    for member in members(enum.name, enum.body, pattern):
        if "#[serde(skip)]" in member["preamble"]:
            continue
        if member["fields"] or "#[serde" in member["preamble"]:
            raise SourceError(f"cannot describe {enum.name}::{member['name']}")
        name = snake_case(member["name"])
        if 'rename_all = "lowercase"' in enum.attributes:
            name = member["name"].lower()
        if 'rename_all = "kebab-case"' in enum.attributes:
            name = name.replace("_", "-")
        found.append(Variant(name, doc_comment(member)))
    return found


def described_variants(path: str, name: str) -> list[Variant]:
    found = variants(declaration(path, name))
    if missing := [variant.name for variant in found if not variant.description]:
        raise SourceError(f"{path}: these variants of {name} need a doc comment: {', '.join(missing)}")
    return found
