"""Real PostgreSQL, PgBouncer and Redis servers in temporary folders, and the programs that tests of real servers need."""

import os
import shutil
import signal
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
lazy from redis import Redis

COOKIE = "the cookie of the nodes on PostgreSQL"
REQUIRED = ("initdb", "postgres", "pgbouncer", "redis-server", "etcd", "openssl", "chromium")
POSTGRES_USER = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root


def find(name):
    """The path of a program, or None. Debian keeps those of PostgreSQL off the path."""
    places = [*os.get_exec_path(), "/usr/sbin", *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    return shutil.which(name, path=os.pathsep.join(places))


def program(name):
    return find(name) or pytest.skip(f"{name} is not installed")


def require_in_ci():
    """Elsewhere, a test is skipped if its server is missing. With CI=true, the whole run fails instead."""
    if os.environ.get("CI") == "true" and (missing := [name for name in REQUIRED if not find(name)]):
        raise pytest.UsageError(
            f"with CI=true, the tests need {', '.join(missing)}. Run .ci/install, or unset CI to skip their tests"
        )


@contextmanager
def folder():
    """A temporary folder that PostgreSQL's user can reach, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        if POSTGRES_USER is not None:
            shutil.chown(name, POSTGRES_USER)
        yield Path(name)


@contextmanager
def serving(command, ready, user=None, stop=signal.SIGTERM):
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, user=user, cwd="/"
    ) as server:
        reader = threading.Thread(target=server.stdout.read)  # a full pipe would stop the server
        try:
            said = ""
            while ready not in said.lower():
                line = server.stdout.readline()
                assert line, f"{command[0]} has ended:\n{said}"
                said += line
            reader.start()
            yield server
        finally:
            server.send_signal(stop)
            if reader.is_alive():
                reader.join()


def run_postgres_program(name, *arguments):
    subprocess.run([program(name), *arguments], check=True, capture_output=True, user=POSTGRES_USER, cwd="/")


@contextmanager
def cookie():
    """Puts the cookie that nodes on PostgreSQL need into the environment, unless that has one."""
    if "QUORATE_COOKIE" in os.environ:
        yield
        return
    os.environ["QUORATE_COOKIE"] = COOKIE
    try:
        yield
    finally:
        os.environ.pop("QUORATE_COOKIE", None)


@contextmanager
def postgres(sockets, data=None, *options):
    """Runs a server with its socket in the folder `sockets`, and yields its address. Without `data`, it is a new one."""
    if data is None:
        data = sockets / "data"
        run_postgres_program("initdb", "--no-sync", "--auth=trust", "--username=test", "--locale=C", data)
    command = [program("postgres"), "-D", data, "-k", sockets, "-h", "", "-c", "fsync=off", *options]
    with serving(command, "ready to accept", POSTGRES_USER, signal.SIGQUIT), cookie():
        yield f"postgresql://test@/postgres?host={sockets}"


@contextmanager
def standby(primary, *options):
    """Runs a standby with what the server at this address has now, and yields its address. It receives nothing later."""
    with folder() as sockets:
        data = sockets / "data"
        run_postgres_program("pg_basebackup", "-d", primary, "-D", data, "--checkpoint=fast", "--no-sync")
        (data / "standby.signal").touch()
        with postgres(sockets, data, *options) as address:
            yield address


@contextmanager
def pgbouncer(server, pool_size=5):
    """Runs PgBouncer in transaction mode before the server with this address, and yields its own address."""
    with folder() as sockets:
        (sockets / "users").write_text('"test" ""\n"app" ""\n')
        (sockets / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host={parse_qs(urlsplit(server).query)['host'][0]}\n"
            f"[pgbouncer]\nunix_socket_dir = {sockets}\nlisten_port = 5432\n"
            f"auth_type = trust\nauth_file = {sockets}/users\n"
            f"pool_mode = transaction\ndefault_pool_size = {pool_size}\nserver_round_robin = 1\n"
        )
        command = [program("pgbouncer"), sockets / "pgbouncer.ini"]
        with serving(command, "process up", POSTGRES_USER, signal.SIGKILL):
            yield f"postgresql://test@/postgres?host={sockets}"


@contextmanager
def redis(data, port, *options):
    """Runs a durable server, and yields its address. It is killed at the end, so it writes no last snapshot.

    If `data` has a snapshot, the server goes back to that, as after a restore.
    """
    restores = Path(data, "dump.rdb").exists()
    command = [program("redis-server"), "--bind", "127.0.0.1", "--port", str(port), "--dir", data]
    durable = ["--appendfsync", "always", "--appendonly", "no" if restores else "yes"]
    with serving([*command, *durable, *options], "ready to accept", stop=signal.SIGKILL):
        if restores:  # with a log from the start, it would have ignored the snapshot
            with Redis("127.0.0.1", port) as admin:
                admin.config_set("appendonly", "yes")
        yield f"redis://127.0.0.1:{port}"
