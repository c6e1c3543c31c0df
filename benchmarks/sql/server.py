"""A PostgreSQL on loopback with its default settings, so commits are synced. It counts statements."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.etcd import free_ports


def programs() -> Path | None:
    """The folder of PostgreSQL's programs, if it is installed. Debian keeps it off the path."""
    places = [*os.get_exec_path(), *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    found = shutil.which("initdb", path=os.pathsep.join(places))
    return Path(found).resolve().parent if found else None


@contextmanager
def postgres(folder: Path) -> Iterator[str]:
    """Runs the programs in this folder, and yields the server's URL."""
    user = "nobody" if os.getuid() == 0 else None  # PostgreSQL refuses to run as root
    (port,) = free_ports(1)
    url = f"postgresql://bench@127.0.0.1:{port}/postgres"
    with TemporaryDirectory() as data:
        if user is not None:
            shutil.chown(data, user)
        init = [f"{folder}/initdb", "--no-sync", "--auth=trust", "--username=bench", "--locale=C", data]
        subprocess.run(init, check=True, capture_output=True, user=user, cwd="/")
        command = [f"{folder}/postgres", "-D", data, "-k", "", "-h", "127.0.0.1", "-p", str(port)]
        command.append("--shared_preload_libraries=pg_stat_statements")
        with subprocess.Popen(command, stderr=subprocess.DEVNULL, user=user, cwd="/") as server:
            try:
                while subprocess.call([folder / "pg_isready", "--quiet", "-d", url]):
                    if server.poll() is not None:
                        raise RuntimeError(f"PostgreSQL did not start: {' '.join(command)}")
                    time.sleep(0.05)
                yield url
            finally:
                server.send_signal(signal.SIGQUIT)
