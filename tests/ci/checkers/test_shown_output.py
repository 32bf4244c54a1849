"""Checks which differences between the manual and the real output fail a page's test."""

import unittest

from shown_output import missing_lines

# The line in the manual, and a line that must not pass for it.
DIFFERENT = [
    ("3 of 4 replicas", "0 of 4 replicas"),
    ("3 of 4 replicas", "4 of 4 replicas"),
    ("confirmed by 3 of 4 replicas", "confirmed by 0 of 4 replicas"),
    ("confirmed by 2 of 4 replicas", "confirmed by 1 of 4 replicas"),
    ("confirmed by 3 of 4 replicas", "confirmed by 3 of 7 replicas"),
    ("hold (signed by 3 replicas at 07:03:11 UTC)", "hold (signed by 2 replicas at 07:03:11 UTC)"),
    ("certified by r0, r1, r3", "certified by r0, r1"),
    ("no votes from r3", "no votes from r0"),
    ("has a standing of 88", "has a standing of 100"),
    ("applied plan 4: 2 slots -> 4 slots", "applied plan 4: 2 slots -> 8 slots"),
    ("at least 20 for 30 s", "at least 20 for 60 s"),
    ("0 failures, 2 warnings", "1 failures, 2 warnings"),
    ("96 failures in a row", "0 failures in a row"),
    ("epoch 2 has started", "epoch 1 has started"),
    ("post to http://127.0.0.1:4318", "post to http://127.0.0.1:4317"),
    ("signed by operator-1, operator-2", "signed by operator-1, operator-3"),
]

# The line in the manual, and the same line from another correct run.
EQUAL = [
    ("as of 2027-01-01 07:02:56.120 UTC", "as of 2031-12-24 23:59:01.007 UTC"),
    ("since 2027-01-04 02:14:09 UTC (47 min ago)", "since 2027-01-05 16:00:00 UTC (8 s ago)"),
    ("verified plan 4 under head 6", "verified plan 11 under head 130"),
    ("these policies (02cda8c2..)", "these policies (12345678..)"),
    ("proposal 7c1791194da4 by operator-0", "proposal abcdefabcdef by operator-0"),
    ("fingerprint: 3644 098f e7a3", "fingerprint: beef 0001 2ca0"),
    ("confirmed by 2 of 4 replicas", "confirmed by 4 of 4 replicas"),
    ("certified by r0, r1, r3", "certified by r1, r2, r3"),
    ("r3    owner-3  88   absent", "r3 owner-3 93 absent"),
    ("signed by operator-1, operator-2", "signed by operator-2, operator-1"),
    (f"http://127.0.0.1:33671/{'f4' * 16}/", f"http://127.0.0.1:40001/{'0a' * 16}/"),
    (
        "https://airflow.example/dags/orders/runs/scheduled__2027-01-04T02%3A00%3A00%2B00%3A00",
        "http://127.0.0.1:25000/dags/orders/runs/scheduled__2027-03-09T02%3A00%3A00%2B00%3A00",
    ),
]


class ShownOutput(unittest.TestCase):
    def test_a_line_with_another_number_is_missing(self) -> None:
        for shown, printed in DIFFERENT:
            with self.subTest(printed):
                self.assertEqual(missing_lines(shown, printed), [shown])

    def test_values_that_vary_between_runs_are_ignored(self) -> None:
        for shown, printed in EQUAL:
            with self.subTest(printed):
                self.assertEqual(missing_lines(shown, printed), [])

    def test_three_dots_stand_for_omitted_lines(self) -> None:
        self.assertEqual(missing_lines("first\n...\nlast\n", "first\nsecond\nlast\n"), [])
