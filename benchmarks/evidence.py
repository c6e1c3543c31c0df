"""Measures the table of `docs/evidence.md` in one run, and writes it into that page: `make evidence`.

The measurements are those of the other benchmarks, with fewer rounds. A peer that is not installed is left out, and the
page says so. If a measurement of Quorate fails, the page stays as it is.
"""

import asyncio
import importlib.metadata
import logging
import os
import platform
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import quorate

from . import actors, cluster, erlang, etcd, failover, keyed, registry, singletons, streams
from .links import comparison
from .links.comparison import System
from .links.method import Figure, Plan
from .peers import CALLS
from .sql import comparison as sql
from .sql import server
from .table import Row, median

PAGE = Path(__file__).resolve().parents[1] / "docs" / "evidence.md"
GENERATED = re.compile(r"(?<=<!-- make evidence: begin -->\n).*(?=<!-- make evidence: end -->)", re.DOTALL)
ROUNDS = 3
OURS = "Quorate"
ROWS = {  # the title and the unit of each figure, in the order of the table
    "owner": ("Owner killed, until its singleton answers elsewhere", "s"),
    "owner_watchdog": ("The same, with the watchdog", "s"),
    "leader": ("Leader killed, until the next write", "s"),
    "singleton_local": ("Call to a singleton on the same node", "µs"),
    "singleton_remote": ("Call to a singleton on another node", "µs"),
    "entity_starts": ("Entities started, on one node in memory", "/s"),
    "keyed": ("Call with a key to a `Durable`, in sequence", "µs"),
    "stream_items": ("Small items of a stream between nodes", "/s"),
    "stream_first": ("First item of a stream between nodes", "µs"),
    "register_1": ("Durable registrations, 1 client", "/s"),
    "register_64": ("Durable registrations, 64 clients", "/s"),
    "whereis_100": ("Linearizable look-ups, 100 clients", "/s"),
    "peek": ("Look-ups in the node's own copy", "/s"),
    "local_call": ("Local calls in sequence, `def` method", "/s"),
    "local_call_async": ("Local calls in sequence, `async def` method", "/s"),
    "local_one_way": ("Local one-way messages", "/s"),
    "local_memory": ("Memory of an idle server", "bytes"),
    "remote_call": ("Remote call with 64 bytes, median", "µs"),
    "remote_in-flight": ("Remote calls, 200 at a time", "/s"),
    "remote_one-way": ("Remote one-way messages", "/s"),
    "remote_bulk": ("Remote messages of 1 MiB", "MB/s"),
    "remote_ping": ("Remote call during transfers of 64 MiB, 99th percentile", "ms"),
    **{key: (title, unit) for key, (title, unit, _) in sql.TITLES.items()},
}

Results = Iterator[tuple[str, Mapping[str, Sequence[float]]]]
"""Pairs of a system and the rounds of its figures. Figures that `ROWS` lacks are ignored."""


def failovers() -> Results:
    for key, watchdog in (("owner", False), ("owner_watchdog", True)):
        rows = asyncio.run(failover.rows(watchdog))
        yield OURS, {key: [milliseconds / 1000 for row in rows for milliseconds in row.rounds]}
    yield OURS, {"leader": asyncio.run(cluster.failover_seconds("lan", ROUNDS))}
    if etcd.installed():
        with TemporaryDirectory() as folder:
            yield "etcd", {"leader": asyncio.run(etcd.failover(Path(folder), ROUNDS))}


def objects() -> Results:
    async def ours() -> list[Row]:
        async with singletons.cluster() as made:
            (ref,) = await made.cells(1)
            rows = await singletons.call_cost(made.node, ref, "remote")
        return rows + await singletons.alone()

    keys = {"local": "singleton_local", "remote": "singleton_remote", "activations": "entity_starts"}
    titles = {singletons.FIGURES[name][0]: key for name, key in keys.items()}
    peers = {name: singletons.peer(name) for name in ("casty", "xoscar") if version(name)}
    for system, rows in {OURS: quorate.run(ours()) or [], **peers}.items():
        yield system, {titles[row.benchmark]: row.rounds for row in rows if row.benchmark in titles}
    if erlang.installed():
        figures = asyncio.run(erlang.server_figures(ROUNDS, CALLS, 1))
        yield "Erlang `global`", {key: figures[name] for name, key in keys.items() if name in figures}


def calls() -> Results:
    """Their peers are Quorate's plainer ways to do the same."""
    keys = {
        "a call with a key, 1 at a time": "keyed",
        "small items from a server": "stream_items",
        "the first item from an entity": "stream_first",
    }
    for row in (*keyed.run(), *streams.run()):
        if row.benchmark in keys:
            yield OURS if row.system == "quorate" else row.system, {keys[row.benchmark]: row.rounds}


def names() -> Results:
    yield OURS, asyncio.run(registry.rates("strong", rounds=ROUNDS))
    if etcd.installed():
        with TemporaryDirectory() as folder:
            figures = asyncio.run(etcd.figures(Path(folder), ROUNDS))
        del figures["peek"]  # a client of etcd has no copy of its own
        yield "etcd", figures
    if erlang.installed():
        yield "Erlang `global`", asyncio.run(erlang.global_figures(ROUNDS))


def processes() -> Results:
    systems = {OURS: actors.python_figures("quorate", ROUNDS)}
    if erlang.installed():
        systems["Erlang"] = actors.erlang_figures(ROUNDS)
    systems |= {name: actors.python_figures(name, ROUNDS) for name in ("asyncio", "xoscar", "pykka")}
    for system, rounds in systems.items():
        if rounds:
            yield system, {f"local_{key}": [one[key] for one in rounds] for key in rounds[0]}


def links() -> Results:
    systems = {System.QUORATE: OURS, System.ERLANG: "Erlang", System.XOSCAR: "xoscar"}
    plan = Plan(rounds=ROUNDS, round_s=0.5)
    keys = {comparison.TITLES[key][0].format(large_mib=plan.large_mib): f"remote_{key}" for key in Figure}
    for row in comparison.run(list(systems), plan):
        if row.rounds:  # the others are targets
            yield systems[System(row.system)], {keys[row.benchmark]: row.rounds}


def databases() -> Results:
    for system, figures in sql.figures().items():
        yield OURS if system == sql.OURS else system, figures


PARTS: tuple[Callable[[], Results], ...] = (failovers, objects, calls, names, processes, links, databases)


def version(package: str) -> str | None:
    with suppress(importlib.metadata.PackageNotFoundError):
        return importlib.metadata.version(package)
    return None


def conditions(load: float) -> str:
    """Describe the machine and the versions of the peers."""

    def output(*command: str) -> str:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    otp = 'io:format("~s", [erlang:system_info(otp_release)]), halt().'
    postgres = server.programs()
    peers = {
        "Erlang/OTP": output("erl", "-noinput", "-eval", otp) if erlang.installed() else None,
        "etcd": output("etcd", "--version").split()[2] if etcd.installed() else None,
        "PostgreSQL": output(f"{postgres}/postgres", "--version").split()[2] if postgres else None,
        **{name: version(name) for name in ("casty", "xoscar", "pykka")},
    }
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    text = (
        f"Machine: {os.cpu_count()} cores ({model[1] if model else platform.machine()}), {memory_gb:.0f} GB, "
        f"{platform.system()}, load average {load:.1f} before the run. Python {platform.python_version()}.\n"
        f"Peers: {', '.join(f'{name} {number}' for name, number in peers.items() if number) or 'none'}."
    )
    missing = [name for name, number in peers.items() if not number]
    return f"{text} Not installed: {', '.join(missing)}." if missing else text


def rounded(value: float) -> str:
    """Two significant digits, because runs differ by more than a third digit would show."""
    short = float(f"{value:.2g}")
    return f"{short:,.0f}" if short >= 10 else f"{short:g}"


def table(found: Mapping[str, Mapping[str, Sequence[float]]]) -> str:
    """Format the rounds of each figure and system. Exits if Quorate lacks a figure."""
    lines = ["| what | Quorate | its rounds | peers |", "|---|--:|--:|---|"]
    for key, (title, unit) in ROWS.items():
        systems = dict(found.get(key, {}))
        if not (ours := systems.pop(OURS, None)):
            sys.exit(f"{title!r} was not measured for Quorate, so {PAGE.name} was not changed")
        suffix = unit if unit.startswith("/") else f" {unit}"
        peers = "; ".join(f"{system} {rounded(median(rounds))}{suffix}" for system, rounds in systems.items())
        spread = f"{rounded(min(ours))} to {rounded(max(ours))}"
        lines.append(f"| {title} | {rounded(median(ours))}{suffix} | {spread} | {peers} |")
    return "\n".join(lines)


def main() -> None:
    logging.disable(logging.WARNING)  # the clients report each lost link
    about = conditions(os.getloadavg()[0])
    found: dict[str, dict[str, Sequence[float]]] = {}
    for part in PARTS:
        began = time.monotonic()
        for system, figures in part():
            for key, rounds in figures.items():
                found.setdefault(key, {})[system] = rounds
        print(f"{part.__name__}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    text = f"\n{table(found)}\n\n{about}\n\n"
    print(text)
    page, count = GENERATED.subn(lambda _: text, PAGE.read_text())
    if not count:
        sys.exit(f"{PAGE} lacks the comments that mark its table, so it was not changed")
    PAGE.write_text(page)


if __name__ == "__main__":
    main()
