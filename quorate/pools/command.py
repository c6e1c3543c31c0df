"""The back end that starts, stops and lists runners with the command line tool of a platform."""

import asyncio
import logging
import math
import os
import re
import signal
import subprocess
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from quorate.core import ConfigError

from .backend import Launch

log = logging.getLogger("quorate.pools")

LIST_BYTES = 4 << 20  # more output of `list` is an error, because a part of it would hide runners
END_BYTES = 4096  # of the output in an error, and for `output`
_LINGER_S = 0.25  # for the pipes to end after a command has exited; what it has started may hold them
_WORD_IN_BRACES = re.compile(r"\{(\{+[A-Za-z_]\w*\}+)\}|\{([A-Za-z_]\w*)\}")  # escaped, or a placeholder
_STDOUT, _STDERR = 1, 2


class Command:
    """Runs three commands, each a list of arguments. No shell is involved.

        Command(
            start=["docker", "run", "--detach", "--rm", "--name={id}", "--env={env}", "app:{version}", "quorate", "runner", "app:node"],
            stop=["docker", "stop", "{id}"],
            list=["docker", "ps", "--filter=name={group}", "--format={{.Names}}"],
        )

    * `start` launches a runner, and exits. It may use `{id}`, `{group}`, `{pool}`, `{version}` and `{env}`. An argument with
      `{env}` is repeated for each variable that the runner needs, as `NAME=value`. They are also in the command's environment.
      `{version}` is empty unless the node has `Node(version=...)`.
    * `stop` stops and removes a runner. It may use `{id}` and `{group}`. It may fail for a runner that `list` does not show;
      the first such failure is logged as a warning.
    * `list` prints the ids of the runners that are starting or running, among any other text. It may use `{group}`.
    * `output` prints the end of a runner's output, for the error after a failed boot. It may use `{id}` and `{group}`.
    * `timeout_s`: a command that takes longer is killed, and has failed. A pool may give up sooner: on `start` after its
      `boot_s`, and on the others after 15 s at most.

    Only a word in braces is a placeholder, so JSON needs no escapes. For a literal one, add a pair: `{{end}}` gives `{end}`.

    Raises `ConfigError` for invalid arguments. The methods raise `ChildProcessError`, with the end of the command's stderr.
    """

    def __init__(
        self,
        *,
        start: Sequence[str],
        stop: Sequence[str],
        list: Sequence[str],
        output: Sequence[str] | None = None,
        timeout_s: float = 30.0,
    ) -> None:
        if type(timeout_s) not in (int, float) or not 0 < timeout_s < math.inf:
            raise ConfigError(f"timeout_s must be a finite number of seconds over 0, not {timeout_s!r:.100}")
        self._start = _Line("start", start, ("id", "group", "pool", "version", "env"), timeout_s)
        self._stop = _Line("stop", stop, ("id", "group"), timeout_s)
        self._list = _Line("list", list, ("group",), timeout_s)
        self._output = None if output is None else _Line("output", output, ("id", "group"), timeout_s)
        self._warned = False
        if "id" not in self._stop.uses:
            raise ConfigError("the stop command must say which runner to stop: put {id} into an argument")

    async def start(self, launch: Launch) -> None:
        values = {"id": launch.id, "group": launch.group, "pool": launch.pool, "version": launch.version}
        try:
            await self._start.run(values, launch.environment)
        except ChildProcessError as error:
            if launch.version or "version" not in self._start.uses:
                raise
            raise ChildProcessError(
                "{version} is empty, because the node has no version. Set Node(version=...), or take {version} out "
                f"of the start command. With the empty value, {error}"
            ) from error

    async def stop(self, id: str) -> None:
        values = _values_of(id)
        try:
            await self._stop.run(values)
        except ChildProcessError as error:
            if id in await self.list(values["group"]):
                raise
            log.log(
                logging.INFO if self._warned else logging.WARNING,
                "the runner %s has exited, and %s. Unless the platform removes such runners itself, they pile up there",
                id,
                error,
            )
            self._warned = True

    async def list(self, group: str) -> Collection[str]:
        printed = await self._list.run({"group": group})
        if printed.cut:
            raise ChildProcessError(
                f"the list command has printed more than {LIST_BYTES} bytes: let it print only the names of {{group}}"
            )
        ids = re.findall(rf"(?<![a-z0-9-]){re.escape(group)}-[a-z0-9]+(?![a-z0-9-])", printed.text(_STDOUT))
        return sorted(set(ids))

    async def output(self, id: str) -> str:
        """Returns "" if there is no command for it."""
        if self._output is None:
            return ""
        printed = await self._output.run(_values_of(id))
        return f"{printed.end(_STDOUT)}\n{printed.end(_STDERR)}".strip()


def _values_of(id: str) -> dict[str, str]:
    return {"id": id, "group": id.rpartition("-")[0]}


class _Printed(asyncio.SubprocessProtocol):
    """The ends of a command's stdout and stderr. `cut` says whether the beginning of stdout was dropped."""

    def __init__(self) -> None:
        self.exited, self.closed = asyncio.Event(), asyncio.Event()
        self.cut = False
        self._data = {_STDOUT: bytearray(), _STDERR: bytearray()}

    def pipe_data_received(self, fd: int, data: bytes) -> None:
        kept = self._data[fd]
        kept += data
        self.cut |= fd == _STDOUT and len(kept) > LIST_BYTES
        del kept[: -(LIST_BYTES if fd == _STDOUT else END_BYTES)]

    def process_exited(self) -> None:
        self.exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()

    def text(self, fd: int) -> str:
        return self._data[fd].decode(errors="replace")

    def end(self, fd: int) -> str:
        return self._data[fd][-END_BYTES:].decode(errors="replace").strip()


class _Line:
    """One command. `uses` are its placeholders. Errors name only its program, since the arguments may hold secrets."""

    def __init__(self, what: str, arguments: object, known: Sequence[str], timeout_s: float) -> None:
        if isinstance(arguments, str | bytes):
            raise ConfigError(
                f'the {what} command must be a list of arguments, since no shell splits it: write ["kubectl", "get", "pods"] '
                'for "kubectl get pods"'
            )
        parts = arguments if isinstance(arguments, Sequence) else ()
        if not parts or not all(isinstance(part, str | os.PathLike) for part in parts):
            raise ConfigError(f"the {what} command must be a list of strings, with the program as the first")
        self._what = what
        self._arguments = tuple(map(os.fsdecode, parts))
        self._timeout_s = timeout_s
        self.uses = [word for part in self._arguments for word in _placeholders(part)]
        for word in self.uses:
            if word not in known:
                raise ConfigError(
                    f"the {what} command has the unknown placeholder {{{word}}}. It may use "
                    f"{', '.join(f'{{{one}}}' for one in known)}. To pass the braces on, write {{{{{word}}}}}"
                )

    async def run(self, values: Mapping[str, str], variables: Mapping[str, str] | None = None) -> _Printed:
        """Raises `ChildProcessError`."""
        arguments = self._filled(values, variables or {})
        name = f"the {self._what} command ({self._arguments[0]})"
        try:
            process, printed = await _spawn(arguments, {**os.environ, **(variables or {})})
        except (OSError, ValueError) as error:
            raise ChildProcessError(f"{name} cannot be run: {error}") from error
        try:
            await _wait(printed.exited, self._timeout_s)
        finally:
            code = await _finish(process, printed)
        if code == 0:
            return printed
        how = f"was killed after {self._timeout_s:g} s" if code is None else f"has failed with code {code}"
        said = printed.end(_STDERR) or printed.end(_STDOUT)
        raise ChildProcessError(f"{name} {how}: {said}" if said else f"{name} {how}")

    def _filled(self, values: Mapping[str, str], variables: Mapping[str, str]) -> list[str]:
        each = [{**values, "env": f"{name}={value}"} for name, value in variables.items()]
        return [
            _fill(part, one)
            for part in self._arguments
            for one in (each if "env" in _placeholders(part) else [values])
        ]


def _placeholders(argument: str) -> list[str]:
    return [word for _, word in _WORD_IN_BRACES.findall(argument) if word]


def _fill(argument: str, values: Mapping[str, str]) -> str:
    return _WORD_IN_BRACES.sub(lambda found: found[1] or values[found[2]], argument)


async def _spawn(
    arguments: Sequence[str], environment: Mapping[str, str]
) -> tuple[asyncio.SubprocessTransport, _Printed]:
    """Start a command. If asyncio's own start is cancelled, it kills only the command, and waits for ever for the children's pipes."""
    starting = asyncio.create_task(
        asyncio.get_running_loop().subprocess_exec(
            _Printed, *arguments, stdin=subprocess.DEVNULL, env=environment, start_new_session=True
        )
    )

    async def kill() -> None:
        with suppress(OSError, ValueError):
            await _finish(*await starting)

    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        await asyncio.shield(kill())
        raise


async def _finish(process: asyncio.SubprocessTransport, printed: _Printed) -> int | None:
    """Release a command, and return its exit code. If it still runs, kill it with what it has started, and return None."""
    code = process.get_returncode()
    try:
        if code is None and os.name == "posix":
            with suppress(OSError):
                os.killpg(process.get_pid(), signal.SIGKILL)
        await _wait(printed.closed, _LINGER_S)
    finally:
        process.close()
    return code


async def _wait(event: asyncio.Event, limit_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await event.wait()
