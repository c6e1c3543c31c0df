"""Formats results for the terminal, with their targets, and describes the machine."""

import os
import platform
import re
import shutil
import subprocess
from importlib import metadata
from pathlib import Path

from .harness import OURS, ROUNDS, UNFINISHED, Result, Target
from .peers import elixir, postgres, restate_server
from .site import Size


def line(result: Result) -> str:
    """Here the ratio is always Quorate's value divided by the first peer's, as in a `Target`."""
    parts = [
        with_range(result),
        "; ".join(peer(result, name) for name in result.peers),
        "" if result.ratio is None else f"ratio {rounded(result.ratio)}",
        *(_target(result, target) for target in result.figure.targets),
    ]
    if result.turn_ms is not None:
        parts.append(f"longest turn {result.turn_ms:.0f} ms" + ", too long" * result.turn_too_long)
    return f"{result.row.name}: {result.figure.title}\n    {' | '.join(filter(None, parts))}".replace("`", "")


def conditions() -> str:
    """Describe the machine, the versions of the peers, and the rounds."""
    otp = 'io:format("~s", [erlang:system_info(otp_release)]), halt().'
    versions = {
        "Erlang/OTP": _version("erl", "-noinput", "-eval", otp),
        "etcd": _version("etcd", "--version"),
        "PostgreSQL": _version(f"{postgres.programs()}/postgres", "--version"),
        "asyncpg": metadata.version("asyncpg"),
        "SQLAlchemy": metadata.version("sqlalchemy"),
        "Restate": restate_server.version(),
        **{library: elixir.version(library) for library in elixir.LIBRARIES},
    }
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    return (
        f"Machine: {os.cpu_count()} cores ({model[1] if model else platform.machine()}), {memory_gb:.0f} GB, "
        f"{platform.system()}, load average {os.getloadavg()[0]:.1f} before the run. Python {platform.python_version()}.\n"
        f"Peers: {', '.join(f'{name} {number}' for name, number in versions.items() if number)}.\n"
        f"Rounds: {ROUNDS} of {Size().round_s:g} s."
    )


def _version(*command: str) -> str | None:
    if shutil.which(command[0]) is None:
        return None
    found = re.search(r"\d[\d.]*", subprocess.check_output(command, text=True))
    return found[0] if found else None


def _target(result: Result, target: Target) -> str:
    unit = result.figure.unit if target.absolute else ""
    value = result.compared(target)
    text = "target" if target.absolute else "target ratio"
    if target.peer:
        text += f" to {target.peer}"
    for sign, bound in (("≥", target.least), ("≤", target.most)):
        if bound is not None:
            text += f" {sign} {amount(bound, unit, 4)}"
    if value is None:
        return text
    return f"{text}, met" if result.meets(target) else f"{text}, missed with {rounded(value, 4)}"


def peer(result: Result, name: str) -> str:
    if (value := result.peers[name]) is None:
        rounds = result.rounds[name]
        return f"{name} did not finish {rounds.count(UNFINISHED)} of {len(rounds)} rounds"
    return f"{name} {amount(value, result.figure.unit)}"


def with_range(result: Result) -> str:
    """Quorate's value, and its lowest and highest round if they differ."""
    low, high = rounded(min(result.rounds[OURS])), rounded(max(result.rounds[OURS]))
    return amount(result.value, result.figure.unit) + (f" ({low} to {high})" if low != high else "")


def amount(value: float, unit: str, digits: int = 2) -> str:
    return f"{rounded(value, digits)}{'' if unit.startswith('/') else ' '}{unit}".rstrip()


def rounded(value: float, digits: int = 2) -> str:
    """Two significant digits by default, because runs differ by more than a third digit would show."""
    short = float(f"{value:.{digits}g}")
    return f"{short:,.0f}" if short >= 100 else f"{short:g}"
