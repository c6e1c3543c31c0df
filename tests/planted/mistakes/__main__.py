"""Prints how many seeds find each mistake. Fails if none does, or if such a seed also fails the mended variant."""

import argparse
import sys

from quorate.jepsen_like.runs.campaign import parse_seeds

from . import NAMES, is_found, try_mistake


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.planted.mistakes", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--seeds", type=parse_seeds, default="1..20")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--store", default="raft")
    options = parser.parse_args()
    cluster = {"nodes": options.nodes, "store": options.store}
    passed = True
    for name in options.only:
        found = [seed for seed in options.seeds if is_found(try_mistake(name, seed, **cluster))]
        alarms = [
            seed
            for seed in found
            if try_mistake(name, seed, mended=True, **cluster).record.outcome != "valid"
        ]
        print(f"{name:24}{len(found):3} of {len(options.seeds)}: {found}; false alarms: {alarms}", flush=True)
        passed = passed and bool(found) and not alarms
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
