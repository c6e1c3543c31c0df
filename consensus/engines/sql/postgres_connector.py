"""Makes connections to PostgreSQL, for the log and for states, and says what their errors mean."""

import asyncio
import inspect
import ipaddress
import logging
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import cycle
from math import inf
from time import monotonic
from typing import Any

import asyncpg

from quorate.core import RealClock
from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.hurry import current_hurry, pace_of, patient_timeout, unhurried
from quorate.core.host.real import socket_of
from quorate.core.host.routes import source_towards
from quorate.core.values.address import is_loopback
from quorate.core.values.passwords import without_quoted_passwords

from .patience import Contended
from .port import REFUSED_S, DatabaseProblem, Password
from .postgres_url import WHY_HIDDEN, Host, PostgresUrl

log = logging.getLogger("quorate.consensus")

STARVED_S = 1.0  # for a statement that needs neither a lock nor the disk
WARN_S = 60.0  # between two warnings of a starved pooler
INCOMPLETE = (
    "has tables quorate_* that lack rows or indexes. If no restore is under way, restore the whole schema"
)

# By SQLSTATE, or its beginning: what it means, and whether it lasts. After these errors, nothing was committed.
_REFUSALS = {
    "25006": ("is read-only. Use the primary, or wait for the failover", False),
    "28": ("refused the login. Check the user, the password, sslmode and pg_hba.conf", True),
    "3D000": ("does not exist. Create it, or correct its name", True),
    "3F000": (
        "has lost the store's schema. Restore it. To begin with an empty store, stop all nodes, then start them",
        False,
    ),
    "40": ("rolled the statement back", False),
    "42501": (
        (
            "refused a permission. The role needs USAGE on the schema, SELECT, INSERT, UPDATE and DELETE on the tables "
            "quorate_*, and EXECUTE on the routines quorate_*. The first start also needs CREATE"
        ),
        True,
    ),
    "42883": ("lacks the routines quorate_*. Restore the whole schema, not only its tables", False),
    "42P01": (
        "has lost the store's tables. Restore them. To begin with an empty store, stop all nodes, then start them",
        False,
    ),
    "42P10": (INCOMPLETE, False),
    "53100": ("is full. Free some space on its disk", False),
    "53300": (
        "has too many connections. A node uses up to four: raise max_connections, or use a pooler",
        False,
    ),
    "55P03": ("is blocked by a lock, or waits for a synchronous standby. See pg_stat_activity", False),
}
# Classes of SQLSTATE: errors in data, constraints, limits and users' functions; and those of the server's present condition.
_OF_A_ROW = ("09", "20", "21", "22", "23", "27", "2F", "38", "39", "44", "54", "P0")
_OF_THE_SERVER = ("08", "25", "40", "53", "55", "57", "58", "XX")
_BAD_PARAMETER = ("cannot be used with a parameter of its URL. Correct or remove it", True)
# PgBouncer has one SQLSTATE for all its errors.
_POOLER_REFUSALS = {
    "authentication failed": _REFUSALS["28"],
    "no such user": _REFUSALS["28"],
    "no such database": _REFUSALS["3D000"],
    "no more connections": _REFUSALS["53300"],
    "unsupported startup parameter": _BAD_PARAMETER,
}


class NotConnected(DatabaseProblem, ConnectionError):
    """A login has failed."""


class Dropped(DatabaseProblem):
    """A table or routine is missing. The connection stays, so that a node which starts can see that the store is in use."""


class _NoPassword(Exception):
    """The function for the password has failed."""


class _Driver(asyncpg.Connection):  # type: ignore[misc]  # asyncpg has no types
    """Reports the server's messages as they arrive. A listener gets them a turn later, when a `Hurry` has used the result."""

    on_message: Callable[[object, Any], None] | None = None

    def _process_log_message(self, fields: Any, last_query: Any) -> None:
        if self.on_message is not None:
            self.on_message(self, asyncpg.PostgresLogMessage.new(fields))


class LoginLoop:
    """Lets a `Hurry` read the replies of a login, which otherwise take about twenty turns.

    It is the running loop, as the `loop` of `asyncpg.connect`, which has no other way to show its transport before it returns.
    """

    def __init__(self, awaited: list[asyncio.BaseTransport]) -> None:
        self._loop, self._awaited = asyncio.get_running_loop(), awaited
        self._transport: asyncio.BaseTransport | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def create_connection(self, *args: Any, **options: Any) -> Any:
        return await self._connect(self._loop.create_connection(*args, **options))

    async def create_unix_connection(self, *args: Any, **options: Any) -> Any:
        return await self._connect(self._loop.create_unix_connection(*args, **options))

    async def start_tls(self, *args: Any, **options: Any) -> Any:
        if not isinstance(self._loop, asyncio.BaseEventLoop):
            self._read_early(None)  # uvloop must read the handshake itself
        self._read_early(await self._loop.start_tls(*args, **options))
        return self._transport

    async def _connect(self, connecting: Awaitable[Any]) -> Any:
        transport, protocol = await unhurried(connecting)
        self._read_early(transport)
        return transport, protocol

    def _read_early(self, transport: asyncio.BaseTransport | None) -> None:
        if self._transport is not None:
            self._awaited.remove(self._transport)
        self._transport = transport
        if transport is not None:
            self._awaited.append(transport)


@contextmanager
def login_loop() -> Iterator[LoginLoop | None]:
    """Around a login and its first statements. Gives None unless the task is hurried."""
    loop = LoginLoop(hurry.awaited) if (hurry := current_hurry()) else None
    try:
        yield loop
    finally:
        if loop is not None:
            loop._read_early(None)


class Connector:
    """Connects to the writable host of a URL, and finds out whether a pooler stands in between.

    Unless the URL has a password, `password` is called for each login.
    """

    def __init__(self, url: PostgresUrl, password: Password | None = None) -> None:
        self.url = url
        self.password = None if "password" in url.parameters else password
        self._refused_since = inf  # of the logins after the last one that worked
        self._warned_at = -inf
        self.pooled = url.pooled  # then a connection keeps nothing from one transaction to the next
        self._first = 0  # the host to try first
        self._tls: ssl.SSLContext | None = None
        self._logged: set[str | None] = set()  # the sources of the server's warnings

    def log_once(self, source: str | None, warning: str) -> None:
        """The server may add a warning to every write, each time with other numbers. `source` is its function that warns."""
        if source not in self._logged:
            self._logged.add(source)
            log.warning("the database %s has given a warning: %s", self.url.where, warning)

    async def connect(
        self, accepted: Callable[[], None] = lambda: None, loop: LoginLoop | None = None
    ) -> Any:
        """Returns a connection of asyncpg, or raises its error. With several hosts, that is the one most likely to pass.

        It calls `accepted` when the server has accepted the login.
        """
        hosts, first = _with_ports(self.url.hosts), self._first
        errors: list[Exception] = []
        for index in (*range(first, len(hosts)), *range(first)):
            self._first = (index + 1) % len(hosts)  # a silent host can use up the caller's time
            try:
                async with patient_timeout(RealClock(), self.url.connect_timeout_s):
                    connection = await self._connect_to(hosts[index], accepted, loop)
            except Exception as error:  # noqa: BLE001 - one of them is raised below
                errors.append(error)
                if not isinstance(error, ConnectionRefusedError):
                    self._tls = None  # the files of its certificates may have been renewed
                if self.password is None and _refusal_of_login(error) == _REFUSALS["28"]:
                    self._refused_since = min(self._refused_since, monotonic())
            else:
                self._first, self._refused_since = index, inf
                return connection
        raise min(errors, key=lambda error: self.problem(error).lasting)

    async def ask_password(self) -> str | None:
        """Call the function, if there is one. A `def` runs in a thread."""
        if self.password is None:
            return None
        try:
            blocks = not inspect.iscoroutinefunction(self.password)
            found: object = await asyncio.to_thread(self.password) if blocks else self.password()
            if inspect.isawaitable(found):
                found = await unhurried(found)
        except Exception as error:  # noqa: BLE001 - the user's code
            raise _NoPassword(f"{type(error).__name__}: {without_quoted_passwords(str(error))}") from None
        if not isinstance(found, str):
            raise _NoPassword(f"it must return a str, not {type(found).__name__}")
        return found

    @contextmanager
    def expecting_prompt_reply(self, *, undecided: bool = False) -> Iterator[None]:
        """Around a trivial statement. If that takes long, a pooler has not passed it on. `undecided`: there may be one."""
        timer = asyncio.get_running_loop().call_later(STARVED_S, self._warn_of_pooler, undecided, monotonic())
        try:
            yield
        finally:
            timer.cancel()

    def _warn_of_pooler(self, undecided: bool, since: float) -> None:
        now = monotonic()
        paused = now > since + 1.1 * STARVED_S or pace_of(RealClock()).overload()
        if (self.pooled or undecided) and not paused and now > self._warned_at + WARN_S:
            self._warned_at = now
            log.warning(
                "%s accepts logins, but statements wait. %s such as PgBouncer, which has no free connection to the server. "
                "Singletons stop while a node cannot renew its session. Give Quorate a user of its own, and so a pool of its own, "
                "or connect it directly",
                *(self.url.where, "It is a pooler" if self.pooled else "It may be a pooler"),
            )

    async def own_host(self) -> str:
        """The address of this machine on the route to the database. No packet is sent to the database."""
        for host in self.url.hosts:
            name = host.name or os.environ.get("PGHOST", "").partition(",")[0]
            if name in ("", "localhost") or name.startswith("/"):
                return "127.0.0.1"
            if address := await source_towards(name):
                return address
        # The name of a container resolves only while it runs.
        address = await source_towards(socket.gethostname())
        if address is None or ipaddress.ip_address(address).is_loopback:
            raise DatabaseProblem(f"the host of the database {self.url.where} is unknown, or has no route")
        return address

    async def exact_address(self) -> str:
        """All that selects the server, or "" if a service file may. It can contain a password."""
        if "service" in self.url.parameters or os.environ.get("PGSERVICE"):
            return ""
        machine = socket.gethostname() if is_loopback(await self.own_host()) else ""
        variables = [os.environ.get(name, "") for name in ("PGHOST", "PGPORT", "PGDATABASE")]
        return repr([machine, *map(str, self.url.hosts), self.url.parameters.get("dbname"), *variables])

    def problem(self, error: Exception, *, sent: bool = False, writes: bool = False) -> DatabaseProblem:
        """Explains the error of a login, or of a statement that was `sent`."""
        refusal = _refusal(error) if sent else _refusal_of_login(error)
        meaning, lasting = refusal or ("did not complete a statement" if sent else "cannot be reached", False)
        # Further lines are details, which can quote a row.
        cause = str(error).partition("\n")[0] or type(error).__name__
        if self.url.hidden and not sent:
            cause = f"{type(error).__name__}; {WHY_HIDDEN}"
        fatal = getattr(error, "severity_en", None) in ("FATAL", "PANIC")
        outdated = refusal == _REFUSALS["28"] and monotonic() >= self._refused_since + REFUSED_S
        if outdated:
            meaning += (
                ". If the password has changed, restart this node, or pass a function as database_password="
            )
        kind = NotConnected if not sent else DatabaseProblem if fatal else _kind_of(refusal)
        if is_of_driver := sent and isinstance(error, asyncpg.PostgresError | asyncpg.InterfaceError):
            driver: type = type(error)
            kind = _with_type_of_driver(kind, driver)
        problem = kind(
            f"the database {self.url.where} {meaning} ({cause})",
            in_doubt=sent and writes and (refusal is None or fatal),
            lasting=lasting,
            needs_restart=outdated,
            crowded=not sent and refusal == _REFUSALS["53300"],
        )
        if is_of_driver:
            vars(problem).update(vars(error))
        return problem

    async def _connect_to(self, host: Host, accepted: Callable[[], None], loop: LoginLoop | None) -> Any:
        if host.name and not host.name.startswith("/"):
            _check_files(self.url)
        if self.url.system_roots and self._tls is None:
            self._tls = await asyncio.to_thread(_system_tls, self.url)
        pooled = self.pooled
        connection: Any = await asyncpg.connect(
            self.url.dsn,
            host=host.name or None,
            port=host.port or None,
            password=await self.ask_password(),
            ssl=self._tls,
            loop=loop,
            connection_class=_Driver,
            statement_cache_size=0 if pooled else 100,
            max_cached_statement_lifetime=0,
        )
        try:
            accepted()
            if loop is not None:
                connection._loop = asyncio.get_running_loop()  # by which asyncpg looks up its tasks
            if (own := socket_of(connection._transport)) is None:
                raise ConnectionResetError("the server has closed the connection after the login")
            FORK_GUARD.add(own.fileno())
            if self.url.keepalive is not None:
                self.url.keepalive.apply(own)
            # A pooler invents the process id that it reports at the login.
            probe = f"SELECT WHERE pg_backend_pid() = {connection.get_server_pid()}"
            with self.expecting_prompt_reply(undecided=True):
                if pooled or await connection.execute(probe) == "SELECT 1":
                    return connection
        except BaseException:
            connection.terminate()
            raise
        connection.terminate()
        self.pooled = True
        return await self._connect_to(host, accepted, loop)


def _with_ports(hosts: tuple[Host, ...]) -> list[Host]:
    """As in asyncpg, a host in the URL settles its port, so that of a service does not apply."""
    defaults = (os.environ.get("PGPORT") or "5432").split(",")
    if len(defaults) not in (1, len(hosts)) and any(host.name and not host.port for host in hosts):
        raise ValueError("PGPORT must be one number, or one for each host")
    return [
        Host(host.name, host.port or default) if host.name else host
        for host, default in zip(hosts, cycle(defaults))
    ]


def refuses_row(error: Exception) -> bool:
    """Whether the server has rolled a statement back because of its data. The connection is still good."""
    if getattr(error, "severity_en", None) != "ERROR":
        return False
    state: str = getattr(error, "sqlstate", None) or ""
    # A trigger may raise any code, and a policy for rows has that of a missing permission.
    if getattr(error, "server_source_function", None) in ("exec_stmt_raise", "ExecWithCheckOptions"):
        return not state.startswith(_OF_THE_SERVER)
    return state.startswith(_OF_A_ROW)


def _refusal(error: Exception) -> tuple[str, bool] | None:
    state: str = getattr(error, "sqlstate", None) or ""
    if state == "40003":  # statement_completion_unknown
        return None
    return _REFUSALS.get(state) or _REFUSALS.get(state[:2])


def _kind_of(refusal: tuple[str, bool] | None) -> type[DatabaseProblem]:
    if refusal in (_REFUSALS["40"], _REFUSALS["55P03"]):
        return Contended
    return (
        Dropped
        if refusal in (_REFUSALS["3F000"], _REFUSALS["42883"], _REFUSALS["42P01"])
        else DatabaseProblem
    )


@cache
def _with_type_of_driver(kind: type[DatabaseProblem], driver: type) -> type[DatabaseProblem]:
    """Programs that call a state store may catch either. A copy for another process has only the first type."""

    def reduce(problem: DatabaseProblem) -> tuple[object, ...]:
        return kind, problem.args, vars(problem)

    return type(kind.__name__, (kind, driver), {"__module__": kind.__module__, "__reduce__": reduce})


def _refusal_of_login(error: Exception) -> tuple[str, bool] | None:
    if isinstance(error, _NoPassword):
        return "needs a password, but the function in database_password has failed", False
    if isinstance(error, ssl.SSLCertVerificationError):
        return "has a certificate that cannot be verified. Check the host's name and sslrootcert", True
    if isinstance(error, asyncpg.TargetServerAttributeNotMatched):
        return _REFUSALS["25006"]
    if isinstance(error, ValueError) or getattr(error, "sqlstate", "") in (
        "42704",
        "42601",
        "22023",
        "55P02",
    ):
        return _BAD_PARAMETER
    if "rejected SSL upgrade" in str(error):
        return "has no TLS, which sslmode or channel_binding demands", True
    known = (refusal for words, refusal in _POOLER_REFUSALS.items() if words in str(error))
    return _refusal(error) or next(known, None)


def _check_files(url: PostgresUrl) -> None:
    """The error of `ssl` would name no file, and look like that of a missing socket."""
    mode = url.parameters.get("sslmode", "prefer")
    names = [] if mode == "disable" else ["sslcert"]
    if mode not in ("disable", "allow", "prefer") and not url.system_roots:
        names.append("sslrootcert")
    if names and "sslcert" in url.parameters:
        names.append("sslkey")
    for name in names:
        if name in url.parameters and not os.access(url.parameters[name], os.R_OK):
            raise ValueError(f"the file of {name} cannot be read")


def _system_tls(url: PostgresUrl) -> ssl.SSLContext:
    given, context = url.parameters, ssl.create_default_context()
    context.set_alpn_protocols(["postgresql"])
    if "sslcert" in given:
        context.load_cert_chain(given["sslcert"], given.get("sslkey"), given.get("sslpassword", ""))
    if given.get("ssl_min_protocol_version") == "TLSv1.3":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context
