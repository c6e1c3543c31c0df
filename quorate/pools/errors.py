"""The errors of `quorate.pools`, a branch of the tree in `core/errors.py`.

CallError
├── PoolError           the pool had no runner for the call; nothing happened
│   ├── PoolFull        (also a Busy) too many callers wait already: wait and call again
│   ├── PoolTimeout     no slot was free within `wait_s`
│   └── BootFailed      the runner did not start: fix the cause given in the message
└── NodeDown
    └── RunnerLost      the runner or its child process was lost during the work: the outcome is unknown
"""

from quorate.core import Busy, CallError, NodeDown
from quorate.core.errors import ErrorOutcome


class PoolError(CallError):
    """The pool had no runner for the call, and the message says why. Nothing happened."""

    outcome: ErrorOutcome = "no"


class PoolFull(PoolError, Busy):
    """`max_waiting` callers wait for a slot already. Nothing happened: wait and call again."""


class PoolTimeout(PoolError):
    """No slot was free within the pool's `wait_s`. Nothing happened.

    For a pool `video`, `await node.pool(video).status()` shows what holds the slots.
    """


class BootFailed(PoolError):
    """A runner did not start. The message has the reason, and the end of the runner's output. Nothing happened.

    The pool tries again after 0.5 to 30 s. Until then, calls fail immediately, unless the pool has another runner.
    """


class RunnerLost(NodeDown):
    """The runner, its subprocess or the link to the runner was lost during the work. **The outcome is unknown.**"""
