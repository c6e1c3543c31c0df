"""TLS 1.3 without certificates, keyed by the handshake of one connection. Bytes in, bytes out.

The pre-shared key only authenticates the two ends. OpenSSL also runs an ephemeral key exchange, so a cookie that leaks later
does not open recorded traffic.

This is not the TLS of the event loop. That cannot begin with bytes that have been read already, and works only on the loop's
own transports.
"""

import ssl

_IDENTITY = "quorate"
_SUITE = "TLS_AES_128_GCM_SHA256"  # Python's pre-shared keys need SHA-256
_RECORD_BYTES = 2**14  # the most clear text that a record has
_WRITE_BYTES = 16 * _RECORD_BYTES  # a `MemoryBIO` never shrinks, so it gets large data in parts


class Encryption:
    """One end of a connection. After each call, the caller writes `bytes_to_send`. Its methods raise `ssl.SSLError`."""

    def __init__(self, key: bytes, *, server: bool) -> None:
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = _context(key, server=server).wrap_bio(self._in, self._out, server_side=server)
        self._is_ready = False
        self._early: list[bytes] = []  # clear text that waits for the end of the TLS handshake
        self._records: list[bytes] = []

    def receive(self, data: bytes) -> bytes:
        """Return the clear text that these bytes of the peer complete. The first call, even without bytes, begins TLS."""
        self._in.write(data)
        texts: list[bytes] = []
        try:
            if not self._is_ready:
                self._shake_hands()
            while self._in.pending:
                text = self._tls.read(_RECORD_BYTES)
                if not text:
                    raise ssl.SSLError("the peer has ended TLS")
                texts.append(text)
        except ssl.SSLWantReadError:
            pass  # OpenSSL keeps the beginning of the next record
        return b"".join(texts)

    def send(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt clear text for the peer."""
        if not self._is_ready:
            self._early.append(bytes(data))
            return
        rest = memoryview(data)
        while rest:
            rest = rest[self._tls.write(rest[:_WRITE_BYTES]) :]
            self._records.append(self._out.read())

    def bytes_to_send(self) -> bytes:
        """Return the bytes to write to the peer now."""
        records, self._records = self._records, []
        if self._out.pending:
            records.append(self._out.read())
        return b"".join(records)

    def _shake_hands(self) -> None:
        self._tls.do_handshake()
        self._is_ready = True
        early, self._early = self._early, []
        self.send(b"".join(early))


def _context(key: bytes, *, server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ciphersuites(_SUITE)
    if server:
        context.num_tickets = 0  # sessions are never resumed
        context.set_psk_server_callback(lambda identity: key)
    else:
        context.check_hostname = False
        # No CA is trusted. With `CERT_NONE`, a server could show any certificate instead of using the key.
        context.verify_mode = ssl.CERT_REQUIRED
        context.set_psk_client_callback(lambda hint: (_IDENTITY, key))
    return context
