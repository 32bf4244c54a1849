#!/usr/bin/env python3
"""Writes one day of synthetic job arrivals to standard output, one job per row.

    examples/traces/days.py wave 2 > wave.csv
    quorate backtest --policy examples/policies/scaling.toml --plant queue --arrivals wave.csv --job-time ms=1

The seed selects the size and timing of the load as well as the individual jobs.
"""

import math
import sys
from collections.abc import Callable
from random import Random

DAY = 86_400
# The mean job duration in seconds, and the number of workers that the load keeps busy in each second.
Load = tuple[float, list[float]]


def daily_wave(random: Random, low: float, high: float) -> list[float]:
    """Returns a load that starts near its low point and peaks once."""
    phase = random.uniform(-0.4, 0.4)
    return [low + (high - low) * (1 - math.cos(math.tau * second / DAY + phase)) / 2 for second in range(DAY)]


def wave(random: Random) -> Load:
    """A large pool that follows the day."""
    return random.uniform(8, 14), daily_wave(random, random.uniform(3, 8), random.uniform(40, 70))


def small(random: Random) -> Load:
    """A small pool that follows the day."""
    return random.uniform(2, 6), daily_wave(random, random.uniform(0.2, 1), random.uniform(4, 9))


def cron(random: Random) -> Load:
    """A steady load, with a batch every quarter of an hour and a larger one every hour."""
    load = daily_wave(random, 1, random.uniform(3, 8))
    batch = random.uniform(300, 600)
    for start in range(900, DAY, 900):
        work = batch * random.uniform(0.7, 1.3) * (3 if start % 3600 == 0 else 1)
        for second in range(start, start + 10):
            load[second] += work / 10
    return random.uniform(4, 10), load


def long(random: Random) -> Load:
    """Jobs that run much longer than they may wait."""
    return random.uniform(600, 1800), daily_wave(random, random.uniform(3, 6), random.uniform(15, 30))


def bursty(random: Random) -> Load:
    """Bursts of random height and length, with little work between them."""
    load: list[float] = []
    while len(load) < DAY:
        load += [0.5] * int(random.expovariate(1 / 120))
        load += [8 * random.lognormvariate(0, 0.5)] * int(random.uniform(20, 120))
    return random.uniform(2, 4), [
        burst * day for burst, day in zip(load, daily_wave(random, 0.4, 1.6), strict=False)
    ]


def walk(random: Random) -> Load:
    """A load that drifts by a quarter within minutes, on top of the daily wave."""
    load, drift = daily_wave(random, 5, random.uniform(20, 40)), 0.0
    for second in range(DAY):
        drift += random.gauss(0, 0.25 * math.sqrt(2 / 600)) - drift / 600
        load[second] *= math.exp(drift)
    return random.uniform(5, 10), load


def steps(random: Random) -> Load:
    """A load that moves to a new level within a few minutes, about once an hour."""
    load = [5.0]
    while len(load) < DAY:
        before, level, ramp = load[-1], random.uniform(3, 35), random.randrange(1, 300)
        load += [
            before + (level - before) * min(1, second / ramp)
            for second in range(random.randrange(1200, 6000))
        ]
    return random.uniform(5, 10), load[:DAY]


KINDS: dict[str, Callable[[Random], Load]] = {
    kind.__name__: kind for kind in (wave, small, cron, long, bursty, walk, steps)
}


def main() -> None:
    if len(sys.argv) != 3 or sys.argv[1] not in KINDS:
        sys.exit(f"usage: days.py {'|'.join(KINDS)} SEED")
    random = Random(f"{sys.argv[1]} {sys.argv[2]}")
    duration, load = KINDS[sys.argv[1]](random)
    print("timestamp,ms")
    for second, workers in enumerate(load):
        offset = random.expovariate(workers / duration)
        while offset < 1:
            print(
                f"{second + offset:.3f},{max(1, round(1000 * duration * random.lognormvariate(-0.245, 0.7)))}"
            )
            offset += random.expovariate(workers / duration)


if __name__ == "__main__":
    main()
