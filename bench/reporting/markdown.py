"""Figures and tables as the page writes them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median as median_of

from .error import FigureError
from .records import Records

MIB = 1 << 20

Figures = Sequence[float]


def number(value: float) -> str:
    """Counts are exact. Other figures have three digits, and all digits before the point."""
    if isinstance(value, int) or value == 0 or abs(value) >= 99.95:
        return f"{value:,.0f}"
    return f"{value:.{1 if abs(value) >= 9.995 else 2 if abs(value) >= 0.0995 else 3}f}"


def median(values: Figures, unit: str = "") -> str:
    return number(median_of(values)) + unit


def spread(values: Figures, unit: str = "") -> str:
    """The median, with the range if there are several figures."""
    low, high = min(values), max(values)
    between = "–" if low >= 0 else " to "
    return median(values, unit) + (f" ({number(low)}{between}{number(high)})" if len(values) > 1 else "")


def extent(values: Figures, unit: str = "") -> str:
    return " to ".join(dict.fromkeys([number(min(values)), number(max(values))])) + unit


def ratio(ours: Figures, theirs: Figures) -> str:
    """Within each round. A round whose divisor is zero has no ratio."""
    if len(ours) != len(theirs):
        raise FigureError(f"cannot pair {len(ours)} rounds with {len(theirs)}")
    ratios = [one / other for one, other in zip(ours, theirs, strict=True) if other]
    return spread(ratios) if ratios else "none"


def mebibytes(values: Figures) -> list[float]:
    return [value / MIB for value in values]


def sides(records: Records, field: str) -> tuple[Figures, Figures]:
    """The figures of flotilla, and of the one other server."""
    theirs = Records((each for each in records.records if each.get("server") != "flotilla"), records.selection)
    return records.where(server="flotilla").values(field), theirs.values(field)


def compared(records: Records, field: str, unit: str = "") -> list[str]:
    """Three cells: flotilla's median, the other server's, and their ratio."""
    ours, theirs = sides(records, field)
    return [median(ours, unit), median(theirs, unit), ratio(ours, theirs)]


def both(records: Records, field: str) -> str:
    """One cell with both medians."""
    return ", ".join(map(median, sides(records, field)))


def table(header: str, rows: Iterable[Sequence[str]]) -> str:
    """The header's cells are separated by " | "."""
    names, lines = header.split(" | "), []
    for cells in (names, *rows):
        if len(cells) != len(names):
            raise FigureError(f"the row {cells} does not fit the header {names}")
        lines.append("|" + "".join(f" {cell} |" if cell else " |" for cell in cells))
    return "\n".join([lines[0], "|---" * len(names) + "|", *lines[1:]])


def paragraphs(*parts: str) -> str:
    return "\n\n".join(parts)
