"""Logs one structured record when a process crashes, with the same fields for every kind of process.

The `quorate` attribute of the record has "event": "crash" and these keys:

    pid, name, kind         the process: `name` is its local name, `kind` its class or function
    initial_call            where its code begins
    reason                  the exception (its traceback is the record's `exc_info`)
    last_message            the message it was handling, as text with types in place of values; "None" if there was none
    state                   the type and size of each attribute of a server, as text; None for other processes
    links, supervisor       the pids that get an exit signal; the pid of its supervisor, or None
    mailbox, trap_exits     the number of waiting messages; whether it trapped exits

The server's `format_status` can add values to the state, and change the last message and the reason. Nothing that it
has removed is shown. Texts and containers are truncated, so that a large state does not delay the report.
Supervisors log their own reactions. (https://www.erlang.org/doc/apps/stdlib/gen_server.html#c:format_status/1)

Reporting never raises.
"""

import reprlib
from collections.abc import Mapping, Sequence

from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.values.text import replace_surrogates, safe_repr, type_and_size

from .calls import Request
from .cell import Cell
from .status import ServerStatus

ATTRIBUTES_LIMIT = 50  # of a server's state
TEXT_LIMIT = 200  # characters of each


def crash(cell: Cell, error: BaseException) -> None:
    """Log that the code of a process raised `error`, and let the process exit with the error as its reason."""
    cell.kernel.crashes += 1
    report_crash(cell, error)
    cell.mark_exiting(error)


def report_crash(cell: Cell, error: BaseException) -> None:
    """Log that the code of a process raised `error`."""
    status, state = _status(cell, error)
    message = message_of(status, cell.last_message())
    shown = "" if not state else f"; state: {', '.join(f'{name}={text}' for name, text in state.items())}"
    handling = "" if status.message is None else f"; last message: {message}"
    parent_info = cell.kernel.parents.get(cell.pid.serial)
    cell.log().error(
        "process %s crashed: %s%s%s%s",
        cell.describe(),
        safe_repr(status.reason),
        handling,
        shown[:2000],
        "" if state is None else hint_at_values(status, cell.last_message()),
        exc_info=error if status.reason is error else None,
        extra={
            "quorate": {
                "event": "crash",
                "pid": cell.pid,
                "name": cell.name,
                "kind": cell.label,
                "initial_call": cell.initial_call(),
                "reason": status.reason,
                "last_message": message,
                "state": state,
                "links": tuple(sorted(cell.links or ())),
                "supervisor": None if parent_info is None else parent_info.parent,
                "mailbox": cell.waiting(),
                "trap_exits": cell.trapping,
            }
        },
    )


def report_failure(cell: Cell, error: BaseException, method: str, *, saved: bool) -> None:
    """Log that a message has raised `error`, and that its process goes on. A direct call has only its `method`."""
    reason, handled = _status(cell, error)[0].reason, getattr(CALL_CONTEXT.get(), "request", None)
    handled = handled or cell.last_message()
    cell.log().error(
        "%s has failed in a message, %s: %s; message: %s",
        cell.describe(),
        "whose last block is saved" if saved else "which is undone",
        safe_repr(reason),
        message_of(ServerStatus(message=handled), handled) if handled else method or "a call",
        exc_info=error if reason is error else None,
        extra={"quorate": {"event": "message_failed", "pid": cell.pid, "kind": cell.label, "reason": reason}},
    )


def report_late(cell: Cell, error: BaseException, where: str) -> None:
    """Log that a process raised `error` while it was already exiting, in a `finally` block or in `terminate`.

    Its exit reason does not change.
    """
    cell.log().warning(
        "%s raised %s: %s",
        cell.describe(),
        where,
        safe_repr(error),
        exc_info=error,
        extra={
            "quorate": {
                "event": "crash_at_exit",
                "pid": cell.pid,
                "name": cell.name,
                "kind": cell.label,
                "initial_call": cell.initial_call(),
                "reason": cell.reason,
                "error": error,
            }
        },
    )


def describe_process(cell: Cell) -> tuple[str, dict[str, str] | None]:
    """The message in progress and, for a server, its attributes (otherwise None), as a crash report would show them.

    It does not wait for the message in progress.
    """
    status, state = _status(cell, None)
    return "" if status.message is None else _message(status.message), state


def _status(cell: Cell, error: BaseException | None) -> tuple[ServerStatus, dict[str, str] | None]:
    try:
        status = cell.context.copy().run(cell.status_of_crash, error)
        if status is None:
            return ServerStatus(message=cell.last_message(), reason=error), None
        return status, texts(status)
    except BaseException as failure:  # noqa: BLE001 -- hide everything, since some of it may be secret
        text = f"(hidden, because format_status raised {type(failure).__name__})"
        return ServerStatus(message=None, reason=error), {"state": text}


def texts(status: ServerStatus) -> dict[str, str]:
    """A server's state as text, by name: first the values that `format_status` shows, then the other attributes."""
    state = {**status.shown, **status.state}
    texts: dict[str, str] = {}
    for name, value in state.items():
        if len(texts) == ATTRIBUTES_LIMIT:
            texts["…"] = f"{len(state) - ATTRIBUTES_LIMIT} more"
            break
        text = _text(status.shown[name]) if name in status.shown else type_and_size(value)
        texts[replace_surrogates(str(name))] = text
    return texts


def message_of(status: ServerStatus, handled: object) -> str:
    """The message for a crash report. Its values may be secret, so they are shown only if `format_status` has chosen them."""
    if not _hides_values(status, handled):
        return _message(status.message)
    if type(handled) is Request:
        return _message(outline_of_call(handled.method, handled.args, handled.kwargs))
    return _message(outline(handled))


def hint_at_values(status: ServerStatus, handled: object) -> str:
    """The end of a crash report in which `message_of` has left values out."""
    if not _hides_values(status, handled) or (
        type(handled) is Request and not (handled.args or handled.kwargs)
    ):
        return ""
    return "; to log the message's values, return status.show_arguments() from format_status"


def _hides_values(status: ServerStatus, handled: object) -> bool:
    return handled is not None and status.message is handled and not status.arguments_shown


def outline(value: object) -> str:
    """A value without its content. The library's own messages may say more, with a method `_quorate_outline`."""
    own = vars(type(value)).get("_quorate_outline")
    return f"<{type(value).__name__}>" if own is None else str(own(value))


def outline_of_call(method: str, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
    parts = [*map(outline, args), *(f"{name}={outline(value)}" for name, value in kwargs.items())]
    return f"{method}({', '.join(parts)})"


def _message(message: object) -> str:
    """A message as text. For a call, its method and arguments."""
    if type(message) is str:
        text = replace_surrogates(message[: 2 * TEXT_LIMIT + 1])
    elif type(message) is Request:
        parts = [_text(arg) for arg in message.args]
        parts += [f"{name}={_text(value)}" for name, value in message.kwargs.items()]
        text = replace_surrogates(message.method) + f"({', '.join(parts)})"
    else:
        return _text(message)
    return text if len(text) <= 2 * TEXT_LIMIT else text[: 2 * TEXT_LIMIT - 1] + "…"


def _text(value: object) -> str:
    """Like `safe_repr`, but truncates containers first, since they may be large."""
    short = reprlib.Repr()
    short.maxlevel, short.maxlist, short.maxtuple, short.maxset, short.maxfrozenset = 4, 10, 10, 10, 10
    short.maxdict, short.maxdeque, short.maxarray = 10, 10, 10
    short.maxstring, short.maxother, short.maxlong = TEXT_LIMIT, TEXT_LIMIT, TEXT_LIMIT
    try:
        text = replace_surrogates(short.repr(value))
    except BaseException:  # noqa: BLE001 -- the user's __repr__, keys and items may raise anything
        return safe_repr(value, TEXT_LIMIT)
    return text if len(text) <= TEXT_LIMIT else text[: TEXT_LIMIT - 1] + "…"
