"""Runs the `quorate` command with a proposer's key. Both adapters use this module.

Values from a model or an alert never become flags: each is passed as `--name=value` or after `--`, and no
shell is involved. The command itself validates them.
"""

import argparse
import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

DONE, FAILED, USAGE_ERROR, DEGRADED, REFUSED = range(5)
MAX_VALUE_CHARACTERS = 1024
# The command prints a proposal's state after its own timeout, so it gets this long before it is killed.
GRACE_SECONDS = 5

Event = dict[str, Any]
# An option's value. `True` gives a flag without a value, and `None` omits the option.
Options = Mapping[str, str | int | None]


@dataclass(frozen=True)
class Result:
    """The output of one command."""

    # `FAILED` also if the command was killed or could not start.
    exit_code: int
    events: list[Event]
    stderr: str

    def last_event(self, kind: str) -> Event | None:
        return next((event for event in reversed(self.events) if event.get("event") == kind), None)

    def refusal(self) -> Event | None:
        """Returns the limit that refused a proposal, with `why` and possibly `nearest` and `retry_ms`."""
        refusal: Event | None = (self.last_event("proposal_check") or {}).get("refusal")
        return refusal


@dataclass(frozen=True)
class Quorate:
    """The command, and the cluster and key that it uses."""

    program: str
    key: Path
    root: Path
    replicas: list[str]
    timeout: int

    def run(self, command: list[str], options: Options, name: str | None = None) -> Result:
        """Runs `quorate COMMAND OPTIONS -- NAME` for at most the timeout plus `GRACE_SECONDS`."""
        given = [
            f"--{key}" if value is True else f"--{key}={value}"
            for key, value in options.items()
            if value is not None
        ]
        given += [] if name is None else ["--", name]
        if not all(len(text) <= MAX_VALUE_CHARACTERS and is_argument(text) for text in given):
            return Result(USAGE_ERROR, [], "a value is too long, has a NUL, or is not valid Unicode")
        access = [f"--operator-key={self.key}", f"--root={self.root}"]
        access += [f"--replica={url}" for url in self.replicas]
        try:
            process = subprocess.run(
                [self.program, *command, "--output=jsonl", *access, *given],
                # An MCP server's standard input carries the protocol, so the command must not read it.
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=self.timeout + GRACE_SECONDS,
            )
        except subprocess.TimeoutExpired as expired:
            message = f"quorate did not finish within {expired.timeout:.0f} s"
            return Result(FAILED, parse_events(expired.stdout or b""), message)
        except OSError as error:
            return Result(FAILED, [], f"cannot run {self.program}: {error.strerror}")
        stderr = process.stderr.decode(errors="replace").strip()
        return Result(process.returncode, parse_events(process.stdout), stderr)

    def propose(self, target: str, options: Options) -> Result:
        return self.run(["propose"], {**options, "timeout": self.timeout}, target)


def is_argument(text: str) -> bool:
    return not any(character == "\0" or "\ud800" <= character <= "\udfff" for character in text)


def parse_events(stdout: bytes) -> list[Event]:
    events = []
    for line in stdout.splitlines():
        try:
            event = json.loads(line)
        except ValueError:
            # A killed command can leave half a line.
            continue
        if isinstance(event, dict):
            events.append(event)
    return events


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags that `from_arguments` reads."""
    # The key is required, because the command would otherwise sign with the operator key of a profile.
    parser.add_argument("--key", type=Path, required=True, help="the proposer's secret key file")
    parser.add_argument("--root", type=Path, required=True, help="the cluster's root")
    parser.add_argument(
        "--replica",
        action="append",
        default=[],
        metavar="URL",
        help="a replica's address; repeat for each replica (default: those in the root)",
    )
    parser.add_argument("--quorate", default="quorate", metavar="PROGRAM", help="default: %(default)s")
    parser.add_argument(
        "--timeout",
        type=int,
        default=30,
        metavar="SECONDS",
        help="how long one command may wait, 1 to 300 (default: %(default)s)",
    )


def from_arguments(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> Quorate:
    """Checks the flags, and exits with a usage error if one is invalid."""
    program = shutil.which(arguments.quorate)
    if program is None:
        parser.error(f"cannot find the program {arguments.quorate}; pass its path with --quorate")
    for path in (arguments.key, arguments.root):
        if not os.access(path, os.R_OK):
            parser.error(f"cannot read {path}")
    if not 1 <= arguments.timeout <= 300:
        parser.error("--timeout must be between 1 and 300 seconds")
    return Quorate(program, arguments.key, arguments.root, arguments.replica, arguments.timeout)
