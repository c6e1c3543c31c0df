"""PostgreSQL and PgBouncer on a machine of their own, for a cluster whose nodes keep their log there.

The primary listens at the machine's first port, and PgBouncer, in transaction mode, at the second. A promoted standby takes
over the primary's address, as with a managed service. The nodes have a password, and a role without special rights. The
harness uses sockets in a private folder, which no fault of the network affects.
"""

import asyncio
import os
import pwd
import secrets
import shutil
import signal
from pathlib import Path
from typing import Any

import asyncpg

from quorate.core import ConfigError
from quorate.jepsen_like.real.errors import HarnessError

from .processes import ProcessGroup, die_with_parent
from .store import Server, Site, StoreHost, exit_error

MACHINE = "database"
ROLE = "jepsen"
ADMIN = "harness"
STANDBY_PORT = 1  # only a part of the name of its socket
PATIENCE_S = 120.0
AGAIN_S = 0.1
LAST_ROW = "SELECT max(n) FROM public.quorate_log"

SETTINGS = (
    "fsync=off",  # no fault cuts the power, and each recovery would sync a thousand files
    "shared_buffers=16MB",
    "dynamic_shared_memory_type=mmap",  # so a killed server leaves nothing in /dev/shm
    "wal_keep_size=64MB",
    "max_connections=200",
)
POOLER = """\
[databases]
postgres = host={folder} port={primary}
[pgbouncer]
listen_addr = {host}
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = {folder}/users.txt
pool_mode = transaction
default_pool_size = 4
max_client_conn = 200
server_login_retry = 1
log_connections = 0
log_disconnections = 0
"""


class PostgresHost(StoreHost):
    """Runs the servers. Every second node connects through PgBouncer. All methods raise `HarnessError`."""

    machines = (MACHINE,)
    where = "a temporary PostgreSQL without fsync; every second node connects through PgBouncer"

    def __init__(self) -> None:
        super().__init__("postgresql")
        self._programs = _find("initdb", "postgresql").resolve().parent
        self._pgbouncer = _find("pgbouncer", "pgbouncer")
        # Both servers refuse to run as root.
        self._user = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
        if self._user is not None and not die_with_parent():
            raise ConfigError(
                "to start PostgreSQL, root needs setpriv: on Debian, apt-get install util-linux"
            )
        self._password = secrets.token_hex(16)
        self._env: dict[str, str | None] = {name: None for name in os.environ if name.startswith("PG")}

    async def open(self, site: Site) -> None:
        self._site = site
        self._port = site.network.address(MACHINE).port
        # The workspace is closed to other users, and its path may be too long for a socket.
        self._folder = site.workspace.annex(Path("/var/tmp"))
        self._write_pooler_files()
        if self._user is not None:
            for path in (*self._folder.iterdir(), self._folder):
                os.chown(path, self._user.pw_uid, self._user.pw_gid)
        self._data, self._copy = self._folder / "a", self._folder / "b"
        self._primary = Server(site, MACHINE, "postgres", signal.SIGQUIT)
        self._standby = Server(site, MACHINE, "standby", signal.SIGQUIT)
        await self._run("initdb", self._data, "--locale=C", "--encoding=UTF8", "--wal-segsize=1")
        (self._data / "pg_hba.conf").write_text(
            f"local all,replication all trust\nhost postgres {ROLE} all scram-sha-256\n"
        )
        await self.start()
        await self._ask(f"CREATE ROLE {ROLE} LOGIN PASSWORD '{self._password}'")
        await self._ask(f"ALTER DATABASE postgres OWNER TO {ROLE}")
        argv = [*self._as_user(), str(self._pgbouncer), str(self._folder / "pgbouncer.ini")]
        await Server(site, MACHINE, "pgbouncer").start(argv, self._env)

    def address(self, node: str) -> str:
        network = self._site.network
        server = network.address(MACHINE, network.nodes.index(node) % 2)
        return f"postgresql://{ROLE}:{self._password}@{server}/postgres?sslmode=disable"

    # -- faults --------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the server at the nodes' address, and wait until it accepts connections."""
        await self._serve(self._primary, self._data, self._site.network.listen_host(MACHINE), self._port)

    async def stop(self, *, crash: bool) -> None:
        """Stop that server. After a crash, it has to recover from its write-ahead log."""
        await self._primary.stop(signal.SIGQUIT if crash else signal.SIGINT)

    async def started_at(self) -> str:
        return str(await self._ask("SELECT pg_postmaster_start_time()"))

    async def last_row(self) -> int:
        """Return the number of the last row of the cluster's log."""
        return int(await self._ask(LAST_ROW))

    async def add_standby(self) -> None:
        """Start a new asynchronous standby, from a backup of the primary."""
        await asyncio.to_thread(shutil.rmtree, self._copy, ignore_errors=True)
        source = f"--host={self._folder}", f"--port={self._port}"
        await self._run("pg_basebackup", self._copy, *source, "--checkpoint=fast", "--write-recovery-conf")
        await self._serve(self._standby, self._copy, "", STANDBY_PORT)

    async def hold_standby(self) -> None:
        """Let the standby receive all that was committed before this call, and then nothing more."""
        position = await self._ask("SELECT pg_current_wal_flush_lsn()::text")
        await self._until(f"SELECT pg_last_wal_replay_lsn() >= '{position}'", self._standby, STANDBY_PORT)
        await self._standby.stop(signal.SIGINT)

    async def switch_to_standby(self) -> None:
        """After `stop`: give the held standby the primary's address. It is read-only until `promote`."""
        self._data, self._copy = self._copy, self._data
        (self._data / "postgresql.auto.conf").write_text("")  # or it would follow itself
        await self.start()

    async def promote(self) -> None:
        await self._ask("SELECT pg_promote(false)")
        await self._until("SELECT NOT pg_is_in_recovery()", self._primary, self._port)

    # -- programs ------------------------------------------------------------------------------------------

    def _write_pooler_files(self) -> None:
        folder, network = self._folder, self._site.network
        host, port = network.listen_host(MACHINE), network.address(MACHINE, 1).port
        (folder / "users.txt").write_text(f'"{ROLE}" "{self._password}"\n')
        (folder / "pgbouncer.ini").write_text(
            POOLER.format(folder=folder, primary=self._port, host=host, port=port)
        )

    def _as_user(self) -> list[str]:
        """Return a prefix for commands on the machine, so that they do not run as root."""
        if self._user is not None:
            ids = f"--reuid={self._user.pw_uid}", f"--regid={self._user.pw_gid}", "--clear-groups"
            return ["setpriv", *ids, "--pdeathsig=QUIT", "--"]
        if self._site.network.name == "netns":  # in its namespaces, every user is root
            return ["unshare", f"--map-user={os.geteuid()}", f"--map-group={os.getegid()}", "--"]
        return []

    async def _run(self, name: str, data: Path, *options: str) -> None:
        """Run a program that makes a data directory."""
        workspace, network = self._site.workspace, self._site.network
        argv = [str(self._programs / name), f"--pgdata={data}", f"--username={ADMIN}", "--no-sync", *options]
        command, log = network.command(MACHINE, [*self._as_user(), *argv]), workspace.path / f"{name}.out"
        process = await ProcessGroup.start(workspace, command, env=self._env, log=log, cwd="/")
        try:
            if code := await process.wait():
                raise exit_error(name, code, log)
        finally:
            await process.kill()

    async def _serve(self, server: Server, data: Path, host: str, port: int) -> None:
        argv = [self._programs / "postgres", "-D", data, "-k", self._folder, "-h", host, "-p", port]
        await server.start([*self._as_user(), *map(str, argv), *(f"--{one}" for one in SETTINGS)], self._env)
        await self._until("SELECT true", server, port)

    async def _until(self, query: str, server: Server, port: int) -> None:
        loop, problem = asyncio.get_running_loop(), f"`{query}` stayed false"
        end_s = loop.time() + PATIENCE_S
        while loop.time() < end_s:
            await server.check()
            try:
                if await self._ask(query, port):
                    return
            except HarnessError as error:
                problem = str(error)
            await asyncio.sleep(AGAIN_S)
        raise HarnessError(f"PostgreSQL was not ready within {PATIENCE_S:g} s: {problem}")

    async def _ask(self, query: str, port: int = 0) -> Any:
        try:
            connection = await asyncpg.connect(
                host=str(self._folder),
                port=port or self._port,
                user=ADMIN,
                password="",
                database="postgres",
                ssl=False,
                target_session_attrs="any",
                command_timeout=PATIENCE_S,
            )
            try:
                return await connection.fetchval(query)
            finally:
                await connection.close()
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
            raise HarnessError(f"a statement of the harness failed in PostgreSQL: {error!r}") from error


def _find(program: str, package: str) -> Path:
    """Debian keeps the servers off the path of most users. Raises `ConfigError`."""
    versions = sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")), reverse=True)
    found = shutil.which(program, path=os.pathsep.join([*os.get_exec_path(), *versions, "/usr/sbin"]))
    if found is None:
        raise ConfigError(f"{program} is not installed: on Debian, apt-get install {package}")
    return Path(found)
