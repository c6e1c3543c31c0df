"""The README's chart: Quorate's rates divided by those of its peers, as bars on a logarithmic scale.

It has its own background, so it is also legible on a page whose theme differs from the browser's.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from html import escape

WIDTH, MARGIN, HEAD = 840, 16, 48
PEERS_END, BARS_START, BARS_END = 470, 530, 780  # the ratios are written beyond the bars
LINE, PADDING = 18, 5
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .soft { fill: #59636e } .bold { font-weight: 600 } .end { text-anchor: end }
.rule { stroke: #d1d9e0 } .axis { stroke: #59636e } .better { fill: #0969da } .worse { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .page { fill: #0d1117 } .soft { fill: #9198a1 }
  .rule { stroke: #3d444d } .axis { stroke: #9198a1 } .better { fill: #4493f8 } .worse { fill: #f0883e }
}
"""
TITLE = "Quorate's rate divided by each peer's"


@dataclass(frozen=True, slots=True)
class Group:
    """One figure of Quorate, and the label and the ratio of each peer."""

    title: str
    detail: str
    ratios: Sequence[tuple[str, float]]


def svg(groups: Sequence[Group]) -> str:
    powers = [-1.0, 2.0, *(math.log2(ratio) for group in groups for _, ratio in group.ratios)]
    doubling = (BARS_END - BARS_START) / (max(powers) - min(powers))
    axis, top = BARS_START - min(powers) * doubling, HEAD
    parts = [
        _text(MARGIN, 19, TITLE, "bold"),
        _text(MARGIN, 36, "on a logarithmic scale", "soft"),
        _text(PEERS_END, 36, "peer", "soft end"),
        _text(axis - 8, 36, "← slower", "worse end"),
        _text(axis + 8, 36, "Quorate is faster →", "better"),
    ]
    for group in groups:
        height = LINE * max(2, len(group.ratios)) + 2 * PADDING
        parts.append(f'<path class="rule" d="M{MARGIN} {top}H{WIDTH - MARGIN}"/>')
        parts += _group(group, top + height / 2, axis, doubling)
        top += height
    size = f'width="{WIDTH}" height="{top + PADDING}"'
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {top + PADDING}" role="img">',
            f"<title>{TITLE}</title><style>{STYLE}</style>",
            f'<rect class="page" {size} rx="6"/>',
            *parts,
            f'<path class="axis" d="M{axis:.0f} {HEAD - LINE}V{top}"/>',
            "</svg>\n",
        ]
    )


def _group(group: Group, middle: float, axis: float, doubling: float) -> Iterator[str]:
    yield _text(MARGIN, middle - LINE / 2, group.title, "bold")
    yield _text(MARGIN, middle + LINE / 2, group.detail, "soft")
    for index, (peer, ratio) in enumerate(group.ratios):
        y, end = middle + LINE * (index - (len(group.ratios) - 1) / 2), axis + doubling * math.log2(ratio)
        colour, gap, style = ("better", 5, "bold") if ratio >= 1 else ("worse", -5, "bold end")
        yield _text(PEERS_END, y, peer, "end")
        yield f'<path class="{colour}" d="M{axis:.0f} {y - 6:.0f}H{end:.0f}v12H{axis:.0f}z"/>'
        yield _text(end + gap, y, f"{ratio:g}\N{MULTIPLICATION SIGN}", style)


def _text(x: float, middle: float, text: str, style: str) -> str:
    return f'<text x="{x:.0f}" y="{middle + 4:.0f}" class="{style}">{escape(text.replace("`", ""))}</text>'
