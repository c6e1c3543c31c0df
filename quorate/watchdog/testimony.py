"""What a watchdog says after the death of its node, and the program of its process."""

import asyncio
import json
import logging
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from quorate.consensus.engines.client.store_client import StoreClient
from quorate.core import TLS, ConfigError, QuorateError, Runtime, sleep, timeout
from quorate.core.admin.client import AdminClient
from quorate.core.authentication.cookie import Cookie, Keys, keys_of
from quorate.core.children.watchdog_process import exit_after, last_line_of
from quorate.core.host.real import real_runtime

log = logging.getLogger("quorate.node")

RETRY_S = 0.1  # before a voter is asked again


@dataclass(frozen=True, slots=True)
class Testimony:
    """The node `holder` is dead, so its `session` may be closed. After `limit_s`, that session has probably expired."""

    cluster: bytes
    holder: str
    session: int
    voters: tuple[str, ...]
    limit_s: float
    keys: Keys  # not the cookie, so that the report does not wait for scrypt
    tls_files: tuple[str, ...] = ()

    @classmethod
    def of(
        cls, holder: str, store: StoreClient, cookie: Cookie, tls_files: tuple[str, ...] = ()
    ) -> Self | None:
        """What to say if this node dies now. None if it has no session."""
        status = store.status()
        if not status.session:
            return None
        voters = tuple(voter for voter in status.voters if voter != holder)
        return cls(
            store.cluster_id,
            holder,
            status.session,
            voters,
            store.timing.busy_ttl_s,
            keys_of(cookie),
            tls_files,
        )

    def encode(self) -> bytes:
        """One line."""
        keys = [key.hex() for key in self.keys.each]
        fields = [
            self.cluster.hex(),
            self.holder,
            self.session,
            self.voters,
            self.limit_s,
            keys,
            self.tls_files,
        ]
        return json.dumps(fields).encode()

    @classmethod
    def decode(cls, line: bytes) -> Self:
        cluster, holder, session, voters, limit_s, hex_keys, files = json.loads(line)
        keys = Keys(tuple(map(bytes.fromhex, hex_keys)))
        return cls(bytes.fromhex(cluster), holder, session, tuple(voters), limit_s, keys, tuple(files))


class Certificates:
    """The last valid TLS files, as the node has them. The files themselves may be incomplete when the node dies."""

    def __init__(self, runtime: Runtime) -> None:
        self._clock = runtime.clock
        self._tls: TLS | None = None

    def load(self, files: tuple[str, ...]) -> TLS | None:
        """Read the files if they have changed. Raises `ConfigError` if they have never been valid."""
        if self._tls is not None:
            self._tls.context(self._clock.monotonic(), server=False)
        elif files:
            self._tls = TLS(*files)
        return self._tls


def main(parent: int) -> None:
    """Wait for the death of the node, and testify."""
    runtime = real_runtime()
    certificates = Certificates(runtime)

    def prepare(line: bytes) -> None:
        with suppress(ConfigError):
            certificates.load(Testimony.decode(line).tls_files)

    line = last_line_of(parent, prepare)
    if line is None:
        return
    testimony = Testimony.decode(line)
    exit_after(testimony.limit_s + 1)
    if testimony.voters and not asyncio.run(testify(runtime, testimony, certificates)):
        log.warning(
            "%s has died, but no voter has confirmed the report of its watchdog within %g s. Its singletons move when its "
            "session has expired",
            testimony.holder,
            testimony.limit_s,
        )


async def testify(runtime: Runtime, testimony: Testimony, certificates: Certificates | None = None) -> bool:
    """Tell all voters concurrently, because some may be down. Returns whether one confirmed that the session is closed."""
    closed = asyncio.Event()
    try:
        tls = (certificates or Certificates(runtime)).load(testimony.tls_files)
    except ConfigError as error:
        log.warning("the watchdog of %s cannot connect: %s", testimony.holder, error)
        return False

    async def tell(voter: str) -> None:
        while not closed.is_set():
            try:
                async with AdminClient(
                    runtime, voter, testimony.keys, timeout_s=testimony.limit_s, tls=tls
                ) as client:
                    await client.request("died", [testimony.cluster, testimony.holder, testimony.session])
                    closed.set()
            except QuorateError:
                await sleep(runtime.clock, RETRY_S)

    tasks = [asyncio.create_task(tell(voter)) for voter in testimony.voters]
    try:
        with suppress(TimeoutError):
            async with timeout(runtime.clock, testimony.limit_s):
                await closed.wait()
    finally:
        for task in tasks:
            task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return closed.is_set()
