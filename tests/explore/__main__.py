"""`python -m tests.explore [WORLD...]` searches the worlds at their large bounds.

A world is a module `NAME_world.py` of this folder. Its `LARGE` and `SMALL` list the settings to search.
"""

import argparse
import importlib
import logging
import sys
import time
from pathlib import Path

from .search import explore


def world_names() -> list[str]:
    modules = [path.stem for path in Path(__file__).parent.glob("*_world.py")]
    return sorted(name.removesuffix("_world") for name in modules if not name.startswith("test_"))


def main() -> int:
    names = world_names()
    parser = argparse.ArgumentParser(
        prog="python -m tests.explore", description="Search every order of events."
    )
    parser.add_argument("worlds", nargs="*", metavar="WORLD", help=f"{', '.join(names)}; by default all")
    parser.add_argument("--small", action="store_true", help="use the bounds of `make test`")
    options = parser.parse_args()
    if unknown := [name for name in options.worlds if name not in names]:
        parser.error(f"there is no world {unknown[0]!r}; choose from {', '.join(names)}")
    logging.disable()  # the machines report the faults of each story
    total = failures = 0
    for name in options.worlds or names:
        module = importlib.import_module(f"{__package__}.{name}_world")
        states = 0
        for world in module.SMALL if options.small else module.LARGE:
            began = time.process_time()
            result = explore(world)
            print(f"{world}\n  {time.process_time() - began:.1f} s: {result}", flush=True)
            states += result.states
            failures += not result.passed
        print(f"{name}: {states:,} states\n", flush=True)
        total += states
    verdict = f"{failures} of the searches FAILED" if failures else "no counterexample"
    print(f"total: {total:,} states in {time.process_time():.0f} s of processor time; {verdict}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
