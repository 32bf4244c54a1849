"""Renders commands.md from the program's help."""

import re
import textwrap
from collections import Counter
from collections.abc import Iterator

from help_text import Argument, Command, unwrap
from layout import code, code_list, link, preformatted, prose, table

# A flag is listed once if at least this many commands have it, with the same description.
MIN_COMMANDS_OF_COMMON_FLAG = 20


def link_to(name: str, text: str = "") -> str:
    """Links to a command from another page."""
    return link(text or code(name.removeprefix("quorate ")), name, "commands.md")


def render(root: Command) -> list[str]:
    commands = root.descendants()
    uses = Counter(argument for command in commands for argument in command.all_arguments())
    everywhere = [argument for argument, count in uses.items() if count == len(commands)]
    common = [it for it, count in uses.items() if MIN_COMMANDS_OF_COMMON_FLAG <= count < len(commands)]
    blocks = ["# Commands", "This page has the text of `quorate COMMAND --help` for every command."]
    for heading, group in root.subcommands.items():
        blocks += [f"**{heading}**", command_table(group)]
    blocks += ["## Common flags", "Every command accepts these flags:", argument_table(everywhere)]
    blocks += ["A command accepts these if its section lists them:", argument_table(common)]
    blocks += ["## quorate", *describe(root, everywhere, common)]
    for command in commands:
        level = "##" if command in root.children() else "###"
        blocks += [f"{level} {command.name}", *describe(command, everywhere, common)]
    return blocks


def describe(command: Command, everywhere: list[Argument], common: list[Argument]) -> Iterator[str]:
    yield prose(command.about.removesuffix(".") + ".")
    yield preformatted(command.usage)
    yield command_table(command.subcommands.get("Commands", []))
    for heading, arguments in command.arguments.items():
        own = [argument for argument in arguments if argument not in everywhere + common]
        if own and heading not in ("Arguments", "Options"):
            yield f"{heading}:"
        yield argument_table(own, "argument" if heading == "Arguments" else "flag")
    if shared := [flag_name(argument) for argument in common if argument in command.all_arguments()]:
        yield f"{link('Common flags', 'Common flags')}: {code_list(shared)}."
    for note in command.notes:
        yield from describe_note(note)


def describe_note(note: str) -> Iterator[str]:
    """Keeps the layout of indented lines, and turns the others into paragraphs."""
    for indented, plain in re.findall(r"((?:^ .*\n*)+)|((?:^\S.*\n*)+)", note, re.MULTILINE):
        if indented:
            yield preformatted(textwrap.dedent("\n".join(unwrap(indented.splitlines()))).splitlines())
        else:
            yield prose(" ".join(plain.split()))


def command_table(commands: list[Command]) -> str:
    rows = [[link(code(it.name.removeprefix("quorate ")), it.name), it.about] for it in commands]
    return table(["command", "purpose"], rows)


def argument_table(arguments: list[Argument], title: str = "flag") -> str:
    rows = [
        [code(it.usage), it.description, it.default, it.variable and code(it.variable)] for it in arguments
    ]
    return table([title, "description", "default", "variable"], rows)


def flag_name(argument: Argument) -> str:
    return next(word for word in argument.usage.split() if word.startswith("--"))


def variable_table(root: Command) -> str:
    """Lists each environment variable with the flags that it sets."""
    users: dict[tuple[str, str], list[str]] = {}
    for command in root.descendants():
        for argument in command.all_arguments():
            if argument.variable:
                users.setdefault((argument.variable, flag_name(argument)), []).append(command.name)
    rows = []
    for (variable, flag), names in sorted(users.items()):
        is_common = len(names) >= MIN_COMMANDS_OF_COMMON_FLAG
        where = link("many", "Common flags", "commands.md") if is_common else ", ".join(map(link_to, names))
        rows.append([code(variable), code(flag), where])
    return table(["variable", "flag", "commands"], rows)
