"""The methods by which a `Durable` takes part in `outbox/protocol.py`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.core import CallRejected, NotCallable, QuorateError, reentrant, slices
from quorate.core.processes.calls import Request
from quorate.durable.outbox.mail import Mail
from quorate.durable.outbox.refusals import Refused
from quorate.durable.outbox.rows import Row, encode, is_of_deleted
from quorate.durable.outbox.sender import AT_ONCE
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.messages import Method, handle, invoke
from quorate.registry.routing.messages import WAKE, decode_answer
from quorate.registry.routing.outbox_calls import CONFIRM, DELIVER, DROP, LIST, REFUSED, RETRY

PAGE_BYTES = 128 * 1024


def methods_for(hook: Method | None) -> dict[str, Method]:
    """Those of a class that has this `on_refused`. `durable/entry.py` adds the variants `DELIVER`."""
    own: dict[str, Method] = {CONFIRM: _confirm, LIST: _list, RETRY: _retry, DROP: _drop}
    return own | ({} if hook is None else {REFUSED: _telling(hook)})


def suits_dormant(request: Request, journal: Journal | None) -> bool:
    """Whether a dormant object handles this message. A repeated message must not begin a new life."""
    if (method := request.method) == REFUSED:
        return journal is not None and is_of_deleted(journal.parts.get, request.args[0])
    return method in (WAKE, CONFIRM, LIST, RETRY, DROP) or method.endswith(DELIVER)


def _telling(hook: Method) -> Method:
    async def tell(server: Any, key: str, kind: int, body: bytes) -> None:
        mail = server._quorate_runtime.need_mail()

        async def work() -> None:
            for row in (one for one in mail.sender.find(key) if not one.sender_deleted):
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
    mail: Mail = server._quorate_runtime.need_mail()
    return await mail.sender.confirm(stream, number)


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
