"""The hook by which an upper layer copies the state of a server, and decides when its answers may leave.

A copy is right only while the state is whole, and only the server's cell knows when that is: between two messages, and when the
message in progress answers its own caller. So the cell asks for the copies. It sends no answer before the copier has agreed.
"""

from typing import Protocol

from quorate.core.scheduling.task_driver import Follower

from .screens import Answer


class Copier(Follower, Protocol):
    """See `ProcessControl.copier`. It follows the steps of each message that is not reentrant, and no message begins in its `pause`. None of the methods raises."""

    has_work: bool
    """Whether other code than a message may have changed the state since the last copy."""

    is_held: bool
    """Whether earlier messages may have changes that it could not copy yet."""

    has_failed: bool
    """Whether `renew` has found a state that cannot be copied, and so has ended the server."""

    def before_message(self) -> None:
        """A message is about to begin, and the copier `has_work` or `is_held`."""

    def before_exit(self) -> None:
        """The next `renew` is the last, because its message ends the server."""

    def renew(self, is_whole: bool) -> bool:
        """A message has ended, or an answer is about to leave. Returns whether it may. Otherwise, pass it to `hold` next."""
        ...

    def hold(self, answer: Answer) -> None:
        """Take over an answer, also beyond the exit of the server."""

    def spoil(self) -> None:
        """The state may have half of a change, so take no further copy."""
