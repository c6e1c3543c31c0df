"""Prints how many seeds find each mistake. Fails if fewer than half do, or if a seed fails the mended variant."""

import argparse
import sys

from quorate.jepsen_like.runs.campaign import parse_seeds

from . import NAMES, is_found, try_deploy


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.planted.deploys", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--seeds", type=parse_seeds, default="1..20")
    parser.add_argument("--store", default="raft")
    options = parser.parse_args()
    seeds, store, passed = options.seeds, options.store, True
    for name in options.only:
        found = [seed for seed in seeds if is_found(name, try_deploy(name, seed, store=store))]
        alarms = [
            seed
            for seed in seeds
            if try_deploy(name, seed, mended=True, store=store).record.outcome != "valid"
        ]
        print(f"{name:24}{len(found):3} of {len(seeds)}: {found}; false alarms: {alarms}", flush=True)
        passed = passed and 2 * len(found) >= len(seeds) and not alarms
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
