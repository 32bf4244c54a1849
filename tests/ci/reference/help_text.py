"""Parses the `--help` of every visible command."""

import re
import subprocess
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

from layout import SourceError

# The program wraps its help at this width when it does not write to a terminal.
WIDTH = 100
# A flag or a positional argument. Its description follows with a deeper indent.
ARGUMENT = re.compile(r"(?:  -\w, --|      --|  [<\[])\S.*")
DESCRIPTION_INDENT = " " * 10
# A profile makes some flags optional, so the program must find none, not even in this machine's deployment.
ENVIRONMENT = {"QUORATE_DIR": "/nonexistent"}


@dataclass(frozen=True)
class Argument:
    usage: str
    description: str
    default: str
    variable: str


@dataclass
class Command:
    name: str
    about: str
    usage: list[str]
    # By the headings under which the help lists them.
    subcommands: dict[str, list["Command"]] = field(default_factory=dict)
    arguments: dict[str, list[Argument]] = field(default_factory=dict)
    # The paragraphs after the flags, such as examples and exit codes.
    notes: list[str] = field(default_factory=list)

    def children(self) -> list["Command"]:
        return [command for group in self.subcommands.values() for command in group]

    def descendants(self) -> list["Command"]:
        return [command for child in self.children() for command in [child, *child.descendants()]]

    def all_arguments(self) -> list[Argument]:
        return [argument for group in self.arguments.values() for argument in group]


def read_command(program: Path, words: tuple[str, ...] = ()) -> Command:
    name = " ".join(["quorate", *words])
    arguments = [*words, "--help"] if words else ["help", "--all"]
    # The help is wrapped to the width of any terminal that it finds.
    result = subprocess.run(
        [program, *arguments], env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, check=True
    )
    parts = re.fullmatch(r"(.+?)\n\nUsage: (.+?)\n\n(.+)", result.stdout.decode(), re.DOTALL)
    if not parts:
        raise SourceError(f"the help of `{name}` has no description or no usage")
    command = Command(name, " ".join(parts[1].split()), [line.strip() for line in parts[2].splitlines()])
    # A section starts with an unindented line after an empty one.
    for section in re.split(r"\n\n+(?=\S)", parts[3].rstrip()):
        first, _, body = section.partition("\n")
        heading = first.removesuffix(":")
        if first.endswith(":") and ARGUMENT.match(body):
            command.arguments[heading] = parse_arguments(name, body)
        elif first == "Commands:" or not (words or command.arguments):
            names = [it for it in re.findall(r"^  (\S+)", body, re.MULTILINE) if it != "help"]
            command.subcommands[heading] = [read_command(program, (*words, it)) for it in names]
        else:
            command.notes.append(section)
    if "Options" not in command.arguments or (parts[2].endswith(" <COMMAND>") and not command.subcommands):
        raise SourceError(f"cannot find the flags or subcommands in the help of `{name}`")
    return command


def parse_arguments(command: str, body: str) -> list[Argument]:
    entries: list[tuple[str, list[str]]] = []
    for line in body.splitlines():
        if ARGUMENT.fullmatch(line):
            entries.append((line.strip(), []))
        elif line.startswith(DESCRIPTION_INDENT) or not line:
            entries[-1][1].append(line)
        else:
            raise SourceError(f"cannot parse the help of `{command}` at {line!r}")
    return [parse_argument(command, usage, textwrap.dedent("\n".join(lines))) for usage, lines in entries]


def parse_argument(command: str, usage: str, text: str) -> Argument:
    text = re.sub(r"^- ([\w-]+)(?:: +(.*(?:\n .*)*))?$", describe_value, text, flags=re.MULTILINE)
    paragraphs = [" ".join(paragraph.split()) for paragraph in text.split("\n\n")]
    note = re.compile(r" ?\[(default|env): ([^\]]*)\]")
    notes = dict(note.findall(" ".join(paragraphs)))
    sentences = [kept.rstrip(".,") + "." for it in paragraphs if (kept := note.sub("", it).strip())]
    if not sentences or sentences[0].startswith(("[", "Possible values:")):
        raise SourceError(f"`{command} {usage}` has no description")
    description = re.sub(r"\[possible values: ([^\]]*)\]", r"Possible values: \1", " ".join(sentences))
    return Argument(usage, description, notes.get("default", ""), notes.get("env", "").partition("=")[0])


def describe_value(value: re.Match[str]) -> str:
    return f"`{value[1]}` ({value[2]})," if value[2] else f"`{value[1]}`,"


def unwrap(lines: list[str]) -> list[str]:
    """Joins the lines of an example that were split only because of the width."""
    joined: list[str] = []
    for previous, line in zip(["", *lines], lines, strict=False):
        word = line.split()[0] if line.strip() else ""
        has_same_indent = len(previous) - len(previous.lstrip()) == len(line) - len(line.lstrip())
        is_split = has_same_indent and len(f"{previous} {word}") > WIDTH and not previous.endswith("\\")
        if is_split and word != "quorate":
            joined[-1] += " " + line.strip()
        else:
            joined.append(line)
    return joined
