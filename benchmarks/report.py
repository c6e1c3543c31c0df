"""Formats results: as lines for the terminal, and as the tables of `docs/evidence.md`."""

import os
import platform
import re
import shutil
import subprocess
from collections.abc import Collection, Sequence
from pathlib import Path
from statistics import median

from .harness import OURS, Result
from .peers import postgres
from .site import HERE

PAGE = HERE.parent / "docs" / "evidence.md"
GENERATED = re.compile(r"(?<=<!-- make evidence: begin -->\n).*(?=<!-- make evidence: end -->)", re.DOTALL)


def line(result: Result) -> str:
    ours, peers, ratio, target, turn = _cells(result)
    parts = (
        ours,
        peers,
        ratio and f"ratio {ratio}",
        target and f"target {target}",
        turn and f"longest turn {turn}",
    )
    return f"{result.row.name}: {result.figure.title}\n    {' | '.join(filter(None, parts))}".replace("`", "")


def tables(results: Sequence[Result], conditions: str) -> str:
    figures = [
        "| row | what | Quorate (its rounds) | peers | ratio | target | longest turn |",
        "|---|---|--:|---|--:|---|--:|",
    ]
    figures += [f"| `{one.row.name}` | {one.figure.title} | {' | '.join(_cells(one))} |" for one in results]
    methods = ["| row | how it is measured |", "|---|---|"]
    methods += dict.fromkeys(f"| `{one.row.name}` | {one.row.method} |" for one in results)
    return "\n".join(["", *figures, "", conditions, "", *methods, "", ""])


def write(text: str, page: Path = PAGE) -> None:
    written, count = GENERATED.subn(lambda _: text, page.read_text())
    if not count:
        raise SystemExit(f"{page} lacks the comments that mark its tables, so it was not changed")
    page.write_text(written)


def conditions(load: float, absent: Collection[str]) -> str:
    """Describe the machine, and the versions of the peers."""
    otp = 'io:format("~s", [erlang:system_info(otp_release)]), halt().'
    versions = {
        "Erlang/OTP": _version("erl", "-noinput", "-eval", otp),
        "etcd": _version("etcd", "--version"),
        "PostgreSQL": _version(f"{postgres.programs()}/postgres", "--version"),
    }
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    return (
        f"Machine: {os.cpu_count()} cores ({model[1] if model else platform.machine()}), {memory_gb:.0f} GB, "
        f"{platform.system()}, load average {load:.1f} before the run. Python {platform.python_version()}.\n"
        f"Peers: {', '.join(f'{name} {number}' for name, number in versions.items() if number) or 'none'}."
        + (f" Not installed: {', '.join(sorted(absent))}." if absent else "")
    )


def _version(*command: str) -> str | None:
    if shutil.which(command[0]) is None:
        return None
    found = re.search(r"\d[\d.]*", subprocess.check_output(command, text=True))
    return found[0] if found else None


def _cells(result: Result) -> tuple[str, str, str, str, str]:
    unit, own = result.figure.unit, result.rounds[OURS]
    suffix = unit if unit.startswith("/") else f" {unit}"
    ours = _rounded(result.value) + suffix
    if len(own) > 1:
        ours += f" ({_rounded(min(own))} to {_rounded(max(own))})"
    peers = [
        f"{name} {_rounded(median(some))}{suffix}" for name, some in result.rounds.items() if name != OURS
    ]
    target = ""
    if bound := result.figure.target:
        target = f"≥ {bound.least:,g}" if bound.most is None else f"≤ {bound.most:,g}"
        target += (suffix if bound.absolute else "") + {True: ", met", False: ", missed", None: ""}[
            result.met
        ]
    turn = "" if result.turn_ms is None else f"{result.turn_ms:.0f} ms" + ", too long" * result.turn_too_long
    return ours, "; ".join(peers), "" if result.ratio is None else _rounded(result.ratio, 3), target, turn


def _rounded(value: float, digits: int = 2) -> str:
    """Two significant digits by default, because runs differ by more than a third digit would show."""
    short = float(f"{value:.{digits}g}")
    return f"{short:,.0f}" if short >= 100 else f"{short:g}"
