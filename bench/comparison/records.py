"""Machine-readable results. If BENCH_RECORDS names a file, a script appends one JSON object per line to it.

A record holds what was measured in one round, beside the fields that tell it from others, such as `server`.
"""

from __future__ import annotations

import json
import os

# Not FLOTILLA_*, which the nodes would take for a setting.
VARIABLE = "BENCH_RECORDS"


def emit(**fields: object) -> None:
    if path := os.environ.get(VARIABLE):
        with open(path, "a") as file:
            print(json.dumps(fields), file=file)


def exit_code(is_target_met: bool) -> int:
    """For a script that has measured everything. The record tells a missed target from a crash, which also gives 1."""
    emit(is_target_met=is_target_met)
    return int(not is_target_met)
