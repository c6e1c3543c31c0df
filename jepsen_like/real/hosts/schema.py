"""A temporary schema in the user's PostgreSQL, for the cluster of the demo. Nothing else in that database is touched."""

import logging
import os
import re
import secrets
from contextlib import suppress
from urllib.parse import urlencode

from quorate.consensus.engines.sql.postgres_connector import Connector
from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.core import RealNetwork
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.forward import Forward

from .postgres import MACHINE
from .store import Site, StoreHost

log = logging.getLogger("quorate.harness")

STATEMENT_S = 30.0


class SchemaHost(StoreHost):
    """Creates the schema, and drops it at the end. It needs the proxy network, whose nodes can reach other computers.

    If possible, the nodes connect through that network, so that a cut keeps them from the database. Otherwise they are `direct`:
    with several hosts, with a socket, or if the login depends on the host's name.
    """

    machines = (MACHINE,)
    direct = True

    def __init__(self, url: str) -> None:
        super().__init__("postgresql")
        self._schema = f"quorate_demo_{secrets.token_hex(6)}"
        url = re.sub(r"#[^@]*$", "", url.strip())  # a fragment would hide the parameter
        self._url = self._address = f"{url}{'&' if '?' in url else '?'}schema={self._schema}"
        self._parts = read_url(self._url)
        assert self._parts.schemas == (self._schema,)
        self.where = f"a temporary schema, {self._parts.where}"

    async def open(self, site: Site) -> None:
        await _execute(self._url, f"CREATE SCHEMA {self._schema}")
        site.stack.push_async_callback(self._drop)
        await self._forward(site)

    def address(self, node: str) -> str:
        return self._address

    async def _forward(self, site: Site) -> None:
        parts, front = self._parts, site.network.address(MACHINE)
        host, *others = parts.hosts
        if others or host.name[:1] in ("", "/") or parts.parameters.get("sslmode") == "verify-full":
            return
        port = int(host.port or os.environ.get("PGPORT") or 5432)
        at = site.network.listen_host(MACHINE), front.port
        await site.stack.enter_async_context(Forward(RealNetwork(), host.name, port, at=at))
        way = {"host": front.host, "port": front.port, "schema": self._schema, "pgbouncer": parts.pooled}
        url = f"{parts.dsn}&{urlencode(way)}"
        with suppress(HarnessError):
            await _execute(url, f"SELECT '{self._schema}'::regnamespace")  # so it is the same database
            self._address, self.direct = url, False

    async def _drop(self) -> None:
        statement = f"DROP SCHEMA {self._schema} CASCADE"
        try:
            await _execute(self._url, statement)
        except HarnessError as error:
            log.warning("%s. The temporary schema may be left: run `%s`", error, statement)


async def _execute(url: str, statement: str) -> None:
    connector, connection = Connector(read_url(url)), None
    try:
        connection = await connector.connect()
        await connection.execute(statement, timeout=STATEMENT_S)
    except Exception as error:  # noqa: BLE001 -- asyncpg's errors have no common base
        raise HarnessError(str(connector.problem(error, sent=connection is not None))) from None
    finally:
        if connection is not None:
            connection.terminate()
