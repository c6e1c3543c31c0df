"""The methods by which a `Durable` takes part in `protocol.py`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.core import CallRejected, NotCallable, QuorateError, reentrant, slices
from quorate.registry.due.waker import WAKE
from quorate.registry.routing.messages import decode_answer
from quorate.registry.transactions.messages import (
    Method,
    handle,
    handle_eagerly,
    invoke,
    is_plain,
    kind_of,
    runs_ahead,
)

from .mail import Mail
from .protocol import CONFIRM, DELIVER, DROP, LIST, REFUSED, RETRY, Attempt
from .refusals import Refused
from .rows import Row, encode, key_of
from .sender import AT_ONCE

PAGE_BYTES = 128 * 1024


def methods_for(raw: dict[str, Method], hook: Method | None) -> dict[str, Method]:
    """Those of a class that has the methods `raw`, and this `on_refused`."""
    variants = {name + DELIVER: _once(method) for name, method in raw.items() if name.isidentifier()}
    own: dict[str, Method] = {CONFIRM: _confirm, LIST: _list, RETRY: _retry, DROP: _drop}
    return variants | own | ({} if hook is None else {REFUSED: _telling(hook)})


def suits_dormant(method: str) -> bool:
    """Whether a dormant object handles this method. A repeated message must not begin a new life."""
    return method in (WAKE, CONFIRM, LIST, RETRY, DROP) or method.endswith(DELIVER)


def _once(method: Method) -> Method:
    kind = kind_of(method)

    async def deliver(server: Any, /, *fields: Any) -> Any:
        mail, attempt = server._quorate_runtime.need_mail(), Attempt(*fields)
        one, awake = mail.journal.begin(kind), None if server._quorate_runtime.dormant else server
        work = partial(mail.receiver.answer, one, attempt, method, awake)
        try:
            return await handle(mail.journal, work, begun=one)
        except Exception as error:
            mail.sender.own_method_raised(key_of(attempt.stream, attempt.number), error)
            raise

    def deliver_plainly(server: Any, /, *fields: Any) -> Any:
        mail, attempt = server._quorate_runtime.need_mail(), Attempt(*fields)
        journal = mail.journal
        # An object sends itself its effects outside, so these do not run ahead of a commit.
        is_own = (attempt.shard, attempt.entity) == (journal.owned.name, journal.key)
        if is_own or server._quorate_runtime.dormant or journal.must_wait():
            return deliver(server, *fields)
        return handle_eagerly(journal, mail.receiver.answer, attempt, method, server)

    vars(deliver)["_quorate_reentrant"] = hasattr(method, "_quorate_reentrant")
    return runs_ahead(deliver_plainly) if is_plain(method) else deliver


def _telling(hook: Method) -> Method:
    async def tell(server: Any, key: str, kind: int, body: bytes) -> None:
        mail = server._quorate_runtime.need_mail()

        async def work() -> None:
            for row in mail.sender.find(key):
                refused = _refused(mail, row, kind, body)
                mail.sender.take(row)
                await invoke(mail.journal, hook, server, (refused,), {})
                if mail.sender.find(key):  # the hook has discarded its changes
                    mail.sender.take(row)

        try:
            await handle(mail.journal, work)
        except Exception as error:
            mail.sender.own_method_raised(key, error)
            raise

    return tell


def _refused(mail: Mail, row: Row, kind: int, body: bytes) -> Refused:
    codec = mail.journal.codec
    try:
        codec.decode(body)  # `decode_answer` would put another error in the place of an unknown one
        (args, kwargs), (_, error) = codec.decode_call(row.arguments), decode_answer(codec, kind, body)
    except QuorateError as why:
        raise CallRejected(
            NotCallable(f"it was refused, and the sender cannot read it for @on_refused: {why}")
        ) from None
    assert error is not None
    return Refused(mail.post.ref(*row.to), row.method, tuple(args), kwargs, error, row.key)


@reentrant
async def _confirm(server: Any, stream: bytes, number: int) -> bool:
    return await server._quorate_runtime.need_mail().sender.confirm(stream, number)


@reentrant
async def _list(server: Any, after: int) -> list[bytes]:
    page, size_bytes = list[bytes](), 0
    for number, row in server._quorate_runtime.need_mail().sender.rows.items():
        if number > after and size_bytes < PAGE_BYTES:
            page.append(encode(row))
            size_bytes += len(page[-1])
    return page


async def _retry(server: Any, key: str | None) -> int:
    mail = server._quorate_runtime.need_mail()
    return await _for_each(mail, key, partial(mail.sender.retry, named=key is not None))


async def _drop(server: Any, key: str | None) -> int:
    mail = server._quorate_runtime.need_mail()
    return await _for_each(mail, key, mail.sender.drop)


async def _for_each(mail: Mail, key: str | None, act: Callable[[Row], None]) -> int:
    async def work() -> int:
        count = 0
        async for some in slices(mail.sender.find(key), AT_ONCE):
            for row in filter(None, (mail.sender.rows.get(one.number) for one in some)):
                act(row)
                count += 1
        return count

    return int(await handle(mail.journal, work))
