"""The back end that runs runners as processes of this machine.

Each runner has a parent of its own (`keeper.py`), and two files in a private directory: a named pipe with its id as the name, and
its log. The pipe has a reader exactly while the runner lives, so any process of the user can list and stop runners without a pid.
"""

import asyncio
import errno
import math
import os
import re
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path

from quorate.core import ConfigError
from quorate.core.children.guarded_child import PASSED, python
from quorate.core.children.program import IN_CHILD
from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.real import can_guard
from quorate.core.values.exports import name_of_module

from . import keeper, kept_log
from .backend import Launch

OUTPUT_BYTES = 4096  # of the end of a log, for `output`
STALE_S = 600.0  # files of a dead runner that no manager has asked for are removed after this time
_KILL_S = 10.0  # for a killed runner to be gone
_LOOK_S = 0.02
_LINE_BYTES = 1 << 16
_ID = re.compile(r"[a-z0-9][a-z0-9-]*")
_PROGRAM = (
    "import sys; sys.path[:] = sys.argv[3:]; del sys.argv[3:]; sys.argv[:2] = 'quorate', 'runner'; "
    "from quorate.cli.runner_start import main; sys.exit(main(sys.argv[2]))"
)
# They describe the starter's own process, to itself or to systemd.
_NOT_INHERITED = (
    IN_CHILD,
    PASSED,
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "WATCHDOG_PID",
    "LISTEN_FDS",
    "LISTEN_PID",
)


class Subprocess:
    """Runs each runner as `quorate runner app:node` on this machine, with the directory, module path and environment of the caller.

    * `node`: `module:name` of the application's `Node`, of what `quorate.start` or `quorate.asgi.lifespan` has returned, of a
      `WithNode`, or of a function that returns one of these. The module may be the main script.
    * `env`: more variables for the runners.
    * `grace_s`: how long `stop` waits between SIGTERM and SIGKILL.
    * `directory`: where the folder `quorate-runners-UID` for the runners' files is made, if not in `/tmp`. All processes need the same.

    A runner outlives the process that has started it. Its output goes to the stderr of that process, and its last megabyte
    is in `ID.log` in that folder while it runs. If detached work has failed or was lost, the log stays for a week, as `ID.kept`.

    With nodes on several machines, a runner starts on the machine of the node that calls the back end. `list` and `stop` see only
    that machine. Runners on other machines keep working, count for `max`, and exit by themselves.

    Raises `ConfigError` for invalid arguments.
    """

    def __init__(
        self,
        node: str,
        *,
        env: Mapping[str, str] | None = None,
        grace_s: float = 5.0,
        directory: str | os.PathLike[str] | None = None,
    ) -> None:
        if not isinstance(node, str) or not re.fullmatch(r"\w[\w.-]*(?<!\.py):\w[\w.]*", node):
            raise ConfigError(
                f'Subprocess needs the module and the name of the node as text, such as "app:node", not {node!r:.100}'
            )
        if not isinstance(env, Mapping | None) or not all(
            isinstance(part, str) for pair in (env or {}).items() for part in pair
        ):
            raise ConfigError('env must have a str for each name, as in env={"OMP_NUM_THREADS": "1"}')
        if type(grace_s) not in (int, float) or not 0 <= grace_s < math.inf:
            raise ConfigError(f"grace_s must be a finite number of seconds, 0 or more, not {grace_s!r:.100}")
        self._node = node
        self._env = dict(env or {})
        self._grace_s = grace_s
        self._given = None if directory is None else Path(directory).absolute()

    def __repr__(self) -> str:
        return f"Subprocess({self._node!r})"

    async def start(self, launch: Launch) -> None:
        """Raises `OSError` and `ConfigError`."""
        await asyncio.to_thread(self._start, launch)

    async def stop(self, id: str) -> None:
        """Returns when the runner is gone. Raises `TimeoutError` if it cannot be killed."""
        if not _ID.fullmatch(id):
            return
        pipe = await asyncio.to_thread(self._directory) / id
        until = time.monotonic() + self._grace_s + _KILL_S
        while await asyncio.to_thread(_tell, pipe, b"stop"):
            if time.monotonic() > until:
                raise TimeoutError(f"the runner {id} is still there, although it was told to stop")
            await asyncio.sleep(_LOOK_S)
        for path in (f"{pipe}{keeper.LOG}", str(pipe)):
            await asyncio.to_thread(keeper.remove, path)

    async def list(self, group: str) -> Collection[str]:
        """Returns the living runners of the group on this machine."""
        return [id for id in await asyncio.to_thread(self._living) if id.startswith(f"{group}-")]

    async def output(self, id: str) -> str:
        """Returns the end of the output of a runner that runs or has failed, until it is stopped. Otherwise, returns ""."""
        return await asyncio.to_thread(self._output, id) if _ID.fullmatch(id) else ""

    def _directory(self) -> Path:
        if not can_guard():
            raise ConfigError("Subprocess needs Linux or another Unix, and a Python interpreter: use Command")
        # Not TMPDIR, which may differ between the processes of a user.
        shared = "/tmp" if os.access("/tmp", os.W_OK) else tempfile.gettempdir()
        path = Path(self._given or shared, f"quorate-runners-{os.geteuid()}")
        path.mkdir(0o700, parents=True, exist_ok=True)
        found = path.lstat()
        if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode) or found.st_mode & 0o022:
            raise ConfigError(
                f"{path} must be a directory of this user to which no other can write. Correct that, or give "
                "Subprocess another one with directory="
            )
        return path

    def _start(self, launch: Launch) -> None:
        if not _ID.fullmatch(launch.id):
            raise ConfigError(f"the id of a runner must be a DNS label, not {launch.id!r:.100}")
        pipe = self._directory() / launch.id
        if _tell(pipe):
            return
        module, _, name = self._node.partition(":")
        options = ["-u", *["-O"] * sys.flags.optimize, f"-Xutf8={sys.flags.utf8_mode}"]
        runner = [python(), *options, "-c", _PROGRAM, launch.id, f"{name_of_module(module)}:{name}"]
        command = [python(), "-P", "-S", keeper.__file__, str(pipe), str(self._grace_s), *runner]
        inherited = {key: value for key, value in os.environ.items() if key not in _NOT_INHERITED}
        with ExitStack() as lent, ExitStack() as on_failure:
            os.mkfifo(pipe, 0o600)
            on_failure.callback(keeper.remove, str(pipe))
            orders = _kept(lent, os.open(pipe, os.O_RDWR))
            output, theirs = os.pipe()
            _kept(on_failure, output)
            process = subprocess.Popen(
                [*command, *map(os.path.abspath, sys.path)],
                stdin=orders,
                stdout=_kept(lent, theirs),
                stderr=subprocess.STDOUT,
                env={
                    **inherited,
                    **self._env,
                    **launch.environment,
                    kept_log.VARIABLE: f"{pipe}{keeper.LOG}",
                },
                start_new_session=True,
            )
            on_failure.callback(process.wait)
            on_failure.callback(process.kill)
            relay = (process, output, launch.id)
            threading.Thread(target=_relay, args=relay, name="quorate-runner", daemon=True).start()
            on_failure.pop_all()

    def _living(self) -> Collection[str]:
        """Also removes the stale files of runners that have failed."""
        paths = sorted(self._directory().iterdir())
        living = dict.fromkeys(path.name for path in paths if path.is_fifo() and _tell(path))
        for path in paths:
            with suppress(FileNotFoundError):
                is_kept = path.suffix == kept_log.KEPT
                is_dead = (is_kept or path.is_fifo() or path.suffix == keeper.LOG) and path.stem not in living
                if is_dead and time.time() - path.stat().st_mtime > (kept_log.KEPT_S if is_kept else STALE_S):
                    path.unlink()
        return living

    def _output(self, id: str) -> str:
        with suppress(FileNotFoundError), open(self._directory() / f"{id}{keeper.LOG}", "rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - OUTPUT_BYTES))
            return log.read(OUTPUT_BYTES).decode(errors="replace").strip()
        return ""


def _tell(pipe: Path, order: bytes = b"") -> bool:
    """Send an order to a keeper, if one is given. Returns whether the keeper lives."""
    try:
        fd = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
        try:
            if order:
                os.write(fd, order)
        finally:
            os.close(fd)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENXIO, errno.EPIPE):
            return False
        raise
    return True


def _kept(stack: ExitStack, fd: int) -> int:
    stack.callback(os.close, fd)
    FORK_GUARD.add(fd)
    return fd


def _relay(process: "subprocess.Popen[bytes]", output: int, id: str) -> None:
    """In a thread: copy a runner's output to stderr, and reap its keeper. `sys.stderr` has a lock that an exit needs."""
    with open(output, "rb") as lines:
        while line := lines.readline(_LINE_BYTES):
            with suppress(OSError):
                os.write(2, b"[%b] %b\n" % (id.encode(), line.removesuffix(b"\n")))
    process.wait()
