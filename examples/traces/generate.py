#!/usr/bin/env python3
"""Writes bursts.csv and steady.csv next to this script: one hour of synthetic requests each.

Only integer arithmetic is used, so every machine writes the same bytes.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

ROW_SECONDS = 10


def random_numbers(state: int) -> Iterator[int]:
    """Yields the high bits of Knuth's MMIX linear congruential generator."""
    while True:
        state = (state * 6364136223846793005 + 1442695040888963407) % 2**64
        yield state >> 33


def bursts(second: int) -> int:
    """Returns the mean requests per row: a one-minute burst every three minutes."""
    return (50, 90, 40, 110, 70)[second // 180 % 5] if second % 180 >= 120 else 4


def steady(second: int) -> int:
    """Returns the mean requests per row: a slow rise and fall around 55."""
    return 60 - abs(second - 1800) // 180


def write(name: str, load: Callable[[int], int], tokens_in: int, tokens_out: int) -> None:
    """Writes a trace in which every value varies by up to 25% around its mean."""
    numbers = random_numbers(1)
    lines = ["timestamp,count,ContextTokens,GeneratedTokens"]
    for second in range(0, 3600, ROW_SECONDS):
        means = (load(second), tokens_in, tokens_out)
        cells = ",".join(str(mean * (75 + next(numbers) % 51) // 100) for mean in means)
        lines.append(f"2026-01-01 00:{second // 60:02}:{second % 60:02},{cells}")
    Path(__file__).with_name(name).write_text("\n".join(lines) + "\n", encoding="ascii")


if __name__ == "__main__":
    write("bursts.csv", bursts, tokens_in=2000, tokens_out=30)
    write("steady.csv", steady, tokens_in=1200, tokens_out=200)
