"""Draws a result as SVG: for each case the ratio to each contestant with its quartiles, and the goal. Pure."""

from html import escape

from benchmarks.results import CaseResult, Result

WIDTH, LEFT, RIGHT, ROW, TOP = 900, 250, 120, 22, 64
COLOURS = {
    "zlayer": "#c2185b",
    "nginx": "#009639",
    "nginx-1.26": "#6fc98f",
    "haproxy": "#2a6db0",
    "haproxy-3.0": "#7fb2e5",
    "caddy": "#b0762a",
    "h2o": "#3aa6c9",
    "ctr": "#575fb3",
    "podman": "#892ca0",
    "compose": "#1d63ed",
    "swarm": "#00a3a3",
    "earlier": "#777",
}
STEPS = (0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 25.0)  # distances between the marks of the axis


def chart_of(result: Result) -> str:
    """Return the chart as SVG."""
    rows = [(case, name) for case in result.cases for name in case.ratio]
    goals = [goal for case in result.cases for goal in case.must.values()]
    reach = max([1.0, *goals, *(case.ratio_q3[name] for case, name in rows)])
    step = next((one for one in STEPS if reach / one <= 12), STEPS[-1])
    scale = (WIDTH - LEFT - RIGHT) / (reach * 1.05)
    height = TOP + ROW * len(rows) + 16
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{height}" fill="#fff"/>',
        text(12, 22, f"{result.benchmark}: cost of the peer divided by zlayer's; further right is better", 15),
        text(12, 40, f"{result.commit[:12]}, {result.rounds} rounds, median and quartiles; red: the must", 11, "#555"),
        *_axis(step, reach, scale, height),
    ]
    for index, (case, name) in enumerate(rows):
        parts += _bar(case, name, TOP + ROW * index, scale)
    return "\n".join([*parts, "</svg>\n"])


def _axis(step: float, reach: float, scale: float, height: int) -> list[str]:
    marks = [step * index for index in range(int(reach / step) + 1)]
    parts = []
    for mark in marks:
        x, colour = LEFT + mark * scale, "#888" if mark == 1 else "#ddd"
        parts.append(f'<line x1="{x:.1f}" y1="{TOP - 6}" x2="{x:.1f}" y2="{height - 10}" stroke="{colour}"/>')
        parts.append(text(x - 8, TOP - 10, f"{mark:g}", 11, "#555"))
    return parts


def _bar(case: CaseResult, name: str, y: int, scale: float) -> list[str]:
    median, q1, q3 = case.ratio[name], case.ratio_q1[name], case.ratio_q3[name]
    middle = y + ROW / 2
    first = name == next(iter(case.ratio))
    parts = [
        text(12, middle + 4, case.case, 13) if first else "",
        text(150, middle + 4, name, 12, "#333"),
        f'<rect x="{LEFT}" y="{y + 4}" width="{median * scale:.1f}" height="{ROW - 8}"'
        f' fill="{COLOURS.get(name, "#777")}" fill-opacity="0.75"/>',
        f'<line x1="{LEFT + q1 * scale:.1f}" y1="{middle}" x2="{LEFT + q3 * scale:.1f}" y2="{middle}"'
        ' stroke="#000" stroke-width="2"/>',
        text(LEFT + max(q3, case.must.get(name, 0)) * scale + 6, middle + 4, f"{median:.2f}", 12),
    ]
    if case.must.get(name):
        x = LEFT + case.must[name] * scale
        parts.append(
            f'<line x1="{x:.1f}" y1="{y + 1}" x2="{x:.1f}" y2="{y + ROW - 1}" stroke="#c00" stroke-width="2"/>'
        )
    return [part for part in parts if part]


def text(x: float, y: float, said: str, size: int, colour: str = "#000") -> str:
    """Return a line of text as SVG."""
    return f'<text x="{x:.1f}" y="{y:.1f}" font-size="{size}" fill="{colour}">{escape(said)}</text>'
