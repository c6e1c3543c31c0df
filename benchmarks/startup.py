"""The time until a new interpreter has imported Quorate or printed its help, beside `import fastapi`.

`python -m benchmarks.startup` runs it alone. Times are processor times of whole processes, with bytecode files. The
programs take turns, so that a change in the machine's speed affects them all.
"""

import os
import resource
import subprocess
import sys

from rich.console import Console

from .table import Row, measured, median, show

ROUNDS = 9
PEER = "import fastapi"
PROGRAMS = {
    "import quorate": ("-c", "import quorate"),
    "quorate --help": ("-m", "quorate", "--help"),
    "from quorate import GenServer": ("-c", "from quorate import GenServer"),
    "from quorate import Node": ("-c", "from quorate import Node"),
    "Python alone": ("-c", "pass"),
    PEER: ("-c", PEER),
}


def _time_ms(arguments: tuple[str, ...]) -> float:
    env = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, *arguments], env=env, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def run(rounds: int = ROUNDS) -> list[Row]:
    _, *counted = [  # the first round writes the bytecode files
        {name: _time_ms(arguments) for name, arguments in PROGRAMS.items()} for _ in range(1 + rounds)
    ]
    return [
        measured(
            "start: processor time",
            name,
            "ms",
            [times[name] for times in counted],
            ""
            if name == PEER
            else f"{median([times[name] / times[PEER] for times in counted]):.2f} of fastapi",
        )
        for name in PROGRAMS
    ]


if __name__ == "__main__":
    show(run(), Console())
