"""Runs the hooks of an attachment, and makes sure that their faults are undone.

Before a hook injects a fault, the command that undoes it is written to a file. It is removed when it has succeeded. So the
file has all faults that may be in progress, and the next run undoes those of a harness that was killed.

A hook is never cancelled, because ending `ssh` does not end its remote command. The hook that undoes it waits for it.
"""

import asyncio
import fcntl
import hashlib
import json
import os
import signal
import subprocess
import tempfile
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.workspace import private_directory

from .attachment import NEEDS, Attachment

OUTPUT_LIMIT_BYTES = 4 << 20


class Hooks:
    """The hooks of one file. Only one process can have them open. All methods raise `HarnessError`."""

    def __init__(self, attachment: Attachment) -> None:
        self.attachment = attachment
        state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
        digest = hashlib.sha256(os.fsencode(attachment.path)).hexdigest()[:16]
        self._file = state / "quorate" / f"attach-{digest}.json"
        self._pending: dict[str, str] = {}  # commands that undo, by their description
        self._turns: defaultdict[tuple[str, bool], asyncio.Lock] = defaultdict(asyncio.Lock)
        self._running: set[asyncio.Task[str]] = set()
        self._lock = ExitStack()

    async def open(self) -> list[str]:
        """Undo the faults that an earlier run left behind. Returns a sentence for each."""
        private_directory(self._file.parent, "XDG_STATE_HOME")  # the file holds commands
        try:
            lock = self._lock.enter_context(self._file.with_suffix(".lock").open("w"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with suppress(FileNotFoundError):
                self._pending = json.loads(self._file.read_text())
        except BlockingIOError:
            raise HarnessError(f"Another run is attached to {self.attachment.path}.") from None
        except (OSError, ValueError) as error:
            raise HarnessError(f"Cannot use {self._file}: {error}") from error
        left = list(self._pending)
        await self._undo_all()
        return [f"Ran the hook {what}, because an earlier run left a fault behind." for what in left]

    async def close(self) -> None:
        """Undo all faults in progress. Call it also after `open` has failed."""
        with self._lock:
            await asyncio.gather(*self._running, return_exceptions=True)
            await self._undo_all()

    async def run(self, hook: str, node: str, to: str | None = None, **amounts: object) -> str:
        """Run a hook for a node, or for its link `to` another, and return its output."""
        if hook in NEEDS:
            undo = NEEDS[hook][0]
            self._pending[_what(undo, node, to)] = self.attachment.command(undo, node, to)
            self._save()
        what, command = _what(hook, node, to), self.attachment.command(hook, node, to, **amounts)

        async def in_turn() -> str:
            async with self._turns[node, to is None]:  # a slow stop must not hold up the links
                return await self._shell(what, command)

        task = asyncio.create_task(in_turn())
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())  # the caller may be gone
        output = await asyncio.shield(task)
        self._forget(what)
        return output

    async def number(self, hook: str, node: str, to: str | None = None) -> int:
        """Run a hook that prints a number. No output counts as 0."""
        output = (await self.run(hook, node, to)).strip() or "0"
        if not output.isdecimal():
            raise HarnessError(
                f"The hook {_what(hook, node, to)} must print one number, not {output[:80]!r}."
            )
        return int(output)

    async def truth(self, hook: str, node: str) -> bool:
        """Run a hook that prints true or false."""
        output = (await self.run(hook, node)).strip()
        if output not in ("true", "false"):
            raise HarnessError(f"The hook {_what(hook, node)} must print true or false, not {output[:80]!r}.")
        return output == "true"

    async def _undo_all(self) -> None:
        problems = []
        # Nodes start first, because mending a link may need them.
        for what in sorted(self._pending, key=lambda what: what.startswith("mend ")):
            try:
                await self._shell(what, self._pending[what])
                self._forget(what)
            except HarnessError as error:
                problems.append(str(error))
        if problems:
            self._pending = {}  # the file keeps them
            raise HarnessError(
                f"The cluster may still have faults. {' '.join(problems)} "
                f"The next run tries again. If you undo them yourself, delete {self._file}."
            )

    def _forget(self, what: str) -> None:
        if self._pending.pop(what, None) is not None:
            self._save()

    def _save(self) -> None:
        draft = self._file.with_suffix(".new")
        try:
            draft.write_text(json.dumps(self._pending, indent=1))
            draft.replace(self._file)
        except OSError as error:
            raise HarnessError(f"Cannot write {self._file}: {error.strerror}.") from error

    async def _shell(self, what: str, command: str) -> str:
        timeout_s = self.attachment.timeout_s
        # Files instead of pipes, because a program that the hook has started may keep them open.
        with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
            try:
                shell = await asyncio.create_subprocess_shell(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=errors,
                    cwd=self.attachment.path.parent,
                    start_new_session=True,  # so Ctrl-C does not reach it
                )
            except OSError as error:
                raise HarnessError(f"Cannot run the hook {what}: {error}.") from error
            try:
                code = await asyncio.wait_for(shell.wait(), timeout_s)
            except TimeoutError:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(shell.pid, signal.SIGKILL)
                await shell.wait()
                raise HarnessError(f"The hook {what} did not finish within {timeout_s:g} s.") from None
            if code != 0:
                reason = _tail(errors.fileno()).strip().rpartition("\n")[2] or "no message"
                raise HarnessError(f"The hook {what} exited with code {code} ({reason}).")
            return _tail(output.fileno())


def _what(hook: str, node: str, to: str | None = None) -> str:
    return f"{hook} for {node}" if to is None else f"{hook} from {node} to {to}"


def _tail(file: int) -> str:
    start = max(0, os.fstat(file).st_size - OUTPUT_LIMIT_BYTES)
    return os.pread(file, OUTPUT_LIMIT_BYTES, start).decode(errors="replace")
