"""Replaces `python3 -m unittest`, and also fails if no test has run.

Python 3.11 reports success if a pattern or a directory has no tests, or if all of them are skipped.
"""

import sys
import unittest


def main() -> None:
    result = unittest.main(module=None, exit=False).result
    if not result.wasSuccessful():
        sys.exit(1)
    if result.testsRun <= len(result.skipped):
        sys.exit("no test has run; check the directory and the pattern")


if __name__ == "__main__":
    main()
