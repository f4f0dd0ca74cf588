"""Compares flotilla's schedule times with croniter's, for random expressions around DST transitions.

    cargo build -p service-scheduler --example times
    pip install croniter==8.0.0
    python3 tests/clients/cron.py target/debug/examples/times [COUNT] [SEED]

They differ only at DST transitions, in two known ways. Any other difference exits with 1.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
from collections import Counter
from datetime import datetime, timedelta, timezone
from typing import NamedTuple
from zoneinfo import ZoneInfo

from croniter import croniter

# Zones that shift by an hour, by half an hour, at midnight, never, and in the southern hemisphere.
ZONES = (
    "Europe/Oslo",
    "Europe/London",
    "America/New_York",
    "America/Sao_Paulo",
    "America/Santiago",
    "Australia/Lord_Howe",
    "Asia/Kolkata",
    "Asia/Beirut",
    "Africa/Casablanca",
    "Pacific/Auckland",
)
TIMES = 24
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")

# The accepted differences and their reasons.
TWICE = "a time of day that comes twice: flotilla runs what has fixed times once, croniter twice"
GAP = "a time that is left out: flotilla makes up for what has fixed times, croniter also for what has steps"


class Case(NamedTuple):
    expression: str
    zone: str
    after: datetime


def field(rng: random.Random, low: int, high: int, names: tuple[str, ...] = ()) -> str:
    """A field of an expression: everything, a value, a list, a range, or a step in one."""

    def value(number: int) -> str:
        return names[number - low] if names and rng.random() < 0.3 else str(number)

    first, last = sorted(rng.sample(range(low, high + 1), 2))
    step = rng.randint(2, max(2, (high - low) // 2))
    kinds = {
        "*": 5,
        value(first): 4,
        f"{value(first)},{value(last)}": 2,
        f"{value(first)}-{value(last)}": 2,
        f"*/{step}": 2,
        f"{first}-{last}/{step}": 1,
    }
    return rng.choices(list(kinds), list(kinds.values()))[0]


def changes(zone: ZoneInfo, year: int) -> list[datetime]:
    """The zone's DST transitions in that year."""
    hours = (datetime(year, 1, 1, tzinfo=timezone.utc) + timedelta(hours=hour) for hour in range(366 * 24))
    offsets = [(hour, hour.astimezone(zone).utcoffset()) for hour in hours]
    return [hour for (_, before), (hour, after) in zip(offsets, offsets[1:]) if before != after]


def draw(rng: random.Random, known: dict[str, list[datetime]]) -> Case:
    hours = field(rng, 0, 4) if rng.random() < 0.7 else field(rng, 0, 23)
    fields = [field(rng, 0, 59), hours, "*", "*", "*"]
    if rng.random() < 0.4:
        fields[2] = field(rng, 1, 31)
    if rng.random() < 0.3:
        fields[3] = field(rng, 1, 12, MONTHS)
    if rng.random() < 0.4:
        fields[4] = field(rng, 0, 6, DAYS)
    zone = rng.choice(ZONES)
    around = known[zone] or [datetime(2027, 3, 28, 1, tzinfo=timezone.utc)]
    after = rng.choice(around) - timedelta(minutes=rng.randint(0, 1500))
    return Case(" ".join(fields), zone, after)


def theirs(case: Case) -> list[int]:
    times = croniter(case.expression, case.after.astimezone(ZoneInfo(case.zone)))
    return [round(times.get_next(float)) for _ in range(TIMES)]


def ours(program: str, cases: list[Case]) -> list[list[int]]:
    requests = "".join(
        json.dumps(
            {
                "when": {"cron": case.expression, "zone": case.zone},
                "after_ms": round(case.after.timestamp() * 1000),
                "count": TIMES,
            }
        )
        + "\n"
        for case in cases
    )
    completed = subprocess.run([program], input=requests, capture_output=True, text=True, check=True)
    replies = [json.loads(line) for line in completed.stdout.splitlines()]
    return [[time // 1000 for time in times] if isinstance(times, list) else [] for times in replies]


def why(case: Case, time: int, is_ours: bool) -> str | None:
    """The known reason why only one side has this time, or None."""
    zone = ZoneInfo(case.zone)
    moment = datetime.fromtimestamp(time, zone)
    has_steps = any(sign in part for part in case.expression.split()[:2] for sign in "*/")
    if not is_ours and moment.fold == 1 and not has_steps:
        return TWICE
    before = datetime.fromtimestamp(time - 1, zone)
    has_gap = (moment.utcoffset() or timedelta()) > (before.utcoffset() or timedelta())
    return GAP if not is_ours and has_gap and has_steps else None


def main() -> int:
    program, *rest = sys.argv[1:]
    count, seed = int(rest[0]) if rest else 10_000, int(rest[1]) if len(rest) > 1 else 25
    rng = random.Random(seed)
    known = {zone: [change for year in (2026, 2027) for change in changes(ZoneInfo(zone), year)] for zone in ZONES}
    cases = [draw(rng, known) for _ in range(count)]
    reasons: Counter[str] = Counter()
    wrong = same = 0
    for case, own in zip(cases, ours(program, cases)):
        other = theirs(case)
        # If one side has more times, the lists end at different times.
        end = min(own[-1:] + other[-1:], default=0)
        only = [(time, time in own) for time in sorted(set(own) ^ set(other)) if time <= end]
        same += not only
        for time, is_ours in only:
            reason = why(case, time, is_ours)
            if reason:
                reasons[reason] += 1
            else:
                wrong += 1
                side = "flotilla" if is_ours else "croniter"
                print(f"{case.expression!r} in {case.zone} after {case.after:%F %R}Z: only {side} has "
                      f"{datetime.fromtimestamp(time, ZoneInfo(case.zone)).isoformat()}")
    print(f"{count} expressions with {TIMES} times each, seed {seed}: {same} alike")
    for reason, times in reasons.items():
        print(f"  {times} times differ by {reason}")
    print(f"  {wrong} times differ without a reason")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
