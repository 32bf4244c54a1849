"""Compares the output that a page of the manual shows with what the program printed.

Every word and number must be equal, except for the values in `VARYING`. If a page fails because a number
differs, correct the page. Add a pattern only for a value that differs between two correct runs.
"""

import re

# Each pattern matches only the varying value, so the numbers around it are still compared.
VARYING = {
    "run link": r"https?://\S+/dags/\w+/runs/\S+",
    # The console listens on a free port, behind a random token. The manual's other ports are defaults.
    "console link": r"http://127\.0\.0\.1:\d+/[0-9a-f]{32}/",
    "date": r"\b\d{4}-\d\d-\d\d\b",
    "time": r"\b\d\d:\d\d:\d\d(\.\d+)?",
    "age": r"\b\d+ (s|min|h|days)(?= ago\b)",
    "digest": r"\b[0-9a-f]{8}\.\.|\b[0-9a-f]{12,}\b|(?<=key )[0-9a-f]{8}\b",
    "fingerprint": r"(?<=fingerprint:)( [0-9a-f]{4})+",
    # These depend on how long the cluster has run.
    "height": r"(?<=\bplan )\d+|(?<=\bhead )\d+|(?<=\bcycle )\d+",
    "streak": r"\b[1-9]\d*(?= failures in a row)",
    # The standing of an absent replica falls with each window. A full standing of 100 is compared.
    "standing": r"(?<=standing of )\d\d\b|\b\d\d(?= absent\b)",
    # Whichever replicas respond first. The ranges start at what four replicas need: f+1, or a quorum.
    "signers": r"(?<=certified by )r\d(, r\d){2,3}",
    "f+1": r"(?<=confirmed by )[234](?= of [34] replicas)|(?<=receipt sent to )[234]\b",
    "quorum": r"(?<=\(signed by )[34](?= replicas)",
}
# Operators are listed in the order of their keys, which are random.
OPERATOR = r"operator-\d( \(owner-\d\))?"
OPERATOR_LIST = re.compile(f"{OPERATOR}(, {OPERATOR})+")


def mask_varying(line: str) -> str:
    """Replaces each varying value with its name, and ignores the width of columns."""
    masked = " ".join(line.split())
    for name, pattern in VARYING.items():
        masked = re.sub(pattern, f"<{name}>", masked)
    return OPERATOR_LIST.sub(lambda listed: ", ".join(sorted(listed[0].split(", "))), masked)


def missing_lines(shown: str, output: str) -> list[str]:
    """Returns the lines of `shown` that `output` lacks. A line of three dots stands for omitted lines."""
    printed = {mask_varying(line) for line in output.splitlines()}
    lines = (line for line in shown.splitlines() if line.strip() not in ("", "..."))
    return [line for line in lines if mask_varying(line) not in printed]
