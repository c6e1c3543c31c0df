"""The table of the link benchmark: each figure of each system, and Quorate's targets."""

import asyncio
import importlib.util
import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from tempfile import TemporaryDirectory

from benchmarks.erlang import installed
from benchmarks.table import Row, measured

from . import child, erlang, ours
from .method import IN_FLIGHT, SMALL_BYTES, Figure, Plan

Figures = dict[str, list[float]]


class System(StrEnum):
    QUORATE = "quorate"
    TLS = "quorate-tls"
    ERLANG = "erlang"
    RAW = "raw"
    XOSCAR = "xoscar"


@dataclass(frozen=True, slots=True)
class Target:
    """A bound for one of Quorate's figures: `amount`, or `amount` times the figure of the system `of`."""

    figure: Figure
    at_most: bool
    amount: float
    of: System | None = None


TARGETS = (
    Target(Figure.CALL, at_most=True, amount=1.25, of=System.RAW),
    Target(Figure.CALL, at_most=True, amount=1, of=System.ERLANG),
    Target(Figure.ONE_WAY, at_most=False, amount=500_000),
    Target(Figure.IN_FLIGHT, at_most=False, amount=100_000),
    Target(Figure.BULK, at_most=False, amount=0.5, of=System.ERLANG),
    Target(Figure.PING, at_most=True, amount=5),
    Target(Figure.PING, at_most=True, amount=0.2, of=System.ERLANG),
)
TITLES: dict[str, tuple[str, str]] = {
    Figure.CALL: (f"remote call, {SMALL_BYTES} B, p50", "us"),
    Figure.ONE_WAY: (f"remote one-way messages, {SMALL_BYTES} B", "/s"),
    Figure.IN_FLIGHT: (f"remote calls, {IN_FLIGHT} in flight", "/s"),
    Figure.BULK: ("remote one-way messages, 1 MiB", "MB/s"),
    Figure.PING: ("ping p99 while {large_mib} MiB messages stream", "ms"),
}
NOTES = {System.RAW: "uvloop + msgpack"}


def run(systems: Sequence[System] = tuple(System), plan: Plan | None = None) -> list[Row]:
    """Measure the systems one after another. If one is not installed, print that and leave it out."""
    plan = plan or Plan()
    results = {system: _measure(system, plan) for system in systems if _available(system)}
    rows: list[Row] = []
    for figure in plan.figures:
        title, unit = TITLES[figure]
        title = title.format(large_mib=plan.large_mib)
        found = {
            system: measured(title, system, unit, figures[figure], NOTES.get(system, ""))
            for system, figures in results.items()
        }
        rows += found.values()
        rows += [
            _verdict(target, found)
            for target in TARGETS
            if target.figure == figure and System.QUORATE in found and target.of in (None, *found)
        ]
    return rows


def _verdict(target: Target, found: dict[System, Row]) -> Row:
    own = found[System.QUORATE]
    bound = target.amount * (found[target.of].value if target.of else 1)
    met = own.value <= bound if target.at_most else own.value >= bound
    name = f"target: at {'most' if target.at_most else 'least'}"
    if target.of:
        name += f" {target.amount} x {target.of}"
    return Row(own.benchmark, name, bound, own.unit, note="met" if met else "missed")


def _available(system: System) -> bool:
    if system is System.ERLANG and not installed():
        print("Erlang was not measured: erl is not installed", file=sys.stderr)
        return False
    if system is System.XOSCAR and importlib.util.find_spec("xoscar") is None:
        print("xoscar was not measured: it is not installed", file=sys.stderr)
        return False
    return True


def _measure(system: System, plan: Plan) -> Figures:
    if system is System.ERLANG:
        return asyncio.run(erlang.measure(plan))
    if system is System.TLS:
        with TemporaryDirectory() as folder:
            ours.make_certificates(folder)
            return _in_children("ours", plan, folder)
    return _in_children("ours" if system is System.QUORATE else system, plan)


def _in_children(module: str, plan: Plan, *options: str) -> Figures:
    limit_s = 60 + 3 * len(plan.figures) * plan.rounds * plan.round_s
    with child.server(module, plan, *options) as address:
        output = subprocess.check_output(
            child.command("client", module, plan, address, *options), timeout=limit_s
        )
    figures: Figures = json.loads(output.splitlines()[-1])
    return figures
