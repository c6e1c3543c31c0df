"""The cluster's record of where a `Durable` without a model keeps its reminders, on nodes up to release 0.7.0.

    sb/reminders   empty. They are rows of the states. Without the record, they are in the coordination store

A new cluster whose states are in a database writes the record, and so does a move of the states. Owners deliver the reminders of both
places, and a `Durable` gathers its own when it starts. So the record may change at any time.
"""

from quorate.consensus import Delete, Op, Put

IN_STATES = b"sb/reminders"


def record(in_states: bool) -> Op:
    return Put(IN_STATES, b"") if in_states else Delete(IN_STATES)
