"""Arranges plots from the HTML report of `flotilla bench` in one picture."""

from __future__ import annotations

import re
from collections.abc import Sequence

from .error import FigureError

# The size of one plot, as in bench/src/plot.rs.
WIDTH, HEIGHT = 560, 320
COLUMNS = 2
STYLE = (
    "text{fill:#66707d}.title{fill:#1c2430;font-size:14px;font-weight:600}.grid{stroke:#d5dae0}"
    "polyline{fill:none;stroke-width:2}.c0{stroke:#1769c0;fill:#1769c0}.c1{stroke:#d1570b;fill:#d1570b}"
)


def arrange(report: str, title: str, legend: Sequence[str]) -> str:
    """The plots whose titles contain `title`, and then the names of their lines."""
    plots = re.findall(r"<svg [^>]*>\n(.*?)</svg>", report, re.DOTALL)
    if not (cells := [plot for plot in plots if title in plot.partition("\n")[0]]):
        raise FigureError(f"the report has no plot of {title!r}")
    cells.append("".join(legend_entry(index, name) for index, name in enumerate(legend)))
    width, height = COLUMNS * WIDTH, -(-len(cells) // COLUMNS) * HEIGHT
    parts = [
        f'<svg viewBox="0 0 {width} {height}" xmlns="http://www.w3.org/2000/svg" font-family="sans-serif" font-size="12">',
        f"<style>{STYLE}</style>",
        f'<rect width="{width}" height="{height}" fill="#fff"/>',
    ]
    for index, cell in enumerate(cells):
        row, column = divmod(index, COLUMNS)
        parts.append(f'<g transform="translate({column * WIDTH} {row * HEIGHT})">\n{cell}</g>')
    return "\n".join([*parts, "</svg>\n"])


def legend_entry(index: int, name: str) -> str:
    y = 80 + 30 * index
    return f'<circle class="c{index}" cx="80" cy="{y}" r="5"/><text x="92" y="{y + 5}" class="title">{name}</text>\n'
