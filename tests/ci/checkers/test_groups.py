"""Checks that `just --list` shows what protects a commit."""

import re
import unittest

from rig import REPOSITORY

# A recipe's name, after its attribute if it has one. Names that start with `_` are private.
RECIPE = re.compile(r"^(?:\[(.*)\]\n)?([a-z][\w-]*)(?: [^:\n]*)?:(?!=)", re.MULTILINE)
CI_STEPS = re.compile(r"^(?:niceness=\d+ )?run(?:_beside)? (.*)", re.MULTILINE)


class Groups(unittest.TestCase):
    def setUp(self) -> None:
        self.recipes = RECIPE.findall((REPOSITORY / "justfile").read_text())

    def test_every_public_recipe_has_a_group(self) -> None:
        self.assertEqual([name for attribute, name in self.recipes if not attribute], [])

    def test_the_ci_group_has_exactly_the_steps_of_ci(self) -> None:
        steps = " ".join(CI_STEPS.findall((REPOSITORY / "scripts/test").read_text())).split()
        group = [name for attribute, name in self.recipes if attribute == 'group("ci")']
        self.assertTrue(steps)
        self.assertCountEqual(group, steps)
