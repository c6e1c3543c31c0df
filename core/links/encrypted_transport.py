"""A transport that encrypts the bytes of another one, its *carrier*.

It holds no clear text back in either direction, so the carrier's flow control is its own. It also closes as the carrier does,
without TLS's closing alert: a frame has a length, so one that was cut short is never delivered.
"""

import asyncio
import ssl
from collections.abc import Iterable
from typing import Any, cast

from quorate.core.authentication.encryption import Encryption
from quorate.core.host.early_reads import CARRIER


class EncryptedTransport(asyncio.Transport, asyncio.Protocol):
    """The transport of `protocol`, and the protocol of `carrier`. The caller begins TLS with `data_received`."""

    def __init__(
        self, carrier: asyncio.Transport, protocol: asyncio.Protocol, encryption: Encryption
    ) -> None:
        super().__init__()
        self._carrier = carrier
        self._protocol = protocol
        self._encryption = encryption
        self._error: ssl.SSLError | None = None
        carrier.set_protocol(self)

    # -- events of the carrier -----------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        try:
            text = self._encryption.receive(data)
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._push()
        if text:
            self._protocol.data_received(text)

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        protocol, self._protocol = self._protocol, asyncio.Protocol()  # it refers to this transport
        protocol.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    # -- for the protocol ----------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        try:
            self._encryption.send(data)
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._push()

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(list_of_data))

    def get_write_buffer_size(self) -> int:
        return self._carrier.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._carrier.get_extra_info(name, self._carrier if name == CARRIER else default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast(asyncio.Protocol, protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def is_closing(self) -> bool:
        return self._carrier.is_closing()

    def pause_reading(self) -> None:
        self._carrier.pause_reading()

    def resume_reading(self) -> None:
        self._carrier.resume_reading()

    def close(self) -> None:
        self._carrier.close()

    def abort(self) -> None:
        self._carrier.abort()

    def _push(self) -> None:
        records = self._encryption.bytes_to_send()
        if records and not self._carrier.is_closing():
            self._carrier.write(records)

    def _fail(self, error: ssl.SSLError) -> None:
        self._error = self._error or error.with_traceback(None)
        self._carrier.abort()
