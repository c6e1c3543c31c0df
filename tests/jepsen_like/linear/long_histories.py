"""Long histories of a register, with at most one error at a chosen place."""

import random
from dataclasses import dataclass

from quorate.jepsen_like.history import History, Op


@dataclass(frozen=True)
class Shape:
    """`values` is how many different ones are written (0: each only once). `crashes` is the share of unanswered writes."""

    clients: int = 5
    values: int = 5
    crashes: float = 0.0


def register(count: int, shape: Shape, error: str = "", at: float = 1.0) -> tuple[History, list[int]]:
    """Return a history of about `count` operations, and the entries that show its error.

    At the share `at` of the operations, one more client writes "old" and "new" while the others go on. The errors are:
    "invented" reads a value that nobody wrote, "stale" reads "old", and "lost" means that "new" has no effect.
    """
    history, draw = History(), random.Random(1)
    running: dict[int, tuple[Op, object]] = {}
    value: object = 0

    def alone(f: str, argument: object, reply: object = None) -> list[int]:
        invoked = history.invoke(0, "prober", f, None, argument)
        return [invoked.index, history.complete(0, invoked, "ok", reply).index]

    alone("write", value)
    shown: list[int] = []
    begun = 0
    while begun < count or running:
        if not shown and begun >= at * count:
            alone("write", "old")
            shown = alone("write", "new")
            value = "old" if error == "lost" else "new"
            shown += alone("read", None, {"invented": "never", "stale": "old"}.get(error, value))
        client = draw.randrange(shape.clients)
        if client in running:
            invoked, reply = running.pop(client)
            crashed = invoked.f == "write" and draw.random() < shape.crashes
            history.complete(0, invoked, "info" if crashed else "ok", reply)
        elif begun < count:
            begun += 1
            if writes := draw.random() < 0.5:
                value = draw.randrange(shape.values) if shape.values else begun
            f, argument = ("write", value) if writes else ("read", None)
            running[client] = history.invoke(0, client, f, None, argument), value
    return history, shown[2:] if error == "invented" else shown
