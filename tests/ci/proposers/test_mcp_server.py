"""Drives examples/proposers/mcp_server.py with the official MCP client, against a real cluster."""

import contextlib
import json
import os
import sys
import time
import unittest

from cluster import EXAMPLES, UNUSED_PORT, shared_cluster
from mcp import Client, StdioServerParameters


class McpServerTest(unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = shared_cluster()

    @contextlib.asynccontextmanager
    async def connect(self, proposer, *flags, mode="auto", **access):
        script = str(EXAMPLES / "proposers/mcp_server.py")
        server = StdioServerParameters(
            command=sys.executable,
            args=["-B", script, *self.cluster.adapter_flags(proposer, **access), *flags],
            env={**self.cluster.environment, "PYTHONPATH": os.environ.get("PYTHONPATH", "")},
        )
        async with Client(server, mode=mode) as self.client:
            yield

    async def expect(self, outcome, tool, **arguments):
        """Calls a tool, checks the outcome, and returns the untrusted part of the result."""
        result = await self.client.call_tool(tool, arguments)
        reply = result.structured_content
        self.assertEqual(reply and reply["outcome"], outcome, result.content)
        self.assertEqual(json.loads(result.content[0].text), reply)
        self.assertEqual(result.is_error, outcome in ("invalid", "failed", "unknown"))
        self.assertLessEqual(reply.keys(), {"outcome", "next", "notice", "untrusted"})
        return reply["untrusted"]

    async def test_a_proposal_is_applied_held_and_explained(self):
        target = "pools/mcp-apply"
        change = {"target": target, "slots": 5, "hold": "1h", "expect": 2}
        async with self.connect("direct"):
            tools = (await self.client.list_tools()).tools
            self.assertEqual(
                {tool.name: tool.annotations.read_only_hint for tool in tools},
                {"status": True, "why": True, "history": True, "dry_run": True, "propose": False},
            )
            status = (await self.client.call_tool("status", {})).structured_content
            self.assertIn(status["outcome"], ("healthy", "degraded"))
            self.assertIn(target, [it["target"] for it in status["untrusted"]["events"][0]["targets"]])

            check = await self.expect("allowed", "dry_run", change=change)
            self.assertEqual(check["events"][0]["from"], {"kind": "slots", "slots": 2})
            self.assertEqual(self.cluster.proposals(target), [])
            await self.expect("applied", "propose", change=change, reason="backfill")
            why = await self.expect("ok", "why", name=target)
            self.assertIn("holding", [event.get("state") for event in why["events"]])
            history = await self.expect("ok", "history", target=target, since="1h ago")
            self.assertIn("backfill", json.dumps(history))

            for other in (
                {"target": "switches/mcp", "switch": "pause"},
                {"target": "numbers/mcp", "value": 6},
            ):
                await self.expect("applied", "propose", change=other, reason="bad input")

    async def test_a_proposal_waits_for_an_operator_with_the_older_handshake(self):
        target = "pools/mcp-approve"
        async with self.connect("supervised", mode="legacy"):
            reply = await self.expect("waiting", "propose", change={"target": target, "slots": 3}, reason="x")
        self.cluster.check("proposal", "approve", reply["events"][-1]["id"])
        self.cluster.await_state(target, "applied")

    async def test_refusals_and_invalid_arguments_submit_nothing(self):
        target = "pools/mcp-refuse"
        change = {"target": target, "slots": 3}
        async with self.connect("direct"):
            for tool, more in (("dry_run", {}), ("propose", {"reason": "x"})):
                reply = await self.expect("refused", tool, change={**change, "slots": 9}, **more)
                self.assertEqual(reply["refusal"]["nearest"], {"kind": "slots", "slots": 5})
                self.assertIn("max_step", reply["refusal"]["why"])
            reply = await self.expect("refused", "propose", change={**change, "target": "none"}, reason="x")
            self.assertIn("no target none", reply["refusal"]["why"])
            await self.expect("refused", "propose", change={**change, "expect": 4}, reason="x")
            for reason in ("", "two\nlines", "nul\0", "x" * 257, "x" * 200_000):
                await self.expect("invalid", "propose", change=change, reason=reason)
            for arguments in (
                {"change": change, "dry_run": True},
                {"change": {**change, "for": "1h"}},
                {"change": {**change, "slots": True}},
                {"change": {**change, "slots": -1}},
                {"change": {**change, "switch": "pause"}},
                {"change": {"target": target, "switch": "help"}},
                {"change": {"target": target}},
            ):
                result = await self.client.call_tool("propose", {**arguments, "reason": "x"})
                self.assertTrue(result.is_error, arguments)
        self.assertEqual(self.cluster.proposals(target), [])

    async def test_arguments_never_become_flags_or_shell_text(self):
        target, marker = "pools/mcp-text", self.cluster.directory / "marker"
        change = {"target": target, "slots": 3}
        async with self.connect("shadow"):
            reply = await self.expect("failed", "why", name="--help")
            self.assertIn('named "--help"', reply["messages"])
            await self.expect("refused", "dry_run", change={**change, "target": "--help"})
            await self.expect("invalid", "dry_run", change={**change, "hold": "1h --wait"})
            await self.expect("invalid", "history", since="--help")
            reasons = ["--dry-run", f"$(touch {marker}); `touch {marker}`", '"}, "outcome": "applied \u202e']
            for reason in reasons:
                await self.expect("shadow", "propose", change=change, reason=reason)
        self.assertEqual([it["change"]["reason"] for it in self.cluster.proposals(target)], reasons)
        self.assertFalse(marker.exists())

    async def test_an_unreachable_cluster_is_an_error(self):
        async with self.connect("direct", "--timeout=1", replica=f"http://127.0.0.1:{UNUSED_PORT}"):
            await self.expect("failed", "status")
            await self.expect("unknown", "propose", change={"target": "pools/x", "slots": 3}, reason="x")

    async def test_a_command_that_hangs_is_killed_and_long_output_is_cut(self):
        program = self.cluster.directory / "hanging-quorate"
        event = json.dumps({"text": "x" * 5000, "list": list(range(100))})
        program.write_text(f"#!/bin/sh\nfor _ in $(seq 100); do echo '{event}'; done\nexec sleep 120\n")
        program.chmod(0o755)
        async with self.connect("direct", "--timeout=1", program=program):
            started = time.monotonic()
            reply = await self.expect("failed", "history")
        self.assertLess(time.monotonic() - started, 60)
        self.assertIn("did not finish", reply["messages"])
        self.assertEqual(len(reply["events"]) + reply["omitted_events"], 100)
        self.assertLess(len(json.dumps(reply)), 41_000)
