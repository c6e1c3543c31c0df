"""The calls between the sender and the receiver of `Ref.after_save`.

A *stream* is what one start of a sender saves for one receiver. Its identity is random, so no two lives of a sender, and no two
restores of its state, share one.

1. The sender saves a row with its state. Then it calls the variant `DELIVER` of the method, with the fields of an `Attempt`.
   If all members can `COUNT_ATTEMPTS`, a repetition adds the keyword `failures`.
2. A `Durable` may answer `TICKET`, and the sender repeats the attempt with that. A ticket names the receiver's claim, so no attempt
   from before a restore runs under a later claim. The rest of it is for a stream without a mark (`receiver_machine.py`).
3. The receiver runs the method, saves a mark with its changes, and answers `DONE`, or with a declared error.
4. The sender deletes the row with its next save. After a declared error, it first sends itself `REFUSED`, which runs its hook.
5. A receiver that has many marks, or has retired, calls `CONFIRM`. If the row is deleted for good, it forgets the mark.
   For an entity that does not run, its owner answers from the stored state.

So a message costs two saves. An answer is a kind and a body: one of the kinds below, or an encoded error.

A database may lose the write of one side, and keep the claim of the other. Where it can, each side is anchored to the other's write
before it acts on that (`stores/losses.py`). An attempt with the ticket `TOUCH` only has the receiver touch, and answer `TICKET`.
It takes no turn of the receiver, so it passes the mailbox by.

    before 3   The receiver touches, then the sender. That serves all messages that the sender had saved for it by then.
    before 4   The sender touches, then the receiver. That serves all messages that were answered by then.
               If the receiver's claim has changed, they begin again.
    in 5       The receiver touches, and asks again.
"""

from typing import NamedTuple

from quorate.core import Request

DELIVER = " (after a save)"  # after the name of a method
REFUSED, CONFIRM = "(refused)", "(confirm)"
LIST, RETRY, DROP = "(list unsent)", "(retry unsent)", "(drop unsent)"  # see `control.py`

# Marks store these numbers.
DONE = -1
UNMARKED = -2  # done, by a receiver that might do it again
TICKET = -3  # the body is the ticket
BEGUN = -4  # the method has saved a part of its changes, and has not returned. `rows.py` has its bodies
BY_CALL = b"-"  # a body of `BEGUN` that releases up to 0.7.0 have stored. It counts as empty

MAX_TIMEOUT_S = 3600.0  # of an attempt
TOUCH = b"touch"
STILL_RUNNING = "an earlier attempt is still running"  # the text of a `NotCallable`

Answer = tuple[int, bytes]


class Attempt(NamedTuple):
    """`shard` and `entity` are the sender's address. With `again`, a method that has `BEGUN` runs once more."""

    stream: bytes
    number: int
    shard: bytes
    entity: bytes
    ticket: bytes
    again: bool
    arguments: bytes


def repeats(one: Request, other: Request | None) -> bool:
    """Whether both are attempts at the same message."""
    return other is not None and DELIVER in one.method == other.method and one.args[:2] == other.args[:2]
