"""A client for the operations of a node in the same event loop, which needs no port."""

from collections.abc import Callable
from typing import Self

from quorate.core import AdminClient, CallTimeout, LinkError, ProcessNode, QuorateError, RemoteError, timeout
from quorate.core.admin.server import decode_reply, encode_reply
from quorate.core.values.address import has_no_port


class LocalClient:
    """Has the methods, the results and the errors of `AdminClient`."""

    def __init__(self, node: ProcessNode) -> None:
        self._node = node

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def connect(self) -> None:
        pass

    async def close(self) -> None:
        pass

    async def request(self, op: str, args: object = None, *, timeout_s: float = 5.0) -> object:
        try:
            async with timeout(self._node.lowlevel.runtime.clock, timeout_s):
                result = await self._node.lowlevel.admin.run(op, args)
        except QuorateError as error:
            raise RemoteError(type(error).__name__, str(error)).with_outcome("unknown") from error
        except TimeoutError as error:
            raise CallTimeout(
                f"{op!r} did not finish within {timeout_s:g} s. It may have been carried out, or may still be"
            ) from error
        return decode_reply(encode_reply(0, result))[2]  # a copy, with the types of a reply


Client = AdminClient | LocalClient


def require_port(node: str) -> None:
    """Raise `LinkError` if this is the name of a node that does not listen."""
    if has_no_port(node):
        raise LinkError(f'{node} has the topology "none", so it has no port and cannot be asked')


def client_for(address: str, *, own: ProcessNode | None, dial: Callable[[str], AdminClient]) -> Client:
    """A client for any node, which may be `own`, the node of this event loop. Raises `LinkError`, `ConfigError`."""
    if own is not None and address == own.name and has_no_port(address):
        return LocalClient(own)
    require_port(address)
    return dial(address)
