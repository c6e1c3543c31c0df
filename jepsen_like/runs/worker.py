"""A child process of `workers.py`: `python -m quorate.jepsen_like.runs.worker` makes the runs that it reads from stdin.

The first line says what to import and what to keep. Each further line is a spec, and gets one line on stdout as its reply. The
process exits when stdin is closed. Only replies are written to the real stdout: everything else that is printed goes to stderr.
"""

import gc
import importlib
import json
import sys
from typing import Any

from quorate.core import ConfigError, QuorateError

from .campaign import quiet, run_one
from .results import Keep, result_as_json
from .spec import RunSpec


def main() -> int:
    answers, sys.stdout = sys.stdout, sys.stderr  # the users' code may print

    def tell(answer: dict[str, Any]) -> None:
        answers.write(json.dumps(answer, default=repr) + "\n")
        answers.flush()

    hello = json.loads(sys.stdin.readline() or "null")
    if hello is None:
        return 0
    for module in hello["modules"]:
        importlib.import_module(module)
    keep = Keep(**hello["keep"])
    gc.collect()
    gc.freeze()  # the library's own objects are never garbage
    tell({"ready": True})
    with quiet():
        for line in sys.stdin:
            asked = json.loads(line)
            try:
                spec = RunSpec.parse(asked["spec"])
            except QuorateError as error:
                tell({"error": f"a worker process cannot run this spec: {error}"})
                return 1
            try:
                tell(result_as_json(run_one(spec, keep=keep, command=asked["command"])))
            except ConfigError as error:
                tell({"error": str(error)})
                return 1
            gc.collect()  # a simulation is full of reference cycles, and runs without garbage collection
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except BrokenPipeError:  # the parent process is gone
        sys.exit(1)
