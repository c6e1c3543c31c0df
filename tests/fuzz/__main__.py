"""`make fuzz`: plays rounds of the fuzzer until the time is over or one fails."""

import argparse
import random

from .rounds import campaign

parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
parser.add_argument("--seconds", type=float, default=60.0)
parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="of the first round")
options = parser.parse_args()
print(f"fuzzing for {options.seconds:g} s from SEED={options.seed}", flush=True)
print(f"{campaign(options.seed, options.seconds)} rounds passed")
