"""Turns errors into one line for the user, and an exit code.

0    success
1    the command failed: unknown name, port in use, failed check of the demo
2    the command line, a file or a setting is wrong, including the cookie and certificates
3    no response from the node or the database, or no majority of the nodes: the operation may or may not have happened
130  interrupted by Ctrl-C
"""

import sys

import quorate
from quorate.consensus import NoQuorum, OutcomeUnknown, Overloaded, StoreStopped
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import (
    CallTimeout,
    ConfigError,
    CookieMismatch,
    LinkError,
    NodeDown,
    QuorateError,
    RemoteError,
    TLSMismatch,
)
from quorate.core.errors import cited, link_to
from quorate.core.runtime.escapes import printable
from quorate.core.values.passwords import without_quoted_passwords

DONE = 0
FAILED = 1
USAGE = 2
UNREACHABLE = 3
INTERRUPTED = 130

_UNREACHABLE = (LinkError, CallTimeout, NodeDown, NoQuorum, OutcomeUnknown, Overloaded, StoreStopped)
_UNREACHABLE_THERE = frozenset(kind.__name__ for kind in _UNREACHABLE)


class CommandFailed(QuorateError):
    """A command failed. The message is meant for the user."""


def exit_code(error: BaseException) -> int:
    """Return the exit code for an error. Usage errors of typer (or click) have their own."""
    if isinstance(error, KeyboardInterrupt):
        return INTERRUPTED
    if isinstance(error, ConfigError | CookieMismatch | TLSMismatch):
        return USAGE
    if isinstance(error, DatabaseProblem):
        return USAGE if error.lasting else UNREACHABLE
    if isinstance(error, _UNREACHABLE):
        return UNREACHABLE
    if isinstance(error, RemoteError):
        return UNREACHABLE if error.type_name in _UNREACHABLE_THERE else FAILED
    code = getattr(error, "exit_code", FAILED)
    return code if isinstance(code, int) else FAILED


def one_line(error: BaseException) -> str:
    """Return the message of an error in one line, without the password of an address that it quotes."""
    if isinstance(error, KeyboardInterrupt):
        return "interrupted"
    if isinstance(error, RemoteError):
        text = error.text or error.type_name
    elif callable(format_message := getattr(error, "format_message", None)):
        text = str(format_message())
    elif isinstance(error, QuorateError):
        text = str(error) or type(error).__name__
    else:
        text = f"{type(error).__name__}: {error}"
    return without_quoted_passwords(" ".join(text.split()))


def is_expected(error: BaseException) -> bool:
    """Whether an error has a cause outside of this program, so that the user needs no traceback."""
    return isinstance(error, QuorateError | OSError | KeyboardInterrupt) or hasattr(error, "format_message")


def complain(error: BaseException) -> None:
    """Print the message of an error as one line on stderr, with the link that explains it."""
    kind = getattr(quorate, error.type_name, None) if isinstance(error, RemoteError) else type(error)
    link = link_to(kind) if isinstance(kind, type) else None
    see = f" (see {cited(link)})" if link else ""
    print(f"quorate: {printable(one_line(error))}{see}", file=sys.stderr, flush=True)
