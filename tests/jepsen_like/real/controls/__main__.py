"""Runs the commands of README.md, and fails unless each control is judged as that page says. It takes minutes.

python -m tests.jepsen_like.real.controls [CONTROL...]
"""

import sys

from quorate.jepsen_like.workloads import CONTROLS, find_workload

from .trials import TRIALS


def main(names: list[str]) -> int:
    if not {*names} <= {*CONTROLS}:
        sys.exit(f"the controls are {', '.join(CONTROLS)}")
    failed = False
    for name in names or CONTROLS:
        if why := find_workload(name).unavailable():
            print(f"{name}: skipped, because {why}", flush=True)
            continue
        for trial in (trial for trial in TRIALS if trial.workload == name):
            print(trial.command, flush=True)
            problem = trial.problem()
            expected = f"invalid ({trial.convicted_by})" if trial.convicted_by else "valid"
            print(
                f"  {expected}, as expected" if problem is None else f"  FAILED, not {expected}:\n{problem}",
                flush=True,
            )
            failed |= problem is not None
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
