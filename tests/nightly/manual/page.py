"""Runs the command and configuration blocks of one page of the manual, as a reader would.

Commands use the default ports, so only one page can run at a time. A page's test fails unless it runs each
block, names the test that does, or the page has a "Not tested:" paragraph.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import textwrap
import unittest
from collections.abc import Container, Mapping
from dataclasses import dataclass
from pathlib import Path

import rig
from shown_output import missing_lines

FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
# Blocks in these languages are output or figures.
NOT_INPUT = ("text", "mermaid")
UNTESTED_NOTICE = "\nNot tested: "


@dataclass
class Block:
    language: str
    text: str
    # The `text` block that follows with no prose in between.
    shown_output: str = ""
    is_covered: bool = False


def find_blocks(markdown: str) -> list[Block]:
    """Returns the command and configuration blocks of a page."""
    blocks: list[Block] = []
    end_of_input = None
    for fence in FENCE.finditer(markdown):
        language = fence[2]
        text = textwrap.dedent(fence[3])
        if language not in NOT_INPUT:
            blocks.append(Block(language, text))
            end_of_input = fence.end()
        elif end_of_input is not None and not markdown[end_of_input : fence.start()].strip():
            blocks[-1].shown_output = text
    return blocks


def interrupt(process: rig.Process) -> None:
    """Has the effect of Ctrl-C in the process's terminal."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(60)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class PageTest(unittest.TestCase):
    """The test of `docs/PAGE`. A subclass sets `page` and has one test method, which ends with `finish`.

    Each method finds a block by a `fragment` of its text. It takes the first match that is not yet covered.
    `replace` substitutes values that only the reader has, such as a host name or a plan's digest.
    """

    page: str

    def setUp(self) -> None:
        self.markdown = (rig.REPOSITORY / "docs" / self.page).read_text()
        self.blocks = find_blocks(self.markdown)
        self.directory = rig.make_directory("manual")
        self.addCleanup(shutil.rmtree, self.directory)
        programs = self.directory / ".bin"
        programs.mkdir()
        (programs / "quorate").symlink_to(Path(os.environ["QUORATE_PROGRAM"]).resolve())
        (self.directory / "examples").symlink_to(rig.REPOSITORY / "examples")
        self.environment = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(self.directory)}
        self.exports = ""

    def block(self, fragment: str) -> Block:
        """Returns a block, which the caller must pass to the real program."""
        matches = [block for block in self.blocks if fragment in block.text]
        self.assertTrue(matches, f"{self.page} has no block with {fragment!r}")
        block = min(matches, key=lambda match: match.is_covered)
        block.is_covered = True
        return block

    def expect_instead(self, shown: str, actual: str) -> None:
        """Changes the expected output from here on, where the test's setup differs from the page's."""
        self.assertTrue(any(shown in block.shown_output for block in self.blocks), f"no output has {shown!r}")
        for block in self.blocks:
            block.shown_output = block.shown_output.replace(shown, actual)

    def save(self, fragment: str, file: str, before: str = "", after: str = "") -> None:
        """Writes a configuration block to a file, between the text that completes it."""
        (self.directory / file).write_text(before + self.block(fragment).text + after)

    def shell(self, script: str, codes: Container[int] = (0,)) -> str:
        """Runs any commands, checks the exit code, and returns both output streams."""
        result = subprocess.run(
            ["bash", "-eo", "pipefail", "-c", self.exports + script],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
        )
        self.assertIn(result.returncode, codes, f"{script}\n{result.stdout}")
        self.exports += "".join(re.findall(r"^export .*\n", script, re.MULTILINE))
        return result.stdout

    def run_block(
        self, fragment: str, replace: Mapping[str, str] | None = None, codes: Container[int] = (0,)
    ) -> str:
        """Runs a command block once, and checks that it prints the output that the page shows."""
        block = self.block(fragment)
        output = self.shell(self.substitute(block, replace), codes)
        self.assertEqual(missing_lines(block.shown_output, output), [], f"{block.text}\n{output}")
        return output

    def poll_block(
        self, fragment: str, replace: Mapping[str, str] | None = None, codes: Container[int] = (0,)
    ) -> str:
        """Repeats a read-only block until it prints the output that the page shows, then runs it."""
        block = self.block(fragment)
        script = self.substitute(block, replace)
        rig.eventually(lambda: not missing_lines(block.shown_output, self.shell(script, range(256))), 300)
        output = self.shell(script, codes)
        self.assertEqual(missing_lines(block.shown_output, output), [], f"{block.text}\n{output}")
        return output

    def start(self, script: str, log: str) -> rig.Process:
        """Starts commands in a terminal of their own, which is interrupted when the test ends."""
        with open(self.directory / log, "wb") as file:
            process = subprocess.Popen(
                ["bash", "-ec", self.exports + script],
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                process_group=0,
            )
        self.addCleanup(interrupt, process)
        return process

    def start_block(self, fragment: str, log: str, replace: Mapping[str, str] | None = None) -> rig.Process:
        """Starts a block that keeps running, and waits for the output that the page shows."""
        block = self.block(fragment)
        process = self.start(self.substitute(block, replace), log)
        path = self.directory / log
        rig.eventually(lambda: not missing_lines(block.shown_output, path.read_text()), 300)
        self.assertEqual(missing_lines(block.shown_output, path.read_text()), [], path.read_text())
        return process

    def run_by(self, test: str, *fragments: str) -> None:
        """Records that another test, given by its path, reads these blocks from the page and runs them."""
        self.assertIn(self.page, (rig.REPOSITORY / test).read_text(), f"{test} does not read the page")
        for fragment in fragments:
            self.block(fragment)

    def not_tested(self, *fragments: str) -> None:
        """Records that no test runs these blocks, which the page must state."""
        self.assertIn(UNTESTED_NOTICE, self.markdown, f"{self.page} must name the untested blocks")
        for fragment in fragments:
            self.block(fragment)

    def finish(self) -> None:
        self.assertEqual([block.text for block in self.blocks if not block.is_covered], [], "not covered")

    def substitute(self, block: Block, replace: Mapping[str, str] | None) -> str:
        script = block.text
        for shown, actual in (replace or {}).items():
            self.assertIn(shown, script)
            script = script.replace(shown, actual)
        return script
