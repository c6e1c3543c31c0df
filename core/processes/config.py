"""Settings of a node's processes."""

from dataclasses import dataclass
from typing import Literal, get_args

from quorate.core.errors import ConfigError
from quorate.core.values.codec import ELEMENTS_LIMIT

MailboxPolicy = Literal["warn", "drop", "refuse", "kill"]


@dataclass(frozen=True, slots=True)
class MailboxLimit:
    """How much may wait in a mailbox, and what happens to further messages. Raises `ConfigError`.

    `size_bytes` limits the large messages from other nodes, by their size on the wire. Small ones (under 2 KiB, on average
    among those that arrive together) and those from the same node count only as `messages`.

    - "warn": They are accepted. A warning is logged, and again each time the mailbox has doubled.
    - "drop": They are dropped, and calls raise `MailboxFull`.
    - "refuse": As "drop", but a `send` or `cast` from the same node raises `Busy`, and `Process.send_patiently` waits
      for room. Messages from other nodes are dropped silently.
    - "kill": The process exits with the reason "mailbox_full", even if it traps exits.

    `Down`, `ExitSignal`, `HandlerGone`, `NodeUp`, `NodeLost` and messages to a priority alias are always accepted.
    """

    messages: int = 100_000
    policy: MailboxPolicy = "warn"
    size_bytes: int = 256 * 1024 * 1024

    def __post_init__(self) -> None:
        if min(self.messages, self.size_bytes) < 1 or self.policy not in get_args(MailboxPolicy):
            raise ConfigError(
                f"invalid {self}: size_bytes and messages must be 1 or more, and policy one of {get_args(MailboxPolicy)}"
            )


USUAL_LIMIT = MailboxLimit()


@dataclass(frozen=True, slots=True)
class ProcessConfig:
    """Settings of a node's processes. Times are in seconds. Raises `ConfigError`.

    For the meaning of each setting, see `docs/reference.md#processconfig`.
    """

    call_timeout_s: float = 5.0  # for calls without `within`
    exit_deadline_s: float = 5.0  # for `finally` and `terminate`; then a process is abandoned; inf: never
    # A process that blocks the loop for this long, or at most a quarter longer, is reported; inf: never.
    slow_s: float = 0.2
    slice_messages: int = 128  # that one process may handle before another one runs
    turn_messages: int = 1024  # that all processes may handle before the loop checks sockets and timers
    message_elements: int = ELEMENTS_LIMIT  # of a value that is sent; must be the same on all nodes
    mailbox: MailboxLimit | None = USUAL_LIMIT  # of processes that do not set their own; None: no limit
    peer_processes: int = 100_000  # that one peer has started here; further starts raise `TooManyProcesses`
    peer_links: int = 1_000_000  # with the processes of one peer; if it makes more, they get "noconnection"
    peer_monitors: int = 1_000_000  # that one peer has set here; further ones get "noconnection"

    def __post_init__(self) -> None:
        for name in ("call_timeout_s", "exit_deadline_s", "slow_s"):
            if not getattr(self, name) > 0:
                raise ConfigError(f"{name} must be over 0 seconds, not {getattr(self, name)}")
        for name in ("slice_messages", "turn_messages", "message_elements"):
            if getattr(self, name) < 1:
                raise ConfigError(f"{name} must be 1 or more, not {getattr(self, name)}")
        for name in ("peer_processes", "peer_links", "peer_monitors"):
            if getattr(self, name) < 0:
                raise ConfigError(f"{name} must be 0 or more, not {getattr(self, name)}")
